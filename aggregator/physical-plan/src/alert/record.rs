//! Builds the record of a state change from a rule and the result that it was evaluated on.

use std::collections::BTreeMap;

use indexmap::IndexMap;
use streamgauge_aggregates::window::Window;
use streamgauge_common::decimal::Decimal;
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_common::value::{Value, write_json_string};
use streamgauge_formats::decode::{Field, Row};

use super::annotation::Values;
use super::baseline::Forecast;
use super::change::{Change, State, Verbatim, text};
use super::digits::Thresholds;
use super::evaluator::AlertRecord;
use super::rule::{BAND, Rule};
use super::state::AlertState;
use super::{Rules, bounds, events};
use crate::template::Value as Shown;

/// The values of one group in one window on which the rules are evaluated.
#[derive(Clone, Copy)]
pub struct EvalContext<'s> {
    pub rules: &'s Rules,
    pub group: &'s [u8],
    pub window: Window,
    /// The window's result, or the zeros assumed for an empty window.
    pub json: Option<&'s str>,
    pub row: Option<&'s Row<'s>>,
    /// If the group has several rows in the window: the row that decided each rule's verdict.
    pub deciding: &'s [(&'s str, &'s Row<'s>)],
    /// True if the group has no result in this window.
    pub is_silent: bool,
    /// True if some rule cannot be evaluated on the result.
    pub has_failure: bool,
    /// The forecast of each rule for this window. Empty if there is no anomaly rule.
    pub forecasts: &'s [Option<Forecast>],
}

/// An alert state change to write as a record.
pub struct Transition {
    pub state: State,
    pub before: State,
    /// When the alert's condition first held, and when it fired.
    pub times: AlertState,
    pub reason: Option<String>,
}

impl<'s> EvalContext<'s> {
    /// The row to evaluate `rule` on. `None` for an empty window, unless the rule has `no_data:
    /// zero`.
    pub fn row(&self, rule: &Rule) -> Option<&'s Row<'s>> {
        self.row
            .filter(|_| !self.is_silent || rule.looks_at_silence())
    }

    /// The forecast of an anomaly rule for this window.
    pub fn forecast(&self, rule: &Rule) -> Option<&'s Forecast> {
        self.forecasts.get(rule.position)?.as_ref()
    }

    /// The `usual`, `lower` and `upper` values of the rule's band, if it has one.
    fn band(&self, rule: &Rule) -> impl Iterator<Item = (&'static str, Value<'static>)> + use<> {
        let numbers = match self.forecast(rule) {
            Some(Forecast::Band(band)) => [band.usual, band.lower, band.upper].to_vec(),
            _ => Vec::new(),
        };
        BAND.into_iter().zip(numbers.into_iter().map(rounded))
    }

    /// This context with the row that decided the rule's verdict, if the window has several.
    pub fn of(&self, rule: &Rule) -> EvalContext<'s> {
        match self.deciding.get(rule.position) {
            Some(&(json, row)) => EvalContext {
                json: Some(json),
                row: Some(row),
                ..*self
            },
            None => *self,
        }
    }

    pub fn record(&self, rule: &Rule, transition: Transition) -> AlertRecord {
        let mut key = String::from("{\"alert\":");
        write_json_string(&rule.alert, &mut key);
        let mut group = String::new();
        self.rules.source.write_group(self.group, &mut group);
        if !group.is_empty() {
            key.push(',');
            key.push_str(&group);
        }
        key.push('}');
        AlertRecord {
            window: self.window,
            key: key.into_bytes(),
            value: self.of(rule).value(rule, transition).into_bytes(),
        }
    }

    fn value(&self, rule: &Rule, transition: Transition) -> String {
        let row = self.row(rule);
        let value = rule.value(row);
        let labels: IndexMap<_, _> = self.labels(rule).into_iter().collect();
        let columns = row.iter().flat_map(|row| self.rules.columns.values(row));
        let mut numbers = Vec::from_iter(columns.map(|it| (it.0, it.1.and_then(Value::to_f64))));
        numbers.extend(self.band(rule).map(|(name, it)| (name, it.to_f64())));
        let thresholds = Thresholds::of(&rule.text, numbers.into_iter());
        let shown = |it: &Value<'_>| {
            (!it.is_null()).then(|| Shown::shown(it.to_f64(), thresholds.text(it)))
        };
        let named = row.iter().filter(|_| !rule.annotations.is_empty());
        let members = named.clone().flat_map(|_| self.members());
        let members = Vec::from_iter(members);
        let columns = named.clone().flat_map(|row| self.rules.columns.values(row));
        let columns = columns.filter_map(|(name, value)| Some((name, shown(value?)?)));
        let band = named.flat_map(|_| self.band(rule));
        let band = band.filter_map(|(name, value)| Some((name, shown(&value)?)));
        // Add arrays, nested rows, and the fields of the JSON result that are not known columns.
        let others = members.iter().filter(|(_, value)| !value.is_null());
        let others = others.map(|(name, it)| (&**name, Shown::of_json(it, &|it| text(it.clone()))));
        let of_event = members
            .iter()
            .filter(|it| rule.is_of_events() && !it.1.is_null());
        let of_event = Vec::from_iter(of_event.map(|(name, it)| (&**name, text(it.clone()))));
        let all_labels = of_event.iter().map(|(name, it)| (*name, &**it));
        let reported = Values {
            labels: all_labels
                .chain(labels.iter().map(|(name, it)| (*name, &**it)))
                .collect(),
            value: shown(&value),
            columns: columns.chain(band).chain(others).collect(),
        };
        let has_result = row.is_some() && !self.is_silent;
        let reason = transition.reason.as_deref();
        let annotations = self.rules.annotations(rule, &reported, has_result, reason);
        drop(reported);
        let mut values = String::new();
        self.write_values(rule, row, &mut values);
        let (window_start, window_end) = self.bounds(rule);
        let times = transition.times;
        let change = Change {
            alert: rule.alert.clone(),
            state: transition.state,
            labels,
            annotations: annotations.into_iter().collect(),
            value: Verbatim(value.to_json()),
            values: Verbatim(values),
            expr: rule.text.clone(),
            source: self.rules.source.topic.clone(),
            window_start,
            window_end,
            since: timestamp_text(times.since_ms),
            fired_at: (times.fired_at_ms != 0).then(|| timestamp_text(times.fired_at_ms)),
            reason: transition.reason,
            is_event: rule.is_of_events() && transition.before == State::Inactive,
            lacks_data: self.is_silent
                && transition.before.is_firing()
                && transition.state.is_firing(),
            notify: rule.notify.clone(),
            group: BTreeMap::new(),
        };
        change.write(transition.before)
    }

    /// The columns of the group as text, then the labels of the rule.
    fn labels<'l>(&'l self, rule: &'l Rule) -> Vec<(&'l str, String)> {
        let groups = self.rules.source.group_by.iter();
        let groups = groups.zip(self.rules.source.group_values(self.group));
        let groups = groups.map(|(column, value)| (column.name.as_str(), label_text(&value)));
        let own = rule.labels.iter();
        let own = own.map(|(name, text)| (name.as_str(), bounds::label(text)));
        groups.chain(own).collect()
    }

    /// The start and end of the source job's window, as text. For a table, both are the evaluation
    /// time; for an event, both are its timestamp.
    fn bounds(&self, rule: &Rule) -> (String, String) {
        if self.rules.are_over_table() || rule.is_of_events() {
            let time = timestamp_text(self.window.end() - i64::from(rule.is_of_events()));
            return (time.clone(), time);
        }
        let text = |slot: usize| match self.row?.field(slot) {
            Field::Value(Value::String(text)) => Some(text.to_string()),
            _ => None,
        };
        let shown = self.rules.shown(self.window);
        (
            text(0).unwrap_or_else(|| timestamp_text(shown.start())),
            text(1).unwrap_or_else(|| timestamp_text(shown.end())),
        )
    }

    fn write_values(&self, rule: &Rule, row: Option<&Row<'_>>, json: &mut String) {
        let Some(row) = row else {
            json.push_str("null");
            return;
        };
        if let Some(row) = self.json.filter(|_| rule.is_of_events()) {
            return json.push_str(&events::values(row));
        }
        json.push('{');
        for (at, (name, value)) in self.rules.columns.values(row).enumerate() {
            if at > 0 {
                json.push(',');
            }
            write_json_string(name, json);
            json.push(':');
            match value {
                Some(value) => value.write_json(json),
                None => json.push_str(&self.list(name)),
            }
        }
        for (name, value) in self.band(rule) {
            json.push(',');
            write_json_string(name, json);
            json.push(':');
            value.write_json(json);
        }
        json.push('}');
    }

    fn members(&self) -> serde_json::Map<String, serde_json::Value> {
        let parsed = self.json.and_then(|json| serde_json::from_str(json).ok());
        parsed.unwrap_or_default()
    }

    /// The JSON text of the list column `name`.
    fn list(&self, name: &str) -> String {
        let members = self.members();
        (members.get(name)).map_or("null".to_string(), ToString::to_string)
    }
}

/// The label value of a group column. NULL is written as the empty string; see [`Change::read`].
fn label_text(value: &Value<'_>) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => bounds::label(text),
        other => bounds::label(&other.to_json()),
    }
}

/// Rounds an estimate to four significant digits.
fn rounded(number: f64) -> Value<'static> {
    let text = format!("{number:.3e}");
    match Decimal::parse(&text) {
        Ok(decimal) => Value::from_decimal(decimal.normalized()),
        Err(_) => Value::Null,
    }
}

/// Formats a duration for display, such as `1day`.
pub fn duration_text(milliseconds: i64) -> String {
    let duration = std::time::Duration::from_millis(milliseconds.max(0).unsigned_abs());
    humantime::format_duration(duration).to_string()
}
