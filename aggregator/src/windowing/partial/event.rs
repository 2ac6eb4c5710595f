//! The events of flows in the internal log. The format is at the top of `mod.rs`.

use bytes::Bytes;

use super::{
    KIND_EVENTS, KIND_STRAGGLER, PartialBatchBuilder, ROWS_RECORD_BYTES, SourceRecord,
    put_source_record, read_source_record,
};
use crate::types::bounds::TRUNCATED_BYTES;
use crate::types::codec::{CodecError, Reader, put_bool, put_bytes, put_signed};
use crate::windowing::accumulator::Position;

/// The part of a record that a flow needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Event<'a> {
    pub position: Position,
    /// True if records right before this one have been removed from the source.
    pub follows_gap: bool,
    /// See `flow/input.rs`.
    pub payload: &'a [u8],
}

/// The events of one internal record, decoded one after the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Events<'a>(pub(super) &'a [u8]);

/// An event that was behind the watermark when it came. Merge decides whether it is late.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Straggler {
    /// See [`super::LateCandidate::judged_at`].
    pub judged_at: i64,
    pub event_time: i64,
    pub payload: Box<[u8]>,
    pub record: SourceRecord,
}

impl PartialBatchBuilder {
    /// Adds an event, and returns its size.
    #[inline]
    pub fn add_event(&mut self, event: &Event<'_>) -> usize {
        let before = self.events.len();
        if before == 0 {
            self.events.push(KIND_EVENTS);
        }
        event.position.encode(&mut self.events);
        put_bool(&mut self.events, event.follows_gap);
        put_bytes(&mut self.events, event.payload);
        let after = self.events.len();
        if after >= ROWS_RECORD_BYTES {
            // Another full record is likely to follow.
            let next = Vec::with_capacity(ROWS_RECORD_BYTES + 256);
            self.records
                .push(std::mem::replace(&mut self.events, next).into());
        }
        after - before
    }
}

impl<'a> Events<'a> {
    /// Stop at the first error.
    pub fn iter(&self) -> impl Iterator<Item = Result<Event<'a>, CodecError>> + use<'a> {
        let mut reader = Reader::new("event", self.0);
        std::iter::from_fn(move || {
            (!reader.is_empty()).then(|| {
                Ok(Event {
                    position: Position::decode(&mut reader)?,
                    follows_gap: reader.bool()?,
                    payload: reader.bytes()?,
                })
            })
        })
    }
}

impl Straggler {
    pub fn event(&self) -> Event<'_> {
        let position = Position {
            event_time: self.event_time,
            partition: self.record.source_partition,
            offset: self.record.offset,
        };
        Event {
            position,
            follows_gap: false,
            payload: &self.payload,
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = vec![KIND_STRAGGLER];
        put_signed(&mut out, self.judged_at);
        put_signed(&mut out, self.event_time);
        put_bytes(&mut out, &self.payload);
        put_source_record(&mut out, &self.record);
        Bytes::from(out)
    }

    pub(super) fn decode(mut reader: Reader<'_>) -> Result<Straggler, CodecError> {
        let straggler = Straggler {
            judged_at: reader.signed()?,
            event_time: reader.signed()?,
            payload: reader.bytes()?.into(),
            record: read_source_record(&mut reader)?,
        };
        reader.finish().map(|()| straggler)
    }
}

impl SourceRecord {
    /// Stands in for a record of which only the position and some columns are left.
    pub(crate) fn at(position: Position, value: Vec<u8>) -> SourceRecord {
        SourceRecord {
            source_partition: position.partition,
            offset: position.offset,
            timestamp: position.event_time,
            key: None,
            value: Some(value.into()),
            headers: Vec::new(),
        }
    }

    /// Takes only the beginnings of the key and the value of a record that has `bytes` in all. The
    /// header `streamgauge.truncated` has that size.
    pub(crate) fn with_truncated(
        self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        bytes: usize,
    ) -> SourceRecord {
        let beginning =
            |part: &[u8]| Bytes::copy_from_slice(&part[..part.len().min(TRUNCATED_BYTES)]);
        let name = Bytes::from_static(b"streamgauge.truncated");
        SourceRecord {
            key: key.map(beginning),
            value: value.map(beginning),
            headers: vec![(name, Some(bytes.to_string().into()))],
            ..self
        }
    }
}
