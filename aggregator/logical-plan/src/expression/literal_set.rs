//! The literals of a long `IN` list, prepared so that a test takes no longer than in a short one.

use std::sync::Arc;

use hashbrown::HashSet;
use streamgauge_common::value::{Value, read_instant};

use super::Node;

/// Fewer literals are compared one by one as quickly.
const LITERALS_MIN: usize = 5;

#[derive(Clone, Debug, PartialEq)]
pub enum LiteralSet {
    Texts(Arc<HashSet<Box<str>, foldhash::fast::RandomState>>),
    Integers(Arc<HashSet<i64, foldhash::fast::RandomState>>),
}

impl LiteralSet {
    /// `None` unless all items are integers, or all are texts that equal no other spelling.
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

    /// The truth value of IN. `None` if the value has to be compared with each literal.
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
