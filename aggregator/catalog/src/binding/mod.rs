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

/// A function that compiles a known job again with different bindings.
type Declare<'d> = &'d dyn Fn(&StoredJob) -> Result<Declared, CompileFailure>;
/// A declaration and its plan. Alert rules have no plan.
type Declared = (Arc<Declaration>, Option<Arc<Plan>>);

fn from_catalogue(stored: &StoredJob) -> Result<Declared, CompileFailure> {
    let definition = Definition::of(stored);
    Ok((
        definition.declaration()?.clone(),
        definition.plan().cloned(),
    ))
}

/// Returns the declaration as a broker would [`bind`] it, or [`rebind`] it if `topics` is `None`.
/// This also accepts the declaration of an ad hoc query.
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

/// Returns the job with the bindings for a new version. `topics` are all existing topics. A job
/// with validation errors gets no bindings.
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

/// Returns `old` with the text `new` and the same bindings, if the job can keep its state.
pub fn with_bindings_of(
    topic: &str,
    old: &StoredJob,
    new: &str,
    partitions: i32,
) -> Option<StoredJob> {
    let bound = old.with_text(new);
    let keeps_state =
        *old == bound || parts_for_new_version(topic, old, &bound, partitions).is_empty();
    // The topic patterns must be unchanged too, since a rewritten pattern has no binding yet.
    let patterns = |job| catalogue::declaration(job).map(|job| job.topic_patterns().join("\n"));
    (keeps_state && patterns(old) == patterns(&bound)).then_some(bound)
}

/// Sets the binding that lets retention delete a version's expired rows, if no tombstone deletes
/// them. See [`Plan::result_retention_ms`].
pub fn with_retention(mut stored: StoredJob) -> StoredJob {
    let tree = catalogue::plan(&stored).and_then(|plan| plan.tree.clone());
    stored.bindings.retention = tree.is_some_and(|tree| tree.undeleted_rows_ms().is_some());
    stored
}

/// Applies the default bindings of a new version. Late records revise its results, unless it
/// declares a lateness duration. If it sorts by time, it waits 5 s before its first results.
pub fn with_defaults(stored: StoredJob, find: &impl Fn(&str) -> SourceTopic) -> StoredJob {
    let mut stored = match with_floor(&stored, true, find) {
        Ok(Some(revising)) => with_default_bound(revising),
        // `check_lateness` reports the error.
        Ok(None) | Err(_) => with_defaults_of_level_34(stored, find),
    };
    let reads_results = |plan: Arc<Plan>| {
        plan.has_floor() && (plan.is_nested() || Changelog::of(&plan.source.topic, find).is_some())
    };
    // Packed results need one event time per key. Single rows and declared keys may have several.
    let has_declared_key = |topic: &String| {
        let origin = Changelog::of(topic, find).and_then(|it| writer_of(&find(it.chain.first()?)));
        origin.is_some_and(|it| it.plan().is_some_and(|plan| plan.updates_declared_key()))
    };
    stored.bindings.packs_results = stored.bindings.rows.is_empty()
        && !stored.bindings.results.iter().any(has_declared_key)
        && catalogue::plan(&stored).is_some_and(reads_results);
    stored
}

/// Rejects a new version that would drop late records without declaring `allowed_lateness`.
/// `stored` must be the result of [`with_defaults`].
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

/// Applies a new version's defaults to a [`bound`] declaration. An ad hoc query is left unchanged.
pub fn declared_with_defaults(
    job: Declaration,
    find: &impl Fn(&str) -> SourceTopic,
) -> Declaration {
    if job.ad_hoc.is_some() {
        return job;
    }
    let stored = with_defaults(job.stored(), find);
    // Prefer the given declaration: unlike the catalogue's, it has its position in the source file.
    match catalogue::declaration(&stored).filter(|_| stored.bindings.revises_rows) {
        Some(revising) => Arc::unwrap_or_clone(revising),
        None => Declaration {
            bindings: stored.bindings,
            ..job
        },
    }
}

/// Applies only the part of [`with_defaults`] that brokers at `metadata.version` 34 can run.
pub fn with_defaults_of_level_34(
    stored: StoredJob,
    find: &impl Fn(&str) -> SourceTopic,
) -> StoredJob {
    let with_floor = with_floor(&stored, false, find).ok().flatten();
    with_default_bound(with_floor.unwrap_or(stored))
}

/// Returns the job with an explicit `allowed_lateness: 0s`, if it drops late records and a new job
/// with the same text would not.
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

/// Returns the job with the bindings that let late records revise its results down to a floor.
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
    // Bind again, since with a floor the operators may accept revisions of another job's results.
    if plan.final_operator().is_some() || revises_rows {
        bound = rebind(&bound, find)?;
    }
    let Some(new) = from_catalogue(&bound).map_err(|it| it.to_string())?.1 else {
        return Ok(None);
    };
    // A projection over revised windows keeps their keys, so it needs no row ids.
    let needs_ids = stored.bindings.results.is_empty() || reads_row_ids(job, find);
    // The flat plan of an aggregation over an inner window join cannot take revised results.
    let aggregates_join = job.join_window().is_some() && !plan.writes_records();
    let is_needed = !revises_rows
        || plan.final_operator().is_some()
        || new.has_revised_operator()
        || new.has_row_ids() && needs_ids
        || aggregates_join && check_revisions(stored, find).is_err();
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

/// Decides again which sources are read as upserts. Topic patterns keep their matched topics.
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
    // Read compacted topics as tables, since a total over all versions of a key would change with
    // each compaction. Counters are exempt, since the versions are their readings.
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
    // Rollups and filters read revised results through `Plan::with_upserts`, without this binding.
    // A join with a declared key is left out too: the key need not be unique, so it cannot identify
    // the pair to retract.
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
        // Keep the binding only if the query can handle revisions, and a join's state stays
        // bounded. Otherwise the job appends the revisions, with a warning.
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

/// Finds a source that is a table, but that the job reads as a stream because of an older binding.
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

/// True if the job is bound to read a derived or compacted topic as a table.
pub fn has_tables(stored: &StoredJob) -> bool {
    !stored.bindings.tables.is_empty()
}

#[cfg(test)]
mod tests;
