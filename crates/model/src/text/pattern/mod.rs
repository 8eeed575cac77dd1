//! Patterns of permissions and policies: PCRE's language, in bounded time.
//!
//! RabbitMQ matches bytes with PCRE2. `pattern/translate/mod.rs` translates a pattern for a Rust library, which
//! backtracks only where the pattern needs it: look-around, back-references, atomic groups. A match that takes more
//! than `BACKTRACK_LIMIT` steps is aborted, as in RabbitMQ.
//!
//! There may be a pattern for each of thousands of users, and they match short names. So one that needs no backtracking
//! is only an automaton: the library's usual accelerators would take ten times the memory.

use std::borrow::Cow;
use std::sync::OnceLock;

use fancy_regex::{Regex, RegexBuilder};
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_syntax::hir::literal::{ExtractKind, Extractor};

mod class;
mod translate;

/// Backtracking steps of one match at most.
const BACKTRACK_LIMIT: usize = 10_000;

/// Bytes that a compiled pattern may take.
const SIZE_LIMIT: usize = 1 << 20;

/// Bytes that a pattern may have.
const LENGTH_MAX: usize = 16 << 10;

/// A match was aborted because it takes too many steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the match takes more than {BACKTRACK_LIMIT} steps")]
pub struct StepLimitExceeded;

/// A compiled pattern. It may match anywhere in a text.
#[derive(Debug)]
pub struct Pattern {
    text: String,
    /// For texts that do not end with a line feed, before which `$` would match, too.
    regex: Compiled,
    /// For those that do; compiled when there is one.
    before_line_feed: OnceLock<Option<Compiled>>,
}

#[derive(Debug)]
enum Compiled {
    Automaton(PikeVM),
    Backtracking(Box<Regex>),
}

impl Pattern {
    /// Compiles a pattern.
    ///
    /// # Errors
    /// The error in the pattern, in one line.
    pub fn new(text: &str) -> Result<Self, String> {
        if text.len() > LENGTH_MAX {
            return Err(format!("expected at most {LENGTH_MAX} bytes, got {}", text.len()));
        }
        let regex = compile(text, false)?;
        Ok(Self { text: text.to_owned(), regex, before_line_feed: OnceLock::new() })
    }

    /// Whether it matches anywhere in `text`.
    ///
    /// # Errors
    /// When the match takes too many steps.
    pub fn matches(&self, text: &str) -> Result<bool, StepLimitExceeded> {
        let bytes: Cow<'_, str> = match text.is_ascii() {
            true => text.into(),
            false => text.bytes().map(char::from).collect(),
        };
        let regex = match text.ends_with('\n') {
            true => self.before_line_feed.get_or_init(|| compile(&self.text, true).ok()).as_ref(),
            false => Some(&self.regex),
        };
        match regex.ok_or(StepLimitExceeded)? {
            Compiled::Automaton(automaton) => Ok(automaton.is_match(&mut automaton.create_cache(), &*bytes)),
            Compiled::Backtracking(regex) => regex.is_match(&*bytes).map_err(|_| StepLimitExceeded),
        }
    }

    /// Returns a few runs of bytes, one of which is in every text that matches. None if there are no such runs.
    pub fn required_bytes(&self) -> Option<Vec<Vec<u8>>> {
        let parsed = regex_syntax::parse(&translate::translate(self.text.as_bytes(), false).ok()?).ok()?;
        let extract = |end: ExtractKind| {
            let found = Extractor::new().kind(end).limit_class(1).limit_total(16).extract(&parsed);
            let as_bytes = |text: &str| text.chars().map(|byte| u8::try_from(byte).ok()).collect();
            let runs = found.literals()?.iter().map(|run| as_bytes(str::from_utf8(run.as_bytes()).ok()?));
            runs.collect::<Option<Vec<Vec<u8>>>>()
        };
        let shortest = |runs: &Vec<Vec<u8>>| runs.iter().map(Vec::len).min().unwrap_or(0);
        let ends = [ExtractKind::Prefix, ExtractKind::Suffix].into_iter().filter_map(extract);
        ends.max_by_key(shortest).filter(|runs| shortest(runs) > 0)
    }
}

fn compile(text: &str, before_line_feed: bool) -> Result<Compiled, String> {
    let translated = translate::translate(text.as_bytes(), before_line_feed)?;
    let config = thompson::Config::new().which_captures(WhichCaptures::None).nfa_size_limit(Some(SIZE_LIMIT));
    if let Ok(automaton) = PikeVM::builder().thompson(config).build(&translated) {
        return Ok(Compiled::Automaton(automaton));
    }
    let built = RegexBuilder::new(&translated)
        .backtrack_limit(BACKTRACK_LIMIT)
        .delegate_size_limit(SIZE_LIMIT)
        .build();
    built.map(|regex| Compiled::Backtracking(Box::new(regex))).map_err(|problem| {
        let problem = problem.to_string();
        // Some of the library's texts have a drawing above the last line.
        problem.lines().last().unwrap_or_default().trim().trim_start_matches("error: ").to_owned()
    })
}

/// A pattern that matches this text and no other.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_ascii_punctuation() {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

#[cfg(test)]
mod tests;
