//! Asks the backends about a login, in the order of `auth.backends`. The first that accepts it decides.
//!
//! A server that is slow to answer keeps its chance, but the next backend is asked meanwhile, and may win. So a server
//! that is unreachable refuses its own users, and delays others by [`PATIENCE`] until it is known to be silent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use posthouse_auth::authorities::{Authorities, Identity, Refusal};
use posthouse_auth::providers::{Accepted, Attempt, Backend, Denial, Provider, Source};
use posthouse_vhosts::clock::now_ms;
use tokio::time::timeout;

use super::passwords;

/// How long a server has the login to itself.
const PATIENCE: Duration = Duration::from_millis(500);

const NO_SUCH_USER: &str = "there is no such user";

/// Which servers have let a login wait, and have not answered one since; by [`Backend`].
#[derive(Debug, Default)]
pub(super) struct Silences([Arc<AtomicBool>; 4]);

/// What a backend says to a login: the user with notes for an operator, or why not.
pub(super) type Verdict = (Backend, Result<(Arc<Identity>, Vec<String>), Denial>);

/// Returns the user whom a backend accepts.
pub(super) async fn log_in(
    authorities: &Arc<Authorities>,
    silences: &Silences,
    attempt: Attempt,
    is_loopback: bool,
) -> Result<Arc<Identity>, Refusal> {
    let (user, mut reasons) = (attempt.user.clone(), Vec::new());
    for (backend, verdict) in ask(authorities, silences, attempt).await {
        match verdict {
            Ok((identity, _)) => {
                return authorities.check_origin(&identity.user, is_loopback).map(|()| identity);
            }
            Err(denial) => reasons.push(format!("{}: {denial}", backend.name())),
        }
    }
    Err(Refusal::ByBackends { user, reasons: reasons.join("; ") })
}

/// Returns the verdicts up to the first that accepts.
pub(super) async fn ask(
    authorities: &Arc<Authorities>,
    silences: &Silences,
    attempt: Attempt,
) -> Vec<Verdict> {
    let (providers, attempt) = (&authorities.settings().providers, Arc::new(attempt));
    let (mut verdicts, mut slow) = (Vec::<Verdict>::new(), FuturesUnordered::new());
    let is_decided = |verdicts: &[Verdict]| verdicts.last().is_some_and(|(_, verdict)| verdict.is_ok());
    let is_stored = authorities.identity(&attempt.user).is_some();
    for source in &providers.order {
        match source {
            Source::Internal if is_stored => verdicts.push(ask_internal(authorities, &attempt).await),
            Source::Internal => {}
            Source::Server(server) => {
                let is_silent = &silences.0[server.backend() as usize];
                let patience = if is_silent.load(Ordering::Relaxed) { Duration::ZERO } else { PATIENCE };
                let mut asked = ask_server(authorities, server, &attempt, is_silent);
                match timeout(patience, &mut asked).await {
                    Ok(verdict) => verdicts.push(verdict),
                    Err(_) => {
                        is_silent.fetch_or(!patience.is_zero(), Ordering::Relaxed);
                        slow.push(asked);
                    }
                }
            }
        }
        if is_decided(&verdicts) {
            return verdicts;
        }
    }
    while let Some(verdict) = slow.next().await {
        verdicts.push(verdict);
        if is_decided(&verdicts) {
            return verdicts;
        }
    }
    if providers.has_internal() && !is_stored {
        // Only now, because it is slow: a refusal takes as long whether or not the broker has such a user.
        if verdicts.iter().any(|(_, verdict)| matches!(verdict, Err(Denial::Unavailable(_)))) {
            // All users of that server are trying again, and would keep the stored users waiting.
            passwords::pretend().await;
            verdicts.push((Backend::Internal, Err(Denial::Refused(NO_SUCH_USER.to_owned()))));
        } else {
            verdicts.push(ask_internal(authorities, &attempt).await);
        }
    }
    verdicts
}

async fn ask_internal(authorities: &Arc<Authorities>, attempt: &Attempt) -> Verdict {
    // The caller checks the client's address, whichever backend accepts.
    let login = match &attempt.password {
        Some(password) => {
            let response = [b"\0", attempt.user.as_bytes(), b"\0", &password.0].concat();
            passwords::authenticate(authorities.clone(), true, "PLAIN".to_owned(), response).await
        }
        None => authorities.authenticate_certified(&attempt.user, true),
    };
    let reason = || match authorities.identity(&attempt.user) {
        Some(_) => "invalid credentials",
        None => NO_SUCH_USER,
    };
    let verdict = match login {
        Ok(identity) => authorize(authorities, identity, attempt).await,
        Err(_) => Err(Denial::Refused(reason().to_owned())),
    };
    (Backend::Internal, verdict.map(|identity| (identity, Vec::new())))
}

/// Completes the login of a user whom a backend has authenticated.
pub(super) async fn authorize(
    authorities: &Authorities,
    verified: Arc<Identity>,
    attempt: &Attempt,
) -> Result<Arc<Identity>, Denial> {
    let identity = authorities.authorize(verified, attempt).await?;
    if let Some(grant) = &identity.grant {
        grant.standing.take_turn(now_ms(), 0);
    }
    Ok(identity)
}

/// Asks in a task, which outlasts a login that another backend wins, and so notices that the server is back.
fn ask_server(
    authorities: &Arc<Authorities>,
    server: &Arc<dyn Provider>,
    attempt: &Arc<Attempt>,
    is_silent: &Arc<AtomicBool>,
) -> BoxFuture<'static, Verdict> {
    let backend = server.backend();
    let (authorities, server) = (authorities.clone(), server.clone());
    let (attempt, is_silent) = (attempt.clone(), is_silent.clone());
    let task = tokio::spawn(async move {
        let answer = server.log_in(&attempt).await;
        if !matches!(answer, Err(Denial::Unavailable(_))) {
            is_silent.store(false, Ordering::Relaxed);
        }
        let Accepted { grant, notes } = answer?;
        Ok((authorize(&authorities, authorities.identity_with(Arc::new(grant)), &attempt).await?, notes))
    });
    let failed = |_| Err(Denial::Unavailable("its answer cannot be read".to_owned()));
    task.map(move |verdict| (backend, verdict.unwrap_or_else(failed))).boxed()
}

#[cfg(test)]
mod tests {
    use posthouse_auth::authorities::AuthSettings;
    use posthouse_auth::providers::{Later, Origin, Password, Providers};

    use super::*;

    #[derive(Debug)]
    struct Down;

    impl Provider for Down {
        fn backend(&self) -> Backend {
            Backend::Ldap
        }

        fn log_in<'a>(&'a self, _: &'a Attempt) -> Later<'a, Result<Accepted, Denial>> {
            Box::pin(async { Err(Denial::Unavailable("down".to_owned())) })
        }
    }

    #[tokio::test]
    async fn users_of_a_server_that_is_down_need_no_turn_to_verify_a_password() {
        let providers = Providers {
            order: vec![Source::Internal, Source::Server(Arc::new(Down))],
            ..Providers::default()
        };
        let authorities = Arc::new(Authorities::new(AuthSettings { providers, ..AuthSettings::default() }));
        let _all = passwords::VERIFYING.acquire_many(8).await.unwrap();
        let attempt =
            Attempt { user: "ann".to_owned(), password: Some(Password(vec![1])), origin: Origin::default() };
        let verdicts =
            timeout(Duration::from_secs(60), ask(&authorities, &Silences::default(), attempt)).await.unwrap();
        assert!(matches!(&verdicts[..], [(Backend::Ldap, Err(_)), (Backend::Internal, Err(_))]));
    }
}
