//! Splits the lines of a table, and distinguishes its header from its rows, in topics and files.

use std::borrow::Cow;
use std::collections::BTreeSet;

use streamgauge_common::value::read_instant;
use streamgauge_ingest::csv::{self, Malformed};

use super::is_most;

/// The delimiters that detection tries.
pub const DELIMITERS: [char; 4] = [',', '\t', ';', '|'];
pub const COLUMNS_MAX: usize = 1_000;
const NAME_BYTES_MAX: usize = 200;
/// Words that are common in column names and rare in data rows.
const USUAL_NAMES: &str = "id name type status date time city country category description \
                           email level message title user key value code label";
/// Words in the names of columns that hold digit codes, which may have leading zeros.
const CODES: &str = "zip zipcode postal postcode phone isbn";

/// The cells of a row.
pub type Cells<'l> = Vec<Cow<'l, str>>;

/// The cells of a column that are not NULL.
pub fn values<'r>(rows: &'r [Cells<'_>], at: usize) -> impl Iterator<Item = &'r str> {
    let cells = rows.iter().filter_map(move |row| Some(row.get(at)?.trim()));
    cells.filter(|cell| !matches!(*cell, "" | "-"))
}

/// True if the cell can be the name of a column.
pub fn is_name(cell: &str) -> bool {
    let is_sentence = cell.contains(' ') && cell.ends_with(['.', '!']);
    let is_word =
        cell.contains(char::is_alphabetic) && !is_typed(cell) && !cell.contains(['=', '"']);
    matches!(cell, "" | "#") || is_word && !is_sentence && cell.len() <= NAME_BYTES_MAX
}

/// True if `names` looks like a header: some column is mostly numbers, booleans or times, or some
/// name clearly differs from its column's values and no name is frequent among them.
pub fn is_header(names: &Cells<'_>, rows: &[Cells<'_>]) -> bool {
    let traits: [fn(&str) -> bool; 3] = [
        |cell| cell.contains(|it: char| it.is_ascii_digit()),
        |cell| cell.contains(['@', '/']),
        |cell| cell.starts_with(char::is_uppercase),
    ];
    // In an all-text table, require short names, so that a sentence is not taken for a header.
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

/// True for the label of a row that has the sums of other rows.
pub fn is_total(cell: &str) -> bool {
    const LABELS: [&str; 7] = [
        "total",
        "totals",
        "grand total",
        "subtotal",
        "sum",
        "summe",
        "gesamt",
    ];
    let label = cell.trim_end_matches(':');
    LABELS.iter().any(|it| it.eq_ignore_ascii_case(label))
}

/// True for the name of a column of digit codes rather than quantities, such as a postcode.
pub fn names_code(name: &str) -> bool {
    has_part(name, CODES)
}

fn is_usual_name(name: &str) -> bool {
    !name.contains(' ') && has_part(name, USUAL_NAMES)
}

/// Like [`has_word`], but does not split camel case, so `phone` does not match `iPhone`.
fn has_part(name: &str, list: &str) -> bool {
    has_word(&name.to_lowercase(), list)
}

/// True if a name contains one of the words of a space-separated list.
pub fn has_word(name: &str, list: &str) -> bool {
    words_of(name)
        .iter()
        .any(|word| list.split(' ').any(|it| it == word))
}

/// The words of a name in snake case or camel case, in lower case.
pub(in crate::adhoc) fn words_of(name: &str) -> Vec<String> {
    let (mut spaced, mut previous) = (String::new(), ' ');
    for letter in name.chars() {
        spaced.extend((letter.is_uppercase() && previous.is_lowercase()).then_some(' '));
        spaced.extend(letter.to_lowercase());
        previous = letter;
    }
    let words = spaced.split(|letter: char| !letter.is_alphanumeric());
    words
        .filter(|it| !it.is_empty())
        .map(str::to_owned)
        .collect()
}

/// True for a number, a boolean or a time, in any locale's notation.
pub fn is_typed(cell: &str) -> bool {
    let is_figure =
        cell.contains(|it: char| it.is_ascii_digit()) && !cell.contains(char::is_alphabetic);
    is_figure || is_number(cell) || is_boolean(cell) || read_instant(cell).is_some()
}

pub(super) fn is_boolean(cell: &str) -> bool {
    cell.eq_ignore_ascii_case("true") || cell.eq_ignore_ascii_case("false")
}

/// True if the cell is a number. Ids such as `007`, `+4930123` and `12e45` do not count.
pub(super) fn is_number(cell: &str) -> bool {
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
pub fn cells(line: &str, delimiter: char) -> Cells<'_> {
    split(line, delimiter).unwrap_or_default()
}

/// Like [`cells`], but returns an error for a malformed line.
pub fn split(line: &str, delimiter: char) -> Result<Cells<'_>, Malformed> {
    if !delimiter.is_ascii() {
        let (line, delimiter) = (line.replace(delimiter, "\0"), delimiter.to_string());
        let cells = split(&line, '\0')?.into_iter();
        return Ok(cells
            .map(|it| it.replace('\0', &delimiter).into())
            .collect());
    }
    let (mut cells, mut rest) = (Cells::with_capacity(16), Some(line.as_bytes()));
    while let Some(text) = rest.filter(|_| cells.len() <= COLUMNS_MAX) {
        let cell;
        (cell, rest) = csv::split(text, delimiter as u8)?;
        // Cells end at ASCII characters, so each is a valid UTF-8 slice of the line.
        let start = cell.text.as_ptr().addr() - line.as_ptr().addr();
        let text = line.get(start..start + cell.text.len()).unwrap_or_default();
        cells.push(match cell.is_quoted {
            false => text.trim().into(),
            true if text.contains('"') => text.replace("\"\"", "\"").into(),
            true => text.into(),
        });
    }
    Ok(cells)
}
