//! Describes derived topics for charts, based on their declarations.

use std::sync::Arc;

use indexmap::IndexMap;
use serde::Serialize;
use streamgauge_alerting::view;
use streamgauge_node::services::Broker;
use streamgauge_node::services::plans::Derived;
use streamgauge_results::topic::drawn_columns;
use streamgauge_security::{Operation, Resource, Rights};

use super::listing::{Listed, Wanted};
use super::{Answer, ApiRequest, Problem, json};

#[derive(Debug, Serialize)]
pub(super) struct DerivedTopic<'a> {
    topic: &'a str,
    description: Option<&'a str>,
    source: &'a str,
    group_by: Vec<&'a str>,
    /// The result columns that can be drawn.
    columns: Vec<&'a str>,
    /// The unit of each column, inferred from its expression or else from its name.
    units: IndexMap<&'a str, &'static str>,
    /// The column to draw by default: one that an alert rule refers to.
    column: Option<&'a str>,
    /// True if the results are the rows of a table, and have no windows.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_table: bool,
}

/// `GET /api/derived?filter=&limit=`: the derived topics, sorted by name.
pub(super) fn list(
    broker: &Arc<Broker>,
    rights: &Rights,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    let wanted = Wanted::of(request)?;
    let mut topics = broker.derived_topics();
    topics
        .results
        .retain(|topic| rights.allow(Operation::Read, Resource::Topic(topic)));
    let of = |names: &[Arc<str>]| -> Vec<Arc<Derived>> {
        let derived = names.iter().filter_map(|name| broker.charted(name));
        derived.collect()
    };
    let names = wanted.take(topics.results, |name| name);
    let (derived, alerts) = (of(&names.items), of(&topics.alerts));
    let derived = derived.iter();
    json(&Listed {
        total: names.total,
        found: names.found,
        items: derived.map(|derived| describe(derived, &alerts)).collect(),
    })
}

/// Describes a derived topic. `alerts` are the alert topics, whose rules pick its default column.
pub(super) fn describe<'a>(derived: &'a Derived, alerts: &[Arc<Derived>]) -> DerivedTopic<'a> {
    let plan = &derived.plan;
    let columns = drawn_columns(plan);
    let evaluates = alerts
        .iter()
        .filter(|alerts| alerts.plan.source.topic == plan.topic);
    let mut rules = evaluates.filter_map(|alerts| alerts.plan.rules.as_ref());
    let watched = rules.find_map(|rules| {
        let mut names = view::names(&rules.iter().next()?.text).into_iter();
        names.find_map(|name| columns.iter().copied().find(|column| *column == name))
    });
    let (measures, all) = (plan.measures(), plan.results.columns.iter().enumerate());
    let units = all.filter_map(|(at, it)| {
        let unit = measures.unit(at).or_else(|| unit_in_name(&it.name))?;
        Some((&*it.name, unit))
    });
    DerivedTopic {
        topic: &plan.topic,
        description: derived.description.as_deref(),
        source: &plan.source.topic,
        group_by: plan.group_by.iter().map(|column| &*column.name).collect(),
        columns,
        units: units.collect(),
        column: watched,
        is_table: plan.writes_table(),
    }
}

/// Infers a unit from a column's suffix. `_rate` has none: it may be a ratio or a count per second.
fn unit_in_name(column: &str) -> Option<&'static str> {
    match column.rsplit_once('_')?.1 {
        "ms" => Some("milliseconds"),
        "seconds" => Some("seconds"),
        "bytes" => Some("bytes"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::check::compile_rules;
    use streamgauge_catalog::documents::parse_declarations;
    use streamgauge_physical_plan::plan::Plan;

    use super::*;

    #[test]
    fn columns_of_text_and_lists_are_not_drawn_and_what_alerts_watch_comes_first() {
        let text = "topic: t\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1m }\n\
                    group_by: [user]\naggregate:\n  pages: count(*)\n  best: top_k(page, 3)\n  \
                    name: max(upper(page))\n  longest: max(seconds)\n  share: longest / pages\n";
        let declaration = parse_declarations(text, "t").unwrap().remove(0);
        let derived = Derived {
            description: None,
            plan: Plan::compile(&declaration).unwrap(),
        };
        let described = describe(&derived, &[]);
        assert_eq!(described.columns, ["pages", "longest", "share"]);
        let text = "topic: a\nfrom: { topic: t }\n\
                    rules: [{ alert: Short, expr: longest < 5 and pages > 1 }]\n";
        let rules = parse_declarations(text, "a").unwrap().remove(0);
        let alerts = Derived {
            description: None,
            plan: compile_rules(&rules, &declaration).unwrap(),
        };
        let described = describe(&derived, &[Arc::new(alerts)]);
        assert_eq!(described.column, Some("longest"));
    }

    #[test]
    fn a_name_gives_a_unit_where_the_expression_has_none() {
        let text = "topic: t\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1m }\n\
                    aggregate:\n  max_ms: max(a)\n  wait_seconds: avg(a)\n  sent_bytes: sum(a)\n  \
                    error_rate: avg(a)\n  items: sum(b)\n  read_bytes: rate(a)\n";
        let declaration = parse_declarations(text, "t").unwrap().remove(0);
        let derived = Derived {
            description: None,
            plan: Plan::compile(&declaration).unwrap(),
        };
        assert_eq!(
            Vec::from_iter(describe(&derived, &[]).units),
            [
                ("max_ms", "milliseconds"),
                ("wait_seconds", "seconds"),
                ("sent_bytes", "bytes"),
                ("read_bytes", "/s")
            ]
        );
    }
}
