//! Reads `INTERVAL '1' MINUTE` and the other forms of SQL's intervals of days and less.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::term::{Term, text_of};

/// The units from the largest to the smallest, with the milliseconds of each.
const UNITS: [(&str, i64); 6] = [
    ("WEEK", 604_800_000),
    ("DAY", 86_400_000),
    ("HOUR", 3_600_000),
    ("MINUTE", 60_000),
    ("SECOND", 1000),
    ("MILLISECOND", 1),
];

/// The interval in milliseconds. `function` is the place of a mistake if there is no other.
pub(super) fn interval(terms: &[Term], function: &Term) -> Result<i64, Refusal> {
    let first = terms.first().unwrap_or(function);
    let refuse = |reason: String| {
        let mut refusal = first.refuse(reason);
        refusal.suggestion = Some("write an interval such as INTERVAL '1' MINUTE".to_string());
        refusal
    };
    let written = text_of(terms).text;
    // The precision, as in DAY(3) TO SECOND(3), does not change the value.
    let mut plain = Vec::new();
    let mut depth = 0_usize;
    for term in terms {
        if term.opens() {
            depth += 1;
        } else if term.closes() {
            depth = depth.saturating_sub(1);
        } else if depth == 0 {
            plain.push(term);
        }
    }
    let (value, from, to) = match plain.as_slice() {
        [word, value, unit] if word.is("INTERVAL") => (value, unit, unit),
        [word, value, from, between, to] if word.is("INTERVAL") && between.is("TO") => {
            (value, from, to)
        }
        _ => return Err(refuse(format!("'{written}' is no interval"))),
    };
    let Token::SingleQuotedString(value) = &value.token else {
        return Err(refuse(format!(
            "the value in '{written}' must stand in single quotes"
        )));
    };
    let unit = |term: &Term| {
        let name = term.text().to_ascii_uppercase();
        let name = name.strip_suffix('S').unwrap_or(&name);
        let known = UNITS.iter().position(|(unit, _)| *unit == name);
        known.ok_or_else(|| {
            let mut refusal = term.refuse(format!("intervals in {name} are not supported"));
            refusal.suggestion =
                Some("known are SECOND, MINUTE, HOUR, DAY, WEEK and MILLISECOND".to_string());
            refusal
        })
    };
    let (from, to) = (unit(from)?, unit(to)?);
    let milliseconds = match UNITS.get(from..=to) {
        Some(units) => milliseconds(value, units),
        None => None,
    };
    milliseconds.ok_or_else(|| refuse(format!("'{written}' is no interval in milliseconds")))
}

/// Reads a value such as `1 10:30:00.5`, which has a number for each unit, the last one perhaps
/// with a fraction.
fn milliseconds(value: &str, units: &[(&str, i64)]) -> Option<i64> {
    let (negative, value) = match value.trim().strip_prefix('-') {
        Some(value) => (true, value),
        None => (false, value.trim()),
    };
    let mut numbers = value.split([' ', ':']);
    let mut total: i64 = 0;
    for (at, (_, unit)) in units.iter().enumerate() {
        let number = numbers.next()?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        let has_fraction = !fraction.is_empty();
        if whole.is_empty() || !digits(whole) || !digits(fraction) || fraction.len() > 9 {
            return None;
        }
        total = total.checked_add(whole.parse::<i64>().ok()?.checked_mul(*unit)?)?;
        if has_fraction {
            let scale = 10_i64.pow(fraction.len() as u32);
            let parts = fraction.parse::<i64>().ok()?.checked_mul(*unit)?;
            if at + 1 < units.len() || parts % scale != 0 {
                return None;
            }
            total = total.checked_add(parts / scale)?;
        }
    }
    if numbers.next().is_some() {
        return None;
    }
    Some(if negative { -total } else { total })
}

#[cfg(test)]
mod tests {
    use super::super::term::read;
    use super::*;
    use crate::query::declaration::Text;

    fn value(text: &str) -> Result<i64, String> {
        let text = Text {
            text: text.to_string(),
            line: 1,
            column: 1,
            ..Text::default()
        };
        let terms = read(&text).map_err(|refusal| refusal.reason)?;
        interval(&terms, &terms[0]).map_err(|refusal| refusal.reason)
    }

    #[test]
    fn intervals_are_read_in_all_units_of_fixed_length() {
        for (text, wanted) in [
            ("INTERVAL '1' MINUTE", 60_000),
            ("interval '90' seconds", 90_000),
            ("INTERVAL '0.5' SECOND", 500),
            ("INTERVAL '3' DAY(2)", 259_200_000),
            ("INTERVAL '2' WEEKS", 1_209_600_000),
            ("INTERVAL '250' MILLISECOND", 250),
            ("INTERVAL '1:30' MINUTE TO SECOND", 90_000),
            ("INTERVAL '1 02:00' DAY TO MINUTE", 93_600_000),
            ("INTERVAL '1 00:00:01.5' DAY(3) TO SECOND(3)", 86_401_500),
            ("INTERVAL '-16' MINUTE", -960_000),
        ] {
            assert_eq!(value(text), Ok(wanted), "{text}");
        }
        for (text, part) in [
            ("INTERVAL '1' MONTH", "in MONTH are not supported"),
            ("INTERVAL 1 MINUTE", "single quotes"),
            ("INTERVAL '1'", "is no interval"),
            ("INTERVAL 'x' DAY", "is no interval"),
            ("INTERVAL '1:2' SECOND", "is no interval"),
            ("INTERVAL '1' SECOND TO DAY", "is no interval"),
            ("INTERVAL '0.0005' SECOND", "is no interval in milliseconds"),
            ("INTERVAL '99999999999999999' DAY", "is no interval"),
            ("1", "is no interval"),
        ] {
            let found = value(text).unwrap_err();
            assert!(found.contains(part), "{text}: {found}");
        }
    }
}
