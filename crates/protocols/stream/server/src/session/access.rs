//! The operations that commands stand for, and new credentials for an open connection.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use posthouse_auth::authorities::Identity;
use posthouse_model::errors::BrokerError;
use posthouse_node::session::client::Client;
use posthouse_node::session::logins::Proof;
use posthouse_node::session::logins::verifying::log_in;
use posthouse_node::session::permissions::Operation;
use posthouse_stream::Code;
use posthouse_stream::request::{Command, CreateSuperStream, Request, Subscribe};
use posthouse_stream::response::Response;
use posthouse_topics::super_streams;
use posthouse_vhosts::connection::reply::Reply;

use super::Session;
use super::requests::{Outcome, Work};
use crate::refusal::Refusal;

/// Checks a request. Returns its action and object in the audit log, and the result.
fn check<'a>(client: &mut Client, request: &Request<'a>) -> (&'static str, &'a str, Result<(), BrokerError>) {
    let (action, object, operation) = match *request {
        Request::DeclarePublisher { stream, .. } => ("publish", stream, Operation::Enqueue(stream)),
        Request::Subscribe(Subscribe { stream, .. }) => ("consume", stream, Operation::Consume(stream)),
        Request::QueryPublisherSequence { stream, .. }
        | Request::QueryOffset { stream, .. }
        | Request::ResolveOffsetSpec { stream, .. }
        | Request::StreamStats { stream } => ("access", stream, Operation::Consume(stream)),
        Request::Create { stream, .. } => ("declare_queue", stream, Operation::ConfigureQueue(stream)),
        Request::Delete { stream } => ("delete_queue", stream, Operation::DeleteQueue(stream)),
        Request::Route { key, super_stream: exchange } => {
            ("publish", exchange, Operation::Publish { exchange, key })
        }
        Request::Partitions { super_stream: name } => ("access", name, Operation::ListPartitions(name)),
        Request::CreateSuperStream(CreateSuperStream { name, ref partitions, .. }) => {
            ("add_super_stream", name, Operation::DefineSuperStream { name, partitions })
        }
        Request::DeleteSuperStream { name } => {
            let partitions = super_streams::partitions(&client.vhost, name).unwrap_or_default();
            let partitions =
                &Vec::from_iter(partitions.iter().map(|partition| partition.definition.name.as_str()));
            let checked = client.check(Operation::DeleteSuperStream { name, partitions });
            return ("delete_super_stream", name, checked);
        }
        // Metadata has a code for each stream.
        _ => return ("", "", Ok(())),
    };
    (action, object, client.check(operation))
}

impl Session {
    /// Refuses a request that the user may not make.
    pub(super) fn authorize(&mut self, request: &Request<'_>) -> Result<(), Refusal> {
        let (action, object, checked) = check(&mut self.client, request);
        Ok(checked.inspect_err(|error| self.client.audit_denial(action, object, error))?)
    }

    /// Returns whether an identity provider has said what the checks of a command need to know. If not, the session is
    /// woken when it has.
    #[inline(never)]
    pub(super) fn is_prepared_for(&mut self, command: &Command<'_>) -> Result<bool, Refusal> {
        let client = &mut self.client;
        if let ControlFlow::Break(is_ready) = client.begin_rehearsal(&mut self.publishing)? {
            return Ok(is_ready);
        }
        match command {
            Command::Publish(publish) => {
                if let Some(publisher) = self.publishers.get(&publish.publisher) {
                    client.rehearse(Operation::Enqueue(publisher.watch.log().name()));
                }
            }
            Command::StoreOffset { stream, .. } => client.rehearse(Operation::Consume(stream)),
            Command::Request(_, Request::Metadata { streams }) => {
                streams.iter().for_each(|stream| client.rehearse(Operation::LocateStream(stream)));
            }
            Command::Request(_, request) => _ = check(client, request),
            _ => {}
        }
        Ok(client.end_rehearsal())
    }

    /// Verifies new credentials, by which clients replace a token before it expires.
    pub(super) fn log_in_again(&self, mechanism: &str, response: &[u8]) -> Result<Work, Refusal> {
        let (broker, info) = (self.client.broker.clone(), &self.client.info);
        if mechanism != info.terms.mechanism {
            return Err(Code::SaslCannotChangeMechanism.into());
        }
        let peer = info.peer();
        let proof = Proof::Response(mechanism.to_owned(), response.to_vec()).or_token(broker.authorities());
        let vhost = self.client.vhost.clone();
        Ok(Work::LogIn(Reply::new(async move {
            let identity =
                log_in(&broker, peer, proof, None).await.map_err(|refusal| Refusal::from(&refusal))?;
            broker.authorities().ask_about_vhost(&identity, vhost.name()).await.map_err(refuse_vhost)?;
            Ok(identity)
        })))
    }

    /// Lets the permissions and the expiry of a new login apply.
    pub(super) fn renew_login(&mut self, identity: Arc<Identity>) -> Result<(), Refusal> {
        let client = &mut self.client;
        if !client.info.is_of(&identity.user, identity.backend()) {
            return Err(Code::SaslCannotChangeUsername.into());
        }
        client.identity = identity;
        let renewed = client.renew_access();
        renewed.inspect_err(|error| client.audit_denial("renew_login", "", error)).map_err(refuse_vhost)?;
        client.audit("renew_login", "");
        Ok(())
    }

    /// Ends the streams that the user may no longer publish to or read. After `None` the session is woken.
    pub(super) fn end_forbidden_streams(&mut self) -> Option<Outcome> {
        let written = self.publishers.values().map(|it| it.watch.log().name());
        let read = self.subscriptions.values().map(|it| it.watch.log().name());
        let uses = written
            .map(|stream| (Operation::Enqueue(stream), stream))
            .chain(read.map(|stream| (Operation::Consume(stream), stream)));
        let rehearsed = self.client.rehearse_frame(&mut self.publishing, |client, _| {
            uses.clone().for_each(|(operation, _)| client.rehearse(operation));
        });
        match rehearsed {
            Ok(true) => {}
            Ok(false) => return None,
            Err(error) => return Some(Err(error.into())),
        }
        let mut lost = BTreeSet::new();
        for (operation, stream) in uses {
            if self.client.check(operation).is_err() {
                lost.insert(stream.to_owned());
            }
        }
        self.end_streams(lost);
        Some(Ok(Response::Done))
    }
}

fn refuse_vhost(error: BrokerError) -> Refusal {
    Refusal::new(Code::VirtualHostAccessFailure, error)
}
