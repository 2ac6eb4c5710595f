//! Adapts the records of share groups to a cluster that is restored from the remote store.

use bytes::Bytes;
use uuid::Uuid;

use super::records::{Part, ShareRecord};
use crate::coordinator::machine::LogRecord;

/// The value to restore for a key of `__consumer_offsets`; `None` drops the key. Records of other
/// kinds stay as they are. `count_of` gives the partition count of a restored topic, or 0.
///
/// Partition state and these records are saved at different times, so a ready partition may have no
/// state. All partitions therefore become pending and are initialised again, which keeps any
/// existing state.
pub fn restored_value(key: &[u8], value: Bytes, count_of: impl Fn(Uuid) -> i32) -> Option<Bytes> {
    let Ok(Some(mut record)) = ShareRecord::decode(key, Some(&value[..])) else {
        return Some(value);
    };
    match &mut record.1 {
        Part::Subscription(..) | Part::Assignment(..) => return None,
        Part::Topics(Some(topics)) => topics.retain(|id, topic| {
            let count = count_of(*id);
            topic.first_count = topic.first_count.min(count);
            topic.pending.append(&mut topic.ready);
            topic.pending.retain(|index| *index < count);
            !topic.pending.is_empty()
        }),
        Part::Epoch(_) | Part::Topics(None) => {}
    }
    record.encode_value()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::records::CoordinatorRecord;
    use crate::group::share::records::{Assignment, Subscription, Topic, Topics};

    const KEPT: Uuid = Uuid::from_u128(1);

    fn restored(part: Part) -> Option<Part> {
        let record = ShareRecord("workers".to_owned(), part);
        let (key, value) = (record.encode_key(), record.encode_value().unwrap());
        // A restore would otherwise treat it as a record of a consumer group.
        let other = CoordinatorRecord::decode(&key, Some(&value[..]));
        assert!(matches!(other, Ok(None)));
        let value = restored_value(&key, value, |id| if id == KEPT { 2 } else { 0 })?;
        let record = ShareRecord::decode(&key, Some(&value[..])).unwrap();
        Some(record.unwrap().1)
    }

    #[test]
    fn a_group_comes_back_without_members_and_initializes_its_partitions_again() {
        let topic = |first_count, ready: &[i32], pending: &[i32]| Topic {
            name: "t".to_owned(),
            first_count,
            ready: ready.iter().copied().collect(),
            pending: pending.iter().copied().collect(),
            is_deleting: false,
        };
        let before = Topics::from([
            (KEPT, topic(3, &[0, 2], &[1])),
            (Uuid::from_u128(2), topic(1, &[0], &[])),
        ]);
        let after = Topics::from([(KEPT, topic(2, &[], &[0, 1]))]);
        let [before, after] = [before, after].map(|it| Part::Topics(Some(it)));
        assert_eq!(restored(before), Some(after));
        assert_eq!(restored(Part::Epoch(Some(4))), Some(Part::Epoch(Some(4))));
        let subscription = Part::Subscription("m".to_owned(), Some(Subscription::default()));
        assert_eq!(restored(subscription), None);
        let assignment = Part::Assignment("m".to_owned(), Some(Assignment::default()));
        assert_eq!(restored(assignment), None);
    }
}
