//! The state of each queue feature across restarts and crashes.

mod converting;
mod dead_letters;
mod deduplication;
mod deduplication_exchanges;
mod delayed_retries;
mod delivery_limit;
mod delivery_times;
mod idempotent_publishers;
mod length_limits;
mod message_groups;
mod priorities;
mod scheduled;
mod streams;
mod ttl;
