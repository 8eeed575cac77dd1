//! Publishes the rows of a database's outbox, one batch at a time, and has them deleted once they are confirmed.
//!
//! A row for a full queue stays, and so do the later ones with its exchange and key. A row that can never be published
//! is rejected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_database::outbox::{Contents, Handled, OTHER_BYTES_MAX, OutboxRow};
use posthouse_database::tables::Tables;
use posthouse_model::backoff::Backoff;
use posthouse_model::ids::QueueId;
use posthouse_model::message::props::{HeaderView, Properties};
use posthouse_model::text::json;
use posthouse_node::actions::messages::properties::{check_short, read_properties};
use posthouse_node::actions::messages::send::header;
use posthouse_node::broker::Broker;
use posthouse_node::publish::outbox_rows::RowOutcome;
use posthouse_node::publish::publishing::{Destination, Message, Publishing};
use posthouse_node::session::client::Client;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::database::Database;
use posthouse_vhosts::database::status::Subject;
use posthouse_vhosts::queue::handle::QueueHandle;
use serde_json::Value;
use tracing::warn;

/// The pause after a poll that found rows, from which it doubles.
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// The longest pause between two polls.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// A poll that finds nothing takes at most this part of the thread's time, however many rows it has to pass over.
const IDLE_SHARE: u32 = 4;

/// More failed polls in a row are shown as a problem.
const FAILURES_TOLERATED: u32 = 2;

/// The pause after each of those, which takes a new connection.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);

/// How often held rows are reconsidered.
const HOLD_TIME: Duration = Duration::from_millis(100);

/// While so many exchanges and keys are held, all rows wait.
const HELD_MAX: usize = 10_000;

/// Rejections are logged once in so many milliseconds.
const LOG_MS: u64 = 60_000;

/// The value of `delivery_mode` that rows have unless they say otherwise.
const PERSISTENT: u8 = 2;

pub(super) struct Outbox {
    database: Arc<Database>,
    /// Absent until the first row, and after the user or the virtual host may have changed.
    session: Option<Box<Session>>,
    batch: Option<Batch>,
    /// By [`OutboxRow::line`]: the queue that must have room, and the bytes of the first body.
    held: BTreeMap<String, Option<(Arc<QueueHandle>, u64)>>,
    /// When the held rows were last reconsidered, and the virtual host's epoch then.
    held_at: (Instant, u64),
    poll_at: Instant,
    backoff: Backoff,
    /// How long the last poll has taken.
    poll_time: Duration,
    /// Failed polls in a row, and whether the writer has yet to hear of the last.
    failures: (u32, bool),
    logged_ms: u64,
    is_closed: bool,
}

struct Session {
    client: Client,
    publishing: Publishing,
    /// That of the users and permissions.
    generation: u64,
}

/// Rows that wait for their confirms.
#[derive(Default)]
struct Batch {
    /// Their lines, by their ids.
    rows: BTreeMap<i64, String>,
    refused: Vec<i64>,
    needs: Option<Positions>,
}

impl Outbox {
    pub(super) fn new(database: Arc<Database>) -> Self {
        let ((session, batch, held, failures, logged_ms, is_closed), now) =
            (Default::default(), Instant::now());
        Self {
            database,
            session,
            batch,
            held,
            held_at: (now, 0),
            poll_at: now,
            backoff: Backoff::new(PAUSE_MIN..=PAUSE_MAX),
            poll_time: Duration::ZERO,
            failures,
            logged_ms,
            is_closed,
        }
    }

    /// Finishes the last batch or begins the next, as far as that needs no waiting. Returns whether rows have entered
    /// the database's own queues.
    pub(super) fn turn(&mut self, broker: &Arc<Broker>, tables: &mut Tables, handled: &mut Handled) -> bool {
        if self.batch.is_none() && !self.is_closed && self.poll_at <= Instant::now() {
            let begun = Instant::now();
            let polled = self.poll(broker, tables, handled);
            let pause = self.backoff.next_pause();
            // One slow poll may be chance.
            let usual = begun.elapsed().min(std::mem::replace(&mut self.poll_time, begun.elapsed()));
            self.poll_at = Instant::now() + pause.max(usual * IDLE_SHARE).min(Duration::from_secs(1));
            if self.batch.is_some() {
                self.poll_at = begun;
                self.backoff.reset();
            } else if self.failures.0 > FAILURES_TOLERATED {
                self.poll_at = Instant::now() + FAILURE_PAUSE;
            }
            self.database.warn(Subject::Outbox, polled.err().map(|why| format!("the outbox waits: {why}")));
        }
        let has_entered = !handled.entered.is_empty();
        self.finish_batch(handled);
        has_entered
    }

    /// How long the thread may sleep. Confirms wake it.
    pub(super) fn pause(&self) -> Duration {
        match self.batch.is_some() || self.is_closed {
            true => PAUSE_MAX,
            false => self.poll_at.saturating_duration_since(Instant::now()).min(PAUSE_MAX),
        }
    }

    /// Whether a poll has failed since the last call. A commit then shows whether the whole database is down.
    pub(super) fn take_failure(&mut self) -> bool {
        std::mem::take(&mut self.failures.1)
    }

    /// Begins no further batch.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    pub(super) fn is_busy(&self) -> bool {
        self.batch.is_some()
    }

    /// Looks up the age of the first row, which may be a held one.
    pub(super) fn measure(&self, tables: &mut Tables) {
        if let Ok(age) = tables.outbox_age() {
            self.database.status.lock().oldest_row_at = age.and_then(|age| Instant::now().checked_sub(age));
        }
    }

    /// Counts rows whose fate is committed.
    pub(super) fn count(&mut self, handled: &Handled) {
        let status = &mut *self.database.status.lock();
        status.held_keys = self.held.len();
        status.published += handled.published.len() as u64;
        status.rejected += handled.rejected.len() as u64;
        let Some((id, _)) = handled.rejected.last() else { return };
        status.rejected_at = Some(now_ms());
        if now_ms().abs_diff(self.logged_ms) > LOG_MS {
            self.logged_ms = now_ms();
            // Without the reason, which may quote the body.
            warn!(
                database = self.database.name,
                id, "outbox row moved to posthouse_rejected; further ones are not logged for a minute"
            );
        }
    }

    /// Publishes the next rows.
    ///
    /// # Errors
    /// Why all rows wait, although the database answers.
    fn poll(
        &mut self,
        broker: &Arc<Broker>,
        tables: &mut Tables,
        handled: &mut Handled,
    ) -> Result<(), String> {
        self.release_held(broker);
        let is_paused = |Session { client, publishing, .. }: &mut Session| {
            publishing.check_alarms(client);
            publishing.resume(client, false).or_else(|| publishing.throttle(client)).is_some()
        };
        if broker.alarms().any()
            || self.held.len() >= HELD_MAX
            || self.session.as_deref_mut().is_some_and(is_paused)
        {
            return Ok(());
        }
        let held = Value::from_iter(self.held.keys().map(String::as_str)).to_string();
        let rows = match tables.outbox(&held, broker.settings().max_message_bytes) {
            Ok(rows) => rows,
            Err(error) => {
                self.failures = (self.failures.0 + 1, true);
                return if self.failures.0 > FAILURES_TOLERATED { Err(error.to_string()) } else { Ok(()) };
            }
        };
        self.failures.0 = 0;
        let mut session = match self.session.take().filter(|session| session.is_current()) {
            Some(session) => session,
            None => Box::new(Session::new(broker, &self.database)?),
        };
        if rows.is_empty() && self.held.is_empty() {
            self.database.status.lock().oldest_row_at = None;
        }
        // A node that is behind would reject rows for queues that it does not know yet.
        let catches_up = || {
            broker.minority().is_none()
                && broker.shared_definitions().is_none_or(|all| all.catch_up().is_ok())
        };
        let is_behind = !rows.is_empty()
            && (broker.wait_for_lease().is_err() || broker.may_lack_definitions() && !catches_up());
        let Session { client, publishing, .. } = &mut *session;
        if !rows.is_empty() && !is_behind && (publishing.is_admitted() || publishing.admit(client)) {
            self.publish(&mut session, &rows, handled);
        }
        self.session = Some(session);
        if is_behind { Err("this node cannot catch up with the definitions".to_owned()) } else { Ok(()) }
    }

    fn publish(&mut self, session: &mut Session, rows: &[OutboxRow], handled: &mut Handled) {
        assert!(self.batch.is_none(), "one batch of rows at a time waits for its confirms");
        let (mut batch, mut exchange) = (Batch::default(), None);
        session.publishing.begin_rows(&session.client, now_ms());
        for row in rows {
            let next = row.contents.as_ref().map(|contents| &contents.exchange);
            // Rows behind one that waits for a claim would wait with it, and take a lane to the database's own queues.
            if std::mem::replace(&mut exchange, next) != next && session.publishing.is_holding() {
                break;
            }
            if self.held.contains_key(&row.line) {
                continue;
            }
            match session.publish(&self.database.name, row) {
                Ok(RowOutcome::Gathered { enters_own }) => {
                    handled.entered.extend(enters_own.then_some(row.id));
                    batch.rows.insert(row.id, row.line.clone());
                }
                Ok(RowOutcome::Waits(queue)) => {
                    _ = self.held.insert(row.line.clone(), Some((queue, row.body_bytes)))
                }
                Err(reason) => handled.rejected.push((row.id, reason)),
            }
        }
        session.publishing.flush();
        session.publishing.end_batch();
        self.batch = Some(batch);
    }

    /// Has the rows of the batch deleted if they are confirmed. A refused one is tried again.
    fn finish_batch(&mut self, handled: &mut Handled) {
        debug_assert!(
            self.batch.is_none() || self.session.is_some(),
            "a session lasts until its batch of rows is confirmed"
        );
        let Some((batch, session)) = self.batch.as_mut().zip(self.session.as_deref_mut()) else { return };
        let Session { client, publishing, .. } = session;
        publishing.flush();
        if batch.needs.is_none() {
            let answers = publishing.take_answers(client);
            batch.refused.extend(answers.refused.iter().map(|(_, id)| id.cast_signed()));
            batch.needs = answers.needs;
        }
        if !batch.needs.is_some_and(|needs| client.has_passed(needs)) || publishing.is_holding() {
            return;
        }
        batch.refused.extend(client.waker().take_refused().iter().map(|(_, id)| id.cast_signed()));
        self.held
            .extend(batch.refused.iter().filter_map(|id| batch.rows.remove(id)).map(|line| (line, None)));
        handled.entered.retain(|id| !batch.rows.contains_key(id));
        handled.published.extend(batch.rows.keys());
        self.batch = None;
    }

    /// Lets the held rows be tried again whose queues have room, or all if their routes may have changed.
    fn release_held(&mut self, broker: &Broker) {
        if self.held.is_empty() || self.held_at.0.elapsed() < HOLD_TIME {
            return;
        }
        let epoch = broker.vhost(&self.database.vhost).map_or(0, |vhost| vhost.epoch());
        if std::mem::replace(&mut self.held_at, (Instant::now(), epoch)).1 != epoch {
            return self.held.clear();
        }
        let mut rooms: BTreeMap<QueueId, _> = BTreeMap::new();
        self.held.retain(|_, waits| {
            waits.as_ref().is_some_and(|(queue, body_bytes)| {
                let room = rooms
                    .entry(queue.id)
                    .or_insert_with(|| broker.mover().room_for_rows(queue, self.database.group));
                !room.capacity().has_place_for(*body_bytes)
            })
        });
    }
}

impl Session {
    fn new(broker: &Arc<Broker>, database: &Database) -> Result<Self, String> {
        let (authorities, vhost) =
            (broker.authorities(), broker.vhost(&database.vhost).map_err(|why| why.to_string())?);
        let generation = authorities.generation();
        let user = database.publish_as.as_deref().map(|user| {
            let identity = authorities.identity(user).ok_or_else(|| format!("there is no user '{user}'"))?;
            Ok::<_, String>((
                identity,
                authorities.access(user, &database.vhost).map_err(|why| why.to_string())?,
            ))
        });
        let name = format!("outbox of database {}", database.name);
        let client =
            Client::of_outbox(broker.clone(), vhost, user.transpose()?, (name, database.waker.clone()));
        Ok(Self { publishing: Publishing::of_outbox(&client, database.group), client, generation })
    }

    fn is_current(&self) -> bool {
        self.generation == self.client.broker.authorities().generation()
            && self.client.vhost.check_not_deleted().is_ok()
    }

    /// Gathers the message of a row.
    ///
    /// # Errors
    /// Why it can never be published.
    fn publish(&mut self, database: &str, row: &OutboxRow) -> Result<RowOutcome, String> {
        let Self { client, publishing, .. } = self;
        client.check_message_size(row.body_bytes).map_err(|why| why.to_string())?;
        let too_large = || format!("expected at most {OTHER_BYTES_MAX} bytes beside the body, got more");
        let Contents { exchange, routing_key, properties, body } =
            row.contents.as_ref().ok_or_else(too_large)?;
        let (exchange, routing_key) =
            (short_text("exchange", exchange)?, short_text("routing_key", routing_key)?);
        let mut properties = parse_properties(properties).map_err(|why| format!("properties: {why}"))?;
        properties.delivery_mode.get_or_insert(PERSISTENT);
        // The time tells rows apart that have the same id in a table that was made anew.
        properties.message_id.get_or_insert_with(|| format!("{database}-{}-{}", row.id, row.created_ms));
        let header = header(&properties, body.len());
        client.check_header_size(header.len()).map_err(|why| why.to_string())?;
        let message = Message { header: HeaderView::parse(&header).map_err(|why| why.to_string())?, body };
        // As in the HTTP API.
        let exchange = if exchange == "amq.default" { "" } else { exchange };
        let to = Destination { exchange, routing_key, mandatory: true };
        publishing.publish_row(client, (row.line.as_bytes(), to), message, (row.id, row.has_entered))
    }
}

fn short_text<'a>(column: &str, bytes: &'a [u8]) -> Result<&'a str, String> {
    let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| format!("{column}: expected UTF-8 without a zero byte"))?;
    check_short(column, text).map(|()| text)
}

fn parse_properties(text: &[u8]) -> Result<Properties, String> {
    if text.trim_ascii().is_empty() {
        return Ok(Properties::default());
    }
    match json::parse(text).map_err(|why| why.to_string())? {
        Value::Object(mut fields) => {
            // SQL builds these from columns without a value.
            fields.retain(|_, value| !value.is_null());
            read_properties(fields)
        }
        // Some programs encode an empty object as an empty list.
        Value::Array(none) if none.is_empty() => Ok(Properties::default()),
        Value::Null => Ok(Properties::default()),
        _ => Err("expected a JSON object".to_owned()),
    }
}
