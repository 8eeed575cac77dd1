//! Which subscribers get a message: topics, subscriptions and retained messages.

mod broker_topics;
mod messages;
mod retained;
mod retained_backlog;
mod shared_subscriptions;
mod sizes;
mod subscriptions;
