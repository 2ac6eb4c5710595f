//! Released types that cannot grow, with their adapters to the internal ones. Only programs that
//! were written against a release use them.

use crate::controller::features::{Feature, Supports};
use crate::controller::image::Image;

/// A format of metadata.version 30 to 32 that earlier releases cannot read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    MetadataSnapshot,
    Gap,
    ClientMetrics,
    Security,
    JobVersions,
    NewerJobs,
    Witness,
    Journal,
    Upserts,
    JobLimits,
    ConsumerGroups,
    PartitionedJoins,
    Links,
    SelfMonitoring,
    MirrorPrefix,
    LinkGaps,
    JobGaps,
    RuleMarks,
    Planner,
    RetentionClock,
    StateRuns,
    Stages,
    ChangesInPlace,
    ChartOptions,
    Cordon,
    Rejoin,
    TieredStorage,
    ShareGroups,
}

impl Format {
    /// The first level at which the format may be written.
    pub const fn level(self) -> i16 {
        self.feature().level()
    }

    const fn feature(self) -> Feature {
        match self {
            Self::MetadataSnapshot => Feature::MetadataSnapshot,
            Self::Gap => Feature::Gap,
            Self::ClientMetrics => Feature::ClientMetrics,
            Self::Security => Feature::Security,
            Self::JobVersions => Feature::JobVersions,
            Self::NewerJobs => Feature::NewerJobs,
            Self::Witness => Feature::Witness,
            Self::Journal => Feature::Journal,
            Self::Upserts => Feature::Upserts,
            Self::JobLimits => Feature::JobLimits,
            Self::ConsumerGroups => Feature::ConsumerGroups,
            Self::PartitionedJoins => Feature::PartitionedJoins,
            Self::Links => Feature::Links,
            Self::SelfMonitoring => Feature::SelfMonitoring,
            Self::MirrorPrefix => Feature::MirrorPrefix,
            Self::LinkGaps => Feature::LinkGaps,
            Self::JobGaps => Feature::JobGaps,
            Self::RuleMarks => Feature::RuleMarks,
            Self::Planner => Feature::Planner,
            Self::RetentionClock => Feature::RetentionClock,
            Self::StateRuns => Feature::StateRuns,
            Self::Stages => Feature::Stages,
            Self::ChangesInPlace => Feature::ChangesInPlace,
            Self::ChartOptions => Feature::ChartOptions,
            Self::Cordon => Feature::Cordon,
            Self::Rejoin => Feature::Rejoin,
            Self::TieredStorage => Feature::TieredStorage,
            Self::ShareGroups => Feature::ShareGroups,
        }
    }
}

impl Image {
    /// Whether every broker of the cluster can read that format.
    pub fn may_write(&self, format: Format) -> bool {
        self.supports(format.feature())
    }
}
