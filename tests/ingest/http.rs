//! `POST /topics/TOPIC` on one broker. `security/ingest.rs` tests its permissions and quotas.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::json;
use streamgauge_protocol::compression::{Compression, compress};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::{get, get_json};
use streamgauge_tests::process::poll;

use crate::*;

const SMALL_LIMITS: &[&str] = &[
    "streamgauge.ingest.body.max.bytes=1000000",
    "streamgauge.ingest.decompressed.max.bytes=4000000",
];

fn lines(count: usize) -> Vec<String> {
    let line = |n| format!(r#"{{"n":{n:<5},"text":"{}"}}"#, "x".repeat(80));
    (0..count).map(line).collect()
}

#[test]
fn acknowledged_lines_are_in_order_after_a_kill() {
    if only_streamgauge("HTTP") {
        return;
    }
    let mut broker = Broker::start_with("ingest-lines", SMALL_LIMITS);
    // More than a batch, and than the first estimate of the decompressed size.
    let lines = lines(35_000);
    let body = compress(Compression::Zstd, lines.join("\n").as_bytes()).unwrap();
    assert!(body.len() * 32 < 3_000_000);
    let headers = ["Content-Encoding: zstd"];
    let (status, answer) = post(broker.http_address(), "/topics/new", &headers, body);
    assert_eq!((status, &answer["records"]), (200, &json!(35_000)));
    assert_eq!(answer["partitions"][0]["last_offset"], 34_999);
    broker.kill_and_restart();
    assert!(values(&broker.bootstrap(), "new", 35_000) == lines);
}

#[test]
fn a_rest_proxy_client_gets_the_offset_of_each_record() {
    if only_streamgauge("HTTP") {
        return;
    }
    let broker = Broker::start("ingest-proxy");
    let (address, bootstrap) = (broker.http_address(), broker.bootstrap());
    cli(
        &bootstrap,
        "topic create t --partitions 3 --config max.message.bytes=200",
    );
    let json = ["Content-Type: application/vnd.kafka.json.v2+json; charset=utf-8"];
    let sent: Vec<Value> = (0..600).map(|n| json!({ "key": n, "value": n })).collect();
    let body = json!({ "records": sent }).to_string();
    let (status, answer) = post(address, "/topics/t", &json, body);
    assert_eq!(status, 200, "{answer}");
    let stored = records(&bootstrap, "t", 600);
    for record in stored {
        let n: usize = record["value"].as_str().unwrap().parse().unwrap();
        let (partition, offset) = (&record["partition"], &record["offset"]);
        let expected =
            json!({ "partition": partition, "offset": offset, "error_code": null, "error": null });
        assert_eq!(answer["offsets"][n], expected);
    }

    let binary = ["Content-Type: application/vnd.kafka.binary.v2+json"];
    let body = r#"{"records":[{"key":"aw==","value":"dg=="}]}"#;
    assert_eq!(
        post(address, "/topics/b/partitions/0", &binary, body).0,
        200
    );
    let record = records(&bootstrap, "b", 1).remove(0);
    let found = json!([record["partition"], record["key"], record["value"]]);
    assert_eq!(found, json!([0, "k", "v"]));
    let (status, answer) = post(address, "/topics/t/partitions/3", &binary, body);
    assert_eq!((status, &answer["error_code"]), (404, &json!(40402)));
}

#[test]
fn a_rejected_request_names_the_cause_and_writes_nothing() {
    if only_streamgauge("HTTP") {
        return;
    }
    let off = [
        "auto.create.topics.enable=false",
        "streamgauge.ingest.otlp.logs.topic=",
    ];
    let settings = [SMALL_LIMITS, &off].concat();
    let broker = Broker::start_with("ingest-rejected", &settings);
    let (address, bootstrap) = (broker.http_address(), broker.bootstrap());
    cli(&bootstrap, "topic create t --partitions 1");
    let bad_end = lines(9_000).join("\n") + "\n{";
    let large = lines(50_000).join("\n");
    let bomb = compress(Compression::Gzip, large.as_bytes()).unwrap();
    #[rustfmt::skip]
    let cases: [(&str, &str, &[u8], u16, &str); 16] = [
        ("/topics/t", "A: b", bad_end.as_bytes(), 400, "line 9001 is not valid JSON"),
        ("/topics/t", "A: b", large.as_bytes(), 413, "streamgauge.ingest.body.max.bytes"),
        ("/topics/t", "A: b", &bomb, 413, "streamgauge.ingest.decompressed.max.bytes"),
        ("/topics/t", "Content-Encoding: gzip", b"{}", 400, "gzip data is malformed"),
        ("/topics/t", "Content-Encoding: br", b"{}", 415, "gzip or zstd"),
        ("/topics/t", "Content-Type: multipart/form-data", b"{}", 415, "--data-binary"),
        ("/topics/t", "Content-Type: application/vnd.kafka.avro.v2+json", b"{}", 415, "json.v2"),
        ("/topics/t", "Origin: http://shop.example", b"{}", 403, "another site"),
        ("/topics/t", "Sec-Fetch-Site: cross-site", b"{}", 403, "another site"),
        ("/topics/t", "Host: shop.example", b"{}", 421, "http.allowed.hosts"),
        ("/topics/t?kye=a", "A: b", b"{}", 400, "kye"),
        ("/topics/t?key=a.a.a.a.a.a.a.a.a", "A: b", b"{}", 400, "more than 8 parts"),
        ("/topics/missing", "A: b", b"{}", 404, "topic create"),
        ("/topics/a%20b", "A: b", b"{}", 400, "characters"),
        ("/topics/__consumer_offsets", "A: b", b"{}", 400, "internal"),
        ("/v1/logs", "Content-Type: application/json", b"{}", 404, "ingest.otlp.logs.topic"),
    ];
    for (path, header, body, expected, cause) in cases {
        let (status, answer) = post(address, path, &[header], body);
        assert_eq!(status, expected, "{path} {header}: {answer}");
        assert!(answer.to_string().contains(cause), "{answer}");
    }
    assert_eq!(send(address, "GET", "/topics/t", &[], b"").0, 405);

    // A connection that ends within a chunked body.
    let mut stream = TcpStream::connect(address).unwrap();
    let request = "POST /topics/t HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n\
                   3\r\n{}\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    drop(stream.read_to_end(&mut Vec::new()));
    let (_, answer) = post(address, "/topics/t", &[], "{}");
    assert_eq!(answer["partitions"][0]["first_offset"], 0, "{answer}");
}

#[test]
fn more_requests_than_fit_in_memory_wait_their_turn() {
    if only_streamgauge("HTTP") {
        return;
    }
    let broker = Broker::start_with("ingest-memory", SMALL_LIMITS);
    let (address, body) = (broker.http_address(), lines(9_000).join("\n"));
    std::thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| {
                let (status, answer) = post(address, "/topics/t", &[], &body);
                assert_eq!(
                    (status, &answer["records"]),
                    (200, &json!(9_000)),
                    "{answer}"
                );
            });
        }
    });
    let stored = values(&broker.bootstrap(), "t", 16 * 9_000);
    assert_eq!(
        stored.iter().filter(|line| body.ends_with(*line)).count(),
        16
    );
}

#[test]
fn idle_writers_do_not_keep_the_page_out() {
    if only_streamgauge("HTTP") {
        return;
    }
    let broker = Broker::start("ingest-idle");
    let address = broker.http_address();
    let _open = [(); 520].map(|()| {
        let mut stream = TcpStream::connect(address).unwrap();
        let request = "POST /topics/t HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n{";
        stream.write_all(request.as_bytes()).unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 400");
        stream
    });
    assert_eq!(
        get_json(address, "/api/topics")["total"],
        0,
        "nothing is created either"
    );
    let counted = r#"streamgauge_ingest_requests_total{api="lines",status="400"} 520"#;
    assert!(get(address, "/metrics", &[]).body.contains(counted));
}

#[test]
fn probes_answer_under_any_name_and_other_routes_under_the_advertised_one() {
    if only_streamgauge("HTTP") {
        return;
    }
    let advertised = "advertised.listeners=PLAINTEXT://gauge.example:{port}";
    let settings = [advertised, "streamgauge.ingest.enable=false"];
    let broker = Broker::start_with("ingest-hosts", &settings);
    assert_eq!(post(broker.http_address(), "/topics/t", &[], "{}").0, 404);
    let status = |path, host| send(broker.http_address(), "GET", path, &[host], b"").0;
    assert_eq!(status("/healthz", "Host: other.example"), 200);
    assert_eq!(status("/readyz", "Host: other.example"), 200);
    assert_eq!(status("/metrics", "Host: other.example"), 421);
    assert_eq!(status("/metrics", "Host: gauge.example:9644"), 200);
}

/// Sends the head of a request and, once the broker reads the body, all but its last byte.
fn begin_upload(address: SocketAddr, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    let length = body.len();
    let head = format!(
        "POST /topics/t HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\
         Expect: 100-continue\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).unwrap();
    stream.read_exact(&mut [0; 25]).unwrap();
    stream.write_all(&body.as_bytes()[..length - 1]).unwrap();
    stream
}

fn finish_upload(mut stream: TcpStream) -> String {
    stream.write_all(b"}").unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    String::from_utf8_lossy(&status).into_owned()
}

#[test]
fn a_stopping_broker_finishes_the_requests_in_progress() {
    if only_streamgauge("HTTP") {
        return;
    }
    let broker = Broker::start("ingest-stopping");
    cli(&broker.bootstrap(), "topic create t");
    let upload = begin_upload(broker.http_address(), "{}");
    terminate(broker.pid());
    let is_closed = poll(TIME_MAX, || TcpStream::connect(broker.address()).err());
    assert!(is_closed.is_some());
    assert_eq!(finish_upload(upload), "HTTP/1.1 200");
}

#[test]
fn slow_uploads_of_large_bodies_do_not_hold_up_small_ones() {
    if only_streamgauge("HTTP") {
        return;
    }
    let limit = "streamgauge.ingest.body.max.bytes=1200000";
    let broker = Broker::start_with("ingest-slow", &[limit]);
    let (address, large) = (broker.http_address(), lines(11_000).join("\n"));
    let slow = [(); 2].map(|()| begin_upload(address, &large));
    std::thread::scope(|scope| {
        let waiting = [(); 3].map(|()| scope.spawn(|| post(address, "/topics/t", &[], &large).0));
        for count in [1, 5_000] {
            assert_eq!(
                post(address, "/topics/t", &[], lines(count).join("\n")).0,
                200
            );
        }
        assert_eq!(slow.map(finish_upload), ["HTTP/1.1 200"; 2]);
        assert_eq!(waiting.map(|thread| thread.join().unwrap()), [200; 3]);
    });
}

#[test]
fn chosen_request_headers_are_kept_but_no_credentials() {
    if only_streamgauge("HTTP") {
        return;
    }
    let broker = Broker::start("ingest-headers");
    let (address, bootstrap) = (broker.http_address(), broker.bootstrap());
    let long = format!("X-Long: {}", "x".repeat(8200));
    let sent = [
        "x-github-event: push",
        "X-Other: 1",
        "X-Gitlab-Token: t",
        &long,
    ];
    let status = |names: &str| post(address, &format!("/topics/t?headers={names}"), &sent, "{}").0;
    let many = ["a"; 17].join(",");
    for names in [
        "Authorization",
        "cookie",
        "X-Gitlab-Token",
        "X-API-Key",
        "X-Long",
        "*/",
        &many,
    ] {
        assert_eq!(status(names), 400, "{names}");
    }
    assert_eq!(status("X-GitHub-Event,X-Absent"), 200);
    let mut query = command(&bootstrap, "sql");
    query.arg("SELECT header('X-GitHub-Event') AS event, header('X-Other') AS other FROM t");
    let rows = run(query, TIME_MAX).expect_success("sql");
    assert_eq!(rows, "{\"event\":\"push\",\"other\":null}\n");
}
