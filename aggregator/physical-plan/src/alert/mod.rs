//! Alert rules, evaluated on the results of an aggregation.
//!
//! A topic with `rules` is an ordinary derived topic. Its job reads the results in its source
//! topic, and keeps the latest result of each group and window. Once a window closes, merge passes
//! it to the group's [`RuleEvaluator`], even if the group had no records in it. The evaluator's
//! output is the job's result: one record for each state change of an alert.
//!
//! ```text
//! results of orders-per-minute -> combine -> merge: RuleEvaluator -> shop-alerts
//! ```
//!
//! An evaluator depends only on the rules and on the windows and results that it is given. So after
//! a crash it emits the same records again, and merge's sequence numbers prevent duplicate writes.
//!
//! Rules over a table are evaluated on its current rows instead, by the job's clock (`table`). Rows
//! that are `events` are evaluated one by one.
//!
//! A source that is not an aggregation is read through its [view](Plan::is_series_view). If a group
//! can have several rows in one window there, its result is a JSON array with the text of each row.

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

/// The default `forget_after` covers at least this many windows without results.
const FORGET_WINDOWS: i64 = 10;

/// The `forget_after` for tables, whose rows never expire. Adding it to a time cannot overflow.
const NEVER_MS: i64 = i64::MAX / 4;

/// The rules of an alert topic, compiled for the results that they are evaluated on.
#[derive(Debug, Clone)]
pub struct Rules {
    rules: Vec<Rule>,
    pub columns: Columns,
    /// The windows that are evaluated: each holds at most one result of a group.
    pub windows: WindowAssigner,
    /// How long a group is still evaluated after its last result.
    pub forget_after_ms: i64,
    pub declares_expiry: bool,
    /// The time at which the rules were declared, if there were records before that.
    pub history_to_ms: Option<i64>,
    /// The source job's plan, without `having`, so that it also yields results for empty windows.
    source: Plan,
    /// The accumulators of an empty window. `None` if the source has no empty windows.
    empty: Option<Vec<Accumulator>>,
    /// See [`Rules::skipped`].
    pub skipped: BTreeMap<String, String>,
    /// How far a window's first result can lag behind a preceding result in its partition. The
    /// watermark is delayed by this much, or the window would count as empty until its result
    /// arrives.
    pub source_disorder_ms: i64,
    has_blind_alert: bool,
}

impl Rules {
    /// Compiles the rules of a declaration. `source` is the plan of the job that writes the source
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
            // The minimum time between the ends of two sessions of a group.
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

    /// True if an alert on missing data keeps firing when its group expires at `time_ms`.
    fn keep_silence_at(&self, time_ms: i64) -> bool {
        !self.declares_expiry && Some(time_ms) > self.history_to_ms
    }

    /// True if an anomaly rule has no season, so uses `Extremes`, which needs
    /// `metadata.version` 35.
    pub fn keep_extremes(&self) -> bool {
        self.iter().any(|it| it.model() == Some(&Model::Extremes))
    }

    /// Gives anomaly rules without a season the weekly one that they use below
    /// `metadata.version` 35.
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

    /// The plan of the source job, whose results the rules read.
    pub fn source(&self) -> &Plan {
        &self.source
    }

    /// The declarations of the upstream jobs that determine the source's key and time, keyed by
    /// topic.
    pub fn upstream_declarations(&self) -> BTreeMap<String, StoredJob> {
        let view = self.source.series.as_ref();
        view.map(|view| view.upstream.clone()).unwrap_or_default()
    }

    /// The [titles](rule_title) of the rules that do not fit the source, each with the cause. See
    /// `catalog/check/compile_skipping_rules`.
    pub fn skipped(&self) -> &BTreeMap<String, String> {
        &self.skipped
    }

    /// The `reason` to record when these rules replace `earlier` and so end its alerts.
    fn end_reason(&self, earlier: &Rule) -> String {
        let mut titles = [&earlier.alert, &earlier.title].into_iter();
        match titles.any(|title| self.skipped.contains_key(title)) {
            true => "the rule can no longer be evaluated".to_owned(),
            false => "the rule was changed or taken away".to_owned(),
        }
    }

    /// The first whole window after `after_ms`, if a rule must fire on missing data even though
    /// there has never been a result. This needs an ungrouped source, since group keys cannot be
    /// guessed.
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

    /// True if each group is evaluated by its own event time, so that no result is late.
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

    /// True if the source's rows are independent events without a key.
    pub fn are_over_unkeyed_events(&self) -> bool {
        matches!(self.source.row_kind(), RowKind::Event { .. })
    }

    /// True if rows are evaluated as they arrive, whatever their timestamps.
    pub fn follow_clock(&self) -> bool {
        self.are_over_table() || self.are_over_unkeyed_events()
    }

    /// The [title](rule_title) of each rule that fails to evaluate on `result`, a JSON object, with
    /// the cause.
    pub fn failures(&self, result: &str) -> Vec<(&str, String)> {
        let Some(mut row) = self.columns.decode(result) else {
            return Vec::new();
        };
        let rules = self.rules.iter();
        rules
            .filter_map(|rule| Some((rule.title.as_str(), rule.failure(&mut row)?)))
            .collect()
    }

    /// Evaluates an expression over the rules' columns on `result`, a JSON object.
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

    /// True if the sources of both rule sets have the same group columns and windows.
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

    /// True if both rule sets evaluate every result in the same way. Their annotations may differ.
    fn evaluate_like(&self, other: &Rules) -> bool {
        let mut pairs = self.rules.iter().zip(&other.rules);
        self.windows == other.windows
            && self.source.state_text() == other.source.state_text()
            && self.rules.len() == other.rules.len()
            && pairs.all(|(rule, other)| rule.evaluates_like(other))
    }

    /// How long a result affects the verdicts on later results.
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
    /// whose values are all missing is replaced by the `reason` for the alert's end, or by a "No
    /// data" message. The zeros assumed for an empty window do not count as a result.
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

    /// The JSON result that is assumed for a group's empty window.
    fn silent_result(&self, group: &[u8], window: Window) -> Option<String> {
        let empty = self.empty.as_ref()?;
        let result = self.source.result_value(group, window, 0, empty)?;
        String::from_utf8(result).ok()
    }

    /// The source job's window that ends at the same time as the evaluated window `step`.
    fn shown(&self, step: Window) -> Window {
        let shown = self.source.window.next_ending_after(step.end() - 1);
        shown.unwrap_or(step)
    }
}

fn default_forget_after_ms(rules: &[Rule], window_ms: i64) -> i64 {
    // An expired group loses its baseline, so allow for pauses such as a shop's weekend.
    let pauses = rules.iter().filter_map(Rule::model).map(Model::pause_ms);
    // Keep the group for longer than `for`, so that an alert on missing data can fire.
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

/// Returns an error message if rules cannot be evaluated on the results of `source`.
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

/// Checks the rules for the errors that can be found without the source's declaration.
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
