//! Lists, adds and deletes Kafka's ACLs, with the permissions of Kafka's requests. Make changes by way of
//! [`crate::change`].

use std::net::IpAddr;

use posthouse_auth::acls::{Acl, CLUSTER, PatternType};
use posthouse_model::support::sort::ColdSort;
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Operation;
use posthouse_topics::access::{change_acls, until_in_force};
use posthouse_vhosts::vhost::VirtualHost;
use serde::Serialize;
use serde_json::{Map, Value};

use super::action::{ActionError, Result, wait};
use crate::natural;

/// An ACL as operators see it.
#[derive(Debug, Serialize)]
pub struct AclRow {
    /// Its virtual host.
    pub vhost: String,
    /// The name of the parameter that stores it.
    pub id: String,
    /// The rule.
    #[serde(flatten)]
    pub acl: Acl,
}

impl AclRow {
    /// Describes an ACL under the id that it has, or would get.
    pub(super) fn of(vhost: &VirtualHost, acl: Acl) -> Self {
        let stored = vhost
            .acls()
            .look(|set| set.by_id().iter().find(|(_, it)| ***it == acl).map(|(id, _)| id.clone()));
        Self { vhost: vhost.name().to_string(), id: stored.unwrap_or_else(|| acl.id()), acl }
    }
}

/// Lists the ACLs of the client's virtual host, by principal and resource.
pub fn list(client: &mut Client) -> Result<Vec<AclRow>> {
    client.check(Operation::DescribeCluster)?;
    let mut acls = client.vhost.acls().list();
    acls.cold_sort_by(|(_, a), (_, b)| {
        let by_resource = || a.resource.cmp(&b.resource).then_with(|| natural::compare(&a.name, &b.name));
        natural::compare(&a.principal, &b.principal).then_with(by_resource).then_with(|| a.cmp(b))
    });
    let vhost = client.vhost.name();
    Ok(acls
        .into_iter()
        .map(|(id, acl)| AclRow { vhost: vhost.to_string(), id, acl: Acl::clone(&acl) })
        .collect())
}

/// Reads the fields of an ACL. It allows unless it says otherwise, and a principal without a type is a user. An ACL
/// that could match nobody, or whose `*` would be no wildcard, is refused: as a denial it would only seem to protect
/// something.
pub fn parse(mut fields: Map<String, Value>) -> Result<Acl> {
    fields.retain(|_, value| !value.is_null());
    fields.entry("permission").or_insert_with(|| "allow".into());
    if fields.get("resource").is_some_and(|resource| resource == "cluster") {
        fields.entry("name").or_insert_with(|| CLUSTER.into());
    }
    if let Some(Value::String(principal)) = fields.get_mut("principal")
        && !principal.contains(':')
    {
        principal.insert_str(0, "User:");
    }
    let acl = Acl::from_value(&fields.into()).map_err(ActionError::Invalid)?;
    if acl.user().is_none_or(|user| user.is_empty() || user.trim() != user) {
        return Err(ActionError::Invalid(format!(
            "expected a principal such as 'User:ann', without spaces around the name, got '{}'",
            acl.principal
        )));
    }
    if let Some(start) = acl.name.strip_suffix('*')
        && (!start.is_empty() || acl.pattern == PatternType::Prefixed)
    {
        return Err(ActionError::Invalid(format!(
            "expected '*' only alone and not prefixed, got '{}': for a prefix, leave it out and make the ACL prefixed",
            acl.name
        )));
    }
    if acl.host != "*" {
        parse_address(&acl.host)?;
    }
    Ok(acl)
}

pub(super) fn parse_address(text: &str) -> Result<IpAddr> {
    text.parse()
        .map_err(|_| ActionError::Invalid(format!("expected an IP address as the host, got '{text:.100}'")))
}

/// Adds all of these ACLs or none. One that exists stays as it is.
pub fn add(client: &mut Client, acls: Vec<Acl>) -> Result<Vec<AclRow>> {
    client.check(Operation::AlterCluster)?;
    let rows = Vec::from_iter(acls.into_iter().map(|acl| AclRow::of(&client.vhost, acl)));
    store(client, &Vec::from_iter(rows.iter().map(|row| (row.id.clone(), Some(row.acl.clone())))))?;
    Ok(rows)
}

/// Deletes the ACL with this id, and returns it.
pub fn delete(client: &mut Client, id: &str, is_dry_run: bool) -> Result<Acl> {
    client.check(Operation::AlterCluster)?;
    let acl = client.vhost.acls().look(|set| set.by_id().get(id).map(|acl| Acl::clone(acl)));
    let acl = acl.ok_or_else(|| ActionError::Missing(format!("there is no ACL with the id '{id}'")))?;
    if !is_dry_run {
        store(client, &[(id.to_owned(), None)])?;
    }
    Ok(acl)
}

fn store(client: &Client, changes: &[(String, Option<Acl>)]) -> Result<()> {
    change_acls(&client.broker, &client.vhost, changes)
        .map_err(|error| ActionError::Invalid(error.to_string()))?;
    wait(until_in_force(&client.broker))
}
