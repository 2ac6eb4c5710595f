//! Determines which logs each merge task uses, and opens them once their partitions have leaders.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_physical_plan::layout::Layout;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::logging;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::merge_links::{MergeLogs, MergeSetup};
use super::output::{OutputLogs, output_logs};
use crate::error::JobError;
use crate::partitions::cluster::{JobCluster, TopicInfo};
use crate::partitions::log::JobLog;
use crate::spec::JobSpec;
use crate::status::{JobState, StatusCell};

/// How often to check whether a partition has a leader.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a partition may be leaderless before the job's status reports it. Elections take less.
const LEADER_PATIENCE: Duration = Duration::from_secs(1);

/// The internal partitions after the first stage. They get exchanges, and nothing from combine.
pub fn later_stages(plan: &Plan, partitions: i32) -> Range<i32> {
    plan.layout().map_or(partitions, Layout::sources)..partitions
}

/// The derived partitions to which an internal partition writes.
pub fn targets(spec: &JobSpec, plan: &Plan, partition: i32) -> Range<i32> {
    let (first_writer, writes_own) = match plan.layout() {
        Some(layout) => (layout.writers().start, plan.writes_own_partition()),
        None => (0, spec.internal.partitions > 1),
    };
    match partition - first_writer {
        ..0 => 0..0,
        own if writes_own => own..own + 1,
        _ => 0..spec.version.partitions,
    }
}

/// The logs that the merge tasks of a job use.
pub struct JobLogs {
    pub internals: Vec<Arc<dyn JobLog>>,
    derived: Vec<Arc<dyn JobLog>>,
    sides: SideLogs,
}

/// The logs for late records and for dead letters.
type SideLogs = [Vec<Arc<dyn JobLog>>; 2];

impl JobLogs {
    pub fn all(&self) -> impl Iterator<Item = &Arc<dyn JobLog>> {
        let logs = [&self.internals, &self.derived].into_iter();
        logs.chain(&self.sides).flatten()
    }

    pub fn of_merge(&self, setup: &MergeSetup, plan: &Plan) -> Result<MergeLogs, JobError> {
        let some = |logs: &[Arc<dyn JobLog>], partitions: Range<i32>| {
            let [from, to] = [partitions.start, partitions.end].map(i32::unsigned_abs);
            let logs = logs.get(from as usize..to as usize).map(<[_]>::to_vec);
            logs.ok_or_else(|| {
                let reason = "the derived topic has fewer partitions than its internal topic";
                JobError::Permanent(reason.to_owned())
            })
        };
        let partition = setup.partition;
        Ok(merge_logs(
            setup,
            plan,
            Arc::clone(&self.internals[partition.unsigned_abs() as usize]),
            &some(&self.derived, targets(&setup.spec, plan, partition))?,
            some(&self.internals, plan.receivers(partition))?,
            &self.sides,
        ))
    }
}

fn merge_logs(
    setup: &MergeSetup,
    plan: &Plan,
    internal: Arc<dyn JobLog>,
    results: &[Arc<dyn JobLog>],
    exchanges: Vec<Arc<dyn JobLog>>,
    [late, dead_letter]: &SideLogs,
) -> MergeLogs {
    let index = setup.partition.unsigned_abs() as usize;
    MergeLogs {
        internal,
        outputs: output_logs(results, shared(late, index), shared(dead_letter, index)),
        exchanges: plan.receivers(setup.partition).zip(exchanges).collect(),
    }
}

/// Picks the side topic's partition for internal partition `index`. Several internal partitions may
/// share one, each with its own producer id.
fn shared(logs: &[Arc<dyn JobLog>], index: usize) -> Option<OutputLogs> {
    let at = index % logs.len().max(1);
    let target = Arc::clone(logs.get(at)?);
    let others = logs.iter().enumerate().filter(|(other, _)| *other != at);
    Some(OutputLogs {
        target,
        others: others.map(|(_, log)| Arc::clone(log)).collect(),
    })
}

pub struct Opening<'a> {
    pub cluster: &'a Arc<dyn JobCluster>,
    pub status: &'a StatusCell,
}

impl Opening<'_> {
    /// Opens only the logs of one merge task.
    pub async fn merge_logs(&self, setup: &MergeSetup, plan: &Plan) -> Result<MergeLogs, JobError> {
        let (spec, partition) = (&setup.spec, setup.partition);
        let name = spec.internal_name();
        let internal = self.log(&name, spec.internal, partition).await?;
        let (target_name, target) = spec.results();
        let results = self.some_logs(&target_name, target, targets(spec, plan, partition));
        let results = results.await?;
        let exchanges = self.some_logs(&name, spec.internal, plan.receivers(partition));
        let exchanges = exchanges.await?;
        let sides = self.sides(spec, plan).await?;
        Ok(merge_logs(
            setup, plan, internal, &results, exchanges, &sides,
        ))
    }

    pub async fn job_logs(
        &self,
        spec: &JobSpec,
        plan: &Plan,
        internals: Vec<Arc<dyn JobLog>>,
    ) -> Result<JobLogs, JobError> {
        let written = targets(spec, plan, spec.internal.partitions - 1).end;
        let (name, results) = spec.results();
        Ok(JobLogs {
            internals,
            derived: self.some_logs(&name, results, 0..written).await?,
            sides: self.sides(spec, plan).await?,
        })
    }

    async fn sides(&self, spec: &JobSpec, plan: &Plan) -> Result<SideLogs, JobError> {
        let late = self.side_logs(&plan.late_topic, spec.late).await?;
        let dead_letter = self.side_logs(&plan.dead_letter_topic, spec.dead_letter);
        Ok([late, dead_letter.await?])
    }

    /// The logs of the topic for late records or dead letters, if the job has one.
    async fn side_logs(
        &self,
        name: &Option<String>,
        topic: Option<TopicInfo>,
    ) -> Result<Vec<Arc<dyn JobLog>>, JobError> {
        match (name, topic) {
            (Some(name), Some(topic)) => self.logs(name, topic).await,
            _ => Ok(Vec::new()),
        }
    }

    /// The logs of all partitions, once they have leaders.
    pub async fn logs(
        &self,
        name: &str,
        topic: TopicInfo,
    ) -> Result<Vec<Arc<dyn JobLog>>, JobError> {
        self.some_logs(name, topic, 0..topic.partitions).await
    }

    async fn some_logs(
        &self,
        name: &str,
        topic: TopicInfo,
        partitions: Range<i32>,
    ) -> Result<Vec<Arc<dyn JobLog>>, JobError> {
        let mut logs = Vec::new();
        for partition in partitions {
            logs.push(self.log(name, topic, partition).await?);
        }
        Ok(logs)
    }

    async fn log(
        &self,
        name: &str,
        topic: TopicInfo,
        partition: i32,
    ) -> Result<Arc<dyn JobLog>, JobError> {
        let log = self.cluster.log(topic.topic_id, partition).ok_or_else(|| {
            JobError::Retry(format!(
                "partition {partition} of topic '{name}' is offline"
            ))
        })?;
        self.wait_for_leader(&*log, name, partition).await?;
        Ok(log)
    }

    async fn wait_for_leader(
        &self,
        log: &dyn JobLog,
        name: &str,
        partition: i32,
    ) -> Result<(), JobError> {
        let notify = Arc::new(Notify::new());
        let began = Instant::now();
        loop {
            log.wake(&notify);
            if log.is_serving() {
                return Ok(());
            }
            log.check()?;
            if began.elapsed() >= LEADER_PATIENCE {
                let reason = format!("partition {partition} of topic '{name}' has no leader");
                if self.status.set(JobState::Waiting, Some(&reason)) {
                    let topic = self.status.read().name;
                    logging::warn!(topic, reason, "aggregation waits");
                }
            }
            // Poll, since there is no notification when another broker becomes the leader.
            drop(tokio::time::timeout(LOOK_INTERVAL, notify.notified()).await);
        }
    }
}
