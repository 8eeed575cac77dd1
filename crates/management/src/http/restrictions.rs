//! What the settings forbid in the HTTP API, beyond the tags that its routes need.

use std::time::Duration;

use posthouse_model::policy::PolicyKind;

use crate::http::access::Needs;
use crate::http::response::reply::Refusal;
use crate::http::route::{Route, Verb};

/// Restrictions of the HTTP listeners. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Restrictions {
    /// The header `Strict-Transport-Security` of all responses.
    pub hsts_policy: Option<String>,
    /// The time after its login at which a session of the console ends at the latest.
    pub session_timeout: Option<Duration>,
    /// Whether the listeners for metrics need a login.
    pub metrics_need_login: bool,
    /// Whether the API reference needs a login.
    pub reference_needs_login: bool,
    /// Whether setting and clearing operator policies is refused.
    pub locks_operator_policies: bool,
    /// Whether adding and removing replicas of quorum queues is refused.
    pub locks_replicas: bool,
}

impl Restrictions {
    /// Returns what the caller of a route needs.
    pub(super) fn needs_of(&self, route: &Route) -> Needs {
        match route.path {
            "" | "index.html" | "openapi.json" if self.reference_needs_login => Needs::Management,
            _ => route.needs,
        }
    }

    /// Refuses a change that nobody may make by HTTP. `path` begins with `api`.
    pub(super) fn check(&self, route: &Route, path: &[String]) -> Result<(), Refusal> {
        let is_operator_policy = route.path.starts_with("operator-policies/")
            || (route.path.starts_with("parameters/")
                && path.get(2).is_some_and(|component| component == PolicyKind::Operator.component()));
        let is_replica = route.path.starts_with("queues/quorum/") && route.path.contains("/replicas/");
        let is_locked =
            (is_operator_policy && self.locks_operator_policies) || (is_replica && self.locks_replicas);
        if is_locked && route.verb != Verb::Get {
            return Err(Refusal::forbidden(
                "the broker's settings allow this change only by posthouse ctl".to_owned(),
            ));
        }
        Ok(())
    }
}
