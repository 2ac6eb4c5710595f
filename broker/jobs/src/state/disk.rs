//! Measures the internal logs on this broker's disk, for the limit on them.

use std::collections::BTreeMap;

use streamgauge_replica::topics::{AGGREGATION_TOPIC_PREFIX, job_of};

use crate::partitions::cluster::JobCluster;

/// Tells the broker's budget the sizes of the logs, unless that was done a moment ago. Returns true
/// if all replicas here together are past the limit.
pub fn measure_logs(cluster: &dyn JobCluster, now_ms: i64) -> bool {
    let budget = cluster.state_budget();
    if !budget.claim_measurement(now_ms) {
        return budget.are_logs_full();
    }
    let (mut all_bytes, mut led) = (0, BTreeMap::<String, usize>::new());
    for (name, topic_id) in cluster.topics_with_prefix(AGGREGATION_TOPIC_PREFIX) {
        let Some(((job, _), topic)) = job_of(&name).zip(cluster.topic(&name)) else {
            continue;
        };
        for log in (0..topic.partitions).filter_map(|it| cluster.reader(topic_id, it).replica()) {
            let bytes = log.parts().map_or(0, |it| it.bytes_before(i64::MAX)) as usize;
            all_bytes += bytes;
            if log.is_serving() {
                *led.entry(job.to_owned()).or_default() += bytes;
            }
        }
    }
    for (job, bytes) in &mut led {
        *bytes *= replicas(cluster, job);
    }
    budget.set_logs(led, all_bytes > cluster.disk_bytes_max());
    budget.are_logs_full()
}

/// A log counts on its leader once for each replica. That broker has about as many replicas of logs
/// that others lead, and cannot stop their jobs.
pub fn replicas(cluster: &dyn JobCluster, job: &str) -> usize {
    let factor = cluster.derived_topic(job).map(|it| it.replication_factor);
    usize::from(factor.unwrap_or(1).max(1).unsigned_abs())
}
