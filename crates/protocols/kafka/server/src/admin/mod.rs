//! The administration of topics and their configurations. Any node carries it out, except that records are deleted by
//! their partition's leader.

pub(super) mod configs;
mod groups;
pub(super) mod placement;
pub(super) mod records;
pub(super) mod topics;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use posthouse_kafka::{ErrorCode, Writer};
use posthouse_node::broker::Broker;
use posthouse_node::log::TopicPermit;
use posthouse_topics::{Checked, TopicError, until_arrived};
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::monitoring::events;
use posthouse_vhosts::vhost::VirtualHost;
use tokio::time::{Instant, timeout_at};

use super::context::{Context, Halt, OperationOn};

/// Limit of the topics that one request changes.
const MAX_CHANGES: usize = 1000;

/// How long a request waits that has no timeout of its own.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Why one part of a request has failed.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) code: ErrorCode,
    text: String,
}

pub(super) type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    pub(super) fn new(code: ErrorCode, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    fn repeated(name: &str) -> Self {
        Self::new(
            ErrorCode::InvalidRequest,
            format!("expected '{name:.300}' once in the request, got it again"),
        )
    }

    fn denied(topic: &str) -> Self {
        Self::new(ErrorCode::TopicAuthorizationFailed, format!("access to topic '{topic:.300}' refused"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<TopicError> for Failure {
    fn from(error: TopicError) -> Self {
        let code = match error {
            TopicError::Exists(_) => ErrorCode::TopicAlreadyExists,
            TopicError::Missing(_) => ErrorCode::UnknownTopicOrPartition,
            TopicError::InvalidName(_) => ErrorCode::InvalidTopicException,
            TopicError::InvalidPartitions(_) => ErrorCode::InvalidPartitions,
            TopicError::InvalidConfig(_) => ErrorCode::InvalidConfig,
            TopicError::Refused(_) => ErrorCode::PolicyViolation,
            TopicError::Resizing(_) => ErrorCode::RequestTimedOut,
        };
        Self::new(code, error.to_string())
    }
}

/// Checks that the user may make a change to each of these topics.
fn permits<'n>(
    context: &mut Context<'_>,
    change: OperationOn<'n>,
    topics: &[&'n str],
) -> Result<Vec<Outcome<TopicPermit>>, Halt> {
    if topics.len() > MAX_CHANGES {
        let text = format!("expected at most {MAX_CHANGES} topics in a request, got {}", topics.len());
        return Ok(topics.iter().map(|_| Err(Failure::new(ErrorCode::InvalidRequest, &text))).collect());
    }
    let checked: Vec<_> =
        context.check(|client| topics.iter().map(|topic| client.topic_to_change(change, topic)).collect())?;
    let permits = topics.iter().zip(checked).map(|(topic, permit)| {
        permit.map_err(|denials| {
            context.denials.extend(denials.into_iter().map(|denial| (context.action, denial)));
            Failure::denied(topic)
        })
    });
    Ok(permits.collect())
}

/// Keeps one part of a request for each name. Where there were several, that is a failure.
fn once_each<T>(parts: Vec<(&str, T)>) -> (Vec<&str>, Vec<Outcome<T>>) {
    let mut counts = HashMap::<_, usize>::new();
    parts.iter().for_each(|(name, _)| *counts.entry(*name).or_default() += 1);
    let first = |(name, part)| {
        Some((name, if counts.remove(name)? == 1 { Ok(part) } else { Err(Failure::repeated(name)) }))
    };
    parts.into_iter().filter_map(first).unzip()
}

/// How the changes of one request are made.
#[derive(Clone, Copy)]
struct Manner {
    /// What the audit log calls them.
    action: &'static str,
    only_validates: bool,
}

/// Checks and makes a change when its reply is first polled, so that a large request takes turns with other sessions.
/// `check` also returns what the response needs.
fn change<T: Send + 'static>(
    context: &Context<'_>,
    manner: Manner,
    permit: Outcome<TopicPermit>,
    check: impl FnOnce(&Arc<Broker>, &VirtualHost, &str) -> Outcome<(Checked, T)> + Send + 'static,
) -> Reply<Outcome<T>> {
    let permit = match permit {
        Ok(permit) => permit,
        Err(failure) => return Reply::ready(Err(failure)),
    };
    let client = &context.client;
    let (broker, vhost, user) = (client.broker.clone(), client.vhost.clone(), client.identity.user.clone());
    let name = permit.topic().to_owned();
    let changed = Reply::new(async move {
        until_arrived(&broker, &vhost, permit.topic()).await;
        if !permit.holds(&vhost) {
            return Err(Failure::denied(permit.topic()));
        }
        let (checked, result) = check(&broker, &vhost, permit.topic())?;
        if !manner.only_validates {
            events::acting(&user, || checked.carry_out(&broker, &vhost)).await?;
        }
        Ok(result)
    });
    if manner.only_validates { changed } else { client.audit_outcome(manner.action, &name, changed) }
}

/// Waits for the changes in turn. Those that take longer than `timeout_ms` may still take effect.
async fn outcomes<T>(changes: Vec<Reply<Outcome<T>>>, timeout_ms: i32) -> Vec<Outcome<T>> {
    let timeout = u64::try_from(timeout_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis);
    let (deadline, mut outcomes) = (Instant::now() + timeout.unwrap_or(DEFAULT_TIMEOUT), Vec::new());
    for change in changes {
        let late = |_| Err(Failure::new(ErrorCode::RequestTimedOut, "the change was not confirmed in time"));
        outcomes.push(timeout_at(deadline, change).await.unwrap_or_else(late));
        tokio::task::yield_now().await;
    }
    outcomes
}

/// Writes a code, and from `version` on its text.
pub(super) fn write_outcome<'a, T>(
    writer: &'a mut Writer,
    outcome: &Outcome<T>,
    version: i16,
) -> &'a mut Writer {
    let failure = outcome.as_ref().err();
    writer.error(failure.map_or(ErrorCode::None, |failure| failure.code));
    writer.since(version, |writer| writer.nullable_string(failure.map(|failure| failure.text.as_str())))
}
