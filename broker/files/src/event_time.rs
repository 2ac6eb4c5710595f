//! Chooses the columns with the event time, by the ranking that `topic fields` uses.

use indexmap::IndexMap;
use serde_json::{Map, Value};
use streamgauge_batch::adhoc::table::has_word;
use streamgauge_batch::adhoc::{Fields, Row};

use crate::column_stats::{ColumnStats, Profile, Spelling};
use crate::error::{Error, flag, quoted};
use crate::options::{Conventions, Options, Type};
use crate::rows::{Cell, Item, Rows};

const SAMPLE_ROWS: usize = 200;
const SAMPLE_BYTES: usize = 1 << 20;
const CLOCK_WORDS: &str = "time hour clock zeit uhrzeit heure hora ora tijd tijdstip tid start";
const ZONE_NAMES: [&str; 3] = ["timezone", "tz", "zeitzone"];
const DURATION_WORDS: &str = "duration elapsed moving total";
/// Pairs of words for an interval's end and start. The start is preferred as the event time.
const BOUNDS: [(&str, &str); 7] = [
    ("end", "start"),
    ("end", "begin"),
    ("ended", "started"),
    ("stop", "start"),
    ("to", "from"),
    ("bis", "von"),
    ("tot", "van"),
];

/// The dotted path of the event time, if the first rows have it in a nested object.
pub(crate) fn nested(rows: &Rows, options: &Options) -> Result<Option<String>, Error> {
    let (mut sample, mut bytes) = (Vec::new(), 0);
    let bytes_max = SAMPLE_BYTES.min(rows.input.limits.sample_bytes);
    rows.read(options, &mut |_, item| {
        let Item::Row(cells) = item else {
            return Ok(());
        };
        sample.push(Map::from_iter(cells.iter().map(|(name, cell)| {
            bytes += name.len();
            let value = match cell {
                Cell::Json(json) if bytes + json.len() < bytes_max => {
                    bytes += json.len();
                    serde_json::from_str(json).unwrap_or_default()
                }
                _ => Value::Null,
            };
            ((*name).to_owned(), value)
        })));
        if sample.len() < SAMPLE_ROWS && bytes < bytes_max / 2 {
            Ok(())
        } else {
            Err(Error::Stopped)
        }
    })?;
    let path = match &options.time[..] {
        [] => best_field(&sample).filter(|it| !it.contains(['[', '('])),
        given => given.first().cloned(),
    };
    Ok(path.filter(|path| path.contains('.') && !sample.iter().any(|row| row.contains_key(path))))
}

/// Builds ten synthetic rows that represent the file. Each of `columns` is filled in the same
/// proportion of them as in the file.
fn sample<'s>(
    stats: &ColumnStats,
    types: &IndexMap<String, Type>,
    columns: impl Iterator<Item = (&'s String, &'s Profile)> + Clone,
) -> Vec<Map<String, Value>> {
    Vec::from_iter((0..10).map(|row| {
        Map::from_iter(columns.clone().filter_map(|(name, profile)| {
            let examples = || profile.examples_except(&[]);
            let variant = row % examples().count().max(1);
            let value = match types.get(name)? {
                _ if profile.values() * 10 <= row as u64 * stats.rows => return None,
                Type::Time if is_date(profile) => format!("2026-01-1{variant}"),
                Type::Time => format!("2026-01-01T00:00:0{variant}Z"),
                _ => examples()
                    .nth(variant)
                    .filter(|it| it.text.parse::<f64>().is_ok())?
                    .text
                    .clone(),
            };
            Some((name.replace('"', ""), value.into()))
        }))
    }))
}

/// The columns that would each be chosen as the event time if considered alone.
pub(crate) fn candidates<'s>(
    stats: &'s ColumnStats,
    types: &'s IndexMap<String, Type>,
) -> impl Iterator<Item = &'s String> {
    let columns = stats.columns.iter();
    columns
        .filter(|it| best_field(&sample(stats, types, [*it].into_iter())).is_some())
        .map(|(name, _)| name)
}

/// Chooses the event time columns: none, one, or a date with a time of day and possibly a zone.
pub(crate) fn choose(stats: &ColumnStats, types: &IndexMap<String, Type>) -> Vec<String> {
    let best = best_field(&sample(stats, types, stats.columns.iter()));
    let Some(best) = stats
        .columns
        .keys()
        .find(|it| Some(it.replace('"', "")) == best)
    else {
        return Vec::new();
    };
    let is_its_start = |name: &&String| {
        let as_start = |(end, start): &(&str, &str)| best.to_lowercase().replace(end, start);
        *name != best
            && types.get(*name) == types.get(best)
            && BOUNDS.iter().any(|it| as_start(it) == name.to_lowercase())
    };
    let best = stats.columns.keys().find(is_its_start).unwrap_or(best);
    let clock = time_of_day(stats, best).filter(|_| types.get(best) == Some(&Type::Time));
    let after_clock =
        clock.and_then(|it| stats.columns.keys().skip_while(|name| *name != it).nth(1));
    let zone =
        after_clock.filter(|it| ZONE_NAMES.contains(&&*it.to_lowercase().replace([' ', '_'], "")));
    [best]
        .into_iter()
        .chain(clock)
        .chain(zone)
        .cloned()
        .collect()
}

/// Finds the time-of-day column for the `date` column: the nearest after it, or else an earlier
/// one.
fn time_of_day<'s>(stats: &'s ColumnStats, date: &str) -> Option<&'s String> {
    let (at, ..) = stats
        .columns
        .get_full(date)
        .filter(|(.., it)| is_date(it))?;
    let mut columns = stats
        .columns
        .iter()
        .skip(at + 1)
        .chain(stats.columns.iter().take(at));
    let found = columns.find(|(name, profile)| {
        let is_named =
            has_word(name, CLOCK_WORDS) || !name.is_ascii() || **name == format!("c{}", at + 2);
        profile.times_of_day * 2 > profile.values() && is_named && !has_word(name, DURATION_WORDS)
    });
    found.map(|(name, _)| name)
}

/// Returns a warning if the event time is a bare date and the next column may hold its time of day.
pub(crate) fn on_unused_clock(stats: &ColumnStats, decided: &Conventions) -> Option<String> {
    let [date] = &decided.time[..] else {
        return None;
    };
    let (at, _, profile) = stats.columns.get_full(date)?;
    (is_date(profile) && decided.types.get(date) == Some(&Type::Time)).then_some(())?;
    let (name, next) = stats.columns.get_index(at + 1)?;
    let may_be_clock = next.times_of_day * 2 > next.values() || has_word(name, CLOCK_WORDS);
    (may_be_clock && !has_word(name, DURATION_WORDS)).then(|| {
        format!(
            "all event times are at midnight; help: if column {} has the time of day, use {} {}, \
             if necessary with a --time-format such as 'yyyy-MM-dd HHmm'",
            quoted(name),
            flag("time", date),
            flag("time", name)
        )
    })
}

fn is_date(profile: &Profile) -> bool {
    profile.count(&[Spelling::LocalTime, Spelling::Instant]) == 0
}

/// The path, without quotes, of the field that ranks best as the event time of `sample`.
fn best_field(sample: &[Map<String, Value>]) -> Option<String> {
    let rows = sample.iter().map(|row| Row {
        json: serde_json::to_string(row).unwrap_or_default(),
        window_start_ms: None,
    });
    Some(
        Fields::of(&Vec::from_iter(rows))
            .time?
            .field
            .replace('"', ""),
    )
}
