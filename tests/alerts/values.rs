//! Notifications and lists have the newest values, and tell of incidents that came all at once.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;

use super::hook::Hook;
use super::shop::Shop;

const TIME_MAX: Duration = Duration::from_secs(90);

/// An empty partition would hold back the watermark.
fn open(name: &str, receivers: &str) -> Shop {
    let shop = Shop::open(name, receivers);
    let created = shop.run(&["topic", "create", "readings", "--partitions", "1"], "");
    created.expect_success("topic create");
    shop
}

/// Sends readings of a host, one for each minute from so many minutes ago.
fn produce(shop: &Shop, now: Timestamp, host: &str, minutes_ago: i64, temps: &[f64]) {
    let records = (0..).zip(temps).map(|(minute, temp)| {
        let at = now - SignedDuration::from_mins(minutes_ago - minute);
        format!("{{\"at\":\"{at}\",\"host\":\"{host}\",\"temp\":{temp}}}\n")
    });
    let produced = shop.run(&["produce", "readings"], &String::from_iter(records));
    produced.expect_success("produce");
}

/// The rule `Hot` over a job with these further fields.
fn apply(shop: &Shop, job: &str, rule: &str) {
    let text = format!(
        "topic: temps\nfrom: {{ topic: readings }}\ngroup_by: [host]\n\
         aggregate: {{ temp: max(temp) }}\n{job}\n---\n\
         topic: alerts\nfrom: {{ topic: temps }}\nnotify: [ops]\nrules:\n\
         - {{ alert: Hot, expr: temp > 100, annotations: {{ summary: 'is {{{{ $value }}}}' }}{rule} }}"
    );
    let applied = shop.run(&["apply", "-f", "-"], &text);
    applied.expect_success("apply");
}

/// Only records end these windows.
const MINUTES: &str = "time: { field: at, max_out_of_orderness: 0s, idle_timeout: 1h }\n\
                       window: { tumbling: 1m }";

#[test]
fn messages_and_lists_have_the_newest_value() {
    if only_streamgauge("alerts") {
        return;
    }
    for (name, job) in [("alerts-newest", MINUTES), ("alerts-newest-row", "")] {
        let (hook, now) = (Hook::start(), Timestamp::now());
        let timing = "group_wait: 1ms, group_interval: 1ms, repeat_interval: 1s";
        let ops = format!(
            "  ops: {{ webhook: 'http://{}', {timing} }}\n",
            hook.address
        );
        let shop = open(name, &ops);
        produce(&shop, now, "a", 20, &[131.0, 131.0]);
        apply(&shop, job, "");
        assert_eq!(hook.next()["alerts"][0]["annotations"]["summary"], "is 131");

        produce(&shop, now, "a", 18, &[601.2345, 601.2345]);
        let alert = poll(TIME_MAX, || {
            let alert = hook.next()["alerts"][0].take();
            (alert["value"] == 601.2345).then_some(alert)
        });
        let alert = alert.expect("a message with the newest value");
        assert_eq!(alert["annotations"]["summary"], "is 601.23");
        assert_eq!(alert["values"]["temp"], 601.2345);
        shop.until(&["alert", "list"], &["is 601.23\n"]);
        let listed = poll(TIME_MAX, || {
            let answer = get_json(shop.broker.http_address(), "/api/v1/alerts");
            (answer["data"]["alerts"][0]["value"] == "6.012345e+02").then_some(())
        });
        listed.expect("the newest value in the API");
    }
}

#[test]
fn a_silent_alert_keeps_its_last_values_and_one_that_ends_with_its_rule_says_so() {
    if only_streamgauge("alerts") {
        return;
    }
    let (hook, now) = (Hook::start(), Timestamp::now());
    let timing = "group_wait: 1ms, group_interval: 1ms";
    let ops = format!(
        "  ops: {{ webhook: 'http://{}', {timing} }}\n",
        hook.address
    );
    let shop = open("alerts-no-data", &ops);
    produce(&shop, now, "a", 20, &[131.0, 131.0]);
    produce(&shop, now, "b", 18, &[1.0, 1.0, 1.0]);
    apply(&shop, MINUTES, "");
    assert_eq!(hook.next()["status"], "firing");
    produce(&shop, now, "b", 15, &[1.0; 8]);
    let newest = ["sql", "SELECT count(*) AS n FROM temps WHERE host = 'b'"];
    shop.until(&newest, &["10"]);
    shop.until(&["alert", "list"], &["host=a", "is 131"]);

    // An alert that ends with its rule has no values either, although there is data.
    produce(&shop, now, "b", 7, &[131.0; 3]);
    assert_eq!(hook.next()["status"], "firing");
    apply(&shop, MINUTES, ", labels: { team: db }");
    let ended = "Resolved for host b: the rule was changed or taken away";
    let has_ended = poll(TIME_MAX, || {
        hook.next().to_string().contains(ended).then_some(())
    });
    assert!(has_ended.is_some());
}

#[test]
fn a_summary_without_any_of_its_values_says_that_there_is_no_data() {
    if only_streamgauge("alerts") {
        return;
    }
    let (hook, now) = (Hook::start(), Timestamp::now());
    let ops = format!(
        "  ops: {{ webhook: 'http://{}', group_wait: 1ms }}\n",
        hook.address
    );
    let shop = open("alerts-summary", &ops);
    produce(&shop, now, "a", 20, &[1.0]);
    produce(&shop, now, "b", 18, &[1.0; 4]);
    let silent = " }\n- { alert: Silent, expr: temp IS NULL, \
                  annotations: { summary: 'is {{ $values.temp }}' }";
    apply(&shop, MINUTES, silent);
    let summary = &hook.next()["alerts"][0]["annotations"]["summary"];
    assert_eq!(summary, "No data in temps for host a");
}

#[test]
fn a_recent_incident_within_one_delivery_is_notified_once_as_over() {
    if only_streamgauge("alerts") {
        return;
    }
    let (hook, now) = (Hook::start(), Timestamp::now());
    let timing = "group_wait: 5s, group_interval: 1ms, send_resolved: false";
    let ops = format!(
        "  ops: {{ webhook: 'http://{}', {timing} }}\n",
        hook.address
    );
    let shop = open("alerts-delivery-burst", &ops);
    let incident = [1.0, 131.0, 131.0, 131.0, 131.0, 131.0, 1.0, 1.0];
    produce(&shop, now, "old", 300, &incident);
    apply(&shop, MINUTES, ", for: 2m");
    produce(&shop, now, "recent", 20, &incident);

    let message = hook.next();
    let [alert] = &message["alerts"].as_array().expect("alerts")[..] else {
        panic!("{message:#}");
    };
    assert_eq!(alert["status"], "resolved");
    assert_eq!(alert["labels"]["host"], "recent");
    let time = |name: &str| -> Timestamp {
        let text = alert[name].as_str().expect("a time");
        text.parse().expect("a time")
    };
    assert_eq!(time("endsAt").duration_since(time("startsAt")).as_mins(), 4);

    produce(&shop, now, "next", 10, &[131.0; 4]);
    let message = hook.next();
    assert_eq!(message["alerts"].as_array().map(Vec::len), Some(1));
    assert_eq!(message["alerts"][0]["labels"]["host"], "next");
}
