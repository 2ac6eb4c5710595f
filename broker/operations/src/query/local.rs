//! Tables that a session holds itself, such as the rows of a file.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use streamgauge_protocol::batch::{BatchBuilder, BatchHeader};

const BATCH_BYTES: usize = 256 << 10;

/// One partition of JSON records, as batches in a scratch file.
#[derive(Debug)]
pub struct LocalTable {
    file: File,
    /// For each batch: the offset after it, and its byte range in the file.
    batches: Vec<(i64, Range<u64>)>,
    pending: BatchBuilder,
}

impl LocalTable {
    pub fn new(scratch: File) -> LocalTable {
        LocalTable {
            file: scratch,
            batches: Vec::new(),
            pending: BatchBuilder::new(),
        }
    }

    /// Adds a record, which queries see after [`LocalTable::flush`].
    pub fn push(&mut self, timestamp: i64, json: &str) -> io::Result<()> {
        self.pending
            .push(timestamp, None, Some(json.as_bytes()), &[]);
        match self.pending.size_in_bytes() < BATCH_BYTES {
            true => Ok(()),
            false => self.flush(),
        }
    }

    pub fn flush(&mut self) -> io::Result<()> {
        if self.pending.records_count() == 0 {
            return Ok(());
        }
        let end = self.end_offset() + self.pending.records_count() as i64;
        let full = std::mem::replace(&mut self.pending, BatchBuilder::new().base_offset(end));
        let batch = full.build().map_err(io::Error::other)?;
        let at = self.batches.last().map_or(0, |(_, bytes)| bytes.end);
        self.file.write_all_at(&batch, at)?;
        self.batches.push((end, at..at + batch.len() as u64));
        Ok(())
    }

    pub(super) fn end_offset(&self) -> i64 {
        self.batches.last().map_or(0, |(end, _)| *end)
    }

    /// The batch that holds an offset.
    pub(super) fn read(&self, offset: i64) -> io::Result<(BatchHeader, Bytes)> {
        let at = self.batches.partition_point(|(end, _)| *end <= offset);
        let (_, bytes) = self.batches.get(at).ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut batch = vec![0; (bytes.end - bytes.start) as usize];
        self.file.read_exact_at(&mut batch, bytes.start)?;
        let header = BatchHeader::parse(&batch).map_err(io::Error::other)?;
        Ok((header, batch.into()))
    }
}
