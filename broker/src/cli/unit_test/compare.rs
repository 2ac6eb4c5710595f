//! Pairs expected rows with actual ones, in any order. An expected row names only some columns.

use serde_json::{Map, Value};
use streamgauge_physical_plan::plan::read_timestamp;

type Expected = Map<String, Value>;

/// A line for each row without a partner.
pub(super) fn differences(expected: &[Expected], actual: &[Value]) -> Vec<String> {
    let (mut partners, mut lines) = (vec![None; actual.len()], Vec::new());
    for row in expected {
        if !pair(row, actual, &mut partners, &mut vec![false; actual.len()]) {
            lines.push(format!("- {}", Value::from(row.clone())));
        }
    }
    let unpaired = actual
        .iter()
        .zip(partners)
        .filter(|(_, partner)| partner.is_none());
    lines.extend(unpaired.map(|(row, _)| format!("+ {row}")));
    lines
}

/// Finds an augmenting path, since a row with few columns may have taken the partner of another.
fn pair<'e>(
    row: &'e Expected,
    actual: &[Value],
    partners: &mut [Option<&'e Expected>],
    seen: &mut [bool],
) -> bool {
    let mut fitting = Vec::from_iter((0..actual.len()).filter(|at| has_columns(row, &actual[*at])));
    fitting.sort_by_key(|at| partners[*at].is_some());
    for at in fitting {
        if !std::mem::replace(&mut seen[at], true)
            && partners[at].is_none_or(|other| pair(other, actual, partners, seen))
        {
            partners[at] = Some(row);
            return true;
        }
    }
    false
}

fn has_columns(expected: &Expected, actual: &Value) -> bool {
    expected
        .iter()
        .all(|(name, value)| actual.get(name).is_some_and(|it| matches(value, it)))
}

/// An expected scalar is a text, which is read as the type of the actual one.
fn matches(expected: &Value, actual: &Value) -> bool {
    match (expected, actual) {
        (Value::Object(members), Value::Object(_)) => has_columns(members, actual),
        (Value::Array(own), Value::Array(other)) => {
            own.len() == other.len() && own.iter().zip(other).all(|(a, b)| matches(a, b))
        }
        (Value::String(text), Value::String(other)) => {
            text == other
                || read_timestamp(text).is_some_and(|it| read_timestamp(other) == Some(it))
        }
        (Value::String(text), Value::Number(number)) => {
            match (serde_json::from_str::<i128>(text), number.as_i128()) {
                (Ok(own), Some(other)) => own == other,
                _ => serde_json::from_str(text).ok() == number.as_f64(),
            }
        }
        (Value::String(text), Value::Bool(other)) => text.parse() == Ok(*other),
        _ => expected.is_null() && actual.is_null(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn each_expected_row_needs_an_actual_row_of_its_own() {
        let actual = [json!({"k": "a", "n": 1.5}), json!({"k": "a", "n": 2})];
        let diff = |rows| differences(&from_value::<Vec<_>>(rows).unwrap(), &actual);
        assert_eq!(diff(json!([{"k": "a"}, {"n": "002"}])).len(), 2);
        assert!(diff(json!([{"k": "a"}, {"n": "1.50"}])).is_empty());
        assert_eq!(
            diff(json!([{"n": "2"}, {"n": "2"}])),
            [r#"- {"n":"2"}"#, r#"+ {"k":"a","n":1.5}"#]
        );
        assert_eq!(diff(json!([{"k": "a"}, {"misspelled": null}])).len(), 2);
    }
}
