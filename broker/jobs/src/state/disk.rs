//! Measures the internal logs on this broker's disk, for the limit on them.

use std::collections::BTreeMap;

use streamgauge_replica::topics::{AGGREGATION_TOPIC_PREFIX, job_of};

use crate::partitions::cluster::JobCluster;

/// Reports the sizes of the internal logs to the broker's budget, unless they were just measured.
/// Returns true if the local replicas together exceed the disk limit.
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

/// The replication factor of a job's logs. A leader counts each log once per replica, because it
/// stores about as many replicas for other leaders, whose jobs it cannot stop.
pub fn replicas(cluster: &dyn JobCluster, job: &str) -> usize {
    let factor = cluster.derived_topic(job).map(|it| it.replication_factor);
    usize::from(factor.unwrap_or(1).max(1).unsigned_abs())
}
