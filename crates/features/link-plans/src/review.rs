//! Reviews the shovels that release 0.3 has stored. It checked their authors less strictly, and did not note who they
//! were.
//!
//! A shovel that is set or resumed now has an approval, a hidden parameter with the hash of its definition. One without
//! is paused if a policy maker could have set it and would gain by it. Else it is approved, so that users who are added
//! later do not stop it.

use posthouse_auth::permissions::Access;
use posthouse_model::errors::Permission::{Read, Write};
use posthouse_model::errors::ResourceKind::{Exchange, Queue};
use posthouse_model::exchange::ExchangeKind;
use posthouse_node::broker::Broker;
use posthouse_node::broker::declare::unique_name;
use posthouse_node::session::client::check_key;
use posthouse_vhosts::queue::role::QueueRole;
use posthouse_vhosts::store::Store;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::link_parameters::{
    SHOVEL, SWITCH, Switch, approval, approval_name, approve, parameter,
};
use tracing::warn;

use super::endpoint::Endpoint;
use super::plan::{Feed, Plan, Target};
use super::status::LinkId;

/// What an end of a shovel may do beyond that for which its author was checked.
enum Excess<'a> {
    /// To reach other queues or exchanges, by a line end in a name or by `CC` in the default exchange.
    Names,
    /// To read the topic of a subscription.
    Subscription,
    /// To publish to further topics of this exchange, by `CC`.
    Topics(&'a str),
}

/// Approves a shovel as it is stored.
pub fn approve_stored(vhost: &VirtualHost, store: &Store, shovel: &str) {
    approve(vhost, store, shovel, parameter(vhost, SHOVEL, shovel).as_ref());
}

/// Returns whether a link may start. A shovel without an approval gets one, or is [held](Switch::Held).
pub fn admit(broker: &Broker, id: &LinkId, plan: &Plan) -> bool {
    let Some(vhost) = broker.vhost(&id.vhost).ok().filter(|_| id.component == SHOVEL) else { return true };
    let Some(definition) = parameter(&vhost, SHOVEL, &id.name) else { return false };
    let approved = parameter(&vhost, SWITCH, &approval_name(&id.name));
    if approved == Some(approval(&definition)) {
        return true;
    }
    // It could only be imported, and has never run. Its source may belong to another broker.
    if plan.speaks_amqp10() && approved.is_none() {
        vhost.store_parameter(broker.store(), (SWITCH, &Switch::name_for(SHOVEL, &id.name)), None, false);
        return false;
    }
    let excesses = excesses(broker, plan);
    if !excesses.is_empty() {
        if let Some(user) = suspect(broker, &id.vhost, plan, &excesses) {
            warn!(
                vhost = id.vhost,
                name = id.name,
                user,
                "a shovel exceeds the permissions of a possible author"
            );
            let switch = Switch::name_for(SHOVEL, &id.name);
            vhost.store_parameter(broker.store(), (SWITCH, &switch), Some(&user.into()), false);
            return false;
        }
        warn!(
            vhost = id.vhost,
            name = id.name,
            "review this shovel if a former or external policy maker has set it, whose permissions it may exceed"
        );
    }
    approve(&vhost, broker.store(), &id.name, Some(&definition));
    true
}

fn trusted(ends: &[Endpoint]) -> impl Iterator<Item = &str> {
    ends.iter().filter(|end| end.is_trusted()).map(|end| &*end.uri.vhost)
}

/// Returns the excesses with the virtual hosts of their ends.
fn excesses<'a>(broker: &Broker, plan: &'a Plan) -> Vec<(&'a str, Excess<'a>)> {
    let used = plan.clone().without_line_ends();
    let of_source = || match used.queue != plan.queue || used.feed != plan.feed {
        true => Some(Excess::Names),
        false => QueueRole::of(&plan.queue.name).is_subscription().then_some(Excess::Subscription),
    };
    let of_destination = |vhost: &str| match &plan.target {
        target if *target != used.target => Some(Excess::Names),
        Target::Queue(_) => plan.adds_keys().then_some(Excess::Names),
        Target::Exchange(Some(exchange), Some(_)) if exchange.is_empty() => Some(Excess::Names),
        // A missing exchange may become one for topics.
        Target::Exchange(Some(exchange), Some(_)) => {
            let kind =
                broker.vhost(vhost).ok().and_then(|vhost| vhost.with_topology(|all| all.routes_as(exchange)));
            let has_topics = matches!(kind, None | Some(ExchangeKind::Topic | ExchangeKind::MqttTopic));
            has_topics.then_some(Excess::Topics(exchange))
        }
        Target::Exchange(..) | Target::Address(_) => None,
    };
    let sources = trusted(&plan.sources).filter_map(|vhost| Some((vhost, of_source()?)));
    sources
        .chain(trusted(&plan.destinations).filter_map(|vhost| Some((vhost, of_destination(vhost)?))))
        .collect()
}

/// Returns a policy maker who could have set this shovel, and lacks the permissions for one of its excesses.
fn suspect(broker: &Broker, vhost: &str, plan: &Plan, excesses: &[(&str, Excess<'_>)]) -> Option<String> {
    let mut users = broker.authorities().users().into_iter();
    let found = users.find(|user| {
        let has_tag = |tag: &str| user.tags.iter().any(|known| known == tag);
        let holds = |vhost: &str, condition: &dyn Fn(&VirtualHost, &mut Access) -> bool| {
            let found = broker.vhost(vhost).ok().zip(broker.authorities().access(&user.name, vhost).ok());
            found.is_some_and(|(vhost, mut access)| condition(&vhost, &mut access))
        };
        has_tag("policymaker")
            && !has_tag("administrator")
            && broker.authorities().access(&user.name, vhost).is_ok()
            && trusted(&plan.sources).all(|end| holds(end, &|vhost, access| may_read(vhost, access, plan)))
            && trusted(&plan.destinations)
                .all(|end| holds(end, &|vhost, access| may_write(vhost, access, plan)))
            && excesses.iter().any(|(end, excess)| holds(end, &|_, access| excess.goes_beyond(access)))
    });
    found.map(|user| user.name.to_string())
}

/// The former check of a source, by its names as they are written.
fn may_read(vhost: &VirtualHost, access: &mut Access, plan: &Plan) -> bool {
    match &plan.feed {
        Feed::Binding { exchange, key } => {
            access.check(Read, Exchange, exchange).is_ok()
                && check_key(access, vhost, Read, (exchange, key)).is_ok()
        }
        _ => access.check(Read, Queue, &plan.queue.name).is_ok(),
    }
}

/// The same of a destination.
fn may_write(vhost: &VirtualHost, access: &mut Access, plan: &Plan) -> bool {
    match &plan.target {
        Target::Queue(_) => access.check(Write, Exchange, "").is_ok(),
        Target::Exchange(Some(exchange), key) => {
            access.check(Write, Exchange, exchange).is_ok()
                && key.iter().all(|key| check_key(access, vhost, Write, (exchange, key)).is_ok())
        }
        Target::Exchange(None, _) | Target::Address(_) => false,
    }
}

impl Excess<'_> {
    fn goes_beyond(&self, access: &mut Access) -> bool {
        match self {
            Self::Names => true,
            Self::Subscription => {
                let exchanges = ["amq.topic", &unique_name("")];
                access.has_topics()
                    || exchanges.iter().any(|name| access.check(Read, Exchange, name).is_err())
            }
            Self::Topics(exchange) => access.check_all_topics(Write, exchange).is_err(),
        }
    }
}
