//! Reads a `TimeSeries` of either version, and checks its labels.

use super::{Version, bytes, number};
use crate::error::Fault;
use crate::otlp::wire::{Fields, Malformed, Message, Value};

pub(super) const LABELS_MAX: usize = 1024;
pub(super) const NAME: &[u8] = b"__name__";
/// The maximum length of a name that is quoted in an error message.
const QUOTED_BYTES_MAX: usize = 200;
const SAMPLE: u32 = 2;

/// The values of `Metadata.MetricType`.
const COUNTER: u64 = 1;
const GAUGE: u64 = 2;
const HISTOGRAM: u64 = 3;
const GAUGE_HISTOGRAM: u64 = 4;
const SUMMARY: u64 = 5;
const INFO: u64 = 6;
const STATE_SET: u64 = 7;

/// A name and a value.
pub(super) type Label<'b> = (&'b [u8], &'b [u8]);

/// The OTLP type of a series' float samples.
#[derive(Clone, Copy)]
pub(super) enum Type {
    Unknown,
    Gauge,
    Counter,
    /// The `_sum` of a histogram or summary. Negative observations can decrease it.
    Sum,
}

pub(super) enum Point<'b> {
    Sample(&'b [u8]),
    Histogram(&'b [u8]),
}

/// A parsed series. One instance is reused for a whole request, to reuse its label buffer.
pub(super) struct Series<'b> {
    version: Version,
    pub labels: Vec<Label<'b>>,
    /// Why some labels could not be read.
    defect: Option<Defect>,
    metric_type: u64,
    pub unit: &'b [u8],
    /// Drafts of 2.0 before rc.4 have the start time here, and not in each sample.
    pub start_ms: i64,
    /// The encoded message, starting at its first sample or histogram field.
    from_first_point: &'b [u8],
    pub point_count: usize,
    pub exemplar_count: usize,
}

#[derive(Clone, Copy)]
enum Defect {
    TooManyLabels,
    UnknownSymbol,
    NameWithoutValue,
}

impl<'b> Series<'b> {
    pub fn new(version: Version) -> Series<'b> {
        Series {
            version,
            labels: Vec::new(),
            defect: None,
            metric_type: 0,
            unit: &[],
            start_ms: 0,
            from_first_point: &[],
            point_count: 0,
            exemplar_count: 0,
        }
    }

    fn histogram_field(&self) -> u32 {
        match self.version {
            Version::V1 => 4,
            Version::V2 => 3,
        }
    }

    /// Replaces this series by the one in `message`.
    pub fn read(&mut self, message: &'b [u8], symbols: &[&'b [u8]]) -> Result<(), Malformed> {
        self.labels.clear();
        *self = Series {
            labels: std::mem::take(&mut self.labels),
            ..Series::new(self.version)
        };
        let (mut fields, mut name) = (Fields(message), None);
        loop {
            let rest = fields.0;
            let Some(field) = fields.next() else { break };
            let (field, value) = field?;
            match (self.version, field) {
                _ if field == SAMPLE || field == self.histogram_field() => {
                    if self.point_count == 0 {
                        self.from_first_point = rest;
                    }
                    self.point_count += 1;
                }
                (Version::V1, 1) => self.add_label(label(bytes(value)?)?),
                (Version::V2, 1) => match value {
                    Value::Number(index) => self.add_reference(index, symbols, &mut name),
                    Value::Bytes(packed) => {
                        let mut packed = Fields(packed);
                        while !packed.0.is_empty() {
                            self.add_reference(packed.varint()?, symbols, &mut name);
                        }
                    }
                },
                (Version::V1, 3) | (Version::V2, 4) => self.exemplar_count += 1,
                (Version::V2, 5) => {
                    let metadata = Message::parse(bytes(value)?)?;
                    self.metric_type = metadata.number(1)?;
                    self.unit = match metadata.number(4)? {
                        0 => &[],
                        index => self.symbol(index, symbols),
                    };
                }
                (Version::V2, 6) => self.start_ms = number(value)?.cast_signed(),
                _ => {}
            }
        }
        if name.is_some() {
            self.defect = Some(Defect::NameWithoutValue);
        }
        Ok(())
    }

    /// Adds one entry of `labels_refs`, in which names and values alternate. `name` holds a name
    /// whose value has not been read yet.
    fn add_reference(&mut self, index: u64, symbols: &[&'b [u8]], name: &mut Option<&'b [u8]>) {
        let symbol = self.symbol(index, symbols);
        match name.take() {
            Some(name) => self.add_label((name, symbol)),
            None => *name = Some(symbol),
        }
    }

    fn symbol(&mut self, index: u64, symbols: &[&'b [u8]]) -> &'b [u8] {
        let symbol = usize::try_from(index).ok().and_then(|at| symbols.get(at));
        if symbol.is_none() {
            self.defect = Some(Defect::UnknownSymbol);
        }
        symbol.copied().unwrap_or_default()
    }

    /// Adds a label, unless its value is empty: Prometheus treats such a label as absent.
    fn add_label(&mut self, label: Label<'b>) {
        if label.1.is_empty() {
            return;
        }
        match self.labels.len() {
            LABELS_MAX => self.defect = Some(Defect::TooManyLabels),
            _ => self.labels.push(label),
        }
    }

    /// The size of the labels and the unit. In 2.0, it can far exceed that of the message.
    pub fn text_bytes(&self) -> usize {
        let labels = self.labels.iter();
        labels.fold(self.unit.len(), |sum, it| sum + it.0.len() + it.1.len())
    }

    /// Sorts the labels by name, and checks that they identify a series.
    pub fn normalize(&mut self) -> Result<(), Fault> {
        if let Some(defect) = self.defect {
            return Err(Fault::invalid_item(match defect {
                Defect::TooManyLabels => {
                    format!("has more than {LABELS_MAX} labels; drop some by relabeling")
                }
                Defect::UnknownSymbol => "refers to a symbol that the request lacks".to_owned(),
                Defect::NameWithoutValue => "has an odd number of labels_refs".to_owned(),
            }));
        }
        if !self.labels.is_sorted_by(|left, right| left.0 < right.0) {
            self.labels.sort_unstable();
            let mut pairs = self.labels.iter().zip(self.labels.iter().skip(1));
            if let Some((label, _)) = pairs.find(|(left, right)| left.0 == right.0) {
                let reason = format!("has the label {} twice", quoted(label.0));
                return Err(Fault::invalid_item(reason));
            }
        }
        if self.labels.first().is_some_and(|label| label.0.is_empty()) {
            return Err(Fault::invalid_item("has a label without a name"));
        }
        match self.label(NAME) {
            [] => Err(Fault::invalid_item("has no label __name__")),
            _ => Ok(()),
        }
    }

    /// The value of a label, or an empty slice if the label is missing.
    pub fn label(&self, name: &[u8]) -> &'b [u8] {
        let found = self.labels.iter().find(|label| label.0 == name);
        found.map_or(&[], |label| label.1)
    }

    /// The type of this series' samples, from the metric family's type and the name's suffix.
    pub fn sample_type(&self) -> Type {
        let ends_with = |suffix: &[u8]| self.label(NAME).ends_with(suffix);
        match self.metric_type {
            COUNTER | HISTOGRAM | SUMMARY if ends_with(b"_created") => Type::Gauge,
            COUNTER => Type::Counter,
            HISTOGRAM | SUMMARY if ends_with(b"_sum") => Type::Sum,
            HISTOGRAM | SUMMARY if ends_with(b"_count") => Type::Counter,
            HISTOGRAM if ends_with(b"_bucket") => Type::Counter,
            GAUGE | GAUGE_HISTOGRAM | SUMMARY | INFO | STATE_SET => Type::Gauge,
            _ => Type::Unknown,
        }
    }

    pub fn points(&self) -> impl Iterator<Item = Result<Point<'b>, Malformed>> + use<'b> {
        let histogram = self.histogram_field();
        let fields = Fields(self.from_first_point).flatten();
        fields.filter_map(move |(field, value)| match field {
            SAMPLE => Some(bytes(value).map(Point::Sample)),
            _ if field == histogram => Some(bytes(value).map(Point::Histogram)),
            _ => None,
        })
    }
}

fn label(message: &[u8]) -> Result<Label<'_>, Malformed> {
    let mut label = Label::default();
    for field in Fields(message) {
        match field? {
            (1, name) => label.0 = bytes(name)?,
            (2, value) => label.1 = bytes(value)?,
            _ => {}
        }
    }
    Ok(label)
}

/// Truncates and quotes client-supplied text for an error message.
pub(super) fn quoted(text: &[u8]) -> String {
    let beginning = text.get(..QUOTED_BYTES_MAX).unwrap_or(text);
    format!("{:?}", String::from_utf8_lossy(beginning))
}
