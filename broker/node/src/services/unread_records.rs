//! Publishes to replicas how far the jobs have read them, so that retention deletes nothing unread.
//!
//! A replica requests this only if it has expired records. A job that does not report its position
//! counts as having read nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_jobs::status::{JobStatus, overview};
use streamgauge_physical_plan::events::source_id;
use streamgauge_replica::topics::TopicHandle;

use super::Broker;

impl Broker {
    /// Periodically publishes the jobs' positions to waiting replicas, until the broker stops.
    pub async fn release_read_records(self: Arc<Self>) {
        let interval = self.node.config.log_retention_check_interval_ms;
        let interval = Duration::from_millis(interval.unsigned_abs());
        loop {
            tokio::select! {
                biased;
                () = self.node.stopping() => return,
                () = tokio::time::sleep(interval / 2) => {}
            }
            for topic in self.node.topics.all() {
                if topic.config().awaits_jobs {
                    self.release_in(&topic).await;
                }
            }
        }
    }

    async fn release_in(&self, topic: &TopicHandle) {
        let mut waiting = topic.handles();
        waiting.retain(|it| it.view().take_awaits_jobs());
        if waiting.is_empty() {
            return;
        }
        // For each job, the numbers of its inputs that read the topic.
        let mut jobs = BTreeMap::<String, Vec<usize>>::new();
        self.node.controller.read(|image| {
            for (output, job) in image.readers(&topic.name) {
                let sources = job
                    .plan()
                    .map_or(vec![&*topic.name], |it| it.source_topics());
                let inputs = (0..).zip(sources).filter(|(_, it)| **it == *topic.name);
                let known = jobs.entry(output.name.clone()).or_default();
                known.extend(inputs.map(|(input, _)| input));
            }
        });
        let mut read_to = vec![i64::MAX; waiting.len()];
        for (name, inputs) in jobs {
            let job = overview::describe(&self.node, &self.jobs, &name).await;
            let job = job.unwrap_or_default();
            for (partition, read_to) in waiting.iter().zip(&mut read_to) {
                let index = partition.view().key().index;
                let position = |version: &JobStatus, input: usize| {
                    let source = version.sources.get(&source_id(input, index));
                    source.map_or(0, |it| it.next_offset)
                };
                for version in job.other_versions.iter().chain([&job]) {
                    let positions = inputs.iter().map(|input| position(version, *input));
                    *read_to = positions.fold(*read_to, i64::min);
                }
            }
        }
        for (partition, read_to) in waiting.iter().zip(read_to) {
            partition.view().publish_read_by_jobs(read_to);
        }
    }
}
