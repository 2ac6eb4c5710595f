//! `||` for operands that may be arrays. The runtime values select array or string concatenation.

use std::cmp::Ordering;

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::children;

use super::arguments::{Arguments, Outcome};
use super::nested::json_of;
use super::order::DEPTH_MAX;
use super::{Body, Call, Constant, Function, Parameter, Returns};
use crate::expression::Node;

static OF_ARRAYS: Function = Function::new(
    "array || array",
    &[Parameter::Array, Parameter::Array],
    Returns::Array,
    |call| call.concatenated_arrays(),
)
.syntax("||");

static OF_ANY: Function = Function::with_body(
    "a || b",
    &[Parameter::Element, Parameter::Element],
    Returns::Text,
    Body::ConcatAny,
)
.syntax("||");

impl Call {
    /// Builds `||` for operands whose types show that the result is an array.
    pub(crate) fn concatenation_of_arrays(operands: [Node; 2]) -> Node {
        Call::node(&OF_ARRAYS, operands.into(), Vec::new())
    }

    /// Builds `||` for operands that may be arrays or strings. See [`Constant::TextTypes`].
    pub fn concatenation(operands: [Node; 2], types: [Option<DeclaredType>; 2]) -> Node {
        let constants = vec![Constant::TextTypes(types)];
        Call::typed(&OF_ANY, operands.into(), constants, DeclaredType::Unknown)
    }

    pub(crate) fn is_concatenation(&self) -> bool {
        *self.function == OF_ANY || *self.function == OF_ARRAYS
    }
}

impl Arguments<'_, '_> {
    /// True if one operand is an array, and neither is a text.
    pub(crate) fn concatenates_arrays(&self) -> bool {
        let is_text =
            |it: &Value<'_>| matches!(it, Value::String(_) | Value::Bytes(_) | Value::Timestamp(_));
        self.values.iter().any(|it| matches!(it, Value::List(_)))
            && !self.values.iter().any(is_text)
    }

    /// Concatenates two arrays. An operand with fewer dimensions than the other becomes one
    /// element.
    pub(crate) fn concatenated_arrays(&self) -> Outcome<'static> {
        let array = |at| json_of(self.value(at)).filter(|json| json.starts_with('['));
        let order = match (array(0), array(1)) {
            (Some(left), Some(right)) => compare_dimensions(left, right),
            (left, right) => left.is_some().cmp(&right.is_some()),
        };
        let mut all = Vec::new();
        for (at, as_element) in [Ordering::Less, Ordering::Greater].into_iter().enumerate() {
            match self.value(at) {
                value if order == as_element && !matches!(value, Value::String(_)) => {
                    all.push(value.reborrow());
                }
                _ => all.extend(self.elements(at)?),
            }
            self.check_elements(all.len())?;
        }
        self.array(all)
    }

    /// Formats an operand as text by its declared type. `None` if the type needs no special format.
    pub(crate) fn typed_text(&self, at: usize) -> Option<Outcome<'static>> {
        let Some(Constant::TextTypes(types)) = self.call.constants.first() else {
            return None;
        };
        let mut text = String::new();
        let appended = self.append_as(&mut text, self.value(at), types.get(at)?.as_ref()?);
        Some(appended.map(|()| Value::String(text.into())))
    }
}

/// Compares the nesting depths of two arrays by following their first non-NULL elements. An array
/// without such an element compares equal to any other.
fn compare_dimensions<'j>(mut left: &'j str, mut right: &'j str) -> Ordering {
    let first = |array: &'j str| {
        let mut elements = children(array)?.into_iter().map(|(_, json)| json);
        elements.find(|json| *json != "null")
    };
    for _ in 0..DEPTH_MAX {
        let Some(inner) = first(left).zip(first(right)) else {
            break;
        };
        (left, right) = inner;
        match (left.starts_with('['), right.starts_with('[')) {
            (true, true) => {}
            (one, other) => return one.cmp(&other),
        }
    }
    Ordering::Equal
}
