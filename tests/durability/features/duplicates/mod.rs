//! Detection of duplicates across restarts and crashes.

mod deduplication;
mod deduplication_exchanges;
mod idempotent_publishers;
