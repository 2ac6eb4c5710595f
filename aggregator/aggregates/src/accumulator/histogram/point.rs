//! The input of `histogram_increase` and `histogram_merge` for one record.
//!
//! ```text
//! point   provenance | kind u8 | series 16 bytes | start i64 LE | le f64 LE | sample
//! sample  count f64 BE | time i64 BE | histogram (see mod.rs)
//! ```
//!
//! Encoded samples sort by count and then by time. So a counter can detect decreases in a series of
//! samples in the same way as in a series of numbers.

use streamgauge_common::codec::Reader;
use streamgauge_common::value::Value;

use super::Histogram;
use crate::accumulator::provenance::Provenance;

const NO_TIME: i64 = i64::MIN;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The observations of one interval.
    Delta,
    /// All observations since the series' start.
    Cumulative,
    /// One `le` series of a Prometheus histogram. Its sample has a count, and no bounds.
    Bucket,
}

#[derive(Debug, Clone, Copy)]
pub struct Point<'b> {
    pub provenance: Provenance,
    pub kind: Kind,
    /// A hash of the fields that identify the series, excluding `le`.
    pub series: [u8; 16],
    pub start_ms: Option<i64>,
    /// The bound of a [`Kind::Bucket`].
    pub le: f64,
    /// An encoded [`Sample`].
    pub sample: &'b [u8],
}

#[derive(Debug, Clone)]
pub struct Sample {
    /// The sender's timestamp, which may differ from the job's event time.
    pub time_ms: Option<i64>,
    pub histogram: Histogram,
}

impl<'b> Point<'b> {
    pub fn to_value(self) -> Value<'static> {
        let start = self.start_ms.unwrap_or(NO_TIME).to_le_bytes();
        let (kind, le) = ([self.kind as u8], self.le.to_le_bytes());
        let mut provenance = Vec::new();
        self.provenance.encode(&mut provenance);
        let parts: [&[u8]; 6] = [&provenance, &kind, &self.series, &start, &le, self.sample];
        Value::Bytes(parts.concat().into())
    }

    /// Decodes a point from a value. `None` for NULL.
    pub fn of(value: &'b Value<'_>) -> Option<Point<'b>> {
        let Value::Bytes(bytes) = value else {
            return None;
        };
        let (provenance, rest) = Provenance::split(bytes);
        let (kind, rest) = rest.split_first()?;
        let (series, rest) = rest.split_first_chunk()?;
        let (start, rest) = rest.split_first_chunk()?;
        let (le, sample) = rest.split_first_chunk()?;
        Some(Point {
            provenance,
            kind: *[Kind::Delta, Kind::Cumulative, Kind::Bucket].get(usize::from(*kind))?,
            series: *series,
            start_ms: known(i64::from_le_bytes(*start)),
            le: f64::from_le_bytes(*le),
            sample,
        })
    }
}

impl Sample {
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::from(self.histogram.count().abs().to_be_bytes());
        bytes.extend_from_slice(&self.time_ms.unwrap_or(NO_TIME).to_be_bytes());
        self.histogram.encode(&mut bytes);
        bytes
    }

    pub fn of(bytes: &[u8]) -> Option<Sample> {
        Some(Sample {
            time_ms: Sample::time_of(bytes),
            histogram: Histogram::decode(&mut Reader::new("histogram", bytes.get(16..)?)).ok()?,
        })
    }

    pub fn count_of(bytes: &[u8]) -> Option<f64> {
        Some(f64::from_be_bytes(*bytes.first_chunk()?))
    }

    pub fn time_of(bytes: &[u8]) -> Option<i64> {
        known(i64::from_be_bytes(*bytes.get(8..)?.first_chunk()?))
    }
}

fn known(time_ms: i64) -> Option<i64> {
    (time_ms != NO_TIME).then_some(time_ms)
}
