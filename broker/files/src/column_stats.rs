//! Counts the cells of each column by format (`Spelling`), and keeps examples of each format.

use std::collections::BTreeMap;
use std::fmt;

use indexmap::IndexMap;

use crate::error::{Error, Place, quoted};
use crate::limits::not_uploadable;
use crate::number::{Number, boolean, is_placeholder};
use crate::options::{DateOrder, Decimal, Options};
use crate::rows::{Cell, Item, Rows, record_bytes, trimmed};
use crate::time::{Form, ShortDate, TimeParser, is_time_of_day};

/// The maximum number of JSON fields with statistics. Further fields are copied unchanged.
const COLUMNS_MAX: usize = 10_000;
const EXAMPLE_BYTES_MAX: usize = 256;
/// A column is no longer parsed as a time after this many failures without a success.
const TIME_FAILURES_MAX: u32 = 1000;

pub(crate) const ORDERS: [DateOrder; 3] = [DateOrder::Dmy, DateOrder::Mdy, DateOrder::Ymd];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spelling {
    Placeholder,
    Whole,
    /// A number that is valid only if the point is the decimal separator: `1.5` or `1,200,000`.
    Point,
    Comma,
    /// A number such as `1.200`, whose point may be a decimal or a thousands separator.
    AmbiguousPoint,
    AmbiguousComma,
    /// An identifier such as `007`.
    Code,
    JsonNumber,
    Boolean,
    JsonBoolean,
    Date,
    LocalTime,
    Instant,
    /// An object or a list.
    Nested,
    Text,
}

#[derive(Clone, Debug)]
pub(crate) struct Example {
    pub text: String,
    place: Place,
}

impl Example {
    fn new(text: &str, place: Place) -> Example {
        let text = text[..text.floor_char_boundary(EXAMPLE_BYTES_MAX)].to_owned();
        Example { text, place }
    }
}

impl fmt::Display for Example {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} ({})", quoted(&self.text), self.place)
    }
}

#[derive(Debug, Default)]
pub(crate) struct ColumnStats {
    pub rows: u64,
    pub has_bad_rows: bool,
    /// The approximate size of the largest record, and its position in the file.
    pub largest: Option<(usize, Place)>,
    pub columns: IndexMap<String, Profile>,
}

/// The statistics of one column.
#[derive(Debug, Default)]
pub(crate) struct Profile {
    /// Indexed by `Spelling`: the number of cells, and the first two distinct examples.
    spellings: [(u64, Vec<Example>); Spelling::Text as usize + 1],
    /// True if the cells are plain text without types, as in CSV.
    pub is_untyped: bool,
    /// The first two distinct units, such as `$` or `%`, of the column's numbers, with examples.
    pub units: Vec<(String, Example)>,
    /// True if the column has a whole number above 999 without a thousands separator.
    pub has_ungrouped: bool,
    /// True if the column has an ambiguous number that ends with 0.
    pub has_round_thousand: bool,
    /// Examples of short decimals that may be version numbers, keyed by value: one without a
    /// trailing zero (`2.1`) and one with it (`2.10`).
    versions: BTreeMap<u16, [Option<Example>; 2]>,
    /// For each of the [`ORDERS`], a date that does not fit it.
    pub misfits: [Option<Example>; 3],
    pub is_unusual: [bool; 3],
    /// The first date whose meaning depends on the order of day, month and year.
    pub short_date: Option<Example>,
    pub times_of_day: u64,
    /// The count of whole numbers that may be dates, such as 20260131.
    pub compact_dates: u64,
    time_failures: u32,
}

impl ColumnStats {
    pub fn of(rows: &Rows, options: &Options, parser: &TimeParser) -> Result<ColumnStats, Error> {
        let (mut stats, limits, mut bytes) = (ColumnStats::default(), rows.input.limits, 0);
        rows.read(options, &mut |place, item| {
            let Item::Row(cells) = item else {
                stats.has_bad_rows |= matches!(item, Item::Bad(_));
                return Ok(());
            };
            stats.rows += 1;
            let size = record_bytes(cells);
            bytes += size;
            if stats.largest.is_none_or(|(most, _)| most < size) {
                stats.largest = Some((size, place));
            }
            if bytes > limits.records_bytes {
                return Err(not_uploadable("gives more than 256 MiB of records"));
            }
            for (at, (name, cell)) in cells.iter().enumerate() {
                let columns = &mut stats.columns;
                let profile = match position(columns, at, name) {
                    Some(at) => &mut columns[at],
                    None if columns.len() >= limits.columns => {
                        return Err(not_uploadable("has more than 1,000 columns"));
                    }
                    None if columns.len() >= COLUMNS_MAX && matches!(cell, Cell::Json(_)) => {
                        continue;
                    }
                    None => columns.entry((*name).to_owned()).or_default(),
                };
                profile.add(*cell, place, options, parser);
            }
            Ok(())
        })?;
        Ok(stats)
    }
}

/// The index of the column `name`. Tries the index `expected` first, to avoid hashing.
pub(crate) fn position<T>(
    columns: &IndexMap<String, T>,
    expected: usize,
    name: &str,
) -> Option<usize> {
    match columns.get_index(expected) {
        Some((own, _)) if own == name => Some(expected),
        _ => columns.get_index_of(name),
    }
}

impl Profile {
    pub fn count(&self, spellings: &[Spelling]) -> u64 {
        spellings
            .iter()
            .map(|it| self.spellings[*it as usize].0)
            .sum()
    }

    pub fn examples<'p>(&'p self, spellings: &'p [Spelling]) -> impl Iterator<Item = &'p Example> {
        spellings
            .iter()
            .flat_map(|it| &self.spellings[*it as usize].1)
    }

    /// The number of cells that are neither NULL nor placeholders.
    pub fn values(&self) -> u64 {
        self.spellings.iter().skip(1).map(|(count, _)| count).sum()
    }

    /// Examples of the values whose spelling is none of `spellings`.
    pub fn examples_except<'p>(
        &'p self,
        spellings: &'p [Spelling],
    ) -> impl Iterator<Item = &'p Example> {
        let all = self.spellings.iter().enumerate().skip(1);
        all.filter(|(at, _)| spellings.iter().all(|it| *it as usize != *at))
            .flat_map(|(_, it)| &it.1)
    }

    /// Two cells that differ as text but are equal as numbers, such as `2.1` and `2.10`.
    pub fn colliding_versions(&self) -> Option<(&Example, &Example)> {
        self.versions
            .values()
            .find_map(|[short, long]| short.as_ref().zip(long.as_ref()))
    }

    fn add(&mut self, cell: Cell<'_>, place: Place, options: &Options, parser: &TimeParser) {
        self.is_untyped |= matches!(cell, Cell::Text(_));
        let text = cell.text();
        let text = trimmed(&text);
        let spelling = match cell {
            _ if options.is_null(text) => return,
            _ if cell.is_json_number() => Spelling::JsonNumber,
            Cell::Json("true" | "false") => Spelling::JsonBoolean,
            Cell::Json(json) if !json.starts_with('"') => Spelling::Nested,
            _ => match self
                .add_number(text, place)
                .or_else(|| self.add_time(text, place, parser))
            {
                Some(spelling) => spelling,
                None if is_placeholder(text) => Spelling::Placeholder,
                None if boolean(text).is_some() => Spelling::Boolean,
                None => Spelling::Text,
            },
        };
        let (count, examples) = &mut self.spellings[spelling as usize];
        *count += 1;
        if examples.len() < 2 && examples.iter().all(|it| it.text != text) {
            examples.push(Example::new(text, place));
        }
    }

    fn add_number(&mut self, text: &str, place: Place) -> Option<Spelling> {
        let number = Number::split(text)?;
        let spelling = if number.is_code() {
            Spelling::Code
        } else if number.is_whole() {
            self.has_ungrouped |= number.digits.len() > 3;
            self.compact_dates += u64::from(is_compact_date(text));
            Spelling::Whole
        } else {
            match (number.parts(Decimal::Point), number.parts(Decimal::Comma)) {
                (None, None) => return None,
                (Some((whole, fraction)), None) => {
                    self.add_version(whole, fraction, text, place);
                    Spelling::Point
                }
                (None, Some(_)) if text.parse::<std::net::Ipv4Addr>().is_ok() => return None,
                (None, Some(_)) => Spelling::Comma,
                (Some((_, "")), Some((_, ""))) => Spelling::Whole,
                (Some((_, fraction)), Some(_)) => {
                    self.has_round_thousand |= number.digits.ends_with('0');
                    if fraction.is_empty() {
                        Spelling::AmbiguousComma
                    } else {
                        Spelling::AmbiguousPoint
                    }
                }
            }
        };
        if !number.unit.is_empty()
            && self.units.len() < 2
            && self.units.iter().all(|it| it.0 != number.unit)
        {
            self.units
                .push((number.unit.to_owned(), Example::new(text, place)));
        }
        Some(spelling)
    }

    fn add_version(&mut self, whole: &str, fraction: &str, text: &str, place: Place) {
        if let [minor @ b'1'..=b'9'] | [minor @ b'1'..=b'9', b'0'] = fraction.as_bytes()
            && let Ok(major) = whole.parse::<u8>()
            && text.len() == whole.len() + 1 + fraction.len()
        {
            let spellings = self
                .versions
                .entry(u16::from_be_bytes([major, *minor]))
                .or_default();
            spellings[fraction.len() - 1].get_or_insert_with(|| Example::new(text, place));
        }
    }

    fn add_time(&mut self, text: &str, place: Place, parser: &TimeParser) -> Option<Spelling> {
        self.times_of_day += u64::from(is_time_of_day(text));
        let times = [Spelling::Date, Spelling::LocalTime, Spelling::Instant];
        if self.time_failures >= TIME_FAILURES_MAX && self.count(&times) == 0
            || !(6..100).contains(&text.len())
            || text.bytes().filter(u8::is_ascii_digit).nth(2).is_none()
        {
            return None;
        }
        let form = match ShortDate::split(text) {
            Some(date) => self.add_short_date(&date, text, place, parser),
            None => parser.parse(text, DateOrder::Ymd).map(|it| it.form),
        };
        self.time_failures = self.time_failures.saturating_add(form.is_none().into());
        Some(times[form? as usize])
    }

    fn add_short_date(
        &mut self,
        date: &ShortDate<'_>,
        text: &str,
        place: Place,
        parser: &TimeParser,
    ) -> Option<Form> {
        let parse = |at: usize| parser.parse(text, ORDERS[at]);
        let moments = [0, 1, 2].map(|at| self.misfits[at].is_none().then(|| parse(at)).flatten());
        let moment = moments
            .into_iter()
            .flatten()
            .next()
            .or_else(|| (0..3).find_map(parse))?;
        for (at, own) in moments.iter().enumerate() {
            self.is_unusual[at] |= !date.is_usual(ORDERS[at]);
            if own.is_none() {
                self.misfits[at].get_or_insert_with(|| Example::new(text, place));
            }
            if own.is_none_or(|it| it.ms != moment.ms) && (at < 2 || own.is_some()) {
                self.short_date
                    .get_or_insert_with(|| Example::new(text, place));
            }
        }
        Some(moment.form)
    }
}

fn is_compact_date(digits: &str) -> bool {
    let part = |range| {
        digits
            .get(range)
            .and_then(|it: &str| it.parse::<u16>().ok())
    };
    matches!(digits.len(), 8 | 14)
        && matches!(
            (part(0..4), part(4..6), part(6..8)),
            (Some(1970..2200), Some(1..=12), Some(1..=31))
        )
}
