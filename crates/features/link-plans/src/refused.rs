//! The queue of this broker that keeps the messages which a link's destination can never take.

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::headers::hops::INTERNAL_PURPOSE;

use super::endpoint::Endpoint;
use super::plan::{LinkQueue, Plan, Target, queue_name};
use super::status::LinkId;

/// How the names of these queues begin for the links of one parameter.
pub fn name_for(component: &str, name: &str) -> String {
    format!("refused: {component} {name}")
}

/// The name of a link's queue.
pub fn queue_of(id: &LinkId) -> String {
    let object = if id.object.is_empty() { String::new() } else { format!(" -> {}", id.object) };
    queue_name(name_for(&id.component, &id.name) + &object)
}

/// Returns the way into a link's queue. Messages from this broker stay in their virtual host.
pub fn plan(id: &LinkId, link: &Plan) -> Plan {
    // Of different sources one may never have been reached, and so does not prove access to its virtual host.
    let is_only =
        |first: &&Endpoint| link.sources.iter().all(|it| it.is_local() && it.uri.vhost == first.uri.vhost);
    let source = link.sources.first().filter(is_only);
    let arguments = [
        ("x-queue-type", FieldValue::string("quorum")),
        ("x-delivery-limit", FieldValue::I32(-1)),
        // So that it is neither federated nor migrated.
        (INTERNAL_PURPOSE, FieldValue::string("refused")),
    ];
    let arguments = FieldTable(arguments.map(|(name, value)| (name.to_owned(), value)).into());
    let target = Target::Queue(LinkQueue::durable(queue_of(id), arguments));
    Plan { destinations: Endpoint::local(), target, ..Plan::default() }
        .placed_in(source.map_or(&id.vhost, |source| &source.uri.vhost))
}
