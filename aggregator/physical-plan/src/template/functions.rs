//! The template functions, except `and` and `or`, which evaluate their arguments lazily.

use std::cmp::Ordering;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::LazyLock;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use regex::Regex;
use streamgauge_common::regexp::{self, RegexBudget, from_go};

use super::numbers::{float_text, humanized};
use super::value::{Origin, Value, formatted};

const NAMES: &str = "and or not eq ne lt le gt ge len index print printf urlquery toUpper toLower \
                     title trimSpace join match reReplaceAll safeHtml stringSlice date tz humanize \
                     humanize1024 humanizeDuration humanizePercentage humanizeTimestamp stripPort";
/// The characters that are percent-encoded in a URL component.
pub const IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
/// The size limit for functions whose result can be many times larger than their arguments.
const RESULT_BYTES_MAX: usize = 4 << 20;

/// A format specifier of `printf`: flags, width, precision and verb.
static VERB: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^([-+0 ]*)([0-9]{0,2})(\.[0-9]{0,2}|)([%svdqefg])").expect("the pattern is valid")
});

pub(super) fn exists(name: &str) -> bool {
    NAMES.split(' ').any(|known| known == name)
}

/// Calls the template function `name`. Returns `None` if it does not accept these arguments.
pub fn call<'m>(name: &str, arguments: &[Value<'m>], patterns: &mut Patterns) -> Option<Value<'m>> {
    use Value::{Bool, List, Map, NoData, Number, Text, Time};
    let text = |value: &Value<'m>| value.text().ok();
    let derived = |result: String| derived(result, arguments);
    Some(match (name, arguments) {
        ("not", [value]) => Bool(!value.is_true()),
        ("eq", [first, others @ ..]) => {
            let orders: Option<Vec<_>> = others.iter().map(|it| compare(first, it)).collect();
            Bool(orders?.contains(&Some(Ordering::Equal)))
        }
        ("ne", [left, right]) => Bool(compare(left, right)?.is_none_or(Ordering::is_ne)),
        ("lt", [left, right]) => Bool(compare(left, right)?.is_some_and(Ordering::is_lt)),
        ("le", [left, right]) => Bool(compare(left, right)?.is_some_and(Ordering::is_le)),
        ("gt", [left, right]) => Bool(compare(left, right)?.is_some_and(Ordering::is_gt)),
        ("ge", [left, right]) => Bool(compare(left, right)?.is_some_and(Ordering::is_ge)),
        ("len", [value]) => Number(value.length()? as f64),
        ("index", [List(items), Number(at)]) if *at >= 0.0 => items.get(*at as usize)?.clone(),
        ("index", [Map(map), key]) => Value::foreign(*map.get(&*text(key)?).unwrap_or(&"")),
        ("print", _) => print(arguments)?,
        ("printf", [format, values @ ..]) => printf(format, values)?,
        ("urlquery", [value]) => {
            let encoded = utf8_percent_encode(&text(value)?, IN_URL).to_string();
            Value::own(encoded.replace("%20", "+"))
        }
        ("toUpper", [value]) => derived(text(value)?.to_uppercase()),
        ("toLower", [value]) => derived(text(value)?.to_lowercase()),
        ("title", [value]) => derived(capitalized(&text(value)?.to_lowercase())),
        ("capitalize", [value]) => derived(capitalized(&text(value)?)),
        ("stripPort", [value]) => derived(without_port(&text(value)?).to_owned()),
        ("trimSpace", [value]) => derived(text(value)?.trim().to_owned()),
        ("join", [separator, List(items)]) => join(separator, items)?,
        ("match", [pattern, value]) => Bool(patterns.get(pattern)?.is_match(&text(value)?)),
        ("reReplaceAll", [pattern, with, value]) => {
            let (with, value) = (text(with)?, text(value)?);
            if with.len().saturating_mul(value.len()) > RESULT_BYTES_MAX {
                return None;
            }
            derived(patterns.get(pattern)?.replace_all(&value, &with))
        }
        ("safeHtml", [value]) => Value::own(text(value)?),
        ("stringSlice", _) if arguments.iter().all(|it| matches!(it, Text(_))) => {
            List(arguments.into())
        }
        ("date", [layout, Time(time)]) => formatted(time, layout)?,
        ("tz", [zone, Time(time)]) => Time(time.in_tz(&text(zone)?).ok()?),
        (_, [NoData(text)]) if name.starts_with("humanize") => NoData(text),
        (_, [value]) => Value::own(humanized(name.strip_prefix("humanize")?, number(value)?)?),
        _ => return None,
    })
}

/// Wraps `text`, computed from `values`. It is foreign unless all of them are operator text.
fn derived<'m>(text: String, values: &[Value<'m>]) -> Value<'m> {
    let is_own = |value: &Value<'m>| match value {
        Value::Text(pieces) => pieces.iter().all(|it| it.1 == Origin::Operator),
        _ => false,
    };
    match values.iter().all(is_own) {
        true => Value::own(text),
        false => Value::foreign(text),
    }
}

/// Converts a number or a numeric string to `f64`.
fn number(value: &Value<'_>) -> Option<f64> {
    value.number().or_else(|| value.text().ok()?.parse().ok())
}

/// Compares two values: `None` if their types differ, `Some(None)` if they are unordered.
fn compare(left: &Value<'_>, right: &Value<'_>) -> Option<Option<Ordering>> {
    Some(match (left, right) {
        (Value::NoData(_), _) | (_, Value::NoData(_)) => None,
        (Value::Text(_) | Value::Bool(_), Value::Text(_) | Value::Bool(_)) => {
            Some(left.text().cmp(&right.text()))
        }
        _ => left.number()?.partial_cmp(&right.number()?),
    })
}

/// The regexes compiled in one rendering. They share a budget, since a loop can generate many.
pub struct Patterns(RegexBudget, BTreeMap<String, regexp::Regex>);

impl Patterns {
    pub fn new() -> Patterns {
        Patterns(RegexBudget::for_request(), BTreeMap::new())
    }

    fn get(&mut self, pattern: &Value<'_>) -> Option<&regexp::Regex> {
        Some(match self.1.entry(from_go(&pattern.text().ok()?)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let regex = self.0.compile(new.key()).ok()?;
                new.insert(regex)
            }
        })
    }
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

/// Go's `print`: concatenates the values, with a space between two that are not strings.
fn print<'m>(values: &[Value<'m>]) -> Option<Value<'m>> {
    let is_text = |value: &Value<'m>| matches!(value, Value::Text(_));
    let runs = values.chunk_by(|one, next| !is_text(one) && !is_text(next));
    let runs: Option<Vec<_>> = runs.map(|run| join(&Value::own(" "), run)).collect();
    join(&Value::own(""), &runs?)
}

/// The host of `host:port` or `[host]:port`, and any other text as it is.
fn without_port(address: &str) -> &str {
    let host = address.rsplit_once(':').and_then(|(host, _)| {
        let inner = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        inner.or((!host.contains(':')).then_some(host))
    });
    host.unwrap_or(address)
}

/// Checks that `printf` can apply `format` to this number of values, whatever their types.
pub(super) fn check_format(format: &str, values: usize) -> Result<(), String> {
    let printed = printf(&Value::own(format), &vec![Value::Number(1.0); values]);
    printed.map(drop).ok_or_else(|| {
        "printf cannot apply its format; help: give each verb a value, and use %s, %v, %d, %q, %e, \
         %f or %g, with a precision only on %s, %e, %f and %g"
            .to_owned()
    })
}

/// Like Go's `printf`, but converts a value whose type does not match its verb.
fn printf<'m>(format: &Value<'m>, values: &[Value<'m>]) -> Option<Value<'m>> {
    let [(format, origin)] = <[_; 1]>::try_from(format.pieces().ok()?).ok()?;
    let (mut pieces, mut rest, mut values) = (Vec::new(), format.as_str(), values.iter());
    while let Some((before, after)) = rest.split_once('%') {
        pieces.push((before.to_owned(), origin));
        let (whole, [flags, width, precision, verb]) = VERB.captures(after)?.extract();
        rest = after.strip_prefix(whole)?;
        if verb == "%" {
            pieces.push((verb.to_owned(), origin));
            continue;
        }
        let precision = (precision.strip_prefix('.')).map(|it| it.parse().unwrap_or(0));
        let value = values.next()?;
        let of_value = |text| derived(text, std::slice::from_ref(value));
        let mut shown = match (verb, value, precision) {
            ("s" | "v" | "d", _, None) | (_, Value::NoData(_), _) => value.clone(),
            ("s", _, Some(count)) => of_value(value.text().ok()?.chars().take(count).collect()),
            ("q", _, None) => Value::foreign(format!("{:?}", value.text().ok()?)),
            ("e" | "f" | "g", ..) => Value::own(float_text(number(value)?, verb, precision)),
            _ => return None,
        };
        if !flags.is_empty() || !width.is_empty() {
            let text = padded(shown.text().ok()?, verb, flags, width.parse().unwrap_or(0));
            shown = derived(text, &[shown]);
        }
        pieces.extend(shown.pieces().ok()?);
    }
    pieces.push((rest.to_owned(), origin));
    Some(Value::Text(pieces))
}

fn padded(text: String, verb: &str, flags: &str, width: usize) -> String {
    let (sign, rest) = text.split_at(usize::from(text.starts_with('-')));
    let is_number = "defg".contains(verb) && rest.starts_with(|it: char| it.is_ascii_digit());
    let positive = ["+", " "].into_iter().find(|it| flags.contains(it));
    let sign = positive
        .filter(|_| is_number && sign.is_empty())
        .unwrap_or(sign);
    match (flags.contains('-'), is_number && flags.contains('0')) {
        (true, _) => format!("{:<width$}", [sign, rest].concat()),
        (_, true) => format!("{sign}{rest:0>0$}", width.saturating_sub(sign.len())),
        _ => format!("{:>width$}", [sign, rest].concat()),
    }
}

fn capitalized(text: &str) -> String {
    let mut titled = String::new();
    for word in text.split_inclusive(|it: char| !it.is_alphanumeric() && !"_'".contains(it)) {
        let mut letters = word.chars();
        titled.extend(letters.next().into_iter().flat_map(char::to_uppercase));
        titled.push_str(letters.as_str());
    }
    titled
}
