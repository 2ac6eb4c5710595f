//! Finds the delimiter and the header of a CSV file, and splits its lines.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use streamgauge_batch::adhoc::table::{self, Cells, DELIMITERS, is_header, is_typed};
use streamgauge_ingest::csv::Malformed;

use super::entries::{begins_with_time, has_clock};
use super::row::trimmed;
use crate::error::{Error, quoted};
use crate::number::is_placeholder;
use crate::options::Options;

/// A row can be a header only if most of its cells have at most this many characters.
const NAME_CHARS_MAX: usize = 48;
/// The labels of the annotation rows that begin an InfluxDB CSV export.
const ANNOTATIONS: [&str; 3] = ["#group", "#datatype", "#default"];
const UNIT_ROWS_MAX: usize = 3;

pub(super) struct CsvLayout {
    pub delimiter: char,
    /// The first and the last line of the header. Both are 0 without one.
    pub header_lines: (u64, u64),
    /// The header's cells as written in the file, before they are made unique in `names`.
    pub header: Vec<String>,
    pub names: Vec<String>,
    /// True for W3C's and Zeek's logs, in which comments name the columns and `-` is NULL.
    pub has_directives: bool,
}

/// A row of the sample: its first and last line numbers, and its cells.
type Row = ((u64, u64), Vec<String>);

impl CsvLayout {
    /// Detects the layout from sample `lines`. Returns `None` if they look like plain text, unless
    /// `is_csv` is set.
    pub fn detect(
        lines: &[String],
        options: &Options,
        is_csv: bool,
    ) -> Result<Option<CsvLayout>, Error> {
        if options.columns.is_empty() && lines.iter().any(|it| directive(it).is_some()) {
            let has_tabs = lines.iter().any(|it| it.contains('\t'));
            let delimiter = options
                .delimiter
                .unwrap_or(if has_tabs { '\t' } else { ' ' });
            let layout = CsvLayout::new(delimiter, Row::default(), Vec::new());
            return Ok(Some(CsvLayout {
                has_directives: true,
                ..layout
            }));
        }
        let declared = lines
            .first()
            .and_then(|it| it.trim_matches('"').strip_prefix("sep=")?.parse().ok());
        let delimiters = options
            .delimiter
            .or(declared)
            .map_or(DELIMITERS.to_vec(), |it| vec![it]);
        let tables = delimiters
            .into_iter()
            .map(|it| Table::of(lines, it, options.header.unwrap_or(0)));
        let Some(table) = tables.max_by_key(Table::rank) else {
            return Ok(None);
        };
        let layout = |header: Row, names: Vec<String>| {
            let names = if options.columns.is_empty() {
                &names
            } else {
                &options.columns
            };
            Ok(Some(CsvLayout::new(
                table.delimiter,
                header,
                unique_names(names),
            )))
        };
        match (options.header, table.rows.first()) {
            (Some(line @ 1..), Some(row)) if row.0.0 == line => {
                return layout(row.clone(), row.1.clone());
            }
            (Some(line @ 1..), _) => {
                return Err(Error::Invalid(format!(
                    "--header {line} is not a row among the first {} lines",
                    lines.len()
                )));
            }
            (None, Some(_)) if options.columns.is_empty() => {}
            _ => return layout(Row::default(), vec![String::new(); table.width]),
        }
        let is_table =
            table.width > 1 && table.count * 2 > table.rows.len() && table.begins_with_names(lines);
        match table.header() {
            Some((row, names)) if is_csv || is_table => {
                let last = table.last_line_of_units().unwrap_or(row.0.1);
                layout(((row.0.0, last), row.1.clone()), names)
            }
            None if is_csv || is_table && table.width > 2 => {
                let line = table.rows.get(table.first_full()).map_or(1, |it| it.0.0);
                let text = lines.get(line as usize - 1).map_or("", String::as_str);
                Err(Error::Invalid(format!(
                    "line {line} may be a header or a row: {}; help: decide with --header {line}, \
                     or with --columns NAME,… or --header 0 if there is none, or read whole lines \
                     with --format text",
                    quoted(text)
                )))
            }
            _ => Ok(None),
        }
    }

    fn new(delimiter: char, (header_lines, header): Row, names: Vec<String>) -> CsvLayout {
        CsvLayout {
            delimiter,
            header_lines,
            header,
            names,
            has_directives: false,
        }
    }

    pub fn describe(&self) -> String {
        let header = match self.header_lines.0 {
            _ if self.has_directives => "columns from #Fields".to_owned(),
            0 => "no header".to_owned(),
            line if line == self.header_lines.1 => format!("header in line {line}"),
            line => format!("header in lines {line} to {}", self.header_lines.1),
        };
        format!("delimiter {:?}, {header}", self.delimiter)
    }
}

/// The sample lines, split with one candidate delimiter.
struct Table {
    delimiter: char,
    rows: Vec<Row>,
    /// The typical number of cells per row. `count` is the number of rows that have it.
    width: usize,
    count: usize,
}

impl Table {
    fn of(lines: &[String], delimiter: char, first_line: u64) -> Table {
        let (mut rows, mut text, mut first) = (Vec::new(), String::new(), 0);
        for (number, line) in (1..).zip(lines).filter(|(number, _)| *number >= first_line) {
            match text.is_empty() {
                true if number == 1 && line.trim_matches('"').starts_with("sep=") => continue,
                true => first = number,
                false => text.push('\n'),
            }
            text.push_str(line);
            match split(&text, delimiter) {
                Err(Malformed::Open) => continue,
                Ok(cells) if cells.iter().any(|it| !it.is_empty()) => {
                    rows.push((
                        (first, number),
                        cells.into_iter().map(Cow::into_owned).collect(),
                    ));
                }
                _ => {}
            }
            text.clear();
        }
        // Weight rows by cell count: a bank export may have more preamble lines than table rows.
        let mut counts = BTreeMap::<usize, usize>::new();
        rows.iter()
            .for_each(|row: &Row| *counts.entry(row.1.len()).or_default() += 1);
        let usual = counts
            .into_iter()
            .max_by_key(|(width, count)| (width * (count - 1), *width));
        let (width, count) = usual.unwrap_or_default();
        Table {
            delimiter,
            rows,
            width,
            count,
        }
    }

    /// A sort key for choosing the delimiter. One that yields a header ranks first, because decimal
    /// commas split the data rows too, but not the header.
    fn rank(&self) -> impl Ord + use<> {
        let is_split = self.width > 1;
        let is_whole = |name: &String| !name.contains([';', '\t', '|']);
        let has_header = self
            .header()
            .is_some_and(|(_, names)| names.iter().all(is_whole));
        (
            has_header && is_split,
            is_split,
            self.count,
            self.width,
            is_split != (self.delimiter == ','),
        )
    }

    /// Whether the first full row looks like column names. False for a log whose lines happen to
    /// contain delimiters. A lone row has no others to confirm it, so it counts as prose if it has
    /// a space.
    fn begins_with_names(&self, lines: &[String]) -> bool {
        self.rows
            .get(self.first_full())
            .is_some_and(|((first, _), names)| {
                let is_prose = |line: &String| self.rows.len() == 1 && line.contains(' ');
                let mut so_far = lines.iter().take(*first as usize);
                names.iter().filter(|it| !it.is_empty()).count() > 1
                    && look_like_names(names)
                    && !so_far.any(|it| begins_with_time(it) || is_prose(it))
            })
    }

    /// The index of the first row that is not a title. The cell count alone is not enough:
    /// spreadsheets pad titles with delimiters, and some programs add a trailing delimiter only to
    /// the header or only to the rows.
    fn first_full(&self) -> usize {
        let used = |row: &Row| {
            row.1
                .iter()
                .rposition(|it| !it.is_empty())
                .map_or(0, |at| at + 1)
        };
        let usual = self.rows.iter().filter(|row| row.1.len() == self.width);
        let width = usual.map(used).max().unwrap_or(0);
        let is_full = |row: &Row| {
            let filled = row.1.iter().filter(|it| !it.is_empty()).count();
            let is_remark =
                row.1.len() != self.width && row.1.first().is_some_and(|it| it.starts_with('#'));
            row.1.len() >= width && filled >= width.div_ceil(2).max(width.min(2)) && !is_remark
                || row.1.len() == self.width && row.1.iter().skip(1).all(|it| !it.is_empty())
        };
        let is_annotation =
            |row: &Row| row.1.first().is_some_and(|it| ANNOTATIONS.contains(&&**it));
        (self
            .rows
            .iter()
            .position(|it| is_full(it) && !is_annotation(it)))
        .unwrap_or(0)
    }

    /// The last line of the rows with units and methods that data loggers put below the header, if
    /// any. Such a row has no typed cell, and has words in two or more columns, all of which hold
    /// numbers or times below. Only its missing time distinguishes it from data, so a file without
    /// times has none.
    fn last_line_of_units(&self) -> Option<u64> {
        let below = self.rows.get(self.first_full() + 1..)?;
        let count = (below
            .iter()
            .position(|row| row.1.iter().any(|it| is_typed(it))))?;
        let (extra, data) = below.split_at(count);
        let is_value = |cell: &String| is_typed(cell) || cell.is_empty() || is_placeholder(cell);
        let are_units = extra.iter().all(|row| {
            let words = Vec::from_iter(row.1.iter().enumerate().filter(|it| !is_value(it.1)));
            let is_typed_column =
                |at: usize| data.iter().all(|row| row.1.get(at).is_none_or(is_value));
            words.len() >= 2 && words.iter().all(|it| is_typed_column(it.0))
        });
        let has_times = data.first()?.1.iter().any(|it| begins_with_time(it));
        let last = extra
            .last()
            .filter(|_| are_units && has_times && count <= UNIT_ROWS_MAX)?;
        Some(last.0.1)
    }

    /// The header row and its column names. `None` if the first full row may be data.
    fn header(&self) -> Option<(&Row, Vec<String>)> {
        let (row, below) = self.rows.get(self.first_full()..)?.split_first()?;
        let mut names = row.1.clone();
        if let Some(first) = names.first_mut().filter(|it| it.len() > 1) {
            *first = first.trim_start_matches('#').trim().to_owned();
        }
        let below = below.iter().filter(|it| !is_permutation(&row.1, &it.1));
        let below = Vec::from_iter(below.map(|it| Cells::from_iter(it.1.iter().map(Cow::from))));
        let is_value = |(at, name): (usize, &String)| {
            is_typed(name)
                || is_placeholder(name)
                || !name.is_empty()
                    && below
                        .iter()
                        .any(|row| row.get(at).is_some_and(|it| it == name))
        };
        let has_typed_cell = names.iter().any(|it| is_typed(it));
        let is_plain = !names.iter().enumerate().any(is_value);
        (is_plain || !has_typed_cell && is_header(&names.iter().map(Cow::from).collect(), &below))
            .then_some((row, names))
    }
}

pub(super) fn look_like_names(cells: &[String]) -> bool {
    let long = cells
        .iter()
        .filter(|it| it.chars().count() > NAME_CHARS_MAX);
    long.count() * 2 < cells.len().max(1) && !cells.iter().any(|it| has_clock(it))
}

/// Whether `cells` has the same names as `header`, in any order.
pub(super) fn is_permutation(header: &[String], cells: &[impl AsRef<str>]) -> bool {
    let cells = || cells.iter().map(AsRef::as_ref);
    let names = || header.iter().map(String::as_str);
    cells().take(3).all(|cell| names().any(|name| name == cell))
        && BTreeSet::from_iter(cells()) == BTreeSet::from_iter(names())
}

/// Parses the column names of a `#Fields:` or `#fields` line.
pub(super) fn directive(line: &str) -> Option<Vec<String>> {
    let names = line
        .strip_prefix("#Fields:")
        .or(line.strip_prefix("#fields\t"))?;
    Some(names.split_whitespace().map(str::to_owned).collect())
}

/// Makes column names unique. An empty third name becomes `c3`, and a repeated `name` `name_2`.
pub(super) fn unique_names(header: &[String]) -> Vec<String> {
    let (given, mut taken) = (BTreeSet::from_iter(header), BTreeSet::new());
    let mut numbers = BTreeMap::new();
    let names = (1..).zip(header).map(|(position, name)| {
        let name = match Vec::from_iter(name.split_whitespace()).join(" ") {
            name if name.is_empty() => format!("c{position}"),
            name => name,
        };
        let numbered = numbers
            .entry(name.clone())
            .or_insert(2..)
            .map(|number| format!("{name}_{number}"))
            .filter(|it| !given.contains(it));
        let mut candidates = [name.clone()].into_iter().chain(numbered);
        candidates
            .find(|it| taken.insert(it.clone()))
            .unwrap_or_default()
    });
    names.collect()
}

pub(super) fn split(text: &str, delimiter: char) -> Result<Cells<'_>, Malformed> {
    match memchr::memchr(b'"', text.as_bytes()) {
        None => Ok(split_unquoted(text, delimiter)),
        Some(_) => table::split(text, delimiter),
    }
}

pub(super) fn split_unquoted(text: &str, delimiter: char) -> Cells<'_> {
    let mut cells = Cells::with_capacity(16);
    match delimiter {
        ' ' => cells.extend(text.split_whitespace().map(Cow::from)),
        _ if delimiter.is_ascii() => {
            let mut start = 0;
            for end in memchr::memchr_iter(delimiter as u8, text.as_bytes()) {
                cells.push(trimmed(&text[start..end]).into());
                start = end + 1;
            }
            cells.push(trimmed(&text[start..]).into());
        }
        _ => cells.extend(text.split([delimiter]).map(|it| Cow::from(it.trim()))),
    }
    cells
}
