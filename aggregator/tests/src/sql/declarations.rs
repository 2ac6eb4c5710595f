use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::window::Length;
use streamgauge_catalog::documents::{Documents, parse_declarations};
use streamgauge_logical_plan::declaration::dashboard::ChartSize;
use streamgauge_logical_plan::declaration::window::{Window, WindowKind};
use streamgauge_logical_plan::declaration::{Clock, DECLARATION_BYTES_MAX, ResultKey, json_schema};
use streamgauge_sql::read;

const GOOD: &str = "\
topic: orders-per-minute
partitions: 4
from: { topic: orders, format: json }
time: { field: order_time, max_out_of_orderness: 5s, idle_timeout: 10s }
where: status = 'paid'
group_by: [shop, country: customer.country]
window: { tumbling: 1m }
aggregate:
  orders: count(*)
  revenue: sum(amount)
allowed_lateness: 2m
late: { topic: orders-late }
";

fn diagnostics(text: &str) -> Vec<String> {
    parse_declarations(text, "f.yaml")
        .unwrap_err()
        .iter()
        .map(ToString::to_string)
        .collect()
}

#[test]
fn the_example_is_read_as_written() {
    let declarations = parse_declarations(GOOD, "f.yaml").unwrap();
    let [declaration] = declarations.as_slice() else {
        panic!()
    };
    assert_eq!(declaration.text, GOOD);
    assert_eq!(declaration.partitions, Some(4));
    assert_eq!(declaration.time.max_out_of_orderness_ms, 5000);
    assert_eq!(declaration.time.idle_timeout_ms, 10_000);
    assert_eq!(declaration.time.max_ahead_ms, 7 * 86_400_000);
    assert_eq!(declaration.allowed_lateness_ms, 120_000);
    assert_eq!(
        declaration.window.clone().unwrap(),
        Window {
            kind: WindowKind::Tumbling {
                size: Length::Time(60_000)
            },
            offset_ms: 0,
            time_zone: None,
        }
    );
    let columns: Vec<_> = declaration
        .group_by
        .iter()
        .map(|column| (&*column.name, &*column.expression.text))
        .collect();
    assert_eq!(columns, [("shop", "shop"), ("country", "customer.country")]);
    assert_eq!(declaration.late.as_ref().unwrap().topic, "orders-late");
}

#[test]
fn several_documents_keep_their_own_text() {
    let second = GOOD.replace("orders-per-minute", "other");
    let declarations = parse_declarations(&format!("{GOOD}---\n{second}"), "f.yaml").unwrap();
    assert_eq!(declarations[0].text, GOOD);
    for declaration in declarations {
        assert_eq!(
            parse_declarations(&declaration.text, "again").unwrap()[0].topic,
            declaration.topic
        );
    }
    assert!(diagnostics(&format!("{GOOD}---\n{GOOD}"))[0].contains("declared twice"));
}

#[test]
fn every_error_is_told_at_once_with_its_place() {
    let text = "\
topic: bad name
frm: { topic: orders }
from: { topic: orders, format: xml }
time: { feild: t, max_out_of_orderness: 5 }
where: status == = 1
group_by: [shop, window_end: x]
window: { tumbling: 1m, offset: 2m }
aggregate: { a: summ(x), shop: count(*) }
";
    let found = diagnostics(text);
    for part in [
        "f.yaml:1:8: topic: 'bad name' is not a valid topic name",
        "f.yaml:2:1: frm: unknown field (did you mean 'from'?)",
        "from.format: 'xml' is not one of json",
        "f.yaml:4:9: time.feild: unknown field (did you mean 'field'?)",
        "time.max_out_of_orderness: '5' is not a duration (write a number with its unit",
        "group_by.window_end: is reserved for a column of the results",
        "window.offset: must be smaller than the time between two windows",
        "aggregate.shop: the column 'shop' is named twice",
        "f.yaml:8:17: aggregate.a: unknown aggregate function 'summ' (did you mean 'sum'?)",
    ] {
        assert!(
            found.iter().any(|error| error.contains(part)),
            "{part}\n{found:#?}"
        );
    }
}

#[test]
fn every_kind_of_window_is_read_and_checked() {
    let window = |text: &str| {
        let text = GOOD.replace("{ tumbling: 1m }", text);
        let declarations = parse_declarations(&text, "f.yaml");
        declarations
            .map(|declarations| declarations[0].window.clone().unwrap())
            .map_err(|diagnostics| diagnostics[0].to_string())
    };
    let fixed = |kind| {
        Ok(Window {
            kind,
            offset_ms: 0,
            time_zone: None,
        })
    };
    assert_eq!(
        window("{ hopping: 5m, every: 10s }"),
        fixed(WindowKind::Hopping {
            size: Length::Time(300_000),
            every: Length::Time(10_000)
        })
    );
    assert_eq!(
        window("{ cumulative: 1h, every: 1m }"),
        fixed(WindowKind::Cumulative {
            size: Length::Time(3_600_000),
            every: Length::Time(60_000)
        })
    );
    assert_eq!(
        window("{ session: 30m, max: 12h }"),
        fixed(WindowKind::Session {
            gap_ms: 1_800_000,
            max_ms: Some(43_200_000)
        })
    );
    for (text, reason) in [
        (
            "{ every: 1m }",
            "needs one of tumbling, hopping, cumulative, session",
        ),
        (
            "{ tumbling: 1m, session: 1m }",
            "cannot be tumbling and session at once",
        ),
        ("{ tumbling: 1m, every: 1s }", "window.every: unknown field"),
        ("{ hopping: 1m }", "window.every: is missing"),
        (
            "{ hopping: 1m, every: 0s }",
            "window.every: must be greater than 0",
        ),
        ("{ hopping: 30d, every: 1ms }", "more than 100,000 windows"),
        (
            "{ cumulative: 1m, every: 2m }",
            "window.every: must not be longer than the window",
        ),
        (
            "{ session: 1m, max: 1s }",
            "window.max: must not be shorter than the pause",
        ),
        (
            "{ session: 1m, offset: 1s }",
            "window.offset: unknown field",
        ),
    ] {
        let error = window(text).unwrap_err();
        assert!(error.contains(reason), "{text}: {error}");
    }
}

#[test]
fn it_is_declared_when_results_are_written_and_under_which_key() {
    let read = |line: &str| {
        let declarations = parse_declarations(&format!("{GOOD}{line}\n"), "f.yaml");
        declarations
            .map(|declarations| declarations[0].clone())
            .map_err(|diagnostics| diagnostics[0].to_string())
    };
    let default = read("").unwrap();
    assert_eq!(
        (default.emit, default.reports_empty, default.key),
        (Emission::OnClose, false, ResultKey::Window)
    );
    assert_eq!(read("emit: on_change").unwrap().emit, Emission::OnChange);
    assert_eq!(
        read("emit: { every: 1s }").unwrap().emit,
        Emission::Every(1000)
    );
    assert_eq!(read("key: group").unwrap().key, ResultKey::Group);
    let empty = read("empty: zero").unwrap();
    assert_eq!((empty.reports_empty, empty.forget_after_ms), (true, None));
    for (line, reason) in [
        (
            "emit: sometimes",
            "emit: 'sometimes' is not one of on_close, on_change",
        ),
        ("emit: { every: 0s }", "every: must be greater than 0"),
        (
            "forget_after: 1h",
            "forget_after: has an effect with 'empty: zero' only",
        ),
    ] {
        let error = read(line).unwrap_err();
        assert!(error.contains(reason), "{line}: {error}");
    }
    // This declaration has `allowed_lateness`.
    let text = GOOD.replace("{ tumbling: 1m }", "{ hopping: 1d, every: 1s }");
    let found = diagnostics(&text);
    assert!(found[0].contains("more than 1,000 windows"), "{found:?}");
}

#[test]
fn days_weeks_and_months_follow_the_calendar() {
    let text = |window: &str| GOOD.replace("{ tumbling: 1m }", window);
    let assigner = |window: &str| {
        let declarations = parse_declarations(&text(window), "f.yaml").unwrap();
        format!(
            "{:?}",
            declarations[0].window.as_ref().unwrap().assigner().unwrap()
        )
    };
    for (window, expected) in [
        (
            "{ tumbling: 1d, time_zone: europe/berlin, offset: 6h }",
            "Calendar(tumbling 1d in Europe/Berlin offset 21600000ms)",
        ),
        (
            "{ hopping: 1 week, every: 15m, time_zone: Asia/Kathmandu }",
            "Calendar(hopping 1w every 900000ms in Asia/Kathmandu)",
        ),
        (
            "{ cumulative: 1y, every: 1 month }",
            "Calendar(cumulative 12mo every 1mo in UTC)",
        ),
        ("{ tumbling: 1w }", "Calendar(tumbling 1w in UTC)"),
        ("{ tumbling: 3mo }", "Calendar(tumbling 3mo in UTC)"),
    ] {
        assert_eq!(assigner(window), expected);
    }
    assert_eq!(assigner("{ tumbling: 1d }"), assigner("{ tumbling: 24h }"));
    assert_eq!(
        assigner("{ hopping: 1w, every: 7h, time_zone: UTC }"),
        assigner("{ hopping: 168h, every: 7h }")
    );
    for (window, expected) in [
        (
            "{ tumbling: 1d, time_zone: Europe/Brlin }",
            "window.time_zone: 'Europe/Brlin' is not a time zone (did you mean 'Europe/Berlin'?)",
        ),
        (
            "{ tumbling: 1d, time_zone: New York }",
            "'New York' is not a time zone (did you mean 'America/New_York'?)",
        ),
        (
            "{ tumbling: 1d, time_zone: '+02:00' }",
            "'+02:00' is not a time zone (write a name such as Europe/Berlin)",
        ),
        (
            "{ tumbling: 24h, time_zone: Europe/Berlin }",
            "window.time_zone: needs a size in days, weeks or months",
        ),
        (
            "{ hopping: 1d, every: 7h, time_zone: Europe/Berlin }",
            "window.every: must be a part of a day",
        ),
        (
            "{ hopping: 1d, every: 1h, offset: 2h, time_zone: Europe/Berlin }",
            "window.offset: must be smaller",
        ),
        (
            "{ cumulative: 1d, every: 1w }",
            "window.every: must not be longer than the window",
        ),
        (
            "{ session: 1h, time_zone: Europe/Berlin }",
            "window.time_zone: unknown field",
        ),
        (
            "{ tumbling: 1month 2d }",
            "window.tumbling: '1month 2d' is not a whole number of months",
        ),
        ("{ tumbling: 0mo }", "must be greater than 0"),
        ("{ tumbling: 9999999999y }", "longer than a thousand years"),
    ] {
        let found = diagnostics(&text(window));
        assert!(found[0].contains(expected), "{window}: {found:#?}");
    }
}

#[test]
fn the_windows_of_the_guide_can_be_declared() {
    let guide = include_str!("../../../../docs/jobs/windows.md");
    let quoted = guide.split('`').skip(1).step_by(2);
    let windows = quoted.map(|text| text.trim_start_matches("window: "));
    let windows: Vec<&str> = windows.filter(|text| text.starts_with('{')).collect();
    assert!(windows.len() > 10, "{windows:?}");
    for window in windows {
        let text = GOOD.replace("{ tumbling: 1m }", window);
        let read = parse_declarations(&text, "f.yaml");
        assert!(read.is_ok(), "{window}: {read:?}");
    }
}

#[test]
fn event_time_may_come_from_a_clock() {
    let time = "{ field: order_time, max_out_of_orderness: 5s, idle_timeout: 10s }";
    for (name, clock) in [
        ("record", None),
        ("append", Some(Clock::Append)),
        ("processing", Some(Clock::Processing)),
    ] {
        let text = GOOD.replace(time, name);
        let declaration = &parse_declarations(&text, "f.yaml").unwrap()[0];
        assert_eq!(declaration.time.clock, clock);
    }
    let found = diagnostics(&GOOD.replace(time, "apend"));
    assert!(found[0].contains("did you mean 'append'?"), "{found:#?}");
}

#[test]
fn errors_in_expressions_have_their_place_in_the_file() {
    let found = diagnostics(
        &GOOD
            .replace("status = 'paid'", "a AND lowr(b) = 'c'")
            .replace("sum(amount)", "summ(amount)")
            .replace("shop,", "x + 'a',"),
    );
    assert!(
        found.iter().any(|m| m
            .starts_with("f.yaml:5:14: where: unknown function 'lowr' (did you mean 'lower'?)")),
        "{found:#?}"
    );
    assert!(
        found.iter().any(|m| m.contains(
            "aggregate.revenue: unknown aggregate function 'summ' (did you mean 'sum'?)"
        )),
        "{found:#?}"
    );
    let found = diagnostics(&GOOD.replace("status = 'paid'", "1 + 1"));
    assert!(
        found[0].contains("where: must be a condition, but is a number"),
        "{found:#?}"
    );
}

#[test]
fn errors_on_later_lines_of_an_expression_have_their_place_too() {
    let block = GOOD.replace(
        "where: status = 'paid'",
        "where: |\n    status = 'paid' AND\n      lowr(b) = 'c'",
    );
    let found = diagnostics(&block);
    assert!(
        found[0].starts_with("f.yaml:7:7: where: unknown"),
        "{found:#?}"
    );
    let quoted = GOOD.replace("status = 'paid'", "'b = ''x'' AND\n  lowr(b) = ''c'''");
    let found = diagnostics(&quoted);
    assert!(
        found[0].starts_with("f.yaml:6:3: where: unknown"),
        "{found:#?}"
    );
}

#[test]
fn missing_parts_and_zero_sizes_are_refused() {
    let found = diagnostics("topic: t\ngroup_by: [k]\n");
    for field in ["from", "aggregate"] {
        assert!(
            found
                .iter()
                .any(|error| error.contains(&format!("{field}: is missing"))),
            "{found:#?}"
        );
    }
    assert!(diagnostics(&GOOD.replace("1m", "0s"))[0].contains("greater than 0"));
    assert!(diagnostics(&GOOD.replace("orders-late", "orders"))[0].contains("already the source"));
    assert!(diagnostics("")[0].contains("no declaration"));
    assert!(diagnostics("a: [")[0].contains("not YAML"));
    assert!(diagnostics("a: &x 1\nb: *x")[0].contains("aliases"));
}

#[test]
fn hostile_yaml_is_refused_within_bounds() {
    for text in [
        "[".repeat(100_000),
        "- ".repeat(100_000),
        "a: 1\n".repeat(40_000),
        "x".repeat(DECLARATION_BYTES_MAX + 1),
    ] {
        assert!(parse_declarations(&text, "f").is_err());
    }
}

#[test]
fn the_schema_knows_the_same_fields_as_the_reader_and_documents_each() {
    let schema = json_schema();
    let properties = schema["properties"].as_object().unwrap();
    let mut named: Vec<&str> = properties.keys().map(String::as_str).collect();
    let mut known = read::FIELDS.to_vec();
    named.sort_unstable();
    known.sort_unstable();
    assert_eq!(named, known);
    for (name, property) in properties {
        assert!(property["description"].is_string(), "{name}");
    }
    assert_eq!(schema["additionalProperties"], false);
}

#[test]
fn a_file_may_have_dashboards_beside_declarations() {
    let job = "topic: t\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1m }\naggregate: { n: count(*) }\n";
    let text = format!(
        "{job}---\n# For the wall.\ndashboard: shop\ntitle: Tonight\ncharts:\n  - {{ topic: t }}\n  \
         - {{ topic: t, column: n, groups: amber, largest: 3, size: wide }}\n"
    );
    let documents = Documents::parse(&text, "f").unwrap();
    assert_eq!(documents.declarations.len(), 1);
    let dashboard = &documents.dashboards[0];
    assert_eq!(
        (&*dashboard.name, dashboard.title.as_deref()),
        ("shop", Some("Tonight"))
    );
    assert!(
        dashboard.text.contains("# For the wall."),
        "{}",
        dashboard.text
    );
    let [first, second] = &dashboard.charts[..] else {
        panic!("two charts");
    };
    assert_eq!(
        (first.column.as_deref(), first.size),
        (None, ChartSize::Normal)
    );
    assert_eq!((second.largest, second.size), (Some(3), ChartSize::Wide));
}

#[test]
fn the_errors_of_a_dashboard_have_their_lines() {
    let diagnostics = |text: &str| {
        let diagnostics = Documents::parse(text, "f").unwrap_err();
        let lines: Vec<String> = diagnostics.iter().map(ToString::to_string).collect();
        lines.join("\n")
    };
    let found =
        diagnostics("dashboard: a b\ncharts:\n  - { topic: t, largest: 99 }\n  - { colum: n }\n");
    for part in [
        "f:1:",
        "f:3:",
        "from 1 to 10",
        "f:4:",
        "column",
        "is missing",
    ] {
        assert!(found.contains(part), "{part}: {found}");
    }
    assert!(diagnostics("dashboard: a\ncharts: []\n").contains("1 to 50"));
    let twice = "dashboard: a\ncharts: [{ topic: t }]\n---\ndashboard: a\ncharts: [{ topic: t }]\n";
    assert!(diagnostics(twice).contains("declared twice"));
}
