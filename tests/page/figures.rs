//! The digits, axes, time ranges and downloads of charts, the order of alerts, a topic's partitions
//! and consumers (`figures.mjs`), and what axe-core finds (`accessibility.mjs`).

use serde_json::json;
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, only_streamgauge};
use streamgauge_tests::fetch::{chromium, node_modules};

use super::dashboards::on;
use super::visit;

#[test]
fn charts_and_downloads_have_the_true_figures() {
    run("figures/charts");
}

#[test]
fn ranges_are_typed_and_the_editor_sets_axes() {
    run("figures/choices");
}

#[test]
fn alerts_are_ordered_by_severity_and_a_topic_has_its_consumers() {
    run("figures/lists");
}

#[test]
fn axe_finds_nothing_on_a_laptop() {
    run("accessibility/laptop");
}

#[test]
fn axe_finds_nothing_on_a_phone() {
    run("accessibility/phone");
}

fn run(scenario: &str) {
    if only_streamgauge("the page") {
        return;
    }
    let (Some(browser), Some(modules)) = (chromium(), node_modules()) else {
        return;
    };
    let name = format!("page-{}", scenario.replace('/', "-"));
    let broker = Broker::start_with(&name, &["num.partitions=1", NO_DISK_ALERT]);
    let mut requests = String::new();
    for minute in 0..20 {
        for (service, up) in [("cart", 0.9996), ("search", 0.9998), ("=1+1,\"é\"", 1.0)] {
            let request = json!({
                "at": format!("2026-01-01T12:{minute:02}:00Z"),
                "service": service, "n": 2500, "up": up, "down": 0.0004, "ms": 1500.25,
            });
            requests += &format!("{request}\n");
        }
    }
    for (line, input) in [
        ("produce requests", &*requests),
        ("topic create wide --partitions=3", ""),
        ("produce wide", "one"),
        (
            "group reset-offsets both --topic=requests --to=earliest",
            "",
        ),
        ("group reset-offsets both --topic=wide --to=earliest", ""),
        ("group reset-offsets other --topic=wide --to=latest", ""),
        ("apply -f -", include_str!("figures.yaml")),
    ] {
        on(&broker, line, input).expect_success(line);
    }
    let page = format!("http://{}/", broker.http_address());
    visit(scenario, &page, &browser, &modules);
}
