//! Plans of alert topics: they keep the latest result of each group in each window, for the
//! evaluator. Where a group can have several rows in a window, they keep them all. An event without
//! a key is a group of its own, named by its timestamp and its place in the log.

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
    /// Compiles a declaration with `rules`. `source` is the plan of the job that makes the source
    /// topic. `source_disorder_ms` is that of [`Plan::result_disorder_ms`].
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
        // A result replaces the one before it, which has a lower offset in the same partition.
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
            // The timestamps of such rows are not ordered, and stand still on a quiet stream.
            event_time: match follows_clock {
                true => EventTime::Processing,
                false => EventTime::Record,
            },
            // The results of windows that are over come in order. Early ones come before these.
            max_out_of_orderness_ms: match source.emission {
                _ if follows_clock => 0,
                Emission::OnClose => 0,
                Emission::Every(_) | Emission::OnChange => {
                    let disorder_ms = source.max_out_of_orderness_ms.max(source_disorder_ms);
                    source.window.reach_ms().saturating_add(disorder_ms)
                }
            },
            idle_timeout_ms: 0,
            // Whatever the job has reported counts. An early result may lie in the future.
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

    /// The plan with its alert rules changed, if it has any.
    #[must_use]
    pub fn with_rules(mut self, change: impl FnOnce(&mut Rules)) -> Plan {
        if let Some(rules) = &mut self.rules {
            change(Arc::make_mut(rules));
        }
        self
    }

    /// The name of a group, as merge has it, given its columns as a JSON object.
    pub fn group_of_columns(&self, columns: &str) -> Option<Vec<u8>> {
        self.group_of_result(None, Some(columns.as_bytes()))
    }

    /// If the rules read a job that is no aggregation: the group of one of its tombstones, and the
    /// timestamp of the row that this deletes.
    pub(crate) fn deleted_row(&self, key: &[u8]) -> Option<(Vec<u8>, Option<i64>)> {
        let (columns, timestamp) = self.rules.as_ref()?.source().read_tombstone(key)?;
        Some((self.group_of_columns(&columns)?, timestamp))
    }

    /// The group of a result, given the record that has it; `None` if it is no result.
    pub(crate) fn group_of_result(
        &self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Option<Vec<u8>> {
        let mut row = Row::new();
        let record = RecordInput {
            // A result that was taken back has no value, but its key names the group as well.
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

/// See [`Plan::state_text`]. Rules may change while the job runs; `merge` is told when.
fn state_text(declaration: &Declaration) -> String {
    format!("from.topic {}\nrules", declaration.from.topic)
}

/// Compiles alert rules over the results of another declaration, to find their errors. What runs
/// comes from `catalog/check/compile_over`, which knows all jobs that lead to these
/// results.
pub fn compile_rules(
    declaration: &Declaration,
    source: &Declaration,
) -> Result<Plan, Vec<Diagnostic>> {
    compile_rules_over(declaration, source, &|_| None, || {
        Ok((Plan::compile(source)?, 0))
    })
}

/// Finds the errors in alert rules that show among some declarations, without a broker.
pub fn check_rules_among<'d>(
    alerts: &Declaration,
    declared: impl Fn(&str) -> Option<&'d Declaration>,
) -> Result<(), Vec<Diagnostic>> {
    let Some(source) = declared(&alerts.from.topic).filter(|_| !alerts.rules.is_empty()) else {
        return Ok(());
    };
    // The broker will check rules that depend on a job which only it knows.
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

/// `source_plan` returns the plan of `source` with its layout, and the disorder of its input.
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
