//! Decompresses fetched batches into records, a bounded part at a time.

use std::ops::ControlFlow;

use streamgauge_protocol::batch::{BatchRecords, HeaderView, Pieces, ReadError, RecordRef};
use streamgauge_protocol::memory::{BUDGET, Reservation, Wait};

use super::{ConsumedRecord, Fetched};
use crate::TopicPartition;
use crate::error::ClientError;

/// The records decoded from the start of a fetch, up to a size limit.
#[derive(Debug)]
pub struct FirstRecords {
    /// Each partition's records are adjacent, and in order.
    pub records: Vec<ConsumedRecord>,
    /// The partitions with undecoded records, each with the offset from which to fetch again.
    pub rest: Vec<(TopicPartition, i64)>,
    /// The memory reservation for the records and two copies of them.
    pub memory: Reservation,
}

impl FirstRecords {
    /// Decodes records until they reach `bytes_max`, and at least one. This can block for a long
    /// time.
    pub fn of(fetched: &[Fetched], bytes_max: usize) -> Result<FirstRecords, ClientError> {
        let (mut records, mut rest) = (Vec::new(), Vec::new());
        let (mut memory, mut bytes) = (BUDGET.nothing(), 0);
        for of_partition in fetched {
            let (partition, mut next) = (&of_partition.partition, of_partition.offset);
            if !rest.is_empty() {
                rest.push((partition.clone(), next));
                continue;
            }
            let read = of_partition.visit(|piece, record| {
                if bytes >= bytes_max {
                    return Ok(ControlFlow::Break(()));
                }
                bytes += memory_bytes(partition, record);
                memory.try_grow_to(bytes.saturating_mul(3).next_multiple_of(1 << 20))?;
                records.push(consumed(partition, piece, record)?);
                next = record.offset + 1;
                Ok(ControlFlow::Continue(()))
            });
            match read {
                Ok(ControlFlow::Continue(())) => {}
                // If memory runs short after some records, return those and refetch the rest.
                Err(error) if records.is_empty() || !error.lacks_memory() => return Err(error),
                _ => rest.push((partition.clone(), next)),
            }
        }
        Ok(FirstRecords {
            records,
            rest,
            memory,
        })
    }
}

impl Fetched {
    /// Calls `take` with each record and its decompressed piece, until `take` breaks. Fails instead
    /// of waiting if working memory is short.
    pub fn visit(
        &self,
        mut take: impl FnMut(&BatchRecords, &RecordRef<'_>) -> Result<ControlFlow<()>, ReadError>,
    ) -> Result<ControlFlow<()>, ClientError> {
        let mut visit = || -> Result<ControlFlow<()>, ReadError> {
            for (_, batch) in &self.batches {
                for piece in Pieces::open(batch, Wait::Never)? {
                    let piece = piece?;
                    for record in piece.iter() {
                        let record = record?;
                        if record.offset >= self.offset && take(&piece, &record)?.is_break() {
                            return Ok(ControlFlow::Break(()));
                        }
                    }
                }
            }
            Ok(ControlFlow::Continue(()))
        };
        visit().map_err(|error| ClientError::of_batch(&self.partition, error))
    }
}

fn memory_bytes(partition: &TopicPartition, record: &RecordRef<'_>) -> usize {
    let length = |part: Option<&[u8]>| part.map_or(0, <[u8]>::len);
    let headers = record.headers.flatten();
    let headers = headers.map(|it| size_of::<HeaderView>() + it.key.len() + length(it.value));
    let own = size_of::<ConsumedRecord>() + partition.topic.len();
    own + length(record.key) + length(record.value) + headers.sum::<usize>()
}

fn consumed(
    partition: &TopicPartition,
    piece: &BatchRecords,
    record: &RecordRef<'_>,
) -> Result<ConsumedRecord, ReadError> {
    let slice = |part: &[u8]| piece.as_bytes().slice_ref(part);
    let mut headers = Vec::new();
    for header in record.headers {
        let header = header?;
        headers.push(HeaderView {
            key: slice(header.key.as_bytes()),
            value: header.value.map(slice),
        });
    }
    Ok(ConsumedRecord {
        topic: partition.topic.clone(),
        partition: partition.partition,
        offset: record.offset,
        timestamp: record.timestamp,
        key: record.key.map(slice),
        value: record.value.map(slice),
        headers,
    })
}
