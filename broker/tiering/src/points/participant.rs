//! A broker's part in save points: it reports its offsets, and uploads the partitions that it
//! leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::save_points;
use streamgauge_config::remote::{BACKUP, URL};
use streamgauge_process::clock;
use streamgauge_process::ids::to_base64;
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::topics::TopicHandle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::copy::Snapshot;
use super::messages::{Key, Outcome, PARTITIONS_MAX, Position, Request, Task};
use super::point::{Keeping, LogCopy};
use crate::archiver::Shared;
use crate::epochs::Fence;
use crate::images;
use crate::internal_topics::is_always_backed_up;
use crate::phases::is_uploaded;

/// An attempt and its snapshots are dropped after this long without a request from the controller.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const RECHECK_INTERVAL_MIN: Duration = Duration::from_millis(20);
const RECHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);
const NOT_LEADER: &str = "it has changed its leader";

struct Participant {
    node: Arc<Node>,
    shared: Arc<Shared>,
    has_store: bool,
    attempt: Attempt,
    asked_at: Instant,
}

#[derive(Default)]
struct Attempt {
    id: Option<u64>,
    snapshots: BTreeMap<Key, Snapshot>,
    tasks: JoinSet<Outcome>,
}

pub async fn run(node: Arc<Node>, shared: Arc<Shared>) {
    let mut requests = save_points::requests(&node);
    let mut participant = Participant {
        has_store: node.config.remote().store.is_some(),
        node,
        shared,
        attempt: Attempt::default(),
        asked_at: Instant::now(),
    };
    loop {
        match timeout(SILENCE_MAX, requests.recv()).await {
            Ok(Some((request, response))) => {
                if let Ok(request) = serde_json::from_slice(&request) {
                    drop(response.send(participant.handle(request)));
                }
            }
            Ok(None) => return,
            Err(_) => {}
        }
        if participant.asked_at.elapsed() >= SILENCE_MAX {
            participant.attempt = Attempt::default();
        }
    }
}

impl Participant {
    fn handle(&mut self, request: Request) -> Vec<u8> {
        match request {
            Request::Note {
                attempt,
                partitions,
            } => {
                if self.resume(attempt).is_err() {
                    self.attempt = Attempt {
                        id: Some(attempt),
                        ..Attempt::default()
                    };
                }
                let positions = partitions
                    .into_iter()
                    .map(|(key, keeping)| self.note(key, keeping));
                encode(&positions.collect::<Result<Vec<_>, _>>())
            }
            Request::Save {
                attempt,
                number,
                tasks,
            } => encode(&self.resume(attempt).map(|()| self.start(number, tasks))),
            Request::Poll { attempt } => encode(&self.resume(attempt).and_then(|()| {
                let outcomes = std::iter::from_fn(|| self.attempt.tasks.try_join_next());
                let outcomes: Result<Vec<_>, _> = outcomes.take(PARTITIONS_MAX).collect();
                outcomes.map_err(|error| error.to_string())
            })),
            Request::Progress(progress) => {
                if !self.node.controller.is_active() {
                    *save_points::progress(&self.node) = progress;
                }
                encode(&Ok(self.count_saved()))
            }
        }
    }

    fn resume(&mut self, attempt: u64) -> Result<(), String> {
        self.asked_at = Instant::now();
        match self.attempt.id == Some(attempt) {
            true => Ok(()),
            false => Err("it has restarted, or follows another controller".to_owned()),
        }
    }

    fn note(&mut self, key: Key, keeping: Keeping) -> Result<Option<Position>, String> {
        let Some((topic, partition)) = find(&self.node, key) else {
            return Ok(None);
        };
        let view = partition.view();
        let (leader_epoch, is_leader) = (view.leader_epoch(), view.is_serving());
        if is_leader && keeping != Keeping::Unsaved && !self.has_store {
            return Err(format!(
                "it leads {}-{}, but has no {URL}",
                topic.name, key.1
            ));
        }
        if is_leader && keeping == Keeping::Archived {
            check_is_archived(&topic)?;
        }
        let mut end_offset = view.high_watermark();
        if is_leader && keeping == Keeping::Copied {
            // Take the snapshot before reading the end offset, so that no compaction or deletion in
            // the snapshot relies on records after that offset.
            let snapshot = self
                .attempt
                .snapshots
                .entry(key)
                .or_insert_with(|| snapshot(&topic, &partition));
            end_offset = view.last_stable_offset();
            if view.high_watermark() > snapshot.log.log_end_offset() {
                return Err(format!("{}-{} has rolled a segment", topic.name, key.1));
            }
        }
        Ok(Some(Position {
            leader_epoch,
            is_leader,
            end_offset,
        }))
    }

    fn start(&mut self, number: u64, tasks: Vec<Task>) {
        for task in tasks {
            if task.keeping == Keeping::Archived {
                self.shared
                    .reaches
                    .want(task.key.into(), task.position.end_offset);
            }
            let snapshot = self.attempt.snapshots.remove(&task.key);
            let (node, shared) = (Arc::clone(&self.node), Arc::clone(&self.shared));
            let saving =
                async move { (task.key, save(&node, &shared, number, task, snapshot).await) };
            self.attempt
                .tasks
                .spawn_on(saving, &self.shared.access.runtime);
        }
        self.shared.reaches.is_wanted.notify_one();
    }

    fn count_saved(&self) -> BTreeMap<String, usize> {
        let mut topics = self.node.topics.all();
        topics.retain(|it| is_uploaded(it.config().tiering));
        let is_saved = |it: &&PartitionHandle| {
            it.view().is_serving()
                && self
                    .shared
                    .reaches
                    .has(it.view().key(), it.view().high_watermark())
        };
        let count = |topic: &TopicHandle| topic.handles().iter().filter(is_saved).count();
        topics
            .iter()
            .map(|it| (to_base64(it.topic_id), count(it)))
            .collect()
    }
}

fn snapshot(topic: &TopicHandle, partition: &PartitionHandle) -> Snapshot {
    let (config, taken_ms) = (topic.config(), clock::now_ms());
    Snapshot {
        log: partition.view().reader().snapshot(),
        taken_ms,
        tombstones_since_ms: match config.cleanup_policy.compact {
            // Rely on only half of the tombstone retention, to allow for earlier leaders' clock
            // skew.
            true => taken_ms.saturating_sub(config.delete_retention_ms / 2),
            false => i64::MIN,
        },
        is_throttled: !is_always_backed_up(&topic.name),
    }
}

async fn save(
    node: &Node,
    shared: &Shared,
    number: u64,
    task: Task,
    snapshot: Option<Snapshot>,
) -> Result<Option<LogCopy>, String> {
    let (topic, partition) = find(node, task.key).ok_or(NOT_LEADER)?;
    let (view, end_offset) = (partition.view(), task.position.end_offset);
    let leads = || view.is_serving() && view.leader_epoch() == task.position.leader_epoch;
    // If required, prove leadership by committing a no-op entry.
    if task.needs_proof && !(partition.delete_records(0).await.is_ok() && leads()) {
        return Err(NOT_LEADER.to_owned());
    }
    if task.keeping == Keeping::Copied && end_offset > 0 {
        let (snapshot, epoch) = snapshot.zip(images::epoch_of(node)).ok_or(NOT_LEADER)?;
        let fence = Fence {
            store: &*shared.access.store,
            epoch,
        };
        fence.confirm().await?;
        return snapshot
            .upload(shared, fence, number, end_offset, task.previous)
            .await
            .map(Some);
    }
    let mut pause = RECHECK_INTERVAL_MIN;
    while task.keeping == Keeping::Archived && !shared.reaches.has(view.key(), end_offset) {
        if !leads() {
            return Err(NOT_LEADER.to_owned());
        }
        check_is_archived(&topic)?;
        sleep(pause).await;
        pause = RECHECK_INTERVAL_MAX.min(pause * 3 / 2);
    }
    Ok(None)
}

fn check_is_archived(topic: &TopicHandle) -> Result<(), String> {
    match is_uploaded(topic.config().tiering) || is_always_backed_up(&topic.name) {
        true => Ok(()),
        false => Err(format!(
            "{} is not uploaded; give all brokers the same {BACKUP}",
            topic.name
        )),
    }
}

fn find(node: &Node, Key(topic_id, index): Key) -> Option<(Arc<TopicHandle>, PartitionHandle)> {
    let topic = node.topics.by_id(topic_id)?;
    let partition = topic.partition(index)?;
    Some((topic, partition))
}

fn encode<T: Serialize>(response: &Result<T, String>) -> Vec<u8> {
    // Strings and numbers cannot fail to serialise.
    serde_json::to_vec(response).unwrap_or_default()
}
