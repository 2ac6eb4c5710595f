//! Whatever stops a rule, its receivers hear which job is at fault, and nobody else is paged.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use streamgauge_protocol::messages::DeleteRecordsRequest;
use streamgauge_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;
use streamgauge_tests::requests::text;
use streamgauge_tests::wire::Wire;

use super::hook::Hook;
use super::shop::{Shop, TOPIC, run_on, write_receivers};

const APPLY: [&str; 3] = ["apply", "-f", "-"];
const TIME_MAX: Duration = Duration::from_secs(180);

/// A receiver that gets each alert at once, in a message of its own.
fn receiver(hook: &Hook) -> String {
    let timing = "group_by: ['...'], group_wait: 1ms, group_interval: 1ms";
    format!(
        "  ops: {{ webhook: 'http://{}', {timing} }}\n",
        hook.address
    )
}

/// The job `NAME` over the topic `NAME-in`.
fn job(name: &str, more: &str) -> String {
    format!(
        "topic: {name}\nfrom: {{ topic: {name}-in }}\ntime: {{ idle_timeout: 1s }}\n\
         window: {{ tumbling: 1s }}\naggregate: {{ n: count(*), temp: max(temp) }}\n{more}\n"
    )
}

/// The alert topic `NAME-alerts` with the rule `NAME`, which never fires.
fn rule(name: &str, source: &str, more: &str) -> String {
    format!(
        "topic: {name}-alerts\nfrom: {{ topic: {source} }}\nnotify: [ops]\n\
         rules: [{{ alert: {name}, expr: n > 1000 }}]\n{more}\n"
    )
}

/// The alerts of the next messages, as `firing RuleBlind RULE` or `firing RULE`, with the summary.
fn next_alerts(hook: &Hook, count: usize) -> BTreeMap<String, String> {
    let alerts = std::iter::repeat_with(|| hook.next()["alerts"][0].take());
    // Built-in alerts about the jobs go to the same receiver.
    let alerts = alerts.filter(|it| !it["labels"]["alertname"].to_string().contains("Job"));
    let alerts = alerts.take(count).map(|alert| {
        let labels = &alert["labels"];
        let words = [&alert["status"], &labels["alertname"], &labels["rule"]];
        let name = Vec::from_iter(words.into_iter().filter_map(Value::as_str)).join(" ");
        let summary = alert["annotations"]["summary"].as_str();
        (name, summary.unwrap_or_default().to_owned())
    });
    alerts.collect()
}

fn assert_heard(hook: &Hook, expected: &[(&str, &str)]) {
    let heard = next_alerts(hook, expected.len());
    for (name, part) in expected {
        let is_heard = heard
            .get(*name)
            .is_some_and(|summary| summary.contains(part));
        assert!(is_heard, "not {name}: {part} in {heard:#?}");
    }
}

/// Waits until these are all the rules that the broker does not call healthy.
fn until_unhealthy(shop: &Shop, expected: &[&str]) {
    let mut unhealthy = Vec::new();
    let found = poll(TIME_MAX, || {
        let answer = get_json(shop.broker.http_address(), "/api/v1/rules");
        let groups = answer["data"]["groups"].as_array()?.iter();
        let rules = groups
            .filter_map(|group| group["rules"].as_array())
            .flatten();
        let rules = rules.filter(|rule| rule["health"] != "ok");
        unhealthy = Vec::from_iter(rules.map(|rule| rule["name"].clone()));
        (unhealthy == expected).then_some(())
    });
    assert!(found.is_some(), "not {expected:?}: {unhealthy:?}");
}

#[test]
fn each_way_to_stop_a_rule_is_heard_and_a_quiet_source_is_not() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = Shop::open("alerts-stopped", &receiver(&hook));
    let run = |arguments: &[&str], input: &str| {
        let finished = shop.run(arguments, input);
        let notes = finished.stderr.clone();
        finished.expect_success(arguments[0]);
        notes
    };
    let rollup = "topic: rollup\nfrom: { topic: paused }\ntime: record\n\
                  window: { tumbling: 1h }\naggregate: { n: sum(n) }\n";
    let limit = "group_by: [id]\nlimits: { groups_per_partition: 5 }";
    let declarations = [
        job("quiet", ""),
        job("paused", ""),
        job("deleted", ""),
        job("orphan", ""),
        job("full", limit).replace("tumbling: 1s", "tumbling: 1d"),
        rollup.to_owned(),
        rule("Quiet", "quiet", ""),
        rule("Own", "quiet", ""),
        rule("Chained", "rollup", ""),
        rule("Muted", "paused", "blind_alert: false"),
        rule("Deleted", "deleted", ""),
        rule("Orphan", "orphan", ""),
        rule("Full", "full", ""),
    ];
    for name in ["quiet", "paused", "deleted", "orphan", "full"] {
        run(
            &["produce", &format!("{name}-in")],
            "{\"id\":0,\"temp\":1}\n",
        );
    }
    run(&APPLY, &declarations.join("---\n"));
    until_unhealthy(&shop, &[]);

    let declared = get_json(shop.broker.http_address(), "/api/jobs/paused/declaration");
    let on_stop = declared["on_stop"].to_string();
    assert!(on_stop.contains("stops rule Chained"), "{on_stop}");
    let paused = run(&["job", "pause", "paused"], "");
    run(&["job", "pause", "Own-alerts"], "");
    let deleted = run(&["job", "delete", "deleted"], "");
    run(&["topic", "delete", "orphan-in"], "");
    let ids = String::from_iter((0..300).map(|id| format!("{{\"id\":{id},\"temp\":1}}\n")));
    let at_limit = poll(TIME_MAX, || {
        run(&["produce", "full-in"], &ids);
        let job = get_json(shop.broker.http_address(), "/api/jobs/full");
        (job["state"] == "waiting").then_some(())
    });
    at_limit.expect("the job reaches its limit");
    assert_heard(
        &hook,
        &[
            (
                "firing RuleBlind Chained",
                "job paused does not run: it is paused",
            ),
            (
                "firing RuleBlind Own",
                "job Own-alerts does not run: it is paused",
            ),
            ("firing RuleBlind Deleted", "'deleted' does not exist"),
            ("firing RuleBlind Orphan", "job orphan does not run"),
            ("firing RuleBlind Full", "job full does not run"),
        ],
    );
    for part in ["stops job rollup", "stops rule Chained of Chained-alerts"] {
        assert!(paused.contains(part), "{paused}");
    }
    assert!(deleted.contains("stops rule Deleted"), "{deleted}");
    let muted = "rule Muted of Muted-alerts is not evaluated: job paused does not run";
    shop.until(&["alert", "list"], &[muted]);
    let stopped = ["Chained", "Deleted", "Full", "Muted", "Orphan", "Own"];
    until_unhealthy(&shop, &stopped);

    run(&["job", "resume", "paused"], "");
    assert_heard(
        &hook,
        &[("resolved RuleBlind Chained", "is evaluated again")],
    );
    until_unhealthy(&shop, &["Deleted", "Full", "Orphan", "Own"]);
    assert_eq!(hook.taken(), Vec::<Value>::new());
}

#[test]
fn a_job_that_is_removed_before_a_rollup_is_heard_also_by_a_new_notifier() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let mut shop = Shop::open("alerts-removed", &receiver(&hook));
    let run = |arguments: &[&str], input: &str| {
        shop.run(arguments, input).expect_success(arguments[0]);
    };
    run(&["produce", "replaced-in"], "{\"temp\":1}\n");
    let rollup = "topic: replaced-hours\nfrom: { topic: replaced }\ntime: record\n\
                  window: { tumbling: 1h }\naggregate: { n: sum(n) }\n";
    let rules = rule("Replaced", "replaced-hours", "");
    let declarations = [job("replaced", ""), rollup.to_owned(), rules];
    run(&APPLY, &declarations.join("---\n"));
    until_unhealthy(&shop, &[]);

    run(&["job", "delete", "replaced"], "");
    run(&["topic", "create", "replaced"], "");
    shop.broker.kill_and_restart();
    let reason = "job replaced-hours does not run";
    assert_heard(&hook, &[("firing RuleBlind Replaced", reason)]);
}

#[test]
fn a_rule_whose_column_is_renamed_is_named_and_does_not_stop_the_others() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let mut shop = Shop::open("alerts-renamed", &receiver(&hook));
    let rules = "topic: alerts\nfrom: { topic: hosts }\nnotify: [ops]\nrules:\n\
                 - { alert: Hot, expr: temp > 100 }\n\
                 - { alert: Busy, expr: n > 2, no_data: keep }\n";
    let produce = |shop: &Shop, count: usize| {
        let produced = shop.run(&["produce", "hosts-in"], &"{\"temp\":1}\n".repeat(count));
        produced.expect_success("produce");
    };
    produce(&shop, 1);
    let both = format!("{}---\n{rules}", job("hosts", ""));
    shop.run(&APPLY, &both).expect_success("apply");
    until_unhealthy(&shop, &[]);

    let renamed = job("hosts", "").replace("temp: max", "hottest: max");
    for arguments in [&["apply", "--dry-run", "-f", "-"][..], &APPLY] {
        let notes = shop.run(arguments, &renamed).stderr;
        let broken = "rule Hot of alerts can no longer be evaluated";
        assert!(
            notes.contains(broken) && !notes.contains("rule Busy"),
            "{notes}"
        );
    }
    assert_heard(&hook, &[("firing RuleBlind Hot", "no column 'temp'")]);
    shop.until(&["alert", "list"], &["  ops  "]);
    shop.broker.kill_and_restart();
    produce(&shop, 9);
    assert_heard(&hook, &[("firing Busy", "")]);
    until_unhealthy(&shop, &["Hot"]);
}

#[test]
fn dropped_results_blind_a_rule_through_a_restart_until_results_are_written() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let mut shop = Shop::open("alerts-dropped", &receiver(&hook));
    let produce = |shop: &Shop, host_bytes: usize| {
        let host = "x".repeat(host_bytes);
        let records = (0..9).map(|n| format!("{{\"temp\":1,\"host\":\"{host}{n}\"}}\n"));
        let produced = shop.run(&["produce", "hosts-in"], &String::from_iter(records));
        produced.expect_success("produce");
    };
    produce(&shop, 4_000);
    let more = "group_by: [host]\nwhere: host <> '0'\nconfigs: { max.message.bytes: 2000 }";
    let both = format!("{}---\n{}", job("hosts", more), rule("Big", "hosts", ""));
    shop.run(&APPLY, &both).expect_success("apply");
    assert_heard(&hook, &[("firing RuleBlind Big", "results were dropped")]);
    shop.until(&["alert", "list"], &["  ops  "]);

    // After a crash, the replay would drop the results again.
    shop.broker.stop();
    shop.broker.restart();
    let http = shop.broker.http_address();
    let reads = poll(TIME_MAX, || {
        // These records are readable, and have no result.
        shop.run(
            &["produce", "hosts-in"],
            &"{\"temp\":1,\"host\":\"0\"}\n".repeat(9),
        );
        (get_json(http, "/api/jobs/hosts")["sight"] == "sees").then_some(())
    });
    reads.expect("the job reads again");
    let waits = poll(TIME_MAX, || {
        let rules = get_json(http, "/api/v1/rules").to_string();
        rules
            .contains("recovered from dropped results")
            .then_some(())
    });
    waits.expect("the rule is still blind");
    assert_eq!(hook.taken(), [Value::Null; 0]);

    produce(&shop, 1);
    assert_heard(&hook, &[("resolved RuleBlind Big", "before: in job hosts")]);
}

#[test]
fn missed_input_blinds_a_rule_until_the_gap_is_accepted() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = Shop::open("alerts-missed", &receiver(&hook));
    let run = |arguments: &[&str], input: &str| {
        shop.run(arguments, input).expect_success(arguments[0]);
    };
    run(&["topic", "create", "gap-in", "--partitions", "1"], "");
    let both = format!("{}---\n{}", job("gap", ""), rule("Gap", "gap", ""));
    run(&APPLY, &both);
    until_unhealthy(&shop, &[]);

    run(&["job", "pause", "gap"], "");
    let is_paused = poll(TIME_MAX, || {
        let job = get_json(shop.broker.http_address(), "/api/jobs/gap");
        (job["state"] == "paused").then_some(())
    });
    is_paused.expect("the job pauses");
    run(&["produce", "gap-in"], &"{\"temp\":1}\n".repeat(100));
    let partition = DeleteRecordsPartition::default().with_offset(100);
    let topic = DeleteRecordsTopic::default()
        .with_name(text("gap-in"))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(60_000);
    let answer = Wire::connect(shop.broker.address()).ask(1, &request);
    let answer = answer.expect("the broker answers");
    assert_eq!(answer.topics[0].partitions[0].low_watermark, 100);
    run(&["job", "resume", "gap"], "");
    let remedy = "job gap has missed 100 records of its input (to accept the gap: \
                  streamgauge job accept-gap gap)";
    // On a slow machine the pause fires the alert first, so the message may name either cause.
    assert_heard(&hook, &[("firing RuleBlind Gap", "job gap")]);
    shop.until(&["alert", "list"], &[remedy]);
    until_unhealthy(&shop, &["Gap"]);

    run(&["job", "accept-gap", "gap"], "");
    assert_heard(&hook, &[("resolved RuleBlind Gap", "is evaluated again")]);
    until_unhealthy(&shop, &[]);
}

#[test]
fn a_backup_that_has_never_reported_is_missed() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = Shop::open("alerts-never", &receiver(&hook));
    let rules = "topic: alerts\npartitions: 3\nfrom: { topic: backups }\nnotify: [ops]\n\
                 rules: [{ alert: NoBackup, expr: n < 1, no_data: firing }]\n";
    let created = shop.run(&["topic", "create", "backups-in"], "");
    created.expect_success("topic create");
    let both = format!("{}---\n{rules}", job("backups", ""));
    shop.run(&APPLY, &both).expect_success("apply");
    assert_heard(&hook, &[("firing NoBackup", "")]);

    let produced = shop.run(&["produce", "backups-in"], "{\"temp\":1}\n");
    produced.expect_success("produce");
    shop.until(&["alert", "history"], &["resolved"]);
}

#[test]
fn a_running_job_whose_event_time_stands_still_blinds_its_rule() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let shop = Shop::open("alerts-stuck", &receiver(&hook));
    let stuck = job("stuck", "").replace("idle_timeout: 1s", "field: at, idle_timeout: 20s");
    let record = format!("{{\"at\":\"{}\",\"temp\":1}}\n", jiff::Timestamp::now());
    let produce = || {
        shop.run(&["produce", "stuck-in"], &record)
            .expect_success("produce")
    };
    produce();
    let both = format!("{stuck}---\n{}", rule("Stuck", "stuck", ""));
    shop.run(&APPLY, &both).expect_success("apply");
    let message = poll(TIME_MAX, || {
        produce();
        hook.taken().pop()
    });
    let message = message.expect("a message").to_string();
    assert!(
        message.contains("behind: its watermark is held back"),
        "{message}"
    );
}

#[test]
fn rolling_restarts_page_nobody_and_do_not_repeat_a_blind_rule() {
    if only_streamgauge("alerts") {
        return;
    }
    let hook = Hook::start();
    let directory = tempfile::tempdir().expect("a temporary directory");
    write_receivers(&directory, &receiver(&hook));
    let file = directory.path().join("receivers.yaml");
    let setting = format!("alert.receivers.file={}", file.display());
    let mut cluster = Cluster::start_prepared("alerts-rolling", &[&setting], |_, _| ());
    let bootstrap = cluster.bootstrap();
    let run = |arguments: &[&str], input: &str| {
        run_on(&bootstrap, arguments, input).expect_success(arguments[0])
    };
    cluster.create_topic(TOPIC, 1);
    for name in ["well", "paused"] {
        cluster.create_topic(&format!("{name}-in"), 3);
        run(&["produce", &format!("{name}-in")], "{\"temp\":1}\n");
        run(
            &APPLY,
            &format!("{}---\n{}", job(name, ""), rule(name, name, "")),
        );
    }
    run(&["job", "pause", "paused"], "");
    assert_heard(&hook, &[("firing RuleBlind paused", "job paused")]);
    let is_noted = || {
        run(&["alert", "list"], "")
            .contains("  ops  ")
            .then_some(())
    };
    poll(TIME_MAX, is_noted).expect("the notification is recorded");

    for is_killed in [false, true] {
        for id in cluster.ids() {
            match is_killed {
                true => cluster.kill(id),
                false => cluster.stop(id),
            }
            cluster.leader("__alert_state", 0);
            cluster.launch(id);
            cluster.wait_until_whole();
            cluster.wait_until_in_sync("__alert_state", TIME_MAX);
            run(&["produce", "well-in"], "{\"temp\":1}\n");
        }
    }
    run(&["job", "resume", "paused"], "");
    assert_heard(
        &hook,
        &[("resolved RuleBlind paused", "is evaluated again")],
    );
    let read = [
        "consume",
        "paused-alerts",
        "--from-beginning",
        "--timeout",
        "1s",
    ];
    assert_eq!(run(&read, "").lines().count(), 2);
    assert_eq!(hook.taken(), Vec::<Value>::new());
}
