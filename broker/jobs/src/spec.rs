//! What the tasks of a job share: its topics, its version and its compiled plan.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use streamgauge_catalog::version::{Gate, HandoverPhase, Version};
use streamgauge_logical_plan::declaration::{Limits, StoredJob};
use streamgauge_logical_plan::migrate::upstream_jobs;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_replica::topics::{aggregation_topic, staging_topic};

use crate::config::JobsConfig;
use crate::partitions::cluster::{JobCluster, TopicInfo};
use crate::status::reset_advice;

/// How long the other tasks of a job may take to end once one has ended.
pub const STOP_TIME_MAX: Duration = Duration::from_secs(10);

/// The minimum interval between flushes while there is more to read, and for records that refine
/// results. In a backlog, each chunk may close many short windows. Once all records have been read,
/// results are flushed at once.
pub const RESULT_INTERVAL_MS: i64 = 50;

/// Everything that a job depends on. If any of it changes, the job is restarted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// The derived topic.
    pub name: String,
    pub derived: TopicInfo,
    pub internal: TopicInfo,
    /// The topic that receives the results while the version [is staging](Version::is_staging).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staging: Option<TopicInfo>,
    /// The source topics, in the order of [`Plan::inputs`].
    pub inputs: Vec<InputSpec>,
    pub late: Option<TopicInfo>,
    pub dead_letter: Option<TopicInfo>,
    pub version: Version,
    #[serde(rename = "duty")]
    pub phase: HandoverPhase,
    pub gate: Gate,
    /// The version's limits, or the newest version's if higher, since only that one can be changed.
    pub limits: Limits,
    /// For alert rules: the declaration of the source topic, whose results they evaluate.
    pub source_declaration: Option<StoredJob>,
    /// See [`crate::state::internal::StartMark::allowed_lateness_ms`].
    pub allowed_lateness_ms: Option<i64>,
    /// See [`crate::state::internal::StartMark::upstream_declarations`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(with = "upstream_jobs")]
    pub upstream_declarations: BTreeMap<String, StoredJob>,
    /// See [`crate::state::internal::StartMark::keeps_extremes`].
    #[serde(default)]
    pub keeps_extremes: bool,
    pub first_producer_id: i64,
}

/// Applies to a plan's alert rules, if any, the settings that are not part of their declaration.
pub(crate) fn fitted(plan: Plan, history_to_ms: Option<i64>, keeps_extremes: bool) -> Plan {
    plan.with_rules(|rules| {
        rules.history_to_ms = history_to_ms;
        if !keeps_extremes {
            rules.replace_extremes();
        }
    })
}

impl JobSpec {
    pub fn internal_name(&self) -> String {
        aggregation_topic(&self.name, self.version.number)
    }

    /// The topic to which merge writes the results, with its name.
    pub fn results(&self) -> (String, TopicInfo) {
        match self.staging {
            Some(topic) => (staging_topic(&self.name, self.version.number), topic),
            None => (self.name.clone(), self.derived),
        }
    }

    pub fn input_ids(&self) -> Vec<String> {
        self.inputs
            .iter()
            .map(|input| input.topic.topic_id.to_string())
            .collect()
    }
}

/// The advice on how to restart a job that cannot resume from its state.
pub(crate) fn begin_anew(spec: &JobSpec, plan: &Plan) -> String {
    reset_advice(&spec.name, plan)
}

/// A compiled job with the broker on which it runs.
#[derive(Clone)]
pub struct JobContext {
    pub plan: Arc<Plan>,
    pub cluster: Arc<dyn JobCluster>,
    pub config: JobsConfig,
}

/// A topic that a job reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputSpec {
    pub topic: TopicInfo,
    pub time: TimeSpec,
}

/// Where the job gets a lower bound on an input's future event times; see `SourceTime`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeSpec {
    Records,
    Append,
    Processing,
    /// The upstream job, identified by its internal topic; see `SourceTime::Results`.
    Results {
        internal: TopicInfo,
        disorder_ms: i64,
        slack_ms: i64,
    },
    /// An upstream job with several tasks that write to each partition; see
    /// `SourceTime::Interleaved`.
    Interleaved {
        internal: TopicInfo,
        slack_ms: i64,
    },
    /// The upstream job whose results alert rules evaluate; see `SourceTime::Reports`.
    Reports {
        internal: TopicInfo,
    },
}
