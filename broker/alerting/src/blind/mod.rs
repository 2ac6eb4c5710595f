//! Decides when a rule raises the alert `RuleBlind`, and when that alert resolves.
//!
//! A rule is blind while an upstream job is not up to date ([`monitor`]), has missed input, lacks
//! one of its [`columns`] or cannot use most of its records, and while the rule itself cannot be
//! evaluated, or has no value for one of its groups. The alert resolves only once all these jobs
//! are known to be healthy. If a job has just restarted, or its broker does not respond, its health
//! is unknown and the alert does not change; see also [`causes`].
//!
//! The alert is an ordinary record of the rule's alert topic:
//!
//! ```text
//! key    {"alert":"RuleBlind","rule":"ManyErrors"}
//! value  {"alert":"RuleBlind","state":"firing","source":"<the job at fault>",
//!         "labels":{"rule":"ManyErrors","topic":"<the alert topic>","severity":"page"}, …}
//! ```

mod causes;
mod columns;
mod incomplete;
mod monitor;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use serde_json::{Map, Value, json};
use streamgauge_cluster::built_in_alert;
use streamgauge_common::blindness::Cause;
use streamgauge_diagnostics::{InputHealth, rule_error_summary};
use streamgauge_jobs::status::{Blindness, JobSummary};
use streamgauge_logical_plan::declaration::{Declaration, Rule};
use streamgauge_physical_plan::alert::rule_title;

use super::alert::{ALERT, Change, State, bounds};
pub(crate) use causes::Causes;
pub(crate) use columns::Plans;
use monitor::Pace;
pub(crate) use monitor::{Monitor, chain};

const NAME: &str = "RuleBlind";
/// The alert's `expr` for each kind of cause. The first covers all causes that a job reports in its
/// status.
const EXPRS: [(Cause, &str); 6] = [
    (Cause::UnusableRecords, "lost_share > 0.5"),
    (Cause::MissedInput, "missed_records > 0"),
    (Cause::Behind, "not evaluated up to now"),
    (Cause::Misfit, "does not fit the results"),
    (Cause::FailingRule, "fails on the results"),
    (Cause::NoValue, "has no value for some groups"),
];
/// The parts of a firing alert's summary before and after the reason.
const IS_BLIND: &str = " is blind: ";
const SEE: &str = ". See: streamgauge job describe ";
/// The label, and the member of the key, with the name of the blind rule.
pub const RULE: &str = "rule";
/// The interval at which a firing alert is written again, as for the alerts of rules.
const REPEAT_AFTER_MS: i64 = 3_600_000;
const REASON_BYTES_MAX: usize = 1_024;
/// The `reason` of an alert that ends because its cause has passed.
pub(crate) const RECOVERED: &str = "the rule is evaluated again";
const WITHDRAWN: &str = "the rule was changed or taken away, or blind_alert is off";

/// The jobs of the cluster, by their topics.
pub type Jobs = BTreeMap<String, JobSummary>;

/// The reason why a rule is blind, or is not known to be healthy.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Fault {
    /// The alert topic.
    pub topic: String,
    pub rule: String,
    /// The rule's name, with its labels if another rule of the topic has that name.
    pub title: String,
    /// The job at fault.
    pub job: String,
    pub reason: String,
    /// True if the rule is blind. False while the fault may be transient, like a restart or a
    /// backfill.
    pub is_blind: bool,
    /// The alert as it would be written now.
    #[serde(skip)]
    pub(crate) alert: Option<Change>,
}

impl Fault {
    pub(crate) fn doubt(topic: &str, rule: &str, job: &str, reason: &str) -> Fault {
        Fault {
            topic: topic.to_owned(),
            rule: rule.to_owned(),
            title: rule.to_owned(),
            job: job.to_owned(),
            reason: bounds::truncated(reason, REASON_BYTES_MAX),
            is_blind: false,
            alert: None,
        }
    }
}

/// The outcome for the rules of one alert topic.
#[derive(Debug, Default)]
pub(crate) struct Assessment {
    /// The alert changes to write to the topic.
    pub changes: Vec<Change>,
    /// The faults of all rules, including those with `blind_alert: false`.
    pub faults: Vec<Fault>,
}

/// Why a rule is blind.
struct Finding<'j> {
    job: &'j str,
    cause: Cause,
    reason: String,
    /// The alert's `values`. The first is also its `value`.
    values: Vec<(&'static str, Value)>,
}

impl<'j> Finding<'j> {
    fn new(job: &'j str, cause: Cause, reason: String) -> Self {
        Finding {
            job,
            cause,
            reason,
            values: Vec::new(),
        }
    }
}

/// True for a change of `RuleBlind`, but not of a user's rule with the same name.
pub fn is_blind_alert(change: &Change) -> bool {
    change.alert == NAME && cause_of(change).is_some()
}

fn cause_of(change: &Change) -> Option<Cause> {
    EXPRS.iter().find(|it| it.1 == change.expr).map(|it| it.0)
}

/// True for the alerts that the notifier raises about a rule: `RuleBlind` and `ResultsIncomplete`.
pub fn is_about_rule(change: &Change) -> bool {
    is_blind_alert(change) || incomplete::is_its(change)
}

/// The changes to write to the alert topic of `declaration`, based on a single observation of the
/// jobs, and so not on their progress over time. `firing` has the topic's firing blind alerts.
pub fn decide(
    declaration: &Declaration,
    jobs: &Jobs,
    firing: &[Arc<Change>],
    now_ms: i64,
) -> Vec<Change> {
    let mut monitor = Monitor::default();
    monitor.observe(jobs, 0);
    assess(&monitor, declaration, jobs, firing, now_ms).changes
}

/// Like [`decide`], with a monitor that has just observed `jobs`. `now_ms` is by the wall clock.
pub(crate) fn assess(
    monitor: &Monitor,
    declaration: &Declaration,
    jobs: &Jobs,
    firing: &[Arc<Change>],
    now_ms: i64,
) -> Assessment {
    let (topic, chain) = (&declaration.topic, chain(&declaration.topic, jobs));
    let mut assessment = Assessment::default();
    let (of_losses, mut left): (Vec<_>, Vec<_>) =
        firing.iter().partition(|it| incomplete::is_its(it));
    for rule in &declaration.rules {
        let (name, labels) = (&rule.alert.text, labels(declaration, rule));
        let is_its = |before: &mut &Arc<Change>| declaration.blind_alert && before.labels == labels;
        let before = left.extract_if(.., is_its).next().map(Arc::as_ref);
        let title = rule_title(declaration, rule);
        let fault = |job: &str, reason: &str| Fault {
            title: title.clone(),
            ..Fault::doubt(topic, name, job, reason)
        };
        let needed = monitor.needed_fields.get(&(topic.clone(), title.clone()));
        let seen = Vec::from_iter(chain.iter().map(|job| columns::as_needed(job, needed)));
        let chain = Vec::from_iter(seen.iter().map(|job| &**job));
        let open = Causes::open(before, &chain);
        // Blame the most upstream faulty job, since the jobs downstream wait for it.
        let of_jobs = chain.iter().rev().find_map(|job| find_in_job(monitor, job));
        if let Some(found) = of_jobs.or_else(|| find_in_rule(chain.first()?, &title)) {
            let mut change = fired(declaration, rule, &found, before, now_ms);
            open.write_to(&mut change);
            if declaration.blind_alert && before.is_none_or(|before| is_news(before, &change)) {
                assessment.changes.push(change.clone());
            }
            assessment.faults.push(Fault {
                is_blind: true,
                alert: Some(change),
                ..fault(found.job, &found.reason)
            });
            continue;
        }
        let doubt = doubt(monitor, &chain).map(|(job, reason)| fault(job, &reason));
        let of_causes = open.first().map(|(job, cause)| {
            let reason = format!("job {job} is not yet known to have recovered from {cause}");
            fault(job, &reason)
        });
        let doubt = doubt.or(of_causes);
        match before {
            Some(before) if doubt.is_none() && has_recovered(monitor, &chain, before) => {
                let summary = format!(
                    "Rule {title} is evaluated again (before: {})",
                    reason_of(before)
                );
                assessment
                    .changes
                    .push(resolved(before, summary, RECOVERED, now_ms));
            }
            Some(before) => {
                let reason = format!("job {} is not yet known to have recovered", before.source);
                assessment.faults.push(Fault {
                    is_blind: true,
                    ..doubt.unwrap_or_else(|| fault(&before.source, &reason))
                });
            }
            None => {
                let error = rule_error_summary(&title);
                let mut warnings = chain.iter().take(1).flat_map(|own| &own.warnings);
                let has_error = warnings.any(|warning| warning.summary == error);
                let of_error = has_error.then(|| fault(topic, &error));
                assessment.faults.extend(doubt.or(of_error));
            }
        }
    }
    assessment.changes.extend(left.into_iter().map(|before| {
        let rule = before.label(RULE).unwrap_or_default();
        let summary = format!("Rule {rule} is no longer reported as blind");
        resolved(before, summary, WITHDRAWN, now_ms)
    }));
    let of_losses = incomplete::decide(declaration, &chain, &assessment.faults, of_losses, now_ms);
    assessment.changes.extend(of_losses);
    assessment
}

fn find_in_job<'j>(monitor: &Monitor, job: &'j JobSummary) -> Option<Finding<'j>> {
    let (name, missed) = (&job.topic, job.missed_records);
    if let Some(Pace::Behind(reason)) = monitor.pace(name) {
        return Some(Finding::new(name, Cause::Behind, reason.clone()));
    }
    if Cause::MissedInput.is_reached(missed, 0) {
        let reason = format!(
            "job {name} has missed {missed} records of its input (to accept the gap: \
             streamgauge job accept-gap {name})"
        );
        return Some(Finding {
            values: vec![("missed_records", json!(missed))],
            ..Finding::new(name, Cause::MissedInput, reason)
        });
    }
    if let Some(reason) = monitor.misfits.get(name) {
        return Some(Finding::new(name, Cause::Misfit, reason.clone()));
    }
    let Blindness { fates, text } =
        (job.blindness.as_ref()).filter(|_| job.input_health == InputHealth::Blind)?;
    let percent = fates.lost().saturating_mul(100) / fates.records.max(1);
    let groups = job.progress.as_ref().map_or(&[][..], |it| &it.blind_groups);
    let reason = with_groups(format!("in job {name}, {text}"), groups);
    Some(Finding {
        values: vec![
            ("lost_share", json!(percent as f64 / 100.0)),
            ("records", json!(fates.records)),
            ("unreadable", json!(fates.unreadable)),
            ("late", json!(fates.late)),
        ],
        ..Finding::new(name, Cause::UnusableRecords, reason)
    })
}

fn find_in_rule<'j>(own: &'j JobSummary, rule: &str) -> Option<Finding<'j>> {
    let (progress, source) = (own.progress.as_ref()?, &own.source_topic);
    if let Some(cause) = progress.skipped_rules.get(rule) {
        let reason = format!("it does not fit the results of job {source}: {cause}");
        return Some(Finding::new(&own.topic, Cause::Misfit, reason));
    }
    if progress.failing_rules.iter().flatten().any(|it| it == rule) {
        let reason = format!("it fails on the recent results of job {source}");
        return Some(Finding::new(&own.topic, Cause::FailingRule, reason));
    }
    let blind = progress.blind_rules.as_ref()?.get(rule)?;
    let reason = with_groups(blind.reason.clone(), &blind.groups);
    Some(Finding::new(source, Cause::NoValue, reason))
}

/// Appends the groups, each a JSON object, to `reason`, unless all of them are empty.
fn with_groups(reason: String, groups: &[String]) -> String {
    match groups.iter().all(|it| it == "{}") {
        true => reason,
        false => format!("{reason}: {}", groups.join(", ")),
    }
}

/// The most upstream job that is not known to be healthy, with the reason.
fn doubt<'j>(monitor: &Monitor, chain: &[&'j JobSummary]) -> Option<(&'j str, String)> {
    chain.iter().rev().find_map(|job| {
        let name = job.topic.as_str();
        match monitor.pace(name)? {
            Pace::Behind(reason) | Pace::Doubtful(reason) => Some((name, reason.clone())),
            Pace::Current { .. } => {
                let own = job.blindness.as_ref().map(|it| it.text.clone());
                let text = own.or_else(|| ahead_of_source(job, chain))?;
                Some((name, format!("in job {name}, {text}")))
            }
        }
    })
}

/// Returns a message if a job's watermark is too far ahead of its source job's. That happens when a
/// reset moves the source's watermark back from the future, since downstream jobs keep theirs.
fn ahead_of_source(job: &JobSummary, chain: &[&JobSummary]) -> Option<String> {
    let ahead_ms = |job: &JobSummary| job.watermark_delay_ms.unwrap_or(0).saturating_neg().max(0);
    let source = chain.iter().find(|it| it.topic == job.source_topic)?;
    // Allow for the source's expected delay: an early result has its window's end as its time.
    let explained_ms = source.progress.as_ref()?.expected_delay_ms;
    let excess_ms = ahead_ms(job).saturating_sub(ahead_ms(source));
    (excess_ms > explained_ms).then(|| {
        let source = &source.topic;
        format!("the watermark is in the future, so the next results of job {source} will be late")
    })
}

/// True if there is evidence against the cause of an alert. A restart, which clears a job's
/// statistics on recent records, is not evidence.
fn has_recovered(monitor: &Monitor, chain: &[&JobSummary], before: &Change) -> bool {
    let Some(own) = chain.first() else {
        return false;
    };
    let (mut jobs, progress) = (chain.iter(), own.progress.as_ref());
    match cause_of(before) {
        Some(Cause::UnusableRecords) => {
            jobs.all(|job| job.topic != before.source || job.input_health == InputHealth::Sees)
        }
        Some(Cause::NoValue) => progress.is_some_and(|it| it.blind_rules.is_some()),
        Some(Cause::FailingRule) => progress.is_some_and(|it| it.failing_rules.is_some()),
        _ => jobs.all(|job| monitor.pace(&job.topic) == Some(&Pace::Current { is_steady: true })),
    }
}

fn is_news(before: &Change, now: &Change) -> bool {
    let age_ms = now.window_end.milliseconds() - before.window_end.milliseconds();
    age_ms >= REPEAT_AFTER_MS
        || Causes::of(now).exceed(&Causes::of(before))
        || (&before.source, &before.expr, &before.notify) != (&now.source, &now.expr, &now.notify)
}

/// The blind alert's labels. They include the rule's own, so that it is routed like the rule.
fn labels(declaration: &Declaration, rule: &Rule) -> BTreeMap<String, String> {
    let own = rule.labels.iter();
    let own = own.map(|(name, value)| (name.clone(), bounds::label(&value.text)));
    let names = [
        (RULE.to_owned(), rule.alert.text.clone()),
        ("topic".to_owned(), declaration.topic.clone()),
    ];
    own.chain(names).collect()
}

fn fired(
    declaration: &Declaration,
    rule: &Rule,
    found: &Finding<'_>,
    before: Option<&Change>,
    now_ms: i64,
) -> Change {
    let (name, job, labels) = (&rule.alert.text, found.job, labels(declaration, rule));
    let reason = bounds::truncated(&found.reason, REASON_BYTES_MAX);
    let title = rule_title(declaration, rule);
    let summary = format!("Rule {title}{IS_BLIND}{reason}{SEE}{job}");
    let expr = EXPRS.iter().find(|it| it.0 == found.cause);
    let values = found.values.iter().cloned();
    Change {
        value: (found.values.first()).map_or(Value::Null, |(_, value)| value.clone()),
        values: Map::from_iter(values.map(|(name, value)| (name.to_owned(), value))),
        expr: expr.map_or("", |it| it.1).to_owned(),
        source: job.to_owned(),
        notify: rule.notify.as_ref().unwrap_or(&declaration.notify).clone(),
        group: [(RULE.to_owned(), name.clone())].into(),
        ..built_in_alert::firing(NAME, labels, summary, before, now_ms, now_ms)
    }
}

/// The reason in the summary of a firing alert.
fn reason_of(firing: &Change) -> &str {
    let summary = firing.annotations.get("summary").map_or("", String::as_str);
    let reason = summary.split_once(IS_BLIND).map_or(summary, |it| it.1);
    reason.rsplit_once(SEE).map_or(reason, |it| it.0)
}

fn resolved(before: &Change, summary: String, reason: &str, now_ms: i64) -> Change {
    Change {
        annotations: [("summary".to_owned(), summary)].into(),
        value: Value::Null,
        values: Map::new(),
        ..built_in_alert::resolved(before.clone(), Some(reason.to_owned()), now_ms)
    }
}

/// The key and the value of a change's record.
pub fn record(change: &Change, was_firing: bool) -> (String, String) {
    let key = json!({ ALERT: change.alert, RULE: change.label(RULE) });
    let before = if was_firing {
        State::Firing
    } else {
        State::Inactive
    };
    (key.to_string(), change.clone().write(before))
}
