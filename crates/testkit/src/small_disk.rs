//! A small file system of a test's own.
//!
//! It is mounted in the namespace of a child process, and reached through that process's root. So it needs no
//! privileges, and is gone when the test ends in any way.

use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::needs;

/// A file system in memory.
pub struct SmallDisk {
    holder: Child,
    path: PathBuf,
    _mount_point: TempDir,
}

impl SmallDisk {
    /// Mounts one of so many MiB.
    pub fn of_mib(size: u64) -> Self {
        let mount_point = TempDir::new().expect("a temporary directory");
        let script = format!("mount -t tmpfs -o size={size}m small \"$0\" && echo mounted && exec cat");
        let mut command = Command::new(needs::installed("unshare", "util-linux"));
        command.args(["--map-root-user", "--mount", "sh", "-c", &script]).arg(mount_point.path());
        let mut holder =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("unshare is installed");
        let said = BufReader::new(holder.stdout.as_mut().expect("it is piped")).lines().next();
        let path = format!("/proc/{}/root{}", holder.id(), mount_point.path().display()).into();
        let disk = Self { holder, path, _mount_point: mount_point };
        if said.is_none() {
            needs::skip("namespaces: run as root outside a container, or allow unprivileged user namespaces");
        }
        disk
    }

    /// Makes a data directory on it.
    pub fn data_dir(&self) -> TempDir {
        TempDir::new_in(&self.path).expect("a directory")
    }

    /// Returns its free bytes.
    pub fn free_bytes(&self) -> u64 {
        let state = rustix::fs::statvfs(&self.path).expect("it is mounted");
        state.f_bavail * state.f_frsize
    }

    /// Takes all free space, as another program might.
    pub fn fill(&self) {
        let mut file =
            File::options().create(true).append(true).open(self.path.join("filler")).expect("a file");
        let zeroes = vec![0; 1 << 20];
        let error = std::iter::repeat_with(|| file.write_all(&zeroes)).find_map(Result::err);
        assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::StorageFull));
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // This closes its input.
        let _ = self.holder.wait();
    }
}
