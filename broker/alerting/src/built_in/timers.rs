//! Decides when findings fire and when their alerts resolve.
//!
//! A timer counts up while its finding holds and down while it does not, so a broker or a job that
//! fails most of the time fires even if it recovers briefly. Timers are not persisted. The set of
//! firing alerts comes from the notifier's state, so a new leader repeats none, and resolves one
//! only after it has itself observed that the finding stays absent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_cluster::built_in_alert;

use super::findings::Findings;
use super::{Key, Kind};
use crate::alert::Change;

#[derive(Debug, Clone, Default)]
pub struct Timers(BTreeMap<Key, Timer>);

#[derive(Debug, Clone, Default)]
struct Timer {
    wrong_ms: i64,
    was_wrong: bool,
    /// How long the finding has been continuously absent.
    fine_ms: Option<i64>,
}

impl Timers {
    /// Advances the timers by `elapsed_ms` on a monotonic clock, and returns the changes to the
    /// `firing` alerts. A change that is not stored is returned again by the next step.
    pub fn step(
        &mut self,
        findings: &Findings,
        firing: &[Arc<Change>],
        elapsed_ms: i64,
        now_ms: i64,
    ) -> Vec<Change> {
        // Cap the step: nothing was observed during a long gap, such as a freeze of this process.
        let elapsed_ms = elapsed_ms.clamp(0, findings.delay_ms / 4);
        let firing = firing.iter().filter_map(|it| Some((Key::of(it)?, &**it)));
        let firing: BTreeMap<Key, &Change> = firing.collect();
        let mut timers = std::mem::take(&mut self.0);
        let keys = timers.keys().chain(findings.wrong.keys());
        let keys: BTreeSet<Key> = keys.chain(firing.keys()).cloned().collect();
        let mut changes = Vec::new();
        for key in keys {
            let mut timer = timers.remove(&key).unwrap_or_default();
            let (finding, before) = (findings.wrong.get(&key), firing.get(&key).copied());
            let was_wrong = std::mem::replace(&mut timer.was_wrong, finding.is_some());
            let fine_ms = timer.fine_ms.take();
            if let Some(finding) = finding {
                timer.wrong_ms += if was_wrong { elapsed_ms } else { 0 };
                timer.wrong_ms = timer.wrong_ms.min(finding.delay_ms);
                let summary = finding.summary.clone();
                changes.extend(match before {
                    Some(before) => with_summary(before, summary),
                    None if timer.wrong_ms < finding.delay_ms => None,
                    None => Some(fire(&key, summary, now_ms - timer.wrong_ms, now_ms)),
                });
            } else if !findings.is_undecided(&key) {
                let fine_ms = fine_ms.map_or(0, |fine_ms| fine_ms + elapsed_ms);
                timer.fine_ms = Some(fine_ms);
                timer.wrong_ms = (timer.wrong_ms - elapsed_ms).max(0);
                let is_over = fine_ms >= recovery_ms(key.kind, findings.delay_ms);
                if let Some(before) = before.filter(|_| is_over) {
                    timer.wrong_ms = 0;
                    changes.push(built_in_alert::resolved(before.clone(), None, now_ms));
                }
            }
            if timer.was_wrong || timer.wrong_ms > 0 || before.is_some() {
                self.0.insert(key, timer);
            }
        }
        changes
    }
}

/// How long a finding must be absent before its alert resolves.
fn recovery_ms(kind: Kind, delay_ms: i64) -> i64 {
    match kind {
        // Wait longer, since a job's state shrinks at the end of each window and then grows again.
        Kind::JobNearLimit => 2 * delay_ms,
        _ => delay_ms / 2,
    }
}

fn fire(key: &Key, summary: String, since_ms: i64, now_ms: i64) -> Change {
    let mut labels = key.group.clone();
    labels.insert("severity".to_owned(), key.kind.severity().to_owned());
    Change {
        group: key.group.clone(),
        ..built_in_alert::firing(key.kind.name(), labels, summary, None, since_ms, now_ms)
    }
}

/// A change that updates a firing alert's summary, if it differs. It triggers no notification.
fn with_summary(before: &Change, summary: String) -> Option<Change> {
    (before.summary() != summary).then(|| Change {
        annotations: [("summary".to_owned(), summary)].into(),
        ..before.clone()
    })
}
