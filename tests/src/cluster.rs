//! Three broker processes that form a cluster, and the faults that a test can cause in it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::process::{Pid, Signal, kill_process};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::codec::{Decodable, HeaderVersion, Request};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::error::ParseResponseErrorCode;
use streamgauge_protocol::frame::{decode_response, encode_request};
use streamgauge_protocol::messages::create_topics_request::CreatableTopic;
use streamgauge_protocol::messages::metadata_response::MetadataResponsePartition;
use streamgauge_protocol::messages::{
    CreateTopicsRequest, DeleteTopicsRequest, ListPartitionReassignmentsRequest, MetadataResponse,
};

use crate::broker::{empty_directory, free_port, program, sets_listeners, streamgauge};
use crate::fetch::{lock, target_dir};
use crate::http;
use crate::link::Link;
use crate::process::{connected_ports, poll, spawn_logged, wait};
use crate::requests::{self, text};

pub const NODES: [i32; 3] = [1, 2, 3];

const START_TIME_MAX: Duration = Duration::from_secs(60);
const STOP_TIME_MAX: Duration = Duration::from_secs(30);
const KILL_DELAY: Duration = Duration::from_millis(15);
const ANSWER_TIME_MAX: Duration = Duration::from_secs(3);
const ANSWER_BYTES_MAX: usize = 16 << 20;
const METADATA_VERSION: i16 = 9;
const CREATE_TOPICS_VERSION: i16 = 5;
const DELETE_TOPICS_VERSION: i16 = 4;
const PRODUCE_VERSION: i16 = 9;
const NO_REASSIGNMENT_IN_PROGRESS: i16 = 85;

const SETTINGS: [&str; 1] = ["group.initial.rebalance.delay.ms=0"];

/// The direction in which a broker is cut off from the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cut {
    BothWays,
    /// The broker hears the others, but they do not hear it.
    Outbound,
    /// The others hear the broker, but it does not hear them.
    Inbound,
}

struct Node {
    /// Another program than the one under test.
    program: Option<PathBuf>,
    client_port: u16,
    peer_port: u16,
    child: Option<Child>,
    is_paused: bool,
    is_cut_off: bool,
}

/// The brokers 1, 2 and 3, with a link in each direction between any two. They are killed when this
/// is dropped.
///
/// Only one cluster runs at a time, across all suites: three brokers and their clients keep a small
/// machine busy.
pub struct Cluster {
    /// The number of replicas with which topics are created and are in sync; 3 at first.
    pub replication_factor: u8,
    directory: PathBuf,
    settings: Vec<String>,
    nodes: BTreeMap<i32, Node>,
    /// By dialling broker and dialled broker.
    links: BTreeMap<(i32, i32), Link>,
    _turn: File,
}

impl Cluster {
    /// Starts three brokers and waits until each sees all three.
    pub fn start(name: &str) -> Cluster {
        Cluster::start_prepared(name, &[], |_, _| ())
    }

    /// Like [`Cluster::start`], but all brokers run that program.
    pub fn start_as(name: &str, program: &Path, settings: &[&str]) -> Cluster {
        Cluster::start_all(name, settings, Some(program), |_, _| ())
    }

    /// Like [`Cluster::start`], with settings on top of the common ones; `{id}` in them stands for
    /// the broker's id, and `{port}` for the port of its [`Cluster::address`]. `prepare` gets each
    /// broker's id and data directory before the brokers start, and may create the directory.
    pub fn start_prepared(name: &str, settings: &[&str], prepare: impl Fn(i32, &Path)) -> Cluster {
        Cluster::start_all(name, settings, None, prepare)
    }

    /// Like [`Cluster::start`], but one broker is unknown to the others until it is launched.
    pub fn start_without(name: &str, late: i32) -> Cluster {
        let mut cluster = Cluster::new(name, &[], None);
        for id in NODES.into_iter().filter(|id| *id != late) {
            cluster.launch(id);
        }
        let node = cluster.nodes.remove_entry(&late);
        cluster.wait_until_whole();
        cluster.nodes.extend(node);
        cluster
    }

    fn start_all(
        name: &str,
        settings: &[&str],
        program: Option<&Path>,
        prepare: impl Fn(i32, &Path),
    ) -> Cluster {
        let mut cluster = Cluster::new(name, settings, program);
        for id in NODES {
            prepare(id, &cluster.data_dir(id));
            cluster.launch(id);
        }
        cluster.wait_until_whole();
        cluster
    }

    fn new(name: &str, settings: &[&str], program: Option<&Path>) -> Cluster {
        let turn = lock(&target_dir().join("e2e"), "cluster");
        let directory = empty_directory("e2e", name);
        let nodes: BTreeMap<i32, Node> = NODES
            .into_iter()
            .map(|id| {
                let node = Node {
                    program: program.map(Path::to_owned),
                    client_port: free_port(),
                    peer_port: free_port(),
                    child: None,
                    is_paused: false,
                    is_cut_off: false,
                };
                (id, node)
            })
            .collect();
        let mut links = BTreeMap::new();
        for from in NODES {
            for to in NODES.into_iter().filter(|to| *to != from) {
                links.insert((from, to), Link::open(free_port(), nodes[&to].peer_port));
            }
        }
        Cluster {
            replication_factor: 3,
            directory,
            settings: SETTINGS
                .iter()
                .chain(settings)
                .map(|&setting| setting.to_owned())
                .collect(),
            nodes,
            links,
            _turn: turn,
        }
    }

    /// Hosts and ports for a client.
    pub fn bootstrap(&self) -> String {
        let addresses: Vec<String> = self
            .ids()
            .into_iter()
            .map(|id| self.address(id).to_string())
            .collect();
        addresses.join(",")
    }

    pub fn address(&self, id: i32) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.nodes[&id].client_port).into()
    }

    pub fn process_id(&self, id: i32) -> u32 {
        self.nodes[&id]
            .child
            .as_ref()
            .expect("the broker runs")
            .id()
    }

    /// The address of a broker's HTTP port.
    pub fn http_address(&self, id: i32) -> SocketAddr {
        http::address(&self.directory.join(format!("broker-{id}/broker.log")))
    }

    /// The directory that contains the directories of the broker's partitions.
    pub fn data_dir(&self, id: i32) -> PathBuf {
        self.directory.join(format!("broker-{id}/data"))
    }

    /// A directory for a test's own files. It is removed with the cluster.
    pub fn scratch_dir(&self) -> &Path {
        &self.directory
    }

    /// Has a broker run that program from its next start on, or the one under test if it is `None`.
    pub fn run_as(&mut self, id: i32, program: Option<&PathBuf>) {
        self.node(id).program = program.cloned();
    }

    /// Starts a broker that is not running, without waiting for it.
    pub fn launch(&mut self, id: i32) {
        let directory = self.directory.join(format!("broker-{id}"));
        fs::create_dir_all(&directory).expect("a directory for the broker can be made");
        let voters: Vec<String> = NODES
            .iter()
            .map(|voter| match self.links.get(&(id, *voter)) {
                Some(link) => format!("{voter}@127.0.0.1:{}", link.port()),
                None => format!("{voter}@127.0.0.1:{}", self.nodes[&id].peer_port),
            })
            .collect();
        let mut command = match &self.nodes[&id].program {
            Some(path) => program(path),
            None => streamgauge(),
        };
        command
            .args(["serve", "--node-id", &id.to_string(), "--data-dir"])
            .arg(directory.join("data"))
            .arg("--set")
            .arg(format!("controller.quorum.voters={}", voters.join(",")));
        if !sets_listeners(&self.settings) {
            command.args(["--listen", &self.address(id).to_string()]);
        }
        if !NODES.contains(&id) {
            let own = format!("127.0.0.1:{}", self.nodes[&id].peer_port);
            command.args(["--peer-listen", &own]);
        }
        for setting in &self.settings {
            let port = self.nodes[&id].client_port.to_string();
            let setting = setting
                .replace("{id}", &id.to_string())
                .replace("{port}", &port);
            command.arg("--set").arg(setting);
        }
        let node = self.node(id);
        assert!(node.child.is_none(), "broker {id} runs already");
        node.child = Some(spawn_logged(command, &directory.join("broker.log")));
        node.is_paused = false;
    }

    /// Starts a broker that was not there before. It dials the others through links of its own.
    /// They dial it directly, at the address that it registers.
    pub fn join(&mut self, id: i32) {
        let node = Node {
            program: None,
            client_port: free_port(),
            peer_port: free_port(),
            child: None,
            is_paused: false,
            is_cut_off: false,
        };
        for (to, other) in &self.nodes {
            let link = Link::open(free_port(), other.peer_port);
            self.links.insert((id, *to), link);
        }
        self.nodes.insert(id, node);
        self.launch(id);
    }

    /// Kills a broker that will not come back (`kill -9`), and removes its data.
    pub fn lose(&mut self, id: i32) {
        self.kill(id);
        fs::remove_dir_all(self.data_dir(id)).expect("files can be removed");
        self.nodes.remove(&id);
    }

    /// The brokers that are not lost.
    pub fn ids(&self) -> Vec<i32> {
        self.nodes.keys().copied().collect()
    }

    /// Kills the broker like `kill -9`.
    pub fn kill(&mut self, id: i32) {
        let mut child = self.node(id).child.take().expect("the broker runs");
        child.kill().expect("the broker can be killed");
        child.wait().expect("the broker can be reaped");
    }

    /// Kills a broker at some point during `work`, which sends requests to all brokers.
    pub fn kill_while(&mut self, id: i32, work: impl FnOnce(&Cluster)) {
        let child = self.node(id).child.as_ref().expect("the broker runs");
        let pid = Pid::from_child(child);
        std::thread::scope(|scope| {
            // About half the time that a first request takes; the exact moment does not matter.
            scope.spawn(move || {
                std::thread::sleep(KILL_DELAY);
                kill_process(pid, Signal::KILL).expect("the broker can be killed");
            });
            work(self);
        });
        let mut child = self.node(id).child.take().expect("the broker was started");
        child.wait().expect("the broker can be reaped");
    }

    /// Sends SIGTERM, and waits until the broker has ended without an error.
    pub fn stop(&mut self, id: i32) {
        self.signal(id, Signal::TERM);
        let mut child = self.node(id).child.take().expect("the broker runs");
        let status = wait(&mut child, STOP_TIME_MAX);
        if status.is_none() {
            let _ = child.kill();
            let _ = child.wait();
        }
        assert!(
            status.is_some_and(|status| status.success()),
            "broker {id} ended with {status:?} within {STOP_TIME_MAX:?} after SIGTERM\n{}",
            self.log_tail(id)
        );
    }

    /// Sends SIGSTOP: the broker stands still, and its connections stay open.
    pub fn pause(&mut self, id: i32) {
        self.signal(id, Signal::STOP);
        self.node(id).is_paused = true;
    }

    /// Sends SIGCONT.
    pub fn resume(&mut self, id: i32) {
        self.signal(id, Signal::CONT);
        self.node(id).is_paused = false;
    }

    /// The exit status of a broker that is about to end; `None` if it has not ended within
    /// `time_max`.
    pub fn wait_for_end(&mut self, id: i32, time_max: Duration) -> Option<ExitStatus> {
        let node = self.node(id);
        let status = wait(
            node.child.as_mut().expect("the broker was started"),
            time_max,
        )?;
        node.child = None;
        Some(status)
    }

    /// Cuts a broker off from all others; clients still reach it.
    pub fn cut_off(&mut self, id: i32, cut: Cut) {
        for ((from, to), link) in &self.links {
            let (out, back_in) = match (*from == id, *to == id) {
                (true, _) => (&link.there, &link.back),
                (_, true) => (&link.back, &link.there),
                _ => continue,
            };
            if cut != Cut::Inbound {
                out.cut();
            }
            if cut != Cut::Outbound {
                back_in.cut();
            }
        }
        self.node(id).is_cut_off = true;
    }

    /// Cuts the links between two brokers. Both still reach the third.
    pub fn part(&mut self, one: i32, other: i32) {
        for key in [(one, other), (other, one)] {
            self.links[&key].there.cut();
            self.links[&key].back.cut();
        }
    }

    /// Cuts one direction between two brokers: `one` is cut off from `other` as `cut` says, but not
    /// from the third.
    pub fn part_one_way(&mut self, one: i32, other: i32, cut: Cut) {
        let (to, from) = (&self.links[&(one, other)], &self.links[&(other, one)]);
        if cut != Cut::Inbound {
            to.there.cut();
            from.back.cut();
        }
        if cut != Cut::Outbound {
            to.back.cut();
            from.there.cut();
        }
    }

    /// Delays everything that a broker sends to the others and they send to it.
    pub fn slow_down(&mut self, id: i32, time: Duration) {
        for ((from, to), link) in &self.links {
            if *from == id || *to == id {
                link.there.delay(time);
                link.back.delay(time);
            }
        }
    }

    /// Repairs all links.
    pub fn heal(&mut self) {
        for link in self.links.values() {
            link.there.heal();
            link.back.heal();
        }
        for node in self.nodes.values_mut() {
            node.is_cut_off = false;
        }
    }

    /// Number of bytes that each link has carried so far, there and back, by dialling and dialled
    /// broker.
    pub fn carried(&self) -> BTreeMap<(i32, i32), [u64; 2]> {
        let carried = |link: &Link| [link.there.bytes(), link.back.bytes()];
        self.links
            .iter()
            .map(|(between, link)| (*between, carried(link)))
            .collect()
    }

    /// Connections between brokers that go past the links, where no cut would be felt.
    pub fn bypasses(&self) -> Vec<(i32, i32)> {
        let mut found = Vec::new();
        for (from, node) in &self.nodes {
            let Some(child) = &node.child else { continue };
            let dialled = connected_ports(child.id());
            let linked = |to: &i32| self.links.contains_key(&(*from, *to));
            for (to, other) in self.nodes.iter().filter(|(to, _)| linked(to)) {
                if dialled.contains(&other.peer_port) {
                    found.push((*from, *to));
                }
            }
        }
        found
    }

    /// Waits until every broker knows all the others.
    pub fn wait_until_whole(&mut self) {
        let wanted: BTreeSet<i32> = self.ids().into_iter().collect();
        for id in self.ids() {
            let whole = poll(START_TIME_MAX, || {
                self.assert_runs(id);
                let seen = self.metadata(id, None)?.brokers;
                let seen: BTreeSet<i32> = seen.iter().map(|broker| broker.node_id.0).collect();
                (seen == wanted).then_some(())
            });
            assert!(
                whole.is_some(),
                "broker {id} did not see all others within {START_TIME_MAX:?}\n{}",
                self.log_tail(id)
            );
        }
    }

    /// Waits until all replicas of a topic are listed as in sync.
    pub fn wait_until_in_sync(&self, topic: &str, time_max: Duration) {
        let mut last = Vec::new();
        let in_sync = poll(time_max, || {
            last = self.partitions(topic);
            let whole = last
                .iter()
                .all(|partition| partition.isr_nodes.len() == usize::from(self.replication_factor));
            (!last.is_empty() && whole).then_some(())
        });
        assert!(
            in_sync.is_some(),
            "not in sync after {time_max:?}: {last:?}"
        );
    }

    /// Waits until the replicas of each partition have the same log end offset. A follower that
    /// lags, as after a full disk, stays listed as in sync for several seconds.
    pub fn wait_until_caught_up(&self, topic: &str, time_max: Duration) {
        self.wait_until_in_sync(topic, time_max);
        let mut ends: Vec<Vec<Option<i64>>> = Vec::new();
        let caught_up = poll(time_max, || {
            let ends_of = |partition: MetadataResponsePartition| {
                let replicas = partition.replica_nodes.iter();
                let end = |id: i32| self.log_end_offset(id, topic, partition.partition_index);
                replicas.map(|id| end(id.0)).collect()
            };
            ends = self.partitions(topic).into_iter().map(ends_of).collect();
            let are_equal =
                |ends: &Vec<Option<i64>>| ends.iter().all(|end| end.is_some() && *end == ends[0]);
            (!ends.is_empty() && ends.iter().all(are_equal)).then_some(())
        });
        assert!(
            caught_up.is_some(),
            "the log end offsets of {topic} differ after {time_max:?}: {ends:?}"
        );
    }

    fn log_end_offset(&self, id: i32, topic: &str, partition: i32) -> Option<i64> {
        let series =
            format!("kafka_log_log_logendoffset{{topic=\"{topic}\",partition=\"{partition}\"}} ");
        let metrics = http::get(self.http_address(id), "/metrics", &[]).body;
        let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
        value?.parse().ok()
    }

    /// Deletes a topic, and waits until no running broker has it any more.
    pub fn delete_topic(&self, topic: &str) {
        let request = DeleteTopicsRequest::default()
            .with_topic_names(vec![text(topic)])
            .with_timeout_ms(2_000);
        let gone = poll(START_TIME_MAX, || {
            for id in self.ready() {
                let _ = self.ask(id, DELETE_TOPICS_VERSION, &request);
            }
            let ready = self.ready();
            let mut told = ready.iter().map(|id| self.metadata(*id, Some(topic)));
            told.all(|told| {
                told.is_some_and(|told| told.topics.iter().all(|topic| topic.error_code == 3))
            })
            .then_some(())
        });
        assert!(gone.is_some(), "{topic} is still there");
    }

    /// Sends one record to that broker with acks=all; `None` if there is no answer.
    pub fn write(&self, id: i32, topic: &str, partition: i32) -> Option<Result<(), ErrorCode>> {
        let batch = BatchBuilder::new()
            .record(1_000, None, Some(b"value"))
            .build()
            .expect("a good batch");
        let request = requests::produce(topic, partition, batch).with_timeout_ms(2_000);
        let answer = self.ask(id, PRODUCE_VERSION, &request)?;
        let partition = answer.responses.first()?.partition_responses.first()?;
        Some(partition.error_code.err().map_or(Ok(()), Err))
    }

    /// Creates a topic. Trying again does no harm.
    pub fn create_topic(&self, topic: &str, partitions: i32) {
        let request = CreateTopicsRequest::default()
            .with_topics(vec![
                CreatableTopic::default()
                    .with_name(text(topic))
                    .with_num_partitions(partitions)
                    .with_replication_factor(self.replication_factor.into()),
            ])
            .with_timeout_ms(2_000);
        let made = poll(START_TIME_MAX, || {
            for id in self.ready() {
                let _ = self.ask(id, CREATE_TOPICS_VERSION, &request);
                let wanted = usize::try_from(partitions).expect("a count");
                if self.partitions(topic).len() == wanted {
                    return Some(());
                }
            }
            None
        });
        assert!(made.is_some(), "topic {topic} was not made");
    }

    /// Asks for other replicas of a partition, or cancels such a request if `replicas` is `None`.
    /// Waits until the controller has accepted it.
    pub fn reassign(&self, topic: &str, partition: i32, replicas: Option<&[i32]>) {
        let request = requests::reassign(topic, partition, replicas);
        let mut last = None;
        let noted = poll(START_TIME_MAX, || {
            let id = self.ready().into_iter().next()?;
            let answer = self.ask(id, 0, &request)?;
            let code = match answer.error_code {
                0 => answer.responses.first()?.partitions.first()?.error_code,
                code => code,
            };
            last = Some(code);
            // There may be no controller just now. A move that is complete already need not be
            // cancelled.
            (code == 0 || code == NO_REASSIGNMENT_IN_PROGRESS).then_some(())
        });
        assert!(
            noted.is_some(),
            "{topic}-{partition} not reassigned: {last:?}"
        );
    }

    /// Waits until no partition is being moved.
    pub fn wait_until_moved(&self, time_max: Duration) {
        let request = ListPartitionReassignmentsRequest::default().with_topics(None);
        let mut last = None;
        let done = poll(time_max, || {
            let id = self.ready().into_iter().next()?;
            let answer = self.ask(id, 0, &request)?;
            let is_done = answer.error_code == 0 && answer.topics.is_empty();
            last = Some(answer);
            is_done.then_some(())
        });
        assert!(done.is_some(), "still moving after {time_max:?}: {last:?}");
    }

    /// The metadata of a topic's partitions, each from the broker that knows its newest leader.
    pub fn partitions(&self, topic: &str) -> Vec<MetadataResponsePartition> {
        let mut newest = BTreeMap::<i32, MetadataResponsePartition>::new();
        for id in self.ready() {
            let topics = self.metadata(id, Some(topic)).map(|answer| answer.topics);
            for partition in topics
                .into_iter()
                .flatten()
                .flat_map(|topic| topic.partitions)
            {
                let known = newest.get(&partition.partition_index);
                if known.is_none_or(|known| known.leader_epoch < partition.leader_epoch) {
                    newest.insert(partition.partition_index, partition);
                }
            }
        }
        newest.into_values().collect()
    }

    /// Waits until a partition has a leader among the brokers that run and are not cut off, and
    /// returns it.
    pub fn leader(&self, topic: &str, partition: i32) -> i32 {
        let leader = poll(START_TIME_MAX, || {
            let partitions = self.partitions(topic);
            let leader = partitions
                .iter()
                .find(|known| known.partition_index == partition)?
                .leader_id
                .0;
            self.ready().contains(&leader).then_some(leader)
        });
        leader.unwrap_or_else(|| {
            panic!(
                "no leader of {topic}-{partition} within {START_TIME_MAX:?}: {:?}",
                self.partitions(topic)
            )
        })
    }

    /// The controller, according to the brokers.
    pub fn controller(&self) -> i32 {
        let controller = poll(START_TIME_MAX, || {
            self.ready().into_iter().find_map(|id| {
                let controller = self.metadata(id, None)?.controller_id.0;
                self.ready().contains(&controller).then_some(controller)
            })
        });
        controller.expect("the cluster has a controller")
    }

    pub fn metadata(&self, id: i32, topic: Option<&str>) -> Option<MetadataResponse> {
        self.ask(id, METADATA_VERSION, &requests::metadata(topic))
    }

    /// Sends a request on a new connection; `None` if there is no answer in time.
    pub fn ask<R: Request>(&self, id: i32, version: i16, request: &R) -> Option<R::Response>
    where
        R::Response: Decodable + HeaderVersion,
    {
        ask(
            self.address(id),
            "cluster",
            ANSWER_TIME_MAX,
            version,
            request,
        )
    }

    /// The brokers that run, and are neither paused nor cut off.
    pub fn ready(&self) -> Vec<i32> {
        self.nodes
            .iter()
            .filter(|(_, node)| node.child.is_some() && !node.is_paused && !node.is_cut_off)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Panics with the broker's log if a broker that should run has ended.
    pub fn assert_runs(&mut self, id: i32) {
        let child = self
            .node(id)
            .child
            .as_mut()
            .expect("the broker was started");
        if let Some(status) = child.try_wait().expect("the broker can be asked for") {
            panic!("broker {id} ended with {status}\n{}", self.log_tail(id));
        }
    }

    /// The end of a broker's log, and the path of the whole file.
    pub fn log_tail(&self, id: i32) -> String {
        let path = self.directory.join(format!("broker-{id}/broker.log"));
        let log = fs::read(&path).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        let tail = &lines[lines.len().saturating_sub(40)..];
        format!("--- end of {}\n{}\n---", path.display(), tail.join("\n"))
    }

    fn node(&mut self, id: i32) -> &mut Node {
        self.nodes
            .get_mut(&id)
            .expect("there are brokers 1, 2 and 3")
    }

    fn signal(&mut self, id: i32, signal: Signal) {
        let child = self.node(id).child.as_ref().expect("the broker runs");
        kill_process(Pid::from_child(child), signal).expect("the broker can be signalled");
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self
            .nodes
            .values_mut()
            .filter_map(|node| node.child.as_mut())
        {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            for id in NODES {
                eprintln!("{}", self.log_tail(id));
            }
        } else {
            let _ = fs::remove_dir_all(&self.directory);
        }
    }
}

/// Sends a request on a new connection; `None` if there is no answer within `time_max`.
pub fn ask<R: Request>(
    address: SocketAddr,
    client_id: &str,
    time_max: Duration,
    version: i16,
    request: &R,
) -> Option<R::Response> {
    let deadline = Instant::now() + time_max;
    let mut stream = TcpStream::connect_timeout(&address, time_max).ok()?;
    stream.set_read_timeout(Some(time_max)).ok()?;
    let frame = encode_request(1, client_id, version, request).expect("it can be encoded");
    stream.write_all(&frame).ok()?;
    let mut length = [0; 4];
    stream.read_exact(&mut length).ok()?;
    let length = u32::from_be_bytes(length) as usize;
    assert!(length <= ANSWER_BYTES_MAX, "an answer of {length} bytes");
    let mut answer = vec![0; length];
    stream.read_exact(&mut answer).ok()?;
    assert!(
        Instant::now() < deadline + time_max,
        "an answer came in drops"
    );
    let (_, answer) = decode_response(Bytes::from(answer), version).ok()?;
    Some(answer)
}
