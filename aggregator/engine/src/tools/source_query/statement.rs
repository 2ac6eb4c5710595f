//! Writes selections of scans as SQL.

use std::ops::Range;

use jiff::Timestamp;
use serde_json::Value;

use super::table::{self, Table};
use super::trace::{Selection, reference};
use super::{SourceQuery, string};
use crate::formats::decode::naming::Origin;
use crate::formats::format::Format;
use crate::query::declaration::{Clock, Declaration, Text};
use crate::query::event_time::TimeSource;
use crate::query::expression::find_zone;
use crate::query::logical::{ColumnRef, Operator, Relation, Scalar, Scan, quoted};
use crate::types::expr::{BinaryOperator, Expr};
use crate::types::timestamp::{TimeReading, read_timestamp, timestamp_text};
use crate::types::value::read_number;

const HOUR_MS: i64 = 3_600_000;

/// `selections` are the parts of a union, and have the same filter.
pub(super) fn write(
    job: &Declaration,
    selections: &[Selection<'_>],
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
    } = table::declare(scans.iter().map(|it| it.1))?;
    let (mut parts, mut notes, mut order) = (Vec::new(), Vec::new(), None);
    for ((selection, scan), names) in scans.iter().zip(names) {
        let time = scan.time_in(job);
        check_uses_of_time(selection, &time)?;
        for name in names {
            let writer = Writer::new(selection, scan, &name);
            let conditions = writer.conditions(&time)?.join("\n  AND ");
            parts.push(format!(
                "SELECT *\nFROM {}\nWHERE {conditions}",
                quoted(&name)
            ));
            let key = selection
                .order
                .as_ref()
                .filter(|it| !it.columns().is_empty());
            order = key.map(|it| writer.operand(it)).transpose()?;
        }
        let repeated = repeated_hour(&time, &selection.times);
        for note in selection.notes.iter().cloned().chain(repeated) {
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
    })
}

/// Writes the expressions of a selection for one table of the query.
struct Writer<'w> {
    selection: &'w Selection<'w>,
    scan: &'w Scan,
    /// The scan under the table's name.
    table: Relation,
}

impl<'w> Writer<'w> {
    fn new(selection: &'w Selection<'w>, scan: &'w Scan, name: &str) -> Writer<'w> {
        let mut table = selection.scan.clone();
        name.clone_into(&mut table.name);
        Writer {
            selection,
            scan,
            table,
        }
    }

    fn conditions(&self, time: &TimeSource) -> Result<Vec<String>, String> {
        let mut all = Vec::from(self.in_window(time)?);
        for condition in self.selection.conditions.iter().flat_map(Scalar::conjuncts) {
            all.push(self.conjunct(&condition)?);
        }
        for (key, json) in &self.selection.group {
            all.push(self.in_group(key, json)?);
        }
        for filter in &self.selection.filters {
            all.push(self.conjunct(filter)?);
        }
        Ok(all)
    }

    fn in_window(&self, time: &TimeSource) -> Result<[String; 2], String> {
        if time.clock == Some(Clock::Processing) {
            return Err("the job uses processing time, which records do not keep".to_owned());
        }
        let bounds = [
            (">=", self.selection.times.start),
            ("<", self.selection.times.end),
        ];
        // The `window_time` of another job's result is its timestamp, and no field.
        let field = time.field.as_ref();
        let Some(field) = field.filter(|it| it.text != "window_time" || !self.scan.has_results)
        else {
            let bound = |(sign, ms)| format!("_timestamp {sign} {ms} -- {}", timestamp_text(ms));
            return Ok(bounds.map(bound));
        };
        if TimeReading::new(None, time.format.as_deref(), None)?.lacks_year() {
            return Err(
                "the job's time.format has no year, which only a job can supply".to_owned(),
            );
        }
        let field = self.operand(field)?;
        let zone = string(time.time_zone.as_deref().unwrap_or("UTC"));
        let value = match (&time.format, &time.time_zone) {
            (Some(format), _) => format!("to_timestamp_ltz({field}, {}, {zone})", string(format)),
            (None, Some(_)) => format!("with_time_zone({field}, {zone})"),
            (None, None) => field,
        };
        Ok(bounds.map(|(sign, ms)| format!("{value} {sign} TIMESTAMP '{}'", timestamp_text(ms))))
    }

    fn in_group(&self, key: &Scalar, json: &str) -> Result<String, String> {
        // 500 and "500" are equal, and so are two spellings of a time. But they are two groups.
        let has_any_type = !self.scan.schema.is_closed
            && self.scan.sources.iter().all(|it| it.format == Format::Json)
            && matches!(
                self.selection.scan.column(key),
                ColumnRef::Of(_, Origin::Path(_))
            );
        let has_spellings = |text| read_number(text).is_some() || read_timestamp(text).is_some();
        let key = self.operand(key)?;
        let value = json.parse::<Value>();
        Ok(
            match &value.map_err(|error| format!("a value of the group is no JSON: {error}"))? {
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

    /// Prints the tree, since a spelling may have comments and lacks the statement's time zone.
    fn operand(&self, expression: &Scalar) -> Result<String, String> {
        let tree = self.renamed(expression).operand();
        printed(&tree.map_err(|error| error.reason)?)
    }

    /// Names the columns without the job's alias. A field with the table's name gets that twice.
    fn renamed(&self, expression: &Scalar) -> Scalar {
        let renamed = expression.with_columns(&mut |name| match self.selection.scan.column(name) {
            ColumnRef::Of(at, origin) => reference(&self.table, at, &origin, name),
            _ => Some(name.clone()),
        });
        renamed.unwrap_or_else(|| expression.clone())
    }
}

/// The parser prints a quote as it is if a backslash or another quote precedes it in a string.
fn printed(tree: &Expr) -> Result<String, String> {
    let text = Text::at_top().with_text(tree.to_string());
    let is_doubtful = text.text.contains("''") || text.text.contains("\\'");
    match is_doubtful && Scalar::of(&text).tree().ok() != Some(tree) {
        true => Err(format!("the quotes in `{tree}` cannot be written again")),
        false => Ok(text.text),
    }
}

/// A job reads `hour(t)` in the format and zone of its time field, and a query does not. The zone
/// of a statement is a part of its expressions.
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

/// Of an hour that the clocks show twice, a job takes the first and a query the second.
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
