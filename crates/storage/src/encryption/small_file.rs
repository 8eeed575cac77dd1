//! A file that is read and replaced as a whole, and whose loss is harmless. With keys it is labelled, and the context
//! is its name.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use posthouse_model::sync::Mutex;

use crate::disk::real::private;
use crate::keys::Keyring;

/// What a sealed file begins with.
const MAGIC: &[u8] = b"PHSEALED";

/// Keeps a rotation from bringing back what was replaced meanwhile.
static WRITING: Mutex<()> = Mutex::new(());

/// Such a file of a data directory.
#[derive(Clone, Debug)]
pub struct SmallFile {
    path: PathBuf,
    keys: Option<Keyring>,
}

impl SmallFile {
    /// The sessions of the web console.
    pub fn console_sessions(dir: &Path, keys: Option<Keyring>) -> Self {
        Self { path: dir.join("console-sessions.json"), keys }
    }

    /// Returns its path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns its content; none if it is missing or unreadable.
    pub fn read(&self) -> Option<Vec<u8>> {
        let bytes = fs::read(&self.path).ok()?;
        let Some(mut sealed) = bytes.strip_prefix(MAGIC).map(<[u8]>::to_vec) else { return Some(bytes) };
        self.keys.as_ref()?.open_labelled(self.context(), &mut sealed).then_some(sealed)
    }

    /// Replaces its content, without a sync.
    ///
    /// # Errors
    /// The system refuses it.
    pub fn write(&self, content: Vec<u8>) -> io::Result<()> {
        let _writing = WRITING.lock();
        self.replace(content)
    }

    /// Seals it with the newest key.
    pub(crate) fn seal_again(&self) -> io::Result<()> {
        let _writing = WRITING.lock();
        let remove = |path| match fs::remove_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
        match self.read() {
            Some(content) => self.replace(content),
            None => remove(self.path.clone()).and(remove(self.path.with_extension("new"))),
        }
    }

    fn replace(&self, mut content: Vec<u8>) -> io::Result<()> {
        if let Some(keys) = &self.keys {
            keys.newest().seal_labelled(self.context(), &mut content);
            content = [MAGIC, &content].concat();
        }
        let next = self.path.with_extension("new");
        private().create(true).truncate(true).open(&next)?.write_all(&content)?;
        fs::rename(next, &self.path)
    }

    fn context(&self) -> &[u8] {
        self.path.file_name().unwrap_or_default().as_bytes()
    }
}
