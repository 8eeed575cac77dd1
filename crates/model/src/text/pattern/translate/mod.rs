//! Translates PCRE2's language to that of the library.
//!
//! Each byte of a pattern and of a text stands for the character with its number, since RabbitMQ matches bytes.
//! Classes, flags, quoting and comments are resolved here, so that little remains in which the two languages differ.
//! Patterns that the library does not support are refused: recursion by name, branch resets, verbs and callouts.

use std::fmt::Write;

use super::class::Class;

mod groups;

/// Flags that a group can change for what follows in it.
#[derive(Clone, Copy, Default)]
struct Flags {
    /// `i`
    ignores_case: bool,
    /// `m`
    multiline: bool,
    /// `n`
    captures_none: bool,
    /// `s`
    dot_matches_all: bool,
    /// `x`
    extended: bool,
}

/// A group that is not closed yet.
struct Open {
    /// The flags outside.
    flags: Flags,
    /// Where it begins in the output.
    at: usize,
    /// Whether it is an assertion, which consumes no text.
    is_assertion: bool,
}

struct Translator<'a> {
    rest: &'a [u8],
    out: String,
    flags: Flags,
    open: Vec<Open>,
    /// Capturing groups so far, and the names of some.
    groups: u32,
    names: Vec<(&'a [u8], u32)>,
    /// Where in the output the item begins that a quantifier would repeat.
    item: Option<usize>,
    /// Whether that consumes no text: the library cannot repeat it.
    is_empty: bool,
    before_line_feed: bool,
}

/// Translates a pattern. With `before_line_feed` it is for texts that end with a line feed, and otherwise for all
/// others.
pub(super) fn translate(pattern: &[u8], before_line_feed: bool) -> Result<String, String> {
    let mut translator = Translator {
        rest: pattern,
        out: String::with_capacity(2 * pattern.len()),
        flags: Flags::default(),
        open: Vec::new(),
        groups: 0,
        names: Vec::new(),
        item: None,
        is_empty: false,
        before_line_feed,
    };
    while let Some(byte) = translator.next() {
        translator.translate(byte)?;
    }
    match translator.open.is_empty() {
        true => Ok(translator.out),
        false => Err("unclosed group".to_owned()),
    }
}

impl<'a> Translator<'a> {
    fn next(&mut self) -> Option<u8> {
        let (&byte, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(byte)
    }

    fn eat(&mut self, text: &[u8]) -> bool {
        let rest = self.rest.strip_prefix(text);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Reads up to `end` and past it; returns the part before.
    fn until(&mut self, end: &[u8]) -> Option<&'a [u8]> {
        let at = self.rest.windows(end.len()).position(|window| window == end)?;
        let (taken, rest) = self.rest.split_at(at);
        self.rest = &rest[end.len()..];
        Some(taken)
    }

    fn translate(&mut self, byte: u8) -> Result<(), String> {
        match byte {
            b'\\' => self.escape()?,
            b'[' => self.class()?,
            b'(' => self.open_group()?,
            b')' => self.close_group()?,
            b'|' => self.assertion("|"),
            b'^' if self.flags.multiline => self.assertion(r"(?:\A|(?<=\u{a})(?!\z))"),
            b'^' => self.assertion(r"\A"),
            b'$' if self.flags.multiline => self.assertion(r"(?=\u{a}|\z)"),
            b'$' => self.end_of_text(),
            b'.' if self.flags.dot_matches_all => self.one_of(Class::EMPTY.complement()),
            b'.' => self.one_of(Class::of(|byte| byte != b'\n')),
            b'*' => self.repeat(0, None)?,
            b'+' => self.repeat(1, None)?,
            b'?' => self.repeat(0, Some(1))?,
            b'{' => match self.braces()? {
                Some((least, most)) => self.repeat(least, most)?,
                None => self.literal(b'{'),
            },
            b'#' if self.flags.extended => {
                if self.until(b"\n").is_none() {
                    self.rest = &[];
                }
            }
            9..=13 | b' ' if self.flags.extended => {}
            byte => self.literal(byte),
        }
        Ok(())
    }

    /// Appends something that can be repeated.
    fn item(&mut self, text: &str) {
        self.begin_item();
        self.out.push_str(text);
    }

    fn begin_item(&mut self) {
        (self.item, self.is_empty) = (Some(self.out.len()), false);
    }

    /// Appends something that cannot.
    fn assertion(&mut self, text: &str) {
        self.item = None;
        self.out.push_str(text);
    }

    fn end_of_text(&mut self) {
        self.assertion(if self.before_line_feed { r"(?=\u{a}?\z)" } else { r"\z" });
    }

    fn one_of(&mut self, class: Class) {
        self.begin_item();
        class.write(&mut self.out);
    }

    fn literal(&mut self, byte: u8) {
        if self.flags.ignores_case && byte.is_ascii_alphabetic() {
            return self.one_of(Class::of(|other| other.eq_ignore_ascii_case(&byte)));
        }
        self.begin_item();
        match byte {
            b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b'_' => self.out.push(byte.into()),
            _ => {
                let _ = write!(self.out, r"\u{{{byte:x}}}");
            }
        }
    }

    /// Reads the rest of `{n}`, `{n,}`, `{n,m}` or `{,m}`; none, and nothing is read, where the brace is a character
    /// like others.
    fn braces(&mut self) -> Result<Option<(u32, Option<u32>)>, String> {
        let Some(end) = self.rest.iter().position(|&byte| byte == b'}') else { return Ok(None) };
        let inner = str::from_utf8(&self.rest[..end]).unwrap_or("?").trim_matches([' ', '\t']);
        let (least, most) = match inner.split_once(',') {
            None => (inner, None),
            Some((least, most)) => {
                (least.trim_end_matches([' ', '\t']), Some(most.trim_start_matches([' ', '\t'])))
            }
        };
        let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        let has_any = !least.is_empty() || most.is_some_and(|most| !most.is_empty());
        if !has_any || !is_number(least) || !most.is_none_or(is_number) {
            return Ok(None);
        }
        let number =
            |text: &str| text.parse::<u16>().map(u32::from).map_err(|_| "repeated too often".to_owned());
        let least_number = if least.is_empty() { 0 } else { number(least)? };
        let most_number = match most {
            None => Some(least_number),
            Some("") => None,
            Some(most) => Some(number(most)?),
        };
        if most_number.is_some_and(|most| most < least_number) {
            return Err("numbers of a repetition out of order".to_owned());
        }
        self.rest = &self.rest[end + 1..];
        Ok(Some((least_number, most_number)))
    }

    fn repeat(&mut self, least: u32, most: Option<u32>) -> Result<(), String> {
        let Some(at) = self.item.take() else { return Err("nothing to repeat".to_owned()) };
        if std::mem::take(&mut self.is_empty) {
            // Repeating it changes nothing.
            if least == 0 {
                self.out.insert_str(at, "(?:");
                self.out.push_str("|)");
            }
            let _ = self.eat(b"+") || self.eat(b"?");
            return Ok(());
        }
        match (least, most) {
            (0, None) => self.out.push('*'),
            (1, None) => self.out.push('+'),
            (0, Some(1)) => self.out.push('?'),
            (least, None) => {
                let _ = write!(self.out, "{{{least},}}");
            }
            (least, Some(most)) => {
                let _ = write!(self.out, "{{{least},{most}}}");
            }
        }
        if self.eat(b"+") {
            self.out.insert_str(at, "(?>");
            self.out.push(')');
        } else if self.eat(b"?") && most != Some(least) {
            self.out.push('?');
        }
        Ok(())
    }

    fn escape(&mut self) -> Result<(), String> {
        let Some(letter) = self.next() else { return Err("nothing behind the last \\".to_owned()) };
        if let Some(class) = self.class_of(letter)? {
            self.one_of(class);
            return Ok(());
        }
        match letter {
            b'Q' => {
                let quoted = self.until(br"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
                quoted.iter().for_each(|&byte| self.literal(byte));
            }
            b'E' => {}
            b'A' | b'G' => self.assertion(r"\A"),
            b'z' => self.assertion(r"\z"),
            b'Z' => self.end_of_text(),
            // Of ASCII letters, as `\w`.
            b'b' => {
                self.assertion(r"(?:(?<=[0-9A-Za-z_])(?![0-9A-Za-z_])|(?<![0-9A-Za-z_])(?=[0-9A-Za-z_]))")
            }
            b'B' => {
                self.assertion(r"(?:(?<=[0-9A-Za-z_])(?=[0-9A-Za-z_])|(?<![0-9A-Za-z_])(?![0-9A-Za-z_]))")
            }
            // It only changes the start of the match, which is not used.
            b'K' => self.assertion("(?:)"),
            b'N' => self.one_of(Class::of(|byte| byte != b'\n')),
            b'C' => self.one_of(Class::EMPTY.complement()),
            b'R' => self.item(r"(?>\u{d}\u{a}|[\u{a}-\u{d}\u{85}])"),
            b'X' => self.item(r"(?>\u{d}\u{a}|[\u{0}-\u{ff}])"),
            b'g' | b'k' => self.named_reference(letter)?,
            b'1'..=b'9' => self.numbered(letter)?,
            letter => {
                let byte = self.byte_of(letter)?;
                self.literal(byte);
            }
        }
        Ok(())
    }

    /// Returns the class of `\` and this letter, if it matches one of several bytes.
    fn class_of(&mut self, letter: u8) -> Result<Option<Class>, String> {
        if !letter.eq_ignore_ascii_case(&b'p') {
            return Ok(Class::of_escape(letter));
        }
        let first = self.next().unwrap_or_default();
        let one = [first];
        let name = if first == b'{' { self.until(b"}").unwrap_or_default() } else { &one };
        let class = Class::of_property(letter, name);
        class.map(Some).ok_or_else(|| format!("unknown property '{}'", String::from_utf8_lossy(name)))
    }

    /// `\1`, or an octal number where there are not so many groups.
    fn numbered(&mut self, first: u8) -> Result<(), String> {
        let more = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let digits = self.rest[..more].iter().fold(String::from(char::from(first)), |mut digits, &digit| {
            digits.push(digit.into());
            digits
        });
        let number =
            digits.parse::<u32>().map_err(|_| "reference to a group that is not there".to_owned())?;
        if number < 10 || number <= self.groups || first >= b'8' {
            self.rest = &self.rest[more..];
            return self.refer_to(number);
        }
        let byte = self.octal(first)?;
        self.literal(byte);
        Ok(())
    }

    /// `\g{1}`, `\g-1`, `\g{name}`, `\k<name>` and the like; `\g<1>` calls a group.
    fn named_reference(&mut self, letter: u8) -> Result<(), String> {
        let end = match self.next() {
            Some(b'{') => b'}',
            Some(b'<') => b'>',
            Some(b'\'') => b'\'',
            Some(byte @ (b'0'..=b'9' | b'-' | b'+')) if letter == b'g' => {
                let more = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
                let mut name = vec![byte];
                name.extend_from_slice(&self.rest[..more]);
                self.rest = &self.rest[more..];
                let number = self.group_of(&name)?;
                return self.refer_to(number);
            }
            _ => return Err(format!("expected a group behind \\{}", char::from(letter))),
        };
        let name = self.until(&[end]).ok_or_else(|| "unclosed name of a group".to_owned())?;
        let number = self.group_of(name.trim_ascii())?;
        match (letter, end) {
            (b'g', b'>' | b'\'') => self.call(number),
            _ => return self.refer_to(number),
        }
        Ok(())
    }

    /// Returns the number of a group by its number, its distance or its name.
    fn group_of(&self, name: &[u8]) -> Result<u32, String> {
        let missing = || format!("there is no group '{}' before", String::from_utf8_lossy(name));
        let number = |text: &[u8]| str::from_utf8(text).ok()?.parse::<u32>().ok();
        match name {
            [b'-', distance @ ..] => {
                let distance = number(distance).filter(|&distance| distance > 0);
                distance.and_then(|distance| (self.groups + 1).checked_sub(distance)).filter(|&n| n > 0)
            }
            [b'+', distance @ ..] => number(distance).and_then(|distance| self.groups.checked_add(distance)),
            _ => number(name)
                .or_else(|| self.names.iter().find(|(known, _)| *known == name).map(|&(_, number)| number)),
        }
        .ok_or_else(missing)
    }

    fn refer_to(&mut self, number: u32) -> Result<(), String> {
        let flag = if self.flags.ignores_case { "i" } else { "" };
        self.item(&format!(r"(?{flag}:\{number})"));
        Ok(())
    }

    fn call(&mut self, number: u32) {
        self.item(&format!(r"(?:\g<{number}>)"));
    }

    /// Returns the byte that a letter behind `\` stands for.
    fn byte_of(&mut self, letter: u8) -> Result<u8, String> {
        Ok(match letter {
            b'a' => 7,
            b'e' => 27,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'0' => return self.octal(b'0'),
            b'o' => {
                let digits = if self.eat(b"{") { self.until(b"}") } else { None };
                return number_of(digits.ok_or("expected {...} behind \\o")?, 8);
            }
            b'x' if self.rest.first() == Some(&b'{') => {
                self.next();
                return number_of(self.until(b"}").ok_or("unclosed \\x{")?, 16);
            }
            b'x' => {
                let count = self.rest.iter().take(2).take_while(|byte| byte.is_ascii_hexdigit()).count();
                let (digits, rest) = self.rest.split_at(count);
                self.rest = rest;
                return if count == 0 { Ok(0) } else { number_of(digits, 16) };
            }
            b'c' => match self.next() {
                Some(byte @ b' '..=b'~') => byte.to_ascii_uppercase() ^ 64,
                _ => return Err("expected a character behind \\c".to_owned()),
            },
            letter if letter.is_ascii_alphanumeric() => {
                return Err(format!("unknown escape \\{}", char::from(letter)));
            }
            other => other,
        })
    }

    /// An octal number of up to three digits.
    fn octal(&mut self, first: u8) -> Result<u8, String> {
        let more = self.rest.iter().take(2).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
        let mut digits = vec![first];
        digits.extend_from_slice(&self.rest[..more]);
        self.rest = &self.rest[more..];
        number_of(&digits, 8)
    }

    fn class(&mut self) -> Result<(), String> {
        if matches!(self.rest.first(), Some(b':' | b'.' | b'=')) && self.named_class()?.is_some() {
            return Err("a class like [:alpha:] stands within another one".to_owned());
        }
        let is_negated = self.eat(b"^");
        let (mut class, mut is_first, mut is_quoted) = (Class::EMPTY, true, false);
        loop {
            let Some(byte) = self.next() else { return Err("unclosed character class".to_owned()) };
            if byte == b'\\' && self.eat(b"E") {
                is_quoted = false;
                continue;
            }
            if byte == b'\\' && !is_quoted && self.eat(b"Q") {
                is_quoted = true;
                continue;
            }
            if byte == b']' && !is_first && !is_quoted {
                break;
            }
            is_first = false;
            let item = if is_quoted { Item::Byte(byte) } else { self.class_item(byte)? };
            match item {
                Item::Class(_) if !is_quoted && self.begins_range() => {
                    return Err("invalid range in a character class".to_owned());
                }
                Item::Class(more) => class.add(more),
                Item::Byte(first) => {
                    let last = if is_quoted { first } else { self.end_of_range(first)? };
                    class.add_range(first, last);
                }
            }
        }
        if self.flags.ignores_case {
            class = class.ignoring_case();
        }
        self.one_of(if is_negated { class.complement() } else { class });
        Ok(())
    }

    /// Reads an item of a class that begins with `byte`.
    fn class_item(&mut self, byte: u8) -> Result<Item, String> {
        if byte == b'[' && matches!(self.rest.first(), Some(b':' | b'.' | b'=')) {
            return Ok(self.named_class()?.map_or(Item::Byte(byte), Item::Class));
        }
        if byte != b'\\' {
            return Ok(Item::Byte(byte));
        }
        let Some(letter) = self.next() else { return Err("unclosed character class".to_owned()) };
        if let Some(class) = self.class_of(letter)? {
            return Ok(Item::Class(class));
        }
        Ok(Item::Byte(match letter {
            b'b' => 8,
            b'1'..=b'7' => self.octal(letter)?,
            letter => self.byte_of(letter)?,
        }))
    }

    /// `[:name:]`, whose bracket was read; none, and nothing is read, where it is no such thing.
    fn named_class(&mut self) -> Result<Option<Class>, String> {
        let kind = self.rest[0];
        let inner = &self.rest[1..];
        let Some(end) = inner.windows(2).position(|window| window == [kind, b']']) else { return Ok(None) };
        if inner[..end].iter().any(|byte| matches!(byte, b']' | b'\\')) {
            return Ok(None);
        }
        let name = &inner[..end];
        let (is_negated, name) = name.strip_prefix(b"^").map_or((false, name), |name| (true, name));
        let class = Class::of_name(name).filter(|_| kind == b':');
        let class = class.ok_or_else(|| "unknown name of a character class".to_owned())?;
        self.rest = &inner[end + 2..];
        Ok(Some(if is_negated { class.complement() } else { class }))
    }

    /// Returns whether a hyphen follows that does not stand for itself.
    fn begins_range(&self) -> bool {
        self.rest.first() == Some(&b'-') && !matches!(self.rest.get(1), None | Some(b']'))
    }

    /// Returns the last byte of a range that begins with `first`, if it is one; otherwise that itself.
    fn end_of_range(&mut self, first: u8) -> Result<u8, String> {
        if !self.begins_range() {
            return Ok(first);
        }
        self.next();
        let byte = self.next().unwrap_or(b'-');
        match self.class_item(byte)? {
            Item::Byte(last) if first <= last => Ok(last),
            _ => Err("invalid range in a character class".to_owned()),
        }
    }
}

/// An item of a class.
#[expect(clippy::large_enum_variant, reason = "there is one at a time, on the stack")]
enum Item {
    Byte(u8),
    Class(Class),
}

fn number_of(digits: &[u8], radix: u32) -> Result<u8, String> {
    let digits = str::from_utf8(digits).unwrap_or_default().trim_matches([' ', '\t']);
    u8::from_str_radix(digits, radix).map_err(|_| format!("expected the number of a byte, got '{digits}'"))
}
