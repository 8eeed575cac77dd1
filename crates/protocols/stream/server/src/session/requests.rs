//! Requests and their responses, which may have to wait for the disk or for other nodes.

use std::sync::Arc;

use posthouse_auth::authorities::Identity;
use posthouse_node::session::defining::{self, Defining};
use posthouse_node::session::exclusive::ExclusiveQueues;
use posthouse_stream::request::{Call, Request};
use posthouse_stream::response::Response;
use posthouse_stream::{Code, key};
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::reply::Reply;

use super::Session;
use crate::refusal::Refusal;

/// How a request ends.
pub(super) type Outcome = Result<Response, Refusal>;

/// What a request waits for.
pub(super) enum Work {
    /// Nothing.
    Done(Response),
    /// This reply.
    Await(Reply<Outcome>),
    /// The declaration of a stream, and whether that has existed before.
    Define(Box<Defining>, bool),
    /// The verification of new credentials.
    LogIn(Reply<Result<Arc<Identity>, Refusal>>),
    /// The checks of the publishers and subscriptions after that.
    Review,
    /// These positions, and the connection's earlier publishes and offsets.
    Settle(Positions),
}

impl Session {
    /// Not inlined, so that the code for messages stays compact.
    #[inline(never)]
    pub(super) fn on_request(&mut self, call: Call, request: Request<'_>) {
        match self.authorize(&request).and_then(|()| self.begin_request(request)) {
            Ok(work) => {
                self.pending = Some(Box::new((call, work)));
                self.advance();
            }
            Err(refusal) => self.answer(call, Err(refusal)),
        }
    }

    fn begin_request(&mut self, request: Request<'_>) -> Result<Work, Refusal> {
        match request {
            Request::DeclarePublisher { publisher, reference, stream } => {
                self.declare_publisher(publisher, reference, stream)
            }
            Request::DeletePublisher { publisher } => self.delete_publisher(publisher),
            Request::Subscribe(subscribe) => self.subscribe(&subscribe),
            Request::Unsubscribe { subscription } => self.unsubscribe(subscription),
            Request::QueryPublisherSequence { reference, stream } => self.query_sequence(reference, stream),
            Request::QueryOffset { reference, stream } => self.query_offset(reference, stream),
            Request::ResolveOffsetSpec { stream, start } => self.resolve(stream, start),
            Request::StreamStats { stream } => self.stats(stream),
            Request::Metadata { streams } => Ok(self.metadata(&streams)),
            Request::Route { key, super_stream } => self.route(key, super_stream),
            Request::Partitions { super_stream } => self.partitions(super_stream),
            Request::Create { stream, arguments } => self.create(stream, &arguments),
            Request::Delete { stream } => self.delete(stream),
            Request::CreateSuperStream(wanted) => self.create_super_stream(&wanted),
            Request::DeleteSuperStream { name } => self.delete_super_stream(name),
            Request::SaslAuthenticate { mechanism, response } => self.log_in_again(mechanism, response),
            Request::ExchangeCommandVersions(known) => {
                self.wants_last_offset = known.iter().any(|&[key, _, max]| key == key::DELIVER && max > 1);
                Ok(Work::Done(Response::Versions))
            }
            Request::Close => {
                // A client that has the response may rely on the next consumer's turn.
                self.subscriptions.clear();
                self.note_subscriptions();
                Ok(Work::Settle(Positions::default()))
            }
            Request::PeerProperties(_) | Request::SaslHandshake | Request::Open { .. } => {
                Err(Refusal::invalid("the connection is open already"))
            }
        }
    }

    /// Answers the pending request if its work is done.
    pub(super) fn advance_request(&mut self) {
        let Some(mut pending) = self.pending.take() else { return };
        match self.check(&mut pending.1) {
            Some(outcome) => self.answer(pending.0, outcome),
            None => self.pending = Some(pending),
        }
    }

    /// After `None` the session is woken.
    fn check(&mut self, work: &mut Work) -> Option<Outcome> {
        match work {
            Work::Done(response) => Some(Ok(std::mem::replace(response, Response::Done))),
            Work::Await(reply) => reply.check(self.client.waker()),
            Work::Define(defining, has_existed) => {
                // A stream is never exclusive.
                let defined =
                    defining.advance(&mut self.client, &mut self.publishing, &mut ExclusiveQueues::default());
                if let (Err(error), defining::Request::Queue(stream)) = (&defined, defining.request()) {
                    self.client.audit_denial("declare_queue", &stream.name, error);
                }
                Some(defined.transpose()?.map_err(Refusal::from).and_then(|defined| {
                    self.gate.meta = self.gate.meta.max(defined.position);
                    if *has_existed { Err(Code::StreamAlreadyExists.into()) } else { Ok(Response::Done) }
                }))
            }
            Work::LogIn(reply) => {
                let identity = reply.check(self.client.waker())?;
                if let Err(refusal) = identity.and_then(|identity| self.renew_login(identity)) {
                    return Some(Err(refusal));
                }
                *work = Work::Review;
                self.end_forbidden_streams()
            }
            Work::Review => self.end_forbidden_streams(),
            Work::Settle(positions) => {
                let is_settled =
                    self.client.has_passed(*positions) && self.appends.is_empty() && self.stores.is_empty();
                is_settled.then_some(Ok(Response::Done))
            }
        }
    }

    fn answer(&mut self, call: Call, outcome: Outcome) {
        match (call.key, &outcome) {
            (key::CLOSE, _) | (key::SASL_AUTHENTICATE, Err(_)) => {
                self.is_closed = true;
                // No delivery may follow the response.
                self.subscriptions.clear();
                self.note_subscriptions();
            }
            (key::DELETE, Ok(_)) => self.gate.meta = self.gate.meta.max(self.client.broker.store().applied()),
            _ => {}
        }
        if let Err(refusal) = &outcome {
            self.note_refusal(refusal, 1);
        }
        call.answer(&mut self.out.bytes, outcome.as_ref().map_err(|refusal| refusal.code));
    }
}
