//! What reads a table: the HTTP API, PromQL, charts, the command line and alert rules.

use std::fmt::Debug;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, only_streamgauge, streamgauge};
use streamgauge_tests::http::send;
use streamgauge_tests::process::{Finished, poll, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(60);

const TABLE: &str = "\
topic: stock-levels
partitions: 2
from: { topic: moves }
group_by: [item]
aggregate: { stock: sum(n) }
having: stock <> 0
";
const RULES: &str = "\
topic: stock-alerts
from: { topic: stock-levels }
rules: [{ alert: LowStock, expr: stock < 3, for: 2s }]
";

pub struct Store(pub Broker);

impl Store {
    pub fn open(name: &str, declarations: &str) -> Store {
        let store = Store(Broker::start_with(name, &[NO_DISK_ALERT]));
        store.succeed("topic create moves --partitions 1", "");
        store.succeed("apply -f -", declarations);
        store
    }

    pub fn run(&self, line: &str, input: &str) -> Finished {
        let mut command = streamgauge();
        command.args(line.split(' '));
        command.args(["-b", &self.0.bootstrap()]);
        run_with_input(command, input.as_bytes(), TIME_MAX)
    }

    pub fn succeed(&self, line: &str, input: &str) -> String {
        self.run(line, input).expect_success(line)
    }

    pub fn record(&self, moves: &[(&str, i64)]) {
        let lines = moves.iter();
        let lines = lines.map(|(item, n)| format!("{}\n", json!({ "item": item, "n": n })));
        self.succeed("produce moves", &lines.collect::<String>());
    }

    pub fn get(&self, path: &str) -> (u16, Value) {
        let (status, answer) = send(self.0.http_address(), "GET", path, &[], b"");
        (status, serde_json::from_str(&answer.body).expect("JSON"))
    }

    pub fn wait_for<T: PartialEq<E> + Debug, E: Debug>(&self, expected: E, look: impl Fn() -> T) {
        let found = poll(TIME_MAX, || (look() == expected).then_some(()));
        let log = || self.0.log_tail();
        assert!(
            found.is_some(),
            "{:?} is not {expected:?}\n{}",
            look(),
            log()
        );
    }

    /// The changes of all alerts so far, each as its item, its state and its reason.
    fn alerts(&self) -> Vec<String> {
        let records = self.succeed("consume stock-alerts --from-beginning --timeout 300ms", "");
        let changes = records.lines().map(|line| {
            let change: Value = serde_json::from_str(line).expect("JSON");
            let parts = [
                &change["labels"]["item"],
                &change["state"],
                &change["reason"],
            ];
            Vec::from_iter(parts.into_iter().filter_map(Value::as_str)).join(" ")
        });
        let mut changes: Vec<String> = changes.collect();
        // Only the changes of one alert are in order.
        changes.sort_by_key(|change| change.starts_with("bolt"));
        changes
    }
}

#[test]
fn a_table_is_listed_charted_and_queried_and_a_deletion_removes_its_row() {
    if only_streamgauge("tables") {
        return;
    }
    let store = Store::open("table-readers", TABLE);
    let rows = || store.succeed("topic rows stock-levels", "");
    let get = |route: &str| store.get(&format!("/api/topics/stock-levels/{route}"));
    let sum = || store.get("/api/v1/query?query=sum(stock_levels_stock)").1;
    let sum = || sum()["data"]["result"][0]["value"][1].clone();
    let last_values = || {
        let (_, chart) = get("chart");
        let groups = chart["groups"].as_array().expect("groups").iter();
        let last = |group: &Value| group["values"].as_array()?.last().cloned();
        Value::from_iter(groups.map(|group| json!([group["name"], last(group)])))
    };

    store.record(&[("nut", 5), ("bolt", 40), ("nut", 2), ("screw", 1)]);
    store.wait_for("item   stock\nbolt   40\nnut    7\nscrew  1\n", rows);
    assert_eq!(sum(), "48");
    assert_eq!(
        last_values(),
        json!([["bolt", 40], ["nut", 7], ["screw", 1]])
    );
    let (_, first) = get("results?limit=2");
    assert_eq!(first["total"], 3);
    let (_, second) = store.get(first["next"].as_str().expect("a second page"));
    let last = json!({ "total": 3, "results": [{ "item": "screw", "stock": 1 }], "next": null });
    assert_eq!(second, last);
    let bolt = store.succeed("topic rows stock-levels --match OL", "");
    assert_eq!(bolt, "item  stock\nbolt  40\n");
    let nut = store.succeed("topic rows stock-levels -g item=nut --format json", "");
    assert_eq!(nut, "[{\"item\":\"nut\",\"stock\":7}]\n");
    let cut = store.run("topic rows stock-levels --limit 1", "");
    assert!(cut.stderr.contains("raise --limit"), "{}", cut.stderr);

    store.record(&[("nut", -7), ("screw", 2)]);
    store.wait_for("item   stock\nbolt   40\nscrew  3\n", rows);
    assert_eq!(sum(), "43");
    assert_eq!(last_values()[1], json!(["screw", 3]));
    let tried = store.succeed("job test -f -", TABLE);
    let current = "{\"item\":\"bolt\",\"stock\":40}\n{\"item\":\"screw\",\"stock\":3}\n";
    assert_eq!(tried, current);

    assert_eq!(get("results?order=oldest").0, 400);
    let (status, problem) = get("window?start=0");
    assert!(status == 400 && problem.to_string().contains("is a table"));
    let plain = store.run("topic rows moves", "");
    assert!(plain.stderr.contains("consume moves"), "{}", plain.stderr);
}

#[test]
fn the_rows_of_a_top_n_query_are_listed() {
    if only_streamgauge("tables") {
        return;
    }
    let top = "topic: largest\nsql: |\n  SELECT item, n, place FROM (SELECT *, ROW_NUMBER() OVER \
               (ORDER BY n DESC) AS place FROM moves) WHERE place <= 2\n";
    let store = Store::open("top-rows", top);
    let rows = || store.succeed("topic rows largest", "");
    store.record(&[("nut", 5), ("bolt", 40)]);
    store.wait_for("item  n   place\nbolt  40  1\nnut   5   2\n", rows);
    store.record(&[("pin", 50), ("screw", 1)]);
    store.wait_for("item  n   place\npin   50  1\nbolt  40  2\n", rows);
    assert_eq!(store.get("/api/topics/largest/chart").0, 404);
}

#[test]
fn an_alert_on_a_row_fires_by_the_clock_outlives_the_broker_and_resolves_on_deletion() {
    if only_streamgauge("tables") {
        return;
    }
    let mut store = Store::open("table-alerts", &format!("{TABLE}---\n{RULES}"));
    let refused = store.run("apply -f -", &RULES.replace("for: 2s", "no_data: zero"));
    assert!(refused.stderr.contains("on a table"), "{}", refused.stderr);

    store.record(&[("nut", 2), ("bolt", 40)]);
    let mut expected = vec!["nut pending", "nut firing"];
    store.wait_for(expected.clone(), || store.alerts());
    store.record(&[("nut", -1)]);
    let value_now = || store.get("/api/alerts").1["now"][0]["value_now"].clone();
    store.wait_for(1, value_now);
    let (_, chart) = store.get("/api/topics/stock-levels/chart");
    assert_eq!(chart["threshold"]["value"], 3.0);
    assert_eq!(chart["firing"][0]["labels"]["item"], "nut");
    let tested = store.succeed("alert test -f -", &RULES.replace(", for: 2s", ""));
    assert!(
        tested.contains("LowStock would have fired once"),
        "{tested}"
    );

    store.0.kill_and_restart();
    store.record(&[("nut", -1)]);
    expected.push("nut resolved the row was deleted");
    store.wait_for(expected.clone(), || store.alerts());

    // The row of bolts has not changed since before the restart.
    store.succeed("apply -f -", &RULES.replace("< 3", "< 50"));
    expected.extend(["bolt pending", "bolt firing"]);
    store.wait_for(expected.clone(), || store.alerts());
    store.record(&[("bolt", 10)]);
    expected.push("bolt resolved");
    store.wait_for(expected, || store.alerts());
}
