//! One client connection: splits the input into frames, passes them to the handlers, and writes the
//! responses in order.
//!
//! As in Kafka, a request starts only when all earlier ones have been answered. The exception is
//! consecutive produce requests: they are passed to the log as they arrive and answered in order as
//! they commit, so that a producer's in-flight requests share one sync.
//!
//! Each connection has its own memory for one small request, so other clients cannot block small
//! requests. All other requests reserve a share of the broker's budget (`memory`). A request that
//! must wait for earlier ones reserves nothing yet, and is not read any further.
//!
//! Until a SASL client has authenticated, its frames go to the [`Session`], and a new connection
//! may evict it at the connection limit. A client over its quota gets its response at once, with
//! the throttle time, and its connection is muted for that time (KIP-219).

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use streamgauge_node::login::{Gate, LOGIN_TIME_MAX, Outcome, Session};
use streamgauge_node::services::Broker;
use streamgauge_protocol::frame::{self, FRAME_SIZE_BYTES};
use streamgauge_replica::shard::event::Held;
use streamgauge_security::Caller;
use streamgauge_transport::admission::Place;
use streamgauge_transport::tls::Stream;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::frames::{FrameBuffer, SMALL_FRAME_BYTES};
use super::in_flight::InFlight;
use super::memory::{MemoryBudget, MemoryShare};
use super::pace::{self, Fault, Memory, Pace};
use crate::api::{self, Handling, Peer};

/// The most in-flight requests per connection. A producer has five by default.
const IN_FLIGHT_MAX: usize = 64;

/// The most slices in one vectored write. Linux accepts no more than 1024.
const WRITE_SLICES_MAX: usize = 256;

/// Why a connection ended, unless the client closed it normally.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Frame(#[from] frame::FrameError),
    #[error("{0}")]
    Request(#[from] api::RequestError),
    #[error("the client does not take its answers")]
    SlowReader,
    #[error("the client has not proven who it is")]
    Refused,
    #[error("the client has not logged in within {LOGIN_TIME_MAX:?}")]
    NoLogin,
    #[error("a limit was reached, and this connection had sent no request yet")]
    Displaced,
    #[error("{fault}; {bytes} of {frame_bytes} bytes of a request have come")]
    Unfinished {
        fault: Fault,
        bytes: usize,
        frame_bytes: usize,
    },
}

/// The memory budgets for large requests. Unauthenticated clients use `strangers`, so they cannot
/// exhaust the memory of authenticated `clients`.
#[derive(Clone)]
pub struct Budgets {
    pub clients: MemoryBudget,
    pub strangers: MemoryBudget,
}

/// Serves a client until it leaves, breaks the protocol, is idle for too long, or the broker stops.
pub async fn serve(
    broker: Arc<Broker>,
    budgets: Budgets,
    stream: TcpStream,
    place: Place,
    address: SocketAddr,
    gate: Arc<Gate>,
    mut stopping: watch::Receiver<bool>,
) -> Result<(), ConnectionError> {
    stream.set_nodelay(true)?;
    let stream = tokio::select! {
        biased;
        stream = gate.secure(&broker.node, stream, address.ip()) => stream,
        () = place.displaced() => return Err(ConnectionError::Displaced),
        () = stopped(&mut stopping) => return Ok(()),
    };
    let stream = stream.ok_or(ConnectionError::Refused)?;
    let idle_max = Duration::from_millis(broker.node.config.connections_max_idle_ms.unsigned_abs());
    let mut connection = Connection {
        peer: Peer::new(address, Arc::from(gate.config.name.as_str())),
        session: Session::new(&gate, address.ip()),
        gate,
        for_session: None,
        login_by: None,
        muted_until: None,
        frames: FrameBuffer::new(broker.node.config.socket_request_max_bytes),
        broker,
        memory: budgets.clients.clone(),
        budgets,
        stream,
        place,
        own_memory: Arc::new(Semaphore::new(SMALL_FRAME_BYTES)),
        share: None,
        large_in_flight: Arc::new(()),
        pace: None,
        in_flight: InFlight::default(),
        only_produce_in_flight: true,
        held: None,
        idle_max,
    };
    connection.identify().await?;
    connection.run(stopping).await
}

struct Connection {
    broker: Arc<Broker>,
    budgets: Budgets,
    /// The budget in use: `budgets.strangers` until a SASL login, otherwise `budgets.clients`.
    memory: MemoryBudget,
    stream: Stream,
    place: Place,
    peer: Peer,
    gate: Arc<Gate>,
    /// The SASL authentication state. `None` on a listener without SASL.
    session: Option<Session>,
    /// A frame for the SASL session, held until all earlier requests have been answered.
    for_session: Option<(Bytes, Held)>,
    /// The deadline for the first login, until that has happened.
    login_by: Option<Instant>,
    /// The end of the throttle time, while the connection is muted for exceeding a quota.
    muted_until: Option<Instant>,
    frames: FrameBuffer,
    /// The connection's own memory, in bytes, for small requests that are being handled.
    own_memory: Arc<Semaphore>,
    /// The next request's share of the budget.
    share: Option<MemoryShare>,
    /// Each request in flight that has a share of the budget holds a clone of this.
    large_in_flight: Arc<()>,
    /// The slow-client checks for the request being received, from its first byte on.
    pace: Option<Pace>,
    in_flight: InFlight,
    only_produce_in_flight: bool,
    /// A small request that must wait until all earlier requests have been answered.
    held: Option<(Bytes, Held)>,
    idle_max: Duration,
}

/// What a connection waits for, besides the responses to its in-flight requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Input {
    /// More bytes of the next request.
    Bytes,
    /// Memory for the next request.
    Memory,
    /// No input: the in-flight requests must be answered first.
    Nothing,
}

impl Connection {
    async fn run(mut self, mut stopping: watch::Receiver<bool>) -> Result<(), ConnectionError> {
        loop {
            self.release_held()?;
            let input = self.next_input()?;
            if let Some((frame, _memory)) = self.for_session.take_if(|_| self.in_flight.is_empty())
            {
                self.log_in(frame).await?;
                continue;
            }
            let next_check = self.follow_pace(input);
            let idle = self.in_flight.is_empty();
            tokio::select! {
                biased;
                () = until(self.login_by), if self.login_by.is_some() => {
                    return Err(ConnectionError::NoLogin);
                }
                answer = self.in_flight.next(&self.broker.meters.requests), if !idle => {
                    let answer = answer?;
                    if !answer.pause.is_zero() {
                        let end = Instant::now() + answer.pause.min(self.idle_max);
                        self.muted_until = self.muted_until.max(Some(end));
                    }
                    let close = answer.close_after;
                    self.write(answer.pieces).await?;
                    if close {
                        return Ok(());
                    }
                }
                // On shutdown, close the connection only once it is idle. While a response is
                // pending, the client may still send requests.
                () = stopped(&mut stopping), if idle => return Ok(()),
                () = self.place.displaced(), if !self.place.is_kept() => {
                    return Err(ConnectionError::Displaced);
                }
                result = read(&mut self.stream, &mut self.frames, self.idle_max, idle),
                    if input == Input::Bytes =>
                {
                    match result? {
                        Received::Some => {}
                        Received::Closed | Received::Idle => return Ok(()),
                    }
                }
                () = until(self.muted_until), if self.muted_until.is_some() => {
                    self.muted_until = None;
                }
                () = granted(&mut self.share), if input == Input::Memory => {}
                // This branch is last, so that readable bytes are counted before the client is
                // checked for slowness.
                () = until(next_check), if next_check.is_some() => self.check_pace()?,
            }
        }
    }

    /// Prepares for a SASL login, or else authenticates the client by its TLS certificate, if any.
    async fn identify(&mut self) -> Result<(), ConnectionError> {
        let (node, host) = (&self.broker.node, self.peer.address.ip());
        if self.session.is_some() {
            self.memory = self.budgets.strangers.clone();
            self.login_by = Some(Instant::now() + LOGIN_TIME_MAX);
            self.frames
                .limit(node.config.security.sasl_server_max_receive_size);
            return Ok(());
        }
        match self.gate.certified(&self.stream) {
            Ok(None) => {}
            Ok(Some(principal)) => {
                self.peer.caller = Caller::new(principal, host);
                self.gate.admit(node, &self.peer.caller, "certificate");
            }
            Err(reason) => {
                self.gate.refuse(node, host, reason, Instant::now()).await;
                return Err(ConnectionError::Refused);
            }
        }
        Ok(())
    }

    /// Handles one frame of a SASL login and writes the response.
    async fn log_in(&mut self, frame: Bytes) -> Result<(), ConnectionError> {
        let session = self.session.as_mut().ok_or(ConnectionError::Refused)?;
        let (node, host, begun) = (&self.broker.node, self.peer.address.ip(), Instant::now());
        let policy = node.policy();
        let (answer, outcome) = tokio::select! {
            taken = session.take(&policy, frame) => taken?,
            () = self.place.displaced() => return Err(ConnectionError::Displaced),
        };
        match outcome {
            Outcome::GoesOn => {}
            Outcome::Admitted(principal, mechanism) => {
                if !self.place.keep() {
                    return Err(ConnectionError::Displaced);
                }
                self.peer.caller = Caller::new(principal, host);
                self.gate.admit(node, &self.peer.caller, mechanism.name());
                self.frames.limit(node.config.socket_request_max_bytes);
                self.login_by = None;
                self.memory = self.budgets.clients.clone();
            }
            Outcome::Refused(reason) => {
                self.gate.refuse(node, host, reason, begun).await;
                self.write(vec![answer]).await?;
                return Err(ConnectionError::Refused);
            }
        }
        self.write(vec![answer]).await
    }

    /// Starts as many of the received requests as possible, and returns what to wait for next.
    fn next_input(&mut self) -> Result<Input, ConnectionError> {
        loop {
            // Finish a request that already has memory before muting, so that a muted connection
            // holds none.
            let is_muted = self.muted_until.is_some() && self.share.is_none();
            if is_muted && self.frames.is_empty() {
                // Keep reading while muted, to detect a disconnect.
                return Ok(Input::Bytes);
            }
            let must_wait = self.held.is_some() || self.for_session.is_some() || is_muted;
            if must_wait || self.in_flight.len() >= IN_FLIGHT_MAX || self.peer.turns.is_paused() {
                return Ok(Input::Nothing);
            }
            let Some(next) = self.frames.next()? else {
                return Ok(Input::Bytes);
            };
            let (frame_bytes, is_whole) = (next.frame_bytes, next.is_whole());
            let may_start = self.in_flight.is_empty()
                || self.only_produce_in_flight && api::is_produce(next.start);
            if next.is_small() {
                if !is_whole {
                    return Ok(Input::Bytes);
                }
                // The cast is safe: a small frame has SMALL_FRAME_BYTES at most.
                let own = Arc::clone(&self.own_memory).try_acquire_many_owned(frame_bytes as u32);
                if let Ok(own) = own {
                    self.share = None;
                    self.accept(frame_bytes, Arc::new(own), may_start)?;
                    continue;
                }
            } else if frame::peek_api(next.start).is_err() {
                // The request's API key and version have not arrived yet.
                return Ok(Input::Bytes);
            }
            if !may_start {
                return Ok(Input::Nothing);
            }
            let wanted = match is_whole {
                true => Some(frame_bytes),
                false => self.frames.buffer_wanted(frame_bytes),
            };
            if let Some(wanted) = wanted {
                let share = self.share.get_or_insert_with(|| self.memory.share());
                if !share.reserve(wanted) {
                    return Ok(Input::Memory);
                }
                if !is_whole {
                    self.frames.grow_large(frame_bytes, wanted);
                }
            }
            if !is_whole {
                return Ok(Input::Bytes);
            }
            let share = (self.share.take(), Arc::clone(&self.large_in_flight));
            self.accept(frame_bytes, Arc::new(share), may_start)?;
        }
    }

    fn accept(
        &mut self,
        frame_bytes: usize,
        memory: Held,
        may_start: bool,
    ) -> Result<(), ConnectionError> {
        if self.login_by.is_none() && !self.place.keep() {
            return Err(ConnectionError::Displaced);
        }
        self.pace = None;
        let frame = self.frames.take(frame_bytes);
        if may_start {
            self.start(frame, memory)
        } else {
            self.held = Some((frame, memory));
            Ok(())
        }
    }

    fn release_held(&mut self) -> Result<(), ConnectionError> {
        if self.in_flight.is_empty()
            && self.muted_until.is_none()
            && let Some((frame, memory)) = self.held.take()
        {
            return self.start(frame, memory);
        }
        Ok(())
    }

    /// Hands a request to its handler. A produce request reaches its partitions in this call.
    fn start(&mut self, frame: Bytes, memory: Held) -> Result<(), ConnectionError> {
        if self
            .session
            .as_ref()
            .is_some_and(|session| session.claims(&frame))
        {
            self.for_session = Some((frame, memory));
            return Ok(());
        }
        self.only_produce_in_flight = api::is_produce(&frame);
        let api_key = frame::peek_api(&frame).map_or(-1, |(api_key, _)| api_key);
        let begun = Instant::now();
        let Handling { answer } = api::handle(&self.broker, &self.peer, frame, memory)?;
        self.in_flight.push(api_key, begun, answer);
        Ok(())
    }

    /// Returns when to check next whether the current request arrives too slowly. `None` unless a
    /// request is partly received and being waited for: between requests, only the idle timeout
    /// applies.
    fn follow_pace(&mut self, input: Input) -> Option<Instant> {
        if input == Input::Nothing || self.frames.is_empty() {
            self.pace = None;
            return None;
        }
        let (now, bytes) = (Instant::now(), self.frames.bytes_total());
        let pace = self.pace.get_or_insert_with(|| Pace::begin(now, bytes));
        match input {
            Input::Memory => pace.waits_for_memory(),
            _ => pace.reads(now),
        }
        Some(pace.next_check())
    }

    fn check_pace(&mut self) -> Result<(), ConnectionError> {
        let share = self.share.as_ref();
        let memory = Memory {
            is_wanted: share.is_some_and(MemoryShare::is_waiting),
            is_short: share.is_some() && self.memory.is_short_for_others(share),
        };
        let bytes = self.frames.bytes_total();
        let Some(Err(fault)) = self
            .pace
            .as_mut()
            .map(|pace| pace.check(Instant::now(), bytes, memory))
        else {
            return Ok(());
        };
        let next = self.frames.next()?;
        Err(ConnectionError::Unfinished {
            fault,
            bytes: next
                .as_ref()
                .map_or(0, |next| FRAME_SIZE_BYTES + next.start.len()),
            frame_bytes: next.map_or(FRAME_SIZE_BYTES, |next| next.frame_bytes),
        })
    }

    async fn write(&mut self, pieces: Vec<Bytes>) -> Result<(), ConnectionError> {
        let (memory, share) = (&self.memory, self.share.as_ref());
        let large_in_flight = &self.large_in_flight;
        let is_in_the_way = || {
            let holds_memory = Arc::strong_count(large_in_flight) > 1
                || share.is_some_and(MemoryShare::holds_memory);
            holds_memory && memory.is_short_for_others(share)
        };
        let time_max = self.login_by.map_or(self.idle_max, |_| pace::INTERVAL);
        write_in_time(&mut self.stream, pieces, time_max, is_in_the_way).await
    }
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

async fn stopped(stopping: &mut watch::Receiver<bool>) {
    // An error means that the sender was dropped, which also counts as a stop.
    drop(stopping.wait_for(|stop| *stop).await);
}

async fn granted(share: &mut Option<MemoryShare>) {
    if let Some(share) = share {
        share.granted().await;
    }
}

enum Received {
    Some,
    Closed,
    Idle,
}

/// Reads the bytes that are available. Safe to cancel.
async fn read(
    stream: &mut Stream,
    frames: &mut FrameBuffer,
    idle_max: Duration,
    idle: bool,
) -> io::Result<Received> {
    let read = frames.read(stream);
    let count = if idle {
        match tokio::time::timeout(idle_max, read).await {
            Ok(count) => count?,
            Err(_) => return Ok(Received::Idle),
        }
    } else {
        read.await?
    };
    Ok(if count == 0 {
        Received::Closed
    } else {
        Received::Some
    })
}

/// Writes a response within `time_max`. The connection's other requests make no progress meanwhile,
/// so if they hold memory that other clients wait for (`is_in_the_way`), the write already fails at
/// the next periodic check.
async fn write_in_time(
    stream: &mut (impl AsyncWrite + Unpin),
    pieces: Vec<Bytes>,
    time_max: Duration,
    is_in_the_way: impl Fn() -> bool,
) -> Result<(), ConnectionError> {
    let deadline = Instant::now() + time_max;
    let mut writing = pin!(write_all(stream, pieces));
    loop {
        let next_check = deadline.min(Instant::now() + pace::INTERVAL);
        match tokio::time::timeout_at(next_check, &mut writing).await {
            Ok(result) => return Ok(result?),
            Err(_) if next_check == deadline || is_in_the_way() => {
                return Err(ConnectionError::SlowReader);
            }
            Err(_) => {}
        }
    }
}

/// Writes all pieces with as few system calls as the kernel allows, copying none.
async fn write_all(stream: &mut (impl AsyncWrite + Unpin), pieces: Vec<Bytes>) -> io::Result<()> {
    let mut pieces: VecDeque<Bytes> = pieces
        .into_iter()
        .filter(|piece| !piece.is_empty())
        .collect();
    while !pieces.is_empty() {
        let slices: Vec<IoSlice<'_>> = pieces
            .iter()
            .take(WRITE_SLICES_MAX)
            .map(|piece| IoSlice::new(piece))
            .collect();
        let mut written = stream.write_vectored(&slices).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        while let Some(first) = pieces.front_mut() {
            if written < first.len() {
                first.advance(written);
                break;
            }
            written -= first.len();
            pieces.pop_front();
        }
    }
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE_MAX: Duration = Duration::from_secs(600);

    /// Writes to a client that reads nothing. Returns how long the connection lasts.
    async fn lasts(is_in_the_way: impl Fn() -> bool) -> Duration {
        let (mut stream, _client) = tokio::io::duplex(16);
        let begin = Instant::now();
        let answer = vec![Bytes::from_static(&[0; 100])];
        let written = write_in_time(&mut stream, answer, IDLE_MAX, is_in_the_way).await;
        assert!(matches!(written, Err(ConnectionError::SlowReader)));
        begin.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_takes_no_answers_goes_early_if_its_requests_are_in_the_way() {
        assert_eq!(lasts(|| false).await.as_secs(), IDLE_MAX.as_secs());
        assert_eq!(lasts(|| true).await.as_secs(), pace::INTERVAL.as_secs());
    }
}
