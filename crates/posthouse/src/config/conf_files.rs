//! What the files of RabbitMQ and of Mosquitto have in common.

use std::io;
use std::path::{Path, PathBuf};

/// The trimmed lines that are neither empty nor a comment, with their numbers. A carriage return alone ends a line too.
pub(crate) fn filled_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let all = (1..).zip(text.lines().flat_map(|line| line.split('\r')).map(str::trim));
    all.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// The files of a directory that end with `.conf`, in no order.
pub(crate) fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files =
        std::fs::read_dir(directory)?.map(|file| Ok(file?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "conf"));
    Ok(files)
}
