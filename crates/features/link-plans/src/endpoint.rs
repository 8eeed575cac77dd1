//! The URIs of links: `amqp://user:password@host:port/vhost?heartbeat=5`, with the query of RabbitMQ's Erlang client.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use posthouse_model::uri::{self, Uri};

/// How this broker treats a connection of one of its own links.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// As that of any client.
    Client,
    /// It needs no login, and may do everything.
    Trusted,
    /// The same, and its messages are not routed: they enter the queue that their channel has last declared, with the
    /// exchange and key that they were published with.
    Enqueuing,
}

/// A broker that a link connects to. It is shown without its login and its query.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Without a host it is this broker.
    pub uri: Uri,
    /// Seconds between heartbeats; 0 for none.
    pub heartbeat_s: u16,
    /// How long connecting and logging in may take.
    pub timeout: Duration,
    /// The most channels of a connection.
    pub channel_max: u16,
    /// The largest frame.
    pub frame_max: u32,
    /// Whether the client's certificate is its login.
    pub is_external: bool,
    /// Whether the server's certificate is verified.
    pub verifies: bool,
    /// The name in the server's certificate, unless that is the host.
    pub server_name: Option<String>,
    /// The authorities, unless they are the system's.
    pub ca_file: Option<PathBuf>,
    /// The client's certificate and its key.
    pub own: Option<(PathBuf, PathBuf)>,
    /// Present if it is spoken to in AMQP 1.0.
    pub amqp10: Option<Amqp10>,
}

/// What only the URIs of AMQP 1.0 say.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Amqp10 {
    /// How to log in, unless that follows from the login or is `EXTERNAL`.
    pub sasl: Option<Sasl>,
    /// The name by which the server is opened, unless that is its host or a virtual host.
    pub hostname: Option<String>,
    /// The container id, which JMS calls the client id.
    pub container: Option<String>,
}

/// A way to log in by AMQP 1.0.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Sasl {
    /// With the user and the password.
    Plain,
    /// Without them.
    Anonymous,
    /// Without that layer of the protocol.
    None,
}

impl Endpoint {
    /// Reads a URI. No error has its password.
    pub(super) fn parse(text: &str, is_amqp10: bool) -> Result<Self, String> {
        let (address, query) = text.trim().split_once('?').unwrap_or((text.trim(), ""));
        if query.contains('@') {
            return Err("expected no @ after ?; in a password, write ? as %3F".to_owned());
        }
        let uri = uri::amqp(address)?;
        if uri.vhost.contains('@') && !uri.given.login {
            return Err("expected no @ after the host; in a password, write / as %2F".to_owned());
        }
        let mut endpoint = Self {
            uri,
            heartbeat_s: 10,
            timeout: Duration::from_secs(20),
            channel_max: 2047,
            frame_max: 131_072,
            is_external: false,
            verifies: true,
            server_name: None,
            ca_file: None,
            own: None,
            amqp10: is_amqp10.then(Amqp10::default),
        };
        let (mut certificate, mut key) = (None, None);
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            match (name, uri::decode(value)?) {
                ("certfile", path) => certificate = Some(path.into()),
                ("keyfile", path) => key = Some(path.into()),
                (_, value) => {
                    endpoint.set(name, &value).map_err(|expected| format!("{name:.40}: {expected}"))?
                }
            }
        }
        endpoint.own = match (certificate, key) {
            (None, Some(_)) => return Err("expected certfile beside keyfile".to_owned()),
            // One file may have both.
            (certificate, key) => certificate.map(|file: PathBuf| (file.clone(), key.unwrap_or(file))),
        };
        endpoint.check_amqp10()?;
        match endpoint.names_files() && !endpoint.uri.is_secure {
            true => Err("expected amqps:// with files of certificates".to_owned()),
            false => Ok(endpoint),
        }
    }

    /// The Erlang client takes 0 for no limit, and the defaults here are as large as is useful.
    fn set(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        fn number<T: std::str::FromStr>(value: &str) -> Result<T, &'static str> {
            value.parse().map_err(|_| "expected a number in its range")
        }
        match (name, value) {
            ("connection_timeout" | "channel_max" | "frame_max", "0") => {}
            ("heartbeat", _) => self.heartbeat_s = number(value)?,
            ("connection_timeout", _) => self.timeout = Duration::from_millis(number::<u32>(value)?.into()),
            ("channel_max", _) => self.channel_max = number(value)?,
            ("frame_max", _) => self.frame_max = number::<u32>(value)?.clamp(4096, 1 << 20),
            ("auth_mechanism", _) => match &*value.to_ascii_lowercase() {
                "external" => self.is_external = true,
                "plain" | "amqplain" => {}
                _ => return Err("expected plain or external"),
            },
            ("verify", "verify_peer" | "verify_none") => self.verifies = value == "verify_peer",
            ("verify", _) => return Err("expected verify_peer or verify_none"),
            ("server_name_indication", _) => {
                self.server_name = (value != "disable").then(|| value.to_owned())
            }
            ("cacertfile", _) => self.ca_file = Some(value.into()),
            // It means something to a server only, but RabbitMQ's examples have it.
            ("fail_if_no_peer_cert", _) => {}
            ("idle_time_out", _) if self.amqp10.is_some() => {
                self.heartbeat_s = number::<u32>(value)?.div_ceil(1000).try_into().unwrap_or(u16::MAX);
            }
            ("max_frame_size", _) if self.amqp10.is_some() => {
                self.frame_max = number::<u32>(value)?.clamp(512, 1 << 20)
            }
            _ => return self.set_amqp10(name, value),
        }
        Ok(())
    }

    fn set_amqp10(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        match (&mut self.amqp10, name, value) {
            (Some(own), "sasl", "plain") => own.sasl = Some(Sasl::Plain),
            (Some(own), "sasl", "anon") => own.sasl = Some(Sasl::Anonymous),
            (Some(own), "sasl", "none") => own.sasl = Some(Sasl::None),
            (Some(_), "sasl", "external") => self.is_external = true,
            (Some(_), "sasl", _) => return Err("expected plain, anon, external or none"),
            (Some(_), "hostname" | "container_id", _) if !(1..=512).contains(&value.len()) => {
                return Err("expected 1 to 512 bytes");
            }
            (Some(own), "container_id", _) => own.container = Some(value.to_owned()),
            (Some(own), "hostname", _) => match value.strip_prefix("vhost:") {
                Some(vhost) => (self.uri.vhost, self.uri.given.vhost) = (vhost.to_owned(), true),
                None => own.hostname = Some(value.to_owned()),
            },
            _ => return Err("this parameter of a URI is not supported"),
        }
        Ok(())
    }

    fn check_amqp10(&self) -> Result<(), &'static str> {
        let Some(Amqp10 { sasl, hostname, .. }) = &self.amqp10 else { return Ok(()) };
        if sasl.is_some_and(|sasl| (sasl == Sasl::Plain) != self.uri.given.login) {
            Err("sasl: expected a user and a password with plain, and neither with anon or none")
        } else if hostname.is_some() && self.names_vhost() {
            Err("hostname: expected vhost:NAME in a URI with a path or without a host")
        } else {
            Ok(())
        }
    }

    /// Whether it has a virtual host. Most brokers of AMQP 1.0 know none.
    pub fn names_vhost(&self) -> bool {
        self.amqp10.is_none() || self.is_local() || self.uri.given.vhost
    }

    /// This broker, as the link itself.
    pub(super) fn local() -> Vec<Self> {
        Self::parse("amqp://", false).into_iter().collect()
    }

    /// Whether it is this broker.
    pub fn is_local(&self) -> bool {
        !self.uri.given.host
    }

    /// Whether it is this broker without a login, where a link may do everything.
    pub fn is_trusted(&self) -> bool {
        self.is_local() && !self.uri.given.login
    }

    /// Whether the broker reads files for it.
    pub fn names_files(&self) -> bool {
        self.ca_file.is_some() || self.own.is_some()
    }

    /// Makes a URI without a host and a virtual host mean this one.
    pub(super) fn place_in(&mut self, vhost: &str) {
        if self.is_local() && !self.uri.given.vhost {
            vhost.clone_into(&mut self.uri.vhost);
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Uri { host, port, is_secure, vhost, .. } = &self.uri;
        f.write_str(if *is_secure { "amqps://" } else { "amqp://" })?;
        match host.contains(':') {
            _ if self.is_local() => {}
            true => write!(f, "[{host}]:{port}")?,
            false => write!(f, "{host}:{port}")?,
        }
        if self.names_vhost() { write!(f, "/{}", uri::encode(vhost)) } else { Ok(()) }
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_is_read_and_the_login_is_never_shown() {
        let far = Endpoint::parse(
            "amqps://ann:secret@[::1]/a%2Fb?heartbeat=3&certfile=c&verify=verify_none",
            false,
        )
        .unwrap();
        assert_eq!(
            (far.to_string(), far.heartbeat_s, far.verifies),
            ("amqps://[::1]:5671/a%2Fb".into(), 3, false)
        );
        assert_eq!(far.own, Some(("c".into(), "c".into())));
        let [trusted, with_login] =
            ["amqp:///v", "amqp://ann:secret@"].map(|text| Endpoint::parse(text, false).unwrap());
        assert!(trusted.is_trusted() && with_login.is_local() && !with_login.is_trusted() && !far.is_local());
        for bad in [
            "http://h",
            "amqp://a:x?secret@h",
            "amqp://a:1/secret@h",
            "amqp://h?password=secret",
            "amqp://h?cacertfile=c",
        ] {
            assert!(!Endpoint::parse(bad, false).unwrap_err().contains("secret"), "{bad}");
        }
    }
}
