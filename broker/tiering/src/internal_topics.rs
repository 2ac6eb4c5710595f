//! The topics that are always backed up, and how a restore adapts their records to the other logs.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use bytes::Bytes;
use serde_json::Value;
use streamgauge_cluster::controller::image::Image;
use streamgauge_coordinators::coordinator::machine::LogRecord;
use streamgauge_coordinators::group::records::CoordinatorRecord;
use streamgauge_coordinators::group::share::restored_value;
use streamgauge_process::ids::from_base64;
use streamgauge_protocol::batch::Pieces;
use streamgauge_protocol::memory::Wait;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::{
    ALERT_STATE_TOPIC, GROUP_METADATA_TOPIC, SCHEMAS_TOPIC, SHARE_STATE_TOPIC, is_internal_topic,
};
use streamgauge_share::restored_state;
use uuid::Uuid;

/// Maps a key and its last value to the value to restore, or to `None` to drop the key. The
/// restored log has only these records, in their old order. Every replica must get the same result.
pub type Rewrite = fn(&[u8], Bytes, &Restored) -> Option<Bytes>;

/// The topics that are always backed up. One without a [`Rewrite`] is restored unchanged.
const TOPICS: &[(&str, Option<Rewrite>)] = &[
    (ALERT_STATE_TOPIC, Some(rewrite_alert_state)),
    (GROUP_METADATA_TOPIC, Some(rewrite_group)),
    (SCHEMAS_TOPIC, None),
    (SHARE_STATE_TOPIC, Some(rewrite_share_state)),
];

/// The state of the cluster after a restore.
pub struct Restored {
    pub image: Image,
    /// The end offset of each partition that is not empty.
    pub end_offsets: BTreeMap<PartitionKey, i64>,
    /// The partitions that have lost all records, and begin at their end offsets.
    pub emptied: BTreeSet<PartitionKey>,
    /// The time of the restore, which is the same on all brokers.
    pub now_ms: i64,
}

impl Restored {
    /// A partition's end offset after the restore, or `None` if there is no such partition.
    pub fn end_offset(&self, topic_id: Uuid, index: i32) -> Option<i64> {
        let topic = self.image.topic_by_id(topic_id)?;
        topic.partitions.get(usize::try_from(index).ok()?)?;
        let end = self.end_offsets.get(&PartitionKey { topic_id, index });
        Some(end.copied().unwrap_or(0))
    }
}

pub fn is_always_backed_up(topic: &str) -> bool {
    TOPICS.iter().any(|it| it.0 == topic)
}

/// The rewrite for an internal topic, if any. A user's topic of the same name, from a release that
/// had not reserved it, has none.
pub fn rewrite_of(topic: &str, topic_id: Uuid) -> Option<Rewrite> {
    let rewrite = TOPICS.iter().find(|it| it.0 == topic)?.1;
    rewrite.filter(|_| is_internal_topic(topic, topic_id))
}

/// Clamps committed offsets to the restored log ends, and removes group members. An offset past the
/// end would skip new records, as would a commit by a member of the lost cluster. Timestamps are
/// set to the restore time, so that the outage expires no offsets.
fn rewrite_group(key: &[u8], value: Bytes, restored: &Restored) -> Option<Bytes> {
    let Ok(Some(mut record)) = CoordinatorRecord::decode(key, Some(&value[..])) else {
        return rewrite_share_group(key, value, restored);
    };
    match &mut record {
        CoordinatorRecord::OffsetCommit {
            key,
            value: Some(commit),
        } => {
            let topic_id = restored.image.topic(&key.topic)?.topic_id;
            let end = restored.end_offset(topic_id, key.partition);
            let (end, index) = (end.filter(|_| commit.may_be_of(topic_id))?, key.partition);
            if commit.offset > end || restored.emptied.contains(&PartitionKey { topic_id, index }) {
                commit.offset = end;
            }
            commit.leader_epoch = -1;
            commit.commit_timestamp_ms = restored.now_ms;
        }
        CoordinatorRecord::GroupMetadata {
            value: Some(group), ..
        } => {
            group.members.clear();
            (group.protocol, group.leader) = (None, None);
            group.generation = group.generation.saturating_add(1);
            group.current_state_timestamp_ms = restored.now_ms;
        }
        // Drop consumer protocol state. The group keeps its offsets, and its first member sets the
        // protocol again.
        CoordinatorRecord::Consumer { .. } => return None,
        _ => return Some(value),
    }
    record.encode_value()
}

fn rewrite_share_group(key: &[u8], value: Bytes, restored: &Restored) -> Option<Bytes> {
    restored_value(key, value, |topic_id| {
        let topic = restored.image.topic_by_id(topic_id);
        topic.map_or(0, |it| {
            i32::try_from(it.partitions.len()).unwrap_or(i32::MAX)
        })
    })
}

fn rewrite_share_state(key: &[u8], value: Bytes, restored: &Restored) -> Option<Bytes> {
    restored_state(key, value, |it| restored.end_offset(it.topic_id, it.index))
}

/// Clamps the read positions in the alert state, and drops the alerts of rules that are restored
/// without their state, which would never resolve them. Such rules have neither a producer id nor
/// versions. Built-in alerts (nil topic id) and posted ones (maximum id) are kept. See `records.rs`
/// in `broker/alerting` for the format.
fn rewrite_alert_state(key: &[u8], value: Bytes, restored: &Restored) -> Option<Bytes> {
    let parse = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap_or_default();
    let id_of = |id: &Value| from_base64(id.as_str()?);
    let key = parse(key);
    if key.get("alert").is_some() {
        let topic_id = id_of(parse(&value[..]).get("topic_id")?)?;
        let rules = restored.image.topic_by_id(topic_id);
        let has_state = rules.is_some_and(|it| it.aggregation_producer_id.is_some())
            || restored.image.versions_of(topic_id).is_some();
        return (topic_id.is_nil() || topic_id.is_max() || has_state).then_some(value);
    }
    let Some(place) = key.get("position") else {
        return Some(value);
    };
    let index = i32::try_from(place.get("partition")?.as_i64()?).ok()?;
    let end = restored.end_offset(id_of(place.get("topic")?)?, index)?;
    let offset = parse(&value[..]).as_i64()?.min(end);
    Some(offset.to_string().into())
}

/// Whether a batch of a job's internal topic begins or continues a checkpoint. See
/// `state/internal.rs` in `broker/jobs` for the format.
pub fn is_checkpoint(batch: &Bytes) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let Some(piece) = Pieces::open(batch, Wait::Forever)?.next().transpose()? else {
        return Ok(false);
    };
    let key = piece.iter().next().transpose()?.and_then(|it| it.key);
    Ok(key.is_some_and(|it| it == b"checkpoint" || it.starts_with(b"chunk")))
}

/// Describes a committed offset for the operator. Returns `None` for any other record.
pub fn describe_commit(key: &[u8], value: &[u8]) -> Option<String> {
    match CoordinatorRecord::decode(key, Some(value)).ok()?? {
        CoordinatorRecord::OffsetCommit { key, value } => Some(format!(
            "{} was at {} in {}-{}",
            key.group_id, value?.offset, key.topic, key.partition
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_cluster::controller::record::MetadataRecord;
    use streamgauge_coordinators::group::records::{
        GroupMetadataValue, MemberMetadata, OffsetCommitKey, OffsetCommitValue,
    };
    use streamgauge_process::ids::to_base64;
    use streamgauge_replica::topics::topic_id_for;

    use super::*;

    const TOPIC_ID: Uuid = Uuid::from_u128(7);

    /// Of the two partitions of `t`, the first ends at 50, and the second is empty.
    fn restored() -> Restored {
        let (mut image, topic_id) = (Image::default(), TOPIC_ID);
        image.apply(MetadataRecord::Topic {
            name: "t".to_owned(),
            topic_id,
            partitions: vec![vec![1]; 2],
            witnesses: Vec::new(),
            configs: Default::default(),
        });
        Restored {
            image,
            emptied: BTreeSet::new(),
            end_offsets: BTreeMap::from([(PartitionKey { topic_id, index: 0 }, 50)]),
            now_ms: 900,
        }
    }

    fn rewritten(record: &CoordinatorRecord) -> Option<CoordinatorRecord> {
        let key = record.encode_key();
        let value = rewrite_group(&key, record.encode_value().unwrap(), &restored())?;
        CoordinatorRecord::decode(&key, Some(&value[..])).unwrap()
    }

    #[test]
    fn no_committed_offset_lies_past_the_restored_end() {
        for (topic, topic_id, partition, offset, expected) in [
            ("t", TOPIC_ID, 0, 20, Some(20)),
            ("t", Uuid::nil(), 0, 80, Some(50)),
            ("t", TOPIC_ID, 1, 80, Some(0)),
            ("t", TOPIC_ID, 2, 80, None),
            ("t", Uuid::from_u128(8), 0, 20, None),
            ("unknown", Uuid::nil(), 0, 20, None),
        ] {
            let commit = |offset, leader_epoch, time_ms| CoordinatorRecord::OffsetCommit {
                key: OffsetCommitKey {
                    group_id: "g".to_owned(),
                    topic: topic.to_owned(),
                    partition,
                },
                value: Some(OffsetCommitValue {
                    offset,
                    leader_epoch,
                    metadata: "kept".to_owned(),
                    commit_timestamp_ms: time_ms,
                    expire_timestamp_ms: None,
                    topic_id,
                }),
            };
            let expected = expected.map(|offset| commit(offset, -1, 900));
            assert_eq!(rewritten(&commit(offset, 3, 100)), expected);
        }
    }

    #[test]
    fn a_group_comes_back_without_members() {
        let member = MemberMetadata {
            member_id: "m".to_owned(),
            group_instance_id: None,
            client_id: "c".to_owned(),
            client_host: "h".to_owned(),
            rebalance_timeout_ms: 1,
            session_timeout_ms: 1,
            subscription: Bytes::new(),
            assignment: Bytes::new(),
        };
        let group = |generation, time_ms, members: Vec<MemberMetadata>| {
            let leader = members.first().map(|it| it.member_id.clone());
            CoordinatorRecord::GroupMetadata {
                group_id: "g".to_owned(),
                value: Some(GroupMetadataValue {
                    protocol_type: "consumer".to_owned(),
                    generation,
                    protocol: leader.as_ref().map(|_| "range".to_owned()),
                    leader,
                    current_state_timestamp_ms: time_ms,
                    members,
                }),
            }
        };
        let empty = group(5, 900, Vec::new());
        assert_eq!(rewritten(&group(4, 100, vec![member])), Some(empty));
    }

    #[test]
    fn share_groups_are_rewritten_in_both_of_their_topics() {
        let rewrite = |topic: &str, key: &[u8], value: &Bytes| {
            rewrite_of(topic, topic_id_for(topic, TOPIC_ID)).unwrap()(
                key,
                value.clone(),
                &restored(),
            )
        };
        assert!(rewrite_of(SHARE_STATE_TOPIC, TOPIC_ID).is_none());
        // The epoch of the group `g`, and the assignment of its member `m`.
        let epoch = Bytes::from([&[0, 0, 0, 0, 0, 4][..], &[0; 9]].concat());
        let found = rewrite(GROUP_METADATA_TOPIC, b"\0\x0b\0\x01g", &epoch);
        assert_eq!(found, Some(epoch));
        let assignment = Bytes::from([&[0; 11][..], &[1, 0]].concat());
        let found = rewrite(GROUP_METADATA_TOPIC, b"\0\x0e\0\x01g\0\x01m", &assignment);
        assert_eq!(found, None);

        // A state without a writer and without runs.
        let key = [&b"\x03\xe8\x02g"[..], TOPIC_ID.as_bytes(), &[0; 4]].concat();
        let state = |start: i64| {
            let head = [&[0; 18][..], &[0xff; 4], &[0; 16]].concat();
            Bytes::from([&head[..], &start.to_be_bytes(), &[1]].concat())
        };
        assert_eq!(
            rewrite(SHARE_STATE_TOPIC, &key, &state(80)),
            Some(state(50))
        );
    }

    #[test]
    fn rules_whose_state_is_in_their_versions_keep_their_alerts() {
        let (mut restored, topic_id) = (restored(), TOPIC_ID);
        let versions = streamgauge_catalog::version::Versions::first(String::new(), 2);
        restored
            .image
            .apply(MetadataRecord::JobVersions { topic_id, versions });
        let alert = format!(r#"{{"topic_id":"{}"}}"#, to_base64(topic_id));
        assert!(rewrite_alert_state(br#"{"alert":1}"#, alert.into(), &restored).is_some());
    }

    #[test]
    fn the_notifier_keeps_silences_and_reads_on_from_the_restored_end() {
        let [own, nil] = [TOPIC_ID, Uuid::nil()].map(to_base64);
        let position = format!(r#"{{"position":{{"topic":"{own}","partition":0}}}}"#);
        let [of_rule, built_in] = [own, nil].map(|id| format!(r#"{{"topic_id":"{id}"}}"#));
        let posted = format!(r#"{{"topic_id":"{}"}}"#, to_base64(Uuid::max()));
        for (key, value, expected) in [
            (r#"{"alert":"81"}"#, posted.as_str(), Some(&*posted)),
            (position.as_str(), "80", Some("50")),
            (position.as_str(), "20", Some("20")),
            (r#"{"silence":3}"#, "{}", Some("{}")),
            (r#"{"alert":"81"}"#, of_rule.as_str(), None),
            (r#"{"alert":"81"}"#, built_in.as_str(), Some(&*built_in)),
        ] {
            let value = Bytes::from(value.to_owned());
            let found = rewrite_alert_state(key.as_bytes(), value, &restored());
            assert_eq!(found.as_deref(), expected.map(str::as_bytes), "{key}");
        }
    }
}
