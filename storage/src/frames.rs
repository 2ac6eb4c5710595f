//! Reads the frames (record batches and internal Raft entries) of a segment file.

use std::io;

use bytes::Bytes;
use streamgauge_protocol::batch::{BATCH_HEADER_BYTES, BATCH_PREFIX_BYTES, BatchHeader};

use crate::segment::{Segment, Source};

/// The maximum size of one read, unless a single frame is larger.
const READ_BYTES: usize = 256 * 1024;

/// The size of the first read of a frame of unknown size. Small frames need no second read.
const GUESSED_BYTES: usize = 4096;

/// For frames of at least this size, a system call per header is cheaper than mapping them.
const LARGE_BYTES: usize = 16 * 1024;

/// Reads the whole frame that starts at `position`.
pub fn frame_at(segment: &Segment, position: u64) -> io::Result<Bytes> {
    let frame = Frames::new(segment, position, GUESSED_BYTES).next()?;
    frame
        .map(|frame| frame.bytes())
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "no frame at this position"))
}

fn frame_size(bytes: &[u8]) -> Option<usize> {
    BatchHeader::parse(bytes)
        .ok()
        .map(|header| header.size_in_bytes())
}

/// Walks the frames of a segment from a position to its published end.
pub struct Frames<'a> {
    segment: &'a Segment,
    position: u64,
    /// The buffered bytes of the file, starting at `chunk_position`.
    chunk: Bytes,
    chunk_position: u64,
    read_bytes: usize,
    source: Source,
    /// True if the last frame from [`Frames::next_header`] had at least `LARGE_BYTES`.
    follows_large: bool,
}

/// A frame of a segment's file.
pub struct Frame {
    pub position: u64,
    pub header: BatchHeader,
    /// The memory that holds the frame, and usually its neighbours.
    chunk: Bytes,
    from: usize,
}

impl Frame {
    pub fn size(&self) -> usize {
        self.header.size_in_bytes()
    }

    pub fn prefix(&self) -> &[u8] {
        &self.chunk[self.from..self.from + BATCH_PREFIX_BYTES]
    }

    pub fn bytes(&self) -> Bytes {
        self.chunk.slice(self.from..self.from + self.size())
    }
}

/// Merges frames that are adjacent in memory into one slice, so that a response has few buffers.
#[derive(Default)]
pub struct Run {
    chunk: Bytes,
    from: usize,
    to: usize,
}

impl Run {
    /// Adds a frame. If it does not follow the run in memory, returns the run and begins a new one.
    pub fn add(&mut self, frame: Frame) -> Option<Bytes> {
        let size = frame.size();
        if frame.chunk.as_ptr() == self.chunk.as_ptr() && frame.from == self.to {
            self.to += size;
            // Use the newer chunk, which may cover more of the file's memory mapping.
            self.chunk = frame.chunk;
            return None;
        }
        let before = self.take();
        *self = Self {
            to: frame.from + size,
            from: frame.from,
            chunk: frame.chunk,
        };
        before
    }

    /// Ends the run and returns it; `None` if it is empty.
    pub fn take(&mut self) -> Option<Bytes> {
        let run = std::mem::take(self);
        (run.from < run.to).then(|| run.chunk.slice(run.from..run.to))
    }
}

impl<'a> Frames<'a> {
    /// Starts reading at `position`. `read_bytes` is the preferred size of each read.
    pub fn new(segment: &'a Segment, position: u64, read_bytes: usize) -> Self {
        Self {
            segment,
            position,
            chunk: Bytes::new(),
            chunk_position: position,
            read_bytes: read_bytes.clamp(BATCH_HEADER_BYTES, READ_BYTES),
            source: Source::Disk,
            follows_large: false,
        }
    }

    pub fn position(&self) -> u64 {
        self.position
    }

    pub fn from(self, source: Source) -> Self {
        Self { source, ..self }
    }

    /// Returns the next frame, or `None` at the end. Frames were validated when they were written,
    /// so one that cannot be parsed is reported as corruption.
    pub fn next(&mut self) -> io::Result<Option<Frame>> {
        if self.position >= self.segment.end() {
            return Ok(None);
        }
        if let Some(frame) = self.in_chunk() {
            return Ok(Some(frame));
        }
        if let Err(error) = self.load(self.read_bytes) {
            if self.source == Source::Memory {
                return Err(error);
            }
            // Retry with only the header, since the unreadable bytes may be after this frame.
            self.read_bytes = BATCH_HEADER_BYTES;
            self.load(self.read_bytes)?;
        }
        if let Some(frame) = self.in_chunk() {
            return Ok(Some(frame));
        }
        let (segment, position) = (self.segment, self.position);
        let unreadable = || segment.damage(position, "no whole batch begins here");
        let size = self.rest().and_then(frame_size).ok_or_else(unreadable)?;
        self.load(size)?;
        self.in_chunk().map(Some).ok_or_else(unreadable)
    }

    /// Like [`Self::next`], but may skip the body: call [`Frame::bytes`] only on control batches.
    pub fn next_header(&mut self) -> io::Result<Option<Frame>> {
        let frame = match self.follows_large.then(|| self.skip_large()).flatten() {
            Some(frame) => Some(frame),
            None => self.next()?,
        };
        self.follows_large = frame.as_ref().is_some_and(|it| it.size() >= LARGE_BYTES);
        Ok(frame)
    }

    /// Reads only the header of the next frame. Returns `None` for a small or control frame, and on
    /// any error, which [`Self::next`] then reports.
    fn skip_large(&mut self) -> Option<Frame> {
        let (position, end) = (self.position, self.segment.end());
        let mut head = vec![0; BATCH_HEADER_BYTES];
        let file = self.segment.file().ok().filter(|_| position < end)?;
        file.read_at(position, &mut head).ok()?;
        let header = BatchHeader::parse(&head).ok()?;
        let size = header.size_in_bytes();
        if size < LARGE_BYTES || position + size as u64 > end || header.is_control() {
            return None;
        }
        self.position += size as u64;
        Some(Frame {
            position,
            header,
            chunk: head.into(),
            from: 0,
        })
    }

    /// Limits the size of later reads to about `bytes`.
    pub fn limit_reads(&mut self, bytes: usize) {
        self.read_bytes = self.read_bytes.min(bytes.max(GUESSED_BYTES));
    }

    fn load(&mut self, bytes_max: usize) -> io::Result<()> {
        (self.chunk_position, self.chunk) =
            self.segment.read(self.position, bytes_max, self.source)?;
        Ok(())
    }

    /// The buffered bytes from the start of the next frame.
    fn rest(&self) -> Option<&[u8]> {
        self.chunk
            .get(usize::try_from(self.position - self.chunk_position).ok()?..)
    }

    fn in_chunk(&mut self) -> Option<Frame> {
        let rest = self.rest()?;
        let from = self.chunk.len() - rest.len();
        let header = BatchHeader::parse(rest).ok()?;
        let size = header.size_in_bytes();
        if size > rest.len() {
            return None;
        }
        let frame = Frame {
            position: self.position,
            chunk: self.chunk.clone(),
            from,
            header,
        };
        self.position += size as u64;
        Some(frame)
    }
}
