//! A job on OTLP in protobuf, as the Collector's Kafka exporter writes it, against the same job on
//! the flat records that the route stores of the same requests.

use streamgauge_benches::load::produce_request;
use streamgauge_benches::server::{Server, settle};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::varint;
use streamgauge_tests::http::send;

use crate::backlog::merges_at;
use crate::events::{self, START_MS, mix};
use crate::jobs::create;
use crate::{Bench, topics};

const TOPIC: &str = "otlp_spans";
const SPANS_PER_REQUEST: usize = 200;
const JOB: &str = "topic: out\nfrom: { topic: otlp_spans, format: FORMAT }\n\
    time: { field: time, max_out_of_orderness: 0s, idle_timeout: 1h }\nwhere: kind = 'server'\n\
    group_by: [service, name]\nwindow: { tumbling: 1m }\naggregate:\n  n: count(*)\n  \
    errors: count_if(status = 'error')\n  p99: approx_percentile(duration_ms, 0.99)\n";

pub async fn against_flat_records(bench: &mut Bench) {
    let spans = bench.events / 3;
    for _ in 0..bench.repeats {
        let (flat, _, bytes) = run(bench.server(), "json", spans).await;
        let (protobuf, mib, _) = run(bench.server(), "otlp", spans).await;
        let (_, mib_at_a_tenth, _) = run(bench.server(), "otlp", spans / 10).await;
        bench.add(
            "flat records, bytes on disk for a span",
            bytes / spans as f64,
        );
        bench.add("flat records, CPU s", flat);
        bench.add("protobuf against flat records", protobuf / flat);
        bench.add("protobuf, MiB", mib);
        bench.add("the same at a tenth", mib_at_a_tenth);
    }
}

/// Returns the job's CPU seconds, the broker's memory afterwards, and the size of the source.
async fn run(server: Server, format: &str, spans: usize) -> (f64, f64, f64) {
    let address = server.address();
    create(address, TOPIC, 1, &[]).await;
    let mut connection = events::connect(address, TOPIC, 0);
    let mut last_ms = 0;
    for first in (0..spans).step_by(SPANS_PER_REQUEST) {
        let body = request(first);
        last_ms = START_MS + first as i64;
        if format == "json" {
            let headers = ["Content-Type: application/x-protobuf"];
            assert_eq!(
                send(server.http_address(), "POST", "/v1/traces", &headers, &body).0,
                200
            );
        } else {
            let batch = BatchBuilder::new().record(last_ms, None, Some(&body));
            let request = produce_request(TOPIC, 0, &batch.build().expect("a batch"));
            connection.produce(TOPIC, [request.as_slice()], 1);
        }
    }
    let bytes = topics::bytes(address, |name| name == TOPIC);
    settle();
    let before = server.cpu_seconds();
    topics::declare(address, &JOB.replace("FORMAT", format), "out", Some(1)).await;
    merges_at(address, "out", last_ms).await;
    (server.cpu_seconds() - before, server.anonymous_mib(), bytes)
}

/// The server spans of one service, a millisecond apart, with the attributes of an HTTP server.
fn request(first: usize) -> Vec<u8> {
    let span = |number: usize| {
        let (random, end_ns) = (mix(number), (START_MS as u64 + number as u64) * 1_000_000);
        let (route, fails) = (format!("/route/{}", random % 20), random % 50 == 0);
        let time = |field: u8, ns: u64| [&[field << 3 | 1][..], &ns.to_le_bytes()].concat();
        let attributes = [
            ("http.request.method", "GET"),
            ("http.route", &route),
            ("url.path", &route),
            ("url.scheme", "http"),
            ("server.address", "checkout.shop.example"),
            ("client.address", &format!("192.0.2.{}", random % 250)),
            ("user_agent.original", "python-requests/2.32.3"),
            (
                "http.response.status_code",
                if fails { "503" } else { "200" },
            ),
        ];
        let parts = [
            field(
                1,
                [random, mix(!number)].map(u64::to_le_bytes).as_flattened(),
            ),
            field(2, &mix(random as usize).to_le_bytes()),
            field(5, format!("GET {route}").as_bytes()),
            vec![6 << 3, 2],
            time(7, end_ns - random % 90_000_000),
            time(8, end_ns),
            pairs(9, &attributes),
            field(15, &[3 << 3, 2 * u8::from(fails)]),
        ];
        field(2, &parts.concat())
    };
    let resource = [
        (
            "service.name",
            &*format!("service-{}", first / SPANS_PER_REQUEST % 10),
        ),
        ("service.version", "1.4.2"),
        (
            "service.instance.id",
            "6f1b8c1e-53a4-4c55-9d0e-2b7c0f6a91d3",
        ),
        ("telemetry.sdk.language", "python"),
        ("telemetry.sdk.name", "opentelemetry"),
        ("telemetry.sdk.version", "1.45.0"),
        ("host.name", "web-1"),
    ];
    let spans = Vec::from_iter((first..first + SPANS_PER_REQUEST).flat_map(span));
    field(
        1,
        &[field(1, &pairs(1, &resource)), field(2, &spans)].concat(),
    )
}

fn pairs(number: u8, all: &[(&str, &str)]) -> Vec<u8> {
    let pair = |(key, value): &(&str, &str)| {
        let value = field(2, &field(1, value.as_bytes()));
        field(number, &[field(1, key.as_bytes()), value].concat())
    };
    all.iter().flat_map(pair).collect()
}

/// A length-delimited field of protobuf.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let mut out = vec![number << 3 | 2];
    varint::push(&mut out, bytes.len() as u64);
    [&out[..], bytes].concat()
}
