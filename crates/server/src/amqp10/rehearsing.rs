//! Asks an identity provider ahead of the checks that need its answers.

use posthouse_model::errors::BrokerError;
use posthouse_node::publish::lazy::LazyPublishing;
use posthouse_node::session::client::Client;

/// Rehearses checks of permissions. Returns whether they can be made without waiting for a server.
#[inline]
pub(super) fn rehearse(
    client: &mut Client,
    publishing: &mut LazyPublishing,
    checks: impl FnOnce(&mut Client, &mut LazyPublishing),
) -> Result<bool, BrokerError> {
    if !client.is_asked_about() {
        return Ok(true);
    }
    if client.is_held() {
        return Ok(false);
    }
    if client.begin_rehearsal()? {
        publishing.forget_routes();
    }
    checks(client, publishing);
    Ok(client.end_rehearsal())
}
