//! Windows of which alert rules are judged, instead of a result being written.
//!
//! A group keeps its latest result in each window until the window is over. Its judge then gets it;
//! see [`crate::compiled::alert`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::group::{GroupReporter, GroupWindows, Shared};
use super::state::{StateReader, StateWriter};
use crate::compiled::alert::{Judge, Rules, Usual};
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
    next: Option<Window>,
    /// Of the results.
    bytes: usize,
}

impl AlertsOfGroup {
    fn find_next(&mut self, rules: &Rules) {
        let result = self.results.first_key_value().map(|(window, _)| *window);
        let silent = self.judge.next_silent(rules);
        self.next = result.into_iter().chain(silent).min();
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
            next: None,
            bytes: 0,
        }
    }

    fn clear(&mut self) {
        *self = AlertsOfGroup::new();
    }

    fn late_window(
        &self,
        _rules: &Arc<Rules>,
        pane: Window,
        late_at: i64,
    ) -> Result<Option<Window>, CodecError> {
        Ok(pane.is_closed_at(late_at).then_some(pane))
    }

    fn add(&mut self, shared: &Shared<Arc<Rules>>, pane: Window, row: Aggregates, _late_at: i64) {
        let result = self.results.entry(pane).or_default();
        let before = result.heap_bytes();
        result.merge(&shared.layout, row);
        self.bytes = (self.bytes + result.heap_bytes()).saturating_sub(before);
        self.find_next(&shared.assigner);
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
        let Some(window) = self.next else {
            return;
        };
        let mut lacks_rows = false;
        let latest = self.results.remove(&window).and_then(|mut result| {
            self.bytes = self.bytes.saturating_sub(result.heap_bytes());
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
        let next = self.results.first_key_value().map(|(next, _)| next.start());
        let over_ms = reporter.over_at.saturating_add(1);
        let silent_to_ms = next.map_or(over_ms, |next| next.min(over_ms));
        let mut said = Vec::new();
        let group = reporter.group;
        let latest = latest.as_deref();
        self.judge
            .judge(rules, group, window, latest, silent_to_ms, &mut said);
        if (self.judge.take_failure() || lacks_rows)
            && let Some(observed) = reporter.reporter.observed()
        {
            observed.rule_errors += 1;
        }
        for said in said {
            reporter.write(said.key, said.window, said.value);
        }
        self.find_next(rules);
    }

    fn forget(&mut self, rules: &Arc<Rules>, late_at: i64) {
        // Windows with a revised result that waits here are still to be judged again.
        let waiting = self.results.first_key_value();
        let before = waiting.map_or(i64::MAX, |(window, _)| window.start() - 1);
        self.judge.settle(rules, late_at.min(before));
    }

    fn last_close(&self, _rules: &Arc<Rules>) -> Option<i64> {
        self.judge.seen_to().map(|end| end - 1)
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
        self.find_next(later);
    }

    fn bytes(&self) -> usize {
        // The memory of a window in a B-tree that is two thirds full.
        const WINDOW_BYTES: usize = size_of::<(Window, Aggregates)>() * 3 / 2;
        self.bytes + self.results.len() * WINDOW_BYTES + self.judge.heap_bytes()
    }

    /// ```text
    /// results: count, each: start signed, length unsigned, accumulators bytes
    /// | the judge
    /// ```
    fn save(&self, writer: &mut StateWriter<'_>) {
        writer.count(self.results.len());
        for (window, result) in &self.results {
            writer.window(*window);
            writer.aggregates(result);
        }
        self.judge.save(writer.out());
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
        self.find_next(rules);
        Ok(())
    }
}
