//! Clients of four languages write and read a record in each way to log in.
//!
//! Each program runs among the files of [`Secured`], and gets one argument for each way:
//! `PROTOCOL,MECHANISM,ADDRESS`. It writes the argument as a record, and prints what it reads back.

use std::path::Path;
use std::process::Command;

use streamgauge_tests::fetch::{go_program, java, node_packages, python};
use streamgauge_tests::process::run;

use crate::secured::*;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/security");

fn check(name: &str, mut client: Command) {
    let secured = Secured::start(name, &["connections.max.reauth.ms=600000"]);
    secured.sh(
        "as admin acl add alice read,write --topic orders; as admin acl add alice read --group '*'",
    );
    let mut ways = vec![format!("SSL,,{}", secured.ssl)];
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"] {
        ways.push(format!("SASL_SSL,{mechanism},{}", secured.sasl_ssl));
        ways.push(format!(
            "SASL_PLAINTEXT,{mechanism},{}",
            secured.broker.bootstrap()
        ));
    }
    client
        .args(&ways)
        .current_dir(secured.dir())
        .env("PASSWORD", PASSWORD);
    assert_eq!(
        run(client, TIME_MAX)
            .expect_success(name)
            .lines()
            .collect::<Vec<_>>(),
        ways
    );
}

#[test]
fn java_logs_in() {
    let Some(mut java) = java() else { return };
    java.arg(format!("{HERE}/Logins.java"));
    check("logins-java", java);
}

#[test]
fn librdkafka_logs_in() {
    let Some(mut python) = python().map(Command::new) else {
        return;
    };
    python.arg(format!("{HERE}/logins.py"));
    check("logins-librdkafka", python);
}

#[test]
fn franz_go_logs_in() {
    let Some(program) = go_program("franz-go", &Path::new(HERE).join("go")) else {
        return;
    };
    check("logins-go", Command::new(program));
}

#[test]
fn kafkajs_logs_in() {
    let Some(modules) = node_packages("kafkajs", "security/node/package.json") else {
        return;
    };
    let mut node = Command::new("node");
    node.env("NODE_PATH", modules)
        .arg(format!("{HERE}/node/logins.js"));
    check("logins-node", node);
}

/// Clients from before KIP-152, and some that are set up as then, send bare messages.
#[test]
fn a_handshake_of_version_0_is_followed_by_bare_messages() {
    let secured = Secured::start("logins-bare", &[]);
    for (password, expected) in [(PASSWORD, Some(Vec::new())), ("guess", None)] {
        let (mut wire, message) = (secured.wire(), format!("\0alice\0{password}"));
        wire.request(17, 0, b"\0\x05PLAIN");
        wire.answer().unwrap();
        wire.send(&[&(message.len() as u32).to_be_bytes(), message.as_bytes()].concat());
        assert_eq!(wire.answer(), expected);
        assert_eq!(is_served(&mut wire), expected.is_some());
    }
}
