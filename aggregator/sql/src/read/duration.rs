//! Reads durations: `90s`, `1h 30m`, `5 Minutes`, and ISO-8601's `PT1M`.

use jiff::Span;
use streamgauge_logical_plan::declaration::{DeclaredLateness, Text};

use super::{Mapping, Reader};

/// The longest duration: a thousand years.
pub(super) const DURATION_MS_MAX: i64 = 366_000 * 86_400_000;

impl Reader<'_> {
    pub(super) fn duration(
        &mut self,
        mapping: &Mapping<'_>,
        field: &str,
        required: bool,
    ) -> Option<i64> {
        let text = self.text(mapping, field, required)?;
        self.duration_in(&text, &mapping.path(field), "")
    }

    pub(super) fn allowed_lateness(&mut self, mapping: &Mapping<'_>) -> (DeclaredLateness, i64) {
        let Some(text) = self.text(mapping, "allowed_lateness", false) else {
            return (DeclaredLateness::Omitted, 0);
        };
        if text.text.trim().eq_ignore_ascii_case("auto") {
            return (DeclaredLateness::Auto, 0);
        }
        let duration_ms = self.duration_in(&text, &mapping.path("allowed_lateness"), "auto, or ");
        (DeclaredLateness::Duration, duration_ms.unwrap_or(0))
    }

    /// Parses a duration into milliseconds. `other` lists the field's other values for the error
    /// hint.
    pub(super) fn duration_in(&mut self, text: &Text, path: &str, other: &str) -> Option<i64> {
        let usual = self.usual_duration(text, path);
        // humantime abbreviates months as `M`, not `mo`.
        let spelled = replace_units(&usual, |unit| if unit == "mo" { "M" } else { unit }.into());
        let (reason, advice) = match humantime::parse_duration(&spelled) {
            Ok(duration) if duration.subsec_nanos() % 1_000_000 != 0 => {
                ("is finer than a millisecond", None)
            }
            Ok(duration) => match i64::try_from(duration.as_millis()) {
                Ok(milliseconds) if milliseconds <= DURATION_MS_MAX => return Some(milliseconds),
                _ => ("is longer than a thousand years", None),
            },
            Err(_) => (
                "is not a duration",
                Some(format!(
                    "write {other}a number with its unit, e.g. 500ms, 5s, 1m or 1h 30m"
                )),
            ),
        };
        self.error(text, path, format!("'{}' {reason}", text.text), advice);
        None
    }

    pub(super) fn positive_duration(&mut self, mapping: &Mapping<'_>, field: &str) -> Option<i64> {
        let duration = self.duration(mapping, field, true)?;
        if duration == 0 {
            let path = mapping.path(field);
            self.error(mapping.place, &path, "must be greater than 0", None);
            return None;
        }
        Some(duration)
    }

    /// Normalises a duration to numbers with lower-case units. `M` is kept but reported as
    /// ambiguous: it means months, yet most people who write it mean minutes.
    pub(super) fn usual_duration(&mut self, text: &Text, path: &str) -> String {
        let usual = from_iso(&text.text).unwrap_or_else(|| {
            replace_units(&text.text, |unit| match unit {
                "M" => unit.to_owned(),
                _ => unit.to_lowercase(),
            })
        });
        let with = |other: &str| {
            replace_units(&usual, |unit| if unit == "M" { other } else { unit }.into())
        };
        if with("m") != usual {
            let reason = format!("'{}' may count minutes or months", text.text);
            let advice = format!(
                "write {} for minutes, or {} for months",
                with("m"),
                with("mo")
            );
            self.doubt(text, path, reason, Some(advice));
        }
        usual
    }
}

/// Replaces each run of letters in `text` with the result of `replace`.
fn replace_units(text: &str, replace: impl Fn(&str) -> String) -> String {
    let mut replaced = String::new();
    let mut rest = text;
    while let Some(start) = rest.find(char::is_alphabetic) {
        let (before, from) = rest.split_at(start);
        let end = from.find(|letter: char| !letter.is_alphabetic());
        let (unit, after) = from.split_at(end.unwrap_or(from.len()));
        replaced += before;
        replaced += &replace(unit);
        rest = after;
    }
    replaced + rest
}

/// Converts an ISO-8601 duration such as `PT1H30M` to the form `1h 30m`.
fn from_iso(text: &str) -> Option<String> {
    let span: Span = text.starts_with(['P', 'p']).then(|| text.parse().ok())??;
    let parts: [(i64, &str); 10] = [
        (span.get_years().into(), "y"),
        (span.get_months().into(), "mo"),
        (span.get_weeks().into(), "w"),
        (span.get_days().into(), "d"),
        (span.get_hours().into(), "h"),
        (span.get_minutes(), "m"),
        (span.get_seconds(), "s"),
        (span.get_milliseconds(), "ms"),
        (span.get_microseconds(), "us"),
        (span.get_nanoseconds(), "ns"),
    ];
    let parts = parts.iter().filter(|(count, _)| *count != 0);
    let parts: Vec<String> = parts
        .map(|(count, unit)| format!("{count}{unit}"))
        .collect();
    Some(match parts.is_empty() {
        true => "0s".to_owned(),
        false => parts.join(" "),
    })
}
