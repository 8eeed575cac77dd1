//! `FORMAT.spare`, in which a node of a cluster has the line of `FORMAT` a second time, followed by its CRC-32C in
//! hexadecimal digits. It is removed before `FORMAT` changes, so an intact one decides.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use crate::datadir::sync_directory;
use crate::disk::real::private;

const FILE: &str = "FORMAT.spare";

/// Returns what `FORMAT` should have, if the spare is intact.
pub(crate) fn read(dir: &Path) -> Option<String> {
    let text = fs::read_to_string(dir.join(FILE)).ok()?;
    let line = text.split_inclusive('\n').next()?;
    (text == with_checksum(line)).then(|| line.to_owned())
}

/// Describes a `FORMAT` that differs from its spare.
pub(crate) fn find_damage(dir: &Path) -> Option<String> {
    let (expected, path) = (read(dir)?, dir.join("FORMAT"));
    let got: String =
        String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).chars().take(80).collect();
    (got != expected).then(|| format!("{} is damaged: expected {expected:?}, got {got:?}", path.display()))
}

/// Writes `FORMAT` again if it differs from its spare.
pub(crate) fn restore(dir: &Path) -> io::Result<()> {
    let Some((damage, line)) = find_damage(dir).zip(read(dir)) else { return Ok(()) };
    write(dir, "FORMAT", &line).inspect(|()| crate::repairs::report(&damage))
}

/// Writes the spare unless it is intact. A node starts without it, too.
pub(crate) fn keep(dir: &Path) {
    let copy = || write(dir, FILE, &with_checksum(&fs::read_to_string(dir.join("FORMAT"))?));
    if read(dir).is_none()
        && let Err(error) = copy()
    {
        tracing::warn!(%error, "cannot write {FILE}");
    }
}

/// Removes the spare, durably. Returns whether there was one.
pub(crate) fn remove(dir: &Path) -> io::Result<bool> {
    match fs::remove_file(dir.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        removed => removed.and_then(|()| sync_directory(dir)).map(|()| true),
    }
}

fn with_checksum(line: &str) -> String {
    format!("{line}{:08x}\n", crc32c::crc32c(line.as_bytes()))
}

/// In place, because the other file is intact meanwhile.
fn write(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    let mut file = private().create(true).truncate(true).open(dir.join(name))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    sync_directory(dir)
}
