//! A blocking MQTT connection. The load generator uses it to set up a run; its hot loops use the socket and the input
//! directly.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use posthouse_auth::scram::{SCRAM, ScramClient, prepared};
use posthouse_mqtt::client::{Client, Event, Terms};
use posthouse_mqtt::packet::{
    Connect, Kind, Login, PACKET_BYTES_MAX, Packet, Qos, SubscribeOptions, Version, next_frame, write_auth,
    write_connect, write_disconnect, write_ping,
};
use posthouse_mqtt::property::{Properties, Property, PropertyWriter};
use posthouse_mqtt::reason::Reason;
use posthouse_tls::client::ClientSettings;

use super::input::Input;
use super::socket::Socket;
use super::uri::Uri;
use super::{CLOSE_PATIENCE, PATIENCE};

/// DISCONNECT of 3.x.
const DISCONNECT_V3: [u8; 2] = [0xe0, 0];

/// An open connection.
pub struct MqttClient {
    /// Reads and writes give up after a [`TICK`](super::TICK) with `WouldBlock`.
    pub stream: Socket,
    /// Bytes that were read and not processed.
    pub input: Input,
    /// Its protocol.
    pub protocol: Client,
    /// Packets that are not written yet.
    pub out: Vec<u8>,
    version: Version,
}

/// The options of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    /// The protocol version.
    pub version: Version,
    /// The client identifier; empty for one that the broker chooses.
    pub client_id: &'a str,
    /// The keep-alive interval in seconds; 0 disables it.
    pub keep_alive_s: u16,
    /// Seconds for which the session is kept after the connection; 0 begins a new one that ends with it.
    pub expiry_s: u32,
    /// Whether to log in by SCRAM-SHA-256, which sends no password.
    pub scram: bool,
}

/// Reads a version by the names that tools have for it.
pub fn read_version(text: &str) -> Result<Version, String> {
    match text {
        "3.1" | "31" | "mqttv31" => Ok(Version::V31),
        "3.1.1" | "311" | "mqttv311" => Ok(Version::V311),
        "5" | "5.0" | "mqttv5" => Ok(Version::V5),
        _ => Err("expected 3.1, 3.1.1 or 5".to_owned()),
    }
}

/// Reads a quality of service.
pub fn read_qos(text: &str) -> Result<Qos, String> {
    let qos = text.parse().ok().and_then(|number| Qos::read(number).ok());
    qos.ok_or_else(|| "expected 0, 1 or 2".to_owned())
}

/// Fails if the packet is the broker's DISCONNECT.
pub fn refuse_end(packet: &Packet<'_>) -> Result<()> {
    match packet {
        Packet::Disconnect(end) if end.kind == Kind::Disconnect => {
            let text = end.properties.text(Property::ReasonString).unwrap_or_default();
            bail!("the broker ended the connection: {} {text}", end.reason)
        }
        _ => Ok(()),
    }
}

impl MqttClient {
    /// Connects and logs in. Returns the negotiated terms too.
    pub fn connect(uri: &Uri, tls: &ClientSettings, wanted: &Wanted<'_>) -> Result<(Self, Terms)> {
        // Some brokers know a password only as it was typed, and others only after SASLprep.
        let again = |problem| match prepared(&uri.password).filter(|_| wanted.scram) {
            Some(password) => Self::open(&Uri { password, ..uri.clone() }, tls, wanted),
            None => Err(problem),
        };
        Self::open(uri, tls, wanted).or_else(again).with_context(|| uri.address())
    }

    fn open(uri: &Uri, tls: &ClientSettings, wanted: &Wanted<'_>) -> Result<(Self, Terms)> {
        let &Wanted { version, client_id, keep_alive_s, expiry_s, scram } = wanted;
        let scram = if scram { Some(ScramClient::new(&uri.user)?) } else { None };
        let mut properties = Vec::new();
        let mut writer = PropertyWriter::new(&mut properties);
        if expiry_s > 0 {
            writer.number(Property::SessionExpiry, expiry_s);
        }
        if let Some(scram) = &scram {
            writer.bytes(Property::AuthMethod, SCRAM.as_bytes());
            writer.bytes(Property::AuthData, scram.first().as_bytes());
        }
        let own_id = format!("posthouse-{}", std::process::id());
        let connect = Connect {
            version,
            is_bridge: false,
            clean: expiry_s == 0,
            keep_alive_s,
            // Brokers assign an identifier only from MQTT 3.1.1 on.
            client_id: if client_id.is_empty() && version == Version::V31 { &own_id } else { client_id },
            will: None,
            login: match uri.user.is_empty() || scram.is_some() {
                true => Login::default(),
                false => Login { user: Some(&uri.user), password: Some(uri.password.as_bytes()) },
            },
            properties: Properties::parse(&properties, Kind::Connect)?,
        };
        let mut out = Vec::new();
        write_connect(&mut out, &connect);
        let (stream, protocol) = (Socket::connect(uri, tls)?, Client::new(version));
        let mut client = Self { stream, input: Input::new(), protocol, out, version };
        if let Some(scram) = &scram {
            client.prove(scram, uri.password.as_bytes())?;
        }
        let mut terms = None;
        client.until(PATIENCE, |_, event, _| {
            if let Event::Connected(agreed) = event {
                terms = Some(agreed);
            }
            Ok(terms.is_some())
        })?;
        Ok((client, terms.context("expected CONNACK")?))
    }

    /// Answers the broker's challenge and verifies the broker's proof. Leaves the CONNACK unprocessed.
    fn prove(&mut self, scram: &ScramClient, password: &[u8]) -> Result<()> {
        let mut expected = None;
        self.until(PATIENCE, |_, event, out| {
            if let Event::Auth(auth) = event {
                let challenge = auth.properties.binary(Property::AuthData).unwrap_or_default();
                let proof =
                    scram.answer(challenge, password).context("expected a challenge by SCRAM-SHA-256")?;
                write_auth(out, Reason::CONTINUE_AUTHENTICATION, SCRAM, proof.message.as_bytes());
                expected = Some(proof.expected);
            }
            Ok(expected.is_some())
        })?;
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some((frame, _)) = next_frame(self.input.data(), PACKET_BYTES_MAX)? {
                let Packet::ConnAck(ack) = frame.read(self.version)? else { bail!("expected CONNACK") };
                let signature = ack.properties.binary(Property::AuthData);
                if ack.code == 0 && signature != expected.as_ref().map(String::as_bytes) {
                    bail!("the broker does not know the password, so it may be another one");
                }
                return Ok(());
            }
            if !self.read()? && Instant::now() > deadline {
                bail!("expected an answer within {} s, got none", PATIENCE.as_secs());
            }
        }
    }

    /// Writes pending output.
    pub fn flush(&mut self) -> Result<()> {
        self.stream.send(&self.out).context("writing to the broker")?;
        self.out.clear();
        Ok(())
    }

    /// Reads once. Returns false when nothing came within a [`TICK`](super::TICK).
    pub fn read(&mut self) -> Result<bool> {
        self.input.fill(&self.stream)
    }

    /// Passes the buffered events to `take` until it returns true, and returns whether it did. Replies are not written
    /// yet.
    pub fn events(
        &mut self,
        mut take: impl FnMut(&mut Client, Event<'_>, &mut Vec<u8>) -> Result<bool>,
    ) -> Result<bool> {
        let mut done = 0;
        let is_enough = loop {
            let (used, event) = self.protocol.receive(&self.input.data()[done..], &mut self.out)?;
            done += used;
            let Some(event) = event else { break false };
            if take(&mut self.protocol, event, &mut self.out)? {
                break true;
            }
        };
        self.input.consume(done);
        Ok(is_enough)
    }

    /// Works like [`Self::events`], but waits for more events.
    pub fn until(
        &mut self,
        patience: Duration,
        mut take: impl FnMut(&mut Client, Event<'_>, &mut Vec<u8>) -> Result<bool>,
    ) -> Result<()> {
        let deadline = Instant::now() + patience;
        while !self.events(&mut take)? {
            self.flush()?;
            if !self.read()? && Instant::now() > deadline {
                bail!("expected an answer within {} s, got none", patience.as_secs());
            }
        }
        self.flush()
    }

    /// Subscribes, and waits until that is accepted. `early` gets messages that come before.
    pub fn subscribe(
        &mut self,
        filters: &[String],
        options: SubscribeOptions,
        mut early: impl FnMut(&mut Client, Event<'_>, &mut Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        let wanted = filters.iter().map(|filter| (filter.as_str(), options));
        let id = self.protocol.subscribe(wanted, &mut self.out);
        self.until(PATIENCE, |client, event, out| {
            let ack = match event {
                Event::Subscribed(ack) if ack.id == id => ack,
                other => return early(client, other, out).map(|()| false),
            };
            match ack.reasons.iter().zip(filters).find(|(reason, _)| reason.is_error()) {
                Some((reason, filter)) => bail!("the broker refused the subscription '{filter}': {reason}"),
                None => Ok(true),
            }
        })
    }

    /// Sends PINGREQ.
    pub fn ping(&mut self) -> Result<()> {
        write_ping(&mut self.out);
        self.flush()
    }

    /// Disconnects, and waits until the broker has read everything.
    pub fn close(mut self) -> Result<()> {
        match self.version {
            Version::V5 => write_disconnect(&mut self.out, Reason::SUCCESS, ""),
            _ => self.out.extend_from_slice(&DISCONNECT_V3),
        }
        self.flush()?;
        // Wait for the end of the stream, which `read` reports as an error.
        let deadline = Instant::now() + CLOSE_PATIENCE;
        while Instant::now() < deadline && self.read().is_ok() {
            self.input.consume(self.input.data().len());
        }
        Ok(())
    }
}
