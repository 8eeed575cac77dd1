//! Cron entries of five fields, in UTC.
//!
//! No library reads them as ActiveMQ does, where a step selects the multiples of a number: `5-30/10` is 10, 20 and 30
//! there, and 5, 15 and 25 in a crontab.

use super::Dialect;

const MINUTE_MS: u64 = 60_000;
const DAY_MINUTES: u64 = 24 * 60;

/// The longest time without a 29 February.
const SEARCHED_DAYS: u64 = 8 * 366;

/// The values of a field.
struct Field {
    first: u64,
    last: u64,
    /// The names of the values, from the first.
    names: &'static str,
    expected: &'static str,
}

const MINUTES: Field =
    Field { first: 0, last: 59, names: "", expected: "a cron entry with minutes from 0 to 59" };
const HOURS: Field =
    Field { first: 0, last: 23, names: "", expected: "a cron entry with hours from 0 to 23" };
const DAYS: Field = Field { first: 1, last: 31, names: "", expected: "a cron entry with days from 1 to 31" };
const MONTHS: Field = Field {
    first: 1,
    last: 12,
    names: "jan feb mar apr may jun jul aug sep oct nov dec",
    expected: "a cron entry with months from 1 to 12",
};
const WEEKDAYS: Field = Field {
    first: 0,
    last: 7,
    names: "sun mon tue wed thu fri sat",
    expected: "a cron entry with weekdays from 0 to 7",
};

impl Field {
    /// Returns a bit for each value that the text selects.
    fn parse(&self, text: &str, dialect: Dialect) -> Result<u64, &'static str> {
        let bits = match (dialect, text.split_once('/')) {
            (Dialect::ActiveMq, Some((list, step))) => {
                self.list(list).zip(stepped(0, self.last, step)).map(|(listed, multiples)| listed & multiples)
            }
            _ => self.list(text),
        };
        bits.filter(|&bits| bits != 0).ok_or(self.expected)
    }

    fn list(&self, text: &str) -> Option<u64> {
        text.split(',').try_fold(0, |bits, item| Some(bits | self.item(item)?))
    }

    fn item(&self, text: &str) -> Option<u64> {
        let (range, step) = text.split_once('/').map_or((text, None), |(range, step)| (range, Some(step)));
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => (self.value(first)?, self.value(last)?),
            None if matches!(range, "*" | "?") => (self.first, self.last),
            None if step.is_some() => (self.value(range)?, self.last),
            None => (self.value(range)?, self.value(range)?),
        };
        stepped(first, last, step.unwrap_or("1")).filter(|&bits| bits != 0)
    }

    fn value(&self, text: &str) -> Option<u64> {
        let mut named = (self.first..).zip(self.names.split_ascii_whitespace());
        let value =
            text.parse().ok().or_else(|| Some(named.find(|(_, name)| name.eq_ignore_ascii_case(text))?.0));
        value.filter(|value| (self.first..=self.last).contains(value))
    }
}

fn stepped(first: u64, last: u64, step: &str) -> Option<u64> {
    let step = step.parse::<u8>().ok().filter(|&step| step > 0)?;
    Some((first..=last).step_by(step.into()).fold(0, |bits, value| bits | 1 << value))
}

/// The times of a cron entry, as a bit for each value of each field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Cron {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
}

impl Cron {
    const ALL_DAYS: u64 = 0xffff_fffe;
    const ALL_WEEKDAYS: u64 = 0x7f;

    /// Reads an entry. The error says what was expected.
    pub(super) fn parse(text: &str, dialect: Dialect) -> Result<Self, &'static str> {
        let fields: Vec<&str> = text.split_ascii_whitespace().collect();
        let [minutes, hours, days, months, weekdays] = fields[..] else {
            return Err("a cron entry of five fields: minute, hour, day, month and weekday");
        };
        let weekdays = WEEKDAYS.parse(weekdays, dialect)?;
        Ok(Self {
            minutes: MINUTES.parse(minutes, dialect)?,
            hours: HOURS.parse(hours, dialect)?,
            days: DAYS.parse(days, dialect)?,
            months: MONTHS.parse(months, dialect)?,
            // Sunday is both 0 and 7.
            weekdays: (weekdays | weekdays >> 7) & Self::ALL_WEEKDAYS,
        })
    }

    /// Returns its first time after `time_ms`; none if it names only days that do not exist.
    pub(super) fn next_after(&self, time_ms: u64) -> Option<u64> {
        let from = time_ms / MINUTE_MS + 1;
        let today = from / DAY_MINUTES;
        let days = (today..=today + SEARCHED_DAYS).filter(|&day| self.has_day(day));
        let hours = days.flat_map(|day| day * 24..(day + 1) * 24).filter(|hour| has(self.hours, hour % 24));
        let mut minutes = hours.flat_map(|hour| (hour * 60).max(from)..(hour + 1) * 60);
        minutes.find(|minute| has(self.minutes, minute % 60))?.checked_mul(MINUTE_MS)
    }

    /// Whether it has a day, counted from Thursday, 1 January 1970.
    fn has_day(&self, day: u64) -> bool {
        let (month, day_of_month) = month_and_day(day);
        let (by_date, by_weekday) = (has(self.days, day_of_month), has(self.weekdays, (day + 4) % 7));
        let are_both_restricted = self.days != Self::ALL_DAYS && self.weekdays != Self::ALL_WEEKDAYS;
        has(self.months, month)
            && if are_both_restricted { by_date || by_weekday } else { by_date && by_weekday }
    }
}

fn has(bits: u64, value: u64) -> bool {
    bits >> value & 1 == 1
}

/// Returns the date of a day since 1970, without its year.
fn month_and_day(day: u64) -> (u64, u64) {
    // Counted from 1 March 1600, a leap day is the last of its 400 years, of its four years, and of its year.
    let mut rest = (day + 135_080) % 146_097;
    for (days, most) in [(36_524, 3), (1_461, 24), (365, 3)] {
        rest -= days * (rest / days).min(most);
    }
    for (month, days) in (2..).zip([31, 30, 31, 30, 31, 31, 30, 31, 30, 31, 31]) {
        if rest < days {
            return (month % 12 + 1, rest + 1);
        }
        rest -= days;
    }
    (2, rest + 1)
}
