//! Functions over arrays. Elements are equal as group keys are: `1` equals `1.0`, but not `"1"`.

use std::collections::HashSet;

use streamgauge_common::bounds::ELEMENTS_MAX;
use streamgauge_formats::decode::child_count;

use super::prelude::*;
use crate::expression::Comparison;
use crate::expression::function::arguments::to_count;
use crate::expression::function::nested::{as_element, json_of};

/// Flink SQL for an empty array, for which Flink has no literal.
const EMPTY_IN_FLINK: &str = "ARRAY_SLICE(ARRAY[CAST('' AS STRING)], 2, 1)";
/// The maximum length of a `generate_series` that the Flink export writes as an array literal.
const EXPORTED_SERIES_MAX: usize = 1_000;

pub(super) const FUNCTIONS: &[Function] = &[
    ARRAY,
    EMPTY_ARRAY,
    Function::new("split(s, separator)", &[Text, Text], Returns::Array, split)
        .doc("The parts of `s` between the separators; its characters if the separator is empty")
        .example("split('a,,b', ',')", r#"["a","","b"]"#),
    Function::new(
        "generate_series(start, stop[, step])",
        &[Long, Long, Long],
        Returns::Array,
        series,
    )
    .optional(1)
    .flink(Flink::Computed(series_in_flink))
    .doc("The whole numbers from `start` up to `stop`, or down to it with a negative step")
    .example("generate_series(1, 7, 3)", "[1,4,7]"),
    SUBSCRIPT,
    SLICE,
    Function::new("cardinality(x)", &[Collection], Returns::Integer, |call| {
        let count = json_of(call.value(0)).and_then(child_count);
        count
            .map(integer)
            .ok_or_else(|| call.wrong_type(0, "an array"))
    })
    .flink(Flink::Template("CAST(CARDINALITY({0}) AS BIGINT)"))
    .doc("The number of elements of an array, or of members of an object")
    .example("cardinality(ARRAY[4, 5])", "2"),
    Function::new(
        "element(array)",
        &[Array],
        Returns::Element,
        |call| match &call.elements(0)?[..] {
            [] => Ok(Value::Null),
            [only] => Ok(owned(Some(only))),
            _ => Err(call.error("the array has more than one element")),
        },
    )
    .doc("The only element; NULL for an empty array, and an error for a longer one")
    .example("element(ARRAY['a'])", r#""a""#),
    Function::new(
        "array_contains(array, x)",
        &[Array, Element],
        Returns::Boolean,
        |call| {
            Ok(Value::Bool(
                call.elements(0)?.contains(&as_element(call.value(1))),
            ))
        },
    )
    .accepts_null_from(1)
    .doc("True if an element equals `x`, which may be NULL")
    .example("array_contains(ARRAY['a', 'b'], 'b')", "true"),
    Function::new(
        "equals_any(x, array)",
        &[Element, Array],
        Returns::Boolean,
        |call| {
            if call.value(1).is_null() {
                return Ok(Value::Null);
            }
            let (sought, elements) = (as_element(call.value(0)), call.elements(1)?);
            let is_found = !sought.is_null() && elements.contains(&sought);
            let is_unknown = elements.iter().any(|it| it.is_null() || sought.is_null());
            Ok(if is_unknown && !is_found {
                Value::Null
            } else {
                Value::Bool(is_found)
            })
        },
    )
    .accepts_null_from(0)
    .flink(Flink::Template(
        "CASE WHEN CARDINALITY({1}) = 0 THEN FALSE WHEN {0} IS NULL THEN CAST(NULL AS BOOLEAN) \
         WHEN ARRAY_CONTAINS({1}, {0}) THEN TRUE \
         WHEN NOT ARRAY_CONTAINS({1}, CAST(NULL AS STRING)) THEN FALSE END",
    ))
    .doc("Like `x IN (…)` over the elements; also `x = ANY(array)`, and negated `x <> ALL(array)`")
    .example("equals_any(3, ARRAY[1, NULL])", "null"),
    Function::new(
        "compare_any(x, 'operator', array)",
        &[Element, Choice(&["<", "<=", ">", ">=", "<>"]), Array],
        Returns::Boolean,
        compare_any,
    )
    .accepts_null_from(0)
    .flink(Flink::OfArguments)
    .doc("`x < ANY(array)` and the like; `x >= ALL(array)` is its negation")
    .example("compare_any(2, '<', ARRAY[1, 3])", "true"),
    Function::new(
        "array_has_all(a, b)",
        &[Array, Array],
        Returns::Boolean,
        |call| Ok(Value::Bool(!found_in_first(call)?.contains(&false))),
    )
    .aliases(&["list_has_all", "hasall"])
    .flink(Flink::Template(
        "(CARDINALITY(ARRAY_EXCEPT(ARRAY_DISTINCT({1}), \
         ARRAY_REMOVE({0}, CAST(NULL AS STRING)))) = 0)",
    ))
    .doc("True if every element of `b` is in `a`, and none is NULL; also `a @> b` and `b <@ a`")
    .example("array_has_all(ARRAY[1, 2, 3], ARRAY[3, 1])", "true"),
    Function::new(
        "array_has_any(a, b)",
        &[Array, Array],
        Returns::Boolean,
        |call| Ok(Value::Bool(found_in_first(call)?.contains(&true))),
    )
    .aliases(&["list_has_any", "hasany"])
    .flink(Flink::Template(
        "(CARDINALITY(ARRAY_INTERSECT(ARRAY_REMOVE({0}, CAST(NULL AS STRING)), {1})) > 0)",
    ))
    .doc("True if the arrays share an element other than NULL; also `a && b`")
    .example("array_has_any(ARRAY[1, 2], ARRAY[3])", "false"),
    Function::new(
        "array_position(array, x)",
        &[Array, Element],
        Returns::Integer,
        |call| {
            let (elements, sought) = (call.elements(0)?, as_element(call.value(1)));
            let index = elements.iter().position(|element| *element == sought);
            Ok(integer(index.map_or(0, |index| index + 1)))
        },
    )
    .doc("The position of the first element that equals `x`, or 0 if there is none")
    .example("array_position(ARRAY['a', 'b'], 'b')", "2"),
    Function::new("array_min(array)", &[Array], Returns::Element, |call| {
        let present = sorted(call)?.into_iter().find(|element| !element.is_null());
        Ok(owned(present.as_ref()))
    })
    .doc("The smallest element that is not NULL")
    .example("array_min(ARRAY[3, 1, 2])", "1"),
    Function::new("array_max(array)", &[Array], Returns::Element, |call| {
        let present = sorted(call)?
            .into_iter()
            .rfind(|element| !element.is_null());
        Ok(owned(present.as_ref()))
    })
    .doc("The largest element that is not NULL")
    .example("array_max(ARRAY[3, 1, 2])", "3"),
    Function::new(
        "array_join(array, separator[, null_text])",
        &[Array, Text, Text],
        Returns::Text,
        |call| {
            let (elements, null_text) = (call.elements(0)?, call.optional(2, Arguments::text)?);
            let texts = elements.iter().filter_map(|element| match element {
                Value::Null => null_text.map(Into::into),
                element => Some(element.to_text()),
            });
            call.join(texts, call.text(1)?)
        },
    )
    .optional(1)
    .doc("The elements joined by the separator; NULL is skipped, or written as `null_text`")
    .example("array_join(ARRAY['a', 'b'], '+')", r#""a+b""#),
    ARRAY_APPEND,
    ARRAY_PREPEND,
    Function::new(
        "array_remove(array, x)",
        &[Array, Element],
        Returns::Array,
        |call| {
            let removed = as_element(call.value(1));
            call.array(
                call.elements(0)?
                    .into_iter()
                    .filter(|element| *element != removed),
            )
        },
    )
    .accepts_null_from(1)
    .doc("The array without the elements that equal `x`, which may be NULL")
    .example("array_remove(ARRAY['a', 'b', 'a'], 'a')", r#"["b"]"#),
    Function::new(
        "array_slice(array, from[, to])",
        &[Array, Integer, Integer],
        Returns::Array,
        slice,
    )
    .optional(1)
    .doc(
        "The elements at the positions `from` to `to`; a negative position counts from \
         the end",
    )
    .example("array_slice(ARRAY[1, 2, 3], -2)", "[2,3]"),
    Function::new("array_reverse(array)", &[Array], Returns::Array, |call| {
        call.array(call.elements(0)?.into_iter().rev())
    })
    .doc("The elements in reverse order")
    .example("array_reverse(ARRAY[1, 2])", "[2,1]"),
    Function::new(
        "array_sort(array[, ascending[, nulls_first]])",
        &[Array, Condition, Condition],
        Returns::Array,
        sort,
    )
    .optional(2)
    .doc("The elements in order; by default ascending, with NULL as the smallest")
    .example("array_sort(ARRAY[1, 3, 2], false)", "[3,2,1]"),
    Function::new("array_distinct(array)", &[Array], Returns::Array, |call| {
        distinct(call, call.elements(0)?)
    })
    .doc("The array without repeated elements")
    .example("array_distinct(ARRAY[2, 1, 2])", "[2,1]"),
    ARRAY_CONCAT,
    Function::new(
        "array_union(a, b)",
        &[Array, Array],
        Returns::Array,
        |call| distinct(call, concatenated(call)?),
    )
    .doc("The distinct elements of both arrays")
    .example("array_union(ARRAY[1, 2], ARRAY[2, 3])", "[1,2,3]"),
    Function::new(
        "array_intersect(a, b)",
        &[Array, Array],
        Returns::Array,
        |call| filter_by_second(call, true),
    )
    .doc("The distinct elements of `a` that are in `b`")
    .example("array_intersect(ARRAY[1, 2], ARRAY[2, 3])", "[2]"),
    Function::new(
        "array_except(a, b)",
        &[Array, Array],
        Returns::Array,
        |call| filter_by_second(call, false),
    )
    .doc("The distinct elements of `a` that are not in `b`")
    .example("array_except(ARRAY[1, 2], ARRAY[2, 3])", "[1]"),
];

pub(crate) const ARRAY: Function =
    Function::new("ARRAY[a, b, …]", &[Element], Returns::Array, |call| {
        call.array(call.values)
    })
    .syntax("ARRAY")
    .repeated(1)
    .accepts_null_from(0)
    .flink(Flink::Joined("ARRAY[", &[", "], "]"))
    .doc("An array of the arguments, which may be NULL")
    .example("ARRAY['a', 'b']", r#"["a","b"]"#);

const ARRAY_APPEND: Function = Function::new(
    "array_append(array, x)",
    &[Array, Element],
    Returns::Array,
    |call| call.array(call.elements(0)?.iter().chain([call.value(1)])),
)
.accepts_null_from(1)
.doc("The array with `x`, which may be NULL, at its end")
.example("array_append(ARRAY['a'], 'b')", r#"["a","b"]"#);

const ARRAY_PREPEND: Function = Function::new(
    "array_prepend(array, x)",
    &[Array, Element],
    Returns::Array,
    |call| call.array([call.value(1)].into_iter().chain(&call.elements(0)?)),
)
.accepts_null_from(1)
.doc("The array with `x`, which may be NULL, at its start")
.example("array_prepend(ARRAY['a'], 'b')", r#"["b","a"]"#);

const ARRAY_CONCAT: Function =
    Function::new("array_concat(a, b, …)", &[Array], Returns::Array, |call| {
        call.array(concatenated(call)?)
    })
    .repeated(1)
    .doc("The elements of all arrays")
    .example("array_concat(ARRAY[1, 2], ARRAY[2])", "[1,2,2]");

pub(crate) const EMPTY_ARRAY: Function = Function::new("ARRAY[]", &[], Returns::Array, |call| {
    call.array(call.values)
})
.syntax("ARRAY")
.flink(Flink::Template(EMPTY_IN_FLINK))
.doc("An array without elements")
.example("ARRAY[]", "[]");

pub(crate) const SLICE: Function = Function::new(
    "array[from:to]",
    &[Array, Long, Long],
    Returns::Array,
    |call| {
        // Reject negative positions: PostgreSQL clamps them, but DuckDB counts them from the end.
        if call.whole(1)? < 0 || call.whole(2)? < 0 {
            return Err(call.error("a position is negative; array_slice counts from the end"));
        }
        let up_to_end = call.elements(0)?.into_iter().take(call.count(2)?);
        call.array(up_to_end.skip(call.count(1)?.saturating_sub(1)))
    },
)
.syntax("slice")
// Special-case an end position of 0, which Flink treats as the first element.
.flink(Flink::Template(
    "CASE WHEN {1} >= 0 AND {2} >= 0 THEN ARRAY_SLICE({0}, \
     CASE WHEN {2} = 0 THEN 2 ELSE CAST(LEAST({1}, 2147483647) AS INT) END, \
     CAST(LEAST({2}, 2147483647) AS INT)) END",
))
.doc("The elements at the positions `from` to `to`, of which either can be left out")
.example("ARRAY[1, 2, 3][2:]", "[2,3]");

pub(crate) const SUBSCRIPT: Function = Function::new(
    "f(…)[n]",
    &[Collection, Subscript],
    Returns::Element,
    |call| {
        if json_of(call.value(0)).is_some_and(|json| json.starts_with('{')) {
            return Ok(owned(call.entries(0)?.get(&call.value(1).to_text())));
        }
        let (elements, index) = (call.elements(0)?, call.count(1)?.checked_sub(1));
        Ok(owned(index.and_then(|index| elements.get(index))))
    },
)
.syntax("subscript")
.flink(Flink::Template("{0}[{1}]"))
.doc(
    "Element `n` of a computed array, or the value of key `n` in a map; NULL if \
     there is none",
)
.example("split('a,b', ',')[2]", r#""b""#);

fn owned(element: Option<&Value<'_>>) -> Value<'static> {
    element.map_or(Value::Null, |element| element.reborrow().into_owned())
}

fn is_present(element: &&Value<'_>) -> bool {
    !element.is_null()
}

/// Splits a string at a separator. As in Flink, an empty string gives an empty array.
fn split<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (text, separator) = (call.text(0)?, call.text(1)?);
    let keeps_empty = !text.is_empty() && !separator.is_empty();
    let is_part = |part: &&str| keeps_empty || !part.is_empty();
    let parts = text.split(separator).filter(is_part);
    call.array(parts.map(|part| Value::String(part.into())))
}

/// The elements of the first argument in ascending order, with NULL first. Fails if the non-NULL
/// elements differ in type.
fn sorted<'c>(call: &Arguments<'c, '_>) -> Fallible<Vec<Value<'c>>> {
    let elements = call.elements(0)?;
    let mut types = elements.iter().filter(is_present).map(Value::type_name);
    let first = types.next().unwrap_or_default();
    if let Some(other) = types.find(|other| *other != first) {
        return Err(call.error(format!("cannot compare {first} with {other}")));
    }
    let mut keyed = Vec::from_iter(elements.into_iter().map(|it| (call.sort_key(&it), it)));
    keyed.sort_by(|one, other| one.0.total_cmp(&other.0));
    Ok(keyed.into_iter().map(|(_, element)| element).collect())
}

fn sort<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let is_ascending = call.optional(1, Arguments::boolean)?.unwrap_or(true);
    let are_nulls_first = call
        .optional(2, Arguments::boolean)?
        .unwrap_or(is_ascending);
    let mut elements = sorted(call)?;
    if !is_ascending {
        elements.reverse();
    }
    elements.sort_by_key(|element| element.is_null() != are_nulls_first);
    call.array(elements)
}

fn compare_any<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    if call.value(1).is_null() {
        return Ok(Value::Null);
    }
    let comparison = match call.constant(0, Constant::choice)? {
        "<" => Comparison::Less,
        "<=" => Comparison::LessOrEqual,
        ">" => Comparison::Greater,
        ">=" => Comparison::GreaterOrEqual,
        _ => Comparison::NotEqual,
    };
    let (value, mut result) = (call.value(0), Value::Bool(false));
    for element in call.elements(1)? {
        if value.is_null() || element.is_null() {
            result = Value::Null;
        } else if comparison.holds(call.compare(value, &element)?) {
            return Ok(Value::Bool(true));
        }
    }
    Ok(result)
}

/// For each element of the second array, whether the first contains it. NULL never matches.
fn found_in_first(call: &Arguments<'_, '_>) -> Fallible<Vec<bool>> {
    let first = call.elements(0)?;
    let first: HashSet<Vec<u8>> = first.iter().filter(is_present).map(encoded).collect();
    let second = call.elements(1)?;
    Ok(Vec::from_iter(
        second.iter().map(|it| first.contains(&encoded(it))),
    ))
}

fn series<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (start, stop) = (call.whole(0)?, call.whole(1)?);
    let step = call.optional(2, Arguments::whole)?.unwrap_or(1);
    if step == 0 {
        return Err(call.error("the step is 0"));
    }
    let numbers = numbers(start, stop, step);
    call.check_elements(numbers.clone().take(ELEMENTS_MAX + 1).count())?;
    call.array(numbers.map(Value::Int))
}

fn numbers(start: i64, stop: i64, step: i64) -> impl Iterator<Item = i64> + Clone {
    let numbers = std::iter::successors(Some(start), move |number| number.checked_add(step));
    numbers.take_while(move |it| if step > 0 { *it <= stop } else { *it >= stop })
}

/// Exports `generate_series`, which Flink lacks, as an array literal. Needs literal arguments.
fn series_in_flink(arguments: &[String]) -> Option<String> {
    let literal = |sql: &String| {
        let negative = sql
            .strip_prefix("CAST((")
            .and_then(|it| it.strip_suffix(") AS BIGINT)"));
        negative.unwrap_or(sql).parse::<i64>().ok()
    };
    let step = arguments
        .get(2)
        .map_or(Some(1), literal)
        .filter(|it| *it != 0)?;
    let numbers = numbers(
        literal(arguments.first()?)?,
        literal(arguments.get(1)?)?,
        step,
    );
    let elements = numbers.map(|number| format!("CAST('{number}' AS STRING)"));
    match &Vec::from_iter(elements.take(EXPORTED_SERIES_MAX + 1))[..] {
        [] => Some(EMPTY_IN_FLINK.to_owned()),
        all => (all.len() <= EXPORTED_SERIES_MAX).then(|| format!("ARRAY[{}]", all.join(", "))),
    }
}

/// Implements `array_slice`. As in Flink, both 0 and 1 refer to the first element.
fn slice<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let elements = call.elements(0)?;
    let position = |written: i64| match written {
        ..0 => (elements.len() + 1).saturating_sub(to_count(written.saturating_neg())),
        _ => to_count(written).max(1),
    };
    let (from, to) = (call.whole(1)?, call.optional(2, Arguments::whole)?);
    let up_to_end = elements.iter().take(to.map_or(elements.len(), position));
    call.array(up_to_end.skip(position(from).saturating_sub(1)))
}

fn concatenated<'c>(call: &Arguments<'c, '_>) -> Fallible<Vec<Value<'c>>> {
    let mut all = Vec::new();
    for at in 0..call.values.len() {
        all.extend(call.elements(at)?);
        call.check_elements(all.len())?;
        call.check_growth(all.iter().map(Value::payload_bytes).sum())?;
    }
    Ok(all)
}

/// Encodes an element as a hash key. Equal values have equal encodings.
fn encoded(element: &Value<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    element.encode(&mut bytes);
    bytes
}

fn distinct(call: &Arguments<'_, '_>, elements: Vec<Value<'_>>) -> Outcome<'static> {
    let mut seen = HashSet::new();
    call.array(
        elements
            .into_iter()
            .filter(|element| seen.insert(encoded(element))),
    )
}

fn filter_by_second(call: &Arguments<'_, '_>, keeps_shared: bool) -> Outcome<'static> {
    let mut first = call.elements(0)?;
    let second: HashSet<Vec<u8>> = call.elements(1)?.iter().map(encoded).collect();
    first.retain(|element| second.contains(&encoded(element)) == keeps_shared);
    distinct(call, first)
}
