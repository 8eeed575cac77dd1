//! Publishing: confirms, transactions, duplicates and schedules.

mod confirms;
mod deduplication;
mod deduplication_exchanges;
mod delivery_times;
mod idempotent_publishers;
mod promises;
mod publishing;
mod recurring;
mod scheduled;
mod scheduled_for_full_queues;
mod scheduled_limit;
mod schema_files;
mod transactions;
mod validation;
mod validation_of_topics;
