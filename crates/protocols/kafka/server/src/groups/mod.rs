//! The requests of consumer groups. A user needs the permission to read the queue that has the group's name.

pub(super) mod admin;
pub(super) mod finding;
pub(super) mod members;
pub(super) mod modern;
mod naming;
pub(super) mod offsets;

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_auth::acls::ResourceType;
use posthouse_kafka::groups::{Caller, Partition};
use posthouse_kafka::{ErrorCode, Reader, WireError, Writer};
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::connection::reply::Reply;

use super::context::{Answer, Context, Halt, OperationOn};
use super::coordinator::{Coordinator, Machines};
use naming::TopicNames;

/// The coordinator of a request, or why it is refused.
pub(super) type Found = Result<Arc<Coordinator>, ErrorCode>;

impl Context<'_> {
    /// Checks the permission for a group, and finds its coordinator on this node.
    pub(super) fn group_coordinator(&mut self, group: &str) -> Result<Found, Halt> {
        Ok(self.group_coordinators(Operation::UseGroup, &[group])?.remove(0))
    }

    fn group_coordinators<'n>(
        &mut self,
        operation: OperationOn<'n>,
        groups: &'n [&str],
    ) -> Result<Vec<Found>, Halt> {
        let allowed = self.may_each(operation, groups)?;
        let found = groups.iter().zip(allowed).map(|(group, is_allowed)| match is_allowed {
            true => self.kafka.coordinators.of(&self.client.vhost, group),
            false => Err(ErrorCode::GroupAuthorizationFailed),
        });
        Ok(found.collect())
    }

    /// The field `authorized_operations` of a group.
    fn group_operations(&mut self, group: &str, is_wanted: bool) -> Result<i32, Halt> {
        Ok(self.operations_on(ResourceType::Group, &[group], is_wanted)?[0])
    }

    /// Those of these topics that the user may know of. Nothing is audited.
    fn visible_topics(&mut self, names: &[impl AsRef<str>]) -> Result<BTreeSet<String>, Halt> {
        let allowed =
            names.iter().zip(self.may_list(Operation::DescribeTopic, names)?).filter(|(_, may)| *may);
        Ok(allowed.map(|(name, _)| name.as_ref().to_owned()).collect())
    }

    /// Answers when `outcome` is there.
    pub(super) fn answer_with<T: Send + 'static>(
        &self,
        outcome: impl Future<Output = T> + Send + 'static,
        write: impl FnOnce(&mut Writer, T) + Send + 'static,
    ) -> Answer {
        let mut writer = self.writer();
        Ok(Reply::new(async move {
            let outcome = outcome.await;
            write(&mut writer, outcome);
            writer
        }))
    }
}

/// The outcome of a call of a coordinator, which a client may learn only when it is safe.
pub(super) struct Tentative<T>(Result<(Arc<Coordinator>, T), ErrorCode>);

impl<T> Tentative<T> {
    pub(super) fn run(found: Found, call: impl FnOnce(&mut Machines, u64) -> Result<T, ErrorCode>) -> Self {
        Self(found.and_then(|coordinator| coordinator.run(call).map(|outcome| (coordinator, outcome))))
    }

    /// The outcome, for the audit log.
    pub(super) fn peek(&self) -> Option<&T> {
        self.0.as_ref().ok().map(|(_, outcome)| outcome)
    }

    pub(super) async fn safe(self) -> Result<T, ErrorCode> {
        let (coordinator, outcome) = self.0?;
        coordinator.until_safe().await.map(|()| outcome)
    }
}

/// Reads a generation, a member id, and from version `static_since` on an instance id.
pub(super) fn read_caller<'a>(request: &mut Reader<'a>, static_since: i16) -> Result<Caller<'a>, WireError> {
    Ok(Caller {
        generation: request.i32()?,
        member_id: request.string()?,
        instance_id: request.since(static_since, None, Reader::nullable_string)?,
    })
}

/// The longest name of a topic that is copied for each of its partitions. No topic has a longer one.
pub(super) const MAX_TOPIC_BYTES: usize = 256;

/// A partition that a request names.
pub(super) fn partition(topic: &str, index: i32) -> Partition {
    Partition { topic: topic[..topic.ceil_char_boundary(MAX_TOPIC_BYTES.min(topic.len()))].to_owned(), index }
}

/// Writes the usual end of a response: topics, and a code for each of their partitions.
pub(super) fn write_codes(writer: &mut Writer, codes: &[(Partition, ErrorCode)]) {
    write_named_codes(writer, &TopicNames::default(), codes);
}

fn write_named_codes(writer: &mut Writer, names: &TopicNames, codes: &[(Partition, ErrorCode)]) {
    let topics: Vec<_> = codes.chunk_by(|(one, _), (other, _)| one.topic == other.topic).collect();
    writer.structs(topics, |writer, codes| {
        names.write(writer, &codes[0].0.topic);
        writer.structs(codes, |writer, (partition, code)| _ = writer.i32(partition.index).error(*code));
    });
}
