//! Reads the definitions that every start imports: a file, or the files of a directory.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use posthouse_admin::definitions::{import_at_start, import_if_changed};
use posthouse_model::support::sort::ColdSort;
use posthouse_model::text::files::decode;
use posthouse_node::lifecycle::start::{DefinitionsFile, FirstDefinitions};
use posthouse_vhosts::definitions::document_bytes_max;
use serde_json::Value;

use crate::cli::absolute;
use crate::config::Loaded;
use crate::config::rabbitmq::Image;

/// Reads at most [`document_bytes_max`] in all.
pub(super) fn read(path: &Path, skips_unchanged: bool) -> Result<FirstDefinitions, String> {
    let paths = match path.is_dir() {
        true => files_in(path).map_err(|error| refusal(path, error))?,
        false => vec![path.to_owned()],
    };
    if paths.is_empty() {
        return Err(refusal(path, "expected .json files in this directory, got none"));
    }
    let most = document_bytes_max();
    let too_long = || refusal(path, format!("expected at most {most} bytes, got more"));
    let (mut files, mut room) = (Vec::new(), most);
    for path in paths {
        let mut document = Vec::new();
        let read = File::open(&path).and_then(|file| file.take(room as u64 + 1).read_to_end(&mut document));
        room = room.checked_sub(read.map_err(|error| refusal(&path, error))?).ok_or_else(too_long)?;
        files.push(DefinitionsFile { name: path.display().to_string(), document });
    }
    Ok(FirstDefinitions { files, import: if skips_unchanged { import_if_changed } else { import_at_start } })
}

/// Whether the definitions come in addition to the first user and virtual host, instead of in their place.
///
/// Compose files for RabbitMQ 3 rely on that. The password must be set, so `guest` is never admitted unasked.
pub(super) fn are_additional(definitions: &FirstDefinitions, loaded: &Loaded) -> bool {
    let lacks_users = |file: &DefinitionsFile| {
        let json = decode(&file.document).ok().and_then(|text| serde_json::from_str::<Value>(&text).ok());
        json.is_some_and(|json| json["users"][0].is_null())
    };
    Image::detect().is_some()
        && loaded.is_set("auth", "default_pass")
        && definitions.files.iter().all(lacks_users)
}

/// Lists the files by name, without what editors and Kubernetes put beside them. A copy like `users.json.bak` would
/// follow its original, and bring former passwords and permissions back.
fn files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in directory.read_dir()? {
        let entry = entry?;
        let is_hidden_or_backup = matches!(entry.file_name().as_encoded_bytes(), [b'.', ..] | [.., b'~']);
        let path = entry.path();
        if is_hidden_or_backup || path.is_dir() {
            continue;
        }
        match path.extension().is_none_or(|extension| extension.eq_ignore_ascii_case("json")) {
            true => paths.push(path),
            false => {
                tracing::warn!(?path, "server.load_definitions skips a file whose extension is not .json")
            }
        }
    }
    paths.cold_sort_by_key(PathBuf::clone);
    Ok(paths)
}

fn refusal(path: &Path, problem: impl Display) -> String {
    format!("server.load_definitions: {}: {problem}", absolute(path).display())
}
