//! The plan as a [`Job`]: from records to rows, and from accumulators to results.

use std::borrow::Cow;
use std::sync::Arc;

use streamgauge_protocol::batch::RecordRef;

use super::{Arguments, AutoLateness, Latest, Plan};
use crate::compiled::alert::Rules;
use crate::compiled::flow::{self, Flow, Sink, split_source};
use crate::compiled::job::{Job, ResultText};
use crate::compiled::observed::{self, Observed, Sample};
use crate::compiled::tree::{Stages, Tree};
use crate::formats::decode::reading::{Reading, Split};
use crate::formats::decode::rows::{ROWS_MAX, Rows, Unread};
use crate::formats::decode::{RecordInput, Row};
use crate::query::declaration::ResultKey;
use crate::query::declaration::legacy::NEVER_MS;
use crate::types::bounds::check_row;
use crate::types::value::Value;
use crate::windowing::accumulator::row::{Place, RowState};
use crate::windowing::accumulator::{Accumulator, AggregateFunction, Position};
use crate::windowing::emission::Emission;
use crate::windowing::window::{Window, WindowAssigner};

/// The record that was read last, with the arguments of the aggregates.
#[derive(Debug, Default)]
pub struct Inputs<'a> {
    /// The arguments that are more than a field.
    computed: Vec<Value<'static>>,
    /// See [`Job::argument_bytes`].
    argument_bytes: usize,
    position: Position,
    /// With `unnest`: how many rows of the record were read before.
    index: i64,
    decoded: flow::Scratch<'a>,
}

impl Job for Plan {
    type Scratch<'a> = Inputs<'a>;

    fn next_scratch<'a>(last: Inputs<'_>) -> Inputs<'a> {
        Inputs {
            decoded: last.decoded.reuse(),
            ..Inputs::default()
        }
    }

    fn begin_batch<'a>(scratch: &mut Self::Scratch<'a>, records: &'a [u8]) {
        if scratch.decoded.rows.is_empty() {
            scratch.decoded.rows.push(Row::new());
        }
        for row in &mut scratch.decoded.rows {
            row.batch = records;
        }
    }

    fn functions(&self) -> &[AggregateFunction] {
        &self.functions
    }

    fn windows(&self) -> WindowAssigner {
        match self.flow.as_ref().map(|flow| &flow.sink) {
            Some(Sink::Windows(grouping)) => grouping.windows.clone(),
            _ if self.is_table => WindowAssigner::endless(),
            _ => self.window.clone(),
        }
    }

    fn shown_start(&self, window: Window) -> i64 {
        self.shown(window).start()
    }

    fn flow(&self) -> Option<&Arc<Flow>> {
        self.flow.as_ref()
    }

    fn tree(&self) -> Option<&Arc<Tree>> {
        self.tree.as_ref()
    }

    fn stages(&self) -> Option<&Arc<Stages>> {
        self.stages.as_ref()
    }

    fn latest(&self) -> Option<&Arc<Latest>> {
        self.latest.as_ref()
    }

    fn max_out_of_orderness_ms(&self) -> i64 {
        self.max_out_of_orderness_ms
    }

    fn idle_timeout_ms(&self) -> Option<i64> {
        // The job that makes the results says how far they are complete.
        let is_told = self.event_time.follows_clock() || self.rules.is_some();
        (!is_told && self.idle_timeout_ms != NEVER_MS).then_some(self.idle_timeout_ms)
    }

    fn reports_by_clock(&self) -> bool {
        !self.is_legacy
    }

    fn allowed_lateness_ms(&self) -> i64 {
        self.allowed_lateness_ms
    }

    fn has_floor(&self) -> bool {
        self.auto_lateness.is_some()
    }

    fn keeps_closed_windows(&self) -> bool {
        (self.auto_lateness).is_some_and(|it| it != AutoLateness::Withdrawn)
    }

    fn caps_watermark_at_clock(&self) -> bool {
        self.auto_lateness == Some(AutoLateness::Declared)
            || self.rules.as_deref().is_some_and(Rules::has_group_time)
    }

    fn max_ahead_ms(&self) -> i64 {
        self.max_ahead_ms
    }

    fn has_periodic_watermarks(&self) -> bool {
        self.has_periodic_watermarks
    }

    fn emission(&self) -> Emission {
        self.emission
    }

    fn forget_after_ms(&self) -> Option<i64> {
        self.forget_after_ms
    }

    fn rules(&self) -> Option<&Arc<Rules>> {
        self.rules.as_ref()
    }

    fn keeps_latest_only(&self) -> bool {
        self.key == ResultKey::Group
    }

    fn keeps_late_records(&self) -> bool {
        self.late_topic.is_some()
    }

    fn keeps_dead_letters(&self) -> bool {
        self.dead_letter_topic.is_some()
    }

    fn may_split(&self, source_partition: i32) -> bool {
        self.rows(split_source(source_partition).0)
            .is_some_and(Rows::may_split)
    }

    fn split<'a>(&self, source_partition: i32, record: &RecordRef<'a>) -> Split<'a> {
        self.split_with_keys(source_partition, record).0
    }

    fn split_with_keys<'a>(
        &self,
        source_partition: i32,
        record: &RecordRef<'a>,
    ) -> (Split<'a>, Vec<Option<Vec<u8>>>) {
        let rows = self.rows(split_source(source_partition).0);
        rows.map_or((Split::Whole, Vec::new()), |rows| rows.split(record))
    }

    fn may_delegate(&self) -> bool {
        let mut inputs = self.event_inputs().into_iter().flatten();
        let is_otlp = self.rows(0).is_some_and(|rows| rows.is_otlp);
        self.latest.is_none() && !is_otlp && !inputs.any(|input| input.rows.unnests())
    }

    fn read<'a>(
        &self,
        source_partition: i32,
        record: &RecordRef<'a>,
        earliest_ms: i64,
        scratch: &mut Inputs<'a>,
        group: &mut Vec<u8>,
    ) -> Reading {
        self.try_read(source_partition, record, earliest_ms, group, scratch)
            .unwrap_or_else(|Unread(reading)| {
                group.clear();
                reading
            })
    }

    fn trace(&self, scratch: &Inputs<'_>) -> (Option<i64>, Option<Vec<u8>>) {
        let Some((input, row)) = scratch.decoded.decoded() else {
            return (None, None);
        };
        let of_input = self.event_inputs().and_then(|it| it.get(input));
        let time = of_input
            .map_or(&self.event_time, |it| &it.event_time)
            .read(row, i64::MIN);
        let group = self.folding(input).and_then(|folding| {
            let (mut group, mut is_named) = (Vec::new(), folding.group_by.is_empty());
            for column in folding.group_by {
                let value = column.expression.evaluate(row).ok()?;
                is_named |= !value.is_null();
                value.encode(&mut group);
                check_row(group.len()).ok()?;
            }
            is_named.then_some(group)
        });
        // The record's bad values were counted when it was read.
        row.take_counts();
        (time.ok(), group)
    }

    fn group_columns(&self, source_partition: i32, mut group: &[u8]) -> Option<String> {
        let mut members = Vec::new();
        for column in self.folding(split_source(source_partition).0)?.group_by {
            let (name, value) = (
                Value::String(column.name.as_str().into()),
                Value::decode(&mut group).ok()?,
            );
            members.push(format!("{}:{}", name.to_json(), value.to_json()));
        }
        Some(format!("{{{}}}", members.join(",")))
    }

    #[inline]
    fn observe(&self, scratch: &Inputs<'_>, observed: &mut Observed) {
        if let Some((input, row)) = scratch.decoded.decoded() {
            observed.note_row(input, row);
            if let Some(is_kept) = scratch.decoded.is_kept {
                let passage = observed.passages.entry(observed::Place::Changelog(input));
                passage.or_default().count(is_kept);
            }
        }
    }

    fn add(&self, scratch: &Inputs<'_>, accumulators: &mut [Accumulator]) {
        if let Some((arguments, row)) = self.arguments_of(scratch) {
            arguments.add(row, &scratch.computed, scratch.position, accumulators);
        }
    }

    fn argument_bytes(&self, scratch: &Inputs<'_>) -> usize {
        scratch.argument_bytes
    }

    fn places(&self) -> Vec<Place> {
        self.arguments.places().to_vec()
    }

    fn add_to_row(&self, scratch: &Inputs<'_>, row: &mut RowState<'_>) {
        if let Some((arguments, record)) = self.arguments_of(scratch) {
            arguments.add_to_row(record, &scratch.computed, scratch.position, row);
        }
    }

    fn write_group_key(&self, group: &[u8], out: &mut String) {
        out.push('{');
        self.write_group(group, out);
        out.push('}');
    }

    fn write_result_key<'t>(
        &self,
        group_key: &str,
        window: Window,
        text: &'t mut ResultText,
    ) -> &'t [u8] {
        self.write_key(group_key, window, text)
    }

    fn write_result_value<'t>(
        &self,
        group: &[u8],
        group_key: &str,
        window: Window,
        revision: u32,
        accumulators: &[Accumulator],
        text: &'t mut ResultText,
    ) -> Option<&'t [u8]> {
        self.write_value(group, group_key, window, revision, accumulators, text)
    }
}

impl Plan {
    /// The value of a sample, or the new row in its change event.
    pub(crate) fn value_of<'s>(&self, sample: &'s Sample) -> Option<Cow<'s, [u8]>> {
        let (value, input) = (sample.value.as_deref()?, sample.input());
        match self.tree.as_ref().and_then(|tree| tree.scans.get(input)) {
            Some(scan) => scan.row_in(value),
            None => Some(Cow::Borrowed(value)),
        }
    }

    /// Decodes a sample, and passes on each of its rows with the number of its input.
    pub fn visit_rows(&self, sample: &Sample, mut visit: impl FnMut(usize, &Row<'_>)) {
        let (input, value) = (sample.input(), self.value_of(sample));
        let record = RecordInput {
            key: sample.key.as_deref(),
            value: value.as_deref(),
            ..RecordInput::default()
        };
        if let Some((rows, decoder)) = self.rows(input).zip(self.decoders().get(input)) {
            rows.visit(decoder, record, |row| visit(input, row));
        }
    }

    /// The record that was read last, with the arguments of its aggregates.
    #[inline]
    fn arguments_of<'s, 'a>(&self, scratch: &'s Inputs<'a>) -> Option<(&Arguments, &'s Row<'a>)> {
        let (input, row) = scratch.decoded.decoded()?;
        Some((self.folding(input)?.arguments, row))
    }

    fn try_read<'a>(
        &self,
        source_partition: i32,
        record: &RecordRef<'a>,
        earliest_ms: i64,
        group: &mut Vec<u8>,
        inputs: &mut Inputs<'a>,
    ) -> Result<Reading, Unread> {
        let ((number, partition), scratch) = (split_source(source_partition), &mut inputs.decoded);
        let folding = match (self.folding(number), &self.flow, &self.tree) {
            (Some(folding), ..) => folding,
            (_, Some(flow), _) => {
                return Ok(flow.read(source_partition, record, earliest_ms, scratch, group));
            }
            (.., Some(tree)) => {
                return tree.read(source_partition, record, earliest_ms, scratch, group);
            }
            _ => return Err("the job has no such input".into()),
        };
        if scratch.rows.len() <= number {
            scratch.rows.resize_with(number + 1, Row::new);
        }
        (scratch.decoded, inputs.argument_bytes) = (None, 0);
        let row = &mut scratch.rows[number];
        let value = match self.rules {
            None => record.value,
            Some(_) if self.is_of_other_version(record) => return Ok(Reading::Skipped),
            // A result that was taken back has no value, but its key names the group as well.
            Some(_) => record.value.or(record.key),
        };
        folding.decode(partition, record, value, row)?;
        scratch.decoded = Some(number);
        let mut event_time = match folding.read(row, earliest_ms, group)? {
            Reading::Row { event_time } => event_time,
            filtered => return Ok(filtered),
        };
        if let (None, Some(key), Some(rules)) = (record.value, record.key, &self.rules)
            && rules.source().is_series_view()
        {
            let deleted = self.deleted_row(key);
            let (of_key, timestamp) = deleted.ok_or("the key of a tombstone names no row")?;
            (*group, event_time) = (of_key, timestamp.unwrap_or(event_time));
        }
        inputs.argument_bytes = folding.arguments.read(row, &mut inputs.computed)?;
        check_row(group.len() + inputs.argument_bytes)?;
        inputs.position = Position {
            event_time,
            partition: source_partition,
            offset: record.offset,
        };
        if folding.rows.unnests() {
            // Rows of one record and time count in the order of their list.
            inputs.position.offset = record.offset.wrapping_mul(ROWS_MAX as i64) + inputs.index;
            inputs.index += 1;
        }
        Ok(Reading::Row { event_time })
    }
}
