//! The batches that lie beside combine's in an internal partition: where the job began, and merge's
//! checkpoints and runs.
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
//! The first record of combine's batch has the epoch of its version as a header, u64 BE, unless
//! that is 0. After a fence, batches of earlier epochs are skipped. Another header has the batch's
//! offset counts; earlier releases ignore it, like the ledger in a checkpoint.
//!
//! Alert rules may change while their job runs. From a "rules" on, the partition is evaluated by
//! those of the declaration in it. So a restart evaluates each window by the rules of then, and
//! says nothing twice.
//!
//! A checkpoint's batches lie among combine's, in order. The checkpoint counts only once its last
//! chunk is there. It holds the state at an offset before its own, so a restart restores it and
//! then applies combine's batches from that offset on.
//!
//! A *base* holds the whole state. Any other checkpoint holds what has changed since the one
//! before, which it names. So a restart needs a chain: a base and all checkpoints up to the latest.
//! The start of the log moves up only to what the chain needs, and only once its last checkpoint
//! has committed. So there is always a complete chain, or the whole log. For a moment two brokers
//! may run the same job, and write two chains. Each of them is good, as long as the log has all of
//! it.
//!
//! Keyed state is in *runs*, and the chain has only the rest. A
//! checkpoint lists the offsets of its runs' chunks, which are committed before it begins. The
//! log's start never passes these either. Whichever of two brokers has cut the log further has a
//! checkpoint that needs nothing before its cut. A chunk may be copied to the log's end, so that
//! the start can pass it. All batches with the same key then have the same value.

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

/// The chunk of a run begins within so many bytes of its batch.
pub const RUN_VALUE_AT_MAX: usize = 128;

const HEADER_EPOCH: &str = "epoch";
/// The derived topic's `max.message.bytes` when a batch was written. That config can change, and a
/// replay must give the same outputs.
const HEADER_RESULT_BYTES_MAX: &str = "result.max.bytes";
const HEADER_OFFSET_COUNTS: &str = "tallies";

/// The most that one internal batch may decompress to. Our own are not compressed.
pub const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// Which derived topic an internal topic belongs to, and where its sources begin. Written once,
/// before anything else.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartMark {
    pub derived_topic_id: String,
    pub source_topic_id: String,
    /// The declaration to which the state belongs, word for word. Empty in a legacy mark.
    #[serde(default)]
    pub declaration: StoredJob,
    /// That of the source topic, if the job evaluates alert rules on its results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_declaration: Option<StoredJob>,
    /// Those of the jobs before the source on which the key and the time of its rows depend.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(with = "upstream_jobs")]
    pub upstream_declarations: BTreeMap<String, StoredJob>,
    /// For how long such a job takes revised results. That depends on all jobs that lead to them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_lateness_ms: Option<i64>,
    /// True if anomaly rules without a season keep their extremes, from `metadata.version` 35 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_extremes: bool,
    /// In a batch of rules: a result is expected after this time, although there has been none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expects_result_after_ms: Option<i64>,
    /// Indexed by source partition. Partitions that the source topic got later are read from their
    /// start.
    pub start_offsets: Vec<i64>,
    /// The same for the topic of each join.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joined: Vec<JoinedStart>,
    /// See [`Scope::history_to`].
    #[serde(default)]
    pub history_to: Offsets,
    /// The ends of the sources when the job began, if it counts the records before them in any
    /// order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_to: Option<Offsets>,
    /// Set for a reset that replaces the results of earlier versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced: Option<Replaced>,
    /// The levels with which the job writes.
    #[serde(default)]
    pub levels: Levels,
}

/// The event times that bound the results which a reset replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replaced {
    /// The time of the sources' first records. Results from before it have no records left.
    /// `i64::MIN` if the sources are known to have the records of all results.
    pub first_ms: i64,
    /// The start of the first whole window, if earlier records are deleted or skipped.
    pub whole_from_ms: Option<i64>,
    /// No deleted or skipped record is later. No result that may have one is deleted.
    pub missing_to_ms: Option<i64>,
}

/// Says where the job began to read a joined topic.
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

    /// The batch from which on the declaration's rules count.
    pub fn to_rules_batch(&self, now_ms: i64) -> Result<Bytes, JobError> {
        json_batch(KEY_RULES, self, now_ms)
    }

    /// True if the state was made under the same rules.
    pub fn has_rules_of(&self, other: &StartMark) -> bool {
        self.declaration == other.declaration
            && self.source_declaration == other.source_declaration
            && self.upstream_declarations == other.upstream_declarations
            && self.allowed_lateness_ms == other.allowed_lateness_ms
            && self.keeps_extremes == other.keeps_extremes
    }

    /// Compiles the mark's declaration over the jobs as they were then. `source` stands in for a
    /// source declaration that the mark lacks.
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
    /// Set once the version has been [changed in place](streamgauge_catalog::in_place): the
    /// declaration of the batches from here on. Until then, it is that of the start mark.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declaration: Option<StoredJob>,
}

impl Fence {
    pub fn to_batch(&self, now_ms: i64) -> Result<Bytes, JobError> {
        json_batch(KEY_FENCE, self, now_ms)
    }
}

/// A batch of combine's.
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
    // A record's own head takes a few bytes, and so do the headers.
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
    /// The checkpoint before, if this one only has what has changed since.
    pub after: Option<u64>,
    /// The state has everything below this offset of the log.
    pub state_offset: i64,
    pub start: StartMark,
    /// The ends of the logs of results, late records and dead letters. All earlier outputs are
    /// below them. After a long pause the partitions may have forgotten the job as a producer. The
    /// job then searches the logs from here on for what it wrote since.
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

/// Where the chunks of a run lie.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunPlace {
    pub id: u64,
    /// The offset of the first chunk, and then the distance to each next one.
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

/// The chunk in a whole batch that [`run_chunk_batch`] has made.
pub fn read_run_chunk(batch: &Bytes) -> Option<RunChunk> {
    let (_, Head::RunChunk { at, value_at }) = read_head(batch)? else {
        return None;
    };
    // The record ends with the number of its headers.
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
        /// `None` for a batch of an earlier release.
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
    /// Read only by its offset.
    RunChunk,
    /// A start mark or a checkpoint of another version, which this program cannot read.
    Unreadable(Unreadable),
    /// Not one of our batches; it is skipped.
    Foreign,
}

/// What can be known of a start mark or a checkpoint of any version.
#[derive(Debug, Clone)]
pub struct Unreadable {
    pub derived_topic_id: String,
    pub error: LevelError,
}

/// The part of a [`StartMark`] that all versions write alike.
#[derive(Deserialize)]
struct StartHead {
    derived_topic_id: String,
    /// Versions before the first levels did not write any.
    #[serde(default)]
    levels: Levels,
}

/// The part of a [`CheckpointMeta`] that all versions write alike.
#[derive(Deserialize)]
struct CheckpointHead {
    start: StartHead,
}

/// Recognizes a batch by its first record.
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

/// The kinds of batches that their first bytes tell apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Head {
    Partials,
    RunChunk { at: ChunkAt, value_at: usize },
    Other,
}

/// Recognizes a batch by its first bytes, without verifying its checksum.
pub fn read_head(head: &[u8]) -> Option<(BatchHeader, Head)> {
    let header = BatchHeader::parse(head).ok()?;
    let kind = || {
        let mut rest = head.get(BATCH_HEADER_BYTES..)?;
        // The record's length, its attributes (0) and the deltas of its timestamp and offset.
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
        // The first release has the flag only in the chunk itself, as its second byte.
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
