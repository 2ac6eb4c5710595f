//! The requests of a broker's jobs to the leader of a partition on another broker.
//!
//! ```text
//! request   topic id 16 bytes │ partition i32 │ operation u8 │ …
//!   1 append        length u32, batch …           in this order, answered when all are committed
//!   2 last sequence producer id i64
//!   3 delete        before offset i64
//!   4 positions     known high watermark i64 │ known epoch i32 │ wait at most, ms u32
//!   5 read          offset i64 │ bytes at most u32
//!   6 time bound    wanted time i64
//!   7 derived time  derived partition i32 │ wanted time i64
//!   8 offset at     time i64
//!   9 source end
//! answer    status u8 (0 done, 1 not the leader, 2 out of range, 3 failed) │ …
//!   append          base offset i64 …
//!   last sequence   known u8 │ sequence i32
//!   positions       log start i64 │ high watermark i64 │ last stable offset i64 │ epoch i32
//!   read            next offset i64 │ last stable offset i64 │ batches
//!   time bound      end offset i64 │ time i64
//!   derived time    end offset i64 │ time i64 │ quiet u8 │ watermark i64 │ reported i64
//!                   │ the lost groups as JSON, if any
//!   offset at       offset i64
//!   source end      offset i64 │ age, ms u64 │ last stable offset i64      or nothing
//!   out of range    log start i64
//!   failed          text │ outage u8, if it is one (0xf8 disk, 0xf9 remote store, 0xfa memory)
//! ```
//!
//! The outage bytes (0xf8 and above) never occur in UTF-8. Release 0.1.6 does not send them, and
//! reads one as a replacement character at the end of the text.
//!
//! Numbers are big-endian. A leader answers only once the first entry of its term is committed.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use streamgauge_cluster::cluster::node::Node;
use streamgauge_replica::shard::derived_times::DerivedTime;
use streamgauge_replica::shard::event::TimeBound;
use streamgauge_replica::shard::mirror::SourceEnd;
use streamgauge_replica::shard::view::PartitionKey;
use tokio::sync::Notify;
use tokio::time::Instant;
use uuid::Uuid;

use super::log::{Chunk, JobLog, LogError, Outage};

const APPEND: u8 = 1;
const LAST_SEQUENCE: u8 = 2;
const DELETE: u8 = 3;
const POSITIONS: u8 = 4;
const READ: u8 = 5;
const TIME_BOUND: u8 = 6;
const DERIVED_TIME: u8 = 7;
const OFFSET_AT: u8 = 8;
const SOURCE_END: u8 = 9;

const DONE: u8 = 0;
const NOT_LEADER: u8 = 1;
const OUT_OF_RANGE: u8 = 2;
const FAILED: u8 = 3;

const DISK_SPACE: u8 = 0xf8;
const REMOTE_STORE: u8 = 0xf9;
const WORKING_MEMORY: u8 = 0xfa;

const READ_BYTES_MAX: u32 = 4 << 20;
const WAIT_MS_MAX: u32 = 5_000;

/// A request about a partition.
#[derive(Debug, Clone, PartialEq)]
pub enum Operation {
    Append(Vec<Bytes>),
    LastSequence {
        producer_id: i64,
    },
    Delete {
        before_offset: i64,
    },
    /// A long poll, which returns once the positions differ from these, or after `wait_ms`.
    Positions {
        high_watermark: i64,
        leader_epoch: i32,
        wait_ms: u32,
    },
    Read {
        offset: i64,
        bytes_max: u32,
    },
    /// See [`JobLog::time_bound`].
    TimeBound {
        wanted_ms: i64,
    },
    /// See [`JobLog::derived_time`].
    DerivedTime {
        derived_partition: i32,
        wanted_ms: i64,
    },
    /// See [`JobLog::source_end`].
    SourceEnd,
    /// See [`JobLog::offset_at`].
    OffsetAt {
        time_ms: i64,
    },
}

/// The positions of a partition's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Positions {
    pub start_offset: i64,
    pub high_watermark: i64,
    pub stable_offset: i64,
    pub leader_epoch: i32,
}

impl Positions {
    /// The current positions of a replica.
    pub fn of(log: &dyn JobLog) -> Self {
        Self {
            start_offset: log.start_offset(),
            high_watermark: log.high_watermark(),
            stable_offset: log.stable_offset(),
            leader_epoch: log.leader_epoch(),
        }
    }
}

/// Encodes a request, without the leading byte for the kind of cluster request.
pub fn encode(key: PartitionKey, operation: &Operation) -> Bytes {
    let batches = match operation {
        Operation::Append(batches) => batches.iter().map(|batch| batch.len() + 4).sum(),
        _ => 0,
    };
    let mut bytes = BytesMut::with_capacity(48 + batches);
    bytes.put_slice(key.topic_id.as_bytes());
    bytes.put_i32(key.index);
    match operation {
        Operation::Append(batches) => {
            bytes.put_u8(APPEND);
            for batch in batches {
                bytes.put_u32(u32::try_from(batch.len()).unwrap_or(u32::MAX));
                bytes.put_slice(batch);
            }
        }
        Operation::LastSequence { producer_id } => {
            bytes.put_u8(LAST_SEQUENCE);
            bytes.put_i64(*producer_id);
        }
        Operation::Delete { before_offset } => {
            bytes.put_u8(DELETE);
            bytes.put_i64(*before_offset);
        }
        Operation::Positions {
            high_watermark,
            leader_epoch,
            wait_ms,
        } => {
            bytes.put_u8(POSITIONS);
            bytes.put_i64(*high_watermark);
            bytes.put_i32(*leader_epoch);
            bytes.put_u32(*wait_ms);
        }
        Operation::Read { offset, bytes_max } => {
            bytes.put_u8(READ);
            bytes.put_i64(*offset);
            bytes.put_u32(*bytes_max);
        }
        Operation::TimeBound { wanted_ms } => {
            bytes.put_u8(TIME_BOUND);
            bytes.put_i64(*wanted_ms);
        }
        Operation::DerivedTime {
            derived_partition,
            wanted_ms,
        } => {
            bytes.put_u8(DERIVED_TIME);
            bytes.put_i32(*derived_partition);
            bytes.put_i64(*wanted_ms);
        }
        Operation::SourceEnd => bytes.put_u8(SOURCE_END),
        Operation::OffsetAt { time_ms } => {
            bytes.put_u8(OFFSET_AT);
            bytes.put_i64(*time_ms);
        }
    }
    bytes.freeze()
}

/// Reads what [`encode`] wrote.
pub fn decode(mut bytes: Bytes) -> Option<(PartitionKey, Operation)> {
    let topic_id = Uuid::from_slice(bytes.get(..16)?).ok()?;
    bytes.advance(16);
    let key = PartitionKey {
        topic_id,
        index: bytes.try_get_i32().ok()?,
    };
    let operation = match bytes.try_get_u8().ok()? {
        APPEND => {
            let mut batches = Vec::new();
            while bytes.has_remaining() {
                let length = bytes.try_get_u32().ok()? as usize;
                if length > bytes.remaining() {
                    return None;
                }
                batches.push(bytes.split_to(length));
            }
            Operation::Append(batches)
        }
        LAST_SEQUENCE => Operation::LastSequence {
            producer_id: bytes.try_get_i64().ok()?,
        },
        DELETE => Operation::Delete {
            before_offset: bytes.try_get_i64().ok()?,
        },
        POSITIONS => Operation::Positions {
            high_watermark: bytes.try_get_i64().ok()?,
            leader_epoch: bytes.try_get_i32().ok()?,
            wait_ms: bytes.try_get_u32().ok()?,
        },
        READ => Operation::Read {
            offset: bytes.try_get_i64().ok()?,
            bytes_max: bytes.try_get_u32().ok()?,
        },
        TIME_BOUND => Operation::TimeBound {
            wanted_ms: bytes.try_get_i64().ok()?,
        },
        DERIVED_TIME => Operation::DerivedTime {
            derived_partition: bytes.try_get_i32().ok()?,
            wanted_ms: bytes.try_get_i64().ok()?,
        },
        SOURCE_END => Operation::SourceEnd,
        OFFSET_AT => Operation::OffsetAt {
            time_ms: bytes.try_get_i64().ok()?,
        },
        _ => return None,
    };
    Some((key, operation))
}

/// Serves a request of another broker's job about a partition that this broker leads.
pub async fn serve(node: &Arc<Node>, request: Bytes) -> Bytes {
    let partition = |key: PartitionKey| -> Option<Arc<dyn JobLog>> {
        let topic = node.topics.by_id(key.topic_id)?;
        Some(Arc::new(topic.partition(key.index)?))
    };
    serve_from(partition, request).await
}

/// Serves a request from the log that `partition` returns, if that is the leader replica.
pub async fn serve_from(
    partition: impl FnOnce(PartitionKey) -> Option<Arc<dyn JobLog>>,
    request: Bytes,
) -> Bytes {
    let mut answer = BytesMut::new();
    answer.put_u8(DONE);
    let result = match decode(request) {
        Some((key, operation)) => match partition(key).filter(|log| log.is_serving()) {
            Some(log) => answer_to(&*log, operation, &mut answer).await,
            None => Err(LogError::NotLeader),
        },
        None => Err(LogError::Failed("the request cannot be read".to_owned())),
    };
    match result {
        Ok(()) => answer.freeze(),
        Err(error) => encode_error(&error),
    }
}

async fn answer_to(
    log: &dyn JobLog,
    operation: Operation,
    answer: &mut BytesMut,
) -> Result<(), LogError> {
    match operation {
        Operation::Append(batches) => {
            // Start all appends before awaiting any, so that no other batch is interleaved.
            let pending: Vec<_> = batches.into_iter().map(|batch| log.append(batch)).collect();
            for appended in pending {
                answer.put_i64(appended.await?);
            }
        }
        Operation::LastSequence { producer_id } => {
            let last = log.last_sequence(producer_id).await?;
            answer.put_u8(u8::from(last.is_some()));
            answer.put_i32(last.unwrap_or(-1));
        }
        Operation::Delete { before_offset } => log.delete_records(before_offset).await?,
        Operation::Positions {
            high_watermark,
            leader_epoch,
            wait_ms,
        } => {
            let known = (high_watermark, leader_epoch);
            let wait = Duration::from_millis(u64::from(wait_ms.min(WAIT_MS_MAX)));
            // On a timeout, respond with the unchanged positions.
            drop(tokio::time::timeout(wait, wait_for_update(log, known)).await);
            if !log.is_serving() {
                return Err(LogError::NotLeader);
            }
            let now = Positions::of(log);
            answer.put_i64(now.start_offset);
            answer.put_i64(now.high_watermark);
            answer.put_i64(now.stable_offset);
            answer.put_i32(now.leader_epoch);
        }
        Operation::Read { offset, bytes_max } => {
            let chunk = log
                .read(offset, bytes_max.min(READ_BYTES_MAX) as usize)
                .await?;
            answer.put_i64(chunk.next_offset);
            answer.put_i64(chunk.stable_offset);
            for slice in chunk.slices {
                answer.put_slice(&slice);
            }
        }
        Operation::TimeBound { wanted_ms } => {
            let bound = log.time_bound(wanted_ms).await?;
            answer.put_i64(bound.end_offset);
            answer.put_i64(bound.time_ms);
        }
        Operation::DerivedTime {
            derived_partition,
            wanted_ms,
        } => {
            let (time, lost_groups) = log.derived_progress(derived_partition, wanted_ms).await?;
            answer.put_i64(time.end_offset);
            answer.put_i64(time.time_ms);
            answer.put_u8(u8::from(time.is_quiet));
            answer.put_i64(time.watermark_ms);
            answer.put_i64(time.reported_ms);
            answer.put_slice(&lost_groups);
        }
        Operation::SourceEnd => {
            if let Some((end, stable_offset)) = log.source_ends().await {
                answer.put_i64(end.offset);
                answer.put_u64(end.at.elapsed().as_millis().try_into().unwrap_or(u64::MAX));
                answer.put_i64(stable_offset);
            }
        }
        Operation::OffsetAt { time_ms } => answer.put_i64(log.offset_at(time_ms).await?),
    }
    Ok(())
}

async fn wait_for_update(log: &dyn JobLog, known: (i64, i32)) {
    let changed = Arc::new(Notify::new());
    loop {
        log.wake(&changed);
        let is_same = (log.high_watermark(), log.leader_epoch()) == known;
        if !is_same || !log.is_serving() {
            return;
        }
        changed.notified().await;
    }
}

fn encode_error(error: &LogError) -> Bytes {
    let mut bytes = BytesMut::new();
    match error {
        LogError::NotLeader => bytes.put_u8(NOT_LEADER),
        LogError::OutOfRange { start_offset, .. } => {
            bytes.put_u8(OUT_OF_RANGE);
            bytes.put_i64(*start_offset);
        }
        LogError::Failed(reason) => {
            bytes.put_u8(FAILED);
            bytes.put_slice(reason.as_bytes());
        }
        LogError::Outage(outage, reason) => {
            bytes.put_u8(FAILED);
            bytes.put_slice(reason.as_bytes());
            bytes.put_u8(match outage {
                Outage::DiskSpace => DISK_SPACE,
                Outage::RemoteStore => REMOTE_STORE,
                Outage::WorkingMemory => WORKING_MEMORY,
            });
        }
    }
    bytes.freeze()
}

/// Checks a response's status byte, and returns the rest. `offset` is the requested offset.
fn body(mut answer: Bytes, offset: i64) -> Result<Bytes, LogError> {
    match answer.try_get_u8() {
        Ok(DONE) => Ok(answer),
        Ok(NOT_LEADER) => Err(LogError::NotLeader),
        Ok(OUT_OF_RANGE) => Err(LogError::OutOfRange {
            offset,
            start_offset: answer.try_get_i64().map_err(|_| unreadable())?,
        }),
        Ok(FAILED) => Err(failure(&answer)),
        _ => Err(unreadable()),
    }
}

fn failure(body: &[u8]) -> LogError {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    match body {
        [reason @ .., DISK_SPACE] => LogError::Outage(Outage::DiskSpace, text(reason)),
        [reason @ .., REMOTE_STORE] => LogError::Outage(Outage::RemoteStore, text(reason)),
        [reason @ .., WORKING_MEMORY] => LogError::Outage(Outage::WorkingMemory, text(reason)),
        reason => LogError::Failed(text(reason)),
    }
}

fn unreadable() -> LogError {
    LogError::Failed("another broker's answer cannot be read".to_owned())
}

/// Decodes the response to an append: the base offsets of its `count` batches.
pub fn appended(answer: Bytes, count: usize) -> Result<Vec<i64>, LogError> {
    let mut body = body(answer, -1)?;
    let offsets = (0..count).map(|_| body.try_get_i64().map_err(|_| unreadable()));
    offsets.collect()
}

pub fn last_sequence(answer: Bytes) -> Result<Option<i32>, LogError> {
    let mut body = body(answer, -1)?;
    let is_known = body.try_get_u8().map_err(|_| unreadable())? != 0;
    let last = body.try_get_i32().map_err(|_| unreadable())?;
    Ok(is_known.then_some(last))
}

pub fn deleted(answer: Bytes) -> Result<(), LogError> {
    body(answer, -1).map(|_| ())
}

pub fn positions(answer: Bytes) -> Result<Positions, LogError> {
    let mut body = body(answer, -1)?;
    let mut number = || body.try_get_i64().map_err(|_| unreadable());
    let (start_offset, high_watermark, stable_offset) = (number()?, number()?, number()?);
    Ok(Positions {
        start_offset,
        high_watermark,
        stable_offset,
        leader_epoch: body.try_get_i32().map_err(|_| unreadable())?,
    })
}

pub fn time_bound(answer: Bytes) -> Result<TimeBound, LogError> {
    let mut body = body(answer, -1)?;
    let mut number = || body.try_get_i64().map_err(|_| unreadable());
    Ok(TimeBound {
        end_offset: number()?,
        time_ms: number()?,
    })
}

pub fn derived_time(answer: Bytes) -> Result<DerivedTime, LogError> {
    derived_progress(answer).map(|(time, _)| time)
}

pub(crate) fn derived_progress(answer: Bytes) -> Result<(DerivedTime, Bytes), LogError> {
    let mut body = body(answer, -1)?;
    let mut number = || body.try_get_i64().map_err(|_| unreadable());
    let (end_offset, time_ms) = (number()?, number()?);
    let is_quiet = body.try_get_u8().map_err(|_| unreadable())? != 0;
    let mut later = || body.try_get_i64().map_err(|_| unreadable());
    let time = DerivedTime {
        end_offset,
        time_ms,
        watermark_ms: later()?,
        reported_ms: later()?,
        is_quiet,
    };
    Ok((time, body))
}

/// Decodes a source end response. Its age is subtracted from `asked_at`, so that the brokers'
/// clocks need not agree.
pub fn source_end(answer: Bytes, asked_at: Instant) -> Option<SourceEnd> {
    source_ends(answer, asked_at).map(|(end, _)| end)
}

pub(crate) fn source_ends(answer: Bytes, asked_at: Instant) -> Option<(SourceEnd, i64)> {
    let mut body = body(answer, -1).ok()?;
    let offset = body.try_get_i64().ok()?;
    let at = asked_at.checked_sub(Duration::from_millis(body.try_get_u64().ok()?))?;
    let stable_offset = body.try_get_i64().ok()?;
    Some((SourceEnd { offset, at }, stable_offset))
}

pub fn offset_at(answer: Bytes) -> Result<i64, LogError> {
    let mut body = body(answer, -1)?;
    body.try_get_i64().map_err(|_| unreadable())
}

pub fn read(answer: Bytes, offset: i64) -> Result<Chunk, LogError> {
    let mut body = body(answer, offset)?;
    let next_offset = body.try_get_i64().map_err(|_| unreadable())?;
    let stable_offset = body.try_get_i64().map_err(|_| unreadable())?;
    Ok(Chunk {
        slices: (!body.is_empty()).then_some(body).into_iter().collect(),
        next_offset,
        stable_offset,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_read_back_as_they_were_written_and_nothing_shorter_does() {
        let key = PartitionKey {
            topic_id: Uuid::from_u128(7),
            index: 3,
        };
        let operations = [
            Operation::Append(vec![
                Bytes::from_static(b"one"),
                Bytes::from_static(b"four"),
            ]),
            Operation::LastSequence { producer_id: 9 },
            Operation::Delete { before_offset: 5 },
            Operation::Positions {
                high_watermark: 1,
                leader_epoch: -1,
                wait_ms: 9,
            },
            Operation::Read {
                offset: 4,
                bytes_max: 10,
            },
            Operation::TimeBound { wanted_ms: 8 },
            Operation::DerivedTime {
                derived_partition: 2,
                wanted_ms: 8,
            },
            Operation::OffsetAt { time_ms: 8 },
        ];
        for operation in operations {
            let bytes = encode(key, &operation);
            assert_eq!(decode(bytes.clone()), Some((key, operation.clone())));
            for length in 0..bytes.len() {
                assert_ne!(
                    decode(bytes.slice(..length)),
                    Some((key, operation.clone())),
                    "{length} bytes"
                );
            }
        }
    }

    #[test]
    fn a_source_end_comes_with_its_stable_offset() {
        let mut answer = BytesMut::new();
        answer.put_u8(DONE);
        answer.put_i64(9);
        answer.put_u64(0);
        let stable = |answer: &BytesMut| source_ends(answer.clone().freeze(), Instant::now());
        assert!(stable(&answer).is_none());
        answer.put_i64(4);
        assert_eq!(stable(&answer).unwrap().1, 4);
    }

    #[test]
    fn an_outage_is_a_failure_to_and_from_the_last_release() {
        let reason = "broker 2 is low on disk space";
        let plain = Bytes::from([&[FAILED], reason.as_bytes()].concat());
        let outage = LogError::Outage(Outage::DiskSpace, reason.to_owned());
        assert_eq!(encode_error(&outage), [&plain[..], &[0xf8]].concat());
        assert_eq!(
            read(plain, 4).unwrap_err(),
            LogError::Failed(reason.to_owned())
        );
    }

    #[test]
    fn errors_read_back_as_they_were_written() {
        for error in [
            LogError::NotLeader,
            LogError::OutOfRange {
                offset: 4,
                start_offset: 8,
            },
            LogError::Failed("why".to_owned()),
            LogError::Failed("\u{f8}".to_owned()),
            LogError::Failed(String::new()),
            LogError::Outage(Outage::DiskSpace, "why".to_owned()),
            LogError::Outage(Outage::RemoteStore, "why".to_owned()),
            LogError::Outage(Outage::WorkingMemory, String::new()),
        ] {
            assert_eq!(read(encode_error(&error), 4).unwrap_err(), error);
        }
        assert!(positions(Bytes::from_static(&[DONE, 1, 2])).is_err());
    }
}
