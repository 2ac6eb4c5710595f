//! The budgets of memory and disk that all jobs of a broker share.
//!
//! The same rules apply to state that must stay in memory and to state on disk. A job that waits at
//! its limit keeps its state. The other jobs therefore need a different limit than the largest one,
//! or they would all wait with it:
//!
//! - The largest job may use what the others leave of the budget.
//! - The others together may use what the largest leaves, and a reserve of a quarter of the budget.
//! - Every merge task may use its part of an eighth of the budget, so that small jobs go on even if
//!   two large ones wait.
//!
//! On disk, a merge task is charged the size that its log may reach, given its state. If the
//! current size were used, tasks would wait for log space that only applying can free. A job
//! without a local task, such as a paused one, is charged the actual size of its logs.
//!
//! Caches use the remaining memory. They can always shrink, so they never make a job wait. Each
//! task with a cache may use an equal share, plus whatever the others leave unused. Closed windows
//! that are kept for late records share a quarter of the disk budget in the same way.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The minimum interval between measurements of the internal logs.
const MEASURE_INTERVAL_MS: u64 = 250;

/// The state sizes of a broker's jobs.
#[derive(Debug, Default)]
pub struct StateBudget {
    usages: Mutex<Usages>,
    /// Each task holds a clone while it restores its state, so the reference count tracks them.
    restores: Arc<()>,
}

#[derive(Debug, Default)]
struct Usages {
    memory: Usage,
    disk: Usage,
    /// The log sizes of jobs without a local task. Each counts as one task in `disk`.
    idle_logs: BTreeMap<String, usize>,
    are_logs_full: bool,
    measured_at_ms: Option<i64>,
    cache_bytes: usize,
    /// The number of tasks whose cache is not empty, or that have runs.
    caches: usize,
    /// The size that the logs of closed windows may reach, and the number of tasks that have any.
    closed_bytes: usize,
    closed_tasks: usize,
    #[cfg(test)]
    cache_bytes_max: Option<usize>,
}

#[derive(Debug, Default)]
struct Usage {
    jobs: BTreeMap<String, JobUsage>,
    bytes: usize,
    tasks: usize,
}

#[derive(Debug, Default)]
struct JobUsage {
    bytes: usize,
    tasks: usize,
}

/// A merge task's share of the budgets, which is released on drop.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Arc<StateBudget>,
    job: String,
    bytes: usize,
    cache_bytes: usize,
    disk_bytes: usize,
    closed_bytes: usize,
}

impl StateBudget {
    pub(crate) fn join(self: Arc<StateBudget>, job: &str) -> Share {
        let mut usages = self.lock();
        if let Some(bytes) = usages.idle_logs.remove(job) {
            usages.disk.change(job, bytes, 0);
            usages.disk.leave(job);
        }
        usages.memory.join(job);
        usages.disk.join(job);
        drop(usages);
        Share {
            budget: self,
            job: job.to_owned(),
            bytes: 0,
            cache_bytes: 0,
            disk_bytes: 0,
            closed_bytes: 0,
        }
    }

    /// The unused memory budget, divided equally among the jobs.
    pub(crate) fn spare_bytes(&self, budget_bytes: usize) -> usize {
        let usage = &self.lock().memory;
        budget_bytes.saturating_sub(usage.bytes) / usage.jobs.len().max(1)
    }

    /// Marks a restore as in progress. Hold the guard until the task's share includes its state.
    pub(crate) fn begin_restore(&self) -> Arc<()> {
        Arc::clone(&self.restores)
    }

    /// True if a measurement is due. The caller must then call [`StateBudget::set_logs`].
    pub(crate) fn claim_measurement(&self, now_ms: i64) -> bool {
        let at_ms = &mut self.lock().measured_at_ms;
        let is_due = at_ms.is_none_or(|at_ms| now_ms.abs_diff(at_ms) >= MEASURE_INTERVAL_MS);
        if is_due {
            *at_ms = Some(now_ms);
        }
        is_due
    }

    /// Records the size of the logs that this broker leads, by job.
    pub(crate) fn set_logs(&self, mut logs: BTreeMap<String, usize>, are_full: bool) {
        let mut usages = self.lock();
        for (job, bytes) in std::mem::take(&mut usages.idle_logs) {
            usages.disk.change(&job, bytes, 0);
            usages.disk.leave(&job);
        }
        logs.retain(|job, _| !usages.disk.jobs.contains_key(job));
        for (job, bytes) in &logs {
            usages.disk.join(job);
            usages.disk.change(job, 0, *bytes);
        }
        (usages.idle_logs, usages.are_logs_full) = (logs, are_full);
    }

    pub(crate) fn are_logs_full(&self) -> bool {
        self.lock().are_logs_full
    }

    #[cfg(test)]
    pub(crate) fn limit_caches(&self, bytes: usize) {
        self.lock().cache_bytes_max = Some(bytes);
    }

    fn lock(&self) -> MutexGuard<'_, Usages> {
        self.usages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Share {
    /// Records the size of the state that must stay in memory.
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            let memory = &mut self.budget.lock().memory;
            memory.change(&self.job, self.bytes, bytes);
            self.bytes = bytes;
        }
    }

    /// Records the size that the task's logs may reach, and the size of its cache.
    pub fn set_stored(&mut self, disk_bytes: usize, cache_bytes: usize) {
        if (disk_bytes, cache_bytes) == (self.disk_bytes, self.cache_bytes) {
            return;
        }
        let mut usages = self.budget.lock();
        usages.disk.change(&self.job, self.disk_bytes, disk_bytes);
        usages.cache_bytes = usages.cache_bytes - self.cache_bytes + cache_bytes;
        usages.caches -= usize::from(self.has_cache());
        (self.disk_bytes, self.cache_bytes) = (disk_bytes, cache_bytes);
        usages.caches += usize::from(self.has_cache());
    }

    /// Records the size that the logs of the task's closed windows may reach.
    pub fn set_closed(&mut self, bytes: usize) {
        if bytes != self.closed_bytes {
            let mut usages = self.budget.lock();
            usages.closed_bytes = usages.closed_bytes - self.closed_bytes + bytes;
            usages.closed_tasks =
                usages.closed_tasks - usize::from(self.closed_bytes > 0) + usize::from(bytes > 0);
            self.closed_bytes = bytes;
        }
    }

    /// The limit for the log size of the task's closed windows, given the disk budget.
    pub fn closed_bytes_max(&self, budget_bytes: usize) -> usize {
        let (usages, available) = (self.budget.lock(), budget_bytes / 4);
        let unused = available.saturating_sub(usages.closed_bytes - self.closed_bytes);
        unused.max(available / usages.closed_tasks.max(1))
    }

    fn has_cache(&self) -> bool {
        self.cache_bytes > 0 || self.disk_bytes > 0
    }

    pub fn cache_bytes(&self) -> usize {
        self.cache_bytes
    }

    /// True if the task is large and should wait, to leave memory for jobs that are still
    /// restoring.
    pub fn awaits_restores(&self, budget_bytes: usize) -> bool {
        self.bytes > budget_bytes / 16 && Arc::strong_count(&self.budget.restores) > 1
    }

    /// The current limit for the task's in-memory state, given the memory budget.
    pub fn bytes_max(&self, budget_bytes: usize) -> usize {
        let memory = &self.budget.lock().memory;
        memory.bytes_max(&self.job, self.bytes, budget_bytes)
    }

    /// The current limit for the task's logs, given the disk budget.
    pub fn disk_bytes_max(&self, budget_bytes: usize) -> usize {
        let disk = &self.budget.lock().disk;
        disk.bytes_max(&self.job, self.disk_bytes, budget_bytes)
    }

    /// The current limit for the task's cache, given the memory budget.
    pub fn cache_bytes_max(&self, budget_bytes: usize) -> usize {
        let usages = self.budget.lock();
        #[cfg(test)]
        if let Some(bytes) = usages.cache_bytes_max {
            return bytes;
        }
        // Always allow caches an eighth: without one, each change would be flushed as its own run.
        let available = (budget_bytes.saturating_sub(usages.memory.bytes)).max(budget_bytes / 8);
        let caches = usages.caches + usize::from(!self.has_cache());
        let unused = available.saturating_sub(usages.cache_bytes - self.cache_bytes);
        unused.max(available / caches)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0);
        self.set_stored(0, 0);
        self.set_closed(0);
        let mut usages = self.budget.lock();
        usages.memory.leave(&self.job);
        usages.disk.leave(&self.job);
    }
}

impl Usage {
    fn join(&mut self, job: &str) {
        self.tasks += 1;
        self.jobs.entry(job.to_owned()).or_default().tasks += 1;
    }

    fn leave(&mut self, name: &str) {
        self.tasks -= 1;
        if let Some(job) = self.jobs.get_mut(name) {
            job.tasks -= 1;
            if job.tasks == 0 {
                self.jobs.remove(name);
            }
        }
    }

    fn change(&mut self, job: &str, before: usize, now: usize) {
        self.bytes = self.bytes - before + now;
        if let Some(job) = self.jobs.get_mut(job) {
            job.bytes = job.bytes - before + now;
        }
    }

    /// The size limit for a task of `job` that currently uses `bytes`.
    fn bytes_max(&self, job: &str, bytes: usize, budget_bytes: usize) -> usize {
        let mut of_others = self.bytes - bytes;
        let mut available = budget_bytes;
        // Search for the largest job only above half of the budget. Below that, it does not matter.
        let is_tight = self.bytes > budget_bytes / 2;
        let largest = is_tight.then(|| self.jobs.iter().max_by_key(|(_, job)| job.bytes));
        if let Some((_, largest)) = largest.flatten().filter(|(name, _)| *name != job) {
            of_others -= largest.bytes;
            available = budget_bytes
                .saturating_sub(largest.bytes)
                .saturating_add(budget_bytes / 4);
        }
        available
            .saturating_sub(of_others)
            .max(budget_bytes / 8 / self.tasks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: usize = 9_600;

    fn shares(tasks: &[(&str, usize)]) -> Vec<Share> {
        let budget = Arc::new(StateBudget::default());
        let join = |(job, bytes): &(&str, usize)| {
            let mut share = Arc::clone(&budget).join(job);
            share.set(*bytes);
            share
        };
        tasks.iter().map(join).collect()
    }

    fn waiting(shares: &[Share]) -> Vec<&str> {
        let waiting = shares
            .iter()
            .filter(|share| share.bytes > share.bytes_max(BUDGET));
        waiting.map(|share| share.job.as_str()).collect()
    }

    #[test]
    fn only_the_largest_job_waits_until_another_frees_memory() {
        let mut shares = shares(&[("large", 3_000), ("large", 3_000), ("small", 4_000)]);
        assert_eq!(waiting(&shares), ["large", "large"]);
        shares.pop();
        assert!(waiting(&shares).is_empty());
    }

    #[test]
    fn a_small_job_goes_on_beside_two_that_have_used_up_the_reserve() {
        let shares = shares(&[("first", 11_000), ("second", 2_500), ("small", 300)]);
        assert_eq!(waiting(&shares), ["first", "second"]);
    }

    #[test]
    fn a_full_cache_stops_no_job_and_gives_way_to_other_state() {
        let mut shares = shares(&[("totals", 0), ("keys", 0), ("windows", 0)]);
        let mut fill = |at: usize| {
            let bytes = shares[at].cache_bytes_max(BUDGET);
            shares[at].set_stored(1, bytes);
            bytes
        };
        assert_eq!([0, 1, 0].map(&mut fill), [BUDGET, BUDGET / 2, BUDGET / 2]);
        assert_eq!(shares[2].bytes_max(BUDGET), BUDGET);
        shares[2].set(BUDGET / 2);
        assert_eq!(shares[0].cache_bytes_max(BUDGET), BUDGET / 4);
        shares[1].set_stored(1, 100);
        assert_eq!(shares[0].cache_bytes_max(BUDGET), BUDGET / 2 - 100);
    }

    #[test]
    fn jobs_that_grow_one_after_another_stay_near_the_budget() {
        let names: Vec<String> = (0..20).map(|number| number.to_string()).collect();
        let mut shares = shares(
            &names
                .iter()
                .map(|name| (name.as_str(), 0))
                .collect::<Vec<_>>(),
        );
        for share in &mut shares {
            while share.bytes < share.bytes_max(BUDGET) {
                share.set(share.bytes + 10);
            }
        }
        let total: usize = shares.iter().map(|share| share.bytes).sum();
        assert!((BUDGET..=BUDGET * 11 / 8).contains(&total), "{total}");
    }
}
