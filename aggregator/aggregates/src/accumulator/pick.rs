//! `first_value(x)`, `last_value(x)`, `min_by(x, y)` and `max_by(x, y)`: the value of one record.
//!
//! [`Position`] determines the first and the last record. `min_by` and `max_by` return `x` of the
//! record with the least or greatest `y`, and the first record wins a tie. `first_value` and
//! `last_value` skip records where `x` is NULL; `min_by` and `max_by` those where `y` is NULL.
//!
//! Encoding: 0 no record yet | 1, the position, `y` and `x` as kept values (see kept.rs).

use std::cmp::Ordering;

use streamgauge_common::codec::{CodecError, Reader, put_bool};
use streamgauge_common::value::Value;

use super::{AggregateFunction, Position, kept};

#[derive(Debug, Clone)]
pub struct Pick {
    function: AggregateFunction,
    best: Option<Candidate>,
}

#[derive(Debug, Clone)]
struct Candidate {
    position: Position,
    /// The argument `y`; NULL for `first_value` and `last_value`.
    by: Value<'static>,
    value: Value<'static>,
}

impl Pick {
    pub fn new(function: AggregateFunction) -> Pick {
        Pick {
            function,
            best: None,
        }
    }

    pub fn function(&self) -> AggregateFunction {
        self.function
    }

    pub fn add(&mut self, value: &Value<'_>, by: &Value<'_>, position: Position) {
        let is_by_value = matches!(
            self.function,
            AggregateFunction::MinBy | AggregateFunction::MaxBy
        );
        let skipped = if is_by_value { by } else { value };
        if !skipped.is_null() && self.yields_to(by, position) {
            self.best = Some(Candidate {
                position,
                by: by.reborrow().into_owned(),
                value: value.reborrow().into_owned(),
            });
        }
    }

    pub fn merge(&mut self, other: Pick) {
        if let Some(candidate) = other.best
            && self.yields_to(&candidate.by, candidate.position)
        {
            self.best = Some(candidate);
        }
    }

    fn yields_to(&self, by: &Value<'_>, position: Position) -> bool {
        let Some(best) = &self.best else { return true };
        let is_earlier = position < best.position;
        let by_value = by.total_cmp(&best.by);
        match self.function {
            AggregateFunction::LastValue => !is_earlier,
            AggregateFunction::MinBy if by_value != Ordering::Equal => by_value == Ordering::Less,
            AggregateFunction::MaxBy if by_value != Ordering::Equal => {
                by_value == Ordering::Greater
            }
            _ => is_earlier,
        }
    }

    pub fn result(&self) -> Value<'_> {
        self.best
            .as_ref()
            .map_or(Value::Null, |best| best.value.reborrow())
    }

    pub fn heap_bytes(&self) -> usize {
        let texts = self.best.as_ref().map_or(0, |best| {
            best.by.payload_bytes() + best.value.payload_bytes()
        });
        size_of::<Pick>() + texts
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bool(out, self.best.is_some());
        if let Some(best) = &self.best {
            best.position.encode(out);
            kept::encode(Some(&best.by), out);
            kept::encode(Some(&best.value), out);
        }
    }

    pub fn decode(
        function: AggregateFunction,
        reader: &mut Reader<'_>,
    ) -> Result<Pick, CodecError> {
        let mut pick = Pick::new(function);
        if reader.bool()? {
            pick.best = Some(Candidate {
                position: Position::decode(reader)?,
                by: kept::decode(reader)?.unwrap_or(Value::Null),
                value: kept::decode(reader)?.unwrap_or(Value::Null),
            });
        }
        Ok(pick)
    }
}
