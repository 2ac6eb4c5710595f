//! The position of a mirror in its source partition. Turns fetch responses into batches that
//! continue the local log, without I/O.
//!
//! A log has no holes, so batches without records take the offsets of markers, of aborted records
//! and of those that compaction or retention has removed.
//!
//! A source may lose its last records and give their offsets to others while the link is down. So
//! a new cursor fetches the last local batch again, and compares its records with the source's.

mod difference;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use streamgauge_client::consumer::Aborted;
use streamgauge_protocol::batch::header::parse_verified;
use streamgauge_protocol::batch::mirror::{padding, without_producer};
use streamgauge_protocol::batch::repack::suffix;
use streamgauge_protocol::batch::{BatchError, BatchHeader, BatchIter, Pieces, ReadError};
use streamgauge_protocol::memory::Wait;
use streamgauge_protocol::messages::fetch_response::PartitionData;

use difference::first_difference;

/// Larger batches do not fit the queues between brokers.
const BATCH_BYTES_MAX: usize = 30 << 20;
/// Bounds the padding, which takes a segment for every 2^31 offsets.
const OFFSET_MAX: i64 = 1 << 44;

/// After an error, the cursor must not be used again.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CursorError {
    /// The source's log does not continue the mirror's.
    #[error("{0}")]
    Diverged(String),
    /// The response cannot be copied. A retry may succeed.
    #[error("{0}")]
    Invalid(String),
}

impl From<BatchError> for CursorError {
    fn from(error: BatchError) -> CursorError {
        CursorError::Invalid(match error {
            BatchError::Magic(0 | 1) => {
                "the source has records in a format from before Kafka 0.11; \
                                         mirror the topic with from: latest"
                    .to_owned()
            }
            error => format!("the source sent an invalid batch: {error}"),
        })
    }
}

impl From<ReadError> for CursorError {
    fn from(error: ReadError) -> CursorError {
        match error {
            ReadError::Batch(error) => error.into(),
            error => CursorError::Invalid(error.to_string()),
        }
    }
}

pub struct Cursor {
    next_offset: i64,
    /// The last local batch with records, until it has been compared with the source.
    unverified: Option<(BatchHeader, Bytes)>,
    /// True if the next fetch only tests whether the source's log reaches `next_offset`.
    is_probing: bool,
}

impl Cursor {
    pub fn new(next_offset: i64, last_batch: Option<Bytes>) -> Cursor {
        let unverified =
            last_batch.and_then(|batch| Some((BatchHeader::parse(&batch).ok()?, batch)));
        Cursor {
            next_offset,
            unverified,
            is_probing: false,
        }
    }

    pub fn next_offset(&self) -> i64 {
        self.next_offset
    }

    pub fn is_resuming(&self) -> bool {
        self.unverified.is_some()
    }

    pub fn fetch_offset(&self) -> i64 {
        self.unverified
            .as_ref()
            .filter(|_| !self.is_probing)
            .map_or(self.next_offset, |(header, _)| header.last_offset())
    }

    /// True if [`Cursor::take`] may decompress a batch of this response, which can take long.
    pub fn may_decompress(&self, data: &PartitionData) -> bool {
        let mut end = self.next_offset;
        let mut batches =
            BatchIter::new(data.records.clone().unwrap_or_default()).map_while(Result::ok);
        self.is_resuming()
            || batches.any(|(header, _)| {
                let next = header
                    .base_offset
                    .saturating_add(i64::from(header.last_offset_delta) + 1);
                header.base_offset < std::mem::replace(&mut end, next)
            })
    }

    /// Takes the response to a `read_committed` fetch at [`Cursor::fetch_offset`].
    pub fn take(&mut self, data: &PartitionData) -> Result<Vec<Bytes>, CursorError> {
        if std::mem::take(&mut self.is_probing) {
            return Ok(Vec::new());
        }
        let mut aborted = Aborted::new(data.aborted_transactions.clone().unwrap_or_default());
        let (mut batches, mut read_to) = (Vec::new(), self.next_offset);
        for batch in BatchIter::new(data.records.clone().unwrap_or_default()) {
            let checked = match batch {
                // Brokers cut a response at its byte limit.
                Err(BatchError::Truncated { needed, .. }) if needed <= BATCH_BYTES_MAX => break,
                Err(error) => Err(error.into()),
                Ok((_, batch)) => check(&batch).map(|header| (header, batch)),
            };
            let (header, batch) = match checked {
                // The next fetch begins with this batch, and fails.
                Err(_) if !batches.is_empty() => break,
                checked => checked?,
            };
            let is_visible = !aborted.has(&header) && !header.is_control();
            if let Some(local) = self
                .unverified
                .take_if(|(local, _)| header.last_offset() >= local.last_offset())
            {
                compare(&local, &header, is_visible.then_some(&batch))?;
            }
            read_to = read_to.max(header.next_offset());
            if !is_visible || header.records_count == 0 || header.next_offset() <= self.next_offset
            {
                continue;
            }
            batches.extend(self.pad_to(header.base_offset)?);
            let batch = match self.next_offset - header.base_offset {
                0 => batch,
                // DeleteRecords can move a log's start into a batch.
                skipped => suffix(Pieces::open(&batch, Wait::Never)?, skipped as i32)?,
            };
            batches.push(without_producer(batch)?);
            self.next_offset = header.next_offset();
        }
        // The high watermark of a new leader may trail its log's end.
        self.is_probing = self.is_resuming() && data.high_watermark <= self.fetch_offset();
        batches.extend(self.pad_to(read_to)?);
        Ok(batches)
    }

    /// Takes the start and the end of the source's log after OFFSET_OUT_OF_RANGE.
    pub fn out_of_range(&mut self, start: i64, end: i64) -> Result<Vec<Bytes>, CursorError> {
        if (0..self.next_offset).contains(&end) {
            return Err(CursorError::Diverged(format!(
                "the source's end went back to offset {end}, and the mirror ends at {}",
                self.next_offset
            )));
        }
        if start <= self.fetch_offset() {
            return Err(CursorError::Invalid(format!(
                "the source rejects offset {}, although its log goes from {start} to {end}",
                self.fetch_offset()
            )));
        }
        *self = Cursor::new(self.next_offset, None);
        self.pad_to(start)
    }

    pub fn pad_to(&mut self, offset: i64) -> Result<Vec<Bytes>, CursorError> {
        if offset > OFFSET_MAX {
            return Err(CursorError::Invalid(format!(
                "offset {offset} is above the limit of 2^44"
            )));
        }
        let mut batches = Vec::new();
        while self.next_offset < offset {
            let count = i32::try_from(offset - self.next_offset).unwrap_or(i32::MAX);
            batches.push(padding(self.next_offset, count)?);
            self.next_offset += i64::from(count);
        }
        Ok(batches)
    }
}

/// Checks all that the log relies on. Compaction leaves fewer records than offsets.
fn check(batch: &Bytes) -> Result<BatchHeader, CursorError> {
    let header = parse_verified(batch)?;
    header.compression()?;
    let problem = if batch.len() > BATCH_BYTES_MAX {
        "is larger than the limit of 30 MiB"
    } else if header.base_offset > OFFSET_MAX {
        "is above the limit of 2^44"
    } else if header.base_offset < 0
        || header.is_internal()
        || !(0..i32::MAX).contains(&header.last_offset_delta)
        || !(0..=header.last_offset_delta + 1).contains(&header.records_count)
    {
        "has an invalid header"
    } else {
        return Ok(header);
    };
    Err(CursorError::Invalid(format!(
        "the batch at offset {} {problem}",
        header.base_offset
    )))
}

/// Compares the offsets that both batches have. Compaction may have removed any record on either
/// side. `visible` is `None` for a marker or an aborted batch.
fn compare(
    (local_header, local): &(BatchHeader, Bytes),
    header: &BatchHeader,
    visible: Option<&Bytes>,
) -> Result<(), CursorError> {
    if header.base_offset > local_header.last_offset() {
        return Ok(());
    }
    let diverged = |offset| {
        CursorError::Diverged(format!(
            "the source's end went back, and it now has another record at offset {offset}"
        ))
    };
    let source = visible.ok_or_else(|| diverged(local_header.last_offset()))?;
    first_difference(source, local)?.map_or(Ok(()), |offset| Err(diverged(offset)))
}
