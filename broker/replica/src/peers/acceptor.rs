//! The connections that other brokers keep open to this one.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use streamgauge_process::logging;
use streamgauge_transport::accept::next_connection;
use streamgauge_transport::admission::{Admission, Place};
use streamgauge_transport::tls::{PeerTls, Stream};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::connection::{ConnectionError, FrameReader, FrameWriter, halves};
use super::frame::{Answer, Frame, OVERHEAD_BYTES_MAX};
use super::handshake::{Hello, Protocol, Received, Refusal, Verdict, check_peer};
use super::{Limits, Shared, joining, stopped};

/// Accepts and serves other brokers' connections until `stopping`, then waits for them to end.
pub(super) async fn run(
    listener: TcpListener,
    shared: Arc<Shared>,
    mut stopping: watch::Receiver<bool>,
) {
    let registry = Arc::new(Registry::default());
    let places = Admission::with_places(shared.limits.connections_max);
    let mut connections = JoinSet::new();
    let stop = stopping.clone();
    let on_error = |error| logging::warn!(%error, "a broker's connection could not be accepted");
    while let Some((stream, address)) =
        next_connection(&listener, &mut connections, &mut stopping, on_error).await
    {
        let Some(mut place) = places.admit(address.ip()) else {
            logging::warn!(%address, "a broker's connection refused: too many");
            continue;
        };
        let shared = Arc::clone(&shared);
        let registry = Arc::clone(&registry);
        let stop = stop.clone();
        connections.spawn(async move {
            let ended = tokio::select! {
                biased;
                () = stopped(stop) => ConnectionError::Stopped,
                () = place.displaced() => ConnectionError::Displaced,
                ended = serve(stream, address, &mut place, &shared, &registry) => ended,
            };
            // Log at debug level, since this runs for every attempt. The dialling broker logs the
            // reason once.
            logging::debug!(%address, why = %ended, "a broker's connection ended");
            drop(place);
        });
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn serve(
    stream: TcpStream,
    address: SocketAddr,
    place: &mut Place,
    shared: &Arc<Shared>,
    registry: &Arc<Registry>,
) -> ConnectionError {
    let time_max = shared.limits.connect_time_max;
    let opened = timeout(time_max, open(stream, shared, registry)).await;
    let opened = match opened {
        Ok(Ok(opened)) => opened,
        Ok(Err(error)) => return error,
        Err(_) => return ConnectionError::NotOpened(time_max),
    };
    if !place.keep() {
        return ConnectionError::Displaced;
    }
    let Opened {
        peer,
        reader,
        writer,
        turn,
    } = opened;
    let Some(mut turn) = turn else {
        let served = joining::serve(reader, writer, peer, &*shared.inbox).await;
        return served.err().unwrap_or(ConnectionError::Closed);
    };
    logging::debug!(peer, %address, "a broker connected");
    let limits = &shared.limits;
    let (answers, done) = mpsc::channel(limits.requests_in_flight_max.max(1));
    let (busy, refused) = mpsc::channel(limits.requests_in_flight_max.max(1));
    let ended = tokio::select! {
        biased;
        () = turn.replaced() => return ConnectionError::Replaced,
        ended = read_frames(reader, peer, shared, answers, busy) => ended,
        ended = write_answers(writer, shared, done, refused) => ended,
    };
    match ended {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

struct Opened {
    peer: i32,
    reader: FrameReader,
    writer: FrameWriter,
    /// The right to deliver the peer's messages. `None` for a [`joining`] peer, which does not
    /// replace the connection of a running broker.
    turn: Option<Turn>,
}

/// Reads the peer's hello. Rejects a sender whose TLS certificate is not that of its broker id.
pub(super) async fn hear_hello(
    stream: TcpStream,
    tls: Option<&PeerTls>,
    limits: &Limits,
) -> Result<(FrameReader, FrameWriter, Received<Hello>), ConnectionError> {
    stream.set_nodelay(true)?;
    let stream = match tls {
        Some(tls) => tls.acceptor.accept(stream).await?,
        None => Stream::Plain(stream),
    };
    let certificate = stream.certificate().cloned();
    let (mut reader, mut writer) = halves(stream, limits);
    let hello = Hello::decode(reader.next_handshake().await?)?;
    if let Received::Known(Hello {
        sender, protocol, ..
    }) = &hello
        && tls.is_some()
        && !certificate.is_some_and(|shown| PeerTls::is_of_broker(&shown, sender.node_id))
    {
        let reason = format!("the certificate is not that of broker {}", sender.node_id);
        writer
            .write_pieces([Verdict::Refused(reason.clone()).encode(*protocol)].into())
            .await?;
        return Err(ConnectionError::Refused(reason));
    }
    Ok((reader, writer, hello))
}

async fn open(
    stream: TcpStream,
    shared: &Shared,
    registry: &Arc<Registry>,
) -> Result<Opened, ConnectionError> {
    let (reader, mut writer, hello) =
        hear_hello(stream, shared.tls.as_ref(), &shared.limits).await?;
    let checked = check_peer(&hello, &shared.identity(), |broker| {
        shared.inbox.directory_of(broker)
    });
    let verdict = match (&hello, checked) {
        (Received::Known(hello), Ok(())) if hello.protocol == Protocol::Earlier => {
            shared.inbox.check_earlier(hello.sender.node_id)
        }
        (_, Ok(())) => Verdict::Accepted,
        (_, Err(refusal @ Refusal::OtherDirectory(_))) => Verdict::Disowned(refusal.to_string()),
        (_, Err(refusal)) => Verdict::Refused(refusal.to_string()),
    };
    let protocol = hello.protocol();
    let (Received::Known(Hello { sender, .. }), Verdict::Accepted) = (hello, &verdict) else {
        writer
            .write_pieces([verdict.encode(protocol)].into())
            .await?;
        return Err(ConnectionError::Refused(format!("{verdict:?}")));
    };
    // Send the verdict only after the peer's older connection has stopped delivering, so that
    // messages from two connections never interleave.
    let peer = sender.node_id;
    let turn = match sender.directory_id == joining::DIRECTORY_ID {
        true => None,
        false => Some(registry.replace(peer).await),
    };
    writer
        .write_pieces([verdict.encode(protocol)].into())
        .await?;
    Ok(Opened {
        peer,
        reader,
        writer,
        turn,
    })
}

async fn read_frames(
    mut reader: FrameReader,
    from: i32,
    shared: &Arc<Shared>,
    answers: mpsc::Sender<(u64, Answer)>,
    busy: mpsc::Sender<u64>,
) -> Result<std::convert::Infallible, ConnectionError> {
    // Dropping this set cancels the requests when the connection ends, as no response can be sent.
    let mut requests = JoinSet::new();
    loop {
        match reader.next().await? {
            Frame::Raft(messages) => shared.inbox.raft(from, messages),
            Frame::ShardHeartbeat(mark) => shared.inbox.shard_heartbeat(from, mark),
            Frame::Request {
                correlation_id,
                payload,
            } => {
                while requests.try_join_next().is_some() {}
                match answers.clone().try_reserve_owned() {
                    Ok(place) => {
                        let reply = Reply {
                            correlation_id,
                            place: Some(place),
                        };
                        requests.spawn(handle(Arc::clone(shared), from, payload, reply));
                    }
                    Err(_) => busy
                        .try_send(correlation_id)
                        .map_err(|_| ConnectionError::TooManyRequests)?,
                }
            }
            // Deliver an empty batch, so that the inbox registers an idle peer as alive.
            Frame::Ping => shared.inbox.raft(from, Vec::new()),
            Frame::Answer { .. } => return Err(ConnectionError::Direction("answers")),
        }
    }
}

async fn handle(shared: Arc<Shared>, from: i32, payload: Bytes, mut reply: Reply) {
    let answer = shared.inbox.request(from, payload).await;
    let bytes = answer.len();
    if bytes + OVERHEAD_BYTES_MAX > shared.limits.frame_bytes_max {
        logging::error!(peer = from, bytes, "an answer is too large to be sent");
        return;
    }
    reply.send(Answer::Done(answer));
}

/// A slot in the response channel, reserved before a request is handled so that responding never
/// waits. If it is dropped without a response, as after a panic, it sends `Answer::Failed`.
struct Reply {
    correlation_id: u64,
    place: Option<mpsc::OwnedPermit<(u64, Answer)>>,
}

impl Reply {
    fn send(&mut self, answer: Answer) {
        if let Some(place) = self.place.take() {
            place.send((self.correlation_id, answer));
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.send(Answer::Failed);
    }
}

async fn write_answers(
    mut writer: FrameWriter,
    shared: &Shared,
    mut done: mpsc::Receiver<(u64, Answer)>,
    mut refused: mpsc::Receiver<u64>,
) -> Result<std::convert::Infallible, ConnectionError> {
    loop {
        let next = async {
            tokio::select! {
                Some((correlation_id, answer)) = done.recv() => Frame::Answer { correlation_id, answer },
                Some(correlation_id) = refused.recv() => Frame::Answer { correlation_id, answer: Answer::Busy },
                // Both channels are closed: the reader has ended, and this task is about to end.
                else => std::future::pending().await,
            }
        };
        let frame = match timeout(shared.limits.ping_interval, next).await {
            Ok(frame) => frame,
            Err(_) => Frame::Ping,
        };
        writer.write(&[frame]).await?;
    }
}

/// Tracks which connection of each broker may deliver its messages.
#[derive(Default)]
struct Registry {
    slots: Mutex<Slots>,
}

#[derive(Default)]
struct Slots {
    by_peer: HashMap<i32, Slot>,
    next_generation: u64,
}

struct Slot {
    generation: u64,
    /// Dropping this notifies the slot's connection that it has been replaced.
    _replace: oneshot::Sender<()>,
    /// Has a single permit. Only the connection that holds it may deliver messages.
    turns: Arc<Semaphore>,
}

/// Held by the connection that delivers a broker's messages.
struct Turn {
    registry: Arc<Registry>,
    peer: i32,
    generation: u64,
    replaced: oneshot::Receiver<()>,
    permit: Option<OwnedSemaphorePermit>,
}

impl Registry {
    fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the peer's current connection, if any, and waits until it has ended.
    async fn replace(self: &Arc<Self>, peer: i32) -> Turn {
        let (mut turn, turns) = self.register(peer);
        // The semaphore is never closed, so this cannot fail.
        turn.permit = turns.acquire_owned().await.ok();
        turn
    }

    fn register(self: &Arc<Self>, peer: i32) -> (Turn, Arc<Semaphore>) {
        let (replace, replaced) = oneshot::channel();
        let mut slots = self.slots();
        let generation = slots.next_generation;
        slots.next_generation += 1;
        let turns = match slots.by_peer.get(&peer) {
            Some(slot) => Arc::clone(&slot.turns),
            None => Arc::new(Semaphore::new(1)),
        };
        let slot = Slot {
            generation,
            _replace: replace,
            turns: Arc::clone(&turns),
        };
        slots.by_peer.insert(peer, slot);
        let turn = Turn {
            registry: Arc::clone(self),
            peer,
            generation,
            replaced,
            permit: None,
        };
        (turn, turns)
    }
}

impl Turn {
    async fn replaced(&mut self) {
        // Nothing is ever sent on this channel: the signal is that its sender is dropped.
        drop((&mut self.replaced).await);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        // A connection that never got the permit keeps the slot in place, so that the next one
        // waits on the same semaphore.
        if self.permit.is_none() {
            return;
        }
        let mut slots = self.registry.slots();
        let newest = slots.by_peer.get(&self.peer);
        if newest.is_some_and(|slot| slot.generation == self.generation) {
            slots.by_peer.remove(&self.peer);
        }
    }
}
