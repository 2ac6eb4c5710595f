//! Proposes which field of the sample records holds the event time.
//!
//! Each field whose example is a time gets a penalty, and the lowest wins. Most of the penalty
//! comes from the name. Constant, rare, nested and date-only fields get an extra penalty.

use serde_json::Value;
use streamgauge_common::timestamp::{PLAUSIBLE_MS, TimeReading};
use streamgauge_common::value::read_number;
use streamgauge_diagnostics::SampleField;

use super::table::{has_word, words_of};
use super::{TimeField, time_pattern};

/// The units of epoch timestamps, each with its length in milliseconds.
const UNITS: [(&str, f64); 4] = [("s", 1e3), ("ms", 1.0), ("us", 1e-3), ("ns", 1e-6)];

/// Words in field names that only describe a time's unit or format.
const SPELLINGS: &str = "s ms us ns sec secs seconds milli millis micro micros nano nanos usec \
                         unix epoch utc iso iso8601 local";
/// Field names that clearly mean the event time, after removing `SPELLINGS` and separators.
const EXACT: &str = "time timestamp ts t date datetime eventtime eventtimestamp eventts";
/// Name words that mark a number as a time. Its range is not enough, since many ids lie in it too.
const TIME_WORDS: &str = "ts t at date when created updated occurred start end epoch";
/// Name words that mark a number as a duration rather than a timestamp.
const DURATIONS: &str = "uptime duration elapsed monotonic timeout lifetime";

const EXACT_NAME: u32 = 0;
const TIME_NAME: u32 = 20;
const OTHER_NAME: u32 = 30;
/// Penalties for word prefixes that indicate what a time field means. The first match applies.
const MEANINGS: [(u32, &str); 4] = [
    (
        60,
        "expir birth born dob due deadline valid until next previous schedul delet boot",
    ),
    (
        50,
        "receiv receipt recv observ ingest collect process insert index arriv load import export",
    ),
    (40, "start begin first since"),
    (10, "event creat occur"),
];

/// A reduced penalty: all points of one export share their `time`, which must beat `start_time`.
const CONSTANT_WITH_EXACT_NAME: u32 = 35;
const CONSTANT: u32 = 100;
const IN_A_LIST: u32 = 37;
const EACH_LEVEL: u32 = 6;
const ONLY_A_DATE: u32 = 25;
/// The penalty for a field that all records lack. It is scaled by the fraction that lack it.
const ABSENT: usize = 200;

/// Picks the event time field among the `fields` of `records`. Also returns a note on any further
/// settings that a job needs to read it.
pub(super) fn propose(
    fields: &[SampleField],
    records: &[Value],
) -> Option<(TimeField, Option<String>)> {
    let ranked = fields.iter().filter_map(|field| {
        let patterns = patterns(field, records);
        let unit = time_unit(field).or((!patterns.is_empty()).then_some(None))?;
        Some((
            penalty(field, unit.is_some(), records.len())?,
            field,
            unit,
            patterns,
        ))
    });
    let (_, best, unit, mut patterns) = ranked.clone().min_by_key(|(penalty, ..)| *penalty)?;
    let mut field = best.spelling();
    if let Some(clock) = fields.iter().find(|it| is_date(best) && is_time_of_day(it)) {
        field = format!("concat({field}, ' ', {})", clock.spelling());
        let of_clock = time_pattern::of_clock(&String::from_utf8_lossy(text_of(clock)));
        patterns.iter_mut().for_each(|it| it.push_str(of_clock));
    }
    let in_yaml = |text: &str| match text.contains(['"', '\'', '[']) {
        true => format!("'{}'", text.replace('\'', "''")),
        false => text.to_owned(),
    };
    if let [pattern, others @ ..] = patterns.as_slice() {
        let mut note = format!(
            "In YAML, write time: {{ field: {}, format: '{pattern}' }}.",
            in_yaml(&field)
        );
        note.extend(others.iter().map(|other| {
            format!(" The order of day and month is a guess: '{other}' fits the sample too.")
        }));
        let field = format!("to_timestamp({field}, '{pattern}')");
        return Some((TimeField { field, unit }, Some(note)));
    }
    let start = ranked
        .map(|(_, it, ..)| it)
        .find(|it| has_word(&field, "end stop") && has_word(&it.spelling(), "start begin"));
    let note = match best.within_list() {
        Some((list, name)) => Some(format!(
            "That is the time of the first element of a list. For a row of each element, a job \
             needs unnest: {} in from, and time: {{ field: {} }}.",
            in_yaml(&list),
            in_yaml(&name)
        )),
        None if start.is_some() => start.map(|it| {
            format!(
                "That is the end of an interval. To count each row where it begins, use {}.",
                it.spelling()
            )
        }),
        None if in_yaml(&field) == field => None,
        None => Some(format!(
            "In YAML, write time: {{ field: {} }}.",
            in_yaml(&field)
        )),
    };
    Some((TimeField { field, unit }, note))
}

/// The date-time patterns that fit a field's strings. Empty if they parse as times without one.
fn patterns(field: &SampleField, records: &[Value]) -> Vec<String> {
    if !text_of(field).first().is_some_and(u8::is_ascii_digit) {
        return Vec::new();
    }
    let texts = records.iter().filter_map(|record| {
        let mut names = field.names().iter();
        names
            .try_fold(record, |value, name| value.get(name))?
            .as_str()
    });
    let texts = Vec::from_iter(texts.filter(|text| !text.is_empty()));
    let usual = TimeReading::default();
    match texts
        .iter()
        .all(|it| time_pattern::read(&usual, it).is_some())
    {
        true => Vec::new(),
        false => time_pattern::fitting(&texts),
    }
}

/// The field's penalty as the event time. `None` for a number whose name does not suggest a time.
fn penalty(field: &SampleField, is_number: bool, records: usize) -> Option<u32> {
    let path = field.names().join(".");
    let (parents, name) = path.rsplit_once('.').unwrap_or(("", &path));
    let mut words = words_of(name);
    let has_any = |list: &str| words.iter().any(|word| is_among(word, list));
    let names_time = has_any(TIME_WORDS) || name.to_lowercase().contains("time");
    if is_number && (!names_time || has_any(DURATIONS)) {
        return None;
    }
    words.retain(|word| !is_among(word, SPELLINGS));
    let meaning = MEANINGS.iter().find(|(_, beginnings)| {
        let mut beginnings = beginnings.split(' ');
        beginnings.any(|beginning| words.iter().any(|word| word.starts_with(beginning)))
    });
    let of_name = match meaning {
        _ if is_among(&words.concat(), EXACT) => EXACT_NAME,
        Some((penalty, _)) => *penalty,
        None if names_time => TIME_NAME,
        None => OTHER_NAME,
    };
    let of_constant = match (field.count > 1 && !field.varies, of_name) {
        (false, _) => 0,
        (true, EXACT_NAME) => CONSTANT_WITH_EXACT_NAME,
        (true, _) => CONSTANT,
    };
    // Prefer Debezium's `source.ts_ms`, the change time, to the outer `ts_ms`, the capture time.
    let levels = match (parents, name) {
        ("source" | "payload.source", "ts_ms") => 0,
        _ => field.names().len() as u32,
    };
    let lacking = records.saturating_sub(field.count.min(field.scalars));
    Some(
        of_name
            + of_constant
            + levels * EACH_LEVEL
            + field.within_list().map_or(0, |_| IN_A_LIST)
            + if is_date(field) { ONLY_A_DATE } else { 0 }
            + (ABSENT * lacking / records.max(1)) as u32,
    )
}

fn is_among(word: &str, list: &str) -> bool {
    list.split(' ').any(|it| it == word)
}

/// `Some` if the field's example is a time, with its unit if it is a number.
fn time_unit(field: &SampleField) -> Option<Option<&'static str>> {
    let number = match field.example.as_ref()? {
        Value::String(text) => match read_number(text) {
            Some(number) => number.to_f64()?,
            None => return time_pattern::read(&TimeReading::default(), text).map(|_| None),
        },
        other => other.as_f64()?,
    };
    let mut units = UNITS.iter();
    let unit = units.find(|(_, ms)| PLAUSIBLE_MS.contains(&((number * ms) as i64)))?;
    Some(Some(unit.0))
}

fn text_of(field: &SampleField) -> &[u8] {
    let text = field.example.as_ref().and_then(Value::as_str);
    text.unwrap_or_default().as_bytes()
}

fn is_date(field: &SampleField) -> bool {
    matches!(
        text_of(field),
        [_, _, _, _, b'-' | b'/', _, _, b'-' | b'/', _, _]
            | [_, _, b'-'..=b'/', _, _, b'-'..=b'/', _, _, _, _]
    )
}

/// True for a time-of-day field, which W3C logs and many exports keep separate from the date.
fn is_time_of_day(field: &SampleField) -> bool {
    matches!(field.names(), [name] if has_word(name, "time") && !has_word(name, DURATIONS))
        && matches!(text_of(field), [_, _, b':', _, _, ..])
}

#[cfg(test)]
mod tests {
    use streamgauge_diagnostics::fields_of;

    use super::*;

    /// Records in short: `T` is a text with a time, `N` seconds and `D` a date, each different in
    /// each record. `C` is a constant time, and `R` a time that only one record has.
    fn proposed(shape: &str) -> Option<(TimeField, Option<String>)> {
        let records = (1..=4).map(|n| {
            let time = format!("\"2026-01-01T12:00:0{n}Z\"");
            let json = shape
                .replace('\'', "\"")
                .replace(":R", if n == 1 { ":T" } else { ":null" })
                .replace(":T", &format!(":{time}"))
                .replace(":N", &format!(":176726880{n}"))
                .replace(":D", &format!(":\"2026-01-0{n}\""))
                .replace('#', &n.to_string())
                .replace(":C", ":\"2026-01-01T11:00:00Z\"");
            serde_json::from_str(&format!("{{{json}}}")).unwrap()
        });
        let records = Vec::from_iter(records);
        propose(&fields_of(&records, ""), &records)
    }

    #[test]
    fn the_time_of_the_event_is_proposed() {
        for (shape, expected) in [
            // Our own points, in one export or in several, and our spans.
            ("'start_time':C,'time':T", "time"),
            ("'start_time':T,'time':C", "time"),
            ("'start_time':T,'time':C,'events':[{'time':T}]", "time"),
            ("'receiveTimestamp':T,'timestamp':T", "timestamp"),
            ("'observed_time':T,'ts':N", "ts"),
            (
                "'@timestamp':T,'event':{'created':T,'ingested':T}",
                "\"@timestamp\"",
            ),
            ("'creationDate':T,'eventTime':T", "eventTime"),
            ("'ingested_at':T,'placed_at':T", "placed_at"),
            ("'ingested_at':T,'placed':T", "placed"),
            ("'ingested_at':T,'started_at':T", "started_at"),
            ("'ingested_at':T,'id':N", "ingested_at"),
            ("'observedTimeUnixNano':N,'timeUnixNano':N", "timeUnixNano"),
            ("'created':N,'data':{'object':{'created':N}}", "created"),
            ("'closed_at':T,'created_at':T,'updated_at':T", "created_at"),
            ("'created_at':T,'items':[{'time':T}]", "created_at"),
            ("'created_at':C,'seen':T", "seen"),
            ("'created_at':T,'timestamp':C", "created_at"),
            ("'created_at':T,'date':D", "created_at"),
            ("'birth_date':T,'expires_at':N,'signup':T", "signup"),
            ("'at':T,'time':R", "at"),
            ("'end':N,'start':N,'bytes':N", "end"),
            (
                "'__MONOTONIC_TIMESTAMP':N,'__REALTIME_TIMESTAMP':N",
                "__REALTIME_TIMESTAMP",
            ),
            (
                "'ts_ms':N,'after':{'created_at':T},'source':{'ts_ms':N}",
                "source.ts_ms",
            ),
            ("'received':T,'records':[{'time':T}]", "records[1].time"),
            ("'_timestamp':N", "\"_timestamp\""),
            ("'date':D,'time':'12:00:01'", "concat(date, ' ', time)"),
            (
                "'sale_date':D,'sale_time':'12:00'",
                "concat(sale_date, ' ', sale_time)",
            ),
            (
                "'day':'2#/01/2026','time':'08:00:00'",
                "to_timestamp(concat(day, ' ', time), 'dd/MM/yyyy HH:mm:ss')",
            ),
            ("'day':'1#.12.2025'", "to_timestamp(day, 'dd.MM.yyyy')"),
            (
                "'at':'12/1#/2025 9:05'",
                "to_timestamp(at, 'MM/dd/yyyy HH:mm')",
            ),
            (
                "'at':'0#/Mar/23 4:49 PM'",
                "to_timestamp(at, 'dd/MMM/yy h:mm a')",
            ),
            ("'version':'1.#.23','ip':'10.1.20.#'", ""),
            ("'id':N,'uptime':N,'response_time':12", ""),
        ] {
            let field = proposed(shape).map(|(time, _)| time.field);
            let field = field.unwrap_or_default().replace("\"end\"", "end");
            assert_eq!(field, expected, "{shape}");
        }
    }

    #[test]
    fn a_note_has_the_spelling_for_a_job() {
        let note = |shape| proposed(shape).unwrap().1.unwrap_or_default();
        assert_eq!(note("'time':T"), "");
        assert!(note("'_timestamp':N").ends_with("time: { field: '\"_timestamp\"' }."));
        assert!(note("'start':T,'end':T").contains("where it begins, use"));
        let guess = note("'at':'06-0#-2023'");
        assert!(guess.contains("format: 'MM-dd-yyyy' }") && guess.contains("'dd-MM-yyyy' fits"));
        let in_list = note("'a':{'b':[{'ts':N}]}");
        assert!(in_list.ends_with("unnest: a.b in from, and time: { field: ts }."));
    }
}
