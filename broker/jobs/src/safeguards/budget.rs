//! The memory budget that all jobs of a broker share.
//!
//! A job that waits keeps its state. So other jobs cannot have the same limit as the largest one,
//! or they would all wait with it:
//!
//! - The largest job may use what the others leave of the budget.
//! - The others together may use what the largest leaves, and a reserve of a quarter of the budget.
//! - Every merge task may use its part of an eighth of the budget, so that small jobs go on even if
//!   two large ones wait.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The state sizes of a broker's jobs.
#[derive(Debug, Default)]
pub struct StateBudget {
    usage: Mutex<Usage>,
    /// Each task that restores its state has a clone.
    restores: Arc<()>,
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

/// A merge task's part of the budget. Dropping it frees that part.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Arc<StateBudget>,
    job: String,
    bytes: usize,
}

impl StateBudget {
    pub(crate) fn join(self: Arc<StateBudget>, job: &str) -> Share {
        let mut usage = self.lock();
        usage.tasks += 1;
        usage.jobs.entry(job.to_owned()).or_default().tasks += 1;
        drop(usage);
        Share {
            budget: self,
            job: job.to_owned(),
            bytes: 0,
        }
    }

    /// The memory that each job could take in addition, if all took the same.
    pub(crate) fn spare_bytes(&self, budget_bytes: usize) -> usize {
        let usage = self.lock();
        budget_bytes.saturating_sub(usage.bytes) / usage.jobs.len().max(1)
    }

    /// Hold the result until the task's share has the size of its state.
    pub(crate) fn begin_restore(&self) -> Arc<()> {
        Arc::clone(&self.restores)
    }

    fn lock(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Share {
    /// Records the size of the task's state.
    pub fn set(&mut self, bytes: usize) {
        if bytes == self.bytes {
            return;
        }
        let mut usage = self.budget.lock();
        usage.bytes = usage.bytes - self.bytes + bytes;
        if let Some(job) = usage.jobs.get_mut(&self.job) {
            job.bytes = job.bytes - self.bytes + bytes;
        }
        self.bytes = bytes;
    }

    /// True if the task is large, and would grow into memory that other jobs are about to restore.
    pub fn awaits_restores(&self, budget_bytes: usize) -> bool {
        self.bytes > budget_bytes / 16 && Arc::strong_count(&self.budget.restores) > 1
    }

    /// The size that the task's state may have now, if the budget is `budget_bytes`.
    pub fn bytes_max(&self, budget_bytes: usize) -> usize {
        let usage = self.budget.lock();
        let mut of_others = usage.bytes - self.bytes;
        let mut available = budget_bytes;
        // Far from the budget it does not matter which job is the largest.
        let is_tight = usage.bytes > budget_bytes / 2;
        let largest = is_tight.then(|| usage.jobs.iter().max_by_key(|(_, job)| job.bytes));
        if let Some((_, largest)) = largest.flatten().filter(|(name, _)| **name != self.job) {
            of_others -= largest.bytes;
            available = budget_bytes
                .saturating_sub(largest.bytes)
                .saturating_add(budget_bytes / 4);
        }
        available
            .saturating_sub(of_others)
            .max(budget_bytes / 8 / usage.tasks)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0);
        let mut usage = self.budget.lock();
        usage.tasks -= 1;
        if let Some(job) = usage.jobs.get_mut(&self.job) {
            job.tasks -= 1;
            if job.tasks == 0 {
                usage.jobs.remove(&self.job);
            }
        }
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
