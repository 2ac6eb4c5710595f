//! Runs the [built-in alerts](crate::built_in), on every broker.
//!
//! In each round, a broker asks the others for their health. The notifier's leader then evaluates
//! the alerts and commits their changes. It shares the resulting state in its answers.
//!
//! These alerts must get through when the notifier is what has failed: its only replica or its
//! majority is down, or its disk is full. So while no notifier works, the broker with the lowest id
//! evaluates. If that lasts until `NotifierDown` fires, it starts a [`Standby`] from the shared
//! state, and later hands the standby's state back. No election stands behind that: the two sides
//! of a split cluster both notify, which is better than neither.
//!
//! A cluster without the notifier's topic is evaluated in the same way, and gets the topic with its
//! first alert.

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
/// A notifier that works again waits so long for a standby's state, so as not to repeat its alerts.
const HAND_BACK_ROUNDS: u64 = 6;
/// How long a commit may take before the notifier counts as down for this round.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(5);

/// What the monitor shares with the requests of clients and of other brokers.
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
    /// Raises the built-in alerts; never returns. `state_topic` is the notifier's topic, which is
    /// created when an alert needs it.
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

    /// Keeps reading this broker's disk, and the certificates of these listeners; never returns.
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

    /// Answers the monitor of another broker.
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

    /// Asks the notifier itself, and never the standby.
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
    /// `None` unless this broker leads the notifier.
    as_leader: Option<Timers>,
    /// For how many rounds in a row this broker has led a notifier that works.
    rounds_led: u64,
    /// They run from the moment at which no notifier works, before there is a standby.
    as_standby: Timers,
    /// The state that a working notifier has shared last.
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

    /// Returns the state to share, or `None` if the notifier cannot commit.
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
        // While an alert has to be sent, each round proves that the log takes writes. Otherwise the
        // partition may stay quiescent.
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
        // A standby stays when a broker with a lower id returns.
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
            // The alerts that fired before keep their start.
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

    /// Ends the standby, once the notifier has its state. Returns false if it goes on.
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

    /// `None` if the notifier does not answer.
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

    /// `None` if the notifier does not answer.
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

    /// Prefers this broker as the leader, because its timers have run, and then those that are up.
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
        // The controller waits for the topic's leader for as long as a commit may take.
        match timeout(2 * COMMIT_TIME_MAX, node.command(Command::CreateTopic(new))).await {
            Ok(Ok(_)) => true,
            Ok(Err(refusal)) => refusal.code == ErrorCode::TopicAlreadyExists,
            Err(_) => false,
        }
    }

    /// Writes stored changes to the log and the history. A new leader's history begins with the
    /// alerts that were `firing`.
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
