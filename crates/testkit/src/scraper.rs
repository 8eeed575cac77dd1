//! Reads metrics as a dashboard does: from every node, with each series summed.

use std::collections::HashMap;

use crate::http::HttpClient;

/// A client of the metrics of all nodes.
#[derive(Debug)]
pub struct Scraper(pub(crate) Vec<HttpClient>);

impl Scraper {
    /// The status and the text at a path below `/`. Those of a single broker are unchanged.
    pub fn text(&self, path: &str) -> (u16, String) {
        let pages = self.0.iter().map(|node| node.text(path));
        let summed = pages.reduce(|(status, text), (other_status, other_text)| {
            assert_eq!(status, other_status, "the nodes' answers to {path}");
            (status, sum(&text, &other_text))
        });
        summed.expect("a broker has a node")
    }
}

fn sample(line: &str) -> Option<(&str, f64)> {
    let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
    Some((series, value.parse().ok()?))
}

/// Adds the samples of `other` to those of `one`, and appends the lines that only `other` has.
fn sum(one: &str, other: &str) -> String {
    let mut samples: HashMap<_, _> = other.lines().filter_map(sample).collect();
    let add = |line: &str| {
        let total = sample(line).and_then(|(series, value)| Some((series, value + samples.remove(series)?)));
        total.map_or_else(|| line.to_owned(), |(series, total)| format!("{series} {total}"))
    };
    let mut lines: Vec<_> = one.lines().map(add).collect();
    let is_new = |line: &&str| match sample(line) {
        Some((series, _)) => samples.contains_key(series),
        None => !one.contains(line),
    };
    lines.extend(other.lines().filter(is_new).map(str::to_owned));
    lines.join("\n") + "\n"
}
