//! Which partitions of an internal topic this broker coordinates, and since which leader epoch.

use streamgauge_replica::shard::handle::PartitionHandle;

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, PoisonError};

/// The partitions whose coordinators run here, each with the leader epoch in which its coordinator
/// was started.
#[derive(Debug, Default)]
pub struct Taken(Mutex<HashMap<i32, i32>>);

impl Taken {
    /// Calls `take_up` for partitions that this broker has started to lead, and `lay_down` for
    /// those that it no longer leads. If the leader epoch has changed, it calls `lay_down` and then
    /// `take_up`.
    ///
    /// `partitions` lists the partitions with a local replica. It is called under the lock, since a
    /// stale list would stop coordinators that another caller has just started.
    pub fn follow(
        &self,
        partitions: impl FnOnce() -> Vec<PartitionHandle>,
        mut take_up: impl FnMut(i32, i32, PartitionHandle),
        mut lay_down: impl FnMut(i32),
    ) {
        let mut taken = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut here = HashSet::new();
        for partition in partitions() {
            let view = partition.view();
            let index = view.key().index;
            here.insert(index);
            let epoch = view.is_serving().then(|| view.leader_epoch());
            match (taken.get(&index).copied(), epoch) {
                (before, Some(epoch)) if before != Some(epoch) => {
                    if before.is_some() {
                        lay_down(index);
                    }
                    taken.insert(index, epoch);
                    take_up(index, epoch, partition);
                }
                (Some(_), None) => {
                    lay_down(index);
                    taken.remove(&index);
                }
                _ => {}
            }
        }
        // Stop the coordinators of partitions that no longer have a replica on this broker.
        taken.retain(|index, _| {
            let stays = here.contains(index);
            if !stays {
                lay_down(*index);
            }
            stays
        });
    }

    /// Calls `lay_down` for all partitions.
    pub fn lay_down_all(&self, lay_down: impl FnMut(i32)) {
        let mut taken = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        taken.drain().map(|(index, _)| index).for_each(lay_down);
    }
}
