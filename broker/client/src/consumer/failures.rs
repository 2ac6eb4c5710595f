//! The partitions that a consumer cannot read at present.

use std::collections::BTreeMap;
use std::time::Duration;

use streamgauge_protocol::error::ErrorCode;
use tokio::time::Instant;

use crate::TopicPartition;
use crate::error::ClientError;

/// Errors that last less than this are considered transient. It covers a leader election.
const TRANSIENT_TIME_MAX: Duration = Duration::from_secs(10);

/// An ongoing failure to read a partition. The consumer keeps retrying.
#[derive(Clone, Debug)]
pub struct ReadFailure {
    pub partition: TopicPartition,
    pub offset: i64,
    /// The latest error.
    pub reason: String,
    pub since: Instant,
    is_of_storage: bool,
}

#[derive(Debug, Default)]
pub(super) struct Failures(BTreeMap<TopicPartition, ReadFailure>);

impl Failures {
    pub fn note(&mut self, partition: &TopicPartition, offset: i64, error: &ClientError) {
        let before = self.0.get(partition);
        let failure = ReadFailure {
            partition: partition.clone(),
            offset,
            reason: error.to_string(),
            since: before.map_or_else(Instant::now, |it| it.since),
            is_of_storage: error.code() == Some(ErrorCode::KafkaStorageError),
        };
        self.0.insert(partition.clone(), failure);
    }

    /// Clears a partition's failure after a successful response. A storage error stays if the
    /// response withholds records, which a broker does while it retries the remote store.
    pub fn note_answer(&mut self, partition: &TopicPartition, withholds_records: bool) {
        let is_of_storage = self.0.get(partition).is_some_and(|it| it.is_of_storage);
        if !(is_of_storage && withholds_records) {
            self.forget(partition);
        }
    }

    pub fn forget(&mut self, partition: &TopicPartition) {
        self.0.remove(partition);
    }

    pub fn lasting(&self, now: Instant) -> Vec<ReadFailure> {
        let lasts = |it: &&ReadFailure| it.is_of_storage || now - it.since >= TRANSIENT_TIME_MAX;
        self.0.values().filter(lasts).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failing(partition: &TopicPartition, code: ErrorCode) -> Failures {
        let error = ClientError::Refused {
            what: partition.to_string(),
            code,
            message: None,
        };
        let mut failures = Failures::default();
        failures.note(partition, 7, &error);
        failures
    }

    #[test]
    fn a_missing_leader_counts_only_after_the_time_of_an_election() {
        let partition = TopicPartition::new("orders", 0);
        let before = Instant::now();
        let mut failures = failing(&partition, ErrorCode::NotLeaderOrFollower);
        assert!(failures.lasting(before).is_empty());
        let later = Instant::now() + TRANSIENT_TIME_MAX;
        assert_eq!(failures.lasting(later)[0].offset, 7);
        failures.note_answer(&partition, true);
        assert!(failures.lasting(later).is_empty());
    }

    #[test]
    fn a_storage_error_counts_at_once_and_until_records_come() {
        let partition = TopicPartition::new("orders", 0);
        let mut failures = failing(&partition, ErrorCode::KafkaStorageError);
        failures.note_answer(&partition, true);
        let lasting = failures.lasting(Instant::now());
        assert!(lasting[0].reason.contains("RemoteStoreFailing"));
        failures.note_answer(&partition, false);
        assert!(failures.lasting(Instant::now()).is_empty());
    }
}
