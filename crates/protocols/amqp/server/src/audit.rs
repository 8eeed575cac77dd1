//! Notes the refusals of AMQP clients under the names of their methods, where a channel fails.

use posthouse_audit::event::Outcome;
use posthouse_model::errors::reply::ReplyCode;

use crate::session::{Failure, Session};

impl Session {
    /// Notes a failure if it is a denial.
    pub(super) fn audit_failure(&self, Failure { error, ids }: &Failure) {
        let is_impersonation = error.text.starts_with("user_id property");
        if matches!(error.code, ReplyCode::AccessRefused | ReplyCode::ResourceLocked) || is_impersonation {
            self.client.audit_with(action(*ids), object(&error.text), |event| {
                event.ended(Outcome::Denied, &error.text)
            });
        }
    }
}

/// Returns the action of a method, by its class and method id.
fn action(ids: (u16, u16)) -> &'static str {
    match ids {
        (40, 10) => "declare_exchange",
        (40, 20) => "delete_exchange",
        (40, 30) => "bind_exchange",
        (40, 40) => "unbind_exchange",
        (50, 10) => "declare_queue",
        (50, 20) => "bind_queue",
        (50, 30) => "purge_queue",
        (50, 40) => "delete_queue",
        (50, 50) => "unbind_queue",
        (60, 20) => "consume",
        (60, 40) => "publish",
        (60, 70) => "get",
        _ => "access",
    }
}

/// Returns the first name in a refusal. These texts are RabbitMQ's, and tests pin them.
fn object(text: &str) -> &str {
    let name = || Some(text.split_once(" '")?.1.split_once("' ")?.0);
    name().unwrap_or_default()
}
