//! Windows of which alert rules are judged, instead of a result being written.
//!
//! A group keeps its latest result in each window until the window is over. Its judge then gets it;
//! see [`crate::compiled::alert`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::group::{Archive, GroupReporter, GroupWindows, Shared};
use super::state::{StateReader, StateWriter};
use crate::compiled::alert::{
    BatchTimes, Coverage, Judge, Rules, Target, Timing, Usual, Visibility,
};
use crate::types::codec::CodecError;
use crate::types::value::Value;
use crate::windowing::accumulator::Accumulator;
use crate::windowing::accumulator::aggregates::Aggregates;
use crate::windowing::window::Window;

/// See the top of this file.
#[derive(Debug)]
pub(super) struct AlertsOfGroup {
    /// The results to be judged. Each is the only accumulator of a row.
    results: BTreeMap<Window, Aggregates>,
    judge: Judge,
    /// Set if the group is evaluated in its own time.
    timing: Option<Box<Timing>>,
    /// The group's next window is evaluated when this one is over.
    next: Option<Window>,
    /// Of the results.
    bytes: usize,
}

impl AlertsOfGroup {
    fn target(&self, rules: &Rules) -> Option<Target> {
        let result = self.results.first_key_value().map(|(window, _)| *window);
        let window = result
            .into_iter()
            .chain(self.judge.next_silent(rules))
            .min()?;
        let has_result = result == Some(window);
        Some(Target {
            window,
            has_result,
            is_last: self.results.len() == usize::from(has_result),
        })
    }

    fn find_next(&mut self, rules: &Rules, times: Option<BatchTimes>) {
        self.next = self.target(rules).map(|target| match &self.timing {
            Some(timing) => timing.due(&self.judge, target),
            None => target.window,
        });
        if let Some((timing, times)) = self.timing.as_mut().zip(times) {
            timing.expect(self.next, times);
        }
    }
}

impl GroupWindows for AlertsOfGroup {
    type Assigner = Arc<Rules>;

    /// What the judge remembers is in its own form, and grows.
    const PACKS: bool = false;

    fn new() -> AlertsOfGroup {
        AlertsOfGroup {
            results: BTreeMap::new(),
            judge: Judge::default(),
            timing: None,
            next: None,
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
        Ok((pane.is_closed_at(late_at) && !rules.has_group_time()).then_some(pane))
    }

    fn add(&mut self, shared: &Shared<Arc<Rules>>, pane: Window, row: Aggregates, _late_at: i64) {
        if let Some(times) = shared.times {
            let timing = self.timing.get_or_insert_default();
            timing.detect_outage(&shared.assigner, times);
            timing.note_result(&shared.assigner, &mut self.judge, pane, times);
            if self.results.keys().next_back() <= Some(&pane) {
                timing.note_newest(&shared.assigner, &mut self.judge, pane, times);
            }
        }
        let result = self.results.entry(pane).or_default();
        let before = result.heap_bytes();
        result.merge(&shared.layout, row);
        self.bytes = (self.bytes + result.heap_bytes()).saturating_sub(before);
        self.find_next(&shared.assigner, shared.times);
    }

    fn next(&self) -> Option<Window> {
        self.next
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
        let rules = &shared.assigner;
        let Some(target @ Target { window, .. }) = self.target(rules) else {
            return;
        };
        let mut lacks_rows = false;
        let latest = self.results.get_mut(&window).and_then(|result| {
            result.lend(reporter.layout, reporter.accumulators, |accumulators| {
                lacks_rows = accumulators.iter().any(Accumulator::is_cut_list);
                match accumulators.first().map(Accumulator::value) {
                    Some(Value::String(json) | Value::List(json)) => Some(json.into_owned()),
                    // A result that was taken back is NULL.
                    _ => None,
                }
            })
        });
        // An unreadable row stands for those that the list has left out.
        let latest = latest.map(|json| match json.strip_suffix(']') {
            Some("[") if lacks_rows => r#"["?"]"#.to_owned(),
            Some(rows) if lacks_rows => format!(r#"{rows},"?"]"#),
            _ => json,
        });
        if let Some((timing, times)) = self.timing.as_mut().zip(shared.times) {
            timing.detect_outage(rules, times);
            let candidate = (target, latest.as_deref());
            if !timing.admit(
                (rules, &self.judge),
                reporter.group,
                candidate,
                (reporter.over_at, times),
            ) {
                return self.find_next(rules, shared.times);
            }
        }
        if let Some(result) = self.results.remove(&window) {
            self.bytes = self.bytes.saturating_sub(result.heap_bytes());
        }
        let lag_ms = self.timing.as_ref().map_or(0, |timing| timing.lag_ms());
        let next = self.results.first_key_value().map(|(next, _)| next.start());
        let over_ms = reporter.over_at.saturating_add(1);
        let silent_to_ms = next.map_or(over_ms.saturating_sub(lag_ms), |next| next.min(over_ms));
        let mut said = Vec::new();
        let group = reporter.group;
        let latest = latest.as_deref();
        let losses = shared.losses.as_ref();
        self.judge.judge_with(
            (rules, losses),
            group,
            window,
            latest,
            silent_to_ms,
            &mut said,
        );
        if (self.judge.take_failure() || lacks_rows)
            && let Some(observed) = reporter.reporter.observed()
        {
            observed.rule_errors += 1;
        }
        for said in said {
            reporter.write(said.key, said.window, said.value);
        }
        self.find_next(rules, shared.times);
    }

    fn forget(&mut self, rules: &Arc<Rules>, late_at: i64, _: &[u8], _: &mut impl Archive) {
        if rules.has_group_time() {
            return;
        }
        // Windows with a revised result that waits here are still to be judged again.
        let waiting = self.results.first_key_value();
        let before = waiting.map_or(i64::MAX, |(window, _)| window.start() - 1);
        self.judge.settle(rules, late_at.min(before));
    }

    fn last_close(&self, rules: &Arc<Rules>) -> Option<i64> {
        // Without its verdicts, a revision would report the group's past alerts again.
        let is_kept = rules.has_group_time() && self.judge.has_held();
        let kept_ms = if is_kept { rules.forget_after_ms } else { 0 };
        self.judge
            .seen_to()
            .map(|end| (end - 1).saturating_add(kept_ms))
    }

    fn open_panes(&self, rules: &Arc<Rules>, panes: &mut BTreeSet<Window>) {
        panes.extend(self.results.keys());
        // Windows without results are judged as well, until the group is forgotten.
        let last = self.judge.seen_to().filter(|_| self.next.is_some());
        let last = last.and_then(|end| rules.windows.pane_at(end - 1));
        panes.extend(last.map(|pane| pane.span));
    }

    fn usual_at(&self, rules: &Arc<Rules>, alert: &str, starts_ms: &[i64]) -> Option<Vec<Usual>> {
        self.judge.usual_at(rules, alert, starts_ms)
    }

    fn add_coverage(&self, rules: &Arc<Rules>, name: &[u8], to: &mut Vec<Coverage>) {
        let stalled_ms = self.timing.as_ref().map_or(0, |it| it.stalled_ms());
        self.judge.add_coverage(rules, name, stalled_ms, to);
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
        let mut said = Vec::new();
        let group = reporter.group;
        if rules.has_shape_of(later) {
            self.judge.change_rules(rules, later, group, &mut said);
        } else {
            // A new version of the source's job no longer has this group, or these windows.
            self.judge
                .change_rules(rules, &rules.without_rules(), group, &mut said);
            self.clear();
        }
        for said in said {
            reporter.write(said.key, said.window, said.value);
        }
        self.timing.take_if(|_| !later.has_group_time());
        self.find_next(later, None);
    }

    fn bytes(&self) -> usize {
        // The memory of a window in a B-tree that is two thirds full.
        const WINDOW_BYTES: usize = size_of::<(Window, Aggregates)>() * 3 / 2;
        self.bytes
            + self.results.len() * WINDOW_BYTES
            + self.judge.heap_bytes()
            + self.timing.as_deref().map_or(0, size_of_val)
    }

    /// ```text
    /// results: count, each: start signed, length unsigned, accumulators bytes
    /// | the judge | from level 33 on: its visibility | the timing, if the group has one
    /// ```
    fn save(&self, writer: &mut StateWriter<'_>) {
        writer.count(self.results.len());
        for (window, result) in &self.results {
            writer.window(*window);
            writer.aggregates(result);
        }
        self.judge.save(writer.out());
        if self.timing.is_some() || self.judge.visibility != Visibility::default() {
            self.judge.visibility.save(writer.out());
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
        self.judge = Judge::restore(reader.reader())?;
        if !reader.reader().is_empty() {
            self.judge.visibility = Visibility::restore(reader.reader())?;
        }
        if !reader.reader().is_empty() {
            self.timing = Some(Box::new(Timing::restore(reader.reader())?));
        }
        self.find_next(rules, None);
        Ok(())
    }
}
