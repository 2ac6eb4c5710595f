//! Finds the fields of unnested elements that a query names and no sample has.
//!
//! UNNEST runs in merge, so combine can only check that the list itself exists.

use streamgauge_physical_plan::observed::Observed;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::Unnested;

use crate::fields::{listed, nearest};
use crate::shape::{SampleField, fields_of};
use crate::{Warning, WarningKind, samples_as_json};

pub(crate) fn missing(plan: &Plan, observed: &Observed) -> Vec<Warning> {
    let (inputs, mut warnings) = (plan.inputs(), Vec::new());
    for unnested in plan.tree.iter().flat_map(|tree| &tree.unnested) {
        let topic = &unnested.list.topic;
        let Some(input) = inputs.iter().position(|it| it.0.topic == *topic) else {
            continue;
        };
        let samples = samples_as_json(plan, observed, input);
        let has_all = observed.decoded.get(input) <= Some(&(samples.len() as u64));
        let fields = fields_of(&samples, &inputs[input].0.unnest.join("."));
        for warning in missing_in(unnested, &fields, has_all) {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
    }
    warnings
}

/// A warning for each element field that the query reads and `fields` lacks. `has_all` is true if
/// the samples include every record.
fn missing_in(unnested: &Unnested, fields: &[SampleField], has_all: bool) -> Vec<Warning> {
    let (list, alias) = (unnested.list.names.join("."), &unnested.alias);
    let members = fields.iter().filter_map(|field| {
        let below = field.names().get(field.list_depth(&list)?..)?;
        Some((below.join("."), field))
    });
    let members = Vec::from_iter(members);
    let has = |name: &str| members.iter().any(|it| it.0 == name && it.1.has_value);
    // If no column after the alias matches a member's name, the columns bind by position.
    let is_by_position = unnested.columns.len() > 1 && !unnested.columns.iter().any(|it| has(it));
    if members.is_empty() || is_by_position {
        return Vec::new();
    }
    let own = match &unnested.columns[..] {
        [only] => only,
        _ => alias,
    };
    let missing = unnested.read.iter();
    let missing = missing.filter(|name| !has(name) && !has(&format!("{own}.{name}")));
    let warnings = missing.map(|name| {
        let meant = nearest(name, members.iter().map(|(name, it)| (name.clone(), *it)));
        let below = |field: &SampleField| field.spelling_in(own, &list);
        let advice = match meant {
            Some(field) if !field.has_value => "it is null wherever it is present".to_owned(),
            Some(field) => format!("did you mean `{}`?", below(field)),
            None => {
                let top = members.iter().filter(|(name, _)| !name.contains('.'));
                let names = top.map(|(_, field)| below(field)).collect();
                format!("the elements have {}", listed(names))
            }
        };
        // Unless the samples are complete or have a similar name, the field may just be rare.
        let kind = match has_all || meant.is_some_and(|field| field.has_value) {
            true => WarningKind::MissingField,
            false => WarningKind::Other,
        };
        let subject = if has_all { "record" } else { "sampled record" };
        Warning::new(kind, format!("no {subject} has `{own}.{name}`"), &advice)
    });
    warnings.collect()
}

/// Returns a hint on how to access a field inside lists in SQL, starting from the innermost list
/// that the query already unnests.
pub(crate) fn on_field_in_list(plan: &Plan, topic: &str, field: &SampleField) -> String {
    let all = plan.tree.iter().flat_map(|tree| &tree.unnested);
    let known = all.filter(|it| it.list.topic == topic && it.columns.len() <= 1);
    let known = known.filter_map(|it| {
        let depth = field.list_depth(&it.list.names.join("."))?;
        Some((depth, it.columns.first().unwrap_or(&it.alias)))
    });
    let (depth, alias) = known.max().map_or((0, ""), |(depth, it)| (depth, it));
    match field.unnest_clauses(depth, alias) {
        (clauses, name) if clauses.is_empty() => format!("write `{name}`"),
        (clauses, name) => format!("add{clauses} to FROM, and write `{name}`"),
    }
}
