//! Splits a PromQL expression into tokens.

use super::SyntaxError;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Token {
    /// A name, a keyword or a function.
    Word(String),
    Text(String),
    Number(f64),
    DurationMs(i64),
    /// Brackets, operators and the like.
    Sign(&'static str),
}

/// Operators and punctuation. Each precedes its own prefixes, so the longest match wins.
const SIGNS: [&str; 24] = [
    "==", "!=", "=~", "!~", "<=", ">=", "=", "<", ">", "+", "-", "*", "/", "%", "^", "(", ")", "{",
    "}", "[", "]", ",", "@", ":",
];

/// Splits a query into tokens, each with its byte offset.
pub(super) fn tokens(query: &str) -> Result<Vec<(usize, Token)>, SyntaxError> {
    let mut tokens = Vec::new();
    let mut rest = query;
    // In `[5m:1m]`, the colon does not begin a metric name.
    let mut is_in_range = false;
    loop {
        rest = rest.trim_start();
        if rest.starts_with('#') {
            rest = rest.find('\n').map_or("", |end| &rest[end..]);
            continue;
        }
        let at = query.len() - rest.len();
        let Some(first) = rest.chars().next() else {
            return Ok(tokens);
        };
        let second = rest.chars().nth(1).unwrap_or(' ');
        let (token, length) = match first {
            'a'..='z' | 'A'..='Z' | '_' => word(rest),
            ':' if !is_in_range => word(rest),
            '0'..='9' => number(rest, at)?,
            '.' if second.is_ascii_digit() => number(rest, at)?,
            '"' | '\'' | '`' => text(rest, first, at)?,
            _ => match SIGNS.into_iter().find(|sign| rest.starts_with(sign)) {
                Some(sign) => (Token::Sign(sign), sign.len()),
                None => {
                    return Err(SyntaxError::at(
                        at,
                        format!("unexpected character {first:?}"),
                    ));
                }
            },
        };
        if let Token::Sign(sign @ ("[" | "]")) = token {
            is_in_range = sign == "[";
        }
        tokens.push((at, token));
        rest = &rest[length..];
    }
}

fn word(rest: &str) -> (Token, usize) {
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | ':');
    let length = rest.find(|letter| !is_part(letter)).unwrap_or(rest.len());
    (Token::Word(rest[..length].to_owned()), length)
}

fn number(rest: &str, at: usize) -> Result<(Token, usize), SyntaxError> {
    let mut length = 0;
    let mut last = ' ';
    for letter in rest.chars() {
        let is_exponent_sign = matches!(letter, '+' | '-') && matches!(last, 'e' | 'E');
        if !(letter.is_ascii_alphanumeric() || letter == '.' || is_exponent_sign) {
            break;
        }
        length += 1;
        last = letter;
    }
    let text = &rest[..length];
    let hexadecimal = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
    let number = match hexadecimal {
        Some(digits) => u64::from_str_radix(digits, 16)
            .ok()
            .map(|number| number as f64),
        None => text.parse().ok(),
    };
    if let Some(number) = number {
        return Ok((Token::Number(number), length));
    }
    match duration_ms(text) {
        Some(duration_ms) => Ok((Token::DurationMs(duration_ms), length)),
        None => Err(SyntaxError::at(
            at,
            format!("{text} is no number and no duration"),
        )),
    }
}

/// Reads a duration such as `1h30m`.
pub fn duration_ms(text: &str) -> Option<i64> {
    const UNITS: [(&str, i64); 8] = [
        ("ms", 1),
        ("s", 1_000),
        ("m", 60_000),
        ("h", 3_600_000),
        ("d", 86_400_000),
        ("w", 7 * 86_400_000),
        ("y", 365 * 86_400_000),
        ("", 0),
    ];
    let mut rest = text;
    let mut sum = 0_i64;
    while !rest.is_empty() {
        let digits = rest.find(|letter: char| !letter.is_ascii_digit())?;
        let count: i64 = rest[..digits].parse().ok()?;
        rest = &rest[digits..];
        let (unit, unit_ms) = UNITS.into_iter().find(|(unit, _)| rest.starts_with(unit))?;
        if unit.is_empty() {
            return None;
        }
        sum = sum.checked_add(count.checked_mul(unit_ms)?)?;
        rest = &rest[unit.len()..];
    }
    (!text.is_empty()).then_some(sum)
}

fn text(rest: &str, quote: char, at: usize) -> Result<(Token, usize), SyntaxError> {
    let unfinished = || SyntaxError::at(at, "the text has no end".to_owned());
    let mut text = String::new();
    let mut letters = rest.char_indices().skip(1);
    while let Some((position, letter)) = letters.next() {
        if letter == quote {
            return Ok((Token::Text(text), position + 1));
        }
        if letter != '\\' || quote == '`' {
            text.push(letter);
            continue;
        }
        let (_, escaped) = letters.next().ok_or_else(unfinished)?;
        let digits = match escaped {
            'x' => 2,
            'u' => 4,
            'U' => 8,
            _ => 0,
        };
        let plain = match escaped {
            'n' => '\n',
            't' => '\t',
            'r' => '\r',
            'a' => '\x07',
            'b' => '\x08',
            'f' => '\x0c',
            'v' => '\x0b',
            '\\' | '"' | '\'' => escaped,
            _ if digits > 0 => {
                let code: String = letters
                    .by_ref()
                    .take(digits)
                    .map(|(_, digit)| digit)
                    .collect();
                let code = u32::from_str_radix(&code, 16).ok().and_then(char::from_u32);
                code.ok_or_else(|| SyntaxError::at(at + position, "no such character".to_owned()))?
            }
            _ => {
                let reason = format!("\\{escaped} has no meaning in a text");
                return Err(SyntaxError::at(at + position, reason));
            }
        };
        text.push(plain);
    }
    Err(unfinished())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_one_unit_or_several() {
        for (text, expected) in [
            ("15s", Some(15_000)),
            ("1h30m", Some(5_400_000)),
            ("250ms", Some(250)),
            ("1d", Some(86_400_000)),
            ("", None),
            ("5", None),
            ("m", None),
            ("5x", None),
            ("99999999999999999y", None),
        ] {
            assert_eq!(duration_ms(text), expected, "{text}");
        }
    }

    #[test]
    fn texts_have_gos_escapes() {
        let text = |query: &str| match tokens(query) {
            Ok(tokens) => match tokens.as_slice() {
                [(0, Token::Text(text))] => text.clone(),
                other => panic!("{other:?}"),
            },
            Err(error) => error.in_text(query).to_string(),
        };
        assert_eq!(text(r#""a\"b\\\n\x41é""#), "a\"b\\\nAé");
        assert_eq!(text(r"'it''"), "1:5: parse error: the text has no end");
        assert_eq!(text(r"`a\d`"), r"a\d");
        assert!(text(r#""\d""#).contains(r"\d has no meaning"));
    }
}
