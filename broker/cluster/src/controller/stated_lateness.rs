//! From `metadata.version` 35 on, a job without `allowed_lateness` includes late records. So the
//! upgrade to that level writes `0s` into the existing jobs that drop them. They keep their state.

use streamgauge_catalog::binding::with_stated_lateness;
use streamgauge_catalog::version::Versions;

use super::features::Feature;
use super::image::Image;
use super::job_steps::declaration_of;
use super::record::MetadataRecord;

/// If `records` raise the level to 35, returns the records to write first, one batch per job.
pub(super) fn before(image: &Image, records: &[MetadataRecord]) -> Vec<Vec<MetadataRecord>> {
    let first = Feature::RevisedRows.level();
    let raises = |it: &_| matches!(it, MetadataRecord::Level { level } if *level >= first);
    if image.level() >= first || !records.iter().any(raises) {
        return Vec::new();
    }
    let batches = image.topics().filter_map(|topic| {
        let job = with_stated_lateness(&topic.configs.job()?, &|it| declaration_of(image, it))?;
        let (topic_id, mut configs) = (topic.topic_id, topic.configs.clone());
        configs.set_job(job.clone());
        let versions = image.versions_of(topic_id).map(|stored| {
            let mut versions = Versions::clone(stored);
            versions.amend(job);
            MetadataRecord::JobVersions { topic_id, versions }
        });
        let configs = MetadataRecord::TopicConfigs { topic_id, configs };
        Some(Vec::from_iter(versions.into_iter().chain([configs])))
    });
    batches.collect()
}
