//! Recognizes the format of a file, and reads any format as rows of named cells.

mod avro;
mod csv;
mod csv_layout;
mod entries;
mod json;
mod logs;
mod parquet;
mod row;

use std::fs::File;

use clap::ValueEnum;
use encoding_rs::{Encoding, UTF_8};
use streamgauge_engine::adhoc::Detection;
use streamgauge_ingest::{Container, detect_archive, detect_container, text};

use crate::error::{Error, Place};
use crate::input::{Input, head};
use crate::options::{FileFormat, Options, name_of};
use csv_layout::{CsvLayout, look_like_names};
use entries::has_clock;
use json::{Framing, Objects};
pub(crate) use row::{Cell, Item, Visitor, record_bytes, trimmed};

/// The format is detected from so many lines. All others are validated against it.
const SAMPLE_LINES: usize = 1000;

pub(crate) struct Rows {
    pub input: Input,
    encoding: &'static Encoding,
    layout: Layout,
    /// The path of a nested field that each row gets as a further cell, with dots in its name.
    pub nested: Option<String>,
    /// Supplies the year of times without one.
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
            nested: None,
            warnings: Vec::from_iter(warning),
        })
    }

    /// Returns `Ok` if the visitor has stopped the reading.
    pub fn read(&self, options: &Options, visit: &mut Visitor<'_>) -> Result<(), Error> {
        let (input, encoding) = (&self.input, self.encoding);
        let mut objects = Objects {
            unnest: options.unnest.as_deref(),
            nested: self.nested.as_deref(),
            visit,
        };
        let read = match &self.layout {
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
            Layout::Parquet(file) => parquet::read(file, input, &mut objects),
            Layout::Avro => avro::read(input.bytes()?, &mut objects),
        };
        match read {
            Err(Error::Stopped) => Ok(()),
            other => other,
        }
    }

    pub fn is_plain_text(&self) -> bool {
        matches!(self.layout, Layout::Log(FileFormat::Text))
    }

    /// False if a file without rows has been misread, since what it has is no header.
    pub fn may_have_no_rows(&self, skips_nothing: bool) -> bool {
        match &self.layout {
            Layout::Csv(layout) => look_like_names(&layout.header),
            _ => skips_nothing,
        }
    }

    /// Spreadsheets write semicolons where the decimal separator is a comma.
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
        // The further lines of its entries can outnumber the first ones.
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
