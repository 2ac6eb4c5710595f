//! A compiled alert rule: how it evaluates a result, and how its alerts are written.

use std::collections::BTreeMap;

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_aggregates::emission::Emission;
use streamgauge_common::diagnostic::{Diagnostic, shortened};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Row;
use streamgauge_logical_plan::declaration::{
    Declaration, Direction, NoData, Rule as DeclaredRule, Text,
};
use streamgauge_logical_plan::expression::{CompileError, Expression, Trend};
use streamgauge_logical_plan::logical::series::RowKind;

use super::annotation::Names;
use super::baseline::{Forecast, Model};
use super::bounds::label;
use super::columns::Columns;
use super::state::{Patience, Phase, Verdict};
use crate::plan::{Plan, ResultSource};
use crate::template::Template;

#[derive(Debug, Clone)]
pub struct Rule {
    pub alert: String,
    /// See [`rule_title`].
    pub title: String,
    /// The rule's index among the rules of its topic.
    pub position: usize,
    /// The condition as it was written.
    pub text: String,
    condition: Condition,
    /// The expression that computes `$value`.
    value: Expression,
    no_data: NoData,
    /// True if the rule declares that a NULL condition counts as false.
    is_null_false: bool,
    /// True if each row that meets the condition is an event, so the rule keeps no alert state.
    is_of_events: bool,
    /// True if the source emits early results, and further records cannot make the condition false.
    pub fires_early: bool,
    /// True if an alert changes state only when a row arrives, never for missing data.
    waits_for_rows: bool,
    pub patience: Patience,
    /// The receivers of its alerts.
    pub notify: Vec<String>,
    pub labels: Vec<(String, String)>,
    pub annotations: Vec<(String, Template)>,
    /// True if the verdict depends on the window's time, so can differ between empty windows.
    pub reads_window: bool,
    /// The slots of the columns that the rule reads and expects a value in, if a window has
    /// records.
    pub expected_slots: Vec<usize>,
}

/// The condition under which a rule's alert fires.
#[derive(Debug, Clone)]
enum Condition {
    Threshold {
        holds: Expression,
        recovery: Option<Expression>,
    },
    /// The value lies outside the band forecast for its time.
    Anomaly {
        model: Model,
        direction: Direction,
        sensitivity: f64,
    },
}

impl Condition {
    fn is_same(&self, other: &Condition) -> bool {
        match (self, other) {
            (
                Condition::Threshold { holds, recovery },
                Condition::Threshold {
                    holds: other_holds,
                    recovery: other_recovery,
                },
            ) => {
                holds.is_same(other_holds)
                    && match (recovery, other_recovery) {
                        (Some(recovery), Some(other)) => recovery.is_same(other),
                        (recovery, other) => recovery.is_none() && other.is_none(),
                    }
            }
            (
                Condition::Anomaly {
                    model,
                    direction,
                    sensitivity,
                },
                Condition::Anomaly {
                    model: other_model,
                    direction: other_direction,
                    sensitivity: other_sensitivity,
                },
            ) => {
                (model, direction, sensitivity) == (other_model, other_direction, other_sensitivity)
            }
            _ => false,
        }
    }
}

/// The threshold beyond which an alert fires.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Limit {
    /// True if the alert fires for values above the threshold, false for values below it.
    pub is_above: bool,
    pub value: f64,
}

/// The names under which an anomaly rule's band appears in an alert's `values`.
pub(super) const BAND: [&str; 3] = ["usual", "lower", "upper"];

/// The fields that are conditions.
const CONDITIONS: [&str; 2] = ["expr", "recover"];

/// Substrings that suggest that a condition was written in PromQL.
const PROMQL_SIGNS: [&str; 7] = ["{", "[", "absent(", " unless ", " by (", " by(", " offset "];

/// Collects the errors in a declaration's rules.
pub struct Diagnostics<'d> {
    pub declaration: &'d Declaration,
    pub found: Vec<Diagnostic>,
}

impl Diagnostics<'_> {
    pub fn add(&mut self, rule: &DeclaredRule, field: &str, text: &Text, error: CompileError) {
        let path = format!("rules.{}.{field}", rule.alert.text);
        let mut diagnostic = self.declaration.diagnostic(text, &path, error.reason);
        (diagnostic.line, diagnostic.column) = text.place(error.line, error.column);
        let is_promql =
            CONDITIONS.contains(&field) && PROMQL_SIGNS.iter().any(|sign| text.text.contains(sign));
        let hint = "this looks like PromQL; a rule is an SQL condition over the columns of the \
                    results";
        let hint = is_promql.then(|| hint.to_owned());
        diagnostic.suggestion = match text.text.contains('[') {
            true => hint.or(error.suggestion),
            false => error.suggestion.or(hint),
        };
        self.found.push(diagnostic);
    }
}

/// The compiled condition of a rule, with its text and its `$value` expression.
struct About {
    text: String,
    value: Expression,
    condition: Condition,
    reads_window: bool,
}

/// What a missing result for a group means, which depends on the kind of source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Silence {
    /// There were no records.
    NoRecords,
    /// There were no records, or `having` filtered out the result.
    Unknown,
    /// There was no session.
    NoWindow,
    /// The row of a table has not changed.
    Unchanged,
    /// Rows have no regular times, so none can count as missing.
    BetweenRows,
    /// A window may have several rows, so a late row does not show whether the window was empty.
    NoRows,
}

/// Checks the type of an expression.
type Check = fn(&Expression) -> Result<(), CompileError>;

/// The default of `anomaly.sensitivity`.
const SENSITIVITY: f64 = 3.0;

impl Rule {
    /// The rule's conditions, followed by its `$value` expression.
    pub fn expressions(&self) -> impl Iterator<Item = &Expression> {
        let conditions = match &self.condition {
            Condition::Threshold { holds, recovery } => [Some(holds), recovery.as_ref()],
            Condition::Anomaly { .. } => [None, None],
        };
        conditions.into_iter().flatten().chain([&self.value])
    }

    /// Compiles a rule over these columns. `window_ms` is the time from one window to the next.
    /// `None` if the rule has errors.
    pub fn compile(
        declared: &DeclaredRule,
        (source, columns): (&Plan, &Columns),
        window_ms: i64,
        silence: Silence,
        diagnostics: &mut Diagnostics<'_>,
    ) -> Option<Rule> {
        let state_field = field_with_state(declared);
        if let (RowKind::Event { .. }, Some(field)) = (source.row_kind(), state_field) {
            let reason = format!(
                "each row of '{}' is an event, which has no state; help: leave out '{field}', or \
                 aggregate the rows in a window",
                source.topic
            );
            diagnostics.add(declared, field, &declared.alert, CompileError::new(reason));
            return None;
        }
        let is_of_events = source.row_kind() != RowKind::Sample && state_field.is_none();
        let mut expression = |field: &str, text: &Text, check: Check| {
            let compiled = columns.compile(&text.text).and_then(|compiled| {
                check(&compiled.0)?;
                Ok(compiled)
            });
            match compiled {
                Ok(compiled) => Some(compiled),
                Err(error) => {
                    diagnostics.add(declared, field, text, error);
                    None
                }
            }
        };
        let about = match (&declared.expr, &declared.anomaly) {
            (Some(expr), _) => {
                let holds = expression("expr", expr, Expression::must_be_condition);
                let recovery = declared
                    .recover
                    .as_ref()
                    .map(|text| expression("recover", text, Expression::must_be_condition));
                holds.and_then(|(holds, reads_window)| {
                    let (recovery, recovery_reads_window) = match recovery {
                        None => (None, false),
                        Some(recovery) => {
                            let (recovery, reads_window) = recovery?;
                            (Some(recovery), reads_window)
                        }
                    };
                    Some(About {
                        text: expr.text.trim().to_string(),
                        value: holds
                            .compared(columns.first_value())
                            .unwrap_or_else(|| holds.clone()),
                        condition: Condition::Threshold { holds, recovery },
                        reads_window: reads_window || recovery_reads_window,
                    })
                })
            }
            (None, Some(anomaly)) if silence == Silence::Unchanged => {
                let reason = "anomaly needs the results of windows, and the source is a table; \
                              help: use expr, or give its aggregation a window";
                diagnostics.add(declared, "anomaly", &anomaly.of, CompileError::new(reason));
                None
            }
            (None, Some(anomaly)) if columns.has_simultaneous_rows => {
                let reason = "anomaly needs one result for each key and window, and the source can \
                              have several; help: use expr, or aggregate its rows in a window";
                diagnostics.add(declared, "anomaly", &anomaly.of, CompileError::new(reason));
                None
            }
            (None, Some(anomaly)) => {
                let of = expression("anomaly.of", &anomaly.of, Expression::must_be_number);
                let model = Model::new(anomaly.season_ms, window_ms);
                if model.is_none() {
                    let reason = "the season must be at least four windows long";
                    let error = CompileError::new(reason);
                    diagnostics.add(declared, "anomaly.season", &anomaly.of, error);
                }
                let (text, direction) = (anomaly.of.text.trim(), anomaly.direction);
                of.zip(model).map(|((value, _), model)| About {
                    text: match direction {
                        Direction::Below => format!("{text} below usual"),
                        Direction::Above => format!("{text} above usual"),
                        Direction::Both => format!("{text} unlike usual"),
                    },
                    value,
                    condition: Condition::Anomaly {
                        model,
                        direction,
                        sensitivity: anomaly.sensitivity.unwrap_or(SENSITIVITY),
                    },
                    // The forecast depends on the window's time.
                    reads_window: true,
                })
            }
            (None, None) => None,
        };
        if let Some(About {
            condition:
                Condition::Threshold {
                    holds,
                    recovery: Some(recovery),
                },
            ..
        }) = &about
            && let Some(text) = &declared.recover
            && let Some(reason) = why_not_recovery(holds, recovery)
        {
            diagnostics.add(declared, "recover", text, CompileError::new(reason));
        }
        let mut refuse = |reason: &str| {
            let error = CompileError::new(reason);
            diagnostics.add(declared, "no_data", &declared.alert, error);
            NoData::Ok
        };
        let no_data = match (declared.no_data, silence) {
            (Some(NoData::Zero), Silence::NoWindow) => {
                let reason = "no_data: zero has no meaning here: sessions are never empty";
                refuse(reason)
            }
            (Some(NoData::Zero), Silence::Unchanged) => {
                let reason = "no_data: zero has no meaning on a table: a row keeps its values \
                              until it is replaced or deleted";
                refuse(reason)
            }
            (Some(NoData::Zero | NoData::Firing), Silence::BetweenRows) => {
                let reason = "the rows of the source come at any time, so none is ever missing; \
                              help: to detect silence, aggregate in a window, and order and join \
                              its results by window_time";
                refuse(reason)
            }
            (Some(NoData::Zero | NoData::Firing), Silence::NoRows) => {
                let reason = "the source can have several rows for a key and a window; help: to \
                              detect silence, put the rule on the aggregation that the source \
                              reads";
                refuse(reason)
            }
            (Some(no_data), _) => no_data,
            (None, Silence::NoRecords) => NoData::Zero,
            (None, _) => NoData::Ok,
        };
        let is_of_sessions = silence == Silence::NoWindow;
        if is_of_sessions && no_data == NoData::Ok && declared.for_ms > 0 {
            let reason = "a session is evaluated once, when it ends, and the silence after it ends \
                          what was pending; help: leave out 'for', or set 'no_data: keep' to wait \
                          for the next session";
            diagnostics.add(declared, "for", &declared.alert, CompileError::new(reason));
        }
        // Keep a session's alert firing by default, or it would resolve before it is notified.
        let keep_firing_for_ms = match declared.keep_firing_for_ms {
            0 if is_of_sessions => window_ms,
            declared_ms => declared_ms,
        };
        let labels: Vec<(String, String)> = declared
            .labels
            .iter()
            .map(|(name, text)| (name.clone(), text.text.clone()))
            .collect();
        for (name, text) in &declared.labels {
            if columns.group_names().any(|group| group == name) {
                let reason = format!("the alerts have a label '{name}' already, from their group");
                let error = CompileError::new(reason);
                diagnostics.add(declared, &format!("labels.{name}"), text, error);
            }
        }
        let own = labels.iter().map(|(name, _)| name.as_str());
        let label_names: Vec<&str> = columns.group_names().chain(own).collect();
        let band = BAND.iter().copied().filter(|_| declared.anomaly.is_some());
        let column_names: Vec<&str> = columns.value_names().chain(band).collect();
        // The columns of an event are its labels too.
        let of_event = column_names.iter().filter(|_| is_of_events);
        let label_names = Vec::from_iter(label_names.iter().chain(of_event).copied());
        let of_key = columns.group_names().filter(|_| is_of_events);
        let column_names = Vec::from_iter(column_names.into_iter().chain(of_key));
        let are_known = !columns.has_unknown_columns;
        let names = Names {
            labels: are_known.then_some(&label_names),
            columns: are_known.then_some(&column_names),
        };
        let annotations = annotations(declared, names, diagnostics);
        for ((name, template), text) in annotations.iter().zip(declared.annotations.values()) {
            if let Err(reason) = template.check_literals() {
                let field = format!("annotations.{name}");
                diagnostics.add(declared, &field, text, CompileError::new(reason));
            }
        }
        let about = about?;
        let expected_slots = match (&about.condition, declared.no_data) {
            // With `no_data: ok` or `firing`, a missing value has a defined meaning.
            (_, Some(NoData::Ok | NoData::Firing)) => Vec::new(),
            _ if is_of_events => Vec::new(),
            (Condition::Threshold { holds, .. }, _) => holds.slots(),
            (Condition::Anomaly { .. }, _) => about.value.slots(),
        };
        let has_early_results = source.emission != Emission::OnClose
            && matches!(silence, Silence::NoRecords | Silence::Unknown);
        let fires_early = has_early_results
            && matches!(&about.condition, Condition::Threshold { holds, .. }
                if holds.stays_true(&|slot| trend(source, columns, slot)));
        Some(Rule {
            expected_slots,
            is_null_false: declared.no_data == Some(NoData::Ok),
            is_of_events,
            fires_early,
            alert: declared.alert.text.clone(),
            title: rule_title(diagnostics.declaration, declared),
            position: 0,
            text: about.text,
            value: about.value,
            condition: about.condition,
            no_data,
            waits_for_rows: silence == Silence::BetweenRows,
            patience: Patience {
                for_ms: declared.for_ms,
                keep_firing_for_ms,
            },
            notify: match &declared.notify {
                Some(notify) => notify.clone(),
                None => diagnostics.declaration.notify.clone(),
            },
            labels,
            annotations,
            reads_window: no_data == NoData::Zero && about.reads_window,
        })
    }

    /// The result column that the rule tests. `None` if it tests a computed value.
    pub fn column(&self) -> Option<&str> {
        match &self.condition {
            Condition::Threshold { holds, .. } => match holds.limit() {
                Some((column, ..)) => Some(column),
                None => self.value.field_name(),
            },
            Condition::Anomaly { .. } => self.value.field_name(),
        }
    }

    /// The rule's threshold. `None` unless the condition compares a column with a number.
    pub fn limit(&self) -> Option<Limit> {
        match &self.condition {
            Condition::Threshold { holds, .. } => {
                let (_, is_above, value) = holds.limit()?;
                Some(Limit { is_above, value })
            }
            Condition::Anomaly { .. } => None,
        }
    }

    /// The threshold that the condition, or a part of it, sets for `column` with an inequality.
    pub fn limit_on(&self, column: &str) -> Option<Limit> {
        let Condition::Threshold { holds, .. } = &self.condition else {
            return None;
        };
        let (is_above, value) = holds.limit_on(column)?;
        Some(Limit { is_above, value })
    }

    /// True for an anomaly rule.
    pub fn needs_forecast(&self) -> bool {
        matches!(self.condition, Condition::Anomaly { .. })
    }

    /// True if both rules always lead to the same states of the same alerts.
    pub(super) fn evaluates_like(&self, other: &Rule) -> bool {
        self.is_same_alert(other)
            && self.condition.is_same(&other.condition)
            && (self.no_data, self.is_null_false) == (other.no_data, other.is_null_false)
            && self.is_of_events == other.is_of_events
            && self.patience == other.patience
    }

    /// The learning period of an anomaly rule, during which it cannot fire. 0 for other rules.
    pub fn learning_ms(&self) -> i64 {
        self.model().map_or(0, Model::learning_ms)
    }

    pub fn is_of_events(&self) -> bool {
        self.is_of_events
    }

    /// True if both rules have the same name and labels, so receivers treat their alerts as the
    /// same.
    pub(super) fn is_same_alert(&self, other: &Rule) -> bool {
        self.alert == other.alert && self.labels == other.labels
    }

    /// True if an alert with this name and these labels belongs to this rule. Rules that share a
    /// name differ in a label.
    pub fn raises(&self, alert: &str, labels: &BTreeMap<String, String>) -> bool {
        let mut own = self.labels.iter();
        self.alert == alert && own.all(|(name, text)| labels.get(name) == Some(&label(text)))
    }

    /// True if the rule evaluates an empty window as a result of zeros (`no_data: zero`).
    pub(super) fn looks_at_silence(&self) -> bool {
        self.no_data == NoData::Zero
    }

    pub(super) fn fires_without_data(&self) -> bool {
        self.no_data == NoData::Firing
    }

    /// The rule's verdict on a group's result in a window. `result` is `None` for an empty window,
    /// unless the rule has `no_data: zero`.
    pub fn evaluate(&self, result: Option<&Row<'_>>, forecast: Option<&Forecast>) -> Verdict {
        match self.is_of_events {
            true => Verdict::Over,
            false => self.verdict(result, forecast),
        }
    }

    /// Adjusts a verdict to the alert's phase. An unknown verdict keeps an alert firing, but ends a
    /// pending one, unless the rule has `no_data: keep` or waits for rows.
    pub(super) fn verdict_in(&self, phase: Phase, verdict: Verdict) -> Verdict {
        let waits = self.no_data == NoData::Keep || self.waits_for_rows;
        match (phase, verdict) {
            (Phase::Pending, Verdict::Unknown) if !waits => Verdict::Over,
            _ => verdict,
        }
    }

    /// Like [`Rule::evaluate`], but also evaluates a rule on events.
    pub(super) fn verdict(&self, result: Option<&Row<'_>>, forecast: Option<&Forecast>) -> Verdict {
        let Some(row) = result else {
            return match self.waits_for_rows {
                true => Verdict::Unknown,
                false => self.without_data(None),
            };
        };
        let holds = match &self.condition {
            Condition::Threshold { holds, .. } => truth(holds, row),
            Condition::Anomaly { direction, .. } => {
                self.number(result).map(|value| match forecast {
                    Some(Forecast::Band(band)) => {
                        value < band.lower && *direction != Direction::Above
                            || value > band.upper && *direction != Direction::Below
                    }
                    _ => false,
                })
            }
        };
        match holds {
            Some(true) => Verdict::Holds,
            // Require `recover` to be false, not NULL, or the alert could keep firing for ever.
            Some(false) if self.has_recovered(row) == Some(false) => Verdict::Between,
            Some(false) => Verdict::Over,
            None => self.without_data(Some(row)),
        }
    }

    /// True if an event does not meet the condition, and causes no evaluation error.
    pub(super) fn passes_over(&self, row: &mut Row<'_>) -> bool {
        match &self.condition {
            Condition::Threshold {
                holds,
                recovery: None,
            } if let Some(holds) = truth(holds, row) => !holds,
            _ => self.verdict(Some(row), None) != Verdict::Holds && self.failure(row).is_none(),
        }
    }

    /// True if the condition is neither true nor false.
    pub(super) fn is_undecided(&self, row: &Row<'_>) -> bool {
        match &self.condition {
            Condition::Threshold { holds, .. } => truth(holds, row).is_none(),
            Condition::Anomaly { .. } => self.number(Some(row)).is_none(),
        }
    }

    /// The error message if evaluating the rule on `row` fails. A NULL outcome is not a failure.
    pub(super) fn failure(&self, row: &mut Row<'_>) -> Option<String> {
        let undecided = match &self.condition {
            Condition::Threshold { holds, recovery } => {
                let mut conditions = std::iter::once(holds).chain(recovery);
                conditions.find(|condition| truth(condition, row).is_none())?
            }
            Condition::Anomaly { .. } if self.number(Some(row)).is_some() => return None,
            Condition::Anomaly { .. } => &self.value,
        };
        let errors_are_null = std::mem::replace(&mut row.errors_are_null, false);
        let cause = match undecided.evaluate(row) {
            Ok(Value::Null) => None,
            Ok(other) => Some(format!("it is {}", other.type_name())),
            Err(error) => Some(error.to_string()),
        };
        row.errors_are_null = errors_are_null;
        let cause = cause?;
        let value = shortened(&self.value(Some(row)).to_json());
        Some(format!(
            "`{}` fails on the value {value} ({cause})",
            undecided.text()
        ))
    }

    /// The baseline model of an anomaly rule. `None` for a threshold rule.
    pub(super) fn model(&self) -> Option<&Model> {
        match &self.condition {
            Condition::Threshold { .. } => None,
            Condition::Anomaly { model, .. } => Some(model),
        }
    }

    /// The factor that scales the width of an anomaly rule's band.
    pub fn sensitivity(&self) -> f64 {
        match &self.condition {
            Condition::Threshold { .. } => SENSITIVITY,
            Condition::Anomaly { sensitivity, .. } => *sensitivity,
        }
    }

    /// See [`super::Rules::replace_extremes`].
    pub(super) fn replace_extremes(&mut self, window_ms: i64) {
        if let Condition::Anomaly { model, .. } = &mut self.condition
            && *model == Model::Extremes
        {
            *model = Model::weekly(window_ms);
        }
    }

    /// The rule's `$value` for a result, if it is a number.
    pub fn number(&self, result: Option<&Row<'_>>) -> Option<f64> {
        self.value(result).to_number()?.to_f64()
    }

    fn without_data(&self, row: Option<&Row<'_>>) -> Verdict {
        match (self.no_data, row) {
            (NoData::Firing, _) => Verdict::Holds,
            (NoData::Keep, _) => Verdict::Unknown,
            (_, Some(row)) if !self.is_null_false && self.has_recovered(row) != Some(true) => {
                Verdict::Unknown
            }
            (NoData::Zero | NoData::Ok, _) => Verdict::Over,
        }
    }

    /// Evaluates the `recover` condition. `None` if the rule has none, or its outcome is unknown.
    fn has_recovered(&self, row: &Row<'_>) -> Option<bool> {
        match &self.condition {
            Condition::Threshold { recovery, .. } => truth(recovery.as_ref()?, row),
            Condition::Anomaly { .. } => None,
        }
    }

    /// Evaluates the rule's `$value` on a result. NULL if there is no result, or on an error.
    pub fn value(&self, result: Option<&Row<'_>>) -> Value<'static> {
        let value = result.and_then(|row| self.value.evaluate(row).ok().map(Value::into_owned));
        value.unwrap_or(Value::Null)
    }
}

/// Identifies a rule in its declaration: its name, and its labels if another rule has that name, as
/// in `DiskFull{severity="page"}`.
pub fn rule_title(declaration: &Declaration, rule: &DeclaredRule) -> String {
    let name = &rule.alert.text;
    let named = declaration.rules.iter().filter(|it| it.alert.text == *name);
    if named.count() < 2 {
        return name.clone();
    }
    let labels = rule.labels.iter();
    let labels = labels.map(|(name, value)| format!("{name}={:?}", label(&value.text)));
    format!("{name}{{{}}}", Vec::from_iter(labels).join(","))
}

/// The name of the rule's first field that requires alert state to be kept between rows.
fn field_with_state(rule: &DeclaredRule) -> Option<&'static str> {
    let fields = [
        ("anomaly", rule.anomaly.is_some()),
        ("for", rule.for_ms > 0),
        ("recover", rule.recover.is_some()),
        ("no_data", rule.no_data.is_some_and(|it| it != NoData::Ok)),
    ];
    (fields.into_iter()).find_map(|(field, is_set)| is_set.then_some(field))
}

/// The direction in which a column's value can move as its window receives more records, if known.
fn trend(source: &Plan, columns: &Columns, slot: usize) -> Option<Trend> {
    use AggregateFunction::{ApproxCountDistinct, Count, CountDistinct, Increase, Max, Min, Sum};
    let Some(at) = slot.checked_sub(columns.first_value()) else {
        return Some(Trend::Constant);
    };
    let ResultSource::Aggregate(at) = source.results.columns.get(at)?.source else {
        return None;
    };
    match source.aggregates.get(at)?.function {
        Count | CountDistinct | ApproxCountDistinct | Sum | Increase | Max => Some(Trend::Rising),
        Min => Some(Trend::Falling),
        _ => None,
    }
}

/// Returns an error message if the `recover` threshold lies on the wrong side of the firing one.
fn why_not_recovery(holds: &Expression, recovery: &Expression) -> Option<String> {
    let (column, is_above, limit) = holds.limit()?;
    let (recovering, recovers_above, recovers_at) = recovery.limit()?;
    let is_beyond = match is_above {
        true => recovers_at <= limit,
        false => recovers_at >= limit,
    };
    if column != recovering || is_above != recovers_above && is_beyond {
        return None;
    }
    let sign = if is_above { '<' } else { '>' };
    Some(format!(
        "must lie on the other side of the threshold, such as {column} {sign} {limit}, or beyond"
    ))
}

/// Evaluates a condition on a row. `None` is SQL's UNKNOWN.
fn truth(condition: &Expression, row: &Row<'_>) -> Option<bool> {
    match condition.evaluate(row) {
        Ok(Value::Bool(truth)) => Some(truth),
        _ => None,
    }
}

/// Compiles the annotation templates of a rule.
pub(super) fn annotations(
    declared: &DeclaredRule,
    names: Names<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<(String, Template)> {
    let mut annotations = Vec::with_capacity(declared.annotations.len());
    for (name, text) in &declared.annotations {
        match names.parse(&text.text) {
            Ok(template) => annotations.push((name.clone(), template)),
            Err(error) => diagnostics.add(declared, &format!("annotations.{name}"), text, error),
        }
    }
    annotations
}

mod signature {
    use crate::canonical::{canonical, record};

    canonical! { struct super::Rule { alert, position, labels, condition, value } }
    canonical! { enum super::Condition {
        Threshold { holds, recovery };
        super::Condition::Anomaly { model, .. } => format!("Anomaly{}", record(&[("season", model)])),
    } }
}
