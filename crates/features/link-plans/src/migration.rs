//! The parameter by which `ctl migrate` links all queues of a virtual host to those of a RabbitMQ. A policy could not
//! do that: only one applies to a queue, so it would displace the queue's own.

use posthouse_model::field::FieldTable;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::federation::Upstream;
use super::fields::Fields;
use super::plan::{Declaration, LinkQueue, Plan, Stamp, Target};

/// How far a migration is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Messages come when consumers wait for them here.
    Moving,
    /// All messages come.
    Finishing,
    /// All messages go back.
    Aborting,
}

/// Reads `{"uri": URI, "phase": PHASE}`.
pub(super) fn read(value: &Value) -> Result<(Upstream, Phase), String> {
    let mut fields = Fields::of(value)?;
    let uri = fields.take("uri", "", Some)?;
    let phase =
        fields.take("phase", "moving, finishing or aborting", |phase| serde_json::from_value(phase).ok())?;
    fields.finish()?;
    Ok((Upstream::read(&json!({"uri": uri, "trust-user-id": true}), None)?, phase.unwrap_or(Phase::Moving)))
}

/// Returns the link of one queue.
pub(super) fn plan(
    (upstream, phase): &(Upstream, Phase),
    name: &str,
    declaration: Declaration,
    vhost: &str,
) -> Plan {
    let plan = upstream.of_queue(name, declaration, vhost);
    match phase {
        Phase::Moving | Phase::Finishing => {
            Plan { is_on_demand: *phase == Phase::Moving, keeps_routes: true, stamp: Stamp::None, ..plan }
        }
        Phase::Aborting => Plan {
            sources: plan.destinations,
            destinations: plan.sources,
            queue: LinkQueue { name: name.to_owned(), declaration: None },
            consumer_arguments: FieldTable::default(),
            is_on_demand: false,
            target: Target::Queue(plan.queue),
            ..plan
        },
    }
}
