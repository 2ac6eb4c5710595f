//! The level of the cluster's formats: Kafka's feature `metadata.version` (KIP-584, KIP-778).
//!
//! During an upgrade, brokers of two releases work together. So a broker may write formats that the
//! last release cannot read only once the cluster's level allows it: see [`super::features`]. The
//! level rises when all brokers support it: on an operator's request, or after a
//! [countdown](super::countdown). It never falls, because the logs then hold the new formats.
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
//! | 34 | | rules that wait for the producers of a vanished broker |
//! | 35 | | jobs stored as typed records, the extremes of anomaly rules |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_protocol::error::ErrorCode;

use super::decide::Refusal;
use super::image::{BrokerInfo, Image};
use super::record::MetadataRecord;

/// Kafka's name for the feature.
pub const METADATA_VERSION: &str = "metadata.version";

/// The feature levels that this build supports.
pub const KNOWN: Levels = Levels {
    min: FIRST,
    max: 35,
};

/// The highest level of the last release, and the lowest at which this build runs. No broker below
/// it can be in the same cluster, so a controller raises a lower level immediately.
pub const LAST_RELEASE: i16 = 34;
pub const LAST_RELEASE_NAME: &str = "0.1.6";

/// The level of clusters that have never set one.
pub const FIRST: i16 = 29;

/// The inclusive range of feature levels that a broker supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Levels {
    pub min: i16,
    pub max: i16,
}

impl Levels {
    /// The range assumed for brokers that predate feature levels.
    pub const FIRST: Levels = Levels {
        min: FIRST,
        max: FIRST,
    };

    pub fn contains(&self, level: i16) -> bool {
        (self.min..=self.max).contains(&level)
    }
}

impl BrokerInfo {
    /// The levels that the broker supports. Brokers that predate levels do not register any.
    pub fn known_levels(&self) -> Levels {
        self.levels.unwrap_or(Levels::FIRST)
    }
}

/// Whether a level change is requested as an upgrade or a downgrade (Kafka's `UpgradeType`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Up,
    Down,
}

/// Validates a level change as Kafka's `FeatureControlManager` does, and returns its record.
/// `own_id` is this broker. `running` has the levels that other brokers have just reported, since a
/// broker that was just downgraded may not have registered again yet.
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

/// The error for an invalid feature update, with Kafka's message.
pub fn invalid(feature: &str, level: i16, reason: &str) -> Refusal {
    Refusal::new(
        ErrorCode::InvalidUpdateVersion,
        format!("Invalid update version {level} for feature {feature}. {reason}"),
    )
}

/// Checks that a registering broker supports the cluster's level.
pub fn check(image: &Image, info: &BrokerInfo) -> Result<(), Refusal> {
    let (known, level) = (info.known_levels(), image.level());
    if known.contains(level) {
        return Ok(());
    }
    let Levels { min, max } = known;
    Err(Refusal::new(
        ErrorCode::UnsupportedVersion,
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
    use crate::controller::features::Feature;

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
        assert!(!mixed.supports(Feature::JobRecords));
        let refusal = change(&mixed, KNOWN.max, Direction::Up).unwrap_err();
        assert!(
            refusal
                .message
                .contains("Broker 2 only supports versions 29-29")
        );
        mixed.apply(MetadataRecord::Broker(broker(2, Some(KNOWN))));
        let record = change(&mixed, KNOWN.max, Direction::Up).unwrap();
        mixed.apply(record.unwrap());
        assert!(mixed.supports(Feature::JobRecords));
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
        assert_eq!(code(None), ErrorCode::UnsupportedVersion);
        let later = Levels { min: 77, max: 78 };
        assert_eq!(code(Some(later)), ErrorCode::UnsupportedVersion);
    }
}
