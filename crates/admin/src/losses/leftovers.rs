//! What stays when a user is deleted, and so loses its owner.

use posthouse_auth::authorities::Identity;
use posthouse_link_plans::authors::Author;
use posthouse_link_plans::endpoint::Endpoint;
use posthouse_node::broker::Broker;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::link_parameters::links;

use super::{Loss, named, scheduled};
use crate::all_nodes::clients::ListClients;
use crate::messages::scheduled::Which;
use crate::messages::scheduled_owners::Publisher;
use crate::{Result, listings};

/// Counts the scheduled messages, links and MQTT sessions of a stored user.
pub(super) fn of_user(broker: &Broker, name: &str) -> Result<Vec<Loss>> {
    let (authorities, mut losses) = (broker.authorities(), Vec::new());
    let Some(user) = authorities.identity(name) else { return Ok(losses) };
    for vhost in listings::vhosts(broker).iter().filter(|vhost| vhost.messages_scheduled > 0) {
        for (recurs, publisher, what) in [
            (true, Publisher::exactly(authorities, &user), "owners of recurring messages that get parked"),
            (false, Publisher::named(authorities, name), "owners of scheduled messages that still come"),
        ] {
            let which = Which { recurs: Some(recurs), publisher: Some(publisher), ..Which::default() };
            let counted = scheduled::selected(broker, &vhost.name, which)?;
            losses.extend(counted.into_iter().map(|loss| Loss { what: what.to_owned(), ..loss }));
        }
    }
    losses.extend(broker.vhosts().list().iter().flat_map(|vhost| of_links(vhost, &user)));
    // Only its connection tells whose a session is.
    let clients = ListClients::MqttConnections.of_all_nodes(broker)?;
    let own = clients.iter().filter(|row| row["user"] == name && row["backend"].is_null());
    let sessions = own.filter(|row| row["clean_sess"] == false).count() as u64;
    losses.push(Loss::new(
        sessions,
        "owners of MQTT sessions that keep collecting",
        format!("user '{name}'"),
    ));
    Ok(losses)
}

fn of_links(vhost: &VirtualHost, user: &Identity) -> Vec<Loss> {
    let logs_in = |end: &Endpoint| end.is_local() && !end.is_trusted() && *end.uri.user == *user.user;
    let mut losses = Vec::new();
    for (component, name, value) in links(vhost) {
        let of = named(component, &name, vhost.name());
        let plan = posthouse_link_plans::check(component, &value).ok().flatten();
        if plan.is_some_and(|plan| plan.endpoints().any(logs_in)) {
            losses.push(Loss::new(1, "logins of links", of));
        } else if Author::of(vhost, component, &name).is_some_and(|author| author.is(user)) {
            losses.push(Loss::new(1, "owners of links that keep running", of));
        }
    }
    losses
}
