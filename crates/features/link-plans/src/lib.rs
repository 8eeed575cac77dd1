//! Shovels and federation, as far as they are definitions. `posthouse_links` runs them.
//!
//! A link is a [plan](plan::Plan) that follows from parameters and policies ([`wanted`]). A shovel, an upstream and a
//! migration each have a hidden parameter with their `Switch`.

pub mod authors;
pub mod endpoint;
mod federation;
mod fields;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod migration;
pub mod plan;
pub mod progress;
pub mod refused;
pub mod review;
mod shovel;
mod shovel_amqp10;
pub mod status;
pub mod wanted;

use posthouse_vhosts::vhost::link_parameters::{MIGRATION, SHOVEL, UPSTREAM};
use serde_json::Value;

pub use migration::Phase;

/// Whether this build runs links.
pub const IS_BUILT: bool = cfg!(feature = "links");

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
