//! What somebody on call does in the browser (`on-call.mjs`): reads the history, plans silences,
//! and judges whether jobs are behind.

use std::net::TcpListener;

use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, only_streamgauge};
use streamgauge_tests::fetch::{chromium, node_modules};

use super::dashboards::on;
use super::{ANY_PORT, visit};

/// One more pair of changes than the history has room for.
const FLAPS: i64 = 5_001;

const ROUTES: &str = "\
topics: [events]
route:
  receiver: ops
  group_wait: 1h
  routes: [{ matchers: [shop=dune], mute_time_intervals: [always] }]
inhibit_rules: [{ source_matchers: [shop=amber], target_matchers: [shop=birch] }]
time_intervals: [{ name: always, time_intervals: [{ weekdays: ['sunday:saturday'] }] }]
";

pub(super) fn change(alert: &str, shop: &str, state: &str, seconds_ago: i64) -> String {
    let time = Timestamp::now() - SignedDuration::from_secs(seconds_ago);
    let time = format!("{time:.3}");
    let key = json!({ "alert": alert, "shop": shop });
    let value = json!({
        "alert": alert, "state": state, "labels": { "shop": shop }, "annotations": {},
        "value": 0.25, "values": {}, "expr": "declined_rate > 0.05 and payments_per_minute > 50",
        "source": "sales", "window_start": time, "window_end": time, "since": time, "fired_at": time,
    });
    format!("{key}|{value}\n")
}

#[test]
fn the_history_follows_the_range_and_silences_are_planned() {
    if only_streamgauge("the page") {
        return;
    }
    let (Some(browser), Some(modules)) = (chromium(), node_modules()) else {
        return;
    };
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let hook = listener.local_addr().expect("an address");
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let receivers = format!("{ROUTES}receivers: {{ ops: {{ webhook: 'http://{hook}' }} }}\n");
    std::fs::write(&file, receivers).expect("the file is written");
    let setting = format!("alert.receivers.file={}", file.path().display());
    let broker = Broker::start_with(
        "page-alerts",
        &[&setting, "num.partitions=1", ANY_PORT, NO_DISK_ALERT],
    );

    let mut changes = String::new();
    for flap in 0..FLAPS {
        let seconds_ago = 3 * 86_400 - flap * 10;
        changes += &change("Flapping", "elm", "firing", seconds_ago);
        changes += &change("Flapping", "elm", "resolved", seconds_ago - 5);
    }
    for shop in ["amber", "birch", "dune", "<b>\"elm\\"] {
        changes += &change("ManyPaymentsAreDeclined", shop, "firing", 33 * 60);
    }
    on(&broker, "produce events --key-separator |", &changes).expect_success("produce");
    let page = format!("http://{}/", broker.http_address());
    visit("alerts", &page, &browser, &modules);
}

/// `daily` has a current watermark, and `stuck` an old one. The results of `old` have no time.
const JOBS: &str = "\
topic: daily
from: { topic: orders }
time: { field: at, max_out_of_orderness: 10m, idle_timeout: 1d }
window: { tumbling: 1d }
aggregate: { orders: count(*) }
---
topic: daily-alerts
from: { topic: daily }
rules: [{ alert: NoOrders, expr: orders = 0 }]
---
topic: stuck
from: { topic: orders }
time: { field: shipped_at, max_out_of_orderness: 0s, idle_timeout: 1d }
window: { tumbling: 1m }
aggregate: { orders: count(*) }
---
topic: old
time: { idle_timeout: 1s }
sql: SELECT shop, sum(amount) AS revenue FROM archive GROUP BY shop, TUMBLE(sold_at, INTERVAL '1' MINUTE)
---
topic: old-alerts
from: { topic: old }
rules: [{ alert: Large, expr: revenue > 100 }]
---
dashboard: old
charts: [{ topic: old, type: figure }]
";

#[test]
fn only_jobs_that_are_behind_look_so_and_views_survive_a_reload() {
    if only_streamgauge("the page") {
        return;
    }
    let (Some(browser), Some(modules)) = (chromium(), node_modules()) else {
        return;
    };
    let broker = Broker::start_with(
        "page-freshness",
        &["num.partitions=1", ANY_PORT, NO_DISK_ALERT],
    );
    let ago = |minutes| (Timestamp::now() - SignedDuration::from_mins(minutes)).to_string();
    let orders = [3 * 24 * 60, 0]
        .map(|minutes| json!({ "at": ago(minutes), "shipped_at": ago(minutes + 185) }).to_string());
    on(&broker, "produce orders", &orders.join("\n")).expect_success("produce");
    let sale = json!({ "sold_at": "2020-01-01T12:00:00Z", "shop": "amber", "amount": 7 });
    on(&broker, "produce archive", &sale.to_string()).expect_success("produce");
    on(&broker, "apply -f -", JOBS).expect_success("apply");
    let page = format!("http://{}/", broker.http_address());
    visit("freshness", &page, &browser, &modules);
}
