//! Silences that are planned ahead, through the command line and the HTTP API.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use streamgauge_tests::broker::{only_streamgauge, streamgauge};
use streamgauge_tests::http;
use streamgauge_tests::process::{Finished, poll, run};

use super::hook::Hook;
use super::shop::{AT_ONCE, Shop};

const TIME_MAX: Duration = Duration::from_secs(60);

fn open(name: &str, hook: &Hook) -> Shop {
    let address = hook.address;
    Shop::open(
        name,
        &format!("  ops: {{ webhook: 'http://{address}', {AT_ONCE} }}\n"),
    )
}

/// Runs `alert silence` for a user in Tokyo, which has no daylight saving time.
fn in_tokyo(shop: &Shop, line: &str) -> Finished {
    let mut command = streamgauge();
    command.args(["alert", "silence"]).args(line.split(' '));
    command.args(["-b", &shop.broker.bootstrap()]);
    command.env("TZ", "Asia/Tokyo");
    run(command, TIME_MAX)
}

fn silences(shop: &Shop) -> Value {
    http::get_json(shop.broker.http_address(), "/api/silences")["silences"].take()
}

#[test]
fn a_silence_is_planned_in_local_time_previewed_listed_and_cancelled() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = open("alerts-planned-silence", &hook);
    assert_eq!(silences(&shop), json!([]));
    for name in ["dune", "elm"] {
        shop.write(name, "firing", &["ops"]);
        assert_eq!(hook.next_in_short(), format!("firing {name}"));
    }
    let later = Timestamp::now() + SignedDuration::from_hours(72);
    let day = later.strftime("%F").to_string();
    let add = format!("add RevenueDropped shop!~e.* --from {day}T22:00 --until 23:30");
    let period = format!("from {day}T22:00:00+09:00 until {day}T23:30:00+09:00");

    let preview = in_tokyo(&shop, &format!("{add} --dry-run")).expect_success("a dry run");
    let head = format!("the silence would last {period}, and matches 1 active alert\n");
    assert!(preview.starts_with(&head), "{preview}");
    assert!(preview.ends_with("shop=dune\n"), "{preview}");
    assert_eq!(silences(&shop), json!([]));

    let added = in_tokyo(&shop, &add).expect_success("alert silence add");
    assert_eq!(added, format!("silence 1 lasts {period}\n"));
    let start = format!("{day}T13:00:00.000Z");
    shop.until(&["alert", "silence", "list"], &[&start]);
    shop.until(&["alert", "silence", "list", "--all"], &["pending"]);
    shop.write("amber", "firing", &["ops"]);
    assert_eq!(hook.next_in_short(), "firing amber");

    in_tokyo(&shop, "remove 1").expect_success("alert silence remove");
    let listed = |line| in_tokyo(&shop, line).expect_success("alert silence list");
    assert_eq!(listed("list").lines().count(), 1);
    assert!(listed("list --all").ends_with("expired\n"));

    for (line, reason) in [
        ("add a=b --from tonight", "is not a time such as 22:00"),
        ("add a=b --from 2020-01-01", "would end in the past"),
        ("add a=b --until 22:00 --for 2h", "cannot be used with"),
        ("add a!=b", "add a matcher that needs a label"),
        ("add a=~( --dry-run", "a=~("),
    ] {
        let refused = in_tokyo(&shop, line);
        assert!(!refused.status.success(), "{line}");
        assert!(refused.stderr.contains(reason), "{}", refused.stderr);
    }
}

#[test]
fn a_planned_silence_holds_an_alert_until_its_end_through_a_restart() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let mut shop = open("alerts-silence-restart", &hook);
    let from = Timestamp::now() + SignedDuration::from_secs(2);
    let until = from + SignedDuration::from_secs(10);
    let body = json!({ "matchers": ["shop=~d.+"], "from": from.to_string(), "until": until.as_millisecond() });
    let (address, body) = (shop.broker.http_address(), body.to_string());
    let (status, answer) = http::send(address, "POST", "/api/silences", &[], body.as_bytes());
    assert_eq!(status, 200, "{}", answer.body);
    let begun = poll(TIME_MAX, || {
        (silences(&shop)[0]["state"] != "pending").then_some(())
    });
    assert!(begun.is_some() && Timestamp::now().as_millisecond() >= from.as_millisecond());
    shop.write("dune", "firing", &["ops"]);
    shop.broker.kill_and_restart();
    assert_eq!(hook.next_in_short(), "firing dune");
    assert!(Timestamp::now().as_millisecond() >= until.as_millisecond());
    shop.until(&["alert", "silence", "list", "--all"], &["expired"]);
}
