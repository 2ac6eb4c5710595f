//! Window state that evaluates alert rules instead of writing results.
//!
//! A group keeps its latest result for each window until the window is over, and then passes it to
//! its evaluator; see [`streamgauge_physical_plan::alert`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::CodecError;
use streamgauge_common::value::Value;
use streamgauge_physical_plan::alert::{
    Coverage, Forecast, Rule, RuleEvaluator, Rules, Target, Timing, Visibility,
};

use super::encoding::{StateReader, StateWriter};
use super::group::{Archive, GroupReporter, GroupWindows, Shared};

#[derive(Debug)]
pub(crate) struct AlertsOfGroup {
    /// The results to be evaluated. Each is the only accumulator of a row.
    results: BTreeMap<Window, Aggregates>,
    evaluator: RuleEvaluator,
    /// Delays evaluation for a slow sender. Set if each group is evaluated in its own time.
    timing: Option<Box<Timing>>,
    /// The group's next window is evaluated when this one is over.
    next: Option<Window>,
    /// True from the arrival of an early result until the end of its batch.
    has_early_result: bool,
    /// The heap size of `results`.
    bytes: usize,
}

impl AlertsOfGroup {
    fn target(&self, rules: &Rules) -> Option<Target> {
        let result = self.results.first_key_value().map(|(window, _)| *window);
        let window = result
            .into_iter()
            .chain(self.evaluator.next_silent(rules))
            .min()?;
        let has_result = result == Some(window);
        Some(Target {
            window,
            has_result,
            is_last: self.results.len() == usize::from(has_result),
        })
    }

    fn find_next(&mut self, rules: &Rules) {
        self.next = self.target(rules).map(|target| match &self.timing {
            Some(timing) => timing.due(&self.evaluator, target),
            None => target.window,
        });
    }

    /// Returns a window's result as JSON, and whether rows are missing from it. If the result is a
    /// list of rows, also calls `take_row` for each.
    fn result(
        &mut self,
        window: Window,
        reporter: &mut GroupReporter<'_>,
        mut take_row: impl FnMut(i64, &str),
    ) -> (Option<String>, bool) {
        let mut lacks_rows = false;
        let latest = self.results.get_mut(&window).and_then(|result| {
            result.lend(reporter.layout, reporter.accumulators, |accumulators| {
                lacks_rows = accumulators.iter().any(Accumulator::is_cut_list);
                if let Some(Accumulator::List(list)) = accumulators.first() {
                    (list.timed()).for_each(|(time_ms, row)| take_row(time_ms, &row.to_text()));
                }
                match accumulators.first().map(Accumulator::value) {
                    Some(Value::String(json) | Value::List(json)) => Some(json.into_owned()),
                    // A retracted result is NULL.
                    _ => None,
                }
            })
        });
        // Append an unreadable placeholder row for the rows that the list has dropped.
        let latest = latest.map(|json| match json.strip_suffix(']') {
            Some("[") if lacks_rows => r#"["?"]"#.to_owned(),
            Some(rows) if lacks_rows => format!(r#"{rows},"?"]"#),
            _ => json,
        });
        (latest, lacks_rows)
    }

    /// Fires the alerts that the next window's early result decides, if that window is still open.
    fn fire_early(&mut self, shared: &Shared<Arc<Rules>>, reporter: &mut GroupReporter<'_>) {
        let rules = &shared.assigner;
        let is_open = self
            .next
            .is_some_and(|it| !it.is_closed_at(reporter.over_at));
        if let Some(Target { window, .. }) = self.target(rules).filter(|_| is_open)
            && let (Some(result), _) = self.result(window, reporter, |_, _| {})
        {
            let now_ms = shared.times.map_or(reporter.over_at, |it| it.clock_ms);
            let mut emitted = Vec::new();
            (self.evaluator).fire_early(
                rules,
                reporter.group,
                (window, &result),
                now_ms,
                &mut emitted,
            );
            reporter.write_all(emitted);
        }
    }

    /// Evaluates the rules for the next window, unless `timing` delays it.
    fn evaluate(&mut self, shared: &Shared<Arc<Rules>>, reporter: &mut GroupReporter<'_>) {
        let (rules, group) = (&shared.assigner, reporter.group);
        let Some(target @ Target { window, .. }) = self.target(rules) else {
            return;
        };
        let (mut emitted, has_events) = (Vec::new(), rules.has_events());
        let (latest, lacks_rows) = self.result(window, reporter, |time_ms, row| {
            // Ignore errors here, since the evaluator counts them.
            let _ = has_events && rules.detect(group, (time_ms, row), &mut emitted);
        });
        if let Some((timing, times)) = self.timing.as_mut().zip(shared.times) {
            let (candidate, now) = ((target, latest.as_deref()), (reporter.over_at, times));
            if !timing.admit((rules, &self.evaluator), group, candidate, now) {
                return;
            }
        }
        if let Some(result) = self.results.remove(&window) {
            self.bytes = self.bytes.saturating_sub(result.heap_bytes());
        }
        let lag_ms = self.timing.as_ref().map_or(0, |timing| timing.lag_ms());
        let next = self.results.first_key_value().map(|(next, _)| next.start());
        let over_ms = reporter.over_at.saturating_add(1);
        let silent_to_ms = next.map_or(over_ms.saturating_sub(lag_ms), |next| next.min(over_ms));
        let (latest, losses) = (latest.as_deref(), shared.losses.as_ref());
        (self.evaluator).evaluate_with(
            (rules, losses),
            group,
            window,
            latest,
            silent_to_ms,
            &mut emitted,
        );
        if (self.evaluator.take_failure() || lacks_rows)
            && let Some(observed) = reporter.reporter.observed()
        {
            observed.rule_errors += 1;
        }
        reporter.write_all(emitted);
    }
}

impl GroupWindows for AlertsOfGroup {
    type Assigner = Arc<Rules>;

    /// The evaluator's state has its own encoding, and is too large to pack for each row.
    const PACKS: bool = false;

    fn new() -> AlertsOfGroup {
        AlertsOfGroup {
            results: BTreeMap::new(),
            evaluator: RuleEvaluator::default(),
            timing: None,
            next: None,
            has_early_result: false,
            bytes: 0,
        }
    }

    fn clear(&mut self) {
        *self = AlertsOfGroup::new();
    }

    fn late_window(
        &self,
        rules: &Arc<Rules>,
        pane: Window,
        late_at: i64,
    ) -> Result<Option<Window>, CodecError> {
        let takes_late = rules.has_group_time() || rules.iter().all(Rule::is_of_events);
        Ok((pane.is_closed_at(late_at) && !takes_late).then_some(pane))
    }

    fn add(&mut self, shared: &Shared<Arc<Rules>>, pane: Window, row: Aggregates, _late_at: i64) {
        if let Some(times) = shared.times {
            let timing = self.timing.get_or_insert_default();
            if self.results.keys().next_back() <= Some(&pane) {
                timing.note_newest(&shared.assigner, &mut self.evaluator, pane, times);
            }
        }
        let result = self.results.entry(pane).or_default();
        let before = result.heap_bytes();
        result.merge(&shared.layout, row);
        self.bytes = (self.bytes + result.heap_bytes()).saturating_sub(before);
        self.has_early_result = shared.assigner.fire_early();
        self.find_next(&shared.assigner);
    }

    fn next(&self) -> Option<Window> {
        match self.has_early_result {
            // Return a window that is over at any watermark, so the group is due at once.
            true => Window::new(i64::MIN / 2, i64::MIN / 2 + 1),
            false => self.next,
        }
    }

    fn has_records_in_next(&self) -> bool {
        self.next
            .is_some_and(|next| self.results.contains_key(&next))
    }

    fn latest_open(_rules: &Arc<Rules>, _over_at: i64) -> Option<Window> {
        None
    }

    fn report(
        &mut self,
        shared: &Shared<Arc<Rules>>,
        _late_at: i64,
        reporter: &mut GroupReporter<'_>,
    ) {
        if !std::mem::take(&mut self.has_early_result) {
            self.evaluate(shared, reporter);
            self.find_next(&shared.assigner);
        }
        if shared.assigner.fire_early() {
            self.fire_early(shared, reporter);
        }
    }

    fn forget(&mut self, rules: &Arc<Rules>, late_at: i64, _: &[u8], _: &mut impl Archive) {
        if rules.has_group_time() {
            return;
        }
        // Do not settle windows with a pending revised result: they will be evaluated again.
        let waiting = self.results.first_key_value();
        let before = waiting.map_or(i64::MAX, |(window, _)| window.start() - 1);
        self.evaluator.settle(rules, late_at.min(before));
    }

    fn last_close(&self, rules: &Arc<Rules>) -> Option<i64> {
        if self.evaluator.has_firing() {
            return Some(i64::MAX);
        }
        // Keep the group's verdicts, or a revision would report its past alerts again.
        let is_kept = rules.has_group_time() && self.evaluator.has_held();
        let kept_ms = if is_kept { rules.forget_after_ms } else { 0 };
        self.evaluator
            .seen_to()
            .map(|end| (end - 1).saturating_add(kept_ms))
    }

    fn open_panes(&self, rules: &Arc<Rules>, panes: &mut BTreeSet<Window>) {
        panes.extend(self.results.keys());
        // Windows without results are evaluated as well, until the group is forgotten.
        let last = self.evaluator.seen_to().filter(|_| self.next.is_some());
        let last = last.and_then(|end| rules.windows.pane_at(end - 1));
        panes.extend(last.map(|pane| pane.span));
    }

    fn forecast_at(
        &self,
        rules: &Arc<Rules>,
        alert: &str,
        starts_ms: &[i64],
    ) -> Option<Vec<Forecast>> {
        self.evaluator.forecast_at(rules, alert, starts_ms)
    }

    fn add_coverage(&self, rules: &Arc<Rules>, name: &[u8], to: &mut Vec<Coverage>) {
        let stalled_ms = self.timing.as_ref().map_or(0, |it| it.stalled_ms());
        self.evaluator.add_coverage(rules, name, stalled_ms, to);
    }

    fn release(&mut self, rules: &Arc<Rules>) {
        self.timing.iter_mut().for_each(|it| it.release());
        self.find_next(rules);
    }

    fn with_rules(rules: &Arc<Rules>) -> Option<Arc<Rules>> {
        Some(Arc::clone(rules))
    }

    fn change_rules(
        &mut self,
        rules: &Arc<Rules>,
        later: &Arc<Rules>,
        reporter: &mut GroupReporter<'_>,
    ) {
        let mut emitted = Vec::new();
        let group = reporter.group;
        if rules.has_shape_of(later) {
            self.evaluator
                .change_rules(rules, later, group, &mut emitted);
        } else {
            // The source job's new version lacks this group or these windows, so reset the group.
            self.evaluator
                .change_rules(rules, &rules.without_rules(), group, &mut emitted);
            self.clear();
        }
        reporter.write_all(emitted);
        self.timing.take_if(|_| !later.has_group_time());
        self.find_next(later);
    }

    fn bytes(&self) -> usize {
        // The size of one window's entry, assuming that the B-tree is two thirds full.
        const WINDOW_BYTES: usize = size_of::<(Window, Aggregates)>() * 3 / 2;
        self.bytes
            + self.results.len() * WINDOW_BYTES
            + self.evaluator.heap_bytes()
            + self.timing.as_deref().map_or(0, size_of_val)
    }

    /// ```text
    /// results: count, each: start signed, length unsigned, accumulators bytes
    /// | the evaluator | from level 33 on: its visibility | the timing, if the group has one
    /// ```
    fn save(&self, writer: &mut StateWriter<'_>) {
        writer.count(self.results.len());
        for (window, result) in &self.results {
            writer.window(*window);
            writer.aggregates(result);
        }
        self.evaluator.save(writer.out());
        if self.timing.is_some() || self.evaluator.visibility != Visibility::default() {
            self.evaluator.visibility.save(writer.out());
        }
        self.timing.iter().for_each(|it| it.save(writer.out()));
    }

    fn restore(
        &mut self,
        rules: &Arc<Rules>,
        reader: &mut StateReader<'_, '_>,
    ) -> Result<(), CodecError> {
        for _ in 0..reader.count()? {
            let window = reader.window()?;
            let result = reader.aggregates()?;
            self.bytes += result.heap_bytes();
            self.results.insert(window, result);
        }
        self.evaluator = RuleEvaluator::restore(reader.reader())?;
        if !reader.reader().is_empty() {
            self.evaluator.visibility = Visibility::restore(reader.reader())?;
        }
        if !reader.reader().is_empty() {
            self.timing = Some(Box::new(Timing::restore(reader.reader())?));
        }
        self.find_next(rules);
        Ok(())
    }
}
