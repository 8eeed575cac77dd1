//! Reads parts of objects. Consumers wait for these, so they are given up much sooner than other requests.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use object_store::ObjectStoreExt;
use posthouse_outbound::http::Bytes;

use super::Store;
use crate::{Error, OnRange, Result};

/// The time for a read is this, and that of its bytes at the lowest rate.
const ANSWER_TIME: Duration = Duration::from_secs(10);
const BYTES_PER_SECOND_MIN: u64 = 200_000;

impl Store {
    /// Whether an object that is not empty is there. The answer to `HEAD` would not say why it is refused.
    pub(crate) fn has(&self, name: &str) -> Result<bool> {
        Ok(self.get_range(name, 0..1)?.is_some())
    }

    /// Returns as much of a range as the object has; none if it is missing.
    pub(crate) fn get_range(&self, name: &str, range: Range<u64>) -> Result<Option<Vec<u8>>> {
        Ok(self.wait(self.range(name, range))??.map(Vec::from))
    }

    /// As [`Self::get_range`], but returns at once.
    pub(crate) fn begin_get_range(self: &Arc<Self>, name: String, range: Range<u64>, done: OnRange) {
        let store = self.clone();
        self.runtime.spawn(async move {
            let found = store.range(&name, range).await;
            done(found.as_ref().map(Option::as_deref).map_err(Error::clone));
        });
    }

    async fn range(&self, name: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        let time =
            ANSWER_TIME + Duration::from_secs(range.end.saturating_sub(range.start) / BYTES_PER_SECOND_MIN);
        let read = async {
            let (key, start) = (name.into(), range.start);
            match self.objects.get_range(&key, range).await {
                Ok(bytes) => Ok(Some(bytes)),
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                Err(error) => match self.objects.head(&key).await {
                    Ok(object) if object.size <= start => Ok(Some(Bytes::new())),
                    _ => Err(self.failed("read", name, &error)),
                },
            }
        };
        let late =
            |_| Error(format!("cannot read {}/{name}: no answer within {} s", self.target, time.as_secs()));
        tokio::time::timeout(time, read).await.map_err(late)?
    }
}
