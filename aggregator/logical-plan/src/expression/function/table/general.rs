//! Functions that choose among their arguments, and the record's headers.

use std::cmp::Ordering;

use super::prelude::*;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::with_body(
        "coalesce(a, b, …)",
        &[Alike],
        Returns::Alike,
        Body::FirstNotNull,
    )
    .repeated(1)
    .doc("The first argument that is not NULL")
    .example("coalesce(nullif(1, 1), 2, 3)", "2"),
    Function::with_body(
        "ifnull(a, b)",
        &[Alike, Alike],
        Returns::Alike,
        Body::FirstNotNull,
    )
    .flink(Flink::Named("COALESCE"))
    .doc("`b` if `a` is NULL, otherwise `a`")
    .example("ifnull(nullif(1, 1), 0)", "0"),
    NULLIF,
    Function::new("typeof(x)", &[Element], Returns::Text, |call| {
        Ok(string(match call.value(0) {
            Value::Null => "NULL",
            Value::Bool(_) => "BOOLEAN",
            Value::Int(_) => "BIGINT",
            Value::Decimal(_) => "DECIMAL",
            Value::Double(_) => "DOUBLE",
            Value::String(_) => "STRING",
            Value::Timestamp(_) => "TIMESTAMP",
            Value::Bytes(_) => "BYTES",
            Value::List(_) => "ARRAY",
            Value::Object(_) => "ROW",
        }))
    })
    .accepts_null_from(0)
    .flink(Flink::Unsupported)
    .doc("The type of this value, which can differ between the records of a topic")
    .example("typeof(2.5)", r#""DECIMAL""#),
    Function::with_body(
        "if(condition, a, b)",
        &[Condition, Alike, Alike],
        Returns::Alike,
        Body::Case,
    )
    .flink(Flink::Template("CASE WHEN {0} THEN {1} ELSE {2} END"))
    .doc("`a` if the condition is true, otherwise `b`, also if the condition is NULL")
    .example("if(5 > 3, 'yes', 'no')", r#""yes""#),
    Function::new(
        "elt(n, a, b, …)",
        &[Integer, Alike],
        Returns::Alike,
        |call| {
            Ok(match call.count(0)? {
                0 => Value::Null,
                position => call.value(position).clone(),
            })
        },
    )
    .repeated(1)
    .accepts_null_from(1)
    .doc("`a` if `n` is 1, `b` if it is 2, and so on; NULL if there is no such argument")
    .example("elt(2, 'low', 'high')", r#""high""#),
    Function::new(
        "throw_if(condition, message)",
        &[Condition, Text],
        Returns::Boolean,
        |call| match call.boolean(0)? {
            true => Err(call.error(call.text(1)?)),
            false => Ok(Value::Bool(false)),
        },
    )
    .flink(Flink::Template("NULLIF({0}, TRUE)"))
    .doc("FALSE, unless the condition is true: the row is then unreadable, for that reason")
    .example("throw_if(1 > 2, 'the order is wrong')", "false"),
    GREATEST,
    LEAST,
    Function::with_body("header('name')", &[Text], Returns::Scalar, Body::Header)
        .flink(Flink::Unsupported)
        .doc("The value of the record's last header with that name; NULL if there is none")
        .example("header('absent')", "null"),
];

pub(crate) const NULLIF: Function =
    Function::new("nullif(a, b)", &[Alike, Alike], Returns::Alike, |call| {
        let (first, second) = (call.value(0), call.value(1));
        let is_equal = !second.is_null() && call.compare(first, second)?.is_eq();
        Ok(if is_equal { Value::Null } else { first.clone() })
    })
    .accepts_null_from(1)
    .doc("NULL if `a` equals `b`, otherwise `a`, also if `b` is NULL")
    .example("nullif('-', '-')", "null");

pub const GREATEST: Function =
    Function::new("greatest(a, b, …)", &[Ordered], Returns::Alike, |call| {
        extreme(call, Ordering::Greater)
    })
    .repeated(1)
    .doc("The largest argument")
    .example("greatest(1, 5, 2)", "5");

pub const LEAST: Function = Function::new("least(a, b, …)", &[Ordered], Returns::Alike, |call| {
    extreme(call, Ordering::Less)
})
.repeated(1)
.doc("The smallest argument")
.example("least(4, 5, 2)", "2");

fn extreme<'r>(call: &Arguments<'_, 'r>, wanted: Ordering) -> Outcome<'r> {
    let mut best = call.value(0).clone();
    for value in call.values_from(1) {
        let is_better = call.order(value, &best)? == wanted;
        // If a string was compared with a number, convert the winner to a number.
        let are_numbers = value.is_number() != best.is_number();
        if is_better {
            best = value.clone();
        }
        if are_numbers {
            best = best.to_number().unwrap_or(best);
        }
    }
    Ok(best)
}
