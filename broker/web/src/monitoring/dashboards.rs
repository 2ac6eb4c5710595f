//! User-defined dashboards. Their YAML is stored verbatim in the cluster metadata.

use std::sync::Arc;

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use streamgauge_catalog::check::SourceTopic;
use streamgauge_catalog::documents::{Documents, parse_declarations};
use streamgauge_cluster::controller::command::Command;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_common::message::not_found;
use streamgauge_logical_plan::declaration::{
    CHARTS_MAX, ChartView, Dashboard, DashboardChart, DashboardRange, Declaration,
};
use streamgauge_node::services::Broker;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_results::panel::{ChartedTopic, Review};
use streamgauge_security::{Operation, Resource, Rights};
use streamgauge_sql::dashboard_view;

use super::derived::{self, DerivedTopic};
use super::listing::Wanted;
use super::workbench::errors_as_json;
use super::{Answer, ApiRequest, Problem, json, panel};

/// The placeholder file name in a dashboard's error messages.
const FILE_NAME: &str = "dashboard";

#[derive(Debug, Serialize)]
struct DashboardLine {
    name: String,
    title: Option<String>,
}

/// A dashboard, with the details of its topics that the web UI needs.
#[derive(Debug, Serialize)]
struct ShownDashboard<'a> {
    name: &'a str,
    title: Option<&'a str>,
    description: Option<&'a str>,
    variables: &'a [String],
    range: Option<DashboardRange>,
    charts: Vec<ShownChart<'a>>,
    /// The dashboard's original YAML.
    declaration: &'a str,
    /// Validation warnings. Only the preview of a draft has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<String>>,
}

#[derive(Debug, Serialize)]
struct ShownChart<'a> {
    #[serde(flatten)]
    chart: &'a DashboardChart,
    #[serde(flatten)]
    view: ChartView,
    /// `None` if there is no such derived topic, or if the caller may not read it.
    derived: Option<DerivedTopic<'a>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    /// The dashboard's YAML.
    declaration: String,
    /// The declarations of jobs that are applied together with the dashboard. Its charts are
    /// validated against these, because a dry run does not store the jobs.
    #[serde(default)]
    jobs: Vec<String>,
}

/// `GET /api/dashboards?filter=&limit=`: lists the dashboards, sorted by name.
pub(super) fn list(broker: &Broker, request: &ApiRequest) -> Result<Answer, Problem> {
    let wanted = Wanted::of(request)?;
    let names = broker.node.controller.read(|image| {
        let names = image
            .dashboards()
            .map(|(name, text)| (name.clone(), Arc::clone(text)));
        names.collect::<Vec<_>>()
    });
    json(
        &wanted
            .take(names, |(name, _)| name)
            .map(|(name, text)| DashboardLine {
                title: read(&text).ok().and_then(|dashboard| dashboard.title),
                name,
            }),
    )
}

/// `GET /api/dashboards/NAME`. Topics that the caller may not read count as unknown.
pub(super) fn describe(broker: &Broker, rights: &Rights, name: &str) -> Result<Answer, Problem> {
    let may_read = |topic: &str| rights.allow(Operation::Read, Resource::Topic(topic));
    show(broker, &stored(broker, name)?, None, may_read)
}

/// `GET /api/dashboards/NAME/variables`.
pub(super) async fn variables(
    broker: &Arc<Broker>,
    rights: &Rights,
    name: &str,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    panel::variables(broker, rights, &stored(broker, name)?, request).await
}

/// `POST /api/dashboards/preview`: checks a draft, and describes it like a stored dashboard.
/// A draft can name any topic, so those that the caller may not read count as unknown.
pub(super) fn preview(
    broker: &Broker,
    rights: &Rights,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    let may_read = |topic: &str| rights.allow(Operation::Read, Resource::Topic(topic));
    let written = written(request)?;
    let checked = read(&written.declaration).and_then(|dashboard| {
        let warnings = check(broker, &dashboard, FILE_NAME, &[], may_read)?;
        Ok((dashboard, warnings))
    });
    match checked {
        Ok((dashboard, warnings)) => show(broker, &dashboard, Some(warnings), may_read),
        Err(errors) => refusal(&errors),
    }
}

/// Validates a dashboard, and returns its warnings. `jobs` override the stored jobs of their
/// topics. `file` is the file name to use in errors.
pub fn check_dashboard(
    broker: &Broker,
    dashboard: &Dashboard,
    file: &str,
    jobs: &[&Declaration],
) -> Result<Vec<String>, Vec<Diagnostic>> {
    check(broker, dashboard, file, jobs, |_| true)
}

fn check(
    broker: &Broker,
    dashboard: &Dashboard,
    file: &str,
    jobs: &[&Declaration],
    is_visible: impl Fn(&str) -> bool,
) -> Result<Vec<String>, Vec<Diagnostic>> {
    let source = |topic: &str| match jobs.iter().find(|job| job.topic == topic) {
        Some(job) => SourceTopic::Derived(job.stored()),
        None => broker.results.source(topic),
    };
    let review = Review::of(dashboard, file, |topic| {
        if !is_visible(topic) {
            return None;
        }
        let retention_ms = panel::retention_ms(broker, topic);
        match jobs.iter().find(|job| job.topic == topic) {
            Some(job) => ChartedTopic::declared(job, source, retention_ms),
            None => {
                let charted = broker.results.charted(topic).ok();
                let found = charted.or_else(|| broker.results.topic(topic).ok());
                Some(ChartedTopic::new(found?, retention_ms))
            }
        }
    });
    match review.errors.is_empty() {
        true => Ok(review.warnings),
        false => Err(review.errors),
    }
}

fn stored(broker: &Broker, name: &str) -> Result<Dashboard, Problem> {
    let text = broker
        .node
        .controller
        .read(|image| image.dashboard(name).cloned());
    let text = text.ok_or_else(|| {
        let known = broker
            .node
            .controller
            .read(|image| Vec::from_iter(image.dashboards().map(|it| it.0.clone())));
        Problem::not_found(not_found("dashboard", name, &known))
    })?;
    // Parsing can fail if another release stored a dashboard that this one cannot read.
    read(&text).map_err(|errors| Problem::unavailable(in_lines(&errors)))
}

fn show(
    broker: &Broker,
    dashboard: &Dashboard,
    warnings: Option<Vec<String>>,
    is_visible: impl Fn(&str) -> bool,
) -> Result<Answer, Problem> {
    let charts = dashboard.charts.iter();
    let charts: Vec<_> = charts
        .map(|chart| {
            let derived = broker.charted(&chart.topic);
            (chart, derived.filter(|_| is_visible(&chart.topic)))
        })
        .collect();
    let alerts = broker.derived_topics().alerts;
    let alerts = alerts.iter().filter_map(|name| broker.derived(name));
    let alerts: Vec<_> = alerts.collect();
    let view = dashboard_view(dashboard);
    json(&ShownDashboard {
        name: &dashboard.name,
        title: dashboard.title.as_deref(),
        description: dashboard.description.as_deref(),
        variables: &dashboard.variables,
        range: view.range,
        charts: charts
            .iter()
            .zip(view.charts)
            .map(|((chart, derived), view)| ShownChart {
                chart,
                view,
                derived: derived
                    .as_deref()
                    .map(|derived| derived::describe(derived, &alerts)),
            })
            .collect(),
        declaration: &dashboard.text,
        warnings,
    })
}

/// `POST /api/dashboards?dry_run=`: creates or updates a dashboard, and reports which it did.
pub(super) async fn write(broker: &Arc<Broker>, request: &ApiRequest) -> Result<Answer, Problem> {
    let written = written(request)?;
    let jobs = written.jobs.iter().take(CHARTS_MAX);
    let jobs = jobs.flat_map(|text| parse_declarations(text, "job").unwrap_or_default());
    let jobs: Vec<Declaration> = jobs.collect();
    let checked = read(&written.declaration).and_then(|dashboard| {
        let warnings = check_dashboard(broker, &dashboard, FILE_NAME, &Vec::from_iter(&jobs))?;
        Ok((dashboard, warnings))
    });
    let (Dashboard { name, text, .. }, warnings) = match checked {
        Ok(checked) => checked,
        Err(errors) => return refusal(&errors),
    };
    let before = broker
        .node
        .controller
        .read(|image| image.dashboard(&name).cloned());
    let done = match before {
        None => "created",
        Some(before) if *before == *text => "unchanged",
        Some(_) => "changed",
    };
    if done != "unchanged" && request.parameter("dry_run") != Some("true") {
        set(broker, &name, Some(text)).await?;
    }
    json(&serde_json::json!({ "name": name, "done": done, "warnings": warnings }))
}

/// `DELETE /api/dashboards/NAME`.
pub(super) async fn delete(broker: &Arc<Broker>, name: &str) -> Result<Answer, Problem> {
    set(broker, name, None).await?;
    json(&serde_json::json!({ "name": name, "done": "deleted" }))
}

async fn set(broker: &Arc<Broker>, name: &str, text: Option<String>) -> Result<(), Problem> {
    let command = Command::SetDashboard {
        name: name.to_owned(),
        declaration: text,
    };
    let done = broker.node.command(command).await;
    done.map(drop).map_err(|refusal| match refusal.code {
        ErrorCode::ResourceNotFound => Problem::not_found(refusal.message),
        ErrorCode::PolicyViolation => Problem::bad_request(refusal.message),
        _ => Problem::unavailable(refusal.message),
    })
}

fn written(request: &ApiRequest) -> Result<Written, Problem> {
    serde_json::from_slice(&request.body)
        .map_err(|error| Problem::bad_request(format!("expected a declaration in YAML: {error}")))
}

pub(super) fn read(text: &str) -> Result<Dashboard, Vec<Diagnostic>> {
    let documents = Documents::parse(text, FILE_NAME)?;
    let reason = match documents.dashboards.as_slice() {
        [dashboard] if documents.declarations.is_empty() => return Ok(dashboard.clone()),
        [_] => "the text must declare only a dashboard, and no job".to_owned(),
        others => format!("one dashboard is needed, not {}", others.len()),
    };
    Err(vec![error(FILE_NAME, reason)])
}

/// Builds an error about the text as a whole, located at its start.
fn error(file: &str, reason: String) -> Diagnostic {
    Diagnostic {
        file: file.to_owned(),
        line: 1,
        column: 1,
        field: String::new(),
        reason,
        suggestion: None,
    }
}

/// Builds a 400 response that includes the positions of the errors, for the editor.
fn refusal(errors: &[Diagnostic]) -> Result<Answer, Problem> {
    let body = serde_json::json!({ "error": in_lines(errors), "errors": errors_as_json(errors) });
    Ok(Answer {
        status: StatusCode::BAD_REQUEST,
        ..json(&body)?
    })
}

fn in_lines(errors: &[Diagnostic]) -> String {
    Vec::from_iter(errors.iter().map(ToString::to_string)).join("\n")
}
