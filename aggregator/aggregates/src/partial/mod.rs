//! The format of the internal log, which combine appends to and merge reads: offset ranges, partial
//! rows, whole records.
//!
//! A flush appends one record batch to an internal partition, so that it is in the log entirely or
//! not at all:
//!
//! ```text
//! record 0   header:  level u8 | combiner signed32 | source partition count signed32
//!                     | watermark limit signed | report to signed
//!                     | flags u8 (1 reports open, 2 backlog, 4 names its flush, 8 has a floor,
//!                       16 has the times for rules, 32 has losses, 64 omits offset ranges,
//!                       128 drops duplicates)
//!                     | records that follow unsigned
//!                     | offset ranges: count, then each
//!                       source signed32 | leader epoch signed32 | from signed
//!                       | to - from unsigned | watermark signed | flags u8 (1 idle, 2 initial)
//!                     | the marks that the flags name: as in `marks.rs`
//!                     | if it omits offset ranges: their checksum unsigned
//!                     | if it drops duplicates: their latest time signed
//!                     | if its losses have senders, or its rules await producers: the senders
//!                     | if its rules await producers: u8 = 1
//! record 1…  u8 = 1   rows until the record's end, each
//!                       pane start signed | pane length unsigned | group bytes
//!                       | accumulators bytes (see accumulator)
//!            u8 = 2   a late candidate: classified at signed | order unsigned | event time signed
//!                     | its row as above | the source record
//!            u8 = 3   a dead letter: reason bytes | the source record
//!            u8 = 4   rows with a time until the record's end, each
//!                       watermark signed | order unsigned | a row as above
//!            u8 = 5   events of a flow until the record's end, each
//!                       position | follows a gap u8 | payload bytes
//!            u8 = 6   an out-of-order event: classified at signed | event time signed
//!                     | payload bytes
//!                     | the source record
//!            u8 = 7   events with deltas until the record's end, each
//!                       payload length * 4 + flags (1 follows a gap, 2 has a source) unsigned
//!                       | if so: source signed32 | time and offset, less those before, signed
//!                       | payload
//! source record       source signed32 | offset signed | timestamp signed
//!                     | key optional bytes | value optional bytes
//!                     | headers: count, each: name bytes, value optional bytes
//! ```
//!
//! An [`OffsetRange`] has the offsets of a source partition that the batch covers, including
//! offsets that hold no records. In each internal partition, the offset ranges of one source follow
//! one another without gaps or overlaps. Merge accepts a batch only if all its offset ranges
//! continue those accepted before. A batch may omit the offset ranges that have not changed. It
//! then carries their checksum, by which merge detects a lost earlier batch.

mod event;
pub mod legacy;
mod marks;
mod upsert;

use bytes::Bytes;
use streamgauge_common::codec::{
    CodecError, Prefix, Reader, put_bytes, put_optional_bytes, put_signed, put_unsigned,
    put_written,
};
use streamgauge_common::levels::{self, Format, Levels};

use crate::accumulator::Position;
use crate::watermark::SourceWatermark;
use crate::window::Window;
pub use event::{Event, Events, OutOfOrderEvent};
pub use marks::{FloorMark, Flush, LossMark, Marks, RuleMark, put_flush_id, read_flush_id};
pub use upsert::Upsert;

const KIND_ROWS: u8 = 1;
const KIND_LATE_CANDIDATE: u8 = 2;
const KIND_DEAD_LETTER: u8 = 3;
const KIND_TIMED_ROWS: u8 = 4;
const KIND_EVENTS: u8 = 5;
const KIND_OUT_OF_ORDER: u8 = 6;
const KIND_DELTA_EVENTS: u8 = 7;

/// Rows are packed into records of about this size.
const ROWS_RECORD_BYTES: usize = 32 * 1024;

/// The offsets `[from_offset, to_offset)` of a source partition, and its watermark after them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetRange {
    pub source_partition: i32,
    /// The source partition's leader epoch when it was assigned to the combiner.
    pub leader_epoch: i32,
    pub from_offset: i64,
    pub to_offset: i64,
    /// The source partition's own watermark at `to_offset`.
    pub watermark: i64,
    /// If true, the source partition does not hold back the job's watermark, until a later offset
    /// range clears this flag.
    pub idle: bool,
    /// True if merge had reported having no offset range of this source partition yet. Merge
    /// accepts only such a range as its first. Otherwise it could accept a batch whose predecessor
    /// was lost.
    pub initial: bool,
}

/// The header of a batch, which is its first record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartialHeader {
    /// The combiner that made this batch. Source partitions of the same combiner share one
    /// watermark.
    pub combiner_id: i32,
    /// The source topic's partition count, as known to the combiner. The job's watermark waits for
    /// all of these partitions.
    pub source_partition_count: i32,
    /// Merge accepts this batch only while its watermark is at most this, so that the windows of
    /// all rows are still open. Merge's watermark can be higher if another combiner has sent offset
    /// ranges of the same sources. `i64::MAX` means that there is no limit.
    pub watermark_limit: i64,
    /// Merge emits the windows whose last millisecond is at or below this time, even if its
    /// watermark has not passed them. Set from the clock of the combiner's broker when all source
    /// partitions are idle and fully read. `WATERMARK_MIN` if there are no such windows.
    pub report_to: i64,
    /// True if merge must also emit results for open windows ([`crate::emission::Emission`]).
    pub reports_open: bool,
    /// How many records follow in the batch.
    pub records: u32,
    pub offset_ranges: Vec<OffsetRange>,
}

/// A whole record of the source topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceRecord {
    pub source_partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

/// When merge must apply a row, relative to the emission of windows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowTime {
    /// Before anything else in its batch. The first window of the row's pane was still open when
    /// its records arrived.
    First,
    /// After emitting the windows that are closed at this watermark. Some windows of the row's pane
    /// were closed when its records arrived, and must not include them.
    At(i64),
}

/// A group's partial aggregates in one pane, with the accumulators still encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowBytes<'a> {
    pub time: RowTime,
    /// The arrival order among rows and late candidates with the same `time`. A candidate arrived
    /// before the row with the same number.
    pub order: u64,
    pub pane: Window,
    pub group: &'a [u8],
    pub accumulators: &'a [u8],
}

/// A record whose windows were all closed by the combiner's watermark. Only merge has the watermark
/// of the whole job: it either sends the record to the late topic or applies its row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LateCandidate<'a> {
    /// The watermark by which the combiner classified the record: the minimum over its sources when
    /// the record arrived, or merge's watermark if that was known to be higher.
    pub classified_at: i64,
    pub event_time: i64,
    pub row: RowBytes<'a>,
    pub record: SourceRecord,
}

/// A record that could not be read, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    pub reason: String,
    pub record: SourceRecord,
}

/// A record that follows the header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Partial<'a> {
    Rows(Rows<'a>),
    LateCandidate(LateCandidate<'a>),
    DeadLetter(DeadLetter),
    Events(Events<'a>),
    OutOfOrderEvent(OutOfOrderEvent),
}

/// The rows of one record, decoded one after the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rows<'a> {
    bytes: &'a [u8],
    are_timed: bool,
}

/// The output of a flush for one internal partition. The runtime appends it as one record batch,
/// whose records have these values and no keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartialBatch {
    pub internal_partition: i32,
    pub records: Vec<Bytes>,
}

/// Builds a [`PartialBatch`].
#[derive(Debug, Default)]
pub struct PartialBatchBuilder {
    pub marks: Marks,
    records: Vec<Bytes>,
    rows: Vec<u8>,
    timed_rows: Vec<u8>,
    events: Vec<u8>,
    /// The position of the last event in `events`, as the base for delta encoding.
    last_event: Position,
    /// The last row's pane and its encoding, cached because the next row usually shares it.
    pane: (Option<Window>, Vec<u8>),
}

impl PartialBatchBuilder {
    /// Adds a row. The callback `accumulators` appends the row's encoded accumulators.
    #[inline]
    pub fn add_row(
        &mut self,
        time: RowTime,
        order: usize,
        pane: Window,
        group: &[u8],
        accumulators: impl FnOnce(&mut Vec<u8>),
    ) {
        let (kind, rows) = match time {
            RowTime::First => (KIND_ROWS, &mut self.rows),
            RowTime::At(_) => (KIND_TIMED_ROWS, &mut self.timed_rows),
        };
        if rows.is_empty() {
            rows.push(kind);
        }
        if let RowTime::At(watermark) = time {
            put_signed(rows, watermark);
            put_unsigned(rows, order as u64);
        }
        if self.pane.0.replace(pane) != Some(pane) {
            self.pane.1.clear();
            put_window(&mut self.pane.1, pane);
        }
        rows.extend_from_slice(&self.pane.1);
        put_bytes(rows, group);
        put_written(rows, accumulators);
        if rows.len() >= ROWS_RECORD_BYTES {
            // Preallocate, because another full record is likely to follow.
            let next = Vec::with_capacity(ROWS_RECORD_BYTES + 256);
            self.records
                .push(Bytes::from(std::mem::replace(rows, next)));
        }
    }

    /// Adds a late candidate or a dead letter that is encoded already.
    #[inline]
    pub fn add_encoded(&mut self, record: Bytes) {
        self.records.push(record);
    }

    /// Removes and returns all records added so far.
    pub fn take_records(&mut self) -> Vec<Bytes> {
        self.close_records();
        std::mem::take(&mut self.records)
    }

    /// Adds the records of another builder, after everything that was added before.
    pub fn add_records(&mut self, records: Vec<Bytes>) {
        self.close_records();
        self.records.extend(records);
    }

    fn close_records(&mut self) {
        let open = [&mut self.rows, &mut self.timed_rows, &mut self.events].map(std::mem::take);
        self.records.extend(
            open.into_iter()
                .filter(|open| !open.is_empty())
                .map(Bytes::from),
        );
    }

    /// Completes the batch. `header.records` is ignored, and the actual count is written.
    pub fn finish(mut self, internal_partition: i32, header: PartialHeader) -> PartialBatch {
        self.close_records();
        let mut records = Vec::with_capacity(self.records.len() + 1);
        records.push(Bytes::from(encode_header(
            &header,
            &self.marks,
            self.records.len(),
        )));
        records.append(&mut self.records);
        PartialBatch {
            internal_partition,
            records,
        }
    }
}

fn encode_header(header: &PartialHeader, marks: &Marks, records: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(24 + header.offset_ranges.len() * 24);
    out.push(Levels::KNOWN.partials);
    put_signed(&mut out, i64::from(header.combiner_id));
    put_signed(&mut out, i64::from(header.source_partition_count));
    put_signed(&mut out, header.watermark_limit);
    put_signed(&mut out, header.report_to);
    out.push(
        u8::from(header.reports_open)
            | u8::from(marks.is_backlog) << 1
            | u8::from(marks.flush.is_some()) << 2
            | u8::from(marks.floor.is_some()) << 3
            | u8::from(marks.rules.is_some()) << 4
            | u8::from(marks.losses.is_some()) << 5
            | u8::from(marks.omitted_ranges.is_some()) << 6
            | u8::from(marks.duplicates_to.is_some()) << 7,
    );
    put_unsigned(&mut out, records as u64);
    put_unsigned(&mut out, header.offset_ranges.len() as u64);
    for offset_range in &header.offset_ranges {
        put_range(&mut out, offset_range);
    }
    marks.flush.iter().for_each(|flush| flush.encode(&mut out));
    marks.floor.iter().for_each(|floor| floor.encode(&mut out));
    marks.rules.iter().for_each(|rules| rules.encode(&mut out));
    marks.losses.iter().for_each(|it| it.encode(&mut out));
    if let Some(checksum) = marks.omitted_ranges {
        put_unsigned(&mut out, checksum);
    }
    if let Some(time) = marks.duplicates_to {
        put_signed(&mut out, time);
    }
    let awaits_producers = marks.rules.is_some_and(|it| it.awaits_producers);
    let losses = marks.losses.as_ref();
    if let Some(losses) = losses.filter(|it| awaits_producers || !it.senders.is_empty()) {
        marks::put_ranges(&mut out, &losses.senders);
    }
    out.extend(awaits_producers.then_some(1));
    out
}

/// The [checksum](Marks::omitted_ranges) of offset ranges, each given as its source, leader epoch,
/// end offset and state. Each step is a bijection, so changing any one value changes the checksum.
pub fn checksum_of_ranges(
    offset_ranges: impl Iterator<Item = (i32, i32, i64, SourceWatermark)>,
) -> u64 {
    let words = offset_ranges.flat_map(|(source, epoch, offset, state)| {
        [
            source.into(),
            epoch.into(),
            offset,
            state.watermark,
            state.idle.into(),
        ]
    });
    words.fold(1, |sum: u64, word: i64| {
        let mixed = (sum ^ word as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed ^ (mixed >> 29)
    })
}

pub fn put_range(out: &mut Vec<u8>, offset_range: &OffsetRange) {
    debug_assert!(
        offset_range.from_offset <= offset_range.to_offset,
        "{offset_range:?} runs backwards"
    );
    put_signed(out, i64::from(offset_range.source_partition));
    put_signed(out, i64::from(offset_range.leader_epoch));
    put_signed(out, offset_range.from_offset);
    put_unsigned(
        out,
        (offset_range.to_offset - offset_range.from_offset) as u64,
    );
    put_signed(out, offset_range.watermark);
    out.push(u8::from(offset_range.idle) | u8::from(offset_range.initial) << 1);
}

pub fn read_range(reader: &mut Reader<'_>) -> Result<OffsetRange, CodecError> {
    let source_partition = reader.signed32()?;
    let leader_epoch = reader.signed32()?;
    let from_offset = reader.signed()?;
    let length = reader.unsigned()?;
    let to_offset = from_offset
        .checked_add_unsigned(length)
        .ok_or_else(|| reader.invalid("an offset range past the last offset"))?;
    let watermark = reader.signed()?;
    let [idle, initial] = read_flags(reader)?;
    Ok(OffsetRange {
        source_partition,
        leader_epoch,
        from_offset,
        to_offset,
        watermark,
        idle,
        initial,
    })
}

fn read_flags<const N: usize>(reader: &mut Reader<'_>) -> Result<[bool; N], CodecError> {
    match u32::from(reader.byte()?) {
        flags if flags >> N == 0 => Ok(std::array::from_fn(|bit| (flags >> bit) & 1 != 0)),
        flags => Err(reader.unknown(u64::from(flags))),
    }
}

fn put_row(out: &mut Vec<u8>, pane: Window, group: &[u8], accumulators: impl FnOnce(&mut Vec<u8>)) {
    put_window(out, pane);
    put_bytes(out, group);
    put_written(out, accumulators);
}

fn read_row<'a>(
    reader: &mut Reader<'a>,
    time: RowTime,
    order: u64,
) -> Result<RowBytes<'a>, CodecError> {
    Ok(RowBytes {
        time,
        order,
        pane: read_window(reader)?,
        group: reader.bytes()?,
        accumulators: reader.bytes()?,
    })
}

pub fn put_window(out: &mut Vec<u8>, window: Window) {
    put_signed(out, window.start());
    put_unsigned(out, window.end().abs_diff(window.start()));
}

#[inline(always)]
pub fn read_window(reader: &mut Reader<'_>) -> Result<Window, CodecError> {
    let start = reader.signed()?;
    let length = reader.unsigned()?;
    start
        .checked_add_unsigned(length)
        .and_then(|end| Window::new(start, end))
        .ok_or_else(|| reader.invalid("not a window"))
}

pub fn put_source_record(out: &mut Vec<u8>, record: &SourceRecord) {
    put_signed(out, i64::from(record.source_partition));
    put_signed(out, record.offset);
    put_signed(out, record.timestamp);
    put_optional_bytes(out, record.key.as_deref());
    put_optional_bytes(out, record.value.as_deref());
    put_unsigned(out, record.headers.len() as u64);
    for (name, value) in &record.headers {
        put_bytes(out, name);
        put_optional_bytes(out, value.as_deref());
    }
}

pub fn read_source_record(reader: &mut Reader<'_>) -> Result<SourceRecord, CodecError> {
    let source_partition = reader.signed32()?;
    let offset = reader.signed()?;
    let timestamp = reader.signed()?;
    let key = reader.optional_bytes()?.map(Bytes::copy_from_slice);
    let value = reader.optional_bytes()?.map(Bytes::copy_from_slice);
    let header_count = reader.count()?;
    let mut headers = Vec::new();
    for _ in 0..header_count {
        let name = reader.owned_bytes()?;
        headers.push((name, reader.optional_bytes()?.map(Bytes::copy_from_slice)));
    }
    Ok(SourceRecord {
        source_partition,
        offset,
        timestamp,
        key,
        value,
        headers,
    })
}

/// Encodes a late candidate. The callback `accumulators` appends the accumulators of its row, which
/// aggregates only this record.
pub fn encode_late_candidate(
    classified_at: i64,
    order: usize,
    event_time: i64,
    pane: Window,
    group: &[u8],
    accumulators: impl FnOnce(&mut Vec<u8>),
    record: &SourceRecord,
) -> Bytes {
    let mut out = vec![KIND_LATE_CANDIDATE];
    put_signed(&mut out, classified_at);
    put_unsigned(&mut out, order as u64);
    put_signed(&mut out, event_time);
    put_row(&mut out, pane, group, accumulators);
    put_source_record(&mut out, record);
    Bytes::from(out)
}

pub fn encode_dead_letter(reason: &str, record: &SourceRecord) -> Bytes {
    let mut out = vec![KIND_DEAD_LETTER];
    put_bytes(&mut out, reason.as_bytes());
    put_source_record(&mut out, record);
    Bytes::from(out)
}

/// Decodes the header, which is the first record of a batch.
pub fn decode_header(bytes: &[u8]) -> Result<PartialHeader, CodecError> {
    decode_marked_header(bytes).map(|(header, _)| header)
}

/// Decodes the header of a batch together with its marks.
pub fn decode_marked_header(bytes: &[u8]) -> Result<(PartialHeader, Marks), CodecError> {
    if legacy::is_header(bytes) {
        return Ok((legacy::decode_header(bytes)?, Marks::default()));
    }
    let mut reader = Reader::new("partial header", bytes);
    let level = reader.byte()?;
    levels::check(Format::Partials, level)?;
    if level < Levels::KNOWN.partials {
        return Err(Format::Partials.unreleased(level).into());
    }
    let combiner_id = reader.signed32()?;
    let source_partition_count = reader.signed32()?;
    let watermark_limit = reader.signed()?;
    let report_to = reader.signed()?;
    let [
        reports_open,
        is_backlog,
        has_flush,
        has_floor,
        has_rules,
        has_losses,
        omits_ranges,
        drops_duplicates,
    ] = read_flags(&mut reader)?;
    let records = reader.unsigned32()?;
    let mut offset_ranges = Vec::new();
    for _ in 0..reader.count()? {
        offset_ranges.push(read_range(&mut reader)?);
    }
    let flush = has_flush.then(|| Flush::decode(&mut reader)).transpose()?;
    let floor = has_floor
        .then(|| FloorMark::decode(&mut reader))
        .transpose()?;
    let mut rules = has_rules
        .then(|| RuleMark::decode(&mut reader))
        .transpose()?;
    let mut losses = has_losses
        .then(|| LossMark::decode(&mut reader))
        .transpose()?;
    let omitted_ranges = omits_ranges.then(|| reader.unsigned()).transpose()?;
    let duplicates_to = drops_duplicates.then(|| reader.signed()).transpose()?;
    if let Some(losses) = losses.as_mut().filter(|_| !reader.is_empty()) {
        losses.senders = marks::read_ranges(&mut reader)?;
    }
    if let Some(rules) = rules.as_mut().filter(|_| !reader.is_empty()) {
        rules.awaits_producers = reader.bool()?;
    }
    reader.finish()?;
    let header = PartialHeader {
        combiner_id,
        source_partition_count,
        watermark_limit,
        report_to,
        reports_open,
        records,
        offset_ranges,
    };
    Ok((
        header,
        Marks {
            is_backlog,
            flush,
            floor,
            rules,
            losses,
            omitted_ranges,
            duplicates_to,
        },
    ))
}

/// Decodes a record that follows the header.
pub fn decode_partial(bytes: &[u8]) -> Result<Partial<'_>, CodecError> {
    let mut reader = Reader::new("partial record", bytes);
    match reader.byte()? {
        kind @ (KIND_ROWS | KIND_TIMED_ROWS) => Ok(Partial::Rows(Rows {
            bytes: reader.exact(reader.remaining())?,
            are_timed: kind == KIND_TIMED_ROWS,
        })),
        KIND_LATE_CANDIDATE => {
            let classified_at = reader.signed()?;
            let order = reader.unsigned()?;
            let event_time = reader.signed()?;
            let row = read_row(&mut reader, RowTime::At(classified_at), order)?;
            let record = read_source_record(&mut reader)?;
            reader.finish()?;
            Ok(Partial::LateCandidate(LateCandidate {
                classified_at,
                event_time,
                row,
                record,
            }))
        }
        KIND_DEAD_LETTER => {
            let reason = reader.text()?.to_owned();
            let record = read_source_record(&mut reader)?;
            reader.finish()?;
            Ok(Partial::DeadLetter(DeadLetter { reason, record }))
        }
        kind @ (KIND_EVENTS | KIND_DELTA_EVENTS) => Ok(Partial::Events(Events {
            bytes: reader.exact(reader.remaining())?,
            has_deltas: kind == KIND_DELTA_EVENTS,
        })),
        KIND_OUT_OF_ORDER => OutOfOrderEvent::decode(reader).map(Partial::OutOfOrderEvent),
        other => Err(reader.unknown(u64::from(other))),
    }
}

impl<'a> Rows<'a> {
    pub fn iter(&self) -> impl Iterator<Item = Result<RowBytes<'a>, CodecError>> + use<'a> {
        RowReader {
            rest: self.bytes,
            are_timed: self.are_timed,
            last_pane: None,
        }
    }
}

struct RowReader<'a> {
    rest: &'a [u8],
    are_timed: bool,
    /// The last row's pane and its encoding, cached because the next row usually shares it.
    last_pane: Option<(Prefix, Window)>,
}

impl<'a> Iterator for RowReader<'a> {
    type Item = Result<RowBytes<'a>, CodecError>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        // Take the remaining bytes, so that iteration ends after an error.
        let bytes = std::mem::take(&mut self.rest);
        if bytes.is_empty() {
            return None;
        }
        Some(self.read(bytes))
    }
}

impl<'a> RowReader<'a> {
    #[inline(always)]
    fn read(&mut self, bytes: &'a [u8]) -> Result<RowBytes<'a>, CodecError> {
        let mut reader = Reader::new("partial row", bytes);
        let (time, order) = match self.are_timed {
            true => (RowTime::At(reader.signed()?), reader.unsigned()?),
            false => (RowTime::First, 0),
        };
        let pane = match &self.last_pane {
            Some((prefix, pane)) if reader.skip(prefix) => *pane,
            _ => {
                let from = bytes.len() - reader.remaining();
                let pane = read_window(&mut reader)?;
                self.last_pane =
                    Prefix::new(&bytes[from..bytes.len() - reader.remaining()]).zip(Some(pane));
                pane
            }
        };
        let (group, accumulators) = (reader.bytes()?, reader.bytes()?);
        self.rest = reader.exact(reader.remaining())?;
        Ok(RowBytes {
            time,
            order,
            pane,
            group,
            accumulators,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> SourceRecord {
        SourceRecord {
            source_partition: 3,
            offset: 77,
            timestamp: -5,
            key: None,
            value: Some(Bytes::from_static(b"{}")),
            headers: vec![
                (Bytes::from_static(b"a"), None),
                (Bytes::from_static(b"a"), Some(Bytes::from_static(b"b"))),
            ],
        }
    }

    fn batch() -> PartialBatch {
        let window = Window::new(-60_000, 0).unwrap();
        let mut builder = PartialBatchBuilder::default();
        builder.add_row(RowTime::First, 0, window, b"north", |out| {
            out.extend_from_slice(b"abc")
        });
        builder.add_row(RowTime::At(-9), 0, window, b"east", |out| out.push(7));
        builder.add_row(RowTime::First, 0, window, b"", |_| {});
        builder.add_encoded(encode_late_candidate(
            9,
            2,
            -7,
            window,
            b"south",
            |out| out.push(1),
            &record(),
        ));
        builder.add_encoded(encode_dead_letter("not JSON", &record()));
        let offset_range = OffsetRange {
            source_partition: 3,
            leader_epoch: 2,
            from_offset: 70,
            to_offset: 78,
            watermark: i64::MIN,
            idle: true,
            initial: true,
        };
        let header = PartialHeader {
            combiner_id: 5,
            source_partition_count: 4,
            watermark_limit: -3,
            report_to: 59_999,
            reports_open: true,
            records: 0,
            offset_ranges: vec![offset_range],
        };
        builder.finish(1, header)
    }

    #[test]
    fn a_batch_is_read_back_as_written() {
        let batch = batch();
        let header = decode_header(&batch.records[0]).unwrap();
        assert_eq!(
            (
                header.combiner_id,
                header.source_partition_count,
                header.records
            ),
            (5, 4, 4)
        );
        assert_eq!((header.watermark_limit, header.report_to), (-3, 59_999));
        assert!(header.reports_open);
        assert_eq!(header.offset_ranges[0].to_offset, 78);
        assert!(header.offset_ranges[0].idle);
        let mut rows = Vec::new();
        for bytes in &batch.records[1..] {
            match decode_partial(bytes).unwrap() {
                Partial::Rows(packed) => {
                    rows.extend(packed.iter().map(Result::unwrap));
                }
                Partial::LateCandidate(late) => {
                    assert_eq!((late.classified_at, late.record), (9, record()))
                }
                Partial::DeadLetter(letter) => assert_eq!(
                    (letter.reason.as_str(), letter.record),
                    ("not JSON", record())
                ),
                other => panic!("{other:?}"),
            }
        }
        let rows = rows
            .iter()
            .map(|row| (row.time, row.group, row.accumulators));
        let expected: [(RowTime, &[u8], &[u8]); 3] = [
            (RowTime::First, b"north", b"abc"),
            (RowTime::First, b"", b""),
            (RowTime::At(-9), b"east", b"\x07"),
        ];
        assert_eq!(rows.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_truncated_record_is_an_error() {
        for bytes in &batch().records[1..] {
            for length in 0..bytes.len() {
                match decode_partial(&bytes[..length]) {
                    Ok(Partial::Rows(rows)) => drop(rows.iter().collect::<Vec<_>>()),
                    Ok(other) => panic!("{other:?} out of {length} of {} bytes", bytes.len()),
                    Err(_) => {}
                }
            }
        }
        let header = &batch().records[0];
        for length in 0..header.len() {
            assert!(decode_header(&header[..length]).is_err());
        }
    }
}
