//! Requests the dashboard as the web UI does, and checks the answers.
//!
//! The web UI watches the dashboard on an event stream. Once it knows the charts, it opens another
//! stream for the dashboard, the values of its variables and the charts that are in sight. Here,
//! all are in sight.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use serde_json::Value;

use crate::TIME_MAX;
use crate::orders::Orders;

const DASHBOARD: &str = "/api/dashboards/sales";

pub struct Answers {
    variables: Value,
    /// The declaration and the data of each chart.
    panels: Vec<(Value, Value)>,
}

pub fn open(address: SocketAddr, range_ms: i64, shop: Option<&str>) -> Answers {
    let dashboard = watch(address, &[DASHBOARD.to_owned()]).remove(0);
    let charts = list(&dashboard["charts"]);
    let mut routes = vec![format!("{DASHBOARD}/variables?from=-{range_ms}")];
    routes.extend(charts.iter().map(|chart| panel(chart, range_ms, shop)));
    routes.push(DASHBOARD.to_owned());
    let mut answers = watch(address, &routes).into_iter();
    Answers {
        variables: answers.next().expect("an answer for each route"),
        panels: charts.iter().cloned().zip(answers).collect(),
    }
}

fn panel(chart: &Value, range_ms: i64, shop: Option<&str>) -> String {
    let (topic, kind) = (text(&chart["topic"]), text(&chart["type"]));
    let mut route = format!("/api/topics/{topic}/panel?type={kind}&from=-{range_ms}");
    let mut add = |name: &str, value: &str| route.push_str(&format!("&{name}={value}"));
    let columns = list(&chart["columns"]).iter().map(text);
    for column in columns.chain(chart["column"].as_str()) {
        add("column", column);
    }
    match chart["by"].as_array() {
        Some(by) if by.is_empty() => add("by", ""),
        by => by.into_iter().flatten().for_each(|it| add("by", text(it))),
    }
    if let Some(compare_ms) = chart["compare_ms"].as_i64() {
        add("compare", &compare_ms.to_string());
    }
    if kind == "figure" {
        add("points", "60");
    }
    if let Some(shop) = shop {
        add("group.shop", shop);
    }
    route
}

/// The first successful answer of each route. The stream repeats those that are unavailable.
fn watch(address: SocketAddr, routes: &[String]) -> Vec<Value> {
    let query = routes.iter().map(|route| route.replace('&', "%26"));
    let query = Vec::from_iter(query).join("&watch=");
    let mut stream = TcpStream::connect(address).expect("the port is open");
    (stream.set_read_timeout(Some(TIME_MAX))).expect("a time-out can be set");
    let request = format!("GET /api/stream?watch={query} HTTP/1.0\r\nHost: {address}\r\n\r\n");
    (stream.write_all(request.as_bytes())).expect("the request can be sent");
    let (started, mut answers) = (Instant::now(), vec![Value::Null; routes.len()]);
    for line in BufReader::new(stream).lines() {
        let line = line.expect("the stream goes on");
        let Some(event) = line.strip_prefix("data: ") else {
            continue;
        };
        assert!(started.elapsed() < TIME_MAX, "{event}");
        let mut event: Value = serde_json::from_str(event).expect("JSON");
        match (event["watch"].as_u64(), event["status"].as_u64()) {
            (Some(at), Some(200)) => answers[at as usize] = event["body"].take(),
            (None, _) | (_, Some(503)) => {}
            _ => panic!("{event}"),
        }
        if answers.iter().all(|answer| !answer.is_null()) {
            return answers;
        }
    }
    panic!("the broker has closed the stream");
}

/// Every chart must cover the whole range. Compares the two largest groups of each summary with
/// the orders, and the first, the middle and the last step of each line.
pub fn check(answers: &Answers, orders: &Orders, range_ms: i64, shop: Option<&str>) {
    let shops = list(&answers.variables["shop"]["values"]);
    assert_eq!(shops.len(), orders.groups.len().div_ceil(5));
    let has_threshold = |(_, data): &(Value, Value)| data["threshold"]["value"] == 500.0;
    assert!(answers.panels.iter().any(has_threshold));
    for (chart, data) in &answers.panels {
        let expect = |column: &Value, group: &Value, [from, to]: [i64; 2], found: [&Value; 2]| {
            let members = members(orders, &group["labels"], shop);
            let shifts = [Some(0), chart["compare_ms"].as_i64()];
            for (shift, found) in shifts.into_iter().flatten().zip(found) {
                let expected = orders.value(text(column), &members, from - shift, to - shift);
                let is_right = match (found.as_f64(), expected) {
                    (Some(found), Some(expected)) => (found - expected).abs() <= expected * 1e-9,
                    (found, expected) => found == expected,
                };
                assert!(
                    is_right,
                    "{chart}: {found} for {expected:?} from {from} less {shift}"
                );
            }
        };
        let summary = &data["summary"];
        assert!(!summary.is_null() || !list(&data["series"]).is_empty());
        for (at, column) in list(&summary["columns"]).iter().enumerate() {
            let period = [time(&column["from"]), time(&column["to"])];
            assert!(column["merged"] == "last" || period[1] - period[0] > range_ms / 100 * 99);
            assert_eq!(summary["is_partial"], false);
            let groups = list(&summary["groups"]);
            for group in &groups[..groups.len().clamp(1, 2)] {
                let found = [&group["values"][at], &group["previous"][at]];
                expect(&column["column"], group, period, found);
            }
        }
        for series in list(&data["series"]) {
            let (starts, step) = (list(&series["starts"]), time(&series["step"]));
            assert!(series["since"].is_null() && (starts.len() as i64 + 2) * step >= range_ms);
            assert!(!list(&series["groups"]).is_empty());
            for (number, group) in list(&series["groups"]).iter().enumerate() {
                for at in [0, starts.len() / 2, starts.len() - 1] {
                    let start = time(&starts[at]);
                    let found = [&group["values"][at], &series["previous"][number][at]];
                    expect(&series["column"], group, [start, start + step], found);
                }
            }
        }
    }
}

/// The groups that have these labels, and the chosen shop.
fn members(orders: &Orders, labels: &Value, chosen: Option<&str>) -> Vec<usize> {
    let is_member = |at: &usize| {
        let (shop, country) = &orders.groups[*at];
        let mut shops = chosen.into_iter().chain(labels["shop"].as_str());
        shops.all(|it| it == shop) && labels["country"].as_str().is_none_or(|it| it == *country)
    };
    (0..orders.groups.len()).filter(is_member).collect()
}

/// Empty for null.
fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a text")
}

fn time(value: &Value) -> i64 {
    value.as_i64().expect("milliseconds")
}
