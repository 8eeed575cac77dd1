//! The local persistent session that buffers messages for the remote broker.

use std::io;

use posthouse_mqtt::bridge::path::{BROKER_ID, BrokerId};
use posthouse_mqtt::client::{Client, Event, Terms};
use posthouse_mqtt::packet::{Connect, Kind, Login, Version, write_connect, write_disconnect};
use posthouse_mqtt::property::{Properties, Property, PropertyWriter};
use posthouse_mqtt::reason::Reason;
use posthouse_node::mqtt::sessions;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::{Bridge, subscribe_options};
use crate::opening;
use crate::shared::Rules;

/// In-flight window for a 3.1.1 broker, which has no Receive Maximum. Mosquitto disconnects a client that exceeds it.
const V3_WINDOW_MAX: u16 = 20;

/// Returns the client identifier of a bridge's session.
pub(super) fn client_id(bridge: &str) -> String {
    format!("bridge-{bridge}")
}

impl Bridge {
    /// Applies the configured subscriptions and limits to the session. Returns whether the session existed.
    pub(super) async fn prepare(&self) -> Result<bool, String> {
        self.try_to_prepare().await.map_err(|problem| format!("cannot prepare the session: {problem}"))
    }

    /// Whether the session or one of its subscriptions was deleted.
    pub(super) fn has_lost_subscriptions(&self) -> bool {
        let wanted = self.settings.topics.local_filters();
        let has_all =
            |stored: Vec<String>| wanted.iter().all(|(filter, _)| stored.iter().any(|known| known == filter));
        !self.stored_filters().is_some_and(has_all)
    }

    /// Returns the topic filters of the session, or `None` if it does not exist.
    fn stored_filters(&self) -> Option<Vec<String>> {
        sessions::filters(&self.mqtt.broker.vhost(&self.settings.vhost).ok()?, &self.info.client_id)
    }

    async fn try_to_prepare(&self) -> io::Result<bool> {
        let mut session =
            Connection::open(self, self.settings.window, Rules { delivers: false, ..self.rules() }).await?;
        if let Ok(vhost) = self.mqtt.broker.vhost(&self.settings.vhost) {
            sessions::mark_as_bridge(&self.mqtt.broker, &vhost, &self.info.client_id);
        }
        let wanted = self.settings.topics.local_filters();
        let before = self.stored_filters().unwrap_or_default();
        let old: Vec<&str> = before
            .iter()
            .map(|old| &**old)
            .filter(|old| !wanted.iter().any(|(filter, _)| filter == old))
            .collect();
        if !old.is_empty() {
            session.ask(|client, out| client.unsubscribe(old.iter().copied(), out)).await?;
        }
        if !wanted.is_empty() {
            let filters = wanted.iter().map(|&(filter, qos)| (filter, subscribe_options(qos)));
            session.ask(|client, out| client.subscribe(filters, out)).await?;
        }
        let mut out = Vec::new();
        write_disconnect(&mut out, Reason::SUCCESS, "");
        session.socket.write_all(&out).await?;
        // The session is free when its connection has ended.
        session.socket.read_to_end(&mut out).await?;
        Ok(session.terms.session_present)
    }

    /// Opens the session for a link to a broker with these terms. Returns also the identity of this broker.
    pub(super) async fn open(&mut self, remote: &Terms) -> Result<(UnixStream, Option<BrokerId>), String> {
        // The remote broker lost its session, so it reuses packet identifiers for new messages.
        let rules = Rules { resets_packet_ids: !remote.session_present, ..self.rules() };
        let taken = if self.settings.version < Version::V5 { V3_WINDOW_MAX } else { remote.receive_max };
        let opened = Connection::open(self, self.settings.window.min(taken), rules).await;
        let session = opened.map_err(|problem| format!("cannot open the session: {problem}"))?;
        if !session.terms.session_present {
            (self.is_prepared, self.is_new) = (false, true);
            return Err("the bridge's session was deleted, with its buffered messages".to_owned());
        }
        Ok((session.socket, session.terms.broker_id))
    }

    fn rules(&self) -> Rules {
        Rules {
            max_expiry_s: u32::MAX,
            prefetch: self.settings.window,
            limits: self.settings.limits,
            delivers: true,
            resets_packet_ids: false,
        }
    }
}

/// A connection to this broker.
struct Connection {
    socket: UnixStream,
    client: Client,
    terms: Terms,
}

impl Connection {
    /// Opens a bridge's session with `window` messages in flight at most. Reads nothing after CONNACK.
    async fn open(bridge: &Bridge, window: u16, rules: Rules) -> io::Result<Self> {
        let login = opening::Login::of_broker(bridge.mqtt.clone(), bridge.settings.vhost.clone(), rules);
        let mut socket = bridge.inside.connect(format!("bridge {}", bridge.settings.name), login)?;
        let mut written = Vec::new();
        let mut writer = PropertyWriter::new(&mut written);
        writer.number(Property::SessionExpiry, u32::MAX);
        writer.number(Property::ReceiveMaximum, window.into());
        writer.user(BROKER_ID, "");
        let connect = Connect {
            version: Version::V5,
            is_bridge: true,
            clean: false,
            keep_alive_s: 0,
            client_id: &bridge.info.client_id,
            will: None,
            login: Login::default(),
            properties: Properties::parse(&written, Kind::Connect).map_err(io::Error::other)?,
        };
        let mut out = Vec::new();
        write_connect(&mut out, &connect);
        socket.write_all(&out).await?;
        let mut client = Client::new(Version::V5);
        match read_one(&mut socket, &mut client).await? {
            Answer::Connected(terms) => Ok(Self { socket, client, terms }),
            Answer::Granted => Err(io::Error::other("expected CONNACK")),
        }
    }

    /// Sends SUBSCRIBE or UNSUBSCRIBE and waits for the response.
    async fn ask(&mut self, write: impl FnOnce(&mut Client, &mut Vec<u8>) -> u16) -> io::Result<()> {
        let mut out = Vec::new();
        write(&mut self.client, &mut out);
        self.socket.write_all(&out).await?;
        read_one(&mut self.socket, &mut self.client).await.map(drop)
    }
}

enum Answer {
    Connected(Terms),
    Granted,
}

/// Reads one packet, and not a byte that follows it: there may be messages behind it.
async fn read_one(socket: &mut UnixStream, client: &mut Client) -> io::Result<Answer> {
    let (mut input, mut out) = (Vec::new(), Vec::new());
    loop {
        input.push(socket.read_u8().await?);
        let (_, event) = client.receive(&input, &mut out).map_err(io::Error::other)?;
        match event {
            None => {}
            Some(Event::Connected(terms)) => return Ok(Answer::Connected(terms)),
            Some(Event::Subscribed(ack)) => {
                return match ack.reasons.iter().find(|reason| reason.is_error()) {
                    Some(reason) => Err(io::Error::other(format!("a topic filter is refused: {reason}"))),
                    None => Ok(Answer::Granted),
                };
            }
            Some(other) => return Err(io::Error::other(format!("unexpected packet: {other:?}"))),
        }
    }
}
