//! The route of a scheduled message, which also has its id and, if it recurs, its [`Series`].
//!
//! Each part is a short string, and numbers are big-endian:
//!
//! ```text
//! once        exchange | routing key | id u64       | keys of a BCC header...
//! recurring   exchange | routing key | id u64 state | cron | user | connection | client id | keys of a BCC header...
//! state       offset u64, period u64, repeats u64, due u64, copies u64, is ActiveMQ's u8, login u8
//! ```
//!
//! Data format 13 and version 10 of the links are the first to have recurring messages.

use posthouse_auth::authorities::Authorities;
use posthouse_auth::providers::Backend;
use posthouse_model::message::headers::recurrence::{Dialect, Recurrence};
use posthouse_model::message::record::Record;
use posthouse_model::name::Name;

const ID_BYTES: usize = 8;
const STATE_BYTES: usize = 5 * 8 + 2;
const TEXTS: usize = 4;

/// What a recurring message has beside its content.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Series {
    /// When its copies are due.
    pub recurrence: Recurrence,
    /// Who publishes them.
    pub owner: Owner,
}

/// The publisher of a recurring message, with all that permissions can depend on.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Owner {
    /// The user.
    pub user: Name,
    pub(crate) login: Login,
    /// The connection's name, which has the client's address. No permission of a [`Login::Foreign`] is checked again,
    /// so since release 0.5 such a login has the name of its backend here.
    pub(crate) connection: Name,
    /// Empty unless it is a client of MQTT.
    pub(crate) client_id: Name,
}

impl Owner {
    /// Whether the user is known to belong to this backend.
    pub fn is_of(&self, backend: Backend) -> bool {
        match self.login {
            Login::Stored | Login::StoredUser => backend.is_internal(),
            Login::Foreign => !backend.is_internal() && *self.connection == *backend.name(),
        }
    }

    /// Whether the stored user who has published the record is deleted, even if a new user has the name.
    pub fn is_deleted(&self, authorities: &Authorities, record: &Record<'_>) -> bool {
        self.login != Login::Foreign && authorities.is_deleted(&self.user, record.publisher())
    }
}

/// What the broker itself knows of a login, and so can check after its connection has ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Login {
    /// The user and the permissions.
    Stored = 0,
    /// Only the user.
    StoredUser = 1,
    /// Nothing: it is an operator's, or a token or a server has vouched for it.
    Foreign = 2,
}

impl Series {
    /// Reads it from a record of a schedule; none if the message does not recur.
    pub fn of(record: &Record<'_>) -> Option<Self> {
        let mut keys = record.hidden_keys();
        let (&[_id, offset_ms, period_ms, repeats, due_ms, copies], &[dialect, login]) =
            keys.next()?.as_chunks()
        else {
            return None;
        };
        let [offset_ms, period_ms, repeats, due_ms, copies] =
            [offset_ms, period_ms, repeats, due_ms, copies].map(u64::from_be_bytes);
        let dialect = if dialect == 0 { Dialect::Native } else { Dialect::ActiveMq };
        let login = *[Login::Stored, Login::StoredUser, Login::Foreign].get(usize::from(login))?;
        let mut text = || str::from_utf8(keys.next()?).ok();
        let cron = text()?.to_owned();
        let [user, connection, client_id] = [text()?, text()?, text()?].map(Name::truncated);
        Some(Self {
            recurrence: Recurrence { dialect, cron, offset_ms, period_ms, repeats, due_ms, copies },
            owner: Owner { user, login, connection, client_id },
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        let Recurrence { dialect, ref cron, offset_ms, period_ms, repeats, due_ms, copies } = self.recurrence;
        let Owner { user, login, connection, client_id } = &self.owner;
        out.extend_from_slice(
            [offset_ms, period_ms, repeats, due_ms, copies].map(u64::to_be_bytes).as_flattened(),
        );
        out.extend([u8::from(dialect == Dialect::ActiveMq), *login as u8]);
        let texts: [&str; TEXTS] = [cron, user, connection, client_id];
        texts.iter().for_each(|text| push_short(out, text.as_bytes()));
    }
}

/// The id of a scheduled message.
pub(crate) fn id_of(record: &Record<'_>) -> u64 {
    record.hidden_keys().next().and_then(<[u8]>::first_chunk).map_or(0, |id| u64::from_be_bytes(*id))
}

/// Whether a scheduled message has a [`Series`].
pub fn recurs(record: &Record<'_>) -> bool {
    record.hidden_keys().next().is_some_and(|first| first.len() > ID_BYTES)
}

/// The keys of the `BCC` header that a scheduled message was published with.
pub fn hidden_keys<'a>(record: &Record<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    record.hidden_keys().skip(if recurs(record) { 1 + TEXTS } else { 1 })
}

/// The route that the message has in a queue: the exchange, the routing key and the keys of a `BCC` header.
pub(crate) fn route_of(record: &Record<'_>) -> Vec<u8> {
    let mut route = record.route().to_vec();
    hidden_keys(record).for_each(|key| push_short(&mut route, key));
    route
}

/// The route that a message has in a schedule.
pub(crate) fn route_with_id(route: &[u8], id: u64, series: Option<&Series>, hidden_keys: &[u8]) -> Vec<u8> {
    let first_bytes = ID_BYTES + series.map_or(0, |_| STATE_BYTES);
    let mut all = Vec::with_capacity(route.len() + 1 + first_bytes + hidden_keys.len());
    all.extend_from_slice(route);
    all.push(first_bytes as u8);
    all.extend_from_slice(&id.to_be_bytes());
    if let Some(series) = series {
        series.write(&mut all);
    }
    all.extend_from_slice(hidden_keys);
    all
}

fn push_short(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(bytes.len() as u8);
    out.extend_from_slice(bytes);
}
