//! Whole brokers and clients, and the faults around them. Everything follows from the seed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use streamgauge::cluster::rejoin::{self, Answer};
use streamgauge::controller::METADATA_TOPIC;
use streamgauge::controller::image::{Image, Topic};
use streamgauge::notifier::receivers::Receivers;
use streamgauge::services::Broker;
use streamgauge::shard::handle::PartitionHandle;
use streamgauge::topics::{GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC};
use streamgauge_protocol::batch::{BatchHeader, BatchIter, BatchRecords, TransactionMarker};
use streamgauge_storage::disk::sim::Faults;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::aimed::Aims;
use crate::bursts;
use crate::changes;
use crate::client::{Client, Everybody};
use crate::flows;
use crate::groups::{self, Groups};
use crate::host;
use crate::links::{self, Source};
use crate::network::{Content, Letter, Network, News, Place, broker_id};
use crate::node::{Node, OFFSETS_PARTITIONS, STATE_PARTITIONS, Trouble};
use crate::rollup;
use crate::tally::Tally;
use crate::topics::{self, Fate, Topics};
use crate::transfers::{self, Transfers};
use crate::windows::{self, Order, Orders};
use streamgauge_tests::random::Random;

/// Maximum difference between a broker's clock and the world's, in milliseconds. Windows of append
/// times end by the clock that is furthest behind.
const SKEW_MS_MAX: u64 = 20_000;

/// Once there are no more faults, everything that must happen does so within this many
/// milliseconds.
const PATIENCE_MS: u64 = 180_000;

thread_local! {
    /// Panics of the run on this thread. They are kept here because a runtime does not pass on
    /// those of its tasks.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Makes a panic in a task end the run in which it happens.
pub fn watch_panics() {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.with_borrow_mut(|panics| panics.push(panic.to_string()));
        default(panic);
    }));
}

/// The circumstances of one node.
#[derive(Default)]
struct Circumstances {
    /// The node has lost its disk, and cannot start before it is admitted again.
    is_empty: bool,
    /// The node is down until then.
    down_until: Option<u64>,
    /// The process gets no time to run until then.
    stopped_until: u64,
    /// Whether the disk has refused something since the last start: partitions may be offline.
    had_trouble: bool,
    /// The topics that the node's image has shown, and the image's offset at the last look.
    shown: BTreeSet<Uuid>,
    looked_at: i64,
    /// Whether the metadata log on the node began after the image's offset.
    is_behind: bool,
}

pub struct World {
    random: Random,
    now_ms: u64,
    nodes: Vec<Node>,
    around: Vec<Circumstances>,
    network: Network,
    clients: Runtime,
    everybody: Arc<Everybody>,
    next_client: u32,
    topics: Arc<Topics>,
    groups: Arc<Groups>,
    orders: Arc<Orders>,
    windows: windows::Kind,
    changes: Option<changes::Kind>,
    flow: Option<flows::Kind>,
    has_bursts: bool,
    has_rollup: bool,
    transfers: Arc<Transfers>,
    source: Option<Source>,
    tally: Tally,
    /// Digest of all messages and their times.
    digest: u64,
    last_controller: (i32, i32),
    /// The node whose disk may lose synced data.
    damaged_node: usize,
    is_troubled: bool,
}

impl World {
    /// Must be called on a thread of its own, after [`host::begin`].
    pub fn new(seed: u64, count: usize) -> Self {
        let mut random = Random::new(seed);
        let network = Network::new(random.number());
        host::set_clocks(host::WALL_START_MS, 0);
        let source = links::source_of(seed);
        let nodes = (0..count)
            .map(|index| {
                let skew_ms = random.below(2 * SKEW_MS_MAX) as i64 - SKEW_MS_MAX as i64;
                let mut node = Node::new(index, count, skew_ms, network.clone());
                node.source = source.clone();
                node
            })
            .collect();
        let damaged_node = random.below(count as u64) as usize;
        let clients = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime without threads");
        Self {
            random,
            now_ms: 0,
            nodes,
            around: (0..count).map(|_| Circumstances::default()).collect(),
            network,
            clients,
            everybody: Arc::default(),
            next_client: 0,
            topics: Arc::default(),
            groups: Arc::default(),
            orders: Arc::default(),
            windows: windows::Kind::of(seed),
            changes: changes::Kind::of(seed),
            flow: flows::Kind::of(seed),
            has_bursts: bursts::has_bursts(seed),
            has_rollup: rollup::has_rollup(seed),
            transfers: Arc::default(),
            source,
            tally: Tally::default(),
            digest: 0xcbf2_9ce4_8422_2325,
            last_controller: (-1, -1),
            damaged_node,
            is_troubled: false,
        }
    }

    /// A number that distinguishes this run from others.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Starts a cluster that has receivers of alerts, no link, and clocks within `skew_ms_max` of
    /// the world's.
    pub fn form_with(&mut self, receivers: &Receivers, skew_ms_max: i64) {
        for node in &mut self.nodes {
            (node.receivers, node.source) = (receivers.clone(), None);
            node.skew_ms %= skew_ms_max;
        }
        self.form();
    }

    fn form(&mut self) {
        for node in 0..self.nodes.len() {
            self.start(node);
        }
        self.until("the cluster has formed", |world| {
            world.brokers().count() == world.nodes.len()
        });
    }

    /// Starts the cluster, and creates topics and clients.
    pub fn begin(&mut self) {
        self.form();
        let mut client = self.client();
        let mut declarations = self.windows.declarations().to_vec();
        declarations.extend(self.flow.map(|flow| (flows::DERIVED, flow.declaration())));
        if self.has_rollup {
            declarations.extend(rollup::declarations(self.windows, self.changes));
        }
        let jobs = declarations.clone();
        let setup = self.clients.spawn(async move {
            let mut new = vec![
                (groups::TOPIC, groups::PARTITIONS, vec![]),
                (
                    windows::SOURCE,
                    windows::SOURCE_PARTITIONS,
                    vec![("message.timestamp.type", "LogAppendTime")],
                ),
                (transfers::TOPIC, transfers::PARTITIONS, vec![]),
            ];
            for (topic, declaration) in &declarations {
                let configs = vec![("aggregation", declaration.as_str())];
                new.push((topic, windows::DERIVED_PARTITIONS, configs));
            }
            for (name, partitions, configs) in new {
                topics::ensure(&mut client, name, partitions, &configs).await;
            }
        });
        self.until("the topics are made", |_| setup.is_finished());
        if let Some(kind) = self.changes {
            let client = self.client();
            drop(self.clients.spawn(changes::operate(client, kind, jobs)));
        }
        for _ in 0..2 {
            let (client, topics) = (self.client(), Arc::clone(&self.topics));
            drop(self.clients.spawn(topics::administer(client, topics)));
        }
        for group in ["readers", "writers"] {
            for _ in 0..3 {
                let (client, groups) = (self.client(), Arc::clone(&self.groups));
                let task = groups::take_part(client, groups, group.to_owned());
                drop(self.clients.spawn(task));
            }
            let (client, groups) = (self.client(), Arc::clone(&self.groups));
            let task = groups::watch(client, groups, group.to_owned());
            drop(self.clients.spawn(task));
        }
        for number in 1..=transfers::PRODUCERS {
            let (client, transfers) = (self.client(), Arc::clone(&self.transfers));
            let task = transfers::transfer(client, transfers, number);
            drop(self.clients.spawn(task));
        }
        for partition in 0..windows::SOURCE_PARTITIONS {
            let (client, orders) = (self.client(), Arc::clone(&self.orders));
            drop(
                self.clients
                    .spawn(windows::produce(client, orders, partition)),
            );
        }
        if let Some(source) = self.source.clone() {
            let client = self.client();
            drop(self.clients.spawn(links::write(client, source)));
        }
    }

    /// Runs a task with a new client.
    pub fn spawn<F>(&mut self, task: impl FnOnce(Client) -> F) -> JoinHandle<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let client = self.client();
        self.clients.spawn(task(client))
    }

    fn client(&mut self) -> Client {
        self.next_client += 1;
        let seed = self.random.number();
        let network = self.network.clone();
        Client::new(
            self.next_client,
            network,
            self.nodes.len(),
            seed,
            &self.everybody,
        )
    }

    /// Adds the faults of [`Aims`] to those of the next trouble.
    pub fn aim(&mut self) {
        let states = |world: &Self| {
            let mut brokers = world.brokers();
            brokers.find_map(|broker| broker.node.topics.by_name(TRANSACTION_STATE_TOPIC))
        };
        self.until("transactions have their topic", |world| {
            states(world).is_some()
        });
        let aims = states(self).map(|topic| Aims::new(self.random.number(), topic.topic_id));
        self.network.set_aims(aims);
    }

    /// Lets this much time pass, with faults.
    pub fn trouble(&mut self, duration_ms: u64) {
        let end = self.now_ms + duration_ms;
        self.network.set_unreliable(true);
        self.is_troubled = true;
        while self.now_ms < end {
            self.pass();
            if self.random.one_in(250) {
                self.fault();
            }
        }
        self.network.set_unreliable(false);
        self.network.set_aims(None);
    }

    /// Destroys the disk of the one node that may lose data, and brings the broker back as
    /// `server::rejoin` does. The faults go on for `trouble_ms`, or until it is admitted.
    pub fn lose_disk(&mut self, trouble_ms: u64) {
        let node = self.damaged_node;
        self.kill(node, true);
        self.around[node].is_empty = true;
        let (sender, answers) = crossbeam_channel::unbounded();
        let request = rejoin::request(broker_id(node), Uuid::new_v4());
        let calm_from = self.now_ms + trouble_ms;
        let (cluster_id, directory_id) = loop {
            let asked = self.random.below(self.nodes.len() as u64) as usize;
            self.nodes[asked].serve_guest(node, request.clone(), sender.clone());
            if self.now_ms < calm_from {
                self.trouble(200);
            } else {
                self.end_faults();
                let next_ms = self.now_ms + 200;
                self.until("time has passed", |world| world.now_ms >= next_ms);
            }
            let answer = answers.try_iter().last().map(|it| Answer::decode(&it));
            match answer {
                Some(Answer::Admitted {
                    cluster_id,
                    directory_id,
                }) => break (cluster_id, directory_id),
                _ => assert!(self.now_ms < calm_from + PATIENCE_MS, "{answer:?}"),
            }
        };
        self.kill(node, false);
        self.nodes[node].replace_disk(cluster_id, directory_id);
        self.around[node].is_empty = false;
        self.start(node);
    }

    /// Ends all faults, and waits until all brokers serve.
    pub fn settle(&mut self) {
        self.end_faults();
        self.until("all brokers serve", |world| {
            world.brokers().count() == world.nodes.len()
        });
    }

    fn end_faults(&mut self) {
        self.network.mend_links();
        self.network.set_unreliable(false);
        self.is_troubled = false;
        for node in 0..self.nodes.len() {
            self.around[node].stopped_until = 0;
            let trouble = self.nodes[node].trouble;
            match trouble {
                // A running broker recovers by itself once its disk can write, unless a log could
                // not be put back into its former state.
                Trouble::Writes if self.nodes[node].is_up() && !self.has_failed(node) => {
                    self.nodes[node].disk.set_faults(Faults::default());
                    self.nodes[node].trouble = Trouble::None;
                }
                Trouble::None if self.nodes[node].is_up() && !self.has_failed(node) => {}
                _ => self.restart(node, trouble == Trouble::Fatal),
            }
        }
    }

    /// Lets the clients finish, and checks that all promises were kept.
    pub fn finish(&mut self) -> Tally {
        self.everybody.stop();
        self.until("all clients have their answers", |world| {
            world.everybody.is_done()
        });
        self.check_end();
        let compactions = self
            .brokers()
            .map(|broker| broker.cleaner.meters.runs.get());
        self.tally.compactions = compactions.sum();
        // All promises must also survive a loss of power on all nodes.
        for node in 0..self.nodes.len() {
            self.restart(node, true);
        }
        self.settle();
        self.check_end();
        self.until("nothing is left of deleted topics", |world| {
            world.stray().is_none()
        });
        let logs = self
            .brokers()
            .map(|broker| broker.node.controller.log().clone());
        let shortened = logs.filter(|log| log.view().log_start_offset() > 0);
        self.tally.snapshots = shortened.count() as u64;
        let (commits, refused, generations) = self.groups.tally();
        let (committed, aborted) = self.transfers.tally();
        Tally {
            transactions_committed: committed,
            transactions_aborted: aborted,
            commits,
            late_commits_refused: refused,
            generations: generations as u64,
            orders: self.orders.acknowledged_count() as u64,
            ..self.tally.clone()
        }
    }

    /// Whether a replica on that node accepts no more writes until a restart.
    fn has_failed(&self, node: usize) -> bool {
        let broker = self.nodes[node].broker();
        broker.is_some_and(|broker| {
            let mut partitions = partitions(&broker).into_iter();
            partitions.any(|partition| partition.view().has_failed())
        })
    }

    fn check_end(&mut self) {
        self.until("all brokers have one image", |world| {
            world.images_differ().is_none()
        });
        self.until("all partitions are led", |world| world.unled().is_none());
        self.until("all brokers know who leads and who is in sync", |world| {
            world.leadership_unknown().is_none()
        });
        self.until("all damaged replicas are replaced", |world| {
            world.damaged().is_none() && !world.finds_damage() && world.unled().is_none()
        });
        self.check_topics();
        // What follows reads from leaders, and leadership may be on its way to preferred ones.
        self.until("all transactions have ended and can be read", |world| {
            world.unled().is_none()
                && (0..transfers::PARTITIONS).all(|index| !world.read_transfers(index).has_open())
        });
        let committed: Vec<_> = (0..transfers::PARTITIONS)
            .map(|index| self.read_transfers(index).committed)
            .collect();
        if let Err(violation) = self.transfers.check(&committed) {
            panic!("{violation}");
        }
        let mut stored = Vec::new();
        for partition in 0..windows::SOURCE_PARTITIONS {
            for (json, stored_ms) in self.read(windows::SOURCE, partition) {
                let order = Order::from_json(&json).expect("what was produced");
                stored.push((order, stored_ms));
            }
        }
        let orders: Vec<Order> = stored.iter().map(|(order, _)| order.clone()).collect();
        if let Err(violation) = self.orders.check(&orders) {
            panic!("{violation}");
        }
        let expected = windows::expected(self.windows, &orders);
        let of_flow = self
            .flow
            .map(|flow| flow.expected(&orders))
            .unwrap_or_default();
        self.until("all windows have results", |world| {
            let as_stored = world.results(windows::STORED).into_iter().collect();
            let expected_as_stored =
                windows::expected_as_stored(world.windows, &stored, &as_stored);
            BTreeMap::from_iter(world.results(windows::DERIVED)).len() >= expected.len()
                && world.read_all(flows::DERIVED).len() >= of_flow.len()
                && as_stored.len() >= expected_as_stored.len()
        });
        let rolled_up = self.has_rollup.then(|| rollup::expected(&expected));
        let found_rolled_up = |world: &World| rollup::found(world.read_all(rollup::DERIVED));
        if let Some(rolled_up) = &rolled_up {
            self.until("the rollup has the sums of the latest results", |world| {
                found_rolled_up(world) == *rolled_up
            });
        }
        // Wait for results that should not come.
        for _ in 0..300 {
            self.pass();
        }
        // Leadership may be on its way to preferred leaders.
        self.until("all partitions are led", |world| world.unled().is_none());
        let as_stored = self.results(windows::STORED).into_iter().collect();
        let expected_as_stored = windows::expected_as_stored(self.windows, &stored, &as_stored);
        for (topic, expected) in [
            (windows::DERIVED, &expected),
            (windows::STORED, &expected_as_stored),
        ] {
            let is_reset = topic == windows::DERIVED && self.changes == Some(changes::Kind::Resets);
            let mut results = BTreeMap::new();
            for (window, sums) in self.results(topic) {
                if let Some(before) = results.insert(window.clone(), sums)
                    && !(is_reset && before == sums)
                {
                    panic!("{topic}: {window:?} has two results: {before:?} and {sums:?}");
                }
            }
            assert_eq!(results, *expected, "{topic}: windows and what they come to");
            self.tally.windows += results.len() as u64;
        }
        let mut found: Vec<String> = self
            .read_all(flows::DERIVED)
            .into_iter()
            .map(|(json, _)| json)
            .collect();
        found.sort();
        assert_eq!(found, of_flow, "the records of {:?}", self.flow);
        assert_eq!(
            found_rolled_up(self),
            rolled_up.unwrap_or_default(),
            "the rollup"
        );
        for topic in windows::SIDE_TOPICS {
            let found = self.read_all(topic);
            assert!(found.is_empty(), "{topic} holds {found:?}");
        }
        if let Some(source) = self.source.clone() {
            let found = links::check(self, &source);
            self.tally.mirrored = found.mirrored;
            self.tally.mirrors_stopped = found.mirrors_stopped;
        }
        // The end is checked again after a restart, but the bursts are sent once.
        if std::mem::take(&mut self.has_bursts) {
            self.check_bursts();
        }
        self.check_panics();
    }

    fn check_bursts(&mut self) {
        let mut client = self.client();
        let producing = self.clients.spawn(async move {
            topics::ensure(&mut client, bursts::SOURCE, bursts::PARTITIONS, &[]).await;
            let declaration = bursts::declaration();
            let configs = [("aggregation", declaration.as_str())];
            topics::ensure(&mut client, bursts::DERIVED, 2, &configs).await;
            bursts::produce(client).await;
        });
        self.until("the bursts are sent", |_| producing.is_finished());
        self.until("the bursts have their results", |world| {
            world.unled().is_none()
                && (!world.read_all(bursts::LATE).is_empty()
                    || world.results(bursts::DERIVED).len() as i64 >= bursts::WINDOWS)
        });
        let late = self.read_all(bursts::LATE);
        assert!(late.is_empty(), "records of a burst are late: {late:?}");
        let results = self.results(bursts::DERIVED);
        let counts = Vec::from_iter(results.iter().map(|(_, (count, _))| *count));
        let expected = [i64::from(bursts::PARTITIONS); bursts::WINDOWS as usize];
        assert_eq!(counts, expected, "records of a burst are missing");
    }

    // ---- events

    /// Lets a moment pass.
    fn pass(&mut self) {
        let passed_ms = match self.random.below(12) {
            0 => self.random.below(50),
            1..5 => self.random.below(14),
            _ => self.random.below(5),
        };
        self.now_ms += passed_ms;
        self.network.advance(self.now_ms);
        for letter in self.network.take_due() {
            self.deliver(letter);
        }
        self.tell_news();
        let first = self.random.below(self.nodes.len() as u64) as usize;
        for turn in 0..self.nodes.len() {
            let node = (first + turn) % self.nodes.len();
            self.turn(node);
        }
        host::set_clocks(host::WALL_START_MS + self.now_ms as i64, self.now_ms as i64);
        self.clients.block_on(async {
            for _ in 0..3 {
                tokio::task::yield_now().await;
            }
        });
        self.note_doubts();
        self.check_panics();
    }

    /// Notes when two brokers believe that they lead. A deposed broker may not know it yet.
    fn note_doubts(&self) {
        let brokers: Vec<Arc<Broker>> = self.brokers().collect();
        let active = brokers
            .iter()
            .filter(|broker| broker.node.controller.is_active());
        if active.count() > 1 {
            self.everybody.doubt_controller();
        }
        let watched = (0..OFFSETS_PARTITIONS).map(|index| (GROUP_METADATA_TOPIC, index));
        let states = 0..STATE_PARTITIONS;
        let watched = watched.chain(states.map(|index| (TRANSACTION_STATE_TOPIC, index)));
        let watched =
            watched.chain((0..windows::SOURCE_PARTITIONS).map(|index| (windows::SOURCE, index)));
        for (topic, index) in watched {
            let leads = |broker: &&Arc<Broker>| {
                let topic = broker.node.topics.by_name(topic);
                topic
                    .and_then(|topic| topic.partition(index))
                    .is_some_and(|partition| partition.view().is_serving())
            };
            if brokers.iter().filter(leads).count() > 1 {
                self.everybody.doubt_leader();
            }
        }
    }

    fn turn(&mut self, node: usize) {
        if self.around[node]
            .down_until
            .is_some_and(|until| until <= self.now_ms)
        {
            self.start(node);
        }
        if self.around[node].stopped_until > self.now_ms || !self.nodes[node].is_up() {
            return;
        }
        self.nodes[node].turn(self.now_ms);
        for _ in 0..self.random.below(4) {
            self.nodes[node].run_effect(self.random.number());
        }
        self.check_shown(node);
        self.note_controller(node);
        if let Some(failure) = self.nodes[node].failure() {
            assert!(
                self.nodes[node].trouble != Trouble::None || self.around[node].had_trouble,
                "broker {} does not start: {failure}",
                broker_id(node)
            );
            self.nodes[node].stop();
            self.around[node].down_until = Some(self.now_ms + 500 + self.random.below(2_000));
        }
    }

    fn deliver(&mut self, letter: Letter) {
        self.note(&letter);
        match letter.to {
            Place::Client(_) => {
                if let Content::Answer { call, payload } = letter.content {
                    self.network.answered(call, payload);
                }
            }
            Place::Broker(node) => {
                if self.around[node].stopped_until > self.now_ms {
                    // The message waits in the socket.
                    self.network
                        .hold_back(letter, self.around[node].stopped_until);
                } else {
                    self.nodes[node].receive(letter);
                }
            }
        }
    }

    fn tell_news(&mut self) {
        for news in self.network.take_news() {
            match news {
                News::Connected { at, peer } => {
                    self.nodes[at].tell(|inbox| inbox.connected(broker_id(peer)));
                }
                News::Disconnected { at, peer } => {
                    self.nodes[at].tell(|inbox| inbox.disconnected(broker_id(peer)));
                }
                News::Dropped { at, peer, messages } => {
                    let groups = messages.iter().map(|message| message.group).collect();
                    self.nodes[at].tell(|inbox| inbox.unreachable(broker_id(peer), groups));
                }
            }
        }
    }

    /// Lets time pass until the condition holds.
    pub fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        let deadline = self.now_ms + PATIENCE_MS;
        while !is_so(self) {
            self.pass();
            assert!(
                self.now_ms < deadline,
                "it is not so after {PATIENCE_MS} ms that {what}; {}",
                self.state()
            );
        }
    }

    fn start(&mut self, node: usize) {
        if self.around[node].is_empty {
            self.around[node].down_until = None;
            return;
        }
        let seed = self.random.number();
        self.around[node] = Circumstances {
            had_trouble: self.nodes[node].trouble != Trouble::None,
            ..Circumstances::default()
        };
        self.tally.starts += 1;
        // Only this broker's disk is ever damaged, so that the others' replicas are a majority.
        let may_be_damaged = self.nodes.len() > 2 && node == self.damaged_node;
        if may_be_damaged && self.is_troubled && self.random.one_in(3) {
            self.damage(node);
        }
        let started = self.nodes[node].start(self.now_ms, seed);
        if let Err(error) = started {
            assert!(
                self.nodes[node].trouble != Trouble::None,
                "broker {} does not start: {error}",
                broker_id(node)
            );
            self.nodes[node].stop();
            self.around[node].down_until = Some(self.now_ms + 1_000);
        }
    }

    /// Flips a bit in the synced part of a log, or writes a sector to the wrong place.
    fn damage(&mut self, node: usize) {
        let (from, to) = (self.any_partition(), self.any_partition());
        let (place, other) = (self.random.number(), self.random.number());
        let is_done = match self.random.one_in(2) {
            true => self.nodes[node].flip_bit(&from, place),
            false => self.nodes[node].misdirect(&from, &to, (place, other)),
        };
        if is_done {
            self.tally.damaged += 1;
        }
    }

    fn any_partition(&mut self) -> String {
        let (topic, partitions) = match self.random.below(5) {
            0 => (windows::SOURCE, windows::SOURCE_PARTITIONS),
            1 => (windows::DERIVED, windows::DERIVED_PARTITIONS),
            2 => (transfers::TOPIC, transfers::PARTITIONS),
            3 => (TRANSACTION_STATE_TOPIC, STATE_PARTITIONS),
            _ => (GROUP_METADATA_TOPIC, OFFSETS_PARTITIONS),
        };
        let partition = self.random.below(partitions.unsigned_abs().into());
        format!("{topic}-{partition}")
    }

    /// Stops a node by a loss of power, or by the death of its process alone, where the page cache
    /// survives.
    fn kill(&mut self, node: usize, power_failure: bool) {
        self.nodes[node].stop();
        let state = &mut self.nodes[node];
        if power_failure {
            let random = &mut self.random;
            state.disk.crash(&mut || random.number());
        }
        state.disk.set_faults(Faults::default());
        state.trouble = Trouble::None;
        self.around[node].stopped_until = 0;
    }

    fn restart(&mut self, node: usize, power_failure: bool) {
        self.kill(node, power_failure);
        self.start(node);
    }

    /// Kills a node's process, which starts again after that time or when the world settles.
    pub fn take_down(&mut self, node: usize, down_ms: u64) {
        self.kill(node, false);
        self.around[node].down_until = Some(self.now_ms + down_ms);
    }

    /// Cuts a node off from the others until the world settles.
    pub fn isolate(&mut self, node: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.network.cut(node, other);
            self.network.cut(other, node);
        }
    }

    fn fault(&mut self) {
        let node = self.random.below(self.nodes.len() as u64) as usize;
        let is_alone = self.nodes.len() == 1;
        if self.nodes[node].trouble != Trouble::None {
            return self.mend(node);
        }
        match self.random.below(12) {
            0 | 1 => {
                let power_failure = self.random.one_in(2);
                self.kill(node, power_failure);
                let down_ms = 10 + self.random.below(700);
                self.around[node].down_until = Some(self.now_ms + down_ms);
            }
            2 if self.around.iter().all(|other| other.down_until.is_none()) => {
                self.kill(node, true);
                let down_ms = 2_000 + self.random.below(9_000);
                self.around[node].down_until = Some(self.now_ms + down_ms);
            }
            3 | 4 => self.around[node].stopped_until = self.now_ms + 100 + self.random.below(7_000),
            5..8 if !is_alone => self.cut_or_mend_links(node),
            8 | 9 => self.spoil_disk(node),
            10 | 11 if !is_alone => self.transfer(node),
            _ => {}
        }
    }

    fn mend(&mut self, node: usize) {
        if self.nodes[node].trouble == Trouble::Fatal || self.random.one_in(2) {
            let power_failure = self.nodes[node].trouble == Trouble::Fatal;
            return self.restart(node, power_failure);
        }
        self.nodes[node].disk.set_faults(Faults::default());
        self.nodes[node].trouble = Trouble::None;
    }

    fn spoil_disk(&mut self, node: usize) {
        let (few, small) = (self.random.below(60), self.random.below(2_000));
        let choice = self.random.below(4);
        let state = &mut self.nodes[node];
        let used = state.disk.used_bytes();
        let (trouble, faults) = match choice {
            0 => (
                Trouble::Writes,
                Faults {
                    capacity_bytes: Some(used + small),
                    ..Faults::default()
                },
            ),
            1 => (
                Trouble::Writes,
                Faults {
                    fail_writes: true,
                    ..Faults::default()
                },
            ),
            2 => (
                Trouble::Fatal,
                Faults {
                    fail_syncs: true,
                    ..Faults::default()
                },
            ),
            _ => (
                Trouble::Fatal,
                Faults {
                    stop_after: Some(few),
                    ..Faults::default()
                },
            ),
        };
        state.trouble = trouble;
        state.disk.set_faults(faults);
        self.around[node].had_trouble = true;
    }

    fn cut_or_mend_links(&mut self, one: usize) {
        if self.network.is_cut() {
            return self.network.mend_links();
        }
        let other = self.random.below(self.nodes.len() as u64) as usize;
        let others = (0..self.nodes.len()).filter(|node| *node != one);
        let links: Vec<(usize, usize)> = match self.random.below(3) {
            // Cut off a node, cut a link, or cut one direction of a link.
            0 => others
                .flat_map(|other| [(one, other), (other, one)])
                .collect(),
            1 => vec![(one, other), (other, one)],
            _ => vec![(one, other)],
        };
        for (from, to) in links {
            self.network.cut(from, to);
        }
    }

    /// Moves the leadership of the metadata or of a partition that this node leads.
    fn transfer(&mut self, node: usize) {
        let to = self.random.below(self.nodes.len() as u64) as usize;
        let Some(broker) = self.nodes[node].broker() else {
            return;
        };
        let mut led: Vec<PartitionHandle> = vec![broker.node.controller.log().clone()];
        led.extend(partitions(&broker));
        led.retain(|partition| partition.view().is_serving());
        if let Some(count) = u64::try_from(led.len()).ok().filter(|count| *count > 0) {
            let at = self.random.below(count) as usize;
            led[at].transfer(Some(broker_id(to)));
        }
    }

    // ---- checks

    pub fn brokers(&self) -> impl Iterator<Item = Arc<Broker>> {
        self.nodes.iter().filter_map(Node::broker)
    }

    fn check_panics(&self) {
        if let Some(violation) = self.everybody.first_violation() {
            panic!("{violation}");
        }
        let panicked = PANICS.with_borrow(|panics| panics.first().cloned());
        if let Some(panicked) = panicked {
            panic!("a task has panicked: {panicked}");
        }
    }

    /// Checks that every replica of a topic which the image shows for the first time is open.
    fn check_shown(&mut self, node: usize) {
        let Some(broker) = self.nodes[node].broker() else {
            return;
        };
        let around = &mut self.around[node];
        let controller = &broker.node.controller;
        let applied = controller.applied_offset();
        let is_behind = controller.log().view().log_start_offset() > applied;
        let was_behind = std::mem::replace(&mut around.is_behind, is_behind);
        self.tally.jumps += u64::from(is_behind && !was_behind);
        if around.looked_at == applied {
            return;
        }
        around.looked_at = applied;
        let shown: Vec<Arc<Topic>> = broker
            .node
            .controller
            .read(|image| image.topics().cloned().collect());
        for topic in shown {
            if !around.shown.insert(topic.topic_id) {
                continue;
            }
            let handle = broker.node.topics.by_id(topic.topic_id);
            for (index, replicas) in (0..).zip(&topic.partitions) {
                if !replicas.contains(&broker.node.id()) || around.had_trouble {
                    continue;
                }
                let is_open = handle
                    .as_ref()
                    .is_some_and(|handle| handle.partition(index).is_some());
                let is_damaged = handle
                    .as_ref()
                    .is_some_and(|handle| handle.damaged().contains(&index));
                assert!(
                    is_open || is_damaged,
                    "broker {} shows {}-{index}, which is not open",
                    broker.node.id(),
                    topic.name
                );
            }
        }
        self.tally.topics = self.tally.topics.max(around.shown.len() as u64);
    }

    fn note_controller(&mut self, node: usize) {
        let Some(broker) = self.nodes[node].broker() else {
            return;
        };
        if broker.node.controller.is_active() {
            let now = (broker.node.id(), broker.node.controller.leader_epoch());
            if now.1 > self.last_controller.1 {
                self.last_controller = now;
                self.tally.controllers += 1;
            }
        }
    }

    /// Adds a message to the digest (FNV-1a).
    fn note(&mut self, letter: &Letter) {
        let mut fold = |number: u64| {
            for byte in number.to_le_bytes() {
                self.digest = (self.digest ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
            }
        };
        let place = |place| match place {
            Place::Broker(index) => index as u64,
            Place::Client(number) => 1_000 + u64::from(number),
        };
        fold(self.now_ms);
        fold(place(letter.from));
        fold(place(letter.to));
        match &letter.content {
            Content::Raft(messages) => {
                for message in messages {
                    fold(message.group.topic_id.as_u64_pair().0);
                    fold(message.message.term);
                    fold(message.message.index);
                    fold(message.message.commit);
                    fold(message.message.entries.len() as u64);
                }
            }
            Content::Pulse(mark) => fold(mark.epoch),
            Content::Request { payload, .. } | Content::Answer { payload, .. } => {
                payload.iter().for_each(|byte| fold(u64::from(*byte)))
            }
        }
    }

    /// Reads the logs of the node whose disk may be damaged. Damage in a log that was closed
    /// cleanly is noticed only by a read that verifies checksums, and the replica is replaced then.
    fn finds_damage(&self) -> bool {
        let replicas = self.nodes[self.damaged_node].broker();
        let replicas = replicas.map_or_else(Vec::new, |broker| partitions(&broker));
        replicas.iter().any(|partition| {
            let view = partition.view();
            let (mut offset, end) = (view.log_start_offset(), view.high_watermark());
            while offset < end {
                match view.reader().checking().read(offset, 1 << 20, end, true) {
                    Ok(read) if read.next_offset > offset => offset = read.next_offset,
                    _ => return true,
                }
            }
            false
        })
    }

    /// A replica that is damaged or not open, or a move that is not complete.
    fn damaged(&self) -> Option<String> {
        self.brokers().find_map(|broker| {
            let damaged = broker.node.topics.all().into_iter().find_map(|topic| {
                let closed = [topic.damaged(), topic.offline()].concat();
                let index = closed.first()?;
                Some(format!("{}-{index} of {}", topic.name, broker.node.id()))
            });
            let moving = broker.node.controller.read(|image| {
                let moving = image
                    .topics()
                    .find(|topic| topic.reassignments().next().is_some())?;
                Some(format!("{} moves: {:?}", moving.name, moving.moved))
            });
            damaged.or(moving)
        })
    }

    fn images_differ(&self) -> Option<String> {
        let images: Vec<Image> = self
            .brokers()
            .map(|broker| broker.node.controller.read(Image::clone))
            .collect();
        let same = images.windows(2).all(|pair| pair[0] == pair[1]);
        (!same || images.len() < self.nodes.len()).then(|| format!("{images:?}"))
    }

    /// A directory of a topic that is gone.
    fn stray(&self) -> Option<String> {
        let broker = self.brokers().next()?;
        let controller = &broker.node.controller;
        let is_stray = |directory: &String| {
            let topic = directory.rsplit_once('-').map_or("", |(topic, _)| topic);
            topic != METADATA_TOPIC && controller.read(|image| image.topic(topic).is_none())
        };
        let mut directories = self.nodes.iter().flat_map(Node::partition_directories);
        directories.find(is_stray)
    }

    /// A partition that has no leader.
    fn unled(&self) -> Option<String> {
        let broker = self.brokers().next()?;
        let topics: Vec<Arc<Topic>> = broker
            .node
            .controller
            .read(|image| image.topics().cloned().collect());
        for topic in topics {
            for index in 0..topic.partitions.len() as i32 {
                if self.leader(topic.topic_id, index).is_none() {
                    return Some(format!("{}-{index}", topic.name));
                }
            }
        }
        None
    }

    /// A partition of which a broker has not heard what its leader knows.
    fn leadership_unknown(&self) -> Option<String> {
        let topics = self.brokers().next()?.node.topics.all();
        let mut partitions = topics.iter().flat_map(|topic| {
            let count = topic.partition_count();
            (0..count).map(move |index| (topic, index))
        });
        partitions.find_map(|(topic, index)| {
            let leader = self.leader(topic.topic_id, index)?;
            let view = leader.view();
            let expected = (view.leader(), view.leader_epoch(), view.in_sync());
            self.brokers().find_map(|broker| {
                let known = broker.node.leadership(topic.topic_id, index);
                let is_known = known.as_ref().is_some_and(|known| {
                    (known.leader, known.leader_epoch) == (expected.0, expected.1)
                        && known.in_sync == *expected.2
                });
                let name = &topic.name;
                (!is_known).then(|| format!("{name}-{index} on {}: {known:?}", broker.node.id()))
            })
        })
    }

    /// The node that leads a partition, if exactly one believes so.
    pub fn leading_node(&self, topic: &str, index: i32) -> Option<usize> {
        let mut leading = (0..self.nodes.len()).filter(|node| {
            let broker = self.nodes[*node].broker();
            let partition = broker.and_then(|it| it.node.topics.by_name(topic)?.partition(index));
            partition.is_some_and(|partition| partition.view().is_serving())
        });
        leading.next().filter(|_| leading.next().is_none())
    }

    pub fn leader(&self, topic_id: Uuid, index: i32) -> Option<PartitionHandle> {
        let mut led: Vec<PartitionHandle> = self
            .brokers()
            .filter_map(|broker| broker.node.topics.by_id(topic_id)?.partition(index))
            .filter(|partition| partition.view().is_serving())
            .collect();
        led.sort_by_key(|partition| partition.view().leader_epoch());
        led.pop()
    }

    /// Checks that every broker has the topics that administrators were promised, and no deleted
    /// ones.
    fn check_topics(&self) {
        for (name, fate) in self.topics.fates() {
            for broker in self.brokers() {
                let there = broker
                    .node
                    .controller
                    .read(|image| image.topic(&name).map(|topic| topic.topic_id));
                let is_so = match fate {
                    Fate::Absent => there.is_none(),
                    Fate::Exists(id) => there == Some(id),
                    Fate::Unknown => true,
                };
                assert!(
                    is_so,
                    "{name} is to be {fate:?}; broker {} has {there:?}",
                    broker.node.id()
                );
            }
            if let Fate::Exists(id) = fate {
                let ends = self.brokers().filter_map(|broker| {
                    let partition = broker.node.topics.by_id(id)?.partition(0)?;
                    Some(partition.view().high_watermark())
                });
                let (end, promised) = (ends.max(), self.topics.end(id));
                assert!(
                    end.is_some_and(|end| end >= promised),
                    "{name} ends at {end:?}; {promised} records were acknowledged"
                );
            }
        }
    }

    /// The values of a partition, with their timestamps.
    fn read(&self, topic: &str, index: i32) -> Vec<(String, i64)> {
        let mut values = Vec::new();
        for batch in self.batches(topic, index) {
            let records = BatchRecords::open(&batch, 1 << 20).expect("records");
            for record in records.iter() {
                let record = record.expect("a record");
                let value = record
                    .value
                    .map(|value| String::from_utf8_lossy(value).into_owned());
                values.push((value.unwrap_or_default(), record.timestamp));
            }
        }
        values
    }

    /// The committed records and open transactions of a partition.
    fn read_transfers(&self, index: i32) -> transfers::Reader {
        let mut reader = transfers::Reader::default();
        for batch in self.batches(transfers::TOPIC, index) {
            let header = BatchHeader::parse(&batch).expect("a header");
            if let Some(marker) =
                TransactionMarker::of_batch(&batch).filter(|_| header.is_control())
            {
                reader.marker(header.producer_id, marker.result);
                continue;
            }
            let records = BatchRecords::open(&batch, 1 << 20).expect("records");
            for record in records.iter() {
                let value = record.expect("a record").value.unwrap_or_default();
                let value = transfers::read_value(&String::from_utf8_lossy(value));
                reader.record(header.producer_id, value.expect("what was produced"));
            }
        }
        reader
    }

    /// The committed batches of a partition.
    pub fn batches(&self, topic: &str, index: i32) -> Vec<Bytes> {
        let id = self
            .brokers()
            .find_map(|broker| Some(broker.node.topics.by_name(topic)?.topic_id));
        let Some(partition) = id.and_then(|id| self.leader(id, index)) else {
            return Vec::new();
        };
        let view = partition.view();
        let (mut offset, end) = (view.log_start_offset(), view.high_watermark());
        let mut batches = Vec::new();
        while offset < end {
            let read = view
                .reader()
                .read(offset, 1 << 20, end, true)
                .expect("a log can be read");
            assert!(
                read.next_offset > offset,
                "{topic}-{index} ends before its high watermark"
            );
            offset = read.next_offset;
            for slice in read.slices {
                let read = BatchIter::new(slice).map(|batch| batch.expect("a batch"));
                // Raft's own batches are not for readers.
                let read = read.filter(|(header, _)| !header.is_internal());
                batches.extend(read.map(|(_, batch)| batch));
            }
        }
        batches
    }

    fn read_all(&self, topic: &str) -> Vec<(String, i64)> {
        let count = self
            .brokers()
            .find_map(|broker| Some(broker.node.topics.by_name(topic)?.partition_count()));
        (0..count.unwrap_or(0))
            .flat_map(|index| self.read(topic, index))
            .collect()
    }

    fn results(&self, topic: &str) -> Vec<(windows::Window, windows::Sums)> {
        self.read_all(topic)
            .into_iter()
            .map(|(json, timestamp)| {
                windows::result(&json, timestamp).unwrap_or_else(|| panic!("a result is {json}"))
            })
            .collect()
    }

    /// Describes the state for somebody who wants to know why something did not happen.
    pub fn state(&self) -> String {
        let brokers: Vec<String> = self
            .nodes
            .iter()
            .filter_map(|node| {
                let broker = node.broker()?;
                let jobs = node.jobs();
                Some(format!(
                    "broker {}: applied {}, jobs {jobs:?}",
                    broker.node.id(),
                    broker.node.controller.applied_offset(),
                ))
            })
            .collect();
        let tally = self.groups.tally();
        format!(
            "unled {:?}, leadership unknown {:?}, damaged {:?}, groups {tally:?}, {} orders, {} results, {brokers:?}",
            self.unled(),
            self.leadership_unknown(),
            self.damaged(),
            self.orders.acknowledged_count(),
            self.results(windows::DERIVED).len(),
        )
    }
}

fn partitions(broker: &Broker) -> Vec<PartitionHandle> {
    let mut topics = broker.node.topics.all();
    topics.sort_by_key(|topic| topic.topic_id);
    topics.iter().flat_map(|topic| topic.handles()).collect()
}
