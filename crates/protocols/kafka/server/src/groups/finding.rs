//! FindCoordinator, for groups and transactional ids.

use std::collections::{BTreeSet, HashMap};

use futures_util::future::join_all;
use posthouse_kafka::{ErrorCode, Reader, Writer};
use posthouse_node::broker::coordinators::coordinator_stream_of;
use posthouse_node::session::permissions::Operation;

use crate::brokers::Node;
use crate::context::{Answer, Context};

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

pub(crate) fn find_coordinator(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let is_batch = request.version() >= 4;
    let single = if is_batch { None } else { Some(request.string()?) };
    let kind = request.since(1, GROUP, Reader::i8)?;
    let keys = request.since(4, Vec::from_iter(single), |request| request.array(Reader::string))?;
    let (allowed, refusal) = match kind {
        GROUP => (context.may_each(Operation::DescribeGroup, &keys)?, ErrorCode::GroupAuthorizationFailed),
        TRANSACTION => (
            context.may_each(Operation::DescribeTransaction, &keys)?,
            ErrorCode::TransactionalIdAuthorizationFailed,
        ),
        _ => (vec![false; keys.len()], ErrorCode::InvalidRequest),
    };
    let keys = keys.into_iter().zip(allowed);
    let keys: Vec<_> =
        keys.map(|(key, may)| (key.to_owned(), may.then(|| coordinator_stream_of(key)))).collect();
    let streams: BTreeSet<_> = keys.iter().filter_map(|(_, stream)| stream.clone()).collect();
    let leaders = streams.into_iter().map(|stream| {
        let (kafka, vhost, brokers) =
            (context.kafka.clone(), context.client.vhost.clone(), context.brokers.clone());
        async move {
            let log = kafka.coordinators.stream(&vhost, &stream).await.ok()?;
            Some((stream, brokers.leader_of(&log).await?))
        }
    });
    context.answer_with(join_all(leaders), move |writer, leaders| {
        let leaders: HashMap<_, _> = leaders.into_iter().flatten().collect();
        let find = |stream: &Option<String>| {
            leaders.get(stream.as_ref().ok_or(refusal)?).ok_or(ErrorCode::CoordinatorNotAvailable)
        };
        writer.throttle_time(1);
        if is_batch {
            writer.structs(&keys, |writer, (key, stream)| {
                let found = find(stream);
                write_node(writer.string(key), found.ok()).error(ErrorCode::of(&found)).nullable_string(None);
            });
        } else {
            let found = find(&keys[0].1);
            writer.error(ErrorCode::of(&found)).since(1, |writer| writer.nullable_string(None));
            write_node(writer, found.ok());
        }
    })
}

fn write_node<'a>(writer: &'a mut Writer, node: Option<&Node>) -> &'a mut Writer {
    match node {
        Some(node) => writer.i32(node.id).string(&node.host).i32(node.port),
        None => writer.i32(-1).string("").i32(-1),
    }
}
