//! Jobs over the results of other jobs take the latest result of each key.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::{Finished, poll, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(60);

/// The clock reports a minute soon after each sale, so that the next sale revises it.
const MINUTES: &str = "\
topic: minutes
partitions: 2
from: { topic: sales }
time: { field: t, idle_timeout: 100ms }
group_by: [shop]
window: { tumbling: 1m }
aggregate: { total: sum(x) }
";
const HOURS: &str = "\
topic: hours
partitions: 2
from: { topic: minutes }
time: { idle_timeout: 100ms }
group_by: [shop]
window: { tumbling: 1h }
aggregate: { total: sum(total) }
";
const DAYS: &str = "\
topic: days
from: { topic: hours }
time: { field: window_start, idle_timeout: 100ms }
window: { tumbling: 1d }
aggregate: { total: sum(total) }
";
const SMALL: &str = "\
topic: small
partitions: 2
from: { topic: minutes }
time: record
where: total < 25
";
const ALERTS: &str = "\
topic: alerts
from: { topic: hours }
rules: [{ alert: Much, expr: total > 40 }]
";

fn on(broker: &Broker, line: &str, input: &str) -> Finished {
    let mut command = streamgauge();
    command
        .args(line.split(' '))
        .args(["-b", &broker.bootstrap()]);
    run_with_input(command, input.as_bytes(), TIME_MAX)
}

fn start(name: &str, declarations: &[&str]) -> Option<Broker> {
    let broker = (!only_streamgauge("derived topics")).then(|| Broker::start(name))?;
    on(&broker, "topic create sales --partitions 1", "").expect_success("sales");
    for declaration in declarations {
        on(&broker, "apply -f -", declaration).expect_success("apply");
    }
    Some(broker)
}

fn sell(broker: &Broker, time: &str, x: i64) {
    let sale = format!("{{\"t\":\"2026-03-{time}Z\",\"shop\":\"a\",\"x\":{x}}}\n");
    on(broker, "produce sales", &sale).expect_success("produce");
}

fn records(broker: &Broker, topic: &str) -> Vec<(String, Option<Value>)> {
    let line = format!("consume {topic} --from-beginning --timeout 200ms --key-separator |");
    let lines = on(broker, &line, "").expect_success("consume");
    let records = lines.lines().filter_map(|line| line.split_once('|'));
    let value = |text| serde_json::from_str(text).ok().filter(Value::is_object);
    records
        .map(|(key, text)| (key.to_owned(), value(text)))
        .collect()
}

/// Waits until the latest results of a topic's keys have these totals, in the order of the windows.
#[track_caller]
fn expect_totals(broker: &Broker, topic: &str, expected: &[i64]) {
    let mut totals = Vec::new();
    let found = poll(TIME_MAX, || {
        let latest = BTreeMap::from_iter(records(broker, topic));
        totals = Vec::from_iter(
            latest
                .values()
                .flatten()
                .filter_map(|value| value["total"].as_i64()),
        );
        (totals == expected).then_some(())
    });
    let described = on(broker, &format!("job describe {topic}"), "").stdout;
    assert!(
        found.is_some(),
        "{topic} has {totals:?}, not {expected:?}\n{described}"
    );
}

#[test]
fn a_sender_that_pauses_is_counted_once_by_rollups_filters_and_alerts() {
    let Some(mut broker) = start("rollup-pauses", &[MINUTES, HOURS, DAYS, SMALL, ALERTS]) else {
        return;
    };
    for (time, total) in [("02T10:00:01", 10), ("02T10:00:20", 20)] {
        sell(&broker, time, 10);
        expect_totals(&broker, "hours", &[total]);
        expect_totals(&broker, "small", &[total]);
    }
    broker.kill();
    broker.restart();
    sell(&broker, "02T10:00:40", 10);
    expect_totals(&broker, "hours", &[30]);
    expect_totals(&broker, "small", &[]);
    sell(&broker, "02T10:59:59", 5);
    sell(&broker, "03T00:00:00", 50);
    expect_totals(&broker, "hours", &[35, 50]);
    expect_totals(&broker, "days", &[35, 50]);
    let alerts = poll(TIME_MAX, || {
        Some(records(&broker, "alerts")).filter(|all| !all.is_empty())
    });
    let first = alerts.expect("an alert").swap_remove(0).1.expect("a value");
    assert!(
        first.to_string().contains("2026-03-03"),
        "only the second hour fires: {first}"
    );
}

#[test]
fn a_rollup_that_is_declared_before_its_source_takes_revisions_too() {
    let Some(broker) = start("rollup-first", &[HOURS, MINUTES]) else {
        return;
    };
    for (time, total) in [("02T10:00:01", 10), ("02T10:00:20", 20)] {
        sell(&broker, time, 10);
        expect_totals(&broker, "hours", &[total]);
    }
}

#[test]
fn explain_shows_that_a_rollup_keeps_the_latest_results() {
    let Some(broker) = start("rollup-explained", &[MINUTES, HOURS]) else {
        return;
    };
    let both = format!("{MINUTES}\n---\n{HOURS}");
    for (line, input, steps) in [
        ("job explain hours", "", 1),
        ("job explain minutes", "", 0),
        ("job explain -f -", &both, 1),
    ] {
        let plan = on(&broker, line, input).expect_success(line);
        let latest = plan.lines().filter(|it| it.trim().starts_with("latest"));
        assert_eq!(latest.count(), steps, "{line}: {plan}");
    }
}

#[test]
fn a_reset_needs_no_force_and_reaches_the_closed_windows_of_its_readers() {
    let Some(broker) = start("rollup-reset", &[MINUTES, HOURS, DAYS, SMALL]) else {
        return;
    };
    for (time, x) in [
        ("02T10:00:00", 10),
        ("02T10:30:00", 20),
        ("02T11:00:00", 1),
        ("05T00:00:00", 2),
    ] {
        sell(&broker, time, x);
    }
    expect_totals(&broker, "days", &[31, 2]);
    expect_totals(&broker, "small", &[10, 20, 1, 2]);
    let doubled = MINUTES.replace("sum(x)", "sum(2 * x)");
    on(&broker, "apply -f - --from earliest", &doubled).expect_success("reset");
    expect_totals(&broker, "hours", &[60, 2, 4]);
    expect_totals(&broker, "days", &[62, 4]);
    expect_totals(&broker, "small", &[20, 2, 4]);
    sell(&broker, "05T00:00:01", 3);
    sell(&broker, "07T00:00:00", 4);
    expect_totals(&broker, "days", &[62, 10, 8]);
}

#[test]
fn a_reset_under_a_join_still_needs_force() {
    let join = "topic: pairs\nfrom: { topic: sales }\ntime: record\n\
                join: [{ topic: hours, on: sales.shop = hours.shop, within: 1m }]";
    let Some(broker) = start("rollup-join", &[MINUTES, HOURS, join]) else {
        return;
    };
    let said = on(&broker, "job reset minutes --from earliest", "").stderr;
    assert!(said.contains("'pairs' reads these results"), "{said}");
}

#[test]
fn a_reset_with_other_groups_or_windows_counts_each_sale_once() {
    let Some(broker) = start("rollup-keys", &[MINUTES, HOURS]) else {
        return;
    };
    sell(&broker, "02T10:00:00", 10);
    expect_totals(&broker, "hours", &[10]);
    sell(&broker, "02T10:04:00", 20);
    expect_totals(&broker, "hours", &[30]);
    let finer = MINUTES
        .replace("[shop]", "[shop, x]")
        .replace("sum(x)", "sum(2 * x)");
    for (declaration, totals) in [(finer, &[20, 40][..]), (MINUTES.replace("1m", "5m"), &[30])] {
        on(&broker, "apply -f - --from earliest", &declaration).expect_success("reset");
        expect_totals(&broker, "minutes", totals);
        expect_totals(&broker, "hours", &[totals.iter().sum()]);
    }
}

#[test]
fn by_default_an_earlier_day_reaches_the_rollups() {
    let Some(mut broker) = start("rollup-auto", &[HOURS, MINUTES, DAYS]) else {
        return;
    };
    sell(&broker, "02T10:00:00", 10);
    sell(&broker, "05T10:00:00", 1);
    expect_totals(&broker, "days", &[10, 1]);
    broker.kill();
    broker.restart();
    sell(&broker, "02T10:00:30", 20);
    sell(&broker, "01T10:00:00", 5);
    expect_totals(&broker, "days", &[5, 30, 1]);
}

#[test]
fn a_dropped_record_marks_charts_and_queries_until_a_reset_and_notifies_the_rules() {
    let minutes = format!("{MINUTES}allowed_lateness: 0s");
    let Some(broker) = start("rollup-incomplete", &[&minutes, HOURS, ALERTS]) else {
        return;
    };
    let get = |path: &str| get_json(broker.http_address(), path);
    sell(&broker, "02T10:00:00", 10);
    expect_totals(&broker, "minutes", &[10]);
    sell(&broker, "02T12:00:00", 1);
    sell(&broker, "02T10:00:30", 20);
    let (from, to) = (1_772_445_600_000_i64, 1_772_449_200_000_i64);
    let chart = format!("/api/topics/hours/chart?from={}&to={}", from - 1, to + 1);
    let marked = poll(TIME_MAX, || get(&chart).get("incomplete").cloned());
    assert_eq!(
        marked,
        Some(
            json!([{ "cause": "late", "from": from, "to": to, "size": { "lost": 1, "records": 2 } }])
        )
    );
    let warning = "2026-03-02T10:00:00.000Z to 2026-03-02T11:00:00.000Z lack late records";
    let promql = |at_ms: i64| {
        get(&format!(
            "/api/v1/query?query=hours_total&time={}",
            at_ms / 1_000
        ))
        .to_string()
    };
    assert!(promql(to).contains(warning) && !promql(from).contains("lack"));
    let said = on(&broker, "sql SELECT\ttotal\tFROM\thours", "").stderr;
    assert!(said.contains(warning), "{said}");
    let await_alert = |state: &str| {
        let is_it = |it: &Value| it["alert"] == "ResultsIncomplete" && it["state"] == state;
        poll(TIME_MAX, || {
            records(&broker, "alerts").pop()?.1.filter(is_it)
        })
        .expect(state);
    };
    await_alert("firing");

    on(&broker, "job reset minutes --from earliest", "").expect_success("reset");
    expect_totals(&broker, "hours", &[30, 1]);
    let cleared = poll(TIME_MAX, || {
        get(&chart).get("incomplete").is_none().then_some(())
    });
    assert!(cleared.is_some(), "{}", get(&chart));
    await_alert("resolved");
}

#[test]
fn a_row_that_moves_out_of_a_closed_window_revises_it_or_marks_it() {
    let job = |topic: &str| {
        format!(
            "topic: {topic}\ntime: {{ field: t, idle_timeout: 100ms }}\n\
             sql: SELECT sum(x) AS total FROM (SELECT * FROM sales QUALIFY row_number() OVER \
             (PARTITION BY x ORDER BY t DESC) = 1) GROUP BY TUMBLE(t, INTERVAL '1' MINUTE)\n"
        )
    };
    let strict = job("strict") + "allowed_lateness: 0s";
    let Some(broker) = start("moved-row", &[&job("revised"), &strict]) else {
        return;
    };
    sell(&broker, "02T10:00:10", 1);
    sell(&broker, "02T10:01:10", 2);
    expect_totals(&broker, "revised", &[1, 2]);
    expect_totals(&broker, "strict", &[1, 2]);
    sell(&broker, "02T10:02:10", 1);
    expect_totals(&broker, "revised", &[2, 1]);
    let marks = || get_json(broker.http_address(), "/api/topics/strict/incomplete");
    assert_eq!(
        poll(TIME_MAX, || marks()[0]["from"].as_i64()),
        Some(1_772_445_600_000)
    );
    let described = on(&broker, "job describe strict", "").stdout;
    assert!(
        described.contains("1 change came after the results"),
        "{described}"
    );
}

#[test]
fn a_lookup_in_a_view_without_versions_is_refused_or_gets_a_warning() {
    let Some(broker) = start("lookup-view", &[]) else {
        return;
    };
    sell(&broker, "02T10:00:00", 10);
    let ranked = "* FROM sales QUALIFY row_number() OVER (PARTITION BY shop ORDER BY t DESC) <=";
    let grouped = |call| format!("shop, {call} AS x FROM sales GROUP BY shop");
    let (refusal, warning) = ("cannot find the versions", "rows from the future");
    for (view, expected) in [
        (format!("{ranked} 1"), None),
        (format!("{ranked} 2"), Some(refusal)),
        (grouped("max_by(x, t)"), Some(refusal)),
        (grouped("max(x)"), Some(warning)),
    ] {
        let sql = format!(
            "WITH l AS (SELECT {view}) \
             SELECT l.x FROM sales s JOIN l FOR SYSTEM_TIME AS OF s.t ON s.shop = l.shop"
        );
        let said = on(&broker, &format!("sql {}", sql.replace(' ', "\t")), "").stderr;
        assert_eq!(
            [refusal, warning].into_iter().find(|it| said.contains(it)),
            expected,
            "{view}: {said}"
        );
    }
}

#[test]
fn the_limit_of_a_rollup_holds_for_each_partition_of_its_topic() {
    let limited = format!("{HOURS}limits: {{ groups_per_partition: 3 }}");
    let Some(broker) = start("rollup-limit", &[MINUTES, &limited]) else {
        return;
    };
    for count in 1..=6 {
        let sale = format!("{{\"t\":\"2026-03-02T10:00:00Z\",\"shop\":\"{count}\",\"x\":1}}");
        on(&broker, "produce sales", &sale).expect_success("produce");
        expect_totals(&broker, "hours", &vec![1; count]);
    }
}
