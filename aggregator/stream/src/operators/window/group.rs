//! What the operator of a job's windows needs of one group.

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
    /// Decides which windows there are.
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

    /// The time in the abridged state of a group that has only this pane, once a row is added.
    /// `None` if such a row may do more than change the aggregates. See [`super::shortcut`].
    fn abridged_time(_rules: &Shared<Self::Assigner>, _pane: Window, _late_at: i64) -> Option<i64> {
        None
    }

    /// Rows that add up to those which the group has taken, in the order of time.
    fn panes(&self) -> impl Iterator<Item = (Window, &Aggregates)> {
        std::iter::empty()
    }

    /// True if a pane is a window, and part of no other.
    fn is_whole_window(_assigner: &Self::Assigner, _pane: Window) -> bool {
        false
    }

    /// The first window with something to report.
    fn next(&self) -> Option<Window>;

    /// True if the group has records in [`GroupWindows::next`]. Only empty windows have none.
    fn has_records_in_next(&self) -> bool;

    /// The last open window of which early results are written, if only the latest one of a group
    /// counts. `over_at` is the time up to which windows are over.
    fn latest_open(assigner: &Self::Assigner, over_at: i64) -> Option<Window>;

    /// Reports [`GroupWindows::next`].
    fn report(
        &mut self,
        rules: &Shared<Self::Assigner>,
        late_at: i64,
        reporter: &mut GroupReporter<'_>,
    );

    /// Drops what only windows closed at `late_at` need, and gives it to the archive.
    fn forget(
        &mut self,
        assigner: &Self::Assigner,
        late_at: i64,
        name: &[u8],
        archive: &mut impl Archive,
    );

    /// The time at which the last window closes that holds anything, or else the time at which the
    /// last readings of counters expire. `None` if the group holds nothing.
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

    /// Ends the wait of alert rules for producers.
    fn release(&mut self, _assigner: &Self::Assigner) {}

    /// The assigner with other alert rules; `None` if the group has none.
    fn with_rules(_rules: &Arc<Rules>) -> Option<Self::Assigner> {
        None
    }

    /// Goes on under other alert rules than those of `assigner`.
    fn change_rules(
        &mut self,
        _assigner: &Self::Assigner,
        _later: &Self::Assigner,
        _reporter: &mut GroupReporter<'_>,
    ) {
    }

    /// Approximate memory, besides the value itself. Takes the same short time however much there
    /// is.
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

/// Takes the windows that groups drop.
pub(crate) trait Archive: Debug + Send {
    const KEEPS: bool;

    /// Takes a pane, a result count or both, by the time at which they end.
    fn append(&mut self, _end: i64, _group: &[u8], _: Option<&Aggregates>, _: Option<Reported>) {}

    fn append_session(&mut self, _group: &[u8], _session: &ClosedSession<'_>) {}

    /// Sees a row that counts although windows are closed at `late_at`.
    fn note_row(&mut self, _row: &RowBytes<'_>, _late_at: i64) {}

    /// Reports the closed windows that have missed such rows.
    fn report_missed(&mut self, _reporter: &mut dyn Reporter) {}

    /// See [`crate::operators::operator::Operator::set_watermark`].
    fn set_watermark(&mut self, _watermark: i64) {}

    fn finish_restore(&mut self) {}
}

impl Archive for () {
    const KEEPS: bool = false;
}

/// What all groups of a job have in common.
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

/// Takes the reports of one group.
pub(crate) struct GroupReporter<'a> {
    pub reporter: &'a mut dyn Reporter,
    pub layout: &'a RowLayout,
    pub group: &'a [u8],
    pub group_key: &'a str,
    /// Memory for the accumulators that are reported.
    pub accumulators: &'a mut Vec<Accumulator>,
    /// The time up to which windows are over; see
    /// [`Due::over_at`](crate::operators::operator::Due::over_at).
    pub over_at: i64,
}

impl GroupReporter<'_> {
    /// Reports the aggregates of a window, and returns what has then been reported of it.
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

    /// Takes back the result of a window that there is no longer.
    pub fn retract(&mut self, window: Window) {
        // If all results of the group have one key, the next one takes its place.
        if !self.reporter.keeps_latest_only() {
            self.reporter.retract(self.group_key, window);
        }
    }

    /// See [`streamgauge_physical_plan::plan::Plan::keeps_latest_only`].
    pub fn keeps_latest_only(&self) -> bool {
        self.reporter.keeps_latest_only()
    }

    /// [Withholds](Reporter::withhold) the result of a window if a later one is shown.
    pub fn withholds(&mut self, window: Window, reported: &BTreeMap<Window, Reported>) -> bool {
        let mut later = reported.range((Bound::Excluded(window), Bound::Unbounded));
        let is_outdated = self.keeps_latest_only() && later.any(|(_, reported)| reported.is_shown);
        if is_outdated {
            self.reporter.withhold(window);
        }
        is_outdated
    }
}
