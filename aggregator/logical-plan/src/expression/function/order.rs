//! The order of arrays: element by element, as in PostgreSQL. A prefix sorts before a longer array.
//! NULL elements are equal to each other and sort last.
//!
//! Arrays are JSON text, in which `[10]` would sort before `[9]`, so they are compared by a binary
//! key with these tags:
//!
//! ```text
//!   1 false   3 negative number, as 5 with all bits inverted   6 text, 0 as 0 1, then 0 0
//!   2 true    4 zero                                           7 elements, then 0
//!   9 NULL    5 exponent i32 with its sign inverted, digits, 0 8 names and values, then 0
//! ```

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::children;

use super::nested::{json_of, unescaped, value_of};
use super::{Call, Function, Parameter, Returns};
use crate::expression::Node;

/// The maximum nesting depth for comparisons. Deeper values are compared as JSON text.
pub const DEPTH_MAX: usize = 32;

/// A binary sort key for an array, or for an object by its members. `None` for any other value.
#[inline]
pub fn array_key(value: &Value<'_>) -> Option<Value<'static>> {
    match value {
        Value::List(json) | Value::Object(json) => Some(key_of(json)),
        _ => None,
    }
}

impl Call {
    /// Builds a call that returns the [`array_key`] of an array, or of a string with its JSON.
    pub fn array_key(array: Node) -> Node {
        static KEY: Function = Function::new(
            "comparison(array)",
            &[Parameter::Array],
            Returns::Bytes,
            |call| {
                let json = json_of(call.value(0)).filter(|json| json.starts_with('['));
                json.map(key_of)
                    .ok_or_else(|| call.wrong_type(0, "an array"))
            },
        );
        Call::typed(&KEY, vec![array], Vec::new(), DeclaredType::Unknown)
    }

    /// Builds a call that replaces an array or object by its [`array_key`], and keeps other values.
    pub(crate) fn key_if_nested(value: Node) -> Node {
        static KEY: Function = Function::new(
            "comparison(x)",
            &[Parameter::Element],
            Returns::Scalar,
            |call| {
                let value = call.value(0);
                Ok(array_key(value).unwrap_or_else(|| value.clone()))
            },
        );
        Call::typed(&KEY, vec![value], Vec::new(), DeclaredType::Unknown)
    }

    /// Builds a call that returns the [`array_key`] of a row or a map.
    pub(crate) fn member_key(object: Node) -> Node {
        static KEY: Function = Function::new(
            "comparison(row)",
            &[Parameter::Map],
            Returns::Bytes,
            |call| match call.value(0) {
                Value::Object(json) => Ok(key_of(json)),
                _ => Err(call.wrong_type(0, "an object")),
            },
        );
        Call::typed(&KEY, vec![object], Vec::new(), DeclaredType::Unknown)
    }
}

fn key_of(json: &str) -> Value<'static> {
    let mut key = Vec::new();
    append(json, 0, &mut key);
    Value::Bytes(key.into())
}

fn append(json: &str, depth: usize, key: &mut Vec<u8>) {
    if json.starts_with(['[', '{']) {
        let Some(mut members) = children(json).filter(|_| depth < DEPTH_MAX) else {
            return append_text(json, key);
        };
        let is_object = json.starts_with('{');
        // Sort the members of a nested object by name, since they may be in any order. A top-level
        // row is compared by its fields in their given order.
        if depth > 0 {
            members.sort_by_key(|(name, _)| unescaped(name));
        }
        key.push(7 + u8::from(is_object));
        for (name, value) in members {
            if is_object {
                append_text(&unescaped(name), key);
            }
            append(value, depth + 1, key);
        }
        return key.push(0);
    }
    match value_of(json) {
        Value::Null => key.push(9),
        Value::Bool(truth) => key.push(1 + u8::from(truth)),
        number if number.is_number() => append_number(&number.to_json(), key),
        text => append_text(&text.sortable_time().unwrap_or(text).to_text(), key),
    }
}

fn append_text(text: &str, key: &mut Vec<u8>) {
    key.push(6);
    for byte in text.bytes() {
        key.push(byte);
        key.extend((byte == 0).then_some(1));
    }
    key.extend([0, 0]);
}

/// Appends the sort key of a number, which must be written without an exponent.
fn append_number(number: &str, key: &mut Vec<u8>) {
    let is_negative = number.starts_with('-');
    let unsigned = number.trim_start_matches('-');
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let all = [whole, fraction].concat();
    let digits = all.trim_start_matches('0');
    if digits.is_empty() {
        return key.push(4);
    }
    let exponent = digits.len() as i32 - fraction.len() as i32;
    let bytes = (exponent ^ i32::MIN).to_be_bytes().into_iter();
    let bytes = bytes.chain(digits.trim_end_matches('0').bytes()).chain([0]);
    key.push(if is_negative { 3 } else { 5 });
    key.extend(bytes.map(|byte| if is_negative { !byte } else { byte }));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Hundredths and a text; `None` is NULL.
    type Element = Option<(i64, String)>;

    fn array() -> impl Strategy<Value = Vec<Element>> {
        let number = prop_oneof![-2..3_i64, -1_200..1_200_i64, any::<i64>()];
        prop::collection::vec(prop::option::of((number, "[a\\x00]{0,2}")), 0..3)
    }

    fn key(array: &[Element], spell: fn(i64) -> String) -> Value<'static> {
        let element = |element: &Element| match element {
            Some((number, text)) => format!("[{}, {}]", spell(*number), serde_json::json!(text)),
            None => "null".to_owned(),
        };
        let elements = Vec::from_iter(array.iter().map(element));
        key_of(&format!("[{}]", elements.join(",")))
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn keys_are_ordered_as_the_elements_are(left in array(), right in array()) {
            let model = |array: &[Element]| {
                Vec::from_iter(array.iter().map(|it| (it.is_none(), it.clone())))
            };
            let one = key(&left, |it| format!("{it}e-2"));
            let other = key(&right, |it| format!("{it}.0E-2"));
            prop_assert_eq!(one.total_cmp(&other), model(&left).cmp(&model(&right)));
        }
    }
}
