//! Stores the text of a [node's identity](super::node_file) twice, in `NODE` and then in `NODE.spare`. Each has format
//! 8, which puts two lines before a text of another format:
//!
//! ```text
//! posthouse node, format 8
//! checksum 1a2b3c4d                            CRC-32C of the rest
//! ```

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::node_file::NodeFileError;

const HEADING: &str = "posthouse node, format 8\n";

fn with_checksum(text: &str) -> String {
    format!("{HEADING}checksum {:08x}\n{text}", crc32c::crc32c(text.as_bytes()))
}

/// Returns the text of an earlier format in a file's content; `None` if its checksum is wrong.
pub(super) fn verified(content: &str) -> Option<&str> {
    let Some(rest) = content.strip_prefix(HEADING) else { return Some(content) };
    rest.split_once('\n').map(|(_, text)| text).filter(|text| with_checksum(text) == content)
}

/// Reads `NODE`, or else its spare. In that case it also returns what is wrong with `NODE`.
pub(super) fn load<T>(
    path: &Path,
    parse: impl Fn(&str) -> Result<T, NodeFileError>,
) -> Result<Option<(T, Option<NodeFileError>)>, NodeFileError> {
    let read = |path: &Path| match fs::read(path) {
        Ok(bytes) => parse(&String::from_utf8_lossy(&bytes)),
        Err(problem) => Err(NodeFileError::File { path: path.display().to_string(), problem }),
    };
    let is_missing = |error: &NodeFileError| {
        matches!(error, NodeFileError::File { problem, .. }
            if matches!(problem.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
    };
    match (read(path), read(&path.with_extension("spare"))) {
        (Ok(file), _) => Ok(Some((file, None))),
        (Err(damage), Ok(spare)) => Ok(Some((spare, Some(damage)))),
        (Err(first), Err(second)) if is_missing(&first) && is_missing(&second) => Ok(None),
        (Err(damage), Err(_)) => Err(damage),
    }
}

/// Replaces both files, durably. A spare that cannot be written is removed.
pub(super) fn store(path: &Path, text: &str) -> io::Result<()> {
    let (new, spare) = (path.with_extension("new"), path.with_extension("spare"));
    let replace = |path: &Path| {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        file.write_all(with_checksum(text).as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    replace(path)?;
    if let Err(problem) = replace(&spare) {
        tracing::warn!(path = %spare.display(), %problem, "the node's identity has no spare copy for now");
        spare.exists().then(|| fs::remove_file(&spare)).transpose()?;
    }
    path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::node_file::NodeFile;

    #[test]
    fn every_flipped_bit_and_truncation_is_noticed_and_read_from_the_spare() {
        let dir = tempfile::tempdir().unwrap();
        let (id, path) = (NodeFile::open(dir.path()).unwrap().id(), dir.path().join("NODE"));
        let sound = fs::read(&path).unwrap();
        let flipped = (0..8 * sound.len()).map(|bit| {
            let mut wrong = sound.clone();
            wrong[bit / 8] ^= 1 << (bit % 8);
            wrong
        });
        for wrong in flipped.chain((0..sound.len()).map(|end| sound[..end].to_vec())) {
            fs::write(&path, wrong).unwrap();
            assert!(NodeFile::find_damage(dir.path()).is_some());
            assert_eq!(
                NodeFile::load(dir.path()).unwrap().map(|file| (file.id(), file.boot())),
                Some((id, 1))
            );
        }
        NodeFile::open(dir.path()).unwrap();
        assert!(NodeFile::find_damage(dir.path()).is_none());
    }
}
