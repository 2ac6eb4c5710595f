//! Buffers the batches that were fetched for a query, and tracks what is left to fetch.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use streamgauge_protocol::batch::retain::retain;
use streamgauge_protocol::batch::{BatchHeader, BatchRecords, Pieces, ReadError, TimestampType};
use streamgauge_protocol::memory::Wait;

/// With more than this buffered, batches are processed without waiting for other partitions.
const BUFFERED_BYTES_MAX: usize = 16 << 20;

/// The part of a source partition that a query reads.
#[derive(Clone, Debug)]
pub struct PartitionScan {
    /// The input and partition, as a [`streamgauge_physical_plan::events::source_id`].
    pub source: i32,
    pub offsets: Range<i64>,
    /// Only records with a timestamp in this range are read.
    pub period: Range<i64>,
    /// No record with a later timestamp can pass WHERE.
    pub last_ms: i64,
}

#[derive(Debug)]
pub(super) struct Partition {
    /// The part that is left to fetch: `offsets.start` advances with each fetch.
    pub scan: PartitionScan,
    /// Partitions with a higher depth are read first; see
    /// [`streamgauge_physical_plan::plan::Plan::lookup_depth`].
    depth: usize,
    pub batches: VecDeque<(BatchHeader, Bytes)>,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Scan {
    /// The partitions that have not been read to their end, keyed by source id.
    pub partitions: BTreeMap<i32, Partition>,
    /// True once the query follows new records.
    pub is_live: bool,
    bytes: usize,
    open: Option<Open>,
}

/// The batch that is being read. Only one is decompressed at a time.
#[derive(Debug)]
struct Open {
    source: i32,
    pieces: Pieces,
}

impl Partition {
    fn within_period(&self, piece: BatchRecords) -> Result<Option<BatchRecords>, ReadError> {
        let period = &self.scan.period;
        if *period == (i64::MIN..i64::MAX) {
            return Ok(Some(piece));
        }
        let mut is_kept = Vec::new();
        for record in piece.iter() {
            is_kept.push(period.contains(&record?.timestamp));
        }
        Ok(match (is_kept.contains(&true), is_kept.contains(&false)) {
            (false, _) => None,
            (true, false) => Some(piece),
            // A piece is uncompressed, so opening it needs no memory for decompression.
            (true, true) => Some(BatchRecords::open(&retain(&piece, None, &is_kept)?, 0)?),
        })
    }
}

impl Scan {
    pub fn add(&mut self, scan: PartitionScan, depth: usize) {
        let partition = Partition {
            scan,
            depth,
            batches: VecDeque::new(),
            bytes: 0,
        };
        self.partitions.insert(partition.scan.source, partition);
    }

    /// The partitions to read next. Tables come before streams, so that lookups find their rows.
    fn active(&self) -> impl Iterator<Item = &Partition> {
        let deepest = self.partitions.values().map(|it| it.depth).max();
        let all = self.partitions.values();
        all.filter(move |it| self.is_live || Some(it.depth) == deepest)
    }

    /// The sources with less than `bytes` in their buffers, each with the offset to fetch.
    pub fn wanted(&self, bytes: usize) -> Vec<(i32, i64)> {
        let short = self
            .active()
            .filter(|it| it.bytes < bytes && !it.scan.offsets.is_empty());
        short
            .map(|it| (it.scan.source, it.scan.offsets.start))
            .collect()
    }

    pub fn push(&mut self, source: i32, batches: Vec<(BatchHeader, Bytes)>, next_offset: i64) {
        let Some(partition) = self.partitions.get_mut(&source) else {
            return;
        };
        let offsets = &mut partition.scan.offsets;
        for (header, batch) in batches
            .into_iter()
            .filter(|(it, _)| it.base_offset < offsets.end)
        {
            partition.bytes += batch.len();
            self.bytes += batch.len();
            partition.batches.push_back((header, batch));
        }
        offsets.start = next_offset.clamp(offsets.start, offsets.end.max(offsets.start));
    }

    /// Removes a partition that has been read to its end.
    pub fn take_ended(&mut self) -> Option<Partition> {
        let is_over = |it: &&Partition| it.batches.is_empty() && it.scan.offsets.is_empty();
        let source = self.partitions.values().find(is_over)?.scan.source;
        self.partitions.remove(&source)
    }

    /// The sources that have a buffered batch. Empty while some source must be fetched first, since
    /// its records may be older.
    pub fn ready(&self) -> Vec<i32> {
        if let Some(open) = &self.open {
            return vec![open.source];
        }
        let waits = !self.is_live && self.bytes <= BUFFERED_BYTES_MAX;
        if waits && self.active().any(|it| it.batches.is_empty()) {
            return Vec::new();
        }
        let ready = self.active().filter(|it| !it.batches.is_empty());
        ready.map(|it| it.scan.source).collect()
    }

    /// The source whose next batch is the oldest.
    pub fn oldest(&self, sources: &[i32]) -> Option<i32> {
        let time = |source: &i32| {
            Some(
                self.partitions
                    .get(source)?
                    .batches
                    .front()?
                    .0
                    .max_timestamp,
            )
        };
        sources.iter().copied().min_by_key(time)
    }

    /// The size of the fetched batches.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The open batch's share of the memory budget.
    pub fn reserved_bytes(&self) -> usize {
        self.open
            .as_ref()
            .map_or(0, |it| it.pieces.reserved_bytes())
    }

    /// The next batch of a source, as it was fetched.
    pub fn batch(&self, source: i32) -> Option<&Bytes> {
        Some(&self.partitions.get(&source)?.batches.front()?.1)
    }

    /// The next piece of a source's current batch, filtered to the scan's period. `None` at the end
    /// of the batch.
    pub fn next_piece(&mut self, source: i32) -> Result<Option<BatchRecords>, ReadError> {
        let Some(partition) = self.partitions.get_mut(&source) else {
            return Ok(None);
        };
        let open = match (&mut self.open, partition.batches.front()) {
            (Some(open), _) => open,
            (none, Some((_, batch))) => none.insert(Open {
                source,
                // Never wait for memory here, because the query already holds some.
                pieces: Pieces::open(batch, Wait::Never)?,
            }),
            (None, None) => return Ok(None),
        };
        for piece in &mut open.pieces {
            if let Some(piece) = partition.within_period(piece?)? {
                return Ok(Some(piece));
            }
        }
        Ok(None)
    }

    /// Frees the open batch.
    pub fn close(&mut self) {
        self.open = None;
    }

    /// Drops a source's next batch, and ends the partition if that batch is past the query's times.
    pub fn pop(&mut self, source: i32) {
        self.close();
        let Some(partition) = self.partitions.get_mut(&source) else {
            return;
        };
        let Some((header, batch)) = partition.batches.pop_front() else {
            return;
        };
        let (scan, mut freed) = (&mut partition.scan, batch.len());
        // Append times never decrease, so all later batches are past the query's times too.
        let is_past = header.timestamp_type() == TimestampType::LogAppendTime
            && header.max_timestamp > scan.last_ms.min(scan.period.end);
        if is_past {
            scan.offsets.start = scan.offsets.end;
            partition.batches.clear();
            freed = partition.bytes;
        }
        partition.bytes -= freed;
        self.bytes -= freed;
    }

    /// The number of offsets that are left to read.
    pub fn left(&self) -> i64 {
        let left = self.partitions.values().map(|it| {
            let buffered = it.batches.front().map(|(header, _)| header.base_offset);
            it.scan
                .offsets
                .end
                .saturating_sub(buffered.unwrap_or(it.scan.offsets.start))
        });
        left.fold(0, |sum, left| left.max(0).saturating_add(sum))
    }
}
