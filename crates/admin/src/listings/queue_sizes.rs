//! How large the messages of a queue are, with RabbitMQ's names.

use posthouse_model::message::props::HeaderView;
use posthouse_queue::machine::Machine;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::queue::handle::QueueState;
use serde::Serialize;

/// The messages of a queue by size. Absent in streams.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize)]
pub struct SizeColumns {
    /// Messages that survive a restart.
    pub messages_persistent: Option<u64>,
    /// Messages whose bodies are in memory.
    pub messages_ram: Option<u64>,
    /// Those of them that are ready or delayed.
    pub messages_ready_ram: Option<u64>,
    /// Those of them that are unacknowledged.
    pub messages_unacknowledged_ram: Option<u64>,
    /// Bytes of all bodies.
    pub message_bytes: Option<u64>,
    /// Body bytes of ready messages, delayed ones included.
    pub message_bytes_ready: Option<u64>,
    /// Body bytes of unacknowledged messages.
    pub message_bytes_unacknowledged: Option<u64>,
    /// Body bytes of messages that survive a restart.
    pub message_bytes_persistent: Option<u64>,
    /// Body bytes in memory.
    pub message_bytes_ram: Option<u64>,
    /// The property `timestamp` of the next message to deliver, if it has one and is in memory.
    pub head_message_timestamp: Option<u64>,
}

impl SizeColumns {
    /// Reads the current sizes of a queue.
    pub fn of(state: &QueueState) -> Self {
        let sizes = state.machine.sizes(|location| location.len as usize);
        let Some(sizes) = sizes else { return Self::default() };
        // Both are estimates in a long backlog.
        let unacknowledged_ram = sizes.unacknowledged_in_memory.min(sizes.in_memory.messages);
        Self {
            messages_persistent: Some(sizes.persistent.messages),
            messages_ram: Some(sizes.in_memory.messages),
            messages_ready_ram: Some(sizes.in_memory.messages - unacknowledged_ram),
            messages_unacknowledged_ram: Some(unacknowledged_ram),
            message_bytes: Some(sizes.all.bytes),
            message_bytes_ready: Some(sizes.ready_bytes()),
            message_bytes_unacknowledged: Some(sizes.unacknowledged.bytes),
            message_bytes_persistent: Some(sizes.persistent.bytes),
            message_bytes_ram: Some(sizes.in_memory.bytes),
            head_message_timestamp: head_timestamp(state),
        }
    }
}

/// The bytes of a stream by their place. Absent in other queues.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize)]
pub struct StreamColumns {
    /// On the disk of each replica.
    pub local_bytes: Option<u64>,
    /// In the store of `tiering.to`.
    pub tiered_bytes: Option<u64>,
    /// Local ones beyond the local limits.
    pub upload_lag_bytes: Option<u64>,
}

impl StreamColumns {
    /// Reads the current sizes of a queue.
    pub fn of(state: &QueueState) -> Self {
        let Machine::Stream(stream) = &state.machine else { return Self::default() };
        Self {
            local_bytes: Some(stream.local_bytes()),
            tiered_bytes: Some(stream.tiered_bytes()),
            upload_lag_bytes: Some(stream.upload_lag(now_ms())),
        }
    }
}

fn head_timestamp(state: &QueueState) -> Option<u64> {
    let Machine::Queue(queue) = &state.machine else { return None };
    HeaderView::parse(queue.next_record()?.header()).ok()?.timestamp()
}
