//! Sends the rows that a topic lacks, in the rounds that [`super::ledger`] describes.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::time::Duration;

use serde_json::value::RawValue;
use streamgauge_client::{Client, ClientError, Producer, ProducerOptions, ProducerRecord};
use streamgauge_files::{Error, Reader, Record};
use streamgauge_process::clock::now_ms;
use streamgauge_protocol::batch::Header;
use streamgauge_protocol::partitioner::partition_for_key;
use tokio::runtime::Handle;

use super::destination::{Destination, Pending, Topic};
use super::ledger::{Entry, Ledger};
use super::lookup::{HEADER, LastImport, PROGRESS_HEADER, TYPES_MAX};
use crate::OperationError;

pub const OPERATION_TIME_MAX: Duration = Duration::from_secs(30);
/// Keeps a round and its headers within the producer's buffer, so that no batch is split.
const ROUND_BYTES_MAX: usize = 512 << 10;
const ROUND_PARTITIONS_MAX: usize = 256;
const CHECKPOINT_BYTES_MAX: usize = 200 << 10;
/// The most that a batch adds to the key and the value of a record.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// A checkpoint is due after this many rounds, or after a lookup that read this many bytes.
const CHECKPOINT_ROUNDS: u64 = 32;
const CHECKPOINT_LOOKUP_BYTES: usize = 32 << 20;

pub struct Sender {
    topic: Topic,
    /// The column with the record key.
    key: Option<String>,
    producer: Producer,
    import: LastImport,
    ledger: Ledger,
    is_checkpoint_due: bool,
    has_sent: bool,
    began_ms: i64,
}

/// Consecutive rows of a file, without those that are written already.
#[derive(Default)]
struct Round {
    text: String,
    rows: Vec<Row>,
    /// The index in `rows` of each partition's last row.
    last: BTreeMap<i32, usize>,
}

struct Row {
    number: u64,
    partition: i32,
    timestamp: i64,
    key: Option<String>,
    /// The range of the row's JSON in the round's `text`.
    value: Range<usize>,
}

impl Sender {
    /// Prepares the topic for these files, and fails if it would reject a record.
    pub async fn new(
        mut client: Client,
        destination: &mut Destination,
        files: &[&Reader],
        key: Option<String>,
    ) -> Result<Sender, OperationError> {
        let topic = destination
            .prepare(&mut client, files, key.is_some(), false)
            .await?;
        let options = ProducerOptions {
            batch_bytes_max: usize::MAX,
            delivery_timeout: OPERATION_TIME_MAX,
            ..ProducerOptions::default()
        };
        let (found, mut conventions) = (&destination.found, destination.conventions.clone());
        conventions.types.truncate(TYPES_MAX);
        conventions
            .imposed
            .get_or_insert_default()
            .truncate(TYPES_MAX);
        Ok(Sender {
            topic,
            key,
            producer: Producer::new(client, options),
            import: LastImport {
                number: 0,
                conventions,
                files: found.last.files.clone(),
            },
            ledger: found.ledger.clone(),
            is_checkpoint_due: found.ledger.checkpoint == 0
                || found.bytes_read > CHECKPOINT_LOOKUP_BYTES,
            has_sent: false,
            began_ms: now_ms(),
        })
    }

    /// Blocks until the rows are written, and returns their number.
    pub fn send(
        &mut self,
        file: &mut Reader,
        pending: Pending,
        is_stopped: impl Fn() -> bool,
    ) -> Result<u64, OperationError> {
        if pending.is_empty() {
            return Ok(0);
        }
        if let Some(key) = self.key.as_ref().filter(|_| self.topic.is_compacted) {
            check_keys(file, key)?;
        }
        let partitioning = self
            .key
            .clone()
            .map(|it| (it, self.topic.partitions.max(1)));
        let mut entries = pending.entries.into_iter().map(|it| Entry {
            partitioning: it.partitioning.clone().or(partitioning.clone()),
            ..it
        });
        let (mut current, mut round) = (entries.next(), Round::default());
        let (mut number, mut sent) = (0, 0);
        let bytes_max = ROUND_BYTES_MAX.min(self.topic.batch_bytes_max / 2);
        let mut bytes = 0;
        let outcome = file.read(|record| {
            number += 1;
            let Some(entry) = current
                .as_mut()
                .filter(|it| number > it.written && !pending.skipped.contains(&number))
            else {
                return Ok(());
            };
            let row = self.row(number, record, entry);
            if entry.has_written(number, row.partition) {
                return Ok(());
            }
            let size =
                record.json.len() + row.key.as_ref().map_or(0, String::len) + RECORD_OVERHEAD_BYTES;
            // Send the last row in a round of its own, so that it is stored after all other
            // batches.
            let is_last = number == entry.rows;
            if bytes + size > bytes_max || is_last || round.last.len() >= ROUND_PARTITIONS_MAX {
                sent += self.flush(&mut round, entry)?;
                bytes = 0;
            }
            round.push(row, record.json);
            bytes += size;
            if is_last {
                entry.last_crc = Some(crc32fast::hash(record.json.as_bytes()));
            }
            let is_stopped = is_stopped();
            if is_last || is_stopped || !self.has_sent {
                sent += self.flush(&mut round, entry)?;
                bytes = 0;
            }
            if is_last {
                current = entries.next();
            }
            if is_stopped {
                Err(Error::Stopped)
            } else {
                Ok(())
            }
        });
        let cause = match outcome {
            Ok(()) if current.is_none() => return Ok(sent),
            Ok(()) => "stopped".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(OperationError::Refused(format!(
            "{}: {cause}, with {} of {} rows written; help: repeat the import to write the rest",
            file.name(),
            current.map_or(file.report.rows, |it| it.written),
            file.report.rows
        )))
    }

    fn row(&self, number: u64, record: Record<'_>, entry: &Entry) -> Row {
        let key = self.key.as_ref().and_then(|it| key_of(record.json, it));
        let keyed = key.as_ref().zip(entry.partitioning.as_ref());
        Row {
            number,
            partition: keyed.map_or(0, |(key, (_, count))| {
                partition_for_key(key.as_bytes(), (*count).max(1))
            }),
            timestamp: record.time_ms.map_or(self.began_ms, |it| it.max(0)),
            key,
            value: 0..0,
        }
    }

    /// Sends and clears the round, and advances `entry`. Returns the number of rows sent.
    fn flush(&mut self, round: &mut Round, entry: &mut Entry) -> Result<u64, Error> {
        let Some(end) = round.rows.last().map(|it| it.number) else {
            return Ok(0);
        };
        let sending = Handle::current().block_on(self.send_round(round, entry, end));
        sending.map_err(|error| Error::Invalid(error.to_string()))?;
        *entry = entry.after(end);
        let count = round.rows.len() as u64;
        round.text.clear();
        round.rows.clear();
        round.last.clear();
        Ok(count)
    }

    async fn send_round(
        &mut self,
        round: &Round,
        entry: &Entry,
        end: u64,
    ) -> Result<(), ClientError> {
        self.import.number = self.ledger.round.saturating_add(1);
        // In a compacted topic every round is a checkpoint, since any older record may be removed.
        let is_due = self.is_checkpoint_due
            || self.topic.is_compacted
            || self.import.number - self.ledger.checkpoint >= CHECKPOINT_ROUNDS;
        // Postpone the checkpoint if a large row leaves no room for it in the batch.
        let mut checkpoint_bytes = (is_due && round.text.len() <= self.topic.batch_bytes_max / 2)
            .then_some(CHECKPOINT_BYTES_MAX.min(self.topic.batch_bytes_max / 4));
        let has_conventions = !self.has_sent || end == entry.rows;
        let mut stored = self.ledger.progress(entry.after(end), None);
        stored.is_checkpoint = checkpoint_bytes.is_some();
        for (at, row) in round.rows.iter().enumerate() {
            let mut values = Vec::new();
            if round.last.get(&row.partition) == Some(&at) {
                let after = entry.header(end, row.partition, round.last.len());
                let progress = self.ledger.progress(after, checkpoint_bytes.take());
                values.push((PROGRESS_HEADER, serde_json::to_vec(&progress)));
                values.extend(has_conventions.then(|| (HEADER, serde_json::to_vec(&self.import))));
            }
            let headers = Vec::from_iter(values.iter().map(|(key, value)| Header {
                key,
                value: value.as_deref().ok(),
            }));
            let record = ProducerRecord {
                topic: &self.topic.name,
                partition: Some(row.partition),
                timestamp: row.timestamp,
                key: row.key.as_deref().map(str::as_bytes),
                value: Some(round.text[row.value.clone()].as_bytes()),
                headers: &headers,
            };
            self.producer.send(&record).await?;
        }
        self.producer.flush().await?;
        self.is_checkpoint_due &= !stored.is_checkpoint;
        self.ledger.merge(stored);
        self.has_sent = true;
        Ok(())
    }
}

impl Round {
    fn push(&mut self, row: Row, json: &str) {
        let start = self.text.len();
        self.text.push_str(json);
        self.last.insert(row.partition, self.rows.len());
        self.rows.push(Row {
            value: start..self.text.len(),
            ..row
        });
    }
}

/// Fails if any row lacks the key column, since a compacted topic rejects records without a key.
fn check_keys(file: &mut Reader, column: &str) -> Result<(), OperationError> {
    let checked = file.read(|record| match key_of(record.json, column) {
        Some(_) => Ok(()),
        None => Err(Error::Invalid(format!(
            "{} has no '{column}', and a compacted topic needs keys; help: fill it in, or remove the row",
            record.place
        ))),
    });
    checked.map_err(|error| OperationError::Refused(format!("{}: {error}", file.name())))
}

/// Returns a row's key: the value of `column`, unquoted if it is a string, and otherwise as JSON.
fn key_of(json: &str, column: &str) -> Option<String> {
    let members: HashMap<String, &RawValue> = serde_json::from_str(json).ok()?;
    let value = members.get(column)?.get();
    serde_json::from_str(value).unwrap_or_else(|_| Some(value.to_owned()))
}
