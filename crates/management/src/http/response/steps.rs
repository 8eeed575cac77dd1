//! Response bodies generated on a blocking thread, each part after the client has read the previous one.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::http::response::body::Parts;

/// Makes the next part; an empty one at the end.
pub(crate) type Work = Box<dyn FnMut() -> io::Result<Vec<u8>> + Send>;

pub(crate) struct Steps {
    /// `None` while a part is being generated.
    work: Option<Work>,
    working: Option<JoinHandle<(Work, io::Result<Vec<u8>>)>>,
    /// Its semaphore is closed when the server stops.
    place: Option<OwnedSemaphorePermit>,
}

impl Steps {
    /// Starts a body; `None` when the limit of streams is reached.
    pub(crate) fn new(places: &Arc<Semaphore>, work: Work) -> Option<Self> {
        let place = places.clone().try_acquire_owned().ok()?;
        Some(Self { work: Some(work), working: None, place: Some(place) })
    }

    /// Starts a text that does not count against the limit of streams.
    pub(crate) fn of_text(mut parts: Parts) -> Self {
        let work: Work = Box::new(move || Ok(parts.next().unwrap_or_default().into_bytes()));
        Self { work: Some(work), working: None, place: None }
    }

    /// Polls for the next part; empty at the end. After an error the client sees a truncated body.
    pub(crate) fn poll_part(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        if self.place.as_ref().is_some_and(|place| place.semaphore().is_closed()) {
            return Poll::Ready(Err(io::Error::other("the broker is stopping")));
        }
        if let Some(mut work) = self.work.take() {
            self.working = Some(spawn_blocking(move || {
                let part = work();
                (work, part)
            }));
            // Lets the server write the previous part, which an error would discard.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let Some(working) = &mut self.working else { return Poll::Ready(Ok(Bytes::new())) };
        let done = ready!(Pin::new(working).poll(context));
        self.working = None;
        let (work, part) = done.map_err(io::Error::other)?;
        let part = part?;
        if !part.is_empty() {
            self.work = Some(work);
        }
        Poll::Ready(Ok(part.into()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn parts_follow_each_other_to_the_end_or_an_error() {
        let places = Arc::new(Semaphore::new(1));
        let mut parts = vec![Ok(Vec::new()), Ok(b"b".to_vec()), Ok(b"a".to_vec())];
        let mut steps = Steps::new(&places, Box::new(move || parts.pop().unwrap())).unwrap();
        assert!(Steps::new(&places, Box::new(|| Ok(Vec::new()))).is_none(), "the limit is one");
        for expected in ["a", "b", "", ""] {
            assert_eq!(poll_fn(|context| steps.poll_part(context)).await.unwrap(), expected);
        }
        drop(steps);
        let mut steps = Steps::new(&places, Box::new(|| Err(io::Error::other("gone")))).unwrap();
        assert_eq!(poll_fn(|context| steps.poll_part(context)).await.unwrap_err().to_string(), "gone");
    }
}
