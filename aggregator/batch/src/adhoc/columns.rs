//! The declared types of a query's columns, and the formatting of timestamps in its time zone.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use streamgauge_common::declared::DeclaredType;

/// A column's type according to the statement. Undeclared fields take the type of their values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SqlType {
    Boolean,
    Integer,
    Decimal { scale: u32 },
    Double,
    String,
    Date,
    Timestamp { has_zone: bool },
}

impl SqlType {
    pub fn of(declared: &DeclaredType) -> Option<SqlType> {
        Some(match *declared {
            DeclaredType::Boolean => SqlType::Boolean,
            DeclaredType::Integer { .. } => SqlType::Integer,
            DeclaredType::Decimal { scale, .. } => SqlType::Decimal { scale },
            DeclaredType::Double => SqlType::Double,
            DeclaredType::String => SqlType::String,
            DeclaredType::Date => SqlType::Date,
            DeclaredType::Timestamp { has_zone, .. } => SqlType::Timestamp { has_zone },
            DeclaredType::Instant { .. } => SqlType::Timestamp { has_zone: true },
            _ => return None,
        })
    }
}

/// Rewrites a JSON timestamp such as `"2026-03-02T10:01:00.000Z"` with the offset of `zone`.
pub(super) fn in_zone(json: &str, zone: &TimeZone) -> Option<String> {
    const LENGTH: usize = "\"2026-03-02T10:01:00.000Z\"".len();
    let text = json.strip_prefix('"')?.strip_suffix('"')?;
    let is_computed = json.len() == LENGTH && text.ends_with('Z');
    let time: Timestamp = is_computed.then(|| text.parse().ok())??;
    // Leave it in UTC if the offset has seconds, as 19th-century local mean times do.
    let offset = Some(zone.to_offset(time)).filter(|it| it.seconds() % 60 == 0)?;
    Some(format!("\"{:.3}\"", time.display_with_offset(offset)))
}
