//! Finds the `time.format` of dates that begin with their day or their month.

use streamgauge_common::timestamp::{PLAUSIBLE_MS, TimeReading};
use streamgauge_common::value::Value;

const ORDERS: [&str; 3] = ["dd_MM", "MM_dd", "dd_MMM"];
const CLOCKS: [&str; 7] = [
    "",
    " HH:mm",
    " HH:mm:ss",
    " HH:mm:ss.SSS",
    " h:mm a",
    " h:mm:ss a",
    ", h:mm:ss a",
];

/// Parses `text` as a time, and returns it in epoch milliseconds.
pub fn read(reading: &TimeReading, text: &str) -> Option<i64> {
    reading
        .read(&Value::String(text.into()), PLAUSIBLE_MS.start)
        .ok()
}

/// The patterns that parse all `texts`, sorted by the span of the parsed times, shortest first.
pub(super) fn fitting(texts: &[&str]) -> Vec<String> {
    let first = texts.first().copied().unwrap_or_default();
    let rest = first.trim_start_matches(|it: char| it.is_ascii_digit());
    let Some(separator) = rest
        .get(..1)
        .filter(|it| "./-".contains(it) && first.len() - rest.len() < 3)
    else {
        return Vec::new();
    };
    // With dots, allow a two-digit year only if a time follows: `1.2.23` is a version number.
    let may_be_short = separator != "." || first.contains(':');
    let mut found = Vec::new();
    for order in ORDERS {
        let years = ["yyyy"].into_iter().chain(may_be_short.then_some("yy"));
        let patterns = years.flat_map(|year| CLOCKS.map(|clock| format!("{order}_{year}{clock}")));
        let mut patterns = patterns.map(|it| it.replace('_', separator));
        found.extend(patterns.find_map(|pattern| {
            let reading = TimeReading::new(None, Some(&pattern), None).ok()?;
            let times: Vec<i64> = texts
                .iter()
                .map(|it| read(&reading, it))
                .collect::<Option<_>>()?;
            Some((times.iter().max()? - times.iter().min()?, pattern))
        }));
    }
    found.sort_by_key(|(period, _)| *period);
    found.into_iter().map(|(_, pattern)| pattern).collect()
}

/// The pattern of the time of day in `text`, for appending to a date pattern.
pub(super) fn of_clock(text: &str) -> &'static str {
    let fits = |clock: &&str| {
        let reading = TimeReading::new(None, Some(&format!("yyyy-MM-dd{clock}")), None);
        reading.is_ok_and(|it| read(&it, &format!("2026-01-01 {text}")).is_some())
    };
    CLOCKS.into_iter().find(fits).unwrap_or(" HH:mm:ss")
}
