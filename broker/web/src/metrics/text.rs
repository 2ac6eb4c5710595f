//! The text formats of Prometheus and OpenMetrics.
//!
//! ```text
//! # HELP kafka_consumergroup_lag Records that a consumer group has not read.
//! # TYPE kafka_consumergroup_lag gauge
//! kafka_consumergroup_lag{consumergroup="billing",topic="orders",partition="0"} 17
//! ```
//!
//! The formats differ slightly: OpenMetrics names the family of a counter without `_total`, and
//! ends with `# EOF`.

use std::fmt::Write;

use bytes::{Bytes, BytesMut};
use streamgauge_process::meters::{BOUNDS_NS, Recorded, seconds};

use super::families::{Family, Kind};
use super::points::Points;

/// Text is passed to the sink in chunks of about this size.
const PIECE_BYTES: usize = 64 << 10;
/// Spare capacity for a chunk's last line, which is long if topic and group names are.
const LINE_BYTES: usize = 4 << 10;

/// The label that marks a per-partition series.
const PARTITION: &str = "partition";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Prometheus,
    OpenMetrics,
}

impl Format {
    /// The format that a client prefers, by its `Accept` header.
    pub fn accepted(accept: &str) -> Format {
        let (mut open_metrics, mut text) = (0.0, 0.0);
        for range in accept.split(',') {
            let mut parts = range.split(';').map(str::trim);
            let media_type = parts.next().unwrap_or_default();
            let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok());
            let weight: f64 = weight.unwrap_or(1.0);
            match media_type {
                "application/openmetrics-text" => open_metrics = weight.max(open_metrics),
                "text/plain" | "text/*" | "*/*" => text = weight.max(text),
                _ => {}
            }
        }
        match open_metrics > 0.0 && open_metrics >= text {
            true => Format::OpenMetrics,
            false => Format::Prometheus,
        }
    }

    pub fn content_type(self) -> &'static str {
        match self {
            Format::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// The value of a label.
#[derive(Debug, Clone, Copy)]
pub enum Label<'a> {
    /// A label with empty text is omitted.
    Text(&'a str),
    Number(i64),
}

impl<'a> From<&'a str> for Label<'a> {
    fn from(text: &'a str) -> Self {
        Label::Text(text)
    }
}

impl From<i32> for Label<'_> {
    fn from(number: i32) -> Self {
        Label::Number(i64::from(number))
    }
}

/// Receives each finished chunk of text. Returns false if no more text is wanted.
pub type Sink<'a> = &'a mut dyn FnMut(Bytes) -> bool;

/// A writer that formats metric families one after another.
pub struct Text<'a> {
    format: Format,
    /// Whether families with a series for each partition are written.
    partitions: bool,
    family: Option<&'static Family>,
    /// Whether the family's `HELP` and `TYPE` lines are written. They wait for its first value, so
    /// that empty families are omitted.
    has_head: bool,
    written: BytesMut,
    sink: Sink<'a>,
    is_wanted: bool,
    /// If set, values are recorded here instead of being written to the sink.
    points: Option<&'a mut Points>,
}

impl<'a> Text<'a> {
    pub fn new(format: Format, partitions: bool, sink: Sink<'a>) -> Self {
        Self {
            format,
            partitions,
            family: None,
            has_head: false,
            written: BytesMut::with_capacity(PIECE_BYTES + LINE_BYTES),
            sink,
            is_wanted: true,
            points: None,
        }
    }

    /// Records numbers and histograms in `points` instead of writing text.
    pub(super) fn diverted_to(self, points: &'a mut Points) -> Self {
        Self {
            is_wanted: false,
            points: Some(points),
            ..self
        }
    }

    /// Begins a family. All values up to the next call belong to it.
    pub fn family(&mut self, family: &'static Family) {
        let is_left_out = !self.partitions && family.labels.contains(&PARTITION);
        self.family = (!is_left_out).then_some(family);
        self.has_head = false;
    }

    /// Writes a value of the current family. `labels` has a value for each of the family's labels.
    pub fn value(&mut self, labels: &[Label<'_>], value: impl Into<Value>) {
        if let (Some(points), Some(family)) = (&mut self.points, self.family) {
            return points.number(family, labels, value.into());
        }
        let suffix = match self.family {
            Some(family) if family.kind == Kind::Counter => "_total",
            _ => "",
        };
        self.line(suffix, labels, None, value.into());
    }

    /// Writes durations as a histogram in seconds.
    pub fn histogram(&mut self, labels: &[Label<'_>], times: &Recorded) {
        if let (Some(points), Some(family)) = (&mut self.points, self.family) {
            return points.histogram(family, labels, times);
        }
        let mut count = 0;
        for (at, within) in times.ranges.iter().enumerate() {
            count += within;
            let bound = BOUNDS_NS.get(at).map_or(f64::INFINITY, |ns| seconds(*ns));
            self.line("_bucket", labels, Some(("le", bound)), count.into());
        }
        self.line("_sum", labels, None, seconds(times.sum_ns).into());
        self.line("_count", labels, None, count.into());
    }

    /// Writes durations as a summary in milliseconds: quantiles of `recent`, sum and count of
    /// `all`.
    pub fn summary_ms(&mut self, labels: &[Label<'_>], recent: &Recorded, all: &Recorded) {
        for share in QUANTILES {
            if let Some(quantile) = recent.quantile(share) {
                let share = Some(("quantile", share));
                self.line("", labels, share, (quantile * 1_000.0).into());
            }
        }
        self.line("_sum", labels, None, (all.sum_ns as f64 / 1e6).into());
        self.line("_count", labels, None, all.count().into());
    }

    /// Writes a whole family that is not declared in `families`. Labels are pairs of name and
    /// value.
    pub fn foreign<'v>(
        &mut self,
        name: &str,
        kind: Kind,
        help: &str,
        values: impl Iterator<Item = (Vec<(&'v str, &'v str)>, f64)>,
    ) {
        let suffix = if kind == Kind::Counter { "_total" } else { "" };
        let mut has_head = false;
        for (labels, value) in values {
            let has_partition = labels.iter().any(|(name, _)| *name == PARTITION);
            if !self.is_wanted || has_partition && !self.partitions {
                continue;
            }
            if !std::mem::replace(&mut has_head, true) {
                self.head(name, kind, help);
            }
            self.put(name);
            self.put(suffix);
            let mut separator = "{";
            for (label, text) in labels.into_iter().filter(|(_, text)| !text.is_empty()) {
                self.put(separator);
                separator = ",";
                self.put(label);
                self.put("=\"");
                self.escaped(text, true);
                self.put("\"");
            }
            self.put(if separator == "{" { " " } else { "} " });
            self.real(value);
            self.put("\n");
            if self.written.len() >= PIECE_BYTES {
                self.hand_on();
            }
        }
    }

    /// Finishes the text and flushes it. Returns false if the sink stopped accepting it early.
    pub fn end(mut self) -> bool {
        if self.format == Format::OpenMetrics {
            self.put("# EOF\n");
        }
        self.hand_on();
        self.is_wanted
    }

    fn line(
        &mut self,
        suffix: &str,
        labels: &[Label<'_>],
        last: Option<(&str, f64)>,
        value: Value,
    ) {
        let Some(family) = self.family.filter(|_| self.is_wanted) else {
            return;
        };
        if !self.has_head {
            self.has_head = true;
            self.head(family.name, family.kind, family.help);
        }
        self.put(family.name);
        self.put(suffix);
        let mut separator = "{";
        for (name, label) in family.labels.iter().zip(labels) {
            if matches!(label, Label::Text("")) {
                continue;
            }
            self.put(separator);
            separator = ",";
            self.put(name);
            self.put("=\"");
            match label {
                Label::Text(text) => self.escaped(text, true),
                Label::Number(number) => self.put_number(*number),
            }
            self.put("\"");
        }
        if let Some((name, number)) = last {
            self.put(separator);
            separator = ",";
            self.put(name);
            self.put("=\"");
            self.real(number);
            self.put("\"");
        }
        self.put(if separator == "{" { " " } else { "} " });
        match value {
            Value::Whole(number) => self.put_number(number),
            Value::Real(number) => self.real(number),
        }
        self.put("\n");
        if self.written.len() >= PIECE_BYTES {
            self.hand_on();
        }
    }

    fn head(&mut self, name: &str, kind: Kind, help: &str) {
        // OpenMetrics puts a counter's `_total` suffix only on sample lines, not on these.
        let suffix = match (kind, self.format) {
            (Kind::Counter, Format::Prometheus) => "_total",
            _ => "",
        };
        for (what, text) in [("HELP", help), ("TYPE", kind.name())] {
            for part in ["# ", what, " ", name, suffix, " "] {
                self.put(part);
            }
            self.escaped(text, self.format == Format::OpenMetrics);
            self.put("\n");
        }
    }

    fn escaped(&mut self, text: &str, with_quotes: bool) {
        let mut rest = text;
        while let Some(at) = rest.find(|c| matches!(c, '\\' | '\n') || c == '"' && with_quotes) {
            let (plain, special) = rest.split_at(at);
            self.put(plain);
            self.put(match special.as_bytes().first() {
                Some(b'\n') => "\\n",
                Some(b'"') => "\\\"",
                _ => "\\\\",
            });
            rest = special.get(1..).unwrap_or_default();
        }
        self.put(rest);
    }

    fn real(&mut self, number: f64) {
        match number {
            f64::INFINITY => self.put("+Inf"),
            f64::NEG_INFINITY => self.put("-Inf"),
            _ if number.is_nan() => self.put("NaN"),
            // Writing to an in-memory buffer cannot fail.
            _ => {
                let _ = write!(self.written, "{number}");
            }
        }
    }

    fn put_number(&mut self, number: i64) {
        let _ = write!(self.written, "{number}");
    }

    fn put(&mut self, text: &str) {
        self.written.extend_from_slice(text.as_bytes());
    }

    fn hand_on(&mut self) {
        if self.is_wanted {
            self.is_wanted = (self.sink)(self.written.split().freeze());
            self.written.reserve(PIECE_BYTES + LINE_BYTES);
        }
    }
}

/// The same quantiles as the JMX exporter reports.
const QUANTILES: [f64; 6] = [0.5, 0.75, 0.95, 0.98, 0.99, 0.999];

/// The numeric value of a series.
#[derive(Debug, Clone, Copy)]
pub enum Value {
    Whole(i64),
    Real(f64),
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        Value::Real(number)
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Self {
        Value::Whole(number)
    }
}

impl From<i32> for Value {
    fn from(number: i32) -> Self {
        Value::Whole(i64::from(number))
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Value::Whole(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Self {
        Value::from(number as u64)
    }
}

impl From<bool> for Value {
    fn from(is_so: bool) -> Self {
        Value::Whole(i64::from(is_so))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use streamgauge_process::meters::Histogram;

    static READ: Family = Family {
        name: "read",
        kind: Kind::Counter,
        labels: &["topic", "partition"],
        help: "What \"was\" read,\nwith a \\.",
    };
    static SIZE: Family = Family {
        name: "size_bytes",
        kind: Kind::Gauge,
        labels: &["topic"],
        help: "Size.",
    };
    static TIME: Family = Family {
        name: "time_seconds",
        kind: Kind::Histogram,
        labels: &["request"],
        help: "Time.",
    };

    fn text(format: Format, partitions: bool, write: impl FnOnce(&mut Text<'_>)) -> String {
        let mut pieces = Vec::new();
        let mut sink = |piece: Bytes| {
            pieces.extend_from_slice(&piece);
            true
        };
        let mut text = Text::new(format, partitions, &mut sink);
        write(&mut text);
        assert!(text.end());
        String::from_utf8(pieces).unwrap()
    }

    fn two_families(text: &mut Text<'_>) {
        text.family(&READ);
        text.value(&["a\"b\\c\nd".into(), 3.into()], 5);
        text.family(&TIME);
        text.family(&SIZE);
        text.value(&["".into()], f64::INFINITY);
        text.value(&["é".into()], 0.25);
    }

    #[test]
    fn prometheus_text_is_escaped_and_has_no_empty_families() {
        let expected = "# HELP read_total What \"was\" read,\\nwith a \\\\.\n\
            # TYPE read_total counter\n\
            read_total{topic=\"a\\\"b\\\\c\\nd\",partition=\"3\"} 5\n\
            # HELP size_bytes Size.\n\
            # TYPE size_bytes gauge\n\
            size_bytes +Inf\n\
            size_bytes{topic=\"é\"} 0.25\n";
        assert_eq!(text(Format::Prometheus, true, two_families), expected);
    }

    #[test]
    fn open_metrics_names_counters_without_suffix_and_has_an_end() {
        let written = text(Format::OpenMetrics, true, two_families);
        let head =
            "# HELP read What \\\"was\\\" read,\\nwith a \\\\.\n# TYPE read counter\nread_total{";
        assert!(written.starts_with(head), "{written}");
        assert!(written.ends_with("\n# EOF\n"), "{written}");
    }

    #[test]
    fn series_by_partition_can_be_left_out() {
        let written = text(Format::Prometheus, false, two_families);
        assert!(written.starts_with("# HELP size_bytes"), "{written}");
    }

    #[test]
    fn families_of_others_have_the_same_form() {
        let write = |text: &mut Text<'_>| {
            let values = [
                (vec![("id", "a\"b"), ("none", "")], 1.5),
                (vec![("partition", "0")], 2.0),
            ];
            text.foreign("sent", Kind::Counter, "What was sent.", values.into_iter());
            let nothing = std::iter::empty();
            text.foreign("nothing", Kind::Gauge, "Nothing.", nothing);
        };
        let expected = "# HELP sent_total What was sent.\n# TYPE sent_total counter\n\
            sent_total{id=\"a\\\"b\"} 1.5\n";
        assert_eq!(text(Format::Prometheus, false, write), expected);
        assert!(text(Format::OpenMetrics, true, write).contains("sent_total{partition=\"0\"} 2\n"));
    }

    #[test]
    fn histograms_count_up_to_everything() {
        let times = Histogram::default();
        times.record(Duration::from_millis(3));
        times.record(Duration::from_secs(40));
        let written = text(Format::Prometheus, true, |text| {
            text.family(&TIME);
            text.histogram(&["Fetch".into()], &times.read());
        });
        for line in [
            "time_seconds_bucket{request=\"Fetch\",le=\"0.002\"} 0\n",
            "time_seconds_bucket{request=\"Fetch\",le=\"0.005\"} 1\n",
            "time_seconds_bucket{request=\"Fetch\",le=\"+Inf\"} 2\n",
            "time_seconds_sum{request=\"Fetch\"} 40.003\n",
            "time_seconds_count{request=\"Fetch\"} 2\n",
        ] {
            assert!(written.contains(line), "{line}{written}");
        }
    }

    #[test]
    fn long_text_comes_in_pieces_until_nobody_wants_more() {
        let mut pieces = 0;
        let mut sink = |piece: Bytes| {
            assert!(piece.len() < 2 * PIECE_BYTES);
            pieces += 1;
            pieces < 3
        };
        let mut text = Text::new(Format::Prometheus, true, &mut sink);
        text.family(&SIZE);
        (0..100_000).for_each(|size| text.value(&["orders".into()], size));
        assert!(!text.end());
        assert_eq!(pieces, 3);
    }

    #[test]
    fn the_format_is_the_one_that_the_client_prefers() {
        let prometheus = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.5,\
            application/openmetrics-text;version=0.0.1;q=0.4,text/plain;version=0.0.4;q=0.2,*/*;q=0.1";
        assert_eq!(Format::accepted(prometheus), Format::OpenMetrics);
        assert_eq!(
            Format::accepted("application/openmetrics-text"),
            Format::OpenMetrics
        );
        for accept in [
            "",
            "*/*",
            "text/html,*/*;q=0.8",
            "text/plain,application/openmetrics-text;q=0.5",
        ] {
            assert_eq!(Format::accepted(accept), Format::Prometheus, "{accept}");
        }
    }
}
