//! Notes logins and what clients do in the audit log. Nothing here waits, and nothing is done while the log is off.

use std::net::IpAddr;

use posthouse_audit::event::{Event, LOGIN, Outcome};
use posthouse_auth::authorities::{Identity, Refusal};
use posthouse_model::errors::{BrokerError, ErrorKind};
use posthouse_queue::topology::{BindingRecord, DestinationName};

use crate::broker::Broker;
use crate::cluster::queues::on_leader::Removed;
use crate::session::client::Client;
use crate::session::connections;
use crate::session::reply::Reply;

/// Returns the interface in records for a protocol's name in metrics, which may end in a version.
fn interface(protocol: &str) -> &str {
    protocol.trim_end_matches(|letter: char| letter.is_ascii_digit())
}

/// Adds the backend of a user whom the broker does not store, because a stored one may have the same name.
pub fn with_backend(event: Event, user: &Identity) -> Event {
    if user.backend().is_internal() { event } else { event.with("backend", user.backend().name()) }
}

/// Notes a login by a protocol, as metrics name it.
pub fn note_login(broker: &Broker, protocol: &str, address: IpAddr, login: Result<&Identity, &Refusal>) {
    let Some(log) = broker.audit() else { return };
    let event =
        |user: &str| Event::new(interface(protocol), user, &address.to_canonical().to_string(), LOGIN);
    log.note(match login {
        Ok(identity) => with_backend(event(&identity.user), identity),
        // Its name is whatever the client has sent.
        Err(Refusal::UnknownMechanism(_)) => event("").ended(Outcome::Denied, "unknown login mechanism"),
        Err(refusal) => event(refusal.user()).ended(Outcome::Denied, &refusal.to_string()),
    });
}

/// Notes how the handshake of a client ends, apart from the verification of its credentials.
#[derive(Debug)]
pub struct Handshake<'a> {
    broker: &'a Broker,
    protocol: &'static str,
    address: IpAddr,
    /// Whether its refusal has been noted.
    pub has_refusal: bool,
}

impl<'a> Handshake<'a> {
    /// Begins for a protocol, as metrics name it.
    pub fn new(broker: &'a Broker, protocol: &'static str, address: IpAddr) -> Self {
        Self { broker, protocol, address, has_refusal: false }
    }

    /// Notes that a user has opened a virtual host, or why not.
    pub fn admission(&mut self, user: &Identity, vhost: &str, refusal: Option<&BrokerError>) {
        let Some(log) = self.broker.audit() else { return };
        let event = with_backend(self.event(&user.user, "open_vhost").on(vhost, ""), user);
        self.has_refusal = refusal.is_some();
        log.note(match refusal {
            None => event,
            Some(error) if error.kind() == ErrorKind::Refused => {
                event.ended(Outcome::Denied, &error.to_string())
            }
            Some(error) => event.ended(Outcome::Failed, &error.to_string()),
        });
    }

    /// Notes that the protocol has refused the client, such as one without credentials.
    pub fn refusal(&self, reason: &str) {
        if let Some(log) = self.broker.audit().filter(|_| !self.has_refusal) {
            log.note(self.event("", LOGIN).ended(Outcome::Denied, reason));
        }
    }

    fn event(&self, user: &str, action: &str) -> Event {
        Event::new(interface(self.protocol), user, &self.address.to_canonical().to_string(), action)
    }
}

impl Client {
    /// Notes that the client has done something to an object of its virtual host.
    #[inline]
    pub fn audit(&self, action: &str, object: &str) {
        self.audit_with(action, object, |event| event);
    }

    /// Like [`Self::audit`], with details or another outcome.
    #[inline]
    pub fn audit_with(&self, action: &str, object: &str, complete: impl FnOnce(Event) -> Event) {
        if let Some(log) = self.broker.audit() {
            log.note(complete(self.event(action, object)));
        }
    }

    /// Notes that an action has failed with this error, if that is a denial.
    pub fn audit_denial(&self, action: &str, object: &str, error: &BrokerError) {
        let is_denial = matches!(
            error,
            BrokerError::Locked(_) | BrokerError::InExclusiveUse(_) | BrokerError::UserIdMismatch { .. }
        );
        if is_denial || error.kind() == ErrorKind::Refused {
            self.audit_with(action, object, |event| event.ended(Outcome::Denied, &error.to_string()));
        }
    }

    /// Whether the operations of this crate record themselves. A call of the HTTP API, a command and a subscription of
    /// MQTT each have one record for all their steps.
    fn records_steps(&self) -> bool {
        self.is_connected && !self.info.protocol.is_mqtt()
    }

    /// Notes an operation of this crate.
    pub(crate) fn audit_step(&self, action: &str, object: &str) {
        if self.records_steps() {
            self.audit(action, object);
        }
    }

    /// Notes that a binding was made or removed. Its object is the destination.
    pub(super) fn audit_binding(&self, is_made: bool, binding: &BindingRecord) {
        if !self.records_steps() {
            return;
        }
        let action = match (&binding.destination, is_made) {
            (DestinationName::Queue(_), true) => "bind_queue",
            (DestinationName::Queue(_), false) => "unbind_queue",
            (DestinationName::Exchange(_), true) => "bind_exchange",
            (DestinationName::Exchange(_), false) => "unbind_exchange",
        };
        self.audit_with(action, binding.destination.name(), |event| {
            event.with("source", binding.source.as_str()).with("routing_key", binding.routing_key.as_str())
        });
    }

    /// Notes a purge or a deletion with its number of messages. The queue's leader may carry it out even if the client
    /// leaves before the answer.
    pub(super) fn audit_removal(&self, action: &str, queue: &str, removed: Removed) -> Removed {
        let Some(log) = self.broker.audit().filter(|_| self.records_steps()) else { return removed };
        let action = log.watch(self.event(action, queue));
        removed.map(move |removed| {
            match &removed {
                Ok(messages) => action.with("messages", *messages).end(Outcome::Succeeded, ""),
                Err(error) => action.end(Outcome::Failed, &error.to_string()),
            }
            removed
        })
    }

    /// Notes an action with its outcome, when that is known. The client may leave before.
    pub fn audit_outcome<T, E>(
        &self,
        action: &str,
        object: &str,
        outcome: Reply<Result<T, E>>,
    ) -> Reply<Result<T, E>>
    where
        T: Send + 'static,
        E: ToString + Send + 'static,
    {
        let Some(log) = self.broker.audit() else { return outcome };
        let action = log.watch(self.event(action, object));
        outcome.map(move |outcome| {
            match &outcome {
                Ok(_) => action.end(Outcome::Succeeded, ""),
                Err(error) => action.end(Outcome::Failed, &error.to_string()),
            }
            outcome
        })
    }

    fn event(&self, action: &str, object: &str) -> Event {
        let [(host, _), _] = connections::addresses(&self.info.name);
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let address = address.map_or_else(|_| host.to_owned(), |address| address.to_canonical().to_string());
        let event = Event::new(interface(self.info.protocol.label()), &self.identity.user, &address, action);
        let event = with_backend(event.on(self.vhost.name(), object), &self.identity);
        match self.info.client_id() {
            Some(id) => event.with("client_id", id),
            None => event,
        }
    }
}
