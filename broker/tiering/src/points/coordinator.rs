//! The controller takes a save point in each upload interval, and soon after a job has changed. A
//! failed attempt is abandoned, but the next one extends the log copies that it uploaded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::save_points::progress;
use streamgauge_cluster::cluster::saved_jobs::SavedJob;
use streamgauge_cluster::controller::image::Image;
use streamgauge_config::{BrokerLayers, TopicConfig};
use streamgauge_process::{blocking, clock, logging};
use streamgauge_replica::shard::view::PartitionKey;
use tokio::time::{Instant, sleep};

use super::messages::{Key, Outcome, PARTITIONS_MAX, Request, Task, ask};
use super::noting::{Noted, note};
use super::order::{FIRST_ROUND, Order};
use super::point::{self, Keeping, SavePoint, SavedLog, SavedTopic};
use super::progress::{self as saved, coordinated_epoch};
use crate::archiver::Shared;
use crate::epochs::Fence;
use crate::names::random_id;
use crate::replaced::Replaced;
use crate::{document, images};

const NOTING_ATTEMPTS: usize = 10;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
const NOT_CONTROLLER: &str = "the controller has changed";
const CLEANUP: &str = "old save points";

#[derive(Default)]
struct Coordinator {
    /// The name of the newest point.
    parent: Option<String>,
    /// The saved logs of the newest point, or newer ones that failed attempts have uploaded.
    logs: BTreeMap<PartitionKey, SavedLog>,
    /// The start of the last successful attempt, and all jobs at that time.
    last: Option<(Instant, Vec<SavedJob>)>,
    replaced: Replaced,
}

/// An attempt at a save point, with the end offsets that were recorded before its uploads.
struct Attempt {
    id: u64,
    number: u64,
    time_ms: i64,
    order: Order,
    noted: BTreeMap<Key, Noted>,
}

pub async fn run(node: Arc<Node>, shared: Arc<Shared>) {
    let (config, mut coordinator) = (node.config.remote(), Coordinator::default());
    let interval = Duration::from_millis(config.upload_interval_ms.unsigned_abs());
    loop {
        let mut pause = config.task_interval;
        match coordinated_epoch(&node) {
            Some(epoch) if coordinator.time_left(&node, interval).is_zero() => {
                let fence = Fence {
                    store: &*shared.access.store,
                    epoch,
                };
                let failure = coordinator.take_point(&node, fence).await.err();
                match &failure {
                    Some(reason) => logging::debug!(%reason, "no save point was taken"),
                    None => pause = POLL_INTERVAL_MIN,
                }
                progress(&node).obstacle = failure;
                saved::exchange(&node, &shared).await;
            }
            Some(_) => pause = pause.min(coordinator.time_left(&node, interval)),
            None => {
                coordinator = Coordinator::default();
                node.topics.remote_status().clear(CLEANUP);
            }
        }
        sleep(pause).await;
    }
}

impl Coordinator {
    fn time_left(&self, node: &Node, interval: Duration) -> Duration {
        let Some((at, jobs)) = &self.last else {
            return Duration::ZERO;
        };
        let interval = match are_same(jobs, &node.controller.read(SavedJob::all)) {
            true => interval,
            false => node.config.remote().task_interval,
        };
        interval.saturating_sub(at.elapsed())
    }

    async fn take_point(&mut self, node: &Arc<Node>, fence: Fence<'_>) -> Result<(), String> {
        let began = Instant::now();
        let number = self.find_parent(node, fence).await? + 1;
        fence.may_publish().await?;
        let image = node.controller.read(Image::clone);
        let attempt = begin(node, &image, number).await?;
        self.start_uploads(node, &attempt).await?;
        self.await_uploads(node, &attempt).await?;
        let point = self.point_of(attempt, fence);
        let existing = point::list_all(fence.store).await?;
        self.logs.retain(|_, log| log.missing(&existing).is_none());
        if let Some(name) = point.logs().find_map(|(_, log)| log.missing(&existing)) {
            return Err(format!("object {name} is missing, and is uploaded again"));
        }
        // Publish the image first, since it must include the point's topics. This also checks the
        // fence.
        if !images::publish(node, fence).await? {
            return Err(NOT_CONTROLLER.to_owned());
        }
        self.parent = Some(point.put(fence).await?);
        self.last = Some((began, SavedJob::all(&image)));
        saved::note_point(node, &point);
        let (delay_ms, status) = (images::delete_delay_ms(node), node.topics.remote_status());
        match point::delete_old(
            fence,
            existing,
            &mut self.replaced,
            delay_ms,
            clock::steady_ms(),
        )
        .await
        {
            Ok(()) => status.clear(CLEANUP),
            Err(reason) => status.fail(CLEANUP, &reason, None),
        }
        Ok(())
    }

    /// Loads the newest point in the store as the parent. Returns its number, or 0 if there is
    /// none.
    async fn find_parent(&mut self, node: &Node, fence: Fence<'_>) -> Result<u64, String> {
        let Some((number, name)) = point::list(fence.store, fence.epoch).await?.pop() else {
            return Ok(0);
        };
        if self.parent.as_ref() != Some(&name) {
            self.logs.clear();
            match SavePoint::get(fence.store, &name).await {
                Ok(point) => {
                    saved::note_point(node, &point);
                    // Do not reuse the copies of an earlier epoch, since a restore has changed
                    // those logs.
                    let logs = point.logs().filter(|_| point.epoch == fence.epoch);
                    self.logs.extend(logs.map(|(key, log)| (key, log.clone())));
                }
                Err(reason) if reason == document::damaged(&name) => {}
                Err(reason) => return Err(reason),
            }
            self.parent = Some(name);
        }
        Ok(number)
    }

    async fn start_uploads(&mut self, node: &Node, attempt: &Attempt) -> Result<(), String> {
        self.logs
            .retain(|key, _| attempt.noted.contains_key(&Key(key.topic_id, key.index)));
        let mut by_leader: BTreeMap<i32, Vec<Task>> = BTreeMap::new();
        for topic in &attempt.order.topics {
            for (&key, noted) in attempt.noted.range(keys_of(topic.topic.topic_id)) {
                by_leader.entry(noted.leader).or_default().push(Task {
                    key,
                    keeping: topic.keeping,
                    position: noted.position,
                    needs_proof: noted.needs_proof,
                    previous: self.logs.get(&key.into()).cloned(),
                });
            }
        }
        for (leader, tasks) in by_leader {
            for tasks in tasks.chunks(PARTITIONS_MAX) {
                let request = Request::Save {
                    attempt: attempt.id,
                    number: attempt.number,
                    tasks: tasks.to_vec(),
                };
                ask::<()>(node, leader, &request).await?;
            }
        }
        Ok(())
    }

    /// Polls the leaders until all uploads have ended, with no timeout. If one fails, it waits for
    /// the others before returning the error.
    async fn await_uploads(&mut self, node: &Node, attempt: &Attempt) -> Result<(), String> {
        let (mut pending, mut failure) = (attempt.noted.clone(), None);
        let (mut pause, request) = (
            POLL_INTERVAL_MIN,
            Request::Poll {
                attempt: attempt.id,
            },
        );
        while let Some(&first) = pending.keys().next() {
            if pause > POLL_INTERVAL_MIN {
                progress(node).obstacle = Some(format!(
                    "{} is not uploaded yet; check the store, the upload throttle and open \
                     transactions",
                    describe(node, first)
                ));
            }
            sleep(pause).await;
            pause = POLL_INTERVAL_MAX.min(pause * 3 / 2);
            if !node.controller.is_active() {
                return Err(NOT_CONTROLLER.to_owned());
            }
            for leader in BTreeSet::from_iter(pending.values().map(|it| it.leader)) {
                for (key, outcome) in ask::<Vec<Outcome>>(node, leader, &request).await? {
                    let Some(Noted {
                        position,
                        checkpoints_to,
                        ..
                    }) = pending.remove(&key)
                    else {
                        continue;
                    };
                    let (leader_epoch, end_offset) = (position.leader_epoch, position.end_offset);
                    match outcome {
                        Ok(copy) => drop(self.logs.insert(
                            key.into(),
                            SavedLog {
                                leader_epoch,
                                end_offset,
                                checkpoints_to,
                                copy,
                            },
                        )),
                        Err(reason) => failure = Some(format!("{}: {reason}", describe(node, key))),
                    }
                }
            }
        }
        failure.map_or(Ok(()), Err)
    }

    fn point_of(&self, attempt: Attempt, fence: Fence<'_>) -> SavePoint {
        let topics = attempt.order.topics.iter().map(|topic| {
            let topic_id = topic.topic.topic_id;
            let logs = (0..).zip(&topic.rounds).filter_map(|(index, round)| {
                let log = self.logs.get(&PartitionKey { topic_id, index })?;
                // Omit the empty partitions of coordinator topics: there are many, and no job needs
                // their leader epochs.
                (log.end_offset > 0 || *round != FIRST_ROUND).then(|| (index, log.clone()))
            });
            SavedTopic {
                topic_id,
                keeping: topic.keeping,
                logs: logs.collect(),
            }
        });
        SavePoint {
            number: attempt.number,
            time_ms: attempt.time_ms,
            epoch: fence.epoch,
            topics: topics.collect(),
            jobs: attempt.order.jobs,
        }
    }
}

/// Starts an attempt: records the end offsets, and verifies that topics and jobs still match
/// `image`.
async fn begin(node: &Arc<Node>, image: &Image, number: u64) -> Result<Attempt, String> {
    let order = order_of(node, image.clone()).await?;
    for topic in order
        .topics
        .iter()
        .filter(|it| it.keeping != Keeping::Unsaved)
    {
        progress(node).advance(topic.topic.topic_id, None);
    }
    let mut attempts = 1..NOTING_ATTEMPTS;
    let attempt = loop {
        let (id, time_ms) = (random_id(), clock::now_ms());
        match note(node, &order, id).await {
            Ok(noted) => {
                break Attempt {
                    id,
                    number,
                    time_ms,
                    order,
                    noted,
                };
            }
            Err(_) if attempts.next().is_some() => sleep(POLL_INTERVAL_MIN).await,
            Err(reason) => return Err(reason),
        }
    };
    if !images::is_current(node).await {
        return Err(NOT_CONTROLLER.to_owned());
    }
    let partitions = |image: &Image| {
        Vec::from_iter(
            image
                .topics()
                .map(|it| (it.topic_id, it.partitions.clone())),
        )
    };
    let now = node.controller.read(Image::clone);
    match partitions(image) == partitions(&now)
        && are_same(&SavedJob::all(image), &SavedJob::all(&now))
    {
        true => Ok(attempt),
        false => Err("topics or jobs keep changing".to_owned()),
    }
}

async fn order_of(node: &Arc<Node>, image: Image) -> Result<Order, String> {
    let node = Arc::clone(node);
    let ordering = blocking::run(move || {
        let layers = BrokerLayers::new(&image, node.id(), &node.config.settings);
        Order::of(&image, |it| {
            TopicConfig::resolve_valid(&it.configs, &layers).0.tiering
        })
    });
    ordering.await.map_err(|error| error.to_string())
}

fn are_same(some: &[SavedJob], others: &[SavedJob]) -> bool {
    some.len() == others.len()
        && some
            .iter()
            .zip(others)
            .all(|(one, other)| one.is_same(other))
}

fn keys_of(topic_id: uuid::Uuid) -> std::ops::RangeInclusive<Key> {
    Key(topic_id, 0)..=Key(topic_id, i32::MAX)
}

fn describe(node: &Node, Key(topic_id, index): Key) -> String {
    match node.topics.by_id(topic_id) {
        Some(topic) => format!("partition {}-{index}", topic.name),
        None => "a deleted topic".to_owned(),
    }
}
