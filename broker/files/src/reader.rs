//! Runs the passes over one file, and reports its decisions.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use indexmap::IndexMap;
use streamgauge_engine::diagnostic::did_you_mean;
use streamgauge_engine::health::count_text;
use streamgauge_engine::plan::timestamp_text;

use crate::convert::{Context, Converter, Field, Pass, Record};
use crate::error::{Error, Place, flag, quoted};
use crate::event_time;
use crate::input::Input;
use crate::options::{Conventions, DateOrder, Options, Type, name_of};
use crate::rows::{Item, Rows, record_bytes};
use crate::schema::{Column, Conversion, Inference};
use crate::survey::{Spelling, Survey};
use crate::time::{DAY_MS, TimeParser};

const BAD_ROWS_SHOWN_MAX: usize = 20;
const RECORDS_SHOWN_MAX: usize = 5;
const NAMES_SHOWN_MAX: usize = 10;
/// Times without a year step back by at least this much when a new year begins.
const NEW_YEAR_STEP_MS: i64 = 180 * DAY_MS;
const FINGERPRINTS_MAX: usize = 100;
/// The column that joins a date and a time of day.
const JOINED: &str = "event_time";
const NO_TIME: &str = "none";

/// A file whose rows have all been validated.
pub struct Reader {
    rows: Rows,
    options: Options,
    converter: Converter,
    pub report: Report,
}

/// The decisions on a file. The texts quote the file, so they may hold any character.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The number of rows, the format, and the lines that are no rows.
    pub summary: String,
    /// The name, the type and the remarks of each column.
    pub columns: Vec<[String; 3]>,
    /// A sentence on the event time.
    pub event_time: String,
    /// True if the event times have neither an offset nor a zone.
    pub assumes_utc: bool,
    pub warnings: Vec<String>,
    pub rows: u64,
    pub period_ms: Option<RangeInclusive<i64>>,
    /// The approximate size of the largest record, and its place.
    pub largest: Option<(usize, Place)>,
}

impl Reader {
    /// Makes all decisions, and adds them to those of the `topic`.
    pub fn new(input: Input, options: &Options, topic: &mut Conventions) -> Result<Reader, Error> {
        let options = inherit(options, topic);
        let mut rows = Rows::detect(input, &options)?;
        let mut warnings = std::mem::take(&mut rows.warnings);
        rows.nested = event_time::nested(&rows, &options)?;
        let parser =
            |pattern| TimeParser::new(pattern, options.time_zone.as_deref(), rows.reference_ms);
        let (usual, of_event_time) = (parser(None)?, parser(options.time_format.as_deref())?);
        let survey = Survey::of(&rows, &options, &usual)?;
        check_names(&survey, &options)?;
        warnings.extend(on_missing_year(&options));
        warnings.extend(
            on_changed_columns(&survey, topic)
                .into_iter()
                .chain(on_wrapped_rows(&survey)),
        );
        let inference = Inference {
            survey: &survey,
            options: &options,
            topic,
            has_semicolons: rows.has_semicolons(),
            warnings: &mut warnings,
        };
        let fields = IndexMap::from_iter(inference.columns()?.into_iter().map(|(name, column)| {
            let mut field = Field::new(&name, column, usual.clone());
            field.is_hidden = rows.nested.as_ref() == Some(&name);
            (name, field)
        }));
        if options.time.is_empty() {
            topic.time = event_time::choose(&survey, topic);
            warnings.extend(event_time::on_unused_clock(&survey, topic));
        }
        let fingerprint = rows.input.fingerprint()?;
        if topic.files.contains(&fingerprint) && survey.rows > 0 {
            warnings.push("the same file was imported before, so its rows count twice".to_owned());
        }
        topic.files.insert(0, fingerprint);
        topic.files.truncate(FINGERPRINTS_MAX);
        let mut reader = Reader {
            converter: with_event_time(fields, &topic.time, of_event_time),
            report: Report {
                warnings,
                ..Report::default()
            },
            rows,
            options,
        };
        reader.validate()?;
        reader.describe();
        reader.rows.input.limits.deadline = None;
        Ok(reader)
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

    /// Visits the records in the order of the file. [`Error::Stopped`] ends that without an error.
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

    fn validate(&mut self) -> Result<(), Error> {
        let (options, report, mut json, mut row) =
            (&self.options, &mut self.report, String::new(), 0);
        let (mut bad, mut bad_count, mut timeless) = (Vec::new(), 0, None);
        let (mut previous_ms, mut new_year) = (None::<i64>, None);
        let mut skipped = BTreeMap::<&str, (u64, Place)>::new();
        self.rows.read(options, &mut |place, item| {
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
                        (bad.len() < BAD_ROWS_SHOWN_MAX).then(|| format!("\n  {place} {reason}")),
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
        report
            .warnings
            .extend((bad_count > 0).then(|| format!("{bad_count} of {all} left out{bad}")));
        report.warnings.extend(new_year.zip(options.year).map(|(place, year)| {
            format!("a new year seems to begin in {place}, but all times are read in {year}; help: split the file there")
        }));
        let has_event_time = self.converter.fields.values().any(|it| it.is_event_time);
        report.warnings.extend(timeless.filter(|_| has_event_time).map(|(count, place)| {
            format!("the event time is missing in {}, first in {place}; the timestamp is then that of the row before", count_text(count, "row"))
        }));
        report.summary = format!("{}, {format}", count_text(report.rows, "row"));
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

/// Completes the flags with those that the topic remembers, and has it remember the result.
fn inherit(options: &Options, topic: &mut Conventions) -> Options {
    if !options.time.is_empty() {
        (topic.time, topic.time_format) = (options.time.clone(), options.time_format.clone());
    }
    if !options.nulls.is_empty() {
        topic.nulls.clone_from(&options.nulls);
    }
    topic.time_zone = options.time_zone.clone().or(topic.time_zone.take());
    Options {
        time: topic.time.clone(),
        time_format: topic.time_format.clone(),
        time_zone: topic.time_zone.clone(),
        nulls: topic.nulls.clone(),
        ..options.clone()
    }
}

fn with_event_time(
    mut fields: IndexMap<String, Field>,
    time: &[String],
    parser: TimeParser,
) -> Converter {
    let mut name = time.first().cloned().unwrap_or_default();
    let joined = if time.len() > 1 {
        time.to_vec()
    } else {
        Vec::new()
    };
    if !joined.is_empty() {
        let order = match fields.get(&name).map(|it| it.column.conversion) {
            Some(Conversion::Time { order, .. }) => order,
            _ => DateOrder::Ymd,
        };
        let column = Column {
            conversion: Conversion::Time {
                order,
                is_date: false,
            },
            kind: Some(Type::Time),
            is_valid: false,
            remarks: vec![format!("added, from {}", time.join(" and "))],
        };
        name = JOINED.to_owned();
        while fields.contains_key(&name) {
            name.push('_');
        }
        fields.insert(name.clone(), Field::new(&name, column, parser.clone()));
    }
    if let Some(field) = fields.get_mut(&name).filter(|_| !time.is_empty()) {
        (field.is_event_time, field.parser) = (true, parser);
    }
    Converter { fields, joined }
}

/// Fails if the file lacks a column of the event time.
fn check_names(survey: &Survey, options: &Options) -> Result<(), Error> {
    let is_missing = |name: &&String| *name != NO_TIME && !survey.columns.contains_key(*name);
    let Some(name) = options
        .time
        .iter()
        .find(is_missing)
        .filter(|_| survey.rows > 0)
    else {
        return Ok(());
    };
    let hint = did_you_mean(name, survey.columns.keys().map(String::as_str));
    let hint = hint.unwrap_or_else(|| format!("it has {}", listed(survey.columns.keys())));
    Err(Error::Invalid(format!(
        "has no column {} for the event time ({hint}); help: name one with --time, or use --time {NO_TIME}",
        quoted(name)
    )))
}

fn on_missing_year(options: &Options) -> Option<String> {
    let pattern = options
        .time_format
        .as_ref()
        .filter(|_| options.year.is_none())?;
    let warning =
        "--time-format has no year, so that of the file's last change is used (see --year)";
    (!pattern.contains(['y', 'Y', 'u'])).then(|| warning.to_owned())
}

/// A renamed column would be NULL for the topic's jobs.
fn on_changed_columns(survey: &Survey, topic: &Conventions) -> Option<String> {
    let missing = listed(
        topic
            .types
            .keys()
            .filter(|it| !survey.columns.contains_key(*it)),
    );
    let new = listed(
        survey
            .columns
            .keys()
            .filter(|it| !topic.types.contains_key(*it))
            .filter(|it| survey.columns[*it].count(&[Spelling::Nested]) == 0),
    );
    let new = if new.is_empty() {
        new
    } else {
        format!(", and has {new}")
    };
    (!missing.is_empty() && survey.rows > 0)
        .then(|| format!("unlike earlier records, the file lacks {missing}{new}"))
}

/// APIs wrap their rows in one object.
fn on_wrapped_rows(survey: &Survey) -> Option<String> {
    let mut columns = survey.columns.iter().filter(|_| survey.rows == 1);
    let (name, _) = columns.find(|(_, it)| {
        it.examples(&[Spelling::Nested])
            .any(|it| it.text.starts_with('['))
    })?;
    Some(format!(
        "the file is one row; help: for a row of each element of its list, use {}",
        flag("unnest", name)
    ))
}

fn listed<'n>(mut names: impl Iterator<Item = &'n String>) -> String {
    let shown = Vec::from_iter(names.by_ref().take(NAMES_SHOWN_MAX).map(|it| quoted(it)));
    shown.join(", ") + names.next().map_or("", |_| ", …")
}
