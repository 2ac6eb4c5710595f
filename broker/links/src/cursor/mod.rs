//! The position of a mirror in its source partition. Turns fetch responses into batches that
//! continue the local log, without I/O.
//!
//! The local log cannot have holes, so [`Padding`] fills the offsets of markers, of aborted
//! records, and of records that compaction or retention has removed.
//!
//! A source may lose its last records and reuse their offsets. So a cursor copies nothing before
//! its [`Verification`] has passed, and starts a new one at any sign of such a loss.

mod difference;
#[cfg(test)]
mod tests;
mod verification;

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use streamgauge_client::consumer::Aborted;
use streamgauge_protocol::batch::header::parse_verified;
use streamgauge_protocol::batch::mirror::without_producer;
use streamgauge_protocol::batch::repack::suffix;
use streamgauge_protocol::batch::{BatchError, BatchHeader, BatchIter, Pieces, ReadError};
use streamgauge_protocol::memory::Wait;
use streamgauge_protocol::messages::fetch_response::PartitionData;

use crate::padding::{Cause, Padding};
use difference::first_difference;
pub use verification::LocalBatches;
use verification::Verification;

/// The maximum size of a mirrored batch. Larger ones do not fit in the queues between brokers.
const BATCH_BYTES_MAX: usize = 30 << 20;
/// The maximum source offset. It bounds the padding, which takes a segment for every 2^31 offsets.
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
    /// Where verification stops: either the source or the mirror has no records below this offset.
    start_offset: i64,
    next_offset: i64,
    verification: Option<Verification>,
    /// The mirror's end offset at the last verification. It may lie inside a batch of the source.
    verified_to: i64,
    /// True if the next fetch only tests whether the source's log reaches `next_offset`.
    is_probing: bool,
}

/// A valid batch of the source.
struct Fetched {
    header: BatchHeader,
    batch: Bytes,
    /// False for a marker and for aborted records.
    is_visible: bool,
}

impl Cursor {
    /// A cursor at the end of a mirror that has these offsets.
    pub fn new(offsets: Range<i64>) -> Cursor {
        Cursor {
            start_offset: offsets.start,
            next_offset: offsets.end,
            verified_to: offsets.end,
            verification: Verification::of(offsets),
            is_probing: false,
        }
    }

    /// Starts a new verification, for when the source may have been truncated since the last fetch.
    /// One that is in progress continues, since a long one might otherwise never finish.
    pub fn verify_again(&mut self) {
        if !self.is_resuming() {
            *self = Cursor::new(self.start_offset..self.next_offset);
        }
    }

    pub fn next_offset(&self) -> i64 {
        self.next_offset
    }

    /// True during a verification, when responses must be passed to [`Cursor::resume`].
    pub fn is_resuming(&self) -> bool {
        self.verification.is_some()
    }

    pub fn fetch_offset(&self) -> i64 {
        self.verification
            .as_ref()
            .filter(|_| !self.is_probing)
            .map_or(self.next_offset, Verification::fetch_offset)
    }

    /// True if [`Cursor::take`] may decompress a batch of this response, which can take long.
    pub fn may_decompress(&self, data: &PartitionData) -> bool {
        let mut end = self.next_offset;
        let mut batches =
            BatchIter::new(data.records.clone().unwrap_or_default()).map_while(Result::ok);
        batches.any(|(header, _)| {
            let count = i64::from(header.last_offset_delta) + 1;
            let next = header.base_offset.saturating_add(count);
            header.base_offset < std::mem::replace(&mut end, next)
        })
    }

    /// Turns the response to a `read_committed` fetch at [`Cursor::fetch_offset`] into the batches
    /// to append.
    pub fn take(&mut self, data: &PartitionData) -> Result<Vec<Bytes>, CursorError> {
        let source = self.valid_batches(data)?;
        let is_cut_anew = self.next_offset > self.verified_to
            && source
                .first()
                .is_some_and(|it| it.header.base_offset < self.next_offset);
        if is_cut_anew || data.high_watermark < self.next_offset {
            self.verify_again();
        }
        self.copy(data, source)
    }

    /// Like [`Cursor::take`], but first compares the response with the mirror's own batches.
    pub fn resume(
        &mut self,
        data: &PartitionData,
        local: &LocalBatches,
    ) -> Result<Vec<Bytes>, CursorError> {
        if std::mem::take(&mut self.is_probing) {
            return Ok(Vec::new());
        }
        let source = self.valid_batches(data)?;
        let continues_mirror = self.fetch_offset() <= self.next_offset;
        if let Some(verification) = &mut self.verification
            && verification.take(data, &source, local)?
        {
            self.verification = None;
        }
        // A new leader's high watermark may trail its log's end, so probe whether the log reaches
        // our end.
        self.is_probing = self.is_resuming() && data.high_watermark < self.next_offset;
        match continues_mirror {
            true => self.copy(data, source),
            false => Ok(Vec::new()),
        }
    }

    /// The response's batches up to the first one that is truncated or invalid.
    fn valid_batches(&self, data: &PartitionData) -> Result<Vec<Fetched>, CursorError> {
        let mut aborted = Aborted::new(data.aborted_transactions.clone().unwrap_or_default());
        let mut valid = Vec::new();
        for batch in BatchIter::new(data.records.clone().unwrap_or_default()) {
            let checked = match batch {
                // A truncated last batch is normal: brokers cut a response at its byte limit.
                Err(BatchError::Truncated { needed, .. }) if needed <= BATCH_BYTES_MAX => break,
                Err(error) => Err(error.into()),
                Ok((_, batch)) => check(&batch).map(|header| (header, batch)),
            };
            let (header, batch) = match checked {
                // Return the valid batches first. The next fetch starts at this batch, and reports
                // the error.
                Err(_) if !valid.is_empty() => break,
                checked => checked?,
            };
            let is_visible = !aborted.has(&header) && !header.is_control();
            if header.next_offset() > self.fetch_offset() {
                valid.push(Fetched {
                    header,
                    batch,
                    is_visible,
                });
            }
        }
        Ok(valid)
    }

    fn copy(
        &mut self,
        data: &PartitionData,
        source: Vec<Fetched>,
    ) -> Result<Vec<Bytes>, CursorError> {
        let mut batches = Vec::new();
        if self.is_resuming() {
            return Ok(batches);
        }
        let aborted = data.aborted_transactions.iter().flatten();
        let mut aborted =
            BTreeSet::from_iter(aborted.map(|it| (it.producer_id.0, it.first_offset)));
        for fetched in source {
            let header = fetched.header;
            let aborted_from = aborted_by(&header, &mut aborted);
            if header.next_offset() <= self.next_offset {
                continue;
            }
            self.pad(&mut batches, header.base_offset, Cause::Compaction.into())?;
            if !fetched.is_visible {
                let padding = Padding {
                    cause: Cause::Transactions,
                    aborted_from,
                };
                self.pad(&mut batches, header.next_offset(), padding)?;
                continue;
            }
            let batch = match self.next_offset - header.base_offset {
                0 => fetched.batch,
                // Copy only the batch's suffix: DeleteRecords can move a log's start into the
                // middle of a batch.
                skipped => suffix(Pieces::open(&fetched.batch, Wait::Never)?, skipped as i32)?,
            };
            if BatchHeader::parse(&batch)?.records_count == 0 {
                // Preserve the cause if the empty batch is padding, since the source may be a
                // mirror itself.
                let padding = Padding::of(&header).unwrap_or(Cause::Compaction.into());
                self.pad(&mut batches, header.next_offset(), padding)?;
                continue;
            }
            batches.push(without_producer(batch)?);
            self.next_offset = header.next_offset();
        }
        Ok(batches)
    }

    /// Handles OFFSET_OUT_OF_RANGE, given the source's start and end offsets. Returns the padding
    /// for the offsets that the source has deleted.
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
        let padding = self.skip_to(start)?;
        *self = Cursor::new(start..self.next_offset);
        Ok(padding)
    }

    /// Advances to `start`, the source's or the mirror's start offset, and returns the padding up
    /// to it.
    pub fn skip_to(&mut self, start: i64) -> Result<Vec<Bytes>, CursorError> {
        let mut batches = Vec::new();
        self.pad(&mut batches, start, Cause::Deletion.into())?;
        Ok(batches)
    }

    /// Adds padding up to `offset`, merged into the last batch if that is padding with the same
    /// cause.
    fn pad(
        &mut self,
        batches: &mut Vec<Bytes>,
        offset: i64,
        mut padding: Padding,
    ) -> Result<(), CursorError> {
        if offset <= self.next_offset {
            return Ok(());
        }
        if offset > OFFSET_MAX {
            return Err(CursorError::Invalid(format!(
                "offset {offset} is above the limit of 2^44"
            )));
        }
        if let Some(last) = batches.last().and_then(|it| BatchHeader::parse(it).ok())
            && let Some(earlier) = Padding::of(&last).filter(|it| it.cause == padding.cause)
        {
            let both = [earlier.aborted_from, padding.aborted_from];
            padding.aborted_from = both.into_iter().flatten().min();
            self.next_offset = last.base_offset;
            batches.pop();
        }
        while self.next_offset < offset {
            let count = i32::try_from(offset - self.next_offset).unwrap_or(i32::MAX);
            batches.push(padding.to_batch(self.next_offset, count)?);
            self.next_offset += i64::from(count);
        }
        Ok(())
    }
}

/// If the batch is the marker of one of the `aborted` transactions, given by producer and first
/// offset, removes that transaction and returns its first offset.
fn aborted_by(header: &BatchHeader, aborted: &mut BTreeSet<(i64, i64)>) -> Option<i64> {
    if !header.is_control() {
        return None;
    }
    let begun = (header.producer_id, 0)..=(header.producer_id, header.base_offset);
    let ended = *aborted.range(begun).next_back()?;
    aborted.remove(&ended);
    Some(ended.1)
}

/// Validates everything in a batch that the local log relies on. It may have fewer records than
/// offsets, because of compaction.
fn check(batch: &Bytes) -> Result<BatchHeader, CursorError> {
    let header = BatchHeader::parse(batch)?;
    let problem = if parse_verified(batch).is_err() {
        "is corrupt: its checksum is wrong"
    } else if batch.len() > BATCH_BYTES_MAX {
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
        header.compression()?;
        return Ok(header);
    };
    Err(CursorError::Invalid(format!(
        "the batch at offset {} {problem}",
        header.base_offset
    )))
}

/// Fails if a local batch and a source batch differ at an offset that both have. Compaction may
/// have removed any record on either side. `visible` is `None` for a marker or an aborted batch.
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
