//! Whole brokers and clients, and the faults around them. Everything follows from the seed.
//!
//! This file has the passing of time. A scenario forms a cluster, spawns clients, and lets
//! [`faults`] happen.

mod faults;
mod inspect;
mod invariants;
mod promises;

use std::collections::BTreeSet;
use std::sync::Arc;

use streamgauge_alerting::receivers::Receivers;
use streamgauge_storage::disk::sim::SimDisk;
use streamgauge_tests::random::Random;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::client::{Client, Everybody};
use crate::groups::Groups;
use crate::links::{self, Source};
use crate::network::{Content, Letter, Network, News, Place, broker_id};
use crate::node::{Node, Trouble};
use crate::tally::Tally;
use crate::tiers::SimulatedStore;
use crate::topics::Topics;
use crate::transfers::Transfers;
use crate::windows::{self, Orders};
use crate::{bursts, changes, flows, host, rollup};
pub use invariants::watch_panics;

/// Maximum difference between a broker's clock and the world's, in milliseconds. Windows of append
/// times end by the clock that is furthest behind.
const SKEW_MS_MAX: u64 = 20_000;

/// Once there are no more faults, everything that must happen does so within this many
/// milliseconds.
const PATIENCE_MS: u64 = 180_000;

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

type Observer = Box<dyn Fn(&World)>;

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
    /// Whether faults include damage to synced data on that node.
    damages_logs: bool,
    is_troubled: bool,
    observer: Option<Observer>,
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
            damages_logs: true,
            is_troubled: false,
            observer: None,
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

    /// Starts a cluster with tiered storage. Its logs are not damaged, since a broker leaves the
    /// checksums of local batches to the consumer, and these consumers compare bytes.
    pub fn form_with_store(&mut self, store: &SimulatedStore, skew_ms_max: i64) {
        self.damages_logs = false;
        for node in &mut self.nodes {
            node.store = Some(store.clone());
        }
        self.form_with(&Receivers::default(), skew_ms_max);
    }

    /// Like [`Self::form_with_store`], for a cluster that saves all topics and jobs.
    pub fn form_with_backups(&mut self, store: &SimulatedStore) {
        self.nodes
            .iter_mut()
            .for_each(|node| node.backs_up_all = true);
        self.form_with_store(store, 500);
    }

    /// All brokers lose their disks at this moment. They start later, and restore from the store.
    pub fn lose_cluster(&mut self) {
        for (node, around) in self.nodes.iter_mut().zip(&mut self.around) {
            node.stop();
            (node.disk, node.trouble, node.restores) = (SimDisk::new(), Trouble::None, true);
            around.down_until = Some(self.now_ms + 3_000);
        }
        self.until("a broker starts", |world| {
            world.nodes.iter().any(Node::is_up)
        });
    }

    /// Starts a cluster for share groups. Its logs are not damaged, since the model copies them.
    pub fn form_with_share_groups(&mut self) {
        self.damages_logs = false;
        for node in &mut self.nodes {
            node.has_share_groups = true;
        }
        self.form_with(&Receivers::default(), SKEW_MS_MAX as i64);
    }

    fn form(&mut self) {
        for node in 0..self.nodes.len() {
            self.start(node);
        }
        self.until("the cluster has formed", |world| {
            world.brokers().count() == world.nodes.len()
        });
    }

    /// Sets a node's wall clock forward, or back.
    pub fn set_clock(&mut self, node: usize, by_ms: i64) {
        self.nodes[node].skew_ms += by_ms;
    }

    /// Runs a task with a new client.
    pub fn spawn<F>(&mut self, task: impl FnOnce(Client) -> F) -> JoinHandle<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let client = self.client();
        self.clients.spawn(task(client))
    }

    /// Lets the clients finish what they have begun.
    pub fn stop_clients(&mut self) {
        self.everybody.stop();
        self.until("all clients have their answers", |world| {
            world.everybody.is_done()
        });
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

    /// Has `observer` called whenever all brokers and clients have had their turn.
    pub fn after_each_step(&mut self, observer: impl Fn(&World) + 'static) {
        self.observer = Some(Box::new(observer));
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
        if let Some(observer) = &self.observer {
            observer(self);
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
            Content::ShardHeartbeat(mark) => fold(mark.epoch),
            Content::HangUp => {}
            Content::Request { payload, .. } | Content::Answer { payload, .. } => {
                payload.iter().for_each(|byte| fold(u64::from(*byte)))
            }
        }
    }
}
