//! An AMQP 1.0 client at the level of frames, which begins with a session on channel 0.

use std::collections::HashMap;
use std::io::{BufReader, Read, Write};
use std::net::SocketAddr;

use posthouse_amqp10::composites::performatives::{
    Attach, Begin, Detach, Disposition, Flow, Open, Performative, Transfer,
};
use posthouse_amqp10::composites::states::{Error, State};
use posthouse_amqp10::composites::termini::{Source, Target, Terminus};
use posthouse_amqp10::composites::{Binary, Field, Flag, Symbol, Text, sasl};
use posthouse_amqp10::frame::{self, AMQP_HEADER, Kind, SASL_HEADER};
use posthouse_amqp10::message::Sections;
use posthouse_amqp10::types::{Descriptor, Reader, Value, Writer};

use crate::{Socket, tcp};

/// An AMQP 1.0 client at the level of frames. Errors are their conditions.
pub struct Amqp10Peer {
    stream: BufReader<Box<dyn Socket>>,
    /// The bodies of frames that arrived while another one was awaited.
    passed_over: Vec<Vec<u8>>,
    /// The delivery count of each link.
    counts: HashMap<u32, u32>,
    next_delivery_id: u32,
    /// By channel.
    transfers_received: HashMap<u16, u32>,
    /// The channel of the frames that it sends. Handles and the ids of its deliveries are unique across channels.
    pub channel: u16,
    /// The incoming window of its flow frames.
    pub window: u32,
}

/// A whole delivery of the broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delivery {
    /// Its id.
    pub id: u32,
    /// Its sections.
    pub payload: Vec<u8>,
}

impl Delivery {
    /// The `delivery-count` of its header.
    #[track_caller]
    pub fn count(&self) -> u32 {
        self.header_field(4).and_then(|count| count.as_integer()).unwrap_or(0)
    }

    /// The `first-acquirer` of its header.
    #[track_caller]
    pub fn is_first_acquirer(&self) -> bool {
        matches!(self.header_field(3), Some(Value::Bool(true)))
    }

    #[track_caller]
    fn header_field(&self, index: usize) -> Option<Value<'_>> {
        let header = Reader::new(&self.payload).described("").and_then(|it| it.fields("")).expect("a header");
        header.flatten().nth(index)
    }

    /// The values of its message annotations of this name, which must be texts.
    #[track_caller]
    pub fn annotations(&self, name: &str) -> Vec<&str> {
        let all = Sections::parse(&self.payload).expect("a message").annotations.flatten();
        all.filter(|(key, _)| key.as_text() == Some(name))
            .map(|(_, it)| it.as_text().expect("a text"))
            .collect()
    }

    /// Its body, which must be a string.
    #[track_caller]
    pub fn text(&self) -> String {
        let sections = Sections::parse(&self.payload).expect("a message");
        sections.value().ok().and_then(|body| body.as_text()).expect("a string as the body").to_owned()
    }
}

/// The payload of a durable message whose body is `text`, with the application property `text` of the same value.
pub fn message(text: &str) -> Vec<u8> {
    let mut payload = Vec::new();
    let mut writer = Writer::new(&mut payload);
    writer.composite(0x70, |header| _ = header.bool(true));
    writer
        .descriptor(Descriptor::Code(0x74))
        .map(|map| _ = map.string("text").string(&text[..text.len().min(99)]));
    writer.descriptor(Descriptor::Code(0x77)).string(text);
    payload
}

/// The payload of a request to `/management`.
pub fn request(method: &str, path: &str, body: Value<'_>) -> Vec<u8> {
    let mut payload = Vec::new();
    let mut writer = Writer::new(&mut payload);
    writer.composite(0x73, |properties| _ = properties.ulong(1).null().string(path).string(method));
    writer.descriptor(Descriptor::Code(0x77)).value(body);
    payload
}

/// A source with only an address.
pub fn source(address: &str) -> Source<'_> {
    Source { address: Some(Text(address)), ..Source::default() }
}

fn condition(error: Option<Error<'_>>) -> String {
    error.map(|error| error.condition.0.to_owned()).unwrap_or_default()
}

impl Amqp10Peer {
    /// Logs in as guest, and begins the session.
    #[track_caller]
    pub fn guest(address: SocketAddr) -> Self {
        Self::open(address, "guest", &Open::default()).expect("an open connection")
    }

    /// Logs in as a user whose password is its name, and begins the session.
    #[track_caller]
    pub fn open(address: SocketAddr, user: &str, open: &Open<'_>) -> Result<Self, String> {
        Self::over(tcp(address), ("PLAIN", &format!("\0{user}\0{user}")), open)
    }

    /// Logs in with a password or a token, and begins the session.
    #[track_caller]
    pub fn log_in(address: SocketAddr, user: &str, secret: &str) -> Result<Self, String> {
        Self::over(tcp(address), ("PLAIN", &format!("\0{user}\0{secret}")), &Open::default())
    }

    /// Logs in on a connection with a mechanism and its response, and begins the session.
    #[track_caller]
    pub fn over(
        socket: impl Socket,
        (mechanism, response): (&str, &str),
        open: &Open<'_>,
    ) -> Result<Self, String> {
        let (stream, (passed_over, counts, transfers_received)) =
            (BufReader::new(Box::new(socket) as _), Default::default());
        let mut peer = Self {
            stream,
            passed_over,
            counts,
            next_delivery_id: 0,
            transfers_received,
            channel: 0,
            window: 1 << 30,
        };
        let mut bytes = SASL_HEADER.to_vec();
        let init = sasl::Init { mechanism: Symbol(mechanism), response: Some(Binary(response.as_bytes())) };
        frame::write(&mut bytes, Kind::Sasl, 0, &init);
        peer.write(&bytes);
        assert_eq!(peer.read::<8>(), SASL_HEADER);
        let offer = peer.read_body();
        if !sasl::Mechanisms::decode(&offer, "").expect("an offer").0.mechanisms.has(mechanism) {
            return Err("not offered".to_owned());
        }
        if sasl::Outcome::decode(&peer.read_body(), "").expect("an outcome").0.code != sasl::OK {
            return Err("login".to_owned());
        }
        peer.write(&AMQP_HEADER);
        assert_eq!(peer.read::<8>(), AMQP_HEADER);
        peer.send(open, &[]);
        peer.begin(0).map(|()| peer)
    }

    /// Begins a session, and goes on in it.
    #[track_caller]
    pub fn begin(&mut self, channel: u16) -> Result<(), String> {
        self.channel = channel;
        self.transfers_received.insert(channel, 0);
        self.send(&Begin { incoming_window: self.window, outgoing_window: 1 << 30, ..Begin::default() }, &[]);
        self.expect(|frame, _| match frame {
            Performative::Begin(_) => Some(Ok(())),
            Performative::Close(close) => Some(Err(condition(close.error))),
            _ => None,
        })
    }

    /// Writes any bytes.
    #[track_caller]
    pub fn write(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).expect("the broker reads");
    }

    /// Sends a frame.
    #[track_caller]
    pub fn send<'a>(&mut self, performative: &impl Field<'a>, payload: &[u8]) {
        let mut bytes = Vec::new();
        frame::write(&mut bytes, Kind::Amqp, self.channel, performative);
        bytes.extend_from_slice(payload);
        let size = bytes.len();
        frame::set_size(&mut bytes, 0, size);
        self.write(&bytes);
    }

    /// Takes the first frame for which `take` has a result. Others are kept for later.
    #[track_caller]
    pub fn expect<T>(&mut self, mut take: impl FnMut(Performative<'_>, &[u8]) -> Option<T>) -> T {
        let mut index = 0;
        loop {
            if index == self.passed_over.len() {
                let body = self.read_body();
                self.passed_over.push(body);
            }
            let (performative, payload) =
                Performative::parse(&self.passed_over[index]).expect("a performative");
            if let Some(result) = take(performative, payload) {
                self.passed_over.remove(index);
                return result;
            }
            index += 1;
        }
    }

    /// Attaches a link with the next handle. Returns that, and the address of the broker's terminus.
    #[track_caller]
    pub fn attach(&mut self, attach: Attach<'_>) -> Result<(u32, String), String> {
        let handle = self.counts.len() as u32;
        self.counts.insert(handle, 0);
        self.send(&Attach { handle, initial_delivery_count: Some(0), ..attach }, &[]);
        let address = self.expect(|frame, _| {
            let Performative::Attach(answer) = frame else { return None };
            let address = match (answer.is_receiver, answer.target) {
                (true, Some(Terminus::Target(target))) => Some(target.address),
                (true, coordinator) => coordinator.map(|_| None),
                (false, _) => answer.source.map(|source| source.address),
            };
            Some(address.map(|address| address.unwrap_or_default().0.to_owned()))
        });
        address.map(|address| (handle, address)).ok_or_else(|| self.detached(handle))
    }

    /// Attaches a link to an address, and waits for credit.
    #[track_caller]
    pub fn sender(&mut self, address: &str) -> Result<u32, String> {
        let target = Some(Terminus::Target(Target { address: Some(Text(address)), ..Target::default() }));
        let (handle, _) = self.attach(Attach { name: Text(address), target, ..Attach::default() })?;
        self.flow(handle);
        Ok(handle)
    }

    /// Attaches a link of this name from a source.
    #[track_caller]
    pub fn receiver(&mut self, name: &str, source: Source<'_>) -> Result<u32, String> {
        let attach =
            Attach { name: Text(name), is_receiver: true, source: Some(source), ..Attach::default() };
        self.attach(attach).map(|(handle, _)| handle)
    }

    /// Takes the next flow frame of a link.
    #[track_caller]
    pub fn flow(&mut self, handle: u32) -> Flow {
        self.expect(|frame, _| match frame {
            Performative::Flow(flow) if flow.handle == Some(handle) => Some(flow),
            _ => None,
        })
    }

    /// Sends an unsettled delivery in frames of at most 60,000 bytes. Returns its id.
    #[track_caller]
    pub fn transfer(&mut self, handle: u32, payload: &[u8], state: Option<State<'_>>) -> u32 {
        let (id, mut parts) = (self.next_delivery_id, payload.chunks(60_000).peekable());
        self.next_delivery_id += 1;
        let first = Transfer {
            handle,
            delivery_id: Some(id),
            delivery_tag: Some(Binary(b"t")),
            state,
            ..Default::default()
        };
        while let Some(part) = parts.next() {
            self.send(&Transfer { more: Flag(parts.peek().is_some()), ..first.clone() }, part);
        }
        id
    }

    /// Sends a delivery, and returns what `read` makes of its state.
    #[track_caller]
    pub fn request<T>(
        &mut self,
        handle: u32,
        payload: &[u8],
        state: Option<State<'_>>,
        read: impl Fn(State<'_>) -> T,
    ) -> T {
        let id = self.transfer(handle, payload, state);
        self.expect(|frame, _| match frame {
            Performative::Disposition(it)
                if it.is_receiver && (it.first..=it.last.unwrap_or(it.first)).contains(&id) =>
            {
                it.state.map(&read)
            }
            _ => None,
        })
    }

    /// Sends a delivery, and returns `accepted`, `released`, or the condition of a rejection.
    #[track_caller]
    pub fn outcome(&mut self, handle: u32, payload: &[u8], state: Option<State<'_>>) -> String {
        self.request(handle, payload, state, |state| match state {
            State::Accepted(_) | State::Transactional(_) => "accepted".to_owned(),
            State::Rejected(rejected) => condition(rejected.error),
            _ => "released".to_owned(),
        })
    }

    /// Sends a delivery. The error is that of its rejection, or of the end of its link or session.
    #[track_caller]
    pub fn try_publish(&mut self, handle: u32, payload: &[u8]) -> Result<(), String> {
        let id = self.transfer(handle, payload, None);
        self.expect(|frame, _| match frame {
            Performative::Disposition(it) if it.first == id => match it.state? {
                State::Rejected(rejected) => Some(Err(condition(rejected.error))),
                _ => Some(Ok(())),
            },
            Performative::Detach(detach) if detach.handle == handle => Some(Err(condition(detach.error))),
            Performative::End(end) => Some(Err(condition(end.error))),
            _ => None,
        })
    }

    /// Sends a [`message`] for each text, which must be accepted.
    #[track_caller]
    pub fn publish(&mut self, handle: u32, texts: &[&str]) {
        for text in texts {
            assert_eq!(self.outcome(handle, &message(text), None), "accepted");
        }
    }

    /// Sets the credit of a link, and the window of the session.
    #[track_caller]
    pub fn grant(&mut self, handle: u32, credit: u32, drain: bool) {
        self.send(&Flow { drain: Flag(drain), ..self.granting(handle, credit) }, &[]);
    }

    /// Takes back the credit of a link, and returns how many messages the broker says are available.
    #[track_caller]
    pub fn available(&mut self, handle: u32) -> Option<u32> {
        self.send(&Flow { echo: Flag(true), ..self.granting(handle, 0) }, &[]);
        self.flow(handle).available
    }

    fn granting(&self, handle: u32, credit: u32) -> Flow {
        Flow {
            next_incoming_id: Some(self.transfers_received[&self.channel]),
            incoming_window: self.window,
            handle: Some(handle),
            delivery_count: Some(self.counts[&handle]),
            link_credit: Some(credit),
            ..Flow::default()
        }
    }

    /// Takes the next delivery of a link; none if a flow frame for the link comes first.
    #[track_caller]
    pub fn receive(&mut self, handle: u32) -> Option<Delivery> {
        let mut payload = Vec::new();
        loop {
            let next = self.expect(|frame, part| match frame {
                Performative::Transfer(transfer) if transfer.handle == handle => {
                    payload.extend_from_slice(part);
                    Some(Ok(transfer.delivery_id.filter(|_| !transfer.more.0)))
                }
                Performative::Flow(flow) if flow.handle == Some(handle) => flow.delivery_count.map(Err),
                _ => None,
            });
            let (count, delivery) = match next {
                Ok(None) => continue,
                Ok(Some(id)) => (self.counts[&handle] + 1, Some(Delivery { id, payload })),
                Err(count) => (count, None),
            };
            self.counts.insert(handle, count);
            return delivery;
        }
    }

    /// Drains so much credit, and returns the deliveries.
    #[track_caller]
    pub fn drain(&mut self, handle: u32, credit: u32) -> Vec<Delivery> {
        self.grant(handle, credit, true);
        std::iter::from_fn(|| self.receive(handle)).collect()
    }

    /// The texts of all messages that a link has now.
    #[track_caller]
    pub fn texts(&mut self, handle: u32) -> Vec<String> {
        self.drain(handle, 100_000).iter().map(Delivery::text).collect()
    }

    /// Settles a range of deliveries.
    #[track_caller]
    pub fn settle(&mut self, first: u32, last: u32, state: State<'_>) {
        self.send(
            &Disposition { is_receiver: true, first, last: Some(last), settled: true, state: Some(state) },
            &[],
        );
    }

    /// Detaches or closes a link. Returns the error of the answer, or nothing.
    #[track_caller]
    pub fn detach(&mut self, handle: u32, closed: bool) -> String {
        self.send(&Detach { handle, closed, error: None }, &[]);
        self.detached(handle)
    }

    /// Waits until the broker detaches a link.
    #[track_caller]
    pub fn detached(&mut self, handle: u32) -> String {
        self.expect(|frame, _| match frame {
            Performative::Detach(detach) if detach.handle == handle => Some(condition(detach.error)),
            _ => None,
        })
    }

    /// Waits until the broker sends `end` or `close`, and returns that word with the error.
    #[track_caller]
    pub fn ended(&mut self) -> String {
        self.expect(|frame, _| match frame {
            Performative::End(end) => Some(format!("end {}", condition(end.error))),
            Performative::Close(close) => Some(format!("close {}", condition(close.error))),
            _ => None,
        })
    }

    /// Sends a request on a link to `/management`, and returns the status that comes on the other.
    #[track_caller]
    pub fn manage(
        &mut self,
        (requests, responses): (u32, u32),
        method: &str,
        path: &str,
        body: Value<'_>,
    ) -> String {
        self.grant(responses, 1, false);
        self.transfer(requests, &request(method, path, body), None);
        let response = self.receive(responses).expect("a response");
        Sections::parse(&response.payload)
            .expect("a message")
            .properties
            .subject
            .unwrap_or_default()
            .to_owned()
    }

    #[track_caller]
    fn read<const N: usize>(&mut self) -> [u8; N] {
        let mut bytes = [0; N];
        self.stream.read_exact(&mut bytes).expect("more from the broker");
        bytes
    }

    /// Reads the next frame that is no heartbeat.
    #[track_caller]
    fn read_body(&mut self) -> Vec<u8> {
        loop {
            let [size @ .., _, _, high, low] = self.read::<8>();
            let mut body = vec![0; u32::from_be_bytes(size) as usize - frame::HEAD_BYTES];
            self.stream.read_exact(&mut body).expect("a whole frame");
            if !body.is_empty() {
                let transfers = self.transfers_received.entry(u16::from_be_bytes([high, low])).or_default();
                *transfers += u32::from(Transfer::parse_usual(&body).is_some());
                return body;
            }
        }
    }
}
