//! Functions over maps, which are JSON objects.

use std::ops::Range;

use super::prelude::*;
use super::regexp::matches;
use crate::expression::function::nested::Entries;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(
        "MAP[key, value, …]",
        &[AsText, Element],
        Returns::Map,
        from_pairs,
    )
    // The parser reads `MAP[…]` as an ordinary call, which resolves through the alias.
    .syntax("MAP")
    .aliases(&["map"])
    .repeated(2)
    .accepts_null_from(0)
    .flink(Flink::Joined("MAP[", &[", "], "]"))
    .doc("The map of these pairs; the keys become strings, and the last value of a key counts")
    .example("MAP['a', 'x', 'b', 'y']", r#"{"a":"x","b":"y"}"#),
    Function::new("row(a, b, …)", &[Element], Returns::Map, |call| {
        let fields = call.values.iter().enumerate();
        let fields = fields.map(|(at, value)| (format!("EXPR${at}").into(), value.reborrow()));
        call.object(&fields.collect())
    })
    .repeated(1)
    .accepts_null_from(0)
    .flink(Flink::Unsupported)
    .doc("An object of the arguments, with the field names that Flink gives them")
    .example("ROW('a', 1)", r#"{"EXPR$0":"a","EXPR$1":1}"#),
    Function::new(
        "str_to_map(s[, 'between_pairs'[, 'within_pair']])",
        &[Text, Pattern, Pattern],
        Returns::Map,
        from_text,
    )
    .defaults(&["','", "'='"])
    .doc("The pairs in `s`; the separators are regular expressions, by default `,` and `=`")
    .example(
        "str_to_map('env=prod,canary')",
        r#"{"env":"prod","canary":null}"#,
    ),
    Function::new(
        "map_from_arrays(keys, values)",
        &[Array, Array],
        Returns::Map,
        from_arrays,
    )
    .doc("The map of two arrays of equal length; the keys become strings")
    .example("map_from_arrays(ARRAY['a'], ARRAY['x'])", r#"{"a":"x"}"#),
    Function::new("map_keys(map)", &[Map], Returns::Array, |call| {
        call.array(call.entries(0)?.into_keys().map(Value::String))
    })
    .doc("The keys, as an array")
    .example("map_keys(str_to_map('a=1,b=2'))", r#"["a","b"]"#),
    Function::new("map_values(map)", &[Map], Returns::Array, |call| {
        call.array(call.entries(0)?.into_values())
    })
    .doc("The values, as an array")
    .example("map_values(str_to_map('a=1,b=2'))", r#"["1","2"]"#),
    Function::new("map_entries(map)", &[Map], Returns::Array, |call| {
        let entries = call.entries(0)?.into_iter().map(|(key, value)| {
            let pair = [("key".into(), Value::String(key)), ("value".into(), value)];
            call.object(&Entries::from(pair))
        });
        call.array(entries.collect::<Fallible<Vec<_>>>()?)
    })
    .flink(Flink::Unsupported)
    .doc("An array with an object for each key and its value")
    .example(
        "map_entries(str_to_map('a=1'))",
        r#"[{"key":"a","value":"1"}]"#,
    ),
    Function::new("map_union(a, b, …)", &[Map], Returns::Map, union)
        .repeated(1)
        .doc("The entries of all maps; the last value of a key counts")
        .example(
            "map_union(str_to_map('a=1'), str_to_map('a=2'))",
            r#"{"a":"2"}"#,
        ),
];

/// Implements `str_to_map`. As in Flink, trailing empty pairs are dropped, and a pair without a
/// separator has a NULL value.
fn from_text<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let text = call.text(0)?;
    let (mut pairs, mut start) = (Vec::new(), 0);
    for separator in matches(call, call.constant(0, Constant::pattern)?, text) {
        let separator = separator?;
        if separator.end > 0 {
            pairs.extend(text.get(start..separator.start));
        }
        start = separator.end;
    }
    pairs.extend(text.get(start..));
    while pairs.pop_if(|pair| pair.is_empty()).is_some() {}
    let within_pair = call.constant(1, Constant::pattern)?;
    let entries = pairs.into_iter().map(|pair| {
        let parts = |at: Range<usize>| pair.get(..at.start).zip(pair.get(at.end..));
        match within_pair.find_at(pair, 0).and_then(parts) {
            Some((key, value)) => (key.into(), Value::String(value.into())),
            None => (pair.into(), Value::Null),
        }
    });
    call.object(&entries.collect())
}

fn from_pairs<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let entries = call.values.chunks(2).map(|pair| match pair {
        [Value::Null, _] => Err(call.error("a key is NULL")),
        [key, value] => Ok((key.to_text(), value.reborrow())),
        _ => Err(call.error("each key needs a value")),
    });
    call.object(&entries.collect::<Fallible<_>>()?)
}

fn from_arrays<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (keys, values) = (call.elements(0)?, call.elements(1)?);
    if keys.len() != values.len() {
        return Err(call.error("the arrays differ in length"));
    }
    if keys.iter().any(Value::is_null) {
        return Err(call.error("a key is NULL"));
    }
    call.object(&keys.iter().map(Value::to_text).zip(values).collect())
}

fn union<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let mut all = Entries::new();
    for at in 0..call.values.len() {
        all.extend(call.entries(at)?);
        call.check_elements(all.len())?;
        call.check_growth(all.values().map(Value::payload_bytes).sum())?;
    }
    call.object(&all)
}
