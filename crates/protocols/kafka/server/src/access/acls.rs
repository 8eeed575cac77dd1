//! DescribeAcls, CreateAcls and DeleteAcls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use posthouse_auth::acls::{Acl, AclFilter, Effect};
use posthouse_kafka::{Reader, WireError, Writer};
use posthouse_node::session::permissions::Operation;
use posthouse_topics::access::change_acls;
use posthouse_vhosts::connection::reply::Reply;

use super::{MAX_CHANGES, authorize, carry_out, check_count, invalid};
use crate::admin::{Failure, Outcome, write_outcome};
use crate::context::{Answer, Context};

/// The code in a filter that selects every value.
const ANY: i8 = 1;

/// The pattern type of a filter that selects all ACLs which apply to a resource.
const MATCH: i8 = 2;

/// The most filters of a request. Each is compared with every ACL.
const MAX_FILTERS: usize = 1_000;

pub(crate) fn describe_acls(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let filter = read_filter(request)?;
    let filter = authorize(context, Operation::DescribeCluster)?.and(filter);
    let select = |filter: &AclFilter<'_>| -> BTreeSet<_> {
        context
            .client
            .vhost
            .acls()
            .look(|set| set.by_id().values().filter(|acl| filter.selects(acl)).cloned().collect())
    };
    let acls: Vec<_> = filter.iter().flat_map(select).collect();
    let patterns: Vec<_> =
        acls.chunk_by(|a, b| (a.resource, &a.name, a.pattern) == (b.resource, &b.name, b.pattern)).collect();
    let mut writer = context.writer();
    write_outcome(writer.throttle_time(0), &filter, 0).structs(patterns, |writer, acls| {
        write_pattern(writer, &acls[0]).structs(acls, |writer, acl| write_entry(writer, acl));
    });
    Ok(Reply::ready(writer))
}

pub(crate) fn create_acls(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let asked = request.structs(read_filter)?;
    let permit =
        authorize(context, Operation::AlterCluster)?.and(check_count(asked.len(), MAX_CHANGES, "ACLs"));
    let acls: Vec<_> = asked.into_iter().map(|fields| permit.clone().and(fields).and_then(to_acl)).collect();
    let created = change(context, acls.iter().flatten().map(|acl| (acl.id(), acl)), true);
    context.answer_with(created, |writer, created| {
        writer
            .throttle_time(0)
            .structs(acls, |writer, acl| _ = write_outcome(writer, &acl.and(created.clone()), 0));
    })
}

pub(crate) fn delete_acls(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let filters = request.structs(read_filter)?;
    let permit =
        authorize(context, Operation::AlterCluster)?.and(check_count(filters.len(), MAX_FILTERS, "filters"));
    let all = if permit.is_ok() { context.client.vhost.acls().list() } else { Vec::new() };
    let (mut by_id, mut count) = (BTreeMap::new(), 0);
    let select = |filter: Outcome<AclFilter<'_>>| -> Outcome<BTreeSet<Arc<Acl>>> {
        let filter = permit.clone().and(filter)?;
        let selected: Vec<_> = all.iter().filter(|(_, acl)| filter.selects(acl)).collect();
        check_count(count + selected.len(), MAX_CHANGES, "matching ACLs")?;
        count += selected.len();
        by_id.extend(selected.iter().map(|&(id, acl)| (id.clone(), &**acl)));
        // An operator may have stored the same ACL under several ids.
        Ok(selected.into_iter().map(|(_, acl)| acl.clone()).collect())
    };
    let selections: Vec<_> = filters.into_iter().map(select).collect();
    context.answer_with(change(context, by_id.into_iter(), false), move |writer, deleted| {
        writer.throttle_time(0).structs(selections, |writer, selection| {
            write_outcome(writer, &selection, 0).structs(selection.unwrap_or_default(), |writer, acl| {
                write_entry(write_pattern(write_outcome(writer, &deleted, 0), &acl), &acl);
            });
        });
    })
}

/// Adds or removes ACLs with these ids, first those that take access away.
fn change<'a>(
    context: &Context<'_>,
    acls: impl Iterator<Item = (String, &'a Acl)>,
    adds: bool,
) -> Reply<Outcome> {
    let (first, last): (Vec<_>, Vec<_>) = acls.partition(|(_, acl)| (acl.permission == Effect::Deny) == adds);
    let (objects, changes): (Vec<_>, Vec<_>) = first
        .into_iter()
        .chain(last)
        .map(|(id, acl)| (acl.to_string(), (id, adds.then(|| acl.clone()))))
        .unzip();
    let outcomes = carry_out(context, objects, move |broker, vhost| {
        vec![change_acls(broker, vhost, &changes).map_err(Failure::from); changes.len()]
    });
    outcomes.map(Outcome::from_iter)
}

/// Reads a filter or a new ACL, which have the same fields.
fn read_filter<'a>(request: &mut Reader<'a>) -> Result<Outcome<AclFilter<'a>>, WireError> {
    fn decode<T: TryFrom<i8>>(code: i8, what: &str) -> Outcome<Option<T>> {
        let unknown = |_| invalid(format!("expected the code of {what}, got {code}"));
        (code != ANY).then(|| T::try_from(code).map_err(unknown)).transpose()
    }
    let (resource, name, pattern) = (request.i8()?, request.nullable_string()?, request.i8()?);
    let (principal, host) = (request.nullable_string()?, request.nullable_string()?);
    let (operation, permission) = (request.i8()?, request.i8()?);
    Ok(decode(resource, "a resource type").and_then(|resource| {
        Ok(AclFilter {
            resource,
            name,
            names_resource: pattern == MATCH,
            pattern: if pattern == MATCH { None } else { decode(pattern, "a pattern type")? },
            principal,
            host,
            operation: decode(operation, "an operation")?,
            permission: decode(permission, "a permission type")?,
        })
    }))
}

fn to_acl(fields: AclFilter<'_>) -> Outcome<Acl> {
    let vague = |what: &str| invalid(format!("expected one {what} in an ACL, got a filter for several"));
    let acl = Acl {
        resource: fields.resource.ok_or_else(|| vague("resource type"))?,
        name: fields.name.ok_or_else(|| vague("name"))?.to_owned(),
        pattern: fields.pattern.ok_or_else(|| vague("pattern type"))?,
        principal: fields.principal.ok_or_else(|| vague("principal"))?.to_owned(),
        host: fields.host.ok_or_else(|| vague("host"))?.to_owned(),
        operation: fields.operation.ok_or_else(|| vague("operation"))?,
        permission: fields.permission.ok_or_else(|| vague("permission type"))?,
    };
    acl.check().map(|()| acl).map_err(invalid)
}

fn write_pattern<'a>(writer: &'a mut Writer, acl: &Acl) -> &'a mut Writer {
    writer.i8(acl.resource as i8).string(&acl.name).i8(acl.pattern as i8)
}

fn write_entry(writer: &mut Writer, acl: &Acl) {
    writer.string(&acl.principal).string(&acl.host).i8(acl.operation as i8).i8(acl.permission as i8);
}
