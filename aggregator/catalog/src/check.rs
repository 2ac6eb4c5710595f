//! Checks the topic config `aggregation` before it is accepted.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_logical_plan::declaration::{Declaration, StoredJob};
use streamgauge_logical_plan::migrate::as_written;
use streamgauge_physical_plan::alert::rule_title;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::plan::alerts::compile_rules_over;

pub use crate::catalogue::SourceTopic;
use crate::catalogue::{self, Definition, plan_of, writer_of};
use crate::change::{Change, check_change};
pub use crate::changelog::source_warnings;
use crate::changelog::upserts_of;
pub use crate::documents::CompileFailure;
use crate::documents::{FILE_NAME, in_lines};
pub use crate::growth::state_warnings;
use crate::parallelism::{fits_layout_of, laid_out};

pub use streamgauge_physical_plan::plan::alerts::{check_rules_among, compile_rules};

/// The most jobs to follow along a chain. The limit is needed since earlier releases accepted
/// cycles.
pub const CHAIN_JOBS_MAX: u32 = streamgauge_logical_plan::declaration::CHAIN_JOBS_MAX;

/// Checks whether the declaration of `topic` may change from `old` to `new`. `partitions` is the
/// number of partitions that the topic has or will have. Empty text counts as no declaration.
/// `find` looks up the source topic of alert rules.
///
/// Call this for CreateTopics (where `old` is `None`) and for AlterConfigs. The error is meant for
/// the client. It has one line for each error in the text, with line and column in the
/// declaration and the field.
pub fn check_aggregation(
    topic: &str,
    old: Option<&StoredJob>,
    new: Option<&str>,
    partitions: i32,
    find: impl Fn(&str) -> SourceTopic,
) -> Result<(), String> {
    let new = new.filter(|text| !text.trim().is_empty());
    let Some(new) = new else {
        return match old {
            None => Ok(()),
            Some(_) => Err(format!(
                "the config aggregation of '{topic}' cannot be deleted; help: `streamgauge job \
                 pause` stops the job, `streamgauge job detach` removes it and keeps the topic, \
                 and `streamgauge job delete` removes it with its results"
            )),
        };
    };
    let new = StoredJob::new(as_written(new));
    if old.is_some_and(|old| old.text == new.text) {
        return Ok(());
    }
    let has_rules = |job: &StoredJob| catalogue::declaration(job).map(|it| !it.rules.is_empty());
    if old
        .and_then(has_rules)
        .zip(has_rules(&new))
        .is_some_and(|(old, new)| old != new)
    {
        return Err(
            "rules: a topic holds either alerts or results; help: declare a new topic".to_owned(),
        );
    }
    let check_partitions = |declared: Option<i32>| match declared {
        Some(declared) if declared > partitions && old.is_some() => Ok(()),
        Some(declared) if declared != partitions => Err(format!(
            "partitions: the declaration says {declared}, but topic '{topic}' has {partitions}"
        )),
        _ => Ok(()),
    };
    let new = match compile_over(topic, &new, &find) {
        Ok(new) => new,
        Err(CompileFailure::NoSource(reason)) => {
            return match catalogue::declaration(&new) {
                // Accept a missing source: it may be created later, as for any other job.
                Some(new) if find(&new.from.topic) == SourceTopic::Missing => {
                    check_partitions(new.partitions)
                }
                _ => Err(reason),
            };
        }
        Err(failure) => return Err(failure.to_string()),
    };
    check_partitions(new.partitions)?;
    // An old declaration that does not compile has never run, so any new one may replace it.
    let Some(old) = old.and_then(|old| compile_over(topic, old, &find).ok()) else {
        return Ok(());
    };
    match check_change(&old, &new) {
        Change::None | Change::Compatible | Change::NeedsFreshState(_) => Ok(()),
        Change::Refused(reason) => Err(reason),
    }
}

/// Lists the parts of a declaration whose change from `old` to `new` requires a new version.
/// `partitions` is the topic's current partition count.
pub fn parts_for_new_version(
    topic: &str,
    old: &StoredJob,
    new: &StoredJob,
    partitions: i32,
) -> Vec<String> {
    let mut parts = match (compile(topic, old), compile(topic, new)) {
        (Ok(old), Ok(new)) => match check_change(&old, &new) {
            Change::NeedsFreshState(parts) => parts,
            _ => Vec::new(),
        },
        // Alert rules change in place, as long as they are evaluated on the same topic.
        (Err(_), Err(_)) if source_topic(old) == source_topic(new) => Vec::new(),
        (Err(_), Err(_)) => vec!["from.topic".to_owned()],
        _ => vec!["the declaration".to_owned()],
    };
    parts.retain(|part| part != "partitions");
    if parts.is_empty() && !fits_layout_of(old, new) {
        parts.push("the stages".to_owned());
    }
    if catalogue::declaration(new).is_some_and(|new| new.partitions > Some(partitions)) {
        parts.push("partitions".to_owned());
    }
    parts
}

/// Fails unless a new version can take over from `old` without reading earlier records.
pub fn check_handover(topic: &str, old: &StoredJob, new: &StoredJob) -> Result<(), String> {
    let (old, new) = (compile(topic, old), compile(topic, new));
    let cause = if old.is_ok_and(|old| old.maintains_table()) {
        "the rows of this table depend on all earlier records"
    } else if new.is_ok_and(|new| new.has_unbounded_state()) {
        "the new query keeps state that no window ends"
    } else {
        return Ok(());
    };
    Err(format!(
        "{cause}, so a new version cannot take over from the running one; help: to compute the \
         results anew from the records that the sources retain, use apply --from earliest, and to \
         begin without state, --from latest"
    ))
}

/// True if a reset to the declaration `new` must first delete the rows in the topic.
pub fn reset_clears<'t>(
    topic: &str,
    earlier: impl Iterator<Item = &'t StoredJob>,
    new: &'t StoredJob,
) -> bool {
    let mut all = earlier.chain([new]);
    all.any(|job| compile(topic, job).is_ok_and(|plan| plan.maintains_table()))
}

/// Checks whether a topic may get more partitions. A derived topic may not, because its groups
/// would move between partitions.
pub fn check_partition_growth(topic: &str, aggregation: Option<&str>) -> Result<(), String> {
    match aggregation {
        Some(text) if !text.trim().is_empty() => Err(format!(
            "topic '{topic}' is derived: its groups and their state would move between partitions; help: raise `partitions` in its declaration instead"
        )),
        _ => Ok(()),
    }
}

/// Compiles the declaration of a topic. `Err` has one line for each error. Alert rules need
/// [`compile_over`].
pub fn compile(topic: &str, job: impl Into<StoredJob>) -> Result<Plan, String> {
    compile_over(topic, job, |_| SourceTopic::Missing).map_err(|failure| failure.to_string())
}

/// Compiles the declaration of a topic. `find` looks up the source topic of alert rules, and then
/// the sources of the jobs that lead to it.
pub fn compile_over(
    topic: &str,
    job: impl Into<StoredJob>,
    find: impl Fn(&str) -> SourceTopic,
) -> Result<Plan, CompileFailure> {
    let definition = Definition::of(job);
    let job = definition.declaration()?;
    if job.topic != topic {
        return Err(CompileFailure::Invalid(format!(
            "{FILE_NAME}: topic: the declaration is of '{}', but this topic is '{topic}'",
            job.topic
        )));
    }
    definition.own_plan().map(Ok).unwrap_or_else(|| {
        let rules = definition.view(&find, |_| true, |find| rules_over_source(job, &find));
        Result::clone(&rules)
    })
}

/// Like [`compile_over`], for stored rules whose source may have changed. Skips the rules and
/// annotations that no longer match the source's results, provided that one rule remains.
pub fn compile_skipping_rules(
    topic: &str,
    job: &StoredJob,
    find: impl Fn(&str) -> SourceTopic,
) -> Result<Plan, CompileFailure> {
    let failure = match compile_over(topic, job, &find) {
        Err(failure @ CompileFailure::Invalid(_)) => failure,
        compiled => return compiled,
    };
    let mut declaration = parse(job)?;
    if declaration.rules.is_empty() || declaration.topic != topic {
        return Err(failure);
    }
    let SourceTopic::Derived(source) = find(&declaration.from.topic) else {
        return Err(failure);
    };
    let skipped = remove_misfits(&mut declaration, &parse(&source)?, &find);
    if declaration.rules.is_empty() {
        return Err(failure);
    }
    let mut plan = rules_over_source(&declaration, &find)?;
    if let Some(rules) = &mut plan.rules {
        Arc::make_mut(rules).skipped = skipped;
    }
    Ok(plan)
}

/// Removes the rules and annotations that are invalid for the results of `source`. Returns the
/// title of each removed rule, with the reason. `find` looks up the topics that `source` reads.
pub fn remove_misfits(
    alerts: &mut Declaration,
    source: &Declaration,
    find: &impl Fn(&str) -> SourceTopic,
) -> BTreeMap<String, String> {
    let (mut fitting, mut removed) = (Vec::new(), BTreeMap::new());
    let titles = Vec::from_iter(alerts.rules.iter().map(|rule| rule_title(alerts, rule)));
    for (mut rule, title) in std::mem::take(&mut alerts.rules).into_iter().zip(titles) {
        alerts.rules = vec![rule.clone()];
        let mut diagnostics = rules_plan(alerts, source, find).err().unwrap_or_default();
        let annotations = format!("rules.{}.annotations.", rule.alert.text);
        diagnostics.retain(|diagnostic| {
            let annotation = diagnostic.field.strip_prefix(&annotations);
            annotation.is_none_or(|name| rule.annotations.shift_remove(name).is_none())
        });
        match diagnostics.into_iter().next() {
            Some(diagnostic) => drop(removed.insert(title, diagnostic.reason)),
            None => fitting.push(rule),
        }
    }
    alerts.rules = fitting;
    removed
}

fn rules_over_source(
    declaration: &Declaration,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<Plan, CompileFailure> {
    let source = &declaration.from.topic;
    let writer = match find(source) {
        SourceTopic::Derived(job) => Definition::of(job),
        SourceTopic::Plain | SourceTopic::Compacted => {
            return Err(CompileFailure::NoSource(format!(
                "no job writes topic '{source}', and rules are evaluated only on a job's results; \
                 help: declare a job that aggregates '{source}', and name its topic in from.topic"
            )));
        }
        SourceTopic::Missing => {
            return Err(CompileFailure::NoSource(format!(
                "source topic '{source}' does not exist; help: apply the declaration that creates \
                 it"
            )));
        }
    };
    let of_source = |failure| {
        CompileFailure::NoSource(format!(
            "the declaration of source topic '{source}' has errors: {failure}"
        ))
    };
    let made_by = writer.declaration().map_err(of_source)?;
    let exists = |topic: &str| find(topic) != SourceTopic::Missing;
    if let Some(missing) = writer.plan().and_then(|it| it.unknown_results(exists)) {
        return Err(CompileFailure::NoSource(format!(
            "'{source}' reads the results in '{missing}', which does not exist; help: apply the \
             declaration that creates it"
        )));
    }
    rules_plan(declaration, made_by, find).map_err(|diagnostics| in_lines(&diagnostics))
}

/// Compiles alert rules over the results of `source`. `find` looks up its upstream topics.
pub fn rules_plan(
    alerts: &Declaration,
    source: &Declaration,
    find: &impl Fn(&str) -> SourceTopic,
) -> Result<Plan, Vec<Diagnostic>> {
    compile_rules_over(alerts, source, &|topic| job_of(find(topic)), || {
        let plan = plan_of(source)?;
        let disorder_ms = source_disorder_ms(&plan, find, &Cell::new(CHAIN_JOBS_MAX));
        Ok((with_stored_layout(&plan, source), disorder_ms))
    })
}

/// The plan with which charts and PromQL read a job's results. It presents the job's key as
/// `group_by`, and must not be run. An error explains why the rows are not time series, and what to
/// add.
pub fn series_plan(job: &Declaration, find: &impl Fn(&str) -> SourceTopic) -> Result<Plan, String> {
    let plan = plan_of(job).map_err(|diagnostics| in_lines(&diagnostics).to_string())?;
    with_stored_layout(&plan, job).into_series(job, &|topic| job_of(find(topic)))
}

/// Applies the job's stored layout to `plan`. The layout determines whether several tasks write the
/// rows of a series to one partition.
fn with_stored_layout(plan: &Plan, job: &Declaration) -> Plan {
    let laid_out = plan
        .writes_records()
        .then(|| laid_out(plan.clone(), &job.stored()).ok());
    laid_out.flatten().unwrap_or_else(|| plan.clone())
}

fn job_of(topic: SourceTopic) -> Option<(Arc<Declaration>, Arc<Plan>)> {
    let writer = writer_of(&topic)?;
    writer.job().cloned().zip(writer.plan().cloned())
}

/// Compiles a job without rules so that it applies the revisions of its source, if there are any.
pub fn plan_over(
    declaration: &Declaration,
    find: impl Fn(&str) -> SourceTopic,
) -> Result<Plan, Vec<Diagnostic>> {
    let plan = Plan::compile(declaration)?;
    let upserts = upserts_of(&plan, &find);
    Ok(plan.with_upserts(upserts))
}

/// The maximum out-of-orderness of the upstream results that a job reads; see
/// [`Plan::result_disorder_ms`].
fn source_disorder_ms(
    plan: &Plan,
    find: &impl Fn(&str) -> SourceTopic,
    jobs_left: &Cell<u32>,
) -> i64 {
    let of_source = |source: &str| {
        let writer = writer_of(&find(source))?;
        let made_by = writer.plan()?;
        Some(made_by.result_disorder_ms(source_disorder_ms(made_by, find, jobs_left)))
    };
    // With joins the chain branches into a tree, so all branches share the `jobs_left` budget.
    let take_job = |_: &&str| jobs_left.replace(jobs_left.get().saturating_sub(1)) > 0;
    plan.chained_topics()
        .take_while(take_job)
        .filter_map(of_source)
        .max()
        .unwrap_or(0)
}

/// The topic that a declaration reads; `None` if the declaration has errors.
pub fn source_topic(job: &StoredJob) -> Option<String> {
    Some(catalogue::declaration(job)?.from.topic.clone())
}

/// Parses the topic config `aggregation` into a declaration.
pub fn parse(job: impl Into<StoredJob>) -> Result<Declaration, CompileFailure> {
    Ok(Declaration::clone(Definition::of(job).declaration()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "topic: t\npartitions: 2\nfrom: { topic: s }\ntime: record\ngroup_by: [a]\nwindow: { tumbling: 1m }\naggregate: { n: count(*) }\n";

    fn check(topic: &str, old: Option<&str>, new: Option<&str>, count: i32) -> Result<(), String> {
        check_aggregation(
            topic,
            old.map(StoredJob::new).as_ref(),
            new,
            count,
            |source| match source {
                "t" => SourceTopic::of(Some(TEXT)),
                "s" => SourceTopic::Plain,
                _ => SourceTopic::Missing,
            },
        )
    }

    #[test]
    fn a_good_declaration_is_taken() {
        assert_eq!(check("t", None, Some(TEXT), 2), Ok(()));
        assert_eq!(check("t", None, Some(" "), 2), Ok(()));
        assert_eq!(check("t", None, None, 2), Ok(()));
        assert_eq!(check("t", Some(TEXT), Some(TEXT), 2), Ok(()));
    }

    #[test]
    fn errors_come_back_with_line_and_field() {
        let error =
            |from: &str, to: &str| check("t", None, Some(&TEXT.replace(from, to)), 2).unwrap_err();
        let unknown = error("from:", "frm:");
        assert!(unknown.contains("aggregation:3:1: frm"), "{unknown}");
        let call = error("count(*)", "cuont(*)");
        assert!(call.contains("aggregation:7:"), "{call}");
        let error = check("u", None, Some(TEXT), 2).unwrap_err();
        assert!(error.contains("'t'") && error.contains("'u'"), "{error}");
        let error = check("t", None, Some(TEXT), 3).unwrap_err();
        assert!(error.contains("partitions"), "{error}");
    }

    #[test]
    fn a_running_job_takes_changes_but_keeps_its_declaration_and_partitions() {
        let later = TEXT.replace("time: record", "time: { max_out_of_orderness: 5s }");
        assert_eq!(check("t", Some(TEXT), Some(&later), 2), Ok(()));
        let other = TEXT.replace("[a]", "[b]");
        assert_eq!(check("t", Some(TEXT), Some(&other), 2), Ok(()));
        let with = |partitions| check("t", Some(TEXT), Some(&TEXT.replace('2', partitions)), 2);
        assert!(with("3").is_ok() && with("1").is_err());
        assert!(check("t", Some(TEXT), None, 2).is_err());
        assert!(check_partition_growth("t", Some(TEXT)).is_err());
        assert_eq!(check_partition_growth("t", None), Ok(()));
    }

    #[test]
    fn a_job_of_the_first_release_keeps_its_windows_its_keys_and_its_columns() {
        let counted = TEXT.replace("n:", "revision:").replace("1m", "1w");
        let old = streamgauge_logical_plan::migrate::of_first_release(&counted);
        let plan = compile("t", &old).unwrap();
        assert!(plan.keeps_latest_only() && !plan.reports_by_clock());
        let in_hours = compile("t", TEXT.replace("1m", "168h")).unwrap();
        assert_eq!(plan.window, in_hours.window);
        assert!(compile("t", &counted).is_err());
        let find = |_: &str| SourceTopic::Plain;
        assert_eq!(
            check_aggregation("t", Some(&old), Some(&old.text), 2, find),
            Ok(())
        );
    }

    #[test]
    fn rules_are_checked_against_the_results_that_they_are_evaluated_on() {
        let rules = |source: &str, expr: &str| {
            let text = format!(
                "topic: u\nfrom: {{ topic: {source} }}\nrules: [{{ alert: Low, expr: {expr} }}]\n"
            );
            check("u", None, Some(&text), 2)
        };
        assert_eq!(rules("t", "n < 5"), Ok(()));
        assert_eq!(rules("later", "n < 5"), Ok(()), "it may still be created");
        for (source, expr, parts) in [
            (
                "t",
                "m < 5",
                &["rules.Low.expr", "no column 'm'", "a, n"][..],
            ),
            ("s", "n < 5", &["no job writes topic 's'"]),
            (
                "later",
                "n <",
                &["rules.Low.expr", "is not an SQL expression"],
            ),
        ] {
            let error = rules(source, expr).unwrap_err();
            for part in parts {
                assert!(error.contains(part), "{source} {expr}: {error}");
            }
        }
    }

    #[test]
    fn partitions_are_checked_even_while_the_results_are_missing() {
        let text = "topic: u\npartitions: 3\nfrom: { topic: later }\n\
                    rules: [{ alert: Low, expr: n < 5 }]\n";
        assert_eq!(check("u", None, Some(text), 3), Ok(()));
        let error = check("u", None, Some(text), 2).unwrap_err();
        assert!(error.starts_with("partitions: "), "{error}");
    }

    /// Results of hours lie as far behind as those of the minutes that they are made of.
    #[test]
    fn rules_wait_for_the_revisions_of_all_jobs_before_them() {
        let hours = "topic: hours\nfrom: { topic: minutes }\ntime: record\n\
                     window: { tumbling: 1h }\naggregate: { n: sum(n) }\n";
        let minutes = |lateness: &str| {
            format!(
                "topic: minutes\nfrom: {{ topic: s }}\ntime: record\nwindow: {{ tumbling: 1m }}\n\
                 allowed_lateness: {lateness}\naggregate: {{ n: count(*) }}\n"
            )
        };
        let rules = "topic: u\nfrom: { topic: hours }\nrules: [{ alert: Low, expr: n < 5 }]\n";
        let lateness_ms = |of_minutes: &str| {
            let minutes = minutes(of_minutes);
            let plan = compile_over("u", rules, |topic| match topic {
                "hours" => SourceTopic::of(Some(hours)),
                "minutes" => SourceTopic::of(Some(&minutes)),
                _ => SourceTopic::Plain,
            });
            plan.unwrap().allowed_lateness_ms
        };
        let more_ms = lateness_ms("6h") - lateness_ms("2h");
        assert_eq!(more_ms, 4 * 3_600_000);
    }
}
