//! Finds the cut: the point at which one version of a job hands over to the next.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_physical_plan::plan::Plan;

use super::Bounds;

/// The most window starts to try when searching for one that both versions share.
const STARTS_TRIED_MAX: usize = 8;

/// An offset for each partition, by the id of its topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offsets(pub BTreeMap<String, Vec<i64>>);

impl Offsets {
    /// Raises the offset of a partition to `offset`, unless it is already higher.
    pub fn raise(&mut self, topic_id: &str, partition: usize, offset: i64) {
        let offsets = self.0.entry(topic_id.to_owned()).or_default();
        offsets.resize(offsets.len().max(partition + 1), 0);
        offsets[partition] = offsets[partition].max(offset);
    }

    /// Merges two sets of offsets, taking the greater offset of each partition.
    pub fn max(mut self, other: &Offsets) -> Offsets {
        for (topic_id, offsets) in &other.0 {
            for (partition, offset) in offsets.iter().enumerate() {
                self.raise(topic_id, partition, *offset);
            }
        }
        self
    }

    /// The offsets in the order of a version's inputs. `absent` is the default for a missing topic.
    pub fn of_inputs(&self, topic_ids: &[String], absent: Option<&Vec<i64>>) -> Bounds {
        Bounds(
            topic_ids
                .iter()
                .map(|id| self.0.get(id).or(absent).cloned())
                .collect(),
        )
    }
}

/// The handover point between two versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// The source offsets at which the new version starts to read.
    pub offsets: Offsets,
    /// Windows that begin at or after this time belong to the new version. `None` if the offsets
    /// alone divide the work.
    pub time_ms: Option<i64>,
    /// A lower bound on the timestamps of the new version's results.
    pub first_result_ms: i64,
    /// After a cut by offsets, the old version advances its watermark to this time, to emit all
    /// pending results.
    pub close_ms: Option<i64>,
    /// True if the new version has a different source, format or event time. The records that would
    /// close the old version's windows may then never arrive.
    pub is_new_stream: bool,
}

/// The position of the old version while it pauses to choose the cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    pub offsets: Offsets,
    pub watermark: i64,
    /// An upper bound on the event times of the records before `offsets`.
    pub latest_ms: i64,
    /// The start of the event-time range that belongs to the old version.
    pub from_ms: i64,
}

/// True if the two versions divide their work by event time, and false if by offsets.
pub fn is_cut_by_time(old: &Plan, new: &Plan) -> bool {
    has_spans(old) && has_spans(new)
}

/// True if each result depends only on the records of a time range that is known in advance.
pub(super) fn has_spans(plan: &Plan) -> bool {
    let tree = plan.tree.as_ref();
    match plan.writes_records() {
        _ if tree.is_some_and(|tree| tree.has_unbounded_state() || tree.has_open_ends()) => false,
        // A stateless job has no such ranges, even with windows: they only add columns.
        _ if plan.is_stateless() => false,
        true => flow_reach_ms(plan) > 0,
        false => plan.rules.is_none() && !matches!(plan.window, WindowAssigner::Session(_)),
    }
}

/// True if a reset from a time begins with the first window that contains that time.
pub(super) fn resets_at_windows(plan: &Plan) -> bool {
    let has_windows = !plan.writes_records() && !plan.writes_table() && plan.tree.is_some();
    has_spans(plan) || has_windows && !matches!(plan.window, WindowAssigner::Session(_))
}

/// The windows at whose boundaries two versions divide their work.
pub(super) fn windows_of(plan: &Plan) -> &WindowAssigner {
    let of_tree = plan.tree.as_ref().and_then(|tree| tree.outermost_windows());
    of_tree.unwrap_or(&plan.window)
}

/// Finds the earliest cut at which the old version has written no result that belongs to the new
/// one, and the new one misses no record.
pub fn cut(old: &Plan, new: &Plan, standing: Standing, now_ms: i64) -> Cut {
    let stream = |plan: &Plan| {
        format!(
            "{:?} {:?} {:?} {}",
            plan.source_topics(),
            plan.source.format,
            plan.source.unnest,
            plan.event_time.text()
        )
    };
    let mut cut = Cut {
        offsets: standing.offsets,
        time_ms: None,
        close_ms: None,
        first_result_ms: standing.watermark.saturating_add(1),
        is_new_stream: stream(old) != stream(new),
    };
    let has_seen_times = standing.latest_ms > i64::MIN / 2;
    if !is_cut_by_time(old, new) || !has_seen_times && standing.from_ms == i64::MIN {
        let holds_results = has_seen_times && old.rules.is_none() && !old.is_stateless();
        let reach_ms = old.window.reach_ms() + flow_reach_ms(old) + old.result_delay_ms();
        // Add the allowed lateness, since some tree operators emit a window only once it is final.
        let reach_ms = reach_ms
            + if old.is_nested() {
                old.allowed_lateness_ms
            } else {
                0
            };
        cut.close_ms = holds_results.then(|| standing.latest_ms.saturating_add(reach_ms));
        return cut;
    }
    let mut latest_ms = standing.latest_ms;
    if let Some(forget_after_ms) = old.forget_after_ms {
        // Cut after the empty windows that the clock may already have emitted.
        let empty_to = latest_ms
            .saturating_add(forget_after_ms)
            .saturating_add(old.window.reach_ms());
        latest_ms = latest_ms.max(empty_to.min(now_ms));
    }
    let reach_ms = flow_reach_ms(old).max(flow_reach_ms(new));
    let earliest = latest_ms
        .saturating_add(reach_ms)
        .saturating_add(1)
        .max(standing.from_ms);
    let time_ms =
        match earliest == standing.from_ms && next_start(windows_of(new), earliest) == earliest {
            true => earliest,
            false => common_start(windows_of(old), windows_of(new), earliest),
        };
    cut.time_ms = Some(time_ms);
    cut.first_result_ms = first_end_from(&new.window, time_ms).saturating_sub(1);
    cut
}

/// The maximum event-time distance among the records of one result of a flow or a tree, and that
/// result's own time.
pub fn flow_reach_ms(plan: &Plan) -> i64 {
    let of_flow = plan.flow.as_ref().map_or(0, |flow| flow.span_ms());
    plan.tree.as_ref().map_or(of_flow, |tree| tree.span_ms())
}

/// The first time at or after `earliest` at which both an old and a new window begin. If none is
/// found soon, returns the next start of a new window, which the last old window then overlaps.
pub(super) fn common_start(old: &WindowAssigner, new: &WindowAssigner, earliest: i64) -> i64 {
    let step = |time: &i64| Some(next_start(new, next_start(old, *time)));
    let mut starts = std::iter::successors(step(&earliest), step).take(STARTS_TRIED_MAX);
    starts
        .find(|start| next_start(old, *start) == *start)
        .unwrap_or_else(|| next_start(new, earliest))
}

/// The first start of a window at or after `time`.
fn next_start(windows: &WindowAssigner, time: i64) -> i64 {
    windows
        .next_ending_after(last_end_before(windows, time))
        .map_or(time, |window| window.start().max(time))
}

/// The end of the first window that begins at or after `time`.
fn first_end_from(windows: &WindowAssigner, time: i64) -> i64 {
    windows
        .next_ending_after(last_end_before(windows, time))
        .map_or(time, |window| window.end())
}

/// The time by which all windows that begin before `time` have ended.
pub(super) fn last_end_before(windows: &WindowAssigner, time: i64) -> i64 {
    windows
        .pane_at(time.saturating_sub(1))
        .map_or(time, |pane| pane.last.end())
}
