//! Validates a batch and sends it to its partition.
//!
//! A batch that decompresses to more than a few megabytes, or has to wait for working memory, is
//! deferred to a blocking thread. To keep the order, the later batches of its request are deferred
//! too, and the connection reads no further request meanwhile.

use std::sync::Arc;

use bytes::Bytes;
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

/// A batch that is not validated yet, and where it goes.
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
    /// `is_deferring` says whether an earlier batch of the request was deferred.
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
            let valid = validate_waiting(&self.batch, &self.rules, self.now_ms, Wait::Bounded);
            let batch = valid.map_err(lacking)?.map_err(refused)?.batch;
            let growth = BUDGET.reserve_blocking(self.growth(&batch), Wait::Bounded);
            Ok((self, batch, growth.map_err(lacking)?))
        });
        let validated: Result<_, Failure> = validating
            .await
            .map_err(|_| Failure::new(ErrorCode::UnknownServerError))?;
        let (unvalidated, batch, growth) = validated?;
        Ok(unvalidated.append(batch, growth))
    }

    /// The topic's codec can make a batch far larger than the request that has paid for it.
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

fn lacking(shortage: Shortage) -> Failure {
    let code = match shortage.is_temporary() {
        true => ErrorCode::RequestTimedOut,
        false => ErrorCode::MessageTooLarge,
    };
    Failure::saying(
        code,
        format!("the batch cannot be decompressed: {shortage}"),
    )
}
