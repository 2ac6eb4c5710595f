//! The operations that a coordinator needs on its partition.

use super::machine::EndMarker;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_storage::producer_state::VerificationGuard;

/// The log of one coordinator's partition, as its leader sees it.
pub trait CoordinatorLog: Send + Sync + 'static {
    /// Appends one record batch (magic v2, base offset 0). Batches enter the log in call order,
    /// whether or not the futures are polled; each future resolves when its batch has committed, to
    /// the batch's last offset. After an error no later append of this coordinator may commit
    /// before the failed one has been answered.
    fn append(&self, batch: Bytes) -> BoxFuture<'static, Result<i64, ErrorCode>>;

    /// Like [`Self::append`], for a batch that is part of a producer's transaction. If the producer
    /// is fenced or its transaction is not open, the error is the one that the client gets.
    fn append_transactional(
        &self,
        batch: Bytes,
        guard: Option<VerificationGuard>,
    ) -> BoxFuture<'static, Result<i64, ErrorCode>>;

    /// Like [`Self::append`], for the marker that ends a transaction. It is refused if the producer
    /// or its coordinator is fenced.
    fn append_marker(
        &self,
        marker: EndMarker,
        now_ms: i64,
    ) -> BoxFuture<'static, Result<i64, ErrorCode>>;

    /// Reads whole committed batches from `offset`, or from the log's start if that is later.
    /// Returns a few MiB at most.
    fn read_from(&self, offset: i64) -> BoxFuture<'static, Result<CommittedBatches, ErrorCode>>;
}

/// A piece of the committed log.
#[derive(Clone, Debug, Default)]
pub struct CommittedBatches {
    /// Concatenated whole record batches; empty at the end of the log.
    pub batches: Bytes,
    /// Offset to continue reading from.
    pub next_offset: i64,
    /// Offset after the last committed record; loading ends there.
    pub high_watermark: i64,
}
