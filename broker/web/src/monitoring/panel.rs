//! The data of a dashboard's charts, and the values of its variables.

use std::collections::BTreeSet;
use std::sync::Arc;

use indexmap::IndexMap;
use serde::Serialize;
use streamgauge_logical_plan::declaration::{ChartReduce, ChartType, Dashboard};
use streamgauge_node::services::Broker;
use streamgauge_results::filter::GroupFilter;
use streamgauge_results::panel::{Panel, PanelData, PanelOptions, VariableValues};
use streamgauge_results::promql::duration_ms;
use streamgauge_security::{Operation, Resource, Rights};

use super::marks::{self, Focus, Marks};
use super::results::{chart_query, filter};
use super::{Answer, ApiRequest, Problem, json};

const PARAMETERS: [&str; 12] = [
    "type", "column", "by", "compare", "reduce", "from", "to", "top", "match", "points", "alert",
    "rule",
];

#[derive(Debug, Serialize)]
struct Drawing {
    #[serde(flatten)]
    data: PanelData,
    #[serde(flatten)]
    marks: Marks,
}

/// `GET /api/topics/TOPIC/panel`.
pub(super) async fn data(
    broker: &Arc<Broker>,
    rights: &Rights,
    name: &str,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    let topic = broker.results.charted(name)?;
    let panel = Panel::new(Arc::clone(&topic), &options(request)?);
    let panel = panel.map_err(Problem::bad_request)?;
    let filter = GroupFilter {
        part: request.parameter("match").map(str::to_owned),
        ..filter(&topic, request, &PARAMETERS)?
    };
    let (column, groups) = (panel.first_column(), panel.groups_default());
    let wanted = chart_query(request, column, groups, filter)?;
    let expired_until = expired_until(broker, name, wanted.now_ms);
    let data = broker.results.panel(&panel, &wanted, expired_until).await?;
    let id = request.parameter("rule");
    let focus = request.parameter("alert").map(|alert| Focus { alert, id });
    let marks = match data.uncombined_chart() {
        Some(chart) => marks::of(broker, rights, &topic, &wanted, chart, focus).await,
        None => Marks::default(),
    };
    json(&Drawing { data, marks })
}

fn options(request: &ApiRequest) -> Result<PanelOptions, Problem> {
    let all = |wanted: &str| -> Vec<String> {
        let given = request.parameters.iter();
        let given = given.filter(|(name, value)| name == wanted && !value.is_empty());
        given.map(|(_, value)| value.clone()).collect()
    };
    Ok(PanelOptions {
        kind: choice(request, "type", ChartType::NAMED)?,
        reduce: choice(request, "reduce", ChartReduce::NAMED)?,
        columns: all("column"),
        by: request.parameter("by").map(|_| all("by")),
        compare_ms: compare_ms(request)?,
    })
}

fn compare_ms(request: &ApiRequest) -> Result<Option<i64>, Problem> {
    let read = |given: &str| {
        let shift_ms = given.parse().ok().or_else(|| duration_ms(given));
        shift_ms.ok_or_else(|| {
            Problem::bad_request(format!(
                "compare is {given:?}, expected a duration such as 1w or 1h30m, or a number of \
                 milliseconds"
            ))
        })
    };
    let given = request.parameter("compare");
    given
        .filter(|given| !given.is_empty())
        .map(read)
        .transpose()
}

fn choice<T: Copy + Default>(
    request: &ApiRequest,
    name: &str,
    choices: &[(&str, T)],
) -> Result<T, Problem> {
    let Some(given) = request.parameter(name).filter(|given| !given.is_empty()) else {
        return Ok(T::default());
    };
    let chosen = choices.iter().find(|(known, _)| *known == given);
    chosen.map(|(_, choice)| *choice).ok_or_else(|| {
        let known = Vec::from_iter(choices.iter().map(|(known, _)| *known)).join(", ");
        Problem::bad_request(format!("{name} is {given:?}, expected one of {known}"))
    })
}

/// How long a topic keeps its records. `None` if that is unlimited, or if there is no such topic.
pub(super) fn retention_ms(broker: &Broker, topic: &str) -> Option<i64> {
    let config = broker.node.topics.by_name(topic)?.config();
    (config.cleanup_policy.delete && config.retention_ms >= 0).then_some(config.retention_ms)
}

/// The time up to which retention may have deleted results from a partition that is now empty.
/// Retention by size is ignored: it keeps the newest segment, so it never empties a partition.
pub(super) fn expired_until(broker: &Broker, topic: &str, now_ms: i64) -> i64 {
    now_ms.saturating_sub(retention_ms(broker, topic).unwrap_or(0))
}

/// `GET /api/dashboards/NAME/variables?from=&to=`: the values of each variable, collected from the
/// topics that the caller may read.
pub(super) async fn variables(
    broker: &Arc<Broker>,
    rights: &Rights,
    dashboard: &Dashboard,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    let wanted = chart_query(request, 0, 1, GroupFilter::default())?;
    let charts = dashboard.charts.iter();
    let shown = BTreeSet::from_iter(charts.map(|chart| (&*chart.topic, &chart.groups)));
    let mut topics = Vec::new();
    for (name, groups) in shown {
        if rights.allow(Operation::Read, Resource::Topic(name)) {
            let mut wanted = wanted.clone();
            wanted.filter.part.clone_from(groups);
            topics.extend(
                broker
                    .results
                    .charted(name)
                    .ok()
                    .map(|topic| (topic, wanted)),
            );
        }
    }
    let mut variables = IndexMap::new();
    for variable in &dashboard.variables {
        let mut values = VariableValues::default();
        for (topic, wanted) in &topics {
            let at = topic.group_columns().position(|name| name == variable);
            if let Some(at) = at {
                let results = &broker.results;
                (results.collect_values(topic, at, wanted, &mut values)).await?;
            }
        }
        variables.insert(variable, values);
    }
    json(&variables)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn compare_is_a_duration_or_a_number_of_milliseconds() {
        let read = |value: &str| {
            let request = ApiRequest::new("GET", &format!("/api?compare={value}"), Bytes::new());
            options(&request.unwrap()).map(|options| options.compare_ms)
        };
        assert_eq!(read("1w"), Ok(Some(604_800_000)));
        assert_eq!(read("1h30m"), read("5400000"));
        assert_eq!(read(""), Ok(None));
        for wrong in ["1M", "week", "1.5"] {
            let reason = read(wrong).unwrap_err().reason;
            assert!(reason.contains("such as 1w"), "{reason}");
        }
    }
}
