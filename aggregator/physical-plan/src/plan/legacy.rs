//! The plan of a flat join or pattern of the legacy planner: it has a [`Flow`], not a tree.

use std::sync::Arc;

use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_formats::decode::naming::Naming;
use streamgauge_formats::decode::{Projection, Schemas};
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_logical_plan::logical;

use super::joins::check_joins;
use super::{Aggregation, EventTime, Plan, formats, state_text, windows};
use crate::events::{Flow, Grouping, naming};

/// True if this flat declaration is a join or a pattern that uses the legacy planner.
pub(super) fn is_chain(declaration: &Declaration) -> bool {
    let keeps_records = !declaration.join.is_empty() || declaration.pattern.is_some();
    declaration.has_legacy_planner() && keeps_records
}

impl Plan {
    pub(super) fn of_chain(declaration: &Declaration) -> Result<Plan, Vec<Diagnostic>> {
        let (mut diagnostics, compilation) = (Vec::new(), declaration.compilation());
        let mut projection = Projection::with_naming(naming(declaration, &compilation));
        let declared = logical::Aggregate::of_fields(declaration);
        let aggregation =
            Aggregation::compile(declaration, &declared, &mut projection, &mut diagnostics);
        let of_input = Naming::of_one(declaration.from.alias.as_deref());
        let event_time = EventTime::compile(
            &declaration.time_source(),
            &mut Projection::with_naming(of_input),
        );
        let event_time = event_time.unwrap_or_else(|error| {
            let place = declaration.time.field.clone().unwrap_or_default();
            diagnostics.push(declaration.error(&place, "time.field", error));
            EventTime::Record
        });
        let topics = declaration.sources().map(|source| source.topic.as_str());
        let schemas = Schemas::default().for_topics(topics);
        let of_joins = check_joins(declaration, &compilation, &mut diagnostics);
        let grouping = Grouping {
            windows: windows(declaration).unwrap_or_else(WindowAssigner::endless),
            group_by: aggregation.group_by.clone(),
            functions: aggregation.functions.clone(),
            arguments: aggregation.arguments.clone(),
        };
        let flow = Flow::compile(
            declaration,
            &mut projection,
            grouping,
            &schemas,
            &mut diagnostics,
        );
        if !diagnostics.is_empty() {
            return Err(diagnostics);
        }
        let texts = aggregation.aggregate_texts.clone();
        let aggregation = flow.aggregates().then_some(aggregation);
        let mut plan = Plan::new(declaration, aggregation, projection, schemas)?;
        let columns = match flow.aggregates() {
            true => plan.aggregated_columns(),
            false => flow.columns(),
        };
        plan.avro = formats::avro_results(declaration, columns)?;
        plan.event_time = event_time;
        let own = vec![state_text(declaration, &plan, &texts)];
        plan.state_text = [own, of_joins, flow.state_lines.clone()]
            .concat()
            .join("\n");
        plan.flow = Some(Arc::new(flow));
        Ok(plan)
    }
}
