//! What the broker sends, apart from [chunks](crate::chunk).

use crate::request::{BY_NUMBER, Call};
use crate::wire::Writer;
use crate::{Code, key};

/// A whole Heartbeat.
pub const HEARTBEAT: [u8; 8] = [0, 0, 0, 4, 0, key::HEARTBEAT as u8, 0, 1];

/// The reference of no node.
const NO_NODE: u16 = u16::MAX;

/// Bytes of a confirm or an error before its list.
const OUTCOMES_HEAD_BYTES: u32 = 13;

/// The answer to a request that has succeeded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Response {
    /// It has no fields.
    Done,
    /// An offset or a publishing id.
    Number(u64),
    /// Names of streams or of mechanisms.
    Names(Vec<String>),
    /// The offsets of a stream's first and last message; none if it is empty.
    Stats(Option<(u64, u64)>),
    /// The commands that the broker knows.
    Versions,
    /// Where streams are led.
    Metadata(Vec<Node>, Vec<(String, Result<u16, Code>)>),
}

/// Where clients reach a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// The number by which streams name their leader.
    pub reference: u16,
    /// Its host.
    pub host: String,
    /// Its port.
    pub port: u16,
}

impl Call {
    /// Begins the response.
    pub fn begin(self, out: &mut Vec<u8>, code: Code) -> Writer<'_> {
        Writer::response(out, self.key, self.correlation, code)
    }

    /// Appends the response. A refusal has the fields of a success too, because clients read them.
    pub fn answer(self, out: &mut Vec<u8>, outcome: Result<&Response, Code>) {
        if let Ok(Response::Metadata(nodes, streams)) = outcome {
            return metadata(out, self.correlation, nodes, streams);
        }
        let fields = &mut self.begin(out, outcome.err().unwrap_or(Code::Ok));
        match (outcome, self.key) {
            (Ok(Response::Number(offset)), key::RESOLVE_OFFSET_SPEC) => fields.u16(BY_NUMBER).u64(*offset),
            (Ok(Response::Number(number)), _) => fields.u64(*number),
            (Ok(Response::Names(names)), _) => fields.strings(names),
            (Ok(Response::Stats(ends)), _) => stats(fields, *ends),
            // All keys and in order, because rstream finds a command by its position.
            (Ok(Response::Versions), _) => fields.array(&Vec::from_iter(1..=key::LAST), |fields, &key| {
                fields.u16(key).u16(1).u16(key::max_version(key));
            }),
            (Err(_), key::RESOLVE_OFFSET_SPEC) => fields.u16(BY_NUMBER).u64(0),
            (Err(_), key::QUERY_OFFSET | key::QUERY_PUBLISHER_SEQUENCE) => fields.u64(0),
            (Err(_), key::ROUTE | key::PARTITIONS | key::STREAM_STATS | key::OPEN) => fields.u32(0),
            _ => fields,
        };
    }
}

/// Every message can begin a chunk, so the ids of chunks are offsets of messages.
fn stats<'w, 'o>(fields: &'w mut Writer<'o>, ends: Option<(u64, u64)>) -> &'w mut Writer<'o> {
    let (first, last) = ends.unwrap_or((u64::MAX, u64::MAX));
    let stats = [
        ("first_chunk_id", first),
        ("last_chunk_id", last),
        ("committed_chunk_id", last),
        ("committed_offset", last),
    ];
    fields.array(&stats, |fields, (name, offset)| _ = fields.string(name).u64(*offset))
}

/// Names no replicas, because clients would read there.
fn metadata(out: &mut Vec<u8>, correlation: u32, nodes: &[Node], streams: &[(String, Result<u16, Code>)]) {
    let mut fields = Writer::new(out, key::METADATA | key::RESPONSE);
    fields.u32(correlation).array(nodes, |fields, node| {
        fields.u16(node.reference).string(&node.host).u32(node.port.into());
    });
    fields.array(streams, |fields, (name, leader)| {
        fields
            .string(name)
            .u16(leader.err().unwrap_or(Code::Ok) as u16)
            .u16(leader.unwrap_or(NO_NODE))
            .u32(0);
    });
}

/// Appends the confirms or errors for these publishing ids, in frames of at most `frame_max` bytes.
pub fn outcomes(out: &mut Vec<u8>, publisher: u8, ids: &[u64], code: Code, frame_max: u32) {
    let (key, bytes) = if code == Code::Ok { (key::PUBLISH_CONFIRM, 8) } else { (key::PUBLISH_ERROR, 10) };
    for ids in ids.chunks((frame_max.saturating_sub(OUTCOMES_HEAD_BYTES) / bytes).max(1) as usize) {
        Writer::new(out, key).u8(publisher).array(ids, |fields, id| {
            fields.u64(*id);
            if code != Code::Ok {
                fields.u16(code as u16);
            }
        });
    }
}

/// Appends the answer to credit for a subscription that does not exist.
pub fn credit_refused(out: &mut Vec<u8>, subscription: u8) {
    Writer::new(out, key::CREDIT | key::RESPONSE)
        .u16(Code::SubscriptionIdDoesNotExist as u16)
        .u8(subscription);
}

/// Appends the notice that the connection's publishers and subscriptions of a stream have ended.
pub fn metadata_update(out: &mut Vec<u8>, stream: &str) {
    Writer::new(out, key::METADATA_UPDATE).u16(Code::StreamNotAvailable as u16).string(stream);
}

/// Appends the notice that a single active consumer's turn begins or ends.
pub fn consumer_update(out: &mut Vec<u8>, correlation: u32, subscription: u8, is_active: bool) {
    Writer::new(out, key::CONSUMER_UPDATE).u32(correlation).u8(subscription).u8(is_active.into());
}

/// Appends Close.
pub fn close(out: &mut Vec<u8>, code: Code, reason: &str) {
    Writer::new(out, key::CLOSE).u32(0).u16(code as u16).string(reason);
}
