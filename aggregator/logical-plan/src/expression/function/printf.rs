//! The format of `printf`: the common conversions of Java's `Formatter`.

use std::borrow::Cow;

use streamgauge_common::decimal::{DECIMAL_DIGITS_MAX, Decimal};
use streamgauge_common::value::Value;

use super::arguments::{Arguments, Fallible, Outcome, string};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrintfFormat(Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    Conversion(Conversion),
}

/// `%[flags][width][.precision]letter`
#[derive(Clone, Debug, PartialEq, Eq)]
struct Conversion {
    flags: String,
    width: u8,
    precision: Option<u8>,
    letter: char,
}

impl PrintfFormat {
    pub fn parse(format: &str) -> Result<PrintfFormat, String> {
        let (mut pieces, mut rest) = (Vec::new(), format);
        while let Some((text, after)) = rest.split_once('%') {
            let (piece, after) = next_piece(after).ok_or_else(|| {
                format!(
                    "the format cannot be read at '%{after}'; help: the format supports %s, %d, \
                     %f, %x, %X, %n and %%, the flags - + 0 and comma, a width up to 255 and a \
                     precision up to 38"
                )
            })?;
            pieces.extend([Piece::Text(text.to_owned()), piece]);
            rest = after;
        }
        pieces.push(Piece::Text(rest.to_owned()));
        Ok(PrintfFormat(pieces))
    }

    /// The number of arguments that the format needs.
    pub fn conversions(&self) -> usize {
        let is_conversion = |piece: &&Piece| matches!(piece, Piece::Conversion(_));
        self.0.iter().filter(is_conversion).count()
    }

    pub fn write(&self, call: &Arguments<'_, '_>) -> Outcome<'static> {
        let (mut result, mut at) = (String::new(), 0);
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => call.append(&mut result, text)?,
                Piece::Conversion(conversion) => {
                    call.append(&mut result, &conversion.write(call, at)?)?;
                    at += 1;
                }
            }
        }
        Ok(string(result))
    }
}

/// Parses the specifier that follows a `%`, and returns it with the rest of the format.
fn next_piece(text: &str) -> Option<(Piece, &str)> {
    let (specification, rest) = text.split_at(text.find(|it| !"-+,.0123456789".contains(it))?);
    let mut letters = rest.chars();
    let letter = letters.next()?;
    let numbers = specification.trim_start_matches(['-', '+', ',', '0']);
    let flags = specification.strip_suffix(numbers)?;
    let (width, precision) = match numbers.split_once('.') {
        Some((width, precision)) => (width, Some(precision.parse::<u8>().ok()?)),
        None => (numbers, None),
    };
    let known_flags = match (letter, precision) {
        ('%' | 'n', _) if specification.is_empty() => {
            let text = if letter == 'n' { "\n" } else { "%" };
            return Some((Piece::Text(text.to_owned()), letters.as_str()));
        }
        (_, Some(digits)) if u32::from(digits) > DECIMAL_DIGITS_MAX => return None,
        ('s', _) => "-",
        ('d', None) | ('f', _) => "-+,0",
        ('x' | 'X', None) => "-0",
        _ => return None,
    };
    let conversion = Conversion {
        flags: flags.to_owned(),
        width: if width.is_empty() {
            0
        } else {
            width.parse().ok()?
        },
        precision,
        letter,
    };
    let are_known = flags.chars().all(|flag| known_flags.contains(flag));
    are_known.then_some((Piece::Conversion(conversion), letters.as_str()))
}

impl Conversion {
    fn write(&self, call: &Arguments<'_, '_>, at: usize) -> Fallible<String> {
        let value = call.value(at);
        let text = match self.letter {
            _ if value.is_null() => "null".to_owned(),
            'd' => self.number(&call.whole(at)?.to_string(), 0),
            'f' => self.fixed_point(&call.number(at)?),
            'x' => self.zero_padded("", &format!("{:x}", call.whole(at)?)),
            'X' => self.zero_padded("", &format!("{:X}", call.whole(at)?)),
            _ => {
                let length = self.precision.map_or(usize::MAX, usize::from);
                value.to_text().chars().take(length).collect()
            }
        };
        let width = usize::from(self.width);
        Ok(match self.flags.contains('-') {
            true => format!("{text:<width$}"),
            false => format!("{text:>width$}"),
        })
    }

    /// Formats `%f`. As in Java, a double's shortest decimal representation is rounded half up.
    fn fixed_point(&self, number: &Value<'_>) -> String {
        let places = self.precision.unwrap_or(6);
        let digits = number.to_json();
        let rounded = match (Decimal::parse(&digits), number) {
            (Ok(decimal), _) => decimal.round(places.into()).to_string(),
            (_, Value::Double(small)) if small.abs() < 1.0 => {
                format!("{small:.*}", usize::from(places))
            }
            (_, Value::Double(large)) if large.is_finite() => digits,
            _ => return digits.replace('"', ""),
        };
        self.number(&rounded, places.into())
    }

    /// Applies the flags to a number without an exponent, and pads its fraction to `places` digits.
    fn number(&self, number: &str, places: usize) -> String {
        let (sign, digits) = match number.strip_prefix('-') {
            Some(digits) => ("-", digits),
            None if self.flags.contains('+') => ("+", number),
            None => ("", number),
        };
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let mut digits = String::new();
        for (at, digit) in whole.chars().enumerate() {
            let begins_group = at > 0 && (whole.len() - at).is_multiple_of(3);
            digits.extend((begins_group && self.flags.contains(',')).then_some(','));
            digits.push(digit);
        }
        if places > 0 {
            digits += &format!(".{fraction:0<places$}");
        }
        self.zero_padded(sign, &digits)
    }

    fn zero_padded(&self, sign: &str, digits: &str) -> String {
        let is_padded = self.flags.contains('0') && !self.flags.contains('-');
        let width = usize::from(self.width).saturating_sub(sign.len());
        let digits: Cow<'_, str> = match is_padded {
            true => format!("{digits:0>width$}").into(),
            false => digits.into(),
        };
        format!("{sign}{digits}")
    }
}
