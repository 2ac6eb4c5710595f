//! Keeps a topic's remote records if the config change that enabled tiering was lost with the
//! metadata. Otherwise its leaders would treat tiering as disabled, and delete the objects.

use streamgauge_cluster::cluster::tiered_topics::{TIERING_KEPT, keep_tiering};
use streamgauge_cluster::controller::image::{Image, Topic};
use streamgauge_cluster::controller::record::MetadataRecord;
use streamgauge_process::ids::to_base64;
use streamgauge_storage::disk::real::RealDisk;
use streamgauge_storage::log::Log;
use streamgauge_storage::log::remote::Phase;

use super::survivor::Survivor;

/// Returns the records that re-enable tiering for topics that a surviving replica still has tiered.
pub fn keep(image: &Image, survivors: &[Survivor]) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for topic in image.topics() {
        let (topic_id, mut configs) = (topic.topic_id, topic.configs.clone());
        if keep_tiering(&mut configs) && survivors.iter().any(|it| is_tiered_on(it, topic)) {
            tracing::warn!(topic = topic.name, "{TIERING_KEPT}");
            records.push(MetadataRecord::TopicConfigs { topic_id, configs });
        }
    }
    records
}

fn is_tiered_on(survivor: &Survivor, topic: &Topic) -> bool {
    (0..topic.partitions.len()).any(|index| {
        let path = survivor.path(&format!("{}-{index}", topic.name));
        // Ignore an unreadable state, since a corrupt replica is replaced anyway.
        let remote = Log::saved_remote(&RealDisk, &path).ok().flatten();
        remote.is_some_and(|it| it.phase == Phase::Active)
            && Log::topic_id(&RealDisk, &path).ok().flatten() == Some(to_base64(topic.topic_id))
    })
}
