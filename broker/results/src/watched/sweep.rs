//! Deletes cache files that may contain results which their topics no longer have.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use streamgauge_jobs::cluster::{DerivedTopic, JobCluster};
use streamgauge_process::clock;

use super::saving::Header;
use crate::blocking::blocking;
use crate::cache::Cache;

const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// Periodically deletes stale cache files, the files of deleted topics, and all files while the
/// disk is low on space.
pub(crate) async fn sweep(cache: Arc<Cache>, cluster: Arc<dyn JobCluster>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let (files, metadata) = (Arc::clone(&cache), Arc::clone(&cluster));
        let headers = blocking(move || {
            let mut topics = metadata.derived_topics();
            topics.retain(|_| !metadata.is_low_on_space());
            files.keep_only(topics.iter().map(|it| it.topic_id));
            let headers = topics.into_iter().filter_map(|topic| {
                let header = Header::open(&files, topic.topic_id).map(|it| it.0);
                let is_missing = header
                    .as_ref()
                    .is_err_and(|it| it.kind() == ErrorKind::NotFound);
                (!is_missing).then(|| (topic, header.ok()))
            });
            Vec::from_iter(headers)
        });
        let files = headers.await.into_iter();
        join_all(files.map(|(topic, header)| sweep_file(&cache, &*cluster, topic, header))).await;
    }
}

/// Deletes a topic's cache file if it is stale, or if it is corrupt (`header` is `None`).
async fn sweep_file(
    cache: &Arc<Cache>,
    cluster: &dyn JobCluster,
    topic: DerivedTopic,
    header: Option<Header>,
) {
    if let Some(header) = &header
        && !is_stale(header, &topic, cluster).await
    {
        return;
    }
    let (cache, topic_id) = (Arc::clone(cache), topic.topic_id);
    blocking(move || {
        // Keep the file if the table has been saved again since its header was read.
        let is_same = || Header::open(&cache, topic_id).ok().map(|it| it.0) == header;
        cache.delete_if(topic_id, is_same);
    })
    .await;
}

/// True if the file is older than the topic's tombstone retention, or a partition has deleted some
/// of its results. A partition without a leader is checked again in the next sweep.
async fn is_stale(header: &Header, topic: &DerivedTopic, cluster: &dyn JobCluster) -> bool {
    let retention_ms = cluster.tombstone_retention_ms(&topic.name);
    if retention_ms.is_some_and(|it| header.age_ms(clock::now_ms()) >= it) {
        return true;
    }
    let partitions = (0..).zip(header.first_offsets());
    let have_moved = partitions.map(|(partition, first_offset)| async move {
        let log = cluster.reader(topic.topic_id, partition);
        (log.offset_at(i64::MIN).await).is_ok_and(|start| start > first_offset)
    });
    join_all(have_moved).await.contains(&true)
}
