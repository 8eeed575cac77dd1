//! Entry points for `crates/fuzz`.

use std::hint::black_box;

use posthouse_vhosts::vhost::link_parameters::{COMPONENTS, UPSTREAM_SET};

/// Reads JSON as the parameter of a shovel, an upstream, a set of upstreams and a migration.
pub fn link_parameter(text: &str) {
    let value = serde_json::from_str(text).unwrap_or_default();
    for component in COMPONENTS.into_iter().chain([UPSTREAM_SET]) {
        black_box(crate::check(component, &value).is_ok());
    }
}
