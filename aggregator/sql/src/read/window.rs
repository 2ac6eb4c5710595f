//! Reads the field `window`.

use streamgauge_aggregates::window::{Length, time_zone_name};
use streamgauge_logical_plan::declaration::window::OVERLAP_MAX;
use streamgauge_logical_plan::declaration::{Window, WindowKind};

use super::duration::DURATION_MS_MAX;
use super::{Kind, Mapping, Node, Reader};
use crate::sql::similar_time_zone;

/// The kinds of windows, each with its fields.
const KINDS: [(&str, &[&str]); 4] = [
    ("tumbling", &["tumbling", "offset", "time_zone"]),
    ("hopping", &["hopping", "every", "offset", "time_zone"]),
    (
        "cumulative",
        &["cumulative", "every", "offset", "time_zone"],
    ),
    ("session", &["session", "max"]),
];

impl Reader<'_> {
    pub(super) fn window(&mut self, node: &Node) -> Option<Window> {
        let Kind::Map(entries) = &node.kind else {
            let reason = "must be a mapping such as { tumbling: 1m }";
            self.error(&node.place, "window", reason, None);
            return None;
        };
        let is_named = |(kind, _): &(&str, _)| entries.iter().any(|(key, _)| key.text == *kind);
        let named: Vec<_> = KINDS.into_iter().filter(is_named).collect();
        let [(kind, known)] = named[..] else {
            let names = |kinds: &[(&'static str, _)], separator: &str| {
                let names: Vec<&str> = kinds.iter().map(|(name, _)| *name).collect();
                names.join(separator)
            };
            let reason = match named.is_empty() {
                true => format!("needs one of {}", names(&KINDS, ", ")),
                false => format!("cannot be {} at once", names(&named, " and ")),
            };
            let is_sliding = entries.iter().any(|(key, _)| key.text == "sliding");
            let help =
                is_sliding.then(|| "a sliding window is { hopping: 5m, every: 1m }".to_owned());
            self.error(&node.place, "window", reason, help);
            return None;
        };
        let mapping = self.mapping(node, "window", known)?;
        let offset_ms = self.duration(&mapping, "offset", false).unwrap_or(0);
        let time_zone = self.time_zone(&mapping);
        let kind = match kind {
            "session" => WindowKind::Session {
                gap_ms: self.positive_duration(&mapping, kind)?,
                max_ms: self.duration(&mapping, "max", false),
            },
            "tumbling" => WindowKind::Tumbling {
                size: self.length(&mapping, kind)?,
            },
            _ => {
                let size = self.length(&mapping, kind)?;
                let every = self.length(&mapping, "every")?;
                if size.about_ms() / every.about_ms() > OVERLAP_MAX {
                    let reason = "a record would be in more than 100,000 windows";
                    self.error(&node.place, "window.every", reason, None);
                    return None;
                }
                match kind {
                    "hopping" => WindowKind::Hopping { size, every },
                    _ => WindowKind::Cumulative { size, every },
                }
            }
        };
        let window = Window {
            kind,
            offset_ms,
            time_zone: time_zone.ok()?,
        };
        if window.assigner().is_none() {
            let (field, reason) = why_impossible(&window);
            self.error(&node.place, field, reason, None);
            return None;
        }
        Some(window)
    }

    /// The declaration's `time.time_zone`, if its state format lets windows inherit that zone.
    pub(super) fn zone_of_job(&self, job: &Mapping<'_>) -> Option<String> {
        self.meaning
            .state_format
            .has_level_35_defaults()
            .then_some(())?;
        let (_, time) = job.entries.iter().find(|it| it.0.text == "time")?;
        let Kind::Map(entries) = &time.kind else {
            return None;
        };
        let (_, zone) = entries.iter().find(|it| it.0.text == "time_zone")?;
        time_zone_name(&zone.place.text)
    }

    /// Applies the job's time zone to windows of days, weeks or months that have no zone.
    pub(super) fn inherit_zone(&self, job: &Mapping<'_>, window: &mut Window) {
        let zoned = Window {
            time_zone: self.zone_of_job(job),
            ..window.clone()
        };
        if window.time_zone.is_none()
            && zoned.assigner().is_some()
            && !matches!(window.kind, WindowKind::Session { .. })
        {
            *window = zoned;
        }
    }

    /// Reads `time_zone`. For an unknown zone, records an error and returns `Err`.
    pub(super) fn time_zone(&mut self, mapping: &Mapping<'_>) -> Result<Option<String>, ()> {
        let Some(text) = self.text(mapping, "time_zone", false) else {
            return Ok(None);
        };
        if let Some(name) = time_zone_name(&text.text) {
            return Ok(Some(name));
        }
        let suggestion = similar_time_zone(&text.text);
        let reason = format!("'{}' is not a time zone", text.text);
        self.error(&text, &mapping.path("time_zone"), reason, Some(suggestion));
        Err(())
    }

    /// Reads a length such as 5m, 1d or 1mo, which must be greater than 0.
    fn length(&mut self, mapping: &Mapping<'_>, field: &str) -> Option<Length> {
        let text = self.text(mapping, field, true)?;
        let is_digit = |letter: char| letter.is_ascii_digit();
        let usual = self.usual_duration(&text, &mapping.path(field));
        let unit = usual.trim().trim_start_matches(is_digit);
        let count = usual.trim().trim_end_matches(unit).parse();
        let length = count
            .ok()
            .and_then(|count| calendar_length(count, unit.trim()));
        let Some(length) = length else {
            let mut units = usual.split(|letter: char| !letter.is_alphabetic());
            if units.any(|unit| matches!(calendar_length(1, unit), Some(Length::Months(_)))) {
                let reason = format!("'{}' is not a whole number of months or years", text.text);
                self.error(&text, &mapping.path(field), reason, None);
                return None;
            }
            return self.positive_duration(mapping, field).map(Length::Time);
        };
        let reason = match length.about_ms() {
            0 => "must be greater than 0",
            1..=DURATION_MS_MAX => return Some(length),
            _ => "is longer than a thousand years",
        };
        self.error(&text, &mapping.path(field), reason, None);
        None
    }
}

/// The length of `count` calendar units: days, weeks, months or years. `None` for other units.
fn calendar_length(count: i64, unit: &str) -> Option<Length> {
    Some(match unit {
        "d" | "day" | "days" => Length::Days(count),
        "w" | "wk" | "wks" | "week" | "weeks" => Length::Weeks(count),
        "mo" | "M" | "month" | "months" => Length::Months(count),
        "y" | "yr" | "yrs" | "year" | "years" => Length::Months(count.saturating_mul(12)),
        _ => return None,
    })
}

/// For an invalid window, returns the field at fault and the error message.
fn why_impossible(window: &Window) -> (&'static str, &'static str) {
    let is_time = |length: Length| matches!(length, Length::Time(_));
    match window.kind {
        WindowKind::Session { .. } => ("window.max", "must not be shorter than the pause"),
        WindowKind::Cumulative { size, every } if every.about_ms() > size.about_ms() => {
            ("window.every", "must not be longer than the window")
        }
        WindowKind::Tumbling { size: every }
        | WindowKind::Hopping { every, .. }
        | WindowKind::Cumulative { size: every, .. }
            if window.offset_ms >= every.about_ms() =>
        {
            (
                "window.offset",
                "must be smaller than the time between two windows",
            )
        }
        WindowKind::Hopping { size, every } if !is_time(size) && is_time(every) => (
            "window.every",
            "must be a part of a day, such as 1h or 15m, or a number of days, weeks or months",
        ),
        _ => (
            "window.time_zone",
            "needs a size in days, weeks or months; hours are the same everywhere",
        ),
    }
}
