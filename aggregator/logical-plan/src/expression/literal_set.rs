//! The literals of a long `IN` list as a hash set, for lookups in constant time.

use std::sync::Arc;

use hashbrown::HashSet;
use streamgauge_common::value::{Value, read_instant};

use super::Node;

/// The minimum list length for a hash set. Shorter lists are as fast to search linearly.
const LITERALS_MIN: usize = 5;

#[derive(Clone, Debug, PartialEq)]
pub enum LiteralSet {
    Texts(Arc<HashSet<Box<str>, foldhash::fast::RandomState>>),
    Integers(Arc<HashSet<i64, foldhash::fast::RandomState>>),
}

impl LiteralSet {
    /// Builds the set for a long list of integers, or of strings. `None` for other lists, or if a
    /// string is a time, which can equal a differently written string.
    pub fn of(list: &[Node]) -> Option<LiteralSet> {
        let texts = list.iter().map(|item| match item {
            Node::Literal(Value::String(text)) if read_instant(text).is_none() => {
                Some(Box::from(&**text))
            }
            _ => None,
        });
        let integers = list.iter().map(|item| match item {
            Node::Literal(Value::Int(number)) => Some(*number),
            _ => None,
        });
        list.get(LITERALS_MIN - 1)?;
        let of_texts = texts.collect::<Option<_>>().map(Arc::new);
        let of_integers = || integers.collect::<Option<_>>().map(Arc::new);
        (of_texts.map(LiteralSet::Texts)).or_else(|| of_integers().map(LiteralSet::Integers))
    }

    /// Evaluates IN by a lookup, with `Some(None)` for UNKNOWN. `None` if the caller must compare
    /// the value with each literal instead.
    #[inline]
    pub fn contains(&self, value: &Value<'_>) -> Option<Option<bool>> {
        Some(match (self, value) {
            (_, Value::Null) => None,
            (LiteralSet::Texts(texts), Value::String(text)) => Some(texts.contains(&**text)),
            (LiteralSet::Integers(numbers), Value::Int(number)) => Some(numbers.contains(number)),
            (LiteralSet::Integers(_), Value::String(_)) => {
                return self.contains(&value.to_number()?);
            }
            _ => return None,
        })
    }
}
