//! Alert rules over a table. A group keeps the last change of its row in each tick until the tick
//! is over, and its current row until that is deleted; see [`RowAlerts`].
//!
//! An event without a key forms its own group, which is dropped at the end of its tick.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::CodecError;
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_common::value::Value;
use streamgauge_physical_plan::alert::{RowAlerts, Rules};

use super::encoding::{StateReader, StateWriter};
use super::group::{Archive, GroupReporter, GroupWindows, Shared};

#[derive(Debug, Default)]
pub(crate) struct AlertsOfRow {
    /// The row's last change in each tick, as a partial with one accumulator. NULL is a deletion.
    changes: BTreeMap<Window, Aggregates>,
    /// The heap size of `changes`.
    bytes: usize,
    alerts: RowAlerts,
}

impl AlertsOfRow {
    fn next_change(&self) -> Option<Window> {
        self.changes.keys().next().copied()
    }
}

/// Reads an event's timestamp from the first column of its group.
fn timestamp_of(mut group: &[u8]) -> Option<i64> {
    match Value::decode(&mut group).ok()? {
        Value::Int(time_ms) => Some(time_ms),
        other => read_timestamp(&other.to_text()),
    }
}

impl GroupWindows for AlertsOfRow {
    type Assigner = Arc<Rules>;

    const PACKS: bool = false;

    fn new() -> AlertsOfRow {
        AlertsOfRow::default()
    }

    fn clear(&mut self) {
        *self = AlertsOfRow::default();
    }

    /// A change of a row is never late.
    fn late_window(&self, _: &Arc<Rules>, _: Window, _: i64) -> Result<Option<Window>, CodecError> {
        Ok(None)
    }

    fn add(&mut self, shared: &Shared<Arc<Rules>>, tick: Window, row: Aggregates, _late_at: i64) {
        let change = self.changes.entry(tick).or_default();
        let before = change.heap_bytes();
        change.merge(&shared.layout, row);
        self.bytes = (self.bytes + change.heap_bytes()).saturating_sub(before);
    }

    fn next(&self) -> Option<Window> {
        let ticks = self.next_change().into_iter();
        ticks.chain(self.alerts.timer()).min()
    }

    fn has_records_in_next(&self) -> bool {
        self.next_change().is_some() && self.next_change() == self.next()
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
        let Some(mut tick) = self.next() else {
            return;
        };
        let over_ms = reporter.over_at.saturating_add(1);
        if self.alerts.has_new_rules()
            && let Some(open) = rules.windows.pane_at(over_ms)
            && let Some(last) = rules.windows.pane_at(open.span.start().saturating_sub(1))
        {
            tick = self.next_change().map_or(last.span, |at| at.min(last.span));
        }
        if let Some(mut change) = self.changes.remove(&tick) {
            self.bytes = self.bytes.saturating_sub(change.heap_bytes());
            if self.changes.is_empty() {
                // Free the root node that an emptied B-tree keeps, since most rows rarely change.
                self.changes = BTreeMap::new();
            }
            change.lend(
                reporter.layout,
                reporter.accumulators,
                |accumulators| match accumulators.first().map(Accumulator::result) {
                    Some(Value::String(json)) => self.alerts.set_row(Some(&json)),
                    _ => self.alerts.set_row(None),
                },
            );
        }
        let next_change = self.next_change();
        let same_to_ms = next_change.map_or(over_ms, |next| next.start().min(over_ms));
        let mut emitted = Vec::new();
        let group = reporter.group;
        let is_evaluated = match rules.are_over_table() {
            true => (self.alerts).evaluate(rules, group, tick, same_to_ms, &mut emitted),
            false => std::mem::take(&mut self.alerts).row().is_none_or(|row| {
                let time_ms = timestamp_of(group).unwrap_or(tick.start());
                rules.detect(&[], (time_ms, row), &mut emitted)
            }),
        };
        if !is_evaluated && let Some(observed) = reporter.reporter.observed() {
            observed.rule_errors += 1;
        }
        reporter.write_all(emitted);
    }

    fn forget(&mut self, _: &Arc<Rules>, _late_at: i64, _: &[u8], _: &mut impl Archive) {}

    /// A row is kept even without an alert, because the rules may change.
    fn last_close(&self, _rules: &Arc<Rules>) -> Option<i64> {
        self.alerts.row().map(|_| i64::MAX)
    }

    /// Adds the pane at time 0, because combine forwards every tick after the first open pane.
    fn open_panes(&self, rules: &Arc<Rules>, panes: &mut BTreeSet<Window>) {
        panes.extend(rules.windows.pane_at(0).map(|pane| pane.span));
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
            self.alerts.change_rules(rules, later, group, &mut emitted);
        } else {
            // The source job's new version lacks this group, so reset it.
            let none = rules.without_rules();
            self.alerts.change_rules(rules, &none, group, &mut emitted);
            self.clear();
        }
        reporter.write_all(emitted);
    }

    fn bytes(&self) -> usize {
        // The size of one entry, assuming that the B-tree is two thirds full.
        const CHANGE_BYTES: usize = size_of::<(Window, Aggregates)>() * 3 / 2;
        self.bytes + self.changes.len() * CHANGE_BYTES + self.alerts.heap_bytes()
    }

    /// ```text
    /// changes: count, each: start signed, length unsigned, accumulators bytes
    /// | the row and its alerts
    /// ```
    fn save(&self, writer: &mut StateWriter<'_>) {
        writer.count(self.changes.len());
        for (tick, change) in &self.changes {
            writer.window(*tick);
            writer.aggregates(change);
        }
        self.alerts.save(writer.out());
    }

    fn restore(
        &mut self,
        _rules: &Arc<Rules>,
        reader: &mut StateReader<'_, '_>,
    ) -> Result<(), CodecError> {
        for _ in 0..reader.count()? {
            let tick = reader.window()?;
            let change = reader.aggregates()?;
            self.bytes += change.heap_bytes();
            self.changes.insert(tick, change);
        }
        self.alerts = RowAlerts::restore(reader.reader())?;
        Ok(())
    }
}
