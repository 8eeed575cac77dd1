//! Passwords that an operator types on a terminal.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use posthouse_testkit::{Broker, Options, TIMEOUT, program};

/// `posthouse ctl` on a new terminal, made by `script`.
struct Terminal {
    child: Child,
    /// The terminal's output so far.
    shown: String,
    /// The terminal's device.
    device: String,
}

impl Terminal {
    fn run(broker: &Broker, words: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let name = dir.path().join("tty");
        let (program, data) = (program().get_program().to_owned(), broker.data_dir().display());
        let line = format!(
            "tty >{name}.new; mv {name}.new {name}; exec {program} ctl --data-dir {data} {words}",
            name = name.display(),
            program = Path::new(&program).display(),
        );
        let child = Command::new(posthouse_testkit::needs::installed("script", "bsdutils"))
            .args(["--quiet", "--return", "--command", &line, "/dev/null"])
            .env("SHELL", "/bin/sh")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("script, of util-linux");
        let deadline = Instant::now() + TIMEOUT;
        while !name.exists() {
            assert!(Instant::now() < deadline, "no terminal");
            std::thread::yield_now();
        }
        let device = std::fs::read_to_string(&name).unwrap().trim().to_owned();
        Self { child, shown: String::new(), device }
    }

    /// Types a line once `prompt` is shown and the terminal's echo is off.
    fn answer(&mut self, prompt: &str, line: &str) {
        let output = self.child.stdout.as_mut().unwrap();
        while !self.shown.ends_with(prompt) {
            let mut byte = [0];
            output.read_exact(&mut byte).unwrap_or_else(|_| panic!("it ended with {:?}", self.shown));
            self.shown.push(char::from(byte[0]));
        }
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let state = Command::new("stty").args(["-F", &self.device, "-a"]).output().unwrap();
            if String::from_utf8_lossy(&state.stdout).split_whitespace().any(|word| word == "-echo") {
                break;
            }
            assert!(Instant::now() < deadline, "the terminal shows passwords");
        }
        writeln!(self.child.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    /// Waits for the end and returns exit code and output.
    fn end(mut self) -> (i32, String) {
        self.child.stdout.take().unwrap().read_to_string(&mut self.shown).unwrap();
        (self.child.wait().unwrap().code().unwrap(), self.shown)
    }
}

#[test]
fn new_password_is_asked_for_twice_and_not_shown() {
    let broker = Broker::start(Options::log());
    for words in ["add_user alice", "change_password alice"] {
        let mut terminal = Terminal::run(&broker, words);
        terminal.answer("Password for user \"alice\": ", words);
        terminal.answer("Repeat password: ", words);
        let (code, shown) = terminal.end();
        assert_eq!(code, 0, "{shown}");
        assert!(!shown.contains(words), "{shown}");
        broker.ctl(&["authenticate_user", "alice", words]);
    }
    let mut terminal = Terminal::run(&broker, "change_password alice");
    terminal.answer("Password for user \"alice\": ", "one");
    terminal.answer("Repeat password: ", "another");
    let (code, shown) = terminal.end();
    assert!(code == 2 && shown.contains("the passwords differ, nothing was changed"), "{code} {shown}");
    // An existing password is asked for once.
    let mut terminal = Terminal::run(&broker, "authenticate_user alice");
    terminal.answer("Password for user \"alice\": ", "change_password alice");
    let (code, shown) = terminal.end();
    assert!(code == 0 && shown.contains("Success"), "{code} {shown}");
}
