//! Clients: tasks on their own runtime that speak Kafka's protocol with the simulated brokers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use streamgauge_protocol::codec::Request;
use streamgauge_protocol::frame::{FRAME_SIZE_BYTES, decode_response, encode_request};

use crate::host::sleep_ms;
use crate::network::Network;
use streamgauge_tests::random::Random;
pub use streamgauge_tests::requests::text;

/// A client that gets no answer for so long gives its connection up for lost.
const PATIENCE_MS: u64 = 40_000;

/// State that all clients share.
#[derive(Default)]
pub struct Everybody {
    stopping: AtomicBool,
    at_work: AtomicUsize,
    violations: Mutex<Vec<String>>,
    /// Counts the moments at which two brokers believed that they were the controller.
    controllers_doubted: AtomicU64,
    /// The same for the leaders of partitions, coordinators among them.
    leaders_doubted: AtomicU64,
}

impl Everybody {
    /// Tells clients to finish what they have begun.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    pub fn is_done(&self) -> bool {
        self.at_work.load(Ordering::Relaxed) == 0
    }

    /// Called when two brokers believe that they are the controller. One of them is deposed and
    /// does not know it yet. Its answers may be out of date if it writes nothing for them, as with
    /// Kafka's controllers.
    pub fn doubt_controller(&self) {
        self.controllers_doubted.fetch_add(1, Ordering::Relaxed);
    }

    /// Called when two brokers believe that they lead the same partition.
    pub fn doubt_leader(&self) {
        self.leaders_doubted.fetch_add(1, Ordering::Relaxed);
    }

    /// The first promise that was not kept, if any.
    pub fn first_violation(&self) -> Option<String> {
        let violations = self.violations.lock();
        let violations = violations.unwrap_or_else(PoisonError::into_inner);
        violations.first().cloned()
    }
}

pub struct Client {
    number: u32,
    network: Network,
    nodes: usize,
    /// By broker: how many connections this client has closed.
    hang_ups: BTreeMap<usize, u32>,
    pub random: Random,
    everybody: Arc<Everybody>,
}

impl Client {
    pub fn new(
        number: u32,
        network: Network,
        nodes: usize,
        seed: u64,
        everybody: &Arc<Everybody>,
    ) -> Self {
        everybody.at_work.fetch_add(1, Ordering::Relaxed);
        Self {
            number,
            network,
            nodes,
            hang_ups: BTreeMap::new(),
            random: Random::new(seed.wrapping_add(u64::from(number) << 32)),
            everybody: Arc::clone(everybody),
        }
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    pub fn is_to_stop(&self) -> bool {
        self.everybody.stopping.load(Ordering::Relaxed)
    }

    /// While this number stays the same, there was at most one controller, and no request reached
    /// it twice. A broker that loses its connection to the controller sends a request again, even
    /// if it has become the controller itself, as Kafka's brokers do.
    pub fn controllers_doubted(&self) -> u64 {
        let doubted = self.everybody.controllers_doubted.load(Ordering::Relaxed);
        doubted + self.network.connections_lost()
    }

    /// While this number stays the same, each partition had at most one leader.
    pub fn leaders_doubted(&self) -> u64 {
        self.everybody.leaders_doubted.load(Ordering::Relaxed)
    }

    pub fn any_broker(&mut self) -> usize {
        self.random.below(self.nodes as u64) as usize
    }

    pub async fn pause(&mut self, ms_max: u64) {
        sleep_ms(1 + self.random.below(ms_max)).await;
    }

    /// Sends a request to a broker. Returns `None` if the connection was lost; the request may have
    /// been carried out or not.
    pub async fn call<R: Request>(
        &mut self,
        broker: usize,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        (self.call_within(broker, version, request, PATIENCE_MS)).await
    }

    /// False while a broker's machine is gone, so that no new connection to it opens.
    pub fn reaches(&self, broker: usize) -> bool {
        !self.network.is_blackholed(broker)
    }

    /// Like [`Self::call`], with a request timeout.
    pub async fn call_within<R: Request>(
        &mut self,
        broker: usize,
        version: i16,
        request: &R,
        timeout_ms: u64,
    ) -> Option<R::Response> {
        let patience = Duration::from_millis(timeout_ms);
        let frame = encode_request(1, "client", version, request).expect("a valid request");
        let call = self.network.ask(
            self.connection(broker),
            broker,
            frame.slice(FRAME_SIZE_BYTES..),
        )?;
        let answer = tokio::time::timeout(patience, call.answer()).await.ok()??;
        let answer = answer.slice(FRAME_SIZE_BYTES..);
        let (_, response) =
            decode_response::<R::Response>(answer, version).expect("a broker's answer");
        Some(response)
    }

    /// Closes the connection to a broker. The next request opens another, and may arrive first.
    pub fn hang_up(&mut self, broker: usize) {
        self.network.hang_up(self.connection(broker), broker);
        *self.hang_ups.entry(broker).or_default() += 1;
    }

    /// The network takes each connection for a client of its own.
    fn connection(&self, broker: usize) -> u32 {
        self.number + (self.hang_ups.get(&broker).unwrap_or(&0) << 16)
    }

    /// Reports that a promise was not kept.
    pub fn violation(&self, what: String) {
        let mut violations = self
            .everybody
            .violations
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        violations.push(what);
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.everybody.at_work.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Encodes numbers as the bytes of a message.
pub fn numbers(values: &[i32]) -> Bytes {
    values
        .iter()
        .flat_map(|value| value.to_be_bytes())
        .collect()
}

pub fn read_numbers(bytes: &[u8]) -> Vec<i32> {
    bytes
        .as_chunks::<4>()
        .0
        .iter()
        .map(|chunk| i32::from_be_bytes(*chunk))
        .collect()
}
