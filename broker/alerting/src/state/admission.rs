//! Admission control for new alerts, whether from rules or posted. Also tracks rejected alerts.
//!
//! Up to [`SHARED`], every alert is admitted. Beyond that is a reserve, in which each alert name
//! may use only a fraction of the remaining capacity. So noisy names get none of it, and each
//! further name leaves capacity for the next. One alert topic, or the posted alerts together,
//! cannot exhaust the reserve with many names either. No alert is evicted, since its receivers
//! expect its resolution.

use std::collections::BTreeMap;

use streamgauge_process::logging;
use uuid::Uuid;

use crate::alert::bounds::truncated;
use crate::alert::{AlertId, Change};
use crate::built_in::findings::LeftOut;
use crate::footprint;
use crate::records::Alert;

/// The number of alerts that are admitted regardless of name. An alert takes about 2 KiB.
pub const ALERTS_MAX: usize = if cfg!(test) { 50 } else { 20_000 };
/// Once the alerts take this much memory, further changes are kept without their details.
pub(super) const DETAILED_BYTES_MAX: usize = if cfg!(test) { 128 << 10 } else { 48 << 20 };
/// The alert count and bytes up to which all alerts are admitted. The reserve adds a quarter.
const SHARED: Usage = [ALERTS_MAX, 2 * DETAILED_BYTES_MAX];
/// In the reserve, one alert name may use `1 / PARTS` of the remaining capacity.
const PARTS: usize = 8;
/// The maximum number of rejected alerts to track. Further ones are not counted.
const LEFT_OUT_MAX: usize = 5 * ALERTS_MAX;
const NAME_BYTES_MAX: usize = 100;

type Usage = [usize; 2];

#[derive(Debug, Default)]
pub(crate) struct Admission {
    total: Usage,
    /// The usage per alert topic and alert name. The name `None` holds the topic's total.
    usages: BTreeMap<(Uuid, Option<String>), Usage>,
    /// The rejected alerts. They are not persisted, so a new leader counts them when they repeat.
    left_out: BTreeMap<AlertId, Refused>,
}

#[derive(Debug)]
struct Refused {
    topic_id: Uuid,
    name: String,
    /// When this entry expires. An alert that is still active will have been repeated by then.
    until_ms: i64,
}

impl Admission {
    pub fn bytes(&self) -> usize {
        self.total[1]
    }

    pub fn admits(&self, topic_id: Uuid, name: &str) -> bool {
        let usage = |name| self.usages.get(&(topic_id, name)).copied();
        let [of_name, of_topic] =
            [Some(name.to_owned()), None].map(|it| usage(it).unwrap_or_default());
        (0..SHARED.len()).all(|at| {
            let free = (SHARED[at] + SHARED[at] / 4).saturating_sub(self.total[at]);
            self.total[at] < SHARED[at] || of_name[at] * PARTS + of_topic[at] / PARTS < free
        })
    }

    pub fn add(&mut self, id: AlertId, alert: &Alert) {
        self.left_out.remove(&id);
        self.count(alert, usize::saturating_add);
    }

    pub fn remove(&mut self, alert: &Alert) {
        self.count(alert, usize::saturating_sub);
    }

    fn count(&mut self, alert: &Alert, operation: fn(usize, usize) -> usize) {
        let bytes = footprint::bytes(&alert.change);
        let changed = |usage: Usage| [operation(usage[0], 1), operation(usage[1], bytes)];
        self.total = changed(self.total);
        for name in [Some(alert.change.alert.clone()), None] {
            let key = (alert.topic_id, name);
            let usage = changed(self.usages.remove(&key).unwrap_or_default());
            self.usages.extend((usage[0] > 0).then_some((key, usage)));
        }
    }

    pub fn leave_out(&mut self, id: AlertId, topic_id: Uuid, change: &Change, until_ms: i64) {
        let name = truncated(&change.alert, NAME_BYTES_MAX);
        if self.left_out.is_empty() {
            logging::error!(
                alert = name,
                "there are too many alerts, so some are left out"
            );
        }
        if self.left_out.remove(&id).is_some() || self.left_out.len() < LEFT_OUT_MAX {
            self.left_out.insert(
                id,
                Refused {
                    topic_id,
                    name,
                    until_ms,
                },
            );
        }
    }

    /// Stops counting a resolved alert as rejected, if it was.
    pub fn end(&mut self, id: AlertId) {
        self.left_out.remove(&id);
    }

    /// Forgets rejected alerts that have expired, or whose topic fails `is_there`.
    pub fn keep_left_out(&mut self, now_ms: i64, is_there: impl Fn(&Uuid) -> bool) {
        self.left_out
            .retain(|_, it| now_ms < it.until_ms && is_there(&it.topic_id));
    }

    pub fn left_out(&self, now_ms: i64) -> LeftOut {
        let mut counts = BTreeMap::<&str, usize>::new();
        for refused in self.left_out.values().filter(|it| now_ms < it.until_ms) {
            *counts.entry(&refused.name).or_default() += 1;
        }
        let most = counts.iter().max_by_key(|(_, count)| **count);
        LeftOut {
            count: counts.values().sum(),
            is_partial: self.left_out.len() >= LEFT_OUT_MAX,
            most: most
                .map(|(name, count)| ((*name).to_owned(), *count))
                .unwrap_or_default(),
            is_crowded: self
                .total
                .iter()
                .zip(SHARED)
                .any(|(used, max)| *used >= max),
        }
    }
}
