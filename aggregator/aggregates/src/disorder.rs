//! Measures how far out of order event times are, for the hints about late records.
//!
//! ```text
//! behind signed | has a record ahead u8 | if so: source signed32 | offset, time, by signed
//! ```

use serde::{Deserialize, Serialize};
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_signed};

/// The worst out-of-orderness among some records. Adding the same records again changes nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disorder {
    /// The largest lag behind the latest earlier event time, among the records that can become
    /// late. With this as the out-of-orderness bound, none of them would be late.
    pub behind_ms: i64,
    /// The largest lag of a late record behind the watermark. Only merge sets it.
    pub late_by_ms: i64,
    /// The record furthest ahead of the broker's clock, among those that advanced the watermark.
    pub ahead: Option<RecordAhead>,
}

/// A record whose event time was in the future when it was read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordAhead {
    /// The partition, numbered among those of all inputs.
    pub source: i32,
    pub offset: i64,
    pub event_time_ms: i64,
    pub by_ms: i64,
}

impl Disorder {
    #[inline]
    pub fn add(&mut self, other: &Disorder) {
        self.behind_ms = self.behind_ms.max(other.behind_ms);
        self.late_by_ms = self.late_by_ms.max(other.late_by_ms);
        if let Some(ahead) = other.ahead {
            self.note_ahead(ahead);
        }
    }

    pub fn note_late(&mut self, event_time: i64, watermark: i64) {
        let by_ms = watermark.saturating_sub(event_time).saturating_add(1);
        self.late_by_ms = self.late_by_ms.max(by_ms);
    }

    pub(crate) fn note_ahead(&mut self, record: RecordAhead) {
        if self.ahead.is_none_or(|known| known.by_ms < record.by_ms) {
            self.ahead = Some(record);
        }
    }

    /// Encodes the fields that combine sets, which excludes `late_by_ms`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.behind_ms);
        put_bool(out, self.ahead.is_some());
        if let Some(it) = self.ahead {
            for number in [it.source.into(), it.offset, it.event_time_ms, it.by_ms] {
                put_signed(out, number);
            }
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Disorder, CodecError> {
        let mut disorder = Disorder {
            behind_ms: reader.signed()?,
            ..Disorder::default()
        };
        if reader.bool()? {
            disorder.ahead = Some(RecordAhead {
                source: reader.signed32()?,
                offset: reader.signed()?,
                event_time_ms: reader.signed()?,
                by_ms: reader.signed()?,
            });
        }
        Ok(disorder)
    }
}

/// Measures the out-of-orderness of one source partition while its records are aggregated.
#[derive(Debug)]
pub struct DisorderMeter {
    pub source: i32,
    pub now_ms: i64,
    /// The latest event time so far, even while the watermark is held back.
    pub newest_ms: i64,
    pub disorder: Disorder,
}

impl DisorderMeter {
    /// Updates `newest_ms` for a record that advances the watermark, and tracks future times.
    #[inline]
    pub fn advance(&mut self, event_time: i64, offset: impl FnOnce() -> i64) {
        if event_time <= self.newest_ms {
            return;
        }
        self.newest_ms = event_time;
        if event_time > self.now_ms {
            self.disorder.note_ahead(RecordAhead {
                source: self.source,
                offset: offset(),
                event_time_ms: event_time,
                by_ms: event_time.saturating_sub(self.now_ms),
            });
        }
    }

    /// Updates `behind_ms` for a record that a watermark can make late.
    #[inline]
    pub fn count(&mut self, event_time: i64) {
        let behind_ms = self.newest_ms.saturating_sub(event_time);
        self.disorder.behind_ms = self.disorder.behind_ms.max(behind_ms);
    }
}
