//! The canonical JSON text of arrays and objects, so that equal values are equal keys.
//!
//! Canonical text has no white space, formats numbers and strings as in results, and sorts members
//! by name. The fields of a row with a known type keep their declared order.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::value::{Value, write_json_string};
use streamgauge_formats::decode::children;

use super::nested::{unescaped, value_of};
use super::order::DEPTH_MAX;
use super::{Call, Function, Parameter, Returns};
use crate::expression::Node;

/// Returns an array or an object as canonical JSON. `None` for any other value.
#[inline]
pub fn canonical_value(value: &Value<'_>) -> Option<Value<'static>> {
    canonical(value, &DeclaredType::Unknown)
}

impl Call {
    /// Builds a call that converts an array or object to canonical JSON and keeps other values.
    pub fn canonical(value: Node) -> Node {
        static KEY: Function =
            Function::new("key(x)", &[Parameter::Element], Returns::Alike, |call| {
                let declared = call.call.declared.as_ref();
                let key = declared.and_then(|it| canonical(call.value(0), it));
                Ok(key.unwrap_or_else(|| call.value(0).clone()))
            });
        let declared = value.declared_type();
        Call::typed(&KEY, vec![value], Vec::new(), declared)
    }

    /// True for the internal calls that turn an array, a map or a row into a comparison key.
    pub(crate) fn is_key(&self) -> bool {
        matches!(self.function.name(), "key" | "comparison")
    }
}

fn canonical(value: &Value<'_>, declared: &DeclaredType) -> Option<Value<'static>> {
    let (Value::List(json) | Value::Object(json)) = value else {
        return None;
    };
    let mut out = String::with_capacity(json.len());
    append(json, declared, 0, &mut out);
    Some(Value::of_nested(out.into()))
}

fn append(json: &str, declared: &DeclaredType, depth: usize, out: &mut String) {
    let is_taken_apart = json.starts_with(['[', '{']) && depth < DEPTH_MAX;
    let Some(members) = is_taken_apart.then(|| children(json)).flatten() else {
        return append_value(json, out);
    };
    let fields = match declared {
        DeclaredType::Row(fields) => &fields[..],
        _ => &[],
    };
    let mut members = Vec::from_iter(members.into_iter().map(|(name, json)| {
        let name = unescaped(name);
        let place = fields.iter().position(|field| field.0 == name);
        (place.unwrap_or(usize::MAX), name, json)
    }));
    let is_object = json.starts_with('{');
    if is_object {
        members.sort_by(|one, other| (one.0, &one.1).cmp(&(other.0, &other.1)));
    }
    out.push(if is_object { '{' } else { '[' });
    for (at, (place, name, json)) in members.into_iter().enumerate() {
        out.extend((at > 0).then_some(','));
        if is_object {
            write_json_string(&name, out);
            out.push(':');
        }
        let declared = fields.get(place).map_or(declared.element(), |it| &it.1);
        append(json, declared, depth + 1, out);
    }
    out.push(if is_object { '}' } else { ']' });
}

/// Appends a scalar. Doubles use an exponent, since `1e300` would take hundreds of digits.
fn append_value(json: &str, out: &mut String) {
    match value_of(json) {
        Value::Double(number) if number.is_finite() && number != 0.0 => {
            out.push_str(&format!("{number:e}"));
        }
        value => value.write_json(out),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::expression::function::order::array_key;

    /// Each number stands for so many tenths.
    fn array() -> impl Strategy<Value = Json> {
        let leaf = prop_oneof![
            Just(Json::Null),
            prop::sample::select(vec![-10, 0, 1, 10]).prop_map(Json::from),
            "[a1]?".prop_map(Json::from),
        ];
        let element = leaf.prop_recursive(2, 4, 2, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..2).prop_map(Json::from),
                (inner.clone(), inner).prop_map(|(x, y)| json!({ "x": x, "y": y })),
            ]
        });
        prop::collection::vec(element, 0..3).prop_map(Json::from)
    }

    fn spelled(value: &Json, is_odd: bool) -> String {
        let (comma, colon) = if is_odd { (" , ", ": ") } else { (",", ":") };
        match value {
            Json::Array(all) => {
                let all = Vec::from_iter(all.iter().map(|it| spelled(it, is_odd)));
                format!("[{}]", all.join(comma))
            }
            Json::Object(all) => {
                let member = |(name, it)| format!("\"{name}\"{colon}{}", spelled(it, is_odd));
                let mut all = Vec::from_iter(all.iter().map(member));
                all.rotate_left(usize::from(is_odd));
                format!("{{{}}}", all.join(comma))
            }
            Json::Number(tenths) if is_odd => format!("{tenths}.00e-1"),
            Json::Number(tenths) => (tenths.as_f64().unwrap() / 10.0).to_string(),
            other if is_odd => other.to_string().replace('a', r"\u0061"),
            other => other.to_string(),
        }
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn arrays_have_one_spelling_if_and_only_if_they_compare_equal(
            one in array(),
            other in prop::option::of(array()),
        ) {
            let other = other.unwrap_or_else(|| one.clone());
            let [left, right] = [(&one, false), (&other, true)]
                .map(|(array, is_odd)| Value::List(spelled(array, is_odd).into()));
            prop_assert_eq!(array_key(&left) == array_key(&right), one == other);
            prop_assert_eq!(canonical_value(&left) == canonical_value(&right), one == other);
            prop_assert_eq!(array_key(&canonical_value(&right).unwrap()), array_key(&right));
        }
    }
}
