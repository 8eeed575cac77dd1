//! A connection with its session: the login, the beginning and the end.

use anyhow::{Context, Result, bail, ensure};
use posthouse_amqp10::composites::performatives::{Attach, Begin, Close, Detach, End, Open, Performative};
use posthouse_amqp10::composites::states::Error;
use posthouse_amqp10::composites::{Binary, Field, Symbol, Text, sasl};
use posthouse_amqp10::frame::{self, AMQP_HEADER, Kind, SASL_HEADER};

use crate::queues::wire::Wire;
use posthouse_client::uri::Uri;

/// The longest frame that the broker may send.
pub(super) const FRAME_BYTES_MAX: u32 = 1 << 20;

/// Transfers that the session takes and sends. It is so wide that only credit limits them.
pub(super) const WINDOW: u32 = i32::MAX as u32;

/// A session that has begun.
pub(super) struct Session {
    /// Its connection.
    pub(super) wire: Wire,
    /// The longest frame that the broker takes.
    pub(super) frame_bytes_max: u32,
    /// The broker's answer.
    pub(super) begun: Begin,
}

impl Session {
    /// Connects, logs in and begins.
    pub(super) fn begin(uri: &Uri) -> Result<Self> {
        Self::open(uri).with_context(|| uri.address())
    }

    fn open(uri: &Uri) -> Result<Self> {
        let mut wire = Wire::connect(uri)?;
        log_in(&mut wire, uri)?;
        exchange_headers(&mut wire, AMQP_HEADER)?;
        let (mut out, hostname) = (Vec::new(), format!("vhost:{}", uri.vhost));
        let open = Open {
            container_id: Text("posthouse-bench"),
            hostname: Some(Text(&hostname)),
            max_frame_size: Some(FRAME_BYTES_MAX),
            ..Open::default()
        };
        write(&mut out, &open);
        write(&mut out, &Begin { incoming_window: WINDOW, outgoing_window: WINDOW, ..Begin::default() });
        wire.send(&out)?;
        let frame_bytes_max = wait_for(&mut wire, "open", |performative| match performative {
            Performative::Open(open) => Some(open.max_frame_size.unwrap_or(u32::MAX)),
            _ => None,
        })?;
        let begun = wait_for(&mut wire, "begin", |performative| match performative {
            Performative::Begin(begin) => Some(begin.clone()),
            _ => None,
        })?;
        Ok(Self { wire, frame_bytes_max, begun })
    }

    /// Attaches the link, and returns the broker's initial delivery count. A refusal follows as a detach.
    pub(super) fn attach(&mut self, attach: &Attach<'_>) -> Result<u32> {
        let mut out = Vec::new();
        write(&mut out, attach);
        self.wire.send(&out)?;
        wait_for(&mut self.wire, "attach", |performative| match performative {
            Performative::Attach(attach) => Some(attach.initial_delivery_count.unwrap_or(0)),
            _ => None,
        })
    }

    /// Writes the last frames, and waits until the broker has processed everything.
    pub(super) fn close(mut self, last: &[u8]) -> Result<()> {
        let mut out = last.to_vec();
        write(&mut out, &End::default());
        self.wire.send(&out)?;
        wait_for(&mut self.wire, "end", |it| {
            matches!(it, Performative::End(End { error: None })).then_some(())
        })?;
        out.clear();
        write(&mut out, &Close::default());
        self.wire.send(&out)?;
        wait_for(&mut self.wire, "close", |it| matches!(it, Performative::Close(_)).then_some(()))
    }
}

/// Appends a frame of the session.
pub(super) fn write<'a>(out: &mut Vec<u8>, performative: &impl Field<'a>) {
    frame::write(out, Kind::Amqp, 0, performative);
}

/// Fails if the performative ends the link, the session or the connection.
pub(super) fn refuse_end(performative: &Performative<'_>) -> Result<()> {
    let (what, error) = match performative {
        Performative::Detach(Detach { error, .. }) => ("link", error),
        Performative::End(End { error }) => ("session", error),
        Performative::Close(Close { error }) => ("connection", error),
        _ => return Ok(()),
    };
    let Error { condition, description, .. } = error.clone().unwrap_or_default();
    bail!("the broker ended the {what}: {} {}", condition.0, description.unwrap_or_default().0)
}

fn exchange_headers(wire: &mut Wire, header: [u8; 8]) -> Result<()> {
    wire.send(&header)?;
    let answer = wire.wait_for("a protocol header", |input| {
        Ok(input.first_chunk::<8>().map(|answer| (answer.len(), Some(*answer))))
    })?;
    ensure!(answer == header, "expected the header of AMQP 1.0, got {}", answer.escape_ascii());
    Ok(())
}

fn log_in(wire: &mut Wire, uri: &Uri) -> Result<()> {
    exchange_headers(wire, SASL_HEADER)?;
    let next = |input: &[u8]| {
        Ok(frame::next(input, Kind::Sasl, FRAME_BYTES_MAX)?
            .map(|frame| (frame.bytes, Some(frame.body.to_vec()))))
    };
    wire.wait_for("the mechanisms of SASL", next)?;
    let (mut out, response) = (Vec::new(), format!("\0{}\0{}", uri.user, uri.password));
    let init = sasl::Init { mechanism: Symbol("PLAIN"), response: Some(Binary(response.as_bytes())) };
    frame::write(&mut out, Kind::Sasl, 0, &init);
    wire.send(&out)?;
    let outcome = wire.wait_for("the outcome of the login", next)?;
    let (sasl::Outcome { code }, _) = Field::decode(&outcome, "the outcome of the login")?;
    ensure!(code == sasl::OK, "the broker refused the login of {} with code {code}", uri.user);
    Ok(())
}

/// Waits for a performative that `pick` accepts, and passes over others unless they end something.
fn wait_for<T>(wire: &mut Wire, what: &str, pick: impl Fn(&Performative<'_>) -> Option<T>) -> Result<T> {
    wire.wait_for(what, |input| {
        let Some(frame) = frame::next(input, Kind::Amqp, FRAME_BYTES_MAX)? else { return Ok(None) };
        if frame.body.is_empty() {
            return Ok(Some((frame.bytes, None)));
        }
        let (performative, _) = Performative::parse(frame.body)?;
        let picked = pick(&performative);
        if picked.is_none() {
            refuse_end(&performative)?;
        }
        Ok(Some((frame.bytes, picked)))
    })
}
