//! Routes requests to their handlers and authorises the callers.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use posthouse_admin as admin;
use posthouse_admin::messages::import_lines::Imported;
use posthouse_auth::authorities::Identity;
use posthouse_auth::providers::Backend;
use posthouse_node::broker::demoted::DEMOTED;

use crate::http::access::{self, Needs};
use crate::http::audit;
use crate::http::login::Login;
use crate::http::request::call::{Call, Request};
use crate::http::response::reply::{Answer, Refusal};
use crate::http::route::{Route, Verb};
use crate::http::service::Service;
use crate::http::slots::Pool;
use crate::shared::Shared;
use crate::{api, cluster, metrics};

/// The first segment of API paths.
const PREFIX: &str = "api";

/// Returns the routes that match a path, best match first.
pub(crate) fn find(path: &[String]) -> Vec<&'static Route> {
    // Metrics are outside of `/api`.
    let (subjects, path) = match path {
        [first, below @ ..] if first == PREFIX => (api::SUBJECTS, below),
        _ => (&[metrics::SUBJECT][..], path),
    };
    let all = subjects.iter().flat_map(|(_, routes)| *routes);
    let mut fitting: Vec<_> = all.filter(|route| route.fits(path)).collect();
    fitting.sort_by(|a, b| a.variable_parts().cmp(b.variable_parts()));
    if let Some(meant) = fitting.first().copied() {
        fitting.retain(|route| route.variable_parts().eq(meant.variable_parts()));
    }
    fitting
}

/// An authorised request, without its body.
#[derive(Debug)]
pub(crate) struct Admitted {
    pub(super) request: Request,
    pub(super) route: &'static Route,
    pub(super) caller: Option<Arc<Identity>>,
}

/// Resolves a request's route and authorises its sender.
pub(crate) async fn admit(
    shared: &Shared,
    mut request: Request,
    (peer, service): (IpAddr, Service),
) -> Result<Admitted, Refusal> {
    let first = request.path.first().map_or("", String::as_str);
    if first != metrics::PATH && (first != PREFIX || service == Service::Metrics) {
        return Err(Refusal::not_found());
    }
    let routes = find(&request.path);
    let route = routes.iter().copied().find(|route| route.verb.is(&request.method));
    // Unknown paths need a login too, so that anonymous clients cannot discover routes.
    // Serializers have no tag, and take a 404 to mean that the registry lacks a feature.
    let is_registry = request.path.get(1).is_some_and(|part| part == api::registry::PATH);
    let restrictions = &shared.facts.site.restrictions;
    let needs = route.map_or(if is_registry { Needs::Login } else { Needs::Management }, |route| {
        restrictions.needs_of(route)
    });
    let caller = match needs {
        Needs::Nothing => None,
        _ if service == Service::Metrics && !restrictions.metrics_need_login => None,
        _ => {
            shared.broker.until_leased().await.map_err(|paused| Refusal::unavailable(paused.to_string()))?;
            let login = access::log_in(shared, &request.headers, peer).await;
            Some(login.inspect_err(|_| audit::note_refused_session(shared, &request, peer))?)
        }
    };
    if let Some(caller) = &caller {
        let who = (&**caller, peer);
        needs
            .check(caller)
            .and_then(|()| route.map_or(Ok(()), |route| restrictions.check(route, &request.path)))
            .inspect_err(|why| audit::note_denial(shared, &request, route, who, why))?;
    }
    if !request.is_utf8 {
        return Err(Refusal::bad_request(
            "expected percent-encoded UTF-8 in the path and the query, got other bytes",
        ));
    }
    match route {
        Some(route) => {
            request.route = Some(route);
            request.address = Some(peer);
            request.login = caller.clone().map(|caller| Login::new(shared.broker.authorities(), caller));
            Ok(Admitted { request, route, caller })
        }
        None if routes.is_empty() => Err(Refusal::not_found()),
        None => Err(Refusal::wrong_method()),
    }
}

impl Admitted {
    /// Returns the slots that the handler runs in.
    pub(crate) fn pool(&self) -> Pool {
        match self.route.path.split('/').next() {
            _ if self.caller.as_ref().is_some_and(|caller| caller.authz() == Backend::Http) => Pool::Asking,
            Some(metrics::PATH) => Pool::Metrics,
            Some("health") if self.route.needs == Needs::Nothing => Pool::Probes,
            _ => Pool::Calls,
        }
    }

    /// Returns whether the sender has logged in.
    pub(crate) fn has_login(&self) -> bool {
        self.caller.is_some()
    }

    /// Returns the limit of the request body in bytes; none if the route does not use one.
    pub(crate) fn body_bytes_max(&self) -> Option<usize> {
        (self.route.verb != Verb::Get).then(|| self.route.body.bytes_max())
    }

    /// Refuses a call about a virtual host that the caller may not see, before its body is read.
    pub(crate) fn check_vhost(&self, shared: &Arc<Shared>) -> Result<(), Refusal> {
        let before = Imported::default();
        let call = self.call(shared, &[], Instant::now(), &before);
        let first = self.route.path.split('/').find(|part| part.starts_with(':'));
        let is_hidden = first == Some(":vhost") && !call.sees(call.part(0));
        call.if_decided(if is_hidden { Err(Refusal::not_found()) } else { Ok(()) })
    }

    fn call<'a>(
        &'a self,
        shared: &'a Arc<Shared>,
        payload: &'a [u8],
        since: Instant,
        before: &'a Imported,
    ) -> Call<'a> {
        let parts = self.route.values_in(&self.request.path);
        Call {
            shared,
            request: &self.request,
            payload,
            before,
            since,
            caller: self.caller.as_ref(),
            parts,
            is_undecided: false.into(),
        }
    }

    /// Returns whether the call may change messages or definitions, which a standby that has taken over would miss.
    fn is_for_clients(&self) -> bool {
        match self.route.path.split('/').next() {
            Some("standby" | "session") => false,
            // The table of remote commands decides for each command.
            Some("ctl") => false,
            Some("aliveness-test") => true,
            _ => self.route.verb != Verb::Get,
        }
    }

    /// Returns whether the body is an unbounded sequence of lines.
    pub(crate) fn takes_lines(&self) -> bool {
        self.route.verb == Verb::Import
    }

    /// Handles the request, or one batch of its lines given the result of the batches `before`. May block on disk I/O.
    pub(crate) fn answer(
        &self,
        shared: &Arc<Shared>,
        payload: &[u8],
        since: Instant,
        before: &Imported,
    ) -> Answer {
        let call = self.call(shared, payload, since, before);
        // A call that waits, or gets its body piece by piece, comes here again and again.
        call.login_check()().map_err(Refusal::not_allowed)?;
        if self.is_for_clients() && shared.broker.is_demoted() {
            return Err(Refusal::unavailable(DEMOTED));
        }
        // These routes refuse it themselves, and name the right way.
        let explains = self.route.body.is_exact
            || self.route.explains_dry_run && call.request.any_of(&["dry_run"]).is_some();
        if self.route.verb != Verb::Get && !explains && call.request.asks_for_dry_run(payload) {
            return Err(Refusal::bad_request("this call has no dry run; use posthouse ctl with --dry-run"));
        }
        let answer = match (self.route.reach, &self.caller) {
            (Some(reach), _) if shared.broker.is_in_cluster() && reach.applies_to(&call) => {
                cluster::answer(&call, self.route, reach)
            }
            // Its handlers wait for their turn only once they know that the user may change something.
            _ if self.route.needs == Needs::Login => (self.route.answer)(&call),
            (_, Some(caller)) if self.route.takes_turn => {
                admin::change(&shared.broker, &caller.user, || (self.route.answer)(&call))
            }
            _ => (self.route.answer)(&call),
        };
        debug_assert!(
            self.route.may_give(&answer),
            "response differs from the API reference: {:?}",
            self.route
        );
        call.if_decided(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn below_prefix(path: &str) -> Vec<String> {
        let parts = path.split('/').filter(|part| !part.is_empty());
        std::iter::once(PREFIX).chain(parts).map(str::to_owned).collect()
    }

    fn meant(path: &str) -> Option<&'static str> {
        find(&below_prefix(path)).first().map(|route| route.path)
    }

    #[test]
    fn fixed_parts_win_over_variable_ones() {
        assert_eq!(meant("queues/detailed"), Some("queues/detailed"));
        assert_eq!(meant("queues/detail"), Some("queues/:vhost"));
        assert_eq!(meant("bindings/v/e/x/q/y"), Some("bindings/:vhost/e/:source/q/:destination"));
        assert_eq!(meant("nosuch"), None);
    }

    #[test]
    fn every_route_can_be_reached() {
        for route in api::SUBJECTS.iter().flat_map(|(_, routes)| *routes) {
            let found = find(&below_prefix(route.path));
            let of_verb: Vec<_> = found.iter().filter(|other| other.verb == route.verb).collect();
            assert!(matches!(of_verb[..], [one] if one.path == route.path), "{route:?}: {of_verb:?}");
        }
    }
}
