//! Opening a connection: PeerProperties, the login, Tune, and Open.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use posthouse_auth::authorities::{self, Identity};
use posthouse_model::compatibility::COMPATIBLE_VERSION;
use posthouse_model::errors::BrokerError;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_net::protocol::{self, Opened};
use posthouse_net::sasl::{Login, Mechanisms};
use posthouse_node::broker::Broker;
use posthouse_node::broker::advertised::Arrival;
use posthouse_node::session::logins::admission::Admitted;
use posthouse_stream::arguments::NAME_BYTES_MAX;
use posthouse_stream::request::{Call, Command, Request};
use posthouse_stream::response::{self, Response};
use posthouse_stream::wire::{Frame, Writer};
use posthouse_stream::{Code, credit, key};
use posthouse_tls::peer::PeerNames;
use posthouse_vhosts::connection::info::Terms;
use posthouse_vhosts::connection::protocol::Protocol;

use super::Shared;
use super::refusal::Refusal;
use super::session::Session;

/// Bytes of the largest frame before the connection is open, which may have a token.
const OPENING_FRAME_MAX: u32 = 64 << 10;

/// A client that asks for a lower limit gets this one.
const FRAME_MAX_MIN: u32 = 1 << 10;

/// The terms that were agreed on.
#[derive(Debug)]
pub(crate) struct Agreed {
    pub(super) shared: Arc<Shared>,
    pub(super) arrival: Arrival,
    pub(super) frame_max: u32,
    /// Whether several chunks may be sent for one credit.
    pub(super) shares_credit: bool,
}

type Step = protocol::Step<Agreed>;

/// A connection that is being opened.
pub(super) struct Opening {
    broker: Arc<Broker>,
    shared: Arc<Shared>,
    arrival: Arrival,
    login: Login,
    mechanisms: Mechanisms,
    client_properties: FieldTable,
    shares_credit: bool,
    terms: Terms,
    /// The last request.
    call: Call,
    identity: Option<Arc<Identity>>,
}

impl Opening {
    pub(super) fn new(broker: Arc<Broker>, shared: Arc<Shared>, kind: &'static str, login: Login) -> Self {
        let (frame_max, heartbeat_s) = (shared.settings.frame_max, shared.settings.heartbeat_s);
        Self {
            broker,
            shared,
            arrival: Arrival::at(kind),
            login,
            mechanisms: Mechanisms::default(),
            client_properties: FieldTable::default(),
            shares_credit: true,
            terms: Terms { frame_max, heartbeat_s, ..Terms::default() },
            call: Call { key: 0, correlation: 0 },
            identity: None,
        }
    }

    fn read(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<(usize, Step), Refusal> {
        let Some(frame) = Frame::parse(input, OPENING_FRAME_MAX)? else { return Ok((0, Step::More)) };
        let step = match Command::read(frame)? {
            Command::Heartbeat => Some(Step::More),
            Command::Tune { frame_max, heartbeat_s } if self.identity.is_some() => {
                let offered = self.shared.settings.frame_max;
                self.terms.frame_max =
                    if frame_max == 0 { offered } else { frame_max.max(FRAME_MAX_MIN).min(offered) };
                self.terms.heartbeat_s = u16::try_from(heartbeat_s).unwrap_or(u16::MAX);
                Some(Step::More)
            }
            Command::Request(call, request) => {
                self.call = call;
                self.on_request(request, out)
            }
            _ => None,
        };
        let expected = if self.identity.is_some() { "Tune or Open" } else { "a login" };
        let early =
            || Refusal::new(Code::UnknownFrame, format!("expected {expected}, got the key {}", frame.key));
        Ok((frame.bytes(), step.ok_or_else(early)?))
    }

    /// Returns none for a request that may not come now.
    fn on_request(&mut self, request: Request<'_>, out: &mut Vec<u8>) -> Option<Step> {
        match (request, &self.identity) {
            (Request::PeerProperties(properties), None) => {
                self.shares_credit = credit::can_share(&properties);
                let properties = properties.into_iter().filter(|(name, _)| name.len() <= NAME_BYTES_MAX);
                self.client_properties.0 =
                    properties.map(|(name, text)| (name.to_owned(), FieldValue::string(text))).collect();
                // Clients choose their commands by RabbitMQ's version.
                self.call.begin(out, Code::Ok).pairs(&[
                    ("cluster_name", &self.broker.cluster_name()),
                    ("platform", "Rust"),
                    ("product", &self.shared.settings.product),
                    ("version", COMPATIBLE_VERSION),
                ]);
            }
            (Request::SaslHandshake, None) => {
                let mut offered = self.mechanisms.offered();
                offered.retain(|mechanism| self.login.allows(mechanism));
                self.call.begin(out, Code::Ok).strings(&offered);
            }
            (Request::SaslAuthenticate { mechanism, response }, None) => {
                if !self.login.allows(mechanism) {
                    let refusal = authorities::Refusal::UnknownMechanism(format!("{mechanism:.40}"));
                    return Some(protocol::Opening::refused(self, &refusal, out));
                }
                mechanism.clone_into(&mut self.terms.mechanism);
                return Some(Step::Login(self.mechanisms.proof(mechanism, response)));
            }
            (Request::Open { vhost }, Some(identity)) => {
                return Some(Step::Admit { vhost: vhost.to_owned(), identity: identity.clone() });
            }
            (Request::Close, _) => {
                self.call.answer(out, Ok(&Response::Done));
                return Some(Step::Close {
                    reason: "the client has closed it".to_owned(),
                    after_error: false,
                });
            }
            _ => return None,
        }
        Some(Step::More)
    }

    /// Answers the last request with a refusal. Its reason would tell a stranger which users exist.
    fn refuse(&self, refusal: &Refusal, out: &mut Vec<u8>) -> Step {
        self.call.answer(out, Err(refusal.code));
        self.end(refusal)
    }

    fn end(&self, refusal: &Refusal) -> Step {
        self.broker.connections().stream_errors.count(refusal.code as u16, 1);
        Step::Close { reason: refusal.to_string(), after_error: true }
    }
}

impl protocol::Opening for Opening {
    type Session = Session;

    fn called(&mut self, local: SocketAddr) {
        self.arrival.local = Some(local);
    }

    fn advertised_ip(&self) -> Option<IpAddr> {
        self.broker.own_address(&self.arrival).host.parse().ok()
    }

    fn called_by_name(&mut self, name: &str) {
        self.arrival.note_name(name, self.broker.is_in_cluster());
    }

    fn certified(&mut self, names: PeerNames) {
        self.mechanisms.certified = names.user;
    }

    fn mechanisms(&mut self) -> Option<&mut Mechanisms> {
        Some(&mut self.mechanisms)
    }

    fn input(&mut self, input: &[u8], out: &mut Vec<u8>) -> (usize, Step) {
        self.read(input, out).unwrap_or_else(|refusal| {
            response::close(out, refusal.code, &refusal.to_string());
            (input.len(), self.end(&refusal))
        })
    }

    fn logged_in(&mut self, identity: Arc<Identity>, out: &mut Vec<u8>) {
        self.identity = Some(identity);
        self.call.answer(out, Ok(&Response::Done));
        Writer::new(out, key::TUNE).u32(self.terms.frame_max).u32(self.terms.heartbeat_s.into());
    }

    fn admitted(&mut self, admitted: Result<Admitted, BrokerError>, out: &mut Vec<u8>) -> Step {
        let admitted = match admitted {
            Ok(admitted) => admitted,
            Err(error) => return self.refuse(&Refusal::new(Code::VirtualHostAccessFailure, error), out),
        };
        // Behind a load balancer, clients connect until these are the leader's.
        let own = self.broker.own_address(&self.arrival);
        let port = own.port.to_string();
        self.call.begin(out, Code::Ok).pairs(&[("advertised_host", &own.host), ("advertised_port", &port)]);
        Step::Open(Box::new(Opened {
            protocol: Protocol::Stream,
            admitted,
            client_properties: std::mem::take(&mut self.client_properties),
            client_id: None,
            agreed: Agreed {
                shared: self.shared.clone(),
                arrival: self.arrival.clone(),
                frame_max: self.terms.frame_max,
                shares_credit: self.shares_credit,
            },
            terms: std::mem::take(&mut self.terms),
        }))
    }

    fn refused(&mut self, refusal: &authorities::Refusal, out: &mut Vec<u8>) -> Step {
        self.refuse(&refusal.into(), out)
    }
}
