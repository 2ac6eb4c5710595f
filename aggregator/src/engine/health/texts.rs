//! Finds numbers that arrive as texts and are compared as texts, so that `"9.5"` exceeds `"30.0"`.
//!
//! A text that spells a number counts as that number wherever only a number makes sense. `min`,
//! `max` and `a > b` also make sense for texts, so they leave texts as they are. Keys do so too, even if
//! the texts spell the same time.

use super::sites::{sample_values, sites};
use super::{Warning, WarningKind};
use crate::compiled::observed::{Observed, Place};
use crate::compiled::plan::Plan;
use crate::query::expression::{Comparison, GREATEST, LEAST, Node};
use crate::types::diagnostic::shortened;
use crate::types::value::{Value, read_number};

/// The most times of one field that are compared with each other.
const TIMES_MAX: usize = 32;

/// A place where a job orders values.
struct Ordering<'p> {
    /// The aggregate's column, or the part of the declaration.
    name: &'p str,
    place: Place,
    operands: Vec<Node>,
}

/// A warning for each place that orders numbers as texts or among texts, going by the samples.
pub(super) fn compared(plan: &Plan, observed: &Observed) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for ordering in orderings(plan) {
        let (name, operands) = (ordering.name, ordering.operands);
        let values = operands
            .iter()
            .map(|operand| sample_values(plan, observed, ordering.place, operand));
        let values: Vec<Vec<Value<'static>>> = values.collect();
        if let ([operand], [values]) = (&operands[..], &values[..])
            && let Some(warning) = text_among_numbers(name, operand, values)
        {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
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
            format!("`{name}` compared numbers as texts"),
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
    for warning in times_as_keys(plan, observed) {
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
    warnings
}

/// A warning for each key that has times in several spellings.
fn times_as_keys(plan: &Plan, observed: &Observed) -> Vec<Warning> {
    // The signs between the digits of an ISO time, without those of its fraction.
    let signs = |text: &str| text.replace(|it: char| it.is_ascii_digit() || it == '.', "");
    let mut warnings = Vec::new();
    for site in sites(plan) {
        for (name, sides) in &site.keys {
            let fields = sides.iter().filter(|side| side.field_slot().is_some());
            let values = Vec::from_iter(fields.flat_map(|field| {
                let values = sample_values(plan, observed, site.place, &field.node).into_iter();
                values.filter(|it| it.instant().is_some()).take(TIMES_MAX)
            }));
            let differ = |one: &Value<'_>, other: &Value<'_>| {
                let (text, other_text) = (one.to_text(), other.to_text());
                let is_iso = !text.contains(|it: char| it.is_ascii_lowercase());
                one != other && one.instant() == other.instant()
                    || is_iso && signs(&text) != signs(&other_text)
            };
            let mut pairs = values
                .iter()
                .flat_map(|one| values.iter().map(move |it| (one, it)));
            warnings.extend(pairs.find(|(one, other)| differ(one, other)).map(|(one, other)| {
                let advice = format!(
                    "{} and {} are spelled differently, and equal times may not match: write \
                     cast(… as timestamp)",
                    one.to_json(),
                    other.to_json()
                );
                let summary = format!("`{name}` compared times as texts");
                Warning::new(WarningKind::NumbersAsTexts, summary, &advice)
            }));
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

fn orderings(plan: &Plan) -> Vec<Ordering<'_>> {
    let mut orderings = Vec::new();
    for site in sites(plan) {
        let mut add = |name, operands: Vec<&Node>| {
            orderings.push(Ordering {
                name,
                place: site.place,
                operands: operands.into_iter().cloned().collect(),
            });
        };
        for (name, argument) in &site.ordered {
            add(*name, vec![argument.node.as_written()]);
        }
        for (name, expression) in &site.expressions {
            let node = &expression.node;
            node.visit(&mut |part| add(*name, ordered_operands(part)));
        }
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

/// The field that an operand is, perhaps under an aggregate's FILTER.
fn name_of(node: &Node) -> Option<&str> {
    match node {
        Node::Field { name, .. } => Some(name),
        Node::Case { branches, .. } => name_of(branches.first()?.1.as_written()),
        _ => None,
    }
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
