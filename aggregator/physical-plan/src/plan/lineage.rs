//! Traces result columns back to source fields, and lost records forward to affected results.

use std::collections::BTreeSet;

use streamgauge_aggregates::accumulator::counter::horizon_ms;
use streamgauge_aggregates::incomplete::{Incomplete, LostRange};
use streamgauge_formats::decode::path_text;
use streamgauge_logical_plan::expression::Expression;
use streamgauge_logical_plan::logical::{Firing, JoinBound, WINDOW_COLUMNS};

use super::{Aggregate, EventTime, Plan, ResultSource};
use crate::tree::{Kind, Node as TreeNode};

/// The granularity of loss ranges, which keeps them few for a job without windows.
const MARKED_MS_MIN: i64 = 1_000;

/// The aggregates and expressions from which some result columns are computed.
#[derive(Default)]
struct Lineage<'p> {
    aggregates: Vec<&'p Aggregate>,
    /// The expressions over the aggregates.
    expressions: Vec<&'p Expression>,
}

fn arguments(aggregate: &Aggregate) -> impl Iterator<Item = &Expression> {
    aggregate.argument.iter().chain(&aggregate.by)
}

impl Plan {
    /// The slot of the first result column in the expressions over results.
    fn first_column_slot(&self) -> usize {
        WINDOW_COLUMNS.len() + self.group_by.len()
    }

    fn lineage(&self, mut slots: Vec<usize>) -> Lineage<'_> {
        let (columns, mut seen) = (&self.results.columns, BTreeSet::new());
        let shown = columns
            .iter()
            .filter(|it| matches!(it.source, ResultSource::Aggregate(_)));
        let (shown, mut lineage) = (shown.count(), Lineage::default());
        while let Some(slot) = slots.pop() {
            let at = slot.checked_sub(self.first_column_slot());
            let Some(at) = at.filter(|at| seen.insert(*at)) else {
                continue;
            };
            match columns.get(at).map(|it| &it.source) {
                Some(ResultSource::Expression(expression)) => {
                    lineage.expressions.push(expression);
                    slots.extend(expression.slots());
                }
                Some(ResultSource::Aggregate(at)) => {
                    lineage.aggregates.extend(self.aggregates.get(*at))
                }
                None => lineage
                    .aggregates
                    .extend(self.aggregates.get(shown + at - columns.len())),
            }
        }
        lineage
    }

    /// True if the column in `slot` can be NULL only when the group's records supply no value.
    pub(crate) fn is_unconditional(&self, slot: usize) -> bool {
        let Lineage {
            aggregates,
            expressions,
        } = self.lineage(vec![slot]);
        // A series view's expressions cannot be traced: they read other rows than its results.
        let is_traced =
            !aggregates.is_empty() && (expressions.is_empty() || !self.is_series_view());
        // Dividing by a sum or a rate can give NULL, since it is 0 while its group is idle.
        let divisors = self.lineage(
            expressions
                .iter()
                .flat_map(|it| it.divisor_slots())
                .collect(),
        );
        let may_be_zero = |it: &&Aggregate| it.argument.is_some() && !it.function.picks();
        if divisors.aggregates.iter().any(may_be_zero) {
            return false;
        }
        let mut all = aggregates
            .into_iter()
            .flat_map(arguments)
            .chain(expressions);
        is_traced && !all.any(Expression::is_conditional)
    }

    /// The fields of the source on which these result columns depend. `None` unless the job is a
    /// single aggregation.
    pub fn fields_for(&self, columns: &BTreeSet<String>) -> Option<BTreeSet<String>> {
        self.tree
            .as_ref()
            .filter(|it| it.nodes.len() == 1 && it.scans.len() == 1)?;
        let folding = self.folding(0)?;
        let numbered = (self.first_column_slot()..).zip(&self.results.columns);
        let wanted = numbered.filter(|(_, it)| columns.contains(&it.name));
        let of_having = self.results.having.iter().flat_map(Expression::slots);
        let lineage = self.lineage(wanted.map(|(slot, _)| slot).chain(of_having).collect());
        let time = match folding.event_time {
            EventTime::Field { expression, .. } => Some(expression),
            _ => None,
        };
        let groups = folding.group_by.iter().map(|it| &it.expression);
        let all = lineage.aggregates.into_iter().flat_map(arguments);
        let slots = all
            .chain(groups)
            .chain(folding.filter)
            .chain(time)
            .flat_map(Expression::slots);
        Some(
            slots
                .map(|slot| path_text(folding.decoder.projection().path(slot)))
                .collect(),
        )
    }

    /// The windows that depend on `affected` through state, such as a counter's previous reading.
    pub fn dependent_windows(&self, affected: &Incomplete) -> Incomplete {
        let nodes = self.tree.iter().flat_map(|it| &it.nodes);
        let reaches = nodes.filter_map(|node| self.reach_of(node));
        let (before_ms, after_ms) = reaches.fold(
            (0, self.forget_after_ms.unwrap_or(0)),
            |(before_ms, after_ms): (i64, i64), (back_ms, on_ms)| {
                (
                    before_ms.saturating_add(back_ms),
                    after_ms.saturating_add(on_ms),
                )
            },
        );
        self.affected_windows(&affected.around(before_ms, after_ms))
    }

    /// How far before and after a lost row's time a node's results can be wrong.
    fn reach_of(&self, node: &TreeNode) -> Option<(i64, i64)> {
        let or_all = |ms: Option<i64>| ms.unwrap_or(i64::MAX);
        Some(match &node.kind {
            Kind::Aggregate(it) if node.functions.iter().any(|it| it.is_counter()) => {
                (0, horizon_ms(it.windows.as_ref()?)?)
            }
            // A session's row is timestamped at its end. The job adds the session length itself.
            Kind::Aggregate(it) if !it.is_root && it.firing != Firing::Continuous => (
                0,
                it.windows.as_ref().filter(|it| it.is_session())?.reach_ms(),
            ),
            // A table row is timestamped at its latest change, which can be long after the loss.
            Kind::Aggregate(it)
                if it.firing == Firing::Continuous && self.waits_for_event_time() =>
            {
                (0, or_all(it.time_to_live_ms))
            }
            Kind::Rank(it) if it.firing == Firing::Continuous && it.takes_retractions => {
                (0, self.waits_for_event_time().then_some(i64::MAX)?)
            }
            Kind::Over(it) if it.successors() > 0 => (or_all(it.kept_ms()), or_all(it.kept_ms())),
            Kind::Over(it) => (0, or_all(it.kept_ms())),
            Kind::Match(it) => (or_all(it.pattern.within_ms), or_all(it.pattern.within_ms)),
            Kind::FirstSeen(it) => (0, or_all(it.within_ms)),
            Kind::Join(it) => match it.bound {
                JoinBound::Interval {
                    before_ms,
                    after_ms,
                } => (before_ms.max(after_ms), before_ms.max(after_ms)),
                _ => return None,
            },
            _ => return None,
        })
    }

    /// The spans of the windows that contain the event times in `lost`.
    pub fn affected_windows(&self, lost: &Incomplete) -> Incomplete {
        lost.map(|range| self.affected_span(range))
    }

    pub fn affected_span(&self, range: &LostRange) -> (i64, i64) {
        let windows = self.tree.as_ref().and_then(|it| it.outermost_windows());
        let windows = windows.unwrap_or(&self.window);
        let round = |time: i64| time - time.rem_euclid(MARKED_MS_MIN);
        let from = windows
            .pane_at(range.from)
            .map_or(range.from, |it| it.first.start());
        let to = windows
            .pane_at(range.to - 1)
            .map_or(range.to, |it| it.last.end());
        (
            round(from.max(i64::MIN / 2)),
            round(to.saturating_add(MARKED_MS_MIN - 1)),
        )
    }
}
