//! Whether an entry's account is disabled or has expired. A bind would tell, but a login by certificate has none, nor
//! has a renewal by `dn_lookup_bind`.
//!
//! A lockout after wrong passwords does not count: anybody could cause one, and so disconnect a user.

use time::OffsetDateTime;

const DISABLED: &str = "the account is disabled";
const EXPIRED: &str = "the account has expired";

/// The flag of `userAccountControl` that disables an account.
const ACCOUNT_DISABLE: u32 = 2;

/// The `pwdAccountLockedTime` of an account that an administrator has locked.
const FOR_GOOD: &str = "000001010000Z";

const SECONDS_FROM_1601_TO_1970: i64 = 11_644_473_600;

/// Whether the value of an attribute closes the account at a time.
type Closes = fn(&str, OffsetDateTime) -> bool;

/// The attributes that close an account, and the reason that each gives.
pub(super) const CLOSING: [(&str, Closes, &str); 6] = [
    // Active Directory.
    ("userAccountControl", |flags, _| flags.parse().is_ok_and(|it: u32| it & ACCOUNT_DISABLE != 0), DISABLED),
    ("accountExpires", is_past_file_time, EXPIRED),
    // The password policy of OpenLDAP.
    ("pwdAccountLockedTime", |since, _| since == FOR_GOOD, DISABLED),
    ("pwdEndTime", is_past_generalized_time, EXPIRED),
    // 389 Directory Server and FreeIPA.
    ("nsAccountLock", |is_set, _| is_set.eq_ignore_ascii_case("true"), DISABLED),
    ("krbPrincipalExpiration", is_past_generalized_time, EXPIRED),
];

/// The time is in units of 100 ns since 1601, and 0 is never.
fn is_past_file_time(time: &str, now: OffsetDateTime) -> bool {
    let now_s = now.unix_timestamp() + SECONDS_FROM_1601_TO_1970;
    time.parse().is_ok_and(|time: i64| time > 0 && time / 10_000_000 <= now_s)
}

/// The time is like `20260131235900Z` or `202601312359+0100` (RFC 4517, section 3.3.13). A fraction is ignored.
fn is_past_generalized_time(time: &str, now: OffsetDateTime) -> bool {
    let compare = || {
        let (local, zone) = time.split_at(time.find(['Z', '+', '-'])?);
        let zone: i16 = if zone == "Z" { 0 } else { format!("{zone:0<5}").parse().ok()? };
        let now = now + time::Duration::minutes((zone / 100 * 60 + zone % 100).into());
        let parts = [now.month().into(), now.day(), now.hour(), now.minute(), now.second()];
        let now =
            parts.into_iter().fold(i64::from(now.year()), |digits, part| digits * 100 + i64::from(part));
        Some(format!("{:0<14}", local.split(['.', ',']).next()?).parse::<i64>().ok()? <= now)
    };
    compare().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_compared_to_the_second() {
        let now = OffsetDateTime::UNIX_EPOCH;
        let times = ["116444736000000000", "116444736010000000", "0", "9223372036854775807"];
        assert_eq!(times.map(|time| is_past_file_time(time, now)), [true, false, false, false]);
        for past in ["19700101000000Z", "19691231235959.5Z", "1970010101+01", "196912312230-0130"] {
            assert!(is_past_generalized_time(past, now), "{past}");
        }
        for other in ["19700101000001Z", "197001010101+0100", "196912312231-0130", "never"] {
            assert!(!is_past_generalized_time(other, now), "{other}");
        }
    }
}
