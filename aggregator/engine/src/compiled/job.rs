//! The [`Job`] trait: what combine and merge need to know of a job. A compiled declaration
//! implements it; the tests use simpler jobs.

use std::sync::Arc;

use streamgauge_protocol::batch::RecordRef;

use super::alert::Rules;
use super::failures::Failures;
use super::flow::{Flow, split_source};
use super::observed::Observed;
use super::plan::Latest;
use super::tree::{Stages, Tree};
use crate::windowing::accumulator::row::{Place, RowState};
use crate::windowing::accumulator::{Accumulator, AggregateFunction};
use crate::windowing::window::{Window, WindowAssigner};

pub use crate::formats::decode::reading::{Reading, Split};
pub use crate::windowing::emission::Emission;

/// The pure functions that make up a job: they evaluate a record, and write the result of a group
/// in a window.
pub trait Job {
    /// Memory for decoding, reused for each record of a batch.
    type Scratch<'a>: Default;

    /// Makes the scratch for a batch from that of the batch before. A job may keep in it what it
    /// has learned about its records.
    fn next_scratch<'a>(_last: Self::Scratch<'_>) -> Self::Scratch<'a> {
        Default::default()
    }

    /// Shows the bytes that the next records are parts of. This only makes decoding faster.
    fn begin_batch<'a>(_scratch: &mut Self::Scratch<'a>, _records: &'a [u8]) {}

    /// The aggregates, in the order of the accumulators in a row.
    fn functions(&self) -> &[AggregateFunction];

    fn windows(&self) -> WindowAssigner;

    /// The start that the results of one of [`Job::windows`] show.
    fn shown_start(&self, window: Window) -> i64 {
        window.start()
    }

    /// How far, in milliseconds, a record's event time may lie behind the latest one seen and still
    /// be on time.
    fn max_out_of_orderness_ms(&self) -> i64;

    /// After this long without records, a source partition no longer holds back the watermark.
    /// `None` means never.
    fn idle_timeout_ms(&self) -> Option<i64>;

    /// False if windows wait for the watermark even while all source partitions are quiet.
    fn reports_by_clock(&self) -> bool {
        true
    }

    /// How far, in milliseconds, a record's event time may be ahead of the broker's clock when the
    /// record is read.
    fn max_ahead_ms(&self) -> i64;

    /// True if the job's watermark advances only when combine flushes, and not with each record.
    /// Flink's does so by default, and scripts that were written for it rely on that.
    fn has_periodic_watermarks(&self) -> bool {
        false
    }

    /// How long after the end of a window, in event time, its records still count. The same for the
    /// whole life of a job, because merge must judge a replay as it did the first time.
    fn allowed_lateness_ms(&self) -> i64;

    /// True if closed windows are kept down to a floor, which combine sets. The floor then takes
    /// the place of [`Job::late_at`]. The same for the whole life of a job.
    fn has_floor(&self) -> bool {
        false
    }

    /// False if the floor follows the watermark, so that all state counts towards the limits.
    fn keeps_closed_windows(&self) -> bool {
        self.has_floor()
    }

    /// True if no record moves the watermark past the broker's clock.
    fn caps_watermark_at_clock(&self) -> bool {
        false
    }

    /// When results of open windows are reported.
    fn emission(&self) -> Emission {
        Emission::OnClose
    }

    /// If set, a group also gets results for windows without records, for this long (in
    /// milliseconds) after its last one.
    fn forget_after_ms(&self) -> Option<i64> {
        None
    }

    /// If set, the results are alerts: merge judges these rules on each window, and does not write
    /// the window itself.
    fn rules(&self) -> Option<&Arc<Rules>> {
        None
    }

    /// Set only for a flat join or pattern of the legacy planner, which has no tree.
    fn flow(&self) -> Option<&Arc<Flow>> {
        None
    }

    /// If set, merge runs these operators.
    fn tree(&self) -> Option<&Arc<Tree>> {
        None
    }

    /// If set, each internal partition runs only its share of the tree.
    fn stages(&self) -> Option<&Arc<Stages>> {
        None
    }

    /// True for the partitions of a table that a join looks up. They do not move the watermark.
    fn is_table(&self, source_partition: i32) -> bool {
        let of_tree = self.tree().map(|tree| &tree.inputs);
        let inputs = self.flow().map(|flow| &flow.inputs).or(of_tree);
        let input = inputs.and_then(|inputs| inputs.get(split_source(source_partition).0));
        input.is_some_and(|input| input.is_table)
    }

    /// The number of lookups whose tables the rows of a partition make up; 0 for a stream. The
    /// partitions with the highest number are read first.
    fn lookup_depth(&self, source_partition: i32) -> usize {
        let of_tree = self.tree().map(|tree| tree.lookup_depth(source_partition));
        of_tree.unwrap_or_else(|| self.is_table(source_partition).into())
    }

    /// If set, the records of the source replace each other, and travel to merge one by one.
    fn latest(&self) -> Option<&Arc<Latest>> {
        None
    }

    /// True if records travel to merge one by one. Combine then does not know their windows, and
    /// waits for the time that merge names.
    fn sends_events(&self) -> bool {
        self.flow().is_some()
            || self.latest().is_some()
            || self.tree().is_some_and(|tree| tree.takes_events())
    }

    /// True if combine computes the result of each record.
    fn is_filter(&self) -> bool {
        self.tree().is_some_and(|tree| tree.selection.is_some())
    }

    /// True if all results of a group have the same key, so that only its latest window counts.
    fn keeps_latest_only(&self) -> bool {
        false
    }

    /// A record is late if its window was over at this time, given the watermark when it arrived.
    fn late_at(&self, watermark: i64) -> i64 {
        watermark.saturating_sub(self.allowed_lateness_ms())
    }

    /// True if late records are to be kept whole, not only counted.
    fn keeps_late_records(&self) -> bool;

    /// True if records that cannot be read are to be kept whole, not only counted.
    fn keeps_dead_letters(&self) -> bool;

    /// False if [`Job::split`] always gives [`Split::Whole`] for the records of this partition.
    fn may_split(&self, _source_partition: i32) -> bool {
        false
    }

    /// The rows of a record that has a list or several lines. [`Job::read`] then takes each of them
    /// in place of the record's value, all with the same fresh scratch.
    fn split<'a>(&self, _source_partition: i32, _record: &RecordRef<'a>) -> Split<'a> {
        Split::Whole
    }

    /// Like [`Job::split`], with the keys of the first rows if those have their own.
    fn split_with_keys<'a>(
        &self,
        source_partition: i32,
        record: &RecordRef<'a>,
    ) -> (Split<'a>, Vec<Option<Vec<u8>>>) {
        (self.split(source_partition, record), Vec::new())
    }

    /// False if other brokers cannot fold the job's records, since they would have to send nearly
    /// all of them on.
    fn may_delegate(&self) -> bool {
        true
    }

    /// Evaluates a record. The caller passes an empty `group`. After [`Reading::Row`], `group`
    /// holds the canonical bytes of the group key and `scratch` holds what [`Job::add`] needs.
    /// Everything is checked here: a value that an aggregate cannot take makes the record
    /// [`Reading::Bad`].
    ///
    /// `earliest_ms` is the first instant after the partition's watermark. A job whose event times
    /// follow the order of the records gives none before it.
    fn read<'a>(
        &self,
        source_partition: i32,
        record: &RecordRef<'a>,
        earliest_ms: i64,
        scratch: &mut Self::Scratch<'a>,
        group: &mut Vec<u8>,
    ) -> Reading;

    /// The event time and the group of the record that was last read, as far as it tells them
    /// although it is unreadable.
    fn trace(&self, _scratch: &Self::Scratch<'_>) -> (Option<i64>, Option<Vec<u8>>) {
        (None, None)
    }

    /// The columns of a group that [`Job::read`] has given, as a JSON object.
    fn group_columns(&self, _source_partition: i32, _group: &[u8]) -> Option<String> {
        None
    }

    /// Notes which fields the record had that was last read into `scratch`.
    fn observe(&self, _scratch: &Self::Scratch<'_>, _observed: &mut Observed) {}

    /// Adds the record that was last read into `scratch` to the accumulators of its row, which has
    /// one for each of [`Job::functions`].
    fn add(&self, scratch: &Self::Scratch<'_>, accumulators: &mut [Accumulator]);

    /// The bytes of the texts that the aggregates take from the record that was read last.
    fn argument_bytes(&self, _scratch: &Self::Scratch<'_>) -> usize {
        0
    }

    /// Where the rows of combine keep the state of each aggregate.
    fn places(&self) -> Vec<Place> {
        vec![Place::Accumulator; self.functions().len()]
    }

    /// Adds the record that was last read into `scratch` to a row of combine, which has the places
    /// that [`Job::places`] gives.
    fn add_to_row(&self, scratch: &Self::Scratch<'_>, row: &mut RowState<'_>) {
        self.add(scratch, row.own);
    }

    /// Appends the group as the key of its results has it. The hash of these bytes chooses the
    /// group's internal partition, which has the same number as the derived topic's partition. So
    /// all results of a group are in one partition.
    fn write_group_key(&self, group: &[u8], out: &mut String);

    /// The key of a group's result for a window, made from [`Job::group_key`]. A result replaces
    /// the one before it with the same key.
    fn write_result_key<'t>(
        &self,
        group_key: &str,
        window: Window,
        text: &'t mut ResultText,
    ) -> &'t [u8];

    /// The value of a window's result; `None` if the job does not want it (`having`). `revision` is
    /// the number of results with the same key before this one.
    fn write_result_value<'t>(
        &self,
        group: &[u8],
        group_key: &str,
        window: Window,
        revision: u32,
        accumulators: &[Accumulator],
        text: &'t mut ResultText,
    ) -> Option<&'t [u8]>;

    /// [`Job::write_group_key`] for a single group.
    fn group_key(&self, group: &[u8]) -> String {
        let mut key = String::with_capacity(group.len() + 64);
        self.write_group_key(group, &mut key);
        key
    }

    /// [`Job::write_result_key`] for a single result.
    fn result_key(&self, group_key: String, window: Window) -> Vec<u8> {
        self.write_result_key(&group_key, window, &mut ResultText::default())
            .to_vec()
    }

    /// [`Job::write_result_value`] for a single result.
    fn result_value(
        &self,
        group: &[u8],
        window: Window,
        revision: u32,
        accumulators: &[Accumulator],
    ) -> Option<Vec<u8>> {
        let (key, mut text) = (self.group_key(group), ResultText::default());
        self.write_result_value(group, &key, window, revision, accumulators, &mut text)
            .map(<[u8]>::to_vec)
    }
}

/// Memory in which a job writes one result after another.
#[derive(Debug, Default)]
pub struct ResultText {
    pub(crate) key: Vec<u8>,
    pub(crate) value: String,
    /// The window of the last result. The next one mostly has the same.
    pub(crate) window: Option<Window>,
    /// The start, the end and the last millisecond of that window.
    pub(crate) times: [String; 3],
    /// The start and the end as members of a JSON object.
    pub(crate) bounds: String,
    /// The values in the results so far that could not be computed.
    pub(crate) failures: Failures,
}
