//! Logins of clients of any protocol: few passwords are verified at a time, attempts are counted, and responses to
//! repeated failures are delayed, which makes guessing slow. Other logins are not delayed, so an attacker cannot lock
//! out a user.

pub mod admission;
mod backends;
pub mod explaining;
mod passwords;
pub mod pending;
pub mod renewing;
pub(crate) mod sharing;
pub(super) mod token_expiry;
pub mod verifying;

use std::borrow::Cow;
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use posthouse_auth::authorities::Authorities;
use posthouse_auth::mechanism;
use posthouse_auth::scram_keys::ScramMechanism;
use posthouse_auth::tokens::TOKEN_METHOD;
use posthouse_model::name::Name;
use posthouse_model::support::sort::ColdSort;
use posthouse_model::sync::Mutex;
use posthouse_vhosts::connection::info::Peer;
use serde::{Deserialize, Serialize};

/// Failures in a row that are answered at once.
const FREE_FAILURES: u32 = 3;

/// Delay of the next failure. It doubles with each further one.
const FIRST_DELAY: Duration = Duration::from_millis(100);

/// Longest delay, well below the time in which a connection must be opened.
const DELAY_MAX: Duration = Duration::from_secs(3);

/// After this time without a failure the next one is answered at once.
const FORGOTTEN_AFTER_US: u64 = 60_000_000;

/// Limit of remembered pairs of address and user.
const SOURCES_MAX: usize = 10_000;

/// Numbers of logins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LoginCounts {
    /// Accepted ones.
    pub succeeded: u64,
    /// Refused ones.
    pub failed: u64,
}

/// Logins of one user from one address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoginSource {
    /// Protocol and address.
    pub peer: Peer,
    /// The user; empty where the refused response named none.
    pub user: String,
    /// Their counts.
    pub counts: LoginCounts,
}

/// Counts of logins since the start, or the last [`Self::reset`].
#[derive(Debug, Default)]
pub struct Logins(Mutex<Inner>, backends::Silences);

#[derive(Debug, Default)]
struct Inner {
    protocols: HashMap<&'static str, LoginCounts>,
    sources: HashMap<Origin, Source>,
}

/// A [`Peer`] and a user, of any node.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
struct Origin {
    protocol: Cow<'static, str>,
    address: IpAddr,
    user: String,
}

impl Origin {
    fn new(Peer { protocol, address, .. }: Peer, user: &str) -> Self {
        // Unauthenticated clients may send any user name.
        Self { protocol: protocol.into(), address, user: Name::truncated(user).to_string() }
    }
}

#[derive(Debug, Default)]
struct Source {
    /// None while all attempts were on other nodes.
    peer: Option<Peer>,
    counts: LoginCounts,
    /// Failures since the last success.
    in_a_row: u32,
    /// Time of the last attempt.
    last_us: u64,
}

impl Logins {
    /// Counts a login. Returns the delay of its answer.
    fn count(&self, peer: Peer, user: &str, succeeded: bool, now_us: u64) -> Duration {
        let mut inner = self.0.lock();
        let Inner { protocols, sources } = &mut *inner;
        protocols.entry(peer.protocol).or_default().count(succeeded);
        let source = note_attempt(sources, Origin::new(peer, user), succeeded, now_us);
        source.peer = Some(peer);
        source.counts.count(succeeded);
        // Guesses of many users from one address are as suspicious as many of one user. With IPv6, every client has
        // many addresses.
        let network = pending::network(peer.address);
        let is_same = |of: &Origin| of.protocol == peer.protocol && pending::network(of.address) == network;
        let failures: u32 = match succeeded {
            true => 0,
            false => sources
                .iter()
                .filter(|(of, source)| {
                    is_same(of) && now_us.saturating_sub(source.last_us) <= FORGOTTEN_AFTER_US
                })
                .fold(0, |sum, (_, source)| sum.saturating_add(source.in_a_row)),
        };
        delay_of(failures)
    }

    /// Returns the login counts by protocol.
    pub fn by_protocol(&self) -> Vec<(&'static str, LoginCounts)> {
        let mut rows: Vec<_> =
            self.0.lock().protocols.iter().map(|(name, counts)| (*name, *counts)).collect();
        rows.cold_sort_by_key(|(name, _)| *name);
        rows
    }

    /// Returns the login counts by protocol, address and user.
    pub fn by_source(&self) -> Vec<LoginSource> {
        let inner = self.0.lock();
        let rows = inner.sources.iter();
        let rows = rows.filter_map(|(origin, source)| {
            Some(LoginSource { peer: source.peer?, user: origin.user.clone(), counts: source.counts })
        });
        let mut rows: Vec<_> = rows.collect();
        rows.cold_sort_by(|a, b| (a.peer.address, &a.user).cmp(&(b.peer.address, &b.user)));
        rows
    }

    /// Starts counting anew.
    pub fn reset(&self) {
        *self.0.lock() = Inner::default();
    }
}

impl LoginCounts {
    fn count(&mut self, succeeded: bool) {
        *(if succeeded { &mut self.succeeded } else { &mut self.failed }) += 1;
    }
}

/// Extends or ends a row of failures.
fn note_attempt(
    sources: &mut HashMap<Origin, Source>,
    origin: Origin,
    succeeded: bool,
    now_us: u64,
) -> &mut Source {
    if sources.len() >= SOURCES_MAX && !sources.contains_key(&origin) {
        forget_oldest(sources);
    }
    let source = sources.entry(origin).or_default();
    let is_forgotten = now_us.saturating_sub(source.last_us) > FORGOTTEN_AFTER_US;
    source.last_us = now_us;
    source.in_a_row = match succeeded {
        true => 0,
        false if is_forgotten => 1,
        false => source.in_a_row.saturating_add(1),
    };
    source
}

fn delay_of(failures: u32) -> Duration {
    let doublings = match failures.checked_sub(FREE_FAILURES + 1) {
        Some(doublings) => doublings.min(16),
        None => return Duration::ZERO,
    };
    (FIRST_DELAY * 2_u32.pow(doublings)).min(DELAY_MAX)
}

/// Forgets sources, so that another one fits. Looking at all of them costs less than the password that was verified.
fn forget_oldest(sources: &mut HashMap<Origin, Source>) {
    let oldest = sources.iter().min_by_key(|(_, source)| source.last_us).map(|(key, _)| key.clone());
    if let Some(oldest) = oldest {
        sources.remove(&oldest);
    }
}

/// A client's proof of its identity.
pub enum Proof {
    /// The response to a SASL mechanism.
    Response(String, Vec<u8>),
    /// A verified certificate that names this user.
    Certificate(String),
    /// A finished SCRAM exchange: the mechanism, the user, and whether the client proved the password.
    Scram(ScramMechanism, String, bool),
    /// A signed token.
    Token(Vec<u8>),
    /// None is needed: the listener admits every client as this user, from any address.
    Waived(String),
}

impl std::fmt::Debug for Proof {
    /// Without a password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proof").field("mechanism", &self.mechanism()).finish_non_exhaustive()
    }
}

impl Proof {
    /// A user's name and password, for protocols without mechanisms.
    pub fn password(user: &str, password: &[u8]) -> Self {
        Self::Response("PLAIN".to_owned(), [b"\0", user.as_bytes(), b"\0", password].concat())
    }

    /// No credentials, which stands for the anonymous user if there is one.
    pub fn anonymous() -> Self {
        Self::Response("ANONYMOUS".to_owned(), Vec::new())
    }

    /// Takes a password that has the form of a token as one, if tokens are configured.
    pub fn or_token(self, authorities: &Authorities) -> Self {
        let Self::Response(mechanism, response) = &self else { return self };
        let token = authorities.find_token(mechanism, response).map(<[u8]>::to_vec);
        token.map_or(self, Self::Token)
    }

    /// Returns the mechanism's name.
    pub fn mechanism(&self) -> &str {
        match self {
            Self::Response(mechanism, _) => mechanism,
            Self::Certificate(_) => mechanism::EXTERNAL,
            Self::Scram(mechanism, ..) => mechanism.name(),
            Self::Token(_) => TOKEN_METHOD,
            Self::Waived(_) => "ANONYMOUS",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const SECOND_US: u64 = 1_000_000;

    fn peer(last: u8) -> Peer {
        Peer { protocol: "amqp091", address: Ipv4Addr::new(10, 0, 0, last).into(), is_unlisted_page: false }
    }

    #[test]
    fn repeated_failures_are_delayed_increasingly() {
        let logins = Logins::default();
        let delays: Vec<_> = (1..=10)
            .map(|second| logins.count(peer(1), "app", false, second * SECOND_US).as_millis())
            .collect();
        assert_eq!(delays, [0, 0, 0, 100, 200, 400, 800, 1_600, 3_000, 3_000]);
        assert_eq!(logins.count(peer(2), "app", false, 11 * SECOND_US), Duration::ZERO, "another address");
        assert_eq!(logins.count(peer(1), "app", true, 12 * SECOND_US), Duration::ZERO, "the right password");
        assert_eq!(logins.count(peer(1), "app", false, 13 * SECOND_US), Duration::ZERO, "after a success");
    }

    #[test]
    fn guessing_many_users_from_one_address_is_delayed_too() {
        let logins = Logins::default();
        let delays =
            ["a", "b", "c", "d"].map(|user| logins.count(peer(1), user, false, SECOND_US).as_millis());
        assert_eq!(delays, [0, 0, 0, 100]);
        let later = SECOND_US + FORGOTTEN_AFTER_US + 1;
        assert_eq!(logins.count(peer(1), "e", false, later), Duration::ZERO, "a minute later");
    }

    #[test]
    fn sources_are_bounded() {
        let logins = Logins::default();
        for user in 0..SOURCES_MAX as u64 + 5 {
            logins.count(peer(1), &user.to_string(), true, user);
        }
        let sources = logins.by_source();
        assert_eq!(sources.len(), SOURCES_MAX);
        assert!(sources.iter().all(|source| source.user != "0"), "the oldest is forgotten");
        let all = LoginCounts { succeeded: SOURCES_MAX as u64 + 5, failed: 0 };
        assert_eq!(logins.by_protocol(), [("amqp091", all)]);
    }
}
