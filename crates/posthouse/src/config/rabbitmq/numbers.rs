//! RabbitMQ's numbers, which have other units and wider ranges than the settings.

use super::Translation;
use super::lines::Entry;

/// The range of a setting in the unit of RabbitMQ's key, and the suffix that names that unit.
#[derive(Clone, Copy)]
pub(super) struct Range(pub(super) u64, pub(super) u64, pub(super) &'static str);

impl Translation<'_> {
    /// Sets the nearest value in the range, with a warning if that is another one. Text is left to the setting.
    pub(super) fn set_nearest(
        &mut self,
        setting: &str,
        value: &str,
        Range(low, high, unit): Range,
        from: &Entry,
    ) {
        let Ok(number) = value.parse::<i128>() else {
            return self.set(setting, format!("{value}{unit}"), Some(from));
        };
        let nearest = number.clamp(low.into(), high.into());
        if nearest != number {
            self.warn_of_replacement(from, &nearest.to_string());
        }
        self.set(setting, format!("{nearest}{unit}"), Some(from));
    }

    pub(super) fn warn_of_replacement(&mut self, Entry { origin, key, .. }: &Entry, nearest: &str) {
        self.warnings
            .push(format!("{origin}: {key} is out of range, so the nearest value {nearest} applies"));
    }
}

/// Splits a text after its leading number.
fn leading_number(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()))
}

/// Reads a size in bytes, with a unit in any case. `kilobyte` is what `KB` means, which depends on the key.
pub(super) fn size(text: &str, kilobyte: u64) -> Option<u64> {
    let (number, unit) = leading_number(text);
    let (number, unit) = (number.parse::<u64>().ok()?, unit.to_ascii_lowercase());
    let Some((prefix, rest)) = unit.split_at_checked(1) else { return unit.is_empty().then_some(number) };
    let base: u64 = match rest {
        "b" => kilobyte,
        "" | "i" | "ib" => 1_024,
        _ => return None,
    };
    number.checked_mul(base.pow("kmgtp".find(prefix)? as u32 + 1))
}

/// Reads a duration such as `1d12h`, in milliseconds.
pub(super) fn duration_ms(mut text: &str) -> Option<u64> {
    const DAY: f64 = 86_400e3;
    const UNITS: [(&str, f64); 8] = [
        ("ms", 1.0),
        ("s", 1e3),
        ("m", 60e3),
        ("h", 3_600e3),
        ("d", DAY),
        ("w", 7.0 * DAY),
        ("f", 14.0 * DAY),
        ("", 1.0),
    ];
    let mut total = 0.0;
    loop {
        let (number, rest) = leading_number(text);
        let (rest, factor) =
            UNITS.iter().find_map(|(unit, factor)| Some((rest.strip_prefix(unit)?, factor)))?;
        total += number.parse::<f64>().ok()? * factor;
        if rest.is_empty() {
            return Some(total as u64);
        }
        text = rest;
    }
}
