//! Provides the current state of rules and alerts. An alert's last record may be an hour old, so
//! its values are looked up again whenever it is shown or sent.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;

use super::alert::{AlertId, Change};
use super::blind::{Fault, is_about_rule};
use super::posted::is_posted;
use super::topics::AlertTopic;

/// The maximum number of alerts whose values are refreshed per message or listing.
const ALERTS_MAX: usize = 1_000;

/// Alerts with their ids.
pub type Alerts = Vec<(AlertId, Arc<Change>)>;

/// Looks up newer values for alerts, within a timeout. Returns only the updated alerts.
pub type Lookup = Box<dyn Fn(Alerts, Duration) -> BoxFuture<'static, Alerts> + Send + Sync>;

#[derive(Default)]
pub struct Refresher {
    lookup: OnceLock<Lookup>,
    /// The rule faults of each alert topic that has been checked under the current leadership.
    faults: ArcSwap<BTreeMap<String, Vec<Fault>>>,
}

impl Refresher {
    /// Sets the function that looks up current values. Later calls have no effect.
    pub fn connect(&self, lookup: Lookup) {
        self.lookup.get_or_init(|| lookup);
    }

    pub(crate) fn set_faults(&self, faults: BTreeMap<String, Vec<Fault>>) {
        self.faults.store(Arc::new(faults));
    }

    /// Returns a fault for each rule of `topics` whose evaluation may be behind, blind rules first.
    pub fn faults(&self, topics: &[AlertTopic]) -> Vec<Fault> {
        let (known, mut faults) = (self.faults.load(), Vec::new());
        for AlertTopic { name, rules, .. } in topics {
            let unchecked = |rule: &String| Fault::doubt(name, rule, name, "it is not checked yet");
            match known.get(name) {
                Some(known) => faults.extend_from_slice(known),
                None => faults.extend(rules.iter().map(unchecked)),
            }
        }
        faults.sort_by_key(|fault| !fault.is_blind);
        faults
    }

    /// Updates active alerts with their latest values, as far as these are found within `time_max`.
    pub async fn refresh(&self, alerts: Vec<(AlertId, &mut Arc<Change>)>, time_max: Duration) {
        let mut of_rules = BTreeMap::new();
        for (id, change) in alerts {
            if is_about_rule(change) {
                self.refresh_blind(change);
            } else if !is_posted(change) && !change.is_event && of_rules.len() < ALERTS_MAX {
                of_rules.insert(id, change);
            }
        }
        let Some(lookup) = self.lookup.get().filter(|_| !of_rules.is_empty()) else {
            return;
        };
        let asked = Vec::from_iter(of_rules.iter().map(|(id, it)| (*id, Arc::clone(it))));
        for (id, newest) in lookup(asked, time_max).await {
            if let Some(change) = of_rules.remove(&id) {
                *change = newest;
            }
        }
    }

    fn refresh_blind(&self, change: &mut Arc<Change>) {
        let known = self.faults.load();
        let faults = change.label("topic").and_then(|topic| known.get(topic));
        let mut alerts = faults.into_iter().flatten().flat_map(|fault| &fault.alert);
        if let Some(now) =
            alerts.find(|now| now.alert == change.alert && now.labels == change.labels)
        {
            *change = Arc::new(Change {
                since: change.since,
                fired_at: change.fired_at,
                ..now.clone()
            });
        }
    }
}
