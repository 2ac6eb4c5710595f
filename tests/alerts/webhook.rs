//! The life of an alert, with a webhook as the receiver.

use std::time::Duration;

use streamgauge_tests::broker::{free_port, only_streamgauge, streamgauge};
use streamgauge_tests::process::run;

use super::hook::Hook;
use super::shop::{AT_ONCE, Shop};

const LIST: [&str; 2] = ["alert", "list"];

fn ops(hook: &Hook) -> String {
    format!(
        "  ops: {{ webhook: 'http://{}', {AT_ONCE} }}\n",
        hook.address
    )
}

#[test]
fn an_alert_is_told_once_though_the_broker_is_killed_and_its_end_has_the_value_of_now() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let mut shop = Shop::open("alerts-webhook", &ops(&hook));
    assert!(shop.until(&LIST, &["ALERT"]).lines().count() == 1);
    shop.write("amber", "firing", &["ops"]);
    let message = hook.next();
    assert_eq!(message["status"], "firing");
    assert_eq!(message["receiver"], "ops");
    assert_eq!(message["groupLabels"]["shop"], "amber");
    let alert = &message["alerts"][0];
    assert_eq!(alert["annotations"]["summary"], "amber took 12 in a minute");
    let told = [
        "RevenueDropped  firing",
        "severity=page shop=amber",
        "  ops  ",
    ];
    shop.until(&LIST, &told);

    shop.broker.kill_and_restart();
    shop.until(&LIST, &told);
    shop.write("elm", "firing", &["ops"]);
    assert_eq!(hook.next_in_short(), "firing elm", "amber was told before");
    shop.write("amber", "resolved", &["ops"]);
    let message = hook.next();
    assert_eq!(message["status"], "resolved");
    assert_eq!(message["alerts"][0]["value"], 12.3);
    assert_eq!(message["alerts"][0]["fingerprint"], alert["fingerprint"]);
    let history = shop.until(&["alert", "history"], &["resolved", "shop=elm"]);
    assert_eq!(history.matches("RevenueDropped").count(), 3, "{history}");
}

#[test]
fn a_silenced_alert_is_listed_and_told_when_the_silence_ends() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = Shop::open("alerts-silence", &ops(&hook));
    let add = [
        "RevenueDropped",
        "shop=~d.+",
        "--for",
        "2h",
        "--comment",
        "moves house",
    ];
    let silence = [&["alert", "silence", "add"][..], &add[..]].concat();
    let said = shop.run(&silence, "").expect_success("alert silence add");
    assert!(said.starts_with("silence 1 lasts until "), "{said}");
    shop.write("dune", "firing", &["ops"]);
    shop.until(&LIST, &["firing, silence 1"]);
    shop.write("elm", "firing", &["ops"]);
    assert_eq!(hook.next_in_short(), "firing elm");
    let listed = ["alert=\"RevenueDropped\" shop=~\"d.+\"", "moves house"];
    shop.until(&["alert", "silence", "list"], &listed);
    let remove = ["alert", "silence", "remove", "1"];
    shop.run(&remove, "").expect_success("alert silence remove");
    assert_eq!(hook.next_in_short(), "firing dune");
    let again = shop.run(&remove, "");
    assert!(
        again.stderr.contains("silence '1' does not exist"),
        "{}",
        again.stderr
    );
}

#[test]
fn a_receiver_that_is_down_or_missing_is_named_and_told_later() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = Shop::open("alerts-down", &ops(&hook));
    hook.set_down(true);
    shop.write("amber", "firing", &["ops", "opps"]);
    let down = "receiver ops, 1 waiting: answered 503 Service Unavailable: well";
    let missing = "receiver opps, 1 waiting: the file of alert.receivers.file has no receiver";
    shop.until(&LIST, &[down, missing]);
    let test = shop.run(&["alert", "test-receiver", "ops"], "");
    assert!(
        test.stderr.contains("receiver ops: answered 503"),
        "{}",
        test.stderr
    );
    hook.set_down(false);
    assert_eq!(hook.next_in_short(), "firing amber");

    let other = Hook::start();
    let opps = ops(&other).replace("ops:", "opps:");
    shop.set_receivers(&format!("{}{opps}", ops(&hook)));
    assert_eq!(other.next_in_short(), "firing amber");
    let test = shop.run(&["alert", "test-receiver", "opps"], "");
    test.expect_success("alert test-receiver");
    assert_eq!(other.next()["alerts"][0]["labels"]["alertname"], "Test");
    let unknown = shop.run(&["alert", "test-receiver", "nobody"], "");
    assert!(
        unknown.stderr.contains("has opps, ops"),
        "{}",
        unknown.stderr
    );
}

#[test]
fn apply_warns_of_receivers_that_the_file_lacks() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = Shop::open("alerts-unknown", &ops(&hook));
    let declarations = "topic: counts\nfrom: { topic: orders }\ntime: record\n\
        window: { tumbling: 1m }\naggregate: { n: count(*) }\n---\n\
        topic: alerts\nfrom: { topic: counts }\nnotify: [ops, opps]\nrules:\n\
        - { alert: Few, expr: n < 1 }\n\
        - { alert: Many, expr: n > 9, notify: [night-shift, opps] }\n";
    let expected = "warning: alerts: receiver 'night-shift' does not exist\n\
        help: alert.receivers.file has ops\n\
        warning: alerts: receiver 'opps' does not exist\nhelp: did you mean 'ops'?\n";
    for arguments in [
        &["apply", "-f", "-", "--dry-run"][..],
        &["apply", "-f", "-"][..],
    ] {
        let applied = shop.run(arguments, declarations);
        assert!(applied.status.success(), "{}", applied.stderr);
        let said = applied.stderr;
        assert!(
            said.contains(expected) && said.matches(": receiver '").count() == 2,
            "{said}"
        );
    }
}

#[test]
fn errors_in_the_receivers_are_named_at_start() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("receivers.yaml");
    let text = "receivers:\n  ops: { slack: { url_file: nowhere } }\n  am: {}\n";
    std::fs::write(&file, text).expect("the file can be written");
    let mut serve = streamgauge();
    serve
        .args(["serve", "--listen", &format!("127.0.0.1:{}", free_port())])
        .arg("--data-dir")
        .arg(directory.path().join("data"))
        .args(["--set", &format!("alert.receivers.file={}", file.display())]);
    let refused = run(serve, Duration::from_secs(30));
    assert!(!refused.status.success());
    for part in [
        ":2: receiver ops: url_file: ",
        ":3: receiver am: needs exactly one",
    ] {
        assert!(
            refused.stderr.contains(part),
            "{part} in {}",
            refused.stderr
        );
    }
}
