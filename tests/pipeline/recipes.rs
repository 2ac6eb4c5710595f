//! The recipes in `examples/recipes/` give the right figures and alerts. Each test runs the
//! commands in the first lines of its recipe.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::process::poll;

use crate::example_commands;

const TIME_MAX: Duration = Duration::from_secs(90);

/// `results` has a row for each result: the hour and minute of its start, then `columns`. The first
/// column is the group. `alert` is the only one that fires, with its group and summary.
fn check(recipe: &str, columns: &[&str], results: Value, alert: [&str; 3]) {
    if only_streamgauge("derived topics") {
        return;
    }
    let broker = Broker::start(&format!("recipe-{recipe}"));
    let run = |line: &str| example_commands::run(&broker, line);
    let lines = example_commands::commands(&format!("recipes/{recipe}"));
    let [steps @ .., consume_results, consume_alerts] = lines.as_slice() else {
        panic!("{recipe} does not say how to try it");
    };
    for step in steps {
        run(step);
    }
    let expect = |consume: &str, expected: &Value, pick: &dyn Fn(&Value) -> Option<Value>| {
        let expected = expected.as_array().expect("rows").iter();
        let expected: BTreeSet<String> = expected.map(Value::to_string).collect();
        let mut found = BTreeSet::new();
        poll(TIME_MAX, || {
            let said = run(&format!("{consume} --timeout 500ms"));
            let records = said
                .lines()
                .map(|line| serde_json::from_str(line).expect("JSON"));
            let rows = records.filter_map(|record| pick(&record));
            found = rows.map(|row| row.to_string()).collect();
            (found.len() >= expected.len()).then_some(())
        });
        assert_eq!(found, expected, "{consume}");
    };
    expect(consume_results, &results, &|result| {
        let start = json!(result["window_start"].as_str()?.get(11..16));
        let values = columns.iter().map(|column| result[*column].clone());
        Some(std::iter::once(start).chain(values).collect())
    });
    expect(consume_alerts, &json!([alert]), &|change| {
        let (group, summary) = (
            &change["labels"][columns[0]],
            &change["annotations"]["summary"],
        );
        // Later records repeat an alert whose data has stopped.
        (change["state"] == "firing" && change["before"] != "firing")
            .then(|| json!([change["alert"], group, summary]))
    });
}

#[test]
fn nginx_counts_server_errors_beside_requests_that_are_not_http() {
    check(
        "nginx",
        &["path", "requests", "failed", "bytes", "slowest_seconds"],
        json!([
            ["12:00", "/shoes", 2, 0, 5120, 0.012],
            ["12:00", "/cart", 1, 0, 87, 0.048],
            ["12:00", null, 1, 0, 157, 0],
            ["12:01", "/cart", 3, 2, 411, 30.001],
        ]),
        ["ServerErrors", "/cart", "2 of 3 requests to /cart failed"],
    );
}

#[test]
fn syslog_counts_failed_logins_by_subnet() {
    check(
        "syslog",
        &["subnet", "failures", "hosts"],
        json!([
            ["12:00", "2001:db8:4:1::/64", 1, 1],
            ["12:01", "203.0.113.0/24", 3, 2],
        ]),
        [
            "PasswordGuessing",
            "203.0.113.0/24",
            "3 failed logins from 203.0.113.0/24",
        ],
    );
}

#[test]
fn envoy_counts_requests_without_an_upstream_time() {
    check(
        "envoy",
        &["authority", "requests", "failed", "slowest_upstream_ms"],
        json!([
            ["12:00", "shop.example", 2, 0, 12],
            ["12:00", "pay.example", 1, 0, 101],
            ["12:01", "pay.example", 3, 2, 96],
        ]),
        [
            "UpstreamFailing",
            "pay.example",
            "2 of 3 requests to pay.example failed",
        ],
    );
}

#[test]
fn haproxy_counts_requests_behind_a_syslog_header() {
    check(
        "haproxy",
        &["backend", "requests", "failed", "mean_response_ms"],
        json!([
            ["12:00", "shop", 2, 0, 15],
            ["12:00", "pay", 1, 0, 104],
            ["12:01", "pay", 3, 2, 96],
        ]),
        ["BackendFailing", "pay", "2 of 3 requests to pay failed"],
    );
}

#[test]
fn alb_counts_the_requests_of_outside_clients() {
    check(
        "alb",
        &["host", "requests", "failed", "slowest_seconds"],
        json!([
            ["12:00", "shop.example", 2, 0, 0.25],
            ["12:05", "pay.example", 2, 1, 0.096],
        ]),
        [
            "TargetsFailing",
            "pay.example",
            "1 of 2 requests to pay.example failed",
        ],
    );
}

#[test]
fn ecs_counts_errors_under_dotted_and_nested_keys() {
    check(
        "ecs",
        &["service", "lines", "errors", "timeouts"],
        json!([
            ["12:00", "cart", 4, 3, 2],
            ["12:00", "search", 1, 0, 0],
            ["12:01", "cart", 1, 0, 0],
        ]),
        ["ManyErrors", "cart", "cart logged 3 errors in a minute"],
    );
}

#[test]
fn opentelemetry_counts_each_log_record_of_a_batch_at_its_own_time() {
    check(
        "opentelemetry",
        &["service", "logs", "errors", "failed_requests"],
        json!([
            ["12:00", "checkout", 3, 0, 1],
            ["12:00", "search", 1, 0, 0],
            ["12:01", "checkout", 2, 2, 2],
        ]),
        [
            "MostlyErrors",
            "checkout",
            "checkout logged 2 errors in a minute",
        ],
    );
}

#[test]
fn debezium_sums_prices_that_are_decimals_in_base64() {
    check(
        "debezium",
        &["shop", "created", "deleted", "revenue", "largest"],
        json!([
            ["12:00", "amber", 2, 1, 140.4, 120.5],
            ["12:00", "birch", 1, 0, 4.99, 4.99],
            ["12:01", "birch", 1, 0, 2400, 2400],
        ]),
        ["LargeOrder", "birch", "birch got an order of 2400"],
    );
}

#[test]
fn telegraf_averages_one_measurement_among_others() {
    check(
        "telegraf",
        &["host", "samples", "busy_percent"],
        json!([
            ["12:00", "web1", 2, 15],
            ["12:00", "db1", 2, 65],
            ["12:01", "web1", 1, 10],
            ["12:01", "db1", 2, 97],
        ]),
        ["CpuSaturated", "db1", "db1 is 97 % busy"],
    );
}

#[test]
fn cloudtrail_counts_the_events_of_files_in_no_order() {
    let [ada, build] = ["ada", "build"].map(|it| format!("arn:aws:iam::111122223333:user/{it}"));
    check(
        "cloudtrail",
        &["arn", "calls", "writes", "denied"],
        json!([
            ["12:00", ada, 2, 1, 0],
            ["12:00", build, 1, 0, 0],
            ["12:05", build, 3, 2, 3],
        ]),
        [
            "CallsDenied",
            &build,
            &format!("3 calls of {build} were denied"),
        ],
    );
}

#[test]
fn csv_has_a_header_local_times_and_a_bad_cell() {
    check(
        "csv",
        &["station", "trips", "km", "fares"],
        json!([
            ["12:00", "Fort, North Gate", 2, 5.4, 105.5],
            ["12:00", "Harbour", 1, 2.25, null],
            ["13:00", "Harbour", 2, 13.5, -120],
        ]),
        [
            "MoreRefundsThanFares",
            "Harbour",
            "Fares at Harbour sum to -120",
        ],
    );
}
