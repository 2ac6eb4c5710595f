//! The batches in an internal partition that are not combine's output: the job's start position,
//! merge's checkpoints, and the sorted files of its keyed state (*runs*).
//!
//! ```text
//! combine's batch    records without keys, see the aggregator's partial/mod.rs
//! start mark         one record: key "start", value a StartMark as JSON; partition 0's first batch
//! rules              one record: key "rules", value a StartMark as JSON
//! fence              one record: key "fence", value a Fence as JSON
//! checkpoint         key "checkpoint", value a CheckpointMeta as JSON
//!   then each chunk  key "chunk" | checkpoint id u64 BE | number u32 BE | last u8,
//!                    value a chunk of the merger's snapshot
//! chunk of a run     one record: key "run" | run id u64 BE | number u32 BE, value the chunk
//! ```
//!
//! The first record of combine's batch has a header with its version's epoch, u64 BE, unless that
//! is 0. After a fence, batches of earlier epochs are skipped. Another header has the batch's
//! offset counts. Earlier releases ignore that header, as they ignore the ledger in a checkpoint.
//!
//! Alert rules may change while their job runs. The batches after a "rules" record are evaluated
//! with the rules of its declaration. So a replay evaluates each window with the rules that applied
//! at the time, and emits nothing twice.
//!
//! A checkpoint's batches are interleaved with combine's, in order. The checkpoint is valid only
//! once its last chunk is in the log. It holds the state as of an earlier offset, so a restart
//! restores it and then applies combine's batches from that offset on.
//!
//! A *base* holds the whole state. Any other checkpoint is incremental, and names its predecessor.
//! So a restart needs a *chain*: a base and all checkpoints up to the latest. The log's start
//! offset advances only up to what the chain needs, and only once its last checkpoint has
//! committed. So there is always a complete chain, or the whole log. Two brokers may briefly run
//! the same job and write two chains. Either is valid as long as the log has all of it.
//!
//! Keyed state is stored in *runs* (sorted files), and the chain has only the rest. A checkpoint
//! lists the offsets of its runs' chunks, which are committed before it begins. The log's start
//! offset never passes these either. If two brokers advance the start offset, the one that went
//! further has a checkpoint that needs nothing before it. A chunk may be copied to the log's end,
//! so that the start offset can pass it. All batches with the same key then have the same value.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use streamgauge_catalog::check::{CompileFailure, SourceTopic, compile_skipping_rules};
use streamgauge_catalog::version::{Offsets, Scope};
use streamgauge_common::levels::{Format, LevelError, Levels};
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_logical_plan::migrate::upstream_jobs;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::{
    BATCH_HEADER_BYTES, BatchBuilder, BatchError, BatchHeader, BatchRecords, Header, RecordError,
};
use streamgauge_protocol::varint;
use streamgauge_stream::combine::offset_counts::OffsetCounts;
use streamgauge_stream::merge::is_exchange_record;
use streamgauge_stream::merge::snapshot::SnapshotChunk;
use streamgauge_stream::state::sst::{RunChunk, RunId};
use uuid::Uuid;

use crate::error::JobError;
use crate::offset_stats::{Ledger, Losses};

const KEY_START: &[u8] = b"start";
const KEY_RULES: &[u8] = b"rules";
const KEY_FENCE: &[u8] = b"fence";
const KEY_CHECKPOINT: &[u8] = b"checkpoint";
const KEY_CHUNK: &[u8] = b"chunk";
const KEY_RUN: &[u8] = b"run";

/// Upper bound on the byte position of a run's chunk within its batch.
pub const RUN_VALUE_AT_MAX: usize = 128;

const HEADER_EPOCH: &str = "epoch";
/// The derived topic's `max.message.bytes` when a batch was written. That config can change, and a
/// replay must give the same outputs.
const HEADER_RESULT_BYTES_MAX: &str = "result.max.bytes";
const HEADER_OFFSET_COUNTS: &str = "tallies";

/// The most that one internal batch may decompress to. Our own are not compressed.
pub const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// The first record of an internal topic: which derived topic it belongs to, and where the job
/// starts reading its sources. It is written once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartMark {
    pub derived_topic_id: String,
    pub source_topic_id: String,
    /// The declaration to which the state belongs, word for word. Empty in a legacy mark.
    #[serde(default)]
    pub declaration: StoredJob,
    /// The source topic's declaration, if the job evaluates alert rules on that topic's results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_declaration: Option<StoredJob>,
    /// The declarations of the jobs upstream of the source that determine its rows' key and time.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(with = "upstream_jobs")]
    pub upstream_declarations: BTreeMap<String, StoredJob>,
    /// For alert rules: how long the job accepts revised results. This depends on all upstream
    /// jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_lateness_ms: Option<i64>,
    /// True if anomaly rules without a season use `Model::Extremes`, as from `metadata.version` 35
    /// on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_extremes: bool,
    /// Only in a "rules" record: the rules expect a result after this time, even if there has never
    /// been one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expects_result_after_ms: Option<i64>,
    /// The first offset to read, indexed by source partition. Partitions that were added later are
    /// read from their start.
    pub start_offsets: Vec<i64>,
    /// The start offsets of each joined topic.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joined: Vec<JoinedStart>,
    /// See [`Scope::history_to`].
    #[serde(default)]
    pub history_to: Offsets,
    /// The sources' end offsets when the job began. Set if the job accepts the records before them
    /// in any order of event time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_to: Option<Offsets>,
    /// Set for a reset that replaces the results of earlier versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced: Option<Replaced>,
    /// The format versions of the state that the job writes.
    #[serde(default)]
    pub levels: Levels,
}

/// The event times that bound the results which a reset replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replaced {
    /// The event time of the sources' first remaining records. Earlier results have no records
    /// left. `i64::MIN` if the sources are known to have the records of all results.
    pub first_ms: i64,
    /// The start of the first whole window, if earlier records are deleted or skipped.
    pub whole_from_ms: Option<i64>,
    /// Upper bound on the event times of deleted or skipped records. The reset keeps any result
    /// that may include such a record.
    pub missing_to_ms: Option<i64>,
}

/// The offsets at which the job began to read a joined topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedStart {
    pub topic_id: String,
    pub start_offsets: Vec<i64>,
}

impl StartMark {
    /// True if the first release wrote the mark.
    pub fn is_legacy(&self) -> bool {
        self.levels == Levels::LEGACY
    }

    pub fn is_of_derived(&self, topic_id: Uuid) -> bool {
        self.derived_topic_id == topic_id.to_string()
    }

    pub fn is_of_source(&self, input: usize, topic_id: Uuid) -> bool {
        self.input(input)
            .is_some_and(|(known, _)| known == topic_id.to_string())
    }

    /// The offset at which the job began to read a source partition.
    pub fn start_offset(&self, source: i32) -> i64 {
        let (input, partition) = split_source(source);
        let offset = self
            .input(input)
            .and_then(|(_, offsets)| offsets.get(usize::try_from(partition).ok()?));
        offset.copied().unwrap_or(0)
    }

    /// A source partition's entry in [`StartMark::stored_to`], or 0.
    pub fn stored_to(&self, source: i32) -> i64 {
        let (input, partition) = split_source(source);
        let stored = self.stored_to.as_ref().zip(self.input(input));
        let offsets = stored.and_then(|(stored, (topic_id, _))| stored.0.get(topic_id));
        let offset = offsets.and_then(|offsets| offsets.get(usize::try_from(partition).ok()?));
        offset.copied().unwrap_or(0)
    }

    fn input(&self, input: usize) -> Option<(&str, &[i64])> {
        match input.checked_sub(1) {
            None => Some((&self.source_topic_id, &self.start_offsets)),
            Some(join) => self
                .joined
                .get(join)
                .map(|start| (&*start.topic_id, &*start.start_offsets)),
        }
    }

    /// The batch to be appended to partition 0.
    pub fn to_batch(&self, now_ms: i64) -> Result<Bytes, JobError> {
        json_batch(KEY_START, self, now_ms)
    }

    /// The "rules" batch, after which this mark's alert rules apply.
    pub fn to_rules_batch(&self, now_ms: i64) -> Result<Bytes, JobError> {
        json_batch(KEY_RULES, self, now_ms)
    }

    /// True if both marks have the same declarations and rule settings.
    pub fn has_rules_of(&self, other: &StartMark) -> bool {
        self.declaration == other.declaration
            && self.source_declaration == other.source_declaration
            && self.upstream_declarations == other.upstream_declarations
            && self.allowed_lateness_ms == other.allowed_lateness_ms
            && self.keeps_extremes == other.keeps_extremes
    }

    /// Compiles the mark's declaration against the upstream declarations stored in the mark.
    /// `source` is the fallback if the mark has no source declaration.
    pub fn plan(&self, topic: &str, source: Option<&StoredJob>) -> Result<Plan, CompileFailure> {
        let source = self.source_declaration.as_ref().or(source);
        compile_skipping_rules(topic, &self.declaration, |name| {
            let upstream = self.upstream_declarations.get(name);
            SourceTopic::of(upstream.or(source))
        })
    }
}

/// The beginning of an epoch of a version; see [`streamgauge_catalog::version`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    pub epoch: u64,
    pub scope: Scope,
    /// The next version may write results from this time on.
    pub next_result_ms: Option<i64>,
    /// True if the version ends here.
    pub is_last: bool,
    /// True if the results of this epoch belong into the version's staging topic.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_staging: bool,
    /// The declaration that applies to the batches after this fence, once the version has been
    /// [changed in place](streamgauge_catalog::in_place). If `None`, the start mark's declaration
    /// applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declaration: Option<StoredJob>,
}

impl Fence {
    pub fn to_batch(&self, now_ms: i64) -> Result<Bytes, JobError> {
        json_batch(KEY_FENCE, self, now_ms)
    }
}

/// Builds the batch that combine appends to an internal partition.
pub fn partials_batch(
    records: &[Bytes],
    offset_counts: Option<&OffsetCounts>,
    epoch: u64,
    result_bytes_max: Option<usize>,
    now_ms: i64,
) -> Result<Bytes, JobError> {
    let numbers = [
        (HEADER_EPOCH, Some(epoch).filter(|epoch| *epoch > 0)),
        (
            HEADER_RESULT_BYTES_MAX,
            result_bytes_max.map(|bytes| bytes as u64),
        ),
    ];
    let numbers = numbers.map(|(key, number)| Some((key, number?.to_be_bytes())));
    let headers = numbers.iter().flatten().map(|(key, bytes)| Header {
        key,
        value: Some(bytes),
    });
    let offset_counts = offset_counts.map(OffsetCounts::encode);
    let of_offset_counts = offset_counts.iter().map(|bytes| Header {
        key: HEADER_OFFSET_COUNTS,
        value: Some(bytes),
    });
    let mut headers: Vec<_> = headers.chain(of_offset_counts).collect();
    let mut builder = BatchBuilder::new();
    // Reserve some extra bytes per record, for its framing and the headers.
    let bytes = records.iter().map(|record| record.len() + 64);
    builder.reserve(bytes.chain(offset_counts.as_ref().map(Vec::len)).sum());
    for record in records {
        builder.push(now_ms, None, Some(record), &std::mem::take(&mut headers));
    }
    builder
        .build()
        .map_err(|error| JobError::retry("a batch of partials cannot be written", error))
}

/// The record that precedes a snapshot's chunks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointMeta {
    /// No other checkpoint in the log has this id.
    pub id: u64,
    /// The id of the previous checkpoint if this one is incremental; `None` for a base.
    pub after: Option<u64>,
    /// The state includes all batches below this offset of the internal partition.
    pub state_offset: i64,
    pub start: StartMark,
    /// The end offsets of the logs of results, late records and dead letters; all earlier outputs
    /// lie below them. If a partition has expired the job's producer state after a long pause, the
    /// job searches the log from this offset for what it has written since.
    pub output_ends: Vec<Option<i64>>,
    /// The generations of the producer ids for these logs; see [`crate::merge::output`].
    #[serde(default)]
    pub output_generations: Vec<u16>,
    /// The last fence that was applied.
    #[serde(default)]
    pub fence: Box<Fence>,
    #[serde(default)]
    pub ledger: Ledger,
    #[serde(default)]
    pub losses: Box<Losses>,
    /// The [`Plan::layout_hash`] of the plan that has written the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<(u64, u64)>,
    /// The runs that the snapshot lists. `None` if it is of a merger that uses no runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs: Option<Vec<RunPlace>>,
    /// When the last applied batch was sent; 0 if that is unknown.
    #[serde(default)]
    pub batch_at_ms: i64,
}

/// The offsets of a run's chunks in the internal partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunPlace {
    pub id: u64,
    /// The offsets, delta-encoded: that of the first chunk, then the distance to each next one.
    steps: Vec<i64>,
}

impl RunPlace {
    pub fn new(id: u64, offsets: impl IntoIterator<Item = i64>) -> RunPlace {
        let step = |last: &mut i64, offset| Some(offset - std::mem::replace(last, offset));
        let steps = offsets.into_iter().scan(0, step).collect();
        RunPlace { id, steps }
    }

    pub fn offsets(&self) -> impl Iterator<Item = i64> {
        self.steps.iter().scan(0_i64, |offset, step| {
            *offset = offset.saturating_add(*step);
            Some(*offset)
        })
    }
}

/// A chunk of a run, and the offset of a batch that has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkAt {
    pub offset: i64,
    pub run: RunId,
    pub number: u32,
}

impl CheckpointMeta {
    pub fn has_runs(&self) -> bool {
        self.runs.as_ref().is_some_and(|runs| !runs.is_empty())
    }

    /// The first offset that a restart needs for this checkpoint, apart from its chain.
    pub fn needed_from(&self) -> i64 {
        let runs = self.runs.iter().flatten();
        let offsets = runs.flat_map(RunPlace::offsets);
        offsets.fold(self.state_offset, i64::min)
    }

    pub fn to_batch(&self, now_ms: i64) -> Result<Bytes, JobError> {
        json_batch(KEY_CHECKPOINT, self, now_ms)
    }
}

/// The batch for one chunk of the checkpoint with this id.
pub fn chunk_batch(
    id: u64,
    number: u32,
    chunk: &SnapshotChunk,
    now_ms: i64,
) -> Result<Bytes, JobError> {
    let last = [u8::from(chunk.is_last)];
    let key = [KEY_CHUNK, &id.to_be_bytes(), &number.to_be_bytes(), &last].concat();
    BatchBuilder::new()
        .record(now_ms, Some(&key), Some(&chunk.bytes))
        .build()
        .map_err(|error| JobError::retry("a checkpoint's chunk cannot be written", error))
}

pub fn run_chunk_batch(chunk: &RunChunk, now_ms: i64) -> Result<Bytes, JobError> {
    let (id, number) = (chunk.run.0.to_be_bytes(), chunk.number.to_be_bytes());
    let key = [KEY_RUN, &id, &number].concat();
    BatchBuilder::new()
        .record(now_ms, Some(&key), Some(&chunk.bytes))
        .build()
        .map_err(|error| JobError::retry("a chunk of a run cannot be written", error))
}

/// Extracts the chunk from a complete batch that [`run_chunk_batch`] has built.
pub fn read_run_chunk(batch: &Bytes) -> Option<RunChunk> {
    let (_, Head::RunChunk { at, value_at }) = read_head(batch)? else {
        return None;
    };
    // Drop the last byte, which is the record's header count.
    let value = batch.get(value_at..batch.len() - 1)?;
    Some(RunChunk {
        run: at.run,
        number: at.number,
        is_last: false,
        bytes: batch.slice_ref(value),
    })
}

fn json_batch(key: &[u8], value: &impl Serialize, now_ms: i64) -> Result<Bytes, JobError> {
    let value = serde_json::to_vec(value)
        .map_err(|error| JobError::retry("an internal record cannot be written", error))?;
    BatchBuilder::new()
        .record(now_ms, Some(key), Some(&value))
        .build()
        .map_err(|error| JobError::retry("an internal record cannot be written", error))
}

/// The kinds of batches in an internal partition.
#[derive(Debug)]
pub enum Entry {
    /// A batch for merge to apply.
    Partials {
        epoch: u64,
        result_bytes_max: usize,
        /// What became of the batch's source offsets; `None` for a batch of an earlier release.
        offset_counts: Option<OffsetCounts>,
        /// True if another merge task has sent it, and not combine.
        is_exchange: bool,
    },
    Fence(Fence),
    Start(StartMark),
    Rules(StartMark),
    Checkpoint(CheckpointMeta),
    Chunk {
        id: u64,
        number: u32,
        is_last: bool,
        bytes: Bytes,
    },
    /// A chunk of a run. Sequential readers skip it; it is read by offset when needed.
    RunChunk,
    /// A start mark or a checkpoint from another release, in a format that this one cannot read.
    Unreadable(Unreadable),
    /// Not one of our batches; it is skipped.
    Foreign,
}

/// The owner of an unreadable start mark or checkpoint, and why it cannot be read.
#[derive(Debug, Clone)]
pub struct Unreadable {
    pub derived_topic_id: String,
    pub error: LevelError,
}

/// The fields of a [`StartMark`] that have the same format in all releases.
#[derive(Deserialize)]
struct StartHead {
    derived_topic_id: String,
    /// Absent in marks from releases that predate format levels.
    #[serde(default)]
    levels: Levels,
}

/// The fields of a [`CheckpointMeta`] that have the same format in all releases.
#[derive(Deserialize)]
struct CheckpointHead {
    start: StartHead,
}

/// Classifies a batch by its first record.
pub fn classify(header: &BatchHeader, batch: &Bytes) -> Result<Entry, BatchError> {
    if header.is_internal() || header.is_control() {
        return Ok(Entry::Foreign);
    }
    let records = BatchRecords::open(batch, DECOMPRESSED_BYTES_MAX)?;
    let Some(first) = records.views().next() else {
        return Ok(Entry::Foreign);
    };
    let first = first.map_err(|error: RecordError| BatchError::Records(error))?;
    let value = first.value.unwrap_or_default();
    let Some(key) = first.key else {
        let header = |key| {
            let header = first.headers.iter().find(|header| header.key == key)?;
            header.value.as_deref()
        };
        let number = |key| Some(u64::from_be_bytes(header(key)?.try_into().ok()?));
        return Ok(Entry::Partials {
            epoch: number(HEADER_EPOCH).unwrap_or(0),
            result_bytes_max: number(HEADER_RESULT_BYTES_MAX)
                .map_or(usize::MAX, |bytes| bytes as usize),
            offset_counts: header(HEADER_OFFSET_COUNTS)
                .and_then(|bytes| OffsetCounts::decode(bytes).ok()),
            is_exchange: is_exchange_record(&value),
        });
    };
    let entry = if key == KEY_START {
        let head = serde_json::from_slice(&value).ok();
        head.and_then(|head| read_json(head, &value, Entry::Start))
    } else if key == KEY_RULES {
        let head = serde_json::from_slice(&value).ok();
        head.and_then(|head| read_json(head, &value, Entry::Rules))
    } else if key == KEY_FENCE {
        serde_json::from_slice(&value).ok().map(Entry::Fence)
    } else if key == KEY_CHECKPOINT {
        let head: Option<CheckpointHead> = serde_json::from_slice(&value).ok();
        head.and_then(|head| read_json(head.start, &value, Entry::Checkpoint))
    } else if key.starts_with(KEY_RUN) {
        Some(Entry::RunChunk)
    } else {
        key.strip_prefix(KEY_CHUNK)
            .and_then(|place| read_chunk(place, value))
    };
    Ok(entry.unwrap_or(Entry::Foreign))
}

/// The kinds of batches that can be distinguished by their first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Head {
    Partials,
    RunChunk { at: ChunkAt, value_at: usize },
    Other,
}

/// Classifies a batch by its first bytes, without verifying its checksum.
pub fn read_head(head: &[u8]) -> Option<(BatchHeader, Head)> {
    let header = BatchHeader::parse(head).ok()?;
    let kind = || {
        let mut rest = head.get(BATCH_HEADER_BYTES..)?;
        // Skip the record's length, its attributes (0) and its timestamp and offset deltas.
        for _ in 0..4 {
            varint::take_signed(&mut rest)?;
        }
        let Ok(key_bytes) = usize::try_from(varint::take_signed(&mut rest)?) else {
            return Some(Head::Partials);
        };
        let key = rest.split_off(..key_bytes)?;
        varint::take_signed(&mut rest)?;
        let value_at = head.len() - rest.len();
        let (run, number) = key.strip_prefix(KEY_RUN)?.split_first_chunk::<8>()?;
        let at = ChunkAt {
            offset: header.base_offset,
            run: RunId(u64::from_be_bytes(*run)),
            number: u32::from_be_bytes(number.try_into().ok()?),
        };
        (header.records_count == 1).then_some(Head::RunChunk { at, value_at })
    };
    // Our own batches are neither compressed nor transactional.
    let kind = (header.attributes == 0).then(kind).flatten();
    Some((header, kind.unwrap_or(Head::Other)))
}

fn read_json<T: serde::de::DeserializeOwned>(
    head: StartHead,
    value: &[u8],
    entry: impl FnOnce(T) -> Entry,
) -> Option<Entry> {
    let error = match head.levels.check().map(|()| serde_json::from_slice(value)) {
        Ok(Ok(read)) => return Some(entry(read)),
        Ok(Err(_)) if head.levels == Levels::KNOWN => return None,
        Ok(Err(_)) => Format::Checkpoints.unreleased(head.levels.checkpoints),
        Err(newer) => newer,
    };
    Some(Entry::Unreadable(Unreadable {
        derived_topic_id: head.derived_topic_id,
        error,
    }))
}

fn read_chunk(place: &[u8], bytes: Bytes) -> Option<Entry> {
    let (id, place) = place.split_first_chunk::<8>()?;
    let (number, last) = place.split_first_chunk::<4>()?;
    let is_last = match last {
        [0] => false,
        [1] => true,
        // The first release stored the `is_last` flag not in the key, but as the chunk's second
        // byte.
        [] => *bytes.get(1)? == 1,
        _ => return None,
    };
    Some(Entry::Chunk {
        id: u64::from_be_bytes(*id),
        number: u32::from_be_bytes(*number),
        is_last,
        bytes,
    })
}
