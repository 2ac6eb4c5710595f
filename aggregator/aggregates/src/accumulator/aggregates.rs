//! The aggregates of one group over a time range, as merge stores them.
//!
//! Merge may have millions of groups, and most of their values are small numbers. So it uses the
//! same compact form as combine (see row.rs): functions with the same argument share a [`Summary`].
//! Values that do not fit a summary, such as strings and doubles, go into fallback accumulators
//! (`beside`).
//!
//! An inactive group takes even less memory in the form that [`Aggregates::pack`] writes:
//!
//! ```text
//! records unsigned | the summaries | the accumulators of functions that have their own
//! | accumulators beside the summaries: count (0, or one for each function), then each
//! ```

use smallvec::SmallVec;
use streamgauge_common::codec::{CodecError, Reader, put_unsigned};

use super::count::Count;
use super::row::{Place, RowLayout};
use super::summary::Summary;
use super::{Accumulator, encode_all};

/// The aggregate state of one group. The default is empty, and valid for any job's functions.
#[derive(Debug, Clone, Default)]
pub struct Aggregates {
    records: u64,
    summaries: SmallVec<Summary, 1>,
    others: Option<Box<Others>>,
}

/// The accumulators that most jobs do not need.
#[derive(Debug, Clone, Default)]
struct Others {
    /// The accumulators of the functions that cannot use a summary.
    own: Vec<Accumulator>,
    /// Fallback accumulators, one per function of the job, created once a value does not fit a
    /// summary. The entries of functions without a summary stay empty.
    beside: Vec<Accumulator>,
}

impl Aggregates {
    /// Reads a row: one accumulator for each function of the job, in order.
    pub fn decode(layout: &RowLayout, bytes: &[u8]) -> Result<Aggregates, CodecError> {
        let mut aggregates = Aggregates::default();
        aggregates.decode_from(layout, bytes)?;
        Ok(aggregates)
    }

    /// Like [`Aggregates::decode`], but overwrites `self` to reuse its allocations.
    #[inline(always)]
    pub fn decode_from(&mut self, layout: &RowLayout, bytes: &[u8]) -> Result<(), CodecError> {
        let mut reader = Reader::new("accumulators", bytes);
        (self.records, self.others) = (0, None);
        self.summaries.fill(Summary::EMPTY);
        while self.summaries.len() < layout.summaries {
            self.summaries.push(Summary::EMPTY);
        }
        let mut all_fit = true;
        for (function, place) in layout.places() {
            match place {
                Place::Records => {
                    function.read_code(&mut reader)?;
                    self.records = Count::decode(&mut reader)?.count();
                }
                Place::Summary(at) => {
                    all_fit &= self.summaries[*at].read(*function, &mut reader)?;
                }
                Place::Accumulator => {
                    let accumulator = Accumulator::decode(*function, &mut reader)?;
                    self.others_mut().own.push(accumulator);
                }
            }
        }
        reader.finish()?;
        if !all_fit {
            self.decode_beside(layout, bytes)?;
        }
        Ok(())
    }

    /// Decodes a row again, into the fallback accumulators, as its values do not fit summaries.
    #[cold]
    fn decode_beside(&mut self, layout: &RowLayout, bytes: &[u8]) -> Result<(), CodecError> {
        let mut reader = Reader::new("accumulators", bytes);
        let mut beside = layout.empty_beside();
        for ((function, place), beside) in layout.places().iter().zip(&mut beside) {
            let accumulator = Accumulator::decode(*function, &mut reader)?;
            if let Place::Summary(_) = place {
                *beside = accumulator;
            }
        }
        self.summaries.fill(Summary::EMPTY);
        self.others_mut().beside = beside;
        Ok(())
    }

    /// Merges `other` into these aggregates.
    pub fn merge(&mut self, layout: &RowLayout, mut other: Aggregates) {
        self.merge_from(layout, &mut other);
    }

    /// Like [`Aggregates::merge`]. Afterwards, `other` is only good for reuse as a buffer.
    #[inline]
    pub fn merge_from(&mut self, layout: &RowLayout, other: &mut Aggregates) {
        self.merge_short(layout, other);
        if let Some(others) = other.others.take() {
            self.merge_others(*others);
        }
    }

    /// Like [`Aggregates::merge`], but leaves `other` unchanged.
    pub fn merge_copy(&mut self, layout: &RowLayout, other: &Aggregates) {
        self.merge_short(layout, other);
        if let Some(others) = &other.others {
            self.merge_others(Others::clone(others));
        }
    }

    fn merge_short(&mut self, layout: &RowLayout, other: &Aggregates) {
        self.records = self.records.saturating_add(other.records);
        if self.summaries.is_empty() {
            self.summaries.clone_from(&other.summaries);
            return;
        }
        for (at, other) in other.summaries.iter().enumerate() {
            if !self.summaries[at].merge(other) {
                self.merge_beside(layout, at, other);
            }
        }
    }

    /// Adds a summary to the fallback accumulators, as it does not fit into `summaries[at]`.
    #[cold]
    fn merge_beside(&mut self, layout: &RowLayout, at: usize, summary: &Summary) {
        let mut beside = layout.empty_beside();
        for ((function, place), beside) in layout.places().iter().zip(&mut beside) {
            if *place == Place::Summary(at) {
                *beside = summary.accumulator(*function);
            }
        }
        let own = Vec::new();
        self.merge_others(Others { own, beside });
    }

    fn merge_others(&mut self, others: Others) {
        fn merge(into: &mut Vec<Accumulator>, others: Vec<Accumulator>) {
            if into.is_empty() {
                *into = others;
                return;
            }
            for (accumulator, other) in into.iter_mut().zip(others) {
                let merged = accumulator.merge(other);
                debug_assert!(merged, "all rows of a job have the same functions");
            }
        }
        let known = self.others_mut();
        merge(&mut known.own, others.own);
        merge(&mut known.beside, others.beside);
    }

    /// The accumulators of the functions that cannot use a summary.
    #[inline]
    pub fn own(&self) -> &[Accumulator] {
        self.others.as_deref().map_or(&[], |others| &others.own)
    }

    #[inline]
    pub fn own_mut(&mut self) -> &mut [Accumulator] {
        match self.others.as_deref_mut() {
            Some(others) => &mut others.own,
            None => &mut [],
        }
    }

    fn others_mut(&mut self) -> &mut Others {
        self.others.get_or_insert_default()
    }

    /// Calls `take` with one accumulator for each function of the job, in order. `memory` is the
    /// buffer that holds them during the call.
    pub fn lend<R>(
        &mut self,
        layout: &RowLayout,
        memory: &mut Vec<Accumulator>,
        take: impl FnOnce(&[Accumulator]) -> R,
    ) -> R {
        // Some accumulators are large, so move them into `memory` and back instead of cloning.
        let (mut own, beside) = match self.others.as_deref_mut() {
            Some(others) => (std::mem::take(&mut others.own), &others.beside[..]),
            None => (Vec::new(), &[][..]),
        };
        let beside = beside.iter().cloned();
        layout.accumulators(self.records, &self.summaries, own.drain(..), beside, memory);
        let taken = take(memory);
        if let Some(others) = &mut self.others {
            let lent = memory.drain(..).zip(layout.places());
            let lent = lent.filter(|(_, (_, place))| *place == Place::Accumulator);
            own.extend(lent.map(|(accumulator, _)| accumulator));
            others.own = own;
        }
        taken
    }

    /// Encodes the aggregates as a row that [`Aggregates::decode`] reads.
    #[inline]
    pub fn encode(&self, layout: &RowLayout, out: &mut Vec<u8>) {
        let others = self.others.as_deref();
        let own = others.map_or(&[][..], |others| &others.own);
        let beside = others.map_or(&[][..], |others| &others.beside);
        layout.encode(self.records, &self.summaries, own, beside, out);
    }

    /// Writes the packed form, which the module documentation describes.
    pub fn pack(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.records);
        self.summaries.iter().for_each(|summary| summary.pack(out));
        let Some(others) = &self.others else {
            out.push(0);
            return;
        };
        encode_all(&others.own, out);
        put_unsigned(out, others.beside.len() as u64);
        encode_all(&others.beside, out);
    }

    /// Packs the result of merging `self` with `packed`. `None` if that needs accumulators.
    #[inline(always)]
    pub fn pack_with(&self, packed: Option<Reader<'_>>, out: &mut Vec<u8>) -> Option<()> {
        if self.others.is_some() {
            return None;
        }
        let Some(mut packed) = packed else {
            self.pack(out);
            return Some(());
        };
        put_unsigned(out, self.records.saturating_add(packed.unsigned().ok()?));
        for summary in &self.summaries {
            let mut sum = Summary::unpack(&mut packed).ok()?;
            sum.merge(summary).then(|| sum.pack(out))?;
        }
        (packed.unsigned().ok()? == 0).then(|| out.push(0))
    }

    /// Reads what [`Aggregates::pack`] wrote.
    #[inline(always)]
    pub fn unpack(layout: &RowLayout, reader: &mut Reader<'_>) -> Result<Aggregates, CodecError> {
        let mut aggregates = Aggregates::default();
        aggregates.unpack_from(layout, reader)?;
        Ok(aggregates)
    }

    /// Like [`Aggregates::unpack`], but overwrites `self` to reuse its allocations.
    #[inline(always)]
    pub fn unpack_from(
        &mut self,
        layout: &RowLayout,
        reader: &mut Reader<'_>,
    ) -> Result<(), CodecError> {
        (self.records, self.others) = (reader.unsigned()?, None);
        self.summaries.clear();
        for _ in 0..layout.summaries {
            self.summaries.push(Summary::unpack(reader)?);
        }
        for function in &layout.own {
            let accumulator = Accumulator::decode(*function, reader)?;
            self.others_mut().own.push(accumulator);
        }
        if reader.unsigned()? > 0 {
            let mut beside = layout.empty_beside();
            for accumulator in &mut beside {
                *accumulator = Accumulator::decode(accumulator.function(), reader)?;
            }
            self.others_mut().beside = beside;
        }
        Ok(())
    }

    /// Approximate number of bytes on the heap, computed in constant time.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        let summaries = match self.summaries.spilled() {
            true => self.summaries.len() * size_of::<Summary>(),
            false => 0,
        };
        summaries + self.others.as_ref().map_or(0, |others| others.bytes())
    }
}

impl Others {
    fn bytes(&self) -> usize {
        let accumulators = self.own.iter().chain(&self.beside);
        let bytes = accumulators.map(|each| size_of::<Accumulator>() + each.heap_bytes());
        size_of::<Others>() + bytes.sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use streamgauge_common::value::Value;

    use super::*;
    use crate::accumulator::AggregateFunction;
    use crate::accumulator::test_values::any_value;

    fn encoded(accumulators: &[Accumulator]) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_all(accumulators, &mut bytes);
        bytes
    }

    fn repacked(layout: &RowLayout, aggregates: &Aggregates) -> Aggregates {
        let mut bytes = Vec::new();
        aggregates.pack(&mut bytes);
        let mut reader = Reader::new("test", &bytes);
        let unpacked = Aggregates::unpack(layout, &mut reader).unwrap();
        reader.finish().unwrap();
        unpacked
    }

    proptest! {
        #![proptest_config(test_scale::cases(2000))]

        #[test]
        fn merged_rows_give_what_accumulators_give(
            rows in prop::collection::vec(prop::collection::vec((any_value(), any_value()), 0..5), 1..6), copied: bool,
        ) {
            use AggregateFunction::*;
            // `count(*)`, five functions of the first argument and one of the second one.
            let functions = [Count, Sum, CountDistinct, Count, Min, Max, Avg, Min];
            let mut places = [Place::Summary(0); 8];
            places[0] = Place::Records;
            places[2] = Place::Accumulator;
            places[7] = Place::Summary(1);
            let layout = RowLayout::new(&functions, &places);
            let mut expected = functions.map(Accumulator::new);
            let mut found = Aggregates::default();
            for records in &rows {
                let mut row = functions.map(Accumulator::new);
                for accumulators in [&mut row, &mut expected] {
                    for (first, second) in records {
                        accumulators[0].add(&Value::Int(1));
                        accumulators[1..7].iter_mut().for_each(|each| each.add(first));
                        accumulators[7].add(second);
                    }
                }
                let row = Aggregates::decode(&layout, &encoded(&row)).unwrap();
                if copied {
                    found.merge_copy(&layout, &row);
                } else {
                    found.merge(&layout, row);
                }
                found = repacked(&layout, &found);
            }
            let mut saved = Vec::new();
            found.encode(&layout, &mut saved);
            prop_assert_eq!(&saved, &encoded(&expected));
            let json = |accumulators: &[Accumulator]| -> Vec<String> {
                accumulators.iter().map(|each| each.result().to_json()).collect()
            };
            let mut memory = Vec::new();
            for _ in 0..2 {
                let lent = found.lend(&layout, &mut memory, |lent| (encoded(lent), json(lent)));
                prop_assert_eq!(lent, (saved.clone(), json(&expected)));
            }
        }
    }

    #[test]
    fn a_row_of_five_functions_packs_into_a_few_bytes() {
        use AggregateFunction::*;
        let functions = [Count, Sum, Min, Max, Avg];
        let mut accumulators = functions.map(Accumulator::new);
        for amount in [1250, 99, 48_000] {
            accumulators
                .iter_mut()
                .for_each(|each| each.add(&Value::Int(amount)));
        }
        let mut places = [Place::Summary(0); 5];
        places[0] = Place::Records;
        let layout = RowLayout::new(&functions, &places);
        let row = Aggregates::decode(&layout, &encoded(&accumulators)).unwrap();
        let mut packed = Vec::new();
        row.pack(&mut packed);
        assert!(packed.len() <= 16, "{packed:?}");
        assert_eq!(row.heap_bytes(), 0);
    }
}
