//! Hosts the merge tasks of jobs that other brokers lead. A task runs for as long as a job leader
//! polls it for updates. A new job leader takes it over with its state.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use streamgauge_catalog::parallelism::laid_out;
use streamgauge_physical_plan::plan::Plan;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use uuid::Uuid;

use super::Host;
use crate::error::JobError;
use crate::merge::merge_links::{MergeLinks, MergeSetup, MergeState};
use crate::merge::opening::Opening;
use crate::merge::writer_times::Times;
use crate::offset_stats::{Ledger, Losses};
use crate::spec::{JobContext, STOP_TIME_MAX};
use crate::status::{LateExample, MergeStatus, StatusCell, UnreadableRecords};

/// A task stops if no job leader has polled it for this long.
const LEASE: Duration = Duration::from_secs(5);
/// The maximum wait of a long poll.
pub const HELD: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
pub enum MergeRequest {
    Start(Box<MergeSetup>),
    #[serde(rename = "News")]
    Update {
        id: u64,
        is_held: bool,
        /// See [`MergeLinks::held_below`].
        held_below: i32,
        /// Whether the sender can decode [`JobError::Storage`]. Release 0.1.6 cannot.
        #[serde(default)]
        reads_outages: bool,
    },
    State {
        id: u64,
    },
    Stop {
        id: u64,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum MergeAnswer {
    Started {
        id: u64,
    },
    #[serde(rename = "News")]
    Update(Box<MergeUpdate>),
    /// The task's state, or `None` if it has not reached the end of its log yet.
    State(Option<MergeState>),
    Ended(Result<(), JobError>),
}

/// Everything that a task publishes through its [`MergeLinks`].
#[derive(Debug, Serialize, Deserialize)]
pub struct MergeUpdate {
    pub status: Option<MergeStatus>,
    pub applied: i64,
    pub awaited: Option<i64>,
    pub next_final: Option<i64>,
    pub times: Times,
    pub refusals: u64,
    /// Why the task is paused.
    pub pause: Option<String>,
    pub ledger: Option<Ledger>,
    pub losses: Option<Losses>,
    /// This field and the next have only what is new since the last update.
    pub unreadable: BTreeMap<String, UnreadableRecords>,
    pub latest_late: Option<LateExample>,
}

#[derive(Default)]
pub(super) struct HostedMerges(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    hosted: BTreeMap<u64, Arc<HostedMerge>>,
    tasks: JoinSet<()>,
}

struct HostedMerge {
    setup: MergeSetup,
    links: MergeLinks,
    requests: mpsc::Sender<oneshot::Sender<MergeState>>,
    asked: Notify,
    stop: watch::Sender<bool>,
    ended: watch::Receiver<Option<Result<(), JobError>>>,
}

pub(super) async fn answer(host: &Host, request: MergeRequest) -> Result<MergeAnswer, String> {
    let id = match request {
        MergeRequest::Start(setup) => {
            return start(host, *setup).map(|id| MergeAnswer::Started { id });
        }
        MergeRequest::Update { id, .. }
        | MergeRequest::State { id }
        | MergeRequest::Stop { id } => id,
    };
    let Some(hosted_merge) = host.merges.lock().hosted.get(&id).cloned() else {
        return Ok(MergeAnswer::Ended(Ok(())));
    };
    hosted_merge.asked.notify_one();
    let reads_outages = matches!(
        request,
        MergeRequest::Update {
            reads_outages: true,
            ..
        }
    );
    let answering = async {
        match request {
            MergeRequest::Update {
                is_held,
                held_below,
                ..
            } => {
                hosted_merge.links.hold_below(held_below);
                if is_held {
                    drop(tokio::time::timeout(HELD, hosted_merge.links.published.notified()).await);
                }
                MergeAnswer::Update(Box::new(hosted_merge.update()))
            }
            MergeRequest::State { .. } => {
                let (reply, state) = oneshot::channel();
                drop(hosted_merge.requests.try_send(reply));
                MergeAnswer::State(
                    tokio::time::timeout(HELD, state)
                        .await
                        .ok()
                        .and_then(Result::ok),
                )
            }
            _ => {
                hosted_merge.stop.send_replace(true);
                std::future::pending().await
            }
        }
    };
    Ok(tokio::select! {
        biased;
        ended = hosted_merge.ended() => MergeAnswer::Ended(match reads_outages {
            true => ended,
            false => ended.map_err(JobError::without_outage),
        }),
        answer = answering => answer,
    })
}

fn start(host: &Host, setup: MergeSetup) -> Result<u64, String> {
    let plan = host.plan(&setup.spec.name, &setup.spec.version.declaration)?;
    let plan = match setup.spec.version.upserts() {
        None => plan,
        upserts => {
            let plan = Plan::clone(&plan).with_upserts(upserts);
            Arc::new(laid_out(plan, &setup.spec.version.declaration)?)
        }
    };
    let mut kept = host.merges.lock();
    while kept.tasks.try_join_next().is_some() {}
    kept.hosted
        .retain(|_, hosted_merge| hosted_merge.ended.has_changed().is_ok());
    let mut before = Vec::new();
    for (id, hosted_merge) in &kept.hosted {
        if hosted_merge.setup == setup && !*hosted_merge.stop.borrow() {
            hosted_merge.asked.notify_one();
            return Ok(*id);
        }
        if (
            hosted_merge.setup.spec.internal,
            hosted_merge.setup.partition,
        ) == (setup.spec.internal, setup.partition)
        {
            hosted_merge.stop.send_replace(true);
            before.push(Arc::clone(hosted_merge));
        }
    }
    let status = Arc::new(StatusCell::default());
    status.name_topics(&plan);
    let (requests_tx, requests) = mpsc::channel(4);
    let (ended_tx, ended) = watch::channel(None);
    let hosted_merge = Arc::new(HostedMerge {
        links: MergeLinks::new(&setup.spec, &plan, status, Arc::default()),
        setup,
        requests: requests_tx,
        asked: Notify::new(),
        stop: watch::channel(false).0,
        ended,
    });
    let id = Uuid::new_v4().as_u128() as u64;
    kept.hosted.insert(id, Arc::clone(&hosted_merge));
    let job = JobContext {
        plan,
        cluster: Arc::clone(&host.cluster),
        config: host.config.clone(),
    };
    kept.tasks.spawn(async move {
        for before in before {
            drop(before.ended().await);
        }
        let ended = tokio::select! {
            biased;
            ended = hosted_merge.run(&job, requests) => ended,
            () = hosted_merge.expire(&job) => Ok(()),
        };
        hosted_merge.stop.send_replace(true);
        ended_tx.send_replace(Some(ended));
    });
    Ok(id)
}

impl HostedMerge {
    async fn run(
        &self,
        job: &JobContext,
        requests: mpsc::Receiver<oneshot::Sender<MergeState>>,
    ) -> Result<(), JobError> {
        let opening = Opening {
            cluster: &job.cluster,
            status: &self.links.status,
        };
        let logs = opening.merge_logs(&self.setup, &job.plan).await?;
        self.links.status.update(|status| status.reason = None);
        let forecast_requests = mpsc::channel(1).1;
        let task = self.setup.task(
            job,
            logs,
            self.links.clone(),
            requests,
            forecast_requests,
            self.stop.subscribe(),
        );
        task.run(None).await
    }

    /// Signals the task to stop once its lease expires. Returns if the task takes too long to stop.
    async fn expire(&self, job: &JobContext) {
        while !*self.stop.borrow()
            && tokio::time::timeout(LEASE, self.asked.notified())
                .await
                .is_ok()
        {
            self.links.status.remind((job.config.clock)());
        }
        self.stop.send_replace(true);
        tokio::time::sleep(STOP_TIME_MAX).await;
    }

    async fn ended(&self) -> Result<(), JobError> {
        let mut ended = self.ended.clone();
        let ended = ended
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|ended| ended.clone());
        ended.unwrap_or_else(|| Err(JobError::Retry("a merge task has failed".to_owned())))
    }

    fn update(&self) -> MergeUpdate {
        let (links, partition) = (&self.links, self.setup.partition);
        let ledger = links
            .status
            .offset_tracker(|it| it.ledger(partition).cloned());
        let losses = links
            .status
            .offset_tracker(|it| it.losses(partition).cloned());
        links.status.update(|status| MergeUpdate {
            ledger,
            losses,
            status: status.merges.get(&partition).copied(),
            applied: links.applied.load(Ordering::Acquire),
            awaited: links.awaited.borrow().iter().find_map(|time| *time),
            next_final: links.next_final.borrow().iter().find_map(|time| *time),
            times: links.times.of(partition),
            refusals: *links.refusals.borrow(),
            pause: status.reason.clone(),
            unreadable: std::mem::take(&mut status.unreadable),
            latest_late: status.latest_late.take(),
        })
    }
}

impl HostedMerges {
    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn stop_all(&self) {
        let Kept { hosted, mut tasks } = std::mem::take(&mut *self.lock());
        for hosted_merge in hosted.values() {
            hosted_merge.stop.send_replace(true);
            hosted_merge.asked.notify_one();
        }
        while tasks.join_next().await.is_some() {}
    }
}
