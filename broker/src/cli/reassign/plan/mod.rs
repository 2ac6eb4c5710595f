//! Decides which replicas move where. No I/O or clock.
//!
//! A plan changes each partition at most once and keeps its replication factor.

mod layout;
mod leaders;
mod replicas;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use streamgauge_client::TopicPartition;

use layout::Layout;

/// A replica up to this size counts as fitting on any disk, so that a disk shared with other data
/// does not block nearly empty topics.
const NEGLIGIBLE_BYTES: u64 = 1 << 20;
/// Brokers whose total sizes differ by no more than this always count as balanced.
const TOLERANCE_BYTES_MIN: u64 = 16 << 20;

#[derive(Clone, Debug, Default)]
pub(super) struct Broker {
    pub id: i32,
    pub rack: Option<String>,
    pub is_up: bool,
    pub is_cordoned: bool,
    /// The disk space in bytes that is available for new replicas.
    pub room: u64,
}

impl Broker {
    pub fn takes_replicas(&self) -> bool {
        self.is_up && !self.is_cordoned
    }
}

#[derive(Clone, Debug)]
pub(super) struct Partition {
    pub id: TopicPartition,
    /// The replicas' broker ids, with the preferred leader first.
    pub replicas: Vec<i32>,
    pub bytes: u64,
    /// Whether the plan must leave the partition unchanged. It still counts as load.
    pub is_fixed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Move {
    pub partition: TopicPartition,
    pub from: Vec<i32>,
    pub to: Vec<i32>,
    /// The size of one replica.
    pub bytes: u64,
}

impl Move {
    /// The brokers that get a copy. There are none if only the preferred leader changes.
    pub fn adding(&self) -> impl Iterator<Item = i32> {
        self.to.iter().copied().filter(|id| !self.from.contains(id))
    }

    pub fn copies(&self) -> bool {
        self.adding().next().is_some()
    }

    pub fn copied_bytes(&self) -> u64 {
        self.adding().map(|_| self.bytes).sum()
    }
}

/// Why a broker cannot be removed, with the first affected partition.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    Brokers(TopicPartition),
    Witness(TopicPartition),
    Racks(TopicPartition),
    Space(TopicPartition, u64),
}

pub(super) fn fits(bytes: u64, room: u64) -> bool {
    bytes <= room.max(NEGLIGIBLE_BYTES)
}

/// Plans the moves of all replicas off the broker `leaving`. No other replicas move.
pub(super) fn remove(
    brokers: &[Broker],
    partitions: &[Partition],
    leaving: i32,
    ignore_racks: bool,
) -> Result<Vec<Move>, Obstacle> {
    let mut layout = Layout::new(brokers, partitions);
    let Some(from) = layout.cordon(leaving) else {
        return Ok(Vec::new());
    };
    let targets = layout.targets();
    if let Some(pair) = partitions.iter().find(|it| it.replicas.len() == 2)
        && targets.len() < 3
    {
        return Err(Obstacle::Witness(pair.id.clone()));
    }
    let mut held: Vec<usize> = layout.movable_on(from).collect();
    // Small replicas are placed last, to even out the remaining differences.
    held.sort_by_key(|partition| Reverse(layout.bytes(*partition)));
    for partition in held {
        let (id, bytes) = (|| partitions[partition].id.clone(), layout.bytes(partition));
        let mut candidates = targets.clone();
        candidates.retain(|to| !layout.replicas(partition).contains(to));
        if candidates.is_empty() {
            return Err(Obstacle::Brokers(id()));
        }
        candidates.retain(|to| ignore_racks || layout.rack_gain(partition, from, *to) >= 0);
        if candidates.is_empty() {
            return Err(Obstacle::Racks(id()));
        }
        candidates.retain(|to| layout.has_room(partition, *to));
        let best = candidates.into_iter().min_by_key(|to| {
            let load = layout.load(*to);
            (
                Reverse(layout.rack_gain(partition, from, *to)),
                (bytes > TOLERANCE_BYTES_MIN).then_some(load.bytes),
                load.partitions.len(),
                layout.replicas_of_topic(partition, *to),
            )
        });
        let to = best.ok_or_else(|| Obstacle::Space(id(), bytes))?;
        let was_preferred = layout.replicas(partition).first() == Some(&from);
        layout.shift(partition, from, to);
        if was_preferred {
            leaders::choose(&mut layout, partition);
        }
    }
    Ok(layout.moves())
}

/// Spreads each partition over the racks, and then evens out replicas, bytes and leaders.
///
/// Each step improves one of these goals and worsens no earlier one, so the search terminates. It
/// runs until no step applies, so planning again after the moves gives an empty plan, unless they
/// have freed needed disk space.
pub(super) fn rebalance(brokers: &[Broker], partitions: &[Partition]) -> Vec<Move> {
    let mut layout = Layout::new(brokers, partitions);
    while replicas::spread_over_racks(&mut layout)
        || replicas::even_counts(&mut layout)
        || replicas::even_bytes(&mut layout)
    {}
    leaders::even(&mut layout);
    layout.moves()
}
