//! Reads histograms that have the fields of an OTLP point, and the `le` series of Prometheus.

use std::borrow::Cow;

use md5::{Digest, Md5};
use streamgauge_aggregates::accumulator::histogram::{
    BUCKETS_MAX, Buckets, Explicit, Exponential, Histogram, Kind, Point, Sample, is_count,
};
use streamgauge_aggregates::accumulator::provenance::Provenance;
use streamgauge_common::fault::Fault;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::children;
use streamgauge_protocol::batch::header::crc32c;

use super::arguments::{Arguments, Fallible, Outcome};
use super::calendar::{time_of, to_milliseconds};
use super::nested::{json_of, unescaped, value_of};
use super::{Call, Function, Parameter, Returns};
use crate::expression::Node;

/// The fields to which the `*` of `histogram_increase(*)` expands.
pub const POINT_FIELDS: [&str; 19] = [
    "name",
    "attributes",
    "time",
    "resource",
    "scope",
    "type",
    "unit",
    "temporality",
    "start_time",
    "value",
    "count",
    "sum",
    "bounds",
    "bucket_counts",
    "scale",
    "zero_count",
    "zero_threshold",
    "positive",
    "negative",
];
/// The number of leading `POINT_FIELDS` that every point has.
pub const COMMON_POINT_FIELDS: usize = 3;

const NO_HISTOGRAM: &str = Fault::NoHistogram.text();
const NO_POINT: &str = "needs a histogram or a _bucket series with le; select those by their name";

type Reading<T> = Result<T, &'static str>;

/// Options for reading points. Label lists are comma-separated, and a trailing `*` matches a
/// prefix.
#[derive(Clone, Copy, Default)]
struct Options<'c> {
    needs_delta: bool,
    replica_labels: &'c str,
    sparse_labels: &'c str,
    /// True if FILTER excludes the point. It then only records that its metric family was scraped.
    is_left_out: bool,
}

impl Call {
    /// Builds a call that encodes a [`Point`] for `histogram_increase`. The arguments are one
    /// object, or the [`POINT_FIELDS`].
    pub(crate) fn histogram_point(arguments: Vec<Node>) -> Node {
        static POINT: Function = Function::new(
            "histogram_increase(field, …)",
            &[Parameter::Element],
            Returns::Bytes,
            |call| point(call, call.values, Options::default()),
        )
        .repeated(1)
        .accepts_null_from(0);
        Call::node(&POINT, arguments, Vec::new())
    }

    /// Like `histogram_point`, with three leading arguments: `replica_labels`, `sparse_labels` and
    /// the FILTER.
    pub(crate) fn histogram_point_with_labels(arguments: Vec<Node>) -> Node {
        static POINT: Function = Function::new(
            "histogram_increase(replica_labels, sparse_labels, filter, field, …)",
            &[Parameter::Element],
            Returns::Bytes,
            |call| {
                let options = Options {
                    needs_delta: false,
                    replica_labels: call.text(0)?,
                    sparse_labels: call.text(1)?,
                    is_left_out: call.value(2).is_null(),
                };
                match point(call, call.values_from(3), options) {
                    Err(_) if options.is_left_out => Ok(Value::Null),
                    outcome => outcome,
                }
            },
        )
        .repeated(1)
        .accepts_null_from(0);
        Call::node(&POINT, arguments, Vec::new())
    }

    /// Builds a call that encodes a delta histogram as a [`Point`] for `histogram_merge`.
    pub(crate) fn delta_histogram(arguments: Vec<Node>) -> Node {
        static DELTA: Function = Function::new(
            "histogram_merge(h)",
            &[Parameter::Element],
            Returns::Bytes,
            |call| {
                let options = Options {
                    needs_delta: true,
                    ..Options::default()
                };
                point(call, call.values, options)
            },
        );
        Call::node(&DELTA, arguments, Vec::new())
    }
}

impl Arguments<'_, '_> {
    pub(super) fn histogram(&self, at: usize) -> Fallible<Histogram> {
        let fields = Fields::of(self.value(at)).ok_or(NO_HISTOGRAM);
        let histogram = fields.and_then(|it| it.histogram()?.ok_or(NO_HISTOGRAM));
        histogram.map_err(|reason| self.error(reason))
    }
}

fn point(call: &Arguments<'_, '_>, values: &[Value<'_>], options: Options<'_>) -> Outcome<'static> {
    let fields = match values {
        [Value::Null] => return Ok(Value::Null),
        [object] => Fields::of(object).ok_or_else(|| call.error(NO_HISTOGRAM))?,
        values => {
            let names = POINT_FIELDS.into_iter().map(Into::into);
            Fields(names.zip(values.iter().map(Value::reborrow)).collect())
        }
    };
    (fields.point(options)).map_err(|reason| call.error(reason))
}

/// The members of an object.
#[derive(Clone, Default)]
struct Fields<'v>(Vec<(Cow<'v, str>, Value<'v>)>);

impl<'v> Fields<'v> {
    /// Parses the members of an object, or of a string with its JSON. `None` for other values.
    fn of(value: &'v Value<'_>) -> Option<Fields<'v>> {
        let json = json_of(value).filter(|json| json.starts_with('{'))?;
        let members = children(json)?.into_iter();
        let members = members.map(|(name, text)| (unescaped(name), value_of(text)));
        Some(Fields(members.collect()))
    }

    fn get(&self, name: &str) -> &Value<'v> {
        let found = self.0.iter().rfind(|(known, _)| known == name);
        found.map_or(&Value::Null, |(_, value)| value)
    }

    /// Removes the members that match a comma-separated label list. Returns their encoded values.
    fn remove(&mut self, labels: &str) -> Vec<u8> {
        let mut values = Vec::new();
        for label in labels.split(',').map(str::trim) {
            let prefix = label.strip_suffix('*');
            let listed = self.0.extract_if(.., |(name, _)| {
                prefix.map_or(*name == label, |it| name.starts_with(it))
            });
            listed.for_each(|(_, value)| value.encode(&mut values));
        }
        values
    }

    fn has(&self, name: &str) -> bool {
        !self.get(name).is_null()
    }

    fn text(&self, name: &str) -> &str {
        match self.get(name) {
            Value::String(text) => text,
            _ => "",
        }
    }

    fn number(&self, name: &str) -> Option<f64> {
        self.get(name).to_number()?.to_f64()
    }

    /// Reads a numeric field. A missing field is 0, as in OTLP.
    fn number_or_zero(&self, name: &str) -> Option<f64> {
        self.number(name).or((!self.has(name)).then_some(0.0))
    }

    fn whole(&self, name: &str) -> Reading<i64> {
        let whole = self.number_or_zero(name).filter(|it| it.fract() == 0.0);
        (whole.map(|it| it as i64)).ok_or("needs a scale and offsets that are whole numbers")
    }

    fn count(&self, name: &str) -> Reading<f64> {
        checked_count(self.number_or_zero(name))
    }

    /// Reads an array of numbers. A missing field gives an empty array.
    fn numbers(&self, name: &str) -> Reading<Vec<f64>> {
        const WRONG: &str = "needs bounds and bucket_counts that are arrays of numbers";
        let elements = match self.get(name) {
            Value::Null => Vec::new(),
            Value::List(json) => children(json).ok_or(WRONG)?,
            _ => return Err(WRONG),
        };
        if elements.len() > BUCKETS_MAX + 1 {
            return Err("takes at most 4096 bounds, or buckets on each side of zero");
        }
        let numbers = elements.into_iter().map(|it| it.1.parse().or(Err(WRONG)));
        numbers.collect()
    }

    fn counts(&self) -> Reading<Vec<f64>> {
        let counts = self.numbers("bucket_counts")?.into_iter();
        counts.map(|count| checked_count(Some(count))).collect()
    }

    fn time_ms(&self, name: &str) -> Reading<Option<i64>> {
        let time = self.has(name).then(|| time_of(self.get(name)));
        let time = time.map(|it| it.ok_or("needs a time and a start_time in ISO-8601"));
        Ok(time.transpose()?.map(to_milliseconds))
    }

    /// Reads an exponential or explicit-bucket histogram. `None` if there are no bucket fields.
    fn histogram(&self) -> Reading<Option<Histogram>> {
        let (unit, sum) = (self.text("unit").to_owned(), self.number("sum"));
        let buckets = if self.has("scale") {
            let side = |name| -> Reading<_> {
                let empty = (!self.has(name)).then(Fields::default);
                let side = empty.or_else(|| Fields::of(self.get(name)));
                let side = side.ok_or("needs objects in positive and negative")?;
                Ok((side.whole("offset")?, side.counts()?))
            };
            let threshold = self.number_or_zero("zero_threshold").unwrap_or(f64::NAN);
            let zero = (threshold, self.count("zero_count")?);
            let sides = [side("positive")?, side("negative")?];
            Buckets::Exponential(Exponential::new(self.whole("scale")?, zero, sides)?)
        } else if self.has("bucket_counts") {
            let (bounds, counts) = (self.numbers("bounds")?, self.counts()?);
            if bounds.is_empty() && counts.is_empty() {
                return Ok(Some(Histogram::of_count(unit, sum, self.count("count")?)));
            }
            Buckets::Explicit(Explicit::new(bounds, counts)?)
        } else {
            return Ok(None);
        };
        let estimated_above = self.number("estimated_above").filter(|it| it.is_finite());
        Ok(Some(Histogram {
            unit,
            sum,
            buckets,
            estimated_above,
        }))
    }

    /// Encodes the fields as a `Point`. Returns NULL for a stale marker, which ends a series.
    fn point(&self, options: Options<'_>) -> Reading<Value<'static>> {
        let needs_delta = options.needs_delta;
        let mut attributes = Fields::of(self.get("attributes")).unwrap_or_default();
        let (kind, le, histogram) = match (self.histogram()?, self.text("temporality")) {
            (Some(histogram), "delta") => (Kind::Delta, 0.0, histogram),
            (Some(histogram), "") if needs_delta => (Kind::Delta, 0.0, histogram),
            (Some(_), _) if needs_delta => {
                return Err("needs delta histograms; histogram_increase takes cumulative ones too");
            }
            (Some(histogram), "cumulative") => (Kind::Cumulative, 0.0, histogram),
            (Some(_), _) => return Err("needs the temporality delta or cumulative"),
            (None, _) if needs_delta => return Err(NO_HISTOGRAM),
            (None, _) if self.is_marker(&attributes) => return Ok(Value::Null),
            (None, _) => {
                let le = attributes.get("le").to_text().parse::<f64>().ok();
                let le = le.filter(|le| *le > f64::NEG_INFINITY && self.has("value"));
                // Adding zero turns -0 into 0.
                let le = le.ok_or(NO_POINT)? + 0.0;
                attributes.0.retain(|(name, _)| name != "le");
                let (unit, count) = (self.text("unit").to_owned(), self.count("value")?);
                (Kind::Bucket, le, Histogram::of_count(unit, None, count))
            }
        };
        let time_ms = self.time_ms("time")?;
        let mut provenance = Provenance::default();
        if !options.replica_labels.is_empty() {
            provenance.replica = crc32c(&attributes.remove(options.replica_labels)).max(1);
        }
        if !options.sparse_labels.is_empty() {
            let mut shared = attributes.clone();
            shared.remove(options.sparse_labels);
            provenance.family = crc32c(&self.series(shared)).max(1);
            if options.is_left_out {
                if kind == Kind::Bucket && le.is_finite() {
                    return Ok(Value::Null);
                }
                // Replace the excluded point by one without observations, under a different series
                // id.
                let histogram = Histogram::of_count(String::new(), None, 0.0);
                let point = Point {
                    provenance,
                    kind,
                    series: Md5::digest(self.series(attributes)).into(),
                    start_ms: self.time_ms("start_time")?,
                    le,
                    sample: &Sample { time_ms, histogram }.to_bytes(),
                };
                return Ok(point.to_value());
            }
        }
        let point = Point {
            provenance,
            kind,
            series: self.series(attributes),
            start_ms: self.time_ms("start_time")?,
            le,
            sample: &Sample { time_ms, histogram }.to_bytes(),
        };
        Ok(point.to_value())
    }

    /// True for a stale marker, and for a point with `NO_RECORDED_VALUE`. Prometheus may mark a
    /// native histogram with a plain sample, which has an empty resource and no scope.
    fn is_marker(&self, attributes: &Fields<'_>) -> bool {
        let is_sample = !self.has("scope") && json_of(self.get("resource")) == Some("{}");
        !self.has("value")
            && !self.has("count")
            && (self.text("type").ends_with("histogram") || attributes.has("le") || is_sample)
    }

    /// Hashes the name, scope, attributes and resource into a series id, ignoring attribute order.
    fn series(&self, attributes: Fields<'_>) -> [u8; 16] {
        let mut bytes = Vec::new();
        self.get("name").encode(&mut bytes);
        self.get("scope").encode(&mut bytes);
        let resource = Fields::of(self.get("resource")).unwrap_or_default();
        for Fields(mut members) in [attributes, resource] {
            members.sort_by(|one, other| one.0.cmp(&other.0));
            for (name, value) in members {
                Value::String(name).encode(&mut bytes);
                value.encode(&mut bytes);
            }
            Value::Null.encode(&mut bytes);
        }
        Md5::digest(bytes).into()
    }
}

fn checked_count(count: Option<f64>) -> Reading<f64> {
    (count.filter(|count| is_count(*count))).ok_or("needs counts from 0 to 2^64")
}
