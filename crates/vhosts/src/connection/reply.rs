//! A result that may have to come from other nodes. Waiting for it takes neither a thread nor a task.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures_util::future::BoxFuture;

use crate::connection::waker::SessionWaker;

/// A result that is there at once on a standalone broker. A session [checks](Self::check) it whenever it is woken, a
/// task awaits it, and an operator's thread [waits](Self::wait) for it. Dropping it ends the waiting and all retries,
/// but recalls no request.
#[must_use]
pub struct Reply<T>(BoxFuture<'static, T>);

impl<T: Send + 'static> Reply<T> {
    /// A result that is known already.
    pub fn ready(result: T) -> Self {
        Self::new(std::future::ready(result))
    }

    /// The result of a future, which must not need a runtime.
    pub fn new(result: impl Future<Output = T> + Send + 'static) -> Self {
        Self(Box::pin(result))
    }

    /// Converts the result when it is there.
    pub fn map<U: Send + 'static>(self, convert: impl FnOnce(T) -> U + Send + 'static) -> Reply<U> {
        Reply::new(async move { convert(self.await) })
    }

    /// Takes the result if it is there, after which the reply must be dropped. Otherwise the session will be woken.
    pub fn check(&mut self, session: &Arc<SessionWaker>) -> Option<T> {
        match self.0.as_mut().poll(&mut Context::from_waker(&Waker::from(session.clone()))) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => None,
        }
    }

    /// Blocks until the result is there. Not for sessions and other tasks.
    pub fn wait(mut self) -> T {
        let thread = Arc::default();
        loop {
            match self.check(&thread) {
                Some(result) => return result,
                None => thread.wait(),
            }
        }
    }
}

impl<T> Future for Reply<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        self.0.as_mut().poll(context)
    }
}

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reply").finish_non_exhaustive()
    }
}

impl Wake for SessionWaker {
    fn wake(self: Arc<Self>) {
        self.position_passed();
    }
}
