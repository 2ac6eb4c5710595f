//! The schema registry, with Confluent's own serializers and on a cluster. The rules of its API
//! have unit tests, and its rights are tested in `security`.

mod clients;
mod cluster;
mod formats;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::http;
use streamgauge_tests::process::{poll, run};

const TIME_MAX: Duration = Duration::from_secs(120);

/// The default port would go to the broker of another test as soon as one is killed.
const SETTINGS: &[&str] = &["http.listeners=127.0.0.1:0"];

/// Sends a request whose answer is read later.
fn send(address: SocketAddr, request: &str, body: &Value) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(TIME_MAX)).ok()?;
    let body = body.to_string();
    let head = format!("Host: {address}\r\nContent-Length: {}", body.len());
    let request = format!("{request} HTTP/1.0\r\n{head}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).ok()?;
    Some(stream)
}

fn receive(mut stream: TcpStream) -> Option<Value> {
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    answer.split_once("\r\n\r\n")?.1.parse().ok()
}

/// `None` if the broker is gone.
fn ask(address: SocketAddr, request: &str, body: &Value) -> Option<Value> {
    receive(send(address, request, body)?)
}

/// A schema for each number. All are compatible with each other.
fn numbered(number: usize) -> Value {
    json!({ "schema": json!({ "type": "int", "number": number }).to_string() })
}

#[test]
fn the_first_write_creates_the_topic_and_survives_a_crash() {
    if only_streamgauge("the schema registry") {
        return;
    }
    let mut broker = Broker::start_with("registry-topic", SETTINGS);
    let address = broker.http_address();
    let has_topic = || {
        let mut list = streamgauge();
        list.args(["topic", "list", "-b", &broker.bootstrap()]);
        run(list, TIME_MAX)
            .expect_success("listing topics")
            .contains("_schemas")
    };
    let empty = http::get(address, "/subjects", &[]);
    assert_eq!(empty.body, "[]");
    assert!(
        empty
            .head
            .contains("application/vnd.schemaregistry.v1+json")
    );
    let register = "POST /subjects/a%2Fb/versions";
    assert_eq!(
        ask(address, register, &json!({ "schema": "?" })).unwrap()["error_code"],
        42201
    );
    assert!(!has_topic());
    assert_eq!(
        ask(address, register, &numbered(1)),
        Some(json!({ "id": 1 }))
    );
    assert!(has_topic());

    broker.kill_and_restart();
    let subjects = poll(TIME_MAX, || {
        ask(broker.http_address(), "GET /subjects", &Value::Null)
    });
    assert_eq!(subjects, Some(json!(["a/b"])));
    assert_eq!(
        ask(broker.http_address(), register, &numbered(2)),
        Some(json!({ "id": 2 }))
    );
}
