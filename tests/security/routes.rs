//! One rule decides for every HTTP route that changes something. The routes come from the tables of
//! the reference, and any of them counts as a change unless it is listed here.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::json;
use streamgauge_tests::broker::{Broker, Peer};
use streamgauge_tests::http::send;

use crate::secured::Secured;

const REFERENCE: [&str; 3] = [
    include_str!("../../docs/reference/alertmanager-api.md"),
    include_str!("../../docs/reference/http-api.md"),
    include_str!("../../docs/reference/links.md"),
];

/// The routes that the tables name in other words, and routes that do not exist yet.
const MORE_CHANGES: [&str; 10] = [
    "POST /topics/TOPIC",
    "POST /topics/TOPIC/partitions/0",
    "POST /v1/logs",
    "POST /v1/traces",
    "POST /v1/metrics",
    "POST /api/v1/write",
    "POST /api/jobs/TOPIC/resume",
    "POST /api/new",
    "PATCH /api/topics/TOPIC",
    "PUT /subjects/S/new",
];

/// A session is no change either: viewers sign in and out too.
const READS_BY_POST: [&str; 12] = [
    "POST /api/session",
    "DELETE /api/session",
    "POST /api/queries",
    "POST /api/queries/validate",
    "POST /api/queries/declaration",
    "POST /api/alerts/test",
    "POST /api/dashboards/preview",
    "POST /api/silences/preview",
    "POST /api/v1/query",
    "POST /subjects/S",
    "POST /compatibility/subjects/S/versions",
    "POST /compatibility/subjects/S/versions/V",
];

const SETTINGS: [&str; 5] = [
    "http.login.required=false",
    "streamgauge.ingest.otlp.logs.topic=orders",
    "streamgauge.ingest.otlp.traces.topic=orders",
    "streamgauge.ingest.otlp.metrics.topic=orders",
    "streamgauge.ingest.prometheus.topic=orders",
];

fn changes() -> BTreeSet<&'static str> {
    let quoted = REFERENCE.iter().flat_map(|page| page.split('`'));
    let methods = ["POST /", "PUT /", "PATCH /", "DELETE /"];
    let routes = quoted.filter(|text| methods.iter().any(|method| text.starts_with(method)));
    let changes = routes.filter(|route| !READS_BY_POST.contains(route));
    let changes: BTreeSet<_> = changes.chain(MORE_CHANGES).collect();
    assert!(changes.len() > 30, "the tables were not read: {changes:?}");
    changes
}

fn assert_read_only(address: SocketAddr, login: &str, status: u16, reason: &str) {
    let is_refused = |route: &&str| {
        let (method, path) = route.split_once(' ').unwrap();
        let headers = match path {
            "/api/v1/write" => [login, "Content-Type: application/x-protobuf"],
            _ => [login, "Content-Type: application/json"],
        };
        let (found, answer) = send(address, method, path, &headers, b"{}");
        found == status && answer.body.contains(reason)
    };
    let open = Vec::from_iter(changes().into_iter().filter(|route| !is_refused(route)));
    assert!(open.is_empty(), "not refused: {open:#?}");
    let reads = READS_BY_POST.into_iter().chain(["GET /api/topics"]);
    assert_eq!(Vec::from_iter(reads.filter(is_refused)), [""; 0]);
}

#[test]
fn without_an_authorizer_no_route_is_a_way_around_the_logins() {
    let sasl = [
        "listeners=SASL_PLAINTEXT://127.0.0.1:{port}",
        "sasl.enabled.mechanisms=SCRAM-SHA-256",
    ];
    let settings = [&SETTINGS[..], &sasl].concat();
    let broker = Broker::start_peer(Peer::Streamgauge, "routes-open", &settings);
    assert_read_only(broker.http_address(), "A: b", 401, "needs a login");
}

#[test]
fn viewers_and_anonymous_clients_change_nothing_whatever_the_acls_allow() {
    let open = [
        "allow.everyone.if.no.acl.found=true",
        "http.viewers=User:wall",
    ];
    let secured = Secured::start("routes-viewer", &[&SETTINGS[..], &open].concat());
    let address = secured.broker.http_address();
    assert_read_only(address, "A: b", 401, "needs a login");
    let token = secured.token("first", json!({ "sub": "wall" }));
    let viewer = format!("Authorization: Bearer {token}");
    assert_read_only(address, &viewer, 403, "is a viewer");
}
