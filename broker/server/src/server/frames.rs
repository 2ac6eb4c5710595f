//! Splits the bytes that a connection receives into frames.
//!
//! Buffers grow in proportion to the bytes that have arrived, never to the size that a client
//! announces. Small frames and the beginning of a large frame share one buffer. A large frame then
//! gets its own buffer, which grows in steps up to exactly the frame's size. In total, the steps
//! copy little more than the frame's size.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use streamgauge_protocol::frame::{self, FRAME_SIZE_BYTES, FrameError};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The largest frame, with its size field, that counts as small.
pub const SMALL_FRAME_BYTES: usize = 32 * 1024;

/// Bytes read from the socket at once while no large frame is being received.
const READ_BYTES: usize = 16 * 1024;

/// The factor by which a large frame's buffer grows at each step.
const LARGE_GROWTH: usize = 4;

/// Bytes that have been received but not yet taken as frames.
pub struct FrameBuffer {
    frame_bytes_max: usize,
    received: BytesMut,
    large: Option<Large>,
    bytes_total: u64,
}

/// A large frame that has arrived in part.
struct Large {
    frame_bytes: usize,
    bytes: Vec<u8>,
}

/// The next frame, as far as it has arrived.
pub struct NextFrame<'a> {
    /// Size of the whole frame, with its size field.
    pub frame_bytes: usize,
    /// Bytes that have arrived, without the size field.
    pub start: &'a [u8],
}

impl NextFrame<'_> {
    pub fn is_small(&self) -> bool {
        self.frame_bytes <= SMALL_FRAME_BYTES
    }

    pub fn is_whole(&self) -> bool {
        FRAME_SIZE_BYTES + self.start.len() >= self.frame_bytes
    }
}

impl FrameBuffer {
    /// Creates a buffer for frames of up to `frame_bytes_max`, excluding the size field.
    pub fn new(frame_bytes_max: usize) -> Self {
        Self {
            frame_bytes_max,
            received: BytesMut::new(),
            large: None,
            bytes_total: 0,
        }
    }

    /// Changes the maximum frame size, from the next frame on.
    pub fn limit(&mut self, frame_bytes_max: usize) {
        self.frame_bytes_max = frame_bytes_max;
    }

    /// Bytes received since the connection began.
    pub fn bytes_total(&self) -> u64 {
        self.bytes_total
    }

    /// Whether no byte of the next frame has arrived.
    pub fn is_empty(&self) -> bool {
        self.large.is_none() && self.received.is_empty()
    }

    /// The next frame, once its size is known.
    pub fn next(&self) -> Result<Option<NextFrame<'_>>, FrameError> {
        if let Some(large) = &self.large {
            return Ok(Some(NextFrame {
                frame_bytes: large.frame_bytes,
                start: large.bytes.get(FRAME_SIZE_BYTES..).unwrap_or_default(),
            }));
        }
        let Some((size, rest)) = self.received.split_first_chunk::<FRAME_SIZE_BYTES>() else {
            return Ok(None);
        };
        let body_bytes = frame::frame_bytes(*size, self.frame_bytes_max)?;
        Ok(Some(NextFrame {
            frame_bytes: FRAME_SIZE_BYTES + body_bytes,
            start: rest.get(..body_bytes).unwrap_or(rest),
        }))
    }

    /// Returns the buffer size that the next frame needs before more of it can be read, or `None`
    /// while its buffer has room. The frame must be a large one.
    pub fn buffer_wanted(&self, frame_bytes: usize) -> Option<usize> {
        let (bytes, room) = match &self.large {
            Some(large) => (large.bytes.len(), large.bytes.capacity()),
            None => (self.received.len(), SMALL_FRAME_BYTES),
        };
        (bytes >= room).then(|| room.saturating_mul(LARGE_GROWTH).min(frame_bytes))
    }

    /// Gives the next frame, which must be a large one, a buffer of `buffer_bytes`.
    pub fn grow_large(&mut self, frame_bytes: usize, buffer_bytes: usize) {
        let received = &mut self.received;
        let large = self.large.get_or_insert_with(|| {
            let mut bytes = Vec::with_capacity(buffer_bytes);
            bytes.extend_from_slice(&received.split_to(received.len().min(frame_bytes)));
            Large { frame_bytes, bytes }
        });
        let missing = buffer_bytes.saturating_sub(large.bytes.len());
        large.bytes.reserve_exact(missing);
    }

    /// Removes and returns the next frame, which must be complete, without its size field.
    pub fn take(&mut self, frame_bytes: usize) -> Bytes {
        let mut frame = match self.large.take() {
            Some(large) => Bytes::from(large.bytes),
            None => {
                let bytes = frame_bytes.min(self.received.len());
                self.received.split_to(bytes).freeze()
            }
        };
        frame.advance(FRAME_SIZE_BYTES.min(frame.len()));
        frame
    }

    /// Reads the bytes that are available, as far as there is room, and returns their number. Safe
    /// to cancel.
    pub async fn read(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<usize> {
        let count = match &mut self.large {
            Some(large) => {
                // The buffer may be larger than requested, so limit the read to this frame.
                let end = large.bytes.capacity().min(large.frame_bytes);
                let room = end.saturating_sub(large.bytes.len());
                stream.read_buf(&mut (&mut large.bytes).limit(room)).await?
            }
            None => {
                self.received.reserve(READ_BYTES);
                stream.read_buf(&mut self.received).await?
            }
        };
        self.bytes_total += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAME_BYTES_MAX: usize = 100 << 20;

    fn frame_of(body_bytes: usize) -> Vec<u8> {
        let size = i32::try_from(body_bytes).unwrap();
        let body = (0..body_bytes).map(|at| (at % 251) as u8);
        size.to_be_bytes().into_iter().chain(body).collect()
    }

    /// Reads as a connection does that gets all the memory it wants.
    async fn receive(buffer: &mut FrameBuffer, mut stream: &[u8]) -> Vec<Bytes> {
        let mut frames = Vec::new();
        loop {
            let next = buffer.next().unwrap();
            if let Some(next) = next {
                let (frame_bytes, is_small) = (next.frame_bytes, next.is_small());
                if next.is_whole() {
                    frames.push(buffer.take(frame_bytes));
                    continue;
                }
                if !is_small && let Some(wanted) = buffer.buffer_wanted(frame_bytes) {
                    buffer.grow_large(frame_bytes, wanted);
                }
            }
            if buffer.read(&mut stream).await.unwrap() == 0 {
                return frames;
            }
        }
    }

    #[tokio::test]
    async fn frames_of_all_sizes_come_out_as_they_were_sent() {
        let sizes = [
            1,
            SMALL_FRAME_BYTES - FRAME_SIZE_BYTES,
            SMALL_FRAME_BYTES - FRAME_SIZE_BYTES + 1,
            7,
            LARGE_GROWTH * SMALL_FRAME_BYTES,
            3 << 20,
            2,
        ];
        let stream: Vec<u8> = sizes.iter().flat_map(|size| frame_of(*size)).collect();
        let mut buffer = FrameBuffer::new(FRAME_BYTES_MAX);
        let frames = receive(&mut buffer, &stream).await;
        assert_eq!(frames.len(), sizes.len());
        for (frame, size) in frames.iter().zip(sizes) {
            assert!(frame[..] == frame_of(size)[FRAME_SIZE_BYTES..], "{size}");
        }
        assert!(buffer.is_empty());
        assert_eq!(buffer.bytes_total(), stream.len() as u64);
    }

    #[tokio::test]
    async fn room_is_made_for_what_has_come_and_not_for_what_is_announced() {
        let announced = i32::try_from(FRAME_BYTES_MAX).unwrap().to_be_bytes();
        let mut buffer = FrameBuffer::new(FRAME_BYTES_MAX);
        receive(&mut buffer, &announced).await;
        receive(&mut buffer, &[0; SMALL_FRAME_BYTES / 2]).await;
        assert!(buffer.large.is_none());
        assert!(buffer.received.capacity() <= 2 * SMALL_FRAME_BYTES);
        receive(&mut buffer, &vec![0; 300 * 1024]).await;
        let large = buffer.large.as_ref().unwrap();
        assert!(large.bytes.capacity() <= LARGE_GROWTH * large.bytes.len());
    }

    #[test]
    fn a_size_beyond_the_limit_is_refused_before_anything_else_comes() {
        let mut buffer = FrameBuffer::new(100);
        buffer.received.put_i32(101);
        assert!(buffer.next().is_err());
    }
}
