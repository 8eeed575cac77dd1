//! An application's connection to a database.

use std::path::Path;

use rusqlite::types::ValueRef;
use tokio::runtime::{Builder, Runtime};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::TIMEOUT;

/// A connection to either kind of database.
pub enum Sql {
    /// To a file.
    Sqlite(rusqlite::Connection),
    /// To a server.
    Postgres(Client, Runtime),
}

impl Sql {
    /// Opens a file.
    pub fn sqlite(path: &Path) -> Self {
        let connection = rusqlite::Connection::open(path).expect("an SQLite file");
        connection.busy_timeout(TIMEOUT).expect("a setting");
        Self::Sqlite(connection)
    }

    /// Connects to a server.
    ///
    /// # Errors
    /// It does not accept the connection.
    pub fn postgres(url: &str) -> Result<Self, String> {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let connected = runtime.block_on(tokio_postgres::connect(url, NoTls));
        let (client, connection) = connected.map_err(|problem| format!("{problem:?}"))?;
        runtime.spawn(connection);
        Ok(Self::Postgres(client, runtime))
    }

    /// Runs statements, which must succeed.
    #[track_caller]
    pub fn run(&self, sql: &str) {
        match self {
            Self::Sqlite(connection) => connection.execute_batch(sql).expect(sql),
            Self::Postgres(client, runtime) => runtime.block_on(client.batch_execute(sql)).expect(sql),
        }
    }

    /// Returns the first column of a query as texts. Bytes count as a text.
    #[track_caller]
    pub fn column(&self, query: &str) -> Vec<String> {
        match self {
            Self::Sqlite(connection) => {
                let text = |row: &rusqlite::Row<'_>| {
                    Ok(match row.get_ref(0)? {
                        ValueRef::Integer(number) => number.to_string(),
                        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
                            String::from_utf8_lossy(bytes).into_owned()
                        }
                        _ => String::new(),
                    })
                };
                let mut statement = connection.prepare(query).expect(query);
                statement.query_map([], text).and_then(Iterator::collect).expect(query)
            }
            Self::Postgres(client, runtime) => {
                let query = format!("SET bytea_output = escape; {query}");
                let answers = runtime.block_on(client.simple_query(&query)).expect(&query);
                let text = |answer: &SimpleQueryMessage| match answer {
                    SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or_default().to_owned()),
                    _ => None,
                };
                answers.iter().filter_map(text).collect()
            }
        }
    }

    /// Counts the rows of a table, which may be followed by a condition.
    #[track_caller]
    pub fn count(&self, table: &str) -> u64 {
        self.column(&format!("SELECT count(*) FROM {table}"))[0].parse().expect("a number")
    }
}
