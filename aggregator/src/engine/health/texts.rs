//! Finds numbers that arrive as texts and are compared as texts, so that `"9.5"` exceeds `"30.0"`.
//!
//! A text that spells a number counts as that number wherever only a number makes sense. `min`,
//! `max` and `a > b` also make sense for texts, so they leave texts as they are.

use super::{Warning, WarningKind};
use crate::compiled::observed::Observed;
use crate::compiled::plan::Plan;
use crate::formats::decode::naming::{FlowColumn, Origin};
use crate::formats::decode::{Field, Row};
use crate::query::expression::{Comparison, Expression, GREATEST, LEAST, Node};
use crate::types::diagnostic::shortened;
use crate::types::value::{Value, read_number};
use crate::windowing::accumulator::AggregateFunction;

/// A place where a job orders values.
struct Ordering {
    /// The aggregate's column, or the part of the declaration.
    place: String,
    operands: Vec<Node>,
}

/// A warning for each place that orders numbers as texts or among texts, going by the samples.
pub(super) fn compared(plan: &Plan, observed: &Observed) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for Ordering { place, operands } in orderings(plan) {
        let values = operands
            .iter()
            .map(|operand| sample_values(plan, observed, operand));
        let values: Vec<Vec<Value<'static>>> = values.collect();
        if let ([operand], [values]) = (&operands[..], &values[..])
            && let Some(warning) = text_among_numbers(&place, operand, values)
        {
            warnings.push(warning);
            continue;
        }
        let examples = values
            .iter()
            .map(|values| number_in_text(values).map(shortened));
        let examples: Option<Vec<String>> = examples.collect();
        let Some(example) = examples.as_ref().and_then(|examples| examples.first()) else {
            continue;
        };
        let names = operands
            .iter()
            .map(|operand| name_of(operand).unwrap_or("…"));
        let casts: Vec<String> = names
            .map(|name| format!("cast({name} as double)"))
            .collect();
        let warning = Warning::new(
            WarningKind::NumbersAsTexts,
            format!("`{place}` compared numbers as texts"),
            &format!(
                "values such as \"{example}\" are ordered by the alphabet, which puts \"9\" above \
                 \"30\": write {}",
                casts.join(" and ")
            ),
        );
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
    warnings
}

/// Any text is greater than any number, so one placeholder is the maximum of a whole window.
fn text_among_numbers(place: &str, operand: &Node, values: &[Value<'static>]) -> Option<Warning> {
    let text = values.iter().find_map(|value| match value {
        Value::String(text) => Some(shortened(text)),
        _ => None,
    })?;
    values.iter().any(Value::is_number).then(|| {
        let advice = format!(
            "a text such as \"{text}\" is greater than every number: write try_cast({} as double)",
            name_of(operand).unwrap_or("…")
        );
        let summary = format!("`{place}` compared numbers with texts");
        Warning::new(WarningKind::NumbersAsTexts, summary, &advice)
    })
}

fn orderings(plan: &Plan) -> Vec<Ordering> {
    use AggregateFunction::{Max, MaxBy, Min, MinBy};
    let mut orderings = Vec::new();
    for aggregate in &plan.aggregates {
        let ordered = match aggregate.function {
            Min | Max => aggregate.argument.as_ref(),
            MinBy | MaxBy => aggregate.by.as_ref(),
            _ => None,
        };
        orderings.extend(ordered.map(|ordered| Ordering {
            place: aggregate.name.clone(),
            operands: vec![ordered.node.as_written().clone()],
        }));
    }
    for (place, expression) in record_expressions(plan) {
        expression.node.visit(&mut |node| {
            let operands = ordered_operands(node).into_iter().cloned();
            orderings.push(Ordering {
                place: place.to_owned(),
                operands: operands.collect(),
            });
        });
    }
    // Whoever casts to a text, or compares with a constant, has chosen the order.
    let is_chosen = |operand: &Node| {
        matches!(
            operand,
            Node::Literal(_) | Node::Cast(..) | Node::EventTime(..)
        )
    };
    orderings.retain(|Ordering { operands, .. }| {
        !operands.is_empty() && !operands.iter().any(is_chosen)
    });
    orderings
}

fn ordered_operands(node: &Node) -> Vec<&Node> {
    use Comparison::{Greater, GreaterOrEqual, Less, LessOrEqual};
    match node {
        Node::Compare(Less | LessOrEqual | Greater | GreaterOrEqual, left, right) => {
            vec![left, right]
        }
        Node::Between {
            value, low, high, ..
        } => vec![value, low, high],
        Node::Call(call) if [&GREATEST, &LEAST].contains(&call.function) => {
            call.arguments.iter().collect()
        }
        _ => Vec::new(),
    }
}

/// The expressions over source records, each with its column or its part of the declaration.
fn record_expressions(plan: &Plan) -> Vec<(&str, &Expression)> {
    let conditions = super::filter::conditions(plan).into_iter();
    let mut all: Vec<_> = conditions.map(|condition| ("where", condition)).collect();
    let groups = plan.group_by.iter();
    all.extend(groups.map(|column| (&*column.name, &column.expression)));
    for aggregate in &plan.aggregates {
        let arguments = aggregate.argument.iter().chain(&aggregate.by);
        all.extend(arguments.map(|argument| (&*aggregate.name, argument)));
    }
    if let Some(flow) = &plan.flow {
        let residuals = flow.joins.iter().flat_map(|join| &join.residual.0);
        all.extend(residuals.map(|condition| ("on", condition)));
    }
    all
}

/// The field that an operand is, perhaps under an aggregate's FILTER.
fn name_of(node: &Node) -> Option<&str> {
    match node {
        Node::Field { name, .. } => Some(name),
        Node::Case { branches, .. } => name_of(branches.first()?.1.as_written()),
        _ => None,
    }
}

/// The values of a node in the samples, without NULL. In a flow, whose rows are joined later, only
/// a field has any.
pub(super) fn sample_values(plan: &Plan, observed: &Observed, node: &Node) -> Vec<Value<'static>> {
    let mut values = Vec::new();
    let mut visit_rows = |value_of: &dyn Fn(usize, &Row<'_>) -> Option<Value<'static>>| {
        for sample in &observed.samples {
            plan.visit_rows(sample, |input, row| values.extend(value_of(input, row)));
        }
    };
    if plan.event_inputs().is_none() {
        let expression = Expression::of_node(node.clone());
        visit_rows(&|_, row| expression.evaluate(row).ok().map(Value::into_owned));
    } else if let Some(place) = place_in_input(plan, node) {
        visit_rows(&|input, row| match row.field(place.1) {
            Field::Value(value) if input == place.0 => Some(value.clone().into_owned()),
            _ => None,
        });
    }
    values.retain(|value| !value.is_null());
    values
}

/// The input from which a field of a flow comes, and its slot there.
fn place_in_input(plan: &Plan, node: &Node) -> Option<(usize, usize)> {
    let Node::Field { slot, .. } = node else {
        return None;
    };
    let columns = plan.decoder.projection().naming.columns.as_ref()?;
    let FlowColumn::Of(input, Origin::Path(path)) = columns.get(*slot)? else {
        return None;
    };
    let decoder = *plan.decoders().get(*input)?;
    let (slot, _) = super::fields::paths(decoder).find(|(_, known)| known == path)?;
    Some((*input, slot))
}

/// An example, if two of the values, or half of them, are texts that spell numbers.
fn number_in_text<'v>(values: &'v [Value<'static>]) -> Option<&'v str> {
    let numbers: Vec<&str> = values
        .iter()
        .filter_map(|value| match value {
            Value::String(text) => Some(&**text),
            _ => None,
        })
        .filter(|text| read_number(text).is_some())
        .collect();
    let last = numbers.last().copied();
    last.filter(|_| numbers.len() >= 2 || numbers.len() * 2 >= values.len())
}
