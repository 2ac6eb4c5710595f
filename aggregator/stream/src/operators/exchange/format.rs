//! The records of an exchange in the internal log.
//!
//! ```text
//! record   u8 = 225 | sender signed32 | number of the first item unsigned
//!          | the sender's watermark signed | items until the record's end, each as bytes
//! item     u8 = 1   a row: node unsigned | side u8 | position | is retracted u8, at signed
//!                   | columns until the end
//!          u8 = 2   a partial: node unsigned | pane | group bytes | accumulators until the end
//!          u8 = 3   a partial from combine, with its tag: as 2, without the node
//!          u8 = 4   an event from combine: position | follows a gap u8 | payload until the end
//!          u8 = 5   an out-of-order event or a late candidate, as in `aggregates/partial`;
//!                   or a floor
//!          u8 = 6   a barrier: position unsigned | watermark signed | over at signed
//!                   | first time signed
//!                   | flags u8 (1 reports open, 2 backlog, 4 idle, 8 ends a batch,
//!                   16 has a flush) | if so: its id, 8 bytes
//!          u8 = 7   a partial of the running total: as 3, with the accumulators of `labels.rs`
//!          u8 = 8   the source of the next row, which is an out-of-order event: position
//!                   | a source record, as in `aggregates/partial`
//!          u8 = 15  a substitute time: node unsigned | time signed
//! ```

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::{
    Event, RowBytes, RowTime, put_flush_id, put_window, read_flush_id, read_window,
};
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned,
};

use crate::operators::operator::Due;

/// The first byte of an exchange record. It is above any level of the partials' format.
const RECORD: u8 = 225;

const ROW: u8 = 1;
const PARTIAL: u8 = 2;
const TAGGED_PARTIAL: u8 = 3;
const EVENT: u8 = 4;
const WHOLE: u8 = 5;
const BARRIER: u8 = 6;
const LABELLED_PARTIAL: u8 = 7;
const SOURCE: u8 = 8;
const SUBSTITUTE_TIME: u8 = 15;

/// True for the value of a record that one stage has sent to another.
pub fn is_exchange_record(value: &[u8]) -> bool {
    value.first() == Some(&RECORD)
}

pub struct Record<'a> {
    pub sender: i32,
    pub first: u64,
    /// The watermark of the sender's last barrier, up to the end of this record.
    pub watermark: i64,
    pub items: &'a [u8],
}

#[derive(Clone, Copy, Debug)]
pub enum Item<'a> {
    Row(Row<'a>),
    /// A partial aggregate, with the node of its aggregate unless the partial has a tag.
    Partial(Option<usize>, RowBytes<'a>),
    /// A partial of the running total; see `labels.rs`.
    Labelled(RowBytes<'a>),
    Event(Event<'a>),
    Whole(&'a [u8]),
    /// The earliest substitute time among the table versions that a sender has produced for a
    /// lookup.
    SubstituteTime {
        node: usize,
        time: i64,
    },
    /// The encoded source record of the out-of-order event at this position.
    Source(Position, &'a [u8]),
    Barrier(Barrier),
}

/// An insert or a retraction for one side of a node.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    pub node: usize,
    pub side: usize,
    pub position: Position,
    pub retracted_at: Option<i64>,
    pub columns: &'a [u8],
}

/// The end of a sender's report.
#[derive(Clone, Copy, Debug)]
pub struct Barrier {
    /// See [`crate::merge::Merger::source_position`].
    pub position: u64,
    pub watermark: i64,
    pub due: Due,
    /// The earliest time of the report's input; `i64::MAX` if it had none.
    pub first_time: i64,
    pub is_backlog: bool,
    pub is_idle: bool,
    /// True if this is the last barrier for a batch from combine.
    pub ends_batch: bool,
    /// The id of combine's flush, if the job
    /// [aligns](streamgauge_physical_plan::tree::Stages::aligns) its barriers. `None` after a
    /// report that has only some of its rows.
    pub flush: Option<u64>,
}

impl<'a> Record<'a> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(24 + self.items.len());
        out.push(RECORD);
        put_signed(&mut out, self.sender.into());
        put_unsigned(&mut out, self.first);
        put_signed(&mut out, self.watermark);
        out.extend_from_slice(self.items);
        out
    }

    pub fn decode(value: &'a [u8]) -> Result<Record<'a>, CodecError> {
        let mut reader = Reader::new("exchange record", value);
        match reader.byte()? {
            RECORD => Ok(Record {
                sender: reader.signed32()?,
                first: reader.unsigned()?,
                watermark: reader.signed()?,
                items: reader.exact(reader.remaining())?,
            }),
            other => Err(reader.unknown(other.into())),
        }
    }
}

/// Iterates over the encoded items in a record or a queue. The caller must stop at the first error.
pub fn items(bytes: &[u8]) -> impl Iterator<Item = Result<&[u8], CodecError>> {
    let mut reader = Reader::new("exchange record", bytes);
    std::iter::from_fn(move || (!reader.is_empty()).then(|| reader.bytes()))
}

impl<'a> Item<'a> {
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Item::Row(row) => {
                out.push(ROW);
                put_unsigned(out, row.node as u64);
                put_bool(out, row.side == 1);
                row.position.encode(out);
                put_bool(out, row.retracted_at.is_some());
                row.retracted_at.iter().for_each(|at| put_signed(out, *at));
                out.extend_from_slice(row.columns);
            }
            Item::Partial(node, row) => {
                out.push(node.map_or(TAGGED_PARTIAL, |_| PARTIAL));
                node.iter().for_each(|it| put_unsigned(out, *it as u64));
                put_partial(out, row);
            }
            Item::Labelled(row) => {
                out.push(LABELLED_PARTIAL);
                put_partial(out, row);
            }
            Item::Event(event) => {
                out.push(EVENT);
                event.position.encode(out);
                put_bool(out, event.follows_gap);
                out.extend_from_slice(event.payload);
            }
            Item::Whole(record) => {
                out.push(WHOLE);
                out.extend_from_slice(record);
            }
            Item::SubstituteTime { node, time } => {
                out.push(SUBSTITUTE_TIME);
                put_unsigned(out, *node as u64);
                put_signed(out, *time);
            }
            Item::Source(position, record) => {
                out.push(SOURCE);
                position.encode(out);
                out.extend_from_slice(record);
            }
            Item::Barrier(barrier) => {
                out.push(BARRIER);
                barrier.encode(out);
            }
        }
    }

    pub(crate) fn is_barrier(item: &[u8]) -> bool {
        item.first() == Some(&BARRIER)
    }

    #[inline]
    pub fn decode(item: &'a [u8]) -> Result<Item<'a>, CodecError> {
        let mut reader = Reader::new("exchanged item", item);
        Ok(match reader.byte()? {
            ROW => Item::Row(Row {
                node: reader.unsigned32()? as usize,
                side: reader.bool()?.into(),
                position: Position::decode(&mut reader)?,
                retracted_at: reader.bool()?.then(|| reader.signed()).transpose()?,
                columns: reader.exact(reader.remaining())?,
            }),
            kind @ (PARTIAL | TAGGED_PARTIAL) => {
                let node = (kind == PARTIAL).then(|| reader.unsigned32()).transpose()?;
                Item::Partial(node.map(|it| it as usize), read_partial(&mut reader)?)
            }
            LABELLED_PARTIAL => Item::Labelled(read_partial(&mut reader)?),
            EVENT => Item::Event(Event {
                position: Position::decode(&mut reader)?,
                follows_gap: reader.bool()?,
                payload: reader.exact(reader.remaining())?,
            }),
            WHOLE => Item::Whole(reader.exact(reader.remaining())?),
            SUBSTITUTE_TIME => Item::SubstituteTime {
                node: reader.unsigned32()? as usize,
                time: reader.signed()?,
            },
            SOURCE => Item::Source(
                Position::decode(&mut reader)?,
                reader.exact(reader.remaining())?,
            ),
            BARRIER => Item::Barrier(Barrier::decode(&mut reader)?),
            other => return Err(reader.unknown(other.into())),
        })
    }
}

#[inline]
fn put_partial(out: &mut Vec<u8>, row: &RowBytes<'_>) {
    put_window(out, row.pane);
    put_bytes(out, row.group);
    out.extend_from_slice(row.accumulators);
}

#[inline]
fn read_partial<'a>(reader: &mut Reader<'a>) -> Result<RowBytes<'a>, CodecError> {
    Ok(RowBytes {
        time: RowTime::First,
        order: 0,
        pane: read_window(reader)?,
        group: reader.bytes()?,
        accumulators: reader.exact(reader.remaining())?,
    })
}

impl Barrier {
    /// The initial value, used until a sender's first barrier arrives.
    pub(crate) const START: Barrier = Barrier {
        position: 0,
        watermark: WATERMARK_MIN,
        due: Due {
            over_at: WATERMARK_MIN,
            and_open: false,
        },
        first_time: i64::MAX,
        is_backlog: false,
        is_idle: false,
        ends_batch: false,
        flush: None,
    };

    /// The sort key of barriers. Each sender emits them in this order, as does a single-partition
    /// job.
    pub(crate) fn rank(&self) -> (u64, i64) {
        (self.position, self.watermark)
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.position);
        for time in [self.watermark, self.due.over_at, self.first_time] {
            put_signed(out, time);
        }
        let flags = [
            self.flush.is_some(),
            self.ends_batch,
            self.is_idle,
            self.is_backlog,
            self.due.and_open,
        ];
        out.push(flags.iter().fold(0, |all, it| all << 1 | u8::from(*it)));
        self.flush.iter().for_each(|id| put_flush_id(out, *id));
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Barrier, CodecError> {
        let (position, watermark) = (reader.unsigned()?, reader.signed()?);
        let (over_at, first_time, flags) = (reader.signed()?, reader.signed()?, reader.byte()?);
        if flags >= 32 {
            return Err(reader.unknown(flags.into()));
        }
        let [and_open, is_backlog, is_idle, ends_batch] = [1, 2, 4, 8].map(|it| flags & it != 0);
        Ok(Barrier {
            position,
            watermark,
            due: Due { over_at, and_open },
            first_time,
            is_backlog,
            is_idle,
            ends_batch,
            flush: (flags & 16 != 0)
                .then(|| read_flush_id(reader))
                .transpose()?,
        })
    }
}
