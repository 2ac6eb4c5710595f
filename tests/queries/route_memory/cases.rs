//! The largest requests of each route.

use serde_json::json;
use streamgauge_protocol::compression::{Compression, compress};

/// Just below the limits of a body, of a declaration, and of what ingest takes.
const BODY_BYTES: usize = (1 << 20) - 4_096;
const DECLARATION_BYTES: usize = 250 << 10;
const UPLOAD_BYTES: usize = 31 << 20;
const DECOMPRESSED_BYTES: usize = 62 << 20;

/// A method and a target, a body, and the status of a request that has got its memory.
/// `RANGE` and `STEPS` stand for the times of the results.
#[rustfmt::skip]
pub const CASES: &[(&str, Body, u16)] = &[
    ("GET /", Empty, 200),
    ("GET /healthz", Empty, 200),
    ("GET /readyz", Empty, 200),
    ("GET /metrics", Empty, 200),
    ("GET /api/summary", Form, 200),
    ("GET /api/session", Empty, 200),
    ("POST /api/session", Empty, 400),
    ("GET /api/permissions?topic=t&group=g", Empty, 200),
    ("GET /api/quorum", Empty, 200),
    ("GET /api/partitions", Empty, 200),
    ("GET /api/brokers", Empty, 200),
    ("GET /api/brokers/1/assignment", Empty, 200),
    ("GET /api/derived", Empty, 200),
    ("GET /api/groups", Empty, 200),
    ("GET /api/groups/g", Empty, 404),
    ("POST /api/groups/g/offsets", Names("\"to\":\"latest\",\"topics\""), 404),
    ("DELETE /api/groups/g", Tree, 400),
    ("GET /api/links", Empty, 200),
    ("GET /api/links/l", Empty, 404),
    ("POST /api/links/l/accept-gaps", Tree, 404),
    ("POST /api/mirrors/promote", Names("\"topics\""), 400),
    ("POST /api/mirrors/t/promote", Tree, 400),

    ("GET /api/v1/query?query=count({__name__=~'wide.%2B'})&STEPS", Empty, 503),
    ("GET /api/v1/query?query=wide_c0%2Bwide_c1&STEPS", Empty, 200),
    ("GET /api/v1/query_range?query=wide_c0{ns='0'}*1e-300&STEPS", Empty, 200),
    ("GET /api/v1/series?match[]={__name__=~'wide.%2B'}&STEPS", Empty, 503),
    ("GET /api/v1/series?match[]=wide_c0&STEPS", Empty, 200),
    ("GET /api/v1/label/ns/values?STEPS", Empty, 200),
    ("POST /api/v1/labels", Selectors, 400),
    ("GET /api/v1/metadata", Empty, 200),
    ("GET /api/v1/rules", Empty, 200),
    ("GET /api/v1/alerts", Empty, 200),
    ("GET /api/v1/status/buildinfo", Empty, 200),
    ("POST /api/v1/query_exemplars", Form, 200),

    ("GET /api/topics", Empty, 200),
    ("GET /api/starters", Empty, 200),
    ("GET /api/starters/prometheus", Empty, 200),
    ("POST /api/topics", Text("name"), 400),
    ("GET /api/topics/t", Empty, 200),
    ("GET /api/topics/t/configs", Empty, 200),
    ("POST /api/topics/t/configs", Names("\"configs\""), 400),
    ("DELETE /api/topics/none", Tree, 400),
    ("POST /api/topics/large/records", Text("value"), 200),
    ("POST /api/topics/files/import?dry_run=true", Table, 200),
    ("POST /api/topics/files/import?name=a.csv&arg=--header=1", WideTable, 400),
    ("GET /api/topics/large/records?offset=0", Empty, 200),
    ("GET /api/topics/large/records?time=1&filter=x", Empty, 200),
    ("GET /api/topics/large/record?partition=0&offset=0", Empty, 200),
    ("GET /api/topics/large/tail?filter=x", Empty, 200),
    ("GET /api/topics/large/schema?partition=0&offset=0", Empty, 200),
    ("GET /api/topics/large/bounds?partition=0&start=0&end=1&bytes=9999999&field=[[%22t%22],%22json%22]", Empty, 200),
    ("GET /api/topics/wide/lookup?column.g=0&column.ns=0", Empty, 200),
    ("GET /api/topics/large/fields", Empty, 200),
    ("GET /api/topics/wide/results?limit=10000&RANGE", Empty, 200),
    ("GET /api/topics/wide/results/stream?from=1", Empty, 200),
    ("GET /api/topics/wide/extent", Empty, 200),
    ("GET /api/topics/wide/incomplete", Empty, 200),
    ("GET /api/topics/wide/chart?top=50&points=2000&RANGE", Empty, 200),
    ("GET /api/topics/wide/panel?type=table&top=50&RANGE", Empty, 200),
    ("GET /api/topics/wide/window?start=FIRST&group=%7B%22g%22:0,%22ns%22:0%7D", Empty, 200),
    ("GET /api/topics/wide/window/queries?column=c0&start=FIRST&end=FIRST0&group=%7B%22g%22:0,%22ns%22:0%7D", Empty, 200),
    ("GET /api/stream?watch=/api/topics/wide/results%3Flimit=10000", Empty, 200),

    ("POST /api/dashboards", Dashboard, 200),
    ("POST /api/dashboards/preview", Regexes, 400),
    ("GET /api/dashboards", Empty, 200),
    ("GET /api/dashboards/d", Empty, 200),
    ("GET /api/dashboards/d/variables?RANGE", Empty, 200),
    ("DELETE /api/dashboards/none", Tree, 404),

    ("POST /api/queries", Query, 200),
    ("POST /api/queries", LongQuery, 400),
    ("POST /api/queries/validate", LongQuery, 200),
    ("POST /api/queries/declaration", LongQuery, 400),
    ("POST /api/changes/validate", Changes, 200),
    ("POST /api/jobs", Regexes, 400),
    ("GET /api/jobs", Empty, 200),
    ("GET /api/jobs/wide", Empty, 200),
    ("GET /api/jobs/wide/declaration", Empty, 200),
    ("GET /api/jobs/alerts/usual", Empty, 404),
    ("POST /api/jobs/wide/accept-gap", Tree, 400),
    ("POST /api/jobs/wide/pause", Tree, 400),
    ("POST /api/jobs/wide/resume", Tree, 400),
    ("DELETE /api/jobs/wide", Tree, 400),

    ("GET /api/alerts?limit=10000", Empty, 200),
    ("GET /api/alerts/history?RANGE", Empty, 200),
    ("GET /api/alerts/route?label=Any", Form, 400),
    ("POST /api/alerts/test", Rules, 200),
    ("POST /api/alerts/dismiss", Names("\"matchers\""), 400),
    ("POST /api/receivers/r/test", Tree, 404),
    ("POST /api/silences/preview", Names("\"hours\":1,\"matchers\""), 400),
    ("POST /api/silences", Silence, 200),
    ("GET /api/silences", Empty, 200),
    ("DELETE /api/silences/999", Tree, 404),

    ("POST /api/v2/alerts", Alerts, 200),
    ("POST /api/v1/alerts", Alerts, 200),
    ("GET /api/v2/alerts", Empty, 200),
    ("GET /api/v2/alerts/groups", Empty, 200),
    ("POST /api/v2/silences", Text("comment"), 400),
    ("GET /api/v2/silences", Empty, 200),
    ("GET /api/v2/silence/999", Empty, 404),
    ("DELETE /api/v2/silence/999", Tree, 404),
    ("GET /api/v2/receivers", Empty, 200),
    ("GET /api/v2/status", Empty, 200),

    ("POST /subjects/s/versions", Schema, 200),
    ("POST /subjects/s", Schema, 200),
    ("POST /compatibility/subjects/s/versions", Schema, 200),
    ("POST /compatibility/subjects/s/versions/1", Schema, 200),
    ("GET /contexts", Empty, 200),
    ("GET /schemas", Empty, 200),
    ("GET /schemas/types", Empty, 200),
    ("GET /schemas/guids/g", Empty, 404),
    ("GET /schemas/guids/g/ids", Empty, 404),
    ("GET /schemas/ids/1", Empty, 200),
    ("GET /schemas/ids/1/schema", Empty, 200),
    ("GET /schemas/ids/1/subjects", Empty, 200),
    ("GET /schemas/ids/1/versions", Empty, 200),
    ("GET /schemas/ids/1/bundle", Empty, 200),
    ("GET /subjects", Empty, 200),
    ("GET /subjects/s/metadata", Empty, 200),
    ("GET /subjects/s/versions", Empty, 200),
    ("GET /subjects/s/versions/1", Empty, 200),
    ("GET /subjects/s/versions/1/schema", Empty, 200),
    ("GET /subjects/s/versions/1/referencedby", Empty, 200),
    ("DELETE /subjects/none/versions/1", Tree, 404),
    ("DELETE /subjects/none", Tree, 404),
    ("GET /config", Empty, 200),
    ("GET /config/s", Empty, 404),
    ("DELETE /config", Tree, 200),
    ("DELETE /config/s", Tree, 404),
    ("PUT /config", Tree, 422),
    ("PUT /config", LargeTree, 503),
    ("PUT /config/s", Tree, 422),
    ("GET /mode", Empty, 200),
    ("GET /mode/s", Empty, 404),
    ("DELETE /mode", Tree, 200),
    ("DELETE /mode/s", Tree, 404),
    ("PUT /mode", Tree, 422),
    ("PUT /mode/s", Tree, 422),

    ("POST /topics/large", Lines, 200),
    ("POST /topics/large", CompressedLines, 200),
    ("POST /topics/large/partitions/0", RestProxy, 200),
    ("POST /api/v1/write", Samples(60_000), 204),
    ("POST /v1/logs", Otlp(LOG), 200),
    ("POST /v1/traces", Otlp(SPAN), 200),
    ("POST /v1/metrics", Otlp(GAUGE), 200),
    ("GRPC /opentelemetry.proto.collector.logs.v1.LogsService/Export", Otlp(LOG), 200),
    ("GRPC /opentelemetry.proto.collector.trace.v1.TraceService/Export", Otlp(SPAN), 200),
    ("GRPC /opentelemetry.proto.collector.metrics.v1.MetricsService/Export", Otlp(GAUGE), 200),
];

/// The field numbers from an OTLP item to a text in it.
const LOG: &[u8] = &[5, 1];
const SPAN: &[u8] = &[5];
const GAUGE: &[u8] = &[5, 1, 7, 2, 1];

use Body::*;

#[derive(Debug, Clone, Copy)]
pub enum Body {
    Empty,
    /// The most parameters.
    Form,
    Selectors,
    /// The most JSON values that the budget allows, and the most that a body can have.
    Tree,
    LargeTree,
    /// A member with one text, or with a list of them.
    Text(&'static str),
    Names(&'static str),
    Dashboard,
    Regexes,
    Changes,
    Rules,
    Silence,
    Alerts,
    Query,
    LongQuery,
    Schema,
    /// The largest file of an import, and the one with the most cells in a row.
    Table,
    WideTable,
    Lines,
    CompressedLines,
    RestProxy,
    Samples(usize),
    Otlp(&'static [u8]),
}

impl Body {
    pub fn content_type(self) -> &'static str {
        match self {
            Form | Selectors => "application/x-www-form-urlencoded",
            Lines | CompressedLines => "application/x-ndjson",
            RestProxy => "application/vnd.kafka.json.v2+json",
            Samples(_) | Otlp(_) => "application/x-protobuf",
            _ => "application/json",
        }
    }

    pub fn bytes(self) -> Vec<u8> {
        let line = format!("{{\"value\":\"{}\"}}\n", "x".repeat(10_000));
        let declaration = |text: String| json!({ "declaration": text }).to_string();
        let text = match self {
            Empty => String::new(),
            Table => fill(&line, 15 << 20),
            WideTable => fill("1,", 127 << 10) + "\n" + &fill("2,", 127 << 10),
            Form => fill("a&", BODY_BYTES),
            Selectors => numbered("match[]={a=~'#b{20000}'}&", BODY_BYTES / 4 * 3),
            Tree => format!("{{\"a\":[{}0]}}", fill("[0],", 300_000)),
            LargeTree => format!("{{\"a\":[{}0]}}", fill("[0],", BODY_BYTES)),
            Text(member) => json!({ member: fill("x", BODY_BYTES) }).to_string(),
            Names(members) => format!("{{{members}:[{}\"a\"]}}", fill("\"a\",", BODY_BYTES)),
            Dashboard => declaration(format!(
                "dashboard: d\nvariables: [g]\ncharts: [{{ topic: wide }}]\n{}",
                fill("#\n", DECLARATION_BYTES)
            )),
            Regexes => declaration(regexes()),
            Changes => {
                let configs = json!({ "aggregation": regexes() });
                json!({ "changes": vec![json!({ "topic": "r", "is_new": true, "configs": configs }); 4] }).to_string()
            }
            Rules => declaration(super::RULES.to_owned()),
            Silence => json!({ "hours": 1, "matchers": vec!["g=~\"a{20000}\""; 7] }).to_string(),
            Alerts => {
                let alert = json!({ "labels": { "a": "#", "b": fill("x", 1_000) } });
                format!(
                    "[{}{alert}]",
                    numbered(&format!("{alert},"), 4 * BODY_BYTES)
                )
            }
            Query => {
                json!({ "sql": "SELECT window_end, g, max(c0) FROM wide GROUP BY window_end, g" })
                    .to_string()
            }
            LongQuery => {
                let sql = format!("SELECT {}1 FROM t", fill("1,", BODY_BYTES));
                json!({ "sql": sql, "topic": "q" }).to_string()
            }
            Schema => {
                let fields = numbered(r#"{"name":"f#","type":"int"},"#, BODY_BYTES / 3 * 2);
                let schema = format!(
                    r#"{{"type":"record","name":"r","fields":[{}]}}"#,
                    fields.trim_end_matches(',')
                );
                json!({ "schema": schema }).to_string()
            }
            Lines => fill(&line, UPLOAD_BYTES),
            CompressedLines => {
                return packed(
                    Compression::Zstd,
                    fill(&line, DECOMPRESSED_BYTES).as_bytes(),
                );
            }
            RestProxy => format!(
                "{{\"records\":[{}{line}]}}",
                fill(&format!("{line},"), UPLOAD_BYTES)
            ),
            Samples(count) => return samples(count),
            Otlp(path) => {
                let item = field(
                    2,
                    &path
                        .iter()
                        .rfold(vec![b'x'; 10_000], |it, number| field(*number, &it)),
                );
                return field(1, &field(2, &item.repeat(UPLOAD_BYTES / item.len())));
            }
        };
        text.into_bytes()
    }
}

fn fill(part: &str, bytes: usize) -> String {
    part.repeat(bytes / part.len())
}

/// Like [`fill`], with another number for each `#`.
fn numbered(part: &str, bytes: usize) -> String {
    let count = bytes / (part.len() + 4 * part.matches('#').count());
    (0..count)
        .map(|number| part.replace('#', &number.to_string()))
        .collect()
}

fn regexes() -> String {
    let calls = ["b", "c", "d"].map(|it| format!("regexp_extract(a, '#{it}{{20000}}')"));
    let column = format!("  c#: concat({})\n", calls.join(", "));
    let columns = String::from_iter((0..100).map(|it| column.replace('#', &it.to_string())));
    format!("topic: r\nfrom: {{ topic: t }}\nselect:\n{columns}")
}

fn packed(codec: Compression, bytes: &[u8]) -> Vec<u8> {
    compress(codec, bytes).unwrap()
}

/// Series of 1 KB with one sample each.
fn samples(count: usize) -> Vec<u8> {
    let label = |name: &[u8], value: &[u8]| field(1, &[field(1, name), field(2, value)].concat());
    let sample = field(2, &[&[0x10][..], &varint(1_700_000_000_000)].concat());
    let series = [
        label(b"__name__", b"up"),
        label(b"pad", &[b'x'; 1_000]),
        sample,
    ];
    snap::raw::Encoder::new()
        .compress_vec(&field(1, &series.concat()).repeat(count))
        .unwrap()
}

fn field(number: u8, content: &[u8]) -> Vec<u8> {
    [
        &[number << 3 | 2][..],
        &varint(content.len() as u64),
        content,
    ]
    .concat()
}

fn varint(number: u64) -> Vec<u8> {
    match number {
        ..0x80 => vec![number as u8],
        _ => [vec![number as u8 | 0x80], varint(number >> 7)].concat(),
    }
}
