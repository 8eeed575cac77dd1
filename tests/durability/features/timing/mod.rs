//! Delays, schedules and deadlines across restarts and crashes.

mod delayed_retries;
mod delivery_times;
mod scheduled;
mod ttl;
