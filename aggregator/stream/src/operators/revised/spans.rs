//! A set of instants, kept as disjoint spans. A row may be in thousands of hopping windows, and one
//! span stands for the ends of them all.

use std::collections::BTreeMap;

use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned};

/// Maps the first instant of each span to its last.
#[derive(Debug, Default)]
pub(super) struct Spans(BTreeMap<i64, i64>);

impl Spans {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the instants from `first` to `last`, both included.
    pub fn add(&mut self, mut first: i64, mut last: i64) {
        if first > last {
            return;
        }
        while let Some((&from, &to)) = self.0.range(..=last).next_back()
            && to >= first
        {
            self.0.remove(&from);
            (first, last) = (first.min(from), last.max(to));
        }
        self.0.insert(first, last);
    }

    /// The first and the last instant of the first span.
    pub fn first(&self) -> Option<(i64, i64)> {
        self.0.first_key_value().map(|(from, to)| (*from, *to))
    }

    /// True if the set has an instant from `first` to `last`.
    pub fn has_any(&self, first: i64, last: i64) -> bool {
        let before = self.0.range(..=last).next_back();
        before.is_some_and(|(_, to)| *to >= first)
    }

    /// Removes all instants up to and including `last`.
    pub fn remove_to(&mut self, last: i64) {
        while let Some((from, to)) = self.first()
            && from <= last
        {
            self.0.remove(&from);
            if to > last {
                self.0.insert(last + 1, to);
            }
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.0.len() as u64);
        for (from, to) in &self.0 {
            put_signed(out, *from);
            put_signed(out, *to);
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Spans, CodecError> {
        let spans = (0..reader.count()?).map(|_| Ok((reader.signed()?, reader.signed()?)));
        spans.collect::<Result<_, _>>().map(Spans)
    }
}
