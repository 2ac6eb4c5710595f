//! What has fired is sent, and only evidence resolves it.

use serde_json::{Value, json};
use streamgauge_tests::broker::only_streamgauge;

use super::events::{apply, labels, open, produce};
use super::hook::Hook;

const AT_ONCE: &str = "group_wait: 1ms, group_interval: 1ms";

/// The job `ovens` with these fields, and the topic `oven-alerts` with those.
fn ovens(job: &str, rules: &str) -> String {
    format!(
        "topic: ovens\nfrom: {{ topic: readings }}\ngroup_by: [oven]\n{job}\n\
         aggregate: {{ n: count(*), temp: max(try_cast(temp AS DOUBLE)), all: 'array_agg(temp, 3)' }}\n\
         ---\ntopic: oven-alerts\nfrom: {{ topic: ovens }}\n{rules}\n"
    )
}

const LIVE: &str = "time: { idle_timeout: 1s }\nwindow: { tumbling: 1s }";

fn reading(oven: &str, temp: impl Into<Value>) -> Value {
    json!({ "oven": oven, "temp": temp.into() })
}

/// The next message, as `firing Hot a`.
fn next(hook: &Hook) -> String {
    let message = hook.next();
    let [names, ovens] = ["alertname", "oven"].map(|it| labels(&message, it).join(","));
    format!(
        "{} {names} {ovens}",
        message["status"].as_str().expect("a status")
    )
}

#[test]
fn an_oven_that_falls_silent_stays_hot_and_its_silence_lasts_until_it_is_dismissed() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let mut shop = open("alerts-evidence", &hook, AT_ONCE);
    let rules = "rules: [{ alert: Hot, expr: temp > 90 }, { alert: Silent, expr: n = 0, for: 3s }]";
    apply(&shop, &ovens(LIVE, rules));
    produce(&shop, "readings", [reading("a", 99)]);
    assert_eq!(
        [next(&hook), next(&hook)],
        ["firing Hot a", "firing Silent a"]
    );

    let refused = shop.run(&["alert", "dismiss", "Silent", "oven=b"], "");
    assert!(
        refused.stderr.contains("no firing alert"),
        "{}",
        refused.stderr
    );
    let dismissed = shop.run(
        &["alert", "dismiss", "Silent", "oven=a", "--by", "mara"],
        "",
    );
    assert_eq!(
        dismissed.expect_success("alert dismiss"),
        "dismissed 1 alert\n"
    );
    assert_eq!(hook.next()["alerts"][0]["reason"], "dismissed by mara");
    shop.restart();
    shop.until(&["alert", "list"], &["Hot"]);
    assert_eq!(shop.alerts()["firing"], 1);

    apply(&shop, &ovens(LIVE, &format!("forget_after: 2s\n{rules}")));
    let mut ends = std::iter::repeat_with(|| hook.next()["alerts"][0].take());
    let end = ends
        .find(|it| it["labels"]["alertname"] == "Hot")
        .expect("an end");
    assert_eq!(end["reason"], "the data stopped: no results for 2s");
}

#[test]
fn an_old_incident_is_sent_if_its_records_are_new_and_not_if_they_were_there() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let mut shop = open("alerts-arrival", &hook, AT_ONCE);
    let day = |oven: &'static str| {
        let temps = [20, 99, 20, 20].into_iter().enumerate();
        temps.map(move |(minute, temp)| {
            json!({ "oven": oven, "temp": temp, "at": format!("2026-01-01T12:0{minute}:00Z") })
        })
    };
    produce(&shop, "readings", day("stored"));
    let job = "time: { field: at, idle_timeout: 1s }\nwindow: { tumbling: 1m }";
    apply(
        &shop,
        &ovens(job, "rules: [{ alert: Hot, expr: temp > 90 }]"),
    );
    shop.until_logged("have evaluated their history");
    for oven in ["late", "later"] {
        produce(&shop, "readings", day(oven));
        // The notifier may read the start of the incident before its end.
        let mut heard = std::iter::repeat_with(|| next(&hook));
        let end = heard.find(|it| *it != format!("firing Hot {oven}"));
        assert_eq!(end, Some(format!("resolved Hot {oven}")));
        shop.restart();
    }
}

#[test]
fn an_early_result_fires_what_no_further_record_can_undo() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = open("alerts-early", &hook, AT_ONCE);
    let job = "time: record\nwindow: { hopping: 2d, every: 1d }\nemit: on_change";
    let rules = "rules:\n- { alert: Few, expr: n < 9 }\n- alert: Many\n  expr: n > 1\n  \
                 annotations: { summary: '{{ range $values.all }}<{{ . }}>{{ end }}' }";
    apply(&shop, &ovens(job, rules));
    // Another topic with the same rule.
    let copy = format!("topic: copy\nfrom: {{ topic: ovens }}\n{rules}\n");
    apply(&shop, &copy);
    produce(&shop, "readings", [reading("a", 7), reading("a", 7)]);
    let both = std::iter::repeat_with(|| hook.next()).find(|it| labels(it, "oven").len() == 2);
    let both = both.expect("both alerts");
    assert_eq!(labels(&both, "alertname"), ["Many", "Many"]);
    assert_eq!(both["alerts"][0]["annotations"]["summary"], "<7><7>");
    assert_ne!(
        both["alerts"][0]["fingerprint"],
        both["alerts"][1]["fingerprint"]
    );
}

#[test]
fn a_rule_whose_values_all_fail_a_lenient_cast_is_blind() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = open("alerts-cast", &hook, AT_ONCE);
    apply(
        &shop,
        &ovens(LIVE, "rules: [{ alert: Hot, expr: temp > 90 }]"),
    );
    produce(&shop, "readings", [reading("a", 99)]);
    assert_eq!(next(&hook), "firing Hot a");
    let heard = streamgauge_tests::process::poll(std::time::Duration::from_secs(120), || {
        produce(&shop, "readings", [reading("a", "99 C")]);
        hook.taken().pop()
    });
    assert_eq!(
        labels(&heard.expect("a message"), "alertname"),
        ["RuleBlind"]
    );
}
