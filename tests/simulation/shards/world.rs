//! Simulated brokers: the production shard of each broker on a disk in memory, with a network
//! between them, clients and faults.
//!
//! Everything follows from the seed: the clocks, the order in which syncs end and messages arrive
//! among new events, the clients' requests, which links are cut, when a disk fills up, fails or
//! loses power, and what it keeps.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use streamgauge_config::{ConfigLoader, Flush, ThrottledReplicas, TimestampType, TopicConfig};
use streamgauge_protocol::batch::{BatchBuilder, Header, TransactionMarker, TransactionResult};
use streamgauge_replica::replication::hibernation::Mark;
use streamgauge_replica::replication::log_storage::fate_of_internal;
use streamgauge_replica::replication::throttle::{Rates, ReplicationQuotas};
use streamgauge_replica::replication::{is_witness, raft_id};
use streamgauge_replica::shard::backlogs::Backlogs;
use streamgauge_replica::shard::core::{Shard, ShardSettings};
use streamgauge_replica::shard::event::{
    Acks, Append, AppendError, Effect, Event, GroupMessage, OpenPartition, PartitionId,
    WitnessEvent,
};
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::space::Space;
use streamgauge_storage::StorageError;
use streamgauge_storage::disk::Disk;
use streamgauge_storage::disk::sim::{Faults, SimDisk};
use streamgauge_storage::hard_state::{GroupKey, HardStates, SavedState};
use streamgauge_storage::journal::{self, Journal};
use streamgauge_storage::log::Log;
use streamgauge_storage::log::compaction::{
    CleanedSegment, Compaction, CompactionSettings, Step, Swap,
};
use streamgauge_storage::producer_state::{AppendOrigin, Verification};
use tokio::sync::oneshot;
use uuid::Uuid;

use crate::effects::UnderWay;
use crate::model::{
    Batch, BatchKind, Deletion, OpenTransaction, Producer, Promise, Topic, is_deletion, key_of,
    marker_value,
};
use crate::moves::{Moves, pair_and_witness, some_nodes};
use streamgauge_tests::random::Random;

const SHARD_DIRECTORY: &str = "/data/raft-state-0";

/// Maximum number of batches of one producer that wait for an answer; a broker remembers five.
const IN_FLIGHT_MAX: usize = 3;

/// The number of the topic that is compacted.
pub const COMPACTED: usize = 4;

/// How long that topic keeps deletions.
const DELETE_RETENTION_MS: i64 = 2_000;

/// So few bytes that entries which follow each other mostly come in several messages.
const MESSAGE_BYTES_MAX: u64 = 2_000;

/// A fault of the disk that has not been repaired yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    None,
    /// The disk is full or refuses writes. No restart is needed to repair this.
    Writes,
    /// A sync failed, or power is about to fail. Only a restart helps.
    Fatal,
}

/// A broker.
pub struct Node {
    pub disk: SimDisk,
    pub trouble: Trouble,
    shard: Option<Shard>,
    pub space: Option<Arc<Space>>,
    /// Difference between the node's clock and the world's.
    skew_ms: i64,
    syncs: UnderWay,
    blocking_tasks: UnderWay,
    sync_failed: bool,
    /// The compaction of a topic's log that is under way.
    compacting: Option<(PartitionId, Compaction)>,
    /// A new segment of it that is not quite in the log yet.
    swapping: Option<Box<CleanedSegment>>,
    /// Number of ticks since the node was cut off from all others.
    cut_off_ticks: u64,
    /// The node needs a restart, because a new replica could not be opened, or because writes
    /// failed while others led: a truncation that was not completed leaves a log whose state is
    /// known only after it is opened again.
    pub must_restart: bool,
}

/// A message between two nodes.
struct Letter {
    from: usize,
    to: usize,
    content: Content,
}

#[derive(Clone)]
enum Content {
    Raft(GroupMessage),
    ShardHeartbeat(Mark),
}

/// Two election timeouts, one more if a leader begins to hand over meanwhile, which sets its clock
/// back, and the time that a hibernating leader takes to notice, in ticks.
const CUT_OFF_TICKS_MAX: u64 = 34;

/// Maximum number of messages under way. Further ones are lost, as with a full queue.
const NETWORK_MAX: usize = 2_000;

pub struct World {
    pub random: Random,
    pub nodes: Vec<Node>,
    pub topics: Vec<Topic>,
    pub restarts: u64,
    network: VecDeque<Letter>,
    /// Links that carry nothing, each in one direction.
    pub cut: Vec<(usize, usize)>,
    /// A node that is down for this many more steps, while the others go on.
    down: Option<(usize, u64)>,
    /// A node that handles events, but does not write for this many more steps.
    busy: Option<(usize, u64)>,
    /// A node whose syncs do not end for now.
    pub slow: Option<usize>,
    /// Whether messages are also lost, doubled and reordered.
    pub unreliable: bool,
    /// Number of further steps in which clients ask for nothing, so that groups hibernate.
    quiet: u64,
    /// Number of hibernating replicas, summed over all ticks.
    pub hibernated: u64,
    /// Number of segments that compaction has written anew.
    pub compacted: u64,
    now_ms: i64,
    next_producer_id: i64,
    /// Throttle for replicas of some topics that catch up.
    rates: Rates,
    /// Whether topics begin with two replicas and a witness, and mostly move to such.
    pub has_pairs: bool,
    /// Without a floor, nodes write until their disks refuse.
    pub floor_bytes: Option<u64>,
}

impl World {
    pub fn new(seed: u64, nodes: usize) -> Self {
        Self::build(seed, nodes, false)
    }

    pub fn of_pairs(seed: u64, nodes: usize) -> Self {
        Self::build(seed, nodes, true)
    }

    fn build(seed: u64, nodes: usize, has_pairs: bool) -> Self {
        let mut random = Random::new(seed);
        let nodes: Vec<Node> = (0..nodes)
            .map(|_| Node {
                disk: SimDisk::new(),
                trouble: Trouble::None,
                shard: None,
                space: None,
                // Append times do not follow a clock that is more than an hour ahead of the others.
                skew_ms: i64::try_from(random.below(3_000_000)).expect("small") - 1_500_000,
                syncs: UnderWay::default(),
                blocking_tasks: UnderWay::default(),
                sync_failed: false,
                compacting: None,
                swapping: None,
                must_restart: false,
                cut_off_ticks: 0,
            })
            .collect();
        let rates = Rates {
            leader: random
                .one_in(3)
                .then(|| 3_000 + random.below(30_000) as i64),
            ..Rates::default()
        };
        let mut world = Self {
            random,
            nodes,
            topics: Vec::new(),
            restarts: 0,
            network: VecDeque::new(),
            cut: Vec::new(),
            down: None,
            busy: None,
            slow: None,
            unreliable: true,
            quiet: 0,
            hibernated: 0,
            compacted: 0,
            now_ms: 10_000_000,
            next_producer_id: 1,
            rates,
            has_pairs,
            floor_bytes: None,
        };
        for number in 0..=COMPACTED {
            let topic = world.new_topic(number);
            world.topics.push(topic);
        }
        world
    }

    fn is_alone(&self) -> bool {
        self.nodes.len() == 1
    }

    fn new_topic(&mut self, number: usize) -> Topic {
        let mut config: TopicConfig = ConfigLoader::new()
            .finish("simulation")
            .expect("the defaults are valid")
            .topic_defaults;
        config.segment_bytes = 700 + i32::try_from(self.random.below(600)).expect("small");
        config.index_interval_bytes = 100;
        config.retention_ms = -1;
        if self.random.one_in(2) {
            config.segment_ms = 3_000;
        }
        if number.is_multiple_of(2) {
            config.leader_throttled = ThrottledReplicas::All;
        }
        match number {
            // Every replica must hold what is acknowledged.
            0 => config.min_insync_replicas = i32::try_from(self.nodes.len()).expect("few"),
            1 => config.message_timestamp_type = TimestampType::LogAppendTime,
            2 => config.retention_bytes = 2_000,
            // Only for a single broker: with several replicas, a majority would have to keep what
            // one of them acknowledged.
            3 if self.is_alone() => {
                config.flush = Flush::Relaxed {
                    messages: 5,
                    ms: 700,
                }
            }
            COMPACTED => {
                config.cleanup_policy.compact = true;
                config.segment_bytes /= 2;
            }
            _ => {}
        }
        let key = PartitionKey {
            topic_id: Uuid::from_u128(
                u128::from(self.random.number()) << 64 | u128::from(self.random.number()),
            ),
            index: 0,
        };
        // Two idempotent producers, one that is not idempotent, and one that writes in
        // transactions.
        let producers = (0..4)
            .map(|number| {
                self.next_producer_id += 1;
                let id = (number != 2).then_some(self.next_producer_id);
                let mut producer = Producer::new(number, id);
                producer.transaction = (number == 3).then(OpenTransaction::default);
                producer
            })
            .collect();
        let nodes = self.nodes.len();
        // Some topics begin on only a part of the nodes.
        let (initial_voters, witness) = match number > 0 && self.random.one_in(3) {
            _ if self.has_pairs => pair_and_witness(&mut self.random, nodes),
            true => (some_nodes(&mut self.random, nodes), None),
            false => ((0..nodes as i32).collect(), None),
        };
        let moves = Moves::new(initial_voters, witness, nodes);
        Topic::new(number, key, Arc::new(config), producers, nodes, moves)
    }

    /// Starts all nodes.
    pub fn start(&mut self) -> Result<(), StorageError> {
        (0..self.nodes.len()).try_for_each(|node| self.start_node(node))
    }

    /// Opens a node's shard and all its partitions.
    pub fn start_node(&mut self, node: usize) -> Result<(), StorageError> {
        let now_ms = self.now_ms(node);
        let quotas = ReplicationQuotas::default();
        quotas.set_rates(&self.rates, now_ms);
        let seed = self.random.number();
        let backlogs = Backlogs::default();
        if seed.is_multiple_of(2) {
            backlogs.set_rate_min(10 * MESSAGE_BYTES_MAX);
        } else {
            // Other shards seem to send backlogs too, so that this one pauses.
            for (broker, shard) in (0..)
                .take(self.nodes.len())
                .flat_map(|id| [(id, 1), (id, 2)])
            {
                backlogs.share(raft_id(broker), shard, true);
            }
        }
        let settings = ShardSettings {
            broker_id: i32::try_from(node).expect("few nodes"),
            number: 0,
            directory: PathBuf::from(SHARD_DIRECTORY),
            retention_check_interval_ms: 500,
            producer_expiration_ms: i64::MAX / 4,
            producer_expiration_check_interval_ms: 500,
            seed,
            message_bytes_max: MESSAGE_BYTES_MAX,
            quotas: Arc::new(quotas),
            changes: Arc::default(),
            backlogs: Arc::new(backlogs),
            // The appends here are all small, and syncs of segments must be tried, too. A journal
            // of no size never has room.
            journal_file_bytes: if self.random.one_in(2) { 4_000 } else { 0 },
        };
        let disk: Arc<dyn Disk> = Arc::new(self.nodes[node].disk.clone());
        let space = self.open_space(node);
        let disk = space.as_ref().map_or(disk, Space::disk);
        let mut shard = Shard::open(settings, disk, now_ms)?;
        if let Some(space) = &space {
            shard.guard_space(Arc::clone(space));
        }
        (self.nodes[node].shard, self.nodes[node].space) = (Some(shard), space);
        self.restarts += 1;
        for number in 0..self.topics.len() {
            self.admit(node, number);
            match self.topics[number].moves.is_wanted(node) {
                true => self.open(node, number)?,
                false => self.remove_leftovers(node, number),
            }
        }
        self.handle(node, Event::Witnesses(WitnessEvent::ForgetStrays));
        Ok(())
    }

    fn admit(&mut self, node: usize, number: usize) {
        let topic_id = self.topics[number].key.topic_id;
        self.handle(node, Event::Witnesses(WitnessEvent::Admit { topic_id }));
    }

    fn now_ms(&self, node: usize) -> i64 {
        self.now_ms + self.nodes[node].skew_ms
    }

    pub fn is_up(&self, node: usize) -> bool {
        self.nodes[node].shard.is_some()
    }

    pub fn open(&mut self, node: usize, number: usize) -> Result<(), StorageError> {
        let topic = &self.topics[number];
        let (reply, opened) = oneshot::channel();
        let event = Event::Open(Box::new(OpenPartition {
            key: topic.key,
            topic: format!("topic-{number}").into(),
            directory: PathBuf::from(format!("/data/topic-{number}-0")),
            config: Arc::clone(&topic.config),
            initial_voters: topic.moves.initial_voters().to_vec(),
            founding_witness: topic.moves.founding_witness,
            target: topic.moves.target_known_to(node),
            may_be_removed: true,
            reply,
        }));
        let opened = self
            .ask(node, event, opened)
            .expect("opening is answered")?;
        self.topics[number].opened(node, opened.id, opened.view);
        Ok(())
    }

    /// Restarts a node after a loss of power, or after the death of its process alone, where the
    /// page cache survives.
    pub fn restart(&mut self, node: usize, power_failure: bool) {
        self.stop(node, power_failure);
        self.down = self.down.filter(|(down, _)| *down != node);
        let state = &mut self.nodes[node];
        state.disk.set_faults(Faults::default());
        state.trouble = Trouble::None;
        state.sync_failed = false;
        state.must_restart = false;
        if self.random.one_in(6) {
            self.start_damaged(node);
        }
        // Power may fail again while the broker recovers.
        for _ in 0..3 {
            if !self.random.one_in(4) {
                break;
            }
            self.nodes[node].disk.set_faults(Faults {
                stop_after: Some(self.random.below(12)),
                ..Faults::default()
            });
            let _interrupted = self.start_node(node);
            self.stop(node, true);
        }
        self.start_node(node).unwrap_or_else(|error| {
            panic!("node {node} does not start after a crash: {error}");
        });
    }

    /// Flips a bit in a log, below the offset that is known to be synced, or loses one of its
    /// files, and starts the broker. It must not take the damage for a torn tail or an empty log,
    /// but leave everything as it is: once the damage is undone, all records must be there.
    fn start_damaged(&mut self, node: usize) {
        let number = self.random.below(self.topics.len() as u64);
        let directory = PathBuf::from(format!("/data/topic-{number}-0"));
        let disk = self.nodes[node].disk.clone();
        let synced = Log::recovery_point(&disk, &directory);
        let names = disk.list(&directory).unwrap_or_default();
        let last = names
            .into_iter()
            .filter(|name| name.ends_with(".log"))
            .max();
        let name = format!("{:020}.log", synced.base_offset);
        if synced.position == 0 || last.as_ref() != Some(&name) {
            return;
        }
        // The journal would put the bit right.
        let shard = Path::new(SHARD_DIRECTORY);
        assert!(journal::replay(&disk, shard).is_ok_and(|unrestored| unrestored.is_empty()));
        Journal::create(Arc::new(disk.clone()), shard, 0).expect("a sound disk");
        let path = directory.join(name);
        let bit = self.random.below(synced.position * 8) as usize;
        let topic = &self.topics[number as usize];
        let states = HardStates::open(Arc::new(disk.clone()), shard).expect("a sound disk");
        let key = GroupKey {
            topic_id: topic.key.topic_id.into_bytes(),
            partition: topic.key.index,
        };
        let has_progress = states.get(key).is_some_and(SavedState::has_progress);
        let may_lose = has_progress && topic.moves.is_wanted(node);
        let lost = [&path, &directory.join("partition.metadata"), &directory].map(Clone::clone);
        let lost = lost.get(self.random.below(6) as usize).filter(|_| may_lose);
        let bring_back = lost.map(|path| disk.lose(path));
        if lost.is_none() {
            disk.flip_bit(&path, bit);
        }
        let started = self.start_node(node);
        assert!(
            lost.is_none() || matches!(started, Err(StorageError::Corrupt(_))),
            "node {node} has not missed {lost:?}"
        );
        for topic in &mut self.topics {
            // Nobody reads from a broker in this state.
            topic.replicas[node] = None;
        }
        self.stop(node, false);
        match bring_back {
            Some(bring_back) => bring_back(),
            None => disk.flip_bit(&path, bit),
        }
    }

    pub fn stop(&mut self, node: usize, power_failure: bool) {
        let state = &mut self.nodes[node];
        state.shard = None;
        // A process that is killed removes no files.
        std::mem::forget((state.compacting.take(), state.swapping.take()));
        (state.syncs, state.blocking_tasks) = Default::default();
        self.collect();
        if power_failure {
            let random = &mut self.random;
            self.nodes[node].disk.crash(&mut || random.number());
        }
        for topic in &mut self.topics {
            topic.stopped(node, power_failure, &mut self.next_producer_id);
        }
        // In most cases the others see their connections close.
        for other in 0..self.nodes.len() {
            if other != node && self.random.one_in(2) {
                let broker = i32::try_from(node).expect("few nodes");
                self.handle(other, Event::Disconnected { broker });
            }
        }
    }

    /// Stops a node for long enough that the others elect a leader and remove entries that the node
    /// lacks.
    fn stay_down(&mut self, node: usize) {
        if self.down.is_none() {
            self.stop(node, true);
            self.down = Some((node, 50 + self.random.below(300)));
        }
    }

    pub fn handle(&mut self, node: usize, event: Event) {
        let now_ms = self.now_ms(node);
        if let Some(shard) = &mut self.nodes[node].shard {
            shard.handle(event, now_ms);
        }
    }

    pub fn flush(&mut self, node: usize) {
        if self.busy.is_some_and(|(busy, _)| busy == node) {
            return;
        }
        self.write(node);
        self.collect();
    }

    /// Gives the node an event, and runs blocking tasks until it is answered.
    pub fn ask<T>(
        &mut self,
        node: usize,
        event: Event,
        mut answer: oneshot::Receiver<T>,
    ) -> Option<T> {
        self.handle(node, event);
        for _ in 0..1_000 {
            match answer.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => {}
                answered => return answered.ok(),
            }
            if self.nodes[node].blocking_tasks.is_empty() {
                self.write(node);
            }
            self.blocking_task_step(node);
        }
        panic!("node {node} does not answer");
    }

    fn write(&mut self, node: usize) {
        let now_ms = self.now_ms(node);
        let state = &mut self.nodes[node];
        if let Some(shard) = &mut state.shard {
            for effect in shard.flush(now_ms) {
                match effect {
                    Effect::Sync { .. } => state.syncs.begin(effect),
                    Effect::BlockingTask(_) => state.blocking_tasks.begin(effect),
                }
            }
            let messages = shard.take_outbox().into_iter();
            let messages = messages.map(|(to, message)| (to, Content::Raft(message)));
            let shard_heartbeats = shard.take_shard_heartbeats().into_iter();
            let shard_heartbeats =
                shard_heartbeats.map(|(to, mark)| (to, Content::ShardHeartbeat(mark)));
            for (to, content) in messages.chain(shard_heartbeats).collect::<Vec<_>>() {
                self.post(node, usize::try_from(to).expect("a node"), content);
            }
        }
    }

    fn post(&mut self, from: usize, to: usize, content: Content) {
        if let Content::Raft(GroupMessage { message, .. }) = &content
            && is_witness(message.to)
        {
            assert!(message.entries.is_empty(), "a witness is sent entries");
        }
        let lost = self.cut.contains(&(from, to))
            || self.network.len() >= NETWORK_MAX
            || (self.unreliable && self.random.one_in(50));
        if lost {
            // Sometimes the sender learns of the loss.
            if let Content::Raft(message) = content
                && self.random.one_in(2)
            {
                let event = Event::Unreachable {
                    broker: i32::try_from(to).expect("few nodes"),
                    groups: vec![message.group],
                };
                self.handle(from, event);
            }
            return;
        }
        if self.unreliable && self.random.one_in(50) {
            let content = content.clone();
            self.network.push_back(Letter { from, to, content });
        }
        self.network.push_back(Letter { from, to, content });
    }

    /// Delivers some messages, mostly in order.
    pub fn deliver(&mut self, count: u64) {
        for _ in 0..count {
            let length = self.network.len() as u64;
            let at = match self.unreliable && self.random.one_in(10) {
                true => self.random.below(length.max(1)),
                false => 0,
            };
            let Some(letter) = self.network.remove(at as usize) else {
                return;
            };
            if self.cut.contains(&(letter.from, letter.to)) {
                continue;
            }
            let event = match letter.content {
                Content::Raft(message) => Event::Raft {
                    messages: vec![message],
                },
                Content::ShardHeartbeat(mark) => Event::ShardHeartbeat {
                    broker: i32::try_from(letter.from).expect("few nodes"),
                    mark,
                },
            };
            self.handle(letter.to, event);
            if !self.random.one_in(3) {
                self.flush(letter.to);
            }
        }
    }

    /// Goes on with one of the node's blocking tasks and one of its syncs.
    pub fn sync_step(&mut self, node: usize) {
        self.blocking_task_step(node);
        if self.slow == Some(node) {
            return;
        }
        let state = &mut self.nodes[node];
        if let Some(ended) = state.syncs.step(&mut self.random) {
            state.sync_failed |= matches!(ended, Event::Synced { result: Err(_), .. });
            self.handle(node, ended);
        }
    }

    fn blocking_task_step(&mut self, node: usize) {
        if let Some(ended) = self.nodes[node].blocking_tasks.step(&mut self.random) {
            self.handle(node, ended);
        }
    }

    pub fn tick(&mut self, node: usize, passed_ms: i64) {
        self.now_ms += passed_ms;
        self.handle(node, Event::Tick);
        self.hibernated += self.hibernating(node);
        self.check_cut_off(node);
    }

    /// Checks that a node which reaches nobody has noticed this within two election timeouts, and
    /// no longer serves.
    fn check_cut_off(&mut self, node: usize) {
        let mut others = (0..self.nodes.len()).filter(|other| *other != node);
        let is_cut_off = !self.is_alone()
            && others.all(|other| {
                self.cut.contains(&(node, other)) && self.cut.contains(&(other, node))
            });
        let is_busy = self.busy.is_some_and(|(busy, _)| busy == node);
        let state = &mut self.nodes[node];
        if !is_cut_off || is_busy || state.shard.is_none() || state.trouble != Trouble::None {
            state.cut_off_ticks = 0;
            return;
        }
        state.cut_off_ticks += 1;
        if state.cut_off_ticks < CUT_OFF_TICKS_MAX {
            return;
        }
        self.flush(node);
        for number in 0..self.topics.len() {
            let Some(replica) = &self.topics[number].replicas[node] else {
                continue;
            };
            let (partition, serves) = (replica.id, replica.view.is_serving());
            let (reply, replicas) = oneshot::channel();
            let event = Event::Replicas { partition, reply };
            let replicas = self.ask(node, event, replicas).expect("answered");
            let voters = replicas
                .into_iter()
                .flatten()
                .filter(|replica| replica.is_voter);
            assert!(
                !serves || voters.count() < 2,
                "node {node} serves topic {number} and has reached nobody for long"
            );
        }
    }

    /// Number of hibernating replicas on a node.
    fn hibernating(&self, node: usize) -> u64 {
        let open = self
            .topics
            .iter()
            .filter(|topic| topic.replicas[node].is_some());
        let shard = self.nodes[node].shard.as_ref();
        shard.map_or(0, |shard| {
            open.count().saturating_sub(shard.awake_count()) as u64
        })
    }

    /// Takes the answers that have arrived, and sometimes checks what readers see.
    pub fn collect(&mut self) {
        let sync_failed: Vec<bool> = self.nodes.iter().map(|node| node.sync_failed).collect();
        let check = self.is_alone() || self.random.one_in(16);
        for topic in &mut self.topics {
            topic.collect(&sync_failed);
            if check {
                topic.check_reads();
            }
        }
    }

    /// Lets one thing happen.
    pub fn step(&mut self) {
        let number = self.random.below(self.topics.len() as u64) as usize;
        let node = self.random.below(self.nodes.len() as u64) as usize;
        if !self.is_alone() && self.quiet_step(node) {
            self.pass_time();
            return;
        }
        if self.now_ms % 3 == 0 {
            self.bound_time(number);
        }
        if self.random.one_in(3) {
            for _ in 0..self.random.below(8) {
                self.compact(node);
            }
            // More records than in other topics, so that compaction has something to do.
            match self.random.one_in(8) {
                true => self.retry(COMPACTED),
                false => self.produce(COMPACTED),
            }
        }
        match self.random.below(100) {
            0..45 => self.produce(number),
            45..52 => self.retry(number),
            52..78 => self.sync_step(node),
            78..86 => {
                let passed_ms = i64::try_from(self.random.below(600)).expect("small");
                self.tick(node, passed_ms);
            }
            86..89 => self.delete_records(number),
            89 if self.random.one_in(3) => self.recreate(number),
            90..93 if self.is_alone() || self.random.one_in(6) => self.fault(node),
            93 if self.is_alone() => self.fault(node),
            94 if !self.is_alone() => match self.random.below(12) {
                0..2 => self.stay_down(node),
                // Long enough for the others to elect a leader.
                2..4 => self.busy = Some((node, 40 + self.random.below(160))),
                _ => {}
            },
            95 if self.random.one_in(2 * self.nodes.len() as u64) => self.restart(node, true),
            96 if self.random.one_in(2 * self.nodes.len() as u64) => self.restart(node, false),
            97 if self.random.one_in(3 * self.nodes.len() as u64) => self.close(node),
            98 if self.random.one_in(4) => self.transfer(number, node),
            93 if !self.is_alone() && self.random.one_in(4) => self.reassign(number),
            99 if self.random.one_in(4) => self.cut_or_mend_links(),
            99 if self.random.one_in(3) => {
                let lost = self.random.below(self.nodes.len() as u64) as i32;
                self.handle(node, Event::Disconnected { broker: lost });
            }
            _ => {}
        }
        if !self.is_alone() {
            self.pass_time();
            return;
        }
        // Several events may arrive before the shard writes.
        if !self.random.one_in(3) {
            self.flush(0);
        } else {
            self.collect();
        }
    }

    /// Makes a step of a quiet period, if there is one, and returns whether there is. Time then
    /// passes faster and groups hibernate. Now and then something disturbs them: links are
    /// cut and repaired, brokers stop and come back, disks fail.
    fn quiet_step(&mut self, node: usize) -> bool {
        if self.quiet == 0 {
            if self.random.one_in(300) {
                self.quiet = 100 + self.random.below(200);
            }
            return false;
        }
        self.quiet -= 1;
        for each in 0..self.nodes.len() {
            if !self.random.one_in(8) {
                self.tick(each, 33);
            }
        }
        if self.random.one_in(30) {
            match self.random.below(8) {
                0 => self.restart(node, true),
                1 => self.restart(node, false),
                2 | 3 => self.cut_or_mend_links(),
                4 => self.stay_down(node),
                5 => self.fault(node),
                6 => {
                    let number = self.random.below(self.topics.len() as u64) as usize;
                    self.produce(number);
                }
                _ => self.busy = Some((node, 20 + self.random.below(60))),
            }
        }
        true
    }

    /// Lets all nodes do something, each at its own pace.
    fn pass_time(&mut self) {
        if let Some((node, steps)) = &mut self.down {
            let node = *node;
            *steps -= 1;
            if *steps == 0 {
                self.restart(node, false);
            }
        }
        self.busy = self
            .busy
            .and_then(|(node, steps)| Some((node, steps.checked_sub(1)?)));
        self.spread_moves(false);
        let tick = self.random.one_in(4);
        for node in 0..self.nodes.len() {
            if tick && !self.random.one_in(8) {
                self.tick(node, 33);
            }
            if self.random.one_in(2) {
                self.flush(node);
            }
            // If a node says something before it is synced, it has done so by now, so a loss of
            // power would show it.
            if !self.nodes[node].syncs.is_empty() && self.random.one_in(200) {
                self.restart(node, true);
            }
            if self.random.one_in(2) {
                self.sync_step(node);
            }
        }
        let count = self.random.below(16);
        self.deliver(count);
        self.collect();
    }

    /// Asks for a transfer of leadership.
    pub fn transfer(&mut self, number: usize, to: usize) {
        let to = (!self.random.one_in(4)).then(|| i32::try_from(to).expect("few nodes"));
        for node in 0..self.nodes.len() {
            if let Some(partition) = self.topics[number].id(node) {
                self.handle(node, Event::Transfer { partition, to });
            }
        }
    }

    fn cut_or_mend_links(&mut self) {
        if !self.cut.is_empty() {
            self.cut.clear();
            return;
        }
        let count = self.nodes.len() as u64;
        let (one, other) = (
            self.random.below(count) as usize,
            self.random.below(count) as usize,
        );
        let others = (0..self.nodes.len()).filter(|node| *node != one);
        self.cut = match self.random.below(3) {
            // Cut off a node, cut a link, or cut one direction of a link.
            0 => others
                .flat_map(|other| [(one, other), (other, one)])
                .collect(),
            1 => vec![(one, other), (other, one)],
            _ => vec![(one, other)],
        };
    }

    fn fault(&mut self, node: usize) {
        let choice = self.random.below(4);
        let (few, small) = (self.random.below(30), self.random.below(500));
        let has_peers = !self.is_alone();
        let state = &mut self.nodes[node];
        match (state.trouble, choice) {
            (Trouble::Fatal, _) => {
                let power_failure = self.random.one_in(2);
                self.restart(node, power_failure);
            }
            (Trouble::Writes, _) => self.mend(node),
            (Trouble::None, 0) => self.fill_disk(node, small),
            (Trouble::None, 1) => {
                state.trouble = Trouble::Writes;
                state.must_restart = has_peers;
                state.disk.set_faults(Faults {
                    fail_writes: true,
                    ..Faults::default()
                });
            }
            (Trouble::None, 2) => {
                state.trouble = Trouble::Fatal;
                state.disk.set_faults(Faults {
                    fail_syncs: true,
                    ..Faults::default()
                });
            }
            (Trouble::None, _) => self.stop_power_after(node, few),
        }
    }

    pub fn fill_disk(&mut self, node: usize, free_bytes: u64) {
        let state = &mut self.nodes[node];
        state.trouble = Trouble::Writes;
        state.disk.set_faults(Faults {
            capacity_bytes: Some(state.disk.used_bytes() + free_bytes),
            ..Faults::default()
        });
    }

    pub fn stop_power_after(&mut self, node: usize, operations: u64) {
        let state = &mut self.nodes[node];
        state.trouble = Trouble::Fatal;
        state.disk.set_faults(Faults {
            stop_after: Some(operations),
            ..Faults::default()
        });
    }

    /// Repairs a disk that was full or refused writes.
    pub fn mend(&mut self, node: usize) {
        let state = &mut self.nodes[node];
        state.disk.set_faults(Faults::default());
        state.trouble = Trouble::None;
    }

    pub fn produce(&mut self, number: usize) {
        let which = self.random.below(4) as usize;
        self.produce_as(number, which);
    }

    pub fn produce_as(&mut self, number: usize, which: usize) {
        let records = 1 + self.random.below(3);
        let padding = self.random.below(120) as usize;
        let leader = self.guess_leader(number);
        let producer = &mut self.topics[number].producers[which];
        if producer.must_retry || producer.outstanding.len() >= IN_FLIGHT_MAX {
            return;
        }
        if producer.outstanding.is_empty() {
            producer.target = leader;
        }
        if let Some(transaction) = producer.transaction {
            let waits = producer
                .outstanding
                .iter()
                .any(|batch| batch.kind == BatchKind::Marker);
            if waits {
                return;
            }
            if transaction.is_open && producer.outstanding.is_empty() && self.random.one_in(3) {
                self.end_transaction(number, which);
                return;
            }
        }
        let acks = match (producer.id, self.random.below(3)) {
            (None, 0) => Acks::None,
            (None, 1) => Acks::Leader,
            _ => Acks::All,
        };
        let is_table = number == COMPACTED;
        let values: Vec<String> = (0..records)
            .map(|_| match is_table && self.random.one_in(10) {
                true => producer.next_deletion(),
                false => producer.next_value(padding),
            })
            .collect();
        let mut builder = BatchBuilder::new();
        let mut kind = BatchKind::Plain;
        if let Some(id) = producer.id {
            let epoch = producer.transaction.map_or(0, |open| open.epoch);
            builder = builder.producer(id, epoch, producer.next_sequence);
            if let Some(transaction) = &mut producer.transaction {
                builder = builder.transactional();
                transaction.is_open = true;
                kind = BatchKind::Transactional(Verification {
                    producer_id: id,
                    producer_epoch: epoch,
                    base_sequence: producer.next_sequence,
                    supports_epoch_bump: true,
                });
            }
            producer.next_sequence += i32::try_from(records).expect("small");
        }
        let timestamp = self.now_ms;
        for value in &values {
            let key = is_table.then(|| key_of(value));
            let key = key.as_ref().map(String::as_bytes);
            let text = Some(value.as_bytes());
            let header = Header {
                key: "deletion",
                value: text,
            };
            builder = match is_deletion(value) {
                true => builder.record_with_headers(timestamp, key, None, &[header]),
                false => builder.record(timestamp, key, text),
            };
        }
        let bytes = builder.build().expect("a batch of valid records");
        let batch = Arc::new(Batch {
            bytes,
            values,
            kind,
        });
        if producer.id.is_some() {
            producer.outstanding.push_back(Arc::clone(&batch));
        }
        self.send(number, which, batch, acks);
    }

    /// Ends a transaction as its coordinator would, once all of its batches are acknowledged.
    pub fn end_transaction(&mut self, number: usize, which: usize) {
        let result = match self.random.one_in(2) {
            true => TransactionResult::Commit,
            false => TransactionResult::Abort,
        };
        let producer = &mut self.topics[number].producers[which];
        let (Some(id), Some(transaction)) = (producer.id, &mut producer.transaction) else {
            return;
        };
        transaction.epoch += 1;
        transaction.is_open = false;
        let epoch = transaction.epoch;
        producer.next_sequence = 0;
        let marker = TransactionMarker {
            result,
            coordinator_epoch: 0,
        };
        let bytes = marker.to_batch(id, epoch, self.now_ms);
        let batch = Arc::new(Batch {
            bytes: bytes.expect("a marker is a valid record"),
            values: vec![marker_value(id, epoch)],
            kind: BatchKind::Marker,
        });
        producer.outstanding.push_back(Arc::clone(&batch));
        self.send(number, which, batch, Acks::All);
    }

    /// The node that a client takes for the leader; mostly the right one.
    fn guess_leader(&mut self, number: usize) -> usize {
        let any = self.random.below(self.nodes.len() as u64) as usize;
        match self.topics[number].leader() {
            Some(leader) if !self.random.one_in(8) => leader,
            _ => any,
        }
    }

    /// Sends all batches again, in order, that a producer has no good answer for.
    pub fn retry(&mut self, topic: usize) {
        for which in 0..self.topics[topic].producers.len() {
            let leader = self.guess_leader(topic);
            let producer = &mut self.topics[topic].producers[which];
            producer.must_retry = false;
            producer.target = leader;
            let again: Vec<_> = producer.outstanding.iter().cloned().collect();
            for batch in again {
                self.send(topic, which, batch, Acks::All);
            }
        }
    }

    fn send(&mut self, number: usize, producer: usize, batch: Arc<Batch>, acks: Acks) {
        let node = self.topics[number].producers[producer].target;
        let Some(id) = self.topics[number].id(node) else {
            self.topics[number].producers[producer].must_retry = true;
            return;
        };
        let (mut origin, mut guard) = (AppendOrigin::Client, None);
        match batch.kind {
            BatchKind::Plain => {}
            BatchKind::Transactional(wanted) => {
                let (reply, answer) = oneshot::channel();
                let event = Event::BeginVerification {
                    partition: id,
                    wanted,
                    reply,
                };
                guard = self.ask(node, event, answer).flatten();
            }
            BatchKind::Marker => {
                origin = AppendOrigin::Marker {
                    transaction_version: 2,
                }
            }
        }
        let (reply, answer) = oneshot::channel();
        let bytes = batch.bytes.clone();
        self.topics[number].promises.push_back(Promise {
            node,
            producer,
            batch,
            acks,
            answer,
            after_failed_sync: self.nodes[node].sync_failed,
        });
        let append = Append {
            batch: bytes,
            acks,
            origin,
            guard,
            leader_epoch: None,
            wait_ms_max: i64::MAX,
            held: None,
            reply,
        };
        self.handle(node, Event::Append(id, append));
    }

    pub fn delete_records(&mut self, number: usize) {
        let node = self.guess_leader(number);
        let topic = &mut self.topics[number];
        let Some(replica) = &topic.replicas[node] else {
            return;
        };
        let (start, end) = (
            replica.view.log_start_offset(),
            replica.view.high_watermark(),
        );
        let before_offset = start + self.random.below((end - start).max(0) as u64 + 2) as i64;
        let (reply, answer) = oneshot::channel();
        let event = Event::DeleteRecords {
            partition: replica.id,
            before_offset,
            reply,
        };
        self.handle(node, event);
        // Unless the request is refused at once, the offset may be deleted from now on, even if the
        // answer is an error. A request waits while its partition is detached for a blocking task,
        // and the high watermark may reach the offset meanwhile.
        let topic = &mut self.topics[number];
        if before_offset <= end || answer.is_empty() {
            topic.deleted_before = topic.deleted_before.max(before_offset);
        }
        topic.deletions.push(Deletion { answer });
    }

    /// Asks for a promise about the append times to come.
    fn bound_time(&mut self, number: usize) {
        let Some(node) = self.topics[number].leader() else {
            return;
        };
        let Some(partition) = self.topics[number].id(node) else {
            return;
        };
        let (reply, answer) = oneshot::channel();
        self.topics[number].bounding.push(answer);
        let event = Event::BoundTime {
            partition,
            wanted_ms: self.now_ms(node) - 5,
            reply,
        };
        self.handle(node, event);
    }

    /// Goes on with the compaction of the node's replica, as a cleaner does, or begins one.
    pub fn compact(&mut self, node: usize) {
        if let Some((partition, mut compaction)) = self.nodes[node].compacting.take() {
            if let Some(mut cleaned) = self.nodes[node].swapping.take() {
                cleaned.sync();
                if self.swap_in(node, partition, cleaned) {
                    self.nodes[node].compacting = Some((partition, compaction));
                }
                return;
            }
            match compaction.step() {
                Ok(Step::Worked(_)) => {}
                Ok(Step::Cleaned(cleaned)) => {
                    if !self.swap_in(node, partition, cleaned) {
                        return;
                    }
                }
                Ok(Step::Done(outcome)) => {
                    let up_to = outcome.compacted_to;
                    self.handle(node, Event::Compacted { partition, up_to });
                    return;
                }
                Ok(Step::Gone) => return,
                Err(error) => {
                    let is_damage = matches!(error, StorageError::Corrupt(_));
                    assert!(!is_damage, "node {node} cannot compact: {error}");
                    return;
                }
            }
            self.nodes[node].compacting = Some((partition, compaction));
            return;
        }
        let Some(partition) = self.topics[COMPACTED].id(node) else {
            return;
        };

        let (reply, begun) = oneshot::channel();
        let settings = CompactionSettings {
            delete_retention_ms: DELETE_RETENTION_MS,
            lag_ms_min: 0,
            key_bytes_max: 1_000,
            load_factor: 0.9,
            internal: fate_of_internal,
        };
        let event = Event::BeginCompaction {
            partition,
            settings,
            reply,
        };
        if let Some(Ok(Some(compaction))) = self.ask(node, event, begun) {
            // The model has to know everything that there ever was.
            self.topics[COMPACTED].check_reads();
            self.nodes[node].compacting = Some((partition, compaction));
        }
    }

    /// Returns whether the compaction goes on.
    fn swap_in(
        &mut self,
        node: usize,
        partition: PartitionId,
        cleaned: Box<CleanedSegment>,
    ) -> bool {
        let (reply, swapped) = oneshot::channel();
        let event = Event::SwapIn {
            partition,
            cleaned,
            reply,
        };
        match self.ask(node, event, swapped) {
            Some((cleaned, Ok(Swap::Sync))) => self.nodes[node].swapping = Some(cleaned),
            Some((_, Ok(Swap::Done))) => self.compacted += 1,
            Some((_, Ok(Swap::Gone) | Err(_))) | None => return false,
        }
        true
    }

    /// Deletes the topic, and creates another one with the same name.
    fn recreate(&mut self, number: usize) {
        let all_well =
            self.down.is_none() && self.nodes.iter().all(|node| node.trouble == Trouble::None);
        if !all_well {
            return;
        }
        for node in 0..self.nodes.len() {
            let Some(partition) = self.topics[number].id(node) else {
                continue;
            };
            let (reply, _deleted) = oneshot::channel();
            let lives_on = None;
            let event = Event::Delete {
                partition,
                lives_on,
                reply,
            };
            self.handle(node, event);
        }
        let topic_id = self.topics[number].key.topic_id;
        self.topics[number] = self.new_topic(number);
        for node in 0..self.nodes.len() {
            let forget = WitnessEvent::Forget {
                topic_id,
                partitions: 1,
            };
            self.handle(node, Event::Witnesses(forget));
            self.admit(node, number);
            if !self.topics[number].moves.is_wanted(node) {
                continue;
            }
            self.open(node, number)
                .unwrap_or_else(|error| panic!("a new partition is not opened: {error}"));
        }
    }

    /// Stops a broker in order, and starts it again.
    fn close(&mut self, node: usize) {
        if self.nodes[node].trouble != Trouble::None || self.nodes[node].shard.is_none() {
            return;
        }
        let (reply, mut closed) = oneshot::channel();
        self.handle(node, Event::Close { reply });
        let is_closed = (0..1_000).any(|_| {
            self.sync_step(node);
            self.write(node);
            closed.try_recv().is_ok()
        });
        assert!(is_closed, "node {node} does not close");
        self.restart(node, false);
    }

    /// Ends all faults. Every producer must get its answer, and all that was promised must be
    /// there.
    pub fn settle(&mut self) {
        self.cut.clear();
        self.unreliable = false;
        self.busy = None;
        if let Some((node, _)) = self.down {
            self.restart(node, false);
        }
        for node in 0..self.nodes.len() {
            match self.nodes[node].trouble {
                Trouble::Fatal => self.restart(node, true),
                Trouble::Writes => self.mend(node),
                Trouble::None => {}
            }
            if self.nodes[node].must_restart {
                self.restart(node, false);
            }
        }
        let rounds = if self.is_alone() { 12 } else { 120 };
        for round in 0..rounds {
            for node in 0..self.nodes.len() {
                self.tick(node, if self.is_alone() { 1_100 } else { 100 });
            }
            self.spread_moves(true);
            self.work_off();
            if self.is_alone() || round % 10 == 9 {
                for number in 0..self.topics.len() {
                    self.retry(number);
                }
            }
        }
        self.work_off();
        self.collect();
        if !self.is_alone() {
            let shards = self.nodes.iter().map(|node| node.shard.as_ref());
            let awake = shards.map(|shard| shard.map_or(0, Shard::awake_count));
            let awake: Vec<usize> = awake.collect();
            assert!(
                awake.iter().all(|awake| *awake == 0),
                "replicas do not come to rest: {awake:?} of each node"
            );
        }
        self.tell_of_moves();
        for topic in &mut self.topics {
            topic.check_reads();
            topic.check_settled();
        }
        self.check_members();
        self.unreliable = true;
    }

    /// Checks that every replica takes the assigned brokers for the voters. A replica that counts
    /// others could be elected by a majority that is none.
    fn check_members(&self) {
        for topic in &self.topics {
            for (node, state) in self.nodes.iter().enumerate() {
                let (Some(shard), Some(id)) = (&state.shard, topic.id(node)) else {
                    continue;
                };
                let mut assigned = topic.moves.target_known_to(node).voters;
                let mut voters = shard.voters(id);
                assigned.sort_unstable();
                voters.sort_unstable();
                let number = topic.number;
                assert_eq!(
                    voters, assigned,
                    "topic {number}: the voters of node {node}"
                );
            }
        }
    }

    /// Runs until all work that has begun is done.
    pub fn work_off(&mut self) {
        for _ in 0..60 {
            for node in 0..self.nodes.len() {
                self.sync_step(node);
                self.flush(node);
            }
            self.deliver(100);
            let mut nodes = self.nodes.iter().enumerate();
            let quiet = self.network.is_empty()
                && nodes.all(|(node, state)| {
                    state.blocking_tasks.is_empty()
                        && (state.syncs.is_empty() || self.slow == Some(node))
                });
            if quiet && !self.is_alone() {
                return;
            }
        }
    }
}

/// Whether this error is a possible answer to an append.
pub fn is_expected(error: &AppendError) -> bool {
    matches!(
        error,
        AppendError::Storage(_)
            | AppendError::LowDisk(_)
            | AppendError::NotLeader
            | AppendError::PredecessorRefused
            | AppendError::OutOfOrderSequence(_)
            | AppendError::NotEnoughReplicas { .. }
            | AppendError::NotEnoughReplicasAfterAppend { .. }
    )
}
