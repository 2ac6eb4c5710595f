//! Fetches the end offsets of a job's sources when it is declared; see `cluster/job_start.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use streamgauge_catalog::version::Offsets;
use streamgauge_cluster::cluster::job_start::UNKNOWN_END;
use streamgauge_process::logging;
use tokio::time::Instant;

use crate::partitions::cluster::JobCluster;
use crate::partitions::log::LogError;
use crate::partitions::partition_request::{self, Operation};
use crate::partitions::reader::PartitionReader;

/// How long a declaration waits for source partitions without a leader. Elections take less.
const PATIENCE: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const REQUESTS_IN_FLIGHT_MAX: usize = 32;

/// The last stable offset of each partition of the `topics` that exist. For a lagging mirror, this
/// is the end offset of its source instead.
pub async fn source_ends(cluster: &dyn JobCluster, topics: BTreeSet<String>) -> Offsets {
    let mut ends = Offsets::default();
    for name in topics {
        let Some(topic) = cluster.topic(&name) else {
            continue;
        };
        let deadline = Instant::now() + PATIENCE;
        let is_mirror = cluster.mirror_link(&name).is_some();
        let offsets: Vec<i64> = stream::iter(0..topic.partitions)
            .map(|partition| {
                end_by(
                    cluster.reader(topic.topic_id, partition),
                    is_mirror,
                    deadline,
                )
            })
            .buffered(REQUESTS_IN_FLIGHT_MAX)
            .collect()
            .await;
        if let Some(partition) = offsets.iter().position(|offset| *offset == UNKNOWN_END) {
            logging::warn!(
                topic = name,
                partition,
                "a source partition has no leader, so latest means its end when the job starts"
            );
        }
        ends.0.insert(topic.topic_id.to_string(), offsets);
    }
    ends
}

async fn end_by(reader: PartitionReader, is_mirror: bool, deadline: Instant) -> i64 {
    loop {
        match end(&reader).await {
            Ok(offset) if is_mirror => match reader.source_end().await {
                Some(source) => return offset.max(source.offset),
                None if Instant::now() >= deadline => return offset,
                None => tokio::time::sleep(RETRY_INTERVAL).await,
            },
            Ok(offset) => return offset,
            Err(_) if Instant::now() >= deadline => return UNKNOWN_END,
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Fetches the last stable offset from the leader, as a follower may lack acknowledged records.
async fn end(reader: &PartitionReader) -> Result<i64, LogError> {
    if let Some(here) = reader.led_here() {
        return Ok(here.stable_offset());
    }
    let request = Operation::Positions {
        high_watermark: -1,
        leader_epoch: -1,
        wait_ms: 0,
    };
    let positions = partition_request::positions(reader.ask(&request, PATIENCE).await?)?;
    Ok(positions.stable_offset)
}
