//! Keeps a merge task running on the leader of its internal partition, or on the job leader while
//! that broker does not respond.
//!
//! The task may briefly run on both brokers. That is harmless: both produce the same outputs from
//! the same log, and the output partitions deduplicate them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use streamgauge_process::logging;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::worker::merge::{HELD, MergeAnswer, MergeRequest, MergeUpdate};
use super::worker::{self, Request};
use crate::error::JobError;
use crate::merge::merge_links::{MergeLinks, MergeLogs, MergeSetup, MergeState};
use crate::spec::JobContext;
use crate::status::JobStatus;

/// How often to check which broker leads the partition.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// The delay after a failed request, and between polls when no long poll is possible.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// A broker counts as unresponsive after this many consecutive failed requests.
const SILENCES_MAX: usize = 3;
/// How long to wait before retrying an unresponsive broker.
const SHUNNED_FOR: Duration = Duration::from_secs(5);

type Requests = mpsc::Receiver<oneshot::Sender<MergeState>>;

pub struct MergePlace {
    pub job: JobContext,
    pub setup: MergeSetup,
    pub logs: MergeLogs,
    pub links: MergeLinks,
    pub stop: watch::Receiver<bool>,
}

impl MergePlace {
    /// Runs the merge task, locally or remotely, until it is stopped.
    pub async fn run(self, mut requests: Requests) -> Result<(), JobError> {
        let mut silent = None;
        loop {
            match self.other_leader().filter(|leader| Some(*leader) != silent) {
                Some(leader) => {
                    let has_answered = self.run_on(leader, &mut requests).await?;
                    silent = (!has_answered).then_some(leader);
                }
                None => {
                    self.run_here(silent.take().is_some(), &mut requests)
                        .await?
                }
            }
            if *self.stop.borrow() {
                return Ok(());
            }
            // Restart combine, since the next task does not report batches refused during its
            // replay.
            self.links.note_refusal();
            self.links.pauses.set(self.setup.partition, None);
        }
    }

    fn leader(&self) -> Option<i32> {
        self.job
            .cluster
            .worker(self.setup.spec.internal.topic_id, self.setup.partition)
    }

    fn other_leader(&self) -> Option<i32> {
        self.leader()
            .filter(|leader| *leader != self.job.config.broker_id)
    }

    async fn stopped(&self) {
        drop(self.stop.clone().wait_for(|stop| *stop).await);
    }

    async fn run_here(&self, shuns: bool, requests: &mut Requests) -> Result<(), JobError> {
        let (forward, forwarded) = mpsc::channel(4);
        let (stop, stopped) = watch::channel(false);
        let task = self.setup.task(
            &self.job,
            self.logs.clone(),
            self.links.clone(),
            forwarded,
            mpsc::channel(1).1,
            stopped,
        );
        let mut running = Box::pin(task.run(None));
        let forwarding = async {
            while let Some(reply) = requests.recv().await {
                drop(forward.send(reply).await);
            }
            self.stopped().await;
        };
        tokio::select! {
            biased;
            ended = &mut running => return ended,
            () = self.stopped() => {}
            () = self.another_takes_work(shuns) => {}
            () = forwarding => {}
        }
        stop.send_replace(true);
        running.await
    }

    async fn another_takes_work(&self, mut shuns: bool) {
        loop {
            tokio::time::sleep(if shuns { SHUNNED_FOR } else { LOOK_INTERVAL }).await;
            let leader = self.other_leader();
            if let Some(leader) = leader
                && worker::ask(&*self.job.cluster, leader, &Request::Ping, Duration::ZERO)
                    .await
                    .is_ok()
            {
                return;
            }
            shuns = leader.is_some();
        }
    }

    /// Runs the merge task on `broker`. Returns false if the broker does not respond.
    async fn run_on(&self, broker: i32, requests: &mut Requests) -> Result<bool, JobError> {
        let mut started = None;
        let running = async {
            let start = MergeRequest::Start(Box::new(self.setup.clone()));
            let Some(MergeAnswer::Started { id }) = self.ask(broker, start).await else {
                return Ok(false);
            };
            started = Some(id);
            tokio::select! {
                biased;
                ended = self.follow(broker, id) => ended,
                () = self.pass_on(broker, id, requests) => Ok(true),
            }
        };
        let deposed = async {
            while self.leader().is_none_or(|leader| leader == broker) {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        };
        let patience = tokio::select! {
            biased;
            () = self.stopped() => Duration::MAX,
            // Wait only briefly for a deposed leader to stop, since it may be down.
            () = deposed => HELD,
            ended = running => return ended,
        };
        if let Some(id) = started {
            drop(tokio::time::timeout(patience, self.ask(broker, MergeRequest::Stop { id })).await);
        }
        Ok(true)
    }

    async fn ask(&self, broker: i32, request: MergeRequest) -> Option<MergeAnswer> {
        let request = Request::Merge(request);
        for _ in 0..SILENCES_MAX {
            match worker::ask(&*self.job.cluster, broker, &request, HELD).await {
                Ok(answer) => return serde_json::from_slice(&answer).ok(),
                Err(reason) => logging::debug!(
                    topic = self.setup.spec.name,
                    broker,
                    reason,
                    "a broker does not merge"
                ),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        None
    }

    async fn follow(&self, broker: i32, id: u64) -> Result<bool, JobError> {
        let mut refusals = 0;
        loop {
            let held = self.job.cluster.hold_request();
            if held.is_none() {
                self.await_change().await;
            }
            let held_below = *self.links.held_below.borrow();
            match self
                .ask(
                    broker,
                    MergeRequest::Update {
                        id,
                        is_held: held.is_some(),
                        held_below,
                        reads_outages: true,
                    },
                )
                .await
            {
                Some(MergeAnswer::Update(update)) => {
                    if std::mem::replace(&mut refusals, update.refusals) != refusals {
                        self.links.note_refusal();
                    }
                    self.take(*update);
                }
                Some(MergeAnswer::Ended(ended)) => {
                    // Delay the restart, since an earlier job leader may still request its own
                    // task.
                    tokio::time::sleep(RETRY_DELAY).await;
                    return ended.map(|()| true);
                }
                _ => return Ok(false),
            }
        }
    }

    /// Waits between polls when no long poll is possible: up to a second if the task is idle.
    async fn await_change(&self) {
        let is_idle = || {
            let progress =
                |job: &mut JobStatus| Some(job.merges.get(&self.setup.partition)?.progress);
            let progress = self.links.status.update(progress);
            self.links.applied.load(Ordering::Acquire) >= self.logs.internal.high_watermark()
                && progress.is_some_and(|it| it.batches_committed == it.batches_sent)
        };
        let began = Instant::now();
        tokio::time::sleep(RETRY_DELAY).await;
        while is_idle() && began.elapsed() < HELD {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Forwards state requests to the remote task. The requester retries any that is dropped.
    async fn pass_on(&self, broker: i32, id: u64, requests: &mut Requests) {
        while let Some(reply) = requests.recv().await {
            match self.ask(broker, MergeRequest::State { id }).await {
                Some(MergeAnswer::State(Some(state))) => drop(reply.send(state)),
                _ => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
        std::future::pending().await
    }

    fn take(&self, update: MergeUpdate) {
        let (links, partition) = (&self.links, self.setup.partition);
        links.applied.store(update.applied, Ordering::Release);
        links.set_awaited(partition, update.awaited, update.next_final);
        links.pauses.set(partition, update.pause);
        links.times.report(partition, update.times);
        if let Some(losses) = update.losses {
            links.status.set_losses(partition, losses);
        }
        if let Some(ledger) = update.ledger {
            links.status.set_ledger(partition, ledger);
        }
        for (reason, records) in update.unreadable {
            links.status.blind_spots(|it| it.note_lost_in_merge());
            links
                .status
                .note_unreadable(&reason, records.count, records.latest);
        }
        links.status.update(|status| {
            status
                .merges
                .extend(update.status.map(|merge| (partition, merge)));
            status.latest_late = update.latest_late.or(status.latest_late);
        });
    }
}
