//! Clients of other protocols than AMQP 0-9-1.

mod amqp10;
mod bridges;
mod kafka_listings;
mod kafka_transactions;
mod mqtt;
mod mqtt_any_node;
mod stomp;
