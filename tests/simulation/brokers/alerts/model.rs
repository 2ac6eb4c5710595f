//! What was produced, what the receiver has heard, and whether the two agree.
//!
//! - Once a window in which a rule fires is complete, the receiver hears of that alert within
//!   [`BOUND_MS`]. Or else it takes the rule for blind from then on, until it does hear of the
//!   alert, or an operator who was told of the blindness gives those records up.
//! - An alert resolves only in a window with a reading against it, so not when its sender dies.
//! - The receiver hears of nothing new without a cause within the last [`BOUND_MS`].
//!
//! Times are by the world's clock.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_alerting::state::Reported;

use super::pipeline::{RULES, Reading, WINDOW_MS};
use crate::tally::Tally;

pub const BOUND_MS: i64 = 60_000;
const BLIND: &str = "RuleBlind";

/// An alert's name and labels.
type Alert = (String, BTreeMap<String, String>);

/// A window in which a rule fires, and of which the receiver has yet to hear.
#[derive(Debug)]
struct Unheard {
    rule: &'static str,
    key: String,
    window_end_ms: i64,
    /// The partitions that have an acknowledged record past the window.
    passed: BTreeSet<i32>,
    complete_at_ms: Option<i64>,
}

#[derive(Debug, Default)]
pub struct Model {
    unheard: Vec<Unheard>,
    /// By rule and key, when a record that makes it fire was last under way.
    fired_at_ms: BTreeMap<(&'static str, String), i64>,
    /// By rule and key, the latest time that a reading against it may have.
    refuted_at_ms: BTreeMap<(&'static str, String), i64>,
    /// Set once the operator has deleted results or rules, which resolves their alerts.
    has_deleted: bool,
    /// What the receiver takes for firing.
    firing: BTreeSet<Alert>,
    /// All that it has heard of, with the times at which they began.
    heard: BTreeSet<(Alert, i64)>,
    /// By rule, until when something could keep it from being evaluated.
    wrong_until_ms: BTreeMap<&'static str, i64>,
    /// Until when there may have been no majority or no receiver. The bound counts from then.
    outage_until_ms: i64,
    violation: Option<String>,
    pub tally: Tally,
}

impl Model {
    /// Called before a record is sent. The rules are on a maximum and a minimum, so one record
    /// decides that its window fires.
    pub fn sending(&mut self, reading: &Reading) {
        self.refute(reading, i64::MAX);
        let Some(rule) = reading.fires() else { return };
        let key = reading.key.clone();
        self.fired_at_ms.insert((rule, key.clone()), i64::MAX);
        self.unheard.push(Unheard {
            rule,
            key,
            window_end_ms: (reading.time_ms.div_euclid(WINDOW_MS) + 1) * WINDOW_MS,
            passed: BTreeSet::new(),
            complete_at_ms: None,
        });
        self.forget_heard();
    }

    fn refute(&mut self, reading: &Reading, appended_ms: i64) {
        let time_ms = if reading.has_append_time {
            appended_ms
        } else {
            reading.time_ms
        };
        let others = RULES.into_iter().filter(|it| Some(*it) != reading.fires());
        (self.refuted_at_ms).extend(others.map(|rule| ((rule, reading.key.clone()), time_ms)));
    }

    /// The keys for which the receiver takes a rule for firing.
    pub fn firing_keys(&self) -> Vec<String> {
        Vec::from_iter(self.firing.iter().filter_map(|it| it.1.get("k").cloned()))
    }

    pub fn acknowledged(&mut self, reading: &Reading, partitions: usize, now_ms: i64) {
        self.refute(reading, now_ms + super::SKEW_MS_MAX);
        if let Some(rule) = reading.fires() {
            self.fired_at_ms.insert((rule, reading.key.clone()), now_ms);
        }
        for unheard in &mut self.unheard {
            if reading.time_ms > unheard.window_end_ms {
                unheard.passed.insert(reading.partition);
            }
            if unheard.passed.len() == partitions {
                unheard.complete_at_ms.get_or_insert(now_ms);
            }
        }
    }

    pub fn hear(&mut self, reported: &Reported, now_ms: i64) {
        let change = &reported.change;
        let alert = (change.alert.clone(), change.labels.clone());
        let began_ms = change.began_at().milliseconds();
        if let Some(rule) = RULES.into_iter().find(|it| *it == change.alert)
            && !reported.is_firing
            && !self.has_deleted
        {
            let refuted_at_ms = self.refuted_at_ms.get(&(rule, change.labels["k"].clone()));
            if refuted_at_ms < Some(&change.window_start.milliseconds()) {
                (self.violation).get_or_insert(format!("no reading resolves {change:?}"));
            }
        }
        if self.heard.insert((alert.clone(), began_ms)) {
            if !self.has_cause(&alert, now_ms) {
                let violation = format!("nothing is wrong, but the receiver hears {change:?}");
                self.violation.get_or_insert(violation);
            }
            self.tally.alerts += u64::from(RULES.contains(&alert.0.as_str()));
            self.tally.blind_alerts += u64::from(alert.0 == BLIND);
            // An incident that is over is reported as resolved only.
            self.firing.insert(alert.clone());
        }
        if reported.is_firing {
            self.firing.insert(alert.clone());
        }
        self.forget_heard();
        if !reported.is_firing {
            self.firing.remove(&alert);
        }
    }

    fn forget_heard(&mut self) {
        let firing = &self.firing;
        (self.unheard).retain(|it| !has(firing, it.rule, "k", &it.key));
    }

    fn has_cause(&self, (name, labels): &Alert, now_ms: i64) -> bool {
        let is_recent = |at_ms: &i64| now_ms <= at_ms.saturating_add(BOUND_MS);
        let was_wrong = |rule: &str| self.wrong_until_ms.get(rule).is_some_and(is_recent);
        let label = |name: &str| labels.get(name).cloned().unwrap_or_default();
        let is_owed = |it: &Unheard| it.rule == name && it.key == label("k");
        match RULES.into_iter().find(|rule| rule == name) {
            Some(_) if self.unheard.iter().any(is_owed) => true,
            Some(rule) => (self.fired_at_ms.get(&(rule, label("k"))))
                .is_some_and(|at_ms| is_recent(at_ms) || was_wrong(rule)),
            None if name == BLIND => was_wrong(&label("rule")),
            None => RULES.into_iter().any(was_wrong),
        }
    }

    pub fn is_blind(&self, rule: &str) -> bool {
        has(&self.firing, BLIND, "rule", rule)
    }

    /// True if the receiver has heard all, and takes no rule for firing or for blind.
    pub fn is_calm(&self) -> bool {
        let is_of_rule = |(name, _): &Alert| name == BLIND || RULES.contains(&name.as_str());
        self.unheard.is_empty() && !self.firing.iter().any(is_of_rule)
    }

    /// True if the built-in alerts have resolved too.
    pub fn is_all_resolved(&self) -> bool {
        self.unheard.is_empty() && self.firing.is_empty()
    }

    /// Notes that something keeps these rules from being evaluated, or may.
    pub fn wrong(&mut self, rules: &[&'static str], now_ms: i64) {
        (self.wrong_until_ms).extend(rules.iter().map(|rule| (*rule, now_ms)));
    }

    pub fn outage_until(&mut self, until_ms: i64) {
        self.outage_until_ms = until_ms;
        self.wrong(&RULES, until_ms);
    }

    pub fn expect_deletions(&mut self) {
        self.has_deleted = true;
    }

    pub fn is_in_outage(&self, now_ms: i64) -> bool {
        now_ms < self.outage_until_ms
    }

    /// True if the receiver must have heard by now of something that happened then.
    pub fn is_overdue(&self, at_ms: i64, now_ms: i64) -> bool {
        now_ms > at_ms.max(self.outage_until_ms).saturating_add(BOUND_MS)
    }

    /// The operator gives up the records that blind rules have not been evaluated on.
    pub fn give_up_blind(&mut self) {
        let firing = &self.firing;
        (self.unheard).retain(|it| !has(firing, BLIND, "rule", it.rule));
    }

    pub fn check(&self, now_ms: i64) -> Result<(), String> {
        if let Some(violation) = &self.violation {
            return Err(violation.clone());
        }
        let is_missed = |it: &&Unheard| {
            (it.complete_at_ms).is_some_and(|at_ms| self.is_overdue(at_ms, now_ms))
                && !self.is_blind(it.rule)
        };
        match self.unheard.iter().find(is_missed) {
            Some(it) => Err(format!("neither the alert nor {BLIND} is heard: {it:?}")),
            None => Ok(()),
        }
    }
}

fn has(alerts: &BTreeSet<Alert>, name: &str, label: &str, value: &str) -> bool {
    let mut named = alerts.iter().filter(|alert| alert.0 == name);
    named.any(|(_, labels)| labels.get(label).is_some_and(|it| it == value))
}
