//! Marks the threads and tasks that the broker cannot do without.
//!
//! Nobody waits for their results, so after a panic the broker would seem healthy while messages no longer expire, or
//! the log is never emptied. The binary's panic hook asks for the [`current`] name, and ends the process if there is
//! one. A connection or a request is not marked: its client notices the end.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll};

thread_local! {
    static CURRENT: Cell<Option<&'static str>> = const { Cell::new(None) };
}

static DOOMED: OnceLock<String> = OnceLock::new();

/// Marks the body of a thread, or blocking work without which a lasting task cannot go on.
pub fn work<T>(name: &'static str, work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    move || {
        let _mark = Mark::new(name);
        work()
    }
}

/// Marks a task. The tasks that it spawns are not marked.
pub fn task<T>(name: &'static str, task: impl Future<Output = T> + Send + 'static) -> Task<T> {
    Task { name, body: Box::pin(task) }
}

/// A marked task. Its type does not depend on its body, so the runtime's code for a task is not compiled for each.
#[must_use]
pub struct Task<T> {
    name: &'static str,
    body: Pin<Box<dyn Future<Output = T> + Send>>,
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let _mark = Mark::new(self.name);
        self.body.as_mut().poll(context)
    }
}

/// Returns the name of the marked work or task that this thread is running.
pub fn current() -> Option<&'static str> {
    CURRENT.get()
}

/// Makes everything with this name panic when it runs, for tests. Only the first call has an effect.
pub fn doom(name: String) {
    let _ = DOOMED.set(name);
}

/// Sets the current name until it is dropped.
struct Mark {
    outer: Option<&'static str>,
}

impl Mark {
    fn new(name: &'static str) -> Self {
        let mark = Self { outer: CURRENT.replace(Some(name)) };
        assert!(DOOMED.get().is_none_or(|doomed| doomed != name), "a test has asked for this panic");
        mark
    }
}

impl Drop for Mark {
    fn drop(&mut self) {
        CURRENT.set(self.outer);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::sync::mpsc;
    use std::task::Waker;

    use super::*;

    #[test]
    fn task_is_marked_in_each_poll_and_its_thread_is_not_in_between() {
        let (report, seen) = mpsc::channel();
        let look = poll_fn(move |_| {
            report.send(current()).unwrap();
            Poll::<()>::Pending
        });
        let mut marked = pin!(task("listener", look));
        for _ in 0..2 {
            assert!(marked.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            assert_eq!((seen.try_recv().unwrap(), current()), (Some("listener"), None));
        }
    }

    #[test]
    fn thread_stays_marked_after_inner_work() {
        let outer = work("outer", || (work("inner", current)(), current()));
        assert_eq!(outer(), (Some("inner"), Some("outer")));
    }
}
