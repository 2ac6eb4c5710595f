//! Aggregation by windows: tumbling, hopping and cumulative ones in `panes`, and `sessions`.
//!
//! `windows` keeps all groups and tracks which are due, for any kind of `group`. `executor` wraps
//! it as a tree node. `alerts` and `table_alerts` evaluate rules in place of aggregates.

pub(crate) mod alerts;
mod chunked;
mod encoding;
pub(crate) mod executor;
pub(crate) mod fold;
mod group;
mod order;
pub(crate) mod panes;
pub(crate) mod sessions;
mod shortcut;
pub(crate) mod table_alerts;
pub(crate) mod windows;
pub(crate) mod with_blocks;

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_physical_plan::plan::Plan;

use super::operator::Operator;
use super::window::panes::{PaneRules, PanesOfGroup};
use super::window::sessions::{RevisingSessions, SessionEnds, SessionsOfGroup};
use super::window::windows::Windows;

/// Creates the window operator for `windows`. The job's `empty` and `key` settings apply only to
/// the windows at its root.
pub(crate) fn windows_operator(
    job: &Plan,
    aggregate: Option<&streamgauge_physical_plan::tree::Aggregate>,
    windows: WindowAssigner,
    functions: &[AggregateFunction],
    layout: RowLayout,
) -> Box<dyn Operator> {
    let is_root = aggregate.is_none_or(|it| it.is_root);
    let has_having = aggregate.is_some_and(|it| it.aggregation.results.having.is_some());
    let empty_for_ms = job.forget_after_ms.filter(|_| is_root);
    let keeps_latest_only = job.keeps_latest_only() && is_root;
    match windows {
        WindowAssigner::Session(sessions) if job.has_floor() => {
            Box::new(RevisingSessions::new(sessions, layout, keeps_latest_only))
        }
        WindowAssigner::Session(sessions) => {
            let ends = SessionEnds::default();
            Box::new(Windows::<SessionsOfGroup, _>::with_archive(
                sessions, layout, ends,
            ))
        }
        windows => {
            let rules = PaneRules::new(windows, empty_for_ms, functions);
            match job.has_floor() {
                true => Box::new(panes::RevisingWindows::new(
                    rules,
                    layout,
                    keeps_latest_only,
                    is_root || has_having,
                )),
                false => Box::new(Windows::<PanesOfGroup>::new(rules, layout)),
            }
        }
    }
}
