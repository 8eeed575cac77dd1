//! `import_mosquitto`: turns Mosquitto's password and ACL files into definitions, and `mosquitto.conf` into settings.

mod acl;
mod conf;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};

use super::client::{self, CtlError, Target};
use super::command_line::Request;
use crate::{cli, config};
use acl::Acl;
use conf::Conf;

/// The user that clients without a name become.
const ANONYMOUS: &str = "anonymous";

/// Imports the users, and returns the settings.
pub(super) fn import(request: &Request, broker: &Target) -> Result<Value, CtlError> {
    let path = Path::new(request.args["file"].as_str().unwrap_or_default());
    let (definitions, settings) = translate(path).map_err(CtlError::Usage)?;
    let users = definitions["users"].as_array().map_or(0, Vec::len);
    if !request.args.contains_key("dry_run") {
        let document = definitions.to_string();
        client::ask(broker, "import_definitions", json!({"bytes": document.len()}), document.as_bytes())?;
        if !request.quiet {
            cli::warn(format_args!(
                "ctl: imported {users} users; the ACL does not bind other users, such as guest"
            ));
        }
    }
    Ok(settings.trim_end().into())
}

/// Returns the definitions, and the settings as TOML.
fn translate(path: &Path) -> Result<(Value, String), String> {
    let conf = Conf::read(path)?;
    let mut hashes = conf.value("password_file").map(passwords).transpose()?.unwrap_or_default();
    let acl = conf.value("acl_file").map(|path| Acl::read(Path::new(path))).transpose()?;
    if conf.is_on("use_identity_as_username") || conf.is_on("use_subject_as_username") {
        acl.iter().flat_map(Acl::users).for_each(|user| _ = hashes.entry(user.to_owned()).or_default());
    }
    if conf.allows_anonymous() && hashes.insert(ANONYMOUS.to_owned(), String::new()).is_some() {
        return Err(format!(
            "the name of the user {ANONYMOUS} is needed for clients without a name; rename that user"
        ));
    }
    let (mut users, mut permissions, mut topics) = (Vec::new(), Vec::new(), Vec::new());
    for (user, hash) in &hashes {
        let (own, all) = ("^mqtt-subscription-", r"^(mqtt-subscription-.*|amq\.topic)$");
        users.push(json!({"name": user, "password_hash": hash, "tags": []}));
        permissions.push(json!({"user": user, "vhost": "/", "configure": own, "write": all, "read": all}));
        topics.extend(acl.as_ref().map(|acl| {
            let [write, read] =
                acl.patterns(Some(&**user).filter(|user| *user != ANONYMOUS || !conf.allows_anonymous()));
            json!({"user": user, "vhost": "/", "exchange": "amq.topic", "write": write, "read": read})
        }));
    }
    let definitions = json!({"users": users, "permissions": permissions, "topic_permissions": topics});
    Ok((definitions, settings::translate(&conf)?))
}

/// Reads a password file, `USER:HASH` on each line.
fn passwords(path: &str) -> Result<BTreeMap<String, String>, String> {
    passwords_in(lines(Path::new(path))?)
}

fn passwords_in(lines: Vec<Line>) -> Result<BTreeMap<String, String>, String> {
    let read = |line: Line| match line.text.split_once(':').filter(|(_, hash)| hash.starts_with('$')) {
        Some((user, hash)) => Ok((user.to_owned(), hash.to_owned())),
        None => {
            Err(format!("{}: expected USER:HASH; mosquitto_passwd -U hashes plain passwords", line.place))
        }
    };
    lines.into_iter().map(read).collect()
}

/// A line that is neither empty nor a comment.
struct Line {
    /// File and number.
    place: String,
    text: String,
}

impl Line {
    /// Its first word, and the rest.
    fn parts(&self) -> (&str, &str) {
        split_word(&self.text)
    }
}

fn split_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

fn lines(path: &Path) -> Result<Vec<Line>, String> {
    let text = config::read_text(path).map_err(|error| error.to_string())?;
    Ok(lines_in(path, &text))
}

fn lines_in(path: &Path, text: &str) -> Vec<Line> {
    config::conf_files::filled_lines(text)
        .map(|(number, text)| Line { place: format!("{}:{number}", path.display()), text: text.to_owned() })
        .collect()
}

/// Reads a text as each of Mosquitto's files, and opens none that it names.
#[cfg(feature = "fuzzing")]
pub fn fuzz(text: &str) {
    let lines = || lines_in(Path::new("file"), text);
    drop(passwords_in(lines()));
    match Acl::of_lines(lines()) {
        Ok(acl) => acl.users().map(Some).chain([None]).for_each(|user| drop(acl.patterns(user))),
        Err(_) => drop(settings::translate(&Conf(lines()))),
    }
}
