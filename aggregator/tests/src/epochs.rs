//! The spellings of a time as an epoch.

use streamgauge_common::decimal::Decimal;
use streamgauge_common::timestamp::timestamp_text;

/// The JSON of a time in ISO-8601, and then in each unit as a number and as a text.
pub fn spellings(nanoseconds: i64) -> Vec<String> {
    let below = format!("{:06}Z", nanoseconds % 1_000_000);
    let iso = timestamp_text(nanoseconds / 1_000_000).replace('Z', &below);
    let numbers = [9, 6, 3, 0].map(|scale| Decimal::new(nanoseconds.into(), scale).unwrap());
    let epochs = numbers
        .iter()
        .flat_map(|it| [format!("{it}"), format!("\"{it}\"")]);
    [format!("\"{iso}\"")].into_iter().chain(epochs).collect()
}
