//! The built-in alerts of one broker: about its jobs, links, certificates and disk.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::{
    Broker, NO_DISK_ALERT, Peer, free_port, only_streamgauge, streamgauge,
};
use streamgauge_tests::http::{get, get_json};
use streamgauge_tests::process::{poll, run};
use streamgauge_tests::small_disk::{ballast, mount, unmount, where_disks_can_be_mounted};

use super::hook::Hook;
use super::pager::{Pager, TIME_MAX, wait_for_alerts, wait_until_told};
use super::shop::run_on;

const DELAY_MS: u32 = 4_000;

fn job(name: &str) -> String {
    format!(
        "topic: {name}\nfrom: {{ topic: events }}\ngroup_by: [id]\naggregate: {{ n: count(*) }}\n\
         limits: {{ groups_per_partition: 10 }}\n"
    )
}

fn on(broker: &Broker, command: &str, input: &str) -> String {
    let arguments: Vec<&str> = command.split(' ').collect();
    run_on(&broker.bootstrap(), &arguments, input).expect_success(command)
}

#[test]
fn a_job_pages_near_its_limit_and_at_it_unless_it_is_silenced_or_paused() {
    if only_streamgauge("alerts") {
        return;
    }
    let pager = Pager::new(DELAY_MS);
    let broker = Broker::start_with("built-in-jobs", &pager.settings(&["num.partitions=1"]));
    pager.expect_heartbeat();
    on(&broker, "topic create events", "");
    for name in ["loud", "silenced", "paused"] {
        on(&broker, "apply -f -", &job(name));
    }
    on(&broker, "job pause paused", "");
    on(&broker, "alert silence add job=silenced --for 1h", "");
    let produce = |ids: std::ops::Range<i32>| {
        let records: String = ids.map(|id| format!("{{\"id\":{id}}}\n")).collect();
        on(&broker, "produce events", &records);
    };
    produce(0..8);
    let summary = pager.expect(&["firing JobNearLimit loud"]);
    assert!(summary.contains("80 % of"), "{summary}");
    let http = broker.http_address();
    // A job takes the batch that exceeds its limit, and waits before the next one.
    let has_stopped = poll(TIME_MAX, || {
        produce(8..30);
        let jobs = get_json(http, "/api/jobs").to_string();
        (jobs.matches(r#""state":"waiting""#).count() == 2).then_some(())
    });
    assert!(has_stopped.is_some());
    let summary = pager.expect(&["firing JobStopped loud"]);
    assert!(summary.contains("groups_per_partition"), "{summary}");

    wait_until_told(http, 4);
    for path in ["/api/v1/alerts", "/api/v1/rules", "/api/alerts/history"] {
        let body = get(http, path, &[]).body;
        assert!(body.contains("JobStopped"), "{path}: {body}");
    }
    let listed = on(&broker, "alert list", "");
    assert!(listed.contains("Job loud is waiting"), "{listed}");
    on(&broker, "job pause loud", "");
    pager.expect(&["resolved JobStopped loud", "resolved JobNearLimit loud"]);

    pager.heartbeats.set_down(true);
    let failing = poll(TIME_MAX, || {
        let error = &get_json(http, "/api/alerts")["receivers"][1]["error"];
        error.as_str().map(str::to_owned)
    });
    assert!(failing.is_some_and(|error| error.contains("503")));
}

#[test]
fn a_failing_receiver_is_reported_to_the_others_until_it_works_or_is_removed() {
    if only_streamgauge("alerts") {
        return;
    }
    let (ops, spare) = (Hook::start(), Hook::start());
    let directory = tempfile::tempdir().expect("a temporary directory");
    let write = |name: &str, text: &str| {
        let file = directory.path().join(name);
        fs::write(&file, text).expect("the file can be written");
        file.display().to_string()
    };
    let receiver = |name: &str, hook: &Hook| {
        let timing = "group_wait: 1ms, group_interval: 1ms, repeat_interval";
        let (address, repeat) = (hook.address, if name == "ops" { "1s" } else { "1h" });
        format!("  {name}: {{ webhook: 'http://{address}/secret', {timing}: {repeat} }}\n")
    };
    let only_spare = format!("receivers:\n{}", receiver("spare", &spare));
    let both = format!(
        "route: {{ receiver: ops }}\n{only_spare}{}",
        receiver("ops", &ops)
    );
    let links = format!(
        "links: {{ lost: {{ bootstrap.servers: '127.0.0.1:{}', mirror: [a], alert_after: 1s }} }}",
        free_port()
    );
    let links = format!("streamgauge.links.file={}", write("links.yaml", &links));
    let file = format!("alert.receivers.file={}", write("receivers.yaml", &both));
    ops.set_down(true);
    let settings = [
        &file,
        &links,
        "streamgauge.alert.delay.ms=1000",
        NO_DISK_ALERT,
    ];
    let _broker = Broker::start_with("built-in-receiver", &settings);
    let expect = |status: &str| {
        // Once the route is gone, this receiver also gets the alert that the other one had.
        let mut messages = std::iter::repeat_with(|| spare.next());
        let message =
            messages.find(|it| it["groupLabels"]["alertname"] != "LinkDown" || status == "firing");
        let message = message.expect("a message");
        assert_eq!(message["status"], status, "{message}");
        let labels = &message["alerts"][0]["labels"];
        assert_eq!(labels["alertname"], "ReceiverFailing");
        assert_eq!(labels["receiver"], "ops");
        assert!(!message.to_string().contains("secret"), "{message}");
    };
    expect("firing");
    ops.set_down(false);
    expect("resolved");
    ops.set_down(true);
    expect("firing");
    write("receivers.yaml", &only_spare);
    expect("resolved");
}

#[test]
fn the_route_serves_a_rule_without_notify() {
    if only_streamgauge("alerts") {
        return;
    }
    let pager = Pager::new(60_000);
    let broker = Broker::start_with("notify-nobody", &pager.settings(&[]));
    let rules = "---\ntopic: alerts\nfrom: { topic: counts }\nrules:\n\
        - { alert: Few, expr: n < 1, labels: { team: 'a, b' } }\n\
        - { alert: Many, expr: n > 9, notify: [ops] }\n";
    let said = run_on(
        &broker.bootstrap(),
        &["apply", "-f", "-"],
        &(job("counts") + rules),
    )
    .stderr;
    assert!(!said.contains("would notify nobody"), "{said}");
    let route = run_on(&broker.bootstrap(), &["alert", "route", "Few"], "");
    let route = route.expect_success("alert route");
    assert!(
        route
            .lines()
            .any(|it| it.starts_with("ops ") && it.contains("yes")),
        "{route}"
    );
}

#[test]
fn apply_warns_once_that_there_are_no_receivers() {
    if only_streamgauge("alerts") {
        return;
    }
    let broker = Broker::start_with("no-receivers", &[]);
    let rules = String::from_iter((1..=7).map(|at| {
        let rule = format!("{{ alert: R{at}, expr: n > {at} }}");
        format!("---\ntopic: alerts-{at}\nfrom: {{ topic: counts }}\nrules: [{rule}]\n")
    }));
    let file = job("counts") + &rules;
    let said = run_on(&broker.bootstrap(), &["apply", "-f", "-"], &file).stderr;
    assert_eq!(said.matches("would notify nobody").count(), 1, "{said}");
    assert!(said.contains("R1, R2, R3, R4, R5 and 2 more"), "{said}");
}

#[test]
fn the_route_gets_the_alert_of_a_link_that_names_no_receiver() {
    if only_streamgauge("alerts") {
        return;
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("links.yaml");
    let links = format!(
        "links:\n  lost:\n    bootstrap.servers: 127.0.0.1:{}\n    mirror: [orders]\n    \
         alert_after: 1s\n",
        free_port()
    );
    fs::write(&file, links).expect("the file can be written");
    let links = format!("streamgauge.links.file={}", file.display());
    let pager = Pager::new(60_000);
    let _broker = Broker::start_with("built-in-link", &pager.settings(&[&links]));
    pager.expect(&["firing LinkDown lost"]);
}

#[test]
fn a_certificate_near_its_end_is_listed_and_logged_without_any_set_up() {
    if only_streamgauge("alerts") {
        return;
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    let issue = |days: &str| {
        let mut certs = streamgauge();
        certs.args(["certs", "--broker", "1", "--days", days, "--dir"]);
        certs.arg(directory.path());
        run(certs, TIME_MAX).expect_success("certs");
    };
    issue("1");
    let certs = directory.path().display();
    let settings = [
        format!("streamgauge.alert.delay.ms={DELAY_MS}"),
        "node.id=1".to_owned(),
        format!("controller.quorum.voters=1@127.0.0.1:{}", free_port()),
        format!("streamgauge.peer.certs.dir={certs}"),
        format!("ssl.keystore.location={certs}/broker-1.pem"),
        format!(
            "listeners=PLAINTEXT://127.0.0.1:{{port}},SSL://127.0.0.1:{}",
            free_port()
        ),
    ];
    let broker = Broker::start_with("built-in-certs", &settings.each_ref().map(String::as_str));
    let http = broker.http_address();
    let listeners = |alerts: &[Value]| {
        let expiring = alerts
            .iter()
            .filter(|it| it["alert"] == "CertificateExpiring");
        let mut names = Vec::from_iter(expiring.map(|it| it["labels"]["listener"].to_string()));
        names.sort();
        names.concat()
    };
    wait_for_alerts(http, |alerts| listeners(alerts) == r#""SSL""peer""#);
    let is_logged = || broker.log_tail().contains("CN=broker-1").then_some(());
    assert!(poll(TIME_MAX, is_logged).is_some());
    let metrics = get(http, "/metrics", &[]).body;
    let days_left = |labels: &str| {
        let name = format!("streamgauge_certificate_expiry_timestamp_seconds{{{labels}");
        let line = metrics.lines().find(|line| line.starts_with(&name))?;
        let seconds: i64 = line.rsplit(' ').next()?.parse().ok()?;
        Some((seconds - jiff::Timestamp::now().as_second() + 43_200) / 86_400)
    };
    assert_eq!(days_left(r#"listener="SSL",store="keystore""#), Some(1));
    let authority = days_left(r#"listener="peer",store="truststore""#);
    assert_eq!(authority, Some(3_650));

    issue("365");
    wait_for_alerts(http, |alerts| listeners(alerts).is_empty());
}

#[test]
fn a_disk_pages_before_it_is_full_and_also_if_it_is_full_at_once() {
    if only_streamgauge("alerts") {
        return;
    }
    where_disks_can_be_mounted(
        "built_in::a_disk_pages_before_it_is_full_and_also_if_it_is_full_at_once",
        Duration::from_secs(300),
        with_a_small_disk,
    );
}

fn with_a_small_disk() {
    const DISK_BYTES: usize = 64 << 20;
    let pager = Pager::new(DELAY_MS);
    let settings = pager.settings(&[
        "node.id=1",
        "streamgauge.alert.disk.percent=85",
        // The reserve would keep the notifier writing.
        "streamgauge.disk.free.min.bytes=0",
    ]);
    let mut broker = Broker::start_prepared(Peer::Streamgauge, "built-in-disk", &settings, |at| {
        mount(at, DISK_BYTES);
    });
    let file = broker.data_dir().join("ballast");
    let free = || fs::remove_file(&file).expect("the ballast can be removed");
    pager.expect_heartbeat();
    ballast(&file, DISK_BYTES / 100 * 86);
    pager.expect(&["firing DiskNearlyFull 1"]);
    free();
    pager.expect(&["resolved DiskNearlyFull 1"]);
    wait_until_told(broker.http_address(), 0);

    // The notifier's log can grow to the end of its last page, so it may or may not send the first
    // alert itself. If it does, it cannot record that, and the standby repeats it.
    ballast(&file, DISK_BYTES);
    let is_down = |alert: &Value| alert["alert"] == "NotifierDown";
    wait_for_alerts(broker.http_address(), |now| now.iter().any(is_down));
    wait_until_told(broker.http_address(), 2);
    let heard = Value::from(pager.alerts.taken()).to_string();
    for part in ["NotifierDown", "100 % full"] {
        assert!(heard.contains(part), "{heard}");
    }
    free();
    pager.expect(&["resolved DiskNearlyFull 1", "resolved NotifierDown"]);
    pager.expect_heartbeat();
    broker.stop();
    unmount(&broker.data_dir());
}
