//! The level of the cluster's formats: Kafka's feature `metadata.version` (KIP-584, KIP-778).
//!
//! While a cluster is upgraded, brokers of two versions work together. So a broker may write what
//! earlier versions cannot read only once the cluster's level allows it: see [`Format`]. An
//! operator raises the level when all brokers know it. It never falls, because the logs hold the
//! new formats from then on.
//!
//! Levels are numbered like Kafka's metadata versions, so that Kafka's tools have names for them:
//!
//! | level | Kafka's name | new in it |
//! |---|---|---|
//! | 29 | 4.2-IV1 | everything before there were levels |
//! | 30 | 4.3-IV0 | metadata snapshots, compaction, client metrics, security, witnesses, journals |
//! | 31 | 4.4-IV0 | revised results, more formats and functions, result limits; KIP-848; links |
//! | 32 | 4.4-IV1 | one planner; gaps, mirror prefixes, the metrics topic, tiering, share groups |
//! | 33 | | `//` in SQL, job guards and producer ids, `auto` lateness, resets, save points |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_protocol::error::ErrorCode;

use super::decide::Refusal;
use super::image::{BrokerInfo, Image};
use super::record::MetadataRecord;

/// Kafka's name for the feature.
pub const METADATA_VERSION: &str = "metadata.version";

/// The levels that this program knows.
pub const KNOWN: Levels = Levels {
    min: FIRST,
    max: 33,
};

/// Why a cluster below the level of [`Format::ShareGroups`] refuses them and their settings.
pub const SHARE_GROUPS_NEED_LEVEL: &str = "share groups need metadata.version 32: upgrade all \
                                           brokers, then raise it with kafka-features.sh";

/// The first level with the topic configs that adopt a topic, detach a job and block its resume.
pub const JOB_GUARDS: i16 = 33;

/// The first level at which jobs revise windows by default, mark their losses, and delete the stale
/// results of a reset.
pub const CONVERGENCE: i16 = 33;

/// The first level with save points in the remote store, and the requests that take them.
pub const SAVE_POINTS: i16 = 33;

/// The first level with posted alerts in the notifier's log. Earlier brokers would resolve them.
pub const POSTED_ALERTS: i16 = 33;

/// The level of clusters that have never set one.
pub const FIRST: i16 = 29;

/// A format that some version of this program cannot read. A new one belongs to the highest level,
/// or to a new level if that one has been released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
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
}

impl Format {
    /// The first level at which the format may be written.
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
        }
    }
}

/// The levels that a broker knows, both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Levels {
    pub min: i16,
    pub max: i16,
}

impl Levels {
    /// Those of brokers from before there were levels.
    pub const FIRST: Levels = Levels {
        min: FIRST,
        max: FIRST,
    };

    pub fn contains(&self, level: i16) -> bool {
        (self.min..=self.max).contains(&level)
    }
}

impl BrokerInfo {
    /// The levels that the broker knows. Brokers from before there were levels do not say it.
    pub fn known_levels(&self) -> Levels {
        self.levels.unwrap_or(Levels::FIRST)
    }
}

impl Image {
    /// Whether every broker of the cluster can read that format.
    pub fn may_write(&self, format: Format) -> bool {
        self.level() >= format.level()
    }
}

/// The way that a level is allowed to go (Kafka's `UpgradeType`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Up,
    Down,
}

/// Decides about a new level, by the rules of Kafka's `FeatureControlManager`. `own_id` is this
/// broker, and `running` has what other brokers have just said. The registrations alone could be
/// outdated: a controller of the old version does not note that a broker has gone back to it.
pub fn change_level(
    image: &Image,
    own_id: i32,
    running: &BTreeMap<i32, Levels>,
    level: i16,
    direction: Direction,
) -> Result<Option<MetadataRecord>, Refusal> {
    let refuse = |reason: String| Err(invalid(METADATA_VERSION, level, &reason));
    let own = (own_id, KNOWN);
    let others = image
        .brokers()
        .filter(|known| known.node_id != own_id)
        .map(|known| {
            let said = running.get(&known.node_id).copied();
            (known.node_id, said.unwrap_or_else(|| known.known_levels()))
        });
    for (broker, known) in std::iter::once(own).chain(others) {
        if !known.contains(level) {
            let Levels { min, max } = known;
            return refuse(format!(
                "Broker {broker} only supports versions {min}-{max}."
            ));
        }
    }
    let current = image.level();
    match direction {
        Direction::Up if level < current => refuse(
            "Can't downgrade the version of this feature without setting the upgrade type to \
             either safe or unsafe downgrade."
                .into(),
        ),
        Direction::Down if level > current => refuse("Can't downgrade to a newer version.".into()),
        Direction::Down if level < current => refuse(format!(
            "The metadata log holds records that brokers of version {level} cannot read."
        )),
        _ if level == current => Ok(None),
        _ => Ok(Some(MetadataRecord::Level { level })),
    }
}

/// The refusal of a feature's new level, in Kafka's words.
pub fn invalid(feature: &str, level: i16, reason: &str) -> Refusal {
    Refusal::new(
        ErrorCode::InvalidUpdateVersion,
        format!("Invalid update version {level} for feature {feature}. {reason}"),
    )
}

/// Checks that a broker that registers knows the cluster's level.
pub fn check(image: &Image, info: &BrokerInfo) -> Result<(), Refusal> {
    let (known, level) = (info.known_levels(), image.level());
    if known.contains(level) {
        return Ok(());
    }
    // Brokers from before there were levels go on trying, except after this error.
    let code = match info.levels {
        Some(_) => ErrorCode::UnsupportedVersion,
        None => ErrorCode::DuplicateBrokerRegistration,
    };
    let Levels { min, max } = known;
    Err(Refusal::new(
        code,
        format!(
            "the cluster has {METADATA_VERSION} {level}, and broker {} knows versions {min} to \
             {max}; start it with the version of Streamgauge that the other brokers have",
            info.node_id
        ),
    ))
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn broker(node_id: i32, levels: Option<Levels>) -> BrokerInfo {
        BrokerInfo {
            node_id,
            directory_id: Uuid::from_u128(1),
            host: "b".into(),
            port: 9092,
            endpoints: Vec::new(),
            rack: None,
            peer: None,
            levels,
        }
    }

    fn image(brokers: &[BrokerInfo]) -> Image {
        let mut image = Image::default();
        for known in brokers {
            image.apply(MetadataRecord::Broker(known.clone()));
        }
        image
    }

    fn change(
        image: &Image,
        level: i16,
        direction: Direction,
    ) -> Result<Option<MetadataRecord>, Refusal> {
        change_level(image, 1, &BTreeMap::new(), level, direction)
    }

    #[test]
    fn a_format_is_written_only_once_all_brokers_know_it() {
        let old = broker(2, None);
        let mut mixed = image(&[broker(1, Some(KNOWN)), old]);
        assert!(!mixed.may_write(Format::MetadataSnapshot));
        let refusal = change(&mixed, KNOWN.max, Direction::Up).unwrap_err();
        assert!(
            refusal
                .message
                .contains("Broker 2 only supports versions 29-29")
        );
        mixed.apply(MetadataRecord::Broker(broker(2, Some(KNOWN))));
        let record = change(&mixed, KNOWN.max, Direction::Up).unwrap();
        mixed.apply(record.unwrap());
        assert!(mixed.may_write(Format::MetadataSnapshot));
        assert_eq!(change(&mixed, KNOWN.max, Direction::Up), Ok(None));
    }

    #[test]
    fn a_broker_that_has_gone_back_to_an_old_version_counts_as_that() {
        let image = image(&[broker(1, Some(KNOWN)), broker(2, Some(KNOWN))]);
        let running = BTreeMap::from([(2, Levels::FIRST)]);
        let refusal = change_level(&image, 1, &running, KNOWN.max, Direction::Up).unwrap_err();
        assert!(refusal.message.contains("Broker 2 only supports"));
    }

    #[test]
    fn a_level_neither_falls_nor_passes_what_is_known() {
        let mut image = image(&[]);
        image.apply(MetadataRecord::Level { level: KNOWN.max });
        for level in [0, FIRST, KNOWN.max + 1] {
            let refusal = change(&image, level, Direction::Down).unwrap_err();
            assert_eq!(refusal.code, ErrorCode::InvalidUpdateVersion, "{level}");
        }
        assert_eq!(change(&image, KNOWN.max, Direction::Down), Ok(None));
        assert!(change(&image, FIRST, Direction::Up).is_err());
    }

    #[test]
    fn a_broker_that_is_too_old_is_refused_for_good() {
        let mut image = image(&[]);
        assert_eq!(check(&image, &broker(2, None)), Ok(()));
        image.apply(MetadataRecord::Level { level: KNOWN.max });
        assert_eq!(check(&image, &broker(2, Some(KNOWN))), Ok(()));
        let code = |levels| check(&image, &broker(2, levels)).unwrap_err().code;
        assert_eq!(code(None), ErrorCode::DuplicateBrokerRegistration);
        let later = Levels { min: 77, max: 78 };
        assert_eq!(code(Some(later)), ErrorCode::UnsupportedVersion);
    }
}
