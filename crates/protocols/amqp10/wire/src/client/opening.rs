//! From the protocol header to the attached link.

use super::{Awaited, Client, Filter, LINK_CAPABILITY, Problem, Request, Role, WINDOW};
use crate::composites::performatives::{Attach, Begin, FIRST, Open, SETTLED, UNSETTLED};
use crate::composites::states::{Outcome, Released};
use crate::composites::termini::{Source, Target, Terminus};
use crate::composites::{Binary, Field, OwnedMap, Symbol, Symbols, Text, sasl};
use crate::frame::{self, AMQP_HEADER, Kind, MIN_MAX_BYTES, SASL_HEADER};
use crate::types::Descriptor;

const TOPIC: &str = "topic";
const QUEUE: &str = "queue";

/// The durability of a terminus that keeps its unsettled deliveries too.
const UNSETTLED_STATE: u32 = 2;

/// Returns the capability of an address, and the rest of it. Unless it is told of a queue, Artemis makes a topic of a
/// new name, which drops messages. Paths and its own `ADDRESS::QUEUE` say what they are.
fn kind_of(address: &str) -> (Option<&str>, &str) {
    match address.split_once("://") {
        Some((kind @ (QUEUE | TOPIC), name)) => (Some(kind), name),
        _ if address.starts_with('/') || address.contains("::") => (None, address),
        _ => (Some(QUEUE), address),
    }
}

impl Filter {
    /// With Apache's descriptors, as Qpid JMS sends them.
    fn encoded(&self) -> OwnedMap {
        OwnedMap::new(|map| {
            if let Some(selector) = &self.selector {
                map.symbol("jms-selector").descriptor(Descriptor::Code(0x468c_0000_0004)).string(selector);
            }
            if self.no_local {
                map.symbol("no-local").descriptor(Descriptor::Code(0x468c_0000_0003)).list(|_| {});
            }
        })
    }
}

impl Client {
    pub(super) fn on_header(
        &mut self,
        input: &[u8],
        own: [u8; 8],
        next: Awaited,
    ) -> Result<Option<usize>, Problem> {
        let Some(&header) = input.first_chunk::<8>() else { return Ok(None) };
        self.awaited = next;
        match header {
            _ if header == own => Ok(Some(header.len())),
            SASL_HEADER => Err(Problem::of("the server requires SASL")),
            AMQP_HEADER => Err(Problem::of("the server has no SASL; add sasl=none to the URI")),
            _ => Err(Problem::of("expected AMQP 1.0, got other bytes; check the port and the scheme")),
        }
    }

    pub(super) fn on_login(&mut self, body: &[u8]) -> Result<(), Problem> {
        let Some((mechanism, response)) = self.request.login.take() else {
            let (sasl::Outcome { code }, _) = Field::decode(body, "the login").map_err(Problem::of)?;
            if code != sasl::OK {
                return Err(Problem::of(format_args!("the login was refused with the SASL code {code}")));
            }
            self.open();
            return Ok(());
        };
        let (sasl::Mechanisms { mechanisms }, _) = Field::decode(body, "the login").map_err(Problem::of)?;
        if !mechanisms.has(mechanism) {
            let offered = mechanisms.0.join(", ");
            return Err(Problem::of(format_args!(
                "expected the SASL mechanism {mechanism}, got {offered:.200}"
            )));
        }
        let init = sasl::Init { mechanism: Symbol(mechanism), response: Some(Binary(&response)) };
        frame::write(&mut self.out, Kind::Sasl, 0, &init);
        self.awaited = Awaited::Outcome;
        Ok(())
    }

    pub(super) fn open(&mut self) {
        let Request { container, hostname, frame_max, idle_ms, .. } = &self.request;
        let properties = OwnedMap::new(|map| _ = map.symbol("product").string("Posthouse"));
        let open = Open {
            container_id: Text(container),
            hostname: Some(Text(hostname)),
            max_frame_size: Some(*frame_max),
            idle_time_out: Some(*idle_ms).filter(|ms| *ms > 0),
            desired_capabilities: Symbols(vec![LINK_CAPABILITY]),
            properties: properties.pairs(),
            ..Open::default()
        };
        self.out.extend_from_slice(&AMQP_HEADER);
        frame::write(&mut self.out, Kind::Amqp, 0, &open);
        self.awaited = Awaited::Header;
    }

    pub(super) fn on_open(&mut self, open: &Open<'_>) -> Result<(), Problem> {
        let frame_max = open.max_frame_size.unwrap_or(u32::MAX);
        if frame_max < MIN_MAX_BYTES {
            let why = format!("expected a max-frame-size of at least {MIN_MAX_BYTES}, got {frame_max}");
            return Err(Problem::of(why));
        }
        self.frame_max_out = self.frame_max_out.min(frame_max as usize);
        self.peer.idle_ms = open.idle_time_out.filter(|ms| *ms > 0);
        self.peer.knows_links = open.offered_capabilities.has(LINK_CAPABILITY);
        self.write(&Begin { incoming_window: WINDOW, outgoing_window: WINDOW, ..Begin::default() });
        // ActiveMQ knows a topic by a prefix that it announces, and others by the capability.
        let prefix = open.properties.get("topic-prefix").ok().flatten().and_then(|value| value.as_text());
        self.attach(prefix.unwrap_or_default());
        self.awaited = Awaited::Begin;
        Ok(())
    }

    fn attach(&mut self, topic_prefix: &str) {
        let ((kind, name), filter) = match &self.request.role {
            Role::Send(address) => (kind_of(address), OwnedMap::default()),
            Role::Receive(address, filter) => (kind_of(address), filter.encoded()),
        };
        let is_topic = kind == Some(TOPIC);
        let address = [if is_topic { topic_prefix } else { "" }, name].concat();
        let (address, capabilities) = (Some(Text(&address)), Symbols(kind.into_iter().collect()));
        let durable = Some(UNSETTLED_STATE);
        let (source, target) = match self.request.role {
            Role::Send(_) => {
                let outcomes =
                    ["amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list"];
                let source = Source { outcomes: Symbols(outcomes.to_vec()), ..Source::default() };
                (Some(source), Target { address, durable, capabilities, ..Target::default() })
            }
            Role::Receive(..) => {
                let (expiry_policy, default_outcome) =
                    (Some(Symbol("never")), Some(Outcome::Released(Released {})));
                let source = Source {
                    address,
                    durable,
                    expiry_policy,
                    default_outcome,
                    capabilities,
                    filter: filter.pairs(),
                    ..Source::default()
                };
                (Some(source), Target::default())
            }
        };
        let attach = Attach {
            name: Text(&self.request.name),
            is_receiver: !self.sends(),
            snd_settle_mode: Some(UNSETTLED),
            rcv_settle_mode: Some(FIRST),
            source,
            target: Some(Terminus::Target(target)),
            initial_delivery_count: self.sends().then_some(0),
            ..Attach::default()
        };
        frame::write(&mut self.out, Kind::Amqp, 0, &attach);
    }

    pub(super) fn on_begin(&mut self, begin: &Begin) {
        (self.session.next_incoming_id, self.session.room) = (begin.next_outgoing_id, begin.incoming_window);
        self.awaited = Awaited::Attach;
    }

    pub(super) fn on_attach(&mut self, attach: &Attach<'_>) -> Result<(), Problem> {
        self.awaited = Awaited::Detach;
        match (&self.request.role, &attach.source, &attach.target) {
            (Role::Send(_), _, None) | (Role::Receive(..), None, _) => return Ok(()),
            (Role::Send(_), ..) => self.peer.message_max = attach.max_message_size.filter(|max| *max > 0),
            _ if attach.snd_settle_mode == Some(SETTLED) => {
                return Err(Problem::of("the server would settle messages before they are safe"));
            }
            (Role::Receive(_, filter), Some(source), _)
                if source.filter.len() < filter.encoded().pairs().len() =>
            {
                return Err(Problem::of("the server does not apply the selector or no-local"));
            }
            // The next connection would skip what was published meanwhile.
            (Role::Receive(address, _), Some(source), _)
                if source.is_copying() && kind_of(address).0 != Some(TOPIC) =>
            {
                return Err(Problem::of(
                    "expected a queue or topic://, got a stream or another node that copies",
                ));
            }
            _ => self.link.delivery_count = attach.initial_delivery_count.unwrap_or(0),
        }
        self.awaited = Awaited::Traffic;
        Ok(())
    }
}
