//! Lists, pauses and restarts the shovels and federation links of all nodes.

use std::sync::Arc;

use posthouse_auth::authorities::Identity;
use posthouse_link_plans::authors::Author;
use posthouse_link_plans::review;
use posthouse_link_plans::status::{LinkId, LinkRow, Links};
use posthouse_model::support::sort::ColdSort;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_vhosts::vhost::link_parameters::{COMPONENTS, SHOVEL, SWITCH, Switch};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{AdminError, Result, find_vhost};

/// Lists the links of one node.
#[derive(Serialize, Deserialize)]
struct ListLinks {}

impl Command for ListLinks {
    const NAME: &str = "list_links";
    type Output = Vec<LinkRow>;
}

/// Has a node restart a link.
#[derive(Serialize, Deserialize)]
struct RestartLink(LinkId);

impl Command for RestartLink {
    const NAME: &str = "restart_link";
    type Output = ();
}

impl RestartLink {
    fn run(self, links: &Links) {
        links.restarts.lock().push(self.0);
    }
}

/// Lists the links of all nodes that answer. One that two nodes run for a moment is listed once. Blocks.
pub fn list(broker: &Broker, links: &Links) -> Vec<LinkRow> {
    let mut rows = Inquiry::of_others(broker, &ListLinks {}).with_own(links.list()).concat();
    rows.cold_sort_by(|one, other| one.link.cmp(&other.link).then(other.since.cmp(&one.since)));
    rows.dedup_by(|one, other| one.link == other.link);
    for row in &mut rows {
        let LinkId { vhost, component, name, .. } = &row.link;
        let author = broker.vhost(vhost).ok().and_then(|vhost| Author::of(&vhost, component, name));
        row.user_deleted = author.as_ref().is_some_and(|author| author.is_deleted(broker.authorities()));
        row.user = author.map(|author| author.user);
    }
    rows
}

/// Records the user who has just set or resumed a parameter, given by its component and name, if it is a link's.
///
/// # Errors
/// There is no such virtual host, or the definitions cannot be stored.
pub fn note_author(broker: &Broker, vhost: &str, parameter: (&str, &str), user: &Identity) -> Result<()> {
    Author::record(&*find_vhost(broker.vhosts(), vhost)?, broker.store(), parameter, Some(user));
    Ok(broker.store().meta().flush()?)
}

/// Restarts the first link of which this is true. Blocks.
///
/// # Errors
/// There is none, or its node does not answer.
pub fn restart(broker: &Broker, links: &Links, is_meant: impl Fn(&LinkRow) -> bool) -> Result<()> {
    let LinkRow { link, node, .. } =
        list(broker, links).into_iter().find(is_meant).ok_or(AdminError::NoSuchLink)?;
    if node == broker.settings().node_name {
        RestartLink(link).run(links);
        return Ok(());
    }
    broker.call(&node, &RestartLink(link)).wait().map_err(|error| error.on(&node))
}

/// Pauses or resumes the links of a shovel, an upstream or a migration. Without a component, the name must be that of
/// only one.
///
/// # Errors
/// There is no such parameter, or there are several.
pub fn switch(broker: &Broker, vhost: &str, component: Option<&str>, name: &str, is_on: bool) -> Result<()> {
    let vhost = find_vhost(broker.vhosts(), vhost)?;
    let is_meant =
        |known: &&str| component.is_none_or(|given| given == *known) && vhost.has_parameter(known, name);
    let component = match COMPONENTS.into_iter().filter(is_meant).collect::<Vec<_>>()[..] {
        [] => return Err(AdminError::NoSuchLink),
        [component] => component,
        ref all => return Err(AdminError::Invalid(format!("expected the component, {}", all.join(" or ")))),
    };
    if is_on {
        Author::record(&vhost, broker.store(), (component, name), None);
    }
    if is_on && component == SHOVEL {
        review::approve_stored(&vhost, broker.store(), name);
    }
    let switch = Switch::name_for(component, name);
    // A link that has never run stays so.
    if is_on || vhost.has_parameter(SWITCH, &switch) {
        broker.keep_cluster_name();
        vhost.store_parameter(broker.store(), (SWITCH, &switch), Some(&Value::Bool(is_on)), false);
    }
    Ok(broker.store().meta().flush()?)
}

/// Registers the handlers of this module's commands.
pub(crate) fn serve_commands(broker: &Arc<Broker>, links: &Arc<Links>) {
    broker.serve_command_with(links, |_, links, ListLinks {}| Ok(links.list()));
    broker.serve_command_with(links, |_, links, command: RestartLink| {
        command.run(links);
        Ok(())
    });
}
