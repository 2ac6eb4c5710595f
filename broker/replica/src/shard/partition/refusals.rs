//! Detects gaps in a producer's sequence that were caused by the partition's own refusals.
//!
//! An idempotent producer has up to five batches in flight. Suppose that the first is refused
//! because the replica is about to become leader, or too few replicas are in sync, and that this
//! has passed when the second arrives. The second batch then has a sequence gap.
//! OUT_OF_ORDER_SEQUENCE_NUMBER would be correct but harmful: librdkafka then starts a new epoch
//! and renumbers all unacknowledged batches, in all partitions, which duplicates those that are
//! already in a log. So the second batch is refused like the first, until the first has been
//! resent.

use streamgauge_storage::producer_state::{ProducerBatch, ProducerEntry};

/// How long after a refusal the batches that were already in flight may still arrive, in
/// milliseconds.
const FOLLOW_MS_MAX: i64 = 2_000;

/// The partition's last refusal of an append for a transient reason.
#[derive(Debug, Default)]
pub struct Refusals(Option<Refusal>);

#[derive(Debug)]
struct Refusal {
    at_ms: i64,
    /// The log end offset at the time of the refusal.
    log_end: i64,
}

impl Refusals {
    pub fn note(&mut self, log_end: i64, now_ms: i64) {
        self.0 = Some(Refusal {
            at_ms: now_ms,
            log_end,
        });
    }

    /// Whether a client's batch has a sequence gap that a recent refusal may have caused, because
    /// its producer has appended nothing since. `tip` is the producer's latest state.
    pub fn may_have_made_gap(
        &self,
        batch: &ProducerBatch,
        tip: Option<&ProducerEntry>,
        now_ms: i64,
    ) -> bool {
        let Some(refusal) = &self.0 else {
            return false;
        };
        now_ms.saturating_sub(refusal.at_ms).saturating_abs() < FOLLOW_MS_MAX
            && tip.is_none_or(|tip| tip.last_data_offset() < refusal.log_end)
            && tip.map_or(batch.base_sequence > 0, |tip| tip.is_before_gap(batch))
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_storage::producer_state::{ProducerBatchKind, ProducerState};

    use super::*;

    fn batch(producer_epoch: i16, base_sequence: i32, base_offset: i64) -> ProducerBatch {
        ProducerBatch {
            base_sequence,
            base_offset,
            last_offset: base_offset,
            kind: ProducerBatchKind::Data {
                is_transactional: false,
            },
            ..ProducerBatch::unsequenced(7, producer_epoch)
        }
    }

    #[test]
    fn what_comes_after_a_refused_batch_is_known_for_that() {
        let mut producers = ProducerState::new();
        producers.append_in_flight(batch(1, 0, 0));
        let tip = producers.tip(7);
        let mut refusals = Refusals::default();
        let is_gap = |refusals: &Refusals, epoch, sequence, now_ms| {
            refusals.may_have_made_gap(&batch(epoch, sequence, 0), tip, now_ms)
        };
        assert!(!is_gap(&refusals, 1, 2, 0), "nothing has been refused");
        refusals.note(1, 1_000);
        assert!(is_gap(&refusals, 1, 2, 1_010));
        assert!(!is_gap(&refusals, 1, 1, 1_010), "it is the next");
        assert!(!is_gap(&refusals, 1, 0, 1_010), "it is known");
        assert!(is_gap(&refusals, 2, 1, 1_010), "a new epoch begins with 0");
        assert!(!is_gap(&refusals, 2, 0, 1_010));
        assert!(!is_gap(&refusals, 0, 5, 1_010), "it is fenced");
        assert!(!is_gap(&refusals, 1, 2, 3_000), "it was not under way then");
        // An unknown producer may begin with any sequence, so the refused batch would be left out.
        assert!(refusals.may_have_made_gap(&batch(0, 3, 0), None, 1_010));
        assert!(!refusals.may_have_made_gap(&batch(0, 0, 0), None, 1_010));
        assert!(!refusals.may_have_made_gap(&batch(0, -1, 0), None, 1_010));

        // The refused batch has come again: from here on, a gap is the producer's own.
        producers.append_in_flight(batch(1, 1, 1));
        let tip = producers.tip(7);
        assert!(!refusals.may_have_made_gap(&batch(1, 3, 0), tip, 1_020));
    }
}
