//! A record, and its line in a file.
//!
//! ```text
//! {"number":7,"time":"2026-01-02T03:04:05.678Z","node":"rabbit@a", the fields of an event ,"count":1,
//!  "previous":"64 hex digits","signature":"88 characters of Base64"}
//! ```
//!
//! This is version 1, which the record of each start names. A line has no line feed but at its end. Numbers begin at
//! 1 and have no gaps. `previous` is the SHA-256 of the line before without its line feed, or zeros in the first
//! record. `signature` is the Ed25519 signature of the bytes before `,"signature"`.
//!
//! Each record is signed, not each batch. So a kill leaves no unsigned records for the next start to vouch for, and an
//! altered record is known exactly, even if the hashes after it were computed anew.

use std::fmt::{self, Write};
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::event::Event;
use crate::keys::{PublicKey, SigningKey};

/// The version of the format.
pub(crate) const FORMAT: u64 = 1;

/// More bytes than any line has.
pub(crate) const LINE_BYTES_MAX: u64 = 64 << 10;

const BEFORE_SIGNATURE: &str = ",\"signature\":\"";
const SIGNATURE_BYTES: usize = 88;
const AFTER_SIGNATURE: &str = "\"}";

/// An event with its place in the log of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// From 1.
    pub number: u64,
    /// When the event first happened, in UTC. The texts have one length, so they sort as times do.
    pub time: String,
    /// The node's name.
    pub node: String,
    /// What happened.
    #[serde(flatten)]
    pub event: Event,
    /// How often.
    pub count: u64,
}

/// A record as it is stored.
#[derive(Serialize, Deserialize)]
pub(crate) struct Chained<R = Record> {
    #[serde(flatten)]
    pub(crate) record: R,
    pub(crate) previous: String,
}

impl Record {
    /// Returns its signed line, without the line feed.
    pub(crate) fn seal(&self, previous: &str, key: &SigningKey) -> serde_json::Result<Vec<u8>> {
        let mut line = serde_json::to_vec(&Chained { record: self, previous: previous.to_owned() })?;
        line.pop();
        let signature = key.sign(&line);
        line.extend([BEFORE_SIGNATURE, &signature, AFTER_SIGNATURE].concat().bytes());
        Ok(line)
    }
}

/// Reads a line without verifying it.
pub(crate) fn parse(line: &[u8]) -> Option<Chained> {
    serde_json::from_slice(line).ok()
}

/// Reads only the number of a line, which is much faster.
pub(crate) fn number_of(line: &[u8]) -> Option<u64> {
    let digits = line.strip_prefix(b"{\"number\":")?.split(|byte| *byte == b',').next()?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Returns whether a line is as the owner of one of these keys wrote it.
pub(crate) fn is_signed(line: &[u8], keys: &[PublicKey]) -> bool {
    let parts = || {
        let line = line.strip_suffix(AFTER_SIGNATURE.as_bytes())?;
        let (rest, signature) = line.split_last_chunk::<SIGNATURE_BYTES>()?;
        Some((rest.strip_suffix(BEFORE_SIGNATURE.as_bytes())?, signature))
    };
    parts().is_some_and(|(signed, signature)| keys.iter().any(|key| key.verifies(signed, signature)))
}

/// Returns the SHA-256 of a line in hexadecimal digits.
pub(crate) fn hash(line: &[u8]) -> String {
    digest(&SHA256, line).as_ref().iter().fold(String::new(), |mut text, byte| {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Formats the time that lies this far back, as in records.
pub(crate) fn time_before(now: SystemTime, age: Duration) -> String {
    format_time(now.checked_sub(age).unwrap_or(UNIX_EPOCH))
}

pub(crate) fn format_time(time: SystemTime) -> String {
    let time = OffsetDateTime::from(time.max(UNIX_EPOCH));
    let ((year, month, day), (hour, minute, second, ms)) = (time.to_calendar_date(), time.to_hms_milli());
    format!("{year:04}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", u8::from(month))
}

/// The end of a chain at some time. Whoever keeps it elsewhere can tell later that the chain was not cut or replaced.
/// Its text is `NUMBER:HASH`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Head {
    /// The number of the last record; 0 if there is none, or if only the hash was given.
    pub number: u64,
    /// The SHA-256 of its line.
    pub hash: String,
}

impl Default for Head {
    fn default() -> Self {
        Self { number: 0, hash: "0".repeat(64) }
    }
}

impl fmt::Display for Head {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.number, self.hash)
    }
}

impl FromStr for Head {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (number, hash) = text.trim().split_once(':').unwrap_or(("0", text.trim()));
        match number.parse() {
            Ok(number) if hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                Ok(Self { number, hash: hash.to_ascii_lowercase() })
            }
            _ => Err("expected NUMBER:HASH or HASH, with a hash of 64 hexadecimal digits"),
        }
    }
}
