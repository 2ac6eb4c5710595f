//! The functions of templates, but for `and` and `or`, which need not evaluate all arguments.

use std::cmp::Ordering;

use percent_encoding::utf8_percent_encode;
use regex::Regex;
use streamgauge_engine::regexp::{RegexBudget, from_go};

use super::value::{Origin, Value, formatted};
use crate::template::IN_URL;

const NAMES: &str = "and or not eq ne lt le gt ge len index print printf urlquery toUpper toLower \
                     title trimSpace join match reReplaceAll safeHtml stringSlice date tz";
/// For the functions whose result can be a multiple of their arguments.
const RESULT_BYTES_MAX: usize = 4 << 20;

pub(super) fn exists(name: &str) -> bool {
    NAMES.split(' ').any(|known| known == name)
}

/// `None` if the function does not take these arguments.
pub(super) fn call<'m>(name: &str, arguments: &[Value<'m>]) -> Option<Value<'m>> {
    use Value::{Bool, List, Map, Number, Text, Time};
    let text = |value: &Value<'m>| value.text().ok();
    // A text that is made of all arguments.
    let derived = |result: String| {
        let is_own = |value: &Value<'m>| match value {
            Text(pieces) => pieces.iter().all(|it| it.1 == Origin::Operator),
            _ => false,
        };
        match arguments.iter().all(is_own) {
            true => Value::own(result),
            false => Value::foreign(result),
        }
    };
    Some(match (name, arguments) {
        ("not", [value]) => Bool(!value.is_true()),
        ("eq", [first, others @ ..]) => {
            let orders: Option<Vec<_>> = others.iter().map(|it| compare(first, it)).collect();
            Bool(orders?.contains(&Ordering::Equal))
        }
        ("ne", [left, right]) => Bool(compare(left, right)?.is_ne()),
        ("lt", [left, right]) => Bool(compare(left, right)?.is_lt()),
        ("le", [left, right]) => Bool(compare(left, right)?.is_le()),
        ("gt", [left, right]) => Bool(compare(left, right)?.is_gt()),
        ("ge", [left, right]) => Bool(compare(left, right)?.is_ge()),
        ("len", [value]) => Number(value.length()?.try_into().ok()?),
        ("index", [List(items), Number(at)]) => items.get(usize::try_from(*at).ok()?)?.clone(),
        ("index", [Map(map), key]) => Value::foreign(*map.get(&*text(key)?).unwrap_or(&"")),
        ("print", _) => join(&Value::own(""), arguments)?,
        ("printf", [format, values @ ..]) => printf(format, values)?,
        ("urlquery", [value]) => {
            let encoded = utf8_percent_encode(&text(value)?, IN_URL).to_string();
            Value::own(encoded.replace("%20", "+"))
        }
        ("toUpper", [value]) => derived(text(value)?.to_uppercase()),
        ("toLower", [value]) => derived(text(value)?.to_lowercase()),
        ("title", [value]) => derived(title(&text(value)?)),
        ("trimSpace", [value]) => derived(text(value)?.trim().to_owned()),
        ("join", [separator, List(items)]) => join(separator, items)?,
        ("match", [pattern, value]) => Bool(regex(pattern)?.is_match(&text(value)?)),
        ("reReplaceAll", [pattern, with, value]) => {
            let (with, value) = (text(with)?, text(value)?);
            if with.len().saturating_mul(value.len()) > RESULT_BYTES_MAX {
                return None;
            }
            derived(regex(pattern)?.replace_all(&value, with).into_owned())
        }
        ("safeHtml", [value]) => Value::own(text(value)?),
        ("stringSlice", _) if arguments.iter().all(|it| matches!(it, Text(_))) => {
            List(arguments.into())
        }
        ("date", [layout, Time(time)]) => formatted(time, layout)?,
        ("tz", [zone, Time(time)]) => Time(time.in_tz(&text(zone)?).ok()?),
        _ => return None,
    })
}

fn compare(left: &Value<'_>, right: &Value<'_>) -> Option<Ordering> {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => Some(left.cmp(right)),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::Text(_), Value::Text(_)) => Some(left.text().cmp(&right.text())),
        _ => None,
    }
}

fn regex(pattern: &Value<'_>) -> Option<Regex> {
    let pattern = from_go(&pattern.text().ok()?);
    RegexBudget::for_request().compile(&pattern).ok()
}

fn join<'m>(separator: &Value<'m>, items: &[Value<'m>]) -> Option<Value<'m>> {
    if separator.bytes().saturating_mul(items.len()) > RESULT_BYTES_MAX {
        return None;
    }
    let mut pieces = Vec::new();
    for value in items.iter().flat_map(|item| [separator, item]).skip(1) {
        pieces.extend(value.pieces().ok()?);
    }
    Some(Value::Text(pieces))
}

/// Knows `%s`, `%v`, `%d`, `%q` and `%%`.
fn printf<'m>(format: &Value<'m>, values: &[Value<'m>]) -> Option<Value<'m>> {
    let [(format, origin)] = <[_; 1]>::try_from(format.pieces().ok()?).ok()?;
    let (mut pieces, mut rest, mut values) = (Vec::new(), format.as_str(), values.iter());
    while let Some((before, after)) = rest.split_once('%') {
        pieces.push((before.to_owned(), origin));
        let verb;
        (verb, rest) = after.split_at_checked(1)?;
        match verb {
            "%" => pieces.push((verb.to_owned(), origin)),
            "s" | "v" | "d" => pieces.extend(values.next()?.pieces().ok()?),
            "q" => pieces.push((format!("{:?}", values.next()?.text().ok()?), Origin::Alert)),
            _ => return None,
        }
    }
    pieces.push((rest.to_owned(), origin));
    Some(Value::Text(pieces))
}

fn title(text: &str) -> String {
    let mut titled = String::new();
    for word in text.split_inclusive(|it: char| !it.is_alphanumeric() && !"_'".contains(it)) {
        let mut letters = word.chars();
        titled.extend(letters.next().into_iter().flat_map(char::to_uppercase));
        titled.push_str(&letters.as_str().to_lowercase());
    }
    titled
}
