//! The audit log: a signed chain of records.
