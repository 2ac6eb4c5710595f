//! Encodes record-level events for the internal log. The format is at the top of `mod.rs`.

use bytes::Bytes;
use streamgauge_common::bounds::TRUNCATED_BYTES;
use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned,
};

use super::{
    KIND_DELTA_EVENTS, KIND_EVENTS, KIND_OUT_OF_ORDER, PartialBatchBuilder, ROWS_RECORD_BYTES,
    SourceRecord, put_source_record, read_source_record,
};
use crate::accumulator::Position;

/// The position of a source record, and the fields of it that the job needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Event<'a> {
    pub position: Position,
    /// True if records right before this one have been removed from the source.
    pub follows_gap: bool,
    /// The encoded fields; see `physical-plan/events/input.rs`.
    pub payload: &'a [u8],
}

/// The events of one internal record, decoded one after the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Events<'a> {
    pub bytes: &'a [u8],
    pub has_deltas: bool,
}

/// An event that arrived behind combine's watermark. Merge decides whether it is late.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutOfOrderEvent {
    /// See [`super::LateCandidate::classified_at`].
    pub classified_at: i64,
    pub event_time: i64,
    pub payload: Box<[u8]>,
    pub record: SourceRecord,
}

impl PartialBatchBuilder {
    /// Adds an event, and returns its encoded size in bytes.
    #[inline]
    pub fn add_event(&mut self, event: &Event<'_>) -> usize {
        let before = self.begin_event(KIND_EVENTS);
        event.position.encode(&mut self.events);
        put_bool(&mut self.events, event.follows_gap);
        put_bytes(&mut self.events, event.payload);
        self.end_event(before)
    }

    /// Like [`PartialBatchBuilder::add_event`], but delta-encodes the position, which saves about
    /// ten bytes if it is close to the previous event's.
    #[inline(always)]
    pub fn add_delta_event(&mut self, event: &Event<'_>) -> usize {
        let before = self.begin_event(KIND_DELTA_EVENTS);
        let (position, out) = (event.position, &mut self.events);
        let last = std::mem::replace(&mut self.last_event, position);
        let has_source = position.partition != last.partition;
        let flags = u64::from(event.follows_gap) | u64::from(has_source) << 1;
        put_unsigned(out, (event.payload.len() as u64) << 2 | flags);
        if has_source {
            put_signed(out, position.partition.into());
        }
        put_signed(out, position.event_time.wrapping_sub(last.event_time));
        put_signed(out, position.offset.wrapping_sub(last.offset));
        out.extend_from_slice(event.payload);
        self.end_event(before)
    }

    /// Starts a new record unless the open one is of this kind. Returns the record's size so far.
    #[inline]
    fn begin_event(&mut self, kind: u8) -> usize {
        if self.events.first() == Some(&kind) {
            return self.events.len();
        }
        if !self.events.is_empty() {
            self.records.push(std::mem::take(&mut self.events).into());
        }
        self.events.push(kind);
        self.last_event = Position::default();
        0
    }

    /// Closes the record if it is full. Returns the size of the event that began at offset
    /// `before`.
    #[inline]
    fn end_event(&mut self, before: usize) -> usize {
        let after = self.events.len();
        if after >= ROWS_RECORD_BYTES {
            // Preallocate, because another full record is likely to follow.
            let next = Vec::with_capacity(ROWS_RECORD_BYTES + 256);
            self.records
                .push(std::mem::replace(&mut self.events, next).into());
        }
        after - before
    }
}

impl<'a> Events<'a> {
    /// Iterates over the events. The caller must stop at the first error.
    pub fn iter(&self) -> impl Iterator<Item = Result<Event<'a>, CodecError>> + use<'a> {
        let (mut reader, has_deltas) = (Reader::new("event", self.bytes), self.has_deltas);
        let mut last = Position::default();
        std::iter::from_fn(move || {
            (!reader.is_empty()).then(|| match has_deltas {
                true => read_delta_event(&mut reader, &mut last),
                false => Ok(Event {
                    position: Position::decode(&mut reader)?,
                    follows_gap: reader.bool()?,
                    payload: reader.bytes()?,
                }),
            })
        })
    }
}

/// Reads a delta-encoded event. `last` is the previous event's position, and is updated.
#[inline(always)]
fn read_delta_event<'a>(
    reader: &mut Reader<'a>,
    last: &mut Position,
) -> Result<Event<'a>, CodecError> {
    let head = reader.unsigned32()?;
    if head & 2 != 0 {
        last.partition = reader.signed32()?;
    }
    last.event_time = last.event_time.wrapping_add(reader.signed()?);
    last.offset = last.offset.wrapping_add(reader.signed()?);
    Ok(Event {
        position: *last,
        follows_gap: head & 1 != 0,
        payload: reader.exact(head as usize >> 2)?,
    })
}

impl OutOfOrderEvent {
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

    #[inline]
    pub fn encode(&self) -> Bytes {
        let mut out = vec![KIND_OUT_OF_ORDER];
        put_signed(&mut out, self.classified_at);
        put_signed(&mut out, self.event_time);
        put_bytes(&mut out, &self.payload);
        put_source_record(&mut out, &self.record);
        Bytes::from(out)
    }

    #[inline]
    pub fn decode(mut reader: Reader<'_>) -> Result<OutOfOrderEvent, CodecError> {
        let out_of_order = OutOfOrderEvent {
            classified_at: reader.signed()?,
            event_time: reader.signed()?,
            payload: reader.bytes()?.into(),
            record: read_source_record(&mut reader)?,
        };
        reader.finish().map(|()| out_of_order)
    }
}

impl SourceRecord {
    /// A substitute for a source record of which only the position and some columns remain.
    #[inline]
    pub fn at(position: Position, value: Vec<u8>) -> SourceRecord {
        SourceRecord {
            source_partition: position.partition,
            offset: position.offset,
            timestamp: position.event_time,
            key: None,
            value: Some(value.into()),
            headers: Vec::new(),
        }
    }

    /// Sets the key and the value, each truncated to `TRUNCATED_BYTES`. The header
    /// `streamgauge.truncated` holds `bytes`, the record's full size.
    pub fn with_truncated(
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::partial::{Partial, decode_partial};

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn events_keep_their_order_in_any_mix_of_encodings(
            all in prop::collection::vec(any::<(i64, i8, i64, bool, u16, bool)>(), 0..30),
        ) {
            let (mut builder, zeros) = (PartialBatchBuilder::default(), vec![0; 1 << 16]);
            let (mut sent, mut bytes) = (Vec::new(), 0);
            for (event_time, source, offset, follows_gap, length, has_deltas) in all {
                let position = Position { event_time, partition: (source % 2).into(), offset };
                let event = Event { position, follows_gap, payload: &zeros[..length as usize / 8] };
                bytes += match has_deltas {
                    true => builder.add_delta_event(&event),
                    false => builder.add_event(&event),
                };
                sent.push(event);
            }
            let (records, mut read) = (builder.take_records(), Vec::new());
            for record in &records {
                if let Partial::Events(events) = decode_partial(record).unwrap() {
                    read.extend(events.iter().map(Result::unwrap));
                }
            }
            prop_assert_eq!(read, sent);
            prop_assert_eq!(bytes, records.iter().map(Bytes::len).sum::<usize>());
        }
    }
}
