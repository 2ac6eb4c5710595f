//! The assignors `uniform` and `range`: from subscriptions to a target assignment.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Bound::{Excluded, Unbounded};

use uuid::Uuid;

use super::Partitions;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignor {
    /// Balances the number of partitions of each member, and moves few of them.
    Uniform,
    /// Gives each member a range of each topic, so that topics with equal partition counts are
    /// co-partitioned.
    Range,
}

/// The subscriptions and previous targets that an assignor reads.
#[derive(Debug, Default)]
pub(super) struct Inputs<'g> {
    /// The distinct subscriptions, as partition counts by topic.
    pub subscriptions: Vec<BTreeMap<Uuid, i32>>,
    /// The index of each member's subscription, and its previous target.
    pub members: Vec<(usize, &'g Partitions)>,
}

/// For each topic: its partition count, and the indexes of the subscriptions that include it.
type Topics = BTreeMap<Uuid, (i32, Vec<usize>)>;

impl Assignor {
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Finds an assignor by its short name, or by the name of Kafka's class for it.
    pub fn named(name: &str) -> Option<Self> {
        match name.trim_start_matches("org.apache.kafka.coordinator.group.assignor.") {
            "uniform" | "UniformAssignor" => Some(Self::Uniform),
            "range" | "RangeAssignor" => Some(Self::Range),
            _ => None,
        }
    }

    /// Computes the target assignment of each member, in the order of `inputs.members`.
    pub(super) fn assign(self, inputs: &Inputs<'_>) -> Vec<Partitions> {
        let mut topics = Topics::new();
        for (at, subscription) in inputs.subscriptions.iter().enumerate() {
            for (topic, count) in subscription {
                topics
                    .entry(*topic)
                    .or_insert((*count, Vec::new()))
                    .1
                    .push(at);
            }
        }
        let loads = Loads::new(inputs, &topics);
        match self {
            Self::Uniform => loads.uniform(),
            Self::Range => loads.range(),
        }
    }
}

/// The target assignments under construction, with an index by their size.
struct Loads<'i> {
    inputs: &'i Inputs<'i>,
    topics: &'i Topics,
    targets: Vec<Partitions>,
    /// For each subscription, its members as pairs of target size and member index, smallest first.
    by_size: Vec<BTreeSet<(usize, usize)>>,
}

impl<'i> Loads<'i> {
    fn new(inputs: &'i Inputs<'i>, topics: &'i Topics) -> Self {
        let mut by_size = vec![BTreeSet::new(); inputs.subscriptions.len()];
        for (member, (subscription, _)) in inputs.members.iter().enumerate() {
            by_size[*subscription].insert((0, member));
        }
        Loads {
            inputs,
            topics,
            targets: vec![Partitions::new(); inputs.members.len()],
            by_size,
        }
    }

    fn subscribers(&self, subscriptions: &[usize]) -> usize {
        subscriptions.iter().map(|at| self.by_size[*at].len()).sum()
    }

    fn range(mut self) -> Vec<Partitions> {
        for (topic, (count, subscriptions)) in self.topics {
            let (count, subscribers) = (*count as usize, self.subscribers(subscriptions).max(1));
            let first = subscriptions
                .iter()
                .flat_map(|at| self.by_size[*at].iter().take(count));
            let members = BTreeSet::from_iter(first.map(|(_, member)| *member));
            let mut partitions = (0..count as i32).map(|index| (*topic, index));
            for (at, member) in members.into_iter().enumerate() {
                let length = count / subscribers + usize::from(at < count % subscribers);
                self.targets[member].extend(partitions.by_ref().take(length));
            }
        }
        self.targets
    }

    fn uniform(mut self) -> Vec<Partitions> {
        let mut kept = HashSet::new();
        for (member, (subscription, previous)) in self.inputs.members.iter().enumerate() {
            let counts = &self.inputs.subscriptions[*subscription];
            let valid = previous.iter().copied().filter(|(topic, index)| {
                counts
                    .get(topic)
                    .is_some_and(|count| (0..*count).contains(index))
            });
            self.change(member, |target| {
                target.extend(valid.filter(|it| kept.insert(*it)))
            });
        }
        // Assign the topics with the fewest subscribers first.
        let mut topics = Vec::from_iter(self.topics);
        topics.sort_by_key(|(_, (_, subscriptions))| self.subscribers(subscriptions));
        for (topic, (count, _)) in topics {
            for partition in (0..*count).map(|index| (*topic, index)) {
                if !kept.contains(&partition)
                    && let Some((_, member)) = self.least_loaded(topic)
                {
                    self.change(member, |target| _ = target.insert(partition));
                }
            }
        }
        // This terminates, because each move lowers the sum of the squared target sizes.
        while self.balance() {}
        self.targets
    }

    fn change(&mut self, member: usize, change: impl FnOnce(&mut Partitions)) {
        let by_size = &mut self.by_size[self.inputs.members[member].0];
        by_size.remove(&(self.targets[member].len(), member));
        change(&mut self.targets[member]);
        by_size.insert((self.targets[member].len(), member));
    }

    /// The target size and the index of the topic's subscriber with the fewest partitions.
    fn least_loaded(&self, topic: &Uuid) -> Option<(usize, usize)> {
        let subscriptions = self.topics.get(topic)?.1.iter();
        subscriptions
            .filter_map(|at| self.by_size[*at].first().copied())
            .min()
    }

    /// Moves partitions from the largest targets to those that are at least two smaller. Returns
    /// false if there were none to move.
    fn balance(&mut self) -> bool {
        let givers = self.by_size.iter().flatten();
        let mut givers =
            BTreeSet::from_iter(givers.map(|(size, member)| (*size, Reverse(*member))));
        // The topics of which each member may still give up a partition. A failed one is not
        // retried.
        let topics_of = |target: &Partitions| BTreeSet::from_iter(target.iter().map(|it| it.0));
        let mut untried = Vec::from_iter(self.targets.iter().map(topics_of));
        let (mut has_moved, mut last_topic) = (false, Uuid::nil());
        while let Some((size, Reverse(giver))) = givers.pop_last() {
            // Rotate through the topics, so that each is spread over the members.
            let later = untried[giver].range((Excluded(last_topic), Unbounded));
            let Some(&topic) = later.chain(&untried[giver]).next() else {
                continue;
            };
            // Take the member's last partition of the topic, so that it keeps its first ones, as in
            // Kafka.
            let partition = self.targets[giver]
                .range((topic, 0)..=(topic, i32::MAX))
                .next_back();
            let least = self
                .least_loaded(&topic)
                .filter(|(least, _)| least + 1 < size);
            let Some((&partition, (least, taker))) = partition.zip(least) else {
                untried[giver].remove(&topic);
                givers.insert((size, Reverse(giver)));
                continue;
            };
            self.change(giver, |target| _ = target.remove(&partition));
            self.change(taker, |target| _ = target.insert(partition));
            givers.remove(&(least, Reverse(taker)));
            givers.extend([(size - 1, Reverse(giver)), (least + 1, Reverse(taker))]);
            (has_moved, last_topic) = (true, topic);
        }
        has_moved
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn assign(
        assignor: Assignor,
        counts: &[i32],
        masks: &[u8],
        previous: &[Partitions],
    ) -> Vec<Partitions> {
        let none = Partitions::new();
        let topics = |mask: &u8| {
            let all = counts
                .iter()
                .enumerate()
                .filter(|(at, _)| mask >> at & 1 == 1);
            all.map(|(at, count)| (Uuid::from_u128(at as u128 + 1), *count))
                .collect()
        };
        assignor.assign(&Inputs {
            subscriptions: masks.iter().map(topics).collect(),
            members: (0..masks.len())
                .map(|at| (at, previous.get(at).unwrap_or(&none)))
                .collect(),
        })
    }

    #[test]
    fn range_co_partitions_topics() {
        let targets = assign(Assignor::Range, &[5, 5], &[3, 3], &[]);
        let indexes = |at: usize| Vec::from_iter(targets[at].iter().map(|it| it.1));
        assert_eq!(
            (indexes(0), indexes(1)),
            (vec![0, 1, 2, 0, 1, 2], vec![3, 4, 3, 4])
        );
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn each_subscribed_partition_has_one_subscriber(
            counts in vec(1..20, 4), before in vec(0..16_u8, 0..8), masks in vec(0..16_u8, 1..8),
        ) {
            let previous = assign(Assignor::Uniform, &[12; 4], &before, &[]);
            let subscribes = |at: usize, topic: &Uuid| masks[at] >> (topic.as_u128() - 1) & 1 == 1;
            let wanted = (0..4).filter(|at| masks.iter().any(|mask| mask >> at & 1 == 1));
            let wanted: i32 = wanted.map(|at| counts[at]).sum();
            for assignor in [Assignor::Uniform, Assignor::Range] {
                let targets = assign(assignor, &counts, &masks, &previous);
                prop_assert_eq!(targets.iter().map(Partitions::len).sum::<usize>(), wanted as usize);
                prop_assert_eq!(Partitions::from_iter(targets.iter().flatten().copied()).len(), wanted as usize);
                for (at, target) in targets.iter().enumerate() {
                    for (topic, index) in target {
                        prop_assert!(subscribes(at, topic) && *index < counts[topic.as_u128() as usize - 1]);
                        let mut others = (0..masks.len()).filter(|other| subscribes(*other, topic));
                        let is_balanced = others.all(|other| targets[other].len() + 1 >= target.len());
                        prop_assert!(is_balanced || assignor == Assignor::Range);
                    }
                }
            }
        }

        #[test]
        fn uniform_moves_only_what_a_join_or_leave_requires(counts in vec(1..40, 3), size in 2..9_usize) {
            let before = assign(Assignor::Uniform, &counts, &vec![7; size], &[]);
            let joined = assign(Assignor::Uniform, &counts, &vec![7; size + 1], &before);
            prop_assert!(before.iter().zip(&joined).all(|(old, new)| new.is_subset(old)));
            prop_assert_eq!(joined[size].len(), counts.iter().sum::<i32>() as usize / (size + 1));
            let left = assign(Assignor::Uniform, &counts, &vec![7; size - 1], &before);
            prop_assert!(before.iter().zip(&left).all(|(old, new)| old.is_subset(new)));
        }
    }
}
