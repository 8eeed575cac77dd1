//! Entry points for `crates/fuzz` to the settings. No file that a setting names is opened.

use std::hint::black_box;
use std::path::Path;

use super::fields::{FIELDS, Secrecy};
use super::layers::{self, One};
use super::units::Given;
use super::{ConfigError, Loaded, Machine, Settings, bridges, databases, profile, rabbitmq};

const MACHINE: Machine = Machine { memory: 1 << 30 };

/// Reads a file of settings. Its bridges and databases are shown in a form that is read back the same.
pub fn toml(text: &str) {
    let path = Path::new("posthouse.toml");
    apply(layers::from_text(path, text));
    let shown = |text: &str| {
        let bridges = bridges::SECTION.to_toml(&bridges::SECTION.read_all(path, text)?);
        Ok::<_, ConfigError>(bridges + &databases::SECTION.to_toml(&databases::SECTION.read_all(path, text)?))
    };
    if let Ok(text) = shown(text) {
        assert_eq!(shown(&text).map_err(|error| error.to_string()), Ok(text));
    }
}

/// Reads `rabbitmq.conf`, `enabled_plugins`, `rabbitmq-env.conf` and `advanced.config`, with zeros between them.
pub fn rabbitmq_files(text: &str) {
    let mut texts = text.split('\0');
    apply(rabbitmq::translate_texts([(); 4].map(|()| texts.next().unwrap_or_default()), MACHINE.memory));
}

/// Reads the variables of Kafka's image, with one `NAME=VALUE` on each line.
pub fn kafka_variables(text: &str) {
    let variables = text.lines().filter_map(|line| line.split_once('='));
    let image = super::kafka_image::Image::new(Path::new("/"), variables, |_| None);
    drop(image.translate(&mut Loaded::new(MACHINE)).map_err(|error| error.to_string()));
}

/// Gives a value to the setting that the first byte selects. It is shown as TOML that is read back the same.
pub fn setting(input: &[u8]) {
    let Some((&index, value)) = input.split_first() else { return };
    let (field, Ok(value)) = (&FIELDS[usize::from(index) % FIELDS.len()], str::from_utf8(value)) else {
        return;
    };
    let shown = |value: &Given| {
        let mut settings = Settings::new(MACHINE);
        (field.set)(&mut settings, value).map(|()| (field.show)(&settings))
    };
    let Some(first) = shown(&Given::One(value.to_owned())).ok().filter(|_| field.secrecy == Secrecy::Public)
    else {
        return;
    };
    let text = format!("[{}]\n{} = {first}", field.section, field.key);
    let read = layers::from_text(Path::new("posthouse.toml"), &text).map_err(|error| error.to_string());
    assert_eq!(read.and_then(|given| shown(&given[0].value)), Ok(first), "{text}");
}

fn apply(given: Result<Vec<One>, ConfigError>) {
    let mut loaded = Loaded::new(MACHINE);
    let set = given.and_then(|given| given.into_iter().try_for_each(|one| loaded.set(one)));
    drop(set.and_then(|()| profile::apply(&mut loaded)).map_err(|error| error.to_string()));
    black_box((loaded.settings.memory.budget_bytes(), loaded.settings.memory.watermark_bytes()));
}
