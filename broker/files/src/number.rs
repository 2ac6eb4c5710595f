//! Parses numbers as people and spreadsheets format them, such as `-1.200,50 €` and `($35.20)`.

use crate::options::Decimal;

/// Currency and percent signs. The first match wins, so a unit must precede any prefix of it.
const UNITS: [&str; 39] = [
    "US$", "R$", "A$", "C$", "$", "€", "£", "¥", "￥", "₹", "₩", "₽", "₺", "₪", "%", "zł", "Kč",
    "kr", "USD", "EUR", "GBP", "CHF", "JPY", "CNY", "CAD", "AUD", "NZD", "INR", "BRL", "MXN",
    "SEK", "NOK", "DKK", "PLN", "CZK", "HUF", "ZAR", "SGD", "HKD",
];
const GROUPING: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '’'];
/// A whole number with more digits than this is treated as an identifier.
const WHOLE_DIGITS_MAX: usize = 19;
const PHONE_DIGITS_MIN: usize = 8;

/// The parts of a cell that may be a number.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Number<'c> {
    sign: Option<char>,
    /// A currency or percent sign.
    pub unit: &'c str,
    /// The digits with their separators.
    pub digits: &'c str,
    exponent: &'c str,
}

impl<'c> Number<'c> {
    #[inline]
    pub fn split(cell: &'c str) -> Option<Number<'c>> {
        let is_plain = matches!(
            cell.as_bytes(),
            [b'0'..=b'9'] | [b'0'..=b'9', .., b'0'..=b'9']
        ) && cell
            .bytes()
            .all(|it| matches!(it, b'0'..=b'9' | b'.' | b','));
        match is_plain {
            true => Some(Number {
                digits: cell,
                ..Number::default()
            }),
            false => Number::split_affixes(cell),
        }
    }

    fn split_affixes(cell: &'c str) -> Option<Number<'c>> {
        let bytes = cell.as_bytes();
        // Fast path that rejects most text: no unit begins with one of these characters.
        if matches!(bytes, [b'a'..=b'j' | b'l'..=b'y' | b'/', ..]) {
            return None;
        }
        let first = bytes.iter().position(u8::is_ascii_digit)?;
        let last = bytes.iter().rposition(u8::is_ascii_digit)?;
        let first = first - usize::from(matches!(bytes[..first], [.., b'.' | b',']));
        let (before, after) = (&cell[..first], &cell[last + 1..]);
        let mut number = Number {
            digits: &cell[first..=last],
            ..Number::default()
        };
        let is_of_digits = |it: u8| matches!(it, b'0'..=b'9' | b'.' | b',' | b' ' | b'\'' | 0x80..);
        if let Some(at) = number.digits.bytes().position(|it| !is_of_digits(it)) {
            (number.digits, number.exponent) = number.digits.split_at(at);
            let power: i16 = number.exponent.strip_prefix(['e', 'E'])?.parse().ok()?;
            (-324..=308).contains(&power).then_some(())?;
        }
        let after = after
            .strip_prefix('.')
            .filter(|_| number.is_whole())
            .unwrap_or(after);
        if before.is_empty() && after.is_empty() {
            return Some(number);
        }
        number.take_affix(before, &['-', '−', '–', '+', '('])?;
        number.take_affix(after, &['-', '−', ')'])?;
        (before.contains('(') == after.contains(')')).then_some(number)
    }

    fn take_affix(&mut self, mut text: &'c str, signs: &[char]) -> Option<()> {
        while let Some(letter) = text.chars().next() {
            let mut length = letter.len_utf8();
            if signs.contains(&letter) {
                (letter == ')' || self.sign.replace(letter).is_none()).then_some(())?;
            } else if !letter.is_whitespace() {
                (self.unit.is_empty() && text.len() < 10).then_some(())?;
                self.unit = UNITS.iter().find(|it| {
                    it.bytes().next() == text.bytes().next() && text.starts_with(**it)
                })?;
                length = self.unit.len();
            }
            text = &text[length..];
        }
        Some(())
    }

    pub fn is_whole(&self) -> bool {
        self.digits.bytes().all(|it| it.is_ascii_digit())
    }

    /// True for an identifier, such as `007`, `+4930123456` or `12e45`.
    pub fn is_code(&self) -> bool {
        let length = self.digits.len();
        self.is_whole()
            && self.unit.is_empty()
            && (length > 1 && self.digits.starts_with('0') && self.sign.is_none()
                || length > WHOLE_DIGITS_MAX
                || length >= PHONE_DIGITS_MIN && self.sign == Some('+')
                || !self.exponent.is_empty() && !self.exponent.contains(['+', '-']))
    }

    /// The whole part and the fraction, if the digits are valid with this decimal separator.
    pub fn parts(&self, decimal: Decimal) -> Option<(&'c str, &'c str)> {
        let (mark, other) = match decimal {
            Decimal::Point => (b'.', ','),
            Decimal::Comma => (b',', '.'),
        };
        let are_digits = |text: &str| text.bytes().all(|it| it.is_ascii_digit());
        let (whole, fraction) = match self.digits.bytes().position(|it| it == mark) {
            Some(at) => (&self.digits[..at], &self.digits[at + 1..]),
            None => (self.digits, ""),
        };
        are_digits(fraction).then_some(())?;
        let Some(separator) = whole.chars().find(|it| !it.is_ascii_digit()) else {
            return Some((whole, fraction));
        };
        let mut groups = whole.split(separator);
        let (first, last) = (groups.next()?, groups.next_back()?);
        let is_grouped = (separator == other || GROUPING.contains(&separator))
            && self.exponent.is_empty()
            && (1..=3).contains(&first.len())
            && !first.starts_with('0')
            && last.len() == 3
            && are_digits(last)
            // Also allow the two-digit groups of Indian notation, as in `12,34,567`.
            && groups.all(|it| are_digits(it) && (it.len() == 3 || it.len() == 2 && separator == ','));
        is_grouped.then_some((whole, fraction))
    }

    /// Appends the number as JSON, with all its digits.
    pub fn write(&self, decimal: Decimal, json: &mut String) -> Option<()> {
        let (whole, fraction) = self.parts(decimal)?;
        if self.sign.is_some_and(|it| it != '+') {
            json.push('-');
        }
        match whole.trim_start_matches('0') {
            "" => json.push('0'),
            whole if whole.bytes().all(|it| it.is_ascii_digit()) => json.push_str(whole),
            whole => json.extend(whole.chars().filter(char::is_ascii_digit)),
        }
        if !fraction.is_empty() {
            json.extend([".", fraction]);
        }
        json.push_str(self.exponent);
        Some(())
    }
}

pub(crate) use streamgauge_common::value::is_placeholder;

pub(crate) fn boolean(cell: &str) -> Option<&'static str> {
    ["true", "false"]
        .into_iter()
        .find(|it| it.eq_ignore_ascii_case(cell))
}
