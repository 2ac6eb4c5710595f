//! Dashboards that people have made. They are kept in the cluster's metadata, as they were written.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use streamgauge_aggregator::declaration::{Dashboard, DashboardChart, Documents};
use streamgauge_cluster::controller::command::Command;
use streamgauge_node::services::Broker;
use streamgauge_protocol::error::ErrorCode;

use super::derived::DerivedTopic;
use super::listing::Wanted;
use super::{Answer, Problem, Question, derived, json};

/// Stands for the file in the mistakes of a dashboard.
const FILE_NAME: &str = "dashboard";

#[derive(Debug, Serialize)]
struct DashboardLine {
    name: String,
    title: Option<String>,
}

/// A dashboard with what the page needs to know of its topics.
#[derive(Debug, Serialize)]
struct ShownDashboard<'a> {
    name: &'a str,
    title: Option<&'a str>,
    description: Option<&'a str>,
    charts: Vec<ShownChart<'a>>,
    /// YAML, as it was written.
    declaration: &'a str,
}

#[derive(Debug, Serialize)]
struct ShownChart<'a> {
    #[serde(flatten)]
    chart: &'a DashboardChart,
    /// `None` if there is no such derived topic.
    derived: Option<DerivedTopic<'a>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    /// YAML.
    declaration: String,
}

/// `GET /api/dashboards?filter=&limit=`, in the order of their names.
pub(super) fn list(broker: &Broker, question: &Question) -> Result<Answer, Problem> {
    let wanted = Wanted::of(question)?;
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

/// `GET /api/dashboards/NAME`.
pub(super) fn describe(broker: &Broker, name: &str) -> Result<Answer, Problem> {
    let text = broker
        .node
        .controller
        .read(|image| image.dashboard(name).cloned());
    let text = text.ok_or_else(|| Problem::not_found(format!("there is no dashboard {name}")))?;
    // Another version of the program may have taken what this one cannot read.
    let dashboard = read(&text).map_err(Problem::unavailable)?;
    let charts = dashboard.charts.iter();
    let charts: Vec<_> = charts
        .map(|chart| (chart, broker.charted(&chart.topic)))
        .collect();
    let alerts = broker.derived_topics().alerts;
    let alerts = alerts.iter().filter_map(|name| broker.derived(name));
    let alerts: Vec<_> = alerts.collect();
    json(&ShownDashboard {
        name: &dashboard.name,
        title: dashboard.title.as_deref(),
        description: dashboard.description.as_deref(),
        charts: charts
            .iter()
            .map(|(chart, derived)| ShownChart {
                chart,
                derived: derived
                    .as_deref()
                    .map(|derived| derived::describe(derived, &alerts)),
            })
            .collect(),
        declaration: &dashboard.text,
    })
}

/// `POST /api/dashboards?dry_run=`: creates or changes a dashboard. The answer says which.
pub(super) async fn write(broker: &Arc<Broker>, question: &Question) -> Result<Answer, Problem> {
    let written: Written = serde_json::from_slice(&question.body).map_err(|error| {
        Problem::bad_request(format!("expected a declaration in YAML: {error}"))
    })?;
    let Dashboard { name, text, .. } = read(&written.declaration).map_err(Problem::bad_request)?;
    let before = broker
        .node
        .controller
        .read(|image| image.dashboard(&name).cloned());
    let done = match before {
        None => "created",
        Some(before) if *before == *text => "unchanged",
        Some(_) => "changed",
    };
    if done != "unchanged" && question.parameter("dry_run") != Some("true") {
        set(broker, &name, Some(text)).await?;
    }
    json(&serde_json::json!({ "name": name, "done": done }))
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

fn read(text: &str) -> Result<Dashboard, String> {
    let documents = Documents::parse(text, FILE_NAME).map_err(|mistakes| {
        let lines: Vec<String> = mistakes.iter().map(ToString::to_string).collect();
        lines.join("\n")
    })?;
    let [dashboard] = documents.dashboards.as_slice() else {
        return Err(format!(
            "one dashboard is needed, not {}",
            documents.dashboards.len()
        ));
    };
    match documents.declarations.is_empty() {
        true => Ok(dashboard.clone()),
        false => Err("a derived topic is no part of a dashboard".to_owned()),
    }
}
