//! Rules on filters, deduplications and patterns notify of each row, through every kind of
//! receiver.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::web_server::WebServer;

use super::hook::Hook;
use super::shop::Shop;

pub const AUDIT: &str = "\
topic: audit
sql: SELECT * FROM calls WHERE api LIKE 'Stop%'
---
topic: audit-alerts
from: { topic: audit }
rules: [{ alert: LoggingStopped, expr: api = 'StopLogging' }]
";

pub fn open(name: &str, hook: &Hook, timing: &str) -> Shop {
    let address = hook.address;
    Shop::open(
        name,
        &format!("  ops: {{ webhook: 'http://{address}', {timing} }}\n"),
    )
}

pub fn apply(shop: &Shop, declarations: &str) {
    (shop.run(&["apply", "-f", "-"], declarations)).expect_success("apply");
}

pub fn produce(shop: &Shop, topic: &str, records: impl IntoIterator<Item = Value>) {
    let lines = String::from_iter(records.into_iter().map(|it| format!("{it}\n")));
    (shop.run(&["produce", topic], &lines)).expect_success("produce");
}

fn call(user: &str) -> Value {
    json!({ "api": "StopLogging", "user": user })
}

/// The value of a label in each alert of a message.
pub fn labels(message: &Value, name: &str) -> Vec<String> {
    let alerts = message["alerts"].as_array().expect("alerts").iter();
    Vec::from_iter(alerts.map(|it| it["labels"][name].as_str().unwrap_or_default().to_owned()))
}

#[test]
fn each_new_row_of_a_filter_is_notified_once_unless_it_is_silenced() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let mut shop = open("alerts-events", &hook, "group_wait: 1ms");
    produce(&shop, "calls", [call("history")]);
    apply(&shop, AUDIT);
    let silence = ["alert", "silence", "add", "LoggingStopped", "user=bot"];
    shop.run(&silence, "").expect_success("alert silence add");
    let mut fingerprints = BTreeSet::new();
    for is_restarted in [false, false, true] {
        if is_restarted {
            shop.restart();
        }
        produce(
            &shop,
            "calls",
            [call("bot"), json!({ "api": "StopInstance" }), call("eve")],
        );
        let message = hook.next();
        assert_eq!(labels(&message, "user"), ["eve"]);
        let event = &message["alerts"][0];
        assert_eq!(
            (&event["status"], &event["values"]),
            (&json!("firing"), &call("eve"))
        );
        assert!(fingerprints.insert(event["fingerprint"].to_string()));
    }
    shop.until(&["alert", "history"], &["LoggingStopped", "event"]);
    assert_eq!(shop.alerts()["firing"], 0);
}

#[test]
fn a_flood_is_one_message_and_hides_no_other_rule() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = open("alerts-flood", &hook, "group_wait: 15s, group_by: ['...']");
    apply(
        &shop,
        &AUDIT.replace("}]", "}, { alert: Root, expr: actor.type = 'root' }]"),
    );
    let root = json!({ "api": "StopInstance", "actor": { "type": "root" } });
    let flood = (0..5_000).map(|at| call(&format!("user-{at}")));
    produce(&shop, "calls", flood.chain([root]));
    let mut counts = [hook.next(), hook.next()].map(|it| {
        let names = labels(&it, "alertname");
        (
            names[0].clone(),
            names.len(),
            it["truncatedAlerts"].as_u64(),
        )
    });
    counts.sort();
    let expected = [("LoggingStopped", 100, 4_900), ("Root", 1, 0)];
    assert_eq!(
        counts,
        expected.map(|it| (it.0.to_owned(), it.1, Some(it.2)))
    );
}

#[test]
fn a_new_key_and_each_match_of_a_pattern_are_events() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = open("alerts-detections", &hook, "group_wait: 1ms");
    apply(
        &shop,
        "\
topic: first-keys
from: { topic: keys }
distinct: { by: [key] }
---
topic: key-alerts
from: { topic: first-keys }
rules: [{ alert: NewKey, expr: 'true' }]
---
topic: hits
from: { topic: logins }
time: { idle_timeout: 1s, max_out_of_orderness: 0s }
pattern: { by: [user], sequence: [{ 'f{3}': not ok }, { s: ok }], within: 15s }
select: { user: user, n: count(f), line: s.line }
---
topic: hit-alerts
from: { topic: hits }
rules: [{ alert: BrokenInto, expr: n > 0, annotations: { summary: '{{ $values.line }}' } }]
",
    );
    for keys in [["a", "a"], ["a", "b"]] {
        produce(&shop, "keys", keys.map(|key| json!({ "key": key })));
        assert_eq!(labels(&hook.next(), "key"), keys[1..]);
    }
    for line in ["first", "second"] {
        let login = |ok| json!({ "user": "eve", "ok": ok, "line": line });
        let attack = [false, false, false, true].map(|ok| format!("eve\t{}\n", login(ok)));
        let produce = ["produce", "logins", "--key-separator", "\t"];
        shop.run(&produce, &attack.concat())
            .expect_success("produce");
        assert_eq!(hook.next()["alerts"][0]["annotations"]["summary"], line);
    }
}

#[test]
fn slack_pagerduty_and_an_alertmanager_get_events_with_their_columns() {
    if only_streamgauge("alerts") {
        return;
    }
    let servers @ [slack, pagerduty, alertmanager] = &[(); 3].map(|()| WebServer::accepting());
    let [to_slack, to_pagerduty, to_alertmanager] = servers.each_ref().map(|it| it.address);
    let receivers = format!(
        "  chat: {{ slack: {{ url: 'http://{to_slack}' }}, group_wait: 1ms }}\n  \
         pager: {{ pagerduty: {{ url: 'http://{to_pagerduty}', routing_key: k }}, group_wait: 1ms }}\n  \
         central: {{ alertmanager: {{ url: 'http://{to_alertmanager}' }} }}\n"
    );
    let shop = Shop::open("alerts-event-formats", &receivers);
    apply(&shop, AUDIT);
    let incidents = [1, 2].map(|count| {
        produce(&shop, "calls", [call("eve")]);
        let chat = slack.next().json()["attachments"][0].take();
        assert_eq!(chat["title"], "LoggingStopped (api StopLogging, user eve)");
        assert_eq!(chat["color"], "danger");
        let posted = alertmanager.next().json();
        assert_eq!(posted.as_array().map(Vec::len), Some(count), "{posted}");
        assert_eq!(posted[0]["labels"]["user"], "eve");
        let mut event = pagerduty.next().json();
        assert_eq!(event["event_action"], "trigger");
        event["dedup_key"].take()
    });
    assert_ne!(incidents[0], incidents[1]);
}

#[test]
fn an_edit_notifies_of_the_matches_that_the_job_had_not_written_and_of_no_others() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = open("alerts-edited", &hook, "group_wait: 1ms");
    let jobs = |idle: &str, condition: &str| {
        format!(
            "topic: hits\nfrom: {{ topic: logins }}\nwhere: {condition}\n\
             time: {{ field: t, idle_timeout: {idle}, max_out_of_orderness: 0s }}\n\
             pattern: {{ by: [user], sequence: [{{ f: not ok }}, {{ s: ok }}], within: 15s }}\n\
             select: {{ user: user, n: count(f) }}\n---\n\
             topic: hit-alerts\nfrom: {{ topic: hits }}\nrules: [{{ alert: BrokenInto, expr: n > 0 }}]"
        )
    };
    (shop.run(&["topic", "create", "logins", "-p", "1"], "")).expect_success("create");
    apply(&shop, &jobs("1h", "t > 0"));
    let now_ms = jiff::Timestamp::now().as_millisecond();
    let login = |seconds_ago: i64, user: &str, ok: bool| json!({ "t": now_ms - seconds_ago * 1_000, "user": user, "ok": ok });
    let logins = [
        (90, "ann", false),
        (89, "ann", true),
        (31, "bob", false),
        (30, "bob", true),
    ];
    produce(
        &shop,
        "logins",
        logins.map(|(ago, user, ok)| login(ago, user, ok)),
    );
    assert_eq!(labels(&hook.next(), "user"), ["ann"]);
    // No watermark has passed the last record.
    apply(&shop, &jobs("1s", "t > 1"));
    assert_eq!(labels(&hook.next(), "user"), ["bob"]);
}

#[test]
fn an_edit_of_a_paused_job_notifies_of_the_events_in_its_backlog_and_of_no_others() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = open("alerts-edited-paused", &hook, "group_wait: 1ms");
    let jobs = |condition: &str| {
        format!(
            "topic: failures\nfrom: {{ topic: logins }}\nwhere: {condition}\n---\n\
             topic: failure-alerts\nfrom: {{ topic: failures }}\n\
             rules: [{{ alert: Failure, expr: n > 0 }}]"
        )
    };
    (shop.run(&["topic", "create", "logins", "-p", "1"], "")).expect_success("create");
    apply(&shop, &jobs("n > 0"));
    let fail = |user: &str| produce(&shop, "logins", [json!({ "user": user, "n": 1 })]);
    fail("ann");
    assert_eq!(labels(&hook.next(), "user"), ["ann"]);
    (shop.run(&["job", "pause", "failures"], "")).expect_success("pause");
    shop.until(&["job", "describe", "failures"], &["it is paused"]);
    fail("bob");
    apply(&shop, &jobs("n >= 1"));
    (shop.run(&["job", "resume", "failures"], "")).expect_success("resume");
    assert_eq!(labels(&hook.next(), "user"), ["bob"]);
    let history = shop.run(&["alert", "history"], "").stdout;
    assert_eq!(
        ["ann", "bob"].map(|it| history.matches(it).count()),
        [1, 1],
        "{history}"
    );
}

#[test]
fn the_windows_over_an_edited_filter_notify_of_no_past_incident() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = open("alerts-followers", &hook, "group_wait: 1ms");
    let filter =
        |least: i64| format!("topic: failures\nfrom: {{ topic: logins }}\nwhere: n > {least}");
    let others = "topic: counts\nfrom: { topic: failures }\ngroup_by: [user]\n\
                  time: { field: t, idle_timeout: 200ms }\nwindow: { tumbling: 1s }\n\
                  aggregate: { n: sum(n) }\n---\n\
                  topic: count-alerts\nfrom: { topic: counts }\nrules: [{ alert: Many, expr: n > 3 }]";
    (shop.run(&["topic", "create", "logins", "-p", "1"], "")).expect_success("create");
    let login = |seconds_ago: i64, user: &str, n: i64| {
        let t = (jiff::Timestamp::now().as_second() - seconds_ago) * 1_000;
        json!({ "t": t, "user": user, "n": n })
    };
    let past = login(90, "ann", 2);
    produce(&shop, "logins", [past.clone(), past, login(60, "ann", 3)]);
    apply(&shop, &format!("{}\n---\n{others}", filter(2)));
    let sum = ["sql", "SELECT sum(n) AS n FROM counts"];
    shop.until(&sum, &["{\"n\":3}"]);
    apply(&shop, &filter(0));
    shop.until(&sum, &["{\"n\":7}"]);
    produce(&shop, "logins", [login(0, "bob", 9)]);
    assert_eq!(labels(&hook.next(), "user"), ["bob"]);
}
