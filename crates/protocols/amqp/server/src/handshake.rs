//! Opening a connection: protocol header, login, limits, virtual host. Bytes in, bytes out.
//!
//! ```text
//! client                     server
//!   AMQP 0 0 9 1      ->
//!                     <-  connection.start
//!   connection.start-ok ->        (the login is checked on a blocking thread)
//!                     <-  connection.tune
//!   connection.tune-ok  ->
//!   connection.open     ->
//!                     <-  connection.open-ok
//! ```

use std::sync::Arc;

use posthouse_amqp::errors;
use posthouse_amqp::frame::{self, FrameKind};
use posthouse_amqp::handshake::peer_properties::{ClientTraits, server_properties};
use posthouse_amqp::handshake::protocol_header::ProtocolHeader;
use posthouse_amqp::handshake::tune::{INITIAL_FRAME_MAX, Tune};
use posthouse_amqp::method::{Method, write_method};
use posthouse_auth::authorities::{Identity, Refusal};
use posthouse_link_plans::endpoint::Standing;
use posthouse_model::errors::BrokerError;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_net::listen::ConnectionLimits;
use posthouse_net::protocol::{self, Opened, Opening};
use posthouse_net::sasl::Mechanisms;
use posthouse_node::broker::Broker;
use posthouse_node::session::logins::admission::{self, Admitted};
use posthouse_tls::peer::PeerNames;
use posthouse_vhosts::connection::info::Terms;
use posthouse_vhosts::connection::protocol::Protocol;

use super::session::{Failure, Session};
use super::{AmqpSettings, TakeOver};

/// The largest frame with a login: the longest token, and as much as any other frame of the handshake.
const LOGIN_FRAME_MAX: u32 = (64 << 10) + INITIAL_FRAME_MAX;

/// The terms that were agreed on.
pub(crate) struct Agreed {
    /// Limits.
    pub tune: Tune,
    /// The client's capabilities.
    pub traits: ClientTraits,
    /// See [`Standing::Enqueuing`].
    pub enqueues: bool,
    /// Whether the client is a link of this broker.
    pub is_inside: bool,
}

type Step = protocol::Step<Agreed>;

enum State {
    Header,
    StartOk,
    LoggingIn,
    TuneOk,
    Open,
    Done,
}

/// A connection that is being opened.
pub(crate) struct Handshake {
    broker: Arc<Broker>,
    proposal: Tune,
    product: String,
    amqp10: Option<TakeOver>,
    state: State,
    tune: Tune,
    traits: ClientTraits,
    client_properties: FieldTable,
    mechanism: String,
    mechanisms: Mechanisms,
    identity: Option<Arc<Identity>>,
    /// Whether the client is a part of the broker.
    pub(super) standing: Standing,
    /// True also if such a client logs in.
    pub(super) is_inside: bool,
}

impl Handshake {
    /// Creates the handshake of a new connection.
    pub(crate) fn new(broker: Arc<Broker>, settings: &AmqpSettings) -> Self {
        Self {
            broker,
            proposal: settings.tune,
            product: settings.product.clone(),
            amqp10: settings.amqp10,
            state: State::Header,
            tune: settings.tune,
            traits: ClientTraits::default(),
            client_properties: FieldTable::default(),
            mechanism: String::new(),
            mechanisms: Mechanisms::default(),
            identity: None,
            standing: Standing::Client,
            is_inside: false,
        }
    }
}

impl Opening for Handshake {
    type Session = Session;

    fn certified(&mut self, names: PeerNames) {
        self.mechanisms.certified = names.user;
    }

    fn mechanisms(&mut self) -> Option<&mut Mechanisms> {
        Some(&mut self.mechanisms)
    }

    fn input(&mut self, input: &[u8], out: &mut Vec<u8>) -> (usize, Step) {
        match self.state {
            State::Header => self.header(input, out),
            State::LoggingIn | State::Done => (0, Step::More),
            State::StartOk | State::TuneOk | State::Open => self.frame(input, out),
        }
    }

    fn logged_in(&mut self, identity: Arc<Identity>, out: &mut Vec<u8>) {
        self.identity = Some(identity);
        self.propose(out);
    }

    fn admitted(&mut self, admitted: Result<Admitted, BrokerError>, out: &mut Vec<u8>) -> Step {
        let ids = Method::ConnectionOpen { vhost: "" }.ids();
        match admitted {
            Ok(admitted) => {
                self.state = State::Done;
                write_method(out, 0, &Method::ConnectionOpenOk {});
                let agreed = Agreed {
                    tune: self.tune,
                    traits: std::mem::take(&mut self.traits),
                    enqueues: self.standing == Standing::Enqueuing,
                    is_inside: self.is_inside,
                };
                let client_properties = std::mem::take(&mut self.client_properties);
                let terms = Terms {
                    mechanism: std::mem::take(&mut self.mechanism),
                    channel_max: self.tune.channel_max,
                    frame_max: self.tune.frame_max,
                    heartbeat_s: self.tune.heartbeat,
                };
                Step::Open(Box::new(Opened {
                    protocol: Protocol::Amqp091,
                    admitted,
                    client_properties,
                    client_id: None,
                    terms,
                    agreed,
                }))
            }
            Err(error) => self.fail(&Failure { error: error.into(), ids }, out),
        }
    }

    fn refused(&mut self, refusal: &Refusal, out: &mut Vec<u8>) -> Step {
        self.state = State::Done;
        // As in RabbitMQ, other errors are not reported to the client.
        if refusal.is_for_credentials() && self.traits.authentication_failure_close {
            write_close(out, &Failure::general(errors::login_refused(&self.mechanism)));
        }
        Step::Close { reason: refusal.to_string(), after_error: true }
    }
}

impl Handshake {
    fn header(&mut self, input: &[u8], out: &mut Vec<u8>) -> (usize, Step) {
        match (ProtocolHeader::detect(input), self.amqp10) {
            (ProtocolHeader::Incomplete, _) => (0, Step::More),
            (ProtocolHeader::Amqp10 | ProtocolHeader::Amqp10Sasl, Some(take_over)) => {
                let (broker, product) = (self.broker.clone(), std::mem::take(&mut self.product));
                let mechanisms = std::mem::take(&mut self.mechanisms);
                let Tune { channel_max, frame_max, heartbeat } = self.proposal;
                let limits = ConnectionLimits { channel_max, frame_max, heartbeat };
                (0, Step::Switch(take_over(broker, limits, product, mechanisms, self.standing)))
            }
            (header, _) => match header.refusal() {
                None => {
                    self.start(out);
                    (ProtocolHeader::BYTES, Step::More)
                }
                Some(ours) => {
                    out.extend_from_slice(&ours);
                    self.state = State::Done;
                    let reason = format!("expected the AMQP 0-9-1 protocol header, got {header:?}");
                    (input.len(), Step::Close { reason, after_error: false })
                }
            },
        }
    }

    fn start(&mut self, out: &mut Vec<u8>) {
        let mut properties = server_properties(&self.broker.cluster_name(), env!("CARGO_PKG_VERSION"));
        for (name, value) in &mut properties.0 {
            if name == "product" {
                *value = FieldValue::string(&self.product);
            }
        }
        self.state = State::StartOk;
        let offered = self.mechanisms.offered().join(" ");
        let start = Method::ConnectionStart {
            version_major: 0,
            version_minor: 9,
            server_properties: properties,
            mechanisms: offered.as_bytes(),
            locales: b"en_US",
        };
        write_method(out, 0, &start);
    }

    fn frame(&mut self, input: &[u8], out: &mut Vec<u8>) -> (usize, Step) {
        let settings = self.broker.authorities().settings();
        let frame_max = match self.state {
            State::Open => self.tune.frame_max,
            // The HTTP backend is often given tokens, too.
            State::StartOk if settings.tokens.is_some() || settings.providers.has_servers() => {
                LOGIN_FRAME_MAX
            }
            _ => INITIAL_FRAME_MAX,
        };
        let max_payload = frame_max as usize - frame::OVERHEAD_BYTES;
        let (frame, bytes) = match frame::next_frame(input, max_payload) {
            Ok(None) => return (0, Step::More),
            Ok(Some(found)) => found,
            Err(error) => return (input.len(), self.fail(&Failure::general(error.reply()), out)),
        };
        if frame.kind == FrameKind::Heartbeat && frame.channel == 0 {
            return (bytes, Step::More);
        }
        if frame.kind != FrameKind::Method || frame.channel != 0 {
            return (bytes, self.fail(&Failure::general(frame.unexpected()), out));
        }
        let step = match Method::decode(frame.payload) {
            Ok(method) => self.method(&method, out),
            Err(error) => self.fail(&Failure { error: error.reply(), ids: error.ids() }, out),
        };
        (bytes, step)
    }

    fn method(&mut self, method: &Method<'_>, out: &mut Vec<u8>) -> Step {
        match (&self.state, method) {
            (State::StartOk, Method::ConnectionStartOk { client_properties, mechanism, response, .. }) => {
                self.traits = ClientTraits::read(client_properties);
                self.client_properties = client_properties.clone();
                self.mechanism = (*mechanism).to_owned();
                if self.standing != Standing::Client {
                    self.propose(out);
                    return Step::More;
                }
                self.state = State::LoggingIn;
                Step::Login(self.mechanisms.proof(mechanism, response))
            }
            (State::TuneOk, Method::ConnectionTuneOk { channel_max, frame_max, heartbeat }) => {
                let answer = Tune { channel_max: *channel_max, frame_max: *frame_max, heartbeat: *heartbeat };
                match self.proposal.accept(answer) {
                    Ok(tune) => {
                        self.tune = tune;
                        self.state = State::Open;
                        Step::More
                    }
                    Err(error) => {
                        self.state = State::Done;
                        Step::Close { reason: error.to_string(), after_error: true }
                    }
                }
            }
            (State::Open, Method::ConnectionOpen { vhost }) => self.open(vhost, out),
            (_, Method::ConnectionClose { .. }) => {
                write_method(out, 0, &Method::ConnectionCloseOk {});
                self.state = State::Done;
                Step::Close { reason: "closed by the client during handshake".into(), after_error: false }
            }
            (state, _) => {
                let name = match state {
                    State::StartOk => "starting",
                    State::TuneOk => "tuning",
                    _ => "opening",
                };
                self.fail(&Failure { error: errors::unexpected_method(name), ids: method.ids() }, out)
            }
        }
    }

    fn propose(&mut self, out: &mut Vec<u8>) {
        self.state = State::TuneOk;
        write_method(out, 0, &self.proposal.proposal());
    }

    fn open(&mut self, vhost: &str, out: &mut Vec<u8>) -> Step {
        if self.standing != Standing::Client {
            let admitted = admission::admit_itself(self.broker.vhosts(), self.broker.connections(), vhost);
            return self.admitted(admitted, out);
        }
        let Some(identity) = self.identity.clone() else { return Step::More };
        Step::Admit { vhost: vhost.to_owned(), identity }
    }

    fn fail(&mut self, failure: &Failure, out: &mut Vec<u8>) -> Step {
        self.state = State::Done;
        write_close(out, failure);
        Step::Close { reason: failure.error.to_string(), after_error: true }
    }
}

/// Encodes the `connection.close` for a failure.
pub(crate) fn write_close(out: &mut Vec<u8>, failure: &Failure) {
    let text = failure.error.reply_text();
    let (class_id, method_id) = failure.ids;
    let reply_code = failure.error.code as u16;
    write_method(out, 0, &Method::ConnectionClose { reply_code, reply_text: &text, class_id, method_id });
}
