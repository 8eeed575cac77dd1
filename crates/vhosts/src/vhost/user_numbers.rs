//! Keeps the number of a deleted user from a new one, who would inherit what the deleted user has left behind.
//!
//! A hidden parameter of a virtual host says how many numbers are used up. All nodes and backups therefore have it.

use posthouse_auth::authorities::Authorities;
use serde_json::Value;

use super::VirtualHost;
use super::link_parameters::{SWITCH, parameter};
use crate::store::Store;

const NAME: &str = "used user numbers";

/// Stores that at least `count` numbers are used up.
pub fn store_used(vhost: &VirtualHost, store: &Store, count: u64) {
    if parameter(vhost, SWITCH, NAME).and_then(|stored| stored.as_u64()).unwrap_or(0) < count {
        vhost.store_parameter(store, (SWITCH, NAME), Some(&count.into()), false);
    }
}

/// Takes over the count from a parameter that was read from the disk or from another node, if it has the count.
pub fn note_parameter(authorities: &Authorities, key: (&str, &str), value: &Value) {
    if key == (SWITCH, NAME) {
        authorities.note_used_numbers(value.as_u64().unwrap_or(0));
    }
}
