//! How a shard reacts to low disk [space](crate::space).

use std::sync::Arc;

use super::Shard;
use crate::space::{Level, Space};

/// How often retention runs while the free space is close to the floor.
const TIGHT_RETENTION_INTERVAL_MS: u64 = 1_000;
/// How long the frequent retention continues after space has recovered. Otherwise the first shard
/// to free some space would stop it on the others.
const TIGHT_RETENTION_LINGER_MS: u64 = 60_000;

#[derive(Default)]
pub(super) struct SpaceGuard {
    pub space: Option<Arc<Space>>,
    /// The disk space level at the last tick.
    seen: Level,
    tight_at_ms: Option<i64>,
    freed_at_ms: i64,
}

impl SpaceGuard {
    pub fn level(&self) -> Level {
        self.space.as_deref().map_or(Level::Enough, Space::level)
    }

    pub fn is_tight(&self) -> bool {
        self.space.as_deref().is_some_and(Space::is_tight)
    }
}

impl Shard {
    /// Makes the shard's partitions keep the free space above the floor of `space`. The shard must
    /// have been opened on [`Space::disk`], and have no partitions yet.
    pub fn guard_space(&mut self, space: Arc<Space>) {
        self.guard.space = Some(space);
    }

    pub(super) fn tick_space(&mut self, now_ms: i64) {
        let Some(space) = &self.guard.space else {
            return;
        };
        space.tick(now_ms);
        let level = space.level();
        if std::mem::replace(&mut self.guard.seen, level) != level {
            // Wake all partitions: leaders may have to transfer their leadership, and followers
            // must report the new level in their responses.
            self.for_all(now_ms, move |shard, id| {
                if shard.partition(id).is_some() {
                    shard.wake(id);
                }
            });
        }
        let guard = &mut self.guard;
        let is_tight = guard.is_tight();
        let is_recent = |at_ms: &i64| now_ms.abs_diff(*at_ms) < TIGHT_RETENTION_LINGER_MS;
        guard.tight_at_ms = is_tight
            .then_some(now_ms)
            .or(guard.tight_at_ms.filter(is_recent));
        let is_due = now_ms.abs_diff(guard.freed_at_ms) >= TIGHT_RETENTION_INTERVAL_MS;
        if is_due && guard.tight_at_ms.is_some() {
            guard.freed_at_ms = now_ms;
            self.blocking_tasks.to_maintain.extend(self.by_key.values());
            if let Some(journal) = self.journal.as_mut().filter(|_| is_tight) {
                journal.release_space();
            }
        }
    }
}
