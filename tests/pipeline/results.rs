//! Results for other programs: as JSON, as events, for charts, and as Grafana and promtool ask for
//! them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::fetch::debian;
use streamgauge_tests::process::{poll, run, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(30);
const MINUTE_MS: i64 = 60_000;

const DECLARATION: &str = "\
topic: orders-per-minute
partitions: 2
from: { topic: orders }
time: { field: at, unit: ms }
group_by: [shop]
window: { tumbling: 1m }
aggregate: { orders: count(*), revenue: sum(amount) }
";

/// A shop whose last ten minutes have been reported.
struct Shop {
    broker: Broker,
    address: SocketAddr,
    /// The end of the last minute with results.
    end_ms: i64,
}

impl Shop {
    /// In the minute that ends `n` minutes before the last one, amber has 10 - `n` orders of 5, and
    /// birch has one order of 2.
    fn open(name: &str) -> Shop {
        let broker = Broker::start(name);
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let now_ms = since.as_millis() as i64;
        let end_ms = now_ms - now_ms % MINUTE_MS - MINUTE_MS;
        let mut orders = String::new();
        for back in (0..10).rev() {
            let at = end_ms - back * MINUTE_MS - 1_000;
            for _ in back..10 {
                orders.push_str(&format!(
                    "{{\"at\":{at},\"shop\":\"amber\",\"amount\":5}}\n"
                ));
            }
            orders.push_str(&format!(
                "{{\"at\":{at},\"shop\":\"birch\",\"amount\":2}}\n"
            ));
        }
        // This one ends the minute before.
        orders.push_str(&format!(
            "{{\"at\":{end_ms},\"shop\":\"cedar\",\"amount\":1}}\n"
        ));
        let on = |arguments: &[&str], input: &str| {
            let mut command = streamgauge();
            command
                .args(arguments)
                .args(["--bootstrap-server", &broker.bootstrap()]);
            run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(arguments[0]);
        };
        on(&["topic", "create", "orders", "--partitions", "1"], "");
        on(&["apply", "-f", "-"], DECLARATION);
        on(&["produce", "orders"], &orders);
        let shop = Shop {
            address: broker.http_address(),
            broker,
            end_ms,
        };
        let reported = poll(TIME_MAX, || {
            let (_, all) = shop.get("/api/topics/orders-per-minute/results");
            (all["results"].as_array()?.len() >= 20).then_some(())
        });
        assert!(reported.is_some(), "{}", shop.broker.log_tail());
        shop
    }

    fn get(&self, path: &str) -> (u16, Value) {
        self.ask("GET", path, "")
    }

    /// Sends a form as Grafana does.
    fn post(&self, path: &str, form: &str) -> (u16, Value) {
        self.ask("POST", path, form)
    }

    fn ask(&self, method: &str, path: &str, form: &str) -> (u16, Value) {
        let mut stream = self.send(method, path, form);
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        let body = serde_json::from_str(body).unwrap_or_else(|error| panic!("{error}: {answer}"));
        (status, body)
    }

    fn send(&self, method: &str, path: &str, form: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).unwrap();
        stream.set_read_timeout(Some(TIME_MAX)).unwrap();
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: {}\r\nContent-Type: \
             application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
            self.address,
            form.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        stream
    }

    /// A time of Prometheus: so many minutes before the end of the last minute.
    fn seconds(&self, minutes_back: i64) -> i64 {
        (self.end_ms - minutes_back * MINUTE_MS) / 1_000
    }
}

#[test]
fn results_are_found_by_time_and_group() {
    if only_streamgauge("results") {
        return;
    }
    let shop = Shop::open("results");
    let end_ms = shop.end_ms;
    let from = end_ms - 3 * MINUTE_MS;
    let mut path =
        format!("/api/topics/orders-per-minute/results?from={from}&to={end_ms}&shop=amber&limit=2");
    let mut orders = Vec::new();
    while !path.is_empty() {
        let (status, page) = shop.get(&path);
        assert_eq!(status, 200, "{page}");
        let results = page["results"].as_array().unwrap();
        orders.extend(
            results
                .iter()
                .map(|result| result["orders"].as_i64().unwrap()),
        );
        path = page["next"].as_str().unwrap_or_default().to_owned();
    }
    assert_eq!(orders, [10, 9, 8]);

    let (_, chart) = shop.get(&format!(
        "/api/topics/orders-per-minute/chart?column=revenue&from={from}&to={end_ms}&top=1"
    ));
    let starts: Vec<i64> = (1..=3)
        .rev()
        .map(|back| end_ms - back * MINUTE_MS)
        .collect();
    assert_eq!(chart["starts"], json!(starts), "{chart}");
    let amber = json!([{ "name": "amber", "labels": { "shop": "amber" }, "key": "\"amber\"",
        "values": [40, 45, 50], "open": [] }]);
    assert_eq!(
        (&chart["groups"], &chart["more"]),
        (&amber, &json!(1)),
        "{chart}"
    );

    for (path, status, reason) in [
        ("orders/results", 404, "no job writes it"),
        ("nothing/results", 404, "topic 'nothing' does not exist"),
        (
            "orders-per-minute/results?shops=amber",
            400,
            "group columns: shop",
        ),
        (
            "orders-per-minute/results?from=soon",
            400,
            "expected a time",
        ),
        (
            "orders-per-minute/chart?column=profit",
            400,
            "it has orders, revenue",
        ),
    ] {
        let (found, problem) = shop.get(&format!("/api/topics/{path}"));
        let said = problem["error"].as_str().unwrap();
        assert!(
            found == status && said.contains(reason),
            "{path}: {found} {said}"
        );
    }
}

#[test]
fn results_come_as_events_that_can_be_resumed() {
    if only_streamgauge("results") {
        return;
    }
    let shop = Shop::open("events");
    let path = "/api/topics/orders-per-minute/results/stream?shop=amber";
    let from = shop.end_ms - 2 * MINUTE_MS;
    let events = |stream: TcpStream| -> Vec<(String, i64)> {
        let lines = BufReader::new(stream).lines().map(Result::unwrap);
        let mut id = String::new();
        let events = lines.filter_map(|line| {
            if let Some(next) = line.strip_prefix("id: ") {
                next.clone_into(&mut id);
            }
            let result: Value = serde_json::from_str(line.strip_prefix("data: ")?).unwrap();
            Some((id.clone(), result["orders"].as_i64().unwrap()))
        });
        events.take(2).collect()
    };
    let all = events(shop.send("GET", &format!("{path}&from={from}"), ""));
    assert_eq!((all[0].1, all[1].1), (9, 10));

    let mut stream = TcpStream::connect(shop.address).unwrap();
    stream.set_read_timeout(Some(TIME_MAX)).unwrap();
    let headers = format!("Host: localhost\r\nLast-Event-ID: {}", all[0].0);
    write!(stream, "GET {path} HTTP/1.0\r\n{headers}\r\n\r\n").unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    let next = lines.find(|line| line.starts_with("data: ")).unwrap();
    assert!(next.contains("\"orders\":10"), "{next}");
}

/// The requests are those that Grafana's data source sends (`pkg/promlib` and
/// `packages/grafana-prometheus` in its repository).
#[test]
fn grafana_gets_what_it_asks_for() {
    if only_streamgauge("results") {
        return;
    }
    let shop = Shop::open("grafana");
    let ok = |(status, answer): (u16, Value)| -> Value {
        assert_eq!(
            (status, &answer["status"]),
            (200, &json!("success")),
            "{answer}"
        );
        answer["data"].clone()
    };
    // "Save & test".
    let two = ok(shop.post("/api/v1/query", "query=1%2B1&time=4"));
    assert_eq!(two, json!({ "resultType": "scalar", "result": [4, "2"] }));
    let build = ok(shop.get("/api/v1/status/buildinfo"));
    assert!(
        build["version"].is_string() && build["features"].is_null(),
        "{build}"
    );

    // The editor.
    let (start, end) = (shop.seconds(9), shop.seconds(0));
    let range = format!("start={start}&end={end}");
    let names = ok(shop.get(&format!(
        "/api/v1/label/__name__/values?limit=40000&{range}"
    )));
    let metrics = json!(["orders_per_minute_orders", "orders_per_minute_revenue"]);
    assert_eq!(names, metrics);
    let matching = "match%5B%5D=orders_per_minute_revenue";
    let labels = ok(shop.post("/api/v1/labels", &format!("{range}&{matching}")));
    assert_eq!(labels, json!(["__name__", "shop"]));
    let shops = ok(shop.get(&format!("/api/v1/label/shop/values?{range}&{matching}")));
    assert_eq!(shops, json!(["amber", "birch"]));
    let all = "match%5B%5D=%7B__name__%21%3D%22%22%7D";
    let series = ok(shop.post("/api/v1/series", &format!("{range}&{all}&limit=3")));
    assert_eq!(series.as_array().unwrap().len(), 3, "{series}");
    let about = ok(shop.get("/api/v1/metadata"));
    assert_eq!(
        about["orders_per_minute_orders"][0]["type"], "gauge",
        "{about}"
    );

    let longest = ok(shop.post("/api/v1/query_range", "query=1&start=0&end=11000&step=1"));
    let points = longest["result"][0]["values"].as_array().map(Vec::len);
    assert_eq!(points, Some(11_001));

    // A panel: a line for each shop, with a step that is shorter than a window.
    let query = "query=orders_per_minute_revenue%7Bshop%3D~%22amber%7Cnone%22%7D%20%2F%205";
    let panel = ok(shop.post("/api/v1/query_range", &format!("{query}&{range}&step=30")));
    assert_eq!(panel["resultType"], "matrix");
    let line = &panel["result"][0];
    assert_eq!(line["metric"], json!({ "shop": "amber" }));
    let values = line["values"].as_array().unwrap();
    assert_eq!(values.len(), 19);
    assert_eq!(
        (&values[0], &values[18]),
        (&json!([start, "1"]), &json!([end, "10"]))
    );

    // A stat panel: the best shop's revenue.
    let query = "query=topk(1,sum_over_time(orders_per_minute_revenue%5B1d%5D))";
    let best = ok(shop.post("/api/v1/query", &format!("{query}&time={end}")));
    let amber = json!([{ "metric": { "shop": "amber" }, "value": [end, "275"] }]);
    assert_eq!(best["result"], amber);
    let text = ok(shop.post("/api/v1/query", "query='a\"b'&time=4"));
    assert_eq!(
        text,
        json!({ "resultType": "string", "result": [4, "a\"b"] })
    );

    let (_, rate) = shop.post("/api/v1/query", "query=rate(orders_per_minute_orders[5m])");
    let warning = rate["warnings"][0].as_str().unwrap_or_default();
    assert!(warning.contains("use sum_over_time"), "{rate}");

    let endless = "query=quantile_over_time(0.5,vector(time())[5d:1s])[5d:1s]&timeout=0.1";
    for (route, form, status, kind) in [
        ("query", "query=rate(x)", 400, "bad_data"),
        (
            "query_range",
            "query=x[5m]&start=1&end=1&step=1",
            400,
            "bad_data",
        ),
        ("query", "query=x[1y:1s]", 422, "execution"),
        ("query", endless, 503, "timeout"),
    ] {
        let (found, refused) = shop.post(&format!("/api/v1/{route}"), form);
        assert_eq!(
            (found, &refused["errorType"]),
            (status, &json!(kind)),
            "{form}"
        );
    }
}

#[test]
fn promtool_queries_results() {
    if only_streamgauge("results") {
        return;
    }
    let Some(package) = debian("prometheus") else {
        return;
    };
    let shop = Shop::open("promtool-query");
    let server = format!("http://{}", shop.address);
    let promtool = |arguments: &[&str]| -> String {
        let mut promtool = Command::new(package.join("usr/bin/promtool"));
        promtool.arg("query").args(arguments);
        run(promtool, TIME_MAX).expect_success(&format!("{arguments:?}"))
    };
    let (start, end) = (shop.seconds(2).to_string(), shop.seconds(0).to_string());
    let time = format!("--time={end}");
    let sum = "sum(orders_per_minute_orders) by (shop)";
    let instant = promtool(&["instant", &time, &server, sum]);
    assert_eq!(
        instant,
        format!("{{shop=\"amber\"}} => 10 @[{end}]\n{{shop=\"birch\"}} => 1 @[{end}]\n")
    );
    let (from, to) = (format!("--start={start}"), format!("--end={end}"));
    let above = "orders_per_minute_orders > 8";
    let range = promtool(&["range", &from, &to, "--step=1m", &server, above]);
    for part in [
        "orders_per_minute_orders{shop=\"amber\"} =>",
        "9 @[",
        "10 @[",
    ] {
        assert!(range.contains(part), "{range}");
    }
    let series = promtool(&[
        "series",
        "--match=orders_per_minute_revenue",
        &from,
        &to,
        &server,
    ]);
    assert!(series.contains("shop=\"birch\""), "{series}");
    assert_eq!(
        promtool(&["labels", &from, &to, &server, "shop"]),
        "amber\nbirch\n"
    );
}
