//! Sets of bytes that a character class or an escape like `\w` matches.

use std::fmt::Write;

use fancy_regex::Regex;

/// A set of bytes.
#[derive(Clone, Copy)]
pub(super) struct Class([bool; 256]);

impl Class {
    /// None.
    pub(super) const EMPTY: Self = Self([false; 256]);

    /// Returns the bytes for which `holds`.
    pub(super) fn of(holds: impl Fn(u8) -> bool) -> Self {
        let mut class = Self::EMPTY;
        for (byte, is_in) in (0..=u8::MAX).zip(&mut class.0) {
            *is_in = holds(byte);
        }
        class
    }

    /// Returns the class of `\` and this letter; none when it is another escape.
    pub(super) fn of_escape(letter: u8) -> Option<Self> {
        let class = match letter.to_ascii_lowercase() {
            b'd' => Self::of(|byte| byte.is_ascii_digit()),
            b'w' => Self::of(is_word),
            b's' => Self::of(is_space),
            b'h' => Self::of(|byte| matches!(byte, b'\t' | b' ' | 0xa0)),
            b'v' => Self::of(|byte| matches!(byte, 10..=13 | 0x85)),
            _ => return None,
        };
        Some(if letter.is_ascii_uppercase() { class.complement() } else { class })
    }

    /// Returns the class of `\p` or `\P` with the name of a Unicode property.
    pub(super) fn of_property(letter: u8, name: &[u8]) -> Option<Self> {
        let name = str::from_utf8(name).ok()?;
        let (is_negated, name) = name.strip_prefix('^').map_or((false, name), |name| (true, name));
        let is_name =
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let property = Regex::new(&format!(r"\p{{{name}}}")).ok().filter(|_| is_name)?;
        let class = Self::of(|byte| matches!(property.is_match(&*char::from(byte).to_string()), Ok(true)));
        Some(if is_negated != (letter == b'P') { class.complement() } else { class })
    }

    /// Returns the class of `[:name:]` within a class.
    pub(super) fn of_name(name: &[u8]) -> Option<Self> {
        Some(match name {
            b"alpha" => Self::of(|byte| byte.is_ascii_alphabetic()),
            b"lower" => Self::of(|byte| byte.is_ascii_lowercase()),
            b"upper" => Self::of(|byte| byte.is_ascii_uppercase()),
            b"alnum" => Self::of(|byte| byte.is_ascii_alphanumeric()),
            b"digit" => Self::of(|byte| byte.is_ascii_digit()),
            b"xdigit" => Self::of(|byte| byte.is_ascii_hexdigit()),
            b"punct" => Self::of(|byte| byte.is_ascii_punctuation()),
            b"graph" => Self::of(|byte| byte.is_ascii_graphic()),
            b"print" => Self::of(|byte| matches!(byte, b' '..=b'~')),
            b"space" => Self::of(is_space),
            b"blank" => Self::of(|byte| matches!(byte, b'\t' | b' ')),
            b"cntrl" => Self::of(|byte| byte.is_ascii_control()),
            b"ascii" => Self::of(|byte| byte.is_ascii()),
            b"word" => Self::of(is_word),
            _ => return None,
        })
    }

    /// All others.
    pub(super) fn complement(self) -> Self {
        Self(self.0.map(|is_in| !is_in))
    }

    /// The same with letters of either case.
    pub(super) fn ignoring_case(self) -> Self {
        Self::of(|byte| self.has(byte.to_ascii_lowercase()) || self.has(byte.to_ascii_uppercase()))
    }

    /// Adds those of another one.
    pub(super) fn add(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(is_in, more)| *is_in |= more);
    }

    /// Adds `first..=last`.
    pub(super) fn add_range(&mut self, first: u8, last: u8) {
        self.0[usize::from(first)..=usize::from(last)].fill(true);
    }

    fn has(&self, byte: u8) -> bool {
        self.0[usize::from(byte)]
    }

    /// Appends it as a class of the library, where a byte is the character with its number.
    pub(super) fn write(&self, out: &mut String) {
        let mut left = (0..=u8::MAX).filter(|&byte| self.has(byte)).peekable();
        if left.peek().is_none() {
            // No text has such a character.
            out.push_str(r"[\u{100}]");
            return;
        }
        out.push('[');
        while let Some(first) = left.next() {
            let mut last = first;
            while let Some(next) = left.next_if(|&next| next == last + 1) {
                last = next;
            }
            let _ = write!(out, r"\u{{{first:x}}}-\u{{{last:x}}}");
        }
        out.push(']');
    }
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn is_space(byte: u8) -> bool {
    matches!(byte, 9..=13 | b' ')
}
