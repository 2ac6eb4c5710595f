//! An open connection, from either side: turns bytes into frames and back.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use streamgauge_transport::tls::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::timeout;

use super::Limits;
use super::frame::{Frame, FrameError, LENGTH_BYTES, checked_length};
use super::handshake::{HANDSHAKE_BYTES_MAX, HandshakeError, Protocol, remedy};

/// The buffer space reserved for a read while waiting for a frame's length.
const READ_BYTES: usize = 16 * 1024;

/// Memory for frames up to this size is reserved at once, so that they are not copied while they
/// arrive. For larger frames, memory grows with the bytes received, not with the announced length.
const RESERVE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Maximum number of slices in one vectored write, which is Linux's limit.
const WRITE_SLICES_MAX: usize = 1024;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the other side closed the connection")]
    Closed,
    #[error("nothing was heard for {0:?}")]
    Silent(Duration),
    #[error("nothing could be written for {0:?}")]
    Stuck(Duration),
    #[error("it could not be opened within {0:?}")]
    NotOpened(Duration),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("the other side refused: {0}")]
    Refused(String),
    #[error("it speaks version {0} of the protocol{remedy}", remedy = remedy(*.0))]
    Version(u8),
    /// This broker is incompatible with the peer's release.
    #[error("{0}")]
    Release(String),
    #[error("{0} do not travel in this direction")]
    Direction(&'static str),
    #[error("more requests are under way than answers fit")]
    TooManyRequests,
    #[error("a newer connection of the same broker replaced it")]
    Replaced,
    #[error("all places were taken before the other side had said who it is")]
    Displaced,
    #[error("this broker stops")]
    Stopped,
}

impl ConnectionError {
    /// Whether the other side has answered a hello in [`Protocol::Earlier`].
    pub fn wants_earlier_protocol(&self) -> bool {
        matches!(self, Self::Version(version) if *version == Protocol::Earlier as u8)
    }

    pub fn is_of_first_release(&self) -> bool {
        matches!(self, Self::Version(version) if *version < Protocol::Earlier as u8)
    }
}

/// Splits a connection into its frame reader and frame writer.
pub(super) fn halves(stream: Stream, limits: &Limits) -> (FrameReader, FrameWriter) {
    let (reading, writing) = tokio::io::split(stream);
    let reader = FrameReader {
        stream: reading,
        received: BytesMut::new(),
        frame_bytes_max: limits.frame_bytes_max,
        silence_max: limits.silence_max,
    };
    let writer = FrameWriter {
        stream: writing,
        silence_max: limits.silence_max,
    };
    (reader, writer)
}

pub(super) struct FrameReader {
    stream: ReadHalf<Stream>,
    received: BytesMut,
    frame_bytes_max: usize,
    silence_max: Duration,
}

impl FrameReader {
    pub async fn next(&mut self) -> Result<Frame, ConnectionError> {
        let bytes = self.next_bytes(self.frame_bytes_max).await?;
        Ok(Frame::decode(bytes)?)
    }

    /// Reads a handshake message, and returns it without its length prefix.
    pub async fn next_handshake(&mut self) -> Result<Bytes, ConnectionError> {
        self.next_bytes(HANDSHAKE_BYTES_MAX).await
    }

    async fn next_bytes(&mut self, bytes_max: usize) -> Result<Bytes, ConnectionError> {
        let length = loop {
            match self.received.first_chunk::<LENGTH_BYTES>() {
                Some(length) => break checked_length(*length, bytes_max)?,
                None => self.read(READ_BYTES).await?,
            }
        };
        while self.received.len() < LENGTH_BYTES + length {
            // Reserve only the missing bytes, since reserving more would copy the frame again.
            let missing = LENGTH_BYTES + length - self.received.len();
            self.read(missing.min(RESERVE_BYTES_MAX)).await?;
        }
        self.received.advance(LENGTH_BYTES);
        Ok(self.received.split_to(length).freeze())
    }

    async fn read(&mut self, reserve_bytes: usize) -> Result<(), ConnectionError> {
        self.received.reserve(reserve_bytes);
        let reading = self.stream.read_buf(&mut self.received);
        match timeout(self.silence_max, reading).await {
            Ok(Ok(0)) => Err(ConnectionError::Closed),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(ConnectionError::Silent(self.silence_max)),
        }
    }
}

pub(super) struct FrameWriter {
    stream: WriteHalf<Stream>,
    silence_max: Duration,
}

impl FrameWriter {
    pub async fn write(&mut self, frames: &[Frame]) -> Result<(), ConnectionError> {
        let mut pieces = VecDeque::new();
        for frame in frames {
            pieces.extend(frame.encode()?);
        }
        self.write_pieces(pieces).await
    }

    /// Writes all pieces with as few system calls as the kernel allows, copying none.
    pub async fn write_pieces(
        &mut self,
        mut pieces: VecDeque<Bytes>,
    ) -> Result<(), ConnectionError> {
        while !pieces.is_empty() {
            let slices: Vec<IoSlice<'_>> = pieces
                .iter()
                .take(WRITE_SLICES_MAX)
                .map(|piece| IoSlice::new(piece))
                .collect();
            let writing = self.stream.write_vectored(&slices);
            // Use a timeout, since a live peer may stop reading and let its buffers fill up.
            let mut written = match timeout(self.silence_max, writing).await {
                Ok(Ok(0)) => return Err(ConnectionError::Closed),
                Ok(written) => written?,
                Err(_) => return Err(ConnectionError::Stuck(self.silence_max)),
            };
            while let Some(first) = pieces.front_mut() {
                if written < first.len() {
                    first.advance(written);
                    break;
                }
                written -= first.len();
                pieces.pop_front();
            }
        }
        let flushed = timeout(self.silence_max, self.stream.flush()).await;
        Ok(flushed.map_err(|_| ConnectionError::Stuck(self.silence_max))??)
    }
}
