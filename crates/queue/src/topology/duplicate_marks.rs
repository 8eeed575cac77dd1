//! The values by which deduplication exchanges find duplicates, and the interface for checking them.

use posthouse_model::exchange::arguments::WindowLimits;
use posthouse_model::field::raw_table::RawValue;
use posthouse_model::message::props::HeaderView;
use posthouse_model::name::Name;

use crate::header_value;

/// The header that identifies duplicates.
const HEADER: &[u8] = b"x-deduplication-header";

/// The header that says how long the message's value is remembered, in milliseconds.
const TTL_HEADER: &[u8] = b"x-cache-ttl";

/// The value that duplicates of a message share.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DuplicateMark {
    /// Its value, hashed.
    pub value: u128,
    /// How long it asks to be remembered, in milliseconds.
    pub ttl_ms: Option<u64>,
}

/// Decides whether routed messages are duplicates.
pub trait Duplicates {
    /// Returns whether `exchange` has a message's value in its window, and adds the value.
    fn is_duplicate(&mut self, exchange: &Name, window: WindowLimits, message: DuplicateMark) -> bool;
}

/// For messages that are not compared with others: none is a duplicate, and nothing is remembered of them.
#[derive(Clone, Copy, Debug)]
pub struct NotCompared;

impl Duplicates for NotCompared {
    fn is_duplicate(&mut self, _: &Name, _: WindowLimits, _: DuplicateMark) -> bool {
        false
    }
}

impl DuplicateMark {
    /// Reads a message's headers; `None` if they have no deduplication value.
    pub(crate) fn of(header: HeaderView<'_>) -> Option<Self> {
        let headers = header.headers()?;
        let value = headers.get(HEADER).and_then(header_value::hash)?;
        let ttl_ms = match headers.get(TTL_HEADER) {
            Some(RawValue::I8(ms)) => u64::try_from(ms).ok(),
            Some(RawValue::U8(ms)) => Some(ms.into()),
            Some(RawValue::I16(ms)) => u64::try_from(ms).ok(),
            Some(RawValue::U16(ms)) => Some(ms.into()),
            Some(RawValue::I32(ms)) => u64::try_from(ms).ok(),
            Some(RawValue::U32(ms)) => Some(ms.into()),
            Some(RawValue::I64(ms)) => u64::try_from(ms).ok(),
            _ => None,
        };
        Some(Self { value, ttl_ms: ttl_ms.filter(|&ms| ms > 0) })
    }
}
