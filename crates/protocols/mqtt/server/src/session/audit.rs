//! Notes what MQTT clients do in the audit log.

use posthouse_audit::event::Outcome;
use posthouse_mqtt::reason::Reason;
use posthouse_node::session::client::Client;

use crate::failure::Failure;

/// Notes an action, whatever its outcome.
pub(super) fn note(client: &Client, action: &str, object: &str, failure: Option<&Failure>) {
    client.audit_with(action, object, |event| match failure {
        None => event,
        Some(failure) if failure.reason == Reason::NOT_AUTHORIZED => {
            event.ended(Outcome::Denied, &failure.text)
        }
        Some(failure) => event.ended(Outcome::Failed, &failure.text),
    });
}

/// Notes an action that has failed for lack of a permission. Other reasons may quote the body of a message.
pub(crate) fn note_denial(client: &Client, action: &str, object: &str, failure: &Failure) {
    if failure.reason == Reason::NOT_AUTHORIZED {
        note(client, action, object, Some(failure));
    }
}
