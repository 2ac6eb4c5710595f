//! The functions of a [`Tally`] with support for removing values. Each function keeps an index from
//! which its result is read.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use streamgauge_common::value::Value;

use super::Outcome;
use crate::accumulator::average::Average;
use crate::accumulator::sorted::{InTimeOrder, Multiset, Sorted, Split, Subtotals};
use crate::accumulator::tally::{Tally, between, shortened};
use crate::accumulator::{Accumulator, AggregateFunction, LIST_BYTES_MAX, MultisetFunction, Share};

/// The memory of a value in a tree whose nodes are half full.
const ENTRY_BYTES: usize = 2 * (size_of::<Sorted>() + size_of::<u64>());

#[derive(Debug)]
pub struct Values {
    function: AggregateFunction,
    counts: Multiset<Sorted>,
    index: Index,
    /// The total payload bytes of the distinct values.
    text_bytes: usize,
}

#[derive(Debug)]
enum Index {
    None,
    /// The numbers and numeric strings, split after the percentile's rank. A discrete percentile
    /// also keeps a split of all values, in case some are not numeric.
    Percentile(Share, Split<Sorted>, Option<Split<InTimeOrder>>),
    Sums(Subtotals),
    Frequent(u32, BTreeSet<(Reverse<u64>, Sorted)>),
    Mode(BTreeSet<(Reverse<u64>, InTimeOrder)>),
    /// For each bit, the number of values in which it is set.
    Bits(Box<[u64; 64]>),
    /// A lower bound on the length of a result that lists all values.
    ListBytes(u64),
}

impl Values {
    /// Creates the empty state. `None` for a function that does not use value counts.
    pub fn new(function: AggregateFunction) -> Option<Values> {
        use AggregateFunction::*;
        use MultisetFunction::{BitAnd, BitOr, BitXor, Mode, PercentileDisc, PercentileUpper};
        let index = match (function, function.multiset()) {
            (CountDistinct, _) => Index::None,
            (Percentile(share) | ApproxPercentile(share), _) => {
                Index::Percentile(share, Split::default(), None)
            }
            (_, Some(PercentileDisc(share) | PercentileUpper(share))) => {
                Index::Percentile(share, Split::default(), Some(Split::default()))
            }
            (SumDistinct | AvgDistinct, _) => Index::Sums(Subtotals::default()),
            (TopK { k } | ApproxTopK { k }, _) => Index::Frequent(k, BTreeSet::new()),
            (_, Some(Mode)) => Index::Mode(BTreeSet::new()),
            (_, Some(BitAnd | BitOr | BitXor)) => Index::Bits(Box::new([0; 64])),
            (Collect, _) | (_, Some(_)) => Index::ListBytes(0),
            _ => return None,
        };
        Some(Values {
            function,
            counts: Multiset::default(),
            index,
            text_bytes: 0,
        })
    }

    pub fn of(tally: &Tally) -> Option<Values> {
        let mut values = Values::new(tally.function())?;
        for (value, times) in tally.values() {
            values.change(&value, times, false);
        }
        Some(values)
    }

    pub fn change(&mut self, value: &Value<'_>, times: u64, is_removal: bool) {
        let Some(key) = self.key_of(value) else {
            return;
        };
        let changed = |count: u64, by: u64| match is_removal {
            true => count.saturating_sub(by),
            false => count.saturating_add(by),
        };
        let before = self.counts.change(key.clone(), times, is_removal);
        let after = changed(before, times);
        // 1 if the value enters or leaves the set of distinct values, else 0.
        let distinct = u64::from(before == 0 || after == 0);
        let text_bytes = key.0.payload_bytes() as u64;
        self.text_bytes = changed(self.text_bytes as u64, distinct * text_bytes) as usize;
        let function = self.function.multiset();
        match &mut self.index {
            Index::Percentile(share, numbers, all) => {
                let rank = |count: u64| match function {
                    Some(MultisetFunction::PercentileDisc(_)) => {
                        share.of(count).1.saturating_sub(1)
                    }
                    Some(_) => share.of(count).0,
                    None => share.rank(count).0,
                };
                if let Some(number) = key.0.to_number() {
                    numbers.change(Sorted(number), times, is_removal, rank);
                }
                if let Some(all) = all {
                    all.change(InTimeOrder(key.0), times, is_removal, rank);
                }
            }
            Index::Sums(sums) if distinct == 1 => sums.change(&key.0, is_removal),
            Index::None | Index::Sums(_) => {}
            Index::Frequent(_, frequent) => recount(frequent, key, before, after),
            Index::Mode(frequent) => recount(frequent, InTimeOrder(key.0), before, after),
            Index::Bits(ones) => {
                for (bit, count) in ones.iter_mut().enumerate() {
                    let is_set = matches!(key.0, Value::Int(it) if (it >> bit) & 1 == 1);
                    *count = changed(*count, times * u64::from(is_set));
                }
            }
            Index::ListBytes(bytes) => {
                let own = match function {
                    Some(list) => list.listed_bytes(&key.0, times, distinct),
                    None => distinct * (text_bytes + r#""":1,"#.len() as u64),
                };
                *bytes = changed(*bytes, own);
            }
        }
    }

    /// Normalises a value as a [`Tally`] does before counting it. `None` if it is skipped.
    fn key_of(&self, value: &Value<'_>) -> Option<Sorted> {
        let value = match self.function {
            _ if value.is_null() => return None,
            AggregateFunction::Collect => Value::String(value.to_text()),
            AggregateFunction::ApproxPercentile(_) => {
                Value::Double(shortened(value.to_number()?.to_f64()?))
            }
            other if other.needs_numbers() => value.to_number()?,
            _ => value.reborrow(),
        };
        let mut canonical = Vec::new();
        value.encode(&mut canonical);
        let decoded = Value::decode(&mut canonical.as_slice()).ok()?.into_owned();
        let is_skipped = matches!(self.index, Index::Bits(_)) && !matches!(decoded, Value::Int(_));
        (!is_skipped).then_some(Sorted(decoded))
    }

    pub fn outcome(&self) -> Outcome {
        let (distinct, total) = (self.counts.counts().len(), self.counts.total());
        let value = match &self.index {
            Index::None => Some(Value::Int(distinct as i64)),
            Index::Percentile(_, numbers, Some(all)) if numbers.total() < total => {
                all.around().0.map(|it| it.0.clone())
            }
            Index::Percentile(share, numbers, all) => match (numbers.around(), share.rank(total).1)
            {
                ((Some(low), Some(high)), part) if all.is_none() && !part.is_zero() => {
                    Some(between(&low.0, &high.0, part))
                }
                ((low, _), _) => low.map(|it| it.0.clone()),
            },
            Index::Sums(sums) if self.function == AggregateFunction::SumDistinct => {
                Some(sums.total().result())
            }
            Index::Sums(sums) => Some(Average::of(sums.total(), distinct as u64).result()),
            Index::Frequent(k, frequent) => {
                let first = frequent.iter().take(*k as usize);
                return Outcome::of(&self.tally(first.map(|(times, value)| (value, &times.0))));
            }
            Index::Mode(frequent) => frequent.first().map(|(_, value)| value.0.clone()),
            Index::Bits(ones) => {
                let is_set = |count: u64| match self.function.multiset() {
                    Some(MultisetFunction::BitAnd) => count == total,
                    Some(MultisetFunction::BitOr) => count > 0,
                    _ => count % 2 == 1,
                };
                let bits = ones.iter().rev().map(|count| i64::from(is_set(*count)));
                (total > 0).then(|| Value::Int(bits.fold(0, |all, bit| (all << 1) | bit)))
            }
            Index::ListBytes(bytes) if *bytes > LIST_BYTES_MAX as u64 => {
                return Outcome::overflowed();
            }
            Index::ListBytes(_) => return Outcome::of(&self.accumulator()),
        };
        Outcome::plain(value.unwrap_or(Value::Null))
    }

    /// An accumulator of all values.
    pub fn accumulator(&self) -> Accumulator {
        self.tally(self.counts.counts().iter())
    }

    fn tally<'v>(&self, values: impl Iterator<Item = (&'v Sorted, &'v u64)>) -> Accumulator {
        let mut tally = Tally::new(self.function);
        values.for_each(|(value, times)| tally.add_counted(&value.0, *times));
        Accumulator::Tally(Box::new(tally))
    }

    /// The number of trees that hold a copy of each distinct value.
    fn copies(&self) -> usize {
        match self.index {
            Index::Percentile(_, _, Some(_)) => 3,
            Index::Percentile(..) | Index::Frequent(..) | Index::Mode(_) => 2,
            _ => 1,
        }
    }

    pub fn bytes(&self) -> usize {
        // Add ten entries, because even the first B-tree node has room for eleven values.
        let of_tree = (self.counts.counts().len() + 10) * ENTRY_BYTES + self.text_bytes;
        size_of::<Values>() + self.copies() * of_tree
    }
}

/// Changes a key's count from `before` to `after` in a set that is ordered by count.
fn recount<K: Ord>(frequent: &mut BTreeSet<(Reverse<u64>, K)>, key: K, before: u64, after: u64) {
    let entry = (Reverse(before), key);
    frequent.remove(&entry);
    frequent.extend((after > 0).then_some((Reverse(after), entry.1)));
}
