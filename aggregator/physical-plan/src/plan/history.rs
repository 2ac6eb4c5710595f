//! Plan properties that determine how a job handles its history: the records stored at its start.

use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::timestamp::TimeReading;
use streamgauge_formats::decode::PathStep;
use streamgauge_formats::format::Format;
use streamgauge_logical_plan::logical::JoinBound;

use super::{EventTime, Plan};
use crate::events::split_source;
use crate::tree::Kind;

/// Where the event times of an input can be found without decoding its records.
pub enum PlainTime<'p> {
    Timestamp,
    /// In the named member of the record's JSON object.
    Member(&'p str, &'p TimeReading),
}

impl Plan {
    /// True if the records already stored when the job starts are never late, whatever their order.
    /// A job that declares an out-of-orderness bound follows Flink's semantics instead.
    pub fn holds_history(&self) -> bool {
        let mut times = self.inputs().into_iter().filter_map(|(_, time)| time);
        !self.declares_disorder
            && (self.max_out_of_orderness_ms == 0 || self.has_default_bound)
            && !self.has_legacy_planner
            && self.rules.is_none()
            && times.any(|time| !time.follows_clock())
    }

    /// True if the job writes the results of its history, or of its lookups, in the order in which
    /// it reads the records, so that [`Plan::result_disorder_ms`] does not hold for them.
    pub fn passes_history_unsorted(&self) -> bool {
        let mut scans = self.tree.iter().flat_map(|tree| &tree.scans);
        self.looks_up_at_once() && self.writes_records()
            || self.holds_history()
                && self.writes_records()
                && !self.writes_upserts()
                && !scans.any(|scan| scan.waits || scan.partials.is_some())
    }

    /// True if a record can be late, or wait for earlier ones, by its event time.
    pub fn waits_for_event_time(&self) -> bool {
        let waits = match &self.tree {
            Some(tree) => {
                tree.scans.iter().any(|it| it.waits) || tree.outermost_windows().is_some()
            }
            None => self.sends_events() || !self.writes_records() && !self.writes_table(),
        };
        waits && !self.event_time.follows_clock()
    }

    /// False if the job emits no results until its watermark advances.
    pub fn writes_before_watermark(&self) -> bool {
        self.writes_rows() || !self.frees_state_by_watermark()
    }

    /// True if the job's state grows while its watermark is held back.
    pub fn frees_state_by_watermark(&self) -> bool {
        let mut scans = self.tree.iter().flat_map(|tree| &tree.scans);
        scans.any(|scan| scan.waits)
            || self.kinds().any(|kind| match kind {
                Kind::Calc(_) | Kind::Unnest(_) | Kind::Windows(_) | Kind::Sink { .. } => false,
                Kind::Latest { ends_with_window } => *ends_with_window,
                Kind::Aggregate(it) => it.windows.is_some() || it.time_to_live_ms.is_some(),
                Kind::Rank(it) => it.time_to_live_ms.is_some(),
                Kind::Over(it) if it.firing.is_some() => it.time_to_live_ms.is_some(),
                Kind::FirstSeen(it) => it.within_ms.is_some(),
                Kind::Join(it) => it.bound != JoinBound::None || it.kept_ms.is_some(),
                _ => true,
            })
    }

    /// True if, while the watermark is held back, state is bounded by the partials that combine has
    /// sent, and the results do not depend on when the watermark advances.
    pub fn keeps_only_partials(&self) -> bool {
        let expires =
            |kind: &Kind| matches!(kind, Kind::Aggregate(it) if it.time_to_live_ms.is_some());
        self.latest.is_none()
            && (0..self.inputs().len()).all(|input| self.folding(input).is_some())
            && !self.kinds().any(expires)
    }

    pub fn has_sessions(&self) -> bool {
        let is_session = |windows: &WindowAssigner| matches!(windows, WindowAssigner::Session(_));
        self.kinds().any(|kind| match kind {
            Kind::Aggregate(it) => it.windows.as_ref().is_some_and(is_session),
            Kind::Windows(it) => is_session(&it.assigner),
            _ => false,
        })
    }

    pub fn kinds(&self) -> impl Iterator<Item = &Kind> {
        let nodes = self.tree.iter().flat_map(|tree| &tree.nodes);
        nodes.map(|node| &node.kind)
    }

    /// Where to find this source partition's event times; `None` if that requires decoding.
    pub fn plain_time(&self, source: i32) -> Option<PlainTime<'_>> {
        let (tree, number) = (self.tree.as_ref()?, split_source(source).0);
        let (input, scan) = (tree.inputs.get(number)?, tree.scans.get(number)?);
        if scan.is_changelog() || scan.has_optional_time {
            return None;
        }
        let (expression, reading) = match &input.event_time {
            EventTime::Record => return Some(PlainTime::Timestamp),
            EventTime::Field {
                expression,
                reading,
                window_end: None,
                ..
            } => (expression, reading),
            _ => return None,
        };
        let projection = input.decoder.projection();
        let path = projection.path(expression.field_slot()?);
        let [PathStep::Field(name)] = path else {
            return None;
        };
        let mut tables = projection.naming.inputs.iter();
        let is_plain = input.source.format == Format::Json
            && !input.rows.may_split()
            && reading.reads_texts_as_usual()
            && !tables.any(|table| table.schema.type_at(path).converts())
            // Exclude characters that JSON may escape: the search for the name ignores escapes.
            && (name.bytes()).all(|byte| byte.is_ascii_graphic() && !b"\"\\/".contains(&byte));
        is_plain.then_some(PlainTime::Member(name, reading))
    }
}
