//! Reads the committed records of the metadata log.

use streamgauge_protocol::batch::{BatchIter, BatchRecords};
use streamgauge_replica::shard::handle::PartitionHandle;

use crate::controller::record::MetadataRecord;
use crate::controller::snapshot::{Contents, Replay, Step};
use crate::controller::writer::ControllerError;

/// The metadata log is read in pieces of this size.
const READ_BYTES_MAX: usize = 1024 * 1024;

/// Maximum decompressed size of a batch of metadata records. They are written uncompressed.
const RECORDS_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Reads the metadata log from its start on.
pub struct MetadataReader {
    log: PartitionHandle,
    /// The offset of the next record.
    next: i64,
    replay: Replay,
}

impl MetadataReader {
    pub fn new(log: PartitionHandle) -> Self {
        Self {
            log,
            next: 0,
            replay: Replay::default(),
        }
    }

    pub fn log(&self) -> &PartitionHandle {
        &self.log
    }

    pub fn contents(&self) -> Contents {
        self.replay.contents()
    }

    /// The offset up to which the image is complete once all returned steps are applied. `None` if
    /// a snapshot is needed first.
    pub fn complete_to(&self) -> Option<i64> {
        (!self.replay.is_behind()).then_some(self.next)
    }

    /// Reads the next committed records, and returns the steps to apply. Empty if there are no
    /// more.
    pub fn read(&mut self) -> Result<Vec<Step>, ControllerError> {
        let view = self.log.view();
        let end = view.high_watermark();
        let start = view.log_start_offset();
        if start > self.next {
            self.replay.miss();
            self.next = start;
        }
        if self.next >= end {
            return Ok(Vec::new());
        }
        let first = self.next;
        let failed = |reason: String| ControllerError::Read {
            offset: first,
            reason,
        };
        let read = view
            .reader()
            .checking()
            .read(first, READ_BYTES_MAX, end, true)
            .map_err(|error| failed(error.to_string()))?;
        let mut steps = Vec::new();
        let mut next = first;
        for slice in &read.slices {
            for batch in BatchIter::new(slice.clone()) {
                let (header, batch) = batch.map_err(|error| failed(error.to_string()))?;
                let records = BatchRecords::open(&batch, RECORDS_BYTES_MAX)
                    .map_err(|error| failed(error.to_string()))?;
                for record in records.iter() {
                    let record = record.map_err(|error| failed(error.to_string()))?;
                    if record.offset < first {
                        continue;
                    }
                    let value = record.value.unwrap_or_default();
                    let decoded =
                        MetadataRecord::decode(value).map_err(|error| failed(error.to_string()))?;
                    steps.push(self.replay.take(record.offset, value.len(), decoded)?);
                }
                next = header.next_offset();
            }
        }
        if next == first {
            return Err(failed("the log ends before its high watermark".into()));
        }
        self.next = next;
        Ok(steps)
    }
}
