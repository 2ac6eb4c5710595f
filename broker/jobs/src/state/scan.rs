//! Searches an internal partition backwards for the point from which a job resumes: a chain of
//! checkpoints, or else its start mark. [`super::internal`] describes chains.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_common::levels::LevelError;
use streamgauge_process::blocking;
use streamgauge_protocol::batch::BatchIter;

use super::internal::{
    CheckpointMeta, ChunkAt, Entry, Head, StartMark, Unreadable, classify, read_head,
};
use crate::error::JobError;
use crate::partitions::log::JobLog;
use crate::partitions::parts::LogParts;

const READ_BYTES_MAX: usize = 1 << 20;

/// The search first covers this many offsets before the log's end, and then four times more per
/// round.
const FIRST_DISTANCE: i64 = if cfg!(test) { 16 } else { 256 };

/// The maximum number of batches that one call of [`skip`] skips.
const SKIPPED_MAX: usize = 1024;

/// A checkpoint that was found in a log.
#[derive(Debug, Clone)]
pub struct Checkpoint {
    pub meta: CheckpointMeta,
    pub chunks: Vec<Bytes>,
    /// The offset of its first batch.
    pub offset: i64,
    /// The bytes of its batches in the log.
    pub bytes: usize,
    /// The bytes of the scanned range before the checkpoint's first batch, and up to the end of its
    /// last.
    bytes_before: usize,
    bytes_to_end: usize,
}

/// A base and the checkpoints after it, in order. There is at least the base.
#[derive(Debug, Clone)]
pub struct Chain(Vec<Checkpoint>);

impl Chain {
    pub fn base(&self) -> &Checkpoint {
        &self.0[0]
    }

    pub fn latest(&self) -> &Checkpoint {
        &self.0[self.0.len() - 1]
    }

    /// The log bytes from the chain's first batch to its last, excluding the base's own batches.
    pub fn later_bytes(&self) -> usize {
        let base = self.base();
        let bytes = self.latest().bytes_to_end - base.bytes_before;
        bytes.saturating_sub(base.bytes)
    }

    /// The chunks of each checkpoint.
    pub fn into_snapshots(self) -> impl Iterator<Item = Vec<Bytes>> {
        self.0.into_iter().map(|checkpoint| checkpoint.chunks)
    }
}

/// The start mark and checkpoints that a scan found in an internal partition.
#[derive(Debug, Clone, Default)]
pub struct Found {
    /// The log's offset range at the time of the scan.
    pub start_offset: i64,
    pub end_offset: i64,
    /// The complete checkpoints that lead to the latest state.
    pub chain: Option<Chain>,
    pub start: Option<StartMark>,
    /// Set if the log has state in a format that this release cannot read.
    pub unreadable: Option<Unreadable>,
}

impl Found {
    /// The start mark of the job: the checkpoint's if there is one, otherwise the log's.
    pub fn start_mark(&self) -> Option<&StartMark> {
        // Prefer the checkpoint's mark. A later mark in the log comes from a broker that was
        // behind.
        let of_checkpoint = self.chain.as_ref().map(|chain| &chain.latest().meta.start);
        of_checkpoint.or(self.start.as_ref())
    }
}

/// Scans ever longer suffixes of the committed log until one has a complete chain, and returns the
/// chain with the latest state.
pub async fn scan(log: &Arc<dyn JobLog>) -> Result<Found, JobError> {
    // Read the start offset before the end offset, so that the checkpoint that covers everything
    // before `start` lies before `end`.
    let start = log.start_offset();
    let end = log.stable_offset();
    let mut distance = FIRST_DISTANCE;
    loop {
        let from = end.saturating_sub(distance).max(start);
        let found = scan_range(log, start, from..end).await?;
        if found.chain.is_some() || from == start {
            return Ok(found);
        }
        distance = distance.saturating_mul(4);
    }
}

/// Skips the leading batches of a range that are `unwanted`, reading only their first bytes.
/// Returns the offset after them, and their total size.
pub fn skip(
    replica: &dyn LogParts,
    offsets: Range<i64>,
    unwanted: impl Fn(Head) -> bool,
) -> (i64, usize) {
    let (mut offset, mut bytes) = (offsets.start, 0);
    for _ in 0..SKIPPED_MAX {
        // Stop at an unreadable batch. The normal read path then reports the error.
        let head = (offset < offsets.end).then(|| read_head(&replica.head(offset).ok()?));
        match head.flatten() {
            Some((header, head)) if unwanted(head) && header.next_offset() <= offsets.end => {
                offset = header.next_offset();
                bytes += header.size_in_bytes();
            }
            _ => break,
        }
    }
    (offset, bytes)
}

/// Lists the run chunks in an offset range, with their total size. Stops at an unreadable batch.
pub fn run_chunks(replica: &dyn LogParts, offsets: Range<i64>) -> (Vec<ChunkAt>, u64) {
    let (mut offset, mut chunks, mut bytes) = (offsets.start, Vec::new(), 0);
    while offset < offsets.end
        && let Some((header, head)) = replica.head(offset).ok().and_then(|it| read_head(&it))
    {
        if let Head::RunChunk { at, .. } = head {
            chunks.push(at);
            bytes += header.size_in_bytes() as u64;
        }
        offset = header.next_offset().max(offset + 1);
    }
    (chunks, bytes)
}

async fn scan_range(
    log: &Arc<dyn JobLog>,
    start_offset: i64,
    offsets: Range<i64>,
) -> Result<Found, JobError> {
    let (mut offset, end) = (offsets.start, offsets.end);
    let mut collector = Collector {
        start_offset,
        ..Collector::default()
    };
    let replica = log.parts();
    while offset < end {
        if let Some(replica) = &replica {
            let (next, bytes) =
                blocking::in_place(|| skip(&**replica, offset..end, |it| it != Head::Other));
            (offset, collector.bytes) = (next, collector.bytes + bytes);
            if offset >= end {
                break;
            }
        }
        let chunk = log.read(offset, READ_BYTES_MAX).await?;
        for slice in &chunk.slices {
            for batch in BatchIter::new(slice.clone()) {
                let (header, batch) = batch.map_err(|error| JobError::corrupt(offset, error))?;
                let entry = classify(&header, &batch)
                    .map_err(|error| JobError::corrupt(header.base_offset, error))?;
                collector.add(entry, header.base_offset, batch.len());
            }
        }
        if chunk.next_offset <= offset {
            break;
        }
        offset = chunk.next_offset;
        tokio::task::yield_now().await;
    }
    Ok(collector.finish(end))
}

/// The maximum number of interleaved, incomplete checkpoints that a scan tracks.
const PARTIAL_MAX: usize = 8;

/// Assembles checkpoints from their batches during a scan.
#[derive(Default)]
struct Collector {
    start_offset: i64,
    bytes: usize,
    start: Option<StartMark>,
    unreadable: Option<Unreadable>,
    /// Checkpoints that are not complete yet, the latest last.
    partial: Vec<Checkpoint>,
    /// The complete checkpoints, each after its predecessor.
    complete: Vec<Checkpoint>,
    /// The id and `state_offset` of the checkpoint with the latest state.
    latest: Option<(u64, i64)>,
}

impl Collector {
    fn add(&mut self, entry: Entry, offset: i64, batch_bytes: usize) {
        let bytes_before = self.bytes;
        self.bytes += batch_bytes;
        match entry {
            Entry::Partials { .. } | Entry::Fence(_) | Entry::Rules(_) => {}
            Entry::RunChunk | Entry::Foreign => {}
            // If two brokers start a job at once, the first mark in the log wins.
            Entry::Start(start) => drop(self.start.get_or_insert(start)),
            Entry::Unreadable(unreadable) => self.note_unreadable(unreadable),
            Entry::Checkpoint(meta) => {
                self.partial.retain(|other| other.meta.id != meta.id);
                if self.partial.len() == PARTIAL_MAX {
                    self.partial.remove(0);
                }
                self.partial.push(Checkpoint {
                    meta,
                    chunks: Vec::new(),
                    offset,
                    bytes: batch_bytes,
                    bytes_before,
                    bytes_to_end: 0,
                });
            }
            Entry::Chunk {
                id,
                number,
                is_last,
                bytes,
            } => {
                let mut begun = self.partial.iter();
                let Some(at) = begun.position(|begun| begun.meta.id == id) else {
                    return;
                };
                let mut checkpoint = self.partial.remove(at);
                if checkpoint.chunks.len() != number as usize {
                    return;
                }
                // Copied, because a slice would keep the whole chunk of the log in memory.
                checkpoint.chunks.push(Bytes::copy_from_slice(&bytes));
                checkpoint.bytes += batch_bytes;
                checkpoint.bytes_to_end = self.bytes;
                match is_last {
                    true => self.complete(checkpoint),
                    false => self.partial.insert(at, checkpoint),
                }
            }
        }
    }

    /// Records unreadable state. State from a newer release takes precedence, since it was written
    /// later.
    fn note_unreadable(&mut self, unreadable: Unreadable) {
        let known = self.unreadable.as_ref().map(|known| known.error);
        if !matches!(known, Some(LevelError::Newer { .. })) {
            self.unreadable = Some(unreadable);
        }
    }

    fn complete(&mut self, checkpoint: Checkpoint) {
        let CheckpointMeta {
            id,
            after,
            state_offset,
            ..
        } = checkpoint.meta;
        let mut known = self.complete.iter();
        if after.is_some_and(|after| !known.any(|known| known.meta.id == after)) {
            // Ignore a checkpoint without its predecessor: the log was cut for another chain with a
            // later base.
            return;
        }
        // A checkpoint is usable only if the log still has its runs and combine's later batches. If
        // two were written concurrently, the log may have been cut for the other one.
        let counts = checkpoint.meta.needed_from() >= self.start_offset
            && self.latest.is_none_or(|(_, latest)| latest <= state_offset);
        if counts {
            self.latest = Some((id, state_offset));
            if after.is_none() {
                self.complete.clear();
            }
        }
        self.complete.push(checkpoint);
    }

    fn finish(mut self, end_offset: i64) -> Found {
        let mut next = self.latest.map(|(id, _)| id);
        let mut chain = Vec::new();
        while let Some(id) = next
            && let Some(at) = self.complete.iter().position(|known| known.meta.id == id)
        {
            let checkpoint = self.complete.swap_remove(at);
            next = checkpoint.meta.after;
            chain.push(checkpoint);
        }
        chain.reverse();
        let chain = (!chain.is_empty()).then_some(Chain(chain));
        // A readable chain takes precedence over unreadable leftovers of an older release.
        let unreadable = self.unreadable.filter(|unreadable| {
            chain.is_none() || matches!(unreadable.error, LevelError::Newer { .. })
        });
        Found {
            start_offset: self.start_offset,
            end_offset,
            chain,
            start: self.start,
            unreadable,
        }
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_common::levels::Levels;
    use streamgauge_protocol::batch::BatchBuilder;
    use streamgauge_stream::merge::snapshot::SnapshotChunk;
    use streamgauge_stream::state::sst::{RunChunk, RunId};

    use super::*;
    use crate::state::internal::{RunPlace, chunk_batch, read_run_chunk, run_chunk_batch};
    use crate::test_util::memory::MemoryLog;

    fn mark(declaration: &str) -> StartMark {
        StartMark {
            history_to: Default::default(),
            stored_to: None,
            keeps_extremes: false,
            derived_topic_id: "d".to_owned(),
            source_topic_id: "s".to_owned(),
            declaration: declaration.into(),
            source_declaration: None,
            upstream_declarations: Default::default(),
            allowed_lateness_ms: None,
            replaced: None,
            expects_result_after_ms: None,
            start_offsets: vec![0],
            joined: Vec::new(),
            levels: Levels::KNOWN,
        }
    }

    fn meta(id: u64, state_offset: i64) -> Bytes {
        changes(id, None, state_offset)
    }

    fn changes(id: u64, after: Option<u64>, state_offset: i64) -> Bytes {
        listing(id, after, state_offset, None)
    }

    fn listing(id: u64, after: Option<u64>, state_offset: i64, run: Option<i64>) -> Bytes {
        let meta = CheckpointMeta {
            batch_at_ms: 0,
            fence: Box::default(),
            ledger: Default::default(),
            losses: Box::default(),
            layout: None,
            id,
            after,
            state_offset,
            start: mark("first"),
            output_ends: Vec::new(),
            output_generations: Vec::new(),
            runs: run.map(|offset| vec![RunPlace::new(1, [offset])]),
        };
        meta.to_batch(0).unwrap()
    }

    fn chunk(id: u64, number: u32, is_last: bool) -> Bytes {
        let bytes = Bytes::from(format!("{id}-{number}"));
        chunk_batch(id, number, &SnapshotChunk { bytes, is_last }, 0).unwrap()
    }

    async fn found_in(batches: Vec<Bytes>) -> Found {
        let log = MemoryLog::default();
        for batch in batches {
            log.append_committed(batch);
        }
        let log: Arc<dyn JobLog> = Arc::new(log);
        scan(&log).await.unwrap()
    }

    fn chunks(found: Found) -> Vec<Vec<Bytes>> {
        found.chain.unwrap().into_snapshots().collect()
    }

    #[tokio::test]
    async fn checkpoints_that_two_brokers_write_at_once_are_not_mixed() {
        let found = found_in(vec![
            meta(7, 10),
            chunk(7, 0, false),
            meta(8, 12),
            chunk(8, 0, false),
            chunk(7, 1, true),
            chunk(8, 1, true),
        ])
        .await;
        assert_eq!(chunks(found), [["8-0", "8-1"]]);
    }

    /// The writer of the checkpoint with the later state has cut the log up to that state's offset.
    #[tokio::test]
    async fn the_checkpoint_with_the_later_state_counts() {
        let found = found_in(vec![
            meta(7, 12),
            meta(8, 10),
            chunk(7, 0, true),
            chunk(8, 0, true),
        ])
        .await;
        assert_eq!(chunks(found), [["7-0"]]);
    }

    #[tokio::test]
    async fn a_checkpoint_without_all_its_chunks_does_not_count() {
        let found = found_in(vec![
            meta(7, 10),
            chunk(7, 0, true),
            meta(8, 12),
            chunk(8, 0, false),
            chunk(8, 2, true),
        ])
        .await;
        assert_eq!(chunks(found), [["7-0"]]);
    }

    #[tokio::test]
    async fn changes_are_restored_after_the_checkpoints_that_they_name() {
        let found = found_in(vec![
            meta(1, 0),
            chunk(1, 0, true),
            changes(2, Some(1), 2),
            chunk(2, 0, true),
            // Another broker goes on from the base.
            changes(3, Some(1), 3),
            chunk(3, 0, true),
            changes(4, Some(2), 4),
            chunk(4, 0, true),
            // What this one has changed is no longer there.
            changes(6, Some(5), 6),
            chunk(6, 0, true),
        ])
        .await;
        let chain = found.chain.as_ref().unwrap();
        assert_eq!((chain.base().offset, chain.latest().meta.id), (0, 4));
        assert_eq!(
            chain.later_bytes() + chain.base().bytes,
            chain.latest().bytes_to_end
        );
        assert_eq!(chunks(found), [["1-0"], ["2-0"], ["4-0"]]);
    }

    /// A base whose state is before the log's start is good only for the changes after it.
    #[tokio::test]
    async fn a_state_before_the_start_of_the_log_does_not_count() {
        let log = MemoryLog::default();
        for _ in 0..3 {
            log.append_committed(mark("first").to_batch(0).unwrap());
        }
        log.append_committed(meta(1, 1));
        log.append_committed(chunk(1, 0, true));
        let log: Arc<dyn JobLog> = Arc::new(log);
        log.delete_records(2).await.unwrap();
        assert!(scan(&log).await.unwrap().chain.is_none());
        for batch in [changes(2, Some(1), 3), chunk(2, 0, true)] {
            log.append(batch).await.unwrap();
        }
        assert_eq!(chunks(scan(&log).await.unwrap()), [["1-0"], ["2-0"]]);
    }

    fn run_chunk(bytes: usize) -> Bytes {
        let chunk = RunChunk {
            run: RunId(1),
            number: 0,
            is_last: true,
            bytes: vec![7; bytes].into(),
        };
        run_chunk_batch(&chunk, 0).unwrap()
    }

    #[test]
    fn the_head_of_a_batch_says_where_its_chunk_of_a_run_begins() {
        for bytes in [1, 40, 63, 64, 9_000, 256 << 10] {
            let batch = run_chunk(bytes);
            let head = read_head(&batch[..batch.len().min(128)]).unwrap().1;
            let value_at = batch.len() - 1 - bytes;
            let at = ChunkAt {
                offset: 0,
                run: RunId(1),
                number: 0,
            };
            assert_eq!(head, Head::RunChunk { at, value_at });
            assert_eq!(read_run_chunk(&batch).unwrap().bytes, vec![7; bytes]);
        }
        let partials = BatchBuilder::new().record(0, None, None).build().unwrap();
        assert_eq!(read_head(&partials).unwrap().1, Head::Partials);
        for batch in [meta(1, 0), mark("").to_rules_batch(0).unwrap()] {
            assert_eq!(read_head(&batch[..128]).unwrap().1, Head::Other);
        }
    }

    #[tokio::test]
    async fn a_checkpoint_whose_run_was_cut_off_does_not_count() {
        let log = MemoryLog::default();
        let (kept, lost) = (listing(7, None, 1, Some(1)), listing(8, None, 2, Some(0)));
        let (runs, ends) = (
            [run_chunk(9), run_chunk(9)],
            [7, 8].map(|it| chunk(it, 0, true)),
        );
        for batch in runs.into_iter().chain([kept, lost]).chain(ends) {
            log.append_committed(batch);
        }
        let log: Arc<dyn JobLog> = Arc::new(log);
        assert_eq!(chunks(scan(&log).await.unwrap()), [["8-0"]]);
        log.delete_records(1).await.unwrap();
        assert_eq!(chunks(scan(&log).await.unwrap()), [["7-0"]]);
    }

    #[tokio::test]
    async fn the_search_reads_neither_runs_nor_the_log_before_its_chain() {
        for (before, after) in [(2_000, 0), (2_000, 100), (0, 700)] {
            let log = MemoryLog::default();
            (0..before).for_each(|_| log.append_committed(chunk(1, 1, false)));
            log.append_committed(meta(7, before));
            log.append_committed(chunk(7, 0, true));
            (0..after).for_each(|_| log.append_committed(run_chunk(100_000)));
            let found = scan(&(Arc::new(log.clone()) as _)).await.unwrap();
            assert_eq!(chunks(found), [["7-0"]]);
            let (first_offset, bytes) = log.reads();
            assert!(first_offset >= before - 256 && bytes <= READ_BYTES_MAX);
        }
    }

    #[tokio::test]
    async fn a_job_that_has_a_checkpoint_is_not_begun_again() {
        let found = found_in(vec![
            mark("second").to_batch(0).unwrap(),
            meta(7, 10),
            chunk(7, 0, true),
        ])
        .await;
        assert_eq!(found.start_mark().unwrap().declaration, "first".into());
    }

    #[tokio::test]
    async fn of_two_that_begin_a_job_the_first_has_begun_it() {
        let marks = ["first", "second"].map(|text| mark(text).to_batch(0).unwrap());
        let found = found_in(marks.into()).await;
        assert_eq!(found.start_mark().unwrap().declaration, "first".into());
    }

    #[tokio::test]
    async fn the_state_of_another_version_is_recognized() {
        let newer = r#"{"derived_topic_id":"d","levels":{"partials":99},"offsets":"packed"}"#;
        let older =
            r#"{"derived_topic_id":"d","source_topic_id":"s","fingerprint":1,"start_offsets":[0]}"#;
        let batch = |key: &str, text: &str| {
            let record = BatchBuilder::new().record(0, Some(key.as_bytes()), Some(text.as_bytes()));
            record.build().unwrap()
        };
        let unreadable = |found: Found| found.unreadable.map(|unreadable| unreadable.error);
        let found = found_in(vec![batch("start", older)]).await;
        assert!(found.start_mark().is_some_and(StartMark::is_legacy));
        assert_eq!(unreadable(found), None);
        let found = found_in(vec![batch("start", r#"{"derived_topic_id":"d"}"#)]).await;
        assert!(matches!(unreadable(found), Some(LevelError::Older { .. })));
        let newer = format!("{{\"start\":{newer}}}");
        let found = found_in(vec![
            batch("checkpoint", &newer),
            batch("start", older),
            meta(7, 10),
            chunk(7, 0, true),
        ])
        .await;
        assert!(matches!(unreadable(found), Some(LevelError::Newer { .. })));
        let found = found_in(vec![batch("start", older), meta(7, 10), chunk(7, 0, true)]).await;
        assert_eq!(unreadable(found), None);
    }
}
