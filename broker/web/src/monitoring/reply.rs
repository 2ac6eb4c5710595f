//! API responses, which are either buffered whole or generated while they are sent.

use std::io::{self, Write};

use bytes::Bytes;
use hyper::StatusCode;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use streamgauge_protocol::memory::{BUDGET, Reservation, Shortage, UNRESERVED_BYTES_MAX, attach};

use super::{Answer, JSON, Problem};

const CHUNK_BYTES: usize = 64 << 10;

/// A JSON text as a sequence of small fragments.
pub(crate) type Fragments = Box<dyn Iterator<Item = String> + Send>;

pub(crate) enum Reply {
    Whole(Answer),
    /// The chunks of a JSON body, sent with status 200.
    Streamed(Box<dyn Iterator<Item = Bytes> + Send>),
}

impl Reply {
    /// Builds a reply, which is streamed unless it fits in one chunk. `memory` is held until the
    /// data behind `fragments` is dropped.
    pub fn of(fragments: Fragments, memory: impl Send + 'static) -> Reply {
        let mut fragments = fragments.fuse();
        let mut chunks = std::iter::from_fn(move || {
            let (mut chunk, _held) = (fragments.next()?, &memory);
            while chunk.len() < CHUNK_BYTES
                && let Some(fragment) = fragments.next()
            {
                chunk.push_str(&fragment);
            }
            Some(Bytes::from(chunk))
        });
        match [chunks.next(), chunks.next()] {
            [only, None] => Reply::Whole(ok(only.unwrap_or_default())),
            first => Reply::Streamed(Box::new(first.into_iter().flatten().chain(chunks))),
        }
    }

    /// Buffers the whole body, for a transport that cannot stream and copies it into a frame.
    pub async fn into_answer(self) -> Answer {
        let chunks = match self {
            Reply::Whole(answer) => return answer,
            Reply::Streamed(chunks) => chunks,
        };
        let mut body = Buffer::new();
        for chunk in chunks {
            if let Err(error) = body.write_all(&chunk) {
                return Problem::unavailable(error.to_string()).into();
            }
            tokio::task::yield_now().await;
        }
        ok(attach(body.bytes.into(), body.memory))
    }
}

impl From<Problem> for Reply {
    fn from(problem: Problem) -> Reply {
        Reply::Whole(problem.into())
    }
}

/// Serialises a value as a JSON response.
pub fn json(value: &impl Serialize) -> Result<Answer, Problem> {
    let mut body = Buffer::new();
    match serde_json::to_writer(&mut body, value) {
        Ok(()) => Ok(ok(body.bytes.into())),
        Err(error) if error.is_io() => Err(Problem::unavailable(error.to_string())),
        Err(error) => Err(Problem {
            status: StatusCode::INTERNAL_SERVER_ERROR,
            reason: format!("the answer cannot be written: {error}"),
        }),
    }
}

/// A body that reserves working memory before it grows.
struct Buffer {
    bytes: Vec<u8>,
    memory: Reservation,
}

impl Buffer {
    fn new() -> Buffer {
        Buffer {
            bytes: Vec::new(),
            memory: BUDGET.nothing(),
        }
    }
}

impl Write for Buffer {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        let length = self.bytes.len() + more.len();
        if length > self.bytes.capacity().max(UNRESERVED_BYTES_MAX) {
            // Grow by half, but reserve twice that size: both buffers exist during reallocation.
            let bytes = length / 2 * 3;
            self.memory
                .try_resize(2 * bytes)
                .map_err(io::Error::other)?;
            let grown = self.bytes.try_reserve_exact(bytes - self.bytes.len());
            grown.map_err(|_| io::Error::other(Shortage::Exhausted { bytes }))?;
        }
        self.bytes.write(more)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A JSON object with an array whose items are generated during serialisation. As a tree of
/// `Value`s, a long array would take ten times the memory of its text.
pub(super) struct WithArray<I> {
    pub name: &'static str,
    pub items: I,
    /// An object with the other members.
    pub others: serde_json::Value,
}

impl<I: Iterator<Item: Serialize> + Clone> Serialize for WithArray<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        for (name, value) in self.others.as_object().into_iter().flatten() {
            object.serialize_entry(name, value)?;
        }
        object.serialize_entry(self.name, &Items(&self.items))?;
        object.end()
    }
}

/// A JSON array whose items are generated during serialisation.
pub(super) struct Items<'a, I>(pub &'a I);

impl<I: Iterator<Item: Serialize> + Clone> Serialize for Items<'_, I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

fn ok(body: Bytes) -> Answer {
    Answer {
        status: StatusCode::OK,
        content_type: JSON,
        body,
    }
}

pub(super) fn text(text: impl Into<String>) -> Fragments {
    Box::new(std::iter::once(text.into()))
}

pub(super) fn enclosed(
    head: impl Into<String>,
    inner: Fragments,
    tail: impl Into<String>,
) -> Fragments {
    Box::new(text(head).chain(inner).chain(text(tail)))
}

pub(super) fn array(items: impl Iterator<Item = Fragments> + Send + 'static) -> Fragments {
    let items = items
        .enumerate()
        .flat_map(|(at, item)| (at > 0).then(|| ",".to_owned()).into_iter().chain(item));
    enclosed("[", Box::new(items), "]")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn a_long_text_is_streamed_and_holds_its_memory_until_its_end() {
        for (count, is_streamed) in [(0, false), (3, false), (50_000, true)] {
            let memory = Arc::new(());
            let items = (0..count).map(|number: u32| text(number.to_string()));
            let reply = Reply::of(array(items), Arc::clone(&memory));
            assert_eq!(Arc::strong_count(&memory) > 1, is_streamed);
            let numbers: Vec<u32> =
                serde_json::from_slice(&reply.into_answer().await.body).unwrap();
            assert_eq!(numbers, Vec::from_iter(0..count));
            assert_eq!(Arc::strong_count(&memory), 1);
        }
    }
}
