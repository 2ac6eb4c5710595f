//! Updates the values and annotations of an alert from a newer result. An alert's last record has
//! the values at its last state change, which may be an hour old.

use serde_json::Value as Json;
use streamgauge_common::value::Value;

use super::Rules;
use super::annotation::Values;
use super::change::{Change, NULL_COLUMNS};
use super::rule::Rule;
use crate::template::Value as Shown;

impl Rules {
    /// Updates an alert's values and annotations from `result`, a JSON result of its group.
    pub fn refresh(&self, change: &mut Change, result: &str) {
        if let Some(rule) = self.rule_of(change) {
            self.refresh_by(rule, change, Some(result), true);
        }
    }

    /// True if the alert's rule reaches a verdict on the window that ends at `end_ms` when the
    /// group has no result in it. Otherwise the group's last result has the latest values to
    /// report.
    pub fn evaluates_silence(&self, change: &Change, end_ms: i64) -> bool {
        let evaluates = |rule: &Rule| {
            let zeros = self.zeros(rule, change, end_ms);
            let row = zeros.as_ref().and_then(|it| self.columns.decode(it));
            rule.fires_without_data() || row.is_some_and(|it| !rule.is_undecided(&it))
        };
        self.empty.is_some() && self.rule_of(change).is_some_and(evaluates)
    }

    /// Updates an alert's values and annotations for the empty window that ends at `end_ms`.
    pub fn refresh_silent(&self, change: &mut Change, end_ms: i64) {
        if let Some(rule) = self.rule_of(change) {
            let zeros = self.zeros(rule, change, end_ms);
            self.refresh_by(rule, change, zeros.as_deref(), false);
        }
    }

    /// The result that a `no_data: zero` rule assumes for the empty window that ends at `end_ms`.
    fn zeros(&self, rule: &Rule, change: &Change, end_ms: i64) -> Option<String> {
        let mut group = Vec::new();
        for column in &self.source.group_by {
            let label = change.group.get(&column.name);
            let label = label.filter(|_| !change.is_null(&column.name));
            let value = label.map_or(Value::Null, |label| Value::String(label.as_str().into()));
            value.encode(&mut group);
        }
        let window = (self.source.window).next_ending_after(end_ms.saturating_sub(1));
        self.silent_result(&group, window.filter(|_| rule.looks_at_silence())?)
    }

    /// The rule that raised this alert. `None` if it has changed since the record was written.
    fn rule_of(&self, change: &Change) -> Option<&Rule> {
        let mut rules = self.rules.iter();
        rules.find(|rule| rule.raises(&change.alert, &change.labels) && rule.text == change.expr)
    }

    fn refresh_by(&self, rule: &Rule, change: &mut Change, result: Option<&str>, has_result: bool) {
        let row = result.and_then(|result| self.columns.decode(result));
        let value = rule.value(row.as_ref()).to_json();
        change.value = serde_json::from_str(&value).unwrap_or_default();
        match result.and_then(|result| serde_json::from_str::<Json>(result).ok()) {
            // Update only result columns. An anomaly rule's band is not one, and is left unchanged.
            Some(mut columns) => {
                for name in self.columns.value_names() {
                    let value = columns.get_mut(name).map(Json::take);
                    change
                        .values
                        .insert(name.to_owned(), value.unwrap_or_default());
                }
            }
            None => change.values.clear(),
        }
        let known =
            |it: &Json| (!it.is_null()).then(|| Shown::of_json(it, &|it| change.value_text(it)));
        let columns = change.values.iter();
        let labels = change.labels.iter().filter(|it| it.0 != NULL_COLUMNS);
        let texts = Values {
            labels: labels
                .map(|(name, text)| (&**name, if change.is_null(name) { "" } else { text }))
                .collect(),
            value: known(&change.value),
            columns: columns
                .filter_map(|(name, value)| Some((name.as_str(), known(value)?)))
                .collect(),
        };
        let annotations = self.annotations(rule, &texts, has_result, None).into_iter();
        drop(texts);
        change.annotations = annotations.map(|(name, it)| (name.into(), it)).collect();
        change.truncate();
    }
}
