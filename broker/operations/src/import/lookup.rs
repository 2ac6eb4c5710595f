//! Reads a topic backwards for the headers of its imports, and for the types of its newest records.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use streamgauge_client::{Client, Consumer, ConsumerOptions, StartOffset, TopicPartition};
use streamgauge_files::{Conventions, Fingerprint, Type};
use streamgauge_physical_plan::plan::read_timestamp;
use streamgauge_protocol::batch::RecordRef;

use super::ledger::{Ledger, Progress};
use super::overlap::{ROWS_MAX, digest};
use crate::error::{OperationError, blocking};

/// The header of each file's last record, and of a command's first, with a [`LastImport`].
pub(super) const HEADER: &str = "streamgauge.import";
/// The header of each batch's last record, with a [`Progress`].
pub(super) const PROGRESS_HEADER: &str = "streamgauge.import.progress";
pub(super) const TYPES_MAX: usize = 1000;
/// The number of each partition's newest records that are sampled for types. Later reads are
/// larger.
const SAMPLE_RECORDS: i64 = 200;
const STEP_RECORDS_MAX: i64 = 50_000;
/// A lookup reads no more than this, unless it has found imports but not their last checkpoint.
const BYTES_MAX: usize = 256 << 20;
const STEP_TIME_MAX: Duration = Duration::from_secs(60);
const NAME_BYTES_MAX: usize = 1 << 10;
const PARSED_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct LastImport {
    /// The round number, which orders the headers of different partitions.
    pub number: u64,
    #[serde(flatten)]
    pub conventions: Conventions,
    /// Fingerprints of the raw files that were imported by older releases, which kept no ledger.
    #[serde(default)]
    pub files: Vec<Fingerprint>,
}

#[derive(Debug, Default)]
pub(super) struct Found {
    pub last: LastImport,
    pub ledger: Ledger,
    pub partitions: i32,
    pub has_records: bool,
    /// The types of the newest records' fields. `None` for a field with several types.
    pub sampled: BTreeMap<String, Option<Type>>,
    pub has_other_format: bool,
    pub bytes_read: usize,
}

struct Cursor {
    partition: TopicPartition,
    unread: Range<i64>,
    /// The earliest round among the records read so far, which follow `unread`.
    round: u64,
}

impl Found {
    pub async fn in_topic(
        client: Client,
        topic: &str,
    ) -> Result<(Found, Consumer), OperationError> {
        let options = ConsumerOptions {
            reset: Some(StartOffset::Earliest),
            ..ConsumerOptions::default()
        };
        let (mut consumer, mut found) = (Consumer::new(client, options), Found::default());
        consumer.assign_topic(topic, StartOffset::Earliest).await?;
        let starts = consumer.assigned().into_iter();
        let starts = Vec::from_iter(starts.map(|it| (consumer.position(&it).unwrap_or(0), it)));
        let mut cursors = Vec::new();
        for (start, partition) in starts {
            let end = consumer.end_offset(&partition).await?;
            found.partitions += 1;
            found.has_records |= end > 0;
            // Read the first record too: it reveals imports, however far back they are.
            let first = start..(end - SAMPLE_RECORDS).min(start + 1);
            found.read(&mut consumer, &partition, first, false).await?;
            cursors.push(Cursor {
                partition,
                unread: start..end,
                round: u64::MAX,
            });
        }
        let (mut step, mut is_complete) = (SAMPLE_RECORDS, false);
        while !cursors.is_empty() {
            let has_imports = found.ledger.round > 0;
            if step > SAMPLE_RECORDS
                && found.bytes_read > BYTES_MAX
                && (is_complete || !has_imports)
            {
                break;
            }
            for Cursor {
                partition,
                unread,
                round,
            } in &mut cursors
            {
                let offsets = unread.start.max(unread.end - step)..unread.end;
                unread.end = offsets.start;
                let is_sample = step == SAMPLE_RECORDS;
                *round = found
                    .read(&mut consumer, partition, offsets, is_sample)
                    .await?
                    .min(*round);
            }
            let has_checkpoint = |it: &Cursor| it.round <= found.ledger.checkpoint;
            is_complete |= cursors.iter().any(has_checkpoint);
            cursors.retain(|it| !it.unread.is_empty() && !has_checkpoint(it));
            step = STEP_RECORDS_MAX.min(step * 4);
        }
        Ok((found, consumer))
    }

    /// Collects import headers, and types if `is_sample`, from `offsets`. Returns their earliest
    /// round.
    async fn read(
        &mut self,
        consumer: &mut Consumer,
        partition: &TopicPartition,
        offsets: Range<i64>,
        is_sample: bool,
    ) -> Result<u64, OperationError> {
        let (began, mut earliest) = (Instant::now(), u64::MAX);
        consumer.unassign_all();
        consumer
            .assign(partition.clone(), StartOffset::At(offsets.start))
            .await?;
        while consumer.position(partition) < Some(offsets.end) {
            if began.elapsed() > STEP_TIME_MAX {
                return Err(OperationError::Refused(format!(
                    "{partition} returns no records; help: check its brokers"
                )));
            }
            for fetched in consumer.poll_batches(Duration::from_millis(500)).await? {
                let (mut found, offsets) = (std::mem::take(self), offsets.clone());
                let reading = blocking(move || {
                    _ = fetched.visit(|_, record| {
                        if offsets.contains(&record.offset) {
                            found.bytes_read += record.value.map_or(0, <[u8]>::len);
                            earliest = earliest.min(found.add_headers(record));
                            if let Some(value) = record.value.filter(|_| is_sample) {
                                found.add_types(value);
                            }
                        }
                        Ok(ControlFlow::Continue(()))
                    })?;
                    Ok((found, earliest))
                });
                (*self, earliest) = reading.await?;
            }
        }
        Ok(earliest)
    }

    /// Merges a record's import headers. Returns its round, or `u64::MAX` if it has none.
    fn add_headers(&mut self, record: &RecordRef<'_>) -> u64 {
        let mut progress = header::<Progress>(record, PROGRESS_HEADER);
        if let Some(mut import) = header::<LastImport>(record, HEADER) {
            // A header from a release without a ledger has the full state, so it is a checkpoint.
            progress.get_or_insert(Progress {
                round: import.number,
                entries: Vec::new(),
                is_checkpoint: true,
            });
            let Conventions { imposed, types, .. } = &mut import.conventions;
            imposed.get_or_insert_with(|| types.keys().cloned().collect());
            if import.number >= self.last.number {
                self.last = import;
            }
        }
        progress.map_or(u64::MAX, |progress| {
            let round = progress.round;
            self.ledger.merge(progress);
            round
        })
    }

    fn add_types(&mut self, json: &[u8]) {
        if json.len() > PARSED_BYTES_MAX {
            return;
        }
        let fields = serde_json::from_slice::<BTreeMap<String, &RawValue>>(json);
        self.has_other_format |= fields.is_err();
        for (name, value) in fields.unwrap_or_default() {
            let text = value.get().trim_matches('"');
            let kind = match value.get().as_bytes() {
                b"null" => continue,
                _ if self.sampled.len() >= TYPES_MAX || name.len() > NAME_BYTES_MAX => continue,
                b"true" | b"false" => Some(Type::Boolean),
                [b'[' | b'{', ..] => None,
                [b'"', ..] if text.contains('-') && read_timestamp(text).is_some() => {
                    Some(Type::Time)
                }
                [b'"', ..] => Some(Type::Text),
                _ => Some(Type::Number),
            };
            let known = self.sampled.entry(name).or_insert(kind);
            *known = known.filter(|_| *known == kind);
        }
    }
}

/// Returns the timestamps and digests of the topic's records in a period. Stops reading once it has
/// more than [`ROWS_MAX`].
pub(super) async fn rows_in(
    consumer: &mut Consumer,
    topic: &str,
    (from_ms, to_ms): (i64, i64),
) -> Result<Vec<(i64, u64)>, OperationError> {
    // Records with event times before 1970 are stored with timestamp 0.
    let period = from_ms.max(0)..=to_ms.max(0);
    consumer.unassign_all();
    consumer
        .assign_topic(topic, StartOffset::Time(*period.start()))
        .await?;
    let mut ends = Vec::new();
    for partition in consumer.assigned() {
        ends.push((consumer.end_offset(&partition).await?, partition));
    }
    let (mut rows, mut read_at) = (Vec::new(), Instant::now());
    while rows.len() <= ROWS_MAX
        && ends
            .iter()
            .any(|(end, it)| consumer.position(it) < Some(*end))
    {
        if read_at.elapsed() > STEP_TIME_MAX {
            let reason = format!("topic {topic} returns no records; help: check its brokers");
            return Err(OperationError::Refused(reason));
        }
        for fetched in consumer.poll_batches(Duration::from_millis(500)).await? {
            read_at = Instant::now();
            _ = fetched.visit(|_, record| {
                let value = record.value.filter(|_| period.contains(&record.timestamp));
                rows.extend(value.map(|it| (record.timestamp, digest(it))));
                Ok(ControlFlow::Continue(()))
            })?;
        }
    }
    Ok(rows)
}

fn header<T: DeserializeOwned>(record: &RecordRef<'_>, name: &str) -> Option<T> {
    let header = record
        .headers
        .map_while(Result::ok)
        .find(|it| it.key == name);
    let json = header?.value.filter(|it| it.len() <= PARSED_BYTES_MAX)?;
    serde_json::from_slice(json).ok()
}
