//! Writing records over HTTP and gRPC has the permissions, quotas and audit of Produce.

use std::path::Path;
use std::process::Command;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;
use streamgauge_tests::broker::free_port;
use streamgauge_tests::fetch::python_with;
use streamgauge_tests::http::{Answer, send};
use streamgauge_tests::process::run;

use crate::secured::*;
use crate::table;

fn post(secured: &Secured, login: &str, path: &str, body: &str) -> (u16, Answer) {
    let headers = [login, "Content-Type: application/json"];
    let address = secured.broker.http_address();
    send(address, "POST", path, &headers, body.as_bytes())
}

fn alice() -> String {
    let proof = BASE64_STANDARD.encode(format!("alice:{PASSWORD}"));
    format!("Authorization: Basic {proof}")
}

#[test]
fn a_writer_needs_the_permissions_of_a_producer() {
    let settings = [
        "http.viewers=User:wall",
        "streamgauge.audit.enable=true",
        "streamgauge.ingest.otlp.logs.topic=orders",
    ];
    let secured = Secured::start("ingest-acls", &settings);
    let status = |login: &str, path| post(&secured, login, path, "{}").0;
    let viewer = secured.token("first", json!({ "sub": "wall" }));
    let (alice, viewer) = (alice(), format!("Authorization: Bearer {viewer}"));
    let paths = ["/topics/orders", "/v1/logs"];
    secured.sh("as admin acl add alice read --topic orders");
    secured.sh("as admin acl add wall write --topic orders");
    for path in paths {
        let statuses = ["A: b", &alice, &viewer].map(|login| status(login, path));
        assert_eq!(statuses, [401, 403, 403], "{path}");
    }
    assert_eq!(
        status(&alice, "/topics/new"),
        403,
        "that it is missing is a secret"
    );
    secured.sh("as admin acl add alice write --topic orders");
    assert_eq!(paths.map(|path| status(&alice, path)), [200, 200]);
    secured.sh("as admin acl add alice write --topic new");
    assert_eq!(status(&alice, "/topics/new"), 404);
    secured.sh("as admin acl add alice create --topic new");
    assert_eq!(status(&alice, "/topics/new"), 200);

    let has_events = streamgauge_tests::process::poll(TIME_MAX, || {
        let audit = secured.sh("as admin consume __audit --from-beginning --timeout 1s");
        let has = |words: [&str; 3]| {
            let mut lines = audit.lines().filter(|line| line.contains("User:alice"));
            lines.any(|line| words.iter().all(|word| line.contains(word)))
        };
        (has(["denied", "HTTP", "orders"]) && has(["changed", "topic-asked-for", "new"]))
            .then_some(())
    });
    assert!(has_events.is_some());
}

#[test]
fn an_open_page_is_no_way_around_logins_or_quotas() {
    let settings = [
        "http.login.required=false",
        "allow.everyone.if.no.acl.found=true",
    ];
    let secured = Secured::start("ingest-quotas", &settings);
    assert_eq!(post(&secured, "A: b", "/topics/orders", "{}").0, 401);

    secured.sh(&format!("echo {PASSWORD} | as admin user set admin"));
    let quota = table::alter_quota("user", "alice", "producer_byte_rate", 100.0);
    let answer = logged_in(&secured.broker, "admin").ask(1, &quota).unwrap();
    assert_eq!(answer.entries[0].error_code, 0);
    let body = json!({ "a": "x".repeat(100_000) }).to_string();
    assert_eq!(post(&secured, &alice(), "/topics/orders", &body).0, 200);
    let (status, answer) = post(&secured, &alice(), "/topics/orders", "{}");
    assert_eq!(status, 429);
    assert!(answer.head.contains("retry-after: 9"), "{}", answer.head);
}

#[test]
fn grpc_over_tls_and_remote_write_have_the_same_logins_acls_and_quotas() {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("ingest");
    let requirements = scripts.join("requirements.txt");
    let Some(python) = python_with("otlp-python", &requirements, "gRPC") else {
        return;
    };
    let address = format!("127.0.0.1:{}", free_port());
    let settings = [
        &format!("streamgauge.ingest.otlp.grpc.listeners=https://{address}"),
        "listener.name.http.ssl.client.auth=requested",
        "streamgauge.ingest.otlp.logs.topic=orders",
        "streamgauge.ingest.prometheus.topic=orders",
    ];
    let secured = Secured::start("ingest-grpc", &settings);
    let call = |login: &str, bytes: &str| {
        let mut call = Command::new(&python);
        call.arg(scripts.join("secure.py"))
            .args([&address, login, bytes]);
        call.current_dir(secured.dir()).env("no_proxy", "127.0.0.1");
        run(call, TIME_MAX).expect_success("a gRPC call")
    };
    let http = secured.broker.http_address();
    let write = |login: &str| send(http, "POST", "/api/v1/write", &[login], &[0]).0;
    let basic = alice().replace("Authorization: ", "");
    assert_eq!(call("", "1"), "UNAUTHENTICATED\n");
    assert_eq!(call("Bearer forged", "1"), "UNAUTHENTICATED\n");
    assert_eq!(call(&basic, "1"), "PERMISSION_DENIED\n");
    assert_eq!([write("A: b"), write(&alice())], [401, 403]);
    secured.sh("as admin acl add alice write --topic orders");
    assert_eq!((call("alice", "1"), write(&alice())), ("OK\n".into(), 204));

    secured.sh(&format!("echo {PASSWORD} | as admin user set admin"));
    let quota = table::alter_quota("user", "alice", "producer_byte_rate", 100.0);
    let answer = logged_in(&secured.broker, "admin").ask(1, &quota).unwrap();
    assert_eq!(answer.entries[0].error_code, 0);
    assert_eq!(call(&basic, "100000"), "OK\n");
    let throttled = call("alice", "1");
    let seconds = throttled.strip_prefix("UNAVAILABLE\n").expect(&throttled);
    assert!((500..1100).contains(&seconds.trim().parse().unwrap()));
    assert_eq!(write(&alice()), 429);
}
