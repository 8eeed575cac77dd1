//! The outbox: rows that applications insert, and the owner deletes once they are published.
//!
//! Ids are drawn before their transactions commit, so a lower one may appear after a higher one. Each poll therefore
//! begins at the lowest id, and nothing remembers how far the last one got.

use std::borrow::Cow;
use std::time::Duration;

use crate::error::Result;
use crate::schema::{self, Dialect};
use crate::script::Script;
use crate::sql::{Access, Row, Statement, Value, readable};
use crate::tables::Tables;

const OUTBOX: &str = "posthouse_outbox";

/// A row can be visible although no standby has it, and would then vanish with its transaction in a failover. A
/// transaction that writes waits until the synchronous standbys have all that it has seen.
const AWAIT_STANDBYS: &str =
    "UPDATE posthouse_owner SET commits = commits WHERE current_setting('synchronous_standby_names') <> ''";

/// Rows of one poll.
const BATCH_ROWS: i64 = 1000;

/// A poll takes no further row beyond so many bytes.
const BATCH_BYTES: u64 = 2 << 20;

/// A row with more bytes beside its body is not read.
pub const OTHER_BYTES_MAX: u64 = 1 << 20;

/// Identifies an exchange and a routing key. Longer ones than these are rejected anyway.
const LINE: &str = "length(exchange) || ':' || substr(exchange, 1, 256) || substr(routing_key, 1, 256)";

/// A row of the outbox. In SQLite any column may hold any bytes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OutboxRow {
    /// Its id.
    pub id: i64,
    /// When it was inserted, in milliseconds since the Unix epoch.
    pub created_ms: i64,
    /// The same for all rows with its exchange and routing key.
    pub line: String,
    /// Whether the queues of this database have its message already.
    pub has_entered: bool,
    /// Bytes of its body.
    pub body_bytes: u64,
    /// What it says; none if it is too large to be read.
    pub contents: Option<Contents>,
}

/// The columns that an application has written.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contents {
    /// The exchange.
    pub exchange: Vec<u8>,
    /// The routing key.
    pub routing_key: Vec<u8>,
    /// JSON, or nothing.
    pub properties: Vec<u8>,
    /// The body.
    pub body: Vec<u8>,
}

/// What has become of rows, by their ids.
#[derive(Default, Debug)]
pub struct Handled {
    /// The queues of this database get their messages in this transaction, and others have yet to confirm them.
    pub entered: Vec<i64>,
    /// Their messages are safe with this transaction.
    pub published: Vec<i64>,
    /// They cannot be published, for these reasons.
    pub rejected: Vec<(i64, String)>,
}

impl Handled {
    pub(crate) fn is_empty(&self) -> bool {
        self.entered.is_empty() && self.published.is_empty() && self.rejected.is_empty()
    }

    pub(crate) fn add_statements<'s>(&'s self, all: &mut Script<'s>) {
        let reject = "INSERT INTO posthouse_rejected (id, exchange, routing_key, properties, body, reason) \
                      SELECT id, exchange, routing_key, properties, body, $2 FROM posthouse_outbox WHERE id = $1";
        for (id, reason) in &self.rejected {
            all.push(Statement::new(reject, [Value::Int(*id), Value::Text(readable(reason.as_bytes()))]));
        }
        let rejected: Vec<i64> = self.rejected.iter().map(|(id, _)| *id).collect();
        let listed = format!("id {}", all.dialect.is_among("$1"));
        if !rejected.is_empty() {
            let query = format!(
                "SELECT id FROM {OUTBOX} WHERE {listed} EXCEPT SELECT id FROM posthouse_rejected WHERE {listed}"
            );
            all.expect_none(("INSERT", "posthouse_rejected"), &query, vec![Value::Ints(rejected.clone())]);
        }
        if !self.entered.is_empty() {
            let ids = vec![Value::Ints(self.entered.clone())];
            all.update(OUTBOX, "entered = true", &format!("{listed} AND NOT entered"), ids);
        }
        let gone = [&self.published[..], &rejected].concat();
        if !gone.is_empty() {
            all.delete(OUTBOX, &listed, vec![Value::Ints(gone)]);
        }
    }
}

impl Tables {
    /// Reads the first rows of the outbox, without those whose [lines](OutboxRow::line) are in the JSON array `held`.
    ///
    /// # Errors
    /// The database is unavailable, hides the rows, or would not delete them.
    pub fn outbox(&mut self, held: &str, body_bytes_max: u64) -> Result<Vec<OutboxRow>> {
        let dialect = self.dialect();
        let size = |column: &str| format!("CAST(coalesce(octet_length({column}), 0) AS bigint)");
        let (body, other) = (size("body"), ["exchange", "routing_key", "properties"].map(size).join(" + "));
        let lines =
            dialect.choose("SELECT json_array_elements_text($1::json)", "SELECT value FROM json_each($1)");
        let list = format!(
            "SELECT id, {created}, {LINE}, entered, {body}, {other} FROM posthouse_outbox \
             WHERE {LINE} NOT IN ({lines}) ORDER BY id LIMIT $2",
            created = dialect.millis("created_at"),
        );
        let fetch = format!(
            "SELECT id, exchange, routing_key, properties, {} FROM posthouse_outbox WHERE id {}",
            dialect.choose("body", "CAST(body AS BLOB)"),
            dialect.is_among("$1"),
        );
        let mut is_customised = self.is_customised;
        let rows = self.transact(Access::Read, |connection| {
            let list = Statement::new(list, [Value::Text(Cow::Borrowed(held)), Value::Int(BATCH_ROWS)]);
            let (mut rows, mut wanted, mut bytes) = (Vec::new(), Vec::new(), 0);
            for (row, other_bytes) in connection.collect(list, listed)? {
                if bytes >= BATCH_BYTES {
                    break;
                }
                if row.body_bytes <= body_bytes_max && other_bytes <= OTHER_BYTES_MAX {
                    wanted.push(row.id);
                    bytes += row.body_bytes + other_bytes;
                }
                rows.push(row);
            }
            if rows.is_empty() {
                if is_customised {
                    schema::check_visible(connection, dialect, &[OUTBOX])?;
                }
                return Ok(rows);
            }
            connection.run(&[Statement::new(fetch, [Value::Ints(wanted.clone())])], &mut |row| {
                if let Ok(at) = rows.binary_search_by_key(&row.int(0), |listed| listed.id) {
                    let [exchange, routing_key, properties, body] =
                        [1, 2, 3, 4].map(|at| row.bytes(at).to_vec());
                    rows[at].contents = Some(Contents { exchange, routing_key, properties, body });
                }
                Ok(())
            })?;
            // An application may have taken a row back in between.
            rows.retain(|row| row.contents.is_some() || wanted.binary_search(&row.id).is_err());
            let mut last = vec![schema::customised(dialect)];
            last.extend((dialect == Dialect::Postgres).then(|| Statement::new(AWAIT_STANDBYS, [])));
            is_customised = false;
            connection.run(&last, &mut |_| {
                is_customised = true;
                Ok(())
            })?;
            Ok(rows)
        })?;
        if is_customised && !rows.is_empty() {
            self.try_deleting(&rows)?;
        }
        Ok(rows)
    }

    /// Deletes rows and takes that back. A row that cannot be deleted would be published again and again.
    fn try_deleting(&mut self, rows: &[OutboxRow]) -> Result<()> {
        let handled = Handled { published: rows.iter().map(|row| row.id).collect(), ..Handled::default() };
        let mut script = Script::new(self.dialect(), true);
        script.push(Statement::new("SAVEPOINT trial", []));
        handled.add_statements(&mut script);
        script.push(Statement::new("ROLLBACK TO trial", []));
        self.transact(Access::Write, |connection| connection.execute(&script.statements))
    }

    /// The age of the first row of the outbox, by the database's clock; none if there is no row.
    ///
    /// # Errors
    /// The database is unavailable.
    pub fn outbox_age(&mut self) -> Result<Option<Duration>> {
        let (now, created) = (self.dialect().now_ms(), self.dialect().millis("created_at"));
        let query =
            Statement::new(format!("SELECT {now} - {created} FROM posthouse_outbox ORDER BY id LIMIT 1"), []);
        let age = |row: &dyn Row| Duration::from_millis(row.int(0).try_into().unwrap_or(0));
        Ok(self.transact(Access::Read, |connection| connection.collect(query, age))?.pop())
    }
}

/// A row without its contents, and its bytes beside the body.
fn listed(row: &dyn Row) -> (OutboxRow, u64) {
    let (id, created_ms, line, has_entered) =
        (row.int(0), row.int(1), row.text(2).into_owned(), row.int(3) != 0);
    (
        OutboxRow { id, created_ms, line, has_entered, body_bytes: row.int(4) as u64, contents: None },
        row.int(5) as u64,
    )
}
