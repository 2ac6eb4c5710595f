//! Decides when a rule raises `ResultsIncomplete`: one of its jobs drops late records, though
//! not so many that the rule is blind.

use std::sync::Arc;

use serde_json::json;
use streamgauge_jobs::status::{JobSummary, LateShare};
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_physical_plan::alert::rule_title;

use super::{Cause, Fault, Finding, RULE, SEE, fired, is_news, resolved};
use crate::alert::Change;

const NAME: &str = "ResultsIncomplete";
const EXPR: &str = "late_records > 0";
/// For a job that declares a lateness bound, the alert fires at one late record in this many, and
/// resolves below half that rate.
const RECORDS_PER_LATE: u64 = 100;

/// True for a change of `ResultsIncomplete`, but not of a user's rule with the same name.
pub(super) fn is_its(change: &Change) -> bool {
    change.alert == NAME && change.expr == EXPR
}

/// The `ResultsIncomplete` changes to write. Rules that have one of `faults` are skipped.
pub(super) fn decide(
    declaration: &Declaration,
    chain: &[&JobSummary],
    faults: &[Fault],
    mut firing: Vec<&Arc<Change>>,
    now_ms: i64,
) -> Vec<Change> {
    let mut changes = Vec::new();
    for rule in declaration.rules.iter().filter(|_| declaration.blind_alert) {
        let title = rule_title(declaration, rule);
        let mut labels = super::labels(declaration, rule);
        // Label with the title, since rules with the same name may differ only in their severity.
        labels.extend([
            ("severity".to_owned(), "info".to_owned()),
            (RULE.to_owned(), title.clone()),
        ]);
        let before = firing.extract_if(.., |it| it.labels == labels).next();
        if faults.iter().any(|it| it.title == title) {
            continue;
        }
        let Some((job, share)) = lossy_job(chain, before.is_some()) else {
            let summary = format!("Rule {title} reads complete results again");
            changes.extend(before.map(|it| resolved(it, summary, "no recent losses", now_ms)));
            continue;
        };
        let (late, records) = (share.late, share.records);
        let found = Finding {
            values: vec![("late_records", json!(late)), ("records", json!(records))],
            ..Finding::new(job, Cause::UnusableRecords, String::new())
        };
        let summary = format!(
            "Rule {title} reads incomplete results: job {job} drops late records (at least {late} \
             of {records} within an hour){SEE}{job}"
        );
        let change = Change {
            alert: NAME.to_owned(),
            expr: EXPR.to_owned(),
            labels,
            annotations: [("summary".to_owned(), summary)].into(),
            group: [(RULE.to_owned(), title)].into(),
            ..fired(declaration, rule, &found, before.map(Arc::as_ref), now_ms)
        };
        if before.is_none_or(|before| is_news(before, &change)) {
            changes.push(change);
        }
    }
    let summary = || "The rule's results are no longer reported as incomplete".to_owned();
    changes.extend(
        firing
            .into_iter()
            .map(|it| resolved(it, summary(), super::WITHDRAWN, now_ms)),
    );
    changes
}

fn lossy_job<'j>(chain: &[&'j JobSummary], is_firing: bool) -> Option<(&'j str, LateShare)> {
    chain.iter().rev().find_map(|job| {
        let progress = job.progress.as_ref()?;
        let share = progress.recently_late?;
        let records_max = share
            .late
            .saturating_mul(RECORDS_PER_LATE << u8::from(is_firing));
        (!progress.tolerates_late_records || share.records <= records_max)
            .then_some((&*job.topic, share))
    })
}
