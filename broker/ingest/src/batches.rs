//! Assigns records to partitions, and collects them in batches that pass the topic's validation.

use std::collections::BTreeMap;

use bytes::Bytes;
use streamgauge_protocol::batch::validate::{ValidationError, ValidationRules, validate_waiting};
use streamgauge_protocol::batch::{BatchBuilder, BatchError, Header, TimestampType};
use streamgauge_protocol::compression::{Compression, CompressionError};
use streamgauge_protocol::memory::{Shortage, Wait};
use streamgauge_protocol::partitioner::partition_for_key;

use crate::Error;

/// The size at which a batch is closed, unless `max.message.bytes` is lower.
const BATCH_BYTES: usize = 256 << 10;
/// The maximum encoded size of a record, excluding its key and value.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// The maximum encoded size of a header's key length and value length.
const HEADER_OVERHEAD_BYTES: usize = 10;

/// The topic to which a request body's records are written.
#[derive(Debug, Clone)]
pub struct Destination {
    pub partition_count: i32,
    /// The partition of all records that have no key, so that they stay in order.
    pub partition: i32,
    /// True if all records go to `partition`, even those with a key.
    pub is_partition_fixed: bool,
    pub rules: ValidationRules,
    pub now_ms: i64,
}

/// The record batches made from one request body.
#[derive(Debug, Default)]
pub struct Batches {
    pub by_partition: BTreeMap<i32, Vec<Batch>>,
    /// The partition of each record, in body order. Filled only for REST Proxy requests.
    pub order: Vec<i32>,
    pub bytes: usize,
}

#[derive(Debug, Clone)]
pub struct Batch {
    pub bytes: Bytes,
    pub records: i32,
}

pub(crate) struct Record<'a> {
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub partition: Option<i32>,
    /// The time of the request replaces a timestamp that is missing, or that the topic rejects.
    pub timestamp: Option<i64>,
}

impl Record<'_> {
    pub fn of(value: &[u8]) -> Record<'_> {
        Record {
            key: None,
            value: Some(value),
            partition: None,
            timestamp: None,
        }
    }
}

pub(crate) struct Batcher<'a> {
    destination: &'a Destination,
    /// The headers added to every record. `header_bytes` is an upper bound on their size.
    headers: &'a [Header<'a>],
    header_bytes: usize,
    open: BTreeMap<i32, BatchBuilder>,
    closed: Batches,
    keeps_order: bool,
    /// The size of all batches before compression.
    bytes: usize,
    bytes_max: usize,
}

impl<'a> Batcher<'a> {
    pub fn new(
        destination: &'a Destination,
        headers: &'a [Header<'a>],
        bytes_max: usize,
    ) -> Batcher<'a> {
        let size = |it: &Header<'_>| it.key.len() + it.value.map_or(0, <[u8]>::len);
        let sizes = headers.iter().map(|it| size(it) + HEADER_OVERHEAD_BYTES);
        Batcher {
            destination,
            headers,
            header_bytes: sizes.sum(),
            open: BTreeMap::new(),
            closed: Batches::default(),
            keeps_order: false,
            bytes: 0,
            bytes_max,
        }
    }

    /// Fills [`Batches::order`] from now on.
    pub fn keep_order(&mut self) {
        self.keeps_order = true;
    }

    pub fn now_ms(&self) -> i64 {
        self.destination.now_ms
    }

    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub fn needs_keys(&self) -> bool {
        self.destination.rules.compacted
    }

    /// Counts a rejected record towards `bytes_max`, so that this limit also bounds the work of a
    /// request that stores nothing.
    pub fn count_discarded(&mut self, bytes: usize) -> Result<(), Error> {
        self.count_memory(bytes.min(self.destination.rules.batch_bytes_max))
    }

    /// Counts towards `bytes_max` the memory that a conversion will use besides its batches.
    pub fn count_memory(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes += bytes;
        self.check_size(0)
    }

    /// Fails if a record of at least this size cannot be added.
    pub fn check_size(&self, bytes: usize) -> Result<(), Error> {
        let limit = self.destination.rules.batch_bytes_max;
        if bytes > limit {
            return Err(too_large(limit));
        }
        match self.bytes + bytes > self.bytes_max {
            true => Err(Error::Expanded {
                bytes_max: self.bytes_max,
            }),
            false => Ok(()),
        }
    }

    /// Adds a record. The caller prefixes an error with the record's position. After
    /// [`Error::TooLarge`], the batches are intact and further records can be added.
    pub fn push(&mut self, record: &Record<'_>) -> Result<(), Error> {
        let Destination { rules, now_ms, .. } = self.destination;
        let bytes = record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
        self.check_size(bytes)?;
        if rules.compacted && record.key.is_none() {
            let reason = "has no key, but the topic is compacted; for JSON lines, name the key's \
                          field with ?key=FIELD";
            return Err(Error::Invalid(reason.to_owned()));
        }
        let timestamp = record.timestamp.filter(|time| {
            now_ms.saturating_sub(*time) <= rules.timestamp_before_max_ms
                && time.saturating_sub(*now_ms) <= rules.timestamp_after_max_ms
        });

        let partition = self.partition_of(record)?;
        let batch = self.open.entry(partition).or_default();
        let batch_bytes = BATCH_BYTES.min(rules.batch_bytes_max);
        let mut before = batch.size_in_bytes();
        let growth = bytes + self.header_bytes + RECORD_OVERHEAD_BYTES;
        if batch.records_count() > 0 && before + growth > batch_bytes {
            let full = std::mem::take(batch);
            self.closed
                .add(partition, full, self.destination)?
                .map_err(rejected)?;
            batch.reserve(before.min(batch_bytes));
        }
        if batch.records_count() == 0 {
            before = 0;
        }
        batch.push(
            timestamp.unwrap_or(*now_ms),
            record.key,
            record.value,
            self.headers,
        );
        let size = batch.size_in_bytes();
        if size > rules.batch_bytes_max {
            // Drop the batch. It holds only this record, since the previous one was closed above.
            self.open.remove(&partition);
            return Err(too_large(rules.batch_bytes_max));
        }
        // Close a large record's batch at once. Compression can enlarge it beyond the limit, and
        // then only this record must fail.
        if rules.compression.is_some()
            && batch.records_count() == 1
            && size > rules.batch_bytes_max / 2
            && let Some(alone) = self.open.remove(&partition)
        {
            let added = self.closed.add(partition, alone, self.destination)?;
            added.map_err(|_| too_large(rules.batch_bytes_max))?;
        }
        self.bytes += size - before;
        if self.keeps_order {
            self.closed.order.push(partition);
        }
        Ok(())
    }

    fn partition_of(&self, record: &Record<'_>) -> Result<i32, Error> {
        let destination = self.destination;
        let count = destination.partition_count;
        match (record.partition, record.key) {
            _ if destination.is_partition_fixed => Ok(destination.partition),
            (Some(partition), _) if (0..count).contains(&partition) => Ok(partition),
            (Some(partition), _) => Err(Error::UnknownPartition(format!(
                "is for partition {partition}, but the topic has partitions 0 to {}",
                count - 1
            ))),
            (None, Some(_)) if count == 1 => Ok(0),
            (None, Some(key)) => Ok(partition_for_key(key, count)),
            (None, None) => Ok(destination.partition),
        }
    }

    pub fn finish(mut self) -> Result<Batches, Error> {
        for (partition, batch) in self.open {
            let added = self.closed.add(partition, batch, self.destination)?;
            added.map_err(|error| rejected(error).at("the body"))?;
        }
        Ok(self.closed)
    }
}

impl Batches {
    /// Builds and adds a batch. The outer error is a lack of memory, the inner one a failed
    /// validation.
    fn add(
        &mut self,
        partition: i32,
        batch: BatchBuilder,
        to: &Destination,
    ) -> Result<Checked<()>, Error> {
        let (records, bytes) = (batch.records_count() as i32, batch.size_in_bytes());
        let bytes = match build(batch, to).map_err(Error::Memory)? {
            Ok(bytes) => bytes,
            // A codec accepts any input, so a compression error means a lack of memory.
            Err(ValidationError::Corrupt(BatchError::Compression(
                CompressionError::Compress { .. },
            ))) => return Err(Error::Memory(Shortage::Exhausted { bytes })),
            Err(error) => return Ok(Err(error)),
        };
        self.bytes += bytes.len();
        let batches = self.by_partition.entry(partition).or_default();
        batches.push(Batch { bytes, records });
        Ok(Ok(()))
    }
}

type Checked<T> = Result<T, ValidationError>;

fn rejected(error: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("ends a batch that the topic rejects: {error}"))
}

/// Builds a batch with the topic's compression and timestamp type, as Produce does. Most batches
/// skip [`validate_waiting`], whose other checks were already made for each record.
fn build(batch: BatchBuilder, to: &Destination) -> Result<Checked<Bytes>, Shortage> {
    let rules = &to.rules;
    // Validation reserves working memory to compress a large record.
    let needs_memory = rules.compression.is_some() && batch.size_in_bytes() > BATCH_BYTES;
    if needs_memory || rules.timestamp_type == TimestampType::LogAppendTime {
        return Ok(match batch.build() {
            Ok(plain) => {
                validate_waiting(&plain, rules, to.now_ms, Wait::Never)?.map(|it| it.batch)
            }
            Err(error) => Err(ValidationError::Corrupt(error)),
        });
    }
    let batch = batch.compression(rules.compression.unwrap_or(Compression::None));
    let built = batch.compression_level(rules.compression_level).build();
    let limit = rules.batch_bytes_max;
    Ok(match built {
        Ok(built) if built.len() <= limit => Ok(built),
        Ok(built) => Err(ValidationError::TooLarge {
            bytes: built.len(),
            limit,
        }),
        Err(error) => Err(ValidationError::Corrupt(error)),
    })
}

fn too_large(limit: usize) -> Error {
    Error::TooLarge(format!(
        "makes a record larger than the topic's max.message.bytes ({limit}); shorten it, or raise \
         that setting"
    ))
}
