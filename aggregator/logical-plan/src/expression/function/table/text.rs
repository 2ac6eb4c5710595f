//! Functions over texts. Lengths and positions count characters, and positions begin at 1.

use memchr::memmem;
use streamgauge_common::bounds::GROWN_BYTES_MAX;
use streamgauge_common::value::read_number;
use streamgauge_formats::decode::child_count;

use super::prelude::*;
use crate::expression::function::arguments::to_count;

/// Size limit for the character set of a trim or `translate`, which is searched for each character.
const CHARACTER_SET_BYTES_MAX: usize = 1024;

pub(super) const FUNCTIONS: &[Function] = &[
    LENGTH,
    Function::new("octet_length(s)", &[Bytes], Returns::Integer, |call| {
        Ok(integer(call.bytes(0)?.len()))
    })
    .aliases(&["strlen"])
    .flink(Flink::Template(
        "(CHAR_LENGTH(HEX(CAST({0} AS STRING))) / 2)",
    ))
    .doc("The number of bytes in UTF-8")
    .example("octet_length('héé')", "5"),
    Function::new("lower(s)", &[Text], Returns::Text, |call| {
        Ok(string(lower(call.text(0)?)))
    })
    .doc("`s` in lower case")
    .example("lower('WARN')", r#""warn""#),
    Function::new("upper(s)", &[Text], Returns::Text, |call| {
        Ok(string(upper(call.text(0)?)))
    })
    .doc("`s` in upper case")
    .example("upper('warn')", r#""WARN""#),
    Function::new("initcap(s)", &[Text], Returns::Text, initcap)
        .doc(
            "Each run of letters and digits in lower case, with its first character in \
             upper case",
        )
        .example("initcap('new YORK')", r#""New York""#),
    CONCAT,
    Function::new(
        "concat_ws(separator, a, b, …)",
        &[Text, AsText],
        Returns::Text,
        |call| {
            let present = call.values_from(1).iter().filter(|value| !value.is_null());
            call.join(present.map(Value::to_text), call.text(0)?)
        },
    )
    .repeated(1)
    .accepts_null_from(1)
    .doc("The other arguments joined by the separator; those that are NULL are skipped")
    .example("concat_ws('/', 'eu', NULL, 7)", r#""eu/7""#),
    Function::new(
        "printf('format', a, b, …)",
        &[PrintfFormat, AsText],
        Returns::Text,
        |call| call.constant(0, Constant::printf_format)?.write(call),
    )
    .optional(1)
    .repeated(1)
    .accepts_null_from(0)
    .flink(Flink::Unsupported)
    .doc("The arguments formatted by `%s`, `%d`, `%f`, `%x` and `%X`; NULL is written `null`")
    .example("printf('%03d: %.1f%%', 7, 99.25)", r#""007: 99.3%""#),
    Function::new(
        "substring(s, from[, length])",
        &[Text, Integer, Integer],
        Returns::Text,
        substring,
    )
    .optional(1)
    .aliases(&["substr"])
    .doc(
        "The characters from position `from` on, counted from the end if it is negative; also \
         `SUBSTRING(s FROM from FOR length)`",
    )
    .example("substring('stream', 2, 3)", r#""tre""#),
    Function::new("left(s, n)", &[Text, Integer], Returns::Text, |call| {
        let count = call.count(1)?;
        call.part_of(0, |text| Some(split_after(text, count).0))
    })
    .doc("The first `n` characters; empty if `n` is negative")
    .example("left('stream', 3)", r#""str""#),
    Function::new("right(s, n)", &[Text, Integer], Returns::Text, |call| {
        let skipped = call.text(0)?.chars().count().saturating_sub(call.count(1)?);
        call.part_of(0, |text| Some(split_after(text, skipped).1))
    })
    .doc("The last `n` characters; empty if `n` is negative")
    .example("right('stream', 3)", r#""eam""#),
    Function::new(
        "split_index(s, separator, n)",
        &[Text, Text, Integer],
        Returns::Text,
        split_index,
    )
    .doc("The part with the 0-based index `n`, or NULL if there is none")
    .example("split_index('a/b/c', '/', 1)", r#""b""#),
    Function::new(
        "split_part(s, separator, n)",
        &[Text, Text, Integer],
        Returns::Text,
        split_part,
    )
    .flink(Flink::Computed(split_part_in_flink))
    .doc("Part `n`, counted from 1, or from the end if it is negative; empty if there is none")
    .example("split_part('a/b/c', '/', -1)", r#""c""#),
    Function::new("trim(s)", &[Text], Returns::Text, |call| {
        Ok(string(call.text(0)?.trim_matches(' ')))
    })
    .doc("`s` without leading and trailing spaces")
    .example("trim(' a ')", r#""a""#),
    Function::new(
        "btrim(s[, characters])",
        &[Text, Text],
        Returns::Text,
        |call| {
            let set = character_set(call, 1)?;
            call.part_of(0, |text| Some(text.trim_matches(|it| set.contains(it))))
        },
    )
    .defaults(&["' '"])
    .doc(
        "`s` without these characters (default: spaces) at both ends; also `TRIM(BOTH \
         characters FROM s)`",
    )
    .example("btrim('[a]', '[]')", r#""a""#),
    Function::new(
        "ltrim(s[, characters])",
        &[Text, Text],
        Returns::Text,
        |call| {
            let set = character_set(call, 1)?;
            call.part_of(0, |text| {
                Some(text.trim_start_matches(|it| set.contains(it)))
            })
        },
    )
    .defaults(&["' '"])
    .doc("Like `btrim`, at the start only; also `TRIM(LEADING characters FROM s)`")
    .example("ltrim('0070', '0')", r#""70""#),
    Function::new(
        "rtrim(s[, characters])",
        &[Text, Text],
        Returns::Text,
        |call| {
            let set = character_set(call, 1)?;
            call.part_of(0, |text| Some(text.trim_end_matches(|it| set.contains(it))))
        },
    )
    .defaults(&["' '"])
    .doc("Like `btrim`, at the end only; also `TRIM(TRAILING characters FROM s)`")
    .example("rtrim('/a//', '/')", r#""/a""#),
    Function::new(
        "lpad(s, length, pad)",
        &[Text, Integer, Text],
        Returns::Text,
        |call| pad(call, |text, padding| [padding, text]),
    )
    .doc(
        "`s` padded on the left, or cut, to `length`; NULL if that is negative or `pad` \
         is empty",
    )
    .example("lpad('7', 3, '0')", r#""007""#),
    Function::new(
        "rpad(s, length, pad)",
        &[Text, Integer, Text],
        Returns::Text,
        |call| pad(call, |text, padding| [text, padding]),
    )
    .doc("Like `lpad`, padded on the right")
    .example("rpad('7', 3, '.')", r#""7..""#),
    Function::new("repeat(s, n)", &[Text, Integer], Returns::Text, |call| {
        let (text, count) = (call.text(0)?, call.count(1)?);
        call.check_growth(text.len().saturating_mul(count))?;
        Ok(string(text.repeat(count)))
    })
    .doc("`s` repeated `n` times")
    .example("repeat('ab', 2)", r#""abab""#),
    Function::new("reverse(s)", &[Text], Returns::Text, |call| {
        Ok(string(String::from_iter(call.text(0)?.chars().rev())))
    })
    .doc("The characters in reverse order")
    .example("reverse('abc')", r#""cba""#),
    Function::new("replace(s, old, new)", &[Text; 3], Returns::Text, replace)
        .doc("`s` with every occurrence of `old` replaced")
        .example("replace('a-b-c', '-', '.')", r#""a.b.c""#),
    Function::new(
        "translate(s, from, to)",
        &[Text; 3],
        Returns::Text,
        translate,
    )
    .doc(
        "`s` with each character of `from` replaced by the one at its position in `to`, \
         or removed",
    )
    .example("translate('1.234,5', ',.', '.')", r#""1234.5""#),
    Function::new(
        "overlay(s PLACING new FROM from[ FOR length])",
        &[Text, Text, Integer, Integer],
        Returns::Text,
        overlay,
    )
    .optional(1)
    .flink(Flink::Joined(
        "OVERLAY(",
        &[" PLACING ", " FROM ", " FOR "],
        ")",
    ))
    .doc("`s` with `length` characters (default: as many as `new` has) replaced by `new`")
    .example("overlay('123456' PLACING '**' FROM 3)", r#""12**56""#),
    Function::new(
        "position(part IN s)",
        &[Text, Text],
        Returns::Integer,
        |call| Ok(position(call.text(1)?, call.text(0)?, 0)),
    )
    .flink(Flink::Template("POSITION({0} IN {1})"))
    .doc("The position of the first occurrence of `part`, or 0 if there is none")
    .example("position('@' IN 'me@host')", "3"),
    Function::new("instr(s, part)", &[Text, Text], Returns::Integer, |call| {
        Ok(position(call.text(0)?, call.text(1)?, 0))
    })
    .doc("The same as `position(part IN s)`")
    .example("instr('me@host', '@')", "3"),
    Function::new(
        "locate(part, s[, from])",
        &[Text, Text, Integer],
        Returns::Integer,
        |call| {
            let skipped = call.count(2)?.saturating_sub(1);
            Ok(position(call.text(1)?, call.text(0)?, skipped))
        },
    )
    .defaults(&["1"])
    .doc("Like `position`, but the search begins at position `from`")
    .example("locate('/', '/a/b', 2)", "3"),
    Function::new(
        "startswith(s, prefix)",
        &[Text, Text],
        Returns::Boolean,
        |call| Ok(Value::Bool(call.bytes(0)?.starts_with(call.bytes(1)?))),
    )
    .doc("True if `s` begins with `prefix`")
    .example("startswith('/api/users', '/api')", "true"),
    Function::new(
        "endswith(s, suffix)",
        &[Text, Text],
        Returns::Boolean,
        |call| Ok(Value::Bool(call.bytes(0)?.ends_with(call.bytes(1)?))),
    )
    .doc("True if `s` ends with `suffix`")
    .example("endswith('logo.png', '.css')", "false"),
    Function::new("is_alpha(s)", &[AsText], Returns::Boolean, |call| {
        Ok(consists_of(call.value(0), char::is_alphabetic))
    })
    .accepts_null_from(0)
    .doc("True if `s` has only letters; false if it is empty or NULL")
    .example("is_alpha('Köln')", "true"),
    Function::new("is_digit(s)", &[AsText], Returns::Boolean, |call| {
        Ok(consists_of(call.value(0), |it| it.is_ascii_digit()))
    })
    .accepts_null_from(0)
    .doc("True if `s` has only the digits 0 to 9; false if it is empty or NULL")
    .example("is_digit('-1')", "false"),
    Function::new("is_decimal(s)", &[AsText], Returns::Boolean, |call| {
        Ok(Value::Bool(read_number(&call.value(0).to_text()).is_some()))
    })
    .accepts_null_from(0)
    .doc("True if `s` is or spells a number; false if it is NULL")
    .example("is_decimal('-1.5')", "true"),
];

pub const LENGTH: Function = Function::new("length(s)", &[Text], Returns::Integer, |call| {
    Ok(integer(match call.value(0) {
        Value::List(json) => child_count(json).unwrap_or(0),
        _ => call.text(0)?.chars().count(),
    }))
})
.aliases(&["char_length", "character_length"])
.flink(Flink::Named("CHAR_LENGTH"))
.doc("The number of characters, or of the elements of a computed or declared array")
.example("length('héé')", "3");

const CONCAT: Function =
    Function::with_body("concat(a, b, …)", &[AsText], Returns::Text, Body::Concat)
        .repeated(1)
        .doc("The concatenation of the arguments, which can have any type")
        .example("concat('shop-', 7)", r#""shop-7""#);

/// The first `count` characters, and the rest.
fn split_after(text: &str, count: usize) -> (&str, &str) {
    let end = text.char_indices().nth(count);
    text.split_at(end.map_or(text.len(), |(at, _)| at))
}

fn character_set<'c>(call: &Arguments<'c, '_>, at: usize) -> Fallible<&'c str> {
    match call.text(at)? {
        set if set.len() <= CHARACTER_SET_BYTES_MAX => Ok(set),
        _ => Err(call.error("the set of characters is longer than 1 KiB")),
    }
}

fn lower(text: &str) -> String {
    // Sigma is the only letter whose lower case depends on its neighbours.
    match text.contains('Σ') {
        true => text.to_lowercase(),
        false => in_case(text.to_ascii_lowercase(), char::to_lowercase),
    }
}

fn upper(text: &str) -> String {
    in_case(text.to_ascii_uppercase(), char::to_uppercase)
}

/// Converts the case of the non-ASCII letters only. The standard library would convert every
/// character individually from the first non-ASCII one onwards.
fn in_case<L: Iterator<Item = char>>(text: String, convert: fn(char) -> L) -> String {
    if text.is_ascii() {
        return text;
    }
    let (mut result, mut rest) = (String::with_capacity(text.len()), text.as_str());
    while let Some(at) = rest.bytes().position(|it| !it.is_ascii()) {
        let mut letters = rest[at..].chars();
        result.push_str(&rest[..at]);
        result.extend(letters.next().into_iter().flat_map(convert));
        rest = letters.as_str();
    }
    result + rest
}

fn initcap<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (mut result, mut is_in_word) = (String::new(), false);
    for letter in call.text(0)?.chars() {
        match is_in_word {
            true => result.extend(letter.to_lowercase()),
            false => result.extend(letter.to_uppercase()),
        }
        call.check_growth(result.len())?;
        is_in_word = letter.is_alphanumeric();
    }
    Ok(string(result))
}

fn substring<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (from, length) = (call.whole(1)?, call.optional(2, Arguments::whole)?);
    if length.is_some_and(|length| length < 0) {
        return Err(call.error("the length is negative"));
    }
    let from = match from {
        ..0 => from + 1 + call.text(0)?.chars().count() as i64,
        _ => from,
    };
    // Positions below 1 still count towards the length, as in standard SQL.
    let end = length.map_or(i64::MAX, |length| from.saturating_add(length));
    let (_, rest) = split_after(call.text(0)?, to_count(from.max(1) - 1));
    let (part, _) = split_after(rest, to_count(end.saturating_sub(from.max(1))));
    Ok(string(part))
}

/// The part at a 0-based index. As in Flink, an empty string has no parts, and an empty separator
/// splits at white space.
fn split_index<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (text, separator, index) = (call.text(0)?, call.text(1)?, call.whole(2)?);
    let index = usize::try_from(index).ok().filter(|_| !text.is_empty());
    let part = index.and_then(|index| match separator {
        "" => text.split(char::is_whitespace).nth(index),
        _ => text.split(separator).nth(index),
    });
    Ok(part.map_or(Value::Null, string))
}

/// The part at a 1-based index, counted from the end if negative. As in PostgreSQL, an empty
/// separator does not split.
fn split_part<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (separator, number) = (call.text(1)?, call.whole(2)?);
    let skipped = to_count(number.saturating_abs()).checked_sub(1);
    let skipped = skipped.ok_or_else(|| call.error("parts are counted from 1"))?;
    call.part_of(0, |text| {
        let part = match (separator, number < 0) {
            ("", _) => (skipped == 0).then_some(text),
            (_, false) => text.split(separator).nth(skipped),
            (_, true) => {
                let index = text
                    .split(separator)
                    .count()
                    .checked_sub(skipped.saturating_add(1));
                index.and_then(|index| text.split(separator).nth(index))
            }
        };
        Some(part.unwrap_or_default())
    })
}

fn split_part_in_flink(arguments: &[String]) -> Option<String> {
    let [text, separator, number] = arguments else {
        return None;
    };
    let parts = format!("SPLIT({text}, {separator})");
    let index =
        format!("CAST(IF({number} < 0, CARDINALITY({parts}) + {number}, {number} - 1) AS INT)");
    let part = format!("COALESCE(SPLIT_INDEX({text}, {separator}, {index}), '')");
    (separator != "''")
        .then(|| format!("CASE WHEN {index} IS NOT NULL AND {text} IS NOT NULL THEN {part} END"))
}

/// Pads or truncates a string to a length. `arrange` decides on which side the padding goes.
fn pad<'r>(
    call: &Arguments<'_, 'r>,
    arrange: for<'t> fn(&'t str, &'t str) -> [&'t str; 2],
) -> Outcome<'r> {
    let (text, length, pad) = (call.text(0)?, call.whole(1)?, call.text(2)?);
    if length < 0 || pad.is_empty() {
        return Ok(Value::Null);
    }
    let (text, _) = split_after(text, to_count(length));
    let missing = to_count(length) - text.chars().count();
    call.check_growth(missing)?;
    let padding: String = pad.chars().cycle().take(missing).collect();
    call.join(arrange(text, &padding), "")
}

fn replace<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (text, old, new) = (call.text(0)?, call.text(1)?, call.text(2)?);
    let (mut result, mut rest) = (String::with_capacity(text.len() + new.len().min(64)), text);
    // An empty `old` matches before each character, and at the end.
    let first_length = |rest: &str| rest.chars().next().map(char::len_utf8);
    while let Some(at) = memmem::find(rest.as_bytes(), old.as_bytes()) {
        result.extend([&rest[..at], new]);
        rest = &rest[at + old.len()..];
        if new.len() > old.len() && result.len() + rest.len() > GROWN_BYTES_MAX {
            return Err(call.error("the result is longer than 1 MiB"));
        }
        if old.is_empty() {
            let Some(length) = first_length(rest) else {
                break;
            };
            result.push_str(&rest[..length]);
            rest = &rest[length..];
        }
    }
    Ok(string(result + rest))
}

fn translate<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (text, from, to) = (call.text(0)?, character_set(call, 1)?, call.text(2)?);
    let mut result = String::new();
    let replacements = to.chars().map(Some).chain(std::iter::repeat(None));
    let mut pairs: Vec<(char, Option<char>)> = from.chars().zip(replacements).collect();
    // The sort is stable, so a character that is repeated in `from` keeps its first mapping.
    pairs.sort_by_key(|(known, _)| *known);
    pairs.dedup_by_key(|(known, _)| *known);
    for letter in text.chars() {
        let found = pairs.binary_search_by_key(&letter, |(known, _)| *known);
        result.extend(found.map_or(Some(letter), |at| pairs[at].1));
        call.check_growth(result.len())?;
    }
    Ok(string(result))
}

/// Replaces part of a string. As in Flink, a position outside the string leaves it unchanged.
fn overlay<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let (text, new, from) = (call.text(0)?, call.text(1)?, call.count(2)?);
    let length = match call.optional(3, Arguments::whole)? {
        Some(..0) => return Err(call.error("the length is negative")),
        length => length.map_or(new.chars().count(), to_count),
    };
    let (before, rest) = split_after(text, from.saturating_sub(1));
    if from == 0 || rest.is_empty() {
        return Ok(call.value(0).clone());
    }
    call.join([before, new, split_after(rest, length).1], "")
}

/// The 1-based position of `part` after `skipped` characters, or 0. As in Flink, an empty `part` is
/// always at position 1.
fn position(text: &str, part: &str, skipped: usize) -> Value<'static> {
    if part.is_empty() {
        return integer(1);
    }
    let found = split_after(text, skipped).1.split_once(part);
    integer(found.map_or(0, |(before, _)| skipped + before.chars().count() + 1))
}

fn consists_of(value: &Value<'_>, is_allowed: fn(char) -> bool) -> Value<'static> {
    let text = value.to_text();
    Value::Bool(!value.is_null() && !text.is_empty() && text.chars().all(is_allowed))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn letter_cases_equal_those_of_the_standard_library(text in "[aZ .ΣσßİüŉǅK]{0,12}|.{0,9}") {
            prop_assert_eq!(super::lower(&text), text.to_lowercase());
            prop_assert_eq!(super::upper(&text), text.to_uppercase());
        }
    }
}
