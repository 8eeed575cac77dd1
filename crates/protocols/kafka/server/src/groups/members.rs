//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

use posthouse_kafka::groups::{Grant, Join, Protocol, SyncRequest, consumer};
use posthouse_kafka::{ErrorCode, Reader, WireError, Writer};
use posthouse_node::broker::declare::unique_name;
use posthouse_vhosts::connection::info::addresses;
use posthouse_vhosts::connection::reply::Reply;
use tracing::debug;

use super::{Tentative, read_caller};
use crate::context::{Answer, Context};

/// The most bytes of a client's id or address that a member keeps.
const MAX_LABEL_BYTES: usize = 200;

pub(crate) fn join_group(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let group = request.string()?;
    let mut join = read_join(context, request)?;
    let reason = request.since(8, None, Reader::nullable_string)?;
    let found = context.group_coordinator(group)?;
    if found
        .as_ref()
        .is_ok_and(|it| it.run(|machines, _| Ok(machines.groups.modern(group).is_some())) == Ok(true))
    {
        let topics =
            join.protocols.first().and_then(|protocol| consumer::subscribed_topics(&protocol.metadata));
        join.visible_topics = Some(context.visible_topics(&topics.unwrap_or_default())?);
    }
    let (given_id, new_id) = (join.member_id.clone(), join.new_member_id.clone());
    let granted =
        found.and_then(|it| it.await_grant(|groups, ticket, now| groups.join(group, join, ticket, now)));
    if given_id.is_empty() && matches!(granted, Ok(_) | Err(ErrorCode::MemberIdRequired)) {
        context.client.audit_with("join_group", group, |event| event.with("member", new_id.as_str()));
    }
    debug!(group, member = given_id, reason, "a Kafka client joins a consumer group");
    context.answer_with(flatten(granted), move |writer, granted| {
        let code = ErrorCode::of(&granted);
        let member_id = if code == ErrorCode::MemberIdRequired { new_id } else { given_id };
        write_join(writer, code, &granted.unwrap_or(Grant { generation: -1, member_id, ..Grant::default() }));
    })
}

/// The id and the address of the client, as a member keeps them.
pub(super) fn labels(context: &Context<'_>) -> (String, String) {
    let [(host, _), _] = addresses(&context.client.info.name);
    (label(context.header.client_id), label(host))
}

fn label(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_LABEL_BYTES)].to_owned()
}

fn read_join(context: &Context<'_>, request: &mut Reader<'_>) -> Result<Join, WireError> {
    let session_timeout_ms = request.i32()?;
    let rebalance_timeout_ms = request.since(1, session_timeout_ms, Reader::i32)?;
    let member_id = request.string()?.to_owned();
    let instance_id = request.since(5, None, Reader::nullable_string)?;
    let (client_id, host) = labels(context);
    Ok(Join {
        member_id,
        new_member_id: unique_name(&format!("{}-", label(instance_id.unwrap_or(context.header.client_id)))),
        learns_id_first: request.version() >= 4,
        can_skip_assignment: request.version() >= 9,
        instance_id: instance_id.map(str::to_owned),
        client_id,
        host,
        visible_topics: None,
        session_timeout_ms,
        rebalance_timeout_ms,
        protocol_type: request.string()?.to_owned(),
        protocols: request.structs(|protocol| {
            Ok(Protocol { name: protocol.string()?.to_owned(), metadata: protocol.bytes()?.to_vec() })
        })?,
    })
}

fn write_join(writer: &mut Writer, code: ErrorCode, grant: &Grant) {
    writer.throttle_time(2).error(code).i32(grant.generation);
    match writer.version() {
        7.. => write_protocols(writer, (code == ErrorCode::None).then_some(grant)),
        _ => writer.string(&grant.protocol),
    };
    writer.string(&grant.leader).since(9, |writer| writer.bool(grant.skips_assignment));
    writer.string(&grant.member_id).structs(&grant.members, |writer, member| {
        writer
            .string(&member.member_id)
            .since(5, |writer| writer.nullable_string(member.instance_id.as_deref()));
        writer.bytes(&member.metadata);
    });
}

fn write_protocols<'a>(writer: &'a mut Writer, grant: Option<&Grant>) -> &'a mut Writer {
    writer.nullable_string(grant.map(|grant| grant.protocol_type.as_str()));
    writer.nullable_string(grant.map(|grant| grant.protocol.as_str()))
}

async fn flatten(granted: Result<Reply<Result<Grant, ErrorCode>>, ErrorCode>) -> Result<Grant, ErrorCode> {
    granted?.await
}

pub(crate) fn sync_group(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let group = request.string()?;
    let sync = SyncRequest {
        caller: read_caller(request, 3)?,
        protocol_type: request.since(5, None, Reader::nullable_string)?,
        protocol: request.since(5, None, Reader::nullable_string)?,
        assignments: request.structs(|member| Ok((member.string()?, member.bytes()?)))?,
    };
    let found = match sync.protocol_type.and(sync.protocol) {
        None if request.version() >= 5 => Err(ErrorCode::InconsistentGroupProtocol),
        _ => context.group_coordinator(group)?,
    };
    let granted =
        found.and_then(|it| it.await_grant(|groups, ticket, now| groups.sync(group, sync, ticket, now)));
    context.answer_with(flatten(granted), |writer, granted| {
        writer.throttle_time(1).error(ErrorCode::of(&granted));
        writer.since(5, |writer| write_protocols(writer, granted.as_ref().ok()));
        writer.bytes(&granted.unwrap_or_default().assignment);
    })
}

pub(crate) fn heartbeat(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (group, caller) = (request.string()?, read_caller(request, 3)?);
    let found = context.group_coordinator(group)?;
    let heard = found.and_then(|it| it.run(|machines, now| machines.groups.heartbeat(group, caller, now)));
    let mut writer = context.writer();
    writer.throttle_time(1).error(ErrorCode::of(&heard));
    Ok(Reply::ready(writer))
}

pub(crate) fn leave_group(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (group, is_batch) = (request.string()?, request.version() >= 3);
    let members = match is_batch {
        true => request.structs(|member| {
            Ok((
                (member.string()?, member.nullable_string()?),
                member.since(5, None, Reader::nullable_string)?,
            ))
        })?,
        false => vec![((request.string()?, None), None)],
    };
    let (members, reasons): (Vec<_>, Vec<_>) = members.into_iter().unzip();
    let found = context.group_coordinator(group)?;
    let left = Tentative::run(found, |machines, now| machines.groups.leave(group, &members, now));
    for (((id, instance_id), reason), code) in
        members.iter().zip(reasons).zip(left.peek().into_iter().flatten())
    {
        if *code == ErrorCode::None {
            let member = instance_id.unwrap_or(id);
            debug!(group, member, reason, "a Kafka client leaves a consumer group");
            context.client.audit_with("leave_group", group, |event| event.with("member", member));
        }
    }
    let members: Vec<_> =
        members.iter().map(|(id, name)| (id.to_string(), name.map(str::to_owned))).collect();
    context.answer_with(left.safe(), move |writer, codes| {
        writer.throttle_time(1);
        if !is_batch {
            writer.error(codes.map_or_else(|code| code, |codes| codes[0]));
            return;
        }
        writer.error(ErrorCode::of(&codes));
        writer.structs(members.iter().zip(codes.unwrap_or_default()), |writer, ((id, instance_id), code)| {
            writer.string(id).nullable_string(instance_id.as_deref()).error(code);
        });
    })
}
