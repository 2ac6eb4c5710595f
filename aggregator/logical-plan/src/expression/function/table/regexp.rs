//! Functions with a regular expression.

use std::ops::Range;

use streamgauge_common::regexp::{Groups, Regex};

use super::prelude::*;

/// The bound on the number of matches times the length of the text. Each search may scan the rest
/// of the text, so finding all matches can take quadratic time.
const SEARCHED_BYTES_MAX: usize = 1 << 28;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(
        "regexp_like(s, 'pattern')",
        &[Text, Pattern],
        Returns::Boolean,
        |call| Ok(Value::Bool(is_match(call)?)),
    )
    .aliases(&["regexp"])
    .flink(Flink::Named("REGEXP"))
    .doc("True if the pattern matches anywhere in `s`; a leading `(?i)` ignores letter case")
    .example("regexp_like('Timeout', '(?i)^time')", "true"),
    Function::new(
        "regexp_extract(s, 'pattern'[, n])",
        &[Text, Pattern, Integer],
        Returns::Text,
        |call| {
            let (regex, text) = (pattern(call)?, call.text(0)?);
            let group = usize::try_from(call.whole(1)?).ok();
            let found = group.and_then(|group| regex.captures_at(text, 0)?.get(group));
            Ok(found.map_or(Value::Null, string))
        },
    )
    .defaults(&["0"])
    .doc(
        "Capture group `n` of the first match, or the whole match without `n`; NULL if \
         there is none",
    )
    .example("regexp_extract('took 25ms', '([0-9]+)ms', 1)", r#""25""#),
    Function::new(
        "regexp_extract_all(s, 'pattern'[, n])",
        &[Text, Pattern, Integer],
        Returns::Array,
        extract_all,
    )
    .defaults(&["1"])
    .doc(
        "Capture group `n` (default 1) of every match, as an array; NULL if the pattern \
         lacks it",
    )
    .example(
        "regexp_extract_all('a=1 b=22', '=([0-9]+)')",
        r#"["1","22"]"#,
    ),
    Function::new(
        "regexp_split_to_array(s, 'pattern')",
        &[Text, Pattern],
        Returns::Array,
        split,
    )
    .aliases(&["string_split_regex"])
    .flink(Flink::OfArguments)
    .doc("The parts of `s` between the matches, as an array")
    .example(
        "regexp_split_to_array('a, b;c', '[,;] *')",
        r#"["a","b","c"]"#,
    ),
    Function::new(
        "regexp_substr(s, 'pattern')",
        &[Text, Pattern],
        Returns::Text,
        |call| {
            let regex = pattern(call)?;
            call.part_of(0, |text| text.get(regex.find_at(text, 0)?))
        },
    )
    .doc("The first match, or NULL if there is none")
    .example("regexp_substr('took 25ms', '[0-9]+')", r#""25""#),
    Function::new(
        "regexp_instr(s, 'pattern')",
        &[Text, Pattern],
        Returns::Integer,
        |call| {
            let text = call.text(0)?;
            let before = pattern(call)?
                .find_at(text, 0)
                .and_then(|found| text.get(..found.start));
            Ok(integer(
                before.map_or(0, |before| before.chars().count() + 1),
            ))
        },
    )
    .doc("The position of the first match, or 0 if there is none")
    .example("regexp_instr('took 25ms', '[0-9]')", "6"),
    Function::new(
        "regexp_count(s, 'pattern')",
        &[Text, Pattern],
        Returns::Integer,
        |call| {
            let mut all = matches(call, pattern(call)?, call.text(0)?);
            all.try_fold(0, |count, found| found.map(|_| count + 1))
                .map(integer)
        },
    )
    .doc("The number of matches")
    .example("regexp_count('/a/b/c', '/')", "3"),
    Function::new(
        "regexp_replace(s, 'pattern', new)",
        &[Text, Pattern, Text],
        Returns::Text,
        replace,
    )
    .doc("`s` with every match replaced by `new`; as in Flink, `$1` in `new` is not expanded")
    .example("regexp_replace('/u/42', '[0-9]+', ':id')", r#""/u/:id""#),
    Function::new(
        "regexp_replace(s, 'pattern', new, 'flags')",
        &[Text, Pattern, Text, Choice(&["g", ""])],
        Returns::Text,
        replace_with_groups,
    )
    .flink(Flink::OfArguments)
    .doc(
        "Replaces the first match, or with the flag `g` all; `i` ignores letter case. `\\1` in \
         `new` is the first group, also without flags if `new` is a literal",
    )
    .example(r"regexp_replace('a=1', '(.)=(.)', '\2=\1', '')", r#""1=a""#),
    SIMILAR_TO,
    NOT_SIMILAR_TO,
];

pub(crate) const SIMILAR_TO: Function = Function::new(
    "s SIMILAR TO 'pattern'[ ESCAPE 'c']",
    &[Text, Pattern],
    Returns::Boolean,
    |call| Ok(Value::Bool(is_match(call)?)),
)
.syntax("SIMILAR TO")
.flink(Flink::Named("REGEXP"))
.doc("True if the SQL pattern matches all of `s`")
.example("'404' SIMILAR TO '[45][0-9]_'", "true");

pub(crate) const NOT_SIMILAR_TO: Function = Function::new(
    "s NOT SIMILAR TO 'pattern'[ ESCAPE 'c']",
    &[Text, Pattern],
    Returns::Boolean,
    |call| Ok(Value::Bool(!is_match(call)?)),
)
.syntax("NOT SIMILAR TO")
.flink(Flink::Template("(NOT REGEXP({0}, {1}))"))
.doc("The negation of `SIMILAR TO`")
.example("'a.css' NOT SIMILAR TO '%.css'", "false");

fn pattern<'c>(call: &Arguments<'c, '_>) -> Fallible<&'c Regex> {
    call.constant(0, Constant::pattern)
}

fn is_match(call: &Arguments<'_, '_>) -> Fallible<bool> {
    Ok(pattern(call)?.is_match(call.text(0)?))
}

/// Iterates over all matches. As in Java, an empty match may directly follow another match.
pub(super) fn matches(
    call: &Arguments<'_, '_>,
    regex: &Regex,
    text: &str,
) -> impl Iterator<Item = Fallible<Range<usize>>> {
    found_by(call, text, move |at| regex.find_at(text, at), Range::clone)
}

/// Like [`matches()`], with their groups.
fn captures<'t>(
    call: &Arguments<'_, '_>,
    regex: &Regex,
    text: &'t str,
) -> impl Iterator<Item = Fallible<Groups<'t>>> {
    found_by(
        call,
        text,
        move |at| regex.captures_at(text, at),
        Groups::range,
    )
}

fn found_by<T>(
    call: &Arguments<'_, '_>,
    text: &str,
    find: impl Fn(usize) -> Option<T>,
    place: impl Fn(&T) -> Range<usize>,
) -> impl Iterator<Item = Fallible<T>> {
    let (mut next, mut searched_bytes) = (Some(0), 0_usize);
    std::iter::from_fn(move || {
        let found = find(next.take()?)?;
        searched_bytes = searched_bytes.saturating_add(text.len());
        if searched_bytes > SEARCHED_BYTES_MAX + text.len() {
            return Some(Err(call.error("the string is too long for so many matches")));
        }
        next = Regex::resume(text, &place(&found));
        Some(Ok(found))
    })
}

fn extract_all<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (regex, text) = (pattern(call)?, call.text(0)?);
    let group = usize::try_from(call.whole(1)?).ok();
    let Some(group) = group.filter(|group| *group < regex.captures_len()) else {
        return Ok(Value::Null);
    };
    let mut parts = Vec::new();
    for groups in captures(call, regex, text) {
        let part = groups?.get(group);
        parts.push(part.map_or(Value::Null, |part| Value::String(part.into())));
    }
    call.array(parts)
}

/// Splits a string at each match. As in PostgreSQL, an empty match is ignored at either end of the
/// string and directly after another match.
fn split<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (text, mut parts, mut start) = (call.text(0)?, Vec::new(), 0);
    for found in matches(call, pattern(call)?, text) {
        let found = found?;
        if !found.is_empty() || (start + 1..text.len()).contains(&found.start) {
            parts.extend(text.get(start..found.start));
            start = found.end;
        }
    }
    parts.extend(text.get(start..));
    call.array(parts.into_iter().map(|part| Value::String(part.into())))
}

fn replace<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (text, new) = (call.text(0)?, call.text(1)?);
    let (mut result, mut copied) = (String::new(), 0);
    for found in matches(call, pattern(call)?, text) {
        let found = found?;
        call.append(
            &mut result,
            text.get(copied..found.start).unwrap_or_default(),
        )?;
        call.append(&mut result, new)?;
        copied = found.end;
    }
    call.append(&mut result, text.get(copied..).unwrap_or_default())?;
    Ok(string(result))
}

fn replace_with_groups<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (regex, text, new) = (pattern(call)?, call.text(0)?, call.text(1)?);
    let most = if call.constant(1, Constant::choice)? == "g" {
        usize::MAX
    } else {
        1
    };
    let (mut result, mut copied) = (String::new(), 0);
    for groups in captures(call, regex, text).take(most) {
        let groups = groups?;
        let found = groups.range();
        call.append(
            &mut result,
            text.get(copied..found.start).unwrap_or_default(),
        )?;
        let mut rest = new;
        while let Some((before, after)) = rest.split_once('\\') {
            let (expanded, length) = match after.bytes().next() {
                Some(digit @ b'0'..=b'9') => (groups.get(usize::from(digit - b'0')), 1),
                next => (Some("\\"), usize::from(next == Some(b'\\'))),
            };
            call.append(&mut result, before)?;
            call.append(&mut result, expanded.unwrap_or_default())?;
            rest = after.get(length..).unwrap_or_default();
        }
        call.append(&mut result, rest)?;
        copied = found.end;
    }
    call.append(&mut result, text.get(copied..).unwrap_or_default())?;
    Ok(string(result))
}
