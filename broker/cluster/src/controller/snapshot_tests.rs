use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use streamgauge_catalog::version::Versions;
use streamgauge_security::{Caller, test_util};
use uuid::Uuid;

use super::*;
use crate::controller::image::{BrokerInfo, Endpoint};
use crate::controller::levels::{FIRST, KNOWN};
use crate::controller::store_claim::{Epoch, StoreClaim};

/// The records of a snapshot as they are read from the log.
fn records(image: &Image, begins_at: i64) -> Vec<(MetadataRecord, usize)> {
    let records = image.pieces().map(|piece| {
        let bytes = MetadataRecord::Snapshot { begins_at, piece }.encode();
        (MetadataRecord::decode(&bytes).unwrap(), bytes.len())
    });
    records.collect()
}

/// Feeds the records, the first of which is at `offset`. Returns the last step.
fn feed(replay: &mut Replay, offset: i64, records: &[(MetadataRecord, usize)]) -> Option<Step> {
    let steps = (offset..).zip(records);
    steps
        .map(|(offset, (record, bytes))| replay.take(offset, *bytes, record.clone()).unwrap())
        .last()
}

fn behind() -> Replay {
    let mut replay = Replay::default();
    replay.miss();
    replay
}

fn dashboard(name: &str) -> MetadataRecord {
    MetadataRecord::Dashboard {
        name: name.into(),
        declaration: Some("tiles: []".into()),
    }
}

fn some_image() -> Image {
    let mut image = Image::default();
    for name in ["a", "b", "c"] {
        image.apply(dashboard(name));
    }
    image
}

fn configs() -> impl Strategy<Value = BTreeMap<String, String>> {
    proptest::collection::btree_map("[a-c]", "[x-z]{0,2}", 0..3)
}

fn replicas() -> impl Strategy<Value = Vec<i32>> {
    proptest::sample::subsequence(vec![1, 2, 3, 4], 1..4)
}

fn topic_id() -> impl Strategy<Value = Uuid> {
    (1..5u128).prop_map(Uuid::from_u128)
}

fn broker() -> impl Strategy<Value = BrokerInfo> {
    let endpoint = ("[A-B]", 1..9u16).prop_map(|(listener, port)| Endpoint {
        listener,
        host: "h".into(),
        port,
    });
    (
        1..4i32,
        1..3u128,
        vec(endpoint, 0..3),
        proptest::option::of("[r-s]"),
        proptest::option::of(Just(KNOWN)),
    )
        .prop_map(|(node_id, directory, endpoints, rack, levels)| BrokerInfo {
            node_id,
            directory_id: Uuid::from_u128(directory),
            host: "h".into(),
            port: 1,
            endpoints,
            peer: rack.clone(),
            rack,
            levels,
        })
}

fn witness(replicas: &[i32]) -> Option<i32> {
    (replicas.len() == 2).then_some(9)
}

/// Any change of the metadata, about few things, so that later changes meet earlier ones.
fn change() -> impl Strategy<Value = MetadataRecord> {
    use MetadataRecord as Record;
    prop_oneof![
        "[a-z]{3}".prop_map(|cluster_id| Record::Cluster { cluster_id }),
        (FIRST..=KNOWN.max).prop_map(|level| Record::Level { level }),
        any::<u64>().prop_map(|id| Record::StoreClaim {
            claim: StoreClaim {
                epoch: Some(Epoch { number: 1, id }),
                ..StoreClaim::of_restore()
            }
        }),
        broker().prop_map(Record::Broker),
        (1..4i32).prop_map(|node_id| Record::BrokerRemoved { node_id }),
        (1..4i32, topic_id()).prop_map(|(node_id, directory_id)| Record::DirectoryReplaced {
            node_id,
            directory_id
        }),
        (1..4i32).prop_map(|node_id| Record::BrokerReadmitted { node_id }),
        replicas().prop_map(|voters| Record::Voters { voters }),
        (topic_id(), vec(replicas(), 1..3), configs()).prop_map(
            |(topic_id, partitions, configs)| {
                Record::Topic {
                    name: format!("topic-{}", topic_id.as_u128()),
                    topic_id,
                    witnesses: partitions.iter().map(|it| witness(it)).collect(),
                    partitions,
                    configs: configs.into(),
                }
            }
        ),
        (topic_id(), vec(replicas(), 1..3)).prop_map(|(topic_id, partitions)| {
            Record::PartitionsAdded {
                topic_id,
                witnesses: partitions.iter().map(|it| witness(it)).collect(),
                partitions,
            }
        }),
        (
            topic_id(),
            0..3i32,
            replicas(),
            proptest::option::of(replicas())
        )
            .prop_map(
                |(topic_id, partition, target, then)| Record::PartitionReassigning {
                    topic_id,
                    partition,
                    witness: witness(&target),
                    target,
                    then,
                }
            ),
        (topic_id(), 0..3i32, 1..4u64).prop_map(|(topic_id, partition, epoch)| {
            Record::PartitionReassigned {
                topic_id,
                partition,
                epoch,
            }
        }),
        topic_id().prop_map(|topic_id| Record::TopicRemoved { topic_id }),
        topic_id().prop_map(|topic_id| Record::JobVersions {
            topic_id,
            versions: Versions::first("text".to_owned(), 1),
        }),
        topic_id().prop_map(|topic_id| Record::Owner {
            topic_id,
            owner: Caller::clone(&Caller::broker()),
        }),
        vec(test_util::change(), 1..9).prop_map(|changes| Record::Policy { changes }),
        (topic_id(), configs()).prop_map(|(topic_id, configs)| Record::TopicConfigs {
            topic_id,
            configs: configs.into()
        }),
        (proptest::option::of(1..3i32), configs())
            .prop_map(|(broker_id, configs)| Record::BrokerConfigs { broker_id, configs }),
        (0..9_000i64).prop_map(|next_producer_id| Record::ProducerIds { next_producer_id }),
        (topic_id(), 0..9i64).prop_map(|(topic_id, producer_id)| Record::AggregationProducer {
            topic_id,
            producer_id,
        }),
        ("[a-c]", proptest::option::of("[x-z]"))
            .prop_map(|(name, declaration)| Record::Dashboard { name, declaration }),
        ("[a-c]", proptest::option::of(("[x-z]", 0..9i64))).prop_map(|(key, session)| {
            let session =
                session.map(
                    |(user, used_ms)| crate::controller::web_sessions::WebSession {
                        seal: key.clone(),
                        user,
                        begun_ms: 0,
                        used_ms,
                    },
                );
            Record::WebSession { key, session }
        }),
        ("[a-c]", configs())
            .prop_map(|(name, configs)| Record::ClientMetricsConfigs { name, configs }),
        ("[a-c]", configs())
            .prop_map(|(group_id, configs)| Record::GroupConfigs { group_id, configs }),
    ]
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn an_image_comes_out_of_its_snapshot_as_it_was(changes in vec(change(), 0..60)) {
        let mut image = Image::default();
        for change in changes {
            image.apply(change);
        }
        match feed(&mut behind(), 70, &records(&image, 70)) {
            Some(Step::Replace(read)) => prop_assert_eq!(read, image),
            other => prop_assert!(false, "{:?}", other),
        }
    }
}

#[test]
fn a_broker_that_follows_passes_over_a_snapshot() {
    let mut replay = Replay::default();
    let image = some_image();
    let written = records(&image, 3);
    let last = feed(&mut replay, 3, &written);
    assert!(matches!(last, Some(Step::Confirm(known)) if known == image));
    let snapshot_bytes = written.iter().map(|(_, bytes)| *bytes as u64).sum();
    let contents = Contents {
        snapshot: Some(3),
        snapshot_bytes,
        newer_bytes: 0,
    };
    assert_eq!(replay.contents(), contents);
    let newer = replay.take(3 + written.len() as i64, 10, dashboard("d"));
    assert!(matches!(newer, Ok(Step::Apply(_))));
    assert_eq!(replay.contents().newer_bytes, 10);
}

#[test]
fn a_snapshot_that_was_broken_off_counts_for_nothing() {
    let image = some_image();
    let written = records(&image, 0);
    for cut in 0..written.len() {
        let mut replay = behind();
        feed(&mut replay, 0, &written[..cut]);
        // The next controller goes on with its own records, and the rest comes after them or never.
        let next = cut as i64;
        assert!(matches!(
            replay.take(next, 1, dashboard("x")),
            Ok(Step::Pass)
        ));
        let last = feed(&mut replay, next + 1, &written[cut..]);
        assert!(matches!(last, Some(Step::Pass)), "cut at {cut}");
        assert!(replay.is_behind() && replay.contents().snapshot.is_none());
        let last = feed(&mut replay, 50, &records(&image, 50));
        assert!(matches!(last, Some(Step::Replace(_))));
        assert!(!replay.is_behind());
    }
}

/// An append that seemed to have failed may still get into the log, and the image did not have it.
#[test]
fn a_snapshot_after_a_record_that_it_does_not_have_counts_for_nothing() {
    let mut replay = behind();
    let last = feed(&mut replay, 8, &records(&some_image(), 7));
    assert!(matches!(last, Some(Step::Pass)));
    assert!(replay.is_behind());
}

#[test]
fn a_level_that_is_not_known_ends_the_replay() {
    let level = KNOWN.max + 1;
    let newer = MetadataRecord::Level { level };
    assert!(Replay::default().take(0, 1, newer.clone()).is_err());
    let mut image = Image::default();
    image.apply(newer);
    let (first, _) = records(&image, 0).swap_remove(0);
    assert!(behind().take(0, 1, first).is_err());
}

#[test]
fn the_next_snapshot_waits_for_twice_the_bytes_of_the_last() {
    let contents = |newer_bytes| Contents {
        snapshot: Some(0),
        snapshot_bytes: 1_000,
        newer_bytes,
    };
    assert!(!contents(2_000).wants_snapshot(10));
    assert!(contents(2_001).wants_snapshot(10));
    assert!(!contents(2_001).wants_snapshot(5_000));
}
