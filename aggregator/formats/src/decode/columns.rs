//! Decodes a piece of a log into a column for each field, once for all jobs that read it.
//!
//! Columns are a fast path for ordinary records. A record that cannot be decoded, or that causes
//! any error in a job, is *undecided*: that job reads it again from its batch, with its own
//! decoder. So the reason for a dead letter never depends on what other jobs read.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_common::testing::Knob;
use streamgauge_common::timestamp::TimestampReader;
use streamgauge_protocol::batch::pieces::WHOLE_BYTES_MAX;
use streamgauge_protocol::batch::{BatchHeader, BatchIter, BatchRecords, RecordRef};
use streamgauge_protocol::compression::Compression;

use super::cell::{Cell, Heap, Heaps};
use super::layouts::{Sink, with_lookahead};
use super::scalar::Scalar;
use super::{Decoder, Field, Node, PathStep, Projection, RecordInput, Row, Schemas, text_or_bytes};
use crate::format::Format;

/// The size limit, applied separately, for a piece's cells, heap and decompressed batches.
const BYTES_MAX: Knob<usize> = Knob {
    production: 32 << 20,
    test: 16 << 10,
};

/// The fields that one or more jobs read from each record, and whether they read the key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// For each slot: its path, and whether it is read only as an event time.
    paths: Vec<(Vec<PathStep>, bool)>,
    has_key: bool,
}

impl Wanted {
    pub fn new(projection: &Projection, has_key: bool) -> Wanted {
        let paths = projection.paths.iter().enumerate().map(|(slot, path)| {
            let is_time = |node: &Node| node.slot == Some(slot) && node.is_only_time;
            (path.clone(), projection.nodes.iter().any(is_time))
        });
        Wanted {
            paths: paths.collect(),
            has_key,
        }
    }

    pub fn add(&mut self, other: &Wanted) {
        self.has_key |= other.has_key;
        for (path, is_time) in &other.paths {
            match self.paths.iter_mut().find(|(known, _)| known == path) {
                Some((_, is_only_time)) => *is_only_time &= is_time,
                None => self.paths.push((path.clone(), *is_time)),
            }
        }
    }

    /// The column index for each slot of `part`; `None` unless `self` includes all of `part`.
    pub fn columns_of(&self, part: &Wanted) -> Option<Vec<usize>> {
        if part.has_key && !self.has_key {
            return None;
        }
        let columns = part.paths.iter().map(|(path, is_time)| {
            let mut known = self.paths.iter();
            known.position(|(known, is_only_time)| known == path && (*is_time || !is_only_time))
        });
        columns.collect()
    }
}

/// A decoded piece of a log.
#[derive(Debug)]
pub struct Columns {
    wanted: Arc<Wanted>,
    pub heads: Vec<Head>,
    /// The columns one after another, each with room for `capacity` records. The keys come last.
    cells: Vec<Cell>,
    capacity: usize,
    heap: Heap,
    /// Each decoded batch, with the cumulative number of records up to its end.
    pub batches: Vec<(usize, BatchRecords)>,
    /// The offset after the last decoded batch.
    pub end_offset: i64,
    is_all_decoded: bool,
    rest: Vec<Bytes>,
    bytes: usize,
}

/// The metadata of a decoded record.
#[derive(Clone, Copy, Debug)]
pub struct Head {
    pub offset: i64,
    pub timestamp: i64,
    pub is_decoded: bool,
    pub is_large: bool,
    /// See [`Row::has_faults`].
    pub has_faults: bool,
    pub has_headers: bool,
    /// The start of the key in the bytes of its batch, and its length.
    key: (u32, u32),
}

/// The start position in `Head::key` that marks a null key.
const NO_KEY: u32 = u32::MAX;

/// One job's view of a range of consecutive records.
pub struct Block<'c> {
    pub topic: &'c str,
    pub partition: i32,
    pub heads: &'c [Head],
    /// A column for each of the job's slots. It is owned if it was converted to a declared type.
    pub fields: Vec<Cow<'c, [Cell]>>,
    /// The record keys. Empty unless `Wanted` includes them.
    pub keys: &'c [Cell],
    pub heaps: Heaps<'c>,
    pub outcomes: Vec<Outcome>,
}

/// A job's verdict on a record so far: keep it, filter it out, or decode it again individually.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Counts,
    Filtered,
    Undecided,
}

impl Block<'_> {
    /// Marks each record that still counts as undecided if `fits` rejects its cell.
    #[inline]
    pub fn require(&mut self, cells: &[Cell], fits: impl Fn(&Cell, &Heaps<'_>) -> bool) {
        for (outcome, cell) in self.outcomes.iter_mut().zip(cells) {
            if !fits(cell, &self.heaps) && *outcome == Outcome::Counts {
                *outcome = Outcome::Undecided;
            }
        }
    }
}

impl Columns {
    pub fn wanted(&self) -> &Wanted {
        &self.wanted
    }

    /// The undecoded rest of the piece, from the first batch that is corrupt or exceeds a limit.
    pub fn rest(&self) -> &[Bytes] {
        &self.rest
    }

    /// The memory that these columns retain, in bytes, including the piece itself.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The indices of the records with these offsets.
    #[inline]
    pub fn positions(&self, offsets: Range<i64>) -> Range<usize> {
        let position = |offset| self.heads.partition_point(|head| head.offset < offset);
        position(offsets.start)..position(offsets.end)
    }

    /// Returns a function that reads the record at an index. The indices must not decrease.
    pub fn cursor<'c>(&'c self) -> impl FnMut(usize) -> RecordRef<'c> {
        // `reading` has the current batch's end index and unread records; `last` the last one read.
        let mut reading = None;
        let mut last: Option<RecordRef<'c>> = None;
        move |at| {
            let offset = self.heads[at].offset;
            reading.take_if(|(end, _)| *end <= at);
            let (_, records) = reading.get_or_insert_with(|| {
                let batch = self.batches.partition_point(|(end, _)| *end <= at);
                let (end, records) = &self.batches[batch];
                (*end, records.iter())
            });
            loop {
                if let Some(record) = last.filter(|record| record.offset == offset) {
                    return record;
                }
                let Some(Ok(record)) = records.next() else {
                    unreachable!("record {offset} was decoded from this batch");
                };
                last = Some(record);
            }
        }
    }

    /// Like [`Columns::cursor`] for the keys alone, which need no parsing.
    #[inline]
    pub fn keys<'c>(&'c self) -> impl FnMut(usize) -> Option<&'c [u8]> {
        let mut batches = &self.batches[..];
        move |at| {
            let (start, length) = Some(self.heads[at].key).filter(|it| it.0 != NO_KEY)?;
            while batches[0].0 <= at {
                batches = &batches[1..];
            }
            Some(&batches[0].1.as_bytes()[start as usize..][..length as usize])
        }
    }

    pub fn block<'c>(
        &'c self,
        topic: &'c str,
        partition: i32,
        columns: &[usize],
        records: Range<usize>,
    ) -> Block<'c> {
        let column = |at: usize| &self.cells[at * self.capacity..][records.clone()];
        let heads = &self.heads[records.clone()];
        let outcomes = heads.iter().map(|head| match head.is_decoded {
            true => Outcome::Counts,
            false => Outcome::Undecided,
        });
        Block {
            topic,
            partition,
            heads,
            fields: columns.iter().map(|at| column(*at).into()).collect(),
            keys: if self.wanted.has_key {
                column(self.wanted.paths.len())
            } else {
                &[]
            },
            heaps: Heaps::new(&self.heap),
            outcomes: match self.is_all_decoded {
                true => vec![Outcome::Counts; heads.len()],
                false => outcomes.collect(),
            },
        }
    }

    /// Parses the event time strings into instants once, so that each job need not.
    fn read_times(&mut self) {
        let columns = self
            .cells
            .chunks_mut(self.capacity.max(1))
            .zip(&self.wanted.paths);
        for (cells, _) in columns.filter(|(_, (_, is_time))| *is_time) {
            let mut reader = TimestampReader::default();
            for cell in cells {
                if let Some(time_ms) = self.heap.text(cell).and_then(|text| reader.read(text)) {
                    *cell = Cell::of_instant(time_ms);
                }
            }
        }
    }
}

/// Decodes record batches into [`Columns`].
#[derive(Debug)]
pub struct ColumnDecoder {
    wanted: Arc<Wanted>,
    decoder: Decoder,
    is_json: bool,
    /// A row that is reused across records, so that the learned JSON layouts are kept.
    row: Row<'static>,
}

impl ColumnDecoder {
    /// Creates a decoder. Records whose schema is not in `schemas` will be undecided.
    pub fn new(format: &Format, wanted: Arc<Wanted>, schemas: &Schemas) -> ColumnDecoder {
        let mut projection = Projection::default();
        for (path, is_time) in &wanted.paths {
            let slot = projection.slot(path);
            if *is_time {
                projection.note_time(slot);
            }
        }
        ColumnDecoder {
            wanted,
            decoder: Decoder::new(format, projection, schemas),
            is_json: *format == Format::Json,
            row: Row::new(),
        }
    }

    pub fn wanted(&self) -> &Arc<Wanted> {
        &self.wanted
    }

    /// The number of cells per record, and the bytes per record for those cells and its `Head`.
    fn record_size(&self) -> (usize, usize) {
        let width = self.wanted.paths.len() + usize::from(self.wanted.has_key);
        (width, size_of::<Head>() + width * size_of::<Cell>())
    }

    /// Allocates columns for `records` records, or for as many as fit in `BYTES_MAX`.
    fn empty_columns(&self, records: usize, batches: usize) -> Columns {
        let (width, record_bytes) = self.record_size();
        let capacity = records.min(BYTES_MAX.get() / record_bytes);
        Columns {
            wanted: Arc::clone(&self.wanted),
            heads: Vec::with_capacity(capacity),
            cells: vec![Cell::NULL; capacity * width],
            capacity,
            heap: Heap::default(),
            batches: Vec::with_capacity(batches),
            end_offset: i64::MIN,
            is_all_decoded: true,
            rest: Vec::new(),
            bytes: 0,
        }
    }

    /// Decodes a batch that is already open, which [`Columns::bytes`] does not count. Returns
    /// `None` if it is a control or internal batch, is corrupt, or exceeds a limit.
    pub fn decode_piece(&mut self, piece: &BatchRecords) -> Option<Columns> {
        let header = piece.header();
        let count = usize::try_from(header.records_count).ok()?;
        let mut columns = self.empty_columns(count, 1);
        if header.is_internal() || header.is_control() || count > columns.capacity {
            return None;
        }
        self.add_opened(piece, &mut columns)?;
        columns.end_offset = header.last_offset() + 1;
        columns.read_times();
        Some(columns)
    }

    /// Decodes a piece of a log. Each slice must consist of whole batches.
    pub fn decode(&mut self, slices: &[Bytes]) -> Columns {
        let batches = slices
            .iter()
            .flat_map(|slice| BatchIter::new(slice.clone()));
        let batches: Vec<_> = batches.map_while(Result::ok).collect();
        let declared = batches
            .iter()
            .map(|(header, _)| header.records_count.max(0) as usize);
        let declared = declared.fold(0, usize::saturating_add);
        let mut columns = self.empty_columns(declared, batches.len());
        let mut decoded_bytes = 0;
        for (header, batch) in &batches {
            let before = columns.heads.len();
            if self.add_batch(header, batch, &mut columns).is_none() {
                columns.heads.truncate(before);
                break;
            }
            decoded_bytes += batch.len();
        }
        for slice in slices {
            if decoded_bytes < slice.len() {
                columns.rest.push(slice.slice(decoded_bytes..));
            }
            decoded_bytes = decoded_bytes.saturating_sub(slice.len());
            columns.bytes += slice.len();
        }
        columns.bytes += columns.capacity * self.record_size().1
            + columns.heap.bytes()
            + batches.len() * size_of::<BatchRecords>();
        columns.read_times();
        columns
    }

    fn add_batch(
        &mut self,
        header: &BatchHeader,
        batch: &Bytes,
        columns: &mut Columns,
    ) -> Option<()> {
        if header.is_internal() {
            return Some(());
        }
        if !header.is_control() {
            if usize::try_from(header.records_count).ok()? > columns.capacity - columns.heads.len()
            {
                return None;
            }
            let room = BYTES_MAX.get().saturating_sub(columns.bytes);
            let records = BatchRecords::open(batch, room.min(WHOLE_BYTES_MAX)).ok()?;
            let is_copied = header.compression().ok()? != Compression::None;
            self.add_opened(&records, columns)?;
            if is_copied {
                columns.bytes += records.as_bytes().len();
            }
        }
        columns.end_offset = header.last_offset() + 1;
        Some(())
    }

    fn add_opened(&mut self, records: &BatchRecords, columns: &mut Columns) -> Option<()> {
        let mut row = std::mem::take(&mut self.row).reuse();
        let added = self.add_records(records, &mut row, columns);
        self.row = row.reuse();
        added?;
        columns.batches.push((columns.heads.len(), records.clone()));
        Some(())
    }

    #[inline(never)]
    fn add_records<'a>(
        &self,
        records: &'a BatchRecords,
        row: &mut Row<'a>,
        columns: &mut Columns,
    ) -> Option<()> {
        let (batch, nodes) = (&records.as_bytes()[..], &self.decoder.projection().nodes);
        for record in records.iter() {
            let record = record
                .ok()
                .filter(|_| columns.heap.bytes() <= BYTES_MAX.get())?;
            let at = columns.heads.len();
            columns.heads.push(Head {
                offset: record.offset,
                timestamp: record.timestamp,
                is_decoded: true,
                is_large: is_large(&record),
                has_faults: false,
                has_headers: record.headers.declared_count() > 0,
                key: record.key.map_or((NO_KEY, 0), |key| {
                    let start = key.as_ptr().addr() - batch.as_ptr().addr();
                    (start as u32, key.len() as u32)
                }),
            });
            let mut cells = Cells {
                cells: columns.cells.get_mut(at..).unwrap_or_default(),
                stride: columns.capacity,
                heap: &mut columns.heap,
            };
            if self.wanted.has_key {
                cells.note(
                    self.wanted.paths.len(),
                    &Field::Value(text_or_bytes(record.key)),
                );
            }
            let decoded = match record.value {
                Some(value) if self.is_json => {
                    let padded = with_lookahead(value, batch);
                    // Make the layout set every field: unlike a row, the cells keep nothing of the
                    // last record.
                    row.layouts.note_clearing();
                    if row
                        .layouts
                        .decode(padded, value.len(), nodes, &mut row.fields, &mut cells)
                    {
                        continue;
                    }
                    let scanned = self.decoder.projection().scan(Some(value), row);
                    row.drop_non_finite(self.decoder.projection());
                    scanned
                }
                _ => self.decoder.decode(RecordInput::of(0, &record), row),
            };
            for (slot, field) in row.fields.iter().enumerate() {
                cells.note(slot, field);
            }
            // A record with bad values stays undecided, so that each job counts them itself.
            let is_decoded = !row.take_counts() && decoded.is_ok();
            columns.heads[at].is_decoded = is_decoded;
            columns.is_all_decoded &= is_decoded;
            columns.heads[at].has_faults = row.has_faults;
        }
        Some(())
    }
}

/// The cells of one record.
struct Cells<'c> {
    cells: &'c mut [Cell],
    stride: usize,
    heap: &'c mut Heap,
}

impl Sink for Cells<'_> {
    #[inline(always)]
    fn put<'a>(&mut self, slot: usize, scalar: Scalar<'a>, _: &mut [Field<'a>]) {
        self.cells[slot * self.stride] = match scalar {
            Scalar::Text { from, length } => self.heap.put_text(from, length),
            Scalar::Number { mantissa, scale } => Cell::of_number(mantissa, scale),
            Scalar::Bool(value) => Cell::of_bool(value),
            Scalar::Null => Cell::NULL,
        };
    }

    #[inline(never)]
    fn note(&mut self, slot: usize, field: &Field<'_>) {
        self.cells[slot * self.stride] = self.heap.put_field(field);
    }
}

pub const SMALL_RECORD_BYTES: usize = 512;

/// True if the record is so large that the memory which aggregates keep of it must be counted.
#[inline]
pub fn is_large(record: &RecordRef<'_>) -> bool {
    let length = |part: Option<&[u8]>| part.map_or(0, <[u8]>::len);
    length(record.key) + length(record.value) > SMALL_RECORD_BYTES
        || record.headers.declared_count() > 0
}
