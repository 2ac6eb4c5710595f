//! What the web UI would show, read from the HTTP routes that it uses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;

/// The time range with which the web UI opens.
pub const DEFAULT_RANGE: Duration = Duration::from_secs(15 * 60);
const TIME_MAX: Duration = Duration::from_secs(60);

/// Waits until the chart of a column adds up to `expected`, over all groups and windows.
pub fn expect_chart(http: SocketAddr, topic: &str, column: &str, range: Duration, expected: f64) {
    let from = range.as_millis();
    let path = format!("/api/topics/{topic}/chart?column={column}&from=-{from}&top=50");
    let mut sums = BTreeMap::new();
    let is_shown = poll(TIME_MAX, || {
        sums = sums_by_group(&get_json(http, &path));
        ((sums.values().sum::<f64>() - expected).abs() < 1e-6).then_some(())
    });
    assert!(
        is_shown.is_some(),
        "the chart of {column} in {topic} does not add up to {expected}: {sums:?}"
    );
}

fn sums_by_group(chart: &Value) -> BTreeMap<String, f64> {
    let sum = |group: &Value| {
        let values = items(&group["values"]).chain(items(&group["open"]));
        values.filter_map(Value::as_f64).sum()
    };
    items(&chart["groups"])
        .map(|group| (group["name"].to_string(), sum(group)))
        .collect()
}

/// Waits until an alert with this summary is listed as firing.
pub fn expect_firing(http: SocketAddr, summary: &str) {
    let mut alerts = Value::Null;
    let is_shown = poll(TIME_MAX, || {
        alerts = get_json(http, "/api/alerts");
        let is_it = |alert: &Value| alert["summary"] == summary && alert["state"] == "firing";
        items(&alerts["now"]).any(is_it).then_some(())
    });
    assert!(is_shown.is_some(), "{summary:?} does not fire: {alerts}");
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
