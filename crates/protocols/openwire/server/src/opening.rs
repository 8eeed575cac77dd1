//! Opening a connection: the format, the login and the virtual host.
//!
//! ```text
//! client                  broker
//!   WireFormatInfo  ->
//!                   <-  WireFormatInfo
//!   ConnectionInfo  ->
//!                   <-  BrokerInfo
//! ```
//!
//! The `ConnectionInfo` stays in the input, and the open connection answers it when it has the client id.

use std::sync::Arc;

use posthouse_auth::authorities::{Identity, Refusal};
use posthouse_model::errors::BrokerError;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_net::protocol::{self, Opened};
use posthouse_node::broker::Broker;
use posthouse_node::session::logins::Proof;
use posthouse_node::session::logins::admission::Admitted;
use posthouse_openwire::{
    BrokerId, BrokerInfo, Command, ConnectionInfo, Frame, Response, Terms, Version, WireFormatInfo,
    exception, frame_bytes,
};
use posthouse_tls::peer::PeerNames;
use posthouse_vhosts::connection::info;
use posthouse_vhosts::connection::protocol::Protocol;

use crate::Shared;
use crate::answers::Caller;
use crate::connection::Connection;
use crate::fault::Fault;
use crate::registering::{CONNECTION_ID, check_ids};

/// The largest frame before the login, which may be a token.
const FRAME_BYTES_MAX: usize = 72 << 10;

/// More than a frame has besides the body of its message.
const BESIDE_BODY_BYTES: usize = 1 << 20;

/// The terms that were agreed on.
#[derive(Debug)]
pub(crate) struct Agreed {
    pub(crate) shared: Arc<Shared>,
    pub(crate) version: Version,
    pub(crate) frame_bytes_max: usize,
    /// Half heartbeat intervals after which a silent client is given up.
    pub(crate) silence_max: u16,
    /// The user name in the login, as it was sent.
    pub(crate) user_name: Option<String>,
}

type Step = protocol::Step<Agreed>;

/// A connection that is being opened.
pub(crate) struct Opening {
    broker: Arc<Broker>,
    shared: Arc<Shared>,
    /// Set once the formats are exchanged.
    terms: Option<Terms>,
    properties: FieldTable,
    /// The user whom the client's certificate names.
    certified: Option<String>,
    /// Set once `ConnectionInfo` is read.
    login: Option<Login>,
    /// Set between the login and the admission.
    identity: Option<Arc<Identity>>,
}

struct Login {
    caller: Caller,
    user_name: Option<String>,
    vhost: String,
    mechanism: String,
}

impl Opening {
    pub(crate) fn new(broker: Arc<Broker>, shared: Arc<Shared>) -> Self {
        let properties = FieldTable::default();
        Self { broker, shared, terms: None, properties, certified: None, login: None, identity: None }
    }

    fn version(&self) -> Version {
        self.terms.map_or(Version::NEWEST, |terms| terms.version)
    }

    fn frame_bytes_max(&self) -> usize {
        self.broker.settings().max_message_bytes as usize + BESIDE_BODY_BYTES
    }

    fn read(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<(usize, Step), Fault> {
        let Some(bytes) = frame_bytes(input, FRAME_BYTES_MAX)?.filter(|bytes| *bytes <= input.len()) else {
            return Ok((0, Step::More));
        };
        let frame = Frame::decode(&input[..bytes], self.version())?;
        let caller = Caller::of(&frame);
        match frame.command {
            Command::WireFormatInfo(info) if self.terms.is_none() => self.negotiate(&info, out)?,
            other if self.terms.is_none() => return Err(unexpected("WireFormatInfo", &other)),
            Command::ConnectionInfo(info) => return Ok((0, self.log_in(caller, &info, out))),
            // A client connects at once, and logs in when its program first uses the connection.
            Command::KeepAlive => Frame::new(Command::KeepAlive).encode(self.version(), out),
            Command::Shutdown => {}
            Command::ConnectionControl(_) | Command::RemoveInfo(_) => {
                if let Some(correlation_id) = caller.correlation_id() {
                    Frame::new(Response { correlation_id }).encode(self.version(), out);
                }
            }
            Command::BrokerInfo(_) => return Err(Fault::unsupported("networks of brokers")),
            other => return Err(unexpected("ConnectionInfo", &other)),
        }
        Ok((bytes, Step::More))
    }

    fn negotiate(&mut self, peer: &WireFormatInfo<'_>, out: &mut Vec<u8>) -> Result<(), Fault> {
        let own = WireFormatInfo::of_broker(self.frame_bytes_max(), env!("CARGO_PKG_VERSION"));
        let terms = own.negotiate(peer);
        Frame::new(own).encode(Version::NEWEST, out);
        self.terms = Some(terms?);
        self.describe("product", peer.provider_name.as_deref().or(Some("OpenWire client")));
        self.describe("version", peer.provider_version.as_deref());
        self.describe("platform", peer.platform.as_deref());
        Ok(())
    }

    fn describe(&mut self, property: &str, text: Option<&str>) {
        self.properties.0.extend(text.map(|text| (property.to_owned(), FieldValue::string(text))));
    }

    fn log_in(&mut self, caller: Caller, info: &ConnectionInfo<'_>, out: &mut Vec<u8>) -> Step {
        if let Err(fault) = check_ids(info) {
            return self.refuse(caller, &fault, fault.to_string(), out);
        }
        self.describe("client_id", info.client_id.as_deref());
        self.describe(CONNECTION_ID, Some(&info.connection_id.value));
        let user_name = info.user_name.as_deref().unwrap_or_default();
        // As in MQTT, a virtual host may precede the user.
        let named = user_name.rsplit_once(':').filter(|(vhost, _)| self.broker.vhost(vhost).is_ok());
        let (vhost, user) = named.unwrap_or((&self.shared.vhost, user_name));
        let proof = match (user, info.password.as_deref().unwrap_or_default()) {
            ("", "") => self.certified.clone().map_or_else(Proof::anonymous, Proof::Certificate),
            // A token needs no user.
            (user, password) => Proof::password(user, password.as_bytes()),
        };
        let (user_name, mechanism) =
            (info.user_name.as_deref().map(String::from), proof.mechanism().to_owned());
        self.login = Some(Login { caller, user_name, vhost: vhost.to_owned(), mechanism });
        Step::Login(proof)
    }

    fn refuse(&self, caller: Caller, fault: &Fault, reason: String, out: &mut Vec<u8>) -> Step {
        caller.write_error(fault, self.version(), out);
        Step::Close { reason, after_error: true }
    }

    fn caller(&self) -> Caller {
        self.login.as_ref().map_or(Caller::NONE, |login| login.caller)
    }
}

fn unexpected(expected: &str, got: &Command<'_>) -> Fault {
    Fault::new(exception::IO, format_args!("expected {expected}, got {}", got.name()))
}

impl protocol::Opening for Opening {
    type Session = Connection;

    fn certified(&mut self, names: PeerNames) {
        self.certified = names.user;
    }

    fn input(&mut self, input: &[u8], out: &mut Vec<u8>) -> (usize, Step) {
        if let Some(login) = &self.login {
            let admit = |identity| Step::Admit { vhost: login.vhost.clone(), identity };
            return (0, self.identity.take().map_or(Step::More, admit));
        }
        self.read(input, out)
            .unwrap_or_else(|fault| (input.len(), self.refuse(Caller::NONE, &fault, fault.to_string(), out)))
    }

    fn may_idle(&self) -> bool {
        self.terms.is_some() && self.login.is_none()
    }

    fn logged_in(&mut self, identity: Arc<Identity>, _: &mut Vec<u8>) {
        self.identity = Some(identity);
    }

    fn admitted(&mut self, admitted: Result<Admitted, BrokerError>, out: &mut Vec<u8>) -> Step {
        let admitted = match admitted {
            Ok(admitted) => admitted,
            Err(error) => return self.refuse(self.caller(), &error.clone().into(), error.to_string(), out),
        };
        let Some((login, terms)) = self.login.take().zip(self.terms) else { return Step::More };
        let node: &str = &self.broker.settings().node_name;
        let (broker_id, broker_name) = (Some(BrokerId { value: node.into() }), Some(node.into()));
        Frame::new(BrokerInfo { broker_id, broker_name, ..BrokerInfo::default() }).encode(terms.version, out);
        // The broker's own limit keeps this below a minute.
        let heartbeat_s = (terms.max_inactivity_ms / 3000).max((terms.max_inactivity_ms > 0).into());
        let silence_max = terms.max_inactivity_ms.checked_div(heartbeat_s * 500).unwrap_or_default() + 3;
        let frame_bytes_max = self.frame_bytes_max();
        Step::Open(Box::new(Opened {
            protocol: Protocol::OpenWire,
            admitted,
            client_properties: std::mem::take(&mut self.properties),
            client_id: None,
            terms: info::Terms {
                mechanism: login.mechanism,
                channel_max: 0,
                frame_max: u32::try_from(frame_bytes_max).unwrap_or(u32::MAX),
                heartbeat_s: heartbeat_s as u16,
            },
            agreed: Agreed {
                shared: self.shared.clone(),
                version: terms.version,
                frame_bytes_max,
                silence_max: silence_max as u16,
                user_name: login.user_name,
            },
        }))
    }

    fn refused(&mut self, refusal: &Refusal, out: &mut Vec<u8>) -> Step {
        // The reason would tell a stranger which users exist.
        let text = format!("User name [{}] or password is invalid.", refusal.user());
        self.refuse(self.caller(), &Fault::new(exception::SECURITY, text), refusal.to_string(), out)
    }
}
