//! Finds the delimiter, the header and the column types of CSV.
//!
//! A header is the first full row of some partition. It must contain only names, and differ clearly
//! from the other rows, because a data row that is mistaken for a header would be lost.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::table::{
    COLUMNS_MAX, Cells, DELIMITERS, cells, is_boolean, is_header, is_name, is_number, is_total,
    names_code, values,
};
use super::{Detection, TEXT, is_most};
use crate::adhoc::scalar;

/// The number of leading lines that are searched for a header.
const PREAMBLE_LINES_MAX: usize = 30;

/// The sample's lines, split into cells with one candidate delimiter.
struct Table<'l> {
    delimiter: char,
    header: Option<Cells<'l>>,
    /// The number of lines above the header, other than comments.
    titles: usize,
    /// The lines with the most common number of cells, excluding the header.
    rows: Vec<Cells<'l>>,
}

/// Detects CSV with a header. Anything else is detected as plain text.
pub(super) fn detect(partitions: &[Vec<&[u8]>]) -> Detection {
    let lines = |values: &'_ Vec<&[u8]>| -> Vec<String> {
        let lines = values.iter().map(|it| String::from_utf8_lossy(it));
        let lines = lines.map(|it| it.trim_matches(['\u{feff}', '\r', '\n']).to_owned());
        lines
            .filter(|it| !it.trim().is_empty() && !it.starts_with("sep="))
            .collect()
    };
    let partitions = Vec::from_iter(partitions.iter().map(lines));
    let tables = DELIMITERS
        .iter()
        .filter_map(|it| Table::of(&partitions, *it));
    let table = Table::of_directive(&partitions).or_else(|| {
        tables
            .rev()
            .max_by_key(|it| (it.header.is_some(), it.width()))
    });
    let Some(mut table) = table else {
        return Detection::named(TEXT.0);
    };
    match table.header.take() {
        Some(header) => table.read_by(&header),
        None => table.without_header(),
    }
}

impl<'l> Table<'l> {
    /// Splits the lines by `delimiter`. `None` unless most have the same number of cells.
    fn of(partitions: &'l [Vec<String>], delimiter: char) -> Option<Table<'l>> {
        let split =
            |lines: &'l Vec<String>| Vec::from_iter(lines.iter().map(|it| cells(it, delimiter)));
        let partitions = Vec::from_iter(partitions.iter().map(split));
        let is_comment = |row: &Cells<'_>| {
            let rest = row.first().and_then(|it| it.strip_prefix('#'));
            rest.is_some_and(|it| !it.starts_with(char::is_numeric))
        };
        let data = || partitions.iter().flatten().filter(|row| !is_comment(row));
        let mut counts = BTreeMap::<usize, usize>::new();
        data().for_each(|row| *counts.entry(row.len()).or_default() += 1);
        let (width, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        if !(2..=COLUMNS_MAX).contains(&width) || !is_most(count, data().count()) {
            return None;
        }
        let rows_below = |header: Option<&Cells<'l>>| {
            let rows = data().filter(|row| row.len() == width && Some(*row) != header);
            Vec::from_iter(rows.cloned())
        };
        // Require mostly filled cells, because spreadsheets pad title lines with delimiters.
        let is_full = |row: &Cells<'_>| {
            let filled = row.iter().filter(|it| !it.is_empty()).count();
            row.len() == width && filled >= width.div_ceil(2).max(2)
        };
        let with_header = partitions.iter().find_map(|lines| {
            let at = lines.iter().take(PREAMBLE_LINES_MAX).position(is_full)?;
            let (above, [header, ..]) = lines.split_at(at) else {
                return None;
            };
            let mut names = header.clone();
            if let Some(first) = names.first_mut().filter(|it| it.len() > 1) {
                *first = first.trim_start_matches('#').trim().to_owned().into();
            }
            let mut rows = names
                .iter()
                .all(|it| is_name(it))
                .then(|| rows_below(Some(header)))?;
            rows.retain(|row| !above.contains(row));
            is_header(&names, &rows).then(|| Table {
                delimiter,
                header: Some(names),
                titles: above.iter().filter(|row| !is_comment(row)).count(),
                rows,
            })
        });
        Some(with_header.unwrap_or_else(|| Table {
            delimiter,
            header: None,
            titles: 0,
            rows: rows_below(None),
        }))
    }

    /// Builds the table from a `#Fields:` (W3C extended log format) or `#fields` (Zeek) line.
    fn of_directive(partitions: &'l [Vec<String>]) -> Option<Table<'l>> {
        let lines = || partitions.iter().flatten();
        let names =
            lines().find_map(|it| it.strip_prefix("#Fields:").or(it.strip_prefix("#fields\t")))?;
        let header = Cells::from_iter(names.split_whitespace().map(Cow::Borrowed));
        let data = || lines().filter(|it| !it.starts_with('#'));
        ['\t', ' '].into_iter().find_map(|delimiter| {
            let rows = data().map(|it| cells(it, delimiter));
            let rows = Vec::from_iter(rows.filter(|row| row.len() == header.len()));
            (header.len() <= COLUMNS_MAX && is_most(rows.len(), data().count())).then(|| Table {
                delimiter,
                header: Some(header.clone()),
                titles: 0,
                rows,
            })
        })
    }

    fn width(&self) -> usize {
        self.rows.first().map_or(0, Vec::len)
    }

    fn read_by(&mut self, header: &Cells<'_>) -> Detection {
        let (mut taken, mut remarks) = (BTreeSet::new(), Vec::new());
        let given: BTreeSet<&str> = header.iter().map(|it| &**it).collect();
        // Drop other files' header rows, which would make numeric columns look like text.
        let count = self.rows.len();
        self.rows.retain(|row| {
            let known = row
                .iter()
                .filter(|it| !it.is_empty() && given.contains(&***it));
            !(is_most(known.count(), row.len()) && row.iter().all(|it| is_name(it)))
        });
        let mut columns = Vec::new();
        for (at, name) in header.iter().enumerate() {
            // Strip NULs, and number empty or duplicate names. The decoder still recognises the
            // header under these names.
            let name = name.replace('\0', "");
            let first = if name.is_empty() { at + 1 } else { 2 };
            let numbered = (first..).map(|number| format!("{name}_{number}"));
            let numbered = numbered.filter(|it| !given.contains(it.as_str()));
            let mut names = (!name.is_empty())
                .then(|| name.clone())
                .into_iter()
                .chain(numbered);
            let name = names
                .find(|it| taken.insert(it.clone()))
                .unwrap_or_default();
            columns.push(self.column(at, &name));
            let is_decimal = |cell: &str| is_number(&cell.replacen(',', ".", 1));
            if remarks.is_empty()
                && self.delimiter != ','
                && values(&self.rows, at).all(is_decimal)
                && values(&self.rows, at).any(|cell| cell.contains(','))
            {
                remarks.push(format!(
                    "Numbers with a comma are texts. If it is a decimal comma, write \
                     replace(\"{name}\", ',', '.')"
                ));
            }
        }
        let may_be_grouped = |cell: &&Cow<'_, str>| {
            matches!(cell.as_bytes(), [b'1'..=b'9', .., b'.', _, _, _])
                && cell.len() <= 7
                && is_number(cell)
        };
        let grouped = self.rows.iter().flatten().find(may_be_grouped);
        let grouped = grouped.filter(|_| self.delimiter == ';' || !remarks.is_empty());
        if let Some(cell) = grouped {
            remarks.push(format!(
                "The point in {cell} is read as a decimal point. If it separates thousands, load \
                 the file with streamgauge import."
            ));
        }
        if (self.rows.iter()).any(|row| row.iter().all(|cell| cell.is_empty())) {
            remarks.push("Lines with nothing but delimiters count as rows of NULL.".to_owned());
        }
        if self.rows.len() < count {
            remarks.push(
                "Another header has other columns, or another order, so the cells of its rows get \
                 wrong names. Load the files with streamgauge import, which goes by name."
                    .to_owned(),
            );
        }
        let mut firsts = (self.rows.iter()).filter_map(|row| row.iter().find(|it| !it.is_empty()));
        if let Some(label) = firsts.find(|it| is_total(it)) {
            remarks.push(format!(
                "A row begins with '{label}'. If it has the sums of other rows, leave it out with \
                 WHERE."
            ));
        }
        if self.titles > 0 {
            remarks.push("The lines above the header count as rows, or are unreadable.".to_owned());
        }
        Detection {
            remarks,
            is_ambiguous: grouped.is_some() || self.rows.len() < count,
            whole: Some(TEXT),
            changes_count: true,
            has_number_value: columns.iter().any(|it| it == "value: number"),
            ..Detection::named(&self.format(&columns))
        }
    }

    fn without_header(&self) -> Detection {
        let columns = (0..self.width()).map(|at| self.column(at, &format!("c{}", at + 1)));
        let columns = Vec::from_iter(columns);
        let is_likely =
            self.rows.len() > 1 && columns.len() > 2 && columns.iter().any(|it| it.contains(':'));
        let remark = is_likely.then(|| {
            let format = self.format(&columns);
            format!(
                "The lines may be CSV without a header. If so, name their columns in the \
                 format {format}"
            )
        });
        Detection {
            lacks_header: true,
            remarks: Vec::from_iter(remark),
            ..Detection::named(TEXT.0)
        }
    }

    fn format(&self, columns: &[String]) -> String {
        let delimiter = match self.delimiter {
            ',' => String::new(),
            other => format!(", delimiter: {}", scalar(&other.to_string())),
        };
        format!("{{ csv: [{}]{delimiter} }}", columns.join(", "))
    }

    /// A column's name in YAML, with a type only if all its values in the sample have that type.
    fn column(&self, at: usize, name: &str) -> String {
        let are_all = |is_of_type: fn(&str) -> bool| {
            let mut values = values(&self.rows, at).peekable();
            values.peek().is_some() && values.all(is_of_type)
        };
        let kind = match () {
            () if are_all(is_number) && !names_code(name) => ": number",
            () if are_all(is_boolean) => ": boolean",
            () => "",
        };
        scalar(name) + kind
    }
}
