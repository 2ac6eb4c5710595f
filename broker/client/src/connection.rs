//! A connection to a broker: sends and receives frames, one request at a time.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use streamgauge_protocol::codec::Request;
use streamgauge_protocol::frame::{FRAME_SIZE_BYTES, decode_response, encode_request, frame_bytes};
use streamgauge_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use streamgauge_protocol::versions;
use streamgauge_transport::tls::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use super::ClientOptions;
use super::error::{ClientError, check};

/// Answers larger than this end the connection. Fetches ask for far less.
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;
const CLOSED: &str =
    "the broker has closed the connection; if it needs TLS or a login, use --command-config";
const READ_BYTES: usize = 64 * 1024;
/// A version that every Kafka broker since 0.10 answers.
const API_VERSIONS_VERSION: i16 = 0;

#[derive(Debug)]
pub struct Connection {
    address: String,
    stream: Stream,
    /// Shortly before the broker ends the session.
    usable_until: Option<Instant>,
    client_id: String,
    next_correlation_id: i32,
    /// Lowest and highest version of each API that the broker serves.
    served: HashMap<i16, (i16, i16)>,
    input: BytesMut,
}

impl Connection {
    /// Connects, learns which versions the broker serves, and logs in.
    pub async fn open(address: &str, options: &ClientOptions) -> Result<Connection, ClientError> {
        let time_max = options.request_timeout;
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
                stream,
                client_id: options.client_id.clone(),
                next_correlation_id: 0,
                served: HashMap::new(),
                input: BytesMut::new(),
            };
            connection.negotiate(time_max).await?;
            if let Some(login) = &options.security.login {
                let begun = Instant::now();
                let lifetime = login.on(&mut connection, time_max).await?;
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

    /// Sends `request` in the highest version that both sides speak, at most `version_max`, and
    /// waits for its answer. After an error, or if the future is dropped, the connection must not
    /// be used again.
    pub async fn call<R: Request>(
        &mut self,
        request: &R,
        version_max: i16,
        time_max: Duration,
    ) -> Result<R::Response, ClientError> {
        let (api, version) = self.version_of::<R>(version_max)?;
        self.exchange(api, version, request, time_max).await
    }

    /// Sends a request that is not answered: a produce request with acks=0.
    pub async fn send<R: Request>(
        &mut self,
        request: &R,
        version_max: i16,
    ) -> Result<(), ClientError> {
        let (_, version) = self.version_of::<R>(version_max)?;
        self.write(version, request).await.map(|_| ())
    }

    fn version_of<R: Request>(&self, version_max: i16) -> Result<(&'static str, i16), ClientError> {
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
        // Brokers do not tell the versions of Streamgauge's own APIs.
        let (served_min, served_max) = match self.served.get(&R::KEY) {
            Some(served) => *served,
            None if !api.is_advertised => (api.min, api.max),
            None => return Err(unsupported()),
        };
        // This uses the message crate's limit and not `codec_max`, which includes versions that
        // only `newer` can read and the client cannot write.
        let version = served_max
            .min(api.max)
            .min(R::VERSIONS.max)
            .min(version_max);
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
            let correlation_id = self.write(version, request).await?;
            let frame = self.read_frame().await?;
            let (answered, response) =
                decode_response(frame, version).map_err(|source| ClientError::Frame {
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

    async fn write<R: Request>(&mut self, version: i16, request: &R) -> Result<i32, ClientError> {
        let correlation_id = self.next_correlation_id;
        self.next_correlation_id = self.next_correlation_id.wrapping_add(1);
        let frame = encode_request(correlation_id, &self.client_id, version, request).map_err(
            |source| ClientError::Frame {
                address: self.address.clone(),
                source,
            },
        )?;
        let written = self.stream.write_all(&frame).await;
        written
            .and(self.stream.flush().await)
            .map_err(|source| self.failed(source))?;
        Ok(correlation_id)
    }

    async fn read_frame(&mut self) -> Result<Bytes, ClientError> {
        self.fill(FRAME_SIZE_BYTES).await?;
        let size = self.input.split_to(FRAME_SIZE_BYTES);
        let mut size_bytes = [0; FRAME_SIZE_BYTES];
        size_bytes.copy_from_slice(&size);
        let size =
            frame_bytes(size_bytes, RESPONSE_BYTES_MAX).map_err(|source| ClientError::Frame {
                address: self.address.clone(),
                source,
            })?;
        self.fill(size).await?;
        Ok(self.input.split_to(size).freeze())
    }

    /// Reads until `bytes` are there. Memory grows with what arrives, not with what is announced.
    async fn fill(&mut self, bytes: usize) -> Result<(), ClientError> {
        while self.input.len() < bytes {
            self.input.reserve(READ_BYTES);
            match self.stream.read_buf(&mut self.input).await {
                Ok(0) => {
                    return Err(self.failed(io::Error::new(io::ErrorKind::UnexpectedEof, CLOSED)));
                }
                Ok(_) => {}
                Err(source) => return Err(self.failed(source)),
            }
        }
        Ok(())
    }

    fn failed(&self, source: io::Error) -> ClientError {
        failure(&self.address, source)
    }
}

fn failure(address: &str, source: io::Error) -> ClientError {
    match source.kind() {
        // One side has refused the other's certificate, and would do so again.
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
