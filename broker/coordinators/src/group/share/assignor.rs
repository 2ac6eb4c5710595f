//! The assignor of share groups.
//!
//! Topics with the same subscribers form a pool, so identical subscriptions give a single pool. If
//! a pool has more partitions than members, each partition gets one member, and the members'
//! partition counts differ by at most one. Otherwise the roles are reversed. Previous assignments
//! are kept where this balance allows.

use std::collections::{BTreeMap, BTreeSet};

use crate::group::consumer::{Partition, Partitions};

/// The assignor name that tools display. It is that of Kafka's only share group assignor.
pub const NAME: &str = "simple";

/// The partitions of each pool, keyed by the indexes of its members in ascending order.
pub type Pools = BTreeMap<Vec<usize>, Vec<Partition>>;

/// Computes each member's target assignment, in the same member order as `previous`.
pub fn assign(pools: Pools, previous: &[&Partitions]) -> Vec<Partitions> {
    let mut holders: BTreeMap<Partition, Vec<usize>> = BTreeMap::new();
    for (member, partitions) in previous.iter().enumerate() {
        for partition in *partitions {
            holders.entry(*partition).or_default().push(member);
        }
    }
    let mut targets = vec![Partitions::new(); previous.len()];
    for (mut members, partitions) in pools {
        // Sort by load, so that any remainder goes to the members with the fewest partitions.
        members.sort_by_key(|member| targets[*member].len());
        let places = BTreeMap::from_iter(members.iter().copied().zip(0_usize..));
        let mut held = Vec::new();
        for (at, partition) in partitions.iter().enumerate() {
            let holders = holders.get(partition).into_iter().flatten();
            held.extend(holders.filter_map(|member| Some((at, *places.get(member)?))));
        }
        for (partition, member) in pairs(partitions.len(), members.len(), held) {
            targets[members[member]].insert(partitions[partition]);
        }
    }
    targets
}

/// Assigns one pool, as pairs of partition index and member index. `held` has the previous pairs.
fn pairs(partitions: usize, members: usize, held: Vec<(usize, usize)>) -> Vec<(usize, usize)> {
    if partitions >= members {
        return distribute(partitions, members, held);
    }
    let swap = |pairs: Vec<(usize, usize)>| Vec::from_iter(pairs.into_iter().map(|(a, b)| (b, a)));
    swap(distribute(members, partitions, swap(held)))
}

/// Distributes items evenly over bins, keeping each in its previous bin where possible. `held`, the
/// previous placement, and the result are both lists of `(item, bin)`.
fn distribute(items: usize, bins: usize, held: Vec<(usize, usize)>) -> Vec<(usize, usize)> {
    if bins == 0 {
        return Vec::new();
    }
    let (quota, mut extras) = (items / bins, items % bins);
    let (mut is_placed, mut loads) = (vec![false; items], vec![0_usize; bins]);
    let mut pairs = Vec::with_capacity(items);
    for (item, bin) in held {
        let is_extra = loads[bin] == quota && extras > 0;
        if !is_placed[item] && (loads[bin] < quota || is_extra) {
            extras -= usize::from(is_extra);
            loads[bin] += 1;
            is_placed[item] = true;
            pairs.push((item, bin));
        }
    }
    let mut by_load = BTreeSet::from_iter(loads.into_iter().zip(0_usize..));
    for item in (0..items).filter(|item| !is_placed[*item]) {
        if let Some((load, bin)) = by_load.pop_first() {
            by_load.insert((load + 1, bin));
            pairs.push((item, bin));
        }
    }
    pairs
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;

    fn partitions(topic: usize, count: i32) -> impl Iterator<Item = Partition> {
        (0..count).map(move |index| (Uuid::from_u128(topic as u128), index))
    }

    /// `counts` has the partition count of each topic, and `subscriptions` each member's topics.
    fn pools(counts: &[i32], subscriptions: &[BTreeSet<usize>]) -> Pools {
        let mut pools = Pools::new();
        for (topic, count) in counts.iter().enumerate() {
            let members = (0..subscriptions.len()).filter(|it| subscriptions[*it].contains(&topic));
            let pool = pools.entry(members.collect()).or_default();
            pool.extend(partitions(topic, *count));
        }
        pools
    }

    fn next(pools: &Pools, previous: &[Partitions]) -> Vec<Partitions> {
        assign(pools.clone(), &Vec::from_iter(previous))
    }

    /// The least and the greatest number.
    fn span(numbers: impl Iterator<Item = usize>) -> (usize, usize) {
        numbers.fold((usize::MAX, 0), |(min, max), it| (min.min(it), max.max(it)))
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn any_assignment_becomes_complete_and_balanced_and_then_stays(
            counts in vec(1..7_i32, 3),
            members in vec((btree_set(0..3_usize, 0..3), vec((0..4_u128, 0..7_i32), 0..6)), 1..12),
        ) {
            let (subscriptions, held): (Vec<_>, Vec<_>) = members.into_iter().unzip();
            let previous = Vec::from_iter(held.into_iter().map(|held| {
                Partitions::from_iter(held.into_iter().map(|(id, at)| (Uuid::from_u128(id), at)))
            }));
            let pools = pools(&counts, &subscriptions);
            let targets = next(&pools, &previous);
            let mut pairs = 0;
            for (members, partitions) in pools.iter().filter(|(members, _)| !members.is_empty()) {
                let has = |member: usize, it: &Partition| targets[member].contains(it);
                let loads = members.iter().map(|member| {
                    partitions.iter().filter(|it| has(*member, it)).count()
                });
                let readers = partitions.iter().map(|partition| {
                    members.iter().filter(|it| has(**it, partition)).count()
                });
                for (min, max) in [span(loads), span(readers)] {
                    prop_assert!(min >= 1 && max <= min + 1, "{:?}", targets);
                }
                pairs += members.len().max(partitions.len());
            }
            // So nobody has a partition of another topic, or one that does not exist.
            prop_assert_eq!(targets.iter().map(Partitions::len).sum::<usize>(), pairs);
            prop_assert_eq!(next(&pools, &targets), targets);
        }

        #[test]
        fn only_the_partitions_of_a_member_that_joins_or_leaves_move(
            count in 1..40_i32,
            size in 1..12_usize,
            leaver in any::<proptest::sample::Index>(),
        ) {
            let alike = |size: usize| pools(&[count], &vec![BTreeSet::from([0]); size]);
            let mut before = next(&alike(size), &vec![Partitions::new(); size]);
            before.push(Partitions::new());
            let mut joined = next(&alike(size + 1), &before);
            for (old, new) in before.iter().zip(&joined).take(size) {
                prop_assert!(new.is_subset(old), "{:?} -> {:?}", before, joined);
            }
            joined.remove(leaver.index(size + 1));
            let left = next(&alike(size), &joined);
            let losers = joined.iter().zip(&left).filter(|(old, new)| !old.is_subset(new));
            // With more members than partitions, one may have to take the leaver's place.
            prop_assert!(losers.count() <= usize::from(size >= count as usize));
        }
    }
}
