//! What the handler of a request gets.
//!
//! A handler reads the request, checks permissions, and only then acts. If a server decides on permissions, a check may
//! have to wait for it: the handler then ends with [`Halt::Held`], and is called again for the same request.

use std::sync::Arc;

use posthouse_kafka::header::Header;
use posthouse_kafka::{WireError, Writer};
use posthouse_model::errors::{BrokerError, Permission, ResourceKind};
use posthouse_node::session::client::Client;
use posthouse_node::session::reply::Reply;
use posthouse_node::topics::super_streams::partition_name;

use super::Kafka;
use super::brokers::Brokers;

/// The fields of a response, now or later. The session adds the header, and the tagged fields that end the response.
///
/// The reply is polled in the connection's task, so it may use tokio's timers and blocking threads. It is dropped when
/// the connection ends. Until it is there, the connection's later requests wait, as they do in Kafka.
pub(super) type Answer = Result<Reply<Writer>, Halt>;

/// Why a request is not answered.
#[derive(Debug)]
pub(super) enum Halt {
    /// It cannot be read, and the connection is closed.
    Malformed(WireError),
    /// A check of permissions waits for a server. The handler must have changed nothing.
    Held,
    /// Its batches wait for memory to be decompressed into. The handler must have changed nothing.
    AwaitsMemory,
}

impl From<WireError> for Halt {
    fn from(error: WireError) -> Self {
        Self::Malformed(error)
    }
}

/// The connection of a request.
pub(super) struct Context<'a> {
    /// The user, the virtual host and the broker. Permissions are checked with [`Self::may`].
    pub(super) client: &'a mut Client,
    /// What all connections share.
    pub(super) kafka: &'a Arc<Kafka>,
    /// The nodes as this client is to see them.
    pub(super) brokers: &'a Brokers,
    /// The header of the request, which has the client's id.
    pub(super) header: Header<'a>,
    /// Whether that version has the flexible encoding.
    pub(super) is_flexible: bool,
    /// What the audit log calls the request.
    pub(super) action: &'static str,
    /// The actions and objects that were refused. They are audited when the handler is not called again.
    pub(super) denials: Vec<(&'static str, String, BrokerError)>,
}

impl Context<'_> {
    /// Begins the response, in the version of the request.
    pub(super) fn writer(&self) -> Writer {
        Writer::new(self.header.version, self.is_flexible)
    }

    /// Whether the user has a permission. A refusal enters the audit log under the action of the request.
    pub(super) fn may(
        &mut self,
        permission: Permission,
        kind: ResourceKind,
        name: &str,
    ) -> Result<bool, Halt> {
        Ok(self.may_each(permission, kind, &[name])? == [true])
    }

    /// Like [`Self::may`] for many names, about which a server is asked in one go.
    pub(super) fn may_each(
        &mut self,
        permission: Permission,
        kind: ResourceKind,
        names: &[impl AsRef<str>],
    ) -> Result<Vec<bool>, Halt> {
        let checked = self.check(|client| {
            names.iter().map(|name| client.check_access(permission, kind, name.as_ref())).collect::<Vec<_>>()
        })?;
        Ok(self.note_denials(self.action, names, checked))
    }

    /// Returns whether each check has passed. The others enter the audit log, each with its name.
    pub(super) fn note_denials(
        &mut self,
        action: &'static str,
        names: &[impl AsRef<str>],
        checked: Vec<Result<(), BrokerError>>,
    ) -> Vec<bool> {
        let note = |(name, checked): (&str, Result<(), BrokerError>)| {
            checked.map_err(|error| self.denials.push((action, name.to_owned(), error))).is_ok()
        };
        names.iter().map(AsRef::as_ref).zip(checked).map(note).collect()
    }

    /// Whether the user may know of each of the topics that a request names: any permission for it allows that. A
    /// refusal is audited, because clients give up here and never try to fetch or produce.
    pub(super) fn may_describe(&mut self, topics: &[impl AsRef<str>]) -> Result<Vec<bool>, Halt> {
        let checked =
            self.check(|client| topics.iter().map(|it| check_describe(client, it.as_ref())).collect())?;
        Ok(self.note_denials("describe_topic", topics, checked))
    }

    /// Like [`Self::may_describe`], for a client that asks for all topics without meaning any. Nothing is audited.
    pub(super) fn may_list(&mut self, topics: &[impl AsRef<str>]) -> Result<Vec<bool>, Halt> {
        self.check(|client| topics.iter().map(|it| check_describe(client, it.as_ref()).is_ok()).collect())
    }

    /// Runs any checks of permissions, and audits none. They run twice if a server decides, and all pass the first
    /// time, so they must change nothing and make every check whatever the earlier ones gave.
    pub(super) fn check<T>(&mut self, checks: impl Fn(&mut Client) -> T) -> Result<T, Halt> {
        if self.client.is_asked_about() && !self.client.rehearse_further(|client| drop(checks(client))) {
            return Err(Halt::Held);
        }
        Ok(checks(self.client))
    }

    /// Audits the refusals, unless the handler is called again.
    pub(super) fn end<T>(self, handled: Result<T, Halt>) -> Result<T, Halt> {
        if handled.is_ok() {
            for (action, object, error) in &self.denials {
                self.client.audit_denial(action, object, error);
            }
        }
        handled
    }
}

fn check_describe(client: &mut Client, topic: &str) -> Result<(), BrokerError> {
    let by_exchange = [Permission::Write, Permission::Configure]
        .map(|permission| client.check_access(permission, ResourceKind::Exchange, topic).is_ok());
    // A rehearsal must make every check.
    if by_exchange.contains(&true) && !client.is_asked_about() {
        return Ok(());
    }
    let partitions = client.vhost.places(topic).unwrap_or_default();
    let first = partitions.first().map_or_else(|| partition_name(topic, 0), |place| place.name.to_string());
    let by_stream = client.check_access(Permission::Read, ResourceKind::Queue, &first);
    if by_exchange.contains(&true) { Ok(()) } else { by_stream }
}
