//! Collects the inputs of the built-in alerts: the state of this machine, partitions and jobs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::save_points;
use streamgauge_cluster::controller::image::Topic;
use streamgauge_config::AGGREGATION_PAUSED_REASON;
use streamgauge_jobs::{StatusRegistry, overview};
use streamgauge_process::clock;
use streamgauge_transport::tls::Acceptor;

use crate::built_in::findings::Workload;
use crate::built_in::{Certificate, DiskUsage, Machine};

pub async fn machine(node: &Node, listeners: &[(String, Acceptor)]) -> Machine {
    let mut certificates = Vec::new();
    for (listener, acceptor) in listeners {
        certificates.extend(acceptor.expiries().await.into_iter().map(|it| Certificate {
            listener: listener.clone(),
            store: it.store.to_owned(),
            subject: it.subject,
            serial: it.serial,
            not_after_ms: it.not_after_ms,
        }));
    }
    let directory = PathBuf::from(node.data_directory());
    let disk = tokio::task::spawn_blocking(move || disk_usage(&directory)).await;
    let config = node.config.self_monitoring();
    Machine {
        disk: disk.ok().flatten(),
        certificates,
        remote_failure: node.topics.remote_status().failure(),
        overdue_save_point: save_points::overdue(node, clock::now_ms()),
        dead_letter_failures: (node.cluster.dead_letter_failures).by_group(clock::steady_ms()),
        disk_percent_max: config.alert_disk_percent,
        certificate_days_min: config.alert_certificate_days,
    }
}

fn disk_usage(directory: &Path) -> Option<DiskUsage> {
    let space = rustix::fs::statvfs(directory).ok()?;
    let used_blocks = space.f_blocks.saturating_sub(space.f_bfree);
    // Some virtual file systems have no size.
    (space.f_blocks > 0).then_some(DiskUsage {
        used_bytes: used_blocks.saturating_mul(space.f_frsize),
        available_bytes: space.f_bavail.saturating_mul(space.f_frsize),
    })
}

/// Collects the state of jobs and partitions. Returns `None` if this broker reaches no majority.
pub async fn workload(node: &Arc<Node>, jobs: &StatusRegistry) -> Option<Workload> {
    if !node.reaches_majority() {
        return None;
    }
    let mut workload = Workload {
        jobs: overview::list(node, jobs).await,
        ..Workload::default()
    };
    let topics: Vec<Arc<Topic>> = (node.controller).read(|image| image.topics().cloned().collect());
    for topic in topics {
        let reason = topic.configs.get(AGGREGATION_PAUSED_REASON);
        if reason.is_some_and(|reason| !reason.is_empty()) {
            workload.paused_by_brokers.insert(topic.name.clone());
        }
        for (index, _) in (0..).zip(&topic.partitions) {
            add_partition(node, &topic, index, &mut workload);
            // Yield, so that scanning a large cluster does not delay requests on this thread.
            tokio::task::coop::consume_budget().await;
        }
    }
    Some(workload)
}

fn add_partition(node: &Node, topic: &Topic, index: i32, workload: &mut Workload) {
    // As in Kafka, a replica that a reassignment adds is not missing.
    let (mut replicas, adding) = (topic.replicas_told(index), topic.adding(index));
    replicas.retain(|id| !adding.contains(id));
    let leadership = node.leadership(topic.topic_id, index);
    let Some(led) = leadership.filter(|led| node.cluster.is_there(led.leader)) else {
        let is_offline = |id: &&i32| node.is_offline(**id, topic.topic_id, index);
        if let Some(id) = replicas.iter().find(is_offline).or(replicas.first()) {
            let offline = workload.offline.entry(*id).or_default();
            offline.add(&topic.name, index);
        }
        return;
    };
    for id in replicas.iter().filter(|id| !led.in_sync.contains(id)) {
        let out_of_sync = workload.out_of_sync.entry(*id).or_default();
        out_of_sync.add(&topic.name, index);
    }
}
