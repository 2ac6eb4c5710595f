//! Decides what a change of a derived topic's configs means for the versions of its job.

use streamgauge_aggregator::check::{compile, parse, parts_for_new_version};
use streamgauge_aggregator::version::{Begin, Position, Version, Versions};

use crate::config::{AGGREGATION, AGGREGATION_RESET};
use crate::controller::decide::{Placement, create_partitions};
use crate::controller::image::{Image, Topic};
use crate::controller::levels::{Format, METADATA_VERSION};
use crate::controller::record::MetadataRecord;

/// The number of kinds of output: results, late records and dead letters.
pub const OUTPUT_KINDS: usize = 3;

/// How many producer ids a version of a job needs.
pub fn producer_ids(internal_partitions: i32) -> i64 {
    i64::from(internal_partitions) * OUTPUT_KINDS as i64
}

/// The number of partitions that a declaration adds to its topic, if any.
pub fn added_partitions(topic: &Topic, declaration: &str) -> Option<usize> {
    let declared = usize::try_from(parse(declaration).ok()?.partitions?).ok()?;
    declared
        .checked_sub(topic.partitions.len())
        .filter(|added| *added > 0)
}

/// Returns a record that creates a topic or sets its configs, after those that must precede it.
pub fn with_versions(
    image: &Image,
    placement: &Placement,
    mut record: MetadataRecord,
    next_producer_id: &mut i64,
) -> Result<Vec<MetadataRecord>, String> {
    let (name, topic_id, partitions, configs) = match &mut record {
        MetadataRecord::Topic {
            name,
            topic_id,
            partitions,
            configs,
        } => (&*name, *topic_id, partitions.len(), configs),
        MetadataRecord::TopicConfigs { topic_id, configs } => {
            let topic = image
                .topic_by_id(*topic_id)
                .ok_or("the topic was deleted")?;
            (&topic.name, *topic_id, topic.partitions.len(), configs)
        }
        _ => return Ok(vec![record]),
    };
    let partitions = i32::try_from(partitions).unwrap_or(i32::MAX);
    let reset = configs
        .remove(AGGREGATION_RESET)
        .filter(|text| !text.trim().is_empty());
    let reset = reset.map(|text| text.parse::<Position>()).transpose()?;
    let Some(new) = configs
        .get(AGGREGATION)
        .filter(|text| !text.trim().is_empty())
    else {
        return match reset {
            Some(_) => Err(format!("no job makes topic '{name}'")),
            None => Ok(vec![record]),
        };
    };
    let topic = image.topic_by_id(topic_id);
    let old = topic
        .and_then(|topic| topic.configs.get(AGGREGATION))
        .filter(|text| !text.trim().is_empty())
        .unwrap_or(new);
    let stored = image.versions_of(topic_id);
    let mut versions = stored.map_or_else(
        || Versions::first(old.clone(), partitions),
        |stored| Versions::clone(stored),
    );
    if reset.is_none()
        && (old == new || parts_for_new_version(name, old, new, partitions).is_empty())
    {
        versions.amend(new.clone());
        let amended = (stored.is_some() && old != new)
            .then_some(MetadataRecord::JobVersions { topic_id, versions });
        return Ok(amended.into_iter().chain([record]).collect());
    }
    if !image.may_write(Format::JobVersions) {
        return Err(format!(
            "{METADATA_VERSION} is too low for a new version of a job; raise it with kafka-features"
        ));
    }
    let declared = parse(new).map_err(|mistakes| mistakes.to_string())?;
    if reset.is_some() && !declared.rules.is_empty() {
        return Err("alerts cannot be computed anew, because people would be told of the past; to try rules on it: streamgauge alert test".to_owned());
    }
    if let (Some(Position::Offsets(offsets)), Some(source)) =
        (&reset, image.topic(&declared.from.topic))
        && let Some((partition, _)) = offsets
            .iter()
            .find(|(partition, _)| partition.unsigned_abs() as usize >= source.partitions.len())
    {
        return Err(format!(
            "topic '{}' has no partition {partition}",
            source.name
        ));
    }
    let wanted = declared.partitions.unwrap_or(partitions);
    let growth = topic
        .filter(|_| wanted > partitions)
        .map(|topic| create_partitions(topic, placement, wanted, None));
    let growth = growth.transpose().map_err(|refusal| refusal.message)?;
    let version = Version::new(
        new.clone(),
        wanted,
        Some(*next_producer_id),
        reset.map_or(Begin::Pending, Begin::Reset),
    );
    versions.add(version, compile(name, new).ok().as_ref())?;
    if stored.is_none() && topic.is_none_or(|topic| topic.aggregation_producer_id.is_none()) {
        versions.forget_earlier();
    }
    *next_producer_id = next_producer_id.saturating_add(producer_ids(wanted));
    // The versions come first: without them, the old state would be taken for the new declaration's.
    let first = [
        MetadataRecord::ProducerIds {
            next_producer_id: *next_producer_id,
        },
        MetadataRecord::JobVersions { topic_id, versions },
    ];
    Ok(first.into_iter().chain(growth).chain([record]).collect())
}
