//! Finds the earliest event time among the records that have arrived since a job was declared. An
//! incident from that time on may be caused by them, so an alert rule does not treat it as history.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::stream::{self, StreamExt};
use streamgauge_catalog::check::{SourceTopic, compile_skipping_rules};
use streamgauge_catalog::version::Offsets;
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::clock;
use streamgauge_stream::combine::time_scan::TimeScan;

use super::scan_splits::read_split;
use super::schemas::{self, SchemaRegistry};
use crate::error::JobError;
use crate::partitions::cluster::JobCluster;
use crate::partitions::log::JobLog;

const READ_BYTES_MAX: usize = 1 << 20;
/// The maximum number of partitions that are read concurrently.
const READS_MAX: usize = 16;

/// Reads the new records of the topics at the start of a chain of jobs.
pub struct NewRecords {
    partitions: Vec<Partition>,
}

struct Partition {
    /// The plan of a job that reads the partition, and the partition's id in it.
    plan: Arc<Plan>,
    source: i32,
    log: Arc<dyn JobLog>,
    next_offset: i64,
    least_ms: Option<i64>,
}

impl NewRecords {
    /// Opens the source partitions of the chain of jobs that ends in `topic`. `ends` has their end
    /// offsets when `topic` was declared; in a partition without one, all records are new. Returns
    /// `None` if a partition cannot be opened, or a job does not compile.
    pub fn open(cluster: &dyn JobCluster, topic: &str, ends: &Offsets) -> Option<NewRecords> {
        let find = |name: &str| match cluster.derived_topic(name) {
            Some(topic) => SourceTopic::Derived(topic.versions.front().declaration.clone()),
            None => SourceTopic::Plain,
        };
        let (mut plans, mut names) = (BTreeMap::new(), vec![topic.to_owned()]);
        while let Some(name) = names.pop() {
            if !plans.contains_key(&name)
                && let SourceTopic::Derived(stored) = find(&name)
            {
                let plan = compile_skipping_rules(&name, &stored, find).ok()?;
                names.extend(plan.source_topics().into_iter().map(str::to_owned));
                plans.insert(name, Arc::new(plan));
            }
        }
        let mut partitions = Vec::new();
        for plan in plans.values() {
            for (input, (source, time)) in plan.inputs().into_iter().enumerate() {
                let is_first = time.is_some() && !plans.contains_key(&source.topic);
                let Some(topic) = cluster.topic(&source.topic).filter(|_| is_first) else {
                    continue;
                };
                let ends = ends.0.get(&topic.topic_id.to_string());
                for index in 0..topic.partitions {
                    let end = ends.and_then(|it| it.get(index as usize));
                    partitions.push(Partition {
                        next_offset: end.copied().unwrap_or(0).max(0),
                        least_ms: None,
                        plan: Arc::clone(plan),
                        source: source_id(input, index),
                        log: cluster.log(topic.topic_id, index)?,
                    });
                }
            }
        }
        Some(NewRecords { partitions })
    }

    /// The least event time that [`NewRecords::read`] has found.
    pub fn least_ms(&self) -> Option<i64> {
        self.partitions.iter().filter_map(|it| it.least_ms).min()
    }

    /// A number that changes with each record that is read.
    pub fn position(&self) -> i64 {
        (self.partitions.iter()).fold(0, |sum, it| sum.wrapping_add(it.next_offset))
    }

    /// Reads each partition up to its current end. After a failure or cancellation, the next call
    /// resumes.
    pub async fn read(&mut self, registry: &dyn SchemaRegistry) -> Result<(), String> {
        let reads = Vec::from_iter(self.partitions.iter_mut().map(|it| it.read(registry)));
        let outcomes: Vec<_> = stream::iter(reads)
            .buffer_unordered(READS_MAX)
            .collect()
            .await;
        (outcomes.into_iter()).try_for_each(|it| it.map_err(|error| error.to_string()))
    }
}

impl Partition {
    async fn read(&mut self, registry: &dyn SchemaRegistry) -> Result<(), JobError> {
        let (plan, log) = (&self.plan, &self.log);
        log.catch_up().await?;
        let end = log.stable_offset();
        if self.next_offset < log.start_offset() {
            // Assume the earliest time: the job may have read the deleted records, whose event
            // times are unknown.
            (self.next_offset, self.least_ms) = (log.start_offset(), Some(i64::MIN));
        }
        while self.next_offset < end {
            let chunk = log.read(self.next_offset, READ_BYTES_MAX).await?;
            let offsets = self.next_offset..chunk.read_to(self.next_offset);
            if offsets.is_empty() {
                return Err(JobError::Retry("a read has returned no records".to_owned()));
            }
            let time_scan = TimeScan::new(plan, i64::MIN);
            let split = time_scan.split(plan, self.source, offsets, clock::now_ms());
            let split = split.decoding_all();
            let split = read_split(Arc::clone(plan), self.source, split, chunk.slices).await?;
            let found = split.least_time().map(|(time_ms, _)| time_ms);
            self.least_ms = self.least_ms.into_iter().chain(found).min();
            self.next_offset = split.end_offset();
            if let Some(id) = split.missing_schema() {
                let fetched = schemas::fetch(registry, id, &plan.schemas).await;
                fetched.map_err(JobError::Retry)?;
            }
        }
        Ok(())
    }
}
