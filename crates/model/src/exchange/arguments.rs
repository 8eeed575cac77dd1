//! Parses the arguments of exchange declarations.
//!
//! Arguments that RabbitMQ's exchange types validate are validated with the same texts. Others are accepted, stored and
//! shown.

use crate::args::{check_equivalent, show};
use crate::errors::{BrokerError, ErlangBinary, Resource};
use crate::exchange::ExchangeKind;
use crate::field::{FieldTable, FieldValue};
use crate::name::strip_cr_lf;

/// Where unroutable messages go.
const ALTERNATE_EXCHANGE: &str = "alternate-exchange";
/// The header that `x-consistent-hash` hashes instead of the routing key.
const HASH_HEADER: &str = "hash-header";
/// The property that it hashes instead.
const HASH_PROPERTY: &str = "hash-property";

/// The number of messages that a recent history exchange stores.
const HISTORY_LENGTH: &str = "x-recent-history-length";
/// The default of that number.
const DEFAULT_HISTORY_LENGTH: u64 = 20;

/// The number of values in a deduplication window of an exchange or a queue.
pub(crate) const CACHE_SIZE: &str = "x-cache-size";
/// The milliseconds that values stay in the window.
pub(crate) const CACHE_TTL: &str = "x-cache-ttl";
/// Whether the window survives a restart.
const CACHE_PERSISTENCE: &str = "x-cache-persistence";
/// The largest window: about a gigabyte of memory.
const CACHE_SIZE_MAX: u64 = 10_000_000;
/// The largest window that survives restarts: every checkpoint writes all values, 32 bytes each.
pub(crate) const CACHE_SIZE_ON_DISK_MAX: u64 = 1_000_000;
/// The type that a delayed message exchange routes as.
const DELAYED_TYPE: &str = "x-delayed-type";

/// The arguments that have a meaning for exchanges of some type.
pub const EXCHANGE_ARGUMENTS: [&str; 8] = [
    ALTERNATE_EXCHANGE,
    HASH_HEADER,
    HASH_PROPERTY,
    HISTORY_LENGTH,
    CACHE_SIZE,
    CACHE_TTL,
    CACHE_PERSISTENCE,
    DELAYED_TYPE,
];

/// The arguments of an exchange declaration.
#[derive(Clone, PartialEq, Debug)]
pub struct ExchangeArguments {
    /// The type by which the exchange routes: its own, or the one given to a delayed message exchange.
    pub routes_as: ExchangeKind,
    /// Whether it is a delayed message exchange.
    is_delayed: bool,
    /// The exchange that gets messages for which this one has no route.
    pub alternate_exchange: Option<String>,
    /// The part of a message that a consistent hash exchange hashes; the routing key for all other types.
    pub hash_on: HashOn,
    /// The number of messages that a recent history exchange stores; 0 for all other types.
    pub history_length: u64,
    /// The deduplication window of a deduplication exchange; empty for all other types.
    pub window_limits: WindowLimits,
    /// Whether the window survives restarts, if the exchange is durable.
    pub stores_window: bool,
    /// As the client sent them, to be shown and compared.
    pub table: FieldTable,
}

/// The size of a deduplication window: remembered values that mark duplicates.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WindowLimits {
    /// The number of values; the oldest are removed first.
    pub size: usize,
    /// Milliseconds that a value stays, unless the message has its own; `None` for no limit.
    pub ttl_ms: Option<u64>,
}

/// The part of a message that a consistent hash exchange hashes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum HashOn {
    /// The routing key, with those of the `CC` and `BCC` headers.
    #[default]
    RoutingKey,
    /// The value of this header.
    Header(String),
    /// The property `message_id`.
    MessageId,
    /// The property `correlation_id`.
    CorrelationId,
    /// The property `timestamp`.
    Timestamp,
}

impl ExchangeArguments {
    /// No arguments, for a type that needs none.
    pub fn none(kind: ExchangeKind) -> Self {
        Self {
            routes_as: kind,
            window_limits: WindowLimits::default(),
            stores_window: false,
            is_delayed: false,
            alternate_exchange: None,
            hash_on: HashOn::RoutingKey,
            history_length: 0,
            table: FieldTable::default(),
        }
    }

    /// Reads the arguments of a declaration of `exchange`. The alternate exchange must be a long string, and the type
    /// of the exchange able to do what the arguments ask for.
    pub fn parse(kind: ExchangeKind, table: FieldTable, exchange: Resource<'_>) -> Result<Self, BrokerError> {
        let alternate_exchange = read_name(&table, ALTERNATE_EXCHANGE, exchange)?;
        let alternate_exchange = alternate_exchange.map(|name| strip_cr_lf(&name).into_owned());
        let routes_as = match kind {
            ExchangeKind::DelayedMessage => delayed_type(&table)?,
            kind => kind,
        };
        let hash_on = match routes_as {
            ExchangeKind::ConsistentHash => HashOn::parse(&table, exchange)?,
            _ => HashOn::RoutingKey,
        };
        let history_length = match routes_as {
            ExchangeKind::RecentHistory => history_length(&table)?,
            _ => 0,
        };
        let (window_limits, stores_window) = match routes_as {
            ExchangeKind::Deduplication => WindowLimits::of_exchange(&table, exchange)?,
            _ => (WindowLimits::default(), false),
        };
        let is_delayed = kind == ExchangeKind::DelayedMessage;
        Ok(Self {
            routes_as,
            is_delayed,
            alternate_exchange,
            hash_on,
            history_length,
            window_limits,
            stores_window,
            table,
        })
    }

    /// Checks a redeclaration with the arguments `received`: the alternate exchange must agree, and the type that it
    /// is to route as.
    pub fn check_equivalent(&self, received: &FieldTable, exchange: Resource<'_>) -> Result<(), BrokerError> {
        // It has no effect on exchanges of other types.
        if self.is_delayed {
            let current = self.table.get(DELAYED_TYPE);
            check_equivalent(DELAYED_TYPE, received.get(DELAYED_TYPE), current, exchange)?;
        }
        let current = self.table.get(ALTERNATE_EXCHANGE);
        check_equivalent(ALTERNATE_EXCHANGE, received.get(ALTERNATE_EXCHANGE), current, exchange)
    }
}

impl WindowLimits {
    /// Reads the deduplication window of an exchange, and whether it is stored on disk.
    fn of_exchange(table: &FieldTable, exchange: Resource<'_>) -> Result<(Self, bool), BrokerError> {
        let size = table.get(CACHE_SIZE).and_then(positive).ok_or(BrokerError::InvalidCacheSize)?;
        let ttl = table.get(CACHE_TTL).map(|value| positive(value).ok_or(BrokerError::InvalidCacheTtl));
        let on_disk = match table.get(CACHE_PERSISTENCE) {
            None => false,
            Some(FieldValue::LongStr(word)) if word == b"memory" => false,
            Some(FieldValue::LongStr(word)) if word == b"disk" => true,
            Some(_) => return Err(BrokerError::InvalidCachePersistence),
        };
        let (most, place) = match on_disk {
            true => (CACHE_SIZE_ON_DISK_MAX, " on disk"),
            false => (CACHE_SIZE_MAX, ""),
        };
        if size > most {
            let reason = format!("\"expected at most {most}{place}, got {size}\"");
            return Err(BrokerError::invalid_argument(CACHE_SIZE, exchange, reason));
        }
        Ok((Self { size: size as usize, ttl_ms: ttl.transpose()? }, on_disk))
    }
}

/// An integer above 0, which may be written as a text.
fn positive(value: &FieldValue) -> Option<u64> {
    let number = match value {
        FieldValue::LongStr(text) => str::from_utf8(text).ok()?.parse().ok()?,
        other => other.as_int()?,
    };
    u64::try_from(number).ok().filter(|&number| number > 0)
}

impl HashOn {
    fn parse(table: &FieldTable, exchange: Resource<'_>) -> Result<Self, BrokerError> {
        let header = read_name(table, HASH_HEADER, exchange)?;
        let property = read_name(table, HASH_PROPERTY, exchange)?;
        match (header, property.as_deref()) {
            (None, None) => Ok(Self::RoutingKey),
            (Some(header), None) => Ok(Self::Header(header)),
            (None, Some("message_id")) => Ok(Self::MessageId),
            (None, Some("correlation_id")) => Ok(Self::CorrelationId),
            (None, Some("timestamp")) => Ok(Self::Timestamp),
            (None, Some(other)) => Err(BrokerError::UnsupportedHashProperty(other.to_owned())),
            (Some(_), Some(_)) => Err(BrokerError::HashHeaderAndProperty),
        }
    }
}

/// Returns the type that a delayed message exchange routes as, with the plugin's texts.
fn delayed_type(table: &FieldTable) -> Result<ExchangeKind, BrokerError> {
    let Some(FieldValue::LongStr(name)) = table.get(DELAYED_TYPE) else {
        return Err(BrokerError::MissingDelayedType);
    };
    match ExchangeKind::parse(&String::from_utf8_lossy(name))? {
        ExchangeKind::DelayedMessage => Err(BrokerError::DelayedTypeIsItself),
        kind => Ok(kind),
    }
}

fn history_length(table: &FieldTable) -> Result<u64, BrokerError> {
    let Some(value) = table.get(HISTORY_LENGTH) else { return Ok(DEFAULT_HISTORY_LENGTH) };
    let length = value.as_int().and_then(|length| u64::try_from(length).ok()).filter(|&length| length > 0);
    length.ok_or_else(|| match value {
        FieldValue::LongStr(text) => BrokerError::InvalidHistoryLength(ErlangBinary(text).to_string()),
        _ => BrokerError::InvalidHistoryLength(show(value)),
    })
}

/// A long string argument.
fn read_name(
    table: &FieldTable,
    argument: &str,
    exchange: Resource<'_>,
) -> Result<Option<String>, BrokerError> {
    match table.get(argument) {
        None => Ok(None),
        Some(FieldValue::LongStr(name)) => Ok(Some(String::from_utf8_lossy(name).into_owned())),
        Some(other) => Err(BrokerError::InvalidArgumentType {
            argument: argument.to_owned(),
            resource: exchange.into(),
            type_name: other.type_name(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::errors::ErrorKind::{self, Invalid};
    use crate::errors::ResourceKind;

    const E: Resource<'static> = Resource { kind: ResourceKind::Exchange, vhost: "/", name: "e" };

    fn table(entries: &[(&str, FieldValue)]) -> FieldTable {
        FieldTable(entries.iter().map(|(k, v)| ((*k).to_owned(), v.clone())).collect())
    }

    fn text(name: &str) -> FieldValue {
        FieldValue::string(name)
    }

    fn parse(
        kind: ExchangeKind,
        entries: &[(&str, FieldValue)],
    ) -> Result<ExchangeArguments, (ErrorKind, String)> {
        ExchangeArguments::parse(kind, table(entries), E).map_err(|e| (e.kind(), e.to_string()))
    }

    #[test]
    fn alternate_exchange() {
        let parse = |value| parse(ExchangeKind::Direct, &[(ALTERNATE_EXCHANGE, value)]);
        assert_eq!(parse(text("a")).unwrap().alternate_exchange, Some("a".to_owned()));
        assert_eq!(parse(text("a\r\n")).unwrap().alternate_exchange, Some("a".to_owned()));
        let error =
            "invalid type 'signedint' for arg 'alternate-exchange' in exchange 'e' in vhost '/'".to_owned();
        assert_eq!(parse(FieldValue::I32(1)).unwrap_err(), (Invalid, error));
    }

    #[test]
    fn redeclarations_compare_the_alternate_exchange() {
        let exchange = parse(ExchangeKind::Direct, &[(ALTERNATE_EXCHANGE, text("a"))]).unwrap();
        assert!(exchange.check_equivalent(&table(&[(ALTERNATE_EXCHANGE, text("a"))]), E).is_ok());
        let error = exchange.check_equivalent(&FieldTable::default(), E).unwrap_err();
        let expected = "inequivalent arg 'alternate-exchange' for exchange 'e' in vhost '/': received none but \
                        current is the value 'a' of type 'longstr'";
        assert_eq!(error.to_string(), expected);
    }

    #[test]
    fn hash_exchanges_read_their_header_or_property() {
        let hash_on = |entries: &[_]| parse(ExchangeKind::ConsistentHash, entries).map(|a| a.hash_on);
        assert_eq!(hash_on(&[]), Ok(HashOn::RoutingKey));
        assert_eq!(hash_on(&[(HASH_HEADER, text("h"))]), Ok(HashOn::Header("h".to_owned())));
        assert_eq!(hash_on(&[(HASH_PROPERTY, text("message_id"))]), Ok(HashOn::MessageId));
        assert_eq!(hash_on(&[(HASH_PROPERTY, text("correlation_id"))]), Ok(HashOn::CorrelationId));
        assert_eq!(hash_on(&[(HASH_PROPERTY, text("timestamp"))]), Ok(HashOn::Timestamp));
        let unsupported = (Invalid, "Unsupported property: app_id".to_owned());
        assert_eq!(hash_on(&[(HASH_PROPERTY, text("app_id"))]), Err(unsupported));
        let both = (Invalid, "hash-header and hash-property are mutually exclusive".to_owned());
        let entries = [(HASH_HEADER, text("h")), (HASH_PROPERTY, text("message_id"))];
        assert_eq!(hash_on(&entries), Err(both));
        let wrong_type = "invalid type 'signedint' for arg 'hash-header' in exchange 'e' in vhost '/'";
        assert_eq!(hash_on(&[(HASH_HEADER, FieldValue::I32(1))]), Err((Invalid, wrong_type.to_owned())));
        let other_type = parse(ExchangeKind::Topic, &entries);
        assert_eq!(other_type.map(|arguments| arguments.hash_on), Ok(HashOn::RoutingKey));
    }

    #[test]
    fn delayed_message_exchanges_route_by_their_type_argument() {
        let routes_as = |entries: &[_]| parse(ExchangeKind::DelayedMessage, entries).map(|a| a.routes_as);
        assert_eq!(routes_as(&[(DELAYED_TYPE, text("topic"))]), Ok(ExchangeKind::Topic));
        let wrong = (Invalid, "unknown exchange type 'nosuch'".to_owned());
        assert_eq!(routes_as(&[(DELAYED_TYPE, text("nosuch"))]), Err(wrong));
        let missing = (Invalid, BrokerError::MissingDelayedType.to_string());
        assert_eq!(routes_as(&[]), Err(missing.clone()));
        assert_eq!(routes_as(&[(DELAYED_TYPE, FieldValue::I32(1))]), Err(missing));
        let itself = (Invalid, BrokerError::DelayedTypeIsItself.to_string());
        assert_eq!(routes_as(&[(DELAYED_TYPE, text("x-delayed-message"))]), Err(itself));
        // The arguments of the inner type are checked.
        let entries = [(DELAYED_TYPE, text("x-consistent-hash")), (HASH_PROPERTY, text("app_id"))];
        assert!(routes_as(&entries).is_err());
        assert_eq!(parse(ExchangeKind::Fanout, &[]).unwrap().routes_as, ExchangeKind::Fanout);
    }

    #[test]
    fn redeclarations_compare_what_a_delayed_message_exchange_routes_as() {
        let arguments = [(DELAYED_TYPE, text("topic"))];
        let exchange = parse(ExchangeKind::DelayedMessage, &arguments).unwrap();
        assert!(exchange.check_equivalent(&table(&arguments), E).is_ok());
        let error = exchange.check_equivalent(&table(&[(DELAYED_TYPE, text("direct"))]), E).unwrap_err();
        let expected = "inequivalent arg 'x-delayed-type' for exchange 'e' in vhost '/': received 'direct' but current \
                        is 'topic'";
        assert_eq!(error.to_string(), expected);
        let other = parse(ExchangeKind::Direct, &arguments).unwrap();
        assert!(other.check_equivalent(&FieldTable::default(), E).is_ok());
    }

    #[test]
    fn history_lengths() {
        let length = |entries: &[_]| parse(ExchangeKind::RecentHistory, entries).map(|a| a.history_length);
        assert_eq!(length(&[]), Ok(20));
        assert_eq!(length(&[(HISTORY_LENGTH, FieldValue::I8(3))]), Ok(3));
        for (value, shown) in [
            (FieldValue::I32(0), "0"),
            (FieldValue::I64(-1), "-1"),
            (text("many"), "<<\"many\">>"),
            (FieldValue::Bool(true), "true"),
        ] {
            let error =
                format!("Invalid argument {shown}, 'x-recent-history-length' must be a positive integer");
            assert_eq!(length(&[(HISTORY_LENGTH, value)]), Err((Invalid, error)));
        }
    }

    #[test]
    fn deduplication_exchanges_read_their_window() {
        let window = |entries: &[_]| parse(ExchangeKind::Deduplication, entries).map(|a| a.window_limits);
        let size = (CACHE_SIZE, FieldValue::I32(9));
        assert_eq!(window(std::slice::from_ref(&size)), Ok(WindowLimits { size: 9, ttl_ms: None }));
        let all = [size.clone(), (CACHE_TTL, text("500")), (CACHE_PERSISTENCE, text("memory"))];
        assert_eq!(window(&all), Ok(WindowLimits { size: 9, ttl_ms: Some(500) }));
        let no_size = "Missing or invalid argument, 'x-cache-size' must be an integer greater than 0";
        for wrong in [FieldValue::I32(0), FieldValue::I64(-1), text("many"), FieldValue::Bool(true)] {
            assert_eq!(window(&[(CACHE_SIZE, wrong.clone())]), Err((Invalid, no_size.to_owned())));
            let no_ttl = "Invalid argument, 'x-cache-ttl' must be an integer greater than 0".to_owned();
            assert_eq!(window(&[size.clone(), (CACHE_TTL, wrong)]), Err((Invalid, no_ttl)));
        }
        assert_eq!(window(&[]), Err((Invalid, no_size.to_owned())));
        let too_many = "invalid arg 'x-cache-size' for exchange 'e' in vhost '/': \
                        \"expected at most 10000000, got 10000001\"";
        assert_eq!(window(&[(CACHE_SIZE, FieldValue::I32(10_000_001))]), Err((Invalid, too_many.to_owned())));
        let word = "Invalid argument, 'x-cache-persistence' must be either 'disk' or 'memory'";
        assert_eq!(window(&[size.clone(), (CACHE_PERSISTENCE, text("x"))]), Err((Invalid, word.to_owned())));
        let on_disk = |size| {
            let entries = [(CACHE_SIZE, FieldValue::I32(size)), (CACHE_PERSISTENCE, text("disk"))];
            parse(ExchangeKind::Deduplication, &entries).map(|a| (a.window_limits.size, a.stores_window))
        };
        assert_eq!(on_disk(1_000_000), Ok((1_000_000, true)));
        let too_many = "invalid arg 'x-cache-size' for exchange 'e' in vhost '/': \
                        \"expected at most 1000000 on disk, got 1000001\"";
        assert_eq!(on_disk(1_000_001), Err((Invalid, too_many.to_owned())));
        assert!(!parse(ExchangeKind::Deduplication, &all).unwrap().stores_window);
    }
}
