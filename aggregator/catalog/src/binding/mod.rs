//! Chooses the [bindings](streamgauge_logical_plan::declaration::bindings) of a declaration from
//! the topics of a cluster.

mod patterns;

use std::sync::Arc;

use streamgauge_logical_plan::declaration::bindings::Bindings;
use streamgauge_logical_plan::declaration::{
    Declaration, DeclaredLateness, INPUTS_MAX, StateFormat, StoredJob,
};
use streamgauge_logical_plan::migrate::with_fields;
use streamgauge_physical_plan::plan::Plan;

use crate::catalogue::{self, Definition, writer_of};
use crate::changelog::{Changelog, check_revisions, is_table};
use crate::check::{CompileFailure, SourceTopic, parts_for_new_version};
use crate::documents::in_lines;
use patterns::matching;
pub use patterns::{discover, has_patterns, pattern_warnings, unmatched_pattern, unread_topics};

/// Declares a job that differs from a known one only in its bindings.
type Declare<'d> = &'d dyn Fn(&StoredJob) -> Result<Declared, CompileFailure>;
/// Alert rules have no plan.
type Declared = (Arc<Declaration>, Option<Arc<Plan>>);

fn from_catalogue(stored: &StoredJob) -> Result<Declared, CompileFailure> {
    let definition = Definition::of(stored);
    Ok((
        definition.declaration()?.clone(),
        definition.plan().cloned(),
    ))
}

/// The declaration as a broker would [`bind`] it now, or without `topics` [`rebind`] it. This also
/// takes that of an ad hoc query.
pub fn bound(
    job: &Declaration,
    topics: Option<&[String]>,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<Declaration, String> {
    let declare = |stored: &StoredJob| match job.ad_hoc.clone() {
        Some(query) => {
            let job = query.declare(stored).map_err(|it| in_lines(&it))?;
            let plan = Plan::compile(&job).ok();
            Ok((Arc::new(job), plan.map(Arc::new)))
        }
        None => from_catalogue(stored),
    };
    let own = job.stored();
    let bound = match topics {
        Some(topics) => bind_by(&declare, &own, topics.iter().map(String::as_str), find)?,
        None => rebind_by(&declare, &own, find)?,
    };
    match bound == own {
        true => Ok(job.clone()),
        false => Ok(Arc::unwrap_or_clone(
            declare(&bound).map_err(|it| it.to_string())?.0,
        )),
    }
}

/// The job with the bindings for a new version. `topics` are all that exist. A job with validation
/// errors gets none.
pub fn bind<'t>(
    stored: &StoredJob,
    topics: impl Iterator<Item = &'t str> + Clone,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<StoredJob, String> {
    bind_by(&from_catalogue, stored, topics, find)
}

fn bind_by<'t>(
    declare: Declare<'_>,
    stored: &StoredJob,
    topics: impl Iterator<Item = &'t str> + Clone,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<StoredJob, String> {
    let mut bindings = Bindings::default();
    let written = stored.with_bindings(Bindings::default());
    let Ok((job, _)) = declare(&written) else {
        return Ok(written);
    };
    for pattern in job.topic_patterns() {
        let matched = matching(&job, pattern, topics.clone(), find)?;
        if matched.len() > INPUTS_MAX {
            return Err(format!(
                "the pattern '{pattern}' matches {} topics, and a job reads at most {INPUTS_MAX}; \
                 help: narrow it",
                matched.len()
            ));
        }
        bindings.patterns.insert(pattern.to_owned(), matched);
    }
    rebind_by(declare, &stored.with_bindings(bindings), find)
}

/// `old` with the text `new`, if the job then continues with its state.
pub fn with_bindings_of(
    topic: &str,
    old: &StoredJob,
    new: &str,
    partitions: i32,
) -> Option<StoredJob> {
    let bound = old.with_text(new);
    let keeps_state =
        *old == bound || parts_for_new_version(topic, old, &bound, partitions).is_empty();
    // A pattern that is written differently has no binding yet.
    let patterns = |job| catalogue::declaration(job).map(|job| job.topic_patterns().join("\n"));
    (keeps_state && patterns(old) == patterns(&bound)).then_some(bound)
}

/// Lets retention delete the expired rows of a version, if no tombstone deletes them. See
/// [`Plan::result_retention_ms`].
pub fn with_retention(mut stored: StoredJob) -> StoredJob {
    let tree = catalogue::plan(&stored).and_then(|plan| plan.tree.clone());
    stored.bindings.retention = tree.is_some_and(|tree| tree.undeleted_rows_ms().is_some());
    stored
}

/// Lets late records revise the results of a new version, unless it declares a duration of
/// lateness. If it sorts by time, it waits 5 s for its first results.
pub fn with_defaults(stored: StoredJob, find: &impl Fn(&str) -> SourceTopic) -> StoredJob {
    let mut stored = match with_floor(&stored, true, find) {
        Ok(Some(revising)) => with_default_bound(revising),
        // `check_lateness` reports the error.
        Ok(None) | Err(_) => with_defaults_of_level_34(stored, find),
    };
    let reads_results = |plan: Arc<Plan>| {
        plan.has_floor() && (plan.is_nested() || Changelog::of(&plan.source.topic, find).is_some())
    };
    // Packing needs one event time for each key. Single rows and declared keys may have several.
    let has_declared_key = |topic: &String| {
        let origin = Changelog::of(topic, find).and_then(|it| writer_of(&find(it.chain.first()?)));
        origin.is_some_and(|it| it.plan().is_some_and(|plan| plan.updates_declared_key()))
    };
    stored.bindings.packs_results = stored.bindings.rows.is_empty()
        && !stored.bindings.results.iter().any(has_declared_key)
        && catalogue::plan(&stored).is_some_and(reads_results);
    stored
}

/// Refuses a new version that would drop late records, though it declares no `allowed_lateness`.
/// Takes the result of [`with_defaults`].
pub fn check_lateness(
    stored: &StoredJob,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<(), String> {
    const HELP: &str = "help: to drop them, set allowed_lateness: 0s";
    if !stored.bindings.revises_rows
        && !catalogue::plan(stored).is_some_and(|it| it.reads_watermark())
        && let Err(reason) = with_floor(stored, true, find)
    {
        let help = (!reason.contains("allowed_lateness")).then(|| format!("; {HELP}"));
        let help = help.unwrap_or_default();
        return Err(format!(
            "late records cannot revise the results of this query: {reason}{help}"
        ));
    }
    check_revisions(stored, find)?;
    let definition = Definition::of(stored);
    let is_append_only = definition.job().is_some_and(|job| job.is_append_only);
    match definition
        .plan()
        .and_then(|it| it.undeclared_final_operator())
    {
        Some(operator) if !is_append_only => Err(format!(
            "late records cannot revise the results of {operator} in this query; {HELP}"
        )),
        _ => Ok(()),
    }
}

/// A [`bound`] declaration as a new version has it. That of an ad hoc query stays as it is.
pub fn declared_with_defaults(
    job: Declaration,
    find: &impl Fn(&str) -> SourceTopic,
) -> Declaration {
    if job.ad_hoc.is_some() {
        return job;
    }
    let stored = with_defaults(job.stored(), find);
    // The declaration knows its place in its file, which the catalogue's does not.
    match catalogue::declaration(&stored).filter(|_| stored.bindings.revises_rows) {
        Some(revising) => Arc::unwrap_or_clone(revising),
        None => Declaration {
            bindings: stored.bindings,
            ..job
        },
    }
}

/// The part of [`with_defaults`] that the last release can run.
pub fn with_defaults_of_level_34(
    stored: StoredJob,
    find: &impl Fn(&str) -> SourceTopic,
) -> StoredJob {
    let with_floor = with_floor(&stored, false, find).ok().flatten();
    with_default_bound(with_floor.unwrap_or(stored))
}

/// The job with `allowed_lateness: 0s`, if it drops late records and a new one would not.
pub fn with_stated_lateness(
    stored: &StoredJob,
    find: &impl Fn(&str) -> SourceTopic,
) -> Option<StoredJob> {
    let old = catalogue::plan(stored).filter(|plan| !plan.has_floor())?;
    let new = with_defaults(StateFormat::LEVEL_34.apply_to(stored), find);
    catalogue::plan(&new).filter(|plan| plan.has_floor() || check_lateness(&new, find).is_err())?;
    let stated = stored.with_text(&with_fields(&stored.text, |mut job| {
        (job.as_object_mut()?).insert("allowed_lateness".to_owned(), "0s".into());
        Some(job)
    })?);
    (catalogue::plan(&stated)?.state_text() == old.state_text()).then_some(stated)
}

/// `None` if the job needs no floor, declares that it has none, or cannot have one.
fn with_floor(
    stored: &StoredJob,
    revises_rows: bool,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<Option<StoredJob>, String> {
    let definition = Definition::of(stored);
    let Some((job, plan)) = definition.job().zip(definition.plan()) else {
        return Ok(None);
    };
    let is_wanted = match job.lateness {
        DeclaredLateness::Omitted => !job.is_append_only,
        DeclaredLateness::Auto => true,
        DeclaredLateness::Duration => false,
    };
    if !is_wanted || plan.has_legacy_planner() || plan.event_time.follows_clock() {
        return Ok(None);
    }
    let mut bindings = stored.bindings.clone();
    bindings.auto_lateness |= job.lateness == DeclaredLateness::Omitted;
    bindings.revises_rows |= revises_rows;
    let mut bound = stored.with_bindings(bindings);
    // The operators may now take the revisions of another job's results.
    if plan.final_operator().is_some() || revises_rows {
        bound = rebind(&bound, find)?;
    }
    let Some(new) = from_catalogue(&bound).map_err(|it| it.to_string())?.1 else {
        return Ok(None);
    };
    // A projection that takes revised windows already keeps their keys.
    let needs_ids = stored.bindings.results.is_empty() || reads_row_ids(job, find);
    let is_needed = !revises_rows
        || plan.final_operator().is_some()
        || new.has_revised_operator()
        || new.has_row_ids() && needs_ids;
    Ok((new.has_floor() && new.needs_floor() && is_needed).then_some(bound))
}

fn reads_row_ids(job: &Declaration, find: &impl Fn(&str) -> SourceTopic) -> bool {
    job.sources().any(|it| has_row_ids(&it.topic, find))
}

fn has_row_ids(topic: &str, find: &impl Fn(&str) -> SourceTopic) -> bool {
    writer_of(&find(topic)).is_some_and(|it| it.plan().is_some_and(|plan| plan.has_row_ids()))
}

fn with_default_bound(mut stored: StoredJob) -> StoredJob {
    let plan = catalogue::plan(&stored);
    stored.bindings.default_bound |= plan.is_some_and(|it| it.defaults_to_bound());
    stored
}

/// Decides anew which sources have upserts. Patterns keep their topics.
pub fn rebind(
    stored: &StoredJob,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<StoredJob, String> {
    rebind_by(&from_catalogue, stored, find)
}

fn rebind_by(
    declare: Declare<'_>,
    stored: &StoredJob,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<StoredJob, String> {
    let mut bindings = stored.bindings.clone();
    bindings.tables.clear();
    bindings.compacted.clear();
    bindings.results.clear();
    bindings.rows.clear();
    bindings.windows.clear();
    let appending = stored.with_bindings(bindings.clone());
    let (job, Some(before)) = declare(&appending).map_err(|it| it.to_string())? else {
        return Ok(appending);
    };
    let compile =
        |stored: &StoredJob| declare(stored).map(|it| it.1.unwrap_or_else(|| before.clone()));
    let sources = || job.sources().map(|source| source.topic.clone());
    bindings.tables = sources().filter(|topic| is_table(topic, find)).collect();
    // A total over all versions of a key would change with each compaction. A counter needs
    // the versions, since they are its readings.
    if before.writes_table()
        && !before.has_counters()
        && stored.state_format.has_level_35_defaults()
    {
        let is_compacted = |topic: &String| find(topic) == SourceTopic::Compacted;
        bindings.compacted = sources().filter(is_compacted).collect();
        bindings.tables.extend(bindings.compacted.iter().cloned());
    }
    let with_tables = stored.with_bindings(bindings.clone());
    let (chosen, plan) = match bindings.tables.first() {
        None => (appending.clone(), before.clone()),
        Some(table) => {
            let plan = compile(&with_tables).map_err(|diagnostics| {
                format!(
                    "topic '{table}' is a table, whose records replace each other: {diagnostics}; \
                     help: to take each of its records as a new row, write changelog: append"
                )
            })?;
            (with_tables, plan)
        }
    };
    // Rollups and filters have a step of their own for results; see `Plan::with_upserts`.
    // The declared key of a join need not be unique, so it could not name the pair to retract.
    let is_nested = plan.is_nested() || job.revises_rows();
    let takes_any = is_nested && !plan.can_take_upserts()
        || plan.writes_table()
        || job.revises_rows() && plan.writes_records() && reads_row_ids(&job, find);
    if takes_any || !job.join.is_empty() && job.key_columns.is_empty() {
        for topic in sources() {
            match Changelog::of(&topic, find).filter(Changelog::has_fixed_windows) {
                None => continue,
                Some(it) if it.has_windows && stored.state_format.has_level_35_defaults() => {
                    bindings.windows.insert(topic.clone());
                }
                Some(it) if it.is_keyed_by_group => continue,
                Some(_) => {}
            }
            bindings.results.insert(topic);
        }
        bindings.rows = sources().filter(|it| has_row_ids(it, find)).collect();
    }
    if !bindings.results.is_empty() {
        // A query that cannot take revisions appends them, with a warning. So does a join that
        // could never forget a result.
        let with_results = stored.with_bindings(bindings.clone());
        if let Ok(revising) = compile(&with_results)
            && revising.state_text() != plan.state_text()
            && (takes_any || !revising.has_unbounded_state())
        {
            return Ok(with_results);
        }
    }
    Ok(match plan.state_text() == before.state_text() {
        true => appending,
        false => chosen,
    })
}

/// A source that is a table, but whose records the job adds up because it was bound earlier.
pub fn appended_table(
    plan: &Plan,
    stored: &StoredJob,
    find: &impl Fn(&str) -> SourceTopic,
) -> Option<String> {
    let mut bindings = stored.bindings.clone();
    let sources = plan.source_topics().into_iter();
    let unbound =
        sources.filter(|topic| !bindings.tables.contains(*topic) && is_table(topic, find));
    let unbound = Vec::from_iter(unbound.map(str::to_owned));
    let first = unbound.first()?.clone();
    bindings.results.retain(|topic| !unbound.contains(topic));
    bindings.tables.extend(unbound);
    let bound = catalogue::plan(stored.with_bindings(bindings));
    let is_same = bound.is_some_and(|bound| bound.state_text() == plan.state_text());
    (!is_same).then_some(first)
}

/// True if the job reads a derived topic as a table.
pub fn has_tables(stored: &StoredJob) -> bool {
    !stored.bindings.tables.is_empty()
}

#[cfg(test)]
mod tests;
