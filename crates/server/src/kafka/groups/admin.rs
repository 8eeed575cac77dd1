//! ListGroups, DescribeGroups and DeleteGroups.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use posthouse_kafka::groups::{Membership, State};
use posthouse_kafka::{ErrorCode, Reader, WireError, Writer};
use posthouse_node::session::permissions::Operation;
use posthouse_node::session::reply::Reply;

use super::Tentative;
use crate::kafka::context::{Answer, Context};

/// The type of all groups, as opposed to those whose assignments a broker computes.
const GROUP_TYPE: &str = "classic";

/// The bits of the operations READ, DELETE and DESCRIBE, which one permission grants.
const OPERATIONS: i32 = 1 << 3 | 1 << 6 | 1 << 8;

/// Lists the groups that this node coordinates. Clients ask each node.
pub(in crate::kafka) fn list_groups(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let states = request.since(4, Vec::new(), |request| request.array(Reader::string))?;
    let types = request.since(5, Vec::new(), |request| request.array(Reader::string))?;
    let selects =
        |filter: &[&str], name| filter.is_empty() || filter.iter().any(|it| it.eq_ignore_ascii_case(name));
    let all_states = [State::Empty, State::PreparingRebalance, State::CompletingRebalance, State::Stable];
    let is_wanted = |state: &State| selects(&states, state.name()) && selects(&types, GROUP_TYPE);
    let wanted: Vec<_> = all_states.into_iter().filter(is_wanted).collect();
    let (mut groups, mut code) = (Vec::new(), ErrorCode::None);
    for coordinator in context.kafka.coordinators.all_of(&context.client.vhost) {
        let listed = coordinator.run(|machines, _| {
            for (name, group) in machines.groups.iter().filter(|(_, group)| group.is_listed()) {
                let (protocol_type, state) = (group.membership.protocol_type(), group.membership.state());
                groups.extend(
                    wanted.contains(&state).then(|| (name.to_owned(), protocol_type.to_owned(), state)),
                );
            }
            Ok(())
        });
        code = listed.map_or(ErrorCode::CoordinatorLoadInProgress, |()| code);
    }
    let allowed =
        context.may_list(Operation::UseGroup, &groups.iter().map(|(name, ..)| name).collect::<Vec<_>>())?;
    let groups: Vec<_> = groups.iter().zip(allowed).filter_map(|(group, may)| may.then_some(group)).collect();
    let mut writer = context.writer();
    writer.throttle_time(1).error(code).structs(groups, |writer, (name, protocol_type, state)| {
        writer.string(name).string(protocol_type).since(4, |writer| writer.string(state.name()));
        writer.since(5, |writer| writer.string(GROUP_TYPE));
    });
    Ok(Reply::ready(writer))
}

pub(in crate::kafka) fn describe_groups(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let names = read_names(request)?;
    let asks_operations = request.since(3, false, Reader::bool)?;
    let found = context.group_coordinators(&names)?;
    let mut writer = context.writer();
    writer.throttle_time(1).structs(names.into_iter().zip(found), |writer, (name, found)| {
        let described = found.and_then(|coordinator| {
            coordinator.run(|machines, _| {
                let group = machines.groups.get(name).filter(|group| group.is_listed());
                writer.error(ErrorCode::None).string(name);
                match group {
                    Some(group) => write_group(writer, group.membership.state().name(), &group.membership),
                    None => write_group(writer, "Dead", &Membership::default()),
                }
                Ok(())
            })
        });
        if let Err(code) = described {
            write_group(writer.error(code).string(name), "", &Membership::default());
        }
        writer.since(3, |writer| {
            writer.i32(if asks_operations && described.is_ok() { OPERATIONS } else { i32::MIN })
        });
    });
    Ok(Reply::ready(writer))
}

fn write_group(writer: &mut Writer, state: &str, membership: &Membership) {
    // During a rebalance the assignments are those of the former generation.
    let protocol = (membership.state() == State::Stable).then(|| membership.protocol());
    writer.string(state).string(membership.protocol_type()).string(protocol.unwrap_or_default());
    writer.structs(membership.members(), |writer, (id, member)| {
        writer.string(id).since(4, |writer| writer.nullable_string(member.instance_id.as_deref()));
        writer.string(&member.client_id).string(&member.host);
        match protocol {
            Some(protocol) => writer.bytes(member.metadata(protocol)).bytes(&member.assignment),
            None => writer.bytes(&[]).bytes(&[]),
        };
    });
}

pub(in crate::kafka) fn delete_groups(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let names = read_names(request)?;
    let found = context.group_coordinators(&names)?;
    let deletions = names.into_iter().zip(found).map(|(name, found)| {
        let deleted = Tentative::run(found, |machines, now| machines.groups.delete(name, now));
        deleted.peek().inspect(|()| context.client.audit("delete_group", name));
        let name = name.to_owned();
        async move { (name, deleted.safe().await) }
    });
    context.answer_with(join_all(deletions), |writer, deletions| {
        writer.throttle_time(0);
        writer.structs(deletions, |writer, (name, deleted)| {
            _ = writer.string(&name).error(ErrorCode::of(&deleted))
        });
    })
}

/// Reads names of groups. Repetitions count once, or a small request could ask for a huge response.
fn read_names<'a>(request: &mut Reader<'a>) -> Result<Vec<&'a str>, WireError> {
    let (mut names, mut seen) = (request.array(Reader::string)?, BTreeSet::new());
    names.retain(|name| seen.insert(*name));
    Ok(names)
}
