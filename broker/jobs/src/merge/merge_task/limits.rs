//! Gives the merger its share of the broker's memory and disk, and reports how much it uses.

use super::Running;
use super::cleaning::LOG_PER_STATE;
use crate::state::disk::measure_logs;
use crate::status::limits::{BrokerLimits, DiskUse, LimitStatus, StateStorage, full_state};

/// The size limit, per stage, for closed windows that are kept for revision by late records.
const CLOSED_BYTES_MAX: usize = 1 << 30;
/// The cache limit of a task that has only closed windows on disk, which are seldom read.
const CLOSED_CACHE_BYTES_MAX: usize = 16 << 20;

impl Running {
    /// Reports the merger's usage to the broker's budget, and applies the resulting limits.
    pub(super) fn update_limits(&mut self) -> BrokerLimits {
        let bytes = self.merger.state_bytes();
        let cluster = &self.task.cluster;
        let disk_bytes = usize::try_from(bytes.disk).unwrap_or(usize::MAX);
        self.share.set(bytes.pinned);
        let logs_per_state = LOG_PER_STATE as usize * self.replicas;
        let log_bytes = disk_bytes.saturating_mul(logs_per_state);
        (self.share).set_stored(log_bytes, bytes.memory.saturating_sub(bytes.pinned));
        let (of_all_jobs, of_disk) = (cluster.memory_bytes_max(), cluster.disk_bytes_max());
        self.cleaning.are_logs_full =
            disk_bytes > 0 && measure_logs(&**cluster, (self.task.clock)());
        let disk = DiskUse {
            bytes: disk_bytes,
            log_bytes,
            share: self.share.disk_bytes_max(of_disk) / logs_per_state,
            of_all_jobs: of_disk,
        };
        let limits = BrokerLimits {
            of_partition: cluster.state_bytes_max(),
            of_all_jobs,
            share: self.share.bytes_max(of_all_jobs),
            disk,
        };
        self.cache_bytes_max = (self.share.cache_bytes_max(of_all_jobs))
            .min(limits.of_partition.saturating_sub(bytes.pinned));
        self.share
            .set_closed(self.merger.closed_bytes().saturating_mul(logs_per_state));
        let is_only_closed = self.merger.has_only_closed_state_on_disk();
        if is_only_closed && !self.task.plan.sends_events() {
            self.cache_bytes_max = self.cache_bytes_max.min(CLOSED_CACHE_BYTES_MAX);
        }
        self.disk = disk;
        self.merger.set_state_bytes_max(limits.of_partition);
        self.merger.set_memory_bytes_max(limits.share);
        self.merger.set_cache_bytes_max(self.cache_bytes_max);
        // Enforce a full disk through the declared limit, which also counts uncached state.
        let mut declared = self.task.limits;
        if disk.is_full() && !is_only_closed {
            let fitting = bytes.logical as u128 * disk.share as u128 / disk.bytes as u128;
            let state_bytes = declared.state_bytes.unwrap_or(usize::MAX);
            declared.state_bytes = Some(state_bytes.min(fitting as usize));
        }
        self.merger.set_limits(declared);
        limits
    }

    /// The floor to request to keep closed windows within budget; see `Merger::wanted_floor`.
    pub(super) fn wanted_floor(&self) -> Option<i64> {
        self.merger.floor()?;
        let (task, disk) = (&self.task, self.disk);
        let of_stage = task
            .plan
            .layout()
            .map(|it| it.range(it.stage_of(task.internal_partition)));
        let tasks = of_stage.unwrap_or(0..task.internal_partitions).len().max(1);
        let of_budget = self.share.closed_bytes_max(disk.of_all_jobs)
            / (LOG_PER_STATE as usize * self.replicas);
        // Shrink near a declared limit, which includes superseded rows of lookup tables.
        let is_near = |limit: usize| self.merger.state_size().bytes > limit / 4 * 3;
        let must_shrink = !self.merger.has_only_closed_state_on_disk()
            && task.limits.state_bytes.is_some_and(is_near);
        let bytes_max = (CLOSED_BYTES_MAX / tasks)
            .min(of_budget)
            .min(disk.share / 2);
        self.merger
            .wanted_floor(if must_shrink { 0 } else { bytes_max })
    }

    /// Evicts from an idle task's cache if other tasks' memory use has lowered its limit.
    pub(super) fn fit_cache(&mut self) {
        if self.share.cache_bytes() > self.cache_bytes_max {
            self.merger.evict();
            self.update_limits();
        }
    }

    /// True if the cache is large enough that the task must poll for changes in its share.
    pub(super) fn has_large_cache(&self) -> bool {
        self.share.cache_bytes() > self.task.cluster.memory_bytes_max() / 256
    }

    pub(super) fn waits_for_disk(&self) -> bool {
        self.disk.is_full() && (self.pause.is_some() || self.is_interrupted)
    }

    pub(super) fn show_full_state(&self, limits: BrokerLimits) {
        let (partition, size) = (self.task.internal_partition, self.merger.state_size());
        let pinned = self.merger.state_bytes().pinned;
        let mut reason = full_state(partition, size, pinned, self.task.limits, limits);
        if self.awaits_expiry() {
            reason.push_str("; it also resumes by itself once more keys have expired than arrived");
        }
        self.task.links.pauses.set(partition, Some(reason));
    }

    pub(super) fn limit_status(&self) -> LimitStatus {
        let cluster = &self.task.cluster;
        LimitStatus {
            memory_bytes: self.merger.state_bytes().pinned,
            memory_share_bytes: Some(cluster.memory_bytes_max())
                .filter(|budget| *budget < usize::MAX)
                .map(|budget| self.share.bytes_max(budget)),
            ..LimitStatus::new(self.task.limits, cluster.state_bytes_max())
        }
    }

    /// The state's memory and disk usage, or `None` if all state is in memory.
    pub(super) fn storage_status(&self) -> Option<StateStorage> {
        let bytes = self.merger.state_bytes();
        let has_limit = bytes.disk > 0 && self.disk.of_all_jobs < usize::MAX;
        self.merger.uses_runs().then_some(StateStorage {
            memory_bytes: bytes.memory,
            disk_bytes: self.disk.bytes,
            runs: self.runs.live().len(),
            disk_share_bytes: has_limit.then_some(self.disk.share),
        })
    }
}
