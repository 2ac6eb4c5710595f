//! Wall-clock times: local times of a zone, without an offset.

use jiff::tz::{Offset, TimeZone};

use super::{TimeReading, read_timestamp};

/// True for a text that spells a date or a time, and has no offset.
pub fn is_wall_clock(text: &str) -> bool {
    static EAST: TimeZone = TimeZone::fixed(Offset::constant(1));
    let in_the_east = || TimeReading::default().read_text_in(text, Some(&EAST), None);
    !text.ends_with('Z') && read_timestamp(text).is_some_and(|it| in_the_east() != Some(it))
}

/// The milliseconds by which a zone's clocks are ahead of UTC at an instant.
pub fn offset_ms(zone: &TimeZone, instant_ms: i64) -> i64 {
    let instant = jiff::Timestamp::from_millisecond(instant_ms);
    instant.map_or(0, |it| i64::from(zone.to_offset(it).seconds()) * 1000)
}

/// Reformats an ISO time with a space instead of the `T`, and at least `digits` fraction digits.
pub fn local_text(sortable: &str, digits: usize) -> String {
    let (seconds, fraction) = sortable.split_once('.').unwrap_or((sortable, ""));
    let (seconds, fraction) = (seconds.replace('T', " "), fraction.trim_end_matches('0'));
    match digits.max(fraction.len()) {
        0 => seconds,
        digits => format!("{seconds}.{fraction:0<digits$}"),
    }
}
