//! Bounds the memory of request bodies. A body takes capacity as its bytes arrive, so a stalled upload holds only as
//! much as it has sent.
//!
//! Incomplete bodies could fill the pool and wait for each other. Beside the pool there is therefore a reserve for one
//! body of the maximum size: its holder never waits, and frees capacity when it ends.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use posthouse_vhosts::definitions::MAX_BYTES;
use posthouse_vhosts::memory::{Charge, MemoryUse, Purpose};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use crate::http::response::reply::Refusal;
use crate::shared::PATIENCE;

/// Capacity for all request bodies: at most [`MAX_BYTES`], and one more body.
#[derive(Debug)]
pub(crate) struct Capacity {
    /// One permit per KiB.
    pool: Semaphore,
    /// One permit.
    reserve: Semaphore,
    memory: Arc<MemoryUse>,
}

impl Capacity {
    /// Creates it with a pool that fits the present watermark.
    pub(crate) fn new(memory: Arc<MemoryUse>) -> Self {
        let pool = Semaphore::new(memory.pool_bytes().min(MAX_BYTES) >> 10);
        Self { pool, reserve: Semaphore::new(1), memory }
    }

    /// Reads a body of at most `most` bytes, and returns it with its share of the capacity.
    pub(crate) async fn read(&self, mut body: Incoming, most: usize) -> Result<(Bytes, Share<'_>), Refusal> {
        if body.size_hint().lower() > most as u64 {
            return Err(Refusal::too_large(most));
        }
        let (mut bytes, mut share, begun) = (Vec::new(), self.share(), Instant::now());
        let mut deadline = begun + PATIENCE;
        while let Some(frame) = timeout_at(deadline, body.frame()).await.map_err(|_| Refusal::too_slow())? {
            let frame = frame.map_err(|problem| Refusal::bad_request(problem.to_string()))?;
            let data = frame.into_data().unwrap_or_default();
            if bytes.len() + data.len() > most {
                return Err(Refusal::too_large(most));
            }
            share.grow_to(bytes.len() + data.len(), deadline).await?;
            bytes.extend_from_slice(&data);
            deadline = begun + PATIENCE * bytes.len().div_ceil(MAX_BYTES).max(1) as u32;
        }
        Ok((bytes.into(), share))
    }

    /// Returns an empty share.
    pub(crate) fn share(&self) -> Share<'_> {
        Share { capacity: self, pooled: None, reserve: None, charge: self.memory.charge(Purpose::Http, 0) }
    }
}

/// The capacity that one body holds, until it is dropped.
#[derive(Debug)]
pub(crate) struct Share<'a> {
    capacity: &'a Capacity,
    pooled: Option<SemaphorePermit<'a>>,
    reserve: Option<SemaphorePermit<'a>>,
    charge: Charge,
}

impl Share<'_> {
    /// Waits until the share covers `bytes`. Less than 1 KiB never waits.
    pub(crate) async fn grow_to(&mut self, bytes: usize, deadline: Instant) -> Result<(), Refusal> {
        self.charge.set(bytes);
        let held = self.pooled.as_ref().map_or(0, SemaphorePermit::num_permits);
        let more = (bytes >> 10).saturating_sub(held);
        if more == 0 || self.reserve.is_some() {
            return Ok(());
        }
        let capacity = self.capacity;
        // The semaphores are never closed.
        tokio::select! {
            biased;
            Ok(more) = capacity.pool.acquire_many(more as u32) => match &mut self.pooled {
                Some(pooled) => pooled.merge(more),
                None => self.pooled = Some(more),
            },
            Ok(reserve) = capacity.reserve.acquire() => {
                // The reserve covers the whole body.
                (self.pooled, self.reserve) = (None, Some(reserve));
            }
            () = tokio::time::sleep_until(deadline) => {
                return Err(Refusal::unavailable("the broker is reading other large bodies: try again"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bodies_that_fill_the_pool_complete_one_after_the_other() {
        let capacity = Capacity { pool: Semaphore::new(MAX_BYTES >> 10), ..Capacity::new(Arc::default()) };
        let (now, later) = (Instant::now(), Instant::now() + PATIENCE);
        let [mut first, mut second, mut third] = [(); 3].map(|()| capacity.share());
        first.grow_to(MAX_BYTES / 2, later).await.unwrap();
        second.grow_to(MAX_BYTES / 2, later).await.unwrap();
        first.grow_to(MAX_BYTES, later).await.unwrap();
        second.grow_to(MAX_BYTES, later).await.unwrap();
        third.grow_to(1_023, now).await.unwrap();
        assert!(third.grow_to(1_024, now).await.is_err(), "all capacity is taken");
        drop(first);
        third.grow_to(MAX_BYTES, later).await.unwrap();
    }
}
