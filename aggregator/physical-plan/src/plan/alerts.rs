//! Plans of alert topics. They keep the latest result of each group in each window for the
//! evaluator, or all rows if a group can have several in a window. An event without a key forms its
//! own group, identified by its timestamp, partition and offset.

use std::sync::Arc;

use streamgauge_aggregates::accumulator::{AggregateFunction, LIST_MAX};
use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::watermark::UNORDERED;
use streamgauge_common::compilation::Compilation;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_formats::decode::{Decoder, Projection, RecordInput, Row, Schemas};
use streamgauge_logical_plan::declaration::{Declaration, ResultKey, Text};
use streamgauge_logical_plan::event_time::EventTime;
use streamgauge_logical_plan::expression::{Expression, Scalar};

use super::arguments::Arguments;
use super::{Aggregate, FindJob, GroupColumn, Plan, ResultColumns};
use crate::alert::Rules;

impl Plan {
    /// Compiles a declaration with `rules`. `source` is the plan of the job that writes the source
    /// topic. `source_disorder_ms` is the argument for its [`Plan::result_disorder_ms`].
    pub fn compile_rules(
        declaration: &Declaration,
        source: &Plan,
        source_disorder_ms: i64,
    ) -> Result<Plan, Vec<Diagnostic>> {
        let compilation = Compilation::begin();
        let mut rules = Rules::compile_in(declaration, source, &compilation)?;
        rules.source_disorder_ms = match source.has_unordered_rows() {
            _ if rules.follow_clock() => 0,
            true => UNORDERED,
            false if source.is_series_view() => source.result_disorder_ms(source_disorder_ms),
            false => 0,
        };
        let diagnostic = |error: streamgauge_logical_plan::expression::CompileError| {
            let place = declaration.rules.first().map(|rule| rule.alert.clone());
            let place = place.unwrap_or_default();
            vec![declaration.diagnostic(&place, "from.topic", error.reason)]
        };
        let (mut projection, top) = (Projection::default(), Text::at_top());
        let mut group_by = Vec::with_capacity(source.group_by.len());
        for column in &source.group_by {
            let field = Scalar::column(&top, &[&column.name]);
            group_by.push(GroupColumn {
                name: column.name.clone(),
                expression: field.compile(&mut projection).map_err(diagnostic)?,
            });
        }
        let own_key = ["_timestamp", "_partition", "_offset"].into_iter();
        for name in own_key.filter(|_| rules.are_over_unkeyed_events()) {
            let expression = Scalar::word(&top, None, name).compile(&mut projection);
            let (name, expression) = (name.to_owned(), expression.map_err(diagnostic)?);
            group_by.push(GroupColumn { name, expression });
        }
        let offset = Scalar::word(&top, None, "_offset");
        // Keep the result with the highest offset: it replaces earlier ones in its partition.
        let latest = Aggregate {
            name: "result".to_string(),
            function: AggregateFunction::MaxBy,
            argument: Some(Expression::whole_value()),
            by: Some(offset.compile(&mut projection).map_err(diagnostic)?),
        };
        let aggregates = vec![match source.has_simultaneous_rows() {
            true => Aggregate {
                function: AggregateFunction::ArrayAgg { limit: LIST_MAX },
                by: None,
                ..latest
            },
            false => latest,
        }];
        let follows_clock = rules.follow_clock();
        Ok(Plan {
            topic: declaration.topic.clone(),
            partitions: declaration.partitions,
            source: declaration.from.clone(),
            decoder: Decoder::of_results(source.avro.clone(), projection),
            schemas: Schemas::default(),
            avro: None,
            predicate: None,
            group_by,
            functions: aggregates.iter().map(|it| it.function).collect(),
            arguments: Arguments::new(&aggregates, true),
            rows: Default::default(),
            flow: None,
            latest: None,
            has_periodic_watermarks: false,
            declares_disorder: false,
            has_default_bound: false,
            has_floor: false,
            declares_lateness: false,
            revises_rows: false,
            packs_results: false,
            tree: None,
            stages: None,
            series: None,
            wording: Default::default(),
            is_table: false,
            omitted_bounds: Vec::new(),
            target: None,
            counted_averages: Vec::new(),
            uses_time: true,
            aggregates,
            results: ResultColumns::default(),
            window: rules.windows.clone(),
            // Use processing time if row timestamps are unordered and stall on an idle stream.
            event_time: match follows_clock {
                true => EventTime::Processing,
                false => EventTime::Record,
            },
            // Final results arrive in order. Early results run ahead of them, so allow for that.
            max_out_of_orderness_ms: match source.emission {
                _ if follows_clock => 0,
                Emission::OnClose => 0,
                Emission::Every(_) | Emission::OnChange => {
                    let disorder_ms = source.max_out_of_orderness_ms.max(source_disorder_ms);
                    source.window.reach_ms().saturating_add(disorder_ms)
                }
            },
            idle_timeout_ms: 0,
            // Accept every result of the source job: an early result may have a future timestamp.
            max_ahead_ms: i64::MAX,
            clock_lead_ms: 0,
            allowed_lateness_ms: match follows_clock {
                true => 0,
                false => source.result_disorder_ms(source_disorder_ms),
            },
            emission: Emission::OnClose,
            forget_after_ms: Some(rules.forget_after_ms),
            key: ResultKey::Group,
            late_topic: None,
            dead_letter_topic: None,
            limits: declaration.limits,
            state_text: state_text(declaration),
            has_legacy_planner: declaration.has_legacy_planner(),
            has_level_34_state: !declaration.state_format.has_level_35_defaults(),
            rules: Some(Arc::new(rules)),
        })
    }

    /// True for an alert topic whose source is a table.
    pub fn has_rules_over_table(&self) -> bool {
        self.rules.as_deref().is_some_and(Rules::are_over_table)
    }

    /// Applies `change` to the plan's alert rules, if it has any.
    #[must_use]
    pub fn with_rules(mut self, change: impl FnOnce(&mut Rules)) -> Plan {
        if let Some(rules) = &mut self.rules {
            change(Arc::make_mut(rules));
        }
        self
    }

    /// Converts a JSON object of group columns to the encoded group key that merge uses.
    pub fn group_of_columns(&self, columns: &str) -> Option<Vec<u8>> {
        self.group_of_result(None, Some(columns.as_bytes()))
    }

    /// For rules over a job that does not aggregate: returns the group of a tombstone with this
    /// key, and the timestamp of the row that it deletes.
    pub(crate) fn deleted_row(&self, key: &[u8]) -> Option<(Vec<u8>, Option<i64>)> {
        let (columns, timestamp) = self.rules.as_ref()?.source().read_tombstone(key)?;
        Some((self.group_of_columns(&columns)?, timestamp))
    }

    /// Returns the encoded group of a result record; `None` if the record is not a result.
    pub(crate) fn group_of_result(
        &self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Option<Vec<u8>> {
        let mut row = Row::new();
        let record = RecordInput {
            // A retracted result has no value, but its key also contains the group columns.
            value: value.or(key),
            key,
            ..RecordInput::default()
        };
        self.decoder.decode(record, &mut row).ok()?;
        let mut group = Vec::new();
        for column in &self.group_by {
            let encoded = column
                .expression
                .look(&row, |value| value.encode(&mut group));
            encoded.ok()?;
        }
        Some(group)
    }
}

/// See [`Plan::state_text`]. It omits the rules, which may change while the job runs. `merge` is
/// notified of such a change.
fn state_text(declaration: &Declaration) -> String {
    format!("from.topic {}\nrules", declaration.from.topic)
}

/// Compiles alert rules over the results of another declaration, only to validate them. The plan
/// that runs comes from `catalog/check/compile_over`, which has all upstream jobs.
pub fn compile_rules(
    declaration: &Declaration,
    source: &Declaration,
) -> Result<Plan, Vec<Diagnostic>> {
    compile_rules_over(declaration, source, &|_| None, || {
        Ok((Plan::compile(source)?, 0))
    })
}

/// Validates alert rules without a broker, against the declarations that `declared` returns.
pub fn check_rules_among<'d>(
    alerts: &Declaration,
    declared: impl Fn(&str) -> Option<&'d Declaration>,
) -> Result<(), Vec<Diagnostic>> {
    let Some(source) = declared(&alerts.from.topic).filter(|_| !alerts.rules.is_empty()) else {
        return Ok(());
    };
    // Skip rules that depend on a job not declared here; the broker will check them.
    let is_known = |topic: &str| declared(topic).is_some();
    let plan = Plan::compile(source);
    if (plan.as_ref()).is_ok_and(|plan| plan.unknown_results(is_known).is_some()) {
        return Ok(());
    }
    let find = |topic: &str| {
        let job = declared(topic)?;
        Some((Arc::new(job.clone()), Arc::new(Plan::compile(job).ok()?)))
    };
    compile_rules_over(alerts, source, &find, || Ok((plan?, 0))).map(drop)
}

/// Compiles alert rules over the results of `source`. `source_plan` returns the plan of `source`
/// with its layout, and the out-of-orderness of its input.
pub fn compile_rules_over(
    declaration: &Declaration,
    source: &Declaration,
    find: FindJob<'_>,
    source_plan: impl FnOnce() -> Result<(Plan, i64), Vec<Diagnostic>>,
) -> Result<Plan, Vec<Diagnostic>> {
    let refuse = |reason: String| {
        let place = declaration.rules.first().map(|rule| rule.alert.clone());
        vec![declaration.diagnostic(&place.unwrap_or_default(), "from.topic", reason)]
    };
    if !source.rules.is_empty() {
        return Err(refuse(format!(
            "'{}' has alerts itself; rules are evaluated on the results of an aggregation",
            source.topic
        )));
    }
    let (plan, source_disorder_ms) = source_plan()?;
    let series = plan.into_view(source, find, true).map_err(refuse)?;
    Plan::compile_rules(declaration, &series, source_disorder_ms)
}
