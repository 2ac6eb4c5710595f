//! Notifies receivers of alerts.
//!
//! ```text
//! alert topics -> reader -> state -> messages -> receivers
//!                            │ ▲
//!                            ▼ │
//!                       __alert_state
//! ```
//!
//! One broker of the cluster does this: the leader of the only partition of `__alert_state`. The
//! topic is created with the first alert topic, alert, silence, route or heartbeat. It stores the
//! positions in the alert topics, what each receiver was notified of, and the silences. `machine`
//! runs [`state`] over it, as [`streamgauge_coordinators::coordinator`] runs the coordinators of
//! groups, so that a new leader resumes where the last one stopped.
//!
//! [`state`] decides by the rules of `routing`, [`due`] and [`policy`], and [`recipients`] explains
//! its decisions. [`send`] puts messages into the formats of the receivers, which [`receivers`]
//! reads from the operator's file. [`blind`] adds an alert to the alert topics for each rule that
//! is not evaluated. `monitor` raises the [`built_in`] alerts about the cluster itself.
//! [`alertmanager`] takes the alerts that other programs have [`posted`].

pub mod alertmanager;
mod monitor;

mod backfill;
mod blind_writer;
mod delivery;
mod heartbeat;

mod reader;

mod new_records;

mod machine;
mod send;

mod handover;
pub mod overview;
pub mod receivers;

mod notification;

mod integration;

pub mod message;

pub mod recipients;
pub mod view;

pub mod state;

mod legacy;

pub mod records;
pub mod refresh;

pub mod due;
mod incident;

mod routing;
pub mod silence;

pub mod posted;

pub mod blind;
pub mod built_in;
pub mod health;
pub mod history;
pub mod policy;
mod template;

mod footprint;
pub mod matcher;

pub mod alert;
pub mod topics;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_coordinators::coordinator::clock::Clock;
use streamgauge_coordinators::coordinator::coordinators::Coordinators;
use streamgauge_coordinators::coordinator::partition_log::PartitionLog;
use streamgauge_coordinators::coordinator::runtime::RuntimeSettings;
use streamgauge_jobs::schemas::SchemaRegistry;
use streamgauge_jobs::{BrokerCluster, StatusRegistry};
use streamgauge_process::logging;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::handle::PartitionHandle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use alert::{Change, State as AlertState, Time};
use delivery::{Unfinished, deliver};
use history::History;
use machine::{Effect, Mailbox, NotifierMachine, Reply, Request};
use matcher::Matcher;
use message::Message;
use overview::{Health, Overview};
use reader::{Resigned, Surroundings};
use receivers::{Receivers, Target};
use recipients::Recipients;
use refresh::Refresher;
use send::Progress;
use silence::{Matched, Silence};
use state::{Event, Reported};

/// The notifier's topic has one partition.
const PARTITION: i32 = 0;
/// The state is rewritten once the log has grown by this many records, and by at least twice the
/// number of records in the last rewrite.
const GROWTH_MIN: i64 = 10_000;
const GROWTH_LOOK_INTERVAL: Duration = Duration::from_secs(60);
/// How long to wait before the reader is started again after a panic.
const PANIC_DELAY: Duration = Duration::from_secs(10);

/// The notifier of this broker. It is active only while the broker leads its partition.
pub struct Notifier {
    coordinators: Coordinators<NotifierMachine>,
    receivers: watch::Sender<Arc<Receivers>>,
    /// The error from the last attempt to load the receivers' file, if any.
    problem: watch::Sender<Option<String>>,
    /// The history of the alerts that were read during the current leader term.
    history: ArcSwap<Mutex<History>>,
    /// The jobs of this broker; see [`Notifier::watch_jobs`].
    jobs: OnceLock<Arc<StatusRegistry>>,
    refresher: Arc<Refresher>,
    /// The background tasks of the current leader term.
    tasks: Mutex<JoinSet<()>>,
    monitor: Mutex<monitor::Shared>,
}

/// Why a receiver could not be tested.
#[derive(Debug)]
pub enum TestError {
    Unknown,
    Failed(String),
}

impl Notifier {
    pub fn new(receivers: Receivers, clock: impl Into<Clock>) -> Notifier {
        let settings = RuntimeSettings {
            append_bytes_max: 512 << 10,
            commit_timeout_ms: 10_000,
            mailbox_requests_max: 1_000,
        };
        Notifier {
            coordinators: Coordinators::new(settings, clock, 1),
            receivers: watch::Sender::new(Arc::new(receivers)),
            problem: watch::Sender::new(None),
            history: ArcSwap::default(),
            jobs: OnceLock::new(),
            refresher: Arc::default(),
            tasks: Mutex::default(),
            monitor: Mutex::default(),
        }
    }

    pub fn receivers(&self) -> Arc<Receivers> {
        Arc::clone(&self.receivers.borrow())
    }

    pub fn receivers_changes(&self) -> watch::Receiver<Arc<Receivers>> {
        self.receivers.subscribe()
    }

    /// The error from the last attempt to load the receivers' file, if any.
    pub fn problem(&self) -> Option<String> {
        self.problem.borrow().clone()
    }

    /// Reloads the receivers whenever their file changes, until the broker stops.
    pub async fn follow_receivers(&self, path: PathBuf, page_url: String) {
        receivers::follow(path, page_url, &self.receivers, &self.problem).await;
    }

    /// Enables alerts for rules whose jobs are blind, from the next leader term on. `jobs` has the
    /// status of this broker's jobs. That of the others is requested from their brokers.
    pub fn watch_jobs(&self, jobs: &Arc<StatusRegistry>) {
        self.jobs.get_or_init(|| Arc::clone(jobs));
    }

    /// The refresher, which finds the newest values of alerts, and holds the health of rules while
    /// this broker leads.
    pub fn refresher(&self) -> &Refresher {
        &self.refresher
    }

    /// Called when this broker becomes the leader of the notifier's partition. Must be called
    /// within a tokio runtime.
    pub fn become_leader(
        &self,
        partition: PartitionHandle,
        leader_epoch: i32,
        node: Arc<Node>,
        schemas: Arc<dyn SchemaRegistry>,
    ) {
        let history = Arc::new(Mutex::new(History::default()));
        self.history.store(Arc::clone(&history));
        self.refresher.set_faults(BTreeMap::new());
        let refresher = Arc::clone(&self.refresher);
        let log = Arc::new(PartitionLog::new(partition.clone(), leader_epoch));
        let receivers = self.receivers.subscribe();
        let effects = |mailbox: Mailbox| -> Box<dyn FnMut(Effect) + Send> {
            let mut tasks = JoinSet::new();
            if let Some(jobs) = self.jobs.get() {
                let (node, jobs) = (Arc::clone(&node), Arc::clone(jobs));
                let backfills =
                    backfill::run(Arc::clone(&node), Arc::clone(&jobs), mailbox.clone());
                tasks.spawn(async { drop(backfills.await) });
                let refresher = Arc::clone(&refresher);
                tasks.spawn(blind_writer::run(node, jobs, mailbox.clone(), refresher));
            }
            tasks.spawn(read_alerts(
                (node, schemas),
                mailbox.clone(),
                receivers.clone(),
                Arc::clone(&history),
            ));
            tasks.spawn(pass_on_policies(mailbox.clone(), receivers.clone()));
            tasks.spawn(heartbeat::run(mailbox.clone(), receivers.clone()));
            tasks.spawn(keep_log_short(mailbox.clone(), partition));
            *self.tasks.lock().unwrap_or_else(PoisonError::into_inner) = tasks;
            let unfinished = Unfinished::default();
            Box::new(move |effect| match effect {
                Effect::Note(changes) => {
                    let mut history = history.lock().unwrap_or_else(PoisonError::into_inner);
                    for (topic, change) in &changes {
                        history.note(topic, change);
                    }
                }
                Effect::Send(delivery) => {
                    let receivers = Arc::clone(&receivers.borrow());
                    let (unfinished, refresher) = (unfinished.clone(), Arc::clone(&refresher));
                    let delivering =
                        deliver(delivery, receivers, unfinished, mailbox.clone(), refresher);
                    drop(tokio::spawn(delivering));
                }
            })
        };
        let settings = self.receivers.subscribe();
        self.coordinators
            .become_leader(PARTITION, log, settings, effects);
    }

    /// Called when this broker no longer leads the notifier's partition.
    pub fn resign(&self) {
        self.coordinators.resign(PARTITION);
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        *tasks = JoinSet::new();
    }

    /// An overview of the current alerts, listing at most `alerts_max` of them.
    pub async fn overview(&self, alerts_max: usize) -> Result<Overview, ErrorCode> {
        match self.ask(Request::Overview(alerts_max)).await? {
            Reply::Overview(overview) => Ok(*overview),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// The health of the receivers: that part of [`Notifier::overview`] without the alerts.
    pub async fn health(&self) -> Result<BTreeMap<String, Health>, ErrorCode> {
        match self.ask(Request::Receivers).await? {
            Reply::Receivers(receivers) => Ok(receivers),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Who would be notified of an alert at a time, under the present silences and inhibitions.
    pub async fn preview(&self, change: Change, at_ms: i64) -> Result<Recipients, ErrorCode> {
        match self.ask(Request::Preview(Box::new(change), at_ms)).await? {
            Reply::Recipients(recipients) => Ok(*recipients),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Adds a silence and returns its id, or `None` if there are too many silences.
    pub async fn silence(&self, silence: Silence) -> Result<Option<u64>, ErrorCode> {
        match self.ask(Request::Silence(silence)).await? {
            Reply::Silenced(id) => Ok(id),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// The pending and the active silences, and those that expired within [`silence::KEPT_MS`].
    pub async fn silences(&self) -> Result<BTreeMap<u64, Silence>, ErrorCode> {
        match self.ask(Request::Silences).await? {
            Reply::Silences(silences) => Ok(silences),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// The active alerts that a silence would match, whenever it starts.
    pub async fn matched_by(&self, silence: Silence) -> Result<Matched, ErrorCode> {
        match self.ask(Request::Matched(silence)).await? {
            Reply::Matched(matched) => Ok(matched),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Ends a silence. Returns false if it does not exist or has already ended.
    pub async fn end_silence(&self, id: u64) -> Result<bool, ErrorCode> {
        match self.ask(Request::EndSilence(id)).await? {
            Reply::Ended(was_there) => Ok(was_there),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Ends the firing alerts of rules that meet all matchers, and returns them.
    pub async fn dismiss(&self, matchers: Vec<Matcher>, by: String) -> Result<Matched, ErrorCode> {
        match self.ask(Request::Dismiss(matchers, by)).await? {
            Reply::Matched(matched) => Ok(matched),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    async fn ask(&self, request: Request) -> Result<Reply, ErrorCode> {
        let standby = self.shared().standby.clone();
        match standby {
            Some(standby) => Ok(standby.ask(request)),
            None => self.coordinators.ask(PARTITION, request).await,
        }
    }

    /// Calls `look` with the alert history, under its lock.
    pub fn look_back<T>(&self, look: impl FnOnce(&History) -> T) -> T {
        let history = self.history.load();
        look(&history.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sends a test message to all integrations of a receiver, concurrently.
    pub async fn test(&self, receiver: &str, now_ms: i64) -> Result<(), TestError> {
        let (receivers, mut reasons) = (self.receivers(), Vec::new());
        let name = receiver.to_owned();
        let ids = receivers.routing.integrations_of(&name);
        let results = join_all(ids.iter().map(|id| self.test_integration(id, now_ms))).await;
        for (id, result) in ids.iter().zip(results) {
            match result {
                Err(TestError::Failed(reason)) if id == receiver => reasons.push(reason),
                Err(TestError::Failed(reason)) => reasons.push(format!("{id}: {reason}")),
                other => other?,
            }
        }
        match reasons.is_empty() {
            true => Ok(()),
            false => Err(TestError::Failed(reasons.join("; "))),
        }
    }

    async fn test_integration(&self, receiver: &str, now_ms: i64) -> Result<(), TestError> {
        let receivers = self.receivers();
        let found = receivers.by_name.get(receiver).ok_or(TestError::Unknown)?;
        let states: &[bool] = match found.target {
            // Also resolve the test alert, so that no incident stays open.
            Target::PagerDuty(_) => &[true, false],
            _ => &[true],
        };
        for is_firing in states {
            let message = test_message(receiver, &receivers, *is_firing, now_ms);
            let message = receivers.notification(message, None);
            let attempt =
                send::send(&found.target, &message, now_ms, &mut Progress::default()).await;
            let reason = attempt.result.err().map(|failure| failure.reason);
            if let Some(reason) = reason.or(attempt.feedback.rejected) {
                return Err(TestError::Failed(reason));
            }
        }
        // Clear the receiver's failure. This fails only if no notifier runs here, so there is none.
        let passed = Request::Event(Event::TestPassed(receiver.to_owned()));
        drop(self.ask(passed).await);
        Ok(())
    }
}

fn test_message(receiver: &str, receivers: &Receivers, is_firing: bool, now_ms: i64) -> Message {
    let text = format!("This is a test of receiver {receiver}. Nothing is wrong.");
    let state = match is_firing {
        true => AlertState::Firing,
        false => AlertState::Resolved,
    };
    let now = Time::new(now_ms);
    let change = Change {
        alert: "Test".to_owned(),
        state,
        labels: BTreeMap::from([("severity".to_owned(), "info".to_owned())]),
        annotations: BTreeMap::from([("summary".to_owned(), text)]),
        value: serde_json::Value::Null,
        values: serde_json::Map::new(),
        expr: String::new(),
        source: String::new(),
        window_start: now,
        window_end: now,
        since: now,
        fired_at: Some(now),
        reason: None,
        is_event: false,
        lacks_data: false,
        notify: Vec::new(),
        group: BTreeMap::new(),
    };
    Message {
        receiver: receiver.to_owned(),
        group: BTreeMap::from([(alert::ALERT_NAME.to_owned(), "Test".to_owned())]),
        alerts: vec![Reported {
            change: Arc::new(change),
            is_firing,
        }],
        left_out: 0,
        external_url: receivers.external_url.clone(),
    }
}

async fn read_alerts(
    (node, schemas): (Arc<Node>, Arc<dyn SchemaRegistry>),
    mailbox: Mailbox,
    receivers: watch::Receiver<Arc<Receivers>>,
    history: Arc<Mutex<History>>,
) {
    loop {
        let surroundings = Surroundings {
            node: Arc::clone(&node),
            cluster: BrokerCluster::new(Arc::clone(&node)),
            schemas: Arc::clone(&schemas),
            receivers: receivers.clone(),
        };
        let mut reading = JoinSet::new();
        reading.spawn(reader::read(
            surroundings,
            mailbox.clone(),
            Arc::clone(&history),
        ));
        match reading.join_next().await {
            Some(Err(panic)) if panic.is_panic() => {
                logging::error!(%panic, "the reader of alert topics has failed, and restarts");
                tokio::time::sleep(PANIC_DELAY).await;
            }
            _ => return,
        }
    }
}

async fn pass_on_policies(mailbox: Mailbox, mut receivers: watch::Receiver<Arc<Receivers>>) {
    while receivers.changed().await.is_ok() {
        if let Err(Resigned) = reader::request(&mailbox, || Request::Reload).await {
            return;
        }
    }
}

/// Periodically rewrites the whole state, and deletes the log before it. Otherwise the log would
/// grow with every change of an alert.
async fn keep_log_short(mailbox: Mailbox, partition: PartitionHandle) {
    let view = Arc::clone(partition.view());
    let (mut begin, mut written) = (view.log_start_offset(), 0);
    loop {
        tokio::time::sleep(GROWTH_LOOK_INTERVAL).await;
        // The rewritten state covers all records before this offset, so they can be deleted.
        let end = view.high_watermark();
        if end - begin < GROWTH_MIN.max(2 * written) {
            continue;
        }
        if let Err(Resigned) = reader::request(&mailbox, || Request::WriteAll).await {
            return;
        }
        if let Err(error) = partition.delete_records(end).await {
            logging::warn!(%error, "the old state of alerts cannot be deleted");
        }
        (begin, written) = (view.high_watermark(), view.high_watermark() - end);
    }
}
