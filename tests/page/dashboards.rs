//! Dashboards: what `apply` refuses, and what the browser shows and edits (`dashboards.mjs`).

use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, only_streamgauge, streamgauge};
use streamgauge_tests::fetch::{chromium, node_modules};
use streamgauge_tests::process::{Finished, run_with_input};

use super::{TIME_MAX, visit};

const JOBS: &str = "\
topic: sales
from: { topic: orders }
time: { field: at }
group_by: [shop, country]
window: { tumbling: 1m }
aggregate: { orders: count(*), revenue: sum(amount), middle: median(amount) }
configs: { retention.ms: 3024000000 }
---
topic: disks
from: { topic: orders }
time: { field: at }
window: { tumbling: 1m }
aggregate: { free: min(disk) }
---
";

const DASHBOARD: &str = "\
dashboard: sales
variables: [shop]
charts:
  # The total.
  - { topic: sales, type: figure, title: Revenue, column: revenue, unit: EUR, compare: 1h }
  - { topic: disks, type: figure, title: Free disk, unit: bytes }
  - { topic: sales, type: bars, column: revenue, by: [shop], unit: EUR, compare: 1h }
  - { topic: sales, type: table, by: [country], unit: { revenue: EUR } }
  - { topic: sales, columns: [orders, revenue], by: [], compare: 1h }
";

/// The first and the last order lie outside both compared periods.
const ORDERS: [(&str, &str, &str, u32); 7] = [
    ("10:30", "birch", "DE", 1),
    ("11:01", "<b>amber", "NL", 50),
    ("11:02", "birch", "DE", 50),
    ("12:01", "<b>amber", "NL", 100),
    ("12:02", "<b>amber", "DE", 20),
    ("12:02", "birch", "DE", 30),
    ("12:30", "birch", "DE", 1),
];

pub fn on(broker: &Broker, line: &str, input: &str) -> Finished {
    let mut command = streamgauge();
    command.args(line.split(' '));
    command.args(["-b", &broker.bootstrap()]);
    run_with_input(command, input.as_bytes(), TIME_MAX)
}

#[test]
fn apply_refuses_a_wrong_total_and_warns_of_a_short_retention() {
    if only_streamgauge("dashboards") {
        return;
    }
    let broker = Broker::start("page-dashboard-apply");
    on(&broker, "topic create orders", "").expect_success("topic create");
    let dashboard = |chart: &str| format!("dashboard: d\ncharts: [{{ topic: sales, {chart} }}]\n");
    let wrong = dashboard("column: middle, by: [shop]");
    let is_refused = |finished: Finished| {
        let has_remedy = finished.stderr.contains("in a job with group_by: [shop]");
        assert!(has_remedy, "{}", finished.stderr);
        assert!(!finished.status.success());
    };
    // The job is only in the file, and later only in the cluster.
    let both = format!("{JOBS}{wrong}");
    let mut validate = streamgauge();
    validate.args(["validate", "-f", "-"]);
    is_refused(run_with_input(validate, both.as_bytes(), TIME_MAX));
    is_refused(on(&broker, "apply -f - --dry-run", &both));
    on(&broker, "apply -f -", JOBS).expect_success("apply");
    is_refused(on(&broker, "apply -f -", &wrong));

    for (compare, is_warned) in [("1w", false), ("1y", true)] {
        let text = dashboard(&format!("compare: {compare}"));
        let applied = on(&broker, "apply -f -", &text);
        let has_warning = applied.stderr.contains("too short for compare");
        assert_eq!(has_warning, is_warned, "{}", applied.stderr);
        applied.expect_success("apply");
    }
}

#[test]
fn a_dashboard_adds_up_compares_filters_and_is_arranged() {
    if only_streamgauge("the page") {
        return;
    }
    let (Some(browser), Some(modules)) = (chromium(), node_modules()) else {
        return;
    };
    let broker = Broker::start_with("page-dashboard", &["num.partitions=1", NO_DISK_ALERT]);
    let orders = ORDERS.map(|(time, shop, country, amount)| {
        let order = serde_json::json!({
            "at": format!("2026-01-01T{time}:00Z"),
            "shop": shop,
            "country": country,
            "amount": amount,
            "disk": 200_000_000_000_u64,
        });
        order.to_string()
    });
    on(&broker, "produce orders", &orders.join("\n")).expect_success("produce");
    on(&broker, "apply -f -", &format!("{JOBS}{DASHBOARD}")).expect_success("apply");
    let page = format!("http://{}/", broker.http_address());
    visit("dashboards", &page, &browser, &modules);
}
