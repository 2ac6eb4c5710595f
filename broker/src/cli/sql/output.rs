//! Formats the rows of a query as a table, JSON lines or CSV, and its errors.

use std::borrow::Cow;
use std::collections::HashMap;

use clap::ValueEnum;
use indexmap::IndexMap;
use streamgauge_batch::adhoc::Row;
use streamgauge_files::output::{csv, text_of};

use super::super::terminal::{printable, printable_lines};

/// Limits on the rows and bytes buffered to find the columns and their widths for the header.
const HELD_ROWS_MAX: usize = 1_000;
const HELD_BYTES_MAX: usize = 16 << 20;
/// The maximum number of columns that `SELECT *` prints.
const COLUMNS_MAX: usize = 1_000;
/// The maximum width of a table column. A longer cell overflows it.
const WIDTH_MAX: usize = 60;
const NULL: &str = "NULL";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Output {
    /// Aligned columns.
    Table,
    /// One JSON object per line.
    Json,
    /// RFC 4180 with a header. A text that a spreadsheet would evaluate gets a leading apostrophe.
    Csv,
    /// A typed file, for DuckDB or pandas. It is written when the query ends.
    Parquet,
}

#[derive(Debug)]
pub(super) struct Writer {
    output: Output,
    is_terminal: bool,
    /// The column names and their widths.
    columns: IndexMap<String, usize>,
    held: Vec<Row>,
    has_header: bool,
    has_written: bool,
    omitted: Option<String>,
}

impl Writer {
    pub fn new(output: Output, columns: Option<&[String]>, is_terminal: bool) -> Writer {
        let columns = columns.unwrap_or_default().iter();
        Writer {
            output,
            is_terminal,
            columns: columns
                .map(|name| (name.clone(), width(name).max(NULL.len())))
                .collect(),
            held: Vec::new(),
            has_header: false,
            has_written: false,
            omitted: None,
        }
    }

    /// Starts a new table with its own header, for rows that replace all earlier ones.
    pub fn restart(&mut self) {
        self.has_header &= self.output != Output::Table;
    }

    /// The name of a column that was left out of the output, if any.
    pub fn omitted(&self) -> Option<&str> {
        self.omitted.as_deref()
    }

    /// Formats rows and returns the text to print. Unless `is_urgent`, the first rows may be
    /// buffered.
    pub fn write(&mut self, rows: Vec<Row>, is_urgent: bool) -> String {
        if self.output == Output::Json {
            let mut text = String::with_capacity(rows.iter().map(|row| row.json.len() + 1).sum());
            // Consume the rows one by one, so that each is freed while it is still in the CPU
            // cache.
            rows.into_iter()
                .for_each(|row| text.extend([&row.json, "\n"]));
            return self.safe(text);
        }
        self.held.extend(rows);
        let bytes: usize = self.held.iter().map(|row| row.json.len()).sum();
        let is_full = self.held.len() >= HELD_ROWS_MAX || bytes >= HELD_BYTES_MAX;
        match !self.held.is_empty() && (is_urgent || is_full || self.has_header) {
            true => self.finish(),
            false => String::new(),
        }
    }

    /// Formats and returns the buffered rows, preceded by the header if one is needed.
    pub fn finish(&mut self) -> String {
        let (rows, mut text) = (std::mem::take(&mut self.held), String::new());
        if self.output == Output::Table || !self.has_header {
            let cells = rows.iter().flat_map(Row::cells);
            cells.for_each(|(name, value)| self.learn(&name, value));
        }
        if self.output == Output::Json || self.columns.is_empty() {
            return text;
        }
        let has_header = std::mem::replace(&mut self.has_header, true);
        if self.output == Output::Csv {
            if !has_header {
                csv::write_header(self.columns.keys(), &mut text);
            }
            let unknown = csv::write_rows(&self.columns, &rows, &mut text);
            self.omitted = self.omitted.take().or(unknown);
            return self.safe(text);
        }
        if !has_header {
            text.push_str(if self.has_written { "\n" } else { "" });
            text.push_str(&self.line(self.columns.keys().map(Cow::from)));
        }
        self.has_written = true;
        for row in &rows {
            let values = HashMap::<_, _>::from_iter(row.cells());
            let cell = |name: &String| shown(values.get(name.as_str()).unwrap_or(&"null"));
            text.push_str(&self.line(self.columns.keys().map(cell)));
        }
        self.safe(text)
    }

    fn learn(&mut self, name: &str, value: &str) {
        if !self.columns.contains_key(name) {
            if self.columns.len() >= COLUMNS_MAX {
                self.omitted.get_or_insert_with(|| name.to_owned());
                return;
            }
            self.columns
                .insert(name.to_owned(), width(name).max(NULL.len()));
            self.has_header = false;
        }
        if let Some(widest) = self
            .columns
            .get_mut(name)
            .filter(|_| self.output == Output::Table)
        {
            *widest = width(&shown(value)).min(WIDTH_MAX).max(*widest);
        }
    }

    fn line<'c>(&self, cells: impl Iterator<Item = Cow<'c, str>>) -> String {
        let cells = cells.zip(self.columns.values());
        let cells = cells.map(|(cell, &width)| format!("{:width$}", printable(&cell)));
        Vec::from_iter(cells).join("  ").trim_end().to_owned() + "\n"
    }

    /// Escapes control characters if the output is a terminal. Piped output is unchanged.
    fn safe(&self, text: String) -> String {
        if self.is_terminal {
            printable_lines(&text)
        } else {
            text
        }
    }
}

fn width(text: &str) -> usize {
    printable(text).chars().count()
}

/// Formats a JSON value as a table cell.
fn shown(json: &str) -> Cow<'_, str> {
    match json {
        "null" => NULL.into(),
        _ => text_of(json).unwrap_or(json.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(lines: &[&str]) -> Vec<Row> {
        let row = |json: &&str| Row {
            json: (*json).to_owned(),
            window_start_ms: None,
        };
        lines.iter().map(row).collect()
    }

    #[test]
    fn csv_keeps_formulas_as_text_and_numbers_as_numbers() {
        let mut writer = Writer::new(Output::Csv, None, false);
        let first = rows(&[
            r#"{"=a":" =1+1","b":-5}"#,
            r#"{"=a":"@x,\"y\"","b":""}"#,
            r#"{"=a":null,"b":{"c":"\n"}}"#,
        ]);
        let expected =
            "\"'=a\",b\n\"' =1+1\",-5\n\"'@x,\"\"y\"\"\",\"\"\n,\"{\"\"c\"\":\"\"\\n\"\"}\"\n";
        assert_eq!(writer.write(first, true), expected);
        assert_eq!(writer.write(rows(&[r#"{"b":1,"new":2}"#]), true), ",1\n");
        assert_eq!(writer.omitted(), Some("new"));
    }

    #[test]
    fn a_table_waits_for_its_widths_and_repeats_its_header_for_new_columns() {
        let mut writer = Writer::new(Output::Table, None, false);
        assert_eq!(writer.write(rows(&[r#"{"a":1,"b":2}"#]), false), "");
        let text = writer.write(rows(&[r#"{"a":"x\u001b"}"#]), true);
        assert_eq!(text, "a        b\n1        2\nx\\u{1b}  NULL\n");
        let text = writer.write(rows(&[r#"{"c":3}"#]), false);
        assert_eq!(text, "\na        b     c\nNULL     NULL  3\n");
    }
}
