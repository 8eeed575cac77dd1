//! What both drivers can do: run statements with bound parameters in a transaction.

#![cfg_attr(not(feature = "drivers"), expect(dead_code, reason = "only the drivers read statements"))]

use std::borrow::Cow;

use crate::error::{Error, Result};

/// A parameter. PostgreSQL gets a list as an array, and SQLite runs the statement once for each place in the lists.
#[derive(Clone, Debug)]
pub(crate) enum Value<'a> {
    Int(i64),
    Text(Cow<'a, str>),
    Ints(Vec<i64>),
    Texts(Vec<Cow<'a, str>>),
    Blobs(Vec<Option<&'a [u8]>>),
}

/// A statement whose parameters are `$1`, `$2` and so on.
#[derive(Clone, Debug)]
pub(crate) struct Statement<'a> {
    pub(crate) sql: Cow<'static, str>,
    pub(crate) values: Vec<Value<'a>>,
    /// Set for a query that must find nothing: the error if it does.
    pub(crate) objection: Option<Error>,
}

impl<'a> Statement<'a> {
    pub(crate) fn new(sql: impl Into<Cow<'static, str>>, values: impl Into<Vec<Value<'a>>>) -> Self {
        Self { sql: sql.into(), values: values.into(), objection: None }
    }

    /// Hands a row of its result on, unless it must have none.
    pub(crate) fn found(&self, row: &dyn Row, each: EachRow<'_>) -> Result<()> {
        self.objection.clone().map_or_else(|| each(row), Err)
    }
}

/// A row of a result. `NULL` reads as 0 or as no bytes.
pub(crate) trait Row {
    fn int(&self, column: usize) -> i64;

    /// The bytes of a text or a blob.
    fn bytes(&self, column: usize) -> &[u8];

    fn text(&self, column: usize) -> Cow<'_, str> {
        String::from_utf8_lossy(self.bytes(column))
    }
}

/// Gets the rows of results, as they arrive.
pub(crate) type EachRow<'a> = &'a mut dyn FnMut(&dyn Row) -> Result<()>;

/// Whether a transaction writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    Read,
    Write,
}

/// A connection. After any error it must be dropped, which rolls its transaction back.
pub(crate) trait Connection: Send {
    fn begin(&mut self, access: Access) -> Result<()>;

    /// Runs statements in their order.
    fn run(&mut self, statements: &[Statement<'_>], each: EachRow<'_>) -> Result<()>;

    /// Returns when the transaction is on the database's disk, and its synchronous standbys have it. After an error it
    /// may be visible all the same.
    fn commit(&mut self) -> Result<()>;

    /// Whether rows may have changed since the last call in a way that the count of commits does not show.
    fn take_doubt(&mut self) -> bool {
        false
    }
}

impl dyn Connection + '_ {
    /// Runs a query, and converts its rows.
    pub(crate) fn collect<T>(
        &mut self,
        query: Statement<'_>,
        read: impl Fn(&dyn Row) -> T,
    ) -> Result<Vec<T>> {
        let mut rows = Vec::new();
        self.run(&[query], &mut |row| {
            rows.push(read(row));
            Ok(())
        })?;
        Ok(rows)
    }

    /// Runs statements without results.
    pub(crate) fn execute(&mut self, statements: &[Statement<'_>]) -> Result<()> {
        self.run(statements, &mut |_| Ok(()))
    }
}

/// Bytes as a text that PostgreSQL accepts.
pub(crate) fn readable(bytes: &[u8]) -> Cow<'_, str> {
    match String::from_utf8_lossy(bytes) {
        text if text.contains('\0') => text.replace('\0', "\u{fffd}").into(),
        text => text,
    }
}
