//! The marks of windows that lack records, from level 33 on. They are still reported after the
//! upgrade, and a new loss adds to them.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;

use crate::operators::inputs::delete_records;
use crate::operators::wait_until_read;
use crate::scenario::Scenario;
use crate::{SETTINGS, TIME_MAX, kept_level, levels_from, say, sell, values};

const FIRST_LEVEL: i16 = 33;

/// `hours` inherits the marks of `minutes`. A running job can store its marks again from its state,
/// so only `paused` shows that those in the metadata are read.
const JOBS: &str = "\
topic: minutes
from: { topic: sales }
time: { field: at, idle_timeout: 36500d }
window: { tumbling: 1m }
allowed_lateness: 0s
aggregate: { total: sum(x) }
---
topic: hours
from: { topic: minutes }
time: { idle_timeout: 36500d }
window: { tumbling: 1h }
aggregate: { total: sum(total) }
---
topic: paused
from: { topic: sales }
time: { field: at, idle_timeout: 36500d }
window: { tumbling: 5m }
allowed_lateness: 0s
aggregate: { total: sum(x) }
";

fn scenario(level: i16) -> Scenario {
    Scenario {
        name: format!("{level}-losses"),
        settings: &SETTINGS,
        outputs,
        first: |broker| {
            say(broker, "topic create sales", "");
            say(broker, "apply -f -", JOBS);
            sell(broker, ("00:00:10", 1));
            sell(broker, ("00:10:10", 2));
            wait_until_read(broker);
            sell(broker, ("00:00:20", 4));
            wait_for_mark(broker, "minutes late");
            wait_for_mark(broker, "paused late");
            say(broker, "job pause paused", "");
        },
        second: |broker| {
            let unreadable = "{\"at\":\"2026-01-01T00:12:10Z\",\"x\":\"eight\"}\n";
            say(broker, "produce sales", unreadable);
            wait_for_mark(broker, "unreadable");
            sell(broker, ("06:00:10", 16));
            values(broker, "hours", 1);

            say(broker, "job pause minutes", "");
            sell(broker, ("06:02:10", 32));
            delete_sales(broker);
            sell(broker, ("06:04:10", 64));
            say(broker, "job resume minutes", "");
            wait_for_mark(broker, "missed");
            values(broker, "minutes", 3);
            // A version that lost the marks must not be able to find the losses again.
            delete_sales(broker);
        },
        rest: |broker| {
            sell(broker, ("03:00:10", 128));
            wait_for_mark(broker, "late 2026-01-01T03:00:00Z");
        },
    }
}

fn delete_sales(broker: &Broker) {
    delete_records(broker, BTreeMap::from([("sales", 1)]));
}

/// The marks of all topics, those in a chart, and whether PromQL warns in and beside a mark.
fn outputs(broker: &Broker) -> String {
    let get = |path: &str| get_json(broker.http_address(), &format!("/api/{path}"));
    let chart = get("topics/minutes/chart?from=2026-01-01T00:00:00Z&to=2026-01-01T01:00:00Z");
    let mut outputs = marks(broker);
    outputs += &lines("chart", &chart["incomplete"]);
    for time in ["2026-01-01T00:01:00Z", "2026-01-01T00:11:00Z"] {
        let answer = get(&format!("v1/query?query=minutes_total&time={time}"));
        let warns = answer.get("warnings").is_some();
        outputs += &format!("query at {time} warns: {warns}\n");
    }
    outputs
}

fn marks(broker: &Broker) -> String {
    String::from_iter(["minutes", "hours", "paused"].map(|topic| {
        let path = format!("/api/topics/{topic}/incomplete");
        lines(topic, &get_json(broker.http_address(), &path))
    }))
}

/// A line for each mark. An `indirect` one is left out, because it ends by the release's clock.
fn lines(label: &str, marks: &Value) -> String {
    let marks = marks.as_array().into_iter().flatten();
    String::from_iter(marks.filter(|it| it["cause"] != "indirect").map(|mark| {
        let cause = mark["cause"].as_str().expect("a cause");
        let [from, to] = ["from", "to"].map(|name| {
            Timestamp::from_millisecond(mark[name].as_i64().expect("a number")).expect("a time")
        });
        format!("{label} {cause} {from} {to}\n")
    }))
}

#[track_caller]
fn wait_for_mark(broker: &Broker, part: &str) {
    let found = poll(TIME_MAX, || marks(broker).contains(part).then_some(()));
    assert!(found.is_some(), "no mark has '{part}':\n{}", marks(broker));
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    scenario(kept_level()).keep();
}

#[test]
fn incomplete_windows_stay_marked() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        scenario(level).upgrade(|_| ());
    }
}
