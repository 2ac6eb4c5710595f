//! A link with TLS and SCRAM, whose user has only the permissions that the reference lists.

use std::process::Command;

use serde_json::json;
use streamgauge_tests::process::run;

use crate::driver::{Client, numbered};
use crate::kafka::Kafka;
use crate::local::{Local, links_file, replace_file};
use crate::wait::{TIME_MAX, until};

/// The wrong password contains the right one, so one search finds both.
const PASSWORD: &str = "heron-4711-quartz";
const FIELDS: &str = "command.config: main.properties, mirror: [login-in], groups: login-readers, \
                      export: [login-out]";
const ACLS: [[&str; 3]; 8] = [
    ["READ", "TOPIC", "login-in"],
    ["DESCRIBE_CONFIGS", "TOPIC", "login-in"],
    ["DESCRIBE", "GROUP", "login-readers"],
    ["WRITE", "TOPIC", "login-out"],
    ["READ", "TOPIC", "login-out"],
    ["CREATE", "TOPIC", "login-out"],
    ["WRITE", "TRANSACTIONAL_ID", "streamgauge-export-"],
    ["READ", "GROUP", "streamgauge-export-"],
];

pub fn a_corrected_password_is_reloaded_and_never_shown(kafka: &Kafka) {
    let source = &kafka.source;
    let user = json!({ "user": "link", "password": PASSWORD, "acls": ACLS });
    source.call("create_user", user);
    source.create_topic("login-in", &[&[1], &[2]], json!({}));
    source.write("login-in", &[numbered(0, 0..5), numbered(1, 0..5)].concat());
    source.join("login-readers", "login-in").take(3);

    let links = links_file(&kafka.brokers[0].secure, FIELDS);
    let wrong = properties(kafka, &format!("not-{PASSWORD}"));
    let files = [("links.yaml", &*links), ("main.properties", &wrong)];
    let local = Local::start("login", &files, &["streamgauge.log.filter=debug"]);
    let here = kafka.driver.client(&local.broker.bootstrap());
    local.run("topic create login-out --partitions 1", "");
    here.write("login-out", &numbered(0, 0..4));
    until(
        || local.try_run("link describe main", "").stdout,
        |text| text.contains("failing") && text.contains("invalid credentials"),
    );
    assert_password_is_hidden(&local, &here);

    // A parser's error must not quote the line with the password.
    let file = local.broker.scratch_dir().join("main.properties");
    replace_file(&file, &wrong.replace("password=\"", "\""));
    until(|| local.api("/api/links"), |all| all["problem"].is_string());
    assert_password_is_hidden(&local, &here);

    replace_file(&file, &properties(kafka, PASSWORD));
    local.await_link(|link| link["state"] == "running" && link["groups"][0] == "login-readers");
    kafka.await_copy(&here, "login-in", 10);
    until(|| source.read("login-out").len(), |count| *count == 4);
    let lag = r#"streamgauge_link_export_lag{link="main",topic="login-out"}"#;
    local.await_metric(lag, |lag| lag == 0.0);
    assert_password_is_hidden(&local, &here);
    let configs = here.call("configs", json!({ "topic": "login-in" }));
    assert!(!configs.to_string().contains(PASSWORD), "{configs}");
    local.run("link promote login-in", "");
}

fn properties(kafka: &Kafka, password: &str) -> String {
    format!(
        "security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
         sasl.mechanism=SCRAM-SHA-512\n\
         sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
         username=\"link\" password=\"{password}\";\n",
        kafka.ca_file().display()
    )
}

#[track_caller]
fn assert_password_is_hidden(local: &Local, here: &Client) {
    let mut shown = vec![local.metrics(), here.call("configs", json!({})).to_string()];
    for path in ["/api/links", "/api/links/main"] {
        shown.push(local.api(path).to_string());
    }
    for arguments in ["link list", "link describe main"] {
        let finished = local.try_run(arguments, "");
        shown.push(finished.stdout + &finished.stderr);
    }
    for text in shown {
        assert!(!text.contains(PASSWORD), "{text}");
    }
    // The directory also has the log and the data.
    let mut grep = Command::new("grep");
    grep.args(["-rl", PASSWORD, "."]);
    grep.current_dir(local.broker.scratch_dir());
    assert_eq!(run(grep, TIME_MAX).stdout, "./main.properties\n");
}
