//! Opens the logs of a job's topics, once their partitions have leaders.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_aggregator::plan::Plan;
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
/// After this long without a leader, the job's status says that the job waits for one. Elections
/// take less.
const LEADER_PATIENCE: Duration = Duration::from_secs(1);

/// The logs that the merge tasks of some internal partitions use.
pub struct JobLogs {
    partitions: Range<i32>,
    /// False if a single internal partition writes to all derived ones.
    is_partitioned: bool,
    pub internals: Vec<Arc<dyn JobLog>>,
    derived: Vec<Arc<dyn JobLog>>,
    late: Vec<Arc<dyn JobLog>>,
    dead_letter: Vec<Arc<dyn JobLog>>,
}

impl JobLogs {
    pub fn all(&self) -> impl Iterator<Item = &Arc<dyn JobLog>> {
        [
            &self.internals,
            &self.derived,
            &self.late,
            &self.dead_letter,
        ]
        .into_iter()
        .flatten()
    }

    pub fn of_merge(&self, partition: i32) -> Result<MergeLogs, JobError> {
        let [at, index] = [partition - self.partitions.start, partition]
            .map(|number| number.unsigned_abs() as usize);
        let results = match self.is_partitioned {
            true => self.derived.get(at..=at).unwrap_or_default(),
            false => &self.derived,
        };
        Ok(MergeLogs {
            internal: Arc::clone(&self.internals[at]),
            outputs: output_logs(
                results,
                shared(&self.late, index),
                shared(&self.dead_letter, index),
            )?,
            targets: results.len(),
        })
    }
}

/// Several internal partitions may share a partition of a side topic; each has its own producer id
/// there.
fn shared(logs: &[Arc<dyn JobLog>], index: usize) -> Option<OutputLogs> {
    let at = index % logs.len().max(1);
    let target = Arc::clone(logs.get(at)?);
    let others = logs.iter().enumerate().filter(|(other, _)| *other != at);
    Some(OutputLogs {
        target,
        others: others.map(|(_, log)| Arc::clone(log)).collect(),
    })
}

/// See the top of this file.
pub struct Opening<'a> {
    pub cluster: &'a Arc<dyn JobCluster>,
    pub status: &'a StatusCell,
}

impl Opening<'_> {
    pub async fn merge_logs(&self, setup: &MergeSetup, plan: &Plan) -> Result<MergeLogs, JobError> {
        let logs = self.job_logs(&setup.spec, plan, setup.partition..setup.partition + 1);
        logs.await?.of_merge(setup.partition)
    }

    pub async fn job_logs(
        &self,
        spec: &JobSpec,
        plan: &Plan,
        partitions: Range<i32>,
    ) -> Result<JobLogs, JobError> {
        let is_partitioned = plan.is_partitioned() || spec.internal.partitions > 1;
        let of_results = match is_partitioned {
            true => partitions.clone(),
            false => 0..spec.version.partitions,
        };
        Ok(JobLogs {
            internals: self
                .some_logs(&spec.internal_name(), spec.internal, partitions.clone())
                .await?,
            derived: self.some_logs(&spec.name, spec.derived, of_results).await?,
            late: self.side_logs(&plan.late_topic, spec.late).await?,
            dead_letter: self
                .side_logs(&plan.dead_letter_topic, spec.dead_letter)
                .await?,
            partitions,
            is_partitioned,
        })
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
            let log = self.cluster.log(topic.topic_id, partition).ok_or_else(|| {
                JobError::Retry(format!(
                    "partition {partition} of topic '{name}' is offline"
                ))
            })?;
            self.wait_for_leader(&*log, name, partition).await?;
            logs.push(log);
        }
        Ok(logs)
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
            // Nobody is notified when a leader on another broker becomes known.
            drop(tokio::time::timeout(LOOK_INTERVAL, notify.notified()).await);
        }
    }
}
