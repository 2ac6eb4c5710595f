//! The table of features, each with the first [level](super::levels) at which a broker may use it.
//!
//! Every check of a level names a [`Feature`]; the test `layout` enforces that. Only a declaration
//! computes a level of its own, from its text.

/// A format or behaviour that some release does not know. A new one belongs to the highest level,
/// or to a new level if that one has been released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Snapshots in the metadata log; see [`super::snapshot`].
    MetadataSnapshot,
    /// What compaction leaves in the place of entries that it has removed.
    Gap,
    /// The settings of a subscription to client metrics, in the metadata log.
    ClientMetrics,
    /// ACLs, users, quotas and the owners of jobs in the metadata log; forwarded requests that name
    /// their caller.
    Security,
    /// Versions of jobs, and the requests by which brokers share the work of a job.
    JobVersions,
    /// Jobs with joins, patterns, single records, limits or other formats than JSON; paused jobs.
    NewerJobs,
    /// Witnesses in assignments, in the memberships of groups, and among the hard states.
    Witness,
    /// Records that only a shard's journal has made durable.
    Journal,
    /// Versions of jobs with upserts, past resets or the offsets of `latest`; declarations with
    /// fields, formats or functions that brokers of level 30 refuse.
    Upserts,
    /// The limit on the size of results in a job's internal topic; jobs that a broker has paused.
    JobLimits,
    /// The records of groups of the consumer protocol; the settings of groups in the metadata log.
    ConsumerGroups,
    /// An internal topic of several partitions for a job with joins.
    PartitionedJoins,
    /// Mirrors in the metadata log, and the requests between brokers about links.
    Links,
    /// Jobs with the semantics of the first release. Brokers of levels 29 and 30 fail them.
    LegacyJobs,
    /// The metrics topic, which earlier versions let clients write to; health requests between
    /// brokers.
    SelfMonitoring,
    /// Mirrors whose name differs from that of their source topic.
    MirrorPrefix,
    /// The gaps of mirrors and exports in the metadata log.
    LinkGaps,
    /// The source records that jobs have missed, in the metadata log.
    JobGaps,
    /// In the internal topic of alert rules: rules of which some do not fit their source, and the
    /// time from which a first result is expected.
    RuleMarks,
    /// Versions of jobs that the current planner compiles.
    Planner,
    /// The topic setting `retention.clock`.
    RetentionClock,
    /// Sorted runs in a job's internal topic, and the checkpoints that list them.
    StateRuns,
    /// The parallelism of a job's version, and the exchanges between its stages.
    Stages,
    /// Fences at which a job converts its state for another declaration.
    ChangesInPlace,
    /// Dashboards with variables, or with charts that have a type, unit, `by` or comparison.
    ChartOptions,
    /// Cordoned brokers, to which a controller of an earlier version would give new replicas.
    Cordon,
    /// Replaced data directories in the metadata log; the generations that brokers exchange.
    Rejoin,
    /// The remote log of a partition: in its Raft log, its Raft snapshots and its start checkpoint.
    /// The cluster's claim on the remote store, in the metadata log.
    TieredStorage,
    /// The records and settings of share groups, the topic of their state, and the requests for it.
    ShareGroups,
    /// The topic configs that adopt a topic, detach a job and block its resume; the producer ids
    /// of jobs in the metadata log.
    JobGuards,
    /// `allowed_lateness: auto`, in declarations and as the default of new jobs.
    AutoLateness,
    /// Incomplete windows and lost groups, in the metadata log and the topics of jobs and alerts.
    LossMarks,
    /// Resets that delete the results which they do not replace.
    ResetTombstones,
    /// Versions of jobs whose planner binds names, and compares all digits of event times.
    ExactTimes,
    /// Batches of partials that omit unchanged partitions and duplicate records.
    SparsePartials,
    /// Sorted runs that expire by time slices.
    TimeSlices,
    /// A default parallelism of jobs that follows the cores of the cluster.
    CoreParallelism,
    /// Save points in the remote store, and the requests that take them.
    SavePoints,
    /// Posted alerts in the notifier's log. Earlier brokers would resolve them.
    PostedAlerts,
    /// In the internal topic of alert rules: the wait for the producers of a vanished broker.
    AwaitedProducers,
    /// `auto` as the default of totals, deduplication and joins; the default bound of jobs that sort.
    JobDefaults,
}

impl Feature {
    /// The first level with this feature.
    pub const fn level(self) -> i16 {
        match self {
            Self::MetadataSnapshot
            | Self::JobVersions
            | Self::Gap
            | Self::ClientMetrics
            | Self::Security
            | Self::NewerJobs
            | Self::Journal
            | Self::Witness => 30,
            Self::Upserts
            | Self::JobLimits
            | Self::ConsumerGroups
            | Self::PartitionedJoins
            | Self::LegacyJobs
            | Self::Links => 31,
            Self::SelfMonitoring
            | Self::MirrorPrefix
            | Self::LinkGaps
            | Self::JobGaps
            | Self::RuleMarks
            | Self::Rejoin
            | Self::StateRuns
            | Self::RetentionClock
            | Self::Stages
            | Self::ChangesInPlace
            | Self::ChartOptions
            | Self::Cordon
            | Self::TieredStorage
            | Self::ShareGroups
            | Self::Planner => 32,
            Self::JobGuards
            | Self::AutoLateness
            | Self::LossMarks
            | Self::ResetTombstones
            | Self::ExactTimes
            | Self::SparsePartials
            | Self::TimeSlices
            | Self::CoreParallelism
            | Self::SavePoints
            | Self::PostedAlerts => 33,
            Self::AwaitedProducers | Self::JobDefaults => 34,
        }
    }
}

/// A view of the cluster's level.
pub trait Supports {
    /// True if every broker of the cluster knows the feature.
    fn supports(&self, feature: Feature) -> bool;
}

/// The level itself.
impl Supports for i16 {
    fn supports(&self, feature: Feature) -> bool {
        *self >= feature.level()
    }
}

/// The level that a broker has reported to a client, if it has one.
impl Supports for Option<i16> {
    fn supports(&self, feature: Feature) -> bool {
        self.is_some_and(|level| level.supports(feature))
    }
}
