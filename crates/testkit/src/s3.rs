//! A real S3 server, SeaweedFS. `./test` installs it.

use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::ports::free_address;
use crate::{TIMEOUT, binary, needs};

/// The login that the server accepts.
pub const KEY_ID: &str = "test";
/// See [`KEY_ID`].
pub const SECRET: &str = "a-secret-for-s3";

/// Runs a server until its standard input ends, as it does when the tests end in any way. Each line is a signal for it.
const WATCHED: &str =
    r#""$@" >>log 2>&1 & while read -r it; do kill -"$it" $!; echo; done; kill -KILL $!; wait"#;

/// A running server, which makes a bucket when that is first written to.
pub struct S3 {
    server: Child,
    address: String,
    _directory: TempDir,
}

fn weed() -> std::path::PathBuf {
    let installed = binary::posthouse().ancestors().nth(2).map(|target| target.join("seaweedfs/bin/weed"));
    installed
        .filter(|path| path.exists())
        .or_else(|| needs::find("weed"))
        .unwrap_or_else(|| needs::skip("SeaweedFS: put its program weed, or micromamba, on the PATH"))
}

impl S3 {
    /// Starts the server, and waits until it stores objects.
    pub fn start() -> Self {
        let (directory, address) = (TempDir::new().expect("a temporary directory"), free_address());
        let (host, port) = address.rsplit_once(':').expect("an address");
        let mut command = Command::new("sh");
        command.args(["-c", WATCHED, "sh"]).arg(weed()).args([
            "server",
            "-dir=.",
            "-s3",
            "-s3.port.iceberg=0",
        ]);
        command.args(["-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=50"]);
        // By default it refuses writes when a hundredth of the disk is left.
        command.arg("-volume.minFreeSpace=256MiB");
        command.args([format!("-ip={host}"), format!("-s3.port={port}")]);
        for flag in [
            "master.port",
            "master.port.grpc",
            "volume.port",
            "volume.port.grpc",
            "filer.port",
            "filer.port.grpc",
            "s3.port.grpc",
        ] {
            let port = free_address().rsplit(':').next().unwrap_or_default().to_owned();
            command.arg(format!("-{flag}={port}"));
        }
        command.env("AWS_ACCESS_KEY_ID", KEY_ID).env("AWS_SECRET_ACCESS_KEY", SECRET).current_dir(&directory);
        let server = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a shell");
        let since = Instant::now();
        while std::net::TcpStream::connect(&address).is_err() {
            let log = std::fs::read_to_string(directory.path().join("log")).unwrap_or_default();
            assert!(
                since.elapsed() < TIMEOUT && !log.contains("weed: not found"),
                "./test installs SeaweedFS:\n{log}"
            );
            std::thread::sleep(Duration::from_millis(50));
        }
        Self { server, address, _directory: directory }
    }

    /// Lets it answer nothing while `meanwhile` runs.
    pub fn frozen<T>(&mut self, meanwhile: impl FnOnce() -> T) -> T {
        self.signal("STOP");
        let result = meanwhile();
        self.signal("CONT");
        result
    }

    fn signal(&mut self, name: &str) {
        let (input, output) = self.server.stdin.as_mut().zip(self.server.stdout.as_mut()).expect("pipes");
        writeln!(input, "{name}").and_then(|()| output.read_exact(&mut [0])).expect("a running shell");
    }

    /// Its URL.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        // This closes its input.
        let _ = self.server.wait();
    }
}
