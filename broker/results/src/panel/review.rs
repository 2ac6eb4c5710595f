//! Checks the charts of a dashboard against their topics, before the dashboard is stored.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;

use streamgauge_catalog::check::{SourceTopic, series_plan};
use streamgauge_catalog::version::Versions;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_jobs::cluster::DerivedTopic;
use streamgauge_logical_plan::declaration::{
    ChartReduce, ChartType, ChartUnit, Dashboard, DashboardChart, Declaration,
};
use streamgauge_physical_plan::plan::Fold;
use streamgauge_sql::dashboard_view;
use uuid::Uuid;

use super::shape::{Panel, PanelOptions};
use crate::topic::ResultTopic;

/// The web UI's default time range.
const RANGE_DEFAULT_MS: i64 = 900_000;

/// A topic and its retention, against which a [`Review`] checks charts.
#[derive(Debug, Clone)]
pub struct ChartedTopic {
    topic: Arc<ResultTopic>,
    retention_ms: Option<i64>,
}

impl ChartedTopic {
    /// `retention_ms` is `None` if the topic's retention is unlimited or unknown.
    pub fn new(topic: Arc<ResultTopic>, retention_ms: Option<i64>) -> ChartedTopic {
        ChartedTopic {
            topic,
            retention_ms,
        }
    }

    /// Returns the topic that `job` will have once it is applied. The job's `retention.ms`
    /// overrides `retention_ms`. Returns `None` if the job has no results to chart, or if their key
    /// and time may depend on a source that `find` reports as missing.
    pub fn declared(
        job: &Declaration,
        find: impl Fn(&str) -> SourceTopic,
        retention_ms: Option<i64>,
    ) -> Option<ChartedTopic> {
        let derived = DerivedTopic {
            name: job.topic.clone(),
            topic_id: Uuid::nil(),
            partitions: 1,
            replication_factor: 1,
            versions: Versions::first(job.stored(), 1).into(),
            declaration: job.stored(),
            producer_id: None,
        };
        let lacks_source = Cell::new(false);
        let find = |source: &str| {
            let found = find(source);
            lacks_source.set(lacks_source.get() || found == SourceTopic::Missing);
            found
        };
        let topic = match ResultTopic::new(derived.clone()) {
            Ok(topic) if topic.has_series() => topic,
            own => match series_plan(job, &find) {
                Ok(plan) if plan.is_series_view() => ResultTopic::of_plan(derived, plan),
                _ => own.ok().filter(|_| !lacks_source.get())?,
            },
        };
        let declared = job.configs.get("retention.ms");
        let declared = declared.and_then(|text| text.parse::<i64>().ok());
        let retention_ms = declared.or(retention_ms).filter(|ms| *ms >= 0);
        Some(ChartedTopic::new(Arc::new(topic), retention_ms))
    }
}

#[derive(Debug, Default)]
pub struct Review {
    /// If there are any errors, the dashboard must be rejected.
    pub errors: Vec<Diagnostic>,
    pub warnings: Vec<String>,
}

impl Review {
    /// Checks a dashboard, skipping the charts whose topic `find` does not return. `file` is the
    /// file name to show in errors.
    pub fn of(
        dashboard: &Dashboard,
        file: &str,
        find: impl Fn(&str) -> Option<ChartedTopic>,
    ) -> Review {
        let mut review = Review::default();
        let mut topics: HashMap<&str, Option<ChartedTopic>> = HashMap::new();
        let mut views = dashboard_view(dashboard).charts.into_iter();
        for (number, chart) in (1..).zip(&dashboard.charts) {
            let is_stacked = views.next().is_some_and(|view| view.stack);
            let known = topics.entry(&chart.topic);
            let Some(known) = known.or_insert_with(|| find(&chart.topic)) else {
                continue;
            };
            match check(chart, is_stacked, known) {
                Ok(warnings) => {
                    let warnings = warnings.iter().map(|it| format!("chart {number}: {it}"));
                    review.warnings.extend(warnings);
                }
                // Only warn, because earlier releases stored such charts without checking them.
                Err(reason) if has_only_first_fields(chart) => {
                    review.warnings.push(format!("chart {number}: {reason}"));
                }
                Err(reason) => review.errors.push(Diagnostic {
                    file: file.to_owned(),
                    line: chart.place.0,
                    column: chart.place.1,
                    field: format!("chart {number}"),
                    reason,
                    suggestion: None,
                }),
            }
        }
        for variable in &dashboard.variables {
            let may_have = |known: &Option<ChartedTopic>| {
                let has = |it: &ChartedTopic| it.topic.group_columns().any(|it| it == variable);
                known.as_ref().is_none_or(has)
            };
            if !topics.values().any(may_have) {
                review.warnings.push(format!(
                    "variable {variable} filters nothing: no chart's topic has such a group column"
                ));
            }
        }
        review
    }
}

fn has_only_first_fields(chart: &DashboardChart) -> bool {
    let has_options = chart.by.is_some() || chart.compare.is_some() || chart.unit.is_some();
    chart.kind == ChartType::Line && chart.columns.is_empty() && !has_options
}

/// Checks a chart against its topic. Returns its warnings, or the reason why it is invalid.
fn check(
    chart: &DashboardChart,
    is_stacked: bool,
    known: &ChartedTopic,
) -> Result<Vec<String>, String> {
    let options = PanelOptions {
        kind: chart.kind,
        columns: chart.column.iter().chain(&chart.columns).cloned().collect(),
        by: chart.by.clone(),
        compare_ms: chart.compare_ms,
        reduce: chart.reduce,
    };
    let (topic, name) = (&known.topic, &chart.topic);
    let panel = Panel::new(Arc::clone(topic), &options)?;
    if let Some(ChartUnit::ByColumn(units)) = &chart.unit {
        let is_known = |name: &&String| topic.columns.iter().any(|column| column.name == **name);
        if let Some(column) = units.keys().find(|column| !is_known(column)) {
            return Err(format!(
                "unit names {column}, but topic {name} has no such column"
            ));
        }
    }
    let mut warnings = Vec::new();
    if panel.by.is_some() && topic.plan.results.having.is_some() {
        warnings.push(format!(
            "the job of topic {name} has a HAVING, so its totals lack the groups that do not pass"
        ));
    }
    if chart.kind != ChartType::Line && chart.reduce != ChartReduce::Last {
        for column in panel.columns.iter().filter(|column| column.misses_steps) {
            warnings.push(format!(
                "column {} of topic {name} misses the steps between windows, so the chart shows \
                 the last window instead of a total; write reduce: last to accept that",
                column.name
            ));
        }
    }
    for column in panel.columns.iter().filter(|_| is_stacked) {
        if column.measure.over_groups.as_ref().and_then(|it| it.fold) != Some(Fold::Sum) {
            warnings.push(format!(
                "column {} of topic {name} is no count, sum or rate, so the top of its stack may \
                 be no total",
                column.name
            ));
        }
    }
    let shown_ms = topic.step_ms(0).unwrap_or(0).max(RANGE_DEFAULT_MS);
    if let (Some(compare), Some(compare_ms)) = (&chart.compare, chart.compare_ms)
        && let Some(retention_ms) = known.retention_ms
        && retention_ms < compare_ms.saturating_add(shown_ms)
    {
        let wanted_ms = compare_ms.saturating_add(compare_ms.max(shown_ms));
        warnings.push(format!(
            "topic {name} has retention.ms {retention_ms}, which is too short for compare: \
             {compare}; raise it in the job's configs, for example to {wanted_ms}"
        ));
    }
    Ok(warnings)
}
