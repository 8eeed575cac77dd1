//! The changes of one transaction, and the statements that make them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use posthouse_model::ids::{QueueId, Seq, backlog_of, first_of_backlog};
use posthouse_model::message::chunk::Records;
use posthouse_model::message::record::Record;
use posthouse_model::name::Name;
use posthouse_model::queue_record::QueueRecord;

use crate::outbox::Handled;
use crate::schema::Dialect;
use crate::script::Script;
use crate::sql::{Statement, Value, readable};

/// The messages of shorter ranges are deleted by one statement, which lists them.
const LISTED_MAX: Seq = 32;

/// A longer range is deleted in parts, so that the server answers now and then.
const PART_SEQS: Seq = 50_000;

/// A range with more parts than this is mostly gaps.
const PARTS_MAX: Seq = 4096;

const MESSAGES: &str = "posthouse_messages";

const OF_QUEUE: &str = "vhost = $1 AND queue = $2";

/// What the tables call a queue.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct QueueName {
    /// Its virtual host.
    pub vhost: Name,
    /// Its name there.
    pub queue: Name,
}

impl QueueName {
    /// Stands for the owner, whose notes are stored like those of a queue.
    pub fn of_owner() -> Self {
        Self { vhost: Name::truncated(""), queue: Name::truncated("") }
    }

    /// The parameters of [`OF_QUEUE`], followed by others.
    fn and<'a>(&'a self, others: impl IntoIterator<Item = Value<'a>>) -> Vec<Value<'a>> {
        [&self.vhost, &self.queue]
            .map(|name| Value::Text(Cow::Borrowed(name)))
            .into_iter()
            .chain(others)
            .collect()
    }
}

/// A row of `posthouse_queues`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Declaration {
    /// The queue.
    pub name: QueueName,
    /// Its id in the broker that owns the tables; 0 if another broker has stored it.
    pub id: QueueId,
    /// Whether it is deleted with its last consumer.
    pub auto_delete: bool,
    /// Its arguments, as an encoded field table.
    pub arguments: Vec<u8>,
}

/// The changes of one transaction, in the order in which they are made.
#[derive(Default, Debug)]
pub struct Changes<'a> {
    /// Queues to delete, with all that they have.
    pub deleted: Vec<QueueName>,
    /// Queues to add or replace.
    pub declared: Vec<Declaration>,
    /// Queues whose notes are deleted.
    pub cleared: Vec<QueueName>,
    /// Messages to move to `posthouse_rejected`, because their rows were changed by hand.
    pub malformed: Vec<(QueueName, i64, i64)>,
    /// The records of each queue, in their order.
    pub records: BTreeMap<QueueName, Vec<QueueRecord<'a>>>,
    /// What has become of rows of the outbox.
    pub outbox: Handled,
}

/// The columns `priority` and `seq` of a message.
fn columns_of(seq: Seq) -> (i64, i64) {
    (backlog_of(seq).into(), (seq - first_of_backlog(backlog_of(seq))) as i64)
}

/// The parameters for the messages `first..=last`, which have one priority.
fn range<'a>(first: Seq, last: Seq) -> [Value<'a>; 3] {
    let ((priority, first), (_, last)) = (columns_of(first), columns_of(last));
    [priority, first, last].map(Value::Int)
}

impl Changes<'_> {
    /// Whether they change nothing.
    pub fn is_empty(&self) -> bool {
        self.deleted.is_empty()
            && self.declared.is_empty()
            && self.cleared.is_empty()
            && self.malformed.is_empty()
            && self.records.is_empty()
            && self.outbox.is_empty()
    }

    fn all_records(&self) -> impl Iterator<Item = (&QueueName, &QueueRecord<'_>)> {
        self.records.iter().flat_map(|(name, records)| records.iter().map(move |record| (name, record)))
    }

    /// A value above the column `seq` of all new messages.
    pub(crate) fn next_seq(&self) -> Seq {
        let ends = self.all_records().map(|(_, record)| match record {
            QueueRecord::Enqueued { first, count, .. } => columns_of(*first).1 as Seq + Seq::from(*count),
            _ => 0,
        });
        ends.max().unwrap_or(0)
    }

    /// Appends the statements. Records that add no messages commute, so each kind is made in one go.
    pub(crate) fn add_statements<'s>(&'s self, all: &mut Script<'s>) {
        let dialect = all.dialect;
        for (table, names) in [
            ("messages", &self.deleted),
            ("notes", &self.deleted),
            ("queues", &self.deleted),
            ("notes", &self.cleared),
        ] {
            names.iter().for_each(|name| all.delete(&format!("posthouse_{table}"), OF_QUEUE, name.and([])));
        }
        if !self.declared.is_empty() {
            all.insert("posthouse_queues", &["vhost", "queue", "id"], self.declare(dialect));
        }
        self.reject_malformed(all);
        if let Some(insert) = self.insert_messages(dialect) {
            all.insert(MESSAGES, &["vhost", "queue", "priority", "seq"], insert);
        }
        self.update_messages(all);
        self.records.iter().for_each(|(name, records)| delete_messages(dialect, name, records, all));
        self.write_notes(all);
        self.outbox.add_statements(all);
    }

    fn declare(&self, dialect: Dialect) -> Statement<'_> {
        let sql = format!(
            "INSERT INTO posthouse_queues (vhost, queue, id, auto_delete, arguments) {} ON CONFLICT (vhost, queue) \
             DO UPDATE SET id = excluded.id, auto_delete = excluded.auto_delete, arguments = excluded.arguments",
            dialect.rows_of_lists(5)
        );
        let all = || self.declared.iter();
        let values = [
            Value::Texts(all().map(|row| Cow::Borrowed(&*row.name.vhost)).collect()),
            Value::Texts(all().map(|row| Cow::Borrowed(&*row.name.queue)).collect()),
            Value::Ints(all().map(|row| row.id.0 as i64).collect()),
            Value::Ints(all().map(|row| row.auto_delete.into()).collect()),
            Value::Blobs(all().map(|row| Some(&row.arguments[..])).collect()),
        ];
        Statement::new(sql, values)
    }

    fn reject_malformed<'s>(&'s self, all: &mut Script<'s>) {
        let condition = format!("{OF_QUEUE} AND priority = $3 AND seq = $4");
        let copy = format!(
            "INSERT INTO posthouse_rejected (id, exchange, routing_key, body, reason) \
             SELECT seq, exchange, routing_key, body, 'malformed row of queue ' || queue \
             FROM {MESSAGES} WHERE {condition}"
        );
        for (name, priority, seq) in &self.malformed {
            let values = name.and([Value::Int(*priority), Value::Int(*seq)]);
            all.push(Statement::new(copy.clone(), values.clone()));
            all.delete(MESSAGES, &condition, values);
        }
    }

    fn insert_messages(&self, dialect: Dialect) -> Option<Statement<'_>> {
        let mut rows: Vec<(&QueueName, Seq, Record<'_>)> = Vec::new();
        for (name, record) in self.all_records() {
            if let QueueRecord::Enqueued { first, messages, .. } = record {
                let row = |record: Record<'_>| first + Seq::from(record.delta());
                rows.extend(Records::new(messages.bytes()).map(|record| (name, row(record), record)));
            }
        }
        if rows.is_empty() {
            return None;
        }
        let sql = format!(
            "INSERT INTO posthouse_messages (vhost, queue, priority, seq, exchange, routing_key, header, body, \
             received_ms, route, flags, publisher) {}",
            dialect.rows_of_lists(12)
        );
        let records = || rows.iter().map(|(_, _, record)| record);
        let values = [
            Value::Texts(rows.iter().map(|(name, ..)| Cow::Borrowed(&*name.vhost)).collect()),
            Value::Texts(rows.iter().map(|(name, ..)| Cow::Borrowed(&*name.queue)).collect()),
            Value::Ints(rows.iter().map(|(_, seq, _)| columns_of(*seq).0).collect()),
            Value::Ints(rows.iter().map(|(_, seq, _)| columns_of(*seq).1).collect()),
            Value::Texts(records().map(|record| readable(record.exchange_and_key().0)).collect()),
            Value::Texts(records().map(|record| readable(record.exchange_and_key().1)).collect()),
            Value::Blobs(records().map(|record| Some(record.header())).collect()),
            Value::Blobs(records().map(|record| Some(record.body())).collect()),
            Value::Ints(records().map(|record| record.received_ms() as i64).collect()),
            Value::Blobs(records().map(exact_route).collect()),
            Value::Ints(records().map(|record| record.flags().into()).collect()),
            Value::Ints(records().map(|record| record.publisher().0.into()).collect()),
        ];
        Some(Statement::new(sql, values))
    }

    /// Attempts only grow and delays only end later, in whatever order their records come.
    fn update_messages<'s>(&'s self, all: &mut Script<'s>) {
        let raise = |column: &str, to: &str| {
            format!("{column} = CASE WHEN {column} > {to} THEN {column} ELSE {to} END")
        };
        let among = |outdated: &str| {
            format!("{OF_QUEUE} AND priority = $3 AND seq BETWEEN $4 AND $5 AND ({outdated})")
        };
        for (name, record) in self.all_records() {
            match record {
                QueueRecord::Attempts(ranges) => ranges.iter().for_each(|of| {
                    let counts =
                        [of.attempts.failed, of.attempts.acquired].map(|count| Value::Int(count.into()));
                    let changes = format!("{}, {}", raise("failures", "$6"), raise("deliveries", "$7"));
                    let condition = among("coalesce(failures, -1) < $6 OR coalesce(deliveries, -1) < $7");
                    let values = name.and(range(of.first, of.last).into_iter().chain(counts));
                    all.update(MESSAGES, &changes, &condition, values);
                }),
                QueueRecord::Delays(ranges) => ranges.iter().for_each(|of| {
                    let due = Value::Int(of.due_ms.try_into().unwrap_or(i64::MAX));
                    let values = name.and(range(of.first, of.last).into_iter().chain([due]));
                    all.update(MESSAGES, "due_ms = $6", &among("coalesce(due_ms, -1) < $6"), values);
                }),
                _ => {}
            }
        }
    }

    /// Of several notes with one key the last counts, and an empty one deletes it.
    fn write_notes<'s>(&'s self, all: &mut Script<'s>) {
        let dialect = all.dialect;
        let mut notes: BTreeMap<(&QueueName, &[u8]), &[u8]> = BTreeMap::new();
        for (name, record) in self.all_records() {
            if let QueueRecord::Note { key, value } = record {
                notes.insert((name, key), value);
            }
        }
        for ((name, key), _) in notes.extract_if(.., |_, value| value.is_empty()) {
            let condition = format!("{OF_QUEUE} AND key {}", dialect.is_among("$3"));
            all.delete("posthouse_notes", &condition, name.and([Value::Blobs(vec![Some(key)])]));
        }
        if notes.is_empty() {
            return;
        }
        let sql = format!(
            "INSERT INTO posthouse_notes (vhost, queue, key, value) {} \
             ON CONFLICT (vhost, queue, key) DO UPDATE SET value = excluded.value",
            dialect.rows_of_lists(4)
        );
        let values = [
            Value::Texts(notes.keys().map(|(name, _)| Cow::Borrowed(&*name.vhost)).collect()),
            Value::Texts(notes.keys().map(|(name, _)| Cow::Borrowed(&*name.queue)).collect()),
            Value::Blobs(notes.keys().map(|(_, key)| Some(*key)).collect()),
            Value::Blobs(notes.values().map(|value| Some(*value)).collect()),
        ];
        all.insert("posthouse_notes", &["vhost", "queue", "key", "value"], Statement::new(sql, values));
    }
}

/// The route of a message, unless its exchange and its key as texts are all of it.
fn exact_route<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    let (exchange, key) = record.exchange_and_key();
    let is_plain = record.routes().len() == exchange.len() + key.len() + 2
        && [exchange, key].into_iter().all(|bytes| matches!(readable(bytes), Cow::Borrowed(_)));
    (!is_plain).then(|| record.routes())
}

fn delete_messages<'s>(
    dialect: Dialect,
    name: &'s QueueName,
    records: &[QueueRecord<'_>],
    all: &mut Script<'s>,
) {
    let removed = records.iter().flat_map(|record| match record {
        QueueRecord::Removed(ranges) => &ranges[..],
        _ => &[],
    });
    let mut ranges: Vec<(Seq, Seq)> = removed.copied().filter(|(first, last)| first <= last).collect();
    ranges.sort_unstable();
    ranges.dedup_by(|next, before| {
        let joins = next.0 <= before.1.saturating_add(1) && backlog_of(next.0) == backlog_of(before.0);
        before.1 = if joins { before.1.max(next.1) } else { before.1 };
        joins
    });
    let with_seq = |condition: &str| format!("{OF_QUEUE} AND priority = $3 AND seq {condition}");
    let mut listed: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for (first, last) in ranges {
        if last - first < LISTED_MAX {
            listed.entry(columns_of(first).0).or_default().extend(columns_of(first).1..=columns_of(last).1);
            continue;
        }
        let step = PART_SEQS.max((last - first) / PARTS_MAX);
        for from in (first..=last).step_by(step as usize) {
            let part = range(from, last.min(from.saturating_add(step - 1)));
            all.delete(MESSAGES, &with_seq("BETWEEN $4 AND $5"), name.and(part));
        }
    }
    for (priority, seqs) in listed {
        let values = name.and([Value::Int(priority), Value::Ints(seqs)]);
        all.delete(MESSAGES, &with_seq(&dialect.is_among("$4")), values);
    }
}
