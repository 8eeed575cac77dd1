use proptest::prelude::*;

use super::*;
use crate::message::props::Properties;

/// Friday, 15 January 2027, 08:00 UTC.
const NOW: u64 = 1_800_000_000_000;
const MINUTE: u64 = 60_000;
const DAY: u64 = 1_440 * MINUTE;

/// Makes a content header of `name=value;...`, in which `@` stands for ActiveMQ's prefix and `%` for ours.
fn header(headers: &str) -> Vec<u8> {
    let headers = headers.replace('@', "AMQ_SCHEDULED_").replace('%', "x-deliver-");
    let entries = headers.split(';').filter_map(|entry| entry.split_once('='));
    let table =
        FieldTable(entries.map(|(name, value)| (name.to_owned(), FieldValue::string(value))).collect());
    let mut header = Vec::new();
    Properties { headers: Some(table), ..Properties::default() }.encode(0, &mut header);
    header
}

fn read(header: &[u8], dialect: Dialect) -> Result<Option<Request>, String> {
    Request::read(HeaderView::parse(header).unwrap(), dialect, NOW).map_err(|error| error.to_string())
}

/// The first four times, from now.
fn times(headers: &str) -> Vec<u64> {
    let Some(request) = read(&header(headers), Dialect::ActiveMq).unwrap() else { return vec![0] };
    let later = std::iter::successors(request.recurrence, |it| it.advanced(it.due_ms)).skip(1);
    [request.due_ms].into_iter().chain(later.map(|it| it.due_ms)).take(4).map(|ms| ms - NOW).collect()
}

#[test]
fn headers_give_these_times() {
    for (headers, expected) in [
        ("@DELAY=5", &[5][..]),
        ("@DELAY=5;x-delay=-9", &[5]),
        ("@DELAY=-5;@CRON=", &[0]),
        ("@PERIOD=7", &[7]),
        ("@REPEAT=2", &[0]),
        ("@DELAY=0;@REPEAT=2", &[0, 1, 2]),
        ("@DELAY=5;@PERIOD=7;@REPEAT=2", &[5, 12, 19]),
        ("@PERIOD=100;@REPEAT=-1", &[100, 200, 300, 400]),
        ("@CRON=* * * * *;@DELAY=5", &[60_005, 120_000, 180_000, 240_000]),
        ("@CRON=* * * * *;@PERIOD=7;@REPEAT=1", &[60_007, 60_014, 120_007, 120_014]),
        ("_AMQ_SCHED_DELIVERY=1800000000009;@DELAY=5", &[9]),
        ("x-opt-delivery-period=7;x-opt-delivery-repeat=1", &[7, 14]),
        ("%every=100", &[100, 200, 300, 400]),
        ("%every=100;%repeat=1;%at=1", &[0, 100]),
        ("%cron=* * * * *;x-delay=70000", &[130_000, 190_000, 250_000, 310_000]),
        ("%cron=* * * * *;%every=7;%repeat=1", &[60_000, 60_007, 120_000, 120_007]),
    ] {
        assert_eq!(times(headers), expected, "{headers}");
    }
    assert_eq!(read(&header("@DELAY=5;@CRON=never"), Dialect::Native), Ok(None));
}

#[test]
fn cron_entries_give_these_times() {
    for (headers, unit, expected) in [
        ("%cron=5-30/10 * * * *", MINUTE, [5, 15, 25, 65]),
        ("@CRON=5-30/10 * * * *", MINUTE, [10, 20, 30, 70]),
        ("%cron=0 8 */2 * ?", DAY, [2, 4, 6, 8]),
        ("@CRON=0 8 */2 * ?", DAY, [1, 3, 5, 7]),
        ("%cron=0 8 * * Mon,7", DAY, [2, 3, 9, 10]),
        ("%cron=0 8 20 * 5", DAY, [5, 7, 14, 21]),
        ("%cron=0 8 31 * *", DAY, [16, 75, 136, 197]),
        ("%cron=0 8 29 feb *", DAY, [410, 1_871, 3_332, 4_793]),
    ] {
        assert_eq!(times(headers), expected.map(|count| count * unit), "{headers}");
    }
    // From 2096 to 2104.
    let leap_days = Cron::parse("0 0 29 2 *", Dialect::Native).unwrap();
    assert_eq!(leap_days.next_after(46_080 * DAY), Some(49_001 * DAY));
}

#[test]
fn bad_values_are_refused_by_name() {
    for (headers, expected) in [
        ("@DELAY=5s", "'AMQ_SCHEDULED_DELAY' to be a number, got '5s'"),
        ("@DELAY=999999999999", "'AMQ_SCHEDULED_DELAY' to be at most ten years"),
        ("@TIME=1800000009", "'AMQ_SCHEDULED_TIME' to be a time in milliseconds"),
        ("@PERIOD=-1", "'AMQ_SCHEDULED_PERIOD' to be a number of milliseconds that"),
        ("@DELAY=1;@REPEAT=1001", "'AMQ_SCHEDULED_REPEAT' to be from 0 to 1000"),
        ("%every=99", "'x-deliver-every' to be at least 100 ms"),
        ("%repeat=1", "'x-deliver-repeat' to be accompanied"),
        ("%cron=* * * * *;%every=100", "'x-deliver-every' to be limited"),
        ("%cron=* * * * * *", "five fields"),
        ("%cron=60 * * * *", "minutes"),
        ("%cron=* */0 * * *", "hours"),
        ("%cron=* * 1,9-2 * *", "days"),
        ("@CRON=* * 30 2 *", "a day that exists"),
    ] {
        let error = read(&header(headers), Dialect::ActiveMq).unwrap_err();
        assert!(error.contains(expected), "{headers}: {error}");
    }
}

#[test]
fn a_copy_is_numbered_and_schedules_nothing() {
    let published = header("%every=100;x-delay=5;@CRON=* * * * *;x-deduplication-header=v");
    let request = read(&published, Dialect::Native).unwrap().unwrap();
    let second = request.recurrence.unwrap().advanced(NOW).unwrap();
    let copy = second.header_of_copy(&request.header.unwrap(), 0xab).unwrap();
    assert_eq!(read(&copy, Dialect::ActiveMq), Ok(None));
    let copy = HeaderView::parse(&copy).unwrap();
    assert_eq!(copy.message_id(), Some(&b"00000000000000ab:2"[..]));
    assert_eq!(copy.headers().unwrap().get(DEDUPLICATION.as_bytes()), Some(RawValue::LongStr(b"v:2")));
}

proptest! {
    #[test]
    fn outages_change_neither_the_rhythm_nor_the_count(
        period_ms in 1..5_000u64,
        outages in prop::collection::vec(0..100_000u64, 1..20),
    ) {
        let repeats = outages.len() as u64;
        let mut times = Recurrence { period_ms, repeats, due_ms: NOW, ..Recurrence::default() };
        for late_ms in outages {
            let now_ms = times.due_ms + late_ms;
            times = times.advanced(now_ms).unwrap();
            prop_assert!((now_ms + 1..=now_ms + period_ms).contains(&times.due_ms));
            prop_assert_eq!((times.due_ms - NOW) % period_ms, 0);
        }
        prop_assert_eq!((times.remaining(), times.advanced(NOW)), (Some(1), None));
    }
}
