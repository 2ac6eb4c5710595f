//! Shares out the reads for followers that lag.
//!
//! A broker that returns lacks entries of all its partitions. They take turns, one message each,
//! and together have only a few messages under way to that broker. So the backlog fills neither the
//! queue that live partitions use, too, nor the other broker's memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use super::{Lane, Shard};
use crate::replication::group::{Fetched, Wanted};
use crate::shard::event::PartitionId;
use crate::shard::partition::Partition;

/// The bytes of this many full messages may be read or unacknowledged, for each other broker.
const WINDOW_MESSAGES: u64 = 4;

/// A small message counts as this part of a full one, since it costs the follower a sync.
const SMALL_MESSAGES_PER_FULL: u64 = 8;

/// A message that is not acknowledged within this many ticks may be lost, and no longer counts.
const PATIENCE_TICKS: u32 = 10;

/// By the Raft id of the other broker.
#[derive(Default)]
pub(super) struct CatchUp(BTreeMap<u64, Window>);

#[derive(Default)]
struct Window {
    queue: VecDeque<PartitionId>,
    /// The partitions that are in the queue or being read.
    wanted: BTreeSet<PartitionId>,
    reading: u64,
    sent: Vec<Sent>,
}

struct Sent {
    partition: PartitionId,
    indexes: RangeInclusive<u64>,
    bytes: u64,
    ticks: u32,
}

impl CatchUp {
    pub fn tick(&mut self) {
        for window in self.0.values_mut() {
            window.sent.retain_mut(|sent| {
                sent.ticks += 1;
                sent.ticks < PATIENCE_TICKS
            });
        }
    }
}

impl Window {
    fn next(&mut self, message_bytes: u64) -> Option<PartitionId> {
        let least = message_bytes / SMALL_MESSAGES_PER_FULL;
        let sent: u64 = self.sent.iter().map(|sent| sent.bytes.max(least)).sum();
        let has_room = sent.div_ceil(message_bytes.max(1)) + self.reading < WINDOW_MESSAGES;
        self.queue.pop_front_if(|_| has_room)
    }
}

impl Shard {
    /// Queues the reads that a partition's group waits for, and forgets its acknowledged messages.
    pub(super) fn note_wanted(&mut self, id: PartitionId) {
        let partition = self.partitions.get_mut(id.0 as usize);
        let Some(group) = partition.and_then(|slot| slot.as_mut()?.group()) else {
            return;
        };
        for (member, window) in &mut self.catch_up.0 {
            window
                .sent
                .retain(|sent| sent.partition != id || group.awaits(*member, &sent.indexes));
        }
        for Wanted { member, is_urgent } in group.take_wanted() {
            let window = self.catch_up.0.entry(member).or_default();
            match (window.wanted.insert(id), is_urgent) {
                (true, true) => window.queue.push_front(id),
                (true, false) => window.queue.push_back(id),
                (false, _) => {}
            }
        }
    }

    pub(super) fn begin_reads(&mut self) {
        let mut windows = std::mem::take(&mut self.catch_up.0);
        for (&member, window) in &mut windows {
            while let Some(id) = window.next(self.settings.message_bytes_max) {
                let group = self.partition(id).and_then(Partition::group);
                let Some(read) = group.and_then(|group| group.read_for(member)) else {
                    // If the partition is only away, Raft asks again at its next heartbeat.
                    window.wanted.remove(&id);
                    continue;
                };
                window.reading += 1;
                self.chore(Lane::Reads, move || {
                    let fetched = read();
                    move |shard: &mut Self, now_ms| shard.fetched(id, member, fetched, now_ms)
                });
            }
        }
        self.catch_up.0 = windows;
    }

    fn fetched(&mut self, id: PartitionId, member: u64, fetched: Fetched, now_ms: i64) {
        let window = self.catch_up.0.entry(member).or_default();
        window.reading -= 1;
        window.wanted.remove(&id);
        window.sent.push(Sent {
            partition: id,
            indexes: fetched.indexes(),
            bytes: fetched.bytes,
            ticks: 0,
        });
        self.when_here(id, now_ms, move |shard, now_ms| {
            if let Some(group) = shard.partition(id).and_then(Partition::group) {
                group.send_fetched(member, fetched, now_ms);
            }
            shard.activate(id);
        });
    }
}
