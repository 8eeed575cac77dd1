//! The two modes without messages: many idle connections, many declared queues.

use std::time::Instant;

use anyhow::{Context, Result, bail};
use posthouse_amqp::frame::{FrameKind, next_frame};
use posthouse_amqp::method::{Method, write_method};
use serde::Serialize;

use crate::amqp::declarations;
use crate::amqp::plan::Plan;
use crate::results::process::Process;
use crate::results::report::count;
use posthouse_client::amqp_client::{CHANNEL, Client, refuse_close};
use posthouse_client::input::Input;
use posthouse_client::socket::Socket;

/// Requests sent before their replies are read.
const PIPELINE: usize = 256;

/// How fast objects were created, and their cost to the broker.
#[derive(Serialize, Debug)]
pub(crate) struct Objects {
    kind: &'static str,
    count: usize,
    seconds: f64,
    per_s: f64,
    /// Growth of the broker's resident memory per object, after `--seconds` without activity.
    rss_bytes_each: Option<f64>,
}

impl Objects {
    /// Formats the result as one line.
    pub(crate) fn to_text(&self) -> String {
        let mut text = format!(
            "{:<16}{:>14}/s  ({} in {:.3} s)\n",
            self.kind,
            count(self.per_s),
            self.count,
            self.seconds
        );
        if let Some(bytes) = self.rss_bytes_each {
            text += &format!("{:<16}{:.2} KiB RSS each\n", "broker", bytes / 1024.0);
        }
        text
    }
}

/// Opens `n` connections one after the other and holds them.
pub(crate) fn connections(plan: &Plan, n: usize) -> Result<Objects> {
    hold(n, plan.broker_pid, plan.seconds, |_| Ok(Client::connect(&plan.uri)?.stream))
}

/// Opens `n` connections of any protocol, and measures the broker's memory after some seconds without activity.
pub(crate) fn hold(
    n: usize,
    broker_pid: Option<u32>,
    quiet_s: f64,
    open: impl Fn(usize) -> Result<Socket>,
) -> Result<Objects> {
    let measure = Measure::begin(broker_pid)?;
    let name = |number: usize| format!("connection {} of {n}", number + 1);
    // Only the sockets stay: on a small machine, the buffers of many clients would take the memory that is measured.
    let sockets: Vec<_> =
        (0..n).map(|number| open(number).with_context(|| name(number))).collect::<Result<_>>()?;
    let objects = measure.end("connections", n, quiet_s)?;
    // One that the broker has closed for its silence would make the others look smaller.
    let mut input = Input::new();
    for (number, socket) in sockets.iter().enumerate() {
        socket.tcp().set_nonblocking(true)?;
        while input.fill(socket).with_context(|| name(number))? {
            input.consume(input.data().len());
        }
    }
    Ok(objects)
}

/// Declares `n` queues in a pipeline, and deletes them again.
pub(crate) fn declares(plan: &Plan, n: usize) -> Result<Objects> {
    let mut client = Client::open(&plan.uri)?;
    let names: Vec<String> = (0..n).map(|queue| plan.queue_name(queue)).collect();
    let measure = Measure::begin(plan.broker_pid)?;
    pipeline(&mut client, &names, |queue| {
        declarations::queue_declaration(plan, queue, plan.queue_args.clone())
    })?;
    let objects = measure.end("declares", n, plan.seconds)?;
    if !plan.keep {
        let delete = |queue| Method::QueueDelete { queue, if_unused: false, if_empty: false, nowait: false };
        pipeline(&mut client, &names, delete)?;
    }
    client.close();
    Ok(objects)
}

/// Measures the time and memory that objects take.
pub(crate) struct Measure {
    broker: Option<Process>,
    rss: u64,
    start: Instant,
}

impl Measure {
    /// Starts the clock and notes the broker's memory.
    pub(crate) fn begin(broker_pid: Option<u32>) -> Result<Self> {
        let broker = broker_pid.map(Process::of).transpose()?;
        let rss = broker.map(|b| b.rss_bytes()).transpose()?.unwrap_or(0);
        Ok(Self { broker, rss, start: Instant::now() })
    }

    /// Returns the growth of the broker's memory until now for each of `n` objects, if it is watched.
    pub(crate) fn rss_bytes_each(&self, n: usize) -> Result<Option<f64>> {
        let Some(broker) = &self.broker else { return Ok(None) };
        Ok(Some((broker.rss_bytes()? as f64 - self.rss as f64) / n.max(1) as f64))
    }

    /// Stops the clock, and looks at the broker's memory after some seconds without activity.
    pub(crate) fn end(self, kind: &'static str, n: usize, quiet_s: f64) -> Result<Objects> {
        let seconds = self.start.elapsed().as_secs_f64();
        if self.broker.is_some() {
            std::thread::sleep(std::time::Duration::from_secs_f64(quiet_s));
        }
        let rss_bytes_each = self.rss_bytes_each(n)?;
        Ok(Objects { kind, count: n, seconds, per_s: n as f64 / seconds.max(1e-9), rss_bytes_each })
    }
}

/// Sends one request per name, up to [`PIPELINE`] ahead of the replies.
pub(crate) fn pipeline<'n>(
    client: &mut Client,
    names: &'n [String],
    request: impl Fn(&'n str) -> Method<'n>,
) -> Result<()> {
    let (mut sent, mut answered) = (0, 0);
    let mut bytes = Vec::new();
    while answered < names.len() {
        let end = (answered + PIPELINE).min(names.len());
        for name in &names[sent..end] {
            write_method(&mut bytes, CHANNEL, &request(name));
        }
        sent = end;
        client.write_all(&bytes)?;
        bytes.clear();
        answered += answers(client)?;
        if answered > sent {
            bail!("expected {sent} answers, got {answered}");
        }
    }
    Ok(())
}

/// Waits for input and counts the replies in it.
fn answers(client: &mut Client) -> Result<usize> {
    let deadline = Instant::now() + std::time::Duration::from_secs(60);
    while !client.input.fill(&client.stream)? {
        if Instant::now() > deadline {
            bail!("expected an answer within 60 s, got none");
        }
    }
    let mut n = 0;
    while let Some((frame, used)) = next_frame(client.input.data(), client.max_payload)? {
        if frame.kind == FrameKind::Method {
            let method = Method::decode(frame.payload)?;
            refuse_close(&method)?;
            n += usize::from(matches!(method, Method::QueueDeclareOk { .. } | Method::QueueDeleteOk { .. }));
        }
        client.input.consume(used);
    }
    Ok(n)
}
