//! The per-group state interface that the window operator is generic over.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Bound;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::partial::{LossMark, RowBytes};
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_physical_plan::alert::{AlertRecord, BatchTimes, Coverage, Forecast, Rules};

use super::encoding::{StateReader, StateWriter, read_next};
use super::sessions::ClosedSession;
use crate::operators::operator::{Report, Reported, Reporter};
use crate::state::groups::{GroupId, Groups, Packable};

/// The state of one group.
pub trait GroupWindows: Debug + Send {
    /// Defines the windows and assigns rows to them.
    type Assigner: Debug + Send;

    /// True if small groups may be packed; see [`crate::state::groups`].
    const PACKS: bool = true;

    /// True if [`GroupWindows::panes`] is all that a group holds before its first report.
    const SPILLS: bool = false;

    fn new() -> Self;

    /// Drops the whole state, but keeps its memory for that of another group.
    fn clear(&mut self);

    /// The last window of a pane if all its windows are closed at `late_at`. A row of that pane is
    /// then late.
    fn late_window(
        &self,
        assigner: &Self::Assigner,
        pane: Window,
        late_at: i64,
    ) -> Result<Option<Window>, CodecError>;

    /// Adds a row that is not late. It counts in all windows that are open at `late_at`.
    fn add(&mut self, rules: &Shared<Self::Assigner>, pane: Window, row: Aggregates, late_at: i64);

    /// The time that the abridged state stores after a row is added to a group with only this pane.
    /// `None` if adding the row may change more than the aggregates. See [`super::shortcut`].
    fn abridged_time(_rules: &Shared<Self::Assigner>, _pane: Window, _late_at: i64) -> Option<i64> {
        None
    }

    /// The group's panes with their aggregates, in time order. They cover all rows added so far.
    fn panes(&self) -> impl Iterator<Item = (Window, &Aggregates)> {
        std::iter::empty()
    }

    /// True if the pane is a whole window and belongs to no other window.
    fn is_whole_window(_assigner: &Self::Assigner, _pane: Window) -> bool {
        false
    }

    /// The first window with something to report.
    fn next(&self) -> Option<Window>;

    /// True if the group has records in [`GroupWindows::next`]. Only empty windows have none.
    fn has_records_in_next(&self) -> bool;

    /// The last open window that emits early results, if only a group's latest result is kept.
    /// `over_at` is the time up to which windows are over.
    fn latest_open(assigner: &Self::Assigner, over_at: i64) -> Option<Window>;

    /// Reports [`GroupWindows::next`].
    fn report(
        &mut self,
        rules: &Shared<Self::Assigner>,
        late_at: i64,
        reporter: &mut GroupReporter<'_>,
    );

    /// Moves the state that only windows closed at `late_at` need into the archive.
    fn forget(
        &mut self,
        assigner: &Self::Assigner,
        late_at: i64,
        name: &[u8],
        archive: &mut impl Archive,
    );

    /// The close time of the last window that has state, or else the expiry time of the counters'
    /// last readings. `None` if the group has no state.
    fn last_close(&self, assigner: &Self::Assigner) -> Option<i64>;

    /// Adds the panes that hold rows and have windows left to report.
    fn open_panes(&self, assigner: &Self::Assigner, panes: &mut BTreeSet<Window>);

    /// See [`crate::operators::operator::Operator::forecast_at`].
    fn forecast_at(
        &self,
        _assigner: &Self::Assigner,
        _alert: &str,
        _starts_ms: &[i64],
    ) -> Option<Vec<Forecast>> {
        None
    }

    /// Adds the group to [`crate::merge::Merger::coverage`].
    fn add_coverage(&self, _assigner: &Self::Assigner, _name: &[u8], _to: &mut Vec<Coverage>) {}

    /// Releases the windows whose alert evaluation was held back to wait for producers.
    fn release(&mut self, _assigner: &Self::Assigner) {}

    /// The assigner for new alert rules. `None` if this kind of group evaluates no rules.
    fn with_rules(_rules: &Arc<Rules>) -> Option<Self::Assigner> {
        None
    }

    /// Switches the group from the alert rules of `assigner` to those of `later`.
    fn change_rules(
        &mut self,
        _assigner: &Self::Assigner,
        _later: &Self::Assigner,
        _reporter: &mut GroupReporter<'_>,
    ) {
    }

    /// The approximate heap size of the state. Runs in constant time.
    fn bytes(&self) -> usize;

    /// Writes the state. Equal states give equal bytes.
    fn save(&self, writer: &mut StateWriter<'_>);

    /// Reads what [`GroupWindows::save`] wrote, into a group without state.
    fn restore(
        &mut self,
        assigner: &Self::Assigner,
        reader: &mut StateReader<'_, '_>,
    ) -> Result<(), CodecError>;
}

/// The packed state is the group's next window, then what [`GroupWindows::save`] writes.
impl<G: GroupWindows> Packable for G {
    type Rules = Shared<G::Assigner>;

    fn empty() -> G {
        G::new()
    }

    fn reset(&mut self) {
        self.clear();
    }

    fn heap_bytes(&self) -> usize {
        self.bytes()
    }

    fn pack(&self, rules: &Self::Rules, out: &mut Vec<u8>) {
        self.save(&mut StateWriter::pack(&rules.layout, self.next(), out));
    }

    fn unpack(&mut self, rules: &Self::Rules, mut state: Reader<'_>) -> Result<(), CodecError> {
        self.clear();
        let mut reader = StateReader::packed(&rules.layout, &mut state)?;
        self.restore(&rules.assigner, &mut reader)
    }
}

impl<G: GroupWindows> Groups<G> {
    /// The next window of a group, without loading it.
    pub fn next(&self, id: GroupId) -> Option<Window> {
        let of_packed =
            |mut state: Reader<'_>| read_next(&mut state).expect("the state was written here");
        self.peek(id, of_packed, G::next)?
    }
}

/// Receives the closed windows that groups drop.
pub(crate) trait Archive: Debug + Send {
    const KEEPS: bool;

    /// Stores a pane's aggregates, a window's result count or both, keyed by their end time.
    fn append(&mut self, _end: i64, _group: &[u8], _: Option<&Aggregates>, _: Option<Reported>) {}

    fn append_session(&mut self, _group: &[u8], _session: &ClosedSession<'_>) {}

    /// Called for each row that is accepted, to detect rows that closed windows have missed.
    fn note_row(&mut self, _row: &RowBytes<'_>, _late_at: i64) {}

    /// Reports the closed windows that have missed a row passed to `note_row`.
    fn report_missed(&mut self, _reporter: &mut dyn Reporter) {}

    /// See [`crate::operators::operator::Operator::set_watermark`].
    fn set_watermark(&mut self, _watermark: i64) {}

    fn finish_restore(&mut self) {}
}

impl Archive for () {
    const KEEPS: bool = false;
}

/// The settings and state that all groups of a job share.
#[derive(Debug)]
pub(crate) struct Shared<A> {
    pub assigner: A,
    pub layout: RowLayout,
    /// See [`crate::operators::operator::Operator::set_times`].
    pub times: Option<BatchTimes>,
    /// See [`crate::operators::operator::Operator::set_losses`].
    pub losses: Option<LossMark>,
    /// See [`crate::operators::operator::Operator::set_read_from`].
    pub read_from: Option<i64>,
}

/// Emits the results of one group.
pub(crate) struct GroupReporter<'a> {
    pub reporter: &'a mut dyn Reporter,
    pub layout: &'a RowLayout,
    pub group: &'a [u8],
    pub group_key: &'a str,
    /// A reusable buffer for the accumulators that are reported.
    pub accumulators: &'a mut Vec<Accumulator>,
    /// The time up to which windows are over; see
    /// [`Due::over_at`](crate::operators::operator::Due::over_at).
    pub over_at: i64,
}

impl GroupReporter<'_> {
    /// Emits the aggregates of a window, and returns the window's updated `Reported` state.
    pub fn report(
        &mut self,
        window: Window,
        aggregates: &mut Aggregates,
        before: Reported,
    ) -> Reported {
        let mut memory = std::mem::take(self.accumulators);
        let reported = aggregates.lend(self.layout, &mut memory, |accumulators| {
            self.report_accumulators(window, accumulators, before)
        });
        *self.accumulators = memory;
        reported
    }

    /// Like [`GroupReporter::report`], with one accumulator for each of the job's functions.
    pub fn report_accumulators(
        &mut self,
        window: Window,
        accumulators: &[Accumulator],
        before: Reported,
    ) -> Reported {
        self.reporter.report(Report {
            group: self.group,
            group_key: self.group_key,
            window,
            accumulators,
            before,
        })
    }

    /// See [`Reporter::write_record`].
    pub fn write_all(&mut self, records: Vec<AlertRecord>) {
        for AlertRecord { key, window, value } in records {
            self.reporter.write_record(key, window, value);
        }
    }

    /// Retracts the result of a window that no longer exists.
    pub fn retract(&mut self, window: Window) {
        // If all results of the group share a key, the next one replaces it without a retraction.
        if !self.reporter.keeps_latest_only() {
            self.reporter.retract(self.group_key, window);
        }
    }

    /// See [`streamgauge_physical_plan::plan::Plan::keeps_latest_only`].
    pub fn keeps_latest_only(&self) -> bool {
        self.reporter.keeps_latest_only()
    }

    /// [Withholds](Reporter::withhold) a window's result, and returns true, if only the latest
    /// result is kept and a later window has a visible one.
    pub fn withholds(&mut self, window: Window, reported: &BTreeMap<Window, Reported>) -> bool {
        let mut later = reported.range((Bound::Excluded(window), Bound::Unbounded));
        let is_outdated = self.keeps_latest_only() && later.any(|(_, reported)| reported.is_shown);
        if is_outdated {
            self.reporter.withhold(window);
        }
        is_outdated
    }
}
