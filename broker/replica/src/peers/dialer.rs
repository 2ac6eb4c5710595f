//! The outgoing connection that this broker keeps open to a peer, for everything it sends there.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_process::backoff::Backoff;
use streamgauge_process::logging;
use streamgauge_transport::tls::{PeerTls, Stream};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::connection::{ConnectionError, FrameReader, FrameWriter, halves};
use super::frame::Frame;
use super::handshake::{Hello, Protocol, Received, Verdict};
use super::link::Link;
use super::{Limits, Shared, stopped};

pub(super) struct Dialer {
    pub link: Arc<Link>,
    pub shared: Arc<Shared>,
    /// The peer's address; `None` while there is no peer of this id.
    pub address: watch::Receiver<Option<String>>,
    pub stopping: watch::Receiver<bool>,
}

impl Dialer {
    /// Keeps the connection open until told to stop.
    pub async fn run(mut self) {
        let link = Arc::clone(&self.link);
        let shared = Arc::clone(&self.shared);
        let stopping = self.stopping.clone();
        tokio::select! {
            biased;
            () = stopped(stopping) => {}
            () = report_dropped(&link, &shared) => {}
            () = self.dial() => {}
        }
        lose(&link, &shared);
        let dropped = link.take_dropped();
        if !dropped.is_empty() {
            shared.inbox.unreachable(link.peer, dropped);
        }
    }

    /// Keeps dialling the peer. Returns when the sender of the `address` channel is dropped.
    async fn dial(&mut self) {
        let limits = &self.shared.limits;
        let mut backoff = Backoff::new(limits.redial_wait_min, limits.redial_wait_max);
        // The last error logged, so that a long outage gives one log line, not one per second.
        let mut logged: Option<String> = None;
        loop {
            let address = self.address.borrow_and_update().clone();
            let Some(address) = address else {
                match self.address.changed().await {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            };
            let begun = Instant::now();
            let ended = tokio::select! {
                ended = converse(&self.link, &self.shared, &address) => ended,
                changed = self.address.changed() => {
                    lose(&self.link, &self.shared);
                    backoff.reset();
                    logged = None;
                    match changed {
                        Ok(()) => continue,
                        Err(_) => return,
                    }
                }
            };
            let was_connected = lose(&self.link, &self.shared);
            // Reset the backoff only after a lasting connection. One that closes at once, as with
            // two brokers of the same id, counts as a failed attempt.
            if was_connected && begun.elapsed() >= limits.silence_max {
                backoff.reset();
                logged = None;
            }
            let why = ended.to_string();
            let peer = self.link.peer;
            if logged.as_ref() != Some(&why) {
                logging::warn!(peer, %address, %why, was_connected, "no connection to a broker");
                logged = Some(why);
            }
            // Add jitter, so that brokers that lost the same peer do not all reconnect at once.
            let wait = backoff.next_wait_with_jitter(Uuid::new_v4().as_u64_pair().1);
            // An address change ends the wait early, and is handled at the top of the loop.
            drop(timeout(wait, changed(&mut self.address)).await);
        }
    }
}

/// Waits for an address change, and leaves it marked as unseen for the next check.
async fn changed(address: &mut watch::Receiver<Option<String>>) {
    if address.changed().await.is_ok() {
        address.mark_changed();
    }
}

async fn report_dropped(link: &Link, shared: &Shared) {
    loop {
        let groups = link.next_dropped().await;
        shared.inbox.unreachable(link.peer, groups);
    }
}

fn lose(link: &Link, shared: &Shared) -> bool {
    let was_connected = link.disconnect();
    if was_connected {
        shared.inbox.disconnected(link.peer);
    }
    was_connected
}

/// Opens the connection and uses it until it ends.
async fn converse(link: &Link, shared: &Shared, address: &str) -> ConnectionError {
    let time_max = shared.limits.connect_time_max;
    let opened = timeout(time_max, open(link.peer, shared, address)).await;
    let (reader, writer) = match opened {
        Ok(Ok(halves)) => halves,
        Ok(Err(error)) => return error,
        Err(_) => return ConnectionError::NotOpened(time_max),
    };
    logging::info!(peer = link.peer, %address, "connected to a broker");
    link.connect();
    shared.inbox.connected(link.peer);
    let ended = tokio::select! {
        ended = read_answers(reader, link) => ended,
        ended = write_queued(writer, link, shared.limits.ping_interval) => ended,
    };
    match ended {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

async fn open(
    peer: i32,
    shared: &Shared,
    address: &str,
) -> Result<(FrameReader, FrameWriter), ConnectionError> {
    let mut hello = Hello {
        sender: shared.identity(),
        target: peer,
        protocol: Protocol::Current,
    };
    let (tls, limits) = (shared.tls.as_ref(), &shared.limits);
    let (reader, writer, verdict) = match greet(&hello, address, tls, limits).await {
        Err(error) if error.wants_earlier_protocol() => {
            if let Verdict::Refused(reason) | Verdict::Disowned(reason) =
                shared.inbox.check_earlier(peer)
            {
                return Err(ConnectionError::Release(reason));
            }
            hello.protocol = Protocol::Earlier;
            greet(&hello, address, tls, limits).await?
        }
        greeted => greeted?,
    };
    match verdict {
        Verdict::Accepted => Ok((reader, writer)),
        Verdict::Refused(reason) => Err(ConnectionError::Refused(reason)),
        Verdict::Disowned(reason) => {
            shared.inbox.disowned(peer, &reason);
            Err(ConnectionError::Refused(reason))
        }
    }
}

/// Connects to a peer, sends `hello` and reads the peer's verdict.
pub(super) async fn greet(
    hello: &Hello,
    address: &str,
    tls: Option<&PeerTls>,
    limits: &Limits,
) -> Result<(FrameReader, FrameWriter, Verdict), ConnectionError> {
    let stream = TcpStream::connect(address).await?;
    // Disable Nagle's algorithm: frames are written whole, so waiting would only delay them.
    stream.set_nodelay(true)?;
    let stream = match tls {
        Some(tls) => tls.connect(hello.target, stream).await?,
        None => Stream::Plain(stream),
    };
    let (mut reader, mut writer) = halves(stream, limits);
    writer.write_pieces([hello.encode()].into()).await?;
    match Verdict::decode(reader.next_handshake().await?, hello.protocol)? {
        Received::Known(verdict) => Ok((reader, writer, verdict)),
        Received::OtherVersion(version) => Err(ConnectionError::Version(version)),
    }
}

async fn read_answers(
    mut reader: FrameReader,
    link: &Link,
) -> Result<std::convert::Infallible, ConnectionError> {
    loop {
        match reader.next().await? {
            Frame::Answer {
                correlation_id,
                answer,
            } => link.answered(correlation_id, answer),
            Frame::Ping => {}
            Frame::Raft(_) => return Err(ConnectionError::Direction("raft messages")),
            Frame::ShardHeartbeat(_) => return Err(ConnectionError::Direction("pulses")),
            Frame::Request { .. } => return Err(ConnectionError::Direction("requests")),
        }
    }
}

async fn write_queued(
    mut writer: FrameWriter,
    link: &Link,
    ping_interval: Duration,
) -> Result<std::convert::Infallible, ConnectionError> {
    loop {
        let frames = match timeout(ping_interval, link.next_frames()).await {
            Ok(frames) => frames,
            Err(_) => vec![Frame::Ping],
        };
        writer.write(&frames).await?;
    }
}
