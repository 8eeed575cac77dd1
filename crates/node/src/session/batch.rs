//! The steps around a batch of input that are the same for every protocol.

use posthouse_model::errors::BrokerError;
use posthouse_vhosts::connection::waker::Inbox;

use crate::publish::lazy::LazyPublishing;
use crate::session::client::Client;
use crate::session::consuming::Consuming;

/// Takes the broker's notifications into `inbox`, and schedules the consumers whose queues have messages. The protocol
/// handles the others.
///
/// # Errors
/// The broker closes the connection.
#[inline]
pub fn receive<W>(
    client: &Client,
    consuming: &mut Consuming<W>,
    inbox: &mut Inbox,
) -> Result<(), BrokerError> {
    client.waker().take(inbox);
    if let Some(why) = inbox.close.take() {
        return Err(*why);
    }
    for &slot in &inbox.ready {
        consuming.schedule_consumer(slot);
    }
    Ok(())
}

/// Applies the settlements and publishes that were gathered so far. Settlements go first: once a publish that came
/// after one is confirmed, both are on disk.
#[inline]
pub fn apply<W>(client: &Client, consuming: &mut Consuming<W>, publishing: &mut LazyPublishing) {
    consuming.flush(client);
    publishing.flush();
}
