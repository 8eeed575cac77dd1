//! The arguments of a new stream and the properties of a subscription, all of which are strings.

use posthouse_model::args::QUEUE_TYPE;
use posthouse_model::field::{FieldTable, FieldValue};

/// The most bytes of the name of a publisher, a stored offset or a group.
pub const NAME_BYTES_MAX: usize = 255;

/// The most bytes of a subscription's properties, which are kept with it.
const PROPERTY_BYTES_MAX: usize = 64 << 10;

/// Why arguments or properties are refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum ArgumentError {
    #[error("expected a name of 1 to {NAME_BYTES_MAX} bytes, got {0}")]
    Name(usize),
    #[error("expected true or false for {0}")]
    Flag(&'static str),
    #[error("expected at most {PROPERTY_BYTES_MAX} bytes of arguments or properties, got {0}")]
    TooLarge(usize),
    #[error("expected no queue type but stream")]
    QueueType,
}

/// Checks the name of a publisher, a stored offset or a group.
///
/// # Errors
/// It is empty or too long.
pub fn check_name(name: &str) -> Result<&str, ArgumentError> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) { Ok(name) } else { Err(ArgumentError::Name(name.len())) }
}

fn check_size(pairs: &[(&str, &str)]) -> Result<(), ArgumentError> {
    match pairs.iter().map(|(name, value)| 4 + name.len() + value.len()).sum() {
        ..=PROPERTY_BYTES_MAX => Ok(()),
        bytes => Err(ArgumentError::TooLarge(bytes)),
    }
}

/// Returns the arguments of a declaration for those of Create, without the queue's type. Their names gain `x-`, and
/// numbers and flags their types.
///
/// # Errors
/// They are too large, or ask for another type of queue.
pub fn of_stream(arguments: &[(&str, &str)]) -> Result<FieldTable, ArgumentError> {
    check_size(arguments)?;
    let mut table = FieldTable::default();
    for (name, text) in arguments {
        let name = format!("x-{}", name.strip_prefix("x-").unwrap_or(name));
        let typed =
            text.parse().map(FieldValue::I64).ok().or_else(|| text.parse().map(FieldValue::Bool).ok());
        match check_name(&name)? {
            QUEUE_TYPE if *text == "stream" => {}
            QUEUE_TYPE => return Err(ArgumentError::QueueType),
            _ => table.0.push((name, typed.unwrap_or_else(|| FieldValue::string(text)))),
        }
    }
    Ok(table)
}

/// The properties of a subscription that the broker acts on. The others describe it in listings.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Properties<'a> {
    /// The name of its group, if it is a single active consumer.
    pub group: Option<&'a str>,
    /// The super stream whose partitions the group shares.
    pub super_stream: Option<&'a str>,
    /// The filter values that it wants; empty for all messages.
    pub filter_values: Vec<&'a str>,
    /// Whether it also wants messages without a filter value.
    pub match_unfiltered: bool,
    /// Whether it gets only the messages that match, rather than their chunks; none for the broker's setting.
    pub exact_filters: Option<bool>,
    /// Whether the broker decompresses sub-entries for it; none for the broker's setting.
    pub unpack_sub_entries: Option<bool>,
}

impl<'a> Properties<'a> {
    /// Reads the properties of Subscribe.
    ///
    /// # Errors
    /// They are too large, a flag is neither true nor false, or a single active consumer has no valid name.
    pub fn read(properties: &[(&'a str, &'a str)]) -> Result<Self, ArgumentError> {
        check_size(properties)?;
        let find = |wanted| properties.iter().find(|(name, _)| *name == wanted).map(|(_, value)| *value);
        // Python writes its flags with a capital.
        let flag = |name| {
            let parsed = find(name).map(|text| text.to_ascii_lowercase().parse::<bool>());
            parsed.transpose().or(Err(ArgumentError::Flag(name)))
        };
        let filters = properties.iter().filter(|(name, _)| name.starts_with("filter."));
        Ok(Self {
            group: flag("single-active-consumer")?
                .unwrap_or(false)
                .then(|| check_name(find("name").unwrap_or_default()))
                .transpose()?,
            super_stream: find("super-stream"),
            filter_values: filters.map(|(_, value)| *value).collect(),
            match_unfiltered: flag("match-unfiltered")?.unwrap_or(false),
            exact_filters: flag("exact-filters")?,
            unpack_sub_entries: flag("unpack-sub-entries")?,
        })
    }
}
