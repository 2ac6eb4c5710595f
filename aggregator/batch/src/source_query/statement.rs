//! Writes the SQL query that returns the selected records of a job's scans.

use std::ops::Range;

use jiff::Timestamp;
use serde_json::Value;
use streamgauge_common::expr::{BinaryOperator, Expr};
use streamgauge_common::timestamp::{TimeReading, read_timestamp, timestamp_text};
use streamgauge_common::value::read_number;
use streamgauge_formats::decode::naming::Origin;
use streamgauge_formats::format::Format;
use streamgauge_logical_plan::declaration::{Clock, Declaration, Text};
use streamgauge_logical_plan::event_time::TimeSource;
use streamgauge_logical_plan::expression::find_zone;
use streamgauge_logical_plan::logical::{ColumnRef, Operator, Relation, Scalar, Scan, quoted};

use super::table::{self, Table};
use super::trace::{Deduplication, Selection, reference};
use super::{PLACE_COLUMNS, SourceQuery, Spelling, duplicates, string};

const HOUR_MS: i64 = 3_600_000;
const DUPLICATES_NOTE: &str = "QUALIFY leaves out the duplicates. It keeps the earliest record of a \
    key, and the job the first to arrive.";
const RECURRING_NOTE: &str = "If a key recurs for longer than the job remembers it, without a pause \
    of that length, the job counts it again and the query does not.";

/// Who will run the generated query.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reader<'r> {
    /// A user in an SQL editor, who gets only the query text and the format.
    Editor,
    /// The broker, which reads the topics as the job does, and needs each record's partition and
    /// offset. With `distinct`, it reads this event-time range and removes the duplicates itself.
    Listing(Spelling, &'r Range<i64>),
}

/// Writes the query for `selections`, which are the branches of a union and share one filter.
pub fn write(
    job: &Declaration,
    selections: &[Selection<'_>],
    reader: Reader<'_>,
) -> Result<SourceQuery, String> {
    let scans = selections.iter().filter_map(|it| match &it.scan.operator {
        Operator::Scan(scan) => Some((it, &**scan)),
        _ => None,
    });
    let scans = Vec::from_iter(scans);
    let Table {
        script,
        format,
        names,
        sources,
    } = table::declare(scans.iter().map(|it| it.1), reader != Reader::Editor)?;
    let is_union = names.iter().flatten().count() > 1;
    let (mut parts, mut notes, mut order) = (Vec::new(), Vec::new(), None);
    for ((selection, scan), names) in scans.iter().zip(names) {
        let mut selection = Selection::clone(selection);
        if is_union {
            selection.keep_duplicates();
        }
        if selection.has_duplicates && reader != Reader::Editor {
            return Err(
                "the job removes duplicates across several steps or the parts of a union, which a \
                 list cannot repeat"
                    .to_owned(),
            );
        }
        if let Some(distinct) = &mut selection.distinct {
            distinct.within_ms = distinct.within_ms.or(job.forget_after_ms);
        }
        let time = scan.time_in(job);
        check_uses_of_time(&selection, &time)?;
        for name in names {
            let writer = Writer::new(&selection, scan, &name, reader);
            parts.push(writer.select(&time)?);
            let key = selection
                .order
                .as_ref()
                .filter(|it| reader == Reader::Editor && !it.columns().is_empty());
            order = key.map(|it| writer.operand(it)).transpose()?;
        }
        let repeated = repeated_hour(&time, &selection.times);
        let distinct = selection.distinct.as_ref();
        let recurring = distinct.and_then(|it| it.within_ms).map(|_| RECURRING_NOTE);
        let of_distinct = distinct
            .map(|_| DUPLICATES_NOTE)
            .into_iter()
            .chain(recurring);
        let of_distinct = of_distinct.map(str::to_owned);
        for note in (selection.notes.into_iter().chain(of_distinct)).chain(repeated) {
            if !notes.contains(&note) {
                notes.push(note);
            }
        }
    }
    let mut sql = script + &parts.join("\nUNION ALL\n");
    sql.extend(
        order
            .filter(|_| parts.len() == 1)
            .map(|it| format!("\nORDER BY {it} DESC")),
    );
    Ok(SourceQuery {
        filter: selections.first().and_then(|it| it.filter.clone()),
        sql,
        format,
        notes,
        sources,
    })
}

/// Writes the expressions of a selection for one table of the query.
struct Writer<'w> {
    selection: &'w Selection<'w>,
    scan: &'w Scan,
    /// A copy of the scan, renamed to the table's name in the query.
    table: Relation,
    reader: Reader<'w>,
}

impl<'w> Writer<'w> {
    fn new(
        selection: &'w Selection<'w>,
        scan: &'w Scan,
        name: &str,
        reader: Reader<'w>,
    ) -> Writer<'w> {
        let mut table = selection.scan.clone();
        name.clone_into(&mut table.name);
        Writer {
            selection,
            scan,
            table,
            reader,
        }
    }

    fn select(&self, time: &TimeSource) -> Result<String, String> {
        let (selection, times) = (self.selection, &self.selection.times);
        let later = (selection.distinct.as_ref()).map_or(0, |it| it.later_conditions);
        let (earlier, later) = (selection.conditions).split_at(selection.conditions.len() - later);
        let conjuncts = |conditions: &[Scalar]| -> Result<Vec<String>, String> {
            let all = conditions.iter().flat_map(Scalar::conjuncts);
            all.map(|it| self.conjunct(&it)).collect()
        };
        let (earlier, mut chosen) = (conjuncts(earlier)?, conjuncts(later)?);
        for (key, json) in &selection.group {
            chosen.push(self.in_group(key, json)?);
        }
        for filter in &selection.filters {
            chosen.push(self.conjunct(filter)?);
        }
        let joined = |parts: &[Vec<String>]| parts.concat().join("\n  AND ");
        let start = vec![self.bound(time, ">=", times.start)?];
        let end = vec![self.bound(time, "<", times.end)?];
        let mut columns = self.columns(time)?;
        // A record's duplicates may be in another window or group, so WHERE must not filter those
        // out.
        let clauses = match (&selection.distinct, self.reader) {
            (None, _) => joined(&[start, end, earlier, chosen]),
            (Some(distinct), Reader::Editor) => {
                let since = (distinct.within_ms).map_or(0, |it| times.start.saturating_sub(it));
                let read = self.bounds(time, &(since..times.end))?;
                let first = vec![self.is_first(distinct, time)?];
                let (read, chosen) = (joined(&[read, earlier]), joined(&[first, start, chosen]));
                format!("{read}\nQUALIFY {chosen}")
            }
            (Some(distinct), Reader::Listing(_, read)) => {
                let [key, is_selected] = duplicates::COLUMNS;
                let (text, chosen) = (self.key_text(distinct)?, joined(&[start, end, chosen]));
                columns += &format!(", {text} AS {key}, ({chosen}\n) AS {is_selected}");
                let read = joined(&[self.bounds(time, read)?, earlier]);
                let read = if read.is_empty() { "true" } else { &read };
                match distinct.is_sorted {
                    true => format!("{read}\nORDER BY {}", PLACE_COLUMNS[4]),
                    false => read.to_owned(),
                }
            }
        };
        let table = quoted(&self.table.name);
        Ok(format!("SELECT {columns}\nFROM {table}\nWHERE {clauses}"))
    }

    fn columns(&self, time: &TimeSource) -> Result<String, String> {
        if self.reader == Reader::Editor {
            return Ok("*".to_owned());
        }
        let time_ms = self.time_ms(time)?;
        let values = ["_partition", "_offset", "_key", "_timestamp", &time_ms];
        let columns = values.iter().zip(PLACE_COLUMNS);
        let columns = columns.map(|(value, name)| format!(", {value} AS {name}"));
        Ok(format!("*{}", String::from_iter(columns)))
    }

    /// SQL that builds the deduplication key as one string, or NULL for a record that is always
    /// kept.
    fn key_text(&self, distinct: &Deduplication) -> Result<String, String> {
        let mut text = "''".to_owned();
        for key in &distinct.keys {
            let json = format!("json_string({})", self.operand(key)?);
            text += &match distinct.passes_nulls {
                true => format!(" || {json} || ','"),
                false => format!(" || coalesce({json}, 'null') || ','"),
            };
        }
        Ok(text)
    }

    fn is_first(&self, distinct: &Deduplication, time: &TimeSource) -> Result<String, String> {
        let keys = distinct.keys.iter().map(|it| self.operand(it));
        let (keys, time_ms) = (keys.collect::<Result<Vec<_>, _>>()?, self.time_ms(time)?);
        let partition = match keys.is_empty() {
            true => String::new(),
            false => format!("PARTITION BY {} ", keys.join(", ")),
        };
        let previous = format!("LAG({time_ms}) OVER ({partition}ORDER BY {time_ms})");
        let nullable = keys.iter().filter(|_| distinct.passes_nulls);
        let mut cases = Vec::from_iter(nullable.map(|key| format!("{key} IS NULL")));
        cases.push(match distinct.within_ms {
            Some(ms) => format!("coalesce({time_ms} - {previous} >= {ms}, true)"),
            None => format!("{previous} IS NULL"),
        });
        Ok(format!("({})", cases.join(" OR ")))
    }

    /// The conditions that limit the event time to `times`, except bounds outside 1970 to 9999.
    fn bounds(&self, time: &TimeSource, times: &Range<i64>) -> Result<Vec<String>, String> {
        let is_time = |ms: i64| ms > 0 && Timestamp::from_millisecond(ms).is_ok();
        let bounds = [(">=", times.start), ("<", times.end)].into_iter();
        let bounds = bounds.filter(|(_, ms)| is_time(*ms));
        bounds
            .map(|(sign, ms)| self.bound(time, sign, ms))
            .collect()
    }

    fn bound(&self, time: &TimeSource, sign: &str, ms: i64) -> Result<String, String> {
        Ok(match self.time_field(time)? {
            Some(value) => format!("{value} {sign} TIMESTAMP '{}'", timestamp_text(ms)),
            None => format!("_timestamp {sign} {ms} -- {}", timestamp_text(ms)),
        })
    }

    fn time_ms(&self, time: &TimeSource) -> Result<String, String> {
        Ok(match self.time_field(time)? {
            Some(value) => format!("epoch_ms(CAST({value} AS TIMESTAMP))"),
            None => "_timestamp".to_owned(),
        })
    }

    /// The SQL expression of the event time. `None` if that is the record's timestamp.
    fn time_field(&self, time: &TimeSource) -> Result<Option<String>, String> {
        if time.clock == Some(Clock::Processing) {
            return Err("the job uses processing time, which records do not keep".to_owned());
        }
        // In another job's results, `window_time` is the record's timestamp and not a field.
        let field = time.field.as_ref();
        let Some(field) = field.filter(|it| it.text != "window_time" || !self.scan.has_results)
        else {
            return Ok(None);
        };
        if TimeReading::new(None, time.format.as_deref(), None)?.lacks_year() {
            return Err(
                "the job's time.format has no year, which only a job can supply".to_owned(),
            );
        }
        let field = self.operand(field)?;
        let zone = string(time.time_zone.as_deref().unwrap_or("UTC"));
        Ok(Some(match (&time.format, &time.time_zone) {
            (Some(format), _) => format!("to_timestamp_ltz({field}, {}, {zone})", string(format)),
            (None, Some(_)) => format!("with_time_zone({field}, {zone})"),
            (None, None) => field,
        }))
    }

    fn in_group(&self, key: &Scalar, json: &str) -> Result<String, String> {
        // In untyped JSON, 500 equals "500", and two spellings of a time are equal, yet each is a
        // group of its own. So such keys are compared by their JSON text.
        let has_any_type = !self.scan.schema.is_closed
            && self.scan.sources.iter().all(|it| it.format == Format::Json)
            && matches!(
                self.selection.scan.column(key),
                ColumnRef::Of(_, Origin::Path(_))
            );
        let has_spellings = |text| read_number(text).is_some() || read_timestamp(text).is_some();
        let is_untyped = matches!(self.reader, Reader::Listing(Spelling::JsonOrText, _));
        let key = self.operand(key)?;
        let value = json.parse::<Value>();
        Ok(
            match &value.map_err(|error| format!("a value of the group is no JSON: {error}"))? {
                Value::String(text) if is_untyped && text.parse::<Value>().is_ok() => {
                    let spellings = format!("{}, {}", string(json), string(text));
                    format!("coalesce(json_string({key}), 'null') IN ({spellings})")
                }
                Value::Null => format!("{key} IS NULL"),
                Value::Bool(truth) => format!("{key} = {truth}"),
                Value::Number(_) if !has_any_type => format!("{key} = {json}"),
                Value::String(text) if !has_any_type || !has_spellings(text) => {
                    format!("{key} = {}", string(text))
                }
                _ => format!("json_string({key}) = {}", string(json)),
            },
        )
    }

    fn conjunct(&self, condition: &Scalar) -> Result<String, String> {
        match self
            .renamed(condition)
            .tree()
            .map_err(|error| error.reason)?
        {
            Expr::Binary(_, op, _) if *op == BinaryOperator::Or => self.operand(condition),
            tree => printed(tree),
        }
    }

    /// Prints an expression as an operand. This uses the syntax tree, since the source text may
    /// have comments and lacks the statement's time zone.
    fn operand(&self, expression: &Scalar) -> Result<String, String> {
        let tree = self.renamed(expression).operand();
        printed(&tree.map_err(|error| error.reason)?)
    }

    /// Rewrites column names without the job's alias. A field named like the table is qualified by
    /// it.
    fn renamed(&self, expression: &Scalar) -> Scalar {
        let renamed = expression.with_columns(&mut |name| match self.selection.scan.column(name) {
            ColumnRef::Of(at, origin) => reference(&self.table, at, &origin, name),
            _ => Some(name.clone()),
        });
        renamed.unwrap_or_else(|| expression.clone())
    }
}

/// Prints `tree` as SQL, and fails if the text would parse differently. The parser's printer does
/// not escape a quote that follows a backslash or another quote in a string.
fn printed(tree: &Expr) -> Result<String, String> {
    let text = Text::at_top().with_text(tree.to_string());
    let is_doubtful = text.text.contains("''") || text.text.contains("\\'");
    match is_doubtful && Scalar::of(&text).tree().ok() != Some(tree) {
        true => Err(format!("the quotes in `{tree}` cannot be written again")),
        false => Ok(text.text),
    }
}

/// Fails if an expression such as `hour(t)` uses a time field with a format or zone, which a job
/// applies and a query does not. A statement's own zone is already part of its expressions.
fn check_uses_of_time(selection: &Selection<'_>, time: &TimeSource) -> Result<(), String> {
    let has_settings = time.format.is_some() || time.time_zone.is_some();
    let Some(field) = time.field.as_ref().filter(|_| has_settings) else {
        return Ok(());
    };
    let column = |name: &Scalar| selection.scan.columns_of(name).ok();
    let keys = selection.group.iter().map(|(key, _)| key);
    for used in keys.chain(&selection.conditions).chain(&selection.filters) {
        let has_zone = |tree: &Expr| tree.to_string().contains("with_time_zone(");
        let has_zone = time.format.is_none() && used.tree().is_ok_and(has_zone);
        if !has_zone && used.columns().iter().any(|it| column(it) == column(field)) {
            return Err(format!(
                "`{}` reads the time field in the job's time.format or time.time_zone, which a \
                 query does not have",
                used.text
            ));
        }
    }
    Ok(())
}

/// A note for the user if a bound of `times` is near an hour that repeats when the clocks go back.
/// A job takes the first of the two hours, and a query the second.
fn repeated_hour(time: &TimeSource, times: &Range<i64>) -> Option<String> {
    let name = time.time_zone.as_deref().filter(|_| time.field.is_some())?;
    let zone = find_zone(name)?;
    let is_near = |bound: &i64| {
        let offsets = [-HOUR_MS, HOUR_MS].map(|by| {
            let near = Timestamp::from_millisecond(bound.saturating_add(by));
            near.map(|it| zone.to_offset(it).seconds()).ok()
        });
        offsets[0] > offsets[1]
    };
    [times.start, times.end].iter().any(is_near).then(|| {
        format!(
            "The clocks of {name} repeat an hour here. The query may put a time without an offset \
             into the other one of the two."
        )
    })
}
