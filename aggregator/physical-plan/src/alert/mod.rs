//! Alert rules, evaluated on the results of an aggregation.
//!
//! A topic with `rules` is a derived topic like others. Its job reads the results of the job that
//! makes its source topic, and keeps for each group and window the latest result. Once a window is
//! over, merge passes it to the group's [`RuleEvaluator`], also if the group had no records in it.
//! What the evaluator emits is the job's result: each change of an alert is a record.
//!
//! ```text
//! results of orders-per-minute -> combine -> merge: RuleEvaluator -> shop-alerts
//! ```
//!
//! An evaluator depends on the windows and results that it is given, and on the rules. So after a
//! crash it emits the same records again, and merge's sequence numbers keep it from being written
//! twice.
//!
//! Rules over a table are evaluated on its current rows instead, by the job's clock (`table`). Rows
//! that are `events` are evaluated one by one.
//!
//! A source that is no aggregation is read through its [view](Plan::is_series_view). If a group can
//! have several rows in a window there, the "result" is a JSON array with the texts of them all.

mod annotation;
pub mod backtest;
mod baseline;
pub mod bounds;
pub mod change;
mod columns;
mod digits;
pub mod evaluator;
pub mod events;
mod extremes;
pub mod hash;
mod history;
pub mod record;
mod refresh;
pub mod rule;
mod seasonal;
mod simultaneous;
pub mod state;
pub mod table;
mod timing;
mod visibility;

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_aggregates::accumulator::{Accumulator, empty_row};
use streamgauge_aggregates::window::{Window, WindowAssigner};
use streamgauge_common::compilation::Compilation;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::declaration::{Declaration, FORGET_AFTER_MS, StoredJob, Text};
use streamgauge_logical_plan::expression::{Expression, over_any_results};
use streamgauge_logical_plan::logical::series::RowKind;

use crate::plan::Plan;
use annotation::{Names, Values};
pub use backtest::{PastResult, backtest, backtest_within};
use baseline::Model;
pub use baseline::{Band, Forecast};
use columns::Columns;
pub use evaluator::{AlertRecord, RuleEvaluator};
use rule::{Diagnostics, Silence};
pub use rule::{Limit, Rule, rule_title};
pub use state::{AlertState, Patience, Phase, Verdict};
pub use table::RowAlerts;
pub use timing::{BatchTimes, HELD_FOR_PRODUCERS, Target, Timing};
pub use visibility::{Coverage, Visibility};

/// For how many windows a silent group is evaluated, unless the declaration says for how long.
const FORGET_WINDOWS: i64 = 10;

/// The rows of a table are not forgotten. Sums of this and a time do not overflow.
const NEVER_MS: i64 = i64::MAX / 4;

/// The rules of an alert topic, compiled for the results that they are evaluated on.
#[derive(Debug, Clone)]
pub struct Rules {
    rules: Vec<Rule>,
    pub columns: Columns,
    /// The windows that are evaluated: each holds at most one result of a group.
    pub windows: WindowAssigner,
    /// How long after its last result a group is evaluated.
    pub forget_after_ms: i64,
    pub declares_expiry: bool,
    /// The time at which the rules were declared, if there were records before that.
    pub history_to_ms: Option<i64>,
    /// Makes the results. Here without `having`, so that it has one for windows without records.
    source: Plan,
    /// The aggregates of a window without records; `None` if there are no such windows.
    empty: Option<Vec<Accumulator>>,
    /// See [`Rules::skipped`].
    pub skipped: BTreeMap<String, String>,
    /// How far a first result can lie behind an earlier one of its partition. The watermark keeps
    /// this distance from the records, or the result's window would count as empty until it comes.
    pub source_disorder_ms: i64,
    has_blind_alert: bool,
}

impl Rules {
    /// Compiles the rules of a declaration. `source` is the plan of the job that makes the source
    /// topic.
    pub fn compile(declaration: &Declaration, source: &Plan) -> Result<Rules, Vec<Diagnostic>> {
        Rules::compile_in(declaration, source, &Compilation::begin())
    }

    pub(crate) fn compile_in(
        declaration: &Declaration,
        source: &Plan,
        compilation: &Compilation,
    ) -> Result<Rules, Vec<Diagnostic>> {
        let mut diagnostics = Diagnostics {
            declaration,
            found: Vec::new(),
        };
        if let Some(reason) = why_not(source) {
            let place = declaration.rules.first().map(|rule| rule.alert.clone());
            let place = place.unwrap_or_default();
            return Err(vec![declaration.diagnostic(&place, "from.topic", reason)]);
        }
        let columns = Columns::of(source, declaration, compilation.clone());
        let silence = match (&source.window, &source.results.having) {
            _ if source.writes_table() => Silence::Unchanged,
            _ if source.has_irregular_rows() => Silence::BetweenRows,
            (WindowAssigner::Session(_), _) => Silence::NoWindow,
            _ if source.has_simultaneous_rows() => Silence::NoRows,
            (_, Some(_)) => Silence::Unknown,
            (_, None) => Silence::NoRecords,
        };
        let has_ticks = matches!(silence, Silence::Unchanged | Silence::BetweenRows);
        let ticks = WindowAssigner::tumbling(table::TICK_MS, 0).filter(|_| has_ticks);
        let windows = ticks.unwrap_or_else(|| source.window.steps());
        let length_ms = match silence {
            // Sessions of a group end this far apart, or further.
            Silence::NoWindow => source.window.reach_ms(),
            _ => windows
                .pane_at(0)
                .map_or(0, |pane| pane.span.end().saturating_sub(pane.span.start())),
        };
        let rules = declaration.rules.iter().filter_map(|declared| {
            Rule::compile(
                declared,
                (source, &columns),
                length_ms,
                silence,
                &mut diagnostics,
            )
        });
        let mut rules: Vec<Rule> = rules.collect();
        for (position, rule) in rules.iter_mut().enumerate() {
            rule.position = position;
            rule.expected_slots
                .retain(|slot| source.is_unconditional(*slot));
        }
        let forget_after_ms = match source.writes_table() {
            true => {
                refuse_forget_after(&source.topic, &mut diagnostics);
                NEVER_MS
            }
            false => (declaration.forget_after_ms)
                .unwrap_or_else(|| default_forget_after_ms(&rules, length_ms)),
        };
        if !diagnostics.found.is_empty() {
            return Err(diagnostics.found);
        }
        let mut source = source.clone();
        source.results.having = None;
        Ok(Rules {
            rules,
            columns,
            windows,
            forget_after_ms,
            declares_expiry: declaration.forget_after_ms.is_some(),
            history_to_ms: None,
            empty: matches!(silence, Silence::NoRecords | Silence::Unknown)
                .then(|| empty_row(&source.functions)),
            source,
            skipped: BTreeMap::new(),
            source_disorder_ms: 0,
            has_blind_alert: declaration.blind_alert,
        })
    }

    /// True if an alert on silence goes on when its group expires at this time.
    fn keep_silence_at(&self, time_ms: i64) -> bool {
        !self.declares_expiry && Some(time_ms) > self.history_to_ms
    }

    /// True if an anomaly rule names no season. Its state needs `metadata.version` 35.
    pub fn keep_extremes(&self) -> bool {
        self.iter().any(|it| it.model() == Some(&Model::Extremes))
    }

    /// Gives such rules the weekly season that they have below that level.
    pub fn replace_extremes(&mut self) {
        let window_ms = self.windows.step_ms(0).unwrap_or(1);
        let window_ms = match self.source.window.is_session() {
            true => self.source.window.reach_ms(),
            false => window_ms,
        };
        for rule in &mut self.rules {
            rule.replace_extremes(window_ms);
        }
    }

    /// The plan by which the rules read their source.
    pub fn source(&self) -> &Plan {
        &self.source
    }

    /// The declarations of the jobs before the source on which its key and time depend, by topic.
    pub fn upstream_declarations(&self) -> BTreeMap<String, StoredJob> {
        let view = self.source.series.as_ref();
        view.map(|view| view.upstream.clone()).unwrap_or_default()
    }

    /// The [titles](rule_title) of the rules that do not fit the source, each with the cause. See
    /// `catalog/check/compile_skipping_rules`.
    pub fn skipped(&self) -> &BTreeMap<String, String> {
        &self.skipped
    }

    /// The `reason` for the alerts of an earlier rule that end when these rules take over.
    fn end_reason(&self, earlier: &Rule) -> String {
        let mut titles = [&earlier.alert, &earlier.title].into_iter();
        match titles.any(|title| self.skipped.contains_key(title)) {
            true => "the rule can no longer be evaluated".to_owned(),
            false => "the rule was changed or taken away".to_owned(),
        }
    }

    /// The first whole window after a time, if a rule is to fire when that has no result although
    /// there has never been one. This needs a source without groups: others cannot be guessed.
    pub fn first_expected_window(&self, after_ms: i64) -> Option<Window> {
        let is_expected = self.source.group_by.is_empty()
            && self.empty.is_some()
            && self.rules.iter().any(Rule::fires_without_data);
        let present = self.windows.next_ending_after(after_ms)?;
        let next = self.windows.next_ending_after(present.end());
        next.filter(|_| is_expected)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter()
    }

    /// The [title](rule_title) of each rule, with the result columns that it reads.
    pub fn columns_by_rule(&self) -> impl Iterator<Item = (&str, BTreeSet<String>)> {
        self.iter()
            .map(|rule| (rule.title.as_str(), self.columns_of(rule)))
    }

    fn columns_of(&self, rule: &Rule) -> BTreeSet<String> {
        let slots = rule.expressions().flat_map(Expression::slots);
        let name = |slot: usize| {
            self.columns
                .value_names()
                .nth(slot.checked_sub(self.columns.first_value())?)
        };
        slots.filter_map(name).map(str::to_owned).collect()
    }

    /// True if each group is evaluated in its own time, and no result is late.
    pub fn has_group_time(&self) -> bool {
        let source = &self.source;
        let has_steps = match source.has_irregular_rows() {
            true => source.has_row_ids(),
            false => !source.window.is_session(),
        };
        source.revises_closed_windows() && !self.follow_clock() && has_steps
    }

    /// True if the rules are evaluated on the current rows of a table, not on windows.
    pub fn are_over_table(&self) -> bool {
        self.source.writes_table()
    }

    pub fn fire_early(&self) -> bool {
        self.iter().any(|rule| rule.fires_early)
    }

    /// True if each row is an event of its own.
    pub fn are_over_unkeyed_events(&self) -> bool {
        matches!(self.source.row_kind(), RowKind::Event { .. })
    }

    /// True if rows are evaluated as they arrive, whatever their timestamps.
    pub fn follow_clock(&self) -> bool {
        self.are_over_table() || self.are_over_unkeyed_events()
    }

    /// The [titles](rule_title) of the rules that cannot be evaluated on a result, which is JSON,
    /// each with the cause.
    pub fn failures(&self, result: &str) -> Vec<(&str, String)> {
        let Some(mut row) = self.columns.decode(result) else {
            return Vec::new();
        };
        let rules = self.rules.iter();
        rules
            .filter_map(|rule| Some((rule.title.as_str(), rule.failure(&mut row)?)))
            .collect()
    }

    /// The value of an expression over the rules' columns for a result in JSON.
    pub fn evaluate(&self, expression: &Expression, result: &str) -> Option<Value<'static>> {
        let row = self.columns.decode(result)?;
        expression.evaluate(&row).ok().map(Value::into_owned)
    }

    pub fn without_rules(&self) -> Rules {
        Rules {
            rules: Vec::new(),
            ..self.clone()
        }
    }

    /// True if the results of both have the same groups and windows.
    pub fn has_shape_of(&self, other: &Rules) -> bool {
        let names = |rules: &Rules| {
            Vec::from_iter(
                rules
                    .source
                    .group_by
                    .iter()
                    .map(|column| column.name.clone()),
            )
        };
        self.windows == other.windows && names(self) == names(other)
    }

    /// True if both say the same of all results, although their texts for people may differ.
    fn evaluate_like(&self, other: &Rules) -> bool {
        let mut pairs = self.rules.iter().zip(&other.rules);
        self.windows == other.windows
            && self.source.state_text() == other.source.state_text()
            && self.rules.len() == other.rules.len()
            && pairs.all(|(rule, other)| rule.evaluates_like(other))
    }

    /// How long a result has an influence on the verdicts of later ones.
    pub fn memory_ms(&self) -> i64 {
        let of_rules = self.rules.iter().map(|rule| {
            let season_ms = rule.model().map_or(0, Model::memory_ms);
            let Patience {
                for_ms,
                keep_firing_for_ms,
            } = rule.patience;
            season_ms.max(for_ms.saturating_add(keep_firing_for_ms))
        });
        of_rules.max().unwrap_or(0).max(self.forget_after_ms)
    }

    /// Renders the annotations of a rule. If the group has no result, a summary or description
    /// that lacks all its values gives the `reason` of the alert's end instead, or says that the
    /// group has no data. The zeros that stand for an empty window are no result.
    fn annotations<'r>(
        &self,
        rule: &'r Rule,
        values: &Values<'_>,
        has_result: bool,
        reason: Option<&str>,
    ) -> Vec<(&'r str, String)> {
        let bytes_max = bounds::annotation_bytes_max(rule.annotations.len());
        let annotations = rule.annotations.iter().map(|(name, template)| {
            let is_sentence = ["summary", "description"].contains(&name.as_str());
            let text = match is_sentence && !has_result && values.are_missing_for(template) {
                true => bounds::truncated(&self.text_without_values(values, reason), bytes_max),
                false => values.render(template, bytes_max),
            };
            (name.as_str(), text)
        });
        annotations.collect()
    }

    fn text_without_values(&self, values: &Values<'_>, reason: Option<&str>) -> String {
        let group = self.source.group_by.iter().filter_map(|column| {
            let label = values
                .labels
                .get(&*column.name)
                .filter(|it| !it.is_empty())?;
            Some(format!("{} {label}", column.name))
        });
        let (source, group) = (&self.source.topic, Vec::from_iter(group).join(", "));
        let of_group = match group.is_empty() {
            true => group,
            false => format!(" for {group}"),
        };
        match reason {
            Some(reason) => format!("Resolved{of_group}: {reason}"),
            None => format!("No data in {source}{of_group}"),
        }
    }

    /// The result that stands for a window without records.
    fn silent_result(&self, group: &[u8], window: Window) -> Option<String> {
        let empty = self.empty.as_ref()?;
        let result = self.source.result_value(group, window, 0, empty)?;
        String::from_utf8(result).ok()
    }

    /// The window of the source's job that ends with a step.
    fn shown(&self, step: Window) -> Window {
        let shown = self.source.window.next_ending_after(step.end() - 1);
        shown.unwrap_or(step)
    }
}

fn default_forget_after_ms(rules: &[Rule], window_ms: i64) -> i64 {
    // With a group, a rule forgets what is usual for it. A shop may be closed at weekends.
    let pauses = rules.iter().filter_map(Rule::model).map(Model::pause_ms);
    // An alert on silence must get to fire.
    let waits = rules
        .iter()
        .map(|it| it.patience.for_ms.saturating_add(window_ms));
    let windows_ms = window_ms.saturating_mul(FORGET_WINDOWS);
    (pauses.chain(waits)).fold(FORGET_AFTER_MS.max(windows_ms), i64::max)
}

fn refuse_forget_after(table: &str, diagnostics: &mut Diagnostics<'_>) {
    let declaration = diagnostics.declaration;
    if let Some(rule) = declaration.rules.first()
        && declaration.forget_after_ms.is_some()
    {
        let reason = format!(
            "has no meaning for rules on a table, whose alerts last as long as their rows; help: \
             set it in the declaration of '{table}'"
        );
        let diagnostic = declaration.diagnostic(&rule.alert, "forget_after", reason);
        diagnostics.found.push(diagnostic);
    }
}

/// Why no rules can be evaluated on a plan's results.
fn why_not(source: &Plan) -> Option<String> {
    let topic = &source.topic;
    if source.rules.is_some() {
        return Some(format!(
            "'{topic}' has alerts itself; rules are evaluated on the results of an aggregation"
        ));
    }
    if source.writes_records() && !source.writes_table() {
        return Some(format!(
            "'{topic}' is not an aggregation, so its rules need the plan that series_plan makes of \
             it"
        ));
    }
    let mut groups = source.group_by.iter();
    groups.any(|group| group.name == "alert").then(|| {
        format!(
            "the results in '{topic}' are grouped by a column 'alert', which is reserved for the \
             alert's name; help: give the column another name"
        )
    })
}

/// Finds the errors in rules that show without the source's declaration.
pub fn check_alone(declaration: &Declaration) -> Result<(), Vec<Diagnostic>> {
    let mut diagnostics = Diagnostics {
        declaration,
        found: Vec::new(),
    };
    let names = Names {
        labels: None,
        columns: None,
    };
    let compilation = Compilation::begin();
    for declared in &declaration.rules {
        let mut check = |field: &str, text: Option<&Text>| {
            if let Some(text) = text
                && let Err(error) =
                    over_any_results(&text.text, &compilation).and_then(|it| it.must_be_condition())
            {
                diagnostics.add(declared, field, text, error);
            }
        };
        check("expr", declared.expr.as_ref());
        check("recover", declared.recover.as_ref());
        rule::annotations(declared, names, &mut diagnostics);
    }
    match diagnostics.found.is_empty() {
        true => Ok(()),
        false => Err(diagnostics.found),
    }
}

#[cfg(test)]
mod series;

mod signature {
    use crate::canonical::canonical;

    canonical! { struct super::Rules { rules, columns, windows, forget_after_ms } }
}
