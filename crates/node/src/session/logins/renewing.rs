//! Whether the login of a user whom the broker does not store still holds. A token expires, and a directory is asked
//! again at intervals. One that does not answer ends no login.

use std::sync::Arc;
use std::time::Duration;

use posthouse_auth::authorities::Authorities;
use posthouse_auth::grant::Grant;
use posthouse_auth::providers::{Attempt, Denial, Provider, Renewal};
use posthouse_vhosts::clock::now_ms;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tracing::{debug, info};

/// Why a login that its backend has withdrawn ends.
pub(super) const WITHDRAWN: &str = "the user's account or groups have changed";

/// Refuses a login that has ended. If its backend is due to be asked, a later call has the answer.
///
/// # Errors
/// The reason, for the client.
pub fn check(authorities: &Authorities, grant: &Arc<Grant>) -> Result<(), &'static str> {
    begin_if_due(authorities, grant);
    match grant.standing.is_withdrawn() {
        true => Err(WITHDRAWN),
        false if grant.expires_at_ms <= now_ms() => Err("the login has expired"),
        false => Ok(()),
    }
}

/// Asks the backend about a login if that is due, and waits for its answer.
pub async fn renew(authorities: &Authorities, grant: &Arc<Grant>) {
    if let Some(task) = begin_if_due(authorities, grant) {
        // A task that fails has withdrawn nothing.
        let _ = task.await;
    }
}

/// Returns how often the backend of a login is asked about it.
pub(in crate::session) fn interval(authorities: &Authorities, grant: &Grant) -> Option<Duration> {
    server_of(authorities, grant)?.refresh_interval()
}

/// Returns the server that is asked again, whether it has authenticated the user or authorized it.
fn server_of<'a>(authorities: &'a Authorities, grant: &Grant) -> Option<&'a Arc<dyn Provider>> {
    let backends = [grant.authn(), grant.backend].into_iter();
    let mut servers = backends.filter_map(|backend| authorities.settings().providers.server(backend));
    servers.find(|server| server.refresh_interval().is_some())
}

/// Returns whether a server gives less than it did at the login. One that only authenticates gave tags at most.
fn has_lost(login: &Grant, now: &Grant) -> bool {
    match now.backend == login.backend {
        true => now.scopes.are_narrower_than(&login.scopes),
        false => login.scopes.tags().any(|tag| now.scopes.tags().all(|kept| kept != tag)),
    }
}

fn begin_if_due(authorities: &Authorities, grant: &Arc<Grant>) -> Option<JoinHandle<()>> {
    let (server, runtime) = (server_of(authorities, grant)?, Handle::try_current().ok()?);
    if !grant.standing.take_turn(now_ms(), server.refresh_interval()?.as_millis() as u64) {
        return None;
    }
    let (server, grant) = (server.clone(), grant.clone());
    Some(runtime.spawn(async move {
        let (user, backend) = (grant.user.as_str(), server.backend().name());
        let attempt =
            Attempt { user: user.into(), password: grant.password.clone(), origin: grant.origin.clone() };
        let Renewal { answer, age } = server.renew(&attempt).await;
        grant.standing.backdate(now_ms().saturating_sub(age.as_millis() as u64));
        let reason = match answer {
            Ok(now) if has_lost(&grant, &now.grant) => "it has lost scopes".to_owned(),
            Ok(_) => return,
            Err(Denial::Refused(reason)) => reason,
            Err(Denial::Unavailable(problem)) => return debug!(user, backend, problem, "login not renewed"),
        };
        info!(user, backend, reason, "login withdrawn");
        grant.standing.withdraw();
    }))
}
