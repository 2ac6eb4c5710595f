//! Finds the delimiter, the header and the column types of CSV.
//!
//! A header is the first full row of some partition. It has only names, and must differ from the
//! rows in a way that chance does not explain, since a row that is taken for it would be lost.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::super::scalar;
use super::{Detection, TEXT, is_most};
use crate::types::value::read_instant;

const DELIMITERS: [char; 4] = [',', '\t', ';', '|'];
const COLUMNS_MAX: usize = 1_000;
const NAME_BYTES_MAX: usize = 200;
/// So many lines may precede a header.
const PREAMBLE_LINES_MAX: usize = 30;
/// Words that hardly occur in a row of data.
const USUAL_NAMES: &str = "id name type status date time city country category description \
                           email level message title user key value code label";
/// Columns with these words have digits, and some of their values may begin with 0.
const CODES: &str = "zip zipcode postal postcode phone isbn";

type Cells<'l> = Vec<Cow<'l, str>>;

/// The sample with one delimiter.
struct Table<'l> {
    delimiter: char,
    header: Option<Cells<'l>>,
    /// The number of lines above the header, other than comments.
    titles: usize,
    /// The lines with the usual number of cells, without the header.
    rows: Vec<Cells<'l>>,
}

/// Plain text, unless the values are CSV with a header.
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
    /// `None` unless most lines have the same number of cells.
    fn of(partitions: &'l [Vec<String>], delimiter: char) -> Option<Table<'l>> {
        let split =
            |lines: &'l Vec<String>| Vec::from_iter(lines.iter().map(|it| cells(it, delimiter)));
        let partitions = Vec::from_iter(partitions.iter().map(split));
        let is_comment = |row: &Cells<'_>| row.first().is_some_and(|it| it.starts_with('#'));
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
        // A spreadsheet pads a title with delimiters.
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

    /// W3C's extended log format and Zeek name their columns after `#Fields:` or `#fields`.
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
        // The header of another file must not make texts of the numbers.
        let count = self.rows.len();
        self.rows.retain(|row| {
            let known = row
                .iter()
                .filter(|it| !it.is_empty() && given.contains(&***it));
            !(is_most(known.count(), row.len()) && row.iter().all(|it| is_name(it)))
        });
        let mut columns = Vec::new();
        for (at, name) in header.iter().enumerate() {
            // The decoder finds the header under such numbered names too, and without a NUL, with
            // which the reserved names of `Csv` begin.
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
        if (self.rows.iter()).any(|row| row.iter().all(|cell| cell.is_empty())) {
            remarks.push("Lines with nothing but delimiters count as rows of NULL.".to_owned());
        }
        if self.rows.len() < count {
            remarks.push(
                "Another header has other columns, or another order, so the cells of its rows get \
                 wrong names. Produce each kind of file to a topic of its own."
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

    /// A column has a type only if all its values in the sample have it.
    fn column(&self, at: usize, name: &str) -> String {
        let are_all = |is_of_type: fn(&str) -> bool| {
            let mut values = values(&self.rows, at).peekable();
            values.peek().is_some() && values.all(is_of_type)
        };
        let kind = match () {
            () if are_all(is_number) && !has_word(name, CODES) => ": number",
            () if are_all(is_boolean) => ": boolean",
            () => "",
        };
        scalar(name) + kind
    }
}

/// The cells of a column that are not NULL.
fn values<'r>(rows: &'r [Cells<'_>], at: usize) -> impl Iterator<Item = &'r str> {
    let cells = rows.iter().filter_map(move |row| Some(row.get(at)?.trim()));
    cells.filter(|cell| !matches!(*cell, "" | "-"))
}

fn is_name(cell: &str) -> bool {
    let is_sentence = cell.contains(' ') && cell.ends_with(['.', '!']);
    let is_word =
        cell.contains(char::is_alphabetic) && !is_typed(cell) && !cell.contains(['=', '"']);
    matches!(cell, "" | "#") || is_word && !is_sentence && cell.len() <= NAME_BYTES_MAX
}

/// True if a name stands above numbers or times. Among texts, some column must show that its name
/// is none of its values, and none the opposite.
fn is_header(names: &Cells<'_>, rows: &[Cells<'_>]) -> bool {
    let traits: [fn(&str) -> bool; 3] = [
        |cell| cell.contains(|it: char| it.is_ascii_digit()),
        |cell| cell.contains(['@', '/']),
        |cell| cell.starts_with(char::is_uppercase),
    ];
    // The parts of a sentence are longer than the names of a table that has only texts.
    let are_short = names.iter().all(|it| it.split(' ').count() <= 2);
    let (mut has_proof, mut has_doubt) = (false, false);
    for (at, name) in names.iter().enumerate().filter(|(_, it)| !it.is_empty()) {
        let values = Vec::from_iter(values(rows, at));
        let distinct = BTreeSet::from_iter(values.iter().copied());
        let repeats = values.iter().filter(|it| **it == &**name).count();
        has_doubt |= repeats * 20 > values.len();
        let is_null = ["na", "n/a", "nan", "null", "none"].contains(&&*name.to_lowercase());
        let differs = |has: &fn(&str) -> bool| !has(name) && values.iter().all(|it| has(it));
        let is_typed = is_most(
            values.iter().filter(|it| is_typed(it)).count(),
            values.len(),
        );
        let is_unlike = values.len() > 2 && traits.iter().any(differs)
            || values.len() >= 10 * distinct.len().max(1)
            || is_usual_name(name) && !values.is_empty();
        if is_typed && !is_null {
            return true;
        }
        has_proof |= !is_null && are_short && is_unlike;
    }
    has_proof && !has_doubt
}

fn is_total(cell: &str) -> bool {
    let mut labels = "total,totals,grand total,subtotal,sum,summe,gesamt".split(',');
    labels.any(|it| it.eq_ignore_ascii_case(cell.trim_end_matches(':')))
}

fn is_usual_name(name: &str) -> bool {
    !name.contains(' ') && has_word(name, USUAL_NAMES)
}

fn has_word(name: &str, list: &str) -> bool {
    let mut words = name.split(|letter: char| !letter.is_alphanumeric());
    words.any(|word| list.split(' ').any(|it| it.eq_ignore_ascii_case(word)))
}

/// Also true for amounts and dates in any local spelling.
fn is_typed(cell: &str) -> bool {
    let is_figure =
        cell.contains(|it: char| it.is_ascii_digit()) && !cell.contains(char::is_alphabetic);
    is_figure || is_number(cell) || is_boolean(cell) || read_instant(cell).is_some()
}

fn is_boolean(cell: &str) -> bool {
    cell.eq_ignore_ascii_case("true") || cell.eq_ignore_ascii_case("false")
}

/// Ids such as `007`, `+4930123` and `12e45` are none.
fn is_number(cell: &str) -> bool {
    const DIGITS_MAX: usize = 30;
    let are_digits = |text: &str| text.bytes().all(|it| it.is_ascii_digit());
    let unsigned = cell.strip_prefix(['-', '−']).unwrap_or(cell);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "+0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let power = exponent
        .strip_prefix(['+', '-'])
        .or((!fraction.is_empty()).then_some(exponent));
    (1..=DIGITS_MAX).contains(&(whole.len() + fraction.len()))
        && are_digits(whole)
        && are_digits(fraction)
        && (whole == "0" || !whole.starts_with('0'))
        && power.is_some_and(|it| (1..=2).contains(&it.len()) && are_digits(it))
}

/// The cells of a line without their quotes. Empty if a quote is out of place.
fn cells(line: &str, delimiter: char) -> Cells<'_> {
    let is_blank = |letter: char| letter != delimiter && matches!(letter, ' ' | '\t');
    let (mut cells, mut rest) = (Cells::new(), line);
    while cells.len() <= COLUMNS_MAX {
        let text = rest.trim_start_matches(is_blank);
        rest = text;
        while let Some(inside) = rest.strip_prefix('"') {
            let Some((_, after)) = inside.split_once('"') else {
                return Cells::new();
            };
            rest = after;
        }
        let quoted = text.get(1..(text.len() - rest.len()).saturating_sub(1));
        let (cell, after) = rest.split_once(delimiter).unzip();
        match (quoted, cell.unwrap_or(rest).trim()) {
            (None, cell) if !cell.contains('\n') => cells.push(cell.into()),
            (Some(quoted), "") => cells.push(quoted.replace("\"\"", "\"").into()),
            _ => return Cells::new(),
        }
        match after {
            Some(after) => rest = after,
            None => break,
        }
    }
    cells
}
