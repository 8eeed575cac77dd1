//! Whether a *reader* with one schema can read what a *writer* with another has written, by the rules of Confluent's
//! registry.

mod avro;
mod json;
mod protobuf;

use prost_reflect::FileDescriptor;
use serde_json::Value;

use super::avro::Avro;
use super::registered;
use crate::definition::{Format, Mistake};
use crate::registry::framed::Texts;
use crate::sources::Sources;
use crate::violation::Violation;

/// The work for one new schema, with all versions that it is compared with.
const STEPS_MAX: usize = 10_000_000;

/// Bytes of text that count as one step.
const STEP_BYTES: usize = 8;

/// Comparisons within each other.
const LEVELS_MAX: usize = 200;

type Verdict = Result<(), Violation>;

/// Compares a new schema with earlier ones.
pub(crate) struct Comparison {
    new: Parsed,
    backward: bool,
    forward: bool,
    budget: Budget,
}

enum Parsed {
    Avro(Avro),
    Protobuf(FileDescriptor),
    Json(Value, Sources),
}

impl Comparison {
    pub(crate) fn new(new: &Texts<'_>, backward: bool, forward: bool) -> Result<Self, Mistake> {
        Ok(Self { new: Parsed::new(new)?, backward, forward, budget: Budget(STEPS_MAX) })
    }

    /// Why one schema cannot read the data of another.
    pub(crate) fn unreadable(reader: &Texts<'_>, writer: &Texts<'_>) -> Result<Option<String>, Mistake> {
        let mut budget = Budget(STEPS_MAX);
        let verdict = Parsed::new(reader)?.reads(&Parsed::new(writer)?, &mut budget);
        Ok(budget.spend(0, 0).and(verdict).err().map(|why| why.to_string()))
    }

    /// Returns the first incompatibility.
    pub(crate) fn with(&mut self, old: &Texts<'_>) -> Result<Option<String>, Mistake> {
        let bytes = old.bytes();
        let old = Parsed::new(old)?;
        for (is_wanted, reader, writer, what) in [
            (self.backward, &self.new, &old, "it cannot read that version's data"),
            (self.forward, &old, &self.new, "that version cannot read its data"),
        ] {
            let verdict = if is_wanted { reader.reads(writer, &mut self.budget) } else { Ok(()) };
            self.budget.spend(bytes / STEP_BYTES, 0).map_err(|why| Mistake::new(None, why))?;
            if let Err(why) = verdict {
                return Ok(Some(format!("{what}: {why}")));
            }
        }
        Ok(None)
    }
}

impl Parsed {
    fn new(texts: &Texts<'_>) -> Result<Self, Mistake> {
        Ok(match texts.format {
            Format::Avro => Self::Avro(registered::avro(texts)?),
            Format::Protobuf => Self::Protobuf(registered::protobuf(texts, None)?.file),
            _ => {
                let (source, sources) = registered::json(texts, super::json::escape_references)?;
                Self::Json(super::tree_of(&source)?, sources)
            }
        })
    }

    fn reads(&self, writer: &Self, budget: &mut Budget) -> Verdict {
        match (self, writer) {
            (Self::Avro(reader), Self::Avro(writer)) => avro::reads(reader, writer, budget),
            (Self::Protobuf(reader), Self::Protobuf(writer)) => protobuf::reads(reader, writer, budget),
            (Self::Json(reader, own), Self::Json(writer, other)) => {
                json::reads((reader, own), (writer, other), budget)
            }
            _ => differs("the schemas have different types"),
        }
    }
}

/// The steps that are left.
struct Budget(usize);

impl Budget {
    /// Once this has failed, it always fails.
    fn spend(&mut self, steps: usize, level: usize) -> Verdict {
        self.0 = if level > LEVELS_MAX { 0 } else { self.0.saturating_sub(steps) };
        if self.0 == 0 { differs("the versions are too many or too complex to be compared") } else { Ok(()) }
    }
}

fn differs(reason: impl ToString) -> Verdict {
    Err(Violation::new("", reason))
}
