//! The field `window`.

use std::time::Duration;

use schemars::{Schema, SchemaGenerator, json_schema};
use serde_json::json;
use streamgauge_aggregates::window::{Length, WindowAssigner};

/// The most windows that may contain the same record.
pub const OVERLAP_MAX: i64 = 100_000;

/// The window definition of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    pub kind: WindowKind,
    /// The offset by which the window boundaries are shifted.
    pub offset_ms: i64,
    /// The time zone whose calendar and clock the windows follow. `None` means UTC.
    pub time_zone: Option<String>,
}

/// The kind and size of the windows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WindowKind {
    Tumbling { size: Length },
    Hopping { size: Length, every: Length },
    Cumulative { size: Length, every: Length },
    Session { gap_ms: i64, max_ms: Option<i64> },
}

impl Window {
    /// Builds the window assigner. `None` if the settings are invalid, such as too large an offset.
    pub fn assigner(&self) -> Option<WindowAssigner> {
        let (size, every, is_cumulative) = match self.kind {
            WindowKind::Tumbling { size } => (size, size, false),
            WindowKind::Hopping { size, every } => (size, every, false),
            WindowKind::Cumulative { size, every } => (size, every, true),
            WindowKind::Session { gap_ms, max_ms } => {
                return WindowAssigner::session(gap_ms, max_ms);
            }
        };
        let offset_ms = self.offset_ms;
        let time_zone = self.time_zone.as_deref().unwrap_or("UTC");
        let starts = if is_cumulative { size } else { every };
        let are_months = |length| matches!(length, Length::Months(_));
        // In UTC all days have 24 hours, so fixed-length windows suffice. Months still need the
        // calendar, and so do weeks, which begin on Monday.
        let is_fixed = time_zone == "UTC"
            && !matches!(starts, Length::Weeks(_))
            && !are_months(size)
            && !are_months(every);
        match (is_fixed, is_cumulative) {
            (true, false) => WindowAssigner::hopping(size.about_ms(), every.about_ms(), offset_ms),
            (true, true) => {
                WindowAssigner::cumulative(size.about_ms(), every.about_ms(), offset_ms)
            }
            (false, false) => WindowAssigner::calendar_hopping(size, every, time_zone, offset_ms),
            (false, true) => WindowAssigner::calendar_cumulative(size, every, time_zone, offset_ms),
        }
    }
}

impl Window {
    /// A description of the windows, such as `hopping 5m every 1m`.
    pub fn text(&self) -> String {
        let length = |length| match length {
            Length::Time(milliseconds) => duration_text(milliseconds),
            days => days.to_string(),
        };
        let kind = match self.kind {
            WindowKind::Tumbling { size } => format!("tumbling {}", length(size)),
            WindowKind::Hopping { size, every } => {
                format!("hopping {} every {}", length(size), length(every))
            }
            WindowKind::Cumulative { size, every } => {
                format!("cumulative {} every {}", length(size), length(every))
            }
            WindowKind::Session { gap_ms, .. } => {
                format!("sessions with gaps of {}", duration_text(gap_ms))
            }
        };
        match &self.time_zone {
            Some(zone) => format!("{kind}, {zone}"),
            None => kind,
        }
    }

    /// About how many windows hold the same record.
    pub fn overlap(&self) -> i64 {
        match self.kind {
            WindowKind::Tumbling { .. } | WindowKind::Session { .. } => 1,
            WindowKind::Hopping { size, every } | WindowKind::Cumulative { size, every } => {
                size.about_ms() / every.about_ms().max(1)
            }
        }
    }
}

pub fn duration_text(milliseconds: i64) -> String {
    let sign = if milliseconds < 0 { "-" } else { "" };
    format!(
        "{sign}{}",
        humantime::format_duration(Duration::from_millis(milliseconds.unsigned_abs()))
    )
}

/// The JSON Schema of `window`. It has one object per kind, so editors offer only matching fields.
pub fn schema(_: &mut SchemaGenerator) -> Schema {
    let text = |description: &str| json!({ "type": "string", "description": description });
    let offset =
        text("Shifts the windows, such as by 6h for days that start at 06:00. Default: 0s.");
    let time_zone =
        text("The time zone of days, weeks and months, such as Europe/Berlin. Default: UTC.");
    json_schema!({ "anyOf": [
        {
            "type": "object",
            "properties": {
                "tumbling": text("The size of tumbling windows, such as 1m or 1mo."),
                "offset": offset,
                "time_zone": time_zone,
            },
            "required": ["tumbling"],
            "additionalProperties": false,
        },
        {
            "type": "object",
            "properties": {
                "hopping": text("The size of hopping windows, such as 5m."),
                "every": text("For hopping windows, the slide: the time between window starts."),
                "offset": offset,
                "time_zone": time_zone,
            },
            "required": ["hopping", "every"],
            "additionalProperties": false,
        },
        {
            "type": "object",
            "properties": {
                "cumulative": text("The maximum size of cumulative windows, such as 1d."),
                "every": text("For cumulative windows, the step. Each step emits a result."),
                "offset": offset,
                "time_zone": time_zone,
            },
            "required": ["cumulative", "every"],
            "additionalProperties": false,
        },
        {
            "type": "object",
            "properties": {
                "session": text("The inactivity gap that ends a session window, such as 30m."),
                "max": text("Splits longer sessions at multiples of this duration. Default: none."),
            },
            "required": ["session"],
            "additionalProperties": false,
        },
    ] })
}

/// The form of a declaration's `allowed_lateness`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeclaredLateness {
    #[default]
    Omitted,
    Auto,
    Duration,
}
