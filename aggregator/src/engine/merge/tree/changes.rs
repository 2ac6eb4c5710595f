//! A batch of inserts and retractions on its way to a node.

use crate::windowing::accumulator::Position;

/// What a row has beside its columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    /// A retraction has the position, and the columns, of the insert that it takes back.
    pub position: Position,
    /// The event time of the change that takes the row back; `None` for an insert.
    pub retracted_at: Option<i64>,
    /// Of a join.
    pub side: usize,
}

/// The rows share one buffer, which is kept from batch to batch.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Each with the end of its columns in `bytes`.
    heads: Vec<(Head, usize)>,
    bytes: Vec<u8>,
    /// The rows before this one have been taken.
    first: usize,
    /// The side of the rows that are added next.
    side: usize,
}

impl Head {
    pub fn insert(position: Position) -> Head {
        Head {
            position,
            retracted_at: None,
            side: 0,
        }
    }

    pub fn retraction(position: Position, at: i64) -> Head {
        Head {
            retracted_at: Some(at),
            ..Head::insert(position)
        }
    }

    pub fn time(self) -> i64 {
        self.position.event_time
    }

    pub fn is_retraction(self) -> bool {
        self.retracted_at.is_some()
    }

    /// The same kind of change for a row at another position.
    pub fn at(self, position: Position) -> Head {
        Head { position, ..self }
    }
}

impl Changes {
    /// More memory than this is given back when the batch is empty.
    const KEPT_BYTES: usize = 256 << 10;

    pub fn turn_to(&mut self, side: usize) {
        self.side = side;
    }

    /// Adds a row whose columns are these parts.
    pub fn push(&mut self, head: Head, parts: &[&[u8]]) {
        self.write(head, |out| {
            parts.iter().for_each(|part| out.extend_from_slice(part))
        });
    }

    pub fn write(&mut self, head: Head, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.bytes);
        self.heads.push((
            Head {
                side: self.side,
                ..head
            },
            self.bytes.len(),
        ));
    }

    /// Adds nothing if `write` fails.
    pub fn try_write<E>(
        &mut self,
        head: Head,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        let start = self.bytes.len();
        write(&mut self.bytes).inspect_err(|_| self.bytes.truncate(start))?;
        self.write(head, |_| {});
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.first == self.heads.len()
    }

    /// The size of the rows that are left.
    pub fn bytes(&self) -> usize {
        self.bytes.len() - self.start() + size_of_val(&self.heads[self.first..])
    }

    pub fn iter(&self) -> impl Iterator<Item = (Head, &[u8])> {
        let mut start = self.start();
        self.heads[self.first..].iter().map(move |(head, end)| {
            (
                *head,
                &self.bytes[std::mem::replace(&mut start, *end)..*end],
            )
        })
    }

    /// Removes the first so many rows.
    pub fn discard(&mut self, count: usize) {
        self.first += count;
        // Rows may be added before the last ones are taken, so the rest moves to the front.
        if self.first >= self.heads.len() - self.first {
            let start = self.start();
            self.bytes.drain(..start);
            self.heads.drain(..std::mem::take(&mut self.first));
            self.heads.iter_mut().for_each(|(_, end)| *end -= start);
        }
        if self.is_empty() {
            self.bytes.shrink_to(Self::KEPT_BYTES);
            self.heads.shrink_to(Self::KEPT_BYTES / size_of::<Head>());
        }
    }

    fn start(&self) -> usize {
        self.first
            .checked_sub(1)
            .map_or(0, |last| self.heads[last].1)
    }
}
