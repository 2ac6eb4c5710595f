//! From a webhook's link to the records that caused its alert, three hours later (`incident.mjs`).

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, only_streamgauge, streamgauge};
use streamgauge_tests::fetch::{chromium, node_modules};
use streamgauge_tests::process::run_with_input;

use super::hook::Hook;
use super::{TIME_MAX, visit};

const FAILING: &str = "cart & <b>'é'?a=1#%";

const JOBS: &str = "\
topic: health
from: { topic: requests }
time: { field: at, idle_timeout: 1s }
where: path <> '/ping'
group_by: [service]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  failed: count_if(status >= 500)
  error_rate: failed / requests
  slowest_ms: max(ms)
---
topic: health-alerts
from: { topic: health }
notify: [ops]
blind_alert: false
rules:
  - { alert: Errors, expr: error_rate > 0.9, labels: { severity: page }, no_data: keep }
  - alert: Errors
    expr: error_rate > 0.05 and requests > 50
    labels: { severity: ticket }
    no_data: keep
  - { alert: Share, expr: failed > 0.1 * requests, no_data: keep }
  - { alert: Silent, expr: slowest_ms > 9000, no_data: firing }
---
topic: totals
from: { topic: requests }
group_by: [service]
aggregate: { requests: count(*), failed: count_if(status >= 500) }
---
topic: total-alerts
from: { topic: totals }
notify: [ops]
blind_alert: false
rules: [{ alert: Total, expr: failed > 100 }]
---
topic: budget
time: { idle_timeout: 1s }
sql: |
  SELECT service, n, SUM(bad) OVER (PARTITION BY service ORDER BY window_time) AS spent
  FROM (SELECT service, window_time, COUNT(*) AS n, COUNT_IF(status >= 500) AS bad
        FROM TUMBLE(TABLE requests, DESCRIPTOR(at), INTERVAL '1' MINUTE)
        GROUP BY service, window_start, window_end, window_time)
---
topic: budget-alerts
from: { topic: budget }
notify: [ops]
blind_alert: false
rules: [{ alert: Budget, expr: spent > 20, no_data: keep }]
";

/// Forty minutes with 60 requests each for two services. In minute 25, 12 of one service's fail,
/// and 20 in each later minute.
fn requests() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let start = now.expect("a time after 1970").as_secs() / 60 * 60 - 3 * 3_600;
    let mut lines = String::new();
    for second in 0..40 * 60 {
        let fails = second / 60 == 25 && second % 5 == 0 || second / 60 > 25 && second % 3 == 0;
        for (service, path, status) in [
            (FAILING, "/pay", if fails { 503 } else { 200 }),
            (FAILING, "/ping", 500 * u64::from(second % 60 == 0)),
            ("search", "/find", 200),
        ] {
            let (at, ms) = (start + second, 20 + second * 7 % 90);
            let request =
                json!({ "at": at, "service": service, "path": path, "status": status, "ms": ms });
            lines.push_str(&format!("{request}\n"));
        }
    }
    lines
}

#[test]
fn a_notification_leads_to_its_chart_and_on_to_the_records() {
    if only_streamgauge("the page") {
        return;
    }
    let (Some(browser), Some(modules)) = (chromium(), node_modules()) else {
        return;
    };
    let hook = Hook::start();
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let ops = format!("webhook: {{ url: 'http://{}/' }}", hook.address);
    let receivers = format!("receivers:\n  ops: {{ {ops}, group_by: ['...'], group_wait: 0s }}\n");
    std::fs::write(&file, receivers).expect("the file is written");
    let setting = format!("alert.receivers.file={}", file.path().display());
    let broker = Broker::start_with(
        "page-incident",
        &[&setting, "num.partitions=1", NO_DISK_ALERT],
    );
    for (arguments, input) in [
        (&["produce", "requests"][..], &*requests()),
        (&["apply", "-f", "-"], JOBS),
    ] {
        let mut command = streamgauge();
        command.args(arguments).args(["-b", &broker.bootstrap()]);
        run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(arguments[0]);
    }
    let mut links = BTreeMap::new();
    while links.len() < 5 {
        let alert = hook.next()["alerts"][0].take();
        if alert["labels"]["service"] == FAILING {
            let name = alert["labels"]["alertname"].to_string();
            links.insert(name, alert["generatorURL"].clone());
        }
    }
    let link = links["\"Errors\""].as_str().expect("a link");
    visit("incident", link, &browser, &modules);
}
