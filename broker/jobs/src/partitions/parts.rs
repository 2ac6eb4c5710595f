//! Synchronous reads of parts of batches, from the replica on this broker.

use streamgauge_storage::log::{PartReader, ReadError};

/// Reads parts of committed batches, without verifying their checksums. Reads may block on the
/// disk. Errors are messages for operators.
pub trait LogParts: Send + Sync + 'static {
    /// At least the first 128 bytes of the batch that holds `offset`, or all of a shorter one.
    fn head(&self, offset: i64) -> Result<Vec<u8>, String>;

    /// Fills `into` from byte `from` of the batch that holds `offset`.
    fn read(&self, offset: i64, from: usize, into: &mut [u8]) -> Result<(), String>;

    /// A hint that a part is about to be read.
    fn will_read(&self, _offset: i64, _from: usize, _bytes: usize) {}

    /// The disk space that advancing the log's start to `offset` would free. Past the log's end,
    /// this is the size of the whole log. Does not block.
    fn bytes_before(&self, offset: i64) -> u64;

    /// A hint that nothing before `offset` will be read again.
    fn release_before(&self, _offset: i64) {}
}

impl LogParts for PartReader {
    fn head(&self, offset: i64) -> Result<Vec<u8>, String> {
        PartReader::head(self, offset).map_err(cause)
    }

    fn read(&self, offset: i64, from: usize, into: &mut [u8]) -> Result<(), String> {
        PartReader::read(self, offset, from, into).map_err(cause)
    }

    fn will_read(&self, offset: i64, from: usize, bytes: usize) {
        PartReader::will_read(self, offset, from, bytes);
    }

    fn bytes_before(&self, offset: i64) -> u64 {
        PartReader::bytes_before(self, offset)
    }

    fn release_before(&self, offset: i64) {
        PartReader::release_before(self, offset);
    }
}

fn cause(error: ReadError) -> String {
    error.to_string()
}
