use proptest::prelude::*;
use serde_json::{Value, json};
use streamgauge_protocol::batch::validate::{ValidationRules, validate};
use streamgauge_protocol::batch::{BatchHeader, BatchRecords, TimestampType};
use streamgauge_protocol::compression::compress;
use streamgauge_protocol::partitioner::partition_for_key;

use super::otlp::{Encoding, Signal};
use super::*;

pub(crate) const NOW_MS: i64 = 1_767_268_800_000;
const LIMIT: usize = 1 << 20;
const LINES: Format = Format::JsonLines {
    key: None,
    is_declared: false,
};
const SIGNALS: [Signal; 3] = [Signal::Logs, Signal::Traces, Signal::Metrics];

#[derive(Debug, PartialEq)]
struct Stored {
    partition: i32,
    timestamp: i64,
    key: Option<String>,
    value: Option<String>,
}

pub(crate) fn topic() -> Destination {
    Destination {
        partition_count: 4,
        partition: 2,
        is_partition_fixed: false,
        rules: ValidationRules {
            batch_bytes_max: 2000,
            compression: None,
            compression_level: None,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 3_600_000,
            compacted: false,
            produce_version: 13,
        },
        now_ms: NOW_MS,
    }
}

fn store_in(to: &Destination, format: &Format, body: &[u8]) -> Result<Vec<Stored>, Error> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut stored = Vec::new();
    for (partition, batches) in decode(body, None, format, to, LIMIT)?.by_partition {
        for batch in batches {
            assert!(batch.bytes.len() <= to.rules.batch_bytes_max);
            validate(batch.bytes.clone(), &to.rules, NOW_MS).unwrap();
            let records = BatchRecords::open(&batch.bytes, LIMIT).unwrap();
            stored.extend(records.iter().map(Result::unwrap).map(|record| Stored {
                partition,
                timestamp: record.timestamp,
                key: record.key.map(text),
                value: record.value.map(text),
            }));
        }
    }
    Ok(stored)
}

fn store(format: &Format, body: impl AsRef<[u8]>) -> Vec<Stored> {
    store_in(&topic(), format, body.as_ref()).unwrap()
}

fn values(format: &Format, body: impl AsRef<[u8]>) -> Vec<String> {
    let stored = store(format, body).into_iter();
    stored.map(|record| record.value.unwrap()).collect()
}

#[track_caller]
fn assert_rejected(format: &Format, body: impl AsRef<[u8]>, beginning: &str) {
    let error = store_in(&topic(), format, body.as_ref()).unwrap_err();
    assert!(error.to_string().starts_with(beginning), "{error}");
}

#[test]
fn a_file_gives_the_same_records_however_it_was_saved_or_sent() {
    let lines = [r#"{"a":19.90,"b":"Köln \" \\"}"#, r#"{"c":[1,{}]}"#];
    let [first, second] = lines;
    let windows = format!("\u{feff}{first}\r\n\r\n{second}\r\n");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(bytes).collect();
    let indented =
        "[\n {\n  \"a\": 19.90,\n  \"b\": \"Köln \\\" \\\\\"\n },\n {\"c\":\n[1, {}]}\n]\n";
    let gzip = |text: &str| compress(Compression::Gzip, text.as_bytes()).unwrap();
    let bodies: [Vec<u8>; 12] = [
        lines.join("\n").into(),
        lines.join("\r").into(),
        lines.concat().into(),
        format!("\u{feff}{first}\n\u{feff}{second}").into(),
        format!("  {first} \t\n{second}\n\n").into(),
        format!("[{first},{second}]").into(),
        indented.into(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
        [gzip(&format!("\u{feff}{first}\n")), gzip(second)].concat(),
        compress(Compression::Zstd, windows.as_bytes()).unwrap(),
        windows.clone().into(),
    ];
    for body in bodies {
        assert_eq!(values(&LINES, &body), lines, "{body:?}");
    }
    let others = ["1", "\"a\"", "[{}]", "null", "{ \"a\": 1 }"];
    assert_eq!(values(&LINES, others.join("\n")), others);
    assert_eq!(values(&LINES, "[1, 2]"), ["[1, 2]"]);
    let declared = Format::JsonLines {
        key: None,
        is_declared: true,
    };
    assert_eq!(values(&declared, "[{},{}]"), ["[{},{}]"]);
    assert_eq!(values(&Format::Text, indented), lines);
    assert_eq!(values(&Format::Text, "[1] a\r[2] b"), ["[1] a", "[2] b"]);
    assert_eq!(values(&Format::Text, "\u{feff}a,b\r\n\n c"), ["a,b", " c"]);
}

#[test]
fn an_invalid_line_is_named() {
    let long = format!("{{\"a\":\"{}\"}}", "x".repeat(1950));
    for (line, reason) in [
        (&b"{\"a\":"[..], "is not valid JSON"),
        (b"{\"a\":\"b", "is not valid JSON"),
        (b"{\"a\":NaN}", "is not valid JSON"),
        (b"{},", "is not valid JSON"),
        (b"200 404", "is not valid JSON"),
        (b"{} 1", "is not valid JSON"),
        (b"GET /", "is not valid JSON"),
        (b"{\"a\":\"K\xf6ln\"}", "is not UTF-8"),
        (long.as_bytes(), "makes a record larger than"),
    ] {
        let body = [b"{}\r\n\n", line, b"\n{}\n{}"].concat();
        assert_rejected(&LINES, body, &format!("line 3 {reason}"));
    }
    assert_rejected(&LINES, b"\xff\xfe1\0\n\0\0\xd8", "line 2 is damaged UTF-16");
    let position = "line 3 is not valid JSON: expected `:` at line 3 column 5";
    assert_rejected(&LINES, "{\"a\":1}\n{}\n{\"a\"}\n".repeat(9), position);
    assert_rejected(
        &Format::Text,
        b"PK\x03\x04",
        "the body is in the zip format",
    );
    assert_rejected(&LINES, " \n", "the body has no records");
    assert_rejected(&Format::Text, "\r\n", "the body has no records");
    assert_rejected(&Format::Text, format!("a\n{long}"), "line 2 makes a record");
    let gzip = compress(Compression::Gzip, b"{}").unwrap();
    assert_rejected(&LINES, &gzip[..gzip.len() - 1], "the body's gzip data is");
}

#[test]
fn a_field_becomes_the_key_and_chooses_the_partition() {
    let keyed = Format::JsonLines {
        key: Some("user.id".to_owned()),
        is_declared: false,
    };
    for (line, key) in [
        (r#"{"user":{"name":"x","id":"\u00e9"}}"#, "é"),
        (r#"{"user":1,"users":2, "user" : { "id" : 17 }}"#, "17"),
        (r#"{"user.id":"flat"}"#, "flat"),
    ] {
        let stored = store(&keyed, line).remove(0);
        assert_eq!(stored.key.as_deref(), Some(key));
        assert_eq!(stored.partition, partition_for_key(key.as_bytes(), 4));
    }
    assert_rejected(&keyed, r#"{"user":["id",1]}"#, "line 1 has no \"user.id\"");
    assert_rejected(&keyed, r#"{"user":{"id":{}}}"#, "line 1 has an object");
    assert_eq!(store(&LINES, "{}")[0].partition, 2);
}

#[test]
fn the_settings_of_the_topic_apply() {
    let mut to = topic();
    to.rules.compression = Some(Compression::Lz4);
    let batches = decode(b"{}", None, &LINES, &to, LIMIT).unwrap();
    let header = BatchHeader::parse(&batches.by_partition[&2][0].bytes).unwrap();
    assert_eq!(header.compression().unwrap(), Compression::Lz4);
    to.rules.compression = Some(Compression::Zstd);
    let lines = String::from_iter((0..40).map(|at| format!("{{\"square\":{}}}\n", at * at)));
    let [loose, tight] = [-50, 3].map(|level| {
        to.rules.compression_level = Some(level);
        let batches = decode(lines.as_bytes(), None, &LINES, &to, LIMIT);
        batches.unwrap().bytes
    });
    assert!(tight < loose, "{tight} {loose}");
    to.rules.compacted = true;
    let error = store_in(&to, &LINES, b"\n{}").unwrap_err().to_string();
    assert!(error.starts_with("line 2 has no key"), "{error}");
}

#[test]
fn bodies_that_grow_are_stopped_at_the_limits() {
    let bomb = compress(Compression::Gzip, &vec![b' '; LIMIT + 1]).unwrap();
    assert_rejected(&LINES, bomb, "the decoded body is larger than 1048576");
    let tiny = "1\n".repeat(LIMIT / 2);
    assert_rejected(
        &LINES,
        tiny,
        "the records of the body take more than 2097152",
    );
    // Each span repeats the resource.
    let resource = json!({ "attributes": [{ "key": "x".repeat(1000) }] });
    let spans = json!([{ "spans": vec![json!({}); 3000] }]);
    let request = json!({ "resourceSpans": [{ "resource": resource, "scopeSpans": spans }] });
    let traces = Format::Otlp(Signal::Traces, Encoding::Json);
    assert_rejected(&traces, request.to_string(), "the records of the body take");
    let many = format!("{{\"records\":[{}{{}}]}}", "{},".repeat(100_000));
    let proxy = Format::RestProxy(Embedded::Json);
    assert_rejected(&proxy, many, "the body has more than 100000 records");
}

#[test]
fn rest_proxy_requests_have_keys_partitions_and_tombstones() {
    let [json, binary] = [Embedded::Json, Embedded::Binary].map(Format::RestProxy);
    let body = r#"{"records": [{"key": "k", "value": {"a": 1.50, "b": " "}, "partition": 3},
        {"key": [1, 2], "value": null, "partition": 0}, {"value": 7, "partition": null}]}"#;
    let stored = store(&json, body);
    let stored = stored.iter();
    let stored = stored.map(|it| (it.partition, it.key.as_deref(), it.value.as_deref()));
    let expected = [
        (0, Some("[1,2]"), None),
        (2, None, Some("7")),
        (3, Some("\"k\""), Some(r#"{"a":1.50,"b":" "}"#)),
    ];
    assert_eq!(stored.collect::<Vec<_>>(), expected);
    let batches = decode(body.as_bytes(), None, &json, &topic(), LIMIT).unwrap();
    assert_eq!(batches.order, [3, 0, 2]);
    let escaped = store(&json, r#"{"records":[{"key":"K\u00f6ln\/\n"}]}"#);
    assert_eq!(escaped[0].key.as_deref(), Some(r#""Köln/\n""#));
    let encoded = r#"{"records":[{"value":"Pz8\/"},{"value":"YQ"},{"value":""}]}"#;
    assert_eq!(values(&binary, encoded), ["???", "a", ""]);

    for (record, reason) in [
        (r#"{"value":1234}"#, "has a value that is not a base64"),
        (r#"{"key":"a b"}"#, "has a key that is not a base64"),
        (r#"{"partition":4}"#, "is for partition 4"),
        (r#"{"partition":"a"}"#, "has an invalid partition"),
        (r#"{"valeu":"YQ"}"#, "has the unknown member \"valeu\""),
        ("1", "is not an object"),
    ] {
        let body = format!("{{\"records\":[{{}},\n\n{record}]}}");
        assert_rejected(&binary, body, &format!("record 2 on line 3 {reason}"));
    }
    assert_rejected(&json, r#"{"value":1}"#, "the body must have the form");
    assert_rejected(&LINES, body, "the body looks like a REST Proxy request");
    assert_eq!(store(&LINES, r#"{"records":[{"time":1}]}"#).len(), 1);
}

#[test]
fn keys_and_values_of_rest_proxy_keep_their_digits() {
    let sent =
        r#"{"n": "\u00e9\ud83d\ude42", "id": 12345678901234567890123, "\/": [1.50, "\ud800"]}"#;
    let body = format!(r#"{{"records":[{{"key":{sent},"value":{sent}}}]}}"#);
    let stored = store(&Format::RestProxy(Embedded::Json), body).remove(0);
    let key = r#"{"n":"é🙂","id":12345678901234567890123,"/":[1.50,"\ud800"]}"#;
    assert_eq!(stored.key.as_deref(), Some(key));
    assert_eq!(stored.value, Some(sent.replace(' ', "")));
}

#[test]
fn a_text_body_may_have_line_breaks_in_quotes() {
    let records = ["id,note", "1,\"a\n\nb\"", "2,\"stray", "3,c"];
    for end in ["\n", "\r\n", "\r"] {
        let body = records.join("\n").replace('\n', end) + end;
        assert_eq!(values(&Format::Text, body), records);
    }
}

#[test]
fn headers_count_towards_the_size_of_batches() {
    let value = Some(&[b'x'; 600][..]);
    let headers = [Header { key: "h", value }];
    let body = "{}\n".repeat(10);
    let decoded = decode_with_headers(body.as_bytes(), None, &LINES, &topic(), LIMIT, &headers);
    let batches = &decoded.unwrap().0.by_partition[&2];
    assert_eq!(batches.iter().map(|it| it.records).sum::<i32>(), 10);
    assert!(
        batches
            .iter()
            .all(|it| (600..=2000).contains(&it.bytes.len()))
    );
}

fn logs(records: Value) -> String {
    json!({ "resourceLogs": [{ "scopeLogs": [{ "logRecords": records }] }] }).to_string()
}

#[test]
fn the_time_of_a_log_record_is_the_timestamp_if_the_topic_accepts_it() {
    let stored = store(
        &Format::Otlp(Signal::Logs, Encoding::Json),
        logs(json!([
            { "timeUnixNano": "1767268700000000001", "observedTimeUnixNano": 5 },
            { "observedTimeUnixNano": 1_767_268_600_000_000_000_u64 },
            {},
            { "timeUnixNano": "1767368800000000000" },
        ])),
    );
    let times = stored.iter().map(|record| {
        let value: Value = serde_json::from_str(record.value.as_ref().unwrap()).unwrap();
        format!("{} {}", record.timestamp - NOW_MS, value["time"])
    });
    let expected = [
        "-100000 \"2026-01-01T11:58:20.000000001Z\"",
        "-200000 \"2026-01-01T11:56:40.000000000Z\"",
        "0 \"2026-01-01T12:00:00.000000000Z\"",
        "0 \"2026-01-02T15:46:40.000000000Z\"",
    ];
    assert_eq!(times.collect::<Vec<_>>(), expected);
}

#[test]
fn the_key_of_a_series_ignores_the_order_of_attributes_and_never_changes() {
    let key = |pairs: [(&str, i32); 2]| {
        let pairs = pairs.map(|(key, value)| json!({ "key": key, "value": { "intValue": value } }));
        let metric = json!({ "name": "m", "gauge": { "dataPoints": [{ "attributes": pairs }] } });
        let request = json!({ "resourceMetrics": [{ "scopeMetrics": [{ "metrics": [metric] }] }] });
        let format = Format::Otlp(Signal::Metrics, Encoding::Json);
        store(&format, request.to_string()).remove(0).key.unwrap()
    };
    assert_eq!(key([("a", 1), ("b", 2)]), "m/f667b113edd3aa04");
    assert_eq!(key([("a", 1), ("b", 2)]), key([("b", 2), ("a", 1)]));
    assert_ne!(key([("a", 1), ("b", 2)]), key([("a", 2), ("b", 1)]));
}

#[test]
fn what_is_not_otlp_of_the_routes_signal_is_rejected() {
    let [log_json, trace_json, _] = SIGNALS.map(|signal| Format::Otlp(signal, Encoding::Json));
    let request = logs(json!([{ "timeUnixNano": 1, "body": { "stringValue": "a" } }]));
    let invalid = "the body is not valid OTLP JSON:";
    let missing = format!("{invalid} missing field `resourceSpans`");
    assert_rejected(&trace_json, &request, &missing);
    let id = "log record 1 has \"abc\" as its traceId; send 32 hexadecimal digits";
    assert_rejected(&log_json, logs(json!([{ "traceId": "abc" }])), id);
    let body = "log record 1 has a string as its body; send an object with members such as";
    assert_rejected(&log_json, logs(json!([{ "body": "a" }])), body);
    assert_rejected(&log_json, logs(json!([{}, "a"])), invalid);
    assert_rejected(&log_json, r#"{"later":1}"#, "the body has no resourceLogs");
    assert!(store(&log_json, "{}").is_empty());
    assert_eq!(store(&log_json, format!("{request}\n{request}\n")).len(), 2);

    let (protobuf, _) = otlp::from_json(&request, Signal::Logs, LIMIT).unwrap();
    let [log, trace, metric] = SIGNALS.map(|signal| Format::Otlp(signal, Encoding::Protobuf));
    assert_eq!(store(&log, &protobuf).len(), 1);
    assert_rejected(&trace, &protobuf, "span 1 is not valid OTLP protobuf");
    assert_rejected(&metric, &protobuf, "data point 1 is not valid OTLP");
    assert_rejected(&log, &protobuf[..protobuf.len() - 1], "log record 1 is not");
    let wrap = |inner, _| json!({ "arrayValue": { "values": [inner] } });
    let deep = logs(json!([{}, { "body": (0..33).fold(json!({}), wrap) }]));
    assert_rejected(&log_json, deep, "log record 2 has a value that is nested");
}

/// The number of records that an OTLP request in JSON stores and loses, and the cause.
fn outcome(signal: Signal, request: &str) -> (i32, usize, String) {
    let format = Format::Otlp(signal, Encoding::Json);
    let (batches, rejected) =
        decode_partially(request.as_bytes(), None, &format, &topic(), LIMIT).unwrap();
    let batches = batches.by_partition.values().flatten();
    let (lost, cause) = rejected
        .map(|it| (it.items, it.cause.to_string()))
        .unwrap_or_default();
    (batches.map(|batch| batch.records).sum(), lost, cause)
}

#[test]
fn json_nests_as_deeply_as_protobuf_and_a_deeper_value_costs_only_its_item() {
    for (open, close) in [
        (r#"{"arrayValue":{"values":["#, "]}}"),
        (r#"{"kvlistValue":{"values":[{"key":"k","value":"#, "}]}}"),
    ] {
        for (depth, expected) in [(32, (2, 0)), (33, (1, 1)), (10_000, (1, 1))] {
            let value = format!("{}{{}}{}", open.repeat(depth), close.repeat(depth));
            let request = logs(json!([{ "body": "?" }, {}])).replace("\"?\"", &value);
            let (stored, lost, cause) = outcome(Signal::Logs, &request);
            assert_eq!((stored, lost), expected, "{depth}: {cause}");
            assert_eq!(cause.contains("32 levels deep"), lost > 0);
        }
    }
}

#[test]
fn a_json_value_that_does_not_fit_its_field_rejects_the_items_that_have_it() {
    // The faulty members follow the items, which are converted by then.
    let request = r#"{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"sum":{"dataPoints":[{},
        {"asInt":1}],"isMonotonic":true},"unit":"s"},{"gauge":{"dataPoints":[{}]}}],
        "scope":{"name":"a"}},{"metrics":[{"gauge":{"dataPoints":[{}]}}]}],
        "resource":{"attributes":[]}},{"scopeMetrics":[{"metrics":[{"gauge":{"dataPoints":[{}]}}]}]}
        ]}"#;
    for (good, bad, lost, cause) in [
        (":1}", ":1e30}", 1, "data point 2 has 1e30 as its asInt"),
        ("true", "2", 2, "the metric of data point 1 has 2 as"),
        ("\"s\"", "{}", 2, "the metric of data point 1 has {} as"),
        ("\"a\"", "1", 3, "the scope of data point 1 has 1 as"),
        ("[]", "[1]", 4, "the resource of data point 1 has a number"),
    ] {
        let found = outcome(Signal::Metrics, &request.replace(good, bad));
        assert_eq!((found.0, found.1), (5 - lost as i32, lost), "{cause}");
        assert!(found.2.starts_with(cause), "{found:?}");
    }
    let twice = request.replace(":1}", ":0.5}").replace("[]", "[1]");
    assert_eq!(outcome(Signal::Metrics, &twice).1, 4);
}

#[test]
fn a_record_near_the_size_limit_is_stored_or_rejected_alone() {
    let format = Format::Otlp(Signal::Logs, Encoding::Json);
    let mut state = 1_u64;
    let mut letter = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        char::from(b'0' + (state >> 33) as u8 % 43)
    };
    let noise: String = (0..2000).map(|_| letter()).collect();
    for compression in [None, Some(Compression::Lz4), Some(Compression::Snappy)] {
        let mut to = topic();
        to.rules.compression = compression;
        let mut rejections = 0;
        for length in 1800..1900 {
            let body = logs(json!([{}, { "body": { "stringValue": noise[..length] } }, {}]));
            let (batches, rejected) =
                decode_partially(body.as_bytes(), None, &format, &to, LIMIT).unwrap();
            let mut items = rejected.map_or(0, |rejected| rejected.items);
            assert!(items <= 1);
            rejections += items;
            for batch in &batches.by_partition[&2] {
                validate(batch.bytes.clone(), &to.rules, NOW_MS).unwrap();
                items += batch.records as usize;
            }
            assert_eq!(items, 3);
        }
        assert!((1..100).contains(&rejections));
    }
}

#[test]
fn rejected_items_count_towards_the_limit_of_a_request() {
    // The resource fits, but no span with it does.
    let resource = json!({ "attributes": [{ "key": "x".repeat(1950) }] });
    let spans = json!([{ "spans": vec![json!({}); 3000] }]);
    let request = json!({ "resourceSpans": [{ "resource": resource, "scopeSpans": spans }] });
    let traces = Format::Otlp(Signal::Traces, Encoding::Json);
    assert_rejected(&traces, request.to_string(), "the records of the body take");
}

#[test]
fn a_compacted_topic_rejects_a_span_without_a_key_and_any_request_with_logs() {
    let mut to = topic();
    to.rules.compacted = true;
    let decode = |signal, body: String| {
        let format = Format::Otlp(signal, Encoding::Json);
        decode_partially(body.as_bytes(), None, &format, &to, LIMIT)
    };
    let spans = json!([{ "spans": [{ "traceId": "1".repeat(32) }, {}] }]);
    let request = json!({ "resourceSpans": [{ "scopeSpans": spans }] });
    let (batches, rejected) = decode(Signal::Traces, request.to_string()).unwrap();
    assert_eq!(batches.by_partition.len(), 1);
    let cause = rejected.unwrap().cause.to_string();
    assert!(cause.starts_with("span 2 has no trace id"), "{cause}");
    assert!(decode(Signal::Logs, logs(json!([{}]))).is_err());
}

const SAMPLES: [&str; 3] = [
    r#"{"resourceLogs":[{"resource":{"attributes":[{"key":"service.name","value":{"stringValue":"a"}}]},
    "scopeLogs":[{"scope":{"name":"s"},"logRecords":[{"severityNumber":9,"spanId":"0123456789abcdef",
    "body":{"kvlistValue":{"values":[{"key":"k","value":{"arrayValue":{"values":[{"bytesValue":"YQ"},
    {"doubleValue":"NaN"},{"boolValue":true}]}}}]}}}]}]}]}"#,
    r#"{"resourceSpans":[{"scopeSpans":[{"spans":[{"name":"n","kind":2,"startTimeUnixNano":1,
    "endTimeUnixNano":2,"status":{"code":2},"events":[{"name":"e"}],"links":[{}]}]}]}]}"#,
    r#"{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":"n","histogram":{"dataPoints":[{
    "bucketCounts":[1,2],"explicitBounds":[0.5]}]}},{"exponentialHistogram":{"dataPoints":[{"scale":-1,
    "positive":{"bucketCounts":[1]}}]}},{"summary":{"dataPoints":[{"quantileValues":[{}]}]}}]}]}]}"#,
];

#[test]
fn a_histogram_keeps_its_valid_exemplars() {
    let point = |exemplars: Value| {
        let metric = json!({ "histogram": { "dataPoints": [{ "exemplars": exemplars }] } });
        let request = json!({ "resourceMetrics": [{ "scopeMetrics": [{ "metrics": [metric] }] }] });
        let stored = values(
            &Format::Otlp(Signal::Metrics, Encoding::Json),
            request.to_string(),
        );
        serde_json::from_str::<Value>(&stored[0]).unwrap()["exemplars"].take()
    };
    let trace_id = "0a".repeat(16);
    let exemplars = json!([{ "asDouble": 0.5, "traceId": trace_id, "spanId": "" }, { "asInt": 1 }]);
    assert_eq!(
        point(exemplars),
        json!([{ "value": 0.5, "trace_id": trace_id }])
    );
    assert_eq!(point(json!([{ "traceId": "?" }])), Value::Null);
}

#[test]
fn a_stored_request_is_told_from_other_values_and_has_a_limit() {
    for other in [
        "",
        "\n",
        "{\"time\":1}",
        "{\"resource\":{}}",
        "plain text",
        "\n{\"a\":1}",
    ] {
        assert!(
            otlp::flatten(other.as_bytes(), 0, LIMIT).is_none(),
            "{other:?}"
        );
    }
    let (protobuf, _) = otlp::from_json(SAMPLES[2], Signal::Metrics, LIMIT).unwrap();
    let flat = otlp::flatten(&protobuf, 0, 500).unwrap();
    assert_eq!(flat.unwrap_err(), Error::Expanded { bytes_max: 500 });
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_stored_request_gives_the_records_of_its_route(
        signal in 0..3_usize,
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..2),
    ) {
        let (sample, signal) = (SAMPLES[signal], SIGNALS[signal]);
        let (protobuf, _) = otlp::from_json(sample, signal, LIMIT).unwrap();
        let to = Destination { is_partition_fixed: true, ..topic() };
        for (encoding, mut body) in [(Encoding::Protobuf, protobuf), (Encoding::Json, sample.into())] {
            let stored = store_in(&to, &Format::Otlp(signal, encoding), &body).unwrap();
            let flat = otlp::flatten(&body, NOW_MS, LIMIT).unwrap().unwrap();
            let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
            let rows = flat.keys.into_iter().zip(flat.values).map(|(key, value)| (key.map(text), Some(text(value))));
            prop_assert_eq!(Vec::from_iter(rows), Vec::from_iter(stored.into_iter().map(|it| (it.key, it.value))));
            for (at, byte) in &changes {
                *at.get_mut(&mut body) = *byte;
            }
            let damaged = otlp::flatten(&body, NOW_MS, LIMIT).and_then(Result::ok);
            for value in damaged.into_iter().flat_map(|it| it.values) {
                prop_assert!(serde_json::from_slice::<serde::de::IgnoredAny>(&value).is_ok());
            }
        }
    }

    #[test]
    fn lines_keep_their_order_across_batches(lengths in prop::collection::vec(0..1900_usize, 1..40)) {
        let lines = lengths.iter().enumerate();
        let lines: Vec<String> = lines.map(|(at, n)| json!({ "n": at, "a": "x".repeat(*n) }).to_string()).collect();
        prop_assert_eq!(values(&LINES, lines.join("\n")), lines);
    }

    #[test]
    fn a_damaged_request_is_rejected_or_gives_valid_json(
        signal in 0..3_usize,
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
    ) {
        let (sample, signal) = (SAMPLES[signal], SIGNALS[signal]);
        let (protobuf, _) = otlp::from_json(sample, signal, LIMIT).unwrap();
        for (format, mut body) in [
            (Format::Otlp(signal, Encoding::Protobuf), protobuf),
            (Format::Otlp(signal, Encoding::Json), sample.into()),
            (LINES, sample.into()),
            (Format::RestProxy(Embedded::Json), br#"{"records":[{"key":"\\","value":[1, {}]}]}"#.into()),
        ] {
            for (at, byte) in &changes {
                *at.get_mut(&mut body) = *byte;
            }
            let stored = store_in(&topic(), &format, &body);
            prop_assert!(!changes.is_empty() || stored.as_ref().is_ok_and(|all| !all.is_empty()));
            for value in stored.into_iter().flatten().filter_map(|record| record.value) {
                prop_assert!(serde_json::from_str::<serde::de::IgnoredAny>(&value).is_ok(), "{}", value);
            }
        }
    }
}
