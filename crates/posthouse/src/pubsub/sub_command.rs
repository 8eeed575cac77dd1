//! `posthouse sub`: which messages, how many, and how they are shown.

use std::io::{self, ErrorKind, IsTerminal, Write};
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;

use super::access::Access;
use super::destination::PlaceArgs;
use super::format::{self, Arrived, Format};
use super::{Failure, over_amqp, over_http, over_mqtt, over_topics};
use posthouse_client::uri::Protocol;

/// Buffered output is written once it reaches this size.
const WRITE_BYTES: usize = 64 << 10;

/// Flags of `posthouse sub`.
#[derive(Args, Debug)]
pub(crate) struct SubArgs {
    #[command(flatten)]
    pub(super) access: Access,
    #[command(flatten)]
    pub(super) place: PlaceArgs,
    /// Stop after this many messages
    #[arg(short, long, value_name = "N")]
    pub(super) count: Option<u64>,
    /// Stop when no message has arrived for this long; exit code 27 if there were fewer than --count
    #[arg(short = 'W', long, value_name = "SECONDS")]
    timeout: Option<u32>,
    /// MQTT: keep the session of --client-id and its messages for this long after disconnecting
    #[arg(long, value_name = "SECONDS", requires = "client_id", default_value_t = 0)]
    pub(super) session: u32,
    /// Begin a stream at "first", "last", "next", a number, or an age such as 1h; a topic also at a time, but not at
    /// "last"
    #[arg(short, long, value_name = "OFFSET")]
    pub(super) offset: Option<String>,
    /// Print what a queue or a topic of Kafka holds now, remove nothing, and stop; needs http:// or https://
    #[arg(short, long)]
    pub(super) browse: bool,
    /// Print lines like this: %t topic, %p payload, %x payload in hexadecimal, %l its length, %q QoS, %r 1 if retained,
    /// %e exchange, %k key, %U time, %{NAME} property or header; of a record %P partition, %o offset, %T timestamp
    #[arg(short = 'F', long, value_name = "FORMAT", default_value = "%p", value_parser = format::read)]
    format: Format,
    /// Print topic and payload
    #[arg(short, long, conflicts_with = "format")]
    verbose: bool,
    /// Print lines of JSON, with all properties
    #[arg(short = 'J', long, conflicts_with_all = ["format", "verbose"])]
    json: bool,
    /// Print payloads as they are, without an end of line
    #[arg(long, conflicts_with_all = ["format", "verbose", "json"])]
    pub(super) raw: bool,
}

/// Prints messages and counts them.
pub(super) struct Printer {
    format: Format,
    is_terminal: bool,
    pending: Vec<u8>,
    wanted: Option<u64>,
    printed: u64,
    timeout: Option<Duration>,
    last: Instant,
}

/// The reader of standard output has closed it.
#[derive(Debug, thiserror::Error)]
#[error("standard output is closed")]
struct OutputClosed;

/// Subscribes and prints messages as the flags specify.
pub(super) fn run(args: &SubArgs) -> Result<(), Failure> {
    let protocol = args.access.uri.protocol;
    args.access.check().and_then(|()| args.place.check(protocol)).map_err(Failure::Usage)?;
    if args.browse && protocol != Protocol::Http {
        return Err(Failure::Usage("--browse: expected an http:// or https:// address".to_owned()));
    }
    if args.browse && args.offset.is_some() && args.place.kafka_topic.is_none() {
        return Err(Failure::Usage("expected --kafka-topic with both --browse and --offset".to_owned()));
    }
    let mut printer = args.printer();
    let ended = match protocol {
        _ if printer.is_enough() => Ok(()),
        Protocol::Mqtt => over_mqtt::subscribe(args, &args.place.topic, &mut printer),
        Protocol::Amqp => over_amqp::subscribe(args, &mut printer),
        Protocol::Http if let Some(topic) = &args.place.kafka_topic => {
            over_topics::subscribe(args, topic, &mut printer)
        }
        Protocol::Http => {
            let queue = args.place.queue.as_deref();
            let expected = "expected --queue with http://, or -T for a topic of Kafka";
            let queue = queue.ok_or_else(|| Failure::Usage(expected.to_owned()))?;
            if args.offset.is_some() {
                crate::cli::warn(format_args!("sub: --offset has no effect on a queue with http://"));
            }
            let print = if args.browse { over_topics::browse_queue } else { over_http::subscribe };
            print(args, queue, &mut printer)
        }
    };
    // Messages may have arrived together with an error.
    match ended.and(printer.flush()) {
        // As with `| head -1`.
        Err(error) if error.is::<OutputClosed>() => Ok(()),
        Err(error) => Err(Failure::State(error)),
        Ok(()) => printer.verdict(),
    }
}

impl SubArgs {
    fn printer(&self) -> Printer {
        let format = match (self.json, self.raw, self.verbose) {
            (true, ..) => Format::Json,
            (_, true, _) => Format::Raw,
            (.., true) => Format::Line(vec![
                format::Part::Topic,
                format::Part::Text(" ".to_owned()),
                format::Part::Payload,
            ]),
            _ => self.format.clone(),
        };
        Printer {
            format,
            is_terminal: io::stdout().is_terminal(),
            pending: Vec::new(),
            wanted: self.count,
            printed: 0,
            timeout: self.timeout.map(|seconds| Duration::from_secs(seconds.into())),
            last: Instant::now(),
        }
    }
}

impl Printer {
    /// Prints a message. The output is buffered until the next [`Self::flush`].
    pub(super) fn print(&mut self, message: &Arrived<'_>) -> Result<()> {
        self.format.write(message, self.is_terminal, &mut self.pending);
        self.printed += 1;
        self.last = Instant::now();
        if self.pending.len() >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    /// Writes the buffered output.
    pub(super) fn flush(&mut self) -> Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let mut output = io::stdout().lock();
        let written = output.write_all(&self.pending).and_then(|()| output.flush());
        self.pending.clear();
        written.map_err(|error| match error.kind() {
            ErrorKind::BrokenPipe => OutputClosed.into(),
            _ => anyhow::Error::new(error).context("standard output"),
        })
    }

    /// Returns how many more messages are wanted.
    pub(super) fn left(&self) -> u64 {
        self.wanted.map_or(u64::MAX, |wanted| wanted.saturating_sub(self.printed))
    }

    /// Returns whether there are as many messages as wanted.
    pub(super) fn is_enough(&self) -> bool {
        self.left() == 0
    }

    /// Returns whether enough messages have arrived or the timeout has expired.
    pub(super) fn is_done(&self) -> bool {
        self.is_enough() || self.timeout.is_some_and(|timeout| self.last.elapsed() >= timeout)
    }

    fn verdict(&self) -> Result<(), Failure> {
        match (self.wanted, self.timeout) {
            (Some(wanted), Some(timeout)) if !self.is_enough() => {
                let (printed, seconds) = (self.printed, timeout.as_secs());
                let text = format!("expected {wanted} messages, got {printed}, and none for {seconds} s");
                Err(Failure::TooLate(text))
            }
            _ => Ok(()),
        }
    }
}
