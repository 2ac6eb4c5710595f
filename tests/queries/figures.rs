//! The figures of a dashboard, from a running job.

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, Peer};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;

use crate::{TIME_MAX, on};

const JOB: &str = "\
topic: sales
from: { topic: orders }
time: { field: _timestamp, max_out_of_orderness: 0s, idle_timeout: 200ms }
group_by: [shop]
window: { tumbling: 500ms }
aggregate:
  n: count(*)
  euros: sum(cents) / 100
  rounded: round(sum(cents / 100), 2)
  small: count_if(cents < 500) / n
";

/// A broker whose job has three orders, and gets no more.
fn start(name: &str, job: &str) -> Broker {
    let broker = Broker::start_peer(Peer::Streamgauge, name, &[]);
    let orders = [("a", 250), ("b", 1000), ("c", 4000)];
    let orders =
        orders.map(|(shop, cents)| format!("{}\n", json!({ "shop": shop, "cents": cents })));
    on(&broker.bootstrap(), &["topic", "create", "orders"], "");
    on(
        &broker.bootstrap(),
        &["produce", "orders"],
        &orders.concat(),
    );
    on(&broker.bootstrap(), &["apply", "-f", "-"], job);
    broker
}

fn expect_figure(broker: &Broker, parameters: &str, values: &Value) {
    let path = format!("/api/topics/sales/panel?type=figure&{parameters}");
    let ask = || get_json(broker.http_address(), &path)["summary"].take();
    let equal = poll(TIME_MAX, || {
        (ask()["groups"][0]["values"] == *values).then_some(())
    });
    equal.unwrap_or_else(|| panic!("{} instead of {values}", ask()));
}

#[test]
fn the_count_of_a_source_that_has_stopped_falls_to_zero() {
    // The job reports these windows by the clock before the next one is over.
    let broker = start("figures-quiet", &JOB.replace("500ms", "2s"));
    expect_figure(&broker, "column=n", &json!([3]));
    expect_figure(&broker, "column=n&reduce=last", &json!([0]));
    expect_figure(&broker, "column=n&from=-2000", &json!([0]));
}

#[test]
fn a_dashboard_has_its_options_units_and_the_totals_of_several_shops() {
    let broker = start("figures-totals", JOB);
    expect_figure(
        &broker,
        "column=euros&column=small&shop=a&shop=b",
        &json!([12.5, 0.5]),
    );
    let get = |path| get_json(broker.http_address(), path);
    let chart = get("/api/topics/sales/chart?column=rounded&points=1");
    assert_eq!(
        [&chart["merged"], &chart["caveat"]],
        ["sum", "computed from rounded values"]
    );

    let times = "{ from: 2026-01-01T01:00:00+01:00, to: 2026-01-02 }";
    for (range, from, to) in [
        ("1m", -60_000_i64, 0_i64),
        (times, 1_767_225_600_000, 1_767_312_000_000),
    ] {
        let charts = "[{ topic: sales, stack: true }, { topic: sales, zero: false }]";
        let text = format!("\u{feff}---\r\ndashboard: d\r\nrange: {range}\r\ncharts: {charts}\r\n");
        on(&broker.bootstrap(), &["apply", "-f", "-"], &text);
        let shown = get("/api/dashboards/d");
        assert_eq!(shown["range"], json!({ "from": from, "to": to }));
        for (chart, is_set) in [(&shown["charts"][0], true), (&shown["charts"][1], false)] {
            assert_eq!([&chart["zero"], &chart["stack"]], [is_set; 2]);
            assert_eq!(chart["derived"]["units"], json!({ "small": "ratio" }));
        }
    }
}
