//! The plan as a [`Job`]: from records to rows, and from accumulators to results.

use std::borrow::Cow;
use std::sync::Arc;

use streamgauge_protocol::batch::RecordRef;

use super::timestamp::timestamp_text;
use super::{Plan, ResultSource};
use crate::accumulator::row::{Place, RowState};
use crate::accumulator::{Accumulator, AggregateFunction, Position};
use crate::alert::Rules;
use crate::declaration::ResultKey;
use crate::decode::{DecodeError, RecordInput, Row};
use crate::expression::EvaluationError;
use crate::flow::{self, Flow, Sink};
use crate::job::{Emission, Job, Reading};
use crate::value::{Value, write_json_string};
use crate::window::{Window, WindowAssigner};

/// The record that was read last, with the arguments of the aggregates.
#[derive(Debug, Default)]
pub struct Inputs<'a> {
    row: Row<'a>,
    /// The arguments that are more than a field.
    computed: Vec<Value<'static>>,
    position: Position,
    of_flow: flow::Scratch<'a>,
}

impl Job for Plan {
    type Scratch<'a> = Inputs<'a>;

    fn next_scratch<'a>(last: Inputs<'_>) -> Inputs<'a> {
        Inputs {
            row: last.row.reuse(),
            of_flow: last.of_flow.reuse(),
            ..Inputs::default()
        }
    }

    fn functions(&self) -> &[AggregateFunction] {
        &self.functions
    }

    fn windows(&self) -> WindowAssigner {
        match self.flow.as_ref().map(|flow| &flow.sink) {
            Some(Sink::Windows(grouping)) => grouping.windows.clone(),
            _ => self.window.clone(),
        }
    }

    fn shown_start(&self, window: Window) -> i64 {
        self.shown(window).start()
    }

    fn flow(&self) -> Option<&Arc<Flow>> {
        self.flow.as_ref()
    }

    fn max_out_of_orderness_ms(&self) -> i64 {
        self.max_out_of_orderness_ms
    }

    fn idle_timeout_ms(&self) -> Option<i64> {
        // The job that makes the results says how far they are complete.
        let is_told = self.event_time.follows_clock() || self.rules.is_some();
        (!is_told).then_some(self.idle_timeout_ms)
    }

    fn allowed_lateness_ms(&self) -> i64 {
        self.allowed_lateness_ms
    }

    fn max_ahead_ms(&self) -> i64 {
        self.max_ahead_ms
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

    fn read<'a>(
        &self,
        source_partition: i32,
        record: &RecordRef<'a>,
        earliest_ms: i64,
        scratch: &mut Inputs<'a>,
        group: &mut Vec<u8>,
    ) -> Reading {
        self.try_read(source_partition, record, earliest_ms, group, scratch)
            .unwrap_or_else(|reason| {
                group.clear();
                Reading::Bad { reason }
            })
    }

    fn add(&self, scratch: &Inputs<'_>, accumulators: &mut [Accumulator]) {
        self.arguments.add(
            &scratch.row,
            &scratch.computed,
            scratch.position,
            accumulators,
        );
    }

    fn places(&self) -> Vec<Place> {
        self.arguments.places().to_vec()
    }

    fn add_to_row(&self, scratch: &Inputs<'_>, row: &mut RowState<'_>) {
        self.arguments
            .add_to_row(&scratch.row, &scratch.computed, scratch.position, row);
    }

    fn group_key(&self, group: &[u8]) -> Vec<u8> {
        let mut json = String::from("{");
        self.write_group(group, &mut json);
        json.push('}');
        json.into_bytes()
    }

    fn result_key(&self, group_key: Vec<u8>, window: Window) -> Vec<u8> {
        if self.key == ResultKey::Group {
            return group_key;
        }
        let window = self.shown(window);
        let mut json = group_key;
        // The bounds become members of the group's object, after its columns.
        json.pop();
        let separator = if self.group_by.is_empty() { "" } else { "," };
        let bounds = format!(
            "{separator}\"window_start\":\"{}\",\"window_end\":\"{}\"}}",
            timestamp_text(window.start()),
            timestamp_text(window.end())
        );
        json.extend_from_slice(bounds.as_bytes());
        json
    }

    fn result_value(
        &self,
        group: &[u8],
        window: Window,
        revision: u32,
        accumulators: &[Accumulator],
    ) -> Option<Vec<u8>> {
        let window = self.shown(window);
        let window_start = timestamp_text(window.start());
        let window_end = timestamp_text(window.end());
        let computed = if self.results.is_plain() {
            None
        } else {
            let mut leading = vec![
                Value::String(Cow::Borrowed(&*window_start)),
                Value::String(Cow::Borrowed(&*window_end)),
                Value::String(Cow::Owned(timestamp_text(window.end().saturating_sub(1)))),
            ];
            leading.extend(self.group_values(group));
            Some(self.results.evaluate(leading, accumulators)?)
        };
        let mut json = String::with_capacity(160);
        json.push_str("{\"window_start\":");
        write_json_string(&window_start, &mut json);
        json.push_str(",\"window_end\":");
        write_json_string(&window_end, &mut json);
        if revision > 0 {
            json.push_str(&format!(",\"revision\":{revision}"));
        }
        if !self.group_by.is_empty() {
            json.push(',');
            self.write_group(group, &mut json);
        }
        for (at, column) in self.results.columns.iter().enumerate() {
            json.push(',');
            write_json_string(&column.name, &mut json);
            json.push(':');
            let value = computed.as_ref().and_then(|computed| computed.value(at));
            match (value, &column.source) {
                (Some(value), _) => value.write_json(&mut json),
                (None, ResultSource::Aggregate(index)) => match accumulators.get(*index) {
                    Some(accumulator) => accumulator.write_json(&mut json),
                    None => json.push_str("null"),
                },
                (None, ResultSource::Expression(_)) => json.push_str("null"),
            }
        }
        json.push('}');
        Some(json.into_bytes())
    }
}

impl Plan {
    fn try_read<'a>(
        &self,
        source_partition: i32,
        record: &RecordRef<'a>,
        earliest_ms: i64,
        group: &mut Vec<u8>,
        inputs: &mut Inputs<'a>,
    ) -> Result<Reading, Cow<'static, str>> {
        if let Some(flow) = &self.flow {
            return Ok(flow.read(
                source_partition,
                record,
                earliest_ms,
                &mut inputs.of_flow,
                group,
            ));
        }
        let row = &mut inputs.row;
        row.begin(
            &self.source.topic,
            record,
            self.decoder.projection().reads_headers(),
        )?;
        let input = RecordInput {
            value: match self.rules {
                None => record.value,
                // A result that was taken back has no value, but its key names the group as well.
                Some(_) => record.value.or(record.key),
            },
            ..RecordInput::of(source_partition, record)
        };
        match self.decoder.decode(input, row) {
            Ok(()) => {}
            Err(DecodeError::NeedsSchema { id }) => return Ok(Reading::NeedsSchema { id }),
            Err(error) => return Err(Cow::Borrowed(error.kind())),
        }
        row.record.value = record.value;
        let event_time = self.event_time.read(row, earliest_ms)?;
        let bad = |part: &str, error: EvaluationError| Cow::Owned(format!("{part}: {error}"));
        if let Some(predicate) = &self.predicate
            && !predicate
                .evaluate_predicate(row)
                .map_err(|error| bad("where", error))?
        {
            return Ok(Reading::Filtered { event_time });
        }
        for column in &self.group_by {
            column
                .expression
                .look(row, |value| value.encode(group))
                .map_err(|error| bad("group_by", error))?;
        }
        self.arguments.read(row, &mut inputs.computed)?;
        inputs.position = Position {
            event_time,
            partition: source_partition,
            offset: record.offset,
        };
        Ok(Reading::Row { event_time })
    }

    /// The declared window for one of [`Job::windows`], which are steps after some window joins.
    fn shown(&self, window: Window) -> Window {
        let joined = self
            .flow
            .as_ref()
            .and_then(|flow| flow.join_windows.as_ref());
        joined
            .and_then(|windows| windows.next_ending_after(window.max_timestamp()))
            .unwrap_or(window)
    }

    /// Writes the columns of a group as members of a JSON object.
    pub(crate) fn write_group(&self, group: &[u8], json: &mut String) {
        for (at, (column, value)) in self
            .group_by
            .iter()
            .zip(self.group_values(group))
            .enumerate()
        {
            if at > 0 {
                json.push(',');
            }
            write_json_string(&column.name, json);
            json.push(':');
            value.write_json(json);
        }
    }

    pub(crate) fn group_values<'g>(&self, mut group: &'g [u8]) -> impl Iterator<Item = Value<'g>> {
        // These bytes are this plan's own encoding. A damaged log is noticed by its checksum before
        // it gets here.
        self.group_by
            .iter()
            .map(move |_| Value::decode(&mut group).unwrap_or(Value::Null))
    }
}
