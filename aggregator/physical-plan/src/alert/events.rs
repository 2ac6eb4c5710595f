//! Evaluates rules on events: the rows of a filter, a deduplication, a join or a pattern.
//!
//! Each row that meets a rule's condition emits one record, which is never resolved. No state is
//! kept.

use serde_json::{Map, Value as Json};
use streamgauge_aggregates::window::Window;
use streamgauge_formats::decode::Row;
use streamgauge_protocol::batch::RecordRef;

use super::bounds::{ANNOTATION_BYTES_MAX, ANNOTATIONS_BYTES_MAX, truncated};
use super::change::State;
use super::columns::Columns;
use super::evaluator::AlertRecord;
use super::record::{EvalContext, Transition};
use super::state::{AlertState, Verdict};
use super::{Rule, Rules};
use crate::row_id::replaced_row;

impl Rules {
    pub fn has_events(&self) -> bool {
        self.iter().any(Rule::is_of_events)
    }

    /// True for a tombstone that cannot end an alert, or a revision that meets no additional rule.
    pub(crate) fn ignores(&self, record: &RecordRef<'_>) -> bool {
        let Some(value) = record.value else {
            // Retracting its row does not undo an event.
            return self.are_over_unkeyed_events() || self.source.has_simultaneous_rows();
        };
        let Some(before) = replaced_row(record).filter(|_| self.has_events()) else {
            return false;
        };
        let json = self.source.avro.as_ref().and_then(|it| it.to_json(value));
        let [before, now] = [before, json.as_ref().map_or(value, |it| it.as_bytes())]
            .map(|row| self.columns.decode(std::str::from_utf8(row).ok()?));
        let holds =
            |rule: &Rule, row: &Option<_>| rule.verdict(row.as_ref(), None) == Verdict::Holds;
        !self
            .iter()
            .any(|rule| holds(rule, &now) && !holds(rule, &before))
    }

    /// True for an unkeyed event for which [`Rules::detect`] would emit nothing. That applies to
    /// most events, which then need not be sent through the internal topic.
    pub fn filter_out<'a>(&self, record: &RecordRef<'a>, row: &mut Row<'a>) -> bool {
        let is_json = self.are_over_unkeyed_events() && self.source.avro.is_none();
        let instant = Window::new(record.timestamp, record.timestamp.saturating_add(1));
        let (Some(json), Some(window), 0..) =
            (record.value.filter(|_| is_json), instant, record.timestamp)
        else {
            return false;
        };
        if self.columns.decode_into(json, row).is_none() || row.has_faults {
            return false;
        }
        Columns::add_omitted_bounds(&self.source, window, row);
        self.iter().all(|rule| rule.passes_over(row))
    }

    /// Emits a record for each event rule whose condition holds for the row `json` at `time_ms`.
    /// Returns false if a rule could not be evaluated.
    pub fn detect(
        &self,
        group: &[u8],
        (time_ms, json): (i64, &str),
        emitted: &mut Vec<AlertRecord>,
    ) -> bool {
        let instant = Window::new(time_ms, time_ms.saturating_add(1));
        let Some((mut row, window)) = self.columns.decode(json).zip(instant) else {
            return false;
        };
        Columns::add_omitted_bounds(&self.source, window, &mut row);
        let rules = || self.iter().filter(|rule| rule.is_of_events());
        let has_failure = rules().any(|rule| rule.failure(&mut row).is_some());
        let context = EvalContext {
            rules: self,
            group,
            window,
            json: Some(json),
            row: Some(&row),
            deciding: &[],
            is_silent: false,
            has_failure,
            forecasts: &[],
        };
        for rule in rules().filter(|rule| rule.verdict(Some(&row), None) == Verdict::Holds) {
            let transition = Transition {
                state: State::Firing,
                before: State::Inactive,
                times: AlertState::fired(time_ms, time_ms, time_ms),
                reason: None,
            };
            emitted.push(context.record(rule, transition));
        }
        !has_failure
    }
}

/// The `values` field of an event's record: its row, with the columns truncated if it is too large.
pub fn values(row: &str) -> String {
    if row.len() <= ANNOTATIONS_BYTES_MAX {
        return row.to_owned();
    }
    let columns: Map<String, Json> = serde_json::from_str(row).unwrap_or_default();
    let mut bytes = 0;
    let shortened = columns.into_iter().map_while(|(name, value)| {
        let text = super::change::text(value.clone());
        bytes += name.len() + text.len().min(ANNOTATION_BYTES_MAX);
        let value = match text.len() > ANNOTATION_BYTES_MAX {
            true => Json::String(truncated(&text, ANNOTATION_BYTES_MAX)),
            false => value,
        };
        (bytes <= ANNOTATIONS_BYTES_MAX).then_some((name, value))
    });
    Json::Object(shortened.collect()).to_string()
}
