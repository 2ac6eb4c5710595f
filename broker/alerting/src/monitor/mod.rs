//! Runs the [built-in alerts](crate::built_in), on every broker.
//!
//! In each round, a broker polls the others for their health. The notifier's leader then evaluates
//! the alerts and commits their changes. It includes the resulting state in its health responses.
//!
//! These alerts must be delivered even if the notifier itself has failed: its only replica or its
//! majority is down, or its disk is full. So while no notifier works, the broker with the lowest id
//! evaluates them. If that lasts until `NotifierDown` fires, it starts a [`Standby`] from the
//! shared state, and later hands the standby's state back. There is no election, so both sides of a
//! network partition notify, which is better than neither.
//!
//! If the notifier's topic does not exist, the alerts are evaluated in the same way, and the first
//! alert creates the topic.

mod observe;
mod peers;
mod standby;

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use peers::{Health, Peer, PeerRequest, Records};
use standby::Standby;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::decide::NewTopic;
use streamgauge_jobs::StatusRegistry;
use streamgauge_process::{clock, logging};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_transport::tls::Acceptor;
use tokio::time::{sleep, timeout};

use crate::alert::Change;
use crate::built_in::findings::{Broker, FailingReceiver, Findings, LeftOut, Observation};
use crate::built_in::timers::Timers;
use crate::built_in::{self, Kind, Machine};
use crate::machine::{Reply, Request};
use crate::records::Record;
use crate::state::{State, Step};
use crate::{Notifier, PARTITION};

const ROUNDS_PER_DELAY: i64 = 12;
const ROUND_MS_MAX: i64 = 5_000;
/// The rounds for which a recovered notifier waits for a standby's state, to avoid duplicates.
const HAND_BACK_ROUNDS: u64 = 6;
/// How long a commit may take before the notifier counts as down for this round.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(5);

/// Monitor state that the handlers of client and peer requests also access.
#[derive(Default)]
pub(crate) struct Shared {
    machine: Option<Machine>,
    /// See [`Health::notifier`].
    notifier: Option<Records>,
    pub(crate) standby: Option<Arc<Standby>>,
    /// The broker that runs a standby, which may be this one.
    standby_broker: Option<i32>,
}

impl Notifier {
    /// Evaluates the built-in alerts periodically; never returns. `state_topic` is the notifier's
    /// topic, which is created when an alert needs it.
    pub async fn monitor(&self, node: &Arc<Node>, jobs: &StatusRegistry, state_topic: NewTopic) {
        let mut monitor = Monitor {
            notifier: self,
            node,
            jobs,
            state_topic,
            delay_ms: node.config.self_monitoring().alert_delay_ms,
            last_round_ms: clock::steady_ms(),
            as_leader: None,
            rounds_led: 0,
            as_standby: Timers::default(),
            copy: Records::default(),
            was_down: false,
        };
        loop {
            sleep(round_interval(node)).await;
            monitor.round().await;
        }
    }

    /// Periodically samples this broker's disk and its listeners' certificates; never returns.
    pub async fn monitor_machine(&self, node: &Node, listeners: &[(String, Acceptor)]) {
        loop {
            let machine = observe::machine(node, listeners).await;
            self.shared().machine = Some(machine);
            sleep(round_interval(node)).await;
        }
    }

    /// The latest reading of [`Notifier::monitor_machine`].
    pub fn machine(&self) -> Machine {
        self.shared().machine.clone().unwrap_or_default()
    }

    /// The broker that sends the built-in alerts because the notifier is down.
    pub fn standby_broker(&self) -> Option<i32> {
        self.shared().standby_broker
    }

    /// Handles a request from another broker's monitor.
    pub async fn serve_monitor(&self, peer_request: &[u8]) -> Bytes {
        let answer = match serde_json::from_slice(peer_request) {
            Ok(PeerRequest::Health) => serde_json::to_vec(&self.own_health()),
            Ok(PeerRequest::Adopt(records)) => serde_json::to_vec(&self.adopt(&records).await),
            Err(error) => Err(error),
        };
        answer.unwrap_or_default().into()
    }

    pub(crate) fn shared(&self) -> MutexGuard<'_, Shared> {
        self.monitor.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn own_health(&self) -> Health {
        let shared = self.shared();
        Health {
            machine: shared.machine.clone(),
            notifier: shared.notifier.clone(),
            is_standby: shared.standby.is_some(),
        }
    }

    async fn adopt(&self, records: &Records) -> bool {
        let request = Request::Adopt(records.decode());
        self.commit(request).await.is_some()
    }

    /// Sends a request to the notifier, never the standby. Returns `None` on error or timeout.
    async fn commit(&self, request: Request) -> Option<Reply> {
        let asking = self.coordinators.ask(PARTITION, request);
        timeout(COMMIT_TIME_MAX, asking).await.ok()?.ok()
    }
}

fn round_interval(node: &Node) -> Duration {
    let delay_ms = node.config.self_monitoring().alert_delay_ms;
    Duration::from_millis(
        (delay_ms / ROUNDS_PER_DELAY)
            .min(ROUND_MS_MAX)
            .unsigned_abs(),
    )
}

struct Monitor<'a> {
    notifier: &'a Notifier,
    node: &'a Arc<Node>,
    jobs: &'a StatusRegistry,
    state_topic: NewTopic,
    delay_ms: i64,
    last_round_ms: i64,
    /// The alert timers while this broker leads the notifier, and `None` otherwise.
    as_leader: Option<Timers>,
    /// The number of consecutive rounds in which this broker has led a working notifier.
    rounds_led: u64,
    /// The standby's alert timers. They start when the notifier fails, before a standby exists.
    as_standby: Timers,
    /// The state most recently received from a working notifier.
    copy: Records,
    /// Whether the last round found the notifier down, or could not create it.
    was_down: bool,
}

impl Monitor<'_> {
    async fn round(&mut self) {
        let (node, id) = (self.node, self.node.id());
        let mut brokers = peers::poll(node).await;
        brokers.insert(id, Peer::Up(self.notifier.own_health()));
        let steady_ms = clock::steady_ms();
        let elapsed_ms = steady_ms - std::mem::replace(&mut self.last_round_ms, steady_ms);
        let topic = node.topics.by_name(&self.state_topic.name);
        let leadership = (topic.as_ref()).and_then(|it| node.leadership(it.topic_id, PARTITION));
        let leader = leadership.map(|known| known.leader);

        let own = match leader == Some(id) {
            true => self.lead(&brokers, elapsed_ms).await,
            false => {
                self.as_leader = None;
                None
            }
        };
        self.rounds_led = own.as_ref().map_or(0, |_| self.rounds_led + 1);
        self.notifier.shared().notifier.clone_from(&own);
        let state = match leader.and_then(|leader| brokers.get(&leader)) {
            _ if leader == Some(id) => own,
            Some(Peer::Up(health)) => health.notifier.clone(),
            Some(Peer::Down) | None => None,
        };
        match leader.zip(state) {
            Some((leader, state)) => {
                (self.copy, self.was_down) = (state, false);
                self.hand_back(leader).await;
            }
            None => self.stand_by(&brokers, topic.is_some(), elapsed_ms).await,
        }
    }

    /// Runs one round as the notifier's leader. Returns the state to share with other brokers, or
    /// `None` if the notifier cannot commit.
    async fn lead(&mut self, brokers: &BTreeMap<i32, Peer>, elapsed_ms: i64) -> Option<Records> {
        self.as_leader
            .get_or_insert_with(|| self.as_standby.clone());
        let has_standby = self.notifier.shared().standby.is_some();
        if has_standby && !self.hand_back(self.node.id()).await {
            return None;
        }
        let failing = self.failing_receivers().await?;
        let of_notifier = Some((failing, self.left_out().await?));
        let findings = self.findings(brokers, of_notifier, false).await;
        let records = built_in_records(self.notifier.commit(Request::BuiltIn).await?);
        let firing = firing(&records);
        let timers = self.as_leader.as_mut()?;
        let mut changes = timers.step(&findings, &firing, elapsed_ms, clock::now_ms());
        let is_standby = |peer: &Peer| matches!(peer, Peer::Up(health) if health.is_standby);
        if self.rounds_led < HAND_BACK_ROUNDS && brokers.values().any(is_standby) {
            changes.clear();
        }
        // While there are alerts to send, commit in every round to verify that the log accepts
        // writes. Otherwise skip the commit, so that the partition can stay quiescent.
        let has_alerts = matches!(records.first(), Some(Record::Alert(..)));
        if self.rounds_led > 0 && changes.is_empty() && !has_alerts {
            return Some(Records::encode(&records));
        }
        let request = Request::built_in_changes(changes.clone());
        self.notifier.commit(request).await?;
        self.publish(&firing, changes);
        let records = built_in_records(self.notifier.commit(Request::BuiltIn).await?);
        Some(Records::encode(&records))
    }

    async fn stand_by(&mut self, brokers: &BTreeMap<i32, Peer>, has_topic: bool, elapsed_ms: i64) {
        let id = self.node.id();
        let mut standby = self.notifier.shared().standby.clone();
        let candidates = brokers.iter().filter_map(|(id, peer)| match peer {
            Peer::Up(health) => Some((!health.is_standby, *id)),
            Peer::Down => None,
        });
        // Prefer a broker that already runs a standby over one with a lower id.
        let (is_idle, chosen) = candidates.min().unwrap_or((true, id));
        self.was_down |= has_topic;
        if chosen != id && standby.is_none() {
            self.as_standby = Timers::default();
            self.notifier.shared().standby_broker = (!is_idle).then_some(chosen);
            return;
        }
        let findings = self.findings(brokers, None, self.was_down).await;
        let records = match &standby {
            Some(standby) => built_in_records(standby.ask(Request::BuiltIn)),
            None => Vec::new(),
        };
        let mut firing = firing(&records);
        let mut changes = (self.as_standby).step(&findings, &firing, elapsed_ms, clock::now_ms());
        let is_down = |change: &Change| change.alert == Kind::NotifierDown.name();
        let mut is_needed = changes.iter().any(is_down);
        if !has_topic && (standby.is_some() || !changes.is_empty()) {
            self.was_down = !self.create_topic().await;
            is_needed |= self.was_down;
        }
        if is_needed && standby.is_none() {
            logging::warn!("the notifier is down, so this broker sends the built-in alerts");
            let records = self.copy.decode();
            // Evaluate again with the copied state, so that firing alerts keep their start time.
            firing = self::firing(&records);
            changes = (self.as_standby).step(&findings, &firing, 0, clock::now_ms());
            standby = Some(Standby::start(self.notifier.receivers_changes(), records));
        }
        if let Some(standby) = &standby {
            standby.ask(Request::built_in_changes(changes.clone()));
            self.publish(&firing, changes);
        }
        let mut shared = self.notifier.shared();
        shared.standby_broker = standby.is_some().then_some(id);
        shared.standby = standby;
    }

    /// Transfers the standby's state to the notifier, then stops the standby. Returns false if the
    /// transfer fails and the standby keeps running.
    async fn hand_back(&mut self, leader: i32) -> bool {
        let standby = self.notifier.shared().standby.clone();
        if let Some(standby) = standby {
            let records = Records::encode(&built_in_records(standby.ask(Request::BuiltIn)));
            let is_adopted = match leader == self.node.id() {
                true => Some(self.notifier.adopt(&records).await),
                false => peers::ask(self.node, leader, &PeerRequest::Adopt(records)).await,
            };
            if is_adopted != Some(true) {
                return false;
            }
            logging::info!(leader, "the notifier sends the built-in alerts again");
        }
        self.as_standby = Timers::default();
        let mut shared = self.notifier.shared();
        (shared.standby, shared.standby_broker) = (None, None);
        true
    }

    /// Returns the receivers whose deliveries fail, or `None` if the notifier does not respond.
    async fn failing_receivers(&self) -> Option<Vec<FailingReceiver>> {
        let Reply::Receivers(receivers) = self.notifier.commit(Request::Receivers).await? else {
            return None;
        };
        let file = self.notifier.receivers();
        let failing = receivers.into_iter().filter_map(|(name, health)| {
            Some(FailingReceiver {
                error: health.error.filter(|_| health.is_configured)?,
                is_retried: health.waiting > 0 || file.heartbeats.contains_key(&name),
                name,
            })
        });
        Some(failing.collect())
    }

    /// Returns the alerts dropped at the notifier's limits, or `None` if it does not respond.
    async fn left_out(&self) -> Option<LeftOut> {
        let (request, left_out) = Request::call(|state: &mut State, now_ms| {
            state.admission.keep_left_out(now_ms, |_| true);
            (Step::default(), state.admission.left_out(now_ms))
        });
        self.notifier.commit(request).await?;
        left_out.await.ok()
    }

    async fn findings(
        &self,
        brokers: &BTreeMap<i32, Peer>,
        of_notifier: Option<(Vec<FailingReceiver>, LeftOut)>,
        is_notifier_down: bool,
    ) -> Findings {
        let brokers = brokers.iter().map(|(id, peer)| match peer {
            Peer::Down => (*id, Broker::Down),
            Peer::Up(health) => (*id, Broker::Up(health.machine.clone())),
        });
        let (failing_receivers, left_out) = of_notifier.unzip();
        let seen = Observation {
            observer: self.node.id(),
            brokers: brokers.collect(),
            workload: observe::workload(self.node, self.jobs).await,
            is_notifier_down,
            failing_receivers,
            left_out,
            clock_errors: clock::current().comparison(self.node.id()).errors,
        };
        Findings::of(&seen, self.delay_ms, clock::now_ms())
    }

    /// Creates the notifier's topic, and returns whether it exists. Prefers this broker as leader,
    /// because its alert timers are already running, and then other live brokers.
    async fn create_topic(&self) -> bool {
        let node = self.node;
        let placement = node.controller.read(|image| node.placement(image));
        let mut replicas = [placement.brokers, placement.fenced].concat();
        replicas.sort_by_key(|id| *id != node.id());
        let count = node.replicas_at_most(node.config.offsets_topic_replication_factor);
        replicas.truncate(usize::from(count.unsigned_abs()));
        let new = NewTopic {
            partitions: -1,
            replication_factor: -1,
            assignments: vec![(PARTITION, replicas)],
            ..self.state_topic.clone()
        };
        // Allow extra time, as the controller itself waits up to one commit time for the leader.
        match timeout(2 * COMMIT_TIME_MAX, node.command(Command::CreateTopic(new))).await {
            Ok(Ok(_)) => true,
            Ok(Err(refusal)) => refusal.code == ErrorCode::TopicAlreadyExists,
            Err(_) => false,
        }
    }

    /// Logs committed changes and adds them to the history. The alerts in `firing` are added first,
    /// so that a new leader's history includes them.
    fn publish(&self, firing: &[Arc<Change>], changes: Vec<Change>) {
        let history = self.notifier.history.load();
        let mut history = history.lock().unwrap_or_else(PoisonError::into_inner);
        for change in firing {
            history.note(built_in::TOPIC, change);
        }
        for change in changes {
            let (alert, summary) = (&change.alert, change.summary());
            let is_same = |it: &Arc<Change>| it.alert == *alert && it.labels == change.labels;
            if !change.state.is_firing() {
                logging::info!(alert, summary, "a built-in alert has resolved");
            } else if !firing.iter().any(is_same) {
                logging::warn!(alert, summary, "a built-in alert is firing");
            }
            history.note(built_in::TOPIC, &Arc::new(change));
        }
    }
}

fn built_in_records(reply: Reply) -> Vec<Record> {
    match reply {
        Reply::BuiltIn(records) => records,
        _ => Vec::new(),
    }
}

fn firing(records: &[Record]) -> Vec<Arc<Change>> {
    let alerts = records.iter().filter_map(|record| match record {
        Record::Alert(_, Some(alert)) => Some(Arc::clone(&alert.change)),
        _ => None,
    });
    alerts.filter(|change| change.state.is_firing()).collect()
}
