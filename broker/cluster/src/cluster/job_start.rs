//! Pins the offsets that `latest` means for a job, in the same metadata write that declares it.
//!
//! The job may start much later: its source may not exist yet, or its broker may be busy or down.
//! It must still process all records produced after the declaration. For the same reason, that
//! write also records the cutoff before which an alert rule's incidents are historical.

use std::collections::BTreeSet;

use streamgauge_catalog::catalogue;
use streamgauge_catalog::check::SourceTopic;
use streamgauge_catalog::version::{Begin, Declared, Offsets, Position, Versions};
use streamgauge_config::topic::job_in;
use streamgauge_logical_plan::declaration::{Start, StoredJob};

use crate::controller::image::Image;
use crate::controller::job_steps::producer_ids_of;
use crate::controller::record::MetadataRecord;

/// The placeholder for an unknown end offset. The job then uses the log's end when it starts.
pub const UNKNOWN_END: i64 = i64::MAX;

/// Returns the source topics that a version with this declaration starts reading at `latest`.
pub fn latest_sources(declaration: &StoredJob, reset: Option<&Position>) -> Vec<String> {
    let Some(declared) = catalogue::declaration(declaration) else {
        return Vec::new();
    };
    let sources = declared.sources().filter(|source| match reset {
        Some(position) => *position == Position::Latest,
        None => source.start == Start::Latest,
    });
    sources.map(|source| source.topic.clone()).collect()
}

/// Returns all transitive source topics of a job with alert rules, and none for any other job.
pub fn upstream_of_rules(
    declaration: &StoredJob,
    find: &dyn Fn(&str) -> SourceTopic,
) -> BTreeSet<String> {
    let rules = catalogue::declaration(declaration).filter(|it| !it.rules.is_empty());
    rules.map_or_else(BTreeSet::new, |_| upstream(declaration, find))
}

/// Returns all transitive source topics of a job.
pub fn upstream(declaration: &StoredJob, find: &dyn Fn(&str) -> SourceTopic) -> BTreeSet<String> {
    let mut topics = BTreeSet::new();
    let mut jobs = Vec::from_iter(catalogue::declaration(declaration));
    while let Some(job) = jobs.pop() {
        for source in job.sources().filter(|it| topics.insert(it.topic.clone())) {
            if let SourceTopic::Derived(stored) = find(&source.topic) {
                jobs.extend(catalogue::declaration(&stored));
            }
        }
    }
    topics
}

/// Takes the records of [`super::job_versions::with_versions`]. If they declare a version that
/// starts at `latest`, adds the end offsets of its sources to it.
///
/// `ends` holds end offsets that were just fetched. Without them, only topics and partitions that
/// are created later have a fixed start. `find` must also resolve the jobs that this write
/// declares.
pub fn with_latest(
    (image, find): (&Image, &dyn Fn(&str) -> SourceTopic),
    (ends, now_ms): (Option<&Offsets>, i64),
    mut records: Vec<MetadataRecord>,
    next_producer_id: &mut i64,
) -> Vec<MetadataRecord> {
    let (topic_id, partitions, configs) = match records.last() {
        Some(MetadataRecord::Topic {
            topic_id,
            partitions,
            configs,
            ..
        }) => (*topic_id, partitions.len(), configs),
        Some(MetadataRecord::TopicConfigs { topic_id, configs }) => {
            let topic = image.topic_by_id(*topic_id);
            let partitions = topic.map_or(0, |topic| topic.partitions.len());
            (*topic_id, partitions, configs)
        }
        _ => return records,
    };
    let Some(declaration) = configs.job() else {
        return records;
    };
    let latest = |reset: Option<&Position>| {
        let sources = latest_sources(&declaration, reset);
        (!sources.is_empty()).then(|| ends_of(image, &sources, ends))
    };
    let before_rules = Vec::from_iter(upstream_of_rules(&declaration, find));
    let history_ends = |declared: Option<Declared>| {
        let topics = || Vec::from_iter(upstream(&declaration, find));
        (declared.filter(|it| it.has_history)).map(|_| ends_of(image, &topics(), ends))
    };
    let declared = |has_history| Declared {
        at_ms: now_ms,
        has_history,
    };
    let of_rules = (!before_rules.is_empty()).then(|| {
        let ends = ends_of(image, &before_rules, ends).0;
        declared(ends.values().flatten().any(|end| *end > 0))
    });
    let changed = records.iter_mut().find_map(|record| match record {
        MetadataRecord::JobVersions { versions, .. } => versions.newest_mut(),
        _ => None,
    });
    if let Some(newest) = changed {
        // A version that was only amended keeps its start.
        let stored = image.versions_of(topic_id);
        if stored.is_none_or(|stored| stored.get(newest.number).is_none()) {
            (newest.latest, newest.declared) = match &newest.begin {
                Begin::Reset(from) => (
                    latest(Some(from)),
                    Some(declared(*from != Position::Latest)),
                ),
                _ => (latest(None), of_rules),
            };
            newest.history_ends = history_ends(newest.declared);
        }
        return records;
    }
    let topic = image.topic_by_id(topic_id);
    let is_first = topic.is_none_or(|topic| job_in(&topic.configs).is_none());
    let latest = latest(None);
    if !is_first || latest.is_none() && of_rules.is_none() {
        return records;
    }
    // A first version is normally implicit. Store it to record these offsets, and reserve its own
    // producer ids, which every stored version has.
    let partitions = i32::try_from(partitions).unwrap_or(i32::MAX);
    let count = producer_ids_of(&declaration, partitions);
    let history_ends = history_ends(of_rules);
    let mut versions = Versions::first(declaration, partitions);
    if let Some(first) = versions.newest_mut() {
        first.producer_id = Some(*next_producer_id);
        (first.latest, first.declared, first.history_ends) = (latest, of_rules, history_ends);
    }
    *next_producer_id = next_producer_id.saturating_add(count);
    let first = [
        MetadataRecord::ProducerIds {
            next_producer_id: *next_producer_id,
        },
        MetadataRecord::JobVersions { topic_id, versions },
    ];
    first.into_iter().chain(records).collect()
}

fn ends_of(image: &Image, sources: &[String], ends: Option<&Offsets>) -> Offsets {
    let topics = sources.iter().filter_map(|source| image.topic(source));
    let known = topics.filter_map(|topic| {
        let topic_id = topic.topic_id.to_string();
        let offsets = match ends {
            Some(ends) => ends.0.get(&topic_id)?.clone(),
            None => vec![UNKNOWN_END; topic.partitions.len()],
        };
        Some((topic_id, offsets))
    });
    Offsets(known.collect())
}
