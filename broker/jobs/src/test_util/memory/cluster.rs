//! The metadata of a cluster in memory, with one broker that leads all partitions.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use streamgauge_catalog::binding::discover;
use streamgauge_catalog::check::{SourceTopic, compile, parse, reset_clears};
use streamgauge_catalog::in_place::changed_job;
use streamgauge_catalog::version::{Begin, Migration, Step, Version, Versions};
use streamgauge_cluster::controller::job_gaps::{JobGapChange, JobGaps};
use streamgauge_logical_plan::declaration::StoredJob;
use tokio::sync::{OwnedSemaphorePermit, watch};
use uuid::Uuid;

use super::log::{CrashPoint, MemoryLog};
use crate::config::Clock;
use crate::partitions::cluster::{DerivedTopic, JobCluster, NewJobTopic, TopicInfo};
use crate::partitions::cluster_log::PartitionPlace;
use crate::partitions::log::{JobLog, LogError};
use crate::partitions::partition_request::Operation;
use crate::partitions::reader::PartitionReader;
use crate::safeguards::budget::StateBudget;

/// A partition whose only replica is here.
struct OnlyReplica(Option<MemoryLog>);

impl PartitionPlace for OnlyReplica {
    fn replica(&self) -> Option<Arc<dyn JobLog>> {
        Some(Arc::new(self.0.clone()?))
    }

    fn leader(&self) -> Option<i32> {
        None
    }

    fn ask(
        &self,
        _: i32,
        _: &Operation,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LogError>> {
        Box::pin(std::future::ready(Err(LogError::NotLeader)))
    }
}

/// A cluster of topics, by name.
pub struct MemoryCluster {
    topics: Mutex<BTreeMap<String, MemoryTopic>>,
    next_id: AtomicI64,
    version: watch::Sender<u64>,
    pub crash: Arc<CrashPoint>,
    state_bytes_max: AtomicUsize,
    memory_bytes_max: AtomicUsize,
    budget: Arc<StateBudget>,
    result_bytes_max: AtomicUsize,
    holds_migrations: AtomicBool,
    hides_parts: Arc<AtomicBool>,
    disk_bytes_max: AtomicUsize,
    disk_room_bytes: AtomicUsize,
}

#[derive(Clone)]
struct MemoryTopic {
    topic_id: Uuid,
    logs: Vec<MemoryLog>,
    declaration: Option<StoredJob>,
    producer_id: Option<i64>,
    versions: Option<Versions>,
    is_paused: bool,
    gaps: Arc<JobGaps>,
    /// `delete.retention.ms`, if the topic is compacted.
    tombstone_retention_ms: Option<i64>,
    /// How many partitions the metadata omits until a job calls `catch_up`.
    unknown_partitions: usize,
}

impl MemoryTopic {
    fn versions(&self) -> Option<Versions> {
        let first = Versions::first(self.declaration.clone()?, self.logs.len() as i32);
        Some(self.versions.clone().unwrap_or(first))
    }
}

impl MemoryCluster {
    pub fn new() -> Arc<MemoryCluster> {
        Arc::new(MemoryCluster {
            topics: Mutex::default(),
            next_id: AtomicI64::new(1),
            version: watch::channel(0).0,
            crash: Arc::default(),
            state_bytes_max: AtomicUsize::new(usize::MAX),
            memory_bytes_max: AtomicUsize::new(usize::MAX),
            budget: Arc::default(),
            result_bytes_max: AtomicUsize::new(usize::MAX),
            holds_migrations: AtomicBool::new(false),
            hides_parts: Arc::default(),
            disk_bytes_max: AtomicUsize::new(usize::MAX),
            disk_room_bytes: AtomicUsize::new(usize::MAX),
        })
    }

    pub fn set_result_bytes_max(&self, bytes: usize) {
        self.result_bytes_max.store(bytes, Ordering::SeqCst);
        self.changed();
    }

    pub fn set_memory_bytes_max(&self, bytes: usize) {
        self.memory_bytes_max.store(bytes, Ordering::SeqCst);
        self.changed();
    }

    pub fn set_state_bytes_max(&self, bytes: usize) {
        self.state_bytes_max.store(bytes, Ordering::SeqCst);
        self.changed();
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, MemoryTopic>> {
        self.topics.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn changed(&self) {
        self.version.send_modify(|version| *version += 1);
    }

    fn new_log(&self) -> MemoryLog {
        MemoryLog::new(Arc::clone(&self.crash), Arc::clone(&self.hides_parts))
    }

    pub fn create(&self, name: &str, partitions: usize, declaration: Option<&str>) {
        self.create_with(name, partitions, declaration.map(StoredJob::new));
    }

    fn create_with(&self, name: &str, partitions: usize, declaration: Option<StoredJob>) {
        let id = self.next_id.fetch_add(1, Ordering::SeqCst);
        let topic = MemoryTopic {
            topic_id: Uuid::from_u128(id as u128),
            logs: (0..partitions).map(|_| self.new_log()).collect(),
            declaration,
            producer_id: None,
            versions: None,
            is_paused: false,
            gaps: Arc::default(),
            tombstone_retention_ms: None,
            unknown_partitions: 0,
        };
        self.lock().entry(name.to_owned()).or_insert(topic);
        self.changed();
    }

    /// Creates a derived topic whose job has bindings, or an earlier state format.
    pub fn create_job(&self, name: &str, partitions: usize, job: impl Into<StoredJob>) {
        self.create_with(name, partitions, Some(job.into()));
    }

    /// Sets the clock that gives later records their append time; `None` disables append times.
    pub fn set_append_clock(&self, name: &str, clock: Option<Clock>) {
        for log in self.partitions(name) {
            log.set_append_clock(clock.clone());
        }
        self.changed();
    }

    pub fn alter(&self, name: &str, declaration: impl Into<StoredJob>) {
        if let Some(topic) = self.lock().get_mut(name) {
            topic.declaration = Some(declaration.into());
        }
        self.changed();
    }

    /// Changes the only version of a job in place.
    pub fn change_in_place(&self, name: &str, declaration: &str) {
        if let Some(topic) = self.lock().get_mut(name) {
            let (mut versions, partitions) = (topic.versions().unwrap(), topic.logs.len() as i32);
            let old = &versions.front().declaration;
            let text = changed_job(name, old, declaration, partitions).unwrap();
            versions.change_in_place(text.clone());
            (topic.versions, topic.declaration) = (Some(versions), Some(text));
        }
        self.changed();
    }

    /// Makes a job's newest version treat revised results of its source as upserts.
    #[cfg(test)]
    pub(crate) fn take_upserts(
        &self,
        name: &str,
        upserts: streamgauge_catalog::changelog::Upserts,
    ) {
        let mut topics = self.lock();
        let topic = topics.get_mut(name).unwrap();
        let mut versions = topic.versions().unwrap();
        versions.newest_mut().unwrap().revisions = Some(streamgauge_catalog::version::Revisions {
            upserts,
            origin_version: 1,
        });
        topic.versions = Some(versions);
    }

    /// Adds a reset that replaces the earlier results.
    #[cfg(test)]
    pub(crate) fn recompute(&self, name: &str, declaration: &str) {
        assert!(self.add_version(
            name,
            declaration,
            0,
            Begin::Reset(streamgauge_catalog::version::Position::Earliest)
        ));
        let mut topics = self.lock();
        let versions = topics.get_mut(name).unwrap().versions.as_mut().unwrap();
        let old = compile(name, &versions.all()[0].declaration).unwrap();
        let (new, plan) = (
            versions.newest_mut().unwrap(),
            compile(name, declaration).unwrap(),
        );
        let keys = |it: &streamgauge_physical_plan::plan::Plan| {
            (
                it.group_by.len(),
                it.window.reach_ms(),
                it.keeps_latest_only(),
            )
        };
        new.replace_results(&plan, false);
        new.stage_windows(&plan, keys(&old) != keys(&plan), true);
    }

    /// Adds a version of the job. Returns false if there are too many versions.
    pub fn add_version(
        &self,
        name: &str,
        declaration: impl Into<StoredJob>,
        more_partitions: usize,
        begin: Begin,
    ) -> bool {
        let declaration = &declaration.into();
        let mut topics = self.lock();
        let topic = topics.get_mut(name).unwrap();
        let (mut versions, partitions) = (
            topic.versions().unwrap(),
            topic.logs.len() + more_partitions,
        );
        // Producer ids ascend with the versions. Give the first version one too, since a controller
        // would drop it otherwise.
        let next_id = || self.next_id.fetch_add(100, Ordering::SeqCst);
        topic.producer_id.get_or_insert_with(next_id);
        let producer_id = next_id();
        let earlier = versions.all().iter().map(|old| &old.declaration);
        let clears_topic =
            matches!(begin, Begin::Reset(_)) && reset_clears(name, earlier, declaration);
        let is_reset = matches!(begin, Begin::Reset(_));
        let mut version = Version::new(declaration, partitions as i32, Some(producer_id), begin);
        if clears_topic {
            version.clear_keys(&versions);
        }
        if versions
            .add(version, compile(name, declaration).ok().as_ref())
            .is_err()
        {
            return false;
        }
        if let Some(newest) = versions.all().last().filter(|_| is_reset) {
            topic.gaps = Arc::new(topic.gaps.reset(newest.number));
        }
        topic.versions = Some(versions);
        topic.declaration = Some(declaration.clone());
        drop(topics);
        self.grow(name, partitions);
        true
    }

    pub fn set_compacted(&self, name: &str, tombstone_retention_ms: i64) {
        self.lock().get_mut(name).unwrap().tombstone_retention_ms = Some(tombstone_retention_ms);
        self.changed();
    }

    /// While `are_held`, the controller ignores requests to migrate a job to the current planner.
    #[cfg(test)]
    pub(crate) fn hold_migrations(&self, are_held: bool) {
        self.holds_migrations.store(are_held, Ordering::SeqCst);
        self.changed();
    }

    /// Sets the size of the caches for on-disk state; does nothing for `None`.
    #[cfg(test)]
    pub(crate) fn limit_caches(&self, cache_bytes: Option<usize>) {
        if let Some(bytes) = cache_bytes {
            self.budget.limit_caches(bytes);
        }
    }

    /// While `are_hidden`, logs offer no `LogParts`, which runs need. Jobs then keep all state in
    /// their checkpoints, as early releases did.
    #[cfg(test)]
    pub(crate) fn hide_parts(&self, are_hidden: bool) {
        self.hides_parts.store(are_hidden, Ordering::SeqCst);
    }

    #[cfg(test)]
    pub(crate) fn set_disk(&self, bytes_max: usize, room_bytes: usize) {
        self.disk_bytes_max.store(bytes_max, Ordering::SeqCst);
        self.disk_room_bytes.store(room_bytes, Ordering::SeqCst);
        self.changed();
    }

    pub fn set_paused(&self, name: &str, is_paused: bool) {
        self.lock().get_mut(name).unwrap().is_paused = is_paused;
        self.changed();
    }

    pub fn grow(&self, name: &str, partitions: usize) {
        let mut topics = self.lock();
        let topic = topics.get_mut(name).unwrap();
        topic.logs.resize_with(partitions, || self.new_log());
        drop(topics);
        self.changed();
    }

    /// Adds partitions that only producers can see. This simulates lagging metadata: the supervisor
    /// is not notified until the next change.
    pub fn grow_unnoticed(&self, name: &str, partitions: usize) {
        let mut topics = self.lock();
        let topic = topics.get_mut(name).unwrap();
        topic.unknown_partitions = partitions - topic.logs.len();
        topic.logs.resize_with(partitions, || self.new_log());
    }

    pub fn delete(&self, name: &str) {
        if let Some(topic) = self.lock().remove(name) {
            topic.logs.iter().for_each(MemoryLog::delete);
        }
        self.changed();
    }

    /// All partitions of all topics.
    pub fn all(&self) -> Vec<(Uuid, i32, MemoryLog)> {
        let topics = self.lock();
        let partitions = topics.values().flat_map(|topic| {
            let logs = (0..).zip(&topic.logs);
            logs.map(|(index, log)| (topic.topic_id, index, log.clone()))
        });
        partitions.collect()
    }

    pub fn find(&self, topic_id: Uuid, partition: i32) -> Option<MemoryLog> {
        let topics = self.lock();
        let topic = topics.values().find(|topic| topic.topic_id == topic_id)?;
        topic.logs.get(usize::try_from(partition).ok()?).cloned()
    }

    pub fn partition(&self, name: &str, partition: usize) -> MemoryLog {
        self.lock()[name].logs[partition].clone()
    }

    pub fn partitions(&self, name: &str) -> Vec<MemoryLog> {
        self.lock()
            .get(name)
            .map(|topic| topic.logs.clone())
            .unwrap_or_default()
    }

    pub fn names(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    /// Crashes the broker. `kept` returns, for each log, how many of its pending appends survive.
    pub fn crash(&self, mut kept: impl FnMut() -> usize) {
        for topic in self.lock().values() {
            for log in &topic.logs {
                log.crash(kept());
            }
        }
    }
}

impl JobCluster for MemoryCluster {
    fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// Disables replanning, so that tests can choose the bindings and the layout of their jobs.
    fn replans_jobs(&self) -> bool {
        false
    }

    fn derived_topics(&self) -> Vec<DerivedTopic> {
        let topics = self.lock();
        let derived = topics.iter().filter_map(|(name, topic)| {
            Some(DerivedTopic {
                name: name.clone(),
                topic_id: topic.topic_id,
                partitions: topic.logs.len() as i32,
                replication_factor: 1,
                declaration: topic.declaration.clone()?,
                producer_id: topic.producer_id,
                versions: Arc::new(topic.versions()?),
            })
        });
        derived.collect()
    }

    fn topics_with_prefix(&self, prefix: &str) -> Vec<(String, Uuid)> {
        let topics = self.lock();
        let found = topics.iter().filter(|(name, _)| name.starts_with(prefix));
        found
            .map(|(name, topic)| (name.clone(), topic.topic_id))
            .collect()
    }

    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.lock().get(name).map(|topic| TopicInfo {
            topic_id: topic.topic_id,
            partitions: (topic.logs.len() - topic.unknown_partitions) as i32,
        })
    }

    fn catch_up(&self) -> BoxFuture<'_, ()> {
        for topic in self.lock().values_mut() {
            topic.unknown_partitions = 0;
        }
        Box::pin(std::future::ready(()))
    }

    fn has_append_times(&self, topic: &str) -> bool {
        let logs = self.partitions(topic);
        logs.iter().all(MemoryLog::has_append_clock)
    }

    fn log(&self, topic_id: Uuid, partition: i32) -> Option<Arc<dyn JobLog>> {
        Some(Arc::new(self.find(topic_id, partition)?))
    }

    fn reader(&self, topic_id: Uuid, partition: i32) -> PartitionReader {
        PartitionReader::new(OnlyReplica(self.find(topic_id, partition)))
    }

    fn runs_here(&self, _: &str) -> bool {
        true
    }

    fn worker(&self, _: Uuid, _: i32) -> Option<i32> {
        None
    }

    fn ask(&self, _: i32, _: Bytes, _: Duration) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(std::future::ready(Err(
            "there is no other broker".to_owned()
        )))
    }

    fn hold_request(&self) -> Option<OwnedSemaphorePermit> {
        None
    }

    fn step(
        &self,
        topic_id: Uuid,
        version: &Version,
        step: Step,
    ) -> BoxFuture<'static, Result<(), String>> {
        let mut topics = self.lock();
        let mut topic = topics.values_mut().find(|topic| topic.topic_id == topic_id);
        if let (Step::Rebind, Some(topic)) = (&step, &mut topic)
            && !self.holds_migrations.load(Ordering::SeqCst)
            && let Some(mut versions) = topic.versions()
            && let Some(known) = versions.get(version.number)
            && let Ok(job) = parse(&known.declaration)
            && let Some(how) = Migration::of(&job.topic, known, &|_| SourceTopic::Plain)
            && let Some(text) = versions.migrate(how, self.next_id.fetch_add(100, Ordering::SeqCst))
        {
            (topic.versions, topic.declaration) = (Some(versions), Some(text));
            self.changed();
        }
        if let (Step::Discover(found), Some(topic)) = (&step, &mut topic) {
            let job = parse(topic.declaration.as_ref().unwrap()).unwrap();
            let text = discover(&job, found, &|_| SourceTopic::Plain).unwrap();
            topic
                .versions
                .iter_mut()
                .for_each(|it| it.amend(text.clone()));
            topic.declaration = Some(text);
            self.changed();
        }
        let versions = topic.and_then(|topic| topic.versions.as_mut());
        if versions.is_some_and(|versions| versions.step(version.number, version.epoch, step)) {
            self.changed();
        }
        Box::pin(std::future::ready(Ok(())))
    }

    fn is_paused(&self, topic: &str) -> bool {
        self.lock().get(topic).is_some_and(|topic| topic.is_paused)
    }

    fn tombstone_retention_ms(&self, topic: &str) -> Option<i64> {
        self.lock().get(topic)?.tombstone_retention_ms
    }

    fn job_gaps(&self, topic_id: Uuid) -> Arc<JobGaps> {
        let topics = self.lock();
        let topic = topics.values().find(|topic| topic.topic_id == topic_id);
        topic.map(|it| Arc::clone(&it.gaps)).unwrap_or_default()
    }

    fn change_gaps(
        &self,
        topic_id: Uuid,
        change: JobGapChange,
    ) -> BoxFuture<'static, Result<(), String>> {
        for topic in self
            .lock()
            .values_mut()
            .filter(|it| it.topic_id == topic_id)
        {
            topic.gaps = Arc::new(topic.gaps.changed(&change));
        }
        self.changed();
        Box::pin(std::future::ready(Ok(())))
    }

    fn disk_bytes_max(&self) -> usize {
        self.disk_bytes_max.load(Ordering::SeqCst)
    }

    fn disk_room_bytes(&self) -> u64 {
        self.disk_room_bytes.load(Ordering::SeqCst) as u64
    }

    fn result_bytes_max(&self, _topic: &str) -> Option<usize> {
        Some(self.result_bytes_max.load(Ordering::SeqCst))
    }

    fn state_budget(&self) -> Arc<StateBudget> {
        Arc::clone(&self.budget)
    }

    fn memory_bytes_max(&self) -> usize {
        self.memory_bytes_max.load(Ordering::SeqCst)
    }

    fn state_bytes_max(&self) -> usize {
        self.state_bytes_max.load(Ordering::SeqCst)
    }

    fn create_topic(&self, new: NewJobTopic) -> BoxFuture<'static, Result<(), String>> {
        let partitions = if new.partitions < 0 {
            2
        } else {
            new.partitions
        };
        self.create(&new.name, partitions as usize, None);
        Box::pin(std::future::ready(Ok(())))
    }

    fn delete_topic(&self, topic_id: Uuid) -> BoxFuture<'static, Result<(), String>> {
        let topics = self.lock();
        let mut found = topics.iter();
        let found = found.find(|(_, topic)| topic.topic_id == topic_id);
        let name = found.map(|(name, _)| name.clone());
        drop(topics);
        if let Some(name) = name {
            self.delete(&name);
        }
        Box::pin(std::future::ready(Ok(())))
    }

    fn assign_producer_ids(
        &self,
        topic_id: Uuid,
        count: i64,
    ) -> BoxFuture<'static, Result<i64, String>> {
        let first = self.next_id.fetch_add(count, Ordering::SeqCst);
        let mut topics = self.lock();
        let topic = topics.values_mut().find(|topic| topic.topic_id == topic_id);
        let id = topic.map(|topic| *topic.producer_id.get_or_insert(first));
        drop(topics);
        self.changed();
        Box::pin(std::future::ready(
            id.ok_or_else(|| "no such topic".to_owned()),
        ))
    }
}
