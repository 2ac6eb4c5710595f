//! Matches the topic patterns of a job, when a version is created and while it runs.

use std::collections::BTreeSet;

use streamgauge_common::regexp::RegexBudget;
use streamgauge_logical_plan::declaration::{Declaration, INPUTS_MAX, StoredJob};
use streamgauge_logical_plan::logical::{ChangelogMode, Scan};

use super::rebind;
use crate::catalogue::{Definition, SourceTopic, writer_of};
use crate::changelog::{Changelog, is_table};

/// True if a bound job has a topic pattern.
pub fn has_patterns(job: &StoredJob) -> bool {
    !job.bindings.patterns.is_empty()
}

/// A message for the user if one of a bound job's patterns matches no topic yet.
pub fn unmatched_pattern(job: &StoredJob) -> Option<String> {
    let mut patterns = job.bindings.patterns.iter();
    let (pattern, _) = patterns.find(|(_, topics)| topics.is_empty())?;
    Some(format!(
        "the pattern '{pattern}' matches no topic yet; it must match a whole name"
    ))
}

/// The topics that a pattern of a bound job matches, but is not bound to.
pub fn unread_topics<'t>(
    job: &Declaration,
    topics: impl Iterator<Item = &'t str> + Clone,
    find: &impl Fn(&str) -> SourceTopic,
) -> BTreeSet<String> {
    let unread = unread_by_pattern(job, topics, find).into_iter();
    unread.flat_map(|(_, topics)| topics).collect()
}

/// Binds as many newly matching `topics` to a job as it can read without losing its state.
pub fn discover(
    job: &Declaration,
    topics: &[String],
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<StoredJob, String> {
    let mut bindings = job.bindings.clone();
    let (mut inputs, mut has_first_match) = (job.sources().count(), false);
    for (pattern, mut unread) in unread_by_pattern(job, topics.iter().map(String::as_str), find) {
        let scans = scans_of(job, &pattern);
        let is_first_match = bindings.patterns.get(&pattern).is_none_or(Vec::is_empty);
        // A pattern's first topic replaces its placeholder input, so do not count the placeholder.
        inputs -= scans.len() * usize::from(is_first_match);
        unread.retain(|topic| is_first_match || is_stream(&scans, topic, find));
        unread.truncate(INPUTS_MAX.saturating_sub(inputs) / scans.len().max(1));
        inputs += scans.len() * unread.len();
        if is_first_match {
            has_first_match = true;
            bindings.patterns.insert(pattern, unread);
        } else {
            let pairs = unread.into_iter().map(|topic| (pattern.clone(), topic));
            bindings.discovered.extend(pairs);
        }
    }
    let mut stored = job.stored().with_bindings(bindings);
    // Rebinding is safe: the job was waiting for a first match, so it has no state.
    if has_first_match {
        stored = rebind(&stored, find)?;
    }
    let definition = Definition::of(&stored);
    definition.declaration().map_err(|it| it.to_string())?;
    Ok(stored)
}

/// Returns a warning for each pattern that matches topics which the job does not read. The warning
/// omits their names, since its reader may not be authorized to see them.
pub fn pattern_warnings<'t>(
    job: &Declaration,
    topics: impl Iterator<Item = &'t str> + Clone,
    find: &impl Fn(&str) -> SourceTopic,
) -> Vec<String> {
    let warning = |(pattern, unread): (String, Vec<String>)| {
        let scans = scans_of(job, &pattern);
        let reason = if job.sources().count() + scans.len() > INPUTS_MAX {
            format!("a job reads at most {INPUTS_MAX} topics, so narrow the pattern")
        } else if unread.iter().all(|topic| is_stream(&scans, topic, find)) {
            "check that the job's owner may read them, and that its outputs do not feed them"
                .to_owned()
        } else {
            format!(
                "a running job does not add changelogs; to include them: streamgauge job reset {} \
                 --from earliest",
                job.topic
            )
        };
        format!(
            "the pattern '{pattern}' also matches topics that the job does not read ({}); {reason}",
            unread.len()
        )
    };
    let unread = unread_by_pattern(job, topics, find).into_iter();
    unread.map(warning).collect()
}

fn unread_by_pattern<'t>(
    job: &Declaration,
    topics: impl Iterator<Item = &'t str> + Clone,
    find: &impl Fn(&str) -> SourceTopic,
) -> Vec<(String, Vec<String>)> {
    let bindings = &job.bindings;
    let unread = bindings.patterns.keys().filter_map(|pattern| {
        let mut matched = matching(job, pattern, topics.clone(), find).ok()?;
        matched.retain(|topic| !bindings.has_topic(pattern, topic));
        (!matched.is_empty()).then(|| (pattern.clone(), matched))
    });
    unread.collect()
}

fn scans_of<'j>(job: &'j Declaration, pattern: &str) -> Vec<&'j Scan> {
    let scans = job.tree.iter().flat_map(|tree| tree.root.scans());
    let has_pattern = |scan: &&Scan| scan.topic_pattern.iter().any(|it| it.text == pattern);
    scans.filter(has_pattern).collect()
}

/// True if the scans would read the topic as an append-only stream. A changelog needs an extra
/// operator, which would renumber the state of the other operators.
fn is_stream(scans: &[&Scan], topic: &str, find: &impl Fn(&str) -> SourceTopic) -> bool {
    let has_upserts = is_table(topic, find) || Changelog::of(topic, find).is_some();
    scans.iter().all(|scan| {
        scan.changelog == ChangelogMode::Append && (scan.is_changelog_declared || !has_upserts)
    })
}

/// The topics whose whole names match `pattern`, sorted, except those that would form a cycle.
pub(super) fn matching<'t>(
    job: &Declaration,
    pattern: &str,
    topics: impl Iterator<Item = &'t str>,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<Vec<String>, String> {
    let regex = RegexBudget::for_declaration().compile(&format!("^(?:{pattern})$"))?;
    let sides = || job.late.iter().chain(&job.dead_letter);
    let is_own = |topic: &str| topic == job.topic || sides().any(|side| side.topic == topic);
    let is_internal = |topic: &str| topic.starts_with("__") || topic == "_schemas";
    let matched = topics.filter(|it| !is_internal(it) && !is_own(it) && regex.is_match(it));
    let matched = matched.filter(|topic| !is_made_from(topic, &is_own, find));
    let mut matched = Vec::from_iter(matched.map(str::to_owned));
    matched.sort();
    Ok(matched)
}

/// True if a chain of jobs leads from one of the `outputs` to the topic.
fn is_made_from(
    topic: &str,
    outputs: &impl Fn(&str) -> bool,
    find: &impl Fn(&str) -> SourceTopic,
) -> bool {
    let (mut open, mut seen) = (vec![topic.to_owned()], BTreeSet::new());
    while let Some(topic) = open.pop() {
        if outputs(&topic) {
            return true;
        }
        if let Some(writer) = writer_of(&find(&topic))
            && seen.insert(topic)
            && let Some(job) = writer.job()
        {
            open.extend(job.sources().map(|source| source.topic.clone()));
        }
    }
    false
}
