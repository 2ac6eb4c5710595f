use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::{Value, json};
use streamgauge_protocol::batch::BatchRecords;
use streamgauge_protocol::compression::{Compression, compress};

use super::histogram::BUCKETS_MAX;
use super::series::LABELS_MAX;
use super::{Accepted, Version};
use crate::otlp::wire::{FIXED_64, VARINT, put_bytes, put_tag, put_varint};
use crate::tests::{NOW_MS, topic};
use crate::{Error, decode_remote_write};

const VERSIONS: [Version; 2] = [Version::V1, Version::V2];
const LIMIT: usize = 1 << 20;
const NOON: &str = "2026-01-01T12:00:00.000000000Z";
const STALE: f64 = f64::from_bits(0x7ff0_0000_0000_0002);

/// Builds a protobuf message.
#[derive(Debug, Clone, Default)]
struct Proto(Vec<u8>);

impl Proto {
    fn int(mut self, field: u32, value: i64) -> Proto {
        put_tag(&mut self.0, field, VARINT);
        put_varint(&mut self.0, value.cast_unsigned());
        self
    }

    fn sint(self, field: u32, value: i64) -> Proto {
        self.int(field, value << 1 ^ value >> 63)
    }

    fn double(mut self, field: u32, value: f64) -> Proto {
        put_tag(&mut self.0, field, FIXED_64);
        self.0.extend(value.to_le_bytes());
        self
    }

    fn bytes(mut self, field: u32, bytes: &[u8]) -> Proto {
        put_bytes(&mut self.0, field, bytes);
        self
    }

    /// A span with its deltas, on the side whose spans are in `field`.
    fn span(self, field: u32, offset: i64, deltas: &[i64]) -> Proto {
        let span = Proto::default().sint(1, offset).int(2, deltas.len() as i64);
        let add = |all: Proto, delta: &i64| all.sint(field + 1, *delta);
        deltas.iter().fold(self.bytes(field, &span.0), add)
    }
}

#[derive(Debug, Clone, Default)]
struct Series {
    labels: Vec<(Vec<u8>, Vec<u8>)>,
    samples: Vec<Proto>,
    histograms: Vec<Proto>,
    exemplars: usize,
    /// Fields of 2.0 only.
    more: Proto,
}

fn sample(time_ms: i64, value: f64) -> Proto {
    Proto::default().double(1, value).int(2, time_ms)
}

fn series(labels: &[(&str, &str)]) -> Series {
    let owned = |(name, value): &(&str, &str)| (Vec::from(*name), Vec::from(*value));
    Series {
        labels: labels.iter().map(owned).collect(),
        samples: vec![sample(NOW_MS, 1.5)],
        ..Series::default()
    }
}

fn named(name: &str) -> Series {
    series(&[("__name__", name)])
}

fn histogram(schema: i64, count: i64) -> Proto {
    let histogram = Proto::default().int(1, count).double(3, 2.5);
    histogram.sint(4, schema).int(15, NOW_MS)
}

fn of_histogram(histogram: Proto) -> Series {
    Series {
        samples: Vec::new(),
        histograms: vec![histogram],
        ..named("h")
    }
}

/// In 2.0, the symbols follow the series, and the second one is `seconds`.
fn request(version: Version, all: &[Series]) -> Vec<u8> {
    let (mut request, mut symbols) = (Proto::default(), vec![&b""[..], b"seconds"]);
    let [field, histograms, exemplars] = match version {
        Version::V1 => [1, 4, 3],
        Version::V2 => [5, 3, 4],
    };
    for series in all {
        let (mut message, mut references) = (Vec::new(), Vec::new());
        for (name, value) in &series.labels {
            if version == Version::V1 {
                let label = Proto::default().bytes(1, name).bytes(2, value);
                put_bytes(&mut message, 1, &label.0);
                continue;
            }
            for text in [name, value] {
                put_varint(&mut references, symbols.len() as u64);
                symbols.push(text);
            }
        }
        if version == Version::V2 {
            put_bytes(&mut message, 1, &references);
            message.extend(&series.more.0);
        }
        (series.samples.iter()).for_each(|it| put_bytes(&mut message, 2, &it.0));
        (series.histograms.iter()).for_each(|it| put_bytes(&mut message, histograms, &it.0));
        (0..series.exemplars).for_each(|_| put_bytes(&mut message, exemplars, &[]));
        request = request.bytes(field, &message);
    }
    match version {
        Version::V1 => request.0,
        Version::V2 => (symbols.iter()).fold(request, |all, it| all.bytes(4, it)).0,
    }
}

#[derive(Debug, PartialEq)]
struct Outcome {
    /// Keys and values, in the order of the request.
    records: Vec<(String, Value)>,
    accepted: Accepted,
    rejected: Option<(usize, String)>,
}

fn write(version: Version, request: &[u8]) -> Result<Outcome, Error> {
    let mut to = topic();
    (to.partition_count, to.rules.batch_bytes_max) = (1, 100_000);
    let body = compress(Compression::Snappy, request).unwrap();
    let (batches, accepted, rejected) = decode_remote_write(&body, version, &to, LIMIT)?;
    let mut records = Vec::new();
    for batch in batches.by_partition.into_values().flatten() {
        for record in BatchRecords::open(&batch.bytes, LIMIT).unwrap().iter() {
            let record = record.unwrap();
            let key = String::from_utf8(record.key.unwrap().to_vec()).unwrap();
            records.push((key, serde_json::from_slice(record.value.unwrap()).unwrap()));
        }
    }
    assert_eq!(records.len(), accepted.samples + accepted.histograms);
    Ok(Outcome {
        records,
        accepted,
        rejected: rejected.map(|it| (it.items, it.cause.to_string())),
    })
}

/// Both versions must give the same outcome.
fn write_both(all: &[Series]) -> Outcome {
    let [first, second] = VERSIONS.map(|it| write(it, &request(it, all)).unwrap());
    assert_eq!(first, second);
    first
}

/// The fields of a record besides those that all have.
fn own_fields(outcome: Outcome) -> Value {
    assert_eq!(outcome.rejected, None);
    let [(_, mut record)] = outcome.records.try_into().unwrap();
    for common in ["name", "time", "attributes", "resource"] {
        record.as_object_mut().unwrap().remove(common).unwrap();
    }
    record
}

#[test]
fn a_sample_is_a_point_and_a_stale_marker_has_no_value() {
    let values = [0.25, f64::NAN, f64::NEG_INFINITY, STALE];
    let up = Series {
        samples: values.map(|value| sample(NOW_MS, value)).into(),
        exemplars: 2,
        ..series(&[("__name__", "up"), ("instance", "a:1"), ("job", "node")])
    };
    let outcome = write_both(&[up]);
    assert_eq!((outcome.accepted.exemplars, &outcome.rejected), (2, &None));
    let stale = json!({
        "time": NOON, "service": "node", "name": "up", "resource": {},
        "attributes": { "instance": "a:1", "job": "node" },
    });
    // The key must stay the same in all releases.
    let mut expected = vec![("up/76c55d744d56fda3".to_owned(), stale); 4];
    for (record, value) in expected.iter_mut().zip([Some(0.25), None, None]) {
        record.1["value"] = json!(value);
    }
    assert_eq!(outcome.records, expected);
}

#[test]
fn the_metadata_of_2_0_gives_the_type_the_unit_and_the_start() {
    let sum = |it: bool| json!({ "type": "sum", "temporality": "cumulative", "monotonic": it });
    let gauge = || json!({ "type": "gauge" });
    for (name, metric_type, mut expected) in [
        ("a_total", 1, sum(true)),
        ("a_created", 1, gauge()),
        ("a_sum", 2, gauge()),
        ("a_bucket", 3, sum(true)),
        ("a_sum", 3, sum(false)),
        ("a_bucket", 4, gauge()),
        ("a_count", 5, sum(true)),
        ("a", 5, gauge()),
        ("a_total", 0, json!({})),
        ("a", 99, json!({})),
    ] {
        let metadata = Proto::default().int(1, metric_type).int(4, 1);
        let mut series = named(name);
        series.more = Proto::default().bytes(5, &metadata.0);
        match metric_type % 2 {
            0 => series.more = series.more.int(6, NOW_MS),
            _ => series.samples = vec![sample(NOW_MS, 1.5).int(3, NOW_MS)],
        }
        let found = own_fields(write(Version::V2, &request(Version::V2, &[series])).unwrap());
        (expected["unit"], expected["value"]) = (json!("seconds"), json!(1.5));
        expected["start_time"] = json!(NOON);
        assert_eq!(found, expected, "{name} of type {metric_type}");
    }
}

#[test]
fn native_histograms_become_exponential_or_explicit_points() {
    let convert = |histogram| own_fields(write_both(&[of_histogram(histogram)]));
    let sparse = histogram(0, 9).int(6, 1).double(5, 0.001).int(17, NOW_MS);
    let sparse = sparse
        .span(11, 1, &[3, -2])
        .span(11, 2, &[1])
        .span(8, -1, &[2]);
    let expected = json!({
        "type": "exponential_histogram", "temporality": "cumulative", "start_time": NOON,
        "count": 9, "sum": 2.5, "scale": 0, "zero_count": 1, "zero_threshold": 0.001,
        "positive": { "offset": 0, "bucket_counts": [3, 1, 0, 0, 2] },
        "negative": { "offset": -2, "bucket_counts": [2] },
    });
    assert_eq!(convert(sparse), expected);

    let span = Proto::default().sint(1, 1).int(2, 2);
    let custom = Proto::default().double(2, 2.0).sint(4, -53).int(14, 3);
    let custom = custom.bytes(11, &span.0).double(13, 1.5).double(13, 0.5);
    let expected = json!({
        "type": "histogram", "temporality": "unspecified", "count": 2.0, "sum": 0.0,
        "bounds": [-1.0, 10.0], "bucket_counts": [0.0, 1.5, 0.5],
    });
    assert_eq!(convert(custom.double(16, -1.0).double(16, 10.0)), expected);

    let stale = json!({ "type": "exponential_histogram", "temporality": "cumulative" });
    assert_eq!(convert(histogram(0, 0).double(3, STALE)), stale);
    assert_eq!(convert(histogram(0, 1).double(3, f64::NAN))["count"], 1);
}

#[test]
fn a_bad_series_or_sample_is_rejected_alone() {
    let with = |name: &[u8], value: &[u8]| {
        let mut series = named("a");
        series.labels.push((name.into(), value.into()));
        series
    };
    let at = |time_ms| Series {
        samples: vec![sample(time_ms, 1.0)],
        ..named("a")
    };
    let mut many = named("a");
    (many.labels).extend((0..LABELS_MAX).map(|n| (n.to_string().into(), "x".into())));
    let one = || histogram(0, 1);
    let custom = || histogram(-53, 1).double(16, 1.0);
    let wide = (0..BUCKETS_MAX).fold(histogram(-53, 0), |all, n| all.double(16, n as f64));
    for (bad, reason) in [
        (series(&[("job", "a")]), "series 2 has no label __name__"),
        (
            with(b"__name__", b"b"),
            r#"("a") has the label "__name__" twice"#,
        ),
        (with(b"", b"b"), "a label without a name"),
        (with(b"b", b"\xff"), "not UTF-8"),
        (with(b"b", &[b'x'; 100_000]), "max.message.bytes"),
        (with(b"b", &[0; 20_000]), "max.message.bytes"),
        (many, "more than 1024 labels"),
        (at(-1), "outside the years"),
        (at(NOW_MS * 1_000_000), "send milliseconds"),
        (of_histogram(histogram(53, 0)), "schema 53"),
        (of_histogram(one()), "do not add up"),
        (of_histogram(one().span(11, 0, &[2, -3])), "negative"),
        (of_histogram(one().double(2, f64::NAN)), "out of range"),
        (
            of_histogram(one().span(11, 0, &[1]).sint(12, 0)),
            "do not match",
        ),
        (
            of_histogram(one().bytes(11, b"\x10\x02").sint(12, 1)),
            "do not match",
        ),
        (
            of_histogram(one().span(8, 0, &[1]).span(8, -1, &[-1])),
            "overlap",
        ),
        (
            of_histogram(one().span(11, i64::MAX - 1, &[1])),
            "range of doubles",
        ),
        (of_histogram(custom().span(11, 2, &[1])), "do not match"),
        (of_histogram(custom().double(16, 1.0)), "increasing"),
        (of_histogram(wide), "custom buckets"),
    ] {
        let outcome = write_both(&[named("first"), bad, named("last")]);
        let names = Vec::from_iter(outcome.records.iter().map(|it| &it.1["name"]));
        assert_eq!(names, ["first", "last"], "{reason}");
        let (count, cause) = outcome.rejected.unwrap();
        assert!(count == 1 && cause.contains(reason), "{cause}");
    }
    for (more, reason) in [
        (Proto::default().int(1, 1), "odd number"),
        (Proto::default().int(1, 1).int(1, 99), "a symbol that"),
    ] {
        let body = request(Version::V2, &[Series { more, ..named("a") }, named("b")]);
        let outcome = write(Version::V2, &body).unwrap();
        assert_eq!(outcome.records.len(), 1);
        assert!(outcome.rejected.unwrap().1.contains(reason));
    }
}

#[test]
fn a_body_of_another_version_or_format_is_refused() {
    for (sent, declared) in [(Version::V1, Version::V2), (Version::V2, Version::V1)] {
        let error = write(declared, &request(sent, &[named("a")])).unwrap_err();
        assert!(error.to_string().contains("other version"), "{error}");
    }
    for (body, reason) in [
        (&b"\xff\x06\0\0sNaPpY"[..], "framed format"),
        (b"up 1\n", "snappy data is malformed"),
        (b"\x02\x04{}", "not a remote write request"),
        (b"\xff\xff\xff\xff\x0f\0", "claims more"),
    ] {
        let error = decode_remote_write(body, Version::V1, &topic(), LIMIT).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn every_expansion_is_bounded() {
    let bytes_max = LIMIT;
    let zeros = write(Version::V1, &vec![0; LIMIT + 1]);
    assert_eq!(zeros, Err(Error::Decompressed { bytes_max }));
    let long = "x".repeat(10_000);
    let repeated = |sample| Series {
        samples: vec![sample; 1000],
        ..named(&long)
    };
    let gap = histogram(0, 2).span(11, -1000, &[1]).span(11, 2000, &[0]);
    let gaps = Series {
        histograms: vec![gap; 1000],
        ..named("a")
    };
    let bodies = [repeated(sample(0, 0.0)), repeated(sample(-1, 0.0)), gaps];
    let bodies = bodies.map(|series| request(Version::V2, &[series]));
    let empty_symbols = b"\x22\0".repeat(LIMIT / 2);
    for body in bodies.into_iter().chain([empty_symbols]) {
        let bytes_max = 2 * LIMIT;
        assert_eq!(
            write(Version::V2, &body),
            Err(Error::Expanded { bytes_max })
        );
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn labels_stay_text_and_only_their_set_decides_the_key(
        all in prop::collection::vec(
            prop::collection::btree_map("[ab\",:ä]{1,2}", "[ab\",:\\\\\n\u{7f}ä]{0,2}", 0..3),
            1..20,
        ),
        turn in 0..4_usize,
    ) {
        let sent = Vec::from_iter(all.iter().enumerate().map(|(at, labels)| {
            let mut series = named("a");
            let owned = labels.clone().into_iter().map(|it| (it.0.into(), it.1.into()));
            series.labels.extend(owned);
            let count = series.labels.len();
            series.labels.rotate_left((turn + at) % count);
            series
        }));
        let records = write_both(&sent).records;
        prop_assert_eq!(records.len(), all.len());
        let mut keys = BTreeMap::new();
        for (mut labels, (key, record)) in all.into_iter().zip(records) {
            labels.retain(|_, value| !value.is_empty());
            prop_assert_eq!(&record["attributes"], &json!(labels));
            prop_assert_eq!(&*keys.entry(labels).or_insert(key.clone()), &key);
        }
        prop_assert_eq!(BTreeSet::from_iter(keys.values()).len(), keys.len());
    }

    #[test]
    fn each_observation_stays_in_a_bucket_that_contains_it(
        schema in -4..=20_i64,
        exponents in prop::collection::vec(prop_oneof![-3.0..3.0_f64, -1000.0..1000.0_f64], 0..12),
        spans in prop_oneof![Just(8), Just(11)],
    ) {
        // The observations are 2^exponent. Prometheus numbers a bucket by its upper bound.
        let mut buckets = BTreeMap::<i64, i64>::new();
        for exponent in &exponents {
            *buckets.entry((exponent * (schema as f64).exp2()).ceil() as i64).or_default() += 1;
        }
        let (mut sent, mut end, mut previous) = (histogram(schema, exponents.len() as i64), 0, 0);
        for (index, count) in buckets {
            sent = sent.span(spans, index - end, &[count - previous]);
            (end, previous) = (index + 1, count);
        }
        let point = own_fields(write_both(&[of_histogram(sent)]));
        let scale = point["scale"].as_i64().unwrap();
        let side = &point[if spans == 8 { "negative" } else { "positive" }];
        let counts = side["bucket_counts"].as_array().unwrap();
        let length = counts.len() as i64;
        prop_assert!(length <= BUCKETS_MAX && scale <= 8);
        prop_assert!(scale == schema.min(8) || length > BUCKETS_MAX / 2);
        let offset = side["offset"].as_i64().unwrap();
        for (count, index) in counts.iter().zip(offset..) {
            let [low, high] = [index, index + 1].map(|it| it as f64 / (scale as f64).exp2());
            let inside = exponents.iter().filter(|it| low < **it && **it <= high);
            prop_assert_eq!(count, &json!(inside.count()));
        }
        let total: u64 = counts.iter().filter_map(Value::as_u64).sum();
        prop_assert_eq!(total, exponents.len() as u64);
    }

    #[test]
    fn a_damaged_request_is_refused_or_gives_valid_json(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
    ) {
        let all = [
            series(&[("__name__", "up"), ("job", "ä")]),
            of_histogram(histogram(3, 6).span(11, -2, &[1, 1]).span(11, 9, &[0]).span(8, 0, &[1])),
            of_histogram(histogram(-53, 1).span(11, 1, &[1]).double(16, 0.5)),
        ];
        for version in VERSIONS {
            let mut body = request(version, &all);
            for (at, byte) in &changes {
                *at.get_mut(&mut body) = *byte;
            }
            // `write` parses the records.
            let stored = write(version, &body).map_or(0, |outcome| outcome.records.len());
            prop_assert!(!changes.is_empty() || stored == all.len());
        }
    }
}
