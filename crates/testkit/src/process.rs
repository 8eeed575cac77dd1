//! Runs a child process, collects its output, and reads its memory use from `/proc`.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use posthouse_model::sync::Mutex;

pub use rustix::process::Signal;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, kill_process, prlimit};

/// The variable that arms a broker's fail points at its start, and lets it take further orders.
pub const FAIL_POINTS: &str = "FAILPOINTS";

/// A running child process. It is killed when dropped.
pub struct Process {
    child: Child,
    /// Lines of standard output; disconnected when the process has closed it, which it does by exiting.
    lines: Mutex<Receiver<String>>,
    output: Arc<Mutex<Vec<u8>>>,
    /// Ends when standard error is closed.
    collector: Option<JoinHandle<()>>,
}

impl Process {
    /// Starts the process.
    pub fn spawn(command: &mut Command) -> Self {
        let takes_orders = command.get_envs().any(|(variable, _)| variable == FAIL_POINTS);
        let mut child = command
            .stdin(if takes_orders { Stdio::piped() } else { Stdio::null() })
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
        let output = Arc::new(Mutex::new(Vec::new()));
        let (sender, lines) = channel();
        let stdout = child.stdout.take().expect("standard output is piped");
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                // Sending fails once the process is dropped; the pipe is still drained so that the process cannot
                // block.
                let _ = sender.send(line);
            }
        });
        let stderr = child.stderr.take().expect("standard error is piped");
        let collected = Arc::clone(&output);
        let collector = std::thread::spawn(move || collect(stderr, &collected));
        Self { child, lines: Mutex::new(lines), output, collector: Some(collector) }
    }

    /// Reads the next line of standard output; returns `None` when none comes within `limit`.
    pub fn line(&self, limit: Duration) -> Option<String> {
        self.lines.lock().recv_timeout(limit).ok()
    }

    /// Returns its standard error so far.
    pub fn stderr(&self) -> String {
        let output = self.output.lock();
        String::from_utf8_lossy(&output).into_owned()
    }

    /// Gives a fail point the action `abort`, `pause`, `sleep(MS)`, `skip` or `off`, and waits until that holds.
    pub fn fail_at(&self, point: &str, action: &str) {
        let answer = format!("fail point {point} is set");
        let answers = || self.stderr().matches(&answer).count();
        let before = answers();
        let mut orders = self.child.stdin.as_ref().expect("the process takes orders");
        writeln!(orders, "{point}={action}").expect("the process runs");
        wait_until(&answer, || answers() > before);
    }

    /// Returns whether it has reached a fail point since that was last set.
    pub fn has_reached(&self, point: &str) -> bool {
        let (log, prefix) = (self.stderr(), format!("fail point {point} is "));
        log.rsplit_once(&prefix).is_some_and(|(_, rest)| rest.starts_with("reached"))
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("the process can be signalled");
    }

    /// Waits until it has exited and all its output is collected.
    pub fn wait(&mut self, limit: Duration) -> ExitStatus {
        let deadline = Instant::now() + limit;
        loop {
            let lines = self.lines.get_mut();
            match lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(_) => {}
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => panic!("the process did not exit within {limit:?}"),
            }
        }
        if let Some(collector) = self.collector.take() {
            collector.join().expect("reading standard error");
        }
        self.child.wait().expect("the process is a child")
    }

    /// Sets its limit of open files and returns the former one. Files that are open stay open.
    pub fn limit_open_files(&self, limit: u64) -> u64 {
        let maximum = getrlimit(Resource::Nofile).maximum;
        let new = Rlimit { current: Some(limit), maximum };
        let before = prlimit(Some(self.pid()), Resource::Nofile, new).expect("a lower limit is allowed");
        before.current.expect("a limit")
    }

    /// Returns its process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns its resident memory in bytes.
    pub fn resident_bytes(&self) -> u64 {
        self.status_bytes("VmRSS:")
    }

    /// Returns the same without the program's own pages, whose number depends on the build and the page cache.
    pub fn anonymous_bytes(&self) -> u64 {
        self.status_bytes("RssAnon:")
    }

    /// Returns the most bytes that have been resident at a time.
    pub fn peak_bytes(&self) -> u64 {
        self.status_bytes("VmHWM:")
    }

    /// Returns the most anonymous bytes at a time. The kernel keeps only the peak of the total, so this leaves out the
    /// pages of files that are resident now.
    pub fn peak_anonymous_bytes(&self) -> u64 {
        self.peak_bytes().saturating_sub(self.status_bytes("RssFile:") + self.status_bytes("RssShmem:"))
    }

    fn status_bytes(&self, name: &str) -> u64 {
        let path = format!("/proc/{}/status", self.child.id());
        let status = std::fs::read_to_string(path).expect("the process runs");
        let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("a line with the name");
        let kib: u64 = line.trim().trim_end_matches(" kB").parse().expect("a number of kB");
        kib * 1024
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits for something that only a process's output shows.
#[track_caller]
pub(crate) fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + crate::TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn collect(mut from: impl Read, to: &Mutex<Vec<u8>>) {
    let mut piece = [0; 4096];
    while let Ok(read @ 1..) = from.read(&mut piece) {
        to.lock().extend_from_slice(&piece[..read]);
    }
}
