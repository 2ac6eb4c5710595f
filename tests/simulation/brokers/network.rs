//! The network between brokers, and between them and clients.
//!
//! Links keep the transport's promises about connections: messages arrive in order and once, or not
//! at all if the connection is lost, and the sender does not know which. A cut link holds its
//! messages back. If it stays cut, its connection is lost. Raft's messages are also lost and
//! doubled one by one, because Raft must cope with more than the transport does.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use streamgauge_cluster::cluster::Transport;
use streamgauge_replica::peers::{GroupMessage, PeerError};
use streamgauge_replica::replication::hibernation::Mark;
use tokio::sync::oneshot;

use crate::aimed::{Aims, Delivery};
use streamgauge_tests::random::Random;

/// A sender or receiver: a broker by its index, or a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    Broker(usize),
    Client(u32),
}

pub fn broker_id(index: usize) -> i32 {
    i32::try_from(index).expect("few brokers") + 1
}

pub fn broker_index(id: i32) -> usize {
    usize::try_from(id - 1).expect("ids begin with 1")
}

/// The content of a message.
#[derive(Clone)]
pub enum Content {
    Raft(Vec<GroupMessage>),
    /// A sign that a shard is alive.
    ShardHeartbeat(Mark),
    /// From a broker (`ClusterRequest`) or a client (a Kafka frame).
    Request {
        call: u64,
        payload: Bytes,
    },
    Answer {
        call: u64,
        payload: Bytes,
    },
    /// A client has closed its connection.
    HangUp,
}

#[derive(Clone)]
pub struct Letter {
    pub from: Place,
    pub to: Place,
    pub content: Content,
}

/// News for a broker about its connections.
pub enum News {
    Connected {
        at: usize,
        peer: usize,
    },
    Disconnected {
        at: usize,
        peer: usize,
    },
    Dropped {
        at: usize,
        peer: usize,
        messages: Vec<GroupMessage>,
    },
}

enum Waiting {
    Peer(oneshot::Sender<Result<Bytes, PeerError>>),
    Client(oneshot::Sender<Bytes>),
}

struct Call {
    from: Place,
    to: usize,
    waiting: Waiting,
}

struct Net {
    random: Random,
    now_ms: u64,
    sent: u64,
    /// Messages by time of arrival, and then in the order in which they were sent.
    under_way: BTreeMap<(u64, u64), Letter>,
    /// Arrival time of the last message on each link; no later message overtakes it.
    last_arrival: BTreeMap<(Place, Place), u64>,
    calls: BTreeMap<u64, Call>,
    next_call: u64,
    up: BTreeSet<usize>,
    /// Connections, as seen by the broker that dialled.
    connected: BTreeSet<(usize, usize)>,
    /// Cut links, each in one direction, and the times at which their connections are lost.
    cut: BTreeMap<(usize, usize), u64>,
    /// The brokers whose packets are all dropped, those of clients too.
    blackholed: BTreeSet<usize>,
    unreliable: bool,
    aims: Option<Aims>,
    connections_lost: u64,
    news: Vec<News>,
}

/// Delay, in milliseconds, after which a message that a cut holds back is tried again.
const HELD_BACK_MS: u64 = 40;

/// A silent connection is closed after this many milliseconds.
const SILENCE_MS_MAX: u64 = 5_000;

/// All links. Clones are handles to the same network.
#[derive(Clone)]
pub struct Network(Arc<Mutex<Net>>);

impl Network {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Net {
            random: Random::new(seed),
            now_ms: 0,
            sent: 0,
            under_way: BTreeMap::new(),
            last_arrival: BTreeMap::new(),
            calls: BTreeMap::new(),
            next_call: 0,
            up: BTreeSet::new(),
            connected: BTreeSet::new(),
            cut: BTreeMap::new(),
            blackholed: BTreeSet::new(),
            unreliable: false,
            aims: None,
            connections_lost: 0,
            news: Vec::new(),
        })))
    }

    fn net(&self) -> MutexGuard<'_, Net> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether messages are lost, doubled and delayed, and connections of clients close.
    pub fn set_unreliable(&self, unreliable: bool) {
        self.net().unreliable = unreliable;
    }

    pub fn set_aims(&self, aims: Option<Aims>) {
        self.net().aims = aims;
    }

    pub fn cut(&self, from: usize, to: usize) {
        let mut net = self.net();
        let until = net.now_ms + net.random.below(SILENCE_MS_MAX);
        net.cut.insert((from, to), until);
    }

    /// Cuts both directions of a link. Its connections stand until they time out.
    pub fn cut_silently(&self, one: usize, other: usize) {
        let mut net = self.net();
        let until = net.now_ms + SILENCE_MS_MAX;
        net.cut
            .extend([((one, other), until), ((other, one), until)]);
    }

    /// Drops all messages between clients and a broker.
    pub fn blackhole(&self, broker: usize) {
        self.net().blackholed.insert(broker);
    }

    pub fn is_blackholed(&self, broker: usize) -> bool {
        self.net().blackholed.contains(&broker)
    }

    pub fn mend_links(&self) {
        let mut net = self.net();
        net.cut.clear();
        net.blackholed.clear();
    }

    pub fn is_cut(&self) -> bool {
        !self.net().cut.is_empty()
    }

    /// Number of connections between brokers that were lost.
    pub fn connections_lost(&self) -> u64 {
        self.net().connections_lost
    }

    /// Sets the time. Connections that are due are lost, and others are made.
    pub fn advance(&self, now_ms: u64) {
        let mut net = self.net();
        net.now_ms = now_ms;
        let lost: Vec<(usize, usize)> = net
            .cut
            .iter()
            .filter(|(_, at)| **at <= now_ms)
            .map(|(link, _)| *link)
            .collect();
        for (from, to) in lost {
            net.disconnect(from, to);
        }
        let brokers: Vec<usize> = net.up.iter().copied().collect();
        for from in &brokers {
            for to in &brokers {
                let (from, to) = (*from, *to);
                let free = from != to && !net.connected.contains(&(from, to));
                let passable =
                    !net.cut.contains_key(&(from, to)) && !net.cut.contains_key(&(to, from));
                if free && passable && net.random.one_in(20) {
                    net.connected.insert((from, to));
                    net.news.push(News::Connected { at: from, peer: to });
                }
            }
        }
    }

    /// Called when a broker's process listens.
    pub fn rise(&self, broker: usize) {
        self.net().up.insert(broker);
    }

    /// Called when a broker's process has ended. All messages from it and to it are lost, and its
    /// callers get no answer.
    pub fn fall(&self, broker: usize) {
        let mut net = self.net();
        net.up.remove(&broker);
        let peers: Vec<(usize, usize)> = net
            .connected
            .iter()
            .copied()
            .filter(|(from, to)| *from == broker || *to == broker)
            .collect();
        for (from, to) in peers {
            net.disconnect(from, to);
        }
        let at = Place::Broker(broker);
        net.under_way
            .retain(|_, letter| letter.from != at && letter.to != at);
        net.calls
            .retain(|_, call| call.to != broker && call.from != at);
    }

    /// The messages that arrive now.
    pub fn take_due(&self) -> Vec<Letter> {
        let mut net = self.net();
        let after = (net.now_ms + 1, 0);
        let later = net.under_way.split_off(&after);
        let due = std::mem::replace(&mut net.under_way, later);
        let mut arrived = Vec::new();
        for ((_, sequence), letter) in due {
            if let (Place::Client(_), Place::Broker(broker))
            | (Place::Broker(broker), Place::Client(_)) = (letter.from, letter.to)
                && net.blackholed.contains(&broker)
            {
                continue;
            }
            if net.is_held_back(&letter) {
                let at = net.now_ms + HELD_BACK_MS;
                net.under_way.insert((at, sequence), letter);
                continue;
            }
            arrived.push(letter);
        }
        arrived
    }

    /// Delays a message, because its receiver does not read before then.
    pub fn hold_back(&self, letter: Letter, until_ms: u64) {
        let mut net = self.net();
        net.sent += 1;
        let sequence = net.sent;
        net.under_way.insert((until_ms, sequence), letter);
    }

    pub fn take_news(&self) -> Vec<News> {
        std::mem::take(&mut self.net().news)
    }

    /// Sends Raft messages from one broker to another.
    pub fn send_raft(&self, from: usize, to: usize, mut messages: Vec<GroupMessage>) {
        let mut net = self.net();
        if let Some(aims) = &net.aims {
            messages.retain(|message| !aims.loses(from, message, net.now_ms));
        }
        let lost =
            !net.connected.contains(&(from, to)) || (net.unreliable && net.random.one_in(100));
        if lost {
            net.news.push(News::Dropped {
                at: from,
                peer: to,
                messages,
            });
            return;
        }
        let twice = (net.unreliable && net.random.one_in(100)).then(|| messages.clone());
        for messages in [Some(messages), twice].into_iter().flatten() {
            net.post(
                Place::Broker(from),
                Place::Broker(to),
                Content::Raft(messages),
            );
        }
    }

    /// Sends a client's request. Returns `None` if the connection is lost before that.
    pub fn ask(&self, client: u32, broker: usize, frame: Bytes) -> Option<ClientCall> {
        let mut net = self.net();
        if !net.up.contains(&broker) || (net.unreliable && net.random.one_in(80)) {
            return None;
        }
        let (waiting, answer) = oneshot::channel();
        let (from, now_ms) = (Place::Client(client), net.now_ms);
        if let Some(aims) = &mut net.aims {
            aims.note_client_request(broker, &frame, now_ms);
        }
        let call = net.begin_call(from, broker, Waiting::Client(waiting));
        net.post(
            from,
            Place::Broker(broker),
            Content::Request {
                call,
                payload: frame,
            },
        );
        if net.unreliable && net.random.one_in(80) {
            // The request arrives, but the client is gone before the answer.
            net.calls.remove(&call);
        }
        Some(ClientCall {
            network: self.clone(),
            call,
            answer,
        })
    }

    /// Tells a broker that a client has closed its connection.
    pub fn hang_up(&self, client: u32, broker: usize) {
        let (from, to) = (Place::Client(client), Place::Broker(broker));
        self.net().post(from, to, Content::HangUp);
    }

    /// Sends a broker's answer to a call.
    pub fn answer(&self, broker: usize, to: Place, call: u64, payload: Bytes) {
        self.net()
            .post(Place::Broker(broker), to, Content::Answer { call, payload });
    }

    /// The connection of this call is closed without an answer.
    pub fn forget(&self, call: u64) {
        self.net().calls.remove(&call);
    }

    /// Called when an answer has arrived.
    pub fn answered(&self, call: u64, payload: Bytes) {
        let Some(call) = self.net().calls.remove(&call) else {
            return;
        };
        match call.waiting {
            Waiting::Peer(waiting) => drop(waiting.send(Ok(payload))),
            Waiting::Client(waiting) => drop(waiting.send(payload)),
        }
    }
}

impl Net {
    fn begin_call(&mut self, from: Place, to: usize, waiting: Waiting) -> u64 {
        self.next_call += 1;
        self.calls
            .insert(self.next_call, Call { from, to, waiting });
        self.next_call
    }

    fn post(&mut self, from: Place, to: Place, content: Content) {
        let delay_ms = match self.unreliable && self.random.one_in(40) {
            true => self.random.below(400),
            false => self.random.below(3),
        };
        let last = self.last_arrival.entry((from, to)).or_default();
        let at = (self.now_ms + delay_ms).max(*last);
        *last = at;
        self.sent += 1;
        self.under_way
            .insert((at, self.sent), Letter { from, to, content });
    }

    /// Whether so much waits for a peer that nothing more is taken.
    fn has_full_queue(&mut self) -> bool {
        self.unreliable && self.random.one_in(50)
    }

    fn is_held_back(&self, letter: &Letter) -> bool {
        match (letter.from, letter.to) {
            (Place::Broker(from), Place::Broker(to)) => self.cut.contains_key(&(from, to)),
            _ => false,
        }
    }

    /// Loses the connection that `from` dialled to `to`, with all messages on it.
    fn disconnect(&mut self, from: usize, to: usize) {
        if !self.connected.remove(&(from, to)) {
            return;
        }
        self.connections_lost += 1;
        let (here, there) = (Place::Broker(from), Place::Broker(to));
        let mut dropped = Vec::new();
        self.under_way.retain(|_, letter| {
            let forth = letter.from == here
                && letter.to == there
                && !matches!(letter.content, Content::Answer { .. });
            let back = letter.from == there
                && letter.to == here
                && matches!(letter.content, Content::Answer { .. });
            if forth && let Content::Raft(messages) = &letter.content {
                dropped.extend(messages.iter().cloned());
            }
            !forth && !back
        });
        self.news.push(News::Disconnected { at: from, peer: to });
        if !dropped.is_empty() {
            self.news.push(News::Dropped {
                at: from,
                peer: to,
                messages: dropped,
            });
        }
        let lost: Vec<u64> = self
            .calls
            .iter()
            .filter(|(_, call)| call.from == here && call.to == to)
            .map(|(number, _)| *number)
            .collect();
        for number in lost {
            if let Some(Call {
                waiting: Waiting::Peer(waiting),
                ..
            }) = self.calls.remove(&number)
            {
                let peer = broker_id(to);
                drop(waiting.send(Err(PeerError::Disconnected { peer })));
            }
        }
    }
}

/// A client's request that waits for its answer. If this is dropped, the request is withdrawn
/// unless it has arrived already.
pub struct ClientCall {
    network: Network,
    call: u64,
    answer: oneshot::Receiver<Bytes>,
}

impl ClientCall {
    /// The answer; `None` if the connection was lost.
    pub async fn answer(mut self) -> Option<Bytes> {
        (&mut self.answer).await.ok()
    }
}

impl Drop for ClientCall {
    fn drop(&mut self) {
        let mut net = self.network.net();
        net.calls.remove(&self.call);
        let call = self.call;
        net.under_way.retain(
            |_, letter| !matches!(&letter.content, Content::Request { call: other, .. } if *other == call),
        );
    }
}

/// A broker's transport to the others.
pub struct Wire {
    pub network: Network,
    pub broker: usize,
}

impl Transport for Wire {
    fn send(&self, to: i32, messages: Vec<GroupMessage>) {
        self.network
            .send_raft(self.broker, broker_index(to), messages);
    }

    fn shard_heartbeat(&self, to: i32, mark: Mark) {
        let mut net = self.network.net();
        let peer = broker_index(to);
        let lost = !net.connected.contains(&(self.broker, peer))
            || (net.unreliable && net.random.one_in(100));
        if !lost {
            net.post(
                Place::Broker(self.broker),
                Place::Broker(peer),
                Content::ShardHeartbeat(mark),
            );
        }
    }

    fn request(
        &self,
        to: i32,
        payload: Bytes,
        time_max: Duration,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, PeerError>> + Send>> {
        let peer = broker_index(to);
        let mut net = self.network.net();
        if !net.connected.contains(&(self.broker, peer)) {
            return Box::pin(std::future::ready(Err(PeerError::NotConnected {
                peer: to,
            })));
        }
        if net.has_full_queue() {
            return Box::pin(std::future::ready(Err(PeerError::QueueFull { peer: to })));
        }
        let (waiting, answer) = oneshot::channel();
        let from = Place::Broker(self.broker);
        match net.aims.as_mut().map(|aims| aims.delivery(&payload)) {
            None | Some(Delivery::Usual) => {}
            Some(Delivery::Strays) => {
                return Box::pin(std::future::ready(Err(PeerError::Disconnected {
                    peer: to,
                })));
            }
            // No call has the number 0, so nobody gets the answer.
            Some(Delivery::After(payload)) => {
                net.post(
                    from,
                    Place::Broker(peer),
                    Content::Request { call: 0, payload },
                );
            }
        }
        let call = net.begin_call(from, peer, Waiting::Peer(waiting));
        net.post(
            from,
            Place::Broker(peer),
            Content::Request { call, payload },
        );
        Box::pin(async move {
            match tokio::time::timeout(time_max, answer).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) => Err(PeerError::Disconnected { peer: to }),
                Err(_) => Err(PeerError::Timeout {
                    peer: to,
                    after: time_max,
                }),
            }
        })
    }

    fn is_connected(&self, peer: i32) -> bool {
        let net = self.network.net();
        net.connected.contains(&(self.broker, broker_index(peer)))
    }

    /// Simulated brokers are known by their ids and need no address.
    fn set_peer(&self, _id: i32, _address: String) {}

    fn set_cluster_id(&self, _id: String) {}
}
