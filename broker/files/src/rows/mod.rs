//! Recognizes the format of a file, and reads any format as rows of named cells.

mod avro;
mod csv;
mod csv_layout;
mod entries;
mod json;
mod logs;
mod parquet;
mod row;
mod spool;

use std::fs::File;

use clap::ValueEnum;
use encoding_rs::{Encoding, UTF_8};
use streamgauge_batch::adhoc::Detection;
use streamgauge_ingest::{Container, detect_archive, detect_container, text};

use crate::error::{Error, Place};
use crate::input::{Input, head};
use crate::options::{FileFormat, Options, name_of};
use csv_layout::{CsvLayout, look_like_names};
use entries::has_clock;
use json::{Framing, Objects};
pub use row::text_of;
pub(crate) use row::{Cell, Item, Visitor, record_bytes, trimmed};
use spool::Spool;

/// The number of lines from which the format is detected. The rest are validated against it.
const SAMPLE_LINES: usize = 1000;

/// A predicate on column names that selects the columns to read.
pub(crate) type Wanted<'w> = &'w dyn Fn(&str) -> bool;

pub(crate) struct Rows {
    pub input: Input,
    encoding: &'static Encoding,
    layout: Layout,
    /// If set, rows are read from this temporary copy instead of being parsed again.
    spool: Option<Spool>,
    /// True if the spool has only the first rows.
    pub is_cut: bool,
    /// The dotted path of a nested field that is added to each row as an extra cell of that name.
    pub nested: Option<String>,
    /// The reference time from which times without a year get their year.
    pub reference_ms: i64,
    pub warnings: Vec<String>,
}

enum Layout {
    Csv(CsvLayout),
    Json(Framing),
    Log(FileFormat),
    Parquet(File),
    Avro,
}

impl Rows {
    pub fn detect(input: Input, options: &Options) -> Result<Rows, Error> {
        let beginning = head(input.bytes()?)?;
        let mut encoding = UTF_8;
        let mut warning = None;
        let layout = match (options.format, detect_container(&beginning)) {
            (Some(FileFormat::Parquet), _) | (_, Some(Container::Parquet)) => {
                let file = input.seekable()?;
                warning = parquet::on_times(&file);
                Layout::Parquet(file)
            }
            (Some(FileFormat::Avro), _) | (_, Some(Container::Avro)) => Layout::Avro,
            _ => {
                if let Some(archive) = detect_archive(&beginning) {
                    return Err(Error::Invalid(format!(
                        "{archive}; help: save a spreadsheet as CSV"
                    )));
                }
                encoding = options.encoding.unwrap_or(text::encoding_of(&beginning));
                if encoding == UTF_8 && beginning.iter().take(1024).any(|it| *it == 0) {
                    let reason = "is binary, and neither Parquet nor Avro; help: export it as CSV or \
                                  JSON, or name its encoding, as in --encoding utf-16le";
                    return Err(Error::Invalid(reason.to_owned()));
                }
                Layout::of_text(&input, encoding, options)?
            }
        };
        Ok(Rows {
            reference_ms: options
                .year
                .and_then(logs::end_of_year)
                .unwrap_or(input.modified_ms),
            input,
            encoding,
            layout,
            spool: None,
            is_cut: false,
            nested: None,
            warnings: Vec::from_iter(warning),
        })
    }

    /// Parses the file once, and spools the wanted columns for the later passes of a query.
    pub fn spool(
        &mut self,
        options: &Options,
        is_wanted: Wanted<'_>,
        rows_max: Option<usize>,
    ) -> Result<(), Error> {
        // Apply `rows_max` only to cells with their own types. Other types depend on the whole
        // column.
        let has_types = matches!(
            self.layout,
            Layout::Json(_) | Layout::Parquet(_) | Layout::Avro
        );
        let keeps_values = has_types && options.types.is_empty() && options.time_format.is_none();
        let left = rows_max.filter(|_| keeps_values);
        let mut left = left.map(|it| it.max(1));
        let (mut spool, mut is_cut) = (Spool::new()?, false);
        // Cache `is_wanted` by position, since most rows have the same names as the previous one.
        let mut known = Vec::<(String, bool)>::new();
        let mut is_kept = |at: usize, name: &str| match known.get(at) {
            Some((own, is_kept)) if own == name => *is_kept,
            _ => {
                known.truncate(at);
                known.push((name.to_owned(), is_wanted(name)));
                known[at].1
            }
        };
        self.parse(options, is_wanted, &mut |place, item| {
            if left == Some(0) {
                is_cut = true;
                return Err(Error::Stopped);
            }
            left = left.map(|it| it - usize::from(matches!(item, Item::Row(_))));
            Ok(spool.push(place, &item, &mut is_kept)?)
        })
        .or_else(unless_stopped)?;
        spool.flush()?;
        (self.spool, self.is_cut) = (Some(spool), is_cut);
        Ok(())
    }

    pub fn forget_spool(&mut self) {
        (self.spool, self.is_cut) = (None, false);
    }

    /// Calls `visit` for each item of the file. A visitor's `Error::Stopped` ends the read with
    /// `Ok`.
    pub fn read(&self, options: &Options, visit: &mut Visitor<'_>) -> Result<(), Error> {
        self.read_columns(options, &|_| true, visit)
    }

    /// Like [`Rows::read`]. The rows may lack the columns that are not wanted.
    pub fn read_columns(
        &self,
        options: &Options,
        is_wanted: Wanted<'_>,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let read = match &self.spool {
            Some(spool) => spool.read(&self.input, visit),
            None => self.parse(options, is_wanted, visit),
        };
        read.or_else(unless_stopped)
    }

    fn parse(
        &self,
        options: &Options,
        is_wanted: Wanted<'_>,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let (input, encoding) = (&self.input, self.encoding);
        let mut objects = Objects {
            unnest: options.unnest.as_deref(),
            nested: self.nested.as_deref(),
            visit,
        };
        match &self.layout {
            Layout::Csv(layout) => {
                csv::read(input.lines(encoding)?, layout, options, objects.visit)
            }
            Layout::Json(Framing::Lines) => {
                row::each_line(input.lines(encoding)?, |number, line| match line {
                    Ok(line) => objects.add(Place::Line(number), line),
                    Err(bad) => (objects.visit)(Place::Line(number), bad),
                })
            }
            Layout::Json(Framing::Values) => {
                json::read_values(input.text(encoding)?, input.limits, &mut objects)
            }
            Layout::Log(format) => logs::read(
                input.lines(encoding)?,
                *format,
                options,
                self.reference_ms,
                objects.visit,
            ),
            Layout::Parquet(file) => {
                let is_read = |name: &str| options.unnest.is_some() || is_wanted(name);
                parquet::read(file, input, &is_read, &mut objects)
            }
            Layout::Avro => avro::read(input.bytes()?, &mut objects),
        }
    }

    pub fn is_plain_text(&self) -> bool {
        matches!(self.layout, Layout::Log(FileFormat::Text))
    }

    /// Whether the file can plausibly have no rows. If not, as when a CSV header does not look like
    /// column names, a result of no rows means that the file was misread.
    pub fn may_have_no_rows(&self, skips_nothing: bool) -> bool {
        match &self.layout {
            Layout::Csv(layout) => look_like_names(&layout.header),
            _ => skips_nothing,
        }
    }

    /// Whether the delimiter is `;`, which spreadsheets use where the decimal separator is a comma.
    pub fn has_semicolons(&self) -> bool {
        matches!(&self.layout, Layout::Csv(it) if it.delimiter == ';')
    }

    pub fn describe(&self) -> String {
        let encoding = self.encoding.name();
        match &self.layout {
            Layout::Csv(layout) => format!("csv in {encoding}, {}", layout.describe()),
            Layout::Json(_) => format!("json in {encoding}"),
            Layout::Log(format) => format!("{} in {encoding}", name_of(*format)),
            Layout::Parquet(_) => "parquet".to_owned(),
            Layout::Avro => "avro".to_owned(),
        }
    }
}

fn unless_stopped(error: Error) -> Result<(), Error> {
    match error {
        Error::Stopped => Ok(()),
        error => Err(error),
    }
}

impl Layout {
    fn of_text(
        input: &Input,
        encoding: &'static Encoding,
        options: &Options,
    ) -> Result<Layout, Error> {
        let has_csv_flag =
            options.delimiter.is_some() || options.header.is_some() || !options.columns.is_empty();
        let format = (options.pattern.as_ref().map(|_| FileFormat::Text))
            .or(options.format)
            .or(has_csv_flag.then_some(FileFormat::Csv));
        match (format, Framing::of(&head(input.text(encoding)?)?)) {
            (None | Some(FileFormat::Json), Some(framing)) => return Ok(Layout::Json(framing)),
            (Some(FileFormat::Json), None) => return Ok(Layout::Json(Framing::Lines)),
            (None | Some(FileFormat::Csv), _) => {}
            (Some(format), _) => return Ok(Layout::Log(format)),
        }
        let (mut lines, mut sample, mut bytes) = (input.lines(encoding)?, Vec::new(), 0);
        while sample.len() < SAMPLE_LINES
            && bytes < input.limits.sample_bytes
            && let Some((_, line)) = lines.next()?
        {
            bytes += line.map_or(0, str::len);
            sample.push(line.unwrap_or_default().to_owned());
        }
        let detect = |lines: Vec<&String>| {
            let detection = Detection::of(&[lines.iter().map(|it| it.as_bytes()).collect()]);
            FileFormat::from_str(&detection.format, false).ok()
        };
        // Try syslog on the lines with a time alone, since continuation lines can outnumber them.
        let of_entries = detect(sample.iter().filter(|it| has_clock(it)).collect())
            .filter(|it| *it == FileFormat::Syslog);
        let is_csv = format.is_some()
            || [".csv", ".tsv"]
                .iter()
                .any(|it| input.name.to_lowercase().contains(it));
        Ok(
            match of_entries.or_else(|| detect(sample.iter().collect())) {
                Some(log) if !is_csv && !matches!(log, FileFormat::Json | FileFormat::Text) => {
                    Layout::Log(log)
                }
                _ => CsvLayout::detect(&sample, options, is_csv)?
                    .map_or(Layout::Log(FileFormat::Text), Layout::Csv),
            },
        )
    }
}
