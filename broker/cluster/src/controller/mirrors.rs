//! Mirrors in the metadata: which link fills a topic, and from which topic of which cluster.
//!
//! This is not a topic config, because anyone allowed to create topics could then use a link's
//! credentials.

use serde::{Deserialize, Serialize};
use streamgauge_config::ConfigMap;
use streamgauge_process::ids::base64;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::mirror::read_only;
use uuid::Uuid;

use super::decide::{NewTopic, Placement, Refusal, create_partitions, create_topic};
use super::image::{Image, Topic};
use super::namesakes::check_directories;
use super::record::MetadataRecord;
use super::witnesses;

/// The maximum number of partitions that one link mirrors. Every fetch lists all of them.
const LINK_PARTITIONS_MAX: usize = 10_000;
const NO_MIRROR: &str = "the topic is no longer a mirror";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    pub link: String,
    pub source_cluster_id: String,
    /// Nil if the source has no topic ids.
    #[serde(with = "base64")]
    pub source_topic_id: Uuid,
    /// The first offset to copy, by partition. Partitions that are added later begin at 0.
    pub start_offsets: Vec<i64>,
    pub state: MirrorState,
    /// The topic's name on the source, if the link has given the mirror a prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_topic: Option<String>,
    /// The configs that the link has set. `None` if written by a release that does not sync
    /// configs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub managed_configs: Option<ManagedConfigs>,
    /// Whether the promotion was forced, so that the source may have had other end offsets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_forced: bool,
    /// The creation time, which precedes the first fetch. `None` if an early release created the
    /// mirror.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_ms: Option<i64>,
}

/// The configs that the link has set on a mirror. Any other value was set by an operator.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedConfigs {
    pub from_source: ConfigMap,
    pub from_link: ConfigMap,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MirrorState {
    Active,
    /// Mirroring has stopped because the source's log no longer continues the mirror's.
    Stopped {
        reason: String,
    },
    /// The mirror has been promoted to an ordinary topic.
    Promoted {
        /// The mirror's end offsets at its promotion. Unless that was forced, they were also the
        /// source's. Earlier releases left them out of a forced promotion.
        source_ends: Option<Vec<i64>>,
    },
}

/// A change to a mirror that a link requests from the controller.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(
    clippy::large_enum_variant,
    reason = "changes are few, and none is kept"
)]
pub enum MirrorChange {
    Create(NewTopic, Mirror),
    Grow {
        partitions: i32,
    },
    /// Sets these configs, and keeps the others.
    Configure(ConfigMap),
    State(MirrorState),
}

/// An atomic update of a mirror: new configs and, optionally, its promotion.
#[derive(Debug, Clone)]
pub struct MirrorUpdate {
    topic_id: Uuid,
    /// The configs from which the new ones were derived. The update fails if they have changed.
    expected: ConfigMap,
    configs: ConfigMap,
    managed: Option<ManagedConfigs>,
    promotion: Option<Promoting>,
}

#[derive(Debug, Clone)]
struct Promoting {
    ends: Vec<i64>,
    replicas: usize,
    is_forced: bool,
}

impl MirrorUpdate {
    pub fn new(topic: &Topic, configs: ConfigMap, managed: Option<ManagedConfigs>) -> Self {
        MirrorUpdate {
            topic_id: topic.topic_id,
            expected: ConfigMap::clone(&topic.configs),
            configs,
            managed,
            promotion: None,
        }
    }

    /// Also promotes the mirror at these end offsets, and adds replicas to the partitions that
    /// have fewer than `replicas`.
    pub fn promoting(mut self, ends: Vec<i64>, replicas: usize, is_forced: bool) -> Self {
        self.promotion = Some(Promoting {
            ends,
            replicas,
            is_forced,
        });
        self
    }

    pub(crate) fn decide(
        self,
        image: &Image,
        placement: &Placement,
    ) -> Result<Vec<MetadataRecord>, Refusal> {
        let invalid = |reason| Refusal::new(ErrorCode::InvalidRequest, reason);
        let topic_id = self.topic_id;
        let mirror = image.mirror(topic_id).filter(|it| !it.is_promoted());
        let found = image.topic_by_id(topic_id).zip(mirror);
        let (topic, mirror) = found.ok_or_else(|| invalid(NO_MIRROR))?;
        if *topic.configs != self.expected {
            return Err(invalid("the mirror's configs have just been changed"));
        }
        let mut mirror = Mirror {
            managed_configs: self.managed,
            ..Mirror::clone(mirror)
        };
        let configs = self.configs.into();
        let mut records = vec![MetadataRecord::TopicConfigs { topic_id, configs }];
        if let Some(promotion) = self.promotion {
            if !promotion.is_forced && mirror.state != MirrorState::Active {
                return Err(invalid("the mirror has just stopped"));
            }
            if promotion.ends.len() != topic.partitions.len() {
                return Err(invalid("the mirror has just got more partitions"));
            }
            records.extend(add_replicas(image, placement, topic, promotion.replicas));
            let source_ends = Some(promotion.ends);
            mirror.state = MirrorState::Promoted { source_ends };
            mirror.is_forced = promotion.is_forced;
        }
        records.push(MetadataRecord::Mirror { topic_id, mirror });
        Ok(records)
    }
}

/// Starts the reassignments that give each partition `count` replicas, on running brokers.
fn add_replicas(
    image: &Image,
    placement: &Placement,
    topic: &Topic,
    count: usize,
) -> Vec<MetadataRecord> {
    let brokers = &placement.brokers;
    let partitions = (0..).take(topic.partitions.len());
    let records = partitions.filter_map(|partition| {
        let (_, present) = topic.target(partition);
        // Start at the preferred leader: `brokers` alternates racks, so the next ones are in other
        // racks.
        let leader = brokers.iter().position(|it| Some(it) == present.first());
        let (before, after) = brokers.split_at(leader.unwrap_or(0));
        let others = after
            .iter()
            .chain(before)
            .filter(|it| !present.contains(it));
        let target = Vec::from_iter(present.iter().chain(others).take(count).copied());
        (target.len() > present.len()).then(|| MetadataRecord::PartitionReassigning {
            topic_id: topic.topic_id,
            partition,
            witness: witnesses::choose(image, &placement.fenced, &target),
            target,
            then: None,
        })
    });
    records.collect()
}

impl Mirror {
    pub fn is_promoted(&self) -> bool {
        matches!(self.state, MirrorState::Promoted { .. })
    }

    /// Whether the link, rather than the log, enforces `name` (`retention.ms` or
    /// `retention.bytes`). It does for values copied from the source, which may have raised them
    /// while the link was down.
    pub fn defers_retention(&self, topic: &Topic, name: &str) -> bool {
        let is_followed = |name: &str| {
            let managed = self.managed_configs.as_ref();
            let value = managed.and_then(|it| it.from_source.get(name));
            value.is_some() && value == topic.configs.get(name)
        };
        self.state == MirrorState::Active && is_followed("retention.ms") && is_followed(name)
    }
}

impl Image {
    /// The link of a mirror that has not been promoted.
    pub fn mirror_link(&self, topic_id: Uuid) -> Option<&str> {
        let mirror = self.mirror(topic_id).filter(|it| !it.is_promoted())?;
        Some(&mirror.link)
    }

    pub fn check_not_mirror(&self, topic: &str) -> Result<(), String> {
        let link = self
            .topic(topic)
            .and_then(|it| self.mirror_link(it.topic_id));
        link.map_or(Ok(()), |link| Err(read_only(topic, link)))
    }
}

pub fn decide(
    image: &Image,
    placement: &Placement,
    ignores_case: bool,
    topic_id: Uuid,
    change: MirrorChange,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let invalid = |reason| Refusal::new(ErrorCode::InvalidRequest, reason);
    let mirror = image.mirror(topic_id).filter(|it| !it.is_promoted());
    let record = match (change, image.topic_by_id(topic_id).zip(mirror)) {
        (MirrorChange::Create(new, mirror), _) => {
            check_room(image, &mirror.link, new.partitions.unsigned_abs() as usize)?;
            let topic = create_topic(image, placement, &new, topic_id)?;
            check_directories(image, &new.name, ignores_case)?;
            // The mirror record precedes the topic's, so that the topic is never writable by
            // producers.
            return Ok(vec![MetadataRecord::Mirror { topic_id, mirror }, topic]);
        }
        (_, None) => return Err(invalid(NO_MIRROR.to_owned())),
        (MirrorChange::Grow { partitions }, Some((topic, mirror))) => {
            let added = (partitions.unsigned_abs() as usize).saturating_sub(topic.partitions.len());
            if added == 0 {
                return Ok(Vec::new());
            }
            check_room(image, &mirror.link, added)?;
            create_partitions(image, topic, placement, partitions, None)?
        }
        (MirrorChange::Configure(changed), Some((topic, _))) => {
            let mut configs = topic.configs.clone();
            configs.extend(changed);
            MetadataRecord::TopicConfigs { topic_id, configs }
        }
        (MirrorChange::State(state), Some((_, mirror))) => {
            let mirror = Mirror {
                state,
                ..Mirror::clone(mirror)
            };
            MetadataRecord::Mirror { topic_id, mirror }
        }
    };
    Ok(vec![record])
}

fn check_room(image: &Image, link: &str, added: usize) -> Result<(), Refusal> {
    let mirrors = image
        .mirrors()
        .filter(|(_, it)| it.link == link && !it.is_promoted());
    let present: usize = mirrors.map(|(topic, _)| topic.partitions.len()).sum();
    if present + added <= LINK_PARTITIONS_MAX {
        return Ok(());
    }
    let reason = format!(
        "a link mirrors at most {LINK_PARTITIONS_MAX} partitions; narrow its patterns, or add a link"
    );
    Err(Refusal::new(ErrorCode::PolicyViolation, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: Uuid = Uuid::from_u128(7);

    fn change(image: &mut Image, change: MirrorChange) -> Result<(), String> {
        let placement = Placement {
            brokers: vec![1],
            fenced: Vec::new(),
            partitions_default: 1,
            replication_factor_default: 1,
        };
        for record in decide(image, &placement, false, ID, change).map_err(|it| it.message)? {
            image.apply(MetadataRecord::decode(&record.encode()).unwrap());
        }
        let mut restored = Image::default();
        image.pieces().for_each(|piece| restored.add(piece));
        assert_eq!(restored, *image);
        Ok(())
    }

    fn creation(source_topic: Option<&str>) -> MirrorChange {
        let new = NewTopic {
            name: "orders".to_owned(),
            partitions: 2,
            replication_factor: 1,
            assignments: Vec::new(),
            configs: ConfigMap::new(),
            internal: false,
        };
        let mirror = Mirror {
            link: "main".to_owned(),
            source_cluster_id: "other".to_owned(),
            source_topic_id: Uuid::nil(),
            start_offsets: vec![3, 4],
            state: MirrorState::Active,
            source_topic: source_topic.map(str::to_owned),
            managed_configs: None,
            is_forced: false,
            created_ms: None,
        };
        MirrorChange::Create(new, mirror)
    }

    #[test]
    fn a_promotion_adds_replicas_and_overwrites_no_change_of_an_operator() {
        let image = &mut Image::default();
        change(image, creation(None)).unwrap();
        let placement = Placement {
            brokers: vec![3, 1, 2],
            fenced: vec![4],
            partitions_default: 1,
            replication_factor_default: 1,
        };
        let promotion = |image: &Image| {
            let topic = image.topic("orders").unwrap();
            MirrorUpdate::new(topic, ConfigMap::new(), None).promoting(vec![5, 6], 4, true)
        };
        let outdated = promotion(image);
        let configs = ConfigMap::from([("retention.ms".to_owned(), "1".to_owned())]);
        change(image, MirrorChange::Configure(configs)).unwrap();
        assert!(outdated.decide(image, &placement).is_err());
        for record in promotion(image).decide(image, &placement).unwrap() {
            image.apply(MetadataRecord::decode(&record.encode()).unwrap());
        }
        assert_eq!(image.topic("orders").unwrap().target(1).1, [1, 2, 3]);
        let (mirror, source_ends) = (image.mirror(ID).unwrap(), Some(vec![5, 6]));
        assert_eq!(mirror.state, MirrorState::Promoted { source_ends });
        assert!(mirror.is_forced);
    }

    #[test]
    fn a_mirror_has_a_limit_and_stays_promoted() {
        let image = &mut Image::default();
        change(image, creation(Some("ders"))).unwrap();
        assert!(image.check_not_mirror("orders").is_err());

        let grow = |partitions| MirrorChange::Grow { partitions };
        change(image, grow(3)).unwrap();
        change(image, grow(3)).unwrap();
        assert!(change(image, grow(10_001)).unwrap_err().contains("at most"));
        assert_eq!(image.topic("orders").unwrap().partitions.len(), 3);

        change(
            image,
            MirrorChange::State(MirrorState::Promoted { source_ends: None }),
        )
        .unwrap();
        let reason = String::new();
        assert!(change(image, MirrorChange::State(MirrorState::Stopped { reason })).is_err());
        assert_eq!(image.check_not_mirror("orders"), Ok(()));
        image.apply(MetadataRecord::TopicRemoved { topic_id: ID });
        assert_eq!(image.mirror(ID), None);
    }
}
