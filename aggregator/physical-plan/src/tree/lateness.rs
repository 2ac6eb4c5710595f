//! The rules for when a record is late. Merge applies them when the record arrives, so that a late
//! record is counted once, affects no result, and reaches the late topic whole.

use std::collections::BTreeMap;

use streamgauge_aggregates::window::{Window, WindowAssigner};
use streamgauge_logical_plan::logical::JoinBound;

use super::{Edge, Kind, Tree};

/// The condition under which a record is late for the operators that use its event time.
#[derive(Clone, Debug)]
pub enum Lateness {
    /// Late once all of the record's windows are closed.
    Windows(WindowAssigner),
    /// Late once the watermark is this many milliseconds past the record's time.
    After(i64),
    /// Late if any of these conditions holds, each with the watermark delayed by the given ms.
    Any(Vec<(Lateness, i64)>),
}

impl Lateness {
    /// If a record at `time` is late at the watermark `late_at`, returns its closed time span.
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

/// The operators between a scan and the root that use the event time of the scan's records.
#[derive(Default)]
struct Way {
    /// The last interval join on the path, and the shortest grace period of all such joins.
    joins: Option<(usize, i64)>,
    /// The lateness of the windows or the pattern that ends the path, and that node's delay.
    end: Option<(Lateness, i64)>,
}

impl Tree {
    /// Finalises each scan's lateness, which until this call reflects only its first operator.
    ///
    /// A record is late if one of its interval joins may have dropped a matching row, or if its
    /// windows downstream of those joins are closed.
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
            // Leave session lateness to the operator: only a group's state shows if one is open.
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

    /// True if lateness is decided by a session operator instead of at the scan.
    pub fn defers_lateness(&self) -> bool {
        let has_sessions = self.nodes.iter().any(|node| match &node.kind {
            Kind::Aggregate(it) => it.windows.as_ref().is_some_and(WindowAssigner::is_session),
            _ => false,
        });
        has_sessions && !self.has_legacy_planner
    }
}
