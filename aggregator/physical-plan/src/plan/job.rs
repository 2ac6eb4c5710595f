//! The plan methods that combine and merge call: records to rows, and accumulators to results.

use std::borrow::Cow;

use streamgauge_aggregates::accumulator::row::{Place, RowState};
use streamgauge_aggregates::accumulator::{Accumulator, Position};
use streamgauge_aggregates::window::{Window, WindowAssigner};
use streamgauge_common::bounds::check_row;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::reading::{Reading, Split};
use streamgauge_formats::decode::rows::{ROWS_MAX, Rows, Unread};
use streamgauge_formats::decode::{RecordInput, Row};
use streamgauge_logical_plan::declaration::ResultKey;
use streamgauge_protocol::batch::RecordRef;

use super::{Arguments, Plan, ResultText};
use crate::events::{self, Sink, split_source};
use crate::observed::{self, Observed, Sample};
use crate::row_id::replaced_row;

/// The record that was read last, with the arguments of the aggregates. The memory is reused for
/// each record of a batch.
#[derive(Debug, Default)]
pub struct Scratch<'a> {
    /// The values of the aggregate arguments that are not plain fields.
    computed: Vec<Value<'static>>,
    /// See [`Plan::argument_bytes`].
    argument_bytes: usize,
    position: Position,
    /// With `unnest`: the number of rows already read from the current record.
    index: i64,
    decoded: events::Scratch<'a>,
    /// The record as decoded for the filters of alert rules.
    event: Option<Box<Row<'a>>>,
}

impl<'a> Scratch<'a> {
    /// Reuses the buffers for the next batch, keeping the decoder's hints about the records.
    pub fn reuse<'b>(self) -> Scratch<'b> {
        Scratch {
            decoded: self.decoded.reuse(),
            event: self.event.map(|row| Box::new(row.reuse())),
            ..Scratch::default()
        }
    }

    /// Sets the index of the next row among the rows of its record.
    pub fn set_element(&mut self, element: usize) {
        self.decoded.element = element;
    }

    /// Sets the batch buffer that contains the next records. This only speeds up decoding.
    pub fn begin_batch(&mut self, records: &'a [u8]) {
        if self.decoded.rows.is_empty() {
            self.decoded.rows.push(Row::new());
        }
        for row in self
            .decoded
            .rows
            .iter_mut()
            .chain(self.event.as_deref_mut())
        {
            row.batch = records;
        }
    }
}

impl Plan {
    #[inline]
    pub fn windows(&self) -> WindowAssigner {
        match self.flow.as_ref().map(|flow| &flow.sink) {
            Some(Sink::Windows(grouping)) => grouping.windows.clone(),
            _ if self.is_table => WindowAssigner::endless(),
            _ => self.window.clone(),
        }
    }

    /// After this long without records, a source partition no longer holds back the watermark.
    /// `None` means never.
    #[inline]
    pub fn idle_timeout_ms(&self) -> Option<i64> {
        // Clock time needs no timeout, nor do rules: their source job reports its progress.
        let is_told = self.event_time.follows_clock() || self.rules.is_some();
        (!is_told && self.reports_by_clock()).then_some(self.idle_timeout_ms)
    }

    /// False if the idle timeout is effectively infinite, so that windows wait for the watermark
    /// even while all source partitions are idle.
    #[inline]
    pub fn reports_by_clock(&self) -> bool {
        const THOUSAND_YEARS_MS: i64 = 365_000 * 86_400_000;
        self.idle_timeout_ms < THOUSAND_YEARS_MS || self.event_time.follows_clock()
    }

    /// True for the partitions of a table that a join looks up. They do not move the watermark.
    #[inline]
    pub fn is_table(&self, source_partition: i32) -> bool {
        let of_tree = self.tree.as_ref().map(|tree| &tree.inputs);
        let inputs = self.flow.as_ref().map(|flow| &flow.inputs).or(of_tree);
        let input = inputs.and_then(|inputs| inputs.get(split_source(source_partition).0));
        input.is_some_and(|input| input.is_table)
    }

    /// The number of nested lookups whose table side contains this partition; 0 for a stream. The
    /// partitions with the highest depth are read first.
    pub fn lookup_depth(&self, source_partition: i32) -> usize {
        let of_tree = self
            .tree
            .as_ref()
            .map(|tree| tree.lookup_depth(source_partition));
        of_tree.unwrap_or_else(|| self.is_table(source_partition).into())
    }

    /// True if records go to merge individually, without pre-aggregation. Combine then cannot
    /// determine their windows, and waits for the time that merge specifies.
    pub fn sends_events(&self) -> bool {
        self.flow.is_some()
            || self.latest.is_some()
            || self.tree.as_ref().is_some_and(|tree| tree.takes_events())
    }

    /// True if combine computes the result of each record.
    #[inline]
    pub fn is_filter(&self) -> bool {
        self.tree
            .as_ref()
            .is_some_and(|tree| tree.selection.is_some())
    }

    /// True if all results of a group have the same key, so that only its latest window counts.
    pub fn keeps_latest_only(&self) -> bool {
        self.key == ResultKey::Group
    }

    /// Returns the lateness threshold for a record that arrives at `watermark`. The record is late
    /// if its window has ended by then.
    #[inline]
    pub fn late_at(&self, watermark: i64) -> i64 {
        watermark.saturating_sub(self.allowed_lateness_ms)
    }

    /// True if late records are written to a topic, not just counted.
    #[inline]
    pub fn keeps_late_records(&self) -> bool {
        self.late_topic.is_some()
    }

    /// True if unreadable records are written to a dead-letter topic, not just counted.
    #[inline]
    pub fn keeps_dead_letters(&self) -> bool {
        self.dead_letter_topic.is_some()
    }

    /// False if the records of this partition are always [`Split::Whole`].
    #[inline]
    pub fn may_split(&self, source_partition: i32) -> bool {
        self.rows(split_source(source_partition).0)
            .is_some_and(Rows::may_split)
    }

    /// Splits a record that holds a list or several lines into rows. Pass each row to
    /// [`Plan::read`] as the record's value, all with the same fresh scratch. Also returns the keys
    /// of the leading rows, if they have their own.
    #[inline]
    pub fn split_with_keys<'a>(
        &self,
        source_partition: i32,
        record: &RecordRef<'a>,
    ) -> (Split<'a>, Vec<Option<Vec<u8>>>) {
        let rows = self.rows(split_source(source_partition).0);
        rows.map_or((Split::Whole, Vec::new()), |rows| rows.split(record))
    }

    /// False if pre-aggregation on other brokers is useless, because they would have to forward
    /// nearly all records.
    #[inline]
    pub fn may_delegate(&self) -> bool {
        let mut inputs = self.event_inputs().into_iter().flatten();
        let is_otlp = self.rows(0).is_some_and(|rows| rows.is_otlp);
        self.latest.is_none() && !is_otlp && !inputs.any(|input| input.rows.unnests())
    }

    /// Evaluates a record. The caller passes an empty `group`. After [`Reading::Row`], `group`
    /// holds the canonical bytes of the group key and `scratch` holds what [`Plan::add`] needs.
    /// Everything is checked here: a value that an aggregate cannot take makes the record
    /// [`Reading::Bad`].
    ///
    /// `earliest_ms` is the first instant after the partition's watermark. If event times follow
    /// the order of the records, none is earlier than that.
    pub fn read<'a>(
        &self,
        source_partition: i32,
        record: &RecordRef<'a>,
        earliest_ms: i64,
        scratch: &mut Scratch<'a>,
        group: &mut Vec<u8>,
    ) -> Reading {
        self.try_read(source_partition, record, earliest_ms, group, scratch)
            .unwrap_or_else(|Unread(reading)| {
                group.clear();
                reading
            })
    }

    /// Recovers the event time and the group of the last record read, as far as possible, if that
    /// record was unreadable.
    #[inline]
    pub fn trace(&self, scratch: &Scratch<'_>) -> (Option<i64>, Option<Vec<u8>>) {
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
        // Discard the counts: the record's bad values were counted when it was read.
        row.take_counts();
        (time.ok(), group)
    }

    /// Formats a group key from [`Plan::read`] as a JSON object of its columns.
    pub fn group_columns(&self, source_partition: i32, mut group: &[u8]) -> Option<String> {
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

    /// True if an aggregate skipped a bad value in the last record read. Resets the count.
    #[inline]
    pub fn take_left_out(&self, scratch: &Scratch<'_>) -> bool {
        (scratch.decoded.decoded()).is_some_and(|(_, row)| row.left_out.take() > 0)
    }

    /// Records in `observed` which fields the last record read into `scratch` had.
    #[inline]
    pub fn observe(&self, scratch: &Scratch<'_>, observed: &mut Observed) {
        if let Some((input, row)) = scratch.decoded.decoded() {
            observed.note_row(input, row);
            if let Some(is_kept) = scratch.decoded.is_kept {
                let passage = observed.passages.entry(observed::Place::Changelog(input));
                passage.or_default().count(is_kept);
            }
        }
    }

    /// Adds the record that was last read into `scratch` to the accumulators of its row, which has
    /// one for each of [`Plan::functions`].
    #[inline]
    pub fn add(&self, scratch: &Scratch<'_>, accumulators: &mut [Accumulator]) {
        if let Some((arguments, row)) = self.arguments_of(scratch) {
            arguments.add(row, &scratch.computed, scratch.position, accumulators);
        }
    }

    /// The size in bytes of the strings that the aggregates take from the last record read.
    pub fn argument_bytes(&self, scratch: &Scratch<'_>) -> usize {
        scratch.argument_bytes
    }

    /// Where the rows of combine keep the state of each aggregate.
    #[inline]
    pub fn places(&self) -> &[Place] {
        self.arguments.places()
    }

    /// Adds the last record read into `scratch` to a row of combine's partial aggregates, laid out
    /// by [`Plan::places`].
    #[inline]
    pub fn add_to_row(&self, scratch: &Scratch<'_>, row: &mut RowState<'_>) {
        if let Some((arguments, record)) = self.arguments_of(scratch) {
            arguments.add_to_row(record, &scratch.computed, scratch.position, row);
        }
    }

    /// Appends the group as the JSON object used in result keys. Its hash selects the group's
    /// internal partition, which has the same number as the derived topic's partition. So all
    /// results of a group are in one partition.
    #[inline]
    pub fn write_group_key(&self, group: &[u8], out: &mut String) {
        out.push('{');
        self.write_group(group, out);
        out.push('}');
    }

    /// Like [`Plan::write_group_key`], but returns a new string.
    pub fn group_key(&self, group: &[u8]) -> String {
        let mut key = String::with_capacity(group.len() + 64);
        self.write_group_key(group, &mut key);
        key
    }

    /// Like [`Plan::write_result_key`], but allocates its own buffer.
    pub fn result_key(&self, group_key: String, window: Window) -> Vec<u8> {
        self.write_result_key(&group_key, window, &mut ResultText::default())
            .to_vec()
    }

    /// Like [`Plan::write_result_value`], but allocates its own buffer.
    pub fn result_value(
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

    /// The value of a sample, or the new row in its change event.
    #[inline]
    pub fn value_of<'s>(&self, sample: &'s Sample) -> Option<Cow<'s, [u8]>> {
        let (value, input) = (sample.value.as_deref()?, sample.input());
        match self.tree.as_ref().and_then(|tree| tree.scans.get(input)) {
            Some(scan) => scan.row_in(value),
            None => Some(Cow::Borrowed(value)),
        }
    }

    /// Decodes a sample, and calls `visit` with its input number and each of its rows.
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
    fn arguments_of<'s, 'a>(&self, scratch: &'s Scratch<'a>) -> Option<(&Arguments, &'s Row<'a>)> {
        let (input, row) = scratch.decoded.decoded()?;
        Some((self.folding(input)?.arguments, row))
    }

    fn try_read<'a>(
        &self,
        source_partition: i32,
        record: &RecordRef<'a>,
        earliest_ms: i64,
        group: &mut Vec<u8>,
        inputs: &mut Scratch<'a>,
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
            Some(ref rules) if rules.ignores(record) => return Ok(Reading::Skipped),
            Some(ref rules) if rules.filter_out(record, inputs.event.get_or_insert_default()) => {
                return Ok(Reading::left_out(Some(earliest_ms)));
            }
            // A retracted result has no value, but its key also contains the group columns.
            Some(_) => (record.value.or_else(|| replaced_row(record))).or(record.key),
        };
        folding.decode(partition, record, value, row)?;
        scratch.decoded = Some(number);
        let mut event_time = match folding.read(row, earliest_ms, group)? {
            Reading::Row { event_time } => event_time,
            filtered => return Ok(filtered),
        };
        if let (None, Some(key), Some(rules)) = (record.value, record.key, &self.rules)
            && rules.source().is_series_view()
            && replaced_row(record).is_none()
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
            // Include the index, so that a record's rows with equal times keep their list order.
            inputs.position.offset = record.offset.wrapping_mul(ROWS_MAX as i64) + inputs.index;
            inputs.index += 1;
        }
        Ok(Reading::Row { event_time })
    }
}
