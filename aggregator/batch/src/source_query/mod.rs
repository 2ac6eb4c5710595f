//! Writes the ad hoc queries for the source records behind one value of a job's results.
//!
//! `trace` follows the value, its group and its window down the job's logical plan, and rewrites
//! the conditions on the way in terms of the scans. `statement` writes the outcome as a flat
//! SELECT, and `table` declares the topics as the job reads them. `duplicates` applies `distinct`
//! to the rows of a listing.

mod duplicates;
mod statement;
mod table;
mod trace;

use std::ops::Range;

use serde::Serialize;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_physical_plan::plan::Plan;

use crate::adhoc::{AdHoc, JobSources, Settings};
pub use duplicates::Duplicates;
use duplicates::Rule;
use statement::Reader;
use trace::Selection;

/// A query for some of the records behind a value.
#[derive(Clone, Debug, Serialize)]
pub struct SourceQuery {
    /// The filter of one of the value's aggregates. `None` for all records of the group.
    pub filter: Option<String>,
    pub sql: String,
    /// The format of the topics, as in a declaration. `None` if the query needs none.
    pub format: Option<String>,
    /// Notes for the user on how the query's rows differ from the records behind the value.
    pub notes: Vec<String>,
    /// The job's source settings, with which the query of a [`Listing`] must be run.
    #[serde(skip)]
    pub sources: JobSources,
}

/// The queries for all records behind a value, with the [`PLACE_COLUMNS`].
#[derive(Debug)]
pub struct Listing {
    /// The queries to run in order, each with the event times that it reads. Stop at the first pass
    /// after which `duplicates.is_certain()` is true: its rows are the answer.
    pub passes: Vec<(SourceQuery, Range<i64>)>,
    pub duplicates: Duplicates,
}

/// The metadata columns that follow a record's own columns in a [`Listing`].
pub const PLACE_COLUMNS: [&str; 5] = [
    "_its_partition",
    "_its_offset",
    "_its_key",
    "_its_timestamp",
    "_its_event_time",
];

/// How the values of a group are given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spelling {
    Json,
    /// A string also matches the JSON value that it contains, so `"7"` matches 7.
    JsonOrText,
}

/// Returns one query for each distinct filter among the aggregates of `column`, in expression
/// order, followed by one without a filter. `group` has the name and JSON text of each group
/// column, and `times` are event times. An error explains why no query can return these records.
pub fn source_queries(
    job: &Declaration,
    column: &str,
    group: &[(&str, &str)],
    times: Range<i64>,
) -> Result<Vec<SourceQuery>, String> {
    let plan = job.logical_plan();
    let by_filter = by_filter(trace::selections(&plan.root, column, group, times)?);
    let queries = by_filter.iter().map(|all| {
        let query = statement::write(job, all, Reader::Editor)?;
        check(&query, all).map(|()| query)
    });
    queries.collect()
}

/// Builds the listing of the records that the last of the [`source_queries`] returns, in no
/// particular order. `has_floor` is true if the job's running plan has a floor.
pub fn listing(
    job: &Declaration,
    has_floor: bool,
    column: &str,
    (group, spelling): (&[(&str, &str)], Spelling),
    times: Range<i64>,
) -> Result<Listing, String> {
    let plan = job.logical_plan();
    let selections = trace::selections(&plan.root, column, group, times.clone())?;
    let whole = by_filter(selections).pop().unwrap_or_default();
    let duplicates = match &whole[..] {
        [only] if let Some(distinct) = &only.distinct => {
            let within_ms = distinct.within_ms.or(job.forget_after_ms);
            let rule = match (distinct.is_sorted, has_floor || within_ms.is_none()) {
                (true, _) => Rule::Sorted,
                (false, true) => Rule::Near,
                (false, false) => Rule::NearOrLater,
            };
            Duplicates::within(within_ms.unwrap_or(i64::MAX), rule)
        }
        _ => Duplicates::default(),
    };
    let window = whole.first().map_or(&times, |it| &it.times);
    let passes = duplicates.passes(window).into_iter().map(|read| {
        let query = statement::write(job, &whole, Reader::Listing(spelling, &read))?;
        Ok((query, read))
    });
    Ok(Listing {
        passes: passes.collect::<Result<_, String>>()?,
        duplicates,
    })
}

/// Groups the selections by their filter. The group without a filter comes last.
fn by_filter(selections: Vec<Selection<'_>>) -> Vec<Vec<Selection<'_>>> {
    let mut by_filter: Vec<Vec<Selection<'_>>> = Vec::new();
    for selection in selections {
        let is_same = |all: &&mut Vec<Selection<'_>>| all[0].filter == selection.filter;
        match by_filter.iter_mut().find(is_same) {
            None => by_filter.push(vec![selection]),
            Some(all) if all.iter().any(|it| std::ptr::eq(it.scan, selection.scan)) => {}
            // The same filter on another scan: this is another branch of a union.
            Some(all) => all.push(selection),
        }
    }
    by_filter.sort_by_key(|all| all[0].filter.is_none());
    by_filter
}

/// Checks that the query compiles: the combined conditions may exceed an expression's limits.
fn check(query: &SourceQuery, selections: &[Selection<'_>]) -> Result<(), String> {
    let mut settings = Settings::default();
    for source in selections.iter().flat_map(|it| it.scan.sources()) {
        let format = query.format.clone().map(|it| (source.topic.clone(), it));
        let is_new = |format: &(String, String)| !settings.formats.contains(format);
        let format = format.filter(is_new);
        settings.formats.extend(format);
    }
    let parsed = AdHoc::parse(&query.sql).map_err(|error| vec![error]);
    let declared = parsed.and_then(|statement| statement.declaration(&settings));
    match declared.and_then(|declared| Plan::compile(&declared)) {
        Ok(_) => Ok(()),
        Err(errors) => {
            let reason = errors.first().map_or("", |error| &error.reason);
            Err(format!(
                "the job's conditions do not fit into one query: {reason}"
            ))
        }
    }
}

/// Writes an SQL string literal. Control characters become `chr` calls, since editors alter them.
fn string(text: &str) -> String {
    let mut parts = Vec::new();
    for piece in text.split_inclusive(char::is_control) {
        let plain = piece.trim_end_matches(char::is_control);
        parts.extend((!plain.is_empty()).then(|| format!("'{}'", plain.replace('\'', "''"))));
        let control = piece.chars().next_back().filter(|it| it.is_control());
        parts.extend(control.map(|it| format!("chr({})", u32::from(it))));
    }
    match parts.as_slice() {
        [] => "''".to_owned(),
        [only] => only.clone(),
        all => format!("concat({})", all.join(", ")),
    }
}
