//! Reads what the tables have of queues, for a new owner.

use std::borrow::Cow;

use posthouse_model::ids::{QueueId, Seq, first_of_backlog};
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::message::props::HeaderView;
use posthouse_model::name::Name;
use posthouse_model::queue_record::attempts::Attempts;

use crate::changes::{Changes, Declaration, QueueName};
use crate::error::{Error, Result};
use crate::sql::{Access, Row, Statement, Value};
use crate::tables::Tables;

/// Messages that one transaction reads. The lease is renewed in between.
const PAGE_ROWS: i64 = 10_000;

/// A queue in the tables.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredQueue {
    /// Its declaration.
    pub declaration: Declaration,
    /// Messages whose column `seq` is lower were stored by another broker, whose users had other numbers.
    pub inherited_below: Seq,
}

/// A note of a queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredNote {
    /// The queue.
    pub name: QueueName,
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
}

/// A message in the tables, with the parts of its [record](posthouse_model::message::record).
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the record's documentation says what the parts are")]
pub struct StoredMessage<'a> {
    pub seq: Seq,
    pub flags: u16,
    pub received_ms: u64,
    pub publisher: UserNumber,
    pub route: Cow<'a, [u8]>,
    pub header: &'a [u8],
    pub body: &'a [u8],
    pub attempts: Attempts,
    /// When its retry is due; 0 if it was never delayed.
    pub due_ms: u64,
}

/// Gets the messages in the order of their queues and numbers.
pub type EachMessage<'a> = &'a mut dyn FnMut(&QueueName, StoredMessage<'_>) -> Result<()>;

fn name_in(row: &dyn Row) -> QueueName {
    QueueName { vhost: Name::truncated(&row.text(0)), queue: Name::truncated(&row.text(1)) }
}

impl Tables {
    /// Reads all queues.
    ///
    /// # Errors
    /// The database is unavailable.
    pub fn queues(&mut self) -> Result<Vec<StoredQueue>> {
        let sql = "SELECT vhost, queue, id, auto_delete, arguments, inherited_below FROM posthouse_queues";
        let read = |row: &dyn Row| {
            let (id, auto_delete, arguments) =
                (QueueId(row.int(2) as u64), row.int(3) != 0, row.bytes(4).to_vec());
            let declaration = Declaration { name: name_in(row), id, auto_delete, arguments };
            StoredQueue { declaration, inherited_below: row.int(5) as Seq }
        };
        self.transact(Access::Read, |connection| connection.collect(Statement::new(sql, []), read))
    }

    /// Reads all notes.
    ///
    /// # Errors
    /// The database is unavailable.
    pub fn notes(&mut self) -> Result<Vec<StoredNote>> {
        let query = Statement::new("SELECT vhost, queue, key, value FROM posthouse_notes", []);
        let read = |row: &dyn Row| StoredNote {
            name: name_in(row),
            key: row.bytes(2).to_vec(),
            value: row.bytes(3).to_vec(),
        };
        self.transact(Access::Read, |connection| connection.collect(query, read))
    }

    /// Reads all messages, without keeping any. Malformed ones move to `posthouse_rejected`; returns their number.
    ///
    /// # Errors
    /// The database is unavailable, another owner has claimed it, or `each` has failed.
    pub fn messages(&mut self, each: EachMessage<'_>) -> Result<u64> {
        let sql = "SELECT vhost, queue, priority, seq, exchange, routing_key, header, body, received_ms, route, flags, \
                   publisher, failures, deliveries, due_ms FROM posthouse_messages \
                   WHERE (vhost, queue, priority, seq) > ($1, $2, $3, $4) \
                   ORDER BY vhost, queue, priority, seq LIMIT $5";
        let (mut name, mut place, mut malformed) = (QueueName::of_owner(), (-1, -1), 0);
        let mut after = [String::new(), String::new()];
        loop {
            let (mut rows, mut changes) = (0, Changes::default());
            let names = after.clone().map(|name| Value::Text(name.into()));
            let values: Vec<_> =
                names.into_iter().chain([place.0, place.1, PAGE_ROWS].map(Value::Int)).collect();
            let mut take = |row: &dyn Row| {
                if (row.bytes(0), row.bytes(1)) != (after[0].as_bytes(), after[1].as_bytes()) {
                    (name, after) = (name_in(row), [0, 1].map(|column| row.text(column).into_owned()));
                }
                (place, rows) = ((row.int(2), row.int(3)), rows + 1);
                match message_in(row) {
                    Some(message) => return each(&name, message),
                    None => changes.malformed.push((name.clone(), place.0, place.1)),
                }
                Ok::<(), Error>(())
            };
            self.transact(Access::Read, |connection| {
                connection.run(&[Statement::new(sql, values)], &mut take)
            })?;
            self.commit(&changes, &mut |_| false)?;
            malformed += changes.malformed.len() as u64;
            if rows < PAGE_ROWS {
                return Ok(malformed);
            }
        }
    }
}

/// The message in a row; none if no consumer could be sent that.
fn message_in(row: &dyn Row) -> Option<StoredMessage<'_>> {
    let seq = Seq::try_from(row.int(3)).ok().filter(|seq| *seq < first_of_backlog(1) - 1)?;
    let (header, body) = (row.bytes(6), row.bytes(7));
    HeaderView::parse(header).ok().filter(|header| header.body_size() == body.len() as u64)?;
    let route = match row.bytes(9) {
        [] => {
            let short = |bytes: &[u8]| u8::try_from(bytes.len()).ok().map(|length| [length]);
            let (exchange, key) = (row.bytes(4), row.bytes(5));
            [&short(exchange)?[..], exchange, &short(key)?, key].concat().into()
        }
        route => Cow::Borrowed(Some(route).filter(|route| is_route(route))?),
    };
    Some(StoredMessage {
        seq: first_of_backlog(row.int(2).try_into().ok()?) + seq,
        flags: row.int(10).try_into().ok()?,
        received_ms: u64::try_from(row.int(8)).ok().filter(|ms| *ms < 1 << 48)?,
        publisher: UserNumber(row.int(11).try_into().ok()?),
        route,
        header,
        body,
        attempts: Attempts { failed: row.int(12).try_into().ok()?, acquired: row.int(13).try_into().ok()? },
        due_ms: row.int(14).try_into().ok()?,
    })
}

/// Whether bytes are at least two short strings, and fit into a record.
fn is_route(route: &[u8]) -> bool {
    let (mut at, mut strings) = (0, 0);
    while let Some(&length) = route.get(at) {
        (at, strings) = (at + 1 + usize::from(length), strings + 1);
    }
    at == route.len() && strings >= 2 && u16::try_from(at).is_ok()
}
