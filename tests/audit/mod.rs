//! The audit log of a running broker.

mod files;
mod interfaces;
mod reads;

use std::path::{Path, PathBuf};

use posthouse_testkit::{Broker, Options, program};
use serde_json::Value;
use tempfile::TempDir;

/// A key pair, and room for the logs of some nodes.
pub(crate) struct Audit(TempDir);

impl Audit {
    pub(crate) fn new() -> Self {
        let audit = Self(tempfile::tempdir().unwrap());
        assert!(
            program().args(["audit", "make_key"]).arg(audit.path("key")).output().unwrap().status.success()
        );
        audit
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn dir(&self, node: usize) -> PathBuf {
        self.path(&format!("audit-{node}"))
    }

    /// Turns the log of a node on.
    pub(crate) fn of(&self, node: usize, options: Options) -> Options {
        options
            .standalone("each node needs a directory of its own")
            .set("POSTHOUSE__AUDIT__DIR", self.dir(node).display())
            .set("POSTHOUSE__AUDIT__SIGNING_KEY", self.path("key").display())
    }

    fn start(&self) -> Broker {
        Broker::start(self.of(0, Options::log().http()))
    }

    /// Runs `audit verify`, and returns its error.
    pub(crate) fn verify(&self, node: usize, more: &[&str]) -> Result<(), String> {
        let mut command = program();
        command.args(["audit", "verify"]).arg(self.dir(node)).arg("--public-key").arg(self.path("key.pub"));
        let output = command.args(more).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    }

    /// Returns what is on disk now.
    fn text(&self) -> String {
        files_in(&self.dir(0)).iter().map(|file| std::fs::read_to_string(file).unwrap()).collect()
    }
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

/// Returns the records that a query finds, the oldest first.
pub(crate) fn search(broker: &Broker, query: &str) -> Vec<Value> {
    let page = broker.http().get(&format!("audit?count=1000&{query}"));
    page["records"].as_array().unwrap().iter().rev().cloned().collect()
}

/// Returns these fields of each record as one line. Equal lines in a row count as one.
pub(crate) fn lines(records: &[Value], fields: &str) -> Vec<String> {
    let line = |record: &Value| {
        let texts = fields.split(' ').map(|field| record[field].as_str().unwrap());
        texts.filter(|text| !text.is_empty()).collect::<Vec<_>>().join(" ")
    };
    let mut lines: Vec<_> = records.iter().map(line).collect();
    lines.dedup();
    lines
}
