//! Mirrors in the metadata: which link fills a topic, and from which topic of which cluster.
//!
//! This is no topic config, because all who may create topics could then use a link's login.

use serde::{Deserialize, Serialize};
use streamgauge_config::ConfigMap;
use streamgauge_process::ids::base64;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::mirror::read_only;
use uuid::Uuid;

use super::decide::{NewTopic, Placement, Refusal, create_partitions, create_topic};
use super::image::Image;
use super::levels::{Format, METADATA_VERSION};
use super::namesakes::check_directories;
use super::record::MetadataRecord;

/// The most partitions that one link mirrors. Each is named in every fetch.
const LINK_PARTITIONS_MAX: usize = 10_000;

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
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MirrorState {
    Active,
    /// The source's log no longer continues the mirror's.
    Stopped {
        reason: String,
    },
    /// The topic is an ordinary one. A forced promotion does not know the source's ends.
    Promoted {
        source_ends: Option<Vec<i64>>,
    },
}

/// A change that a link asks of the controller.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MirrorChange {
    Create(NewTopic, Mirror),
    Grow {
        partitions: i32,
    },
    /// Sets these configs, and keeps the others.
    Configure(ConfigMap),
    State(MirrorState),
}

impl Mirror {
    pub fn is_promoted(&self) -> bool {
        matches!(self.state, MirrorState::Promoted { .. })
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

    pub fn check_link_level(&self) -> Result<(), String> {
        match self.may_write(Format::Links) {
            true => Ok(()),
            false => Err(format!(
                "{METADATA_VERSION} is too low for links; raise it to {} with kafka-features",
                Format::Links.level()
            )),
        }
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
    image.check_link_level().map_err(invalid)?;
    let mirror = image.mirror(topic_id).filter(|it| !it.is_promoted());
    let record = match (change, image.topic_by_id(topic_id).zip(mirror)) {
        (MirrorChange::Create(new, mirror), _) => {
            check_room(image, &mirror.link, new.partitions.unsigned_abs() as usize)?;
            let topic = create_topic(image, placement, &new, topic_id)?;
            check_directories(image, &new.name, ignores_case)?;
            // In this order, the topic is never open for producers.
            return Ok(vec![MetadataRecord::Mirror { topic_id, mirror }, topic]);
        }
        (_, None) => return Err(invalid("the topic is no longer a mirror".to_owned())),
        (MirrorChange::Grow { partitions }, Some((topic, mirror))) => {
            let added = (partitions.unsigned_abs() as usize).saturating_sub(topic.partitions.len());
            if added == 0 {
                return Ok(Vec::new());
            }
            check_room(image, &mirror.link, added)?;
            create_partitions(image, topic, placement, partitions, None)?
        }
        (MirrorChange::Configure(changed), Some((topic, _))) => {
            let configs = topic.configs.clone().into_iter().chain(changed).collect();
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

    #[test]
    fn a_mirror_needs_its_level_has_a_limit_and_stays_promoted() {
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
        };
        let (image, create) = (&mut Image::default(), MirrorChange::Create(new, mirror));
        image.apply(MetadataRecord::Level { level: 30 });
        assert!(
            change(image, create.clone())
                .unwrap_err()
                .contains("raise it to 31")
        );
        image.apply(MetadataRecord::Level { level: 31 });
        change(image, create).unwrap();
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
