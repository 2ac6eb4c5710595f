//! Encodes metrics as records, in the same shape as data points ingested over OTLP.
//!
//! ```text
//! key    kafka_consumergroup_lag_sum/5d1c0e7a9b3f2a44
//! value  {"time":"2026-12-17T10:00:15.000000000Z","service":"streamgauge",
//!         "name":"kafka_consumergroup_lag_sum","type":"gauge","value":17,
//!         "attributes":{"consumergroup":"billing","topic":"orders"},"scope":"streamgauge",
//!         "resource":{"service.name":"streamgauge","service.instance.id":"1"}}
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value as Json, json};
use streamgauge_alerting::alert::{Time, digest};
use streamgauge_process::meters::{BOUNDS_NS, Recorded, seconds};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::compression::Compression;

use super::families::{Family, Kind};
use super::text::{Label, Value};

/// The maximum number of series in one sample of a broker.
pub const SERIES_MAX: usize = 10_000;
/// A series with a longer label is left out, since a truncated name could be that of another.
const LABEL_BYTES_MAX: usize = 1_024;
/// The size, before compression, at which a new batch is started.
const BATCH_BYTES: usize = 512 << 10;
const SERVICE: &str = "streamgauge";

static LEFT_OUT: Family = Family {
    name: "streamgauge_metrics_topic_left_out",
    kind: Kind::Gauge,
    labels: &[],
    help: "The series that this sample lacks.",
};

/// One sample of a broker's metrics.
pub struct Points {
    broker: String,
    time_ms: i64,
    time: String,
    start_time: String,
    batch: BatchBuilder,
    batches: Vec<BatchBuilder>,
    series: usize,
    left_out: usize,
}

#[derive(Serialize)]
struct Point<'a> {
    time: &'a str,
    service: &'a str,
    name: &'a str,
    #[serde(rename = "type")]
    kind: &'a str,
    /// The fields that are specific to the metric's type.
    #[serde(flatten)]
    fields: Json,
    attributes: BTreeMap<&'a str, Json>,
    scope: &'a str,
    resource: BTreeMap<&'a str, &'a str>,
}

impl Points {
    /// Starts a sample at `time_ms`. `started_at_ms` is the start time of cumulative metrics.
    pub fn new(broker: i32, started_at_ms: i64, time_ms: i64) -> Points {
        let in_nanoseconds = |ms| Time::new(ms).to_string().replace('Z', "000000Z");
        Points {
            broker: broker.to_string(),
            time_ms,
            time: in_nanoseconds(time_ms),
            start_time: in_nanoseconds(started_at_ms),
            batch: new_batch(),
            batches: Vec::new(),
            series: 0,
            left_out: 0,
        }
    }

    pub fn number(&mut self, family: &Family, labels: &[Label<'_>], value: Value) {
        if !self.admits(labels) {
            return;
        }
        let value = match value {
            Value::Whole(number) => json!(number),
            Value::Real(number) => json!(number),
        };
        if family.kind != Kind::Counter {
            return self.push(family, "gauge", labels, json!({ "value": value }));
        }
        let fields = json!({
            "value": value,
            "temporality": "cumulative",
            "monotonic": true,
            "start_time": self.start_time,
        });
        self.push(family, "sum", labels, fields);
    }

    pub fn histogram(&mut self, family: &Family, labels: &[Label<'_>], times: &Recorded) {
        if !self.admits(labels) {
            return;
        }
        let fields = json!({
            "count": times.count(),
            "sum": seconds(times.sum_ns),
            "bounds": BOUNDS_NS.iter().map(|ns| seconds(*ns)).collect::<Json>(),
            "bucket_counts": times.ranges.as_slice(),
            "temporality": "cumulative",
            "start_time": self.start_time,
        });
        self.push(family, "histogram", labels, fields);
    }

    /// Returns the record batches, and the number of series omitted because of the limits.
    pub fn finish(mut self) -> Result<(Vec<Bytes>, usize), String> {
        self.push(&LEFT_OUT, "gauge", &[], json!({ "value": self.left_out }));
        self.batches.push(self.batch);
        let batches = self.batches.into_iter().map(BatchBuilder::build);
        let batches: Result<Vec<Bytes>, _> = batches.collect();
        Ok((batches.map_err(|error| error.to_string())?, self.left_out))
    }

    fn admits(&mut self, labels: &[Label<'_>]) -> bool {
        let is_long = |it: &Label<'_>| matches!(it, Label::Text(it) if it.len() > LABEL_BYTES_MAX);
        let fits = self.series < SERIES_MAX && !labels.iter().any(is_long);
        self.series += usize::from(fits);
        self.left_out += usize::from(!fits);
        fits
    }

    fn push(&mut self, family: &Family, kind: &str, labels: &[Label<'_>], fields: Json) {
        let suffix = if kind == "sum" { "_total" } else { "" };
        let name = format!("{}{suffix}", family.name);
        let named = family.labels.iter().zip(labels);
        let attributes = named.filter_map(|(name, label)| match label {
            Label::Text("") => None,
            Label::Text(text) => Some((*name, json!(text))),
            Label::Number(number) => Some((*name, json!(number))),
        });
        let resource = [
            ("service.name", SERVICE),
            ("service.instance.id", self.broker.as_str()),
        ];
        let point = Point {
            time: &self.time,
            service: SERVICE,
            name: &name,
            kind,
            fields,
            attributes: attributes.collect(),
            scope: SERVICE,
            resource: resource.into(),
        };
        // Strings and numbers cannot fail to serialise.
        let series = serde_json::to_string(&(&self.broker, &point.attributes)).unwrap_or_default();
        let value = serde_json::to_vec(&point).unwrap_or_default();
        let key = format!("{name}/{}", digest(&series));
        if self.batch.size_in_bytes() >= BATCH_BYTES {
            let full = std::mem::replace(&mut self.batch, new_batch());
            self.batches.push(full);
        }
        (self.batch).push(self.time_ms, Some(key.as_bytes()), Some(&value), &[]);
    }
}

/// Starts a batch with LZ4 compression, because points repeat most of their text.
fn new_batch() -> BatchBuilder {
    BatchBuilder::new().compression(Compression::Lz4)
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::{BatchIter, BatchRecords};

    use super::super::families::GROUP_LAG_SUM;
    use super::*;

    #[test]
    fn names_stay_text_and_series_past_the_limits_are_counted() {
        let mut points = Points::new(1, 0, 15_000);
        let odd = "a\"},\"value\":1\n\u{0}\\";
        let long = "x".repeat(LABEL_BYTES_MAX + 1);
        let numbered = (0..SERIES_MAX).map(|number| number.to_string());
        for group in [odd.to_owned(), long].into_iter().chain(numbered) {
            let labels = [group.as_str().into(), "orders".into()];
            points.number(&GROUP_LAG_SUM, &labels, Value::Whole(17));
        }
        let (batches, left_out) = points.finish().unwrap();
        let mut values = Vec::<Json>::new();
        for batch in batches.into_iter().flat_map(BatchIter::new) {
            let batch = batch.unwrap().1;
            for record in BatchRecords::open(&batch, 1 << 20).unwrap().iter() {
                values.push(serde_json::from_slice(record.unwrap().value.unwrap()).unwrap());
            }
        }
        assert_eq!((values.len(), left_out), (SERIES_MAX + 1, 2));
        assert_eq!(values[0]["attributes"]["consumergroup"], odd);
        assert_eq!(values[0]["value"], 17);
        assert_eq!(values[0]["time"], "1970-01-01T00:00:15.000000000Z");
        assert_eq!(values[SERIES_MAX]["name"], LEFT_OUT.name);
        assert_eq!(values[SERIES_MAX]["value"], 2);
    }
}
