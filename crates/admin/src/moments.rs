//! Reads the points in time that operators type.

use time::{Date, Month};

/// Returns the milliseconds since 1970 of a time such as `2027-01-31T14:30:00Z`, of `@` and milliseconds, or of an age
/// such as `15m`. A time may end after its day or its minute, and is in UTC unless it names an offset.
///
/// # Errors
/// The text has none of these forms, or names a time before 1970.
pub fn parse(text: &str, now_ms: u64) -> Result<u64, String> {
    let ms = match text.strip_prefix('@') {
        Some(ms) => digits(ms),
        None => age_ms(text).map(|age| now_ms.saturating_sub(age)).or_else(|| calendar_ms(text)),
    };
    ms.ok_or_else(|| {
        format!(
            "expected a time such as 2027-01-31T14:30:00Z, @MILLISECONDS or an age such as 15m, got {text:?}"
        )
    })
}

fn digits<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Returns the milliseconds of a duration such as `15m`.
pub(crate) fn age_ms(text: &str) -> Option<u64> {
    let units = [('s', 1_000), ('m', 60_000), ('h', 3_600_000), ('d', 86_400_000), ('D', 86_400_000)];
    units.into_iter().find_map(|(unit, ms)| digits::<u64>(text.strip_suffix(unit)?)?.checked_mul(ms))
}

fn calendar_ms(text: &str) -> Option<u64> {
    let (date, clock) = text.split_once(['T', ' ']).unwrap_or((text, "00:00"));
    let (year, rest) = date.split_once('-')?;
    let (month, day) = rest.split_once('-')?;
    let month = Month::try_from(digits::<u8>(month)?).ok()?;
    let date = Date::from_calendar_date(digits(year)?, month, digits(day)?).ok()?;
    let since_midnight = match (clock.split_once('+'), clock.split_once('-')) {
        (Some((clock, east)), _) => clock_ms(clock)? - clock_ms(east)?,
        (_, Some((clock, west))) => clock_ms(clock)? + clock_ms(west)?,
        _ => clock_ms(clock.strip_suffix('Z').unwrap_or(clock))?,
    };
    u64::try_from(date.midnight().assume_utc().unix_timestamp() * 1_000 + since_midnight).ok()
}

fn clock_ms(text: &str) -> Option<i64> {
    let (hour, rest) = text.split_once(':')?;
    let (minute, rest) = rest.split_once(':').unwrap_or((rest, "0"));
    let (second, fraction) = rest.split_once('.').unwrap_or((rest, "0"));
    let below = |text: &str, limit| digits::<i64>(text).filter(|number| *number < limit);
    let ms = digits::<u64>(fraction).and(below(&format!("{fraction:0<3.3}"), 1_000))?;
    Some(((below(hour, 24)? * 60 + below(minute, 60)?) * 60 + below(second, 60)?) * 1_000 + ms)
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn times_and_ages_are_read_and_impossible_ones_refused() {
        for (text, ms) in [
            ("@17", 17),
            ("1m", 40_000),
            ("1970-01-02", 86_400_000),
            ("1970-01-01 00:01-01:00", 3_660_000),
            ("2001-09-09T03:46:40.5+02:00", 1_000_000_000_500),
            ("2001-09-09T01:46:40.123456Z", 1_000_000_000_123),
        ] {
            assert_eq!(parse(text, 100_000), Ok(ms), "{text}");
        }
        for text in ["", "17", "-1m", "2027-02-29", "2027-01-01T24:00", "1969-12-31", "2027-01-01T10"] {
            assert!(parse(text, 0).is_err(), "{text}");
        }
    }
}
