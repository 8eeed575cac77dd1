//! An OpenWire client at the level of commands, which does nothing by itself.
//!
//! It has one connection id and the session 1, and its consumers and producers are numbers in that session. Commands
//! borrow their bytes, so those of each frame are leaked: a test can then keep any command for as long as it likes.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};

pub use posthouse_openwire::primitives::Primitive;
use posthouse_openwire::primitives::{MapWriter, read_map};
pub use posthouse_openwire::*;

use crate::{Socket, tcp};

const SESSION: i64 = 1;

/// An OpenWire client at the level of commands.
pub struct OpenWirePeer {
    stream: Box<dyn Socket>,
    /// The version that was agreed on.
    pub version: Version,
    /// Its connection id. A peer that takes that of another, and its `sent`, is that client after a failover.
    pub id: &'static str,
    /// The sequence number of its last message.
    pub sent: i64,
    /// What the broker has offered.
    pub offer: WireFormatInfo<'static>,
    command_id: i32,
    /// What arrived while something else was awaited.
    passed: VecDeque<Command<'static>>,
}

impl OpenWirePeer {
    /// Connects, and sends nothing.
    #[track_caller]
    pub fn connect(address: SocketAddr) -> Self {
        Self::over(tcp(address))
    }

    /// Takes a connection, and sends nothing.
    pub fn over(socket: impl Socket) -> Self {
        static PEERS: AtomicU64 = AtomicU64::new(1);
        let id = format!("ID:test-{}-{}:1", std::process::id(), PEERS.fetch_add(1, Ordering::Relaxed)).leak();
        let (stream, version, offer) = (Box::new(socket), Version::NEWEST, WireFormatInfo::default());
        Self { stream, version, id, sent: 0, offer, command_id: 0, passed: VecDeque::new() }
    }

    /// Logs in as guest, and opens the session.
    #[track_caller]
    pub fn guest(address: SocketAddr) -> Self {
        Self::connect(address).log_in("guest", "guest", None)
    }

    /// Exchanges `WireFormatInfo`. With an inactivity of 0, neither end needs to send keep-alives.
    #[track_caller]
    pub fn negotiate(&mut self, version: Version, max_inactivity_ms: u64) {
        let own =
            WireFormatInfo { version: version.0.into(), max_inactivity_ms, ..WireFormatInfo::default() };
        self.send(own.clone());
        match self.frame().map(|frame| frame.command) {
            Some(Command::WireFormatInfo(offer)) => self.offer = offer,
            other => panic!("expected a WireFormatInfo, got {other:?}"),
        }
        self.version = own.negotiate(&self.offer).expect("a common version").version;
    }

    /// Returns its login. Without a client id it takes its connection id, as Java's client makes one up.
    pub fn connection_info<'a>(
        &self,
        user: &'a str,
        password: &'a str,
        client_id: Option<&'a str>,
    ) -> ConnectionInfo<'a> {
        ConnectionInfo {
            connection_id: self.connection_id(),
            client_id: Some(client_id.unwrap_or(self.id).into()),
            user_name: Some(user.into()),
            password: Some(password.into()),
            ..ConnectionInfo::default()
        }
    }

    /// Logs in and opens the session, and must be accepted.
    #[track_caller]
    pub fn log_in(self, user: &str, password: &str, client_id: Option<&str>) -> Self {
        let info = self.connection_info(user, password, client_id);
        self.open(info)
    }

    /// Negotiates unless it has, sends this login, and opens the session.
    #[track_caller]
    pub fn open(mut self, info: ConnectionInfo<'_>) -> Self {
        if self.offer.version == 0 {
            self.negotiate(Version::NEWEST, 0);
        }
        self.call(info);
        self.call(SessionInfo { session_id: SessionId { connection_id: self.id.into(), value: SESSION } });
        self
    }

    /// Returns the id of its connection.
    pub fn connection_id(&self) -> ConnectionId<'static> {
        ConnectionId { value: self.id.into() }
    }

    /// Returns the id of one of its consumers.
    pub fn consumer_id(&self, value: i64) -> ConsumerId<'static> {
        ConsumerId { connection_id: self.id.into(), session_id: SESSION, value }
    }

    /// Returns the id of one of its producers.
    pub fn producer_id(&self, value: i64) -> ProducerId<'static> {
        ProducerId { connection_id: self.id.into(), session_id: SESSION, value }
    }

    /// Returns the id of one of its transactions.
    pub fn transaction_id(&self, value: i64) -> TransactionId<'static> {
        TransactionId::Local(LocalTransactionId { value, connection_id: self.connection_id() })
    }

    /// Returns the command for a step of one of its transactions.
    pub fn transaction(&self, number: i64, step: TransactionStep) -> TransactionInfo<'static> {
        let (connection_id, transaction_id) = (Some(self.connection_id()), Some(self.transaction_id(number)));
        TransactionInfo { connection_id, transaction_id, step }
    }

    /// Returns the command that starts a consumer, with Java's prefetch for a queue.
    pub fn consumer<'a>(&self, number: i64, destination: Destination<'a>) -> ConsumerInfo<'a> {
        let consumer_id = self.consumer_id(number);
        ConsumerInfo { consumer_id, destination, prefetch_size: 1000, ..ConsumerInfo::default() }
    }

    /// Starts a consumer.
    #[track_caller]
    pub fn consume(&mut self, number: i64, destination: Destination<'_>) {
        self.call(self.consumer(number, destination));
    }

    /// Returns the next message of its producer 1: a persistent text of ASCII, with the usual priority.
    pub fn text<'a>(&mut self, destination: Destination<'a>, text: &str) -> Message<'a> {
        self.sent += 1;
        let producer_id = self.producer_id(1);
        Message {
            kind: MessageKind::Text,
            producer_id: Some(producer_id.clone()),
            destination,
            message_id: MessageId { producer_id, producer_sequence_id: self.sent, ..MessageId::default() },
            is_persistent: true,
            priority: 4,
            content: Some([&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat().leak()),
            ..Message::default()
        }
    }

    /// Sends such a message, and waits until it is stored.
    #[track_caller]
    pub fn publish(&mut self, destination: Destination<'_>, text: &str) {
        let message = self.text(destination, text);
        self.call(message);
    }

    /// Sends bytes.
    #[track_caller]
    pub fn send_bytes(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the broker reads");
    }

    /// Sends a command that asks for no answer.
    #[track_caller]
    pub fn send<'a>(&mut self, command: impl Into<Command<'a>>) {
        self.write(command.into(), false);
    }

    /// Sends a command that asks for an answer, and returns the id for [`Self::answer`].
    #[track_caller]
    pub fn request<'a>(&mut self, command: impl Into<Command<'a>>) -> i32 {
        self.write(command.into(), true)
    }

    #[track_caller]
    fn write(&mut self, command: Command<'_>, response_required: bool) -> i32 {
        self.command_id += 1;
        let mut bytes = Vec::new();
        Frame { command_id: self.command_id, response_required, command }.encode(self.version, &mut bytes);
        self.send_bytes(&bytes);
        self.command_id
    }

    /// Waits for the answer to a request.
    #[track_caller]
    pub fn answer(&mut self, command_id: i32) -> Result<(), Exception<'static>> {
        self.first("an answer", |command| match command {
            Command::Response(it) if it.correlation_id == command_id => Some(Ok(())),
            Command::ExceptionResponse(it) if it.correlation_id == command_id => {
                Some(Err(it.exception.clone()))
            }
            _ => None,
        })
    }

    /// Sends a command, and waits for its answer.
    #[track_caller]
    pub fn ask<'a>(&mut self, command: impl Into<Command<'a>>) -> Result<(), Exception<'static>> {
        let command_id = self.request(command);
        self.answer(command_id)
    }

    /// Sends a command that must succeed.
    #[track_caller]
    pub fn call<'a>(&mut self, command: impl Into<Command<'a>>) {
        assert_eq!(self.ask(command), Ok(()));
    }

    /// Sends a command that must fail. Returns the exception as Java prints it: `CLASS: TEXT`.
    #[track_caller]
    pub fn refused<'a>(&mut self, command: impl Into<Command<'a>>) -> String {
        self.ask(command).expect_err("an exception").to_string()
    }

    /// Returns the next dispatch, which may have no message.
    #[track_caller]
    pub fn dispatch(&mut self) -> MessageDispatch<'static> {
        self.first(
            "a dispatch",
            |it| if let Command::MessageDispatch(it) = it { Some(it.clone()) } else { None },
        )
    }

    /// Returns the message of the next dispatch.
    #[track_caller]
    pub fn message(&mut self) -> Message<'static> {
        self.dispatch().message.expect("a dispatch with a message")
    }

    /// Returns the bodies of the next messages.
    #[track_caller]
    pub fn texts(&mut self, count: usize) -> Vec<String> {
        (0..count).map(|_| text_of(&self.message())).collect()
    }

    /// Acknowledges one dispatch as consumed, and waits for the answer.
    #[track_caller]
    pub fn ack(&mut self, dispatch: &MessageDispatch<'_>) {
        self.call(ack_of(AckKind::Standard, std::slice::from_ref(dispatch)));
    }

    /// Returns the next `ConnectionError`, as Java prints its exception.
    #[track_caller]
    pub fn error(&mut self) -> String {
        self.first("a ConnectionError", |command| match command {
            Command::ConnectionError(error) => Some(error.exception.to_string()),
            _ => None,
        })
    }

    /// Returns what `pick` makes of the first command that it accepts. The others are kept.
    #[track_caller]
    pub fn first<T>(&mut self, expected: &str, pick: impl Fn(&Command<'static>) -> Option<T>) -> T {
        let mut index = 0;
        loop {
            if index == self.passed.len() {
                let Some(frame) = self.frame() else {
                    panic!("expected {expected}, but the connection has ended after {:?}", self.passed);
                };
                self.passed.push_back(frame.command);
            }
            if let Some(picked) = pick(&self.passed[index]) {
                self.passed.remove(index);
                return picked;
            }
            index += 1;
        }
    }

    /// Returns the commands that have arrived while others were awaited.
    pub fn passed(&mut self) -> Vec<Command<'static>> {
        self.passed.drain(..).collect()
    }

    /// Waits for the end of the connection, and returns the commands that have not been taken.
    #[track_caller]
    pub fn until_end(mut self) -> Vec<Command<'static>> {
        let mut commands = self.passed();
        commands.extend(std::iter::from_fn(|| self.frame()).map(|frame| frame.command));
        commands
    }

    /// Closes the connection as Java's client does, and waits for its end. The program has seen all messages.
    #[track_caller]
    pub fn close(mut self) {
        let object_id = ObjectId::Connection(self.connection_id());
        self.call(RemoveInfo { object_id, last_delivered_sequence_id: -2 });
        self.send(Command::Shutdown);
        self.until_end();
    }

    /// Reads the next frame from the socket; none when the connection has ended.
    #[track_caller]
    pub fn frame(&mut self) -> Option<Frame<'static>> {
        let mut bytes = vec![0; 4];
        self.read(&mut bytes)?;
        bytes.resize(frame_bytes(&bytes, 1 << 30).expect("the size of a frame")?, 0);
        self.read(&mut bytes[4..])?;
        Some(Frame::decode(bytes.leak(), self.version).expect("a valid frame"))
    }

    #[track_caller]
    fn read(&mut self, bytes: &mut [u8]) -> Option<()> {
        match self.stream.read_exact(bytes) {
            Ok(()) => Some(()),
            Err(end) if matches!(end.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => None,
            Err(problem) => panic!("{problem}"),
        }
    }
}

/// Returns an acknowledgement of consecutive dispatches to one consumer.
#[track_caller]
pub fn ack_of<'a>(kind: AckKind, range: &[MessageDispatch<'a>]) -> MessageAck<'a> {
    let id_of = |dispatch: Option<&MessageDispatch<'a>>| Some(dispatch?.message.as_ref()?.message_id.clone());
    MessageAck {
        destination: range[0].destination.clone(),
        consumer_id: range[0].consumer_id.clone(),
        kind,
        first_message_id: id_of(range.first()),
        last_message_id: id_of(range.last()),
        message_count: range.len() as i32,
        ..MessageAck::default()
    }
}

/// Returns the body of a text message or a bytes message.
pub fn text_of(message: &Message<'_>) -> String {
    let start = if message.kind == MessageKind::Text { 4 } else { 0 };
    String::from_utf8_lossy(message.content.and_then(|content| content.get(start..)).unwrap_or_default())
        .into()
}

/// Encodes the properties of a message, or the body of a map message.
pub fn map_of(entries: &[(&str, Primitive<'_>)]) -> Option<&'static [u8]> {
    let mut bytes = Vec::new();
    let mut map = MapWriter::new(&mut bytes);
    for (name, value) in entries {
        map.push(name, value);
    }
    Some(bytes.leak())
}

/// Returns a property of a message.
#[track_caller]
pub fn property<'a>(message: &Message<'a>, name: &str) -> Option<Primitive<'a>> {
    let entries = read_map(message.properties?).expect("a map").map(|entry| entry.expect("a valid entry"));
    entries.filter(|(other, _)| other == name).last().map(|(_, value)| value)
}
