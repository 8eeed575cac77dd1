//! Answers a Produce when every batch is safe or refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_kafka::batch::Refusal;
use posthouse_kafka::{ErrorCode, Writer};
use posthouse_model::ids::Seq;
use posthouse_model::sync::Mutex;
use posthouse_node::log::LogResult;
use posthouse_vhosts::clock::uptime_ms;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::memory::Charge;

use super::gaps::Gaps;
use super::request::Topic;
use super::{Produced, refusal_of_log};
use crate::brokers::{Brokers, Node};
use crate::coordinator::Streams;
use crate::groups::partition;
use crate::partitions::ByTopic;

/// A batch that was given to its partition.
pub(super) struct Appended {
    pub(super) first_offset: Reply<LogResult<Seq>>,
    pub(super) records: u32,
    /// The partition's oldest offset.
    pub(super) start: Seq,
    /// What the topic adds to both offsets.
    pub(super) base: Seq,
    /// The time that the records were given, if their topic asks for that.
    pub(super) append_time_ms: Option<i64>,
}

/// What a response needs of its connection.
pub(super) struct Responding {
    pub(super) is_wanted: bool,
    pub(super) gaps: Arc<Mutex<Gaps>>,
    pub(super) brokers: Brokers,
    pub(super) streams: Streams,
    pub(super) _unpacked: Option<Charge>,
}

impl Responding {
    pub(super) async fn respond(
        mut self,
        mut writer: Writer,
        topics: ByTopic<Topic, Result<Appended, Refusal>>,
    ) -> Produced {
        let (mut confirmed, mut failure, mut leaders) = (0, None, BTreeMap::new());
        writer.length(Some(topics.len()));
        for (topic, partitions) in topics {
            match topic.id {
                Some(id) => writer.uuid(id),
                None => writer.string(&topic.name),
            };
            writer.length(Some(partitions.len()));
            for (number, appended) in partitions {
                let stored = async {
                    let Appended { first_offset, records, start, base, append_time_ms } = appended?;
                    let offset = first_offset.await.map_err(|error| refusal_of_log(&error))?;
                    confirmed += u64::from(records);
                    Ok([(base + offset) as i64, append_time_ms.unwrap_or(-1), (base + start) as i64])
                };
                let stored = stored.await.map_err(|refusal| self.gaps.lock().excuse(refusal, uptime_ms()));
                write_partition(writer.i32(number), &stored);
                if writer.version() >= 10
                    && matches!(stored, Err(Refusal { code: ErrorCode::NotLeaderOrFollower, .. }))
                    && let Some((leader, epoch)) = self.other_leader(&topic.name, number)
                {
                    writer.tagged(0, |field| field.i32(leader.id).i32(epoch).tags());
                    leaders.insert(leader.id, leader);
                }
                writer.tags();
                failure = failure.or(stored.err());
            }
            writer.tags();
        }
        writer.throttle_time(1);
        if !leaders.is_empty() {
            writer.tagged(0, |field| {
                field.structs(leaders.values(), |field, node| {
                    field
                        .i32(node.id)
                        .string(&node.host)
                        .i32(node.port)
                        .nullable_string(node.rack.as_deref());
                })
            });
        }
        match failure {
            _ if self.is_wanted => Produced { response: Ok(Some(writer)), confirmed },
            Some(refusal) => Produced {
                response: Err(format!("a batch with acks=0 was refused: {refusal}")),
                confirmed: 0,
            },
            None => Produced { response: Ok(None), confirmed: 0 },
        }
    }

    /// Returns the node that leads a partition and its epoch, if both are known without asking.
    fn other_leader(&mut self, topic: &str, number: i32) -> Option<(Node, i32)> {
        let log = self.streams.find(&partition(topic, number))?;
        let id = self.brokers.leader_id(log).filter(|id| *id != self.brokers.own_id())?;
        self.brokers.with_departed(&[]).into_iter().find(|node| node.id == id).zip(log.partition_epoch())
    }
}

fn write_partition(writer: &mut Writer, stored: &Result<[i64; 3], Refusal>) {
    let ([offset, time_ms, start], refusal) = (*stored.as_ref().unwrap_or(&[-1; 3]), stored.as_ref().err());
    writer.error(refusal.map_or(ErrorCode::None, |refusal| refusal.code)).i64(offset);
    writer.since(2, |writer| writer.i64(time_ms)).since(5, |writer| writer.i64(start));
    writer.since(8, |writer| {
        let records = refusal.map_or(&[][..], |refusal| &refusal.records);
        writer.structs(records, |writer, (place, text)| _ = writer.i32(*place as i32).string(text));
        writer.nullable_string(refusal.map(|refusal| refusal.text.as_str()))
    });
}
