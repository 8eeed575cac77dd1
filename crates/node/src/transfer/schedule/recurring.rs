//! A recurring message that is due: whether its copy may be published, and what takes its place in the schedule.

use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_model::message::headers::recurrence::Recurrence;
use posthouse_model::message::props::HeaderView;
use posthouse_model::message::record::{FLAG_MOVED, FLAG_PERSISTENT, Record, stamp};
use posthouse_queue::schedule::wheel::{Place, place};
use posthouse_vhosts::schedule::parking::Cause;
use posthouse_vhosts::vhost::VirtualHost;

use super::route::{Owner, Series, id_of, route_of, route_with_id};
use crate::transfer::renewing::Renewal;

/// A series with at most this many copies left uses them up even without a route, and so ends by itself.
const SHORT_SERIES_MAX: u64 = 1_001;

/// Copies that are at least this far apart are cheap to drop, and one that came late would be noticed.
const RARE_PERIOD_MS: u64 = 60_000;

/// What becomes of a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    /// It is published, and has been charged to the quotas.
    Granted,
    /// It waits, as a publisher would for an alarm or a quota.
    Later,
    /// It waits until the users or their permissions change.
    Parked(Cause),
}

/// Treats copies as if their owners published them now.
pub(crate) trait Owners {
    /// Decides on the next copy of a recurring message.
    fn admit(&mut self, vhost: &VirtualHost, owner: &Owner, record: &Record<'_>) -> Admission;

    /// Returns a number that rises with every change of users and permissions.
    fn generation(&self) -> u64;
}

/// Whether a series waits for a route. Otherwise its unroutable copies are dropped, and each rewrites the message.
pub(super) fn awaits_route(times: &Recurrence, has_exchange: bool) -> bool {
    let is_frequent = times.cron.is_empty() && times.period_ms < RARE_PERIOD_MS;
    times.remaining().is_none_or(|copies| copies > SHORT_SERIES_MAX) && (is_frequent || !has_exchange)
}

/// Returns the record of the due copy. Unlike the message, it is persistent only if it was published so.
pub(super) fn copy(record: &Record<'_>, series: &Series) -> ChunkBuilder {
    let header = series.recurrence.header_of_copy(record.header(), id_of(record));
    let header = header.as_deref().unwrap_or(record.header());
    let is_persistent = HeaderView::parse(header).is_ok_and(|header| header.is_persistent());
    let flags = if is_persistent { record.flags() } else { record.flags() & !FLAG_PERSISTENT };
    let mut copy = ChunkBuilder::default();
    copy.push(flags, record.stamp(), record.routes(), header, record.body());
    copy
}

/// Returns the message as it waits after its due copy, and where; none if that is the last.
pub(super) fn renewed(record: &Record<'_>, series: Series, now_ms: u64) -> Option<(Renewal, Place)> {
    let next = Series { recurrence: series.recurrence.advanced(now_ms)?, ..series };
    let (due_ms, route) = (next.recurrence.due_ms, route_of(record));
    let (route, hidden_keys) = route.split_at(record.route().len());
    let route = route_with_id(route, id_of(record), Some(&next), hidden_keys);
    let (mut builder, place) = (ChunkBuilder::default(), place(now_ms, due_ms));
    let stamp = stamp(due_ms, record.publisher());
    builder.push(FLAG_PERSISTENT | FLAG_MOVED, stamp, &route, record.header(), record.body());
    Some((Renewal { slot: place.slot, record: builder }, place))
}
