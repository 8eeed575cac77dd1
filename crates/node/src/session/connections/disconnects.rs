//! Why MQTT clients were disconnected: the last reason of each client identifier, for an hour, and whether that happens
//! repeatedly.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use posthouse_auth::providers::Backend;
use posthouse_model::sync::Mutex;
use posthouse_vhosts::connection::info::{self, ConnectionInfo};
use serde::{Deserialize, Serialize};

/// The reason for a client that sent DISCONNECT, which needs no attention.
pub const CLEAN_DISCONNECT: &str = "the client disconnected";

/// How long a reason is retained.
const KEPT_MS: u64 = 3_600_000;

/// Limit of clients whose reasons are retained. The oldest disconnects are evicted first.
const CLIENTS_MAX: usize = 50_000;

/// Limit of a reason in bytes.
const REASON_BYTES_MAX: usize = 500;

/// The end of a client's last connection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastDisconnect {
    /// The client identifier.
    pub client_id: String,
    /// Its virtual host.
    pub vhost: String,
    /// The user who had logged in.
    pub user: String,
    /// That user's backend.
    #[serde(default, skip_serializing_if = "Backend::is_internal")]
    pub backend: Backend,
    /// The client's address.
    pub peer_host: String,
    /// The client's port.
    pub peer_port: u16,
    /// Such as `MQTT 5.0`.
    pub protocol: Cow<'static, str>,
    /// When it had connected, in milliseconds since the Unix epoch.
    pub connected_at: u64,
    /// When it was disconnected, in milliseconds since the Unix epoch.
    pub disconnected_at: u64,
    /// Why.
    pub reason: String,
    /// How often the client was disconnected without sending DISCONNECT.
    #[serde(flatten)]
    pub unexpected: Repeats,
}

/// A series of disconnects, each within an hour of the one before.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Repeats {
    /// How many there were.
    #[serde(rename = "unexpected")]
    pub times: u32,
    /// The first one, in milliseconds since the Unix epoch; 0 when there was none.
    #[serde(rename = "unexpected_since")]
    pub first_at: u64,
    /// The last one.
    #[serde(skip)]
    last_at: u64,
}

impl Repeats {
    /// Adds a disconnect.
    fn and_at(self, now_ms: u64) -> Self {
        let first_at = if self.times == 0 { now_ms } else { self.first_at };
        Self { times: self.times.saturating_add(1), first_at, last_at: now_ms }
    }

    /// Resets the series if its last disconnect is too old.
    fn lately(self, now_ms: u64) -> Self {
        if now_ms.saturating_sub(self.last_at) > KEPT_MS { Self::default() } else { self }
    }
}

/// A virtual host and a client identifier.
type Key = (String, String);

/// Why MQTT clients were disconnected.
#[derive(Debug, Default)]
pub struct Disconnects(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    clients: HashMap<Key, (u64, LastDisconnect), foldhash::quality::RandomState>,
    /// The same clients by the number of their departure.
    by_age: BTreeMap<u64, Key>,
    next: u64,
}

impl Disconnects {
    /// Notes why a connection ended, if its client has an identifier.
    pub fn note(&self, info: &ConnectionInfo, reason: &str, now_ms: u64) {
        let Some(client_id) = info.client_id() else { return };
        let [(peer_host, peer_port), _] = info::addresses(&info.name);
        let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
        let departure = LastDisconnect {
            client_id: client_id.to_owned(),
            vhost: info.vhost.clone(),
            user: info.user.clone(),
            backend: info.backend,
            peer_host: peer_host.to_owned(),
            peer_port,
            protocol: info.protocol.name().into(),
            connected_at: info.connected_at_ms,
            disconnected_at: now_ms,
            reason: reason.to_owned(),
            unexpected: Repeats::default(),
        };
        let key = (departure.vhost.clone(), departure.client_id.clone());
        let mut inner = self.0.lock();
        let number = inner.next;
        inner.next += 1;
        let before = inner.clients.remove(&key).map(|(former, departure)| {
            inner.by_age.remove(&former);
            departure.unexpected.lately(now_ms)
        });
        let before = before.unwrap_or_default();
        let unexpected = if reason == CLEAN_DISCONNECT { before } else { before.and_at(now_ms) };
        inner.clients.insert(key.clone(), (number, LastDisconnect { unexpected, ..departure }));
        inner.by_age.insert(number, key);
        inner.forget_old(now_ms);
    }

    /// Returns the last disconnects of all clients, latest first.
    pub fn list(&self, now_ms: u64) -> Vec<LastDisconnect> {
        let mut inner = self.0.lock();
        inner.forget_old(now_ms);
        let latest = inner.by_age.values().rev().filter_map(|key| inner.clients.get(key));
        latest.map(|(_, departure)| departure.clone()).collect()
    }

    /// Returns the last departure of a client.
    pub fn find(&self, vhost: &str, client_id: &str, now_ms: u64) -> Option<LastDisconnect> {
        let mut inner = self.0.lock();
        inner.forget_old(now_ms);
        inner.clients.get(&(vhost.to_owned(), client_id.to_owned())).map(|(_, departure)| departure.clone())
    }
}

impl Inner {
    fn forget_old(&mut self, now_ms: u64) {
        while let Some(first) = self.by_age.first_entry() {
            let known = self.clients.get(first.get());
            let is_old = known.is_none_or(|(_, gone)| now_ms.saturating_sub(gone.disconnected_at) > KEPT_MS);
            if !is_old && self.clients.len() <= CLIENTS_MAX {
                return;
            }
            self.clients.remove(&first.remove());
        }
    }
}

#[cfg(test)]
mod tests {
    use posthouse_vhosts::connection::protocol::Protocol;

    use super::*;

    fn client(id: &str) -> ConnectionInfo {
        let info =
            ConnectionInfo::new(1, "10.0.0.7:5000 -> 10.0.0.1:1883".into(), Protocol::Mqtt50, "u", "/");
        ConnectionInfo { client_id: Some(id.into()), ..info }
    }

    #[test]
    fn last_reason_is_kept_for_an_hour() {
        let disconnects = Disconnects::default();
        disconnects.note(&client("a"), "first", 1_000);
        disconnects.note(&client("b"), "other", 2_000);
        disconnects.note(&client("a"), "second", 3_000);
        let reasons = |now_ms| {
            let all = disconnects.list(now_ms).into_iter();
            all.map(|gone| (gone.client_id, gone.reason)).collect::<Vec<_>>()
        };
        let pair = |id: &str, reason: &str| (id.to_owned(), reason.to_owned());
        assert_eq!(reasons(3_000), [pair("a", "second"), pair("b", "other")]);
        let found = disconnects.find("/", "a", 3_000).unwrap();
        assert_eq!((&*found.peer_host, found.peer_port, found.disconnected_at), ("10.0.0.7", 5_000, 3_000));
        assert_eq!(reasons(2_001 + KEPT_MS), [pair("a", "second")]);
        assert_eq!(disconnects.find("/", "a", 3_001 + KEPT_MS), None);
        assert!(disconnects.0.lock().by_age.is_empty());
    }

    #[test]
    fn repeated_disconnects_are_counted() {
        let disconnects = Disconnects::default();
        let leave = |reason, now_ms| {
            disconnects.note(&client("a"), reason, now_ms);
            let Repeats { times, first_at, last_at } = disconnects.find("/", "a", now_ms).unwrap().unexpected;
            (times, first_at, last_at)
        };
        assert_eq!(leave(CLEAN_DISCONNECT, 1_000), (0, 0, 0));
        assert_eq!(leave("no keep-alive", 2_000), (1, 2_000, 2_000));
        assert_eq!(leave("taken over", 3_000), (2, 2_000, 3_000));
        assert_eq!(leave(CLEAN_DISCONNECT, KEPT_MS), (2, 2_000, 3_000));
        assert_eq!(leave(CLEAN_DISCONNECT, KEPT_MS + 3_001), (0, 0, 0));
        assert_eq!(leave("no keep-alive", KEPT_MS + 4_000), (1, KEPT_MS + 4_000, KEPT_MS + 4_000));
    }

    #[test]
    fn clients_are_bounded_and_others_have_no_identifier() {
        let disconnects = Disconnects::default();
        for number in 0..=CLIENTS_MAX {
            disconnects.note(&client(&number.to_string()), "", 0);
        }
        assert_eq!(disconnects.list(0).len(), CLIENTS_MAX);
        assert_eq!(disconnects.find("/", "0", 0), None);
        let before = disconnects.list(0).len();
        disconnects.note(&ConnectionInfo { client_id: None, ..client("x") }, "", 0);
        assert_eq!(disconnects.list(0).len(), before);
    }

    #[test]
    fn long_reasons_are_cut_between_characters() {
        let disconnects = Disconnects::default();
        disconnects.note(&client("a"), &"\u{20ac}".repeat(REASON_BYTES_MAX), 0);
        assert_eq!(disconnects.list(0)[0].reason.len(), REASON_BYTES_MAX / 3 * 3);
    }
}
