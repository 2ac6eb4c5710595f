//! Adapts the state of share-partitions to a cluster that is restored from the remote store.

use bytes::Bytes;
use streamgauge_coordinators::coordinator::machine::LogRecord;
use streamgauge_replica::shard::view::PartitionKey;

use super::messages::{Fence, Record};

/// The value to restore for a key of `__share_group_state`; `None` drops the key. `end_of` gives
/// the restored end offset of a partition that exists. The state is truncated there, because new
/// records reuse the later offsets.
pub fn restored_state(
    key: &[u8],
    value: Bytes,
    end_of: impl Fn(PartitionKey) -> Option<i64>,
) -> Option<Bytes> {
    let Ok(Some(Record(key, Some(mut state)))) = Record::decode(key, Some(&value[..])) else {
        return Some(value);
    };
    let (end, snapshot) = (end_of(key.partition)?, &mut state.snapshot);
    snapshot.start_offset = snapshot.start_offset.min(end);
    let mut left = end.saturating_sub(snapshot.start_offset);
    snapshot.runs.retain_mut(|run| {
        run.length = run.length.min(left);
        left -= run.length;
        run.length > 0
    });
    // Clear these fields, because a restore restarts the metadata log and the leader epochs of
    // empty partitions.
    (state.metadata_offset, state.writer, state.version) = (0, Fence::NONE, 0);
    Record(key, Some(state)).encode_value()
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::snapshot::{NO_START_OFFSET, Run, RunState, ShareKey, Snapshot};
    use crate::store::messages::State;

    fn snapshot(start_offset: i64, lengths: &[i64]) -> Snapshot {
        let states = [RunState::Available, RunState::Finished];
        let runs = lengths.iter().zip(states).map(|(&length, state)| Run {
            length,
            state,
            deliveries: 2,
        });
        let runs = runs.collect();
        Snapshot { start_offset, runs }
    }

    fn restored(snapshot: Snapshot, end: Option<i64>) -> Option<State> {
        let state = State {
            state_epoch: 77,
            metadata_offset: 9_000,
            writer: Fence {
                leader_epoch: 5,
                load: 3,
            },
            version: 8,
            snapshot,
        };
        let topic_id = Uuid::from_u128(1);
        let key = ShareKey::new("workers", PartitionKey { topic_id, index: 0 });
        let record = Record(key, Some(state));
        let key = record.encode_key();
        let value = restored_state(&key, record.encode_value().unwrap(), |_| end)?;
        Record::decode(&key, Some(&value[..])).unwrap().unwrap().1
    }

    #[test]
    fn a_state_ends_with_the_restored_log_and_fences_no_leader() {
        for (end, expected) in [
            (99, snapshot(10, &[5, 5])),
            (17, snapshot(10, &[5, 2])),
            (15, snapshot(10, &[5])),
            (10, snapshot(10, &[])),
            (0, snapshot(0, &[])),
        ] {
            let expected = State {
                state_epoch: 77,
                metadata_offset: 0,
                writer: Fence::NONE,
                version: 0,
                snapshot: expected,
            };
            assert_eq!(restored(snapshot(10, &[5, 5]), Some(end)), Some(expected));
        }
        let unread = Snapshot::at(NO_START_OFFSET);
        assert_eq!(restored(unread.clone(), Some(0)).unwrap().snapshot, unread);
        assert_eq!(restored(unread, None), None);
    }
}
