//! Evaluates rules on one row of a table, which is the result of GROUP BY without a window.
//!
//! A row is valid until it is replaced or deleted. Its timestamp is an event time that is unrelated
//! to those of other rows, so durations are measured on the job's clock, which advances in ticks.
//! The rules are evaluated at the end of each tick in which the row has changed. In between, only
//! timers run: for `for`, `keep_firing_for` and the hourly reminder.

use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned,
};

use super::Rules;
use super::evaluator::{Alert, AlertRecord, look};
use super::state::{Phase, Verdict};

/// The length of a tick.
pub const TICK_MS: i64 = 1_000;

/// While an alert is active, its row is evaluated at each multiple of this interval. No timer is
/// set further ahead, which bounds the number of stale timers in merge.
const RECHECK_MS: i64 = 60_000;

/// A group's current row and the alerts on it.
#[derive(Debug, Default)]
pub struct RowAlerts {
    /// The row as JSON; `None` once it is deleted.
    row: Option<Box<str>>,
    /// The tick of the last evaluation; `None` before the first.
    evaluated: Option<Window>,
    /// When to evaluate the row even if it does not change.
    timer: Option<Window>,
    /// True from a change of the rules until the next evaluation.
    has_new_rules: bool,
    /// The alert of each rule. Empty while all are inactive.
    alerts: Vec<RuleAlert>,
}

/// The alert of one rule on a row.
#[derive(Debug, Clone, Default)]
struct RuleAlert {
    alert: Alert,
    /// True if the last verdict was [`Verdict::Over`], so that `keep_firing_for` is running.
    was_over: bool,
}

impl RowAlerts {
    /// Replaces or deletes the row. Call [`RowAlerts::evaluate`] next.
    pub fn set_row(&mut self, row: Option<&str>) {
        self.row = row.map(Box::from);
    }

    pub fn row(&self) -> Option<&str> {
        self.row.as_deref()
    }

    /// The tick at which to evaluate the row next, unless it changes before.
    pub fn timer(&self) -> Option<Window> {
        self.timer
    }

    /// True if the rules have changed. The row is then due at once, however old its timer's tick.
    pub fn has_new_rules(&self) -> bool {
        self.has_new_rules
    }

    /// Evaluates the rules at the end of a tick. The row is known not to change before
    /// `same_to_ms`. Returns false if a rule could not be evaluated.
    pub fn evaluate(
        &mut self,
        rules: &Rules,
        group: &[u8],
        tick: Window,
        same_to_ms: i64,
        emitted: &mut Vec<AlertRecord>,
    ) -> bool {
        let tick = self.evaluated.map_or(tick, |last| last.max(tick));
        let now_ms = tick.end();
        self.evaluated = Some(tick);
        let (row, alerts) = (self.row.as_deref(), &mut self.alerts);
        alerts.resize(rules.rules.len(), RuleAlert::default());
        let mut timers = Vec::new();
        let has_failure = look(rules, group, tick, row, &[], |context, verdicts| {
            for (at, (rule, RuleAlert { alert, was_over })) in rules.iter().zip(alerts).enumerate()
            {
                let verdict = row.map_or(Verdict::Over, |_| verdicts.get(at));
                let verdict = rule.verdict_in(alert.now.phase, verdict);
                let state = alert.now.at(rule.patience, now_ms, *was_over, verdict);
                (alert.now, *was_over) = (state, verdict == Verdict::Over);
                if row.is_none() && state.phase == Phase::Inactive {
                    alert.end(
                        context,
                        rule,
                        Some("the row was deleted".to_owned()),
                        emitted,
                    );
                }
                alert.report(context, rule, emitted);
                alert.remind(context, rule, emitted);
                timers.extend(state.next_change(rule.patience, &rules.windows, now_ms, verdict));
            }
            context.has_failure
        });
        let mut phases = self.alerts.iter().map(|of_rule| of_rule.alert.now.phase);
        if phases.all(|phase| phase == Phase::Inactive) {
            self.alerts = Vec::new();
        } else {
            let rechecks = now_ms.max(same_to_ms).div_euclid(RECHECK_MS);
            let recheck_ms = rechecks.saturating_add(1).saturating_mul(RECHECK_MS);
            timers.extend(rules.windows.next_ending_after(recheck_ms - 1));
        }
        self.timer = timers.into_iter().min();
        self.has_new_rules = false;
        !has_failure
    }

    /// Switches from `rules` to `later`. An alert continues if its rule keeps its name and labels;
    /// all others end.
    pub fn change_rules(
        &mut self,
        rules: &Rules,
        later: &Rules,
        group: &[u8],
        emitted: &mut Vec<AlertRecord>,
    ) {
        let Some(tick) = self.evaluated.filter(|_| !rules.evaluate_like(later)) else {
            return;
        };
        let mut before = std::mem::take(&mut self.alerts);
        if !before.is_empty() {
            let continued = later.iter().map(|rule| {
                let mut known = rules.iter().zip(&mut before);
                let same = known.find(|(known, _)| known.is_same_alert(rule));
                same.map_or_else(RuleAlert::default, |(_, alert)| std::mem::take(alert))
            });
            self.alerts = continued.collect();
            look(
                rules,
                group,
                tick,
                self.row.as_deref(),
                &[],
                |context, _| {
                    for (rule, RuleAlert { alert, .. }) in rules.iter().zip(&mut before) {
                        alert.end(context, rule, Some(later.end_reason(rule)), emitted);
                    }
                },
            );
        }
        self.timer = rules.windows.next_ending_after(tick.end());
        self.has_new_rules = true;
    }

    /// Approximate memory on the heap.
    pub fn heap_bytes(&self) -> usize {
        self.row.as_ref().map_or(0, |row| row.len()) + self.alerts.len() * size_of::<RuleAlert>()
    }

    /// ```text
    /// has row u8, and then the row bytes
    /// | evaluated, timer: is set u8, and then the tick's start signed
    /// | has new rules u8 | alerts: count, each as the evaluator saves it, and then was over u8
    /// ```
    pub fn save(&self, out: &mut Vec<u8>) {
        put_bool(out, self.row.is_some());
        if let Some(row) = &self.row {
            put_bytes(out, row.as_bytes());
        }
        for tick in [self.evaluated, self.timer] {
            put_bool(out, tick.is_some());
            if let Some(tick) = tick {
                put_signed(out, tick.start());
            }
        }
        put_bool(out, self.has_new_rules);
        put_unsigned(out, self.alerts.len() as u64);
        for RuleAlert { alert, was_over } in &self.alerts {
            alert.save(out);
            put_bool(out, *was_over);
        }
    }

    pub fn restore(reader: &mut Reader<'_>) -> Result<RowAlerts, CodecError> {
        let row = match reader.bool()? {
            true => Some(String::from_utf8_lossy(reader.bytes()?).into()),
            false => None,
        };
        let mut tick = || -> Result<Option<Window>, CodecError> {
            let start = reader.bool()?.then(|| reader.signed()).transpose()?;
            Ok(start.and_then(|start| Window::new(start, start.saturating_add(TICK_MS))))
        };
        let (evaluated, timer) = (tick()?, tick()?);
        let has_new_rules = reader.bool()?;
        let mut alerts = Vec::new();
        for _ in 0..reader.count()? {
            let (alert, was_over) = (Alert::restore(reader)?, reader.bool()?);
            alerts.push(RuleAlert { alert, was_over });
        }
        Ok(RowAlerts {
            row,
            evaluated,
            timer,
            has_new_rules,
            alerts,
        })
    }
}
