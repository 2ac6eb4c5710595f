//! Routes as an operator meets them: two severities of one rule, a mute, Teams, and `alert route`.

use serde_json::{Value, json};
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;
use streamgauge_tests::web_server::WebServer;

use super::hook::Hook;
use super::pager::TIME_MAX;
use super::shop::Shop;

const JOBS: &str = "
topic: disks
from: { topic: readings }
group_by: [host]
aggregate: { used: max(used) }
---
topic: disk-alerts
from: { topic: disks }
rules:
  - { alert: DiskFull, expr: used > 80, labels: { severity: ticket } }
  - alert: DiskFull
    expr: used > 95
    labels: { severity: page }
    annotations: { runbook_url: 'https://wiki.example/{{ $labels.host }}' }
";

#[test]
fn two_severities_take_their_routes_and_the_list_says_why_one_is_not_sent() {
    if only_streamgauge("alerts") {
        return;
    }
    let (teams, tickets) = (WebServer::accepting(), Hook::start());
    let file = |muted_in: &str| {
        format!(
            "  oncall:
    teams: 'http://{}'
    title: '{{{{ $labels.host }}}} is {{{{ $status }}}}'
  tickets: {{ webhook: 'http://{}' }}
route:
  receiver: tickets
  group_by: [host]
  group_wait: 1ms
  group_interval: 1ms
  routes:
    - {{ matchers: [severity=page], receiver: oncall }}
    - {{ matchers: [severity=ticket], mute_time_intervals: [freeze] }}
inhibit_rules:
  - {{ source_matchers: [severity=page], target_matchers: [severity=ticket], equal: [host] }}
time_intervals: [{{ name: freeze, time_intervals: [{{ years: ['{muted_in}'] }}] }}]
",
            teams.address, tickets.address
        )
    };
    let shop = Shop::open("alerts-routing", &file("2000:2999"));
    let readings = "{\"host\":\"a\",\"used\":99}\n{\"host\":\"b\",\"used\":85}\n";
    (shop.run(&["produce", "readings"], readings)).expect_success("produce");
    (shop.run(&["apply", "-f", "-"], JOBS)).expect_success("apply");

    let card = teams.next().json();
    let title = &card["attachments"][0]["content"]["body"][0]["inlines"][0];
    assert_eq!(title["text"], "a is firing", "{card}");
    let holds = [
        "firing, inhibited by DiskFull severity=page",
        "firing, muted by freeze",
    ];
    shop.until(&["alert", "list"], &holds);
    let alerts = shop.until(&["alert", "list", "--format", "json"], &["\"now\""]);
    let alerts: Value = serde_json::from_str(&alerts).expect("JSON");
    let mut listed = alerts["now"].as_array().expect("alerts").iter();
    let page = listed.find(|it| it["severity"] == "page").expect("a page");
    assert_eq!(page["runbook"], "https://wiki.example/a");
    assert_eq!(page["receivers"][0]["route"], "severity=\"page\"");

    for (labels, expected) in [
        (
            &["severity=page", "team=db"][..],
            "oncall yes severity=\"page\" host 1ms 1ms 4h",
        ),
        (&["team=db,severity=page"], "oncall yes"),
        (&["Other"], "tickets yes (default)"),
        (
            &["severity=ticket", "host=a"],
            "tickets no, inhibited by DiskFull",
        ),
        (
            &["severity=ticket", "host=b"],
            "tickets no, muted by freeze",
        ),
        (&["severity=ticket", "--at=3000-01-02"], "tickets yes"),
        (
            &["severity=page", "--notify=tickets"],
            "tickets yes (notify) alert,severity 30s 5m 4h",
        ),
    ] {
        let said = shop.until(&[&["alert", "route"], labels].concat(), &["NOTIFIED"]);
        let words = Vec::from_iter(said.split_whitespace()).join(" ");
        assert!(words.contains(expected), "{labels:?}: {said}");
    }
    let refused = shop.run(&["alert", "route", "severity:page"], "");
    assert!(
        refused.stderr.contains("is not a label"),
        "{}",
        refused.stderr
    );
    assert_eq!(tickets.taken(), Vec::<Value>::new());

    shop.set_receivers(&file("1999"));
    let message = tickets.next();
    assert_eq!(message["groupLabels"], json!({ "host": "b" }));
}

#[test]
fn a_rule_that_fails_does_not_make_another_of_its_name_blind() {
    if only_streamgauge("alerts") {
        return;
    }
    let shop = Shop::open("alerts-namesakes", "  nobody: { discard: true }\n");
    let jobs = JOBS.replace("max(used)", "max(used), note: max(note)");
    let jobs = jobs.replace("used > 95", "note > 95");
    (shop.run(&["topic", "create", "readings"], "")).expect_success("topic create");
    (shop.run(&["apply", "-f", "-"], &jobs)).expect_success("apply");
    let mut hosts = 0..;
    let rules = poll(TIME_MAX, || {
        let reading = json!({ "host": hosts.next(), "used": 1, "note": "-" }).to_string();
        (shop.run(&["produce", "readings"], &reading)).expect_success("produce");
        let listed = shop.run(&["alert", "list"], "").stdout;
        let is_blind = listed.contains("Rule DiskFull{severity=\"page\"} is blind");
        is_blind.then(|| get_json(shop.broker.http_address(), "/api/v1/rules"))
    });
    let rules = &rules.expect("a blind rule")["data"]["groups"][0]["rules"];
    assert_ne!(rules[0]["health"], "err", "{rules}");
    assert_eq!(rules[1]["health"], "err", "{rules}");
    assert_eq!(shop.alerts()["firing"], 1);
}
