//! `histogram_merge(h)`: the sum of delta histograms.
//!
//! Every histogram is kept until the result is computed. So a point that was sent twice counts
//! once, and rounding does not depend on the order of the records.
//!
//! ```text
//! 1 too many | 0, count, each: sample bytes | series bytes | occurrences unsigned
//! ```

use std::collections::BTreeMap;

use streamgauge_common::codec::{CodecError, Reader, put_bool, put_bytes, put_unsigned};
use streamgauge_common::value::Value;

use super::{Point, STATE_BYTES_MAX, Sample, TOO_MANY, Total};

/// An encoded sample, and the name of its series including the start time.
type Key = (Box<[u8]>, Box<[u8]>);

/// The memory of an entry, excluding its byte strings, in a B-tree that is half full.
const ENTRY_BYTES: usize = 2 * size_of::<(Key, u64)>() + 32;

#[derive(Debug, Clone, Default)]
pub struct Histograms {
    occurrences: BTreeMap<Key, u64>,
    bytes: usize,
    has_overflowed: bool,
}

impl Histograms {
    /// Adds a point. Its series is identified by `names` together with the point's own fields.
    pub fn add(&mut self, value: &Value<'_>, names: &[u8]) {
        if let Some(point) = Point::of(value) {
            let start = point.start_ms.map(i64::to_le_bytes);
            let start = start.as_ref().map_or(&[][..], |it| &it[..]);
            let series = [names, &point.series, start].concat();
            self.insert((point.sample.into(), series.into()), 1);
        }
    }

    pub fn merge(&mut self, other: Histograms) {
        if other.has_overflowed {
            *self = other;
            return;
        }
        for (key, occurrences) in other.occurrences {
            self.insert(key, occurrences);
        }
    }

    fn insert(&mut self, key: Key, occurrences: u64) {
        if self.has_overflowed {
            return;
        }
        let bytes = key.0.len() + key.1.len();
        // Deduplicate only samples with a timestamp. Others, such as job results, count each time.
        let most = Sample::time_of(&key.0).map_or(u64::MAX, |_| 1);
        let known = self.occurrences.entry(key).or_insert_with(|| {
            self.bytes += bytes;
            0
        });
        *known = known.saturating_add(occurrences).min(most);
        if self.bytes > STATE_BYTES_MAX.get() {
            *self = Histograms {
                has_overflowed: true,
                ..Histograms::default()
            };
        }
    }

    pub fn total(&self) -> Result<Total, &'static str> {
        let mut total = Total::default();
        for ((sample, _), occurrences) in &self.occurrences {
            if let Some(sample) = Sample::of(sample) {
                total.add(sample.histogram.times(*occurrences as f64))?;
            }
        }
        (!self.has_overflowed).then_some(total).ok_or(TOO_MANY)
    }

    pub fn result(&self) -> Value<'static> {
        self.total().map_or(Value::Null, Total::into_value)
    }

    pub fn heap_bytes(&self) -> usize {
        // Add four entries, because even the first B-tree node has room for eleven values.
        let entries = self.occurrences.len() + 4 * usize::from(self.bytes > 0);
        size_of::<Histograms>() + self.bytes + entries * ENTRY_BYTES
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bool(out, self.has_overflowed);
        if self.has_overflowed {
            return;
        }
        put_unsigned(out, self.occurrences.len() as u64);
        for ((sample, series), occurrences) in &self.occurrences {
            put_bytes(out, sample);
            put_bytes(out, series);
            put_unsigned(out, *occurrences);
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Histograms, CodecError> {
        let mut decoded = Histograms {
            has_overflowed: reader.bool()?,
            ..Histograms::default()
        };
        if decoded.has_overflowed {
            return Ok(decoded);
        }
        for _ in 0..reader.count()? {
            let key = (reader.bytes()?.into(), reader.bytes()?.into());
            decoded.insert(key, reader.unsigned()?);
        }
        Ok(decoded)
    }
}
