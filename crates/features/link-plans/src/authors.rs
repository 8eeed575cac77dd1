//! Who has set a shovel or an upstream. A link outlives that user, so operators are told when the user is deleted.

use posthouse_auth::authorities::{Authorities, Identity};
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_vhosts::store::Store;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::link_parameters::{COMPONENTS, SWITCH, author_name, parameter};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The user who has last set or resumed a link's parameter over HTTP.
#[derive(Debug, Serialize, Deserialize)]
pub struct Author {
    /// The user's name.
    pub user: String,
    /// None unless the broker stores the user.
    number: Option<u16>,
}

impl Author {
    /// Returns the author of a parameter, if one is recorded.
    pub fn of(vhost: &VirtualHost, component: &str, name: &str) -> Option<Self> {
        serde_json::from_value(parameter(vhost, SWITCH, &author_name(component, name))?).ok()
    }

    /// Records the author of a parameter, if that is a link's. None stands for an operator.
    pub fn record(
        vhost: &VirtualHost,
        store: &Store,
        (component, name): (&str, &str),
        user: Option<&Identity>,
    ) {
        let author = user.map(|user| {
            let number = user.backend().is_internal().then_some(user.number.0);
            json!(Self { user: user.user.to_string(), number })
        });
        if COMPONENTS.contains(&component) && vhost.has_parameter(component, name) {
            vhost.store_parameter(store, (SWITCH, &author_name(component, name)), author.as_ref(), false);
        }
    }

    /// Returns whether the author is this stored user.
    pub fn is(&self, user: &Identity) -> bool {
        *self.user == *user.user && self.number == Some(user.number.0)
    }

    /// Returns whether the user is deleted, even if a new one has the same name.
    pub fn is_deleted(&self, authorities: &Authorities) -> bool {
        self.number.is_some_and(|number| authorities.is_deleted(&self.user, UserNumber(number)))
    }
}
