//! Functions that read and write JSON.

use super::prelude::*;
use crate::expression::function::json_path::JsonPath;
use crate::expression::function::nested::Entries;

const ANY_VALUE_IN_FLINK: Flink =
    Flink::Template("COALESCE(JSON_VALUE({0}, {1}), JSON_QUERY({0}, {1}))");

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(
        "json_value(x, 'path'[ RETURNING type])",
        &[Json, JsonPath],
        Returns::Scalar,
        |call| Ok(path(call)?.scalar(call.value(0))),
    )
    .doc(
        "The scalar at the path, as a string or cast to the type; NULL for an object or \
         an array",
    )
    .example(r#"json_value('{"a":[7]}', '$.a[0]')"#, r#""7""#),
    Function::new(
        "json_query(x, 'path')",
        &[Json, JsonPath],
        Returns::JsonText,
        |call| Ok(path(call)?.nested(call.value(0))),
    )
    .doc("The object or array at the path, as a JSON string; NULL for a scalar")
    .example(r#"json_query('{"a":[7]}', '$.a')"#, r#""[7]""#),
    JSON_LIST,
    Function::new(
        "json_extract(x, 'path')",
        &[Json, JsonPath],
        Returns::Element,
        |call| Ok(path(call)?.value(call.value(0))),
    )
    .flink(ANY_VALUE_IN_FLINK)
    .doc("The value at the path, of any type; also `x -> 'key'`, `x -> 0` and `x #> '{key,0}'`")
    .example(r#"'{"a":[7]}' -> 'a' -> 0"#, "7"),
    Function::new(
        "json_extract_string(x, 'path')",
        &[Json, JsonPath],
        Returns::Scalar,
        |call| Ok(path(call)?.text(call.value(0))),
    )
    .flink(ANY_VALUE_IN_FLINK)
    .doc("The same as a string; also `x ->> 'key'`, `x ->> 0` and `x #>> '{key,0}'`")
    .example(r#"'{"a":[7]}' ->> 'a'"#, r#""[7]""#),
    Function::new(
        "json_exists(x, 'path')",
        &[Json, JsonPath],
        Returns::Boolean,
        |call| Ok(Value::Bool(path(call)?.exists(call.value(0)))),
    )
    .doc("True if the path leads to a value other than `null`")
    .example(r#"json_exists('{"a":[7]}', '$.b')"#, "false"),
    Function::new(
        "json_object('key' VALUE x, …[ ABSENT ON NULL])",
        &[Text, Serialized],
        Returns::Json,
        object,
    )
    .optional(2)
    .repeated(2)
    .accepts_null_from(0)
    .flink(Flink::Joined("JSON_OBJECT(", &[" VALUE ", ", "], ")"))
    .doc(
        "A JSON string of an object, with its keys sorted; NULL is `null`, unless it is \
         absent",
    )
    .example("json_object('n' VALUE 1)", r#""{\"n\":1}""#),
    Function::new(
        "json_array(a, b, …[ NULL ON NULL])",
        &[Serialized],
        Returns::Json,
        |call| {
            let keeps_null = call.call.constants.contains(&Constant::AbsentOnNull(false));
            call.array(
                call.values
                    .iter()
                    .filter(|value| keeps_null || !value.is_null()),
            )
        },
    )
    .optional(1)
    .repeated(1)
    .accepts_null_from(0)
    .doc("A JSON string of an array; NULL is skipped, unless `NULL ON NULL` is given")
    .example("json_array(1, nullif(2, 2), true)", r#""[1,true]""#),
    Function::new("json_string(x)", &[Serialized], Returns::Text, serialize)
        .doc("A value of any type as a JSON string")
        .example("json_string(true)", r#""true""#),
    Function::new("json_quote(s)", &[Text], Returns::Text, |call| {
        call.text(0)?;
        serialize(call)
    })
    .doc("`s` in double quotes, with JSON's escapes")
    .example("json_quote('a')", r#""\"a\"""#),
    Function::new("json_unquote(s)", &[Text], Returns::Text, |call| {
        let text = call.text(0)?;
        let is_quoted = text.starts_with('"') && text.ends_with('"');
        let content = is_quoted.then(|| serde_json::from_str::<String>(text).ok());
        Ok(content
            .flatten()
            .map_or_else(|| call.value(0).clone(), |content| string(content)))
    })
    .doc("The content of a JSON string literal; any other string is unchanged")
    .example(r#"json_unquote('"a"')"#, r#""a""#),
];

pub(crate) const JSON_LIST: Function = Function::new(
    "json_query(x, 'path' RETURNING ARRAY<STRING>)",
    &[Json, JsonPath],
    Returns::Array,
    |call| {
        Ok(match path(call)?.nested(call.value(0)) {
            list @ Value::List(_) => list,
            _ => Value::Null,
        })
    },
)
.syntax("json_query")
.flink(Flink::Template(
    "JSON_QUERY({0}, {1} RETURNING ARRAY<STRING>)",
))
.doc("The array at the path, with its elements unchanged")
.example(
    r#"json_query('["a"]', '$' RETURNING ARRAY<STRING>)"#,
    r#"["a"]"#,
);

fn path<'c>(call: &Arguments<'c, '_>) -> Fallible<&'c JsonPath> {
    call.constant(0, Constant::json_path)
}

fn object<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let skips_null = call.call.constants.contains(&Constant::AbsentOnNull(true));
    let (pairs, _) = call.values.as_chunks();
    let pairs = pairs
        .iter()
        .filter(|[_, value]| !(skips_null && value.is_null()));
    let mut entries: Entries<'_> = pairs
        .map(|[key, value]| (key.to_text(), value.reborrow()))
        .collect();
    entries.sort_unstable_keys();
    call.object(&entries)
}

fn serialize<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let mut json = String::new();
    call.append_json(&mut json, call.value(0))?;
    Ok(string(json))
}
