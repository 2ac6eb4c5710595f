//! Reads routes, inhibit rules and time intervals as they stand in an `alertmanager.yml`.

use proptest::prelude::*;

use super::Receivers;
use crate::recipients::{Status, imagined};
use crate::routing::intervals::Schedule;

const RECEIVERS: &str = "
receivers: { a: { webhook: http://a }, b: { webhook: http://a }, am: { alertmanager: http://a } }";

fn with_interval(fields: &str) -> String {
    format!(
        "route: {{ receiver: a, routes: [{{ mute_time_intervals: [i] }}] }}\n\
         time_intervals: [{{ name: i, time_intervals: [{{ {fields} }}] }}]{RECEIVERS}"
    )
}

fn schedule<'r>(receivers: &'r Receivers, change: &'r crate::alert::Change) -> &'r Schedule {
    let destinations = receivers.routing.destinations(change, |_| true);
    &destinations[0].route.unwrap().schedule
}

fn time_ms(text: &str) -> i64 {
    text.parse::<jiff::Timestamp>().unwrap().as_millisecond()
}

#[test]
fn matchers_have_all_of_alertmanagers_forms() {
    for matchers in [
        r#"matchers: [team="db", 'note = "x, \"y\""']"#,
        r#"matchers: ['{team=~"d.|web", note!=""}']"#,
        r#"matchers: ['team=db,alertname=Full,']"#,
        r#"matchers: ['"team"="db"']"#,
        r#"matchers: ["team='db'", team =~ “d.”]"#,
        r#"match: { team: db, note: 'x, "y"' }"#,
        r#"match_re: { team: '^\w[b]$', note: '.*"' }"#,
    ] {
        let text = format!("route: {{ receiver: a, routes: [{{ receiver: b, {matchers} }}] }}");
        let receivers = Receivers::parse(&(text + RECEIVERS)).unwrap();
        for (team, expected) in [("team=db", "b"), ("team=dba", "a")] {
            let alert = imagined(&["Full", team, r#"note=x, "y""#], &[], 0).unwrap();
            assert_eq!(receivers.names_of(&alert), [expected], "{matchers}");
        }
    }
}

#[test]
fn what_cannot_work_is_refused_with_its_line_and_the_remedy() {
    let child = |settings: &str| format!("route:\n  receiver: a\n  routes:\n  - {settings}");
    let night = "\ntime_intervals: [{ name: n }]";
    let files = [
        (
            child("reciever: b"),
            ":4: route: unknown setting reciever; did you mean 'receiver'",
        ),
        (
            child("receiver: c"),
            ":4: route: there is no receiver \"c\"",
        ),
        (child("receiver: null"), "'null' needs quotes"),
        (child("matchers: [{ team: db }]"), "single quotes"),
        (child("matchers: [team]"), "not a label matcher"),
        (child("matchers: ['{team=db']"), "a label's name"),
        (child("matchers: [team=db env=test]"), "with commas"),
        (child("match_re: { team: '(' }"), ":4: route: "),
        (child("group_by: [a, '...']"), "remove it or the others"),
        (child("repeat_interval: 0s"), "greater than 0"),
        (child("{ continue: true, continue: false }"), "set twice"),
        (
            child("active_time_intervals: [day]") + night,
            "no \"day\", only [\"n\"]",
        ),
        (
            child("{ receiver: am, mute_time_intervals: [n] }") + night,
            "in that Alertmanager",
        ),
        (
            child("{}\n  - ") + &"{}\n  - ".repeat(999) + "{}",
            "1000 routes",
        ),
        (
            "route: { receiver: a, matchers: [a=b] }".to_owned(),
            "below `routes`",
        ),
        (
            "inhibit_rules: [{ equals: [a] }]".to_owned(),
            "did you mean 'equal'",
        ),
        (
            "global: { resolve_timeout: 5m }".to_owned(),
            "in each receiver",
        ),
        ("templates: [a.tmpl]".to_owned(), "a title and a text"),
    ];
    let intervals = [
        ("weekdays: ['saturday:sunday']", "[saturday, sunday]"),
        ("weekdays: []", "matches no time"),
        ("days_of_month: ['0']", "days_of_month"),
        ("days_of_month: ['-1:3']", "days_of_month"),
        ("months: ['13']", "months"),
        (
            "times: [{ start_time: '22:00', end_time: '06:00' }]",
            "split a night",
        ),
        (
            "times: [{ start_time: '22:00', end_time: '24:01' }]",
            "end_time must",
        ),
        ("location: Local", "differ between brokers"),
        ("location: Mars/Olympus", "not a time zone"),
    ];
    let receivers = [
        (
            "route: { receiver: a }\nreceivers: a",
            "names with settings",
        ),
        (
            "receivers: { a: { slack: http://a, title: '{{ $state }}' } }",
            "is none of $labels.NAME",
        ),
        (
            "receivers: { a: { webhook: http://a, text: x } }",
            "only with slack",
        ),
    ];
    let files = files.map(|(text, expected)| (text + RECEIVERS, expected));
    let intervals = intervals.map(|(fields, expected)| (with_interval(fields), expected));
    let receivers = receivers.map(|(text, expected)| (text.to_owned(), expected));
    for (text, expected) in files.into_iter().chain(intervals).chain(receivers) {
        let config_errors = Receivers::parse(&text).err().unwrap_or_default();
        let is_only = config_errors.lines().count() == 1;
        assert!(
            is_only && config_errors.contains(expected),
            "{text}\n{config_errors}"
        );
    }
}

#[test]
fn a_mute_ends_by_the_clock_and_the_calendar_of_its_location() {
    let berlin = "location: Europe/Berlin, times: [{ start_time: '00:00', end_time: '02:30' }]";
    for (fields, at, until) in [
        (berlin, "2027-01-05T23:00:00Z", Some("2027-01-06T01:30:00Z")),
        (berlin, "2027-01-06T01:30:00Z", None),
        // The clock jumps from 02:00 to 03:00 in March, and has 02:00 twice in October.
        (berlin, "2027-03-28T00:00:00Z", Some("2027-03-28T01:00:00Z")),
        (berlin, "2027-10-31T00:00:00Z", Some("2027-10-31T00:30:00Z")),
        (berlin, "2027-10-31T01:00:00Z", Some("2027-10-31T01:30:00Z")),
        (
            "weekdays: [Saturday, sunday]",
            "2027-01-02T09:00:00Z",
            Some("2027-01-04T00:00:00Z"),
        ),
        ("days_of_month: ['-2:-1']", "2028-02-27T09:00:00Z", None),
        (
            "days_of_month: ['-2:-1']",
            "2028-02-28T09:00:00Z",
            Some("2028-03-01T00:00:00Z"),
        ),
        (
            "months: ['may:7'], years: [2027]",
            "2027-05-01T00:00:00Z",
            Some("2027-08-01T00:00:00Z"),
        ),
        (
            "months: ['may:7'], years: [2027]",
            "2028-05-01T00:00:00Z",
            None,
        ),
    ] {
        let receivers = Receivers::parse(&with_interval(fields)).unwrap();
        let preview = receivers.preview(&imagined(&[], &[], 0).unwrap(), time_ms(at));
        let found = &preview.receivers[0];
        let status = until.map_or(Status::WouldSend, |_| Status::Muted);
        assert_eq!(
            (found.status, found.until),
            (status, until.map(time_ms)),
            "{fields} {at}"
        );
    }
}

const ZONES: [&str; 3] = ["Europe/Berlin", "America/Havana", "Australia/Lord_Howe"];

proptest! {
    #![proptest_config(test_scale::cases(64))]

    /// The days are those around changes of the zones' offsets.
    #[test]
    fn the_end_of_a_mute_is_its_first_minute_that_is_not_muted(
        zone in prop::sample::select(&ZONES[..]),
        day in prop::sample::select(vec!["03-13", "03-27", "04-03", "10-02", "10-30", "11-06"]),
        from_ms in 0..2 * 86_400_000i64,
        (start, end) in (0..150, prop_oneof![150..200, Just(1_440)]),
    ) {
        let time = |minutes: i32| format!("'{:02}:{:02}'", minutes / 60, minutes % 60);
        let times = format!("[{{ start_time: {}, end_time: {} }}]", time(start), time(end));
        let fields = format!("location: {zone}, weekdays: [saturday, sunday], times: {times}");
        let receivers = Receivers::parse(&with_interval(&fields)).unwrap();
        let change = imagined(&[], &[], 0).unwrap();
        let schedule = schedule(&receivers, &change);
        let from_ms = from_ms + time_ms(&format!("2027-{day}T00:00:00Z"));
        let mut minutes = (from_ms / 60_000..).map(|minute| minute * 60_000);
        let expected = minutes.find(|at_ms| !schedule.is_muted(*at_ms));
        let expected = expected.filter(|at_ms| *at_ms > from_ms);
        prop_assert_eq!(schedule.muted_until(from_ms), expected);
    }
}

#[test]
fn the_labels_of_a_preview_are_read_as_a_list_or_refused() {
    let expected = imagined(&["Full", "a=b", "c=d"], &[], 0).unwrap();
    for texts in [
        &["Full", "a=b,c=d"][..],
        &["Full", "a='b'", "c=“d”"],
        &["Full, a = b, c=\"d\""],
        &["{alertname=\"Full\", a=\"b\", c=\"d\"}"],
    ] {
        assert_eq!(imagined(texts, &[], 0).unwrap(), expected, "{texts:?}");
    }
    for (text, value) in [
        ("a=\"b,c=d\"", "b,c=d"),
        ("a=b, c", "b, c"),
        ("a=h:80/?c=d", "h:80/?c=d"),
    ] {
        assert_eq!(imagined(&[text], &[], 0).unwrap().label("a"), Some(value));
    }
    assert_eq!(imagined(&["alertname=a:b"], &[], 0).unwrap().alert, "a:b");
    for text in [
        "a:b",
        "a: b",
        "a b",
        "a==b",
        "a=b c=d",
        "a=\"b\" c=\"d\"",
        "a=b;c=d",
        "a=b,c!=d",
        "{a=b",
        "Full a=b",
    ] {
        let refusal = imagined(&[text], &[], 0).unwrap_err();
        assert!(refusal.contains("label"), "{text}: {refusal}");
    }
}

#[test]
fn commas_separate_the_names_of_labels_without_brackets_too() {
    let text = "route: { receiver: a, routes: [{ group_by: 'shop, team' }] }\n\
                inhibit_rules: [{ equal: 'shop, team' }]\n\
                receivers: { a: { webhook: http://a, group_by: 'shop, team' } }";
    let receivers = Receivers::parse(text).unwrap();
    assert_eq!(receivers.routing.inhibit_rules[0].equal, ["shop", "team"]);
    for notify in [&[][..], &["a"]] {
        let mut preview = receivers.preview(&imagined(&[], notify, 0).unwrap(), 0);
        let grouping = preview.receivers.remove(0).grouping;
        assert_eq!(grouping.unwrap().group_by, ["shop", "team"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_emptied_file_leaves_the_receivers_as_they_were() {
    use std::sync::Arc;

    use tokio::sync::watch;

    use super::follow;

    let before = "receivers:\n  ops: { webhook: { url: 'http://127.0.0.1:20001' } }\n";
    for text in ["", "# none\n", "receivers:\n", "receivers: {}\n"] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let (receivers, mut replaced) = watch::channel(Arc::new(Receivers::parse(before).unwrap()));
        let (problem, mut reported) = watch::channel(None);
        tokio::select! {
            () = follow(file.path().to_owned(), String::new(), &receivers, &problem) => {}
            _ = replaced.changed() => {}
            _ = reported.changed() => {}
        }
        assert!(receivers.borrow().by_name.contains_key("ops"), "{text:?}");
        assert!(problem.borrow().is_some());
    }
}
