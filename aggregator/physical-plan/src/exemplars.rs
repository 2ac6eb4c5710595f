//! Keeps the first record in which a field has a new class of value, such as a text among numbers.
//!
//! Every record that passes WHERE is classified, so the checks of [`streamgauge_diagnostics`]
//! detect even a rare unexpected value, which periodic samples would miss.

use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_unsigned};
use streamgauge_formats::decode::Row;
use streamgauge_formats::decode::classes::Classes;
use streamgauge_formats::decode::columns::{Block, Outcome};
use streamgauge_protocol::batch::RecordRef;

use crate::observed::Sample;

/// The maximum count and total size of one period's exemplars, which the newest may exceed in size.
const COUNT_MAX: usize = 64;
const BYTES_MAX: usize = 256 << 10;
/// An exemplar expires after the next period, so that a warning ends once the producer is fixed.
const PERIOD_MS: u64 = 15 * 60_000;

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Exemplars {
    /// By input and slot: the classes that have an exemplar in this period.
    pub known: Vec<Vec<Classes>>,
    current: Vec<Sample>,
    previous: Vec<Sample>,
    began_ms: Option<i64>,
    /// The new classes of the last row, each with its input and slot.
    of_row: Vec<(usize, usize, Classes)>,
    wants_record: bool,
}

impl Exemplars {
    pub fn iter(&self) -> impl Iterator<Item = &Sample> {
        self.previous.iter().chain(&self.current)
    }

    pub fn expire(&mut self, now_ms: i64) {
        if now_ms.abs_diff(*self.began_ms.get_or_insert(now_ms)) >= PERIOD_MS {
            self.previous = std::mem::take(&mut self.current);
            self.began_ms = Some(now_ms);
            self.known.clear();
        }
    }

    #[inline]
    pub fn classify_row(&mut self, input: usize, row: &Row<'_>) {
        let known = slots(&mut self.known, input, row.fields.len());
        for (slot, known) in known.iter().enumerate() {
            let class = row.class(slot);
            if class & !known != 0 {
                self.of_row.push((input, slot, class));
            }
        }
    }

    #[inline]
    pub fn end_row(&mut self, has_passed: bool) {
        while let Some((input, slot, class)) = self.of_row.pop() {
            if has_passed {
                self.known[input][slot] |= class;
                self.wants_record = true;
            }
        }
    }

    #[inline]
    pub fn end_record(&mut self, source: i32, record: &RecordRef<'_>) {
        if std::mem::take(&mut self.wants_record) {
            self.keep(Sample::of(source, record));
        }
    }

    /// Keeps each record of a block that has a new class. `sample_at` copies the record at an
    /// index.
    pub fn classify_block(
        &mut self,
        input: usize,
        block: &Block<'_>,
        sample_at: impl Fn(usize) -> Option<Sample>,
    ) {
        let mut wanted = Vec::new();
        let known = slots(&mut self.known, input, block.fields.len());
        for (known, cells) in known.iter_mut().zip(&block.fields) {
            if cells.iter().fold(*known, |all, cell| all | cell.class()) == *known {
                continue;
            }
            for (at, (cell, outcome)) in cells.iter().zip(&block.outcomes).enumerate() {
                if (cell.class() & !*known != 0) & (*outcome == Outcome::Counts) {
                    *known |= cell.class();
                    wanted.push(at);
                }
            }
        }
        wanted.sort_unstable();
        wanted.dedup();
        self.keep(wanted.into_iter().filter_map(sample_at));
    }

    fn keep(&mut self, samples: impl IntoIterator<Item = Sample>) {
        for sample in samples {
            while self.current.len() >= COUNT_MAX
                || self.current.iter().map(Sample::bytes).sum::<usize>() > BYTES_MAX
            {
                self.current.remove(0);
            }
            self.current.push(sample);
        }
    }

    /// Merges the exemplars of a pre-aggregate, unless all of its classes are already known.
    #[inline]
    pub fn add(&mut self, other: Exemplars) {
        let mut has_new = false;
        for (input, theirs) in other.known.iter().enumerate() {
            for (own, theirs) in slots(&mut self.known, input, theirs.len())
                .iter_mut()
                .zip(theirs)
            {
                has_new |= theirs & !*own != 0;
                *own |= theirs;
            }
        }
        self.keep(other.current.into_iter().filter(|_| has_new));
    }

    #[inline]
    pub fn for_pre_aggregate(self) -> Exemplars {
        // Omit classes without exemplars, so that a period begun since does not inherit them.
        let known = if self.current.is_empty() {
            Vec::new()
        } else {
            self.known
        };
        Exemplars {
            known,
            current: self.current,
            ..Exemplars::default()
        }
    }

    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.known.len() as u64);
        self.known.iter().for_each(|it| put_bytes(out, it));
        Sample::encode_all(&self.current, out);
    }

    #[inline]
    pub fn decode(reader: &mut Reader<'_>) -> Result<Exemplars, CodecError> {
        let known = (0..reader.count()?).map(|_| reader.bytes().map(<[u8]>::to_vec));
        Ok(Exemplars {
            known: known.collect::<Result<_, _>>()?,
            current: Sample::decode_all(reader)?,
            ..Exemplars::default()
        })
    }
}

#[inline]
fn slots(known: &mut Vec<Vec<Classes>>, input: usize, count: usize) -> &mut [Classes] {
    if known.len() <= input {
        known.resize(input + 1, Vec::new());
    }
    let slots = &mut known[input];
    if slots.len() < count {
        slots.resize(count, 0);
    }
    slots
}
