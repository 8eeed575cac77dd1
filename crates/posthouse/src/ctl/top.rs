//! `posthouse top`: redraws three listings of `ctl`. It reads no keys and leaves the terminal in its usual mode, so
//! nothing has to be restored when a signal ends it.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, IsTerminal, Write};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use posthouse_admin::natural;
use posthouse_model::support::sort::ColdSort;
use posthouse_vhosts::queue::role::QueueRole;
use serde_json::{Value, json};

use super::client::{self, CtlError, Endpoint, Target};
use super::command_line::{self, Asked};
use super::over_http::{self, RemoteArgs};
use crate::cli;
use crate::output::one_line::escaped;

/// How long old figures stay on the screen while the broker does not answer.
const PATIENCE: Duration = Duration::from_secs(15);

/// Flags of `posthouse top`.
#[derive(clap::Args, Debug)]
pub(crate) struct TopArgs {
    /// The virtual host; that of the context, or /, unless given
    #[arg(short = 'p', long)]
    vhost: Option<String>,
    /// What comes first
    #[arg(long, value_enum, default_value = "length")]
    sort: Order,
    /// Show only names that contain this text
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// Time between two screens
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    interval: u64,
    /// Stop after this many screens; one unless the output is a terminal
    #[arg(short, long, value_name = "N")]
    count: Option<u64>,
    /// Data directory of a local broker (default: as for serve)
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Configuration file of a local broker
    #[arg(long, value_name = "FILE")]
    config: Option<String>,
    /// Control socket of a local broker
    #[arg(long, value_name = "PATH")]
    control_socket: Option<String>,
    #[command(flatten)]
    remote: RemoteArgs,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Order {
    #[value(alias = "lag")]
    Length,
    Rate,
    Delay,
    Name,
}

/// A queue, a topic or a group. A figure that the broker does not know is none, and never zero.
struct Row {
    name: String,
    length: Option<f64>,
    rate: Option<f64>,
    delay: Option<f64>,
    cells: Vec<String>,
}

/// The headings of a table, of which the last is that of the names, and its rows.
type Table = (&'static [&'static str], Vec<Row>);

const QUEUES: &[&str] = &["LENGTH", "IN/S", "OUT/S", "DELAY", "UNACKED", "CONSUMERS", "QUEUE"];
const TOPICS: &[&str] = &["RECORDS", "IN/S", "PARTITIONS", "TOPIC OR STREAM"];
const GROUPS: &[&str] = &["LAG", "DELAY", "MEMBERS", "GROUP"];

/// Asks one broker again and again.
struct Watch {
    broker: Target,
    vhost: String,
    /// When each stream was last listed, and its row. The broker lists no rates of streams.
    streams: HashMap<String, (Instant, Value)>,
}

pub(crate) fn run(args: TopArgs) -> ExitCode {
    match show(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(CtlError::Usage(problem)) => cli::fail(cli::USAGE, format_args!("top: {problem}")),
        Err(error) => cli::fail(cli::STATE, format_args!("top: {}", reason(error))),
    }
}

fn show(args: TopArgs) -> Result<(), CtlError> {
    let Ok(Asked::Request(mut request)) = command_line::parse(vec!["list_queues".to_owned()]) else {
        return Err(CtlError::State("this build cannot list queues".to_owned()));
    };
    (request.data_dir, request.config, request.control_socket) =
        (args.data_dir, args.config, args.control_socket);
    (request.remote, request.timeout) = (args.remote, Some(PATIENCE));
    request.args.extend(args.vhost.map(|vhost| ("vhost".to_owned(), vhost.into())));
    over_http::resolve(&mut request)?;
    let mut watch =
        Watch { broker: super::target(&request)?, vhost: request.vhost().into(), streams: HashMap::new() };
    let (is_live, interval) = (io::stdout().is_terminal(), Duration::from_secs(args.interval));
    // A wrong address or login ends the command here. Later, the broker may only be restarting.
    client::keeping_warnings(|| watch.sample(&mut Vec::new())).0?;
    let mut pause = Duration::from_secs(u64::from(!watch.streams.is_empty()));
    for _ in 0..args.count.unwrap_or(if is_live { u64::MAX } else { 1 }) {
        std::thread::sleep(std::mem::replace(&mut pause, interval));
        let mut lines = vec![watch.title()];
        let (sample, warnings) = client::keeping_warnings(|| watch.sample(&mut lines));
        lines.extend(warnings);
        match sample {
            Ok(mut tables) => {
                tables.iter_mut().for_each(|(_, rows)| arrange(rows, args.filter.as_deref(), args.sort));
                let height = if is_live { terminal_height() } else { usize::MAX };
                lines.extend(lay_out(&tables, height.saturating_sub(lines.len() + 1)));
            }
            Err(error) if is_live => lines.push(reason(error)),
            Err(error) => return Err(error),
        }
        // The cursor goes home, and the terminal cuts long lines off instead of wrapping them.
        let (start, clear, end) =
            if is_live { ("\x1b[H\x1b[?7l", "\x1b[K", "\x1b[J\x1b[?7h") } else { ("", "", "") };
        let text: String = lines.iter().map(|line| [clear, &escaped(line), "\n"].concat()).collect();
        match io::stdout()
            .write_all([start, &text, end].concat().as_bytes())
            .and_then(|()| io::stdout().flush())
        {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
            written => written.map_err(|error| CtlError::State(format!("stdout: {error}")))?,
        }
    }
    Ok(())
}

impl Watch {
    fn title(&self) -> String {
        let place = match &self.broker.endpoint {
            Endpoint::Socket(path) => path.display().to_string(),
            Endpoint::Api(api) => crate::remote::origin(&api.uri),
        };
        format!("Virtual host {} of {place}", self.vhost)
    }

    /// Lists everything once. If only topics or groups cannot be listed, a note says why.
    fn sample(&mut self, notes: &mut Vec<String>) -> Result<[Table; 3], CtlError> {
        let list = |command| -> Result<Vec<Value>, CtlError> {
            let mut rows = client::ask(&self.broker, command, json!({"vhost": self.vhost}), &[])?;
            Ok(rows.as_array_mut().map(std::mem::take).unwrap_or_default())
        };
        let (all, now) = (list("list_queues")?, Instant::now());
        let [topics, groups] = ["list_topics", "list_groups"].map(|command| {
            list(command)
                .map_err(|error| notes.push(format!("{command}: {}", reason(error))))
                .unwrap_or_default()
        });
        let shown = all.into_iter().filter(|row| !QueueRole::of(name(row)).is_internal());
        let (streams, queues): (Vec<_>, Vec<_>) = shown.partition(|row| row["type"] == "stream");
        let sizes = topics.iter().map(|topic| (name(topic), topic["partition_count"].as_u64().unwrap_or(0)));
        let topics = self.topic_rows(&streams, &sizes.collect(), now);
        self.streams = streams.into_iter().map(|row| (name(&row).to_owned(), (now, row))).collect();
        Ok([
            (QUEUES, queues.iter().map(queue_row).collect()),
            (TOPICS, topics),
            (GROUPS, groups.iter().map(group_row).collect()),
        ])
    }

    /// Adds up the partitions of each topic, whose number is in `sizes`. Any other stream has a row of its own.
    fn topic_rows(&self, streams: &[Value], sizes: &HashMap<&str, u64>, now: Instant) -> Vec<Row> {
        let mut partitions = BTreeMap::<_, Vec<&Value>>::new();
        for stream in streams {
            let parts = name(stream).rsplit_once('-');
            let parts = parts.filter(|(topic, text)| {
                let number = text.parse::<u64>().ok().filter(|number| number.to_string() == *text);
                number.zip(sizes.get(topic)).is_some_and(|(number, size)| number < *size)
            });
            let key = parts.map_or((name(stream), false), |(topic, _)| (topic, true));
            partitions.entry(key).or_default().push(stream);
        }
        let rate = |stream: &&Value| {
            // Another leader has another counter.
            let (then, before) =
                self.streams.get(name(stream)).filter(|(_, row)| row["node"] == stream["node"])?;
            let added =
                stream["messages_published"].as_u64()?.checked_sub(before["messages_published"].as_u64()?)?;
            Some(added as f64 / (now - *then).as_secs_f64())
        };
        let row = |((name, _), streams): ((&str, bool), Vec<&Value>)| {
            let is_up = streams.iter().all(|stream| stream["state"] != "down");
            let length = streams
                .iter()
                .map(|stream| stream["messages"].as_f64())
                .sum::<Option<f64>>()
                .filter(|_| is_up);
            let rate = streams.iter().map(rate).sum::<Option<f64>>().filter(|_| is_up);
            let cells = vec![figure(length, 0), figure(rate, 1), streams.len().to_string()];
            Row { name: name.to_owned(), length, rate, delay: None, cells }
        };
        partitions.into_iter().map(row).collect()
    }
}

fn queue_row(queue: &Value) -> Row {
    let of = |field: &str| queue[field].as_f64().filter(|_| queue["state"] != "down");
    let (length, rate) = (of("messages"), of("arrival_rate"));
    let delay = of("delay_seconds").or((length > Some(0.0)).then_some(f64::INFINITY));
    let state = queue["state"].as_str().filter(|state| ["down", "paused"].contains(state));
    let cells = vec![
        figure(length, 0),
        figure(rate, 1),
        figure(of("departure_rate"), 1),
        state.map_or_else(|| duration(delay), str::to_owned),
        figure(of("messages_unacknowledged"), 0),
        figure(of("consumers"), 0),
    ];
    Row { name: name(queue).to_owned(), length, rate, delay, cells }
}

fn group_row(group: &Value) -> Row {
    let [length, delay, members] =
        ["lag", "delay_seconds", "member_count"].map(|field| group[field].as_f64());
    // The broker measures the delay of a group from time to time, so it knows only a lower bound.
    let bound = if length > Some(0.0) { ">" } else { "" };
    let cells = vec![figure(length, 0), bound.to_owned() + &duration(delay), figure(members, 0)];
    Row { name: name(group).to_owned(), length, rate: None, delay, cells }
}

fn arrange(rows: &mut Vec<Row>, filter: Option<&str>, order: Order) {
    rows.retain(|row| filter.is_none_or(|text| row.name.contains(text)));
    // An unknown length comes first, because it means that a node is down.
    let weight = |row: &Row| match order {
        Order::Length => row.length.unwrap_or(f64::INFINITY),
        Order::Rate => row.rate.unwrap_or(0.0),
        Order::Delay => row.delay.unwrap_or(0.0),
        Order::Name => 0.0,
    };
    rows.cold_sort_by(|a, b| {
        weight(b).total_cmp(&weight(a)).then_with(|| natural::compare(&a.name, &b.name))
    });
}

/// Formats the tables that have rows in `height` lines. A short table leaves its share to the longer ones.
fn lay_out(tables: &[Table], height: usize) -> Vec<String> {
    let tables: Vec<_> = tables.iter().filter(|(_, rows)| !rows.is_empty()).collect();
    let Some(longest) = tables.iter().map(|(_, rows)| rows.len()).max() else {
        return vec!["There is no queue, topic or group to show.".to_owned()];
    };
    let fits =
        |most: &usize| tables.iter().map(|(_, rows)| 2 + rows.len().min(*most)).sum::<usize>() <= height;
    let most = (1..=longest).take_while(fits).last().unwrap_or(1);
    let mut lines = Vec::new();
    for (headings, rows) in tables {
        let Some((title, headings)) = headings.split_last() else { continue };
        let shown = &rows[..rows.len().min(most)];
        let width = |at: usize| {
            shown.iter().map(|row| row.cells[at].len()).fold(headings[at].len().max(7), usize::max)
        };
        let widths: Vec<_> = (0..headings.len()).map(width).collect();
        // Names come last, so that neither their length nor wide characters move a column.
        let line = |cells: &[&str], name: &str| {
            let padded = cells.iter().zip(&widths).map(|(cell, &width)| format!("{cell:>width$}  "));
            padded.chain([name.to_owned()]).collect::<String>()
        };
        let part = if most < rows.len() { format!(" ({most} of {})", rows.len()) } else { String::new() };
        lines.extend([String::new(), line(headings, title) + &part]);
        lines.extend(
            shown.iter().map(|row| line(&Vec::from_iter(row.cells.iter().map(String::as_str)), &row.name)),
        );
    }
    lines
}

/// Returns the lines of the terminal, or the usual 24 on a system without `stty`.
fn terminal_height() -> usize {
    let size = Command::new("stty").arg("size").stdin(std::process::Stdio::inherit()).output().ok();
    let lines = size.and_then(|size| str::from_utf8(&size.stdout).ok()?.split(' ').next()?.parse().ok());
    lines.filter(|&lines| lines > 0).unwrap_or(24)
}

fn name(row: &Value) -> &str {
    row["name"].as_str().unwrap_or_default()
}

fn figure(number: Option<f64>, decimals: usize) -> String {
    number.map_or_else(|| "-".to_owned(), |number| format!("{number:.decimals$}"))
}

fn duration(seconds: Option<f64>) -> String {
    match seconds {
        None => "-".to_owned(),
        Some(seconds) if seconds.is_infinite() => "stalled".to_owned(),
        Some(seconds @ ..120.0) => format!("{seconds:.1}s"),
        Some(seconds @ ..7200.0) => format!("{:.0}m", (seconds / 60.0).floor()),
        Some(seconds) => format!("{:.0}h", (seconds / 3600.0).floor()),
    }
}

fn reason(error: CtlError) -> String {
    match error {
        CtlError::Usage(text)
        | CtlError::State(text)
        | CtlError::Known(_, text)
        | CtlError::Pending(text) => text,
        CtlError::Mistakes(mistakes) => mistakes.join("; "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_queues_leave_room_for_a_group_and_say_how_many_are_hidden() {
        let queues =
            (0..100).map(|_| queue_row(&json!({"name": "q", "messages": 0, "state": "down"}))).collect();
        let group = group_row(&json!({"name": "g", "lag": 60_000, "delay_seconds": 300, "member_count": 2}));
        let lines = lay_out(&[(QUEUES, queues), (TOPICS, Vec::new()), (GROUPS, vec![group])], 20);
        let words = |at: usize| Vec::from_iter(lines[at].split_whitespace()).join(" ");
        assert_eq!(lines.len(), 20);
        assert!(lines[1].ends_with("QUEUE (15 of 100)"), "{lines:?}");
        assert_eq!([words(2), words(19)], ["- - - down - - q", "60000 >5m 2 g"]);
    }
}
