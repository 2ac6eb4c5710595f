//! A connection to a broker: sends and receives frames, one request at a time.
//!
//! Before a request, it waits until any quota throttle has ended. For a `Client`, it also
//! reconnects if the broker has closed the socket or the SASL session is about to expire.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use streamgauge_protocol::codec::Request;
use streamgauge_protocol::frame::{
    FRAME_SIZE_BYTES, decode_checked_response, encode_request, frame_bytes,
};
use streamgauge_protocol::memory::{self, BUDGET, UNRESERVED_BYTES_MAX};
use streamgauge_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use streamgauge_protocol::versions;
use streamgauge_security::Secret;
use streamgauge_transport::tls::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use super::ClientOptions;
use super::error::{ClientError, check};
use super::throttle;
use super::transport::Transport;

/// A larger response than this fails the connection. Fetches request far less.
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;
const CLOSED: &str = "the broker has closed the connection; help: if it needs TLS or a \
 login, use --command-config; \
     `streamgauge user --help` shows such a file";
const READ_BYTES: usize = 64 * 1024;
/// The maximum buffer allocated for a response before its data arrives.
const RESERVE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How long a large response waits for working memory when the client runs inside a broker. This is
/// shorter than the request timeouts.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);
/// The ApiVersions version to send, which every Kafka broker since 0.10 supports.
const API_VERSIONS_VERSION: i16 = 0;
/// Brokers that support this Produce version expect the client to throttle itself (KIP-219). Older
/// ones delay the response instead.
const PRODUCE_VERSION_WITH_PAUSES: i16 = 6;
/// A connection that has been idle for longer is not reused. Load balancers silently drop idle
/// connections, Azure's after four minutes.
const IDLE_TIME_MAX: Duration = Duration::from_mins(3);
/// After this idle time, yield to the runtime first, so that it can notice a closed socket.
const IDLE_TIME_MIN: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub struct Connection {
    address: String,
    link: Link,
    /// The time at which to reconnect, shortly before the SASL session expires.
    usable_until: Option<Instant>,
    client_id: String,
    next_correlation_id: i32,
    /// Lowest and highest version of each API that the broker serves.
    served: HashMap<i16, (i16, i16)>,
    reuse: Reuse,
}

/// The state that determines whether and when a socket can be used for another request.
#[derive(Debug, Default)]
struct Reuse {
    /// The options for reconnecting. `None` for a connection through a `Transport`.
    options: Option<Box<ClientOptions>>,
    /// The time of the last request or response after ApiVersions.
    used_at: Option<Instant>,
    /// The end of the quota throttle that the last response imposed.
    paused_until: Option<Instant>,
}

#[derive(Debug)]
enum Link {
    /// A socket, and the bytes that have been read ahead from it.
    Socket(Stream, BytesMut),
    /// A `Transport` and the id of the target broker, or `None` for any broker.
    Direct(Arc<dyn Transport>, Option<i32>),
}

impl Connection {
    /// Creates a connection through `transport`, whose brokers are assumed to support all API
    /// versions that this client does.
    pub fn through(
        transport: Arc<dyn Transport>,
        broker: Option<i32>,
        options: &ClientOptions,
    ) -> Connection {
        Connection {
            address: broker.map_or("this broker".to_owned(), |id| format!("broker {id}")),
            link: Link::Direct(transport, broker),
            usable_until: None,
            client_id: options.client_id.clone(),
            next_correlation_id: 0,
            served: HashMap::new(),
            reuse: Reuse::default(),
        }
    }

    /// Connects, negotiates API versions, and authenticates.
    pub async fn open(address: &str, options: &ClientOptions) -> Result<Connection, ClientError> {
        let time_max = options.request_timeout;
        let secret = match &options.security.login {
            Some(login) => login.secret().await?,
            None => Secret::default(),
        };
        let opening = async {
            let failed = |source| failure(address, source);
            let stream = TcpStream::connect(address).await.map_err(failed)?;
            stream.set_nodelay(true).map_err(failed)?;
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let stream = match &options.security.tls {
                Some(trust) => trust.connect(host, stream).await.map_err(failed)?,
                None => Stream::Plain(stream),
            };
            let mut connection = Connection {
                usable_until: None,
                address: address.to_owned(),
                link: Link::Socket(stream, BytesMut::new()),
                client_id: options.client_id.clone(),
                next_correlation_id: 0,
                served: HashMap::new(),
                reuse: Reuse {
                    options: Some(Box::new(options.clone())),
                    ..Reuse::default()
                },
            };
            connection.negotiate(time_max).await?;
            if let Some(login) = &options.security.login {
                let begun = Instant::now();
                let lifetime = login.on(&mut connection, &secret, time_max).await?;
                connection.usable_until =
                    lifetime.and_then(|lifetime| begun.checked_add(lifetime / 10 * 8));
            }
            Ok(connection)
        };
        match timeout(time_max, opening).await {
            Ok(opened) => opened,
            Err(_) => Err(ClientError::Timeout {
                address: address.to_owned(),
                api: "the connection",
                after: time_max,
            }),
        }
    }

    pub fn is_in_session(&self) -> bool {
        self.usable_until.is_none_or(|end| Instant::now() < end)
    }

    /// Returns the remaining quota throttle time, which delays the next request.
    pub fn throttle_time(&self) -> Duration {
        let until = self.reuse.paused_until;
        until.map_or(Duration::ZERO, |until| until - Instant::now())
    }

    /// Waits until any quota throttle has ended. Returns false if the broker has closed the
    /// connection, or a load balancer may have dropped it.
    pub async fn wait_until_ready(&mut self) -> bool {
        let idle_time = self.reuse.used_at.map_or(Duration::ZERO, |at| at.elapsed());
        let pause = self.throttle_time();
        let Link::Socket(stream, input) = &mut self.link else {
            return true;
        };
        if idle_time > IDLE_TIME_MIN {
            tokio::task::yield_now().await;
        }
        // Probe with a read, which between requests completes only if the connection has closed.
        let reading = stream.read_buf(input);
        let read = match pause.is_zero() {
            true => reading.now_or_never(),
            false => timeout(pause, reading).await.ok(),
        };
        !matches!(read, Some(Ok(0) | Err(_))) && idle_time + pause <= IDLE_TIME_MAX
    }

    /// Waits until any quota throttle has ended, and reconnects if the socket is no longer usable.
    async fn prepare(&mut self) -> Result<(), ClientError> {
        if !self.wait_until_ready().await || !self.is_in_session() {
            self.reopen().await?;
        }
        Ok(())
    }

    async fn reopen(&mut self) -> Result<(), ClientError> {
        if let Some(options) = &self.reuse.options {
            // Box the handshake, so that it does not enlarge the future of every request.
            *self = Box::pin(Connection::open(&self.address, options)).await?;
        }
        Ok(())
    }

    async fn negotiate(&mut self, time_max: Duration) -> Result<(), ClientError> {
        let response: ApiVersionsResponse = self
            .exchange(
                "ApiVersions",
                API_VERSIONS_VERSION,
                &ApiVersionsRequest::default(),
                time_max,
            )
            .await?;
        check(
            response.error_code,
            || format!("{}: ApiVersions", self.address),
            None,
        )?;
        self.served = response
            .api_keys
            .iter()
            .map(|api| (api.api_key, (api.min_version, api.max_version)))
            .collect();
        Ok(())
    }

    /// Sends `request` in the highest version that both sides support, at most `version_max`, and
    /// waits for its response. The timeout `time_max` starts after any quota throttle. After an
    /// error, or if the future is dropped, the connection must not be used again.
    pub async fn call<R: Request>(
        &mut self,
        request: &R,
        version_max: i16,
        time_max: Duration,
    ) -> Result<R::Response, ClientError> {
        let pause = self.throttle_time();
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        let (api, version) = self.version_of::<R>(version_max)?;
        let outcome = self.exchange(api, version, request, time_max).await;
        self.note_use();
        outcome
    }

    /// Like [`Connection::call`], but reconnects transparently. A mirror must not use this, since
    /// it has to notice a broker that may have restarted with a shorter log.
    pub(super) async fn call_or_reopen<R: Request>(
        &mut self,
        request: &R,
        version_max: i16,
        time_max: Duration,
    ) -> Result<R::Response, ClientError> {
        let (api, _) = self.version_of::<R>(version_max)?;
        self.prepare().await?;
        // Retry an idempotent request once, as the broker may close an idle socket at any moment.
        let may_repeat = self.reuse.used_at.is_some() && is_repeatable(api);
        match self.call(request, version_max, time_max).await {
            Err(ClientError::Io { .. }) if may_repeat => self.reopen().await?,
            outcome => return outcome,
        }
        self.call(request, version_max, time_max).await
    }

    fn note_use(&mut self) {
        self.reuse.used_at = self.reuse.options.as_ref().map(|_| Instant::now());
    }

    /// Sends a request that has no response: a produce request with `acks=0`.
    pub async fn send<R: Request>(
        &mut self,
        request: &R,
        version_max: i16,
    ) -> Result<(), ClientError> {
        self.prepare().await?;
        self.note_use();
        let (_, version) = self.version_of::<R>(version_max)?;
        let (_, frame) = self.encode(version, request)?;
        let sent = match &mut self.link {
            Link::Socket(stream, _) => write(stream, &frame).await,
            Link::Direct(transport, broker) => {
                let request = frame.slice(FRAME_SIZE_BYTES..);
                transport.call(*broker, request).await.map(drop)
            }
        };
        sent.map_err(|source| failure(&self.address, source))
    }

    pub(super) fn version_of<R: Request>(
        &self,
        version_max: i16,
    ) -> Result<(&'static str, i16), ClientError> {
        let Some(api) = versions::lookup(R::KEY) else {
            return Err(ClientError::Unsupported {
                address: self.address.clone(),
                api: "an API",
            });
        };
        let unsupported = || ClientError::Unsupported {
            address: self.address.clone(),
            api: api.name,
        };
        // Brokers do not advertise Streamgauge's own APIs, so assume this client's versions.
        let (served_min, served_max) = match self.served.get(&R::KEY) {
            Some(served) => *served,
            None if !api.is_advertised || matches!(self.link, Link::Direct(..)) => {
                (api.min, api.max)
            }
            None => return Err(unsupported()),
        };
        let version = served_max.min(api.max).min(version_max);
        if version < served_min.max(api.min) {
            return Err(unsupported());
        }
        Ok((api.name, version))
    }

    async fn exchange<R: Request>(
        &mut self,
        api: &'static str,
        version: i16,
        request: &R,
        time_max: Duration,
    ) -> Result<R::Response, ClientError> {
        let deadline = Instant::now() + time_max;
        let exchanging = async {
            let (correlation_id, frame) = self.encode(version, request)?;
            let frame = self.round_trip(frame).await?;
            let (answered, response) = decode_checked_response::<R>(frame.clone(), version)
                .map_err(|source| ClientError::Frame {
                    address: self.address.clone(),
                    source,
                })?;
            if answered != correlation_id {
                return Err(ClientError::Protocol {
                    address: self.address.clone(),
                    reason: format!(
                        "answered request {answered} instead of {correlation_id} ({api})"
                    ),
                });
            }
            let produce = self.served.get(&versions::PRODUCE);
            if produce.is_some_and(|(_, max)| *max >= PRODUCE_VERSION_WITH_PAUSES) {
                let pause = throttle::pause_in::<R>(api, version, frame);
                self.reuse.paused_until = (!pause.is_zero()).then(|| Instant::now() + pause);
            }
            Ok(response)
        };
        let result = timeout_at(deadline, exchanging).await;
        result.unwrap_or_else(|_| {
            Err(ClientError::Timeout {
                address: self.address.clone(),
                api,
                after: time_max,
            })
        })
    }

    /// Encodes a request, and returns its correlation id and frame.
    fn encode<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<(i32, Bytes), ClientError> {
        let correlation_id = self.next_correlation_id;
        self.next_correlation_id = self.next_correlation_id.wrapping_add(1);
        let frame = encode_request(correlation_id, &self.client_id, version, request).map_err(
            |source| ClientError::Frame {
                address: self.address.clone(),
                source,
            },
        )?;
        Ok((correlation_id, frame))
    }

    /// Sends a request frame, and returns the response without its length prefix.
    async fn round_trip(&mut self, frame: Bytes) -> Result<Bytes, ClientError> {
        let failed = |source| failure(&self.address, source);
        let (stream, input) = match &mut self.link {
            Link::Socket(stream, input) => (stream, input),
            Link::Direct(transport, broker) => {
                let request = frame.slice(FRAME_SIZE_BYTES..);
                return transport.call(*broker, request).await.map_err(failed);
            }
        };
        write(stream, &frame).await.map_err(failed)?;
        let size = read(stream, input, FRAME_SIZE_BYTES)
            .await
            .map_err(failed)?;
        let mut size_bytes = [0; FRAME_SIZE_BYTES];
        size_bytes.copy_from_slice(&size);
        let size =
            frame_bytes(size_bytes, RESPONSE_BYTES_MAX).map_err(|source| ClientError::Frame {
                address: self.address.clone(),
                source,
            })?;
        if size <= UNRESERVED_BYTES_MAX || BUDGET.limit() == usize::MAX {
            return read(stream, input, size).await.map_err(failed);
        }
        // Reserve twice the size, because callers copy a response's batches once.
        let reserved = timeout(MEMORY_WAIT_MAX, BUDGET.reserve(2 * size)).await;
        let reserved = reserved.unwrap_or_else(|_| Err(BUDGET.busy(2 * size)));
        let reserved = reserved.and_then(|it| memory::check_allocatable(2 * size).map(|()| it));
        let what = || format!("a response of {size} bytes from {}", self.address);
        let reserved = reserved.map_err(|shortage| ClientError::of_shortage(what(), shortage))?;
        input.reserve(size + READ_BYTES);
        let response = read(stream, input, size).await.map_err(failed)?;
        // Replace the large buffer, so that the connection does not keep it beyond the reservation.
        *input = BytesMut::from(&input[..]);
        Ok(memory::attach(response, reserved))
    }
}

/// Whether a request is idempotent, and so safe to resend if the broker may have processed it.
fn is_repeatable(api: &str) -> bool {
    const OTHERS: &str = "AddOffsetsToTxn AddPartitionsToTxn AlterShareGroupOffsets \
        ConsumerGroupDescribe EndTxn Fetch FindCoordinator Heartbeat Metadata OffsetCommit \
        OffsetFetch ShareGroupDescribe TxnOffsetCommit";
    api.starts_with("Describe") || api.starts_with("List") || OTHERS.split(' ').any(|it| it == api)
}

async fn write(stream: &mut Stream, frame: &[u8]) -> io::Result<()> {
    let written = stream.write_all(frame).await;
    written.and(stream.flush().await)
}

/// Reads the next `bytes`. Up to [`RESERVE_BYTES_MAX`] take one allocation. Beyond that, the buffer
/// doubles when it is full, so memory grows with what arrives, not with what is announced.
async fn read(stream: &mut Stream, input: &mut BytesMut, bytes: usize) -> io::Result<Bytes> {
    while input.len() < bytes {
        let end = bytes.min(RESERVE_BYTES_MAX.max(2 * input.len()));
        input.reserve(READ_BYTES.max(end - input.len()));
        while input.len() < end {
            if stream.read_buf(input).await? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, CLOSED));
            }
        }
    }
    Ok(input.split_to(bytes).freeze())
}

fn failure(address: &str, source: io::Error) -> ClientError {
    match source.kind() {
        // A rejected certificate would be rejected again, so return an error that is not retriable.
        io::ErrorKind::InvalidData => ClientError::Invalid {
            what: format!("TLS with {address}"),
            reason: source.to_string(),
        },
        _ => ClientError::Io {
            address: address.to_owned(),
            source,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    /// Returns the address of a server that sends `bytes` to its first client.
    async fn serve(bytes: Vec<u8>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await?;
            socket.write_all(&bytes).await?;
            socket.shutdown().await?;
            socket.read_to_end(&mut Vec::new()).await
        });
        address
    }

    async fn receiving(bytes: Vec<u8>) -> Stream {
        Stream::Plain(TcpStream::connect(serve(bytes).await).await.unwrap())
    }

    #[tokio::test]
    async fn a_huge_count_in_a_response_is_an_error() {
        // Size, correlation id, error code, and the count of APIs.
        let frame = vec![0, 0, 0, 10, 0, 0, 0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff];
        let mut connection = Connection {
            address: "mock".to_owned(),
            link: Link::Socket(receiving(frame).await, BytesMut::new()),
            usable_until: None,
            client_id: String::new(),
            next_correlation_id: 0,
            served: HashMap::new(),
            reuse: Reuse::default(),
        };
        let result = connection.negotiate(Duration::from_secs(60)).await;
        let error = result.unwrap_err().to_string();
        assert!(error.contains("count 2147483647 does not fit"), "{error}");
    }

    #[tokio::test]
    async fn a_response_larger_than_the_reservation_is_read_whole() {
        let sent = b"abc".repeat(RESERVE_BYTES_MAX / 2);
        let (mut stream, mut input) = (receiving(sent.clone()).await, BytesMut::new());
        for part in sent.chunks(sent.len() - 5) {
            assert!(read(&mut stream, &mut input, part.len()).await.unwrap() == part);
        }
    }

    #[tokio::test]
    async fn the_announced_size_is_reserved_up_to_a_limit() {
        let (mut stream, mut input) = (receiving(vec![1; 10]).await, BytesMut::new());
        let result = read(&mut stream, &mut input, RESPONSE_BYTES_MAX).await;
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(input.capacity(), RESERVE_BYTES_MAX);
    }
}
