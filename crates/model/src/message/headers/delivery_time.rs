//! The header `x-opt-delivery-time`: the time before which no queue delivers a message, as a signed 64-bit integer of
//! milliseconds since the Unix epoch. A value of another type has no effect, as in RabbitMQ 4.4.

use crate::field::raw_table::RawValue;
use crate::message::headers::delay::SECONDS;
use crate::message::props::HeaderView;
use crate::message::record::{FLAG_DELIVERY_TIME, Record};

/// The header's name.
pub const HEADER: &[u8] = b"x-opt-delivery-time";

/// Returns the time in a value of the header; none for a value that is no time after the epoch.
#[inline]
pub fn read(value: RawValue<'_>) -> Option<u64> {
    match value {
        RawValue::I64(at_ms) => u64::try_from(at_ms).ok().filter(|&at_ms| at_ms > 0),
        _ => None,
    }
}

/// Returns whether a time in milliseconds was probably meant in seconds. RabbitMQ delivers such a message at once, like
/// any whose time has passed.
pub fn is_in_seconds(at_ms: u64) -> bool {
    SECONDS.contains(&i128::from(at_ms))
}

/// Returns the delivery time in a content header.
pub fn in_header(header: HeaderView<'_>) -> Option<u64> {
    read(header.headers()?.get(HEADER)?)
}

/// Returns the time when a message becomes ready, in milliseconds since the Unix epoch; none for one that was ready on
/// arrival.
#[inline]
pub fn of_record(record: &Record<'_>) -> Option<u64> {
    if record.flags() & FLAG_DELIVERY_TIME == 0 {
        return None;
    }
    let at_ms = in_header(HeaderView::parse(record.header()).ok()?)?;
    (at_ms > record.received_ms()).then_some(at_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::field::{FieldTable, FieldValue};
    use crate::message::props::Properties;
    use crate::message::record::append_head;

    fn time_of(flags: u16, value: FieldValue) -> Option<u64> {
        let headers = Some(FieldTable(vec![("x-opt-delivery-time".to_owned(), value)]));
        let (mut header, mut bytes) = (Vec::new(), Vec::new());
        Properties { headers, ..Properties::default() }.encode(0, &mut header);
        append_head(&mut bytes, 0, flags, 1_000, b"\0\x01q", &header, 0);
        of_record(&Record::parse(&bytes).unwrap())
    }

    #[test]
    fn only_a_long_after_the_arrival_is_a_delivery_time() {
        let time = |value| time_of(FLAG_DELIVERY_TIME, value);
        assert_eq!(time(FieldValue::I64(1_001)), Some(1_001));
        assert_eq!(time(FieldValue::I64(i64::MAX)), Some(i64::MAX as u64));
        for value in [
            FieldValue::I64(1_000),
            FieldValue::I64(0),
            FieldValue::I64(i64::MIN),
            FieldValue::I32(i32::MAX),
            FieldValue::Timestamp(2_000),
            FieldValue::string("2000"),
            FieldValue::F64(2_000.0),
            FieldValue::Void,
        ] {
            assert_eq!(time(value.clone()), None, "{value:?}");
        }
        assert_eq!(time_of(0, FieldValue::I64(2_000)), None);
        assert!(is_in_seconds(1_800_000_000) && !is_in_seconds(1_000) && !is_in_seconds(1_800_000_000_000));
    }
}
