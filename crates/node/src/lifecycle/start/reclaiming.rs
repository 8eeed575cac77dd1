//! Decides when the next checkpoint is made, and how hard it tries to free space.

use std::time::{Duration, Instant};

use posthouse_model::ids::Lsn;
use posthouse_storage::engine::{CheckpointReport, MessageStore};
use posthouse_storage::segment::{Class, Thrift};

use crate::broker::alarms::Alarms;

/// How often to check whether a checkpoint is due for another reason than a full log.
const PERIOD: Duration = Duration::from_secs(1);

/// The pause between the turns of a long piece of work.
const TURN_PAUSE: Duration = Duration::from_millis(50);

/// The longest pause during an alarm. Checkpoints that free nothing become rare, because groups log records for each.
const ALARM_PAUSE_MAX: Duration = Duration::from_secs(60);

/// So many checkpoints follow each other at once to release a log that refers to damage. A group may still hold it.
const DAMAGE_TRIES: u32 = 3;

/// The longest pause between checkpoints that wait for the log to give up dead segments.
const HELD_PAUSE_MAX: Duration = Duration::from_secs(600);

/// Number of segment files without a live message that prompts a checkpoint at once.
const DEAD_FILES_MAX: usize = 16;

/// The period and that number on a broker that tiers streams, whose disk is sized by their local limits. One upload
/// empties so many files.
pub(super) const PERIOD_TIERED: Duration = Duration::from_millis(100);
const DEAD_FILES_MAX_TIERED: usize = 3;

/// Fewer dead bytes prompt none without an alarm.
const DEAD_BYTES_MIN: u64 = 1 << 20;

/// Dead bytes prompt one when they have not changed for so long: files that consumers read empty by themselves.
const IDLE_TIME: Duration = Duration::from_secs(3);

/// Dead bytes that keep changing prompt one when there was none for so long.
const BUSY_TIME: Duration = Duration::from_secs(30);

/// While the log is retained for a replica, checkpoints are repeated as if it grew by at least this much a second.
const RETAINED_BYTES_PER_SECOND: u64 = 1 << 20;

/// What the decision goes by.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Signs {
    /// The effort that the disk alarm of this node or another calls for.
    alarm: Option<Thrift>,
    /// The log cannot go on without a checkpoint, many files are dead, or one must report that a sync has failed.
    is_needed: bool,
    /// The log has enough full files.
    is_wanted: bool,
    /// Fewer freed bytes are not worth a checkpoint.
    worth_bytes: u64,
    dead_bytes: u64,
    log_end: Lsn,
    /// The log refers to a damaged segment up to here.
    damaged_log_end: Option<Lsn>,
}

impl Signs {
    pub(super) fn of(messages: &MessageStore, alarms: &Alarms, is_tiered: bool) -> Self {
        let dead_files_max = if is_tiered { DEAD_FILES_MAX_TIERED } else { DEAD_FILES_MAX };
        let (wal, segments) = (messages.wal(), messages.segments());
        let (is_wanted, worth_bytes) = (wal.checkpoint_wanted().is_some(), wal.bytes_worth_a_checkpoint());
        let dead_bytes = match alarms.disk() {
            true => segments.reclaimable_bytes(),
            // Only a checkpoint shows whether streams still want these blocks.
            false => segments.reclaimable(Class::Durable, Thrift::Idle) + segments.untaken_bytes(),
        };
        Self {
            alarm: alarms.disk().then_some(Thrift::Low).or(alarms.disk_elsewhere().then_some(Thrift::Idle)),
            is_needed: is_wanted && wal.is_congested()
                || segments.retired().len() >= dead_files_max && dead_bytes >= worth_bytes
                || wal.shortage().is_some() && wal.could_release()
                || segments.has_stopped(),
            is_wanted,
            worth_bytes,
            dead_bytes,
            log_end: wal.appended(),
            damaged_log_end: segments.damaged_log_end(),
        }
    }
}

/// The schedule of checkpoints.
pub(super) struct Reclaiming {
    /// When the last one ended, and what it left.
    last: (Instant, Signs),
    /// Since when there are so many dead bytes.
    dead: (Instant, u64),
    /// Dead bytes of which an idle checkpoint has freed none.
    futile_bytes: u64,
    /// When a futile checkpoint is repeated, because the log holds dead segments. Groups release it one checkpoint
    /// late, or when an absent replica has returned.
    held_pause: Option<Duration>,
    alarm_pause: Duration,
    /// The effort of work that goes on until no file is left for it.
    goes_on: Option<Thrift>,
    /// The files that the last turn has emptied are still to be deleted.
    has_emptied: bool,
    /// Checkpoints in a row after which the log has wanted another.
    repeats: u32,
    /// Checkpoints in a row after which the log has referred to the same damage.
    damage_repeats: u32,
}

impl Reclaiming {
    pub(super) fn new(now: Instant) -> Self {
        let (last, dead) = ((now, Signs::default()), (now, 0));
        Self {
            last,
            dead,
            futile_bytes: 0,
            held_pause: None,
            alarm_pause: PERIOD,
            goes_on: None,
            has_emptied: false,
            repeats: 0,
            damage_repeats: 0,
        }
    }

    /// Returns how long to wait before [`Self::due`], unless the log asks earlier.
    pub(super) fn pause(&self) -> Duration {
        if self.goes_on.is_some() { TURN_PAUSE } else { PERIOD }
    }

    /// Returns the effort of the checkpoint that is due, if one is. `has_freed` asks for one.
    pub(super) fn due(&mut self, now: Instant, signs: Signs, has_freed: bool) -> Option<Thrift> {
        if self.dead.1 != signs.dead_bytes {
            self.dead = (now, signs.dead_bytes);
        }
        if signs != self.last.1 {
            self.alarm_pause = PERIOD / 4;
        }
        let has_dead = signs.dead_bytes >= DEAD_BYTES_MIN.max(signs.worth_bytes)
            && (signs.dead_bytes != self.futile_bytes
                || self.held_pause.is_some_and(|it| now >= self.last.0 + it));
        self.goes_on = match signs.alarm {
            Some(thrift) => {
                (self.goes_on.is_some() || now >= self.last.0 + self.alarm_pause).then_some(thrift)
            }
            // The alarm has ended, and publishers want the disk again.
            None if self.goes_on == Some(Thrift::Low) => Some(Thrift::Busy),
            None if self.goes_on.is_some() => self.goes_on,
            None if has_dead && now >= self.dead.0 + IDLE_TIME => Some(Thrift::Idle),
            None => (has_freed || has_dead && now >= self.last.0 + BUSY_TIME).then_some(Thrift::Busy),
        };
        let leaves_damage = signs.damaged_log_end.is_some()
            && (self.damage_repeats < DAMAGE_TRIES || now >= self.last.0 + BUSY_TIME);
        let is_needed = signs.alarm.is_none()
            && (signs.is_needed || leaves_damage || self.has_emptied || self.serves_log(now, signs));
        self.goes_on.or(is_needed.then_some(Thrift::Busy))
    }

    /// Whether the log gets a checkpoint that it wants. If two have not satisfied it, it is retained for a replica.
    fn serves_log(&self, now: Instant, signs: Signs) -> bool {
        let (at, before) = self.last;
        let waited =
            now.saturating_duration_since(at).as_millis() as u64 * (RETAINED_BYTES_PER_SECOND / 1000);
        let grown = signs.log_end.saturating_sub(before.log_end).max(waited);
        signs.is_wanted && (self.repeats < 2 || grown >= signs.worth_bytes / 2)
    }

    /// Notes the end of a checkpoint, with its report unless it has failed.
    pub(super) fn done(&mut self, now: Instant, signs: Signs, report: Option<&CheckpointReport>) {
        let is_futile = signs.dead_bytes == self.dead.1;
        if is_futile && report.is_some() && self.goes_on == Some(Thrift::Idle) {
            self.futile_bytes = signs.dead_bytes;
            let pause = self.held_pause.map_or(IDLE_TIME, |pause| HELD_PAUSE_MAX.min(pause * 2));
            self.held_pause = report.is_some_and(|report| report.holds_waste).then_some(pause);
        } else if !is_futile {
            (self.futile_bytes, self.held_pause) = (0, None);
        }
        self.alarm_pause = if is_futile { ALARM_PAUSE_MAX.min(self.alarm_pause * 2) } else { PERIOD / 4 };
        self.has_emptied = self.goes_on.is_some() && report.is_some_and(|report| report.rewritten_bytes > 0);
        self.goes_on.take_if(|_| !report.is_some_and(|report| report.has_more));
        self.repeats = if signs.is_wanted && report.is_some() { self.repeats.saturating_add(1) } else { 0 };
        let is_same = signs.damaged_log_end.is_some() && signs.damaged_log_end == self.last.1.damaged_log_end;
        self.damage_repeats = if is_same { self.damage_repeats.saturating_add(1) } else { 0 };
        self.last = (now, signs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds of the checkpoints in an idle hour, while the log holds dead segments until some second.
    fn idle_checkpoints(held_until: u64) -> Vec<u64> {
        let (start, signs) = (Instant::now(), Signs { dead_bytes: 1 << 30, ..Signs::default() });
        let mut reclaiming = Reclaiming::new(start);
        let is_due = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let report =
                CheckpointReport { holds_waste: *second < held_until, ..CheckpointReport::default() };
            reclaiming.due(now, signs, false).map(|_| reclaiming.done(now, signs, Some(&report))).is_some()
        };
        (0..3600).filter(is_due).collect()
    }

    #[test]
    fn reference_to_damage_gets_checkpoints_at_once_and_then_seldom() {
        let (start, signs) = (Instant::now(), Signs { damaged_log_end: Some(9), ..Signs::default() });
        let mut reclaiming = Reclaiming::new(start);
        let is_due = |second: &u64| {
            let (now, report) = (start + Duration::from_secs(*second), CheckpointReport::default());
            reclaiming.due(now, signs, false).map(|_| reclaiming.done(now, signs, Some(&report))).is_some()
        };
        assert_eq!(Vec::from_iter((0..70).filter(is_due)), [0, 1, 2, 3, 33, 63]);
    }

    #[test]
    fn futile_checkpoint_is_repeated_less_and_less_often_while_the_log_holds_dead_segments() {
        assert_eq!(idle_checkpoints(0), [3]);
        assert_eq!(idle_checkpoints(20), [3, 6, 12, 24]);
        assert_eq!(idle_checkpoints(3600)[8..], [768, 1368, 1968, 2568, 3168]);
    }
}
