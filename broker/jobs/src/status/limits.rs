//! The limits on a job's state, for its status: how much of each is used, and the remedy at the
//! limit.

use serde::{Deserialize, Serialize};
use streamgauge_config::{
    AGGREGATION_DISK_BYTES_MAX, AGGREGATION_MEMORY_BYTES_MAX, AGGREGATION_STATE_BYTES_MAX,
};
use streamgauge_logical_plan::declaration::Limits;
use streamgauge_stream::state::size::StateSize;

use super::{JobStatus, MergeStatus};

/// The fraction of a limit at which the job's status starts to warn.
const NEAR: f64 = 0.8;

/// The limits of one internal partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitStatus {
    pub state_bytes: Option<usize>,
    pub groups: Option<usize>,
    /// The limit on a partition's state that is configured on the broker holding it.
    pub broker_state_bytes: Option<usize>,
    /// The bytes that the state is charged in the memory budget of the broker's jobs.
    pub memory_bytes: usize,
    /// How much of the memory budget the partition may use, given the other jobs' current usage.
    pub memory_share_bytes: Option<usize>,
}

impl LimitStatus {
    pub fn new(declared: Limits, broker_state_bytes: usize) -> LimitStatus {
        LimitStatus {
            state_bytes: declared.state_bytes,
            groups: declared.groups,
            broker_state_bytes: Some(broker_state_bytes),
            ..LimitStatus::default()
        }
    }
}

/// How an internal partition's state is split between memory and disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StateStorage {
    /// The size of the cache, plus that of the state that must stay in memory.
    pub memory_bytes: usize,
    /// The size of the runs, and their number.
    pub disk_bytes: usize,
    pub runs: usize,
    /// How large the runs may get under the broker's limit on disk, given the other jobs.
    pub disk_share_bytes: Option<usize>,
}

impl MergeStatus {
    /// The memory that the state takes.
    pub fn memory_bytes(&self) -> usize {
        self.storage.map_or(self.state_bytes, |it| it.memory_bytes)
    }

    /// The size of the state on disk.
    pub fn disk_bytes(&self) -> usize {
        self.storage.map_or(0, |it| it.disk_bytes)
    }

    /// The bytes of state that count towards the broker's per-partition limit.
    fn pinned_bytes(&self) -> usize {
        match self.storage {
            Some(_) => self.limits.memory_bytes.min(self.state_bytes),
            None => self.state_bytes,
        }
    }
}

/// A job's usage of a limit that pauses the job when it is reached.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitUse {
    /// The name of the limit: a field of the declaration, or a broker setting.
    pub limit: String,
    pub used: u64,
    /// The limit's value. For the shared memory budget, the part that the other jobs leave.
    pub max: u64,
}

impl LimitUse {
    pub fn new(limit: impl Into<String>, used: u64, max: u64) -> LimitUse {
        LimitUse {
            limit: limit.into(),
            used,
            max,
        }
    }
}

/// How much of a limit the fullest partition takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The name of the limit: a field of the declaration, or a broker setting.
    pub name: &'static str,
    pub partition: i32,
    pub used: usize,
    pub limit: usize,
}

impl Usage {
    pub fn share(&self) -> f64 {
        self.used as f64 / self.limit.max(1) as f64
    }
}

/// The usage of each of the job's own limits, and of its share of the disk.
pub fn usages(job: &JobStatus) -> impl Iterator<Item = Usage> {
    let usages = [
        fullest(job, Limits::STATE, |merge| {
            (merge.state_bytes, merge.limits.state_bytes)
        }),
        fullest(job, Limits::GROUPS, |merge| {
            (merge.groups, merge.limits.groups)
        }),
        fullest(job, AGGREGATION_STATE_BYTES_MAX, |merge| {
            (merge.pinned_bytes(), merge.limits.broker_state_bytes)
        }),
        fullest(job, AGGREGATION_DISK_BYTES_MAX, |merge| {
            let share = merge.storage.and_then(|it| it.disk_share_bytes);
            (merge.disk_bytes(), share)
        }),
    ];
    usages.into_iter().flatten()
}

/// The limit that the job is nearest to, including the memory budget that all jobs share.
pub(crate) fn nearest(job: &JobStatus) -> Option<LimitUse> {
    let of_budget = fullest(job, AGGREGATION_MEMORY_BYTES_MAX, |merge| {
        (merge.limits.memory_bytes, merge.limits.memory_share_bytes)
    });
    let all = usages(job).chain(of_budget);
    let usage = all.max_by(|one, other| one.share().total_cmp(&other.share()))?;
    Some(LimitUse::new(
        usage.name,
        usage.used as u64,
        usage.limit as u64,
    ))
}

/// The partition that is closest to limit `name`. `read` returns a partition's usage and limit.
fn fullest(
    job: &JobStatus,
    name: &'static str,
    read: fn(&MergeStatus) -> (usize, Option<usize>),
) -> Option<Usage> {
    let all = job.merges.iter().filter_map(|(&partition, merge)| {
        let (used, limit) = read(merge);
        Some(Usage {
            name,
            partition,
            used,
            limit: limit?,
        })
    });
    all.max_by(|one, other| one.share().total_cmp(&other.share()))
}

/// Advice for a running job that is near a limit, or whose declared limit exceeds the broker's.
pub(crate) fn on_limits(job: &JobStatus) -> impl Iterator<Item = String> {
    let near = usages(job)
        .filter(|usage| usage.share() >= NEAR)
        .map(|usage| {
            format!(
                "Partition {} is at {:.0} % of {}; past it, the job waits until that is raised.",
                usage.partition,
                usage.share() * 100.0,
                usage.name
            )
        });
    let capped = job.merges.values().find_map(|merge| {
        let of_broker = merge.limits.broker_state_bytes?;
        // Skip partitions with state on disk, which the broker's setting does not limit.
        (merge.pinned_bytes() == merge.state_bytes).then_some(())?;
        (of_broker < merge.limits.state_bytes?).then(|| {
            format!(
                "The job cannot use all of {}: {AGGREGATION_STATE_BYTES_MAX} is {of_broker}.",
                Limits::STATE
            )
        })
    });
    near.chain(capped)
}

/// The limits that a broker sets on the state of a merge task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BrokerLimits {
    pub of_partition: usize,
    pub of_all_jobs: usize,
    /// The part of `of_all_jobs` that the task may currently use.
    pub share: usize,
    pub disk: DiskUse,
}

/// A merge task's state on disk, and its limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DiskUse {
    pub bytes: usize,
    /// The disk space that all replicas of the task's log may take for this state.
    pub log_bytes: usize,
    /// The broker's disk limit for the internal logs of all jobs.
    pub of_all_jobs: usize,
    /// The size that this task's state may currently have on disk.
    pub share: usize,
}

impl DiskUse {
    pub fn is_full(self) -> bool {
        self.bytes > self.share
    }
}

impl BrokerLimits {
    /// True if a task that had to wait under the `earlier` limits should try again.
    pub fn supersedes(self, earlier: BrokerLimits) -> bool {
        (self.of_partition, self.of_all_jobs) != (earlier.of_partition, earlier.of_all_jobs)
            || self.share > earlier.share
            || self.disk.of_all_jobs != earlier.disk.of_all_jobs
            || (earlier.disk.is_full() && !self.disk.is_full())
    }
}

/// The status reason for a job that waits at a limit, with the remedy. `pinned_bytes` is the part
/// of its state that must stay in memory.
pub(crate) fn full_state(
    internal_partition: i32,
    mut size: StateSize,
    pinned_bytes: usize,
    declared: Limits,
    broker: BrokerLimits,
) -> String {
    let exceeded = size.exceeded(declared);
    if exceeded.is_none() {
        if broker.disk.is_full() {
            return full_disk(internal_partition, size, broker.disk);
        }
        size.bytes = size.bytes.min(pinned_bytes);
    }
    let ((name, limit), remedy) = match exceeded {
        Some(limit) => (limit, "apply the declaration with a higher limit"),
        None if size.bytes > broker.of_partition => (
            (AGGREGATION_STATE_BYTES_MAX, broker.of_partition),
            "raise that setting",
        ),
        None => (
            (AGGREGATION_MEMORY_BYTES_MAX, broker.of_all_jobs),
            "that is for all jobs of the broker together, and a group or key above 8 MiB counts \
             three times, so raise it or pause another job",
        ),
    };
    format!(
        "limit reached: the state of partition {internal_partition} takes {} bytes, for {} groups \
         in {} open windows, and {name} is {limit}; {remedy}, and the job resumes at once",
        size.bytes, size.groups, size.windows
    )
}

fn full_disk(internal_partition: i32, size: StateSize, disk: DiskUse) -> String {
    format!(
        "limit reached: the state of partition {internal_partition} takes {} bytes on disk, for {} \
         groups, which needs {} bytes for the replicas of its log, and \
         {AGGREGATION_DISK_BYTES_MAX} is {}; that is for all jobs of the broker together, also \
         paused ones, so raise it or delete another job, and the job resumes at once",
        disk.bytes, size.groups, disk.log_bytes, disk.of_all_jobs
    )
}

/// The status reason for a task that cannot read its runs, because its broker has no replica.
pub(crate) fn no_replica(internal_partition: i32, broker: i32) -> String {
    format!(
        "the state of partition {internal_partition} is on disk, and broker {broker} has no \
         replica of it; the job goes on once the leader of that internal partition runs jobs"
    )
}

/// The status reason for a task that lacks the disk space to compact its runs.
pub(crate) fn no_room(internal_partition: i32, broker: i32, bytes: u64) -> String {
    format!(
        "broker {broker} needs {bytes} bytes of free disk space above its floor to compact the \
         state of partition {internal_partition}; delete topics or records, or enlarge the disk, \
         and the job resumes at once"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_fullest_partition_and_a_limit_that_cannot_be_reached() {
        let said = |groups: [usize; 3], broker_state_bytes| {
            let declared = Limits {
                state_bytes: Some(500),
                groups: Some(100),
            };
            let limits = LimitStatus::new(declared, broker_state_bytes);
            let merges = groups.map(|groups| MergeStatus {
                groups,
                limits,
                ..MergeStatus::default()
            });
            let job = JobStatus {
                merges: (0..).zip(merges).collect(),
                ..JobStatus::default()
            };
            on_limits(&job).collect::<String>()
        };
        assert_eq!(said([79; 3], 500), "");
        assert!(said([80, 90, 0], 500).starts_with("Partition 1 is at 90 % of limits.groups_"));
        assert!(said([0; 3], 499).ends_with("state.max.bytes is 499."));
    }

    #[test]
    fn the_nearest_limit_may_be_the_share_of_the_memory_budget() {
        let nearest_with = |memory_share_bytes| {
            let declared = Limits {
                state_bytes: None,
                groups: Some(100),
            };
            let merge = MergeStatus {
                groups: 50,
                state_bytes: 300,
                limits: LimitStatus {
                    memory_bytes: 360,
                    memory_share_bytes,
                    ..LimitStatus::new(declared, 1_000)
                },
                ..MergeStatus::default()
            };
            nearest(&JobStatus {
                merges: [(0, MergeStatus::default()), (1, merge)].into(),
                ..JobStatus::default()
            })
        };
        let of_groups = LimitUse::new(Limits::GROUPS, 50, 100);
        assert_eq!(nearest_with(Some(4_000)), Some(of_groups));
        let of_budget = LimitUse::new(AGGREGATION_MEMORY_BYTES_MAX, 360, 400);
        assert_eq!(nearest_with(Some(400)), Some(of_budget));
        assert_eq!(nearest(&JobStatus::default()), None);
    }
}
