//! Shovels and federation, as far as they are definitions. `posthouse_links` runs them.
//!
//! A link is a [plan](plan::Plan) that follows from parameters and policies ([`wanted`]). A shovel, an upstream and a
//! migration each have a hidden parameter with their [`Switch`].

pub mod endpoint;
mod federation;
mod fields;
mod migration;
pub mod plan;
pub mod progress;
pub mod refused;
pub mod review;
mod shovel;
mod shovel_amqp10;
pub mod status;
pub mod wanted;

use serde_json::Value;

pub use migration::Phase;

/// Whether this build runs links.
pub const IS_BUILT: bool = cfg!(feature = "links");

/// The component of a shovel.
pub const SHOVEL: &str = "shovel";
/// The component of a broker that exchanges and queues are federated from.
pub const UPSTREAM: &str = "federation-upstream";
/// The component of a list of such brokers.
pub const UPSTREAM_SET: &str = "federation-upstream-set";
/// The component of a virtual host's migration from RabbitMQ.
pub const MIGRATION: &str = "migration";
/// The global parameter in which the steps of a migration note RabbitMQ's delivery limits.
pub const MIGRATION_NOTES: &str = "posthouse-migration";
/// How the problem of a migration's link begins while it takes no messages, to spare a delivery limit.
pub const HALTED: &str = "halted";

/// The components that make links, and have a switch.
pub const COMPONENTS: [&str; 3] = [SHOVEL, UPSTREAM, MIGRATION];

/// The component of switches and of progress, which is neither listed nor exported.
pub const SWITCH: &str = "link-switch";

/// Whether the links of a parameter run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Switch {
    /// They do.
    On,
    /// An operator has paused them.
    Paused,
    /// A [review] has paused them. The value is the user who may have set them.
    Held,
    /// They have never run here: an earlier release or a migration has stored the parameter. What they name upstream
    /// may belong to another broker.
    Unused,
}

impl Switch {
    /// The name of the parameter that is the switch of this one.
    pub fn name_for(component: &str, name: &str) -> String {
        format!("{component} {name}")
    }

    pub(crate) fn of_value(value: Option<&Value>) -> Self {
        match value {
            None => Self::Unused,
            Some(Value::Bool(true)) => Self::On,
            Some(Value::String(_)) => Self::Held,
            Some(_) => Self::Paused,
        }
    }
}

/// Checks the value of a parameter, and returns the links that it describes by itself. Those of an upstream or a
/// migration are for an object without a name.
///
/// # Errors
/// The text names the key at fault, and never has a password.
pub fn check(component: &str, value: &Value) -> Result<Option<plan::Plan>, String> {
    match component {
        SHOVEL => shovel::plan("", value).map(Some),
        UPSTREAM => federation::Upstream::read(value, None).map(|upstream| Some(upstream.plan)),
        MIGRATION => migration::read(value).map(|(upstream, _)| Some(upstream.plan)),
        _ => federation::members(value).map(|_| None),
    }
}
