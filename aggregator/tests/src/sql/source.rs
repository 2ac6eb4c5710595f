//! The settings for other people's records, and declarations as people type them.

use streamgauge_aggregates::window::Length;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_formats::decode::{RecordInput, Row};
use streamgauge_formats::format::{Format, Plain};
use streamgauge_formats::source::BadValues;
use streamgauge_logical_plan::declaration::column::Column;
use streamgauge_logical_plan::declaration::window::WindowKind;
use streamgauge_logical_plan::declaration::{Declaration, StateFormat};
use streamgauge_physical_plan::plan::Plan;

const JOB: &str = "\
topic: t
from: { topic: s }
time: { field: at }
group_by: [shop]
window: { tumbling: 1m }
aggregate: { n: count(*) }
";
const ALERTS: &str = "topic: a\nfrom: { topic: t }\nrules: [{ alert: A, expr: n > 1 }]\n";

fn read(text: &str) -> Declaration {
    match parse_declarations(text, "f") {
        Ok(mut declarations) => declarations.remove(0),
        Err(diagnostics) => panic!("{text}\n{diagnostics:#?}"),
    }
}

fn with(old: &str, new: &str) -> Declaration {
    read(&JOB.replace(old, new))
}

#[track_caller]
fn check_refused(text: &str, part: &str) {
    let diagnostics = parse_declarations(text, "f").unwrap_err();
    let found: Vec<String> = diagnostics.iter().map(ToString::to_string).collect();
    assert!(found.iter().any(|it| it.contains(part)), "{found:#?}");
}

#[test]
fn a_source_says_how_its_lists_keys_and_bad_values_are_read() {
    let from = |settings: &str| with("topic: s", &format!("topic: s, {settings}")).from;
    assert_eq!(from("unnest: Records").unnest, ["Records"]);
    assert_eq!(from("unnest: a.`b.c`.log-d").unnest, ["a", "b.c", "log-d"]);
    assert_eq!(
        from("key_format: long").key_format,
        Some(Format::Plain(Plain::Long))
    );
    for null in ["null", "'null'", "NULL", "~"] {
        assert_eq!(
            from(&format!("bad_values: {null}")).bad_values,
            BadValues::Null
        );
    }
    assert_eq!(from("bad_values: reject").bad_values, BadValues::Reject);
    assert_eq!(read(JOB).from.bad_values, BadValues::LeaveOut);
    for path in ["a..b", "'a[*]'", "$.a", "'`a'", "a."] {
        let text = JOB.replace("topic: s", &format!("topic: s, unnest: {path}"));
        check_refused(&text, "is not a path");
    }
    let table = "topic: t\nfrom: { topic: s, as: s }\nselect: [s.a]\n\
                 join: { table: u, as: u, on: u.key = s.a, unnest: x }";
    check_refused(table, "join.unnest: cannot be used with a table");
    let alerts = ALERTS.replace("topic: t", "topic: t, unnest: x");
    check_refused(&alerts, "from.unnest: has no effect with 'rules'");
}

#[test]
fn a_join_takes_the_time_settings_that_it_leaves_out_from_the_job() {
    let job = read(
        "topic: t\nfrom: { topic: s, as: s }\nselect: [s.a]\n\
         time: { field: at, format: dd/MM/yyyy, time_zone: asia/kolkata }\n\
         join: { topic: u, as: u, on: u.a = s.a, within: 1m, time: { field: b, format: '%F' } }",
    );
    let time = job.join[0].time.clone().unwrap();
    assert_eq!(time.format.as_deref(), Some("%F"));
    assert_eq!(time.time_zone.as_deref(), Some("Asia/Kolkata"));
    let zone = JOB.replace("field: at", "field: at, time_zone: Kolkata");
    check_refused(
        &zone,
        "time.time_zone: 'Kolkata' is not a time zone (did you mean 'Asia/Kolkata'?)",
    );
    check_refused(
        &JOB.replace("field: at", "format: dd/MM"),
        "needs time.field",
    );
    check_refused(
        &JOB.replace("at }", "at, format: HH }"),
        "time.format: needs a month",
    );
}

#[test]
fn the_state_of_a_job_depends_on_the_format_and_the_zone() {
    let text = |time: &str| {
        Plan::compile(&with("field: at", time))
            .unwrap()
            .event_time
            .text()
    };
    assert_eq!(text("field: at"), "at None");
    assert_eq!(text("field: at, unit: ms"), "at Some(Ms)");
    assert_eq!(
        text("field: at, format: dd/MM, time_zone: Asia/Tokyo"),
        "at None format \"dd/MM\" in Asia/Tokyo"
    );
}

#[test]
fn a_job_with_a_zone_or_a_format_gets_no_instants_that_were_read_as_utc() {
    let wanted = |time| {
        Plan::compile(&with("field: at", time))
            .unwrap()
            .wanted()
            .unwrap()
    };
    let plain = wanted("field: at");
    assert!(plain.columns_of(&wanted("field: at, unit: s")).is_some());
    for time in [
        "field: at, time_zone: Asia/Tokyo",
        "field: at, format: yyyy-dd-MM",
    ] {
        assert_eq!(plain.columns_of(&wanted(time)), None, "{time}");
    }
}

#[test]
fn window_time_is_the_last_millisecond_of_a_result() {
    let plan = Plan::compile(&with("field: at", "field: window_time")).unwrap();
    assert!(plan.event_time.is_end_of_result());
    let time = |json: &str| {
        let record = RecordInput {
            value: Some(json.as_bytes()),
            ..RecordInput::default()
        };
        let mut row = Row::new();
        plan.decoder.decode(record, &mut row).unwrap();
        plan.event_time.read(&row, 0).ok()
    };
    assert_eq!(
        time(r#"{"window_end":"1970-01-01T00:01:00Z"}"#),
        Some(59_999)
    );
    assert_eq!(
        time(r#"{"window_time":"1970-01-01T00:01:00Z"}"#),
        Some(60_000)
    );
    assert_eq!(time("{}"), None);
}

#[test]
fn blind_alert_belongs_to_rules() {
    assert!(read(ALERTS).blind_alert);
    assert!(!read(&format!("{ALERTS}blind_alert: false")).blind_alert);
    check_refused(&format!("{JOB}blind_alert: false"), "with 'rules' only");
}

#[test]
fn a_capital_m_is_refused_and_means_months_in_a_stored_job() {
    let window = JOB.replace("1m", "5M");
    for text in [
        &window,
        &JOB.replace("at }", "at, max_out_of_orderness: 5M }"),
        &ALERTS.replace("1 }", "1, for: 1h 5M }"),
    ] {
        check_refused(text, "may count minutes or months (write ");
    }
    let stored = crate::stored::with_format(&window, StateFormat::LEVEL_34);
    let job = crate::stored::parse_all(&stored, "f").unwrap().remove(0);
    let size = Length::Months(5);
    assert_eq!(job.window.unwrap().kind, WindowKind::Tumbling { size });
    assert_eq!(
        (job.warnings.len(), with("1m", "5mo").warnings.len()),
        (1, 0)
    );
}

#[test]
fn durations_may_be_in_iso_8601_or_in_capitals() {
    for (written, usual) in [
        ("PT1M", "1m"),
        ("pt1h30m", "90m"),
        ("PT0.5S", "500ms"),
        ("P1D", "1d"),
        ("P1M", "1mo"),
        ("1H", "1h"),
        ("5 Minutes", "5m"),
        ("1W", "1w"),
    ] {
        let job = with("1m", written);
        assert_eq!(job.window, with("1m", usual).window, "{written}");
        assert!(job.warnings.is_empty(), "{written}");
    }
}

#[test]
fn a_path_names_its_column_after_its_last_step() {
    let names = |columns: &[Column]| columns.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
    let paths = "tags.host, \"labels['app-tier']\", 'items[1].price', '`log.level`'";
    let expected = ["host", "app_tier", "price", "log_level"];
    assert_eq!(names(&with("shop", paths).group_by), expected);
    let select = read(&format!(
        "topic: t\nfrom: {{ topic: s }}\nselect: [{paths}]"
    ));
    assert_eq!(names(&select.select.unwrap()), expected);
    let sql = |columns: &str| {
        read(&format!(
            "topic: t\nsql: SELECT {columns} COUNT(*) AS n FROM s \
             GROUP BY tags.host, labels['app-tier'], TUMBLE(at, INTERVAL '1' MINUTE)"
        ))
    };
    for job in [sql(""), sql("labels['app-tier'],")] {
        assert_eq!(names(&job.group_by), expected[..2]);
    }
    for (columns, advice) in [
        (
            "a.name, b.name",
            "named twice (name one of them: 'other_name: b.name'",
        ),
        ("labels.app-tier", "write \"labels['app-tier']\""),
        (
            "labels['app-tier']",
            "double quotes: \"labels['app-tier']\"",
        ),
        ("'items[1]'", "name it: 'some_name: items[1]'"),
    ] {
        check_refused(&JOB.replace("shop", columns), advice);
    }
}

#[test]
fn characters_that_are_hard_to_see_are_named() {
    check_refused(&format!("```yaml\n{JOB}```\n"), "Markdown");
    let no_break = JOB.replace("topic: t", "topic:\u{a0}t");
    check_refused(&no_break, "the line before has a special space");
    check_refused(
        &format!("{JOB}where: shop = ‘a’"),
        "a typographic quote, U+2018",
    );
    check_refused(
        &JOB.replace("topic: s", "topic: “s”"),
        "a typographic quote",
    );
    check_refused(&JOB.replace("topic: s", "topic:\u{a0}s"), "U+00A0");
    check_refused(&JOB.replace(" { n: count(*) }", "\n\tn: count(*)"), "tab");
    check_refused(&JOB.replace("at }", "@timestamp }"), "'`@timestamp`'");
    check_refused(&JOB.replace("at }", "at, format: %F }"), "% needs quotes");
}
