//! When a record is late. Merge decides that as it arrives, so that a late record counts once,
//! is in no result, and reaches the late topic whole.

use std::collections::BTreeMap;

use streamgauge_aggregates::window::{Window, WindowAssigner};
use streamgauge_logical_plan::logical::JoinBound;

use super::{Edge, Kind, Tree};

/// When a record is late for the operators that go by its time.
#[derive(Clone, Debug)]
pub enum Lateness {
    /// When all its windows are closed.
    Windows(WindowAssigner),
    /// When the watermark is so many milliseconds past it.
    After(i64),
    /// When it is late for one of these, each by a watermark with this delay.
    Any(Vec<(Lateness, i64)>),
}

impl Lateness {
    /// The span that is over at `late_at`, if a record of this time is late.
    pub fn closed_span(&self, time: i64, late_at: i64) -> Option<Window> {
        let span = match self {
            Lateness::Windows(windows) => windows.pane_at(time)?.last,
            Lateness::After(grace_ms) => Window::new(time, time.saturating_add(grace_ms + 1))?,
            Lateness::Any(all) => {
                let mut all = all.iter();
                all.find_map(|(it, delay_ms)| {
                    it.closed_span(time, late_at.saturating_sub(*delay_ms))
                })?
            }
        };
        span.is_closed_at(late_at).then_some(span)
    }
}

/// The operators that go by the time of a scan's records.
#[derive(Default)]
struct Way {
    /// The last of its interval joins, and the shortest grace period among them.
    joins: Option<(usize, i64)>,
    /// The windows or the pattern at its end, with their delay.
    end: Option<(Lateness, i64)>,
}

impl Tree {
    /// Completes the lateness of the scans, which so far is that of their first operators.
    ///
    /// A record is late if one of the interval joins that it takes part in may have dropped a
    /// partner, or if its own windows behind them are closed.
    pub(super) fn settle_lateness(&mut self) {
        let ways = Vec::from_iter(self.scans.iter().map(|scan| self.way_from(scan.parent)));
        let mut graces = BTreeMap::new();
        for (last, grace_ms) in ways.iter().filter_map(|way| way.joins) {
            let least = graces.entry(last).or_insert(grace_ms);
            *least = grace_ms.min(*least);
        }
        for (scan, way) in self.scans.iter_mut().zip(ways) {
            if scan.is_changelog() || scan.lateness.is_none() {
                continue;
            }
            if let Some((last, _)) = way.joins {
                let of_joins = (Lateness::After(graces[&last]), 0);
                let all = std::iter::once(of_joins).chain(way.end);
                scan.lateness = Some(Lateness::Any(all.collect()));
            }
            // Only the state of its group tells whether the session of a record is open.
            let is_by_session = |it: &mut _| matches!(it, Lateness::Windows(it) if it.is_session());
            scan.lateness.take_if(is_by_session);
        }
    }

    fn way_from(&self, first: Edge) -> Way {
        let mut way = Way::default();
        for Edge { node: at, side } in self.edges_from(Some(first)) {
            let node = &self.nodes[at];
            let end = match &node.kind {
                Kind::Calc(_) | Kind::Unnest(_) | Kind::Sort(_) | Kind::Interleave => continue,
                Kind::FirstSeen(_) => continue,
                Kind::Join(join) if join.bound.is_temporal() && side == 0 => continue,
                Kind::Join(join) if matches!(join.bound, JoinBound::Interval { .. }) => {
                    let (own_ms, before) = (join.kept_ms.unwrap_or(0), way.joins);
                    way.joins = Some((at, before.map_or(own_ms, |(_, ms)| ms.min(own_ms))));
                    match join.time_of.is_none_or(|timed| timed == side) {
                        true => continue,
                        false => None,
                    }
                }
                Kind::Aggregate(aggregate) => {
                    let windows = aggregate.windows.clone();
                    windows.filter(|it| !it.is_session()).map(Lateness::Windows)
                }
                Kind::Match(_) => Some(Lateness::After(0)),
                _ => None,
            };
            way.end = end.map(|lateness| (lateness, node.delay_ms));
            break;
        }
        way
    }

    /// True if an operator, and no scan, decides whether a record is late for its session.
    pub fn defers_lateness(&self) -> bool {
        let has_sessions = self.nodes.iter().any(|node| match &node.kind {
            Kind::Aggregate(it) => it.windows.as_ref().is_some_and(WindowAssigner::is_session),
            _ => false,
        });
        has_sessions && !self.has_legacy_planner
    }
}
