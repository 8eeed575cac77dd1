//! CONNECT and CONNECTED.

use std::borrow::Cow;

use crate::Version;
use crate::error::{StompError, number};
use crate::frame::{Command, Frame};
use crate::write::FrameWriter;

/// The shortest interval of heartbeats, as in RabbitMQ.
const BEAT_MS_MIN: u64 = 1_000;

/// Intervals in which nothing comes from a client before it counts as gone.
const SILENT_INTERVALS: u64 = 2;

/// What a client asks for when it connects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Connect<'a> {
    /// The newest version that both sides have.
    pub version: Version,
    /// The virtual host, or the name by which the client has reached the broker.
    pub host: Option<Cow<'a, str>>,
    /// The user.
    pub login: Option<Cow<'a, str>>,
    /// The password or token.
    pub passcode: Option<Cow<'a, str>>,
    /// ActiveMQ's name of a client, which owns named subscriptions.
    pub client_id: Option<Cow<'a, str>>,
    /// The heartbeats.
    pub beats: Beats,
}

/// The agreed intervals of heartbeats in milliseconds; 0 for none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Beats {
    /// Those of the broker.
    pub sent_ms: u64,
    /// Those of the client.
    pub expected_ms: u64,
}

impl<'a> Connect<'a> {
    /// Reads the first frame of a connection.
    ///
    /// # Errors
    /// It is another frame, has no version in common with the broker, or has invalid heartbeats.
    pub fn read(frame: &Frame<'a>) -> Result<Self, StompError> {
        if frame.command != Command::Connect {
            let detail = format!("expected CONNECT first, got {}", frame.command.name());
            return Err(StompError::new("Illegal command", detail));
        }
        let offered = frame.header("accept-version").unwrap_or("1.0".into());
        let is_offered = |version: &Version| offered.split(',').any(|name| name.trim() == version.name());
        let version = Version::ALL
            .into_iter()
            .rfind(is_offered)
            .ok_or_else(|| StompError::new("Version mismatch", "Supported versions are 1.0,1.1,1.2\n"))?;
        let filled = |name| frame.header(name).filter(|value| !value.is_empty());
        Ok(Self {
            version,
            host: filled("host"),
            login: filled("login"),
            passcode: filled("passcode"),
            client_id: filled("client-id"),
            beats: filled("heart-beat").map_or(Ok(Beats::default()), |value| Beats::agree(&value))?,
        })
    }
}

impl Beats {
    fn agree(asked: &str) -> Result<Self, StompError> {
        const EXPECTED: &str = "two numbers of milliseconds with a comma";
        let invalid = || StompError::invalid_header("heart-beat", EXPECTED, asked);
        let (of_client, of_broker) = asked.split_once(',').ok_or_else(invalid)?;
        let agree = |text| match number::<u32>("heart-beat", text, EXPECTED).map_err(|_| invalid())? {
            0 => Ok(0),
            ms => Ok(u64::from(ms).max(BEAT_MS_MIN)),
        };
        Ok(Self { sent_ms: agree(of_broker)?, expected_ms: agree(of_client)? })
    }

    /// Returns the whole seconds of one interval that is short enough for both directions; 0 for none.
    pub fn interval_s(self) -> u16 {
        let shortest = [self.sent_ms, self.expected_ms].into_iter().filter(|ms| *ms > 0).min();
        u16::try_from(shortest.unwrap_or(0) / 1_000).unwrap_or(u16::MAX)
    }

    /// Returns how many halves of that interval a client may be silent; none if it sends no heartbeats.
    pub fn silence_max(self) -> Option<u16> {
        let half_ms = u64::from(self.interval_s()) * 500;
        let halves =
            (self.expected_ms > 0).then(|| (SILENT_INTERVALS * self.expected_ms).div_ceil(half_ms) + 1)?;
        u16::try_from(halves).ok()
    }
}

/// Appends CONNECTED.
pub fn write_connected(out: &mut Vec<u8>, version: Version, beats: Beats, (server, session): (&str, &str)) {
    FrameWriter::begin(out, "CONNECTED", Version::V10)
        .header("version", version.name())
        .header("server", server)
        .header("session", session)
        .header("heart-beat", format!("{},{}", beats.sent_ms, beats.expected_ms))
        .end(b"");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::tests::frame;

    #[test]
    fn newest_common_version_is_chosen() {
        let version = |headers: &str| {
            Connect::read(&frame(format!("CONNECT\n{headers}\n\0").as_bytes())).map(|it| it.version).ok()
        };
        assert_eq!(version(""), Some(Version::V10));
        assert_eq!(version("accept-version:1.1, 2.0,1.0\n"), Some(Version::V11));
        assert_eq!(version("accept-version:2.0\n"), None);
    }

    #[test]
    fn each_direction_keeps_its_own_interval() {
        let timing = |asked| Beats::agree(asked).map(|beats| (beats.interval_s(), beats.silence_max())).ok();
        assert_eq!(timing("0,0"), Some((0, None)));
        assert_eq!(timing("10,0"), Some((1, Some(5))));
        assert_eq!(timing("0,2500"), Some((2, None)));
        assert_eq!(timing("60000, 1000"), Some((1, Some(241))));
        assert_eq!([timing("5"), timing("1,-1")], [None, None]);
    }
}
