//! Scans the files of a command, and then infers their columns and their event time.

use indexmap::IndexMap;
use streamgauge_common::diagnostic::did_you_mean;

use crate::column_stats::{ColumnStats, Spelling};
use crate::convert::{Converter, Field};
use crate::error::{Error, flag, quoted};
use crate::event_time;
use crate::input::Input;
use crate::options::{Conventions, DateOrder, Options, Type};
use crate::reader::Reader;
use crate::rows::Rows;
use crate::schema::{Column, Conversion, Inference, is_ambiguous, proven_spellings};
use crate::time::TimeParser;

const NAMES_SHOWN_MAX: usize = 10;
/// The name of the column that is made of a date column and a time-of-day column.
const JOINED: &str = "event_time";
const NO_TIME: &str = "none";

/// A file with its column statistics, whose schema is not decided yet.
pub struct ScannedFile {
    rows: Rows,
    stats: ColumnStats,
    /// The options as the user gave them, before any are inherited from the topic.
    flags: Options,
}

impl ScannedFile {
    pub fn new(input: Input, flags: &Options, topic: &Conventions) -> Result<ScannedFile, Error> {
        let options = inherit(flags, &mut topic.clone());
        let mut rows = Rows::detect(input, &options)?;
        if let Some(stats) = stats_of_needed(&mut rows, &options)? {
            let time = vec![NO_TIME.to_owned()];
            let flags = Options {
                time,
                ..flags.clone()
            };
            return Ok(ScannedFile { rows, stats, flags });
        }
        rows.nested = event_time::nested(&rows, &options)?;
        if options.keeps_texts {
            // Read all rows if the query names its columns: one may appear only in later rows.
            let rows_max = options.needs.records.filter(|_| options.read_by.is_none());
            rows.spool(&options, &|_| true, rows_max)?;
        }
        let stats = ColumnStats::of(&rows, &options, &parser(&rows, &options, None)?)?;
        Ok(ScannedFile {
            rows,
            stats,
            flags: flags.clone(),
        })
    }

    /// Decides the conventions that all files must share, so that their order does not matter.
    /// Returns warnings.
    pub fn agree(files: &[&ScannedFile], topic: &mut Conventions) -> Vec<String> {
        if files.len() < 2 {
            return Vec::new();
        }
        let (decimal, order) =
            proven_spellings(files.iter().flat_map(|it| it.stats.columns.values()));
        topic.decimal = topic.decimal.or(decimal);
        topic.date_order = topic.date_order.or(order);
        let (mut first, mut mixed) = (IndexMap::new(), IndexMap::new());
        for file in files {
            for (name, kind) in file.candidates(topic).0 {
                let is_open = file.stats.columns[&name].is_untyped;
                if is_open && *first.entry(name.clone()).or_insert(kind) != kind {
                    mixed.entry(name).or_insert(&file.rows.input.name);
                }
            }
        }
        let warnings = mixed.into_iter().map(|(name, file)| {
            let warning = format!(
                "column {} is text, since {file} has another type than the files before it",
                quoted(&name)
            );
            topic.types.insert(name, Type::Text);
            warning
        });
        warnings.collect()
    }

    /// Decides the schema, adds the decisions to the conventions of `topic`, and validates the
    /// rows.
    pub fn decide(mut self, topic: &mut Conventions) -> Result<Reader, Error> {
        let mut options = inherit(&self.flags, topic);
        // Rescan if necessary: since the scan, an earlier file may have chosen the event time.
        if !options.time.is_empty() && !options.keeps_texts {
            let nested = event_time::nested(&self.rows, &options)?;
            if nested != self.rows.nested {
                self.rows.nested = nested;
                self.stats =
                    ColumnStats::of(&self.rows, &options, &parser(&self.rows, &options, None)?)?;
            }
        }
        let mut warnings = std::mem::take(&mut self.rows.warnings);
        let (rows, stats) = (&self.rows, &self.stats);
        check_names(stats, &options)?;
        warnings.extend(on_missing_year(&options));
        warnings.extend(on_changed_columns(stats, topic));
        warnings.extend(on_wrapped_rows(stats));
        let (types, unreadable) = self.candidates(topic);
        let is_chosen = options.time.is_empty();
        if is_chosen {
            topic.time = event_time::choose(stats, &types);
            options.time.clone_from(&topic.time);
            warnings.extend(unreadable.into_iter().filter(|_| topic.time.is_empty()));
        }
        let columns = self.inference(&options, topic, &mut warnings).columns()?;
        warnings.extend(event_time::on_unused_clock(stats, topic).filter(|_| is_chosen));
        let usual = parser(rows, &options, None)?;
        let fields = IndexMap::from_iter(columns.into_iter().map(|(name, column)| {
            let mut field = Field::new(&name, column, usual.clone());
            field.is_hidden = rows.nested.as_ref() == Some(&name);
            (name, field)
        }));
        let of_event_time = parser(rows, &options, options.time_format.as_deref())?;
        let converter = with_event_time(fields, &topic.time, of_event_time);
        let others = event_time::candidates(stats, &types);
        let others = listed(others.filter(|it| is_chosen && !topic.time.contains(it)));
        let mut reader = Reader::validated(self.rows, &self.stats, options, converter, warnings)?;
        if !others.is_empty() {
            reader.report.event_time += &format!(" Other candidates for --time: {others}.");
        }
        Ok(reader)
    }

    /// The column types and warnings from [`Inference::candidates`], without changing `topic`.
    fn candidates(&self, topic: &Conventions) -> (IndexMap<String, Type>, Vec<String>) {
        let (mut topic, mut warnings) = (topic.clone(), Vec::new());
        let options = inherit(&self.flags, &mut topic);
        let types = self
            .inference(&options, &mut topic, &mut warnings)
            .candidates();
        (types, warnings)
    }

    fn inference<'i>(
        &'i self,
        options: &'i Options,
        topic: &'i mut Conventions,
        warnings: &'i mut Vec<String>,
    ) -> Inference<'i> {
        Inference {
            stats: &self.stats,
            options,
            topic,
            has_semicolons: self.rows.has_semicolons(),
            warnings,
        }
    }
}

/// Scans only the columns that a query names. Returns `None` if other columns are needed too: for
/// the event time, to resolve an ambiguous format, or to suggest a column name.
fn stats_of_needed(rows: &mut Rows, options: &Options) -> Result<Option<ColumnStats>, Error> {
    let fields = options.needs.fields.as_ref();
    let has_flags = !options.time.is_empty() || !options.types.is_empty();
    let Some(fields) = fields.filter(|_| options.read_by.is_some() && !has_flags) else {
        return Ok(None);
    };
    rows.spool(
        options,
        &|name| options.is_read(name),
        options.needs.records,
    )?;
    let stats = ColumnStats::of(rows, options, &parser(rows, options, None)?)?;
    let has = |field: &String| {
        stats
            .columns
            .keys()
            .any(|it| it == field || !rows.is_cut && it.eq_ignore_ascii_case(field))
    };
    if fields.iter().all(has) && !stats.columns.values().any(is_ambiguous) {
        return Ok(Some(stats));
    }
    rows.forget_spool();
    Ok(None)
}

fn parser(rows: &Rows, options: &Options, pattern: Option<&str>) -> Result<TimeParser, Error> {
    TimeParser::new(pattern, options.time_zone.as_deref(), rows.reference_ms)
}

/// Fills in missing options from the topic's conventions, and updates those with the result.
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
fn check_names(stats: &ColumnStats, options: &Options) -> Result<(), Error> {
    let is_missing = |name: &&String| *name != NO_TIME && !stats.columns.contains_key(*name);
    let Some(name) = options
        .time
        .iter()
        .find(is_missing)
        .filter(|_| stats.rows > 0)
    else {
        return Ok(());
    };
    let hint = did_you_mean(name, stats.columns.keys().map(String::as_str));
    let hint = hint.unwrap_or_else(|| format!("it has {}", listed(stats.columns.keys())));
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

/// Warns if the columns differ from the topic's: a renamed one would be NULL for its jobs.
fn on_changed_columns(stats: &ColumnStats, topic: &Conventions) -> Option<String> {
    let missing = listed(
        topic
            .types
            .keys()
            .filter(|it| !stats.columns.contains_key(*it)),
    );
    let new = listed(
        stats
            .columns
            .keys()
            .filter(|it| !topic.types.contains_key(*it))
            .filter(|it| stats.columns[*it].count(&[Spelling::Nested]) == 0),
    );
    let new = if new.is_empty() {
        new
    } else {
        format!(", and has {new}")
    };
    (!missing.is_empty() && stats.rows > 0)
        .then(|| format!("unlike earlier records, the file lacks {missing}{new}"))
}

/// Warns if the file is one object that wraps a list of rows, as the responses of APIs do.
fn on_wrapped_rows(stats: &ColumnStats) -> Option<String> {
    let mut columns = stats.columns.iter().filter(|_| stats.rows == 1);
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
