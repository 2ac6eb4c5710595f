use proptest::prelude::*;

use super::{TimeReading, read_timestamp, timestamp_text};
use crate::timestamp::Unit;
use crate::value::Value;

/// 2026-01-01T12:00:01Z.
const AT: i64 = 1_767_268_801_000;

fn read(format: &str, zone: &str, text: &str, sent: &str) -> Result<String, &'static str> {
    let given = |text| Some(text).filter(|text: &&str| !text.is_empty());
    let reading = TimeReading::new(None, given(format), given(zone)).unwrap();
    let sent_ms = read_timestamp(sent).unwrap_or(-1);
    let time = reading.read(&Value::String(text.into()), sent_ms);
    time.map(timestamp_text)
}

#[test]
fn unambiguous_spellings_need_no_setting() {
    for text in [
        "01/Jan/2026:12:00:01 +0000",
        "[01/Jan/2026:13:00:01 +0100]",
        "Thu, 01 Jan 2026 12:00:01 GMT",
        "Thu, 1 Jan 2026 07:00:01 -0500 (EST)",
        "1 Jan 2026 04:00:01 PST",
        "Thursday, 01-Jan-26 12:00:01 GMT",
        "Thu Jan  1 12:00:01 2026",
        "Thu Jan 01 13:00:01 CET 2026",
        "Thu Jan 01 12:00:01 +0000 2026",
        "Thu Jan 1 13:00:01 2026 +0100",
        "[Thu Jan 01 12:00:01.000123 2026]",
        "Thu Jan 01 2026 13:00:01 GMT+0100 (Central European Standard Time)",
        "2026-01-01 13:00:01 +0100",
        "2026-01-01 13:00:01 +01:00",
        "2026-01-01 13:00:01+01",
        "2026-01-01 12:00:01 UTC",
        "2026-01-01 17:30:01 UTC+5:30",
        "2026-01-01 12:00:01 +0000 UTC",
        "2026-01-01 17:30:01.0001 +0530 IST m=+0.012",
        "2026-01-01 09:00:01 -0300 -03",
        "2026-01-01 13:00:01 Europe/Paris",
        "2026-01-01T13:00:01+01:00[Europe/Paris]",
        "2026-01-01 12:00:01,000",
        "2026-01-01-12.00.01.000000",
        "2026/01/01 12:00:01",
        "2026/1/1 - 12:00:01",
        "2026.01.01 12:00:01",
        "2026-Jan-01 12:00:01",
        "January 1, 2026 12:00:01 PM",
        "Jan 1st, 2026 at 12:00:01\u{202f}p.m.",
        "Jan 1, 2026 @ 12:00:01.000",
        "01-JAN-2026 12:00:01",
        "20260101T120001Z",
        "20260101-12:00:01",
        "20260101120001",
        "2026-01-01t12:00:01z",
        " 2026-01-01T12:00:01Z\r",
        "1767268801",
        "1767268801.0004",
        " 1767268801000 ",
        "1767268801000999",
        "1767268801000999999",
        "1.767268801e9",
    ] {
        assert_eq!(read("", "", text, ""), Ok(timestamp_text(AT)), "{text}");
    }
    let midnight = Ok("2026-01-01T00:00:00.000Z".to_owned());
    for text in ["2026/01/01", "1 Jan 2026", "Jan 1, 2026 12:00 AM"] {
        assert_eq!(read("", "", text, ""), midnight, "{text}");
    }
}

#[test]
fn ambiguous_spellings_are_refused_with_the_setting_to_use() {
    for (text, reason) in [
        ("01/02/2026 12:00:01", "ambiguous; set time.format"),
        ("13.02.2026", "ambiguous; set time.format"),
        ("26-01-01 12:00:01", "ambiguous; set time.format"),
        ("01-Jan-26 12:00:01", "ambiguous; set time.format"),
        ("Jan  1 12:00:01", "no year; set time.format"),
        ("01 Jan 12:00:01", "no year; set time.format"),
        ("2026-01-01 12:00:01 CST", "set time.time_zone"),
        ("Thu Jan 01 12:00:01 IST 2026", "set time.time_zone"),
        ("2026-02-30 12:00:01 UTC", "not an ISO-8601"),
        ("2026/01/01 25:00:01", "not an ISO-8601"),
        ("2026-01-01 12:00:01 +9900", "not an ISO-8601"),
        ("2026-01-01 12:00:01 UTC and so on", "not an ISO-8601"),
        ("12345", "no epoch time"),
        ("", "not an ISO-8601"),
    ] {
        let found = read("", "", text, "2026-01-01");
        assert!(found.is_err_and(|it| it.contains(reason)), "{text}");
    }
}

#[test]
fn an_epoch_has_the_declared_unit_or_the_only_plausible_one() {
    let read = |unit, value| TimeReading::new(unit, None, None).unwrap().read(&value, 0);
    for number in [AT / 1000, AT, AT * 1000, AT * 1_000_000, 20_260_101_120_001] {
        assert_eq!(read(None, Value::Int(number)), Ok(AT), "{number}");
    }
    assert_eq!(read(None, Value::Double(1_767_268_801.25)), Ok(AT + 250));
    let text = || Value::String("1767268801000000000".into());
    assert_eq!(read(Some(Unit::Ns), text()), Ok(AT));
    assert!(read(Some(Unit::Ms), text()).is_err());
    assert!(read(None, Value::Int(20_260_101)).is_err());
}

#[test]
fn a_format_is_a_pattern_of_java_or_strftime() {
    for (format, text) in [
        ("dd/MM/yyyy HH:mm:ss", "01/02/2026 15:04:05"),
        ("%d/%m/%Y %H:%M:%S", "1/2/2026  15:04:05"),
        ("M/d/yy h:mm:ss a", "2/1/26 3:04:05 pm"),
        ("%D %r", "02/01/26 03:04:05 PM"),
        ("DD.MM.YYYY HH:mm:ss.SSS", "01.02.2026 15:04:05"),
        ("%d.%m.%Y %T%.f %z", "01.02.2026 16:04:05.0009 +01:00"),
        ("yyyy-dd-MM'T'HH:mm:ss[ XXX]", "2026-01-02T15:04:05"),
        ("yyyy-dd-MM'T'HH:mm:ss[ XXX]", "2026-01-02T14:04:05 -01"),
        (
            "EEE d MMMM yyyy 'um' HH:mm:ss",
            "Sun 1 February 2026 um 15:04:05",
        ),
        ("yyMMdd HHmmss", "260201 150405"),
        ("%Y.%j %T", "2026.032 15:04:05"),
        ("dd/MM/yyyy", "2026-02-01T15:04:05.000Z"),
    ] {
        let expected = Ok("2026-02-01T15:04:05.000Z".to_owned());
        assert_eq!(read(format, "", text, ""), expected, "{format}");
    }
    for text in ["02/13/2026", "01/02/2026 15:04", "2026-02-01", "1767268801"] {
        let reason = Err("time: the text does not fit time.format");
        assert_eq!(read("dd/MM/yyyy", "", text, ""), reason, "{text}");
    }
    for (format, reason) in [
        ("yyyy-mm-dd HH:mm", "minute twice"),
        ("yyyy-MM-dd HH:MM", "minute twice"),
        ("yyyy-MM-dd hh:mm", "without AM or PM"),
        ("HH:mm:ss", "needs a month"),
        ("2006-01-02 15:04:05", "needs a month"),
        ("%s", "unit: s"),
        ("%F %q", "%q"),
        ("yyyy-MM-dd 'at", "not closed"),
        ("iso", "not a pattern letter"),
    ] {
        let found = TimeReading::new(None, Some(format), None);
        assert!(found.is_err_and(|it| it.contains(reason)), "{format}");
    }
}

#[test]
fn a_missing_year_is_the_latest_that_is_not_after_the_record() {
    for (text, sent, expected) in [
        ("Jan  1 12:00:01", "2026-01-01T12:00:05Z", "2026-01-01"),
        ("Dec 31 23:59:59", "2026-01-01T00:00:05Z", "2025-12-31"),
        ("Jan  1 00:00:01", "2025-12-31T23:59:58Z", "2026-01-01"),
        ("Mar  3 10:00:00", "2026-12-01T00:00:00Z", "2026-03-03"),
        ("Feb 29 10:00:00", "2026-03-01T00:00:00Z", "2024-02-29"),
    ] {
        let found = read("%b %e %T", "", text, sent).unwrap();
        assert_eq!(&found[..10], expected, "{text}");
    }
    assert!(read("%b %e %T", "", "Jan  1 12:00:01", "").is_err());
}

#[test]
fn a_zone_serves_texts_that_name_none() {
    for (zone, text, sent, expected) in [
        ("Asia/Kolkata", "2026-01-01 17:30:00", "", "12:00"),
        ("Asia/Kolkata", "2026-01-01 17:30:00 IST", "", "12:00"),
        ("Europe/Dublin", "2026-07-01 13:00:00 IST", "", "12:00"),
        ("Asia/Kolkata", "2026-01-01T12:00:00Z", "", "12:00"),
        ("Asia/Kolkata", "2026-01-01T13:00:00+01:00", "", "12:00"),
        ("Asia/Kolkata", "1767268800", "", "12:00"),
        ("Europe/Paris", "2026-01-01T13", "", "12:00"),
        ("Europe/Paris", "2026-07-01T14:00:00", "", "12:00"),
        // The clocks skip this time, and show the next ones twice.
        ("Europe/Paris", "2026-03-29 02:30:00", "", "01:30"),
        (
            "Europe/Paris",
            "2026-10-25 02:30:00",
            "2026-10-25 00:31",
            "00:30",
        ),
        (
            "Europe/Paris",
            "2026-10-25 02:30:00",
            "2026-10-25 01:31",
            "01:30",
        ),
        ("Europe/Paris", "2026-10-25 02:30:00", "2026-12-01", "00:30"),
        ("America/Chicago", "2026-11-01 01:30:00 CST", "", "07:30"),
        ("America/Chicago", "2026-11-01 01:30:00 CDT", "", "06:30"),
    ] {
        let found = read("", zone, text, sent).unwrap();
        assert_eq!(&found[11..16], expected, "{zone} {text}");
    }
    assert!(read("", "Europe/Paris", "2026-01-01 12:00:00 CST", "").is_err());
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn no_text_or_pattern_panics(
        text in "(2026|01|Jan|Thu|[-/:., T+é−\\[\\]]|[0-9]{1,9}|UTC|PM|a/b){0,14}",
        format in "(%[a-zA-Z.]|[a-zA-Z' \\[\\]é]|MMdd){0,8}",
        sent_ms: i64,
    ) {
        let formats = [None, Some(format.as_str()), Some("MMM d HH:mm z")];
        let readings = formats.map(|it| TimeReading::new(None, it, Some("Europe/Paris")));
        for reading in readings.iter().flatten() {
            let _ = reading.read(&Value::String(text.as_str().into()), sent_ms);
        }
    }
}
