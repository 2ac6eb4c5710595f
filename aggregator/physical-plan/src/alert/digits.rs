//! Rounds the numbers in an alert's texts, but never onto or across a threshold of its rule.

use streamgauge_common::decimal::Decimal;
use streamgauge_common::value::Value;

const DIGITS_MAX: u32 = 12;
/// The maximum number of a condition's operands from which thresholds are computed.
const OPERANDS_MAX: usize = 8;
/// The relative floating-point error that a computed threshold may have.
const NOISE: f64 = 1e-13;
/// Avoid rounding up to these values, so that nearly 100% is not displayed as 100%.
const WHOLES: [f64; 2] = [1.0, 100.0];

/// The absolute values that a rule compares, which rounding must not reach or cross.
#[derive(Default)]
pub(super) struct Thresholds {
    literals: Vec<f64>,
    /// The values of the columns in the condition, including the value being formatted.
    columns: Vec<f64>,
    /// The condition's arithmetic applied to each pair of operands, for thresholds such as `1 -
    /// 0.001`.
    computed: Vec<f64>,
}

impl Thresholds {
    /// Extracts the thresholds from a condition's text, the only form that an alert record has.
    pub fn of<'c>(
        condition: &str,
        columns: impl Iterator<Item = (&'c str, Option<f64>)>,
    ) -> Thresholds {
        let mut before = [' '; 2];
        let words = Vec::from_iter(condition.split(|letter: char| {
            let is_exponent = matches!((before, letter), (['0'..='9', 'e' | 'E'], '-' | '+'));
            before = [before[1], letter];
            !(is_exponent || letter.is_alphanumeric() || "._".contains(letter))
        }));
        // Keep the columns in the condition, and `lower` and `upper`, the band of an anomaly rule.
        let columns =
            columns.filter(|it| words.contains(&it.0) || ["lower", "upper"].contains(&it.0));
        let literals: Vec<f64> = words.iter().filter_map(|word| word.parse().ok()).collect();
        let columns = Vec::from_iter(columns.filter_map(|it| it.1.map(f64::abs)));
        let operands = || {
            literals
                .iter()
                .chain(&columns)
                .take(OPERANDS_MAX)
                .enumerate()
        };
        let mut computed = Vec::new();
        for (at, a) in operands() {
            for (_, b) in operands().filter(|it| it.0 != at) {
                let all = [('+', a + b), ('-', a - b), ('*', a * b), ('/', a / b)].into_iter();
                computed.extend(all.filter(|it| condition.contains(it.0)).map(|it| it.1));
            }
        }
        Thresholds {
            literals,
            columns,
            computed,
        }
    }

    /// Formats a value. Numbers keep at least two decimal places, or three significant digits
    /// below 1.
    pub fn text(&self, value: &Value<'_>) -> String {
        let decimal = match value {
            Value::Null => return "no data".to_string(),
            Value::String(text) => return text.to_string(),
            Value::Double(double) => Decimal::parse(&format!("{double:.12}")).ok(),
            number => number.as_decimal(),
        };
        let (Some(decimal), Some(exact)) = (decimal, value.to_f64().map(f64::abs)) else {
            return value.to_json();
        };
        let zeros = (0..10).take_while(|zeros| exact < 1.0 / 10_f64.powi(*zeros));
        let distinct = (2 + zeros.count() as u32..=DIGITS_MAX).find_map(|digits| {
            let text = decimal.round(digits).normalized().to_string();
            let shown = text.parse::<f64>().ok()?.abs();
            self.tells_apart(exact, shown, digits).then_some(text)
        });
        distinct.unwrap_or_else(|| value.to_json())
    }

    fn tells_apart(&self, exact: f64, shown: f64, digits: u32) -> bool {
        let keeps_side = |other: &f64| shown.partial_cmp(other) == exact.partial_cmp(other);
        // Other columns are rounded too, and must not round to the same text as this value.
        let is_apart = |other: &f64| (shown - other).abs() > 0.5 / 10_f64.powi(digits as i32);
        let mut columns = self.columns.iter().filter(|it| **it != exact);
        let differs = |one: f64, other: &f64| (one - other).abs() > one * NOISE;
        let mut computed = self.computed.iter().filter(|it| differs(exact, it));
        self.literals.iter().all(keeps_side)
            && computed.all(|it| keeps_side(it) && differs(shown, it))
            && columns.all(|it| keeps_side(it) && is_apart(it))
            && (digits == DIGITS_MAX || exact >= shown || !WHOLES.contains(&shown))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn numbers_are_rounded_for_people() {
        for (condition, number, expected) in [
            ("", "12.3", "12.3"),
            ("", "1234.5678", "1234.57"),
            ("", "0.333333333333", "0.333"),
            ("", "-0.0123456", "-0.0123"),
            ("", "100", "100"),
            ("", "0", "0"),
            ("", "99.9961", "99.996"),
            ("up < 0.9999", "0.9996", "0.9996"),
            ("up < 1 - 0.001", "0.998912", "0.9989"),
            ("errors > 14.4 * 0.001", "0.014412", "0.01441"),
            ("p90 > 90", "90.00123", "90.001"),
            ("p90 > 80", "90.00123", "90"),
            ("x>2e-3", "0.00200012", "0.0020001"),
        ] {
            let value = Value::from_decimal(Decimal::parse(number).unwrap());
            assert_eq!(
                Thresholds::of(condition, [].into_iter()).text(&value),
                expected
            );
        }
        assert_eq!(Thresholds::default().text(&Value::Double(0.1 + 0.2)), "0.3");
    }

    proptest! {
        #![proptest_config(test_scale::cases(4096))]

        #[test]
        fn texts_compare_as_their_values(limit in -9999..9999, by in -99..99, places in 0..16) {
            let limit = f64::from(limit) / 1000.0;
            let value = limit + f64::from(by) / 10_f64.powi(places);
            let shown = |condition: &str, number| {
                let columns = [("a", Some(value)), ("b", Some(limit))].into_iter();
                let text = Thresholds::of(condition, columns).text(&Value::Double(number));
                text.parse::<f64>().unwrap()
            };
            let order = value.partial_cmp(&limit);
            prop_assert_eq!(shown(&format!("a > {limit}"), value).partial_cmp(&limit), order);
            prop_assert_eq!(shown("a > b", value).partial_cmp(&shown("a > b", limit)), order);
        }
    }
}
