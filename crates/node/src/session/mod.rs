//! Connects the broker with a client's session, whatever its protocol.
//!
//! A session knows its [`client::Client`], publishes with [`crate::publish::publishing::Publishing`] and consumes with
//! [`consuming::Consuming`]. The broker reaches it through its [`waker::SessionWaker`].

mod acl_rules;
mod artemis;
pub mod audit;
pub mod batch;
pub mod channel_counts;
pub mod client;
pub mod connections;
pub mod consuming;
mod counting;
mod declaring;
pub mod defining;
pub mod exclusive;
pub mod history_claims;
mod in_flight_batches;
pub mod logins;
pub mod made_by_use;
pub mod permissions;
pub mod positions;
pub mod protocol;
mod queue_access;
mod rehearsing;
pub mod reply;
mod sections;
pub mod stream_reports;
pub mod subscriptions;
pub mod survey;
mod temporary_topics;
pub mod transaction;
pub mod waker;
