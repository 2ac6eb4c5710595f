//! Validates one file, reports what was inferred about it, and reads its records.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use streamgauge_diagnostics::count_text;
use streamgauge_physical_plan::plan::timestamp_text;

use crate::column_stats::ColumnStats;
use crate::convert::{Context, Converter, Pass, Record};
use crate::error::{Error, Place, quoted};
use crate::input::Fingerprint;
use crate::options::{Options, name_of};
use crate::rows::{Item, Rows, record_bytes};
use crate::schema::Conversion;
use crate::time::DAY_MS;

const BAD_ROWS_SHOWN_MAX: usize = 20;
const RECORDS_SHOWN_MAX: usize = 5;
/// In times without a year, a backward jump of at least this much indicates a new year.
const NEW_YEAR_STEP_MS: i64 = 180 * DAY_MS;

/// A file whose rows have all been validated.
pub struct Reader {
    rows: Rows,
    options: Options,
    converter: Converter,
    pub report: Report,
}

/// A report on how a file is read. Its strings quote the file, so they may hold any character.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// A summary of the row count, the format and the skipped lines.
    pub summary: String,
    /// The name, the type and the remarks of each column.
    pub columns: Vec<[String; 3]>,
    /// A sentence that describes the event time.
    pub event_time: String,
    /// True if the event times have neither an offset nor a zone.
    pub assumes_utc: bool,
    pub warnings: Vec<String>,
    pub rows: u64,
    pub period_ms: Option<RangeInclusive<i64>>,
    /// The approximate size of the largest record, and its position in the file.
    pub largest: Option<(usize, Place)>,
}

impl Reader {
    pub(crate) fn validated(
        rows: Rows,
        stats: &ColumnStats,
        options: Options,
        converter: Converter,
        warnings: Vec<String>,
    ) -> Result<Reader, Error> {
        // If rows may be dropped, validation reads all cells to find the largest record. Otherwise
        // the scan has found it, and validation reads only the cells whose conversion may fail.
        let may_drop_rows = stats.has_bad_rows || options.skip_bad_rows;
        let report = Report {
            warnings,
            largest: stats.largest.filter(|_| !may_drop_rows),
            ..Report::default()
        };
        let mut reader = Reader {
            rows,
            options,
            converter,
            report,
        };
        reader.validate(may_drop_rows)?;
        reader.describe();
        reader.rows.input.limits.deadline = None;
        Ok(reader)
    }

    /// The fingerprints of the content's prefixes of these ascending `sizes`, then of the whole
    /// content. They cover the decompressed bytes, so compressing a file does not change them.
    pub fn fingerprints(&self, sizes: &[u64]) -> Result<Vec<Fingerprint>, Error> {
        Ok(Fingerprint::all(self.rows.input.bytes()?, sizes)?)
    }

    /// Like `fingerprints`, but for the bytes on disk, without decompression.
    pub fn raw_fingerprints(&self, sizes: &[u64]) -> Result<Vec<Fingerprint>, Error> {
        Ok(Fingerprint::all(self.rows.input.raw(), sizes)?)
    }

    /// Counts the records in the first `size` bytes of the file on disk.
    pub fn records_within(&mut self, size: u64) -> Result<u64, Error> {
        let (whole, mut count) = (self.rows.input.size, 0);
        self.rows.input.size = size.min(whole);
        let read = self.read(|_| {
            count += 1;
            Ok(())
        });
        self.rows.input.size = whole;
        read.map(|()| count)
    }

    pub fn name(&self) -> &str {
        &self.rows.input.name
    }

    /// The records that a dry run shows.
    pub fn first_records(&mut self) -> Result<Vec<String>, Error> {
        let mut records = Vec::new();
        self.read(|record| {
            records.push(record.json.to_owned());
            (records.len() < RECORDS_SHOWN_MAX)
                .then_some(())
                .ok_or(Error::Stopped)
        })?;
        Ok(records)
    }

    /// Calls `visit` for each record in file order. It may return [`Error::Stopped`] to stop early
    /// without an error.
    pub fn read(
        &mut self,
        mut visit: impl FnMut(Record<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (options, mut json, mut row) = (&self.options, String::new(), 0);
        let mut time_ms = self.report.period_ms.as_ref().map(|it| *it.start());
        self.rows.read(options, &mut |place, item| {
            row += u64::from(matches!(item, Item::Row(_)));
            let context = Context {
                row,
                place,
                pass: Pass::Write,
                options,
            };
            let converted = match item {
                Item::Row(cells) => self.converter.convert(cells, context, &mut json),
                Item::Bad(reason) => Err(reason),
                Item::Skipped(_) => return Ok(()),
            };
            match converted {
                Ok(own) => time_ms = own.or(time_ms),
                Err(_) if options.skip_bad_rows => return Ok(()),
                Err(reason) => return Err(Error::Invalid(format!("{place} {reason}"))),
            }
            visit(Record {
                json: &json,
                time_ms,
                place,
            })
        })
    }

    fn validate(&mut self, needs_all_cells: bool) -> Result<(), Error> {
        let fields = self.converter.fields.iter();
        let fallible = fields.filter(|(_, it)| !it.cannot_fail()).map(|it| it.0);
        let paths = Vec::from_iter(fallible.chain(&self.converter.joined).cloned());
        let is_wanted = |name: &str| needs_all_cells || paths.iter().any(|it| it.starts_with(name));
        let (options, report, mut json, mut row) =
            (&self.options, &mut self.report, String::new(), 0);
        let (mut bad, mut bad_count, mut timeless) = (Vec::new(), 0, None);
        let (mut previous_ms, mut new_year) = (None::<i64>, None);
        let mut skipped = BTreeMap::<&str, (u64, Place)>::new();
        self.rows
            .read_columns(options, &is_wanted, &mut |place, item| {
                row += u64::from(matches!(item, Item::Row(_)));
                let context = Context {
                    row,
                    place,
                    pass: Pass::Validate,
                    options,
                };
                let converted = match item {
                    Item::Row(cells) => self
                        .converter
                        .convert(cells, context, &mut json)
                        .map(|it| (it, record_bytes(cells))),
                    Item::Bad(reason) => Err(reason),
                    Item::Skipped(noun) => {
                        skipped.entry(noun).or_insert((0, place)).0 += 1;
                        return Ok(());
                    }
                };
                match converted {
                    Ok((time_ms, size)) => {
                        report.add_row(time_ms, size, place);
                        if let Some((now, before)) = time_ms.zip(previous_ms)
                            && before > now + NEW_YEAR_STEP_MS
                        {
                            new_year.get_or_insert(place);
                        }
                        previous_ms = time_ms.or(previous_ms);
                        if time_ms.is_none() {
                            timeless.get_or_insert((0, place)).0 += 1;
                        }
                    }
                    Err(reason) => {
                        bad_count += 1;
                        bad.extend(
                            (bad.len() < BAD_ROWS_SHOWN_MAX)
                                .then(|| format!("\n  {place} {reason}")),
                        );
                    }
                }
                Ok(())
            })?;
        let (all, format) = (
            count_text(report.rows + bad_count, "row"),
            self.rows.describe(),
        );
        let bad = bad.concat()
            + if bad_count > bad.len() as u64 {
                "\n  …"
            } else {
                ""
            };
        if bad_count > 0 && !options.skip_bad_rows {
            return Err(Error::Invalid(format!(
                "{bad_count} of {all} cannot be read as {format}; repair the file, or leave them \
                 out with --skip-bad-rows{bad}"
            )));
        }
        let is_empty = bad_count == 0 && self.rows.may_have_no_rows(skipped.is_empty());
        if report.rows == 0 && !is_empty {
            return Err(Error::Invalid(format!(
                "has content, but no rows as {format}; help: name its --format, or read whole \
                 lines with --format text{bad}"
            )));
        }
        report
            .warnings
            .extend((bad_count > 0).then(|| format!("{bad_count} of {all} left out{bad}")));
        if let Some((place, year)) = new_year.zip(options.year) {
            return Err(Error::Invalid(format!(
                "the times go back in {place}, so a new year may begin there, but --year is \
                 {year}; help: split the file there, or sort it"
            )));
        }
        let has_event_time = self.converter.fields.values().any(|it| it.is_event_time);
        report.warnings.extend(timeless.filter(|_| has_event_time).map(|(count, place)| {
            format!("the event time is missing in {}, first in {place}; the timestamp is then that of the row before", count_text(count, "row"))
        }));
        let first = if self.rows.is_cut { "the first " } else { "" };
        report.summary = format!("{first}{}, {format}", count_text(report.rows, "row"));
        for (noun, (count, place)) in skipped {
            report.summary += &format!("; skipped {} from {place}", count_text(count, noun));
        }
        for (name, field) in &mut self.converter.fields {
            let warning = field.repeated_hours.resolve();
            report
                .warnings
                .extend(warning.map(|it| format!("column {}: {it}", quoted(name))));
        }
        Ok(())
    }

    fn describe(&mut self) {
        let report = &mut self.report;
        report.event_time = match self.rows.is_plain_text() && self.options.pattern.is_none() {
            true => "No event time; split the lines into columns with --pattern.".to_owned(),
            false => "No event time; name its column with --time.".to_owned(),
        };
        for (name, field) in &self.converter.fields {
            let kind = match field.column.conversion {
                Conversion::Time { is_date: true, .. } => "date".to_owned(),
                _ => field.column.kind.map_or("any".to_owned(), name_of),
            };
            report
                .columns
                .push([name.clone(), kind, field.column.remarks.join(", ")]);
            if let Some(period) = report.period_ms.as_ref().filter(|_| field.is_event_time) {
                let [from, to] = [period.start(), period.end()]
                    .map(|it| timestamp_text(*it).replace(".000", ""));
                report.assumes_utc = field.has_local_times && self.options.time_zone.is_none();
                let zone = match &self.options.time_zone {
                    _ if !field.has_local_times => String::new(),
                    Some(zone) => format!(", read in {zone}"),
                    None => ", read in UTC (see --time-zone)".to_owned(),
                };
                report.event_time = format!("Event time: {name}{zone}, from {from} to {to}.");
            }
        }
    }
}

impl Report {
    fn add_row(&mut self, time_ms: Option<i64>, size: usize, place: Place) {
        self.rows += 1;
        self.largest = self
            .largest
            .filter(|(most, _)| *most >= size)
            .or(Some((size, place)));
        if let Some(ms) = time_ms {
            let (first, last) = self
                .period_ms
                .take()
                .map_or((ms, ms), RangeInclusive::into_inner);
            self.period_ms = Some(first.min(ms)..=last.max(ms));
        }
    }
}
