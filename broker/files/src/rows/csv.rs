//! Reads the rows of a CSV file. Quoting is strict, so that a stray quote cannot swallow other
//! rows.

use std::collections::VecDeque;

use streamgauge_batch::adhoc::table::{Cells, is_total};
use streamgauge_diagnostics::count_text;
use streamgauge_ingest::csv::Malformed;

use super::csv_layout::{
    CsvLayout, directive, is_permutation, split, split_unquoted, unique_names,
};
use super::row::{Cell, Item, Visitor, invalid_text};
use crate::error::{Error, Place, quoted};
use crate::input::Lines;
use crate::options::{Options, Totals};

/// The size limit of a multi-line row. A quote that is still open after it counts as stray.
const JOINED_BYTES_MAX: usize = 1 << 20;

pub(super) fn read(
    lines: Lines<'_>,
    layout: &CsvLayout,
    options: &Options,
    visit: &mut Visitor<'_>,
) -> Result<(), Error> {
    let mut table = Table {
        layout,
        options,
        names: layout.names.clone(),
    };
    let mut lines = Lookahead {
        lines,
        ahead: VecDeque::new(),
    };
    let (delimiter, mut line) = (layout.delimiter, String::new());
    while let Some((number, is_valid)) = lines.next(&mut line)? {
        let place = Place::Line(number);
        if !is_valid {
            visit(place, invalid_text())?;
        } else if number <= layout.header_lines.1 {
            if number < layout.header_lines.0 && line.contains(char::is_alphanumeric) {
                visit(place, Item::Skipped("title line"))?;
            }
        } else if layout.has_directives && line.starts_with('#') {
            table.names = directive(&line).map_or(table.names, |it| unique_names(&it));
        } else if let Ok(cells) = split(&line, delimiter) {
            table.add(place, &line, &cells, visit)?;
        } else if let Some(joined) = lines.join(&line, delimiter)?
            && let Ok(cells) = split(&joined, delimiter)
        {
            table.add(place, &joined, &cells, visit)?;
        } else if let Ok(cells) = split(&line.replace("\\\"", "\"\""), delimiter) {
            table.add(place, &line, &cells, visit)?;
        } else if delimiter == '\t' || line.starts_with('#') {
            // Treat quotes as plain characters, since most writers of TSV do not quote cells.
            table.add(place, &line, &split_unquoted(&line, delimiter), visit)?;
        } else {
            visit(
                place,
                Item::Bad(format!("has a misplaced quote: {}", quoted(&line))),
            )?;
        }
    }
    Ok(())
}

struct Table<'t> {
    layout: &'t CsvLayout,
    options: &'t Options,
    /// The column names from the most recent header line.
    names: Vec<String>,
}

impl Table<'_> {
    fn add(
        &mut self,
        place: Place,
        line: &str,
        cells: &Cells<'_>,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let (header, width) = (&self.layout.header, self.names.len());
        let Some(label) = cells.iter().find(|it| !it.is_empty()) else {
            return Ok(());
        };
        if is_permutation(header, cells) {
            if self.options.columns.is_empty() && cells != header {
                self.names = unique_names(&Vec::from_iter(cells.iter().map(|it| it.to_string())));
            }
            return visit(place, Item::Skipped("repeated header"));
        }
        match self.options.totals {
            _ if !label.starts_with(char::is_alphabetic) || !is_total(label) => {}
            Some(Totals::Keep) => {}
            Some(Totals::Skip) => return visit(place, Item::Skipped("total")),
            None => {
                return Err(Error::Invalid(format!(
                    "{place} may have the sums of other rows: {}; help: decide with --totals skip \
                     or --totals keep",
                    quoted(line)
                )));
            }
        }
        let is_unnamed = |at: usize| {
            self.options.columns.is_empty() && header.get(at).is_some_and(String::is_empty)
        };
        let is_short = !(cells.len()..width).all(is_unnamed);
        let is_long = cells.iter().skip(width).any(|it| !it.is_empty());
        if (is_short || is_long)
            && line.starts_with('#')
            && !line[1..].starts_with(char::is_numeric)
        {
            return visit(place, Item::Skipped("comment"));
        }
        if is_long || is_short && !self.options.pad_rows {
            let (count, line) = (count_text(cells.len() as u64, "cell"), quoted(line));
            let remedy = if is_short { " (see --pad-rows)" } else { "" };
            return visit(
                place,
                Item::Bad(format!("has {count} instead of {width}{remedy}: {line}")),
            );
        }
        let mut row = Vec::with_capacity(width);
        for (at, name) in self.names.iter().enumerate() {
            let text = match cells.get(at).map_or("", |it| it) {
                "" if is_unnamed(at) => continue,
                "-" if self.layout.has_directives => "",
                // Unwrap `="007"`, a formula that stops spreadsheets from dropping leading zeros.
                text => {
                    (text.strip_prefix("=\"").and_then(|it| it.strip_suffix('"'))).unwrap_or(text)
                }
            };
            row.push((name.as_str(), Cell::Text(text)));
        }
        visit(place, Item::Row(&row))
    }
}

struct Lookahead<'i> {
    lines: Lines<'i>,
    ahead: VecDeque<(u64, Option<String>)>,
}

impl Lookahead<'_> {
    /// Reads a line into `text`. Returns its number, and whether it is valid in the encoding.
    fn next(&mut self, text: &mut String) -> Result<Option<(u64, bool)>, Error> {
        let mut take = |number, line: Option<&str>| {
            line.unwrap_or_default().clone_into(text);
            (number, line.is_some())
        };
        Ok(match self.ahead.pop_front() {
            Some((number, line)) => Some(take(number, line.as_deref())),
            None => self.lines.next()?.map(|(number, line)| take(number, line)),
        })
    }

    /// Joins `first`, which has an open quote, with the lines that complete its row. Returns `None`
    /// and consumes no line if the quote is not closed properly.
    fn join(&mut self, first: &str, delimiter: char) -> Result<Option<String>, Error> {
        let (mut joined, mut count, mut may_close) = (first.to_owned(), 0, true);
        while joined.len() < JOINED_BYTES_MAX {
            self.lines.limits.check_deadline()?;
            match may_close.then(|| split(&joined, delimiter)) {
                None | Some(Err(Malformed::Open)) => {}
                Some(Err(Malformed::Misplaced)) => break,
                Some(Ok(_)) => {
                    self.ahead.drain(..count);
                    return Ok(Some(joined));
                }
            }
            if count == self.ahead.len() {
                let next = self.lines.next()?;
                self.ahead
                    .extend(next.map(|(number, line)| (number, line.map(str::to_owned))));
            }
            let Some((number, Some(line))) = self.ahead.get(count) else {
                break;
            };
            joined.extend(["\n", line]);
            self.lines.limits.check_row(*number, joined.len())?;
            (count, may_close) = (count + 1, line.replace("\"\"", "").contains('"'));
        }
        Ok(None)
    }
}
