//! Lets a query read a topic's records as they are stored.
//!
//! A format hides headers and tombstones, and skips the values that it cannot read. Here the caller
//! builds the rows instead, and the query reads them as the JSON table [`RecordTable::NAME`].

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_client::{ClientError, Fetched};
use streamgauge_protocol::batch::{BatchBuilder, BatchHeader};

use crate::error::OperationError;

/// A topic's records as a query's only table. It is a plain table, even if a job writes the topic.
#[derive(Clone, Debug)]
pub struct RecordTable {
    pub topic: String,
    pub partitions: Vec<i32>,
    /// The lowest offset to read in each partition.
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
    /// The rows, in any order. Records that cannot be in the result may be omitted.
    pub rows: Vec<RecordRow>,
    /// True if no later record of the partition can be in the result.
    pub is_last: bool,
}

#[derive(Debug)]
pub struct RecordRow {
    pub offset: i64,
    pub timestamp: i64,
    /// A JSON object with the row's columns.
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
