//! Chooses the [bindings](crate::query::declaration::bindings) of a declaration from the topics of
//! a cluster.

mod patterns;

use std::sync::Arc;

use super::catalogue::{self, Definition, writer_of};
use super::changelog::{Changelog, is_table};
use super::check::{CompileFailure, SourceTopic, parts_for_new_version};
use super::documents::in_lines;
use crate::compiled::plan::Plan;
use crate::query::declaration::bindings::Bindings;
use crate::query::declaration::{Declaration, DeclaredLateness, INPUTS_MAX, planner};
use patterns::matching;
pub use patterns::{discover, has_patterns, pattern_warnings, unmatched_pattern, unread_topics};

/// Declares a text that differs from a known one only in its bindings.
type Declare<'d> = &'d dyn Fn(&str) -> Result<Declared, CompileFailure>;
/// Alert rules have no plan.
type Declared = (Arc<Declaration>, Option<Arc<Plan>>);

fn from_catalogue(text: &str) -> Result<Declared, CompileFailure> {
    let definition = Definition::of(text);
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
    let declare = |text: &str| match job.ad_hoc.clone() {
        Some(query) => {
            let job = query.declare(text.to_owned()).map_err(|it| in_lines(&it))?;
            let plan = Plan::compile(&job).ok();
            Ok((Arc::new(job), plan.map(Arc::new)))
        }
        None => from_catalogue(text),
    };
    let text = match topics {
        Some(topics) => bind_by(&declare, &job.text, topics.iter().map(String::as_str), find)?,
        None => rebind_by(&declare, &job.text, find)?,
    };
    match text == job.text {
        true => Ok(job.clone()),
        false => Ok(Arc::unwrap_or_clone(
            declare(&text).map_err(|it| it.to_string())?.0,
        )),
    }
}

/// The text for a new version of a job. `topics` are all that exist. Of the bindings that the text
/// has, only its planner stays. A text with mistakes gets no others.
pub fn bind<'t>(
    text: &str,
    topics: impl Iterator<Item = &'t str> + Clone,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<String, String> {
    Ok(with_inherited_lateness(
        bind_by(&from_catalogue, text, topics, find)?,
        find,
    ))
}

fn bind_by<'t>(
    declare: Declare<'_>,
    text: &str,
    topics: impl Iterator<Item = &'t str> + Clone,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<String, String> {
    let mut bindings = Bindings {
        planner: catalogue::bindings(text).planner,
        ..Bindings::default()
    };
    let written = bindings.apply_to(text);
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
    rebind_by(declare, &bindings.apply_to(text), find)
}

/// `new` with the bindings of `old`, if the job then continues with its state.
pub fn with_bindings_of(topic: &str, old: &str, new: &str, partitions: i32) -> Option<String> {
    let mut bound = catalogue::bindings(old).apply_to(new);
    // A job of the first release has the legacy planner without a binding that says so.
    if planner::is_legacy(old) {
        bound = planner::marked(&bound);
    }
    let keeps_state =
        old == bound || parts_for_new_version(topic, old, &bound, partitions).is_empty();
    // A pattern that is written differently has no binding yet.
    let patterns = |text| catalogue::declaration(text).map(|job| job.topic_patterns().join("\n"));
    (keeps_state && patterns(old) == patterns(&bound)).then_some(bound)
}

/// The text of a version whose expired rows retention may delete, if no tombstone deletes them.
/// See [`Plan::result_retention_ms`].
pub fn with_retention(text: String) -> String {
    let tree = catalogue::plan(&text).and_then(|plan| plan.tree.clone());
    let mut bindings = catalogue::bindings(&text);
    let retention = tree.is_some_and(|tree| tree.undeleted_rows_ms().is_some());
    match std::mem::replace(&mut bindings.retention, retention) == retention {
        true => text,
        false => bindings.apply_to(&text),
    }
}

/// The text of a version that inherits `allowed_lateness: auto` from a job whose results it reads,
/// unless it declares something about lateness itself.
fn with_inherited_lateness(text: String, find: &impl Fn(&str) -> SourceTopic) -> String {
    let revises = |topic: &str| {
        let changelog = crate::changelog::Changelog::of(topic, find);
        let origin = changelog.as_ref().and_then(|it| it.chain.first());
        let writer = writer_of(&find(origin.map_or(topic, String::as_str)));
        let job = writer.as_ref().and_then(|it| it.job());
        job.is_some_and(|job| job.lateness == DeclaredLateness::Auto || job.bindings.auto_lateness)
    };
    match catalogue::declaration(&text)
        .is_some_and(|job| job.sources().any(|source| revises(&source.topic)))
    {
        true => with_default_lateness(text),
        false => text,
    }
}

/// The text of a version that has `allowed_lateness: auto`, if it can and declares nothing else.
/// This leaves out the jobs that need [`with_defaults`].
pub fn with_default_lateness(text: String) -> String {
    with_defaults_of(false, text)
}

/// The text of a new version. If it declares nothing about lateness, it
/// gets `allowed_lateness: auto`, or else waits 5 s if it sorts by time.
pub fn with_defaults(text: String, find: &impl Fn(&str) -> SourceTopic) -> String {
    with_revising_over(&text, find).unwrap_or_else(|| with_defaults_of(true, text))
}

/// An OVER on another job's results gets `auto`, if it would otherwise count their revisions twice.
fn with_revising_over(text: &str, find: &impl Fn(&str) -> SourceTopic) -> Option<String> {
    let mut bindings = catalogue::bindings(text);
    if !bindings.results.is_empty() || !catalogue::plan(text)?.has_over_on_windows {
        return None;
    }
    bindings.auto_lateness = true;
    let revising = rebind(&bindings.apply_to(text), find).ok()?;
    let bound = Definition::of(&revising);
    let is_default = bound.plan()?.defaults_to_auto_lateness(bound.job()?);
    (is_default && !bound.bindings.results.is_empty()).then_some(revising)
}

fn with_defaults_of(is_new: bool, text: String) -> String {
    let definition = Definition::of(&text);
    let Some((plan, job)) = definition.plan().zip(definition.job()) else {
        return text;
    };
    let mut bindings = definition.bindings.clone();
    bindings.auto_lateness |=
        plan.defaults_to_auto_lateness(job) && (is_new || plan.can_inherit_lateness());
    bindings.default_bound |= plan.defaults_to_bound() && is_new;
    match bindings == definition.bindings {
        true => text,
        false => bindings.apply_to(&text),
    }
}

/// Decides anew which sources have upserts. Patterns keep their topics.
pub fn rebind(text: &str, find: &impl Fn(&str) -> SourceTopic) -> Result<String, String> {
    Ok(with_inherited_lateness(
        rebind_by(&from_catalogue, text, find)?,
        find,
    ))
}

fn rebind_by(
    declare: Declare<'_>,
    text: &str,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<String, String> {
    let mut bindings = catalogue::bindings(text);
    bindings.tables.clear();
    bindings.results.clear();
    let appending = bindings.apply_to(text);
    let (job, Some(before)) = declare(&appending).map_err(|it| it.to_string())? else {
        return Ok(appending);
    };
    let compile = |text: &str| declare(text).map(|it| it.1.unwrap_or_else(|| before.clone()));
    let sources = || job.sources().map(|source| source.topic.clone());
    bindings.tables = sources().filter(|topic| is_table(topic, find)).collect();
    let with_tables = bindings.apply_to(text);
    let (chosen, plan) = match bindings.tables.first() {
        None => (appending.clone(), before.clone()),
        Some(table) => {
            let plan = compile(&with_tables).map_err(|mistakes| {
                format!(
                    "topic '{table}' is a table, whose records replace each other: {mistakes}; \
                     help: to take each of its records as a new row, write changelog: append"
                )
            })?;
            (with_tables, plan)
        }
    };
    // Rollups and filters have a step of their own for results; see `Plan::with_upserts`.
    // The declared key of a join need not be unique, so it could not name the pair to retract.
    let takes_any = plan.is_nested() && !plan.can_take_upserts() || plan.writes_table();
    if takes_any || !job.join.is_empty() && job.key_columns.is_empty() {
        let has_results = |topic: &String| {
            Changelog::of(topic, find).is_some_and(|changelog| changelog.is_keyed_by_window())
        };
        bindings.results = sources().filter(has_results).collect();
    }
    if !bindings.results.is_empty() {
        // A query that cannot take revisions appends them, with a warning. So does a join that
        // could never forget a result.
        let with_results = bindings.apply_to(text);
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
    text: &str,
    find: &impl Fn(&str) -> SourceTopic,
) -> Option<String> {
    let mut bindings = catalogue::bindings(text);
    let sources = plan.source_topics().into_iter();
    let unbound =
        sources.filter(|topic| !bindings.tables.contains(*topic) && is_table(topic, find));
    let unbound = Vec::from_iter(unbound.map(str::to_owned));
    let first = unbound.first()?.clone();
    bindings.results.retain(|topic| !unbound.contains(topic));
    bindings.tables.extend(unbound);
    let bound = catalogue::plan(&bindings.apply_to(text));
    let is_same = bound.is_some_and(|bound| bound.state_text() == plan.state_text());
    (!is_same).then_some(first)
}

/// True if the text reads a derived topic as a table.
pub fn has_tables(text: &str) -> bool {
    !catalogue::bindings(text).tables.is_empty()
}

#[cfg(test)]
mod tests;
