//! The statements of a transaction, with queries that check their effects.
//!
//! Row security, triggers and rules can make a statement do nothing without an error. Its count of rows proves little,
//! because they may also do its work in another way. So a query looks at the table afterwards. That doubles the
//! statements, and is done only for tables that are [customised](crate::schema::customised).

use crate::error::Error;
use crate::schema::Dialect;
use crate::sql::{Statement, Value};

/// Statements in their order.
pub(crate) struct Script<'a> {
    pub(crate) dialect: Dialect,
    is_checked: bool,
    pub(crate) statements: Vec<Statement<'a>>,
}

impl<'a> Script<'a> {
    pub(crate) fn new(dialect: Dialect, is_checked: bool) -> Self {
        Self { dialect, is_checked, statements: Vec::new() }
    }

    /// Adds a statement that needs no check.
    pub(crate) fn push(&mut self, statement: Statement<'a>) {
        self.statements.push(statement);
    }

    /// Deletes the rows that meet a condition.
    pub(crate) fn delete(&mut self, table: &str, condition: &str, values: Vec<Value<'a>>) {
        self.push(Statement::new(format!("DELETE FROM {table} WHERE {condition}"), values));
        self.check(("DELETE", table), usize::MAX, || format!("SELECT 1 FROM {table} WHERE {condition}"));
    }

    /// Changes the rows that meet a condition, so that none does any more. That must have the last parameter.
    pub(crate) fn update(&mut self, table: &str, changes: &str, condition: &str, values: Vec<Value<'a>>) {
        self.push(Statement::new(format!("UPDATE {table} SET {changes} WHERE {condition}"), values));
        self.check(("UPDATE", table), usize::MAX, || format!("SELECT 1 FROM {table} WHERE {condition}"));
    }

    /// Adds an `INSERT` of lists, the first of which are these columns.
    pub(crate) fn insert(&mut self, table: &str, columns: &[&str], insert: Statement<'a>) {
        let dialect = self.dialect;
        self.push(insert);
        self.check(("INSERT", table), columns.len(), || {
            let (names, rows) = (columns.join(", "), dialect.rows_of_lists(columns.len()));
            // With an offset PostgreSQL looks each row up, and never reads the whole table.
            format!(
                "WITH given ({names}) AS ({rows}) SELECT 1 FROM given WHERE NOT EXISTS \
                 (SELECT 1 FROM {table} WHERE ({names}) = (given.{}) LIMIT 1 OFFSET 0)",
                columns.join(", given.")
            )
        });
    }

    /// Like [`Self::expect_none`], with up to so many parameters of the last statement.
    fn check(&mut self, change: (&str, &str), values: usize, query: impl FnOnce() -> String) {
        if let Some(last) = self.statements.last().filter(|_| self.is_checked) {
            let values = last.values.iter().take(values).cloned().collect();
            self.expect_none(change, &query(), values);
        }
    }

    /// Fails the transaction if a query finds a row, which shows that a change of a table has not worked.
    pub(crate) fn expect_none(&mut self, (verb, table): (&str, &str), query: &str, values: Vec<Value<'a>>) {
        if self.is_checked {
            let causes = self.dialect.choose("row security policies, triggers and rules", "triggers");
            let objection =
                Some(Error::unavailable(format!("{verb} has no effect on {table}: check its {causes}")));
            self.push(Statement { objection, ..Statement::new(format!("{query} LIMIT 1"), values) });
        }
    }
}
