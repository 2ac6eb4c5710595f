//! Tiered storage metrics: this broker's data in the object store, and its traffic to the store.

use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::save_points;
use streamgauge_cluster::cluster::tiered_topics::takes_backup;
use streamgauge_config::TopicConfig;
use streamgauge_process::clock;
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::topics::{TopicHandle, job_of};

use super::families as f;
use super::text::Text;

pub fn write(text: &mut Text<'_>, node: &Node) {
    let mut topics = node.topics.all();
    topics.retain(|topic| {
        let tiering = topic.config().tiering;
        tiering.is_enabled
            || tiering.is_backed_up
                && node
                    .controller
                    .read(|image| takes_backup(image, &topic.name))
    });
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    let interval_ms = node.config.remote().upload_interval_ms;
    let sizes = Vec::from_iter(
        topics
            .iter()
            .filter_map(|it| Some((&*it.name, sizes(it, interval_ms)?))),
    );
    text.family(&f::REMOTE_BYTES);
    for (topic, sizes) in &sizes {
        text.value(&[(*topic).into()], sizes.remote_bytes);
    }
    text.family(&f::REMOTE_UPLOAD_LAG);
    for (topic, sizes) in &sizes {
        text.value(&[(*topic).into()], sizes.waiting_bytes);
    }
    write_saved(text, node);
    let status = node.topics.remote_status();
    for (family, value) in [
        (&f::REMOTE_UPLOADED, status.uploaded_bytes.get()),
        (&f::REMOTE_DOWNLOADED, status.downloaded_bytes.get()),
        (&f::REMOTE_ERRORS, status.errors.get()),
        (&f::REMOTE_FAILING, status.failure().is_some().into()),
        (&f::REMOTE_CACHE_BYTES, status.cached_bytes()),
    ] {
        text.family(family);
        text.value(&[], value);
    }
    text.family(&f::REMOTE_THROTTLED);
    text.value(&[], status.throttled_ms.get() as f64 / 1_000.0);
}

fn write_saved(text: &mut Text<'_>, node: &Node) {
    let (progress, mut topics) = (save_points::progress(node).clone(), node.topics.all());
    let seconds = |time_ms: Option<i64>| time_ms.unwrap_or(0) as f64 / 1_000.0;
    topics.retain(|topic| job_of(&topic.name).is_none());
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    text.family(&f::REMOTE_SAVED);
    for topic in topics {
        if let Some(saved_ms) = progress.of_topic(topic.topic_id) {
            text.value(&[(&*topic.name).into()], seconds(saved_ms));
        }
    }
    text.family(&f::REMOTE_SAVE_POINT);
    text.value(&[], seconds(progress.cluster_ms));
}

#[derive(Default)]
struct Sizes {
    remote_bytes: u64,
    waiting_bytes: u64,
}

/// Sums the remote and pending bytes of the partitions that this broker leads, or `None` if none.
fn sizes(topic: &TopicHandle, interval_ms: i64) -> Option<Sizes> {
    let config = topic.config();
    let mut sizes: Option<Sizes> = None;
    for partition in topic.handles().iter().filter(|it| it.view().is_serving()) {
        let (sizes, log) = (sizes.get_or_insert_default(), partition.view().reader());
        if let Some(remote) = log.remote().filter(|it| it.is_live()) {
            sizes.remote_bytes += remote.size_in_bytes() + remote.tail.map_or(0, |it| it.bytes);
        }
        if config.tiering.uploads() || (config.tiering.is_backed_up && !config.tiering.is_enabled) {
            sizes.waiting_bytes += due_bytes(partition, &config, interval_ms);
        }
    }
    sizes
}

/// The bytes that the partition's archiver is due to upload. The active segment's share is
/// estimated from its offsets, since a scrape must not read the disk.
fn due_bytes(partition: &PartitionHandle, config: &TopicConfig, interval_ms: i64) -> u64 {
    let (view, now_ms) = (partition.view(), clock::now_ms());
    let log = view.reader();
    let remote = log.remote().filter(|it| it.is_live());
    let (reach, synced_ms) = remote.map_or((0, 0), |it| (it.reach(), it.synced_ms));
    let (sealed, base) = (log.sealed_bytes_after(reach), log.settled_offset(0));
    let is_late = !(0..interval_ms).contains(&now_ms.saturating_sub(synced_ms));
    let age_ms = config.local_retention_ms();
    let is_awaited = config.local_retention_bytes() == 0
        || (age_ms >= 0 && log.settled_offset(now_ms.saturating_sub(age_ms)) > base);
    let due = view.last_stable_offset() - reach.max(base);
    if due <= 0 || !(is_late || is_awaited) {
        return sealed;
    }
    let all = (log.log_end_offset() - base).max(due);
    let active = u128::from(log.bytes_from(base)) * u128::from(due.unsigned_abs());
    let active = active.div_ceil(u128::from(all.unsigned_abs()));
    sealed.saturating_add(u64::try_from(active).unwrap_or(u64::MAX))
}
