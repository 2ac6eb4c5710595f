//! Lets a query read a topic's records as they are stored.
//!
//! A format sees neither headers nor tombstones, and skips the values that it cannot read. Here the
//! caller makes the rows instead, and the query has them as the JSON table [`RecordTable::NAME`].

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_client::{ClientError, Fetched};
use streamgauge_protocol::batch::{BatchBuilder, BatchHeader};

use crate::error::OperationError;

/// The only table of a query. It is a plain one, even if a job writes the topic.
#[derive(Clone, Debug)]
pub struct RecordTable {
    pub topic: String,
    pub partitions: Vec<i32>,
    /// Earlier offsets of each partition are not read.
    pub first_offset: i64,
    /// If false, the query reads forwards, without asking the leaders for bounds.
    pub may_skip: bool,
    pub decoder: Arc<dyn RecordDecoder>,
}

/// Turns the batches of one fetch into rows. A query may pass the same batches again.
pub trait RecordDecoder: Send + Sync {
    fn decode(&self, fetched: Fetched) -> Decoding<'_>;
}

impl fmt::Debug for dyn RecordDecoder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("RecordDecoder")
    }
}

pub type Decoding<'d> = Pin<Box<dyn Future<Output = Result<Decoded, OperationError>> + Send + 'd>>;

#[derive(Debug, Default)]
pub struct Decoded {
    /// In any order. Records that cannot be in the result need no row.
    pub rows: Vec<RecordRow>,
    /// True if no later record of the partition can be in the result.
    pub is_last: bool,
}

#[derive(Debug)]
pub struct RecordRow {
    pub offset: i64,
    pub timestamp: i64,
    /// An object with the columns.
    pub json: String,
}

impl RecordTable {
    pub const NAME: &str = "records";

    /// Returns the rows as batches with the offsets of their records, and [`Decoded::is_last`].
    pub(super) async fn batches_of(
        &self,
        fetched: Fetched,
    ) -> Result<(Vec<(BatchHeader, Bytes)>, bool), OperationError> {
        let partition = fetched.partition.clone();
        let Decoded { mut rows, is_last } = self.decoder.decode(fetched).await?;
        rows.sort_by_key(|row| row.offset);
        let batches = rows.iter().map(|row| {
            let batch = BatchBuilder::new().base_offset(row.offset);
            let batch = batch.record(row.timestamp, None, Some(row.json.as_bytes()));
            let batch = batch.build()?;
            BatchHeader::parse(&batch).map(|header| (header, batch))
        });
        let batches = Result::<Vec<_>, _>::from_iter(batches);
        let batches = batches.map_err(|error| ClientError::of_batch(&partition, error))?;
        Ok((batches, is_last))
    }
}
