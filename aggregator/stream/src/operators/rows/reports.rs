//! Turns what an aggregation or a pattern reports into rows for the node above it.

use std::ops::Range;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::incomplete::Loss;
use streamgauge_aggregates::partial::SourceRecord;
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::put_bytes;
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::{text_at, text_or_bytes};
use streamgauge_logical_plan::expression::value_of;
use streamgauge_logical_plan::logical::Firing;
use streamgauge_physical_plan::events::Written;
use streamgauge_physical_plan::failures::Inaccuracy;
use streamgauge_physical_plan::tree::{Aggregate, Kind};

use super::changes::Head;
use crate::operators::context::Context;
use crate::operators::executor::{FIRST, FirstResults, STEP_ROWS};
use crate::operators::operator::{MergeObserved, Report, Reported, Reporter, check_accuracy};

impl Context<'_> {
    /// The reporter for the node's results: the job's own at the root, or else one that feeds the
    /// parent.
    pub fn results(&mut self) -> &mut dyn Reporter {
        match self.node.parent {
            None => self.reporter,
            Some(_) => self,
        }
    }

    /// Emits the row of a match. `id` is set if the node is revised.
    pub(in crate::operators) fn put_match(
        &mut self,
        source: Position,
        id: Option<&str>,
        written: &Written,
    ) {
        let Kind::Match(found) = &self.node.kind else {
            return;
        };
        let json = String::from_utf8_lossy(&written.value);
        let event_time = match found.has_last_event_time {
            true => source.event_time,
            false => written.timestamp,
        };
        let head = Head::insert(Position {
            event_time,
            ..source
        });
        self.out.write(head, |out| {
            text_or_bytes(written.key.as_deref()).encode(out);
            if let Some(id) = id {
                Value::String(id.into()).encode(out);
            }
            for path in &found.paths {
                text_at(&json, path)
                    .map_or(Value::Null, value_of)
                    .encode_typed(out);
            }
        });
    }

    fn aggregate(&self) -> &Aggregate {
        match &self.node.kind {
            Kind::Aggregate(aggregate) => aggregate,
            _ => unreachable!("only aggregations report groups"),
        }
    }
}

/// Writes the keys of an aggregation's rows, as JSON objects.
#[derive(Debug, Default)]
pub struct RowKeys {
    /// The window of the last key. `bounds` caches that key's JSON suffix with the window's bounds.
    window: Option<Window>,
    bounds: String,
    key: String,
}

impl RowKeys {
    pub fn of(&mut self, group_key: &str, window: Option<Window>) -> &str {
        group_key.clone_into(&mut self.key);
        let Some(window) = window else {
            return &self.key;
        };
        if self.window.replace(window) != Some(window) {
            let [start, end] = [window.start(), window.end()].map(timestamp_text);
            self.bounds = format!("\"window_start\":\"{start}\",\"window_end\":\"{end}\"}}");
        }
        self.key.pop();
        if self.key.len() > 1 {
            self.key.push(',');
        }
        self.key.push_str(&self.bounds);
        &self.key
    }

    pub fn last(&self) -> &str {
        &self.key
    }
}

/// The position of a result, which has no single source record.
fn position_of(window: Window) -> Position {
    Position {
        event_time: window.max_timestamp(),
        partition: -1,
        offset: -1,
    }
}

impl Reporter for Context<'_> {
    fn write_group_key(&self, group: &[u8], out: &mut String) {
        self.aggregate().aggregation.write_group_key(group, out);
    }

    fn is_full(&self, reports: usize) -> bool {
        reports >= STEP_ROWS || self.out.bytes() >= crate::operators::executor::INBOX_BYTES
    }

    fn keeps_latest_only(&self) -> bool {
        false
    }

    fn report(&mut self, report: Report<'_>) -> Reported {
        let Report {
            group,
            group_key,
            window,
            accumulators,
            before,
        } = report;
        let Kind::Aggregate(aggregate) = &self.node.kind else {
            return before;
        };
        let form = match before.results {
            0 => self.first_results,
            _ => FirstResults::Upserts,
        };
        let bounds = aggregate.windows.as_ref().map(|_| window);
        let key = (form != FirstResults::Keyless).then(|| self.keys.of(group_key, bounds));
        if form != FirstResults::Upserts {
            self.out.turn_to(FIRST);
        }
        let reporter = &mut *self.reporter;
        check_accuracy(accumulators, reporter);
        let written = self
            .out
            .try_write(Head::insert(position_of(window)), |out| {
                // Prefix the key unless the row is final: such rows are upserts for the node
                // `Latest`.
                if let Some(key) = key.filter(|_| aggregate.firing != Firing::Final) {
                    put_bytes(out, key.as_bytes());
                }
                let mut failed = |count: u64, reason: String| {
                    reporter.failed(count, &format!("{reason}, in {group_key}"));
                };
                let (aggregation, mut has_estimate) = (&aggregate.aggregation, false);
                let passes = aggregation.write_row(
                    group,
                    window,
                    accumulators,
                    &mut failed,
                    &mut has_estimate,
                    out,
                );
                if has_estimate {
                    reporter.inaccurate(Inaccuracy::Estimate);
                }
                if let Some(key) = key {
                    Value::Object(key.into()).encode(out);
                }
                passes.then_some(()).ok_or(())
            });
        if form != FirstResults::Upserts {
            self.out.turn_to(0);
        }
        self.count(written.is_ok());
        if written.is_err() && before.is_shown {
            self.retract(group_key, window);
        }
        Reported {
            results: before.results.saturating_add(1),
            is_shown: written.is_ok(),
        }
    }

    fn retract(&mut self, group_key: &str, window: Window) {
        let bounds = self.aggregate().windows.as_ref().map(|_| window);
        let (key, position) = (self.keys.of(group_key, bounds), position_of(window));
        let head = Head::retraction(position, position.event_time);
        self.out.write(head, |out| put_bytes(out, key.as_bytes()));
    }

    fn write_record(&mut self, _key: Vec<u8>, _window: Window, _value: Vec<u8>) {
        unreachable!("a tree has no alert rules")
    }

    fn write_single(&mut self, _written: Written) {
        unreachable!("a match has a last event")
    }

    fn write_result_of(&mut self, source: Position, written: Written) {
        self.put_match(source, None, &written);
    }

    fn unreadable(&mut self, reason: String, record: SourceRecord) {
        self.reporter.unreadable(reason, record);
    }

    fn mark(&mut self, cause: Loss, times: Range<i64>, count: u64) {
        self.reporter.mark(cause, times, count);
    }

    fn note_session(&mut self, session: Window) {
        self.reporter.note_session(session);
    }

    fn fail_query(&mut self, reason: &str) {
        self.reporter.fail_query(reason);
    }

    fn failed(&mut self, count: u64, example: &str) {
        self.reporter.failed(count, example);
    }

    fn observed(&mut self) -> Option<&mut MergeObserved> {
        self.reporter.observed()
    }
}
