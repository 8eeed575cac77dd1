//! Reads `mosquitto.conf`. An option belongs to the listener or the bridge before it, or to the whole broker.

use std::path::Path;

use posthouse_model::support::sort::ColdSort;

use super::{Line, lines};
use crate::config::conf_files;

/// The lines of the file and of those that it includes, in order.
pub(super) struct Conf(pub(super) Vec<Line>);

impl Conf {
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let mut all = Vec::new();
        for line in lines(path)? {
            // As in Mosquitto, included files include no others.
            let ("include_dir", directory) = line.parts() else {
                all.push(line);
                continue;
            };
            let mut files = conf_files::list(Path::new(directory))
                .map_err(|error| format!("{}: {directory}: {error}", line.place))?;
            files.cold_sort_by_key(|file| file.as_os_str().to_ascii_lowercase());
            for file in files {
                all.extend(lines(&file)?);
            }
        }
        Ok(Self(all))
    }

    /// The last value of an option.
    pub(super) fn value(&self, option: &str) -> Option<&str> {
        value(&self.0, option)
    }

    pub(super) fn is_on(&self, option: &str) -> bool {
        self.value(option) == Some("true")
    }

    /// Without any listener, Mosquitto 2 lets everybody on its machine in.
    pub(super) fn allows_anonymous(&self) -> bool {
        let is_local =
            || ["listener", "port", "password_file"].into_iter().all(|option| self.value(option).is_none());
        self.value("allow_anonymous").map_or_else(is_local, |value| value == "true")
    }

    /// The lines from each one with this option up to the next such line.
    pub(super) fn sections(&self, option: &'static str) -> impl Iterator<Item = &[Line]> {
        self.0.chunk_by(move |_, next| next.parts().0 != option)
    }
}

/// The last value of an option among some lines.
pub(super) fn value<'a>(lines: &'a [Line], option: &str) -> Option<&'a str> {
    lines.iter().rev().map(Line::parts).find(|(name, _)| *name == option).map(|(_, value)| value)
}
