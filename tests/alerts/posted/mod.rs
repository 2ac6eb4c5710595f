//! Brokers in the place of an Alertmanager, with a real Prometheus and amtool.

mod same_answers;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command};

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, free_port, only_streamgauge};
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::fetch::debian;
use streamgauge_tests::http::{get_json, send};
use streamgauge_tests::process::{poll, run, spawn_logged};
use tempfile::TempDir;

use super::hook::Hook;
use super::pager::{TIME_MAX, wait_until_told};
use super::shop::{Shop, run_on};

/// The target is named after a shop, and nothing listens on its port.
const RULES: &str = "
groups:
  - name: shops
    rules:
      - alert: ShopDown
        expr: up == 0
        annotations: { summary: '{{ $labels.shop }} is down' }
";

/// An `alertmanager.yml`, and the webhook that it names.
struct Setup {
    hook: Hook,
    config: String,
    /// For a broker.
    setting: String,
    directory: TempDir,
}

impl Setup {
    fn new(resolve_timeout: &str) -> Option<Setup> {
        let (hook, directory) = (Hook::start(), tempfile::tempdir().unwrap());
        let config = format!(
            "
global: {{ resolve_timeout: {resolve_timeout} }}
route:
  receiver: ops
  group_by: [shop]
  group_wait: 1ms
  group_interval: 100ms
  routes:
    - {{ matchers: [team=db], receiver: db, group_by: [alertname], continue: true }}
    - {{ matchers: [team=~db|lab], receiver: nobody, group_by: [team] }}
inhibit_rules:
  - {{ source_matchers: [severity=page], target_matchers: [severity=ticket], equal: [shop] }}
receivers:
  - {{ name: db, webhook_configs: [{{ url: '{url}' }}, {{ url: '{url}2' }}] }}
  - {{ name: nobody }}
  - {{ name: ops, webhook_configs: [{{ url: '{url}' }}] }}
",
            url = format_args!("http://{}/hush", hook.address)
        );
        let file = directory.path().join("alertmanager.yml");
        fs::write(&file, &config).unwrap();
        let setting = format!("alert.receivers.file={}", file.display());
        (!only_streamgauge("alerts")).then_some(Setup {
            hook,
            config,
            setting,
            directory,
        })
    }

    fn broker(&self, name: &str) -> Broker {
        Broker::start_with(name, &[&self.setting, NO_DISK_ALERT])
    }

    /// Prometheus scrapes this shop from now on, and no other.
    fn scrape(&self, shop: &str) {
        let target = format!("127.0.0.1:{}", free_port());
        let targets = json!([{ "targets": [target], "labels": { "shop": shop } }]);
        fs::write(
            self.directory.path().join("targets.json"),
            targets.to_string(),
        )
        .unwrap();
    }

    /// `version` is empty, or a line of its `alertmanagers`.
    fn prometheus(&self, package: &Path, brokers: &[SocketAddr], version: &str) -> Running {
        let (directory, port) = (self.directory.path(), free_port());
        let config = format!(
            "
global: {{ scrape_interval: 500ms, evaluation_interval: 500ms }}
rule_files: [rules.yml]
scrape_configs:
  - {{ job_name: shops, file_sd_configs: [{{ files: [targets.json], refresh_interval: 1s }}] }}
alerting:
  alertmanagers:
    - static_configs: [{{ targets: {} }}]
      {version}
",
            json!(brokers)
        );
        fs::write(directory.join("rules.yml"), RULES).unwrap();
        fs::write(directory.join(format!("{port}.yml")), config).unwrap();
        let mut command = Command::new(package.join("usr/bin/prometheus"));
        command.current_dir(directory).args([
            format!("--config.file={port}.yml"),
            format!("--storage.tsdb.path={port}"),
            format!("--web.listen-address=127.0.0.1:{port}"),
        ]);
        Running(spawn_logged(
            command,
            &directory.join(format!("{port}.log")),
        ))
    }
}

/// Killed when dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// The status, and the body if it is JSON. A request is a method and a target.
fn call(address: SocketAddr, request: &str, body: &Value) -> (u16, Value) {
    let (method, path) = request.split_once(' ').unwrap();
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let headers = ["Content-Type: application/json"];
    let (status, answer) = send(address, method, path, &headers, body.as_bytes());
    (
        status,
        serde_json::from_str(&answer.body).unwrap_or_default(),
    )
}

/// Posts as a sender does: again, as long as the broker is unavailable.
fn post(address: SocketAddr, version: u8, alert: Value) -> Value {
    let (request, body) = (format!("POST /api/v{version}/alerts"), json!([alert]));
    let answer = poll(TIME_MAX, || {
        Some(call(address, &request, &body)).filter(|it| it.0 != 503)
    });
    let (status, answer) = answer.expect("the notifier starts");
    assert_eq!(status, 200, "{answer}");
    answer
}

fn amtool(package: &Path, address: SocketAddr, line: &str) -> String {
    let mut command = Command::new(package.join("usr/bin/amtool"));
    command
        .arg(format!("--alertmanager.url=http://{address}"))
        .args(line.split(' '));
    run(command, TIME_MAX)
        .expect_success(line)
        .trim()
        .to_owned()
}

#[test]
fn an_alert_is_notified_as_posted_and_outlasts_a_restart() {
    let Some(setup) = Setup::new("1h") else {
        return;
    };
    let mut broker = setup.broker("alerts-posted");
    let mut alert = json!({
        "labels": { "alertname": "ShopDown", "shop": "amber", "alert": "other" },
        "annotations": { "summary": "Köln <b>", "description": "two\nlines" },
        "startsAt": "2024-01-01T10:00:00.000Z",
        "generatorURL": "http://prometheus.example/graph?g0.expr=up+%3D%3D+0&g0.tab=1",
    });
    let expect = |status: &str, alert: &Value| {
        let notified = setup.hook.next()["alerts"][0].take();
        assert_eq!(notified["status"], status);
        for (name, value) in alert.as_object().unwrap() {
            assert_eq!(&notified[name], value);
        }
    };
    post(broker.http_address(), 1, alert.clone());
    expect("firing", &alert);
    wait_until_told(broker.http_address(), 1);
    broker.kill_and_restart();
    let address = broker.http_address();
    wait_until_told(address, 1);
    assert_eq!(
        get_json(address, "/api/alerts")["now"][0]["generator_url"],
        alert["generatorURL"]
    );
    let (_, asked) = call(address, "POST /api/v1/alerts", &Value::Null);
    assert_eq!(asked["data"]["alerts"][0]["labels"], alert["labels"]);
    alert["endsAt"] = format!("{:.3}", jiff::Timestamp::now()).into();
    post(address, 2, alert.clone());
    expect("resolved", &alert);
    let history = run_on(&broker.bootstrap(), &["alert", "history"], "").stdout;
    assert!(
        history.contains("resolved") && history.contains("shop=amber"),
        "{history}"
    );
}

#[test]
fn an_alert_without_an_end_resolves_after_the_timeout_of_the_file() {
    let Some(setup) = Setup::new("2s") else {
        return;
    };
    let broker = setup.broker("alerts-posted-timeout");
    let mut statuses = Vec::new();
    poll(TIME_MAX, || {
        if statuses.is_empty() {
            post(
                broker.http_address(),
                2,
                json!({ "labels": { "shop": "amber" } }),
            );
        }
        statuses.extend(
            setup
                .hook
                .taken()
                .into_iter()
                .map(|mut it| it["status"].take()),
        );
        (statuses.len() >= 2).then_some(())
    });
    assert_eq!(json!(statuses.get(..2)), json!(["firing", "resolved"]));
}

#[test]
fn amtool_and_our_commands_share_alerts_and_silences() {
    let package = debian("prometheus-alertmanager");
    let Some(package) = package.filter(|_| !only_streamgauge("alerts")) else {
        return;
    };
    let shop = Shop::open("alerts-amtool", "  ops: { discard: true }\n");
    let address = shop.broker.http_address();
    let amtool = |line: &str| amtool(&package, address, line);
    let answer = post(address, 2, json!({ "labels": { "alertname": "Lonely" } }));
    assert!(
        answer["warnings"][0]
            .to_string()
            .contains("nobody is notified"),
        "{answer}"
    );
    amtool("alert add Manual shop=elm");
    shop.write("amber", "firing", &["ops"]);
    shop.until(
        &["alert", "list"],
        &["RevenueDropped", "Manual", "no receiver"],
    );
    assert!(amtool("alert query RevenueDropped").contains("amber took 12"));

    let id = amtool("silence add RevenueDropped -a mara -c moving");
    shop.until(&["alert", "list"], &["silence 1"]);
    assert!(amtool(&format!("silence update {id} -d 5h -c longer")).contains(&id));
    shop.until(&["alert", "silence", "list"], &["mara", "longer"]);
    shop.run(&["alert", "silence", "add", "Manual"], "")
        .expect_success("a silence");
    assert!(amtool("silence query Manual").contains("alertname=\"Manual\""));
    amtool(&format!("silence expire {id}"));
    let silenced = amtool("alert query --silenced");
    assert!(
        silenced.contains("Manual") && !silenced.contains("Revenue"),
        "{silenced}"
    );
}

#[test]
fn a_pair_of_prometheus_pages_once_through_a_failover() {
    let (Some(setup), Some(package)) = (Setup::new("5m"), debian("prometheus")) else {
        return;
    };
    let settings = [
        &setup.setting,
        NO_DISK_ALERT,
        "streamgauge.alert.delay.ms=3600000",
        // Prometheus keeps posting to the killed broker, whose default port another test would
        // take.
        "http.listeners=127.0.0.1:0",
    ];
    let mut cluster = Cluster::start_prepared("alerts-prometheus", &settings, |_, _| ());
    let brokers = Vec::from_iter(cluster.ids().into_iter().map(|id| cluster.http_address(id)));
    setup.scrape("amber");
    let _pair = ["", "api_version: v1"].map(|it| setup.prometheus(&package, &brokers, it));
    let alert = setup.hook.next()["alerts"][0].take();
    assert_eq!(alert["annotations"]["summary"], "amber is down");
    assert!(
        alert["generatorURL"]
            .to_string()
            .contains("/graph?g0.expr=up"),
        "{alert}"
    );
    for broker in brokers {
        wait_until_told(broker, 1);
    }
    cluster.kill(cluster.leader("__alert_state", 0));
    let address = cluster.http_address(cluster.leader("__alert_state", 0));
    wait_until_told(address, 1);
    post(address, 2, json!({ "labels": { "shop": "dune" } }));
    assert_eq!(setup.hook.next_in_short(), "firing dune");
    setup.scrape("elm");
    let mut messages = [(); 2].map(|()| setup.hook.next_in_short());
    messages.sort();
    assert_eq!(messages, ["firing elm", "resolved amber"]);
}
