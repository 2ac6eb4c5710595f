//! Writes the records of a series. Its key and the beginning of its JSON are written once:
//!
//! ```text
//! key    node_load1/5d1c0e7a9b3f2a44
//! value  {"service":"node","name":"node_load1","attributes":{"instance":"a:9100","job":"node"},
//!         "resource":{},                                               shared by the series
//!         "type":"gauge","time":"2026-01-01T12:00:00.000000000Z","value":0.25}
//! ```

use std::io::Write;

use super::series::{NAME, Point, Series, Type, quoted};
use super::{Accepted, histogram, number};
use crate::batches::{Batcher, Record};
use crate::error::{Error, Fault};
use crate::otlp::wire::{Fields, Message};
use crate::otlp::{Rejected, hash_of};

/// The NaN that marks the end of a series. Its record has no value.
const STALE_MARKER: u64 = 0x7ff0_0000_0000_0002;
/// The bytes that each rejection counts towards the request's size limit, besides its text.
const REJECTION_BYTES: usize = 64;

pub(super) struct Writer<'w, 'd> {
    batcher: &'w mut Batcher<'d>,
    key: Vec<u8>,
    out: Vec<u8>,
    time: TimeText,
    start_time: TimeText,
    /// The number of the current series, from 1.
    position: usize,
    accepted: Accepted,
    rejected: Option<Rejected>,
}

impl<'w, 'd> Writer<'w, 'd> {
    pub fn new(batcher: &'w mut Batcher<'d>) -> Writer<'w, 'd> {
        Writer {
            batcher,
            key: Vec::new(),
            out: Vec::new(),
            time: TimeText::new("time"),
            start_time: TimeText::new("start_time"),
            position: 0,
            accepted: Accepted::default(),
            rejected: None,
        }
    }

    pub fn finish(self) -> (Accepted, Option<Rejected>) {
        (self.accepted, self.rejected)
    }

    /// Adds or rejects each sample of a series. An error fails the request.
    pub fn series(&mut self, series: &mut Series<'_>) -> Result<(), Fault> {
        self.position += 1;
        if series.point_count > 0 {
            if let Err(fault) = self.begin(series) {
                return self.reject(series, series.point_count, fault);
            }
            let (shared_bytes, sample_type) = (self.out.len(), series.sample_type());
            for point in series.points() {
                self.out.truncate(shared_bytes);
                let added = match point? {
                    Point::Sample(sample) => self.sample(sample, sample_type, series.start_ms),
                    Point::Histogram(histogram) => self.histogram(histogram, series.start_ms),
                };
                added.or_else(|fault| self.reject(series, 1, fault))?;
            }
        }
        self.accepted.exemplars += series.exemplar_count;
        Ok(())
    }

    fn reject(&mut self, series: &Series<'_>, items: usize, fault: Fault) -> Result<(), Fault> {
        let Fault::Item(error) = fault else {
            return Err(fault);
        };
        let bytes = self.out.len().max(series.text_bytes());
        self.batcher.count_discarded(bytes + REJECTION_BYTES)?;
        let first = || {
            let cause = match series.label(NAME) {
                [] => error.at(format_args!("series {}", self.position)),
                name => error.at(format_args!("series {} ({})", self.position, quoted(name))),
            };
            Rejected { items: 0, cause }
        };
        self.rejected.get_or_insert_with(first).items += items;
        Ok(())
    }

    /// Writes the key, and the fields that all records of the series have.
    fn begin(&mut self, series: &mut Series<'_>) -> Result<(), Fault> {
        let out = &mut self.out;
        out.clear();
        self.batcher.check_size(series.text_bytes())?;
        series.normalize()?;
        let name = series.label(NAME);
        out.push(b'{');
        for (field, text) in [
            (&b"\"service\":"[..], series.label(b"job")),
            (b"\"name\":", name),
            (b"\"unit\":", series.unit),
        ] {
            if !text.is_empty() {
                out.extend_from_slice(field);
                put_string(out, text, b',')?;
            }
        }
        out.extend_from_slice(b"\"attributes\":{");
        let attributes_at = out.len();
        for (name, value) in series.labels.iter().filter(|label| label.0 != NAME) {
            put_string(out, name, b':')?;
            put_string(out, value, b',')?;
        }
        out.pop_if(|last| *last == b',');
        // This hash must never change: it is part of the record key, which determines the partition
        // and identifies the series in jobs.
        let hash = hash_of(&out[attributes_at..]);
        out.extend_from_slice(b"},\"resource\":{},");

        self.key.clear();
        self.key.extend_from_slice(name);
        self.key.push(b'/');
        let digit = |at: usize| b"0123456789abcdef"[(hash >> (60 - 4 * at)) as usize & 15];
        self.key.extend(std::array::from_fn::<u8, 16, _>(digit));
        Ok(())
    }

    fn sample(&mut self, sample: &[u8], of_type: Type, mut start_ms: i64) -> Result<(), Fault> {
        let (mut bits, mut time_ms) = (0, 0);
        for field in Fields(sample) {
            match field? {
                (1, value) => bits = number(value)?,
                (2, time) => time_ms = number(time)?.cast_signed(),
                (3, start) => start_ms = number(start)?.cast_signed(),
                _ => {}
            }
        }
        self.out.extend_from_slice(match of_type {
            Type::Unknown => b"",
            Type::Gauge => br#""type":"gauge","#,
            Type::Counter => br#""type":"sum","temporality":"cumulative","monotonic":true,"#,
            Type::Sum => br#""type":"sum","temporality":"cumulative","monotonic":false,"#,
        });
        self.times(time_ms, start_ms)?;
        if bits != STALE_MARKER {
            put_field(&mut self.out, "value", f64::from_bits(bits));
        }
        self.push(time_ms)?;
        self.accepted.samples += 1;
        Ok(())
    }

    fn histogram(&mut self, histogram: &[u8], start_ms: i64) -> Result<(), Fault> {
        let histogram = Message::parse(histogram)?;
        let time_ms = histogram.number(15)?.cast_signed();
        let start_ms = histogram.optional(17)?.map_or(start_ms, u64::cast_signed);
        histogram::put_type(&histogram, &mut self.out)?;
        self.times(time_ms, start_ms)?;
        if histogram.number(histogram::SUM)? != STALE_MARKER {
            histogram::put_values(&histogram, &mut self.out)?;
        }
        self.push(time_ms)?;
        self.accepted.histograms += 1;
        Ok(())
    }

    /// Writes the `start_time` and `time` fields. A start time of 0 is unknown, and is omitted.
    fn times(&mut self, time_ms: i64, start_ms: i64) -> Result<(), Fault> {
        if start_ms != 0 {
            // The specification encodes a start at the Unix epoch as 1 or -1, so clamp to 0.
            self.start_time.put(start_ms.max(0), &mut self.out)?;
        }
        self.time.put(time_ms, &mut self.out)
    }

    fn push(&mut self, time_ms: i64) -> Result<(), Error> {
        close(&mut self.out, b"}");
        self.batcher.push(&Record {
            key: Some(&self.key),
            timestamp: Some(time_ms),
            ..Record::of(&self.out)
        })
    }
}

/// Caches a formatted JSON time field, since all samples of a scrape have the same time.
struct TimeText {
    name: &'static str,
    ms: Option<i64>,
    field: Vec<u8>,
}

impl TimeText {
    fn new(name: &'static str) -> TimeText {
        TimeText {
            name,
            ms: None,
            field: Vec::new(),
        }
    }

    fn put(&mut self, ms: i64, out: &mut Vec<u8>) -> Result<(), Fault> {
        let name = self.name;
        if self.ms != Some(ms) {
            let time = jiff::Timestamp::from_millisecond(ms)
                .ok()
                .filter(|_| ms >= 0);
            let time = time.ok_or_else(|| {
                Fault::invalid_item(format!(
                    "has a sample with the {name} {ms}, which is outside the years 1970 to 9999; \
                     send milliseconds"
                ))
            })?;
            self.field.clear();
            // Writing to a `Vec` cannot fail.
            drop(write!(self.field, "\"{name}\":\"{time:.9}\","));
            self.ms = Some(ms);
        }
        out.extend_from_slice(&self.field);
        Ok(())
    }
}

fn put_string(out: &mut Vec<u8>, text: &[u8], separator: u8) -> Result<(), Fault> {
    // Use a lookup table, since most labels are too short to benefit from SIMD.
    const IS_PLAIN: [bool; 256] = {
        let (mut table, mut byte) = ([false; 256], b' ');
        while byte <= b'~' {
            table[byte as usize] = byte != b'"' && byte != b'\\';
            byte += 1;
        }
        table
    };
    if text.iter().all(|byte| IS_PLAIN[usize::from(*byte)]) {
        out.push(b'"');
        out.extend_from_slice(text);
        out.extend_from_slice(&[b'"', separator]);
        return Ok(());
    }
    // Reject invalid UTF-8, since a lossy conversion could merge two distinct series.
    let invalid = |_| Fault::invalid_item(format!("has {}, which is not UTF-8", quoted(text)));
    drop(serde_json::to_writer(
        &mut *out,
        str::from_utf8(text).map_err(invalid)?,
    ));
    out.push(separator);
    Ok(())
}

/// Writes a number and a comma. JSON has no NaN or infinity, so they become null.
pub(super) fn put_number(out: &mut Vec<u8>, number: impl serde::Serialize) {
    drop(serde_json::to_writer(&mut *out, &number));
    out.push(b',');
}

pub(super) fn put_field(out: &mut Vec<u8>, name: &str, number: impl serde::Serialize) {
    for part in ["\"", name, "\":"] {
        out.extend_from_slice(part.as_bytes());
    }
    put_number(out, number);
}

/// Closes a JSON object or array: removes the trailing comma and appends `end`.
pub(super) fn close(out: &mut Vec<u8>, end: &[u8]) {
    out.pop_if(|last| *last == b',');
    out.extend_from_slice(end);
}
