//! The filters of a source, as arguments of a consumer. Every kind of condition on messages becomes a part of one JMS
//! selector, so the broker has one evaluator.

use posthouse_model::field::FieldTable;
use posthouse_model::text::selector::AMQP_SQL;

use crate::fault::Fault;
use crate::message::urn_of;
use crate::tables;
use crate::types::{Descriptor, Pairs, Value};

/// The most filters of one source, and the most fields in one filter.
pub const MAX_ENTRIES: usize = 16;

/// The filters for streams, and the arguments that they are.
const OF_STREAMS: [(&str, &str); 3] = [
    ("rabbitmq:stream-offset-spec", "x-stream-offset"),
    ("rabbitmq:stream-filter", "x-stream-filter"),
    ("rabbitmq:stream-match-unfiltered", "x-stream-match-unfiltered"),
];

/// The properties that can be filtered by, and their names in a selector.
const PROPERTIES: [(&str, &str); 13] = [
    ("message-id", "JMSMessageID"),
    ("user-id", "properties.user_id"),
    ("to", "amqp.to"),
    ("subject", "JMSType"),
    ("reply-to", "amqp.reply_to"),
    ("correlation-id", "JMSCorrelationID"),
    ("content-type", "properties.content_type"),
    ("content-encoding", "properties.content_encoding"),
    ("absolute-expiry-time", "amqp.absolute_expiry_time"),
    ("creation-time", "amqp.creation_time"),
    ("group-id", "amqp.group_id"),
    ("group-sequence", "amqp.group_sequence"),
    ("reply-to-group-id", "amqp.reply_to_group_id"),
];

const KEYWORDS: [&str; 11] =
    ["AND", "BETWEEN", "ESCAPE", "FALSE", "IN", "IS", "LIKE", "NOT", "NULL", "OR", "TRUE"];

/// The rules for SQL filters and for timestamps in property filters. A JMS selector always has those of JMS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rules {
    /// RabbitMQ's.
    #[default]
    Amqp,
    /// Those of JMS selectors. The selector's text is the one that releases up to 0.4 make and store.
    Jms,
}

/// What the filters of a source ask for.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filters {
    /// Arguments of a stream's consumer.
    pub arguments: FieldTable,
    /// Selectors that a message must all match.
    pub conditions: Vec<String>,
    /// Whether the client does not want its own messages.
    pub no_local: bool,
    rules: Rules,
}

impl Filters {
    /// Reads a filter set that has been [checked](Value::check). A filter is known by its descriptor, or without one by
    /// its key.
    ///
    /// # Errors
    /// A filter is unknown or malformed. To leave it out would give the client messages that it does not want.
    pub fn read(set: Pairs<'_>, rules: Rules) -> Result<Self, Fault> {
        let mut filters = Self { rules, ..Self::default() };
        for pair in limited(set)? {
            match pair? {
                (_, Value::Null) => {}
                (_, Value::Described(filter)) => filters.add(filter.descriptor, filter.value()?)?,
                (key, value) => filters.add(Descriptor::Name(key.as_text().unwrap_or_default()), value)?,
            }
        }
        Ok(filters)
    }

    /// The selector for all conditions.
    pub fn selector(&self) -> Option<String> {
        match self.conditions.as_slice() {
            [] => None,
            [one] => Some(one.clone()),
            all => Some(format!("({})", all.join(") AND ("))),
        }
    }

    fn add(&mut self, kind: Descriptor<'_>, value: Value<'_>) -> Result<(), Fault> {
        let text = || value.as_text().ok_or_else(|| Fault::invalid(value.unexpected("a selector", "string")));
        if kind.is(0x468c_0000_0004, "apache.org:selector-filter:string") {
            self.conditions.extend(Some(text()?).filter(|text| !text.trim().is_empty()).map(str::to_owned));
        } else if kind.is(0x468c_0000_0003, "apache.org:no-local-filter:list") {
            self.no_local = true;
        } else if kind.is(0x120, "amqp:sql-filter") {
            let condition = translate_sql(text()?, self.rules)?;
            let is_marked = self.rules == Rules::Amqp && !condition.trim().is_empty();
            self.conditions.push(if is_marked { format!("{AMQP_SQL}({condition})") } else { condition });
        } else if kind.is(0x173, "amqp:properties-filter") {
            self.add_fields(value, true)?;
        } else if kind.is(0x174, "amqp:application-properties-filter") {
            self.add_fields(value, false)?;
        } else if let Some((_, argument)) = OF_STREAMS.iter().find(|(name, _)| kind == Descriptor::Name(name))
        {
            self.arguments
                .0
                .push(((*argument).to_owned(), tables::read_value(value).map_err(Fault::invalid)?));
        } else {
            return Err(Fault::unsupported(format_args!("the filter {kind} is not supported")));
        }
        Ok(())
    }

    fn add_fields(&mut self, map: Value<'_>, are_properties: bool) -> Result<(), Fault> {
        let Value::Map(fields) = map else { return Err(Fault::invalid(map.unexpected("a filter", "map"))) };
        for pair in limited(fields)? {
            let (key, value) = pair?;
            let name =
                key.as_text().ok_or_else(|| Fault::invalid(key.unexpected("a field's name", "a text")))?;
            let is_id = are_properties && matches!(name, "message-id" | "correlation-id");
            let name = if are_properties { property(name)?.to_owned() } else { quoted(name, '"') };
            let test = match (value, value.as_integer::<i64>()) {
                (Value::Null, _) => continue,
                (Value::String(text) | Value::Symbol(text), _) => test_of_text(text),
                (Value::Binary(bytes), _) => test_of_bytes(bytes),
                (Value::Uuid(uuid), _) => test_of_bytes(&urn_of(uuid)),
                (Value::Char(letter), _) => test_of_bytes(letter.to_string().as_bytes()),
                (Value::Timestamp(ms), _) if are_properties => format!("= {ms}"),
                (Value::Timestamp(ms), _) if self.rules == Rules::Amqp => {
                    self.conditions.push(format!("{AMQP_SQL}({name} = {ms})"));
                    continue;
                }
                // A header has whole seconds.
                (Value::Timestamp(ms), _) => format!("= {}", ms.max(0) / 1000),
                // The broker sees an id that is a number as a text.
                (Value::Ulong(number), _) if is_id => format!("= '{number}'"),
                (_, Some(number)) if is_id => format!("= '{number}'"),
                (_, Some(number)) => format!("= {number}"),
                (Value::Bool(flag), _) => format!("= {flag}"),
                (Value::Float(number), _) => format!("= {:e}", f64::from(number)),
                (Value::Double(number), _) => format!("= {number:e}"),
                _ => {
                    return Err(Fault::unsupported(value.unexpected("a filter", "a simple value")));
                }
            };
            self.conditions.push(format!("{name} {test}"));
        }
        Ok(())
    }
}

fn limited(pairs: Pairs<'_>) -> Result<Pairs<'_>, Fault> {
    match pairs.len() {
        0..=MAX_ENTRIES => Ok(pairs),
        count => Err(Fault::invalid(format_args!(
            "expected at most {MAX_ENTRIES} entries in a filter, got {count}"
        ))),
    }
}

fn property(name: &str) -> Result<&'static str, Fault> {
    let known = PROPERTIES.iter().find(|(known, _)| *known == name.replace('_', "-"));
    known.map(|(_, in_selector)| *in_selector).ok_or_else(|| {
        let names = PROPERTIES.map(|(name, _)| name).join(", ");
        Fault::unsupported(format_args!("expected a filter on one of {names}, got '{name:.64}'"))
    })
}

fn quoted(text: &str, quote: char) -> String {
    format!("{quote}{}{quote}", text.replace(quote, &format!("{quote}{quote}")))
}

fn test_of_bytes(bytes: &[u8]) -> String {
    let digits: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("= X'{}'", digits.concat())
}

/// `&p:` asks for a prefix, `&s:` for a suffix, and `&&` is a plain `&`.
fn test_of_text(text: &str) -> String {
    let escaped = |part: &str| part.replace('!', "!!").replace('%', "!%").replace('_', "!_");
    let like = |pattern: String| format!("LIKE {} ESCAPE '!'", quoted(&pattern, '\''));
    match text.split_at_checked(3) {
        Some(("&p:", prefix)) => like(format!("{}%", escaped(prefix))),
        Some(("&s:", suffix)) => like(format!("%{}", escaped(suffix))),
        _ => format!("= {}", quoted(if text.starts_with("&&") { &text[1..] } else { text }, '\'')),
    }
}

/// Rewrites the names and quotes of an AMQP SQL filter. The selector's parser finds what is malformed.
fn translate_sql(mut rest: &str, rules: Rules) -> Result<String, Fault> {
    let (mut selector, mut depth) = (String::new(), 0);
    while let Some(first) = rest.chars().next() {
        let is_of_word = |letter: char| letter.is_alphanumeric() || matches!(letter, '_' | '.');
        if matches!(first, '\'' | '"') {
            selector.push_str(&quoted(&take_delimited(&mut rest, first)?, '\''));
        } else if rest.starts_with("0x") {
            selector.extend(["X'", &take_while(&mut rest, is_of_word)[2..], "'"]);
        } else if first.is_ascii_digit() || first == '.' {
            selector.push_str(take_while(&mut rest, is_of_word));
        } else if is_of_word(first) || first == '[' {
            let word = take_while(&mut rest, is_of_word);
            let is_delimited = rest.starts_with('[') && (word.is_empty() || word.ends_with('.'));
            let (section, name) = word.split_once('.').unwrap_or(("", word));
            if is_delimited {
                let name = take_delimited(&mut rest, ']')?;
                let name = if rules == Rules::Amqp { name.replace("[[", "[") } else { name };
                selector.push_str(&field(section, &name)?);
            } else if is_keyword(&selector, word, rest) {
                selector.push_str(word);
            } else {
                selector.push_str(&field(section, name)?);
            }
        } else if let Some(after) = rest.strip_prefix("!=") {
            selector.push_str("<>");
            rest = after;
        } else {
            depth += i32::from(first == '(') - i32::from(first == ')');
            if depth < 0 {
                return Err(Fault::invalid("expected ( before ) in the SQL filter, got none"));
            }
            selector.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    Ok(selector)
}

/// Whether a word between these texts is no name. `UTC` and `BETWEEN` can be both.
fn is_keyword(before: &str, word: &str, after: &str) -> bool {
    if word == "UTC" {
        return after.trim_start().starts_with('(');
    }
    if word.eq_ignore_ascii_case("BETWEEN") {
        // The operator follows an operand, with at most a NOT between them.
        let tokens = before.split_inclusive(|letter: char| !letter.is_alphanumeric()).rev().map(str::trim);
        let mut tokens = tokens.filter(|token| !token.is_empty() && !token.eq_ignore_ascii_case("NOT"));
        return tokens.next().is_some_and(|last| {
            last.ends_with(|letter: char| letter.is_alphanumeric() || "\"').".contains(letter))
                && !["AND", "OR"].iter().any(|operator| operator.eq_ignore_ascii_case(last))
        });
    }
    KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(word))
}

fn field(section: &str, name: &str) -> Result<String, Fault> {
    match (section, name) {
        ("" | "a" | "application_properties", _) => Ok(quoted(name, '"')),
        ("p" | "properties", _) => property(name).map(str::to_owned),
        ("h" | "header", "priority") => Ok("JMSPriority".to_owned()),
        _ => Err(Fault::unsupported(format_args!("a filter on '{section:.32}.{name:.64}' is not supported"))),
    }
}

fn take_while<'a>(rest: &mut &'a str, is_taken: impl Fn(char) -> bool) -> &'a str {
    let (taken, after) = rest.split_at(rest.find(|letter| !is_taken(letter)).unwrap_or(rest.len()));
    *rest = after;
    taken
}

/// Takes what is between the first character and `end`, which stands for itself when it is doubled.
fn take_delimited(rest: &mut &str, end: char) -> Result<String, Fault> {
    let (mut text, mut after) = (String::new(), &rest[1..]);
    loop {
        let unclosed = || Fault::invalid(format_args!("expected {end} in the SQL filter, got its end"));
        let (part, following) = after.split_once(end).ok_or_else(unclosed)?;
        text.push_str(part);
        let Some(more) = following.strip_prefix(end) else {
            *rest = following;
            return Ok(text);
        };
        text.push(end);
        after = more;
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::FieldValue;
    use proptest::prelude::*;

    use super::*;
    use crate::composites::OwnedMap;
    use crate::types::Writer;

    fn translate_sql(sql: &str) -> Result<String, Fault> {
        super::translate_sql(sql, Rules::Amqp)
    }

    fn read(name: &str, write: impl FnOnce(&mut Writer<'_>)) -> Result<Filters, Fault> {
        Filters::read(
            OwnedMap::new(|set| write(set.symbol("any").descriptor(Descriptor::Name(name)))).pairs(),
            Rules::Amqp,
        )
    }

    #[test]
    fn filters_on_fields_become_one_selector() {
        let filters = read("amqp:application-properties-filter", |filter| {
            filter.map(|map| {
                map.string("a\"")
                    .string("&p:5%'")
                    .string("b")
                    .string("&&x")
                    .string("c")
                    .int(-3)
                    .string("d")
                    .null();
            });
        });
        let expected = r#"("a""" LIKE '5!%''%' ESCAPE '!') AND ("b" = '&x') AND ("c" = -3)"#;
        assert_eq!(filters.unwrap().selector().unwrap(), expected);
        let by = |name| {
            read("amqp:properties-filter", |filter| _ = filter.map(|map| _ = map.symbol(name).ulong(7)))
        };
        assert_eq!(by("message-id").unwrap().selector().unwrap(), "JMSMessageID = '7'");
        assert_eq!(by("group-sequence").unwrap().selector().unwrap(), "amqp.group_sequence = 7");
        assert_eq!(by("colour").unwrap_err().condition, "amqp:not-implemented");
    }

    #[test]
    fn sql_gets_the_names_and_quotes_of_jms() {
        let sql = r#"p.subject != "it's" and a.[x-]]y] in ('p.a') OR h.priority > 1.5e3 AND JMSType IS NULL"#;
        let jms = r#"JMSType <> 'it''s' and "x-]y" in ('p.a') OR JMSPriority > 1.5e3 AND "JMSType" IS NULL"#;
        assert_eq!(translate_sql(sql).unwrap(), jms);
        assert_eq!(translate_sql("p.user_id = 0x0aFF").unwrap(), "properties.user_id = X'0aFF'");
        assert_eq!(translate_sql("m.x = 1").unwrap_err().condition, "amqp:not-implemented");
        assert_eq!(translate_sql("a = 'b").unwrap_err().condition, "amqp:invalid-field");
    }

    #[test]
    fn a_stream_filter_is_an_argument_and_an_unknown_one_is_refused() {
        let filters = read("rabbitmq:stream-offset-spec", |filter| _ = filter.timestamp(12_345)).unwrap();
        assert_eq!(filters.arguments.get("x-stream-offset"), Some(&FieldValue::Timestamp(12)));
        assert_eq!(read("other", |filter| _ = filter.uint(1)).unwrap_err().condition, "amqp:not-implemented");
    }

    proptest! {
        #[test]
        fn any_sql_is_translated_or_refused(sql in "[a-p1. '\"\\[\\]!=\u{e4}]{0,30}") {
            prop_assert!(translate_sql(&sql).map_or(true, |selector| selector.len() <= 8 * sql.len()));
        }
    }
}
