//! Validates a batch and sends it to its partition.
//!
//! A batch that decompresses to more than a few megabytes, or has to wait for working memory, is
//! deferred to a blocking thread. To keep the order, the later batches of its request are deferred
//! too, and the connection reads no further request meanwhile.

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_protocol::batch::BatchHeader;
use streamgauge_protocol::batch::validate::{ValidationRules, validate_quickly, validate_waiting};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::memory::{BUDGET, Reservation, Shortage, Wait};
use streamgauge_replica::shard::event::{Acks, Held};
use streamgauge_replica::shard::handle::{PartitionHandle, PendingAppend};
use streamgauge_storage::producer_state::VerificationGuard;
use tokio::sync::Semaphore;

use super::{Failure, Part, refused};

/// Bounds the threads that validate deferred batches.
static THREADS: Semaphore = Semaphore::const_new(4);

/// A batch that is not validated yet, with its partition and append options.
pub(super) struct Unvalidated {
    pub batch: Bytes,
    pub rules: ValidationRules,
    pub now_ms: i64,
    pub partition: PartitionHandle,
    pub acks: Acks,
    pub wait_ms_max: i64,
    pub guard: Option<VerificationGuard>,
    pub memory: Option<Held>,
}

impl Unvalidated {
    /// Validates the batch and sends it to its partition, or defers it if that would block.
    /// `is_deferring` is set once a batch of the request is deferred, which defers all later ones.
    pub fn send_or_defer(self, is_deferring: &mut bool) -> Part {
        if !*is_deferring {
            match validate_quickly(&self.batch, &self.rules, self.now_ms) {
                Some(Err(error)) => return Part::Failed(refused(error)),
                Some(Ok(valid)) => {
                    if let Ok(growth) = BUDGET.try_reserve(self.growth(&valid.batch)) {
                        return Part::Pending(self.append(valid.batch, growth));
                    }
                }
                None => {}
            }
        }
        *is_deferring = true;
        Part::Deferred(Box::new(self))
    }

    pub async fn send(self: Box<Self>) -> Result<PendingAppend, Failure> {
        let thread = THREADS.acquire().await;
        let validating = tokio::task::spawn_blocking(move || {
            let _thread = thread;
            let wait = wait_for(&self.batch);
            let valid = validate_waiting(&self.batch, &self.rules, self.now_ms, wait);
            let batch = valid.map_err(lacking)?.map_err(refused)?.batch;
            let growth = BUDGET.reserve_blocking(self.growth(&batch), wait);
            Ok((self, batch, growth.map_err(lacking)?))
        });
        let validated: Result<_, Failure> = validating
            .await
            .map_err(|_| Failure::new(ErrorCode::UnknownServerError))?;
        let (unvalidated, batch, growth) = validated?;
        Ok(unvalidated.append(batch, growth))
    }

    /// The bytes by which recompression with the topic's codec has grown the batch. The request's
    /// memory reservation does not cover them, and they can be many.
    fn growth(&self, valid: &Bytes) -> usize {
        valid.len().saturating_sub(self.batch.len())
    }

    fn append(self, batch: Bytes, growth: Reservation) -> PendingAppend {
        let memory = match growth.bytes() {
            0 => self.memory,
            _ => Some(Arc::new((self.memory, growth)) as Held),
        };
        self.partition
            .append_verified(batch, self.acks, self.wait_ms_max, self.guard, memory)
    }
}

/// How long a batch may wait for working memory. An idempotent producer's batch must not time out
/// here: the partition would not see it, and would append the next batch first if it has no state
/// for the producer yet.
fn wait_for(batch: &Bytes) -> Wait {
    match BatchHeader::parse(batch).is_ok_and(|header| header.has_producer_id()) {
        true => Wait::Forever,
        false => Wait::Bounded,
    }
}

fn lacking(shortage: Shortage) -> Failure {
    let code = match shortage {
        Shortage::TooLarge { .. } => ErrorCode::MessageTooLarge,
        _ => ErrorCode::RequestTimedOut,
    };
    Failure::saying(
        code,
        format!("the batch cannot be decompressed: {shortage}"),
    )
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::BatchBuilder;

    use super::*;

    #[test]
    fn only_a_batch_without_a_sequence_gives_up_waiting() {
        let wait =
            |builder: BatchBuilder| wait_for(&builder.record(1, None, Some(b"v")).build().unwrap());
        assert_eq!(wait(BatchBuilder::new()), Wait::Bounded);
        assert_eq!(wait(BatchBuilder::new().producer(7, 0, 0)), Wait::Forever);
    }
}
