//! Writes the keys and values of results as JSON; the top of mod.rs describes them.

use std::borrow::Cow;

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_aggregates::window::Window;
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::declaration::ResultKey;
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;

use super::result::note_overflows;
use super::{Plan, ResultSource};
use crate::failures::{Failures, Inaccuracy};

/// Buffers that a job reuses for writing its results.
#[derive(Debug, Default)]
pub struct ResultText {
    pub key: Vec<u8>,
    pub value: String,
    /// The window of the last result, cached because the next result usually shares it.
    pub window: Option<Window>,
    /// The start, the end and the last millisecond of that window.
    pub times: [String; 3],
    /// The start and the end as members of a JSON object.
    pub bounds: String,
    /// The values in the results so far that could not be computed.
    pub failures: Failures,
}

impl Plan {
    /// Writes the key of a group's result for a window, given its [`Plan::group_key`]. A result
    /// replaces the previous one with the same key.
    #[inline]
    pub fn write_result_key<'t>(
        &self,
        group_key: &str,
        window: Window,
        text: &'t mut ResultText,
    ) -> &'t [u8] {
        self.turn_to(window, text);
        let json = &mut text.key;
        json.clear();
        json.extend_from_slice(group_key.as_bytes());
        if self.key == ResultKey::Window {
            // The bounds become members of the group's object, after its columns.
            json.pop();
            if !self.group_by.is_empty() {
                json.push(b',');
            }
            json.extend_from_slice(text.bounds.as_bytes());
            json.push(b'}');
        }
        json
    }

    /// Writes the value of a window's result; `None` if `having` rejects it. `revision` is the
    /// number of earlier results with the same key.
    pub fn write_result_value<'t>(
        &self,
        group: &[u8],
        group_key: &str,
        window: Window,
        revision: u32,
        accumulators: &[Accumulator],
        text: &'t mut ResultText,
    ) -> Option<&'t [u8]> {
        self.turn_to(window, text);
        let failures = &mut text.failures;
        let mut failed =
            |count: u64, reason: String| failures.note(count, &format!("{reason}, in {group_key}"));
        note_overflows(&self.aggregates, accumulators, &mut failed);
        let computed = if self.results.is_plain() {
            None
        } else {
            let times = text
                .times
                .iter()
                .map(|time| Value::String(Cow::Borrowed(time)));
            let leading = times.chain(self.group_values(group)).collect();
            Some(self.results.evaluate(leading, accumulators, &mut failed)?)
        };
        if computed.as_ref().is_some_and(|it| it.has_estimate()) {
            text.failures.note_inaccuracy(Inaccuracy::Estimate);
        }
        let json = &mut text.value;
        json.clear();
        json.push('{');
        if !self.is_table && self.omitted_bounds.is_empty() {
            json.push_str(&text.bounds);
        } else if !self.is_table {
            let bounds = WINDOW_COLUMNS[..2].iter().zip(&text.times);
            for (name, time) in bounds.filter(|it| !self.omitted_bounds.contains(it.0)) {
                json.extend(["\"", name, "\":\"", time, "\""]);
            }
        }
        if revision > 0 && !self.is_table {
            json.push_str(",\"revision\":");
            Value::Int(revision.into()).write_json(json);
        }
        if let Some(columns) = group_key
            .strip_prefix('{')
            .and_then(|rest| rest.strip_suffix('}'))
            && !columns.is_empty()
        {
            json.push(',');
            json.push_str(columns);
        }
        for (at, column) in self.results.columns.iter().enumerate() {
            json.push(',');
            write_name(&column.name, json);
            let value = computed.as_ref().and_then(|computed| computed.value(at));
            match (value, &column.source) {
                (Some(value), _) => value.write_json(json),
                (None, ResultSource::Aggregate(index)) => match accumulators.get(*index) {
                    Some(accumulator) => accumulator.write_json(json),
                    None => json.push_str("null"),
                },
                (None, ResultSource::Expression(_)) => json.push_str("null"),
            }
        }
        json.push('}');
        if json.starts_with("{,") {
            // Remove the leading comma that is left when no bounds were written.
            json.remove(1);
        }
        Some(json.as_bytes())
    }

    /// Caches the formatted bounds of `window` in `text`, unless they are already cached.
    fn turn_to(&self, window: Window, text: &mut ResultText) {
        if text.window.replace(window) == Some(window) {
            return;
        }
        let shown = self.shown(window);
        text.times = [shown.start(), shown.end(), shown.max_timestamp()].map(timestamp_text);
        let [start, end, _] = &text.times;
        text.bounds.clear();
        text.bounds.extend([
            "\"window_start\":\"",
            start,
            "\",\"window_end\":\"",
            end,
            "\"",
        ]);
    }

    /// Maps an internal window to the declared one. They differ after some window joins, where the
    /// internal windows are the declared windows' steps.
    #[inline]
    pub fn shown(&self, window: Window) -> Window {
        let of_tree = self.tree.as_ref().and_then(|it| it.join_windows.as_ref());
        let joined = of_tree.or_else(|| self.flow.as_ref()?.join_windows.as_ref());
        joined
            .and_then(|windows| windows.next_ending_after(window.max_timestamp()))
            .unwrap_or(window)
    }

    /// Writes the columns of a group as members of a JSON object.
    pub fn write_group(&self, group: &[u8], json: &mut String) {
        for (at, (column, value)) in self
            .group_by
            .iter()
            .zip(self.group_values(group))
            .enumerate()
        {
            if at > 0 {
                json.push(',');
            }
            write_name(&column.name, json);
            value.write_json(json);
        }
    }

    pub(crate) fn group_values<'g>(&self, mut group: &'g [u8]) -> impl Iterator<Item = Value<'g>> {
        // The plan itself encoded these bytes, and the log's checksum detects corruption before
        // this point.
        self.group_by
            .iter()
            .map(move |_| Value::decode(&mut group).unwrap_or(Value::Null))
    }
}

/// Appends `"name":`. Column names have only letters, digits and `_`, so need no escaping.
fn write_name(name: &str, json: &mut String) {
    json.push('"');
    json.push_str(name);
    json.push_str("\":");
}
