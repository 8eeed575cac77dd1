//! Opening a connection: protocol headers, login, limits, virtual host. Bytes in, bytes out.
//!
//! ```text
//! client                     server
//!   AMQP 3 1 0 0      ->
//!                     <-  AMQP 3 1 0 0, sasl-mechanisms
//!   sasl-init         ->
//!                     <-  sasl-outcome
//!   AMQP 0 1 0 0      ->
//!                     <-  AMQP 0 1 0 0
//!   open              ->
//!                     <-  open
//! ```

use std::sync::Arc;

use posthouse_amqp10::client::LINK_CAPABILITY;
use posthouse_amqp10::composites::performatives::{Close, Open};
use posthouse_amqp10::composites::{Field, OwnedMap, Symbols, Text, sasl};
use posthouse_amqp10::fault::{Fault, condition};
use posthouse_amqp10::frame::{self, AMQP_HEADER, Kind, MIN_MAX_BYTES, SASL_HEADER};
use posthouse_amqp10::tables;
use posthouse_auth::authorities::{Identity, Refusal};
use posthouse_model::compatibility::COMPATIBLE_VERSION;
use posthouse_model::errors::BrokerError;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_net::listen::ConnectionLimits;
use posthouse_net::protocol::{self, Opened, Opening};
use posthouse_net::sasl::Mechanisms;
use posthouse_node::broker::Broker;
use posthouse_node::session::logins::admission::{Admitted, admit_itself};
use posthouse_tls::peer::PeerNames;
use posthouse_vhosts::connection::info::Terms;
use posthouse_vhosts::connection::protocol::Protocol;

use super::connection::Connection;
use super::session::CHANNEL_MAX;
use super::terms::{Agreed, write_refusal};

/// The largest frame before the connection is open.
const FRAME_MAX: u32 = 8192;

/// The largest frame with a login that may be a token.
const LOGIN_FRAME_MAX: u32 = (64 << 10) + FRAME_MAX;

/// The shortest idle timeout that a client may have, in milliseconds.
const IDLE_MS_MIN: u32 = 1000;

const SOLE_CONNECTION: &str = "sole-connection-for-container";
const CAPABILITIES: [&str; 5] =
    ["ANONYMOUS-RELAY", "LINK_PAIR_V1_0", "DELAYED_DELIVERY", "SHARED-SUBS", SOLE_CONNECTION];

type Step = protocol::Step<Agreed>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    SaslHeader,
    Init,
    Response,
    Header,
    Open,
    /// The broker is to act next.
    Waiting,
}

/// A connection that is being opened.
pub(crate) struct Handshake {
    broker: Arc<Broker>,
    limits: ConnectionLimits,
    product: String,
    state: State,
    mechanism: String,
    mechanisms: Mechanisms,
    identity: Option<Arc<Identity>>,
    client_properties: FieldTable,
    agreed: Agreed,
    /// Whether the client is a link of this broker that needs no login.
    is_trusted: bool,
}

impl Opening for Handshake {
    type Session = Connection;

    fn certified(&mut self, names: PeerNames) {
        self.mechanisms.certified = names.user;
    }

    fn mechanisms(&mut self) -> Option<&mut Mechanisms> {
        Some(&mut self.mechanisms)
    }

    fn input(&mut self, input: &[u8], out: &mut Vec<u8>) -> (usize, Step) {
        let settings = self.broker.authorities().settings();
        let takes_tokens = settings.tokens.is_some() || settings.providers.has_servers();
        let (kind, max) = match self.state {
            State::Waiting => return (0, Step::More),
            State::SaslHeader | State::Header => return self.header(input, out),
            State::Init | State::Response => {
                (Kind::Sasl, if takes_tokens { LOGIN_FRAME_MAX } else { FRAME_MAX })
            }
            State::Open => (Kind::Amqp, FRAME_MAX),
        };
        let (bytes, step) = match frame::next(input, kind, max) {
            Ok(None) => return (0, Step::More),
            Ok(Some(frame)) if frame.body.is_empty() => (frame.bytes, Ok(Step::More)),
            Ok(Some(frame)) if kind == Kind::Sasl => (frame.bytes, self.log_in(frame.body, out)),
            Ok(Some(frame)) => (frame.bytes, self.open(frame.body, out)),
            Err(error) => (input.len(), Err(error.into())),
        };
        (bytes, step.unwrap_or_else(|fault| self.fail(kind, &fault, out)))
    }

    fn logged_in(&mut self, identity: Arc<Identity>, out: &mut Vec<u8>) {
        (self.identity, self.state) = (Some(identity), State::Header);
        frame::write(out, Kind::Sasl, 0, &sasl::Outcome { code: sasl::OK });
    }

    fn admitted(&mut self, admitted: Result<Admitted, BrokerError>, out: &mut Vec<u8>) -> Step {
        let admitted = match admitted {
            Ok(admitted) => admitted,
            Err(error) => return self.fail(Kind::Amqp, &error.into(), out),
        };
        let agreed = Agreed { greeting: self.greeting(), ..std::mem::take(&mut self.agreed) };
        let terms = Terms {
            mechanism: std::mem::take(&mut self.mechanism),
            channel_max: agreed.channel_max + 1,
            frame_max: agreed.frame_max_out,
            heartbeat_s: agreed.heartbeat_s,
        };
        let (protocol, client_properties) = (Protocol::Amqp10, std::mem::take(&mut self.client_properties));
        Step::Open(Box::new(Opened { protocol, admitted, client_properties, client_id: None, terms, agreed }))
    }

    fn refused(&mut self, refusal: &Refusal, out: &mut Vec<u8>) -> Step {
        frame::write(out, Kind::Sasl, 0, &sasl::Outcome { code: sasl::REFUSED });
        Step::Close { reason: refusal.to_string(), after_error: true }
    }
}

impl Handshake {
    /// Creates the handshake of a connection whose protocol header is still in its input.
    pub(crate) fn new(
        broker: Arc<Broker>,
        limits: ConnectionLimits,
        product: String,
        mechanisms: Mechanisms,
    ) -> Self {
        let (mechanism, identity, client_properties, agreed) = Default::default();
        let state = State::SaslHeader;
        Self {
            broker,
            limits,
            product,
            state,
            mechanism,
            mechanisms,
            identity,
            client_properties,
            agreed,
            is_trusted: false,
        }
    }

    /// Skips the login, for a link of this broker that may do everything.
    pub(crate) fn trusted(self) -> Self {
        Self { state: State::Header, is_trusted: true, ..self }
    }

    fn header(&mut self, input: &[u8], out: &mut Vec<u8>) -> (usize, Step) {
        let Some(header) = input.first_chunk::<8>() else { return (0, Step::More) };
        let (expected, next) = match self.state {
            State::SaslHeader => (SASL_HEADER, State::Init),
            _ => (AMQP_HEADER, State::Open),
        };
        out.extend_from_slice(&expected);
        if *header != expected {
            let reason = format!("expected the AMQP 1.0 protocol header {expected:?}, got {header:?}");
            return (input.len(), Step::Close { reason, after_error: true });
        }
        if next == State::Init {
            let mechanisms = Symbols(self.mechanisms.offered());
            frame::write(out, Kind::Sasl, 0, &sasl::Mechanisms { mechanisms });
        }
        self.state = next;
        (header.len(), Step::More)
    }

    fn log_in(&mut self, body: &[u8], out: &mut Vec<u8>) -> Result<Step, Fault> {
        let response = if self.state == State::Init {
            let (init, _) = sasl::Init::decode(body, "the login")?;
            init.mechanism.0.clone_into(&mut self.mechanism);
            if init.response.is_none() && self.mechanism == "PLAIN" {
                self.state = State::Response;
                frame::write(out, Kind::Sasl, 0, &sasl::Challenge::default());
                return Ok(Step::More);
            }
            init.response.unwrap_or_default()
        } else {
            sasl::Response::decode(body, "the login")?.0.response
        };
        self.state = State::Waiting;
        Ok(Step::Login(self.mechanisms.proof(&self.mechanism, response.0)))
    }

    fn open(&mut self, body: &[u8], out: &mut Vec<u8>) -> Result<Step, Fault> {
        let (open, _) = Open::decode(body, "the first frame")?;
        let frame_max = open.max_frame_size.unwrap_or(u32::MAX);
        if frame_max < MIN_MAX_BYTES {
            let why = format!("expected a max-frame-size of at least {MIN_MAX_BYTES}, got {frame_max}");
            return Err(Fault::new(condition::FRAME_SIZE_TOO_SMALL, why));
        }
        let ConnectionLimits { channel_max: sessions, frame_max: frame_max_in, heartbeat: idle_s } =
            self.limits;
        let heartbeat_s = match open.idle_time_out.unwrap_or(0) {
            0 => idle_s,
            ms @ ..IDLE_MS_MIN => {
                let why = format!("expected an idle-time-out of at least {IDLE_MS_MIN} ms, got {ms}");
                return Err(Fault::new(condition::NOT_ALLOWED, why));
            }
            ms => (ms / 2000).clamp(1, if idle_s == 0 { u16::MAX } else { idle_s }.into()) as u16,
        };
        self.agreed = Agreed {
            container: open.container_id.0.into(),
            is_sole: open.desired_capabilities.has(SOLE_CONNECTION),
            is_link: open.desired_capabilities.has(LINK_CAPABILITY),
            frame_max_in,
            frame_max_out: frame_max.min(frame_max_in),
            channel_max: sessions.wrapping_sub(1).min(CHANNEL_MAX).min(open.channel_max.unwrap_or(u16::MAX)),
            heartbeat_s,
            idle_s,
            product: self.product.as_str().into(),
            greeting: Vec::new(),
        };
        self.client_properties = tables::read_lossy(open.properties);
        self.client_properties.0.push(("container_id".to_owned(), FieldValue::string(open.container_id.0)));
        self.state = State::Waiting;
        let vhost = open.hostname.and_then(|name| name.0.strip_prefix("vhost:")).unwrap_or("/").to_owned();
        if self.is_trusted {
            let admitted = admit_itself(self.broker.vhosts(), self.broker.connections(), &vhost);
            return Ok(self.admitted(admitted, out));
        }
        Ok(self.identity.clone().map_or(Step::More, |identity| Step::Admit { vhost, identity }))
    }

    fn greeting(&self) -> Vec<u8> {
        let node = &self.broker.settings().node_name;
        let properties = OwnedMap::new(|map| {
            map.symbol("cluster_name").string(&self.broker.cluster_name()).symbol("node").string(node);
            map.symbol("platform").string("Rust").symbol("product").string(&self.product);
            map.symbol("version").string(COMPATIBLE_VERSION);
            map.symbol("posthouse_version").string(env!("CARGO_PKG_VERSION"));
        });
        let link = self.agreed.is_link.then_some(LINK_CAPABILITY);
        let open = Open {
            container_id: Text(node),
            max_frame_size: Some(self.agreed.frame_max_in),
            channel_max: Some(self.agreed.channel_max),
            // Less than half of what is enforced, as the specification advises.
            idle_time_out: Some(u32::from(self.agreed.idle_s) * 500).filter(|ms| *ms > 0),
            offered_capabilities: Symbols(CAPABILITIES.into_iter().chain(link).collect()),
            properties: properties.pairs(),
            ..Open::default()
        };
        let mut bytes = Vec::new();
        frame::write(&mut bytes, Kind::Amqp, 0, &open);
        bytes
    }

    /// This client returns a connection to its application as soon as any `open` arrives, so its refusal has none.
    fn is_rabbitmq_java_client(&self) -> bool {
        let has = |name, text: &str| self.client_properties.get(name) == Some(&FieldValue::string(text));
        has("product", "RabbitMQ") && has("platform", "Java")
    }

    fn fail(&mut self, layer: Kind, fault: &Fault, out: &mut Vec<u8>) -> Step {
        self.state = State::Waiting;
        match layer {
            Kind::Sasl => _ = frame::write(out, layer, 0, &sasl::Outcome { code: sasl::REFUSED }),
            Kind::Amqp if self.is_rabbitmq_java_client() => {
                // With this condition the client throws the same class of exception as when RabbitMQ refuses it.
                let fault = Fault::new(condition::NOT_ALLOWED, &fault.description);
                frame::write(out, layer, 0, &Close { error: Some(fault.error()) });
            }
            Kind::Amqp => write_refusal(out, &self.broker, &self.product, fault.error()),
        }
        Step::Close { reason: fault.to_string(), after_error: true }
    }
}
