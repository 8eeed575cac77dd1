//! Whether the end of a link counts as a failure of its unsettled deliveries.

use posthouse_amqp10::composites::states::{Modified, Outcome};
use posthouse_model::queue_record::attempts::Return;
use posthouse_vhosts::queue::handle::QueueHandle;

/// How the unsettled deliveries of a link go back when its client ends it in order.
#[derive(Clone, Copy)]
pub(super) struct Returns {
    /// When it detaches the link.
    pub(super) at_detach: Return,
    /// When it ends the session or the connection without an error.
    pub(super) at_close: Return,
}

impl Returns {
    /// For a source with this default outcome. JMS clients name a failure there, for the case that they crash. Before
    /// they close anything, they settle what their application has seen, so the rest was only prefetched.
    pub(super) fn of(default: Option<&Outcome<'_>>, queue: &QueueHandle) -> Self {
        if let Some(Outcome::Released(_) | Outcome::Modified(Modified { undeliverable_here: false, .. })) =
            default
        {
            return Self { at_detach: Return::Released, at_close: Return::Released };
        }
        // RabbitMQ counts a detach only in classic queues, where no limit can drop a message for it.
        let at_detach = if queue.delivery_limit().is_some() { Return::Released } else { Return::Failed };
        Self { at_detach, at_close: Return::Failed }
    }
}
