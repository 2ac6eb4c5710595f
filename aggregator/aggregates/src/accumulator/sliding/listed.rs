//! A frame's rows, sorted in list order, so that a result reads only the rows that fit the list.

use std::cmp::Reverse;
use std::iter::repeat_n;

use streamgauge_common::value::Value;

use super::Outcome;
use crate::accumulator::combined::Combination;
use crate::accumulator::list::Order;
use crate::accumulator::retractable::Operands;
use crate::accumulator::sorted::{Multiset, Sorted};
use crate::accumulator::{Accumulator, AggregateFunction, LIST_BYTES_MAX, LIST_MAX, Position};

#[derive(Debug, Default)]
pub(super) struct Listed {
    rows: Multiset<Row>,
    text_bytes: usize,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    by: By,
    position: Position,
    value: Sorted,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum By {
    Least(Sorted),
    Greatest(Reverse<Sorted>),
}

impl Listed {
    pub fn change(&mut self, function: AggregateFunction, of: Operands<'_>, is_removal: bool) {
        use AggregateFunction::{ArrayAgg, Combined, ListBy};
        let is_skipped = match function {
            ListBy { .. } | Combined(Combination::JsonObject) => of.by.is_null(),
            ArrayAgg { .. } | Combined(_) => of.value.is_null(),
            _ => false,
        };
        if is_skipped {
            return;
        }
        let owned = |value: &Value<'_>| Sorted(value.reborrow().into_owned());
        let row = Row {
            by: match function {
                ListBy {
                    order: Order::Greatest,
                    ..
                } => By::Greatest(Reverse(owned(of.by))),
                ListBy { .. } | Combined(Combination::JsonObject) => By::Least(owned(of.by)),
                _ => By::Least(Sorted(Value::Null)),
            },
            position: of.position,
            value: owned(of.value),
        };
        let bytes = of.value.payload_bytes();
        if is_removal {
            self.text_bytes = self.text_bytes.saturating_sub(bytes);
            self.rows.remove(&row, 1);
        } else {
            self.text_bytes += bytes;
            self.rows.add(row, 1);
        }
    }

    pub fn outcome(&self, function: AggregateFunction) -> Outcome {
        use AggregateFunction::{ArrayAgg, Combined, ListBy};
        let is_too_long =
            self.rows.total() > u64::from(LIST_MAX) || self.text_bytes > LIST_BYTES_MAX;
        let limit = match function {
            ArrayAgg { limit } | ListBy { limit, .. } => limit as usize,
            Combined(_) if is_too_long => return Outcome::overflowed(),
            _ => usize::MAX,
        };
        let mut accumulator = Accumulator::new(function);
        let rows = self.rows.counts().iter();
        let rows = rows.flat_map(|(row, times)| repeat_n(row, *times as usize));
        for row in rows.take(limit) {
            let (By::Least(by) | By::Greatest(Reverse(by))) = &row.by;
            accumulator.add_at(&row.value.0, &by.0, row.position);
        }
        Outcome::of(&accumulator)
    }
}
