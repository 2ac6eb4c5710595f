//! Schedules the log reads for lagging followers.
//!
//! A broker that was down lacks entries of all its partitions. These are served round-robin, one
//! message each, with only a few messages in flight to that broker in total. So the backlog fills
//! neither the send queue, which live partitions share, nor the other broker's memory. [`Pace`]
//! sets the limit.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use super::pace::{Load, Pace};
use super::{Lane, Phase, Shard};
use crate::replication::group::{Fetched, Wanted};
use crate::shard::backlogs::Backlogs;
use crate::shard::event::PartitionId;
use crate::shard::partition::Partition;

/// An unacknowledged message is presumed lost after this many ticks, and leaves the window.
const PATIENCE_TICKS: u32 = 10;

#[derive(Default)]
pub(super) struct CatchUp {
    /// The catch-up window for each other broker, keyed by its Raft id.
    windows: BTreeMap<u64, Window>,
    pub load: Load,
}

struct Window {
    pace: Pace,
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
    pub fn tick(&mut self, backlogs: &Backlogs, shard: u32) {
        self.load.tick();
        backlogs.note_producers(shard, self.load.has_producers());
        for (&member, window) in &mut self.windows {
            let has_backlog = !window.wanted.is_empty() || !window.sent.is_empty();
            let share = backlogs.share(member, shard, has_backlog);
            window.pace.tick(&self.load, has_backlog, share);
            window.sent.retain_mut(|sent| {
                sent.ticks += 1;
                sent.ticks < PATIENCE_TICKS
            });
        }
    }
}

impl Window {
    /// Dequeues the next partition to read, with its message's size limit, if the pace allows.
    fn next(&mut self, now_ms: i64) -> Option<(PartitionId, u64)> {
        let bytes = self
            .pace
            .room(self.reading, self.sent.iter().map(|sent| sent.bytes))?;
        let id = self.queue.pop_front_if(|_| self.pace.may_begin(now_ms))?;
        Some((id, bytes))
    }
}

impl Shard {
    /// Queues the reads that a partition's group waits for, and forgets its acknowledged messages.
    pub(super) fn note_wanted(&mut self, id: PartitionId) {
        let Some(partition) = self.partitions.get_mut(&id) else {
            return;
        };
        let Some(group) = partition.group() else {
            return;
        };
        for (member, window) in &mut self.catch_up.windows {
            window
                .sent
                .retain(|sent| sent.partition != id || group.awaits(*member, &sent.indexes));
        }
        let wanted = group.take_wanted();
        if wanted.is_empty() {
            return;
        }
        let (lacks_replicas, is_metadata) = (partition.lacks_replicas(), partition.is_metadata());
        for Wanted { member, is_urgent } in wanted {
            let window = self.window_of(member);
            let is_urgent = is_urgent || lacks_replicas;
            if is_urgent {
                window.pace.hurry();
            }
            // Urgent reads go first, and so does the metadata log, from which a returning broker
            // learns its other partitions.
            match (window.wanted.insert(id), is_urgent || is_metadata) {
                (true, true) => window.queue.push_front(id),
                (true, false) => window.queue.push_back(id),
                (false, _) => {}
            }
        }
    }

    /// The time at which the earliest catch-up pause ends, so that a flush is due even without an
    /// event.
    pub fn next_flush_ms(&self) -> Option<i64> {
        let windows = self.catch_up.windows.values();
        let ends = windows.filter_map(|window| window.pace.pause_end_ms());
        ends.min().filter(|_| matches!(self.phase, Phase::Open))
    }

    pub(super) fn begin_reads(&mut self, now_ms: i64) {
        let mut windows = std::mem::take(&mut self.catch_up.windows);
        for (&member, window) in &mut windows {
            while let Some((id, bytes_max)) = window.next(now_ms) {
                let group = self.partition(id).and_then(Partition::group);
                let Some(read) = group.and_then(|group| group.read_for(member, bytes_max)) else {
                    // Drop the request. If the partition is only detached, Raft repeats it at its
                    // next heartbeat.
                    window.wanted.remove(&id);
                    continue;
                };
                window.reading += 1;
                self.blocking_task(Lane::Reads, move || {
                    let fetched = read();
                    move |shard: &mut Self, now_ms| shard.fetched(id, member, fetched, now_ms)
                });
            }
        }
        self.catch_up.windows = windows;
    }

    fn window_of(&mut self, member: u64) -> &mut Window {
        self.catch_up
            .windows
            .entry(member)
            .or_insert_with(|| Window {
                pace: Pace::new(self.settings.message_bytes_max),
                queue: VecDeque::new(),
                wanted: BTreeSet::new(),
                reading: 0,
                sent: Vec::new(),
            })
    }

    fn fetched(&mut self, id: PartitionId, member: u64, fetched: Fetched, now_ms: i64) {
        let window = self.window_of(member);
        window.reading -= 1;
        window.wanted.remove(&id);
        window.sent.push(Sent {
            partition: id,
            indexes: fetched.indexes(),
            bytes: fetched.bytes,
            ticks: 0,
        });
        window.pace.note_sent(fetched.bytes);
        self.when_here(id, now_ms, move |shard, now_ms| {
            if let Some(group) = shard.partition(id).and_then(Partition::group) {
                group.send_fetched(member, fetched, now_ms);
            }
            shard.activate(id);
        });
    }
}
