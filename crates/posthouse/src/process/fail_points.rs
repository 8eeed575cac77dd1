//! Carries out what tests want at [fail points](fail_points).
//!
//! The variable `FAILPOINTS` has orders of the form `name=action`, separated by semicolons. If it is set, even to
//! nothing, each line of standard input is a further order. Unlike a socket, that also reaches a node which is still
//! starting. Standard error says when a point is set and when it is reached, whatever the level of the log.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use posthouse_model::fail_points;
use posthouse_model::sync::{Condvar, Mutex};
use rustix::process::{Signal, getpid, kill_process};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Off,
    /// Ends the process as `kill -9` does.
    Abort,
    /// Blocks each thread that comes, until the point gets another action.
    Pause,
    Sleep(Duration),
    Skip,
}

impl Action {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "off" => Some(Self::Off),
            "abort" => Some(Self::Abort),
            "pause" => Some(Self::Pause),
            "skip" => Some(Self::Skip),
            _ => {
                let ms = text.strip_prefix("sleep(")?.strip_suffix(')')?;
                ms.parse().ok().map(Duration::from_millis).map(Self::Sleep)
            }
        }
    }
}

struct Point {
    action: Action,
    is_reached: bool,
}

static POINTS: Mutex<BTreeMap<String, Point>> = Mutex::new(BTreeMap::new());
static CHANGED: Condvar = Condvar::new();

/// Begins to follow orders, if this build has fail points and the variable is set.
pub(crate) fn start() {
    let Some(orders) = fail_points::IS_BUILT.then(|| std::env::var("FAILPOINTS").ok()).flatten() else {
        return;
    };
    orders.split_terminator(';').for_each(set);
    fail_points::set_handler(act);
    std::thread::spawn(|| std::io::stdin().lines().map_while(Result::ok).for_each(|order| set(&order)));
}

fn set(order: &str) {
    let (name, action) = order.split_once('=').unwrap_or((order, ""));
    let Some(action) = Action::parse(action) else {
        say(name, &format!("expected off, abort, pause, sleep(MS) or skip, got {action:?}"));
        return abort();
    };
    let mut points = POINTS.lock();
    points.insert(name.to_owned(), Point { action, is_reached: false });
    say(name, "is set");
    CHANGED.notify_all();
}

fn act(name: &str) -> bool {
    let mut points = POINTS.lock();
    loop {
        let Some(point) = points.get_mut(name).filter(|point| point.action != Action::Off) else {
            return false;
        };
        if !std::mem::replace(&mut point.is_reached, true) {
            say(name, "is reached");
        }
        match point.action {
            Action::Abort => abort(),
            Action::Pause => points = CHANGED.wait(points),
            Action::Sleep(time) => {
                drop(points);
                std::thread::sleep(time);
                return false;
            }
            action @ (Action::Skip | Action::Off) => return action == Action::Skip,
        }
    }
}

fn say(name: &str, what: &str) {
    let _ = std::io::stderr().write_all(format!("fail point {name} {what}\n").as_bytes());
}

/// `std::process::abort` could write a core file first.
fn abort() {
    let _ = kill_process(getpid(), Signal::KILL);
}
