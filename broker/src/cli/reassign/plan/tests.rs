use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;

/// Brokers from 1 on, with a letter for each rack; `-` is none.
fn brokers(racks: &str) -> Vec<Broker> {
    let broker = |(id, rack): (i32, char)| Broker {
        id,
        rack: (rack != '-').then(|| rack.to_string()),
        is_up: true,
        is_cordoned: false,
        room: u64::MAX,
    };
    (1..).zip(racks.chars()).map(broker).collect()
}

fn topic(name: &str, count: i32, replicas: &[i32], bytes: u64) -> Vec<Partition> {
    let partition = |index| Partition {
        id: TopicPartition::new(name, index),
        replicas: replicas.to_vec(),
        bytes,
        is_fixed: false,
    };
    (0..count).map(partition).collect()
}

fn apply(partitions: &[Partition], moves: &[Move]) -> Vec<Partition> {
    let mut after = partitions.to_vec();
    for it in moves {
        let partition = after.iter_mut().find(|known| known.id == it.partition);
        partition.unwrap().replicas.clone_from(&it.to);
    }
    after
}

/// By broker, the sum of a weight of its replicas. The weight gets the replica's position.
fn totals(
    brokers: &[Broker],
    partitions: &[Partition],
    weight: impl Fn(&Partition, usize) -> u64,
) -> Vec<u64> {
    let of = |it: &Partition, id| Some(weight(it, it.replicas.iter().position(|at| *at == id)?));
    let total = |broker: &Broker| partitions.iter().filter_map(|it| of(it, broker.id)).sum();
    brokers.iter().map(total).collect()
}

fn spread(totals: &[u64]) -> u64 {
    totals.iter().max().unwrap() - totals.iter().min().unwrap()
}

/// The number of racks, and the most replicas in one.
fn racks(brokers: &[Broker], replicas: &[i32]) -> (usize, usize) {
    let mut counts = BTreeMap::<_, usize>::new();
    for broker in brokers.iter().filter(|it| replicas.contains(&it.id)) {
        *counts.entry(&broker.rack).or_default() += 1;
    }
    (counts.len(), counts.into_values().max().unwrap())
}

/// What holds for every plan.
fn check(brokers: &[Broker], partitions: &[Partition], moves: &[Move]) {
    let moved = BTreeSet::from_iter(moves.iter().map(|it| &it.partition));
    assert_eq!(moved.len(), moves.len());
    for it in moves {
        let before = partitions.iter().find(|known| known.id == it.partition);
        assert!(before.is_some_and(|before| !before.is_fixed && before.replicas == it.from));
        assert_eq!(it.to.len(), it.from.len(), "{it:?}");
        assert_eq!(BTreeSet::from_iter(&it.to).len(), it.from.len(), "{it:?}");
        let (old, new) = (racks(brokers, &it.from), racks(brokers, &it.to));
        assert!(new.0 >= old.0 && new.1 <= old.1, "{it:?}");
    }
    for broker in brokers {
        let incoming = moves
            .iter()
            .filter(|it| it.adding().any(|id| id == broker.id));
        let sizes = Vec::from_iter(incoming.map(|it| it.bytes));
        assert!(sizes.is_empty() || broker.takes_replicas());
        let large = sizes.into_iter().filter(|bytes| *bytes > NEGLIGIBLE_BYTES);
        assert!(large.sum::<u64>() <= broker.room);
    }
}

/// Clusters whose replicas crowd the first brokers, with sizes of all magnitudes.
fn clusters(racks: &'static str) -> impl Strategy<Value = (Vec<Broker>, Vec<Partition>)> {
    (racks, 1..8_usize).prop_flat_map(|(racks, used)| {
        let ids = Vec::from_iter((1..).take(racks.len().min(used)));
        let partition = (0..4_u8, Just(ids).prop_shuffle(), 0..1000_u64, 0..26_u32);
        (vec(partition, 0..40), vec(1..6_usize, 4)).prop_map(move |(drawn, factors)| {
            let partitions = (0..)
                .zip(drawn)
                .map(|(index, (topic, mut replicas, size, shift))| {
                    replicas.truncate(factors[usize::from(topic)]);
                    Partition {
                        id: TopicPartition::new(&format!("t{topic}"), index),
                        replicas,
                        bytes: size << shift,
                        is_fixed: false,
                    }
                });
            (brokers(&racks), partitions.collect())
        })
    })
}

/// Also with brokers that are down, cordoned or short of space, and with fixed partitions.
fn troubled() -> impl Strategy<Value = (Vec<Broker>, Vec<Partition>)> {
    let troubles = (vec(0..12_u8, 7), vec(0..10_u8, 40));
    (clusters("[abc]{2,7}|[ab-]{2,7}"), troubles).prop_map(
        |((mut brokers, mut partitions), drawn)| {
            for (broker, trouble) in brokers.iter_mut().zip(drawn.0) {
                (broker.is_up, broker.is_cordoned) = (trouble != 0, trouble == 1);
                if trouble < 5 {
                    broker.room = u64::from(trouble) << 30;
                }
            }
            for (partition, trouble) in partitions.iter_mut().zip(drawn.1) {
                partition.is_fixed = trouble == 0;
            }
            (brokers, partitions)
        },
    )
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_rebalance_is_safe_and_a_second_one_moves_nothing((brokers, partitions) in troubled()) {
        let moves = rebalance(&brokers, &partitions);
        check(&brokers, &partitions, &moves);
        let roomy = |broker| Broker { room: u64::MAX, ..broker };
        let brokers = Vec::from_iter(brokers.into_iter().map(roomy));
        let after = apply(&partitions, &rebalance(&brokers, &partitions));
        prop_assert_eq!(rebalance(&brokers, &after), []);
    }

    #[test]
    fn a_rebalance_uses_all_racks((brokers, partitions) in clusters("[abcd]{2,7}")) {
        let available = BTreeSet::from_iter(brokers.iter().map(|it| &it.rack)).len();
        for it in apply(&partitions, &rebalance(&brokers, &partitions)) {
            prop_assert_eq!(racks(&brokers, &it.replicas).0, available.min(it.replicas.len()));
        }
    }

    #[test]
    fn counts_become_even_with_few_copies((brokers, mut partitions) in clusters("-{2,7}")) {
        let sized = apply(&partitions, &rebalance(&brokers, &partitions));
        prop_assert!(spread(&totals(&brokers, &sized, |_, _| 1)) <= 1);
        for partition in &mut partitions {
            partition.bytes = 0;
        }
        let counts = totals(&brokers, &partitions, |_, _| 1);
        let mean = counts.iter().sum::<u64>() / counts.len() as u64;
        let surplus: u64 = counts.iter().map(|count| count.saturating_sub(mean)).sum();
        let moves = rebalance(&brokers, &partitions);
        prop_assert!(moves.iter().flat_map(Move::adding).count() as u64 <= surplus);
    }

    #[test]
    fn leaders_become_even_for_one_replication_factor(
        (brokers, mut partitions) in clusters("-{2,7}"),
    ) {
        let factor = partitions.first().map(|it| it.replicas.len());
        partitions.retain(|it| Some(it.replicas.len()) == factor);
        let after = apply(&partitions, &rebalance(&brokers, &partitions));
        let leaders = totals(&brokers, &after, |_, position| u64::from(position == 0));
        prop_assert!(spread(&leaders) <= 1, "{leaders:?}");
    }

    #[test]
    fn a_removal_moves_only_the_brokers_replicas((brokers, partitions) in troubled()) {
        if let Ok(moves) = remove(&brokers, &partitions, 1, false) {
            check(&brokers, &partitions, &moves);
            prop_assert!(moves.iter().all(|it| it.from.contains(&1) && it.adding().count() == 1));
            let after = apply(&partitions, &moves);
            prop_assert!(after.iter().all(|it| it.is_fixed || !it.replicas.contains(&1)));
            prop_assert_eq!(remove(&brokers, &after, 1, false), Ok(Vec::new()));
        }
    }

    #[test]
    fn a_removal_needs_only_enough_brokers((brokers, partitions) in clusters("[abc]{4,7}")) {
        let is_possible = partitions.iter().all(|it| it.replicas.len() < brokers.len());
        prop_assert_eq!(remove(&brokers, &partitions, 1, true).is_ok(), is_possible);
    }
}

#[test]
fn a_new_broker_gets_its_share_of_each_topic_and_of_its_leaders() {
    let brokers = brokers("abcd");
    let partitions = [
        topic("idle", 48, &[1, 2, 3], 0),
        topic("orders", 8, &[1, 2, 3], MIB),
    ]
    .concat();
    let mut after = apply(&partitions, &rebalance(&brokers, &partitions));
    after.retain(|it| it.id.topic == "orders");
    assert_eq!(totals(&brokers, &after, |_, _| 1), [6; 4]);
    assert_eq!(totals(&brokers, &after, |_, at| u64::from(at == 0)), [2; 4]);
}

#[test]
fn large_replicas_are_exchanged_for_small_ones_unless_the_difference_is_small() {
    let brokers = brokers("--");
    let with = |large, small| [topic("a", 4, &[1], large), topic("b", 4, &[2], small)].concat();
    let partitions = with(1000 * MIB, MIB);
    let moves = rebalance(&brokers, &partitions);
    let after = apply(&partitions, &moves);
    assert_eq!(totals(&brokers, &after, |it, _| it.bytes), [2002 * MIB; 2]);
    assert_eq!(moves.len(), 4);
    assert_eq!(rebalance(&brokers, &with(1000 * MIB, 950 * MIB)), []);
    assert_eq!(rebalance(&brokers, &with(3 * MIB, 0)), []);
}

#[test]
fn a_removal_names_its_obstacle() {
    let id = || TopicPartition::new("t", 0);
    let three = topic("t", 1, &[1, 2, 3], 5 * MIB);
    let refusal = |brokers: &[Broker], partitions| remove(brokers, partitions, 1, false).err();
    assert_eq!(
        refusal(&brokers("abc"), &three),
        Some(Obstacle::Brokers(id()))
    );
    assert_eq!(
        refusal(&brokers("abcb"), &three),
        Some(Obstacle::Racks(id()))
    );
    let two = topic("t", 1, &[2, 3], 0);
    assert_eq!(
        refusal(&brokers("abc"), &two),
        Some(Obstacle::Witness(id()))
    );
    let mut small = brokers("abca");
    assert_eq!(refusal(&small, &three), None);
    small[3].room = 4 * MIB;
    assert_eq!(
        refusal(&small, &three),
        Some(Obstacle::Space(id(), 5 * MIB))
    );
}
