//! The administration of ACLs and of users' credentials. Any node carries it out.

pub(super) mod acls;
pub(super) mod users;

use std::time::Duration;

use posthouse_kafka::ErrorCode;
use posthouse_node::actions::{self, AdminError};
use posthouse_node::broker::Broker;
use posthouse_node::session::permissions::Operation;
use posthouse_topics::access;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::vhost::VirtualHost;
use tokio::sync::oneshot;

use super::admin::{Failure, Outcome};
use super::context::{Context, Halt};

/// The most changes that one request makes, as in Kafka.
const MAX_CHANGES: usize = 10_000;

/// How long a request waits for its changes to be stored. They may still take effect later.
const TIMEOUT: Duration = Duration::from_secs(30);

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        Self::new(ErrorCode::PolicyViolation, error.to_string())
    }
}

/// Checks an operation on the cluster.
pub(super) fn authorize(context: &mut Context<'_>, operation: Operation<'_>) -> Result<Outcome, Halt> {
    let refusal = || Failure::new(ErrorCode::ClusterAuthorizationFailed, "access to the cluster refused");
    Ok(context.may_in_cluster(operation)?.then_some(()).ok_or_else(refusal))
}

fn invalid(text: String) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, text)
}

fn check_count(count: usize, max: usize, what: &str) -> Outcome {
    if count > max {
        Err(invalid(format!("expected at most {max} {what} in a request, got {count}")))
    } else {
        Ok(())
    }
}

/// Makes the changes of a request, in turn with those of operators, and audits each under the name of its object.
/// Returns their outcomes when they are stored and shared. `make` returns one for each object.
fn carry_out(
    context: &Context<'_>,
    objects: Vec<String>,
    make: impl FnOnce(&Broker, &VirtualHost) -> Vec<Outcome> + Send + 'static,
) -> Reply<Vec<Outcome>> {
    if objects.is_empty() {
        return Reply::ready(Vec::new());
    }
    let client = &context.client;
    let (broker, vhost, user) = (client.broker.clone(), client.vhost.clone(), client.identity.user.clone());
    let audit = |object: &String| {
        let (sender, outcome) = oneshot::channel();
        let late = |_| Err(Failure::new(ErrorCode::RequestTimedOut, "the change was not confirmed in time"));
        (
            sender,
            client.audit_outcome(
                context.action,
                object,
                Reply::new(outcome).map(move |it| it.unwrap_or_else(late)),
            ),
        )
    };
    let (senders, audited): (Vec<_>, Vec<_>) = objects.iter().map(audit).unzip();
    let made = async move {
        let make = move || (actions::change(&broker, &user, || make(&broker, &vhost)), broker);
        let Ok((outcomes, broker)) = tokio::task::spawn_blocking(make).await else { return };
        access::until_in_force(&broker).await;
        senders.into_iter().zip(outcomes).for_each(|(sender, outcome)| _ = sender.send(outcome));
    };
    Reply::new(async move {
        // A timeout drops the senders.
        let _ = tokio::time::timeout(TIMEOUT, made).await;
        let mut outcomes = Vec::new();
        for outcome in audited {
            outcomes.push(outcome.await);
        }
        outcomes
    })
}
