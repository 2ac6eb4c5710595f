//! Finds the fields that a job names and no record has, and what their author probably meant.

use std::collections::BTreeSet;

use streamgauge_formats::decode::{Decoder, PathStep, path_text};
use streamgauge_logical_plan::event_time::EventTime;
use streamgauge_logical_plan::logical::{WINDOW_COLUMNS, names_in};
use streamgauge_physical_plan::observed::Observed;
use streamgauge_physical_plan::plan::{Form, Plan};

use crate::shape::{SampleField, fields_of};
use crate::{Warning, WarningKind, bounds, elements, samples_as_json};

/// The maximum number of missing-field warnings per input.
const WARNINGS_MAX: usize = 20;
/// The maximum number of fields that a hint lists when no field has a similar name.
const LISTED_MAX: usize = 12;

const OUTER_NAME: &str = "a subquery takes an unqualified name as its own field";

/// A field that no record has.
pub(crate) struct Missing {
    /// The field's path as written in the declaration.
    pub text: String,
    /// The names in the path, without list indices.
    names: Vec<String>,
    has_elements: bool,
}

/// A warning for each field that was NULL in all records.
pub(crate) fn missing(plan: &Plan, observed: &Observed) -> Vec<Warning> {
    let inputs = plan.inputs();
    let mut warnings = Vec::new();
    for (input, (source, _)) in inputs.iter().enumerate() {
        let missing = missing_in(plan, observed, input);
        if missing.is_empty() {
            continue;
        }
        let unnest = source.unnest.join(".");
        let samples = samples_as_json(plan, observed, input);
        let fields = fields_of(&samples, &unnest);
        let subject = match inputs.len() {
            1 => "no record".to_owned(),
            _ => format!("no record of '{}'", source.topic),
        };
        let found = explain(plan, &source.topic, &missing, &fields);
        warnings.extend(found.into_iter().map(|(field, advice)| {
            let summary = format!("{subject} has `{}`", field.text);
            let advice = match samples.iter().any(|it| has_text(it, &field.text))
                && advice == listing(&fields)
            {
                true => format!("a string needs single quotes: write '{}'", field.text),
                false => advice,
            };
            let outer = on_outer_name(plan, observed, input, field, &fields);
            let parts = Vec::from_iter(outer.into_iter().chain([advice]));
            let advice = parts.join("; ");
            let advice = advice.trim_end_matches("; ");
            Warning::new(WarningKind::MissingField, summary, advice)
        }));
    }
    warnings
}

/// True if a field of the record has this text as its value.
fn has_text(value: &serde_json::Value, text: &str) -> bool {
    let mut members = value.as_object().into_iter().flat_map(|it| it.values());
    value == text || members.any(|it| has_text(it, text))
}

/// The first missing-field warning about a name in a subquery that may mean an outer column.
pub fn missing_outer_name(plan: &Plan, observed: &Observed) -> Option<Warning> {
    let mut warnings = missing(plan, observed).into_iter();
    warnings.find(|warning| warning.text.contains(OUTER_NAME))
}

/// The error for a name that was bound to another table because the sample lacks it, if a record
/// outside the sample turns out to have that field.
pub fn unexpected_field(plan: &Plan, observed: &Observed) -> Option<String> {
    let mut inputs = (plan.decoders().into_iter().zip(&observed.seen)).enumerate();
    inputs.find_map(|(input, (decoder, seen))| {
        let mut found = paths(decoder).filter(|(slot, _)| seen.get(*slot) == Some(&true));
        let name = path_text(found.find(|(_, path)| is_absent(plan, input, path))?.1);
        Some(format!(
            "`{name}` is ambiguous: some records of '{}' have it, though not the newest; \
             write its table before it, and the name in quotes",
            plan.inputs().get(input)?.0.topic
        ))
    })
}

/// The warning for a name such as `_time`, if it reads metadata although the records have that
/// field.
pub fn hidden_field(plan: &Plan, observed: &Observed) -> Option<Warning> {
    const METADATA: [(&str, &str); 6] = [
        ("_time", "event time"),
        ("_timestamp", "timestamp"),
        ("_key", "key"),
        ("_partition", "partition"),
        ("_offset", "offset"),
        ("_topic", "topic"),
    ];
    let is_named = |name: &str| plan.wording.underscored.iter().any(|it| it == name);
    let logical = plan.tree.iter().flat_map(|tree| &tree.logical);
    let is_declared = logical
        .flat_map(|it| it.root.scans())
        .any(|it| it.schema.is_closed);
    let named = Vec::from_iter(METADATA.iter().filter(|it| !is_declared && is_named(it.0)));
    let inputs = plan.decoders().into_iter().enumerate();
    inputs
        .filter(|_| !named.is_empty())
        .find_map(|(input, decoder)| {
            let samples = samples_as_json(plan, observed, input);
            let (name, what) = named.iter().find(|(name, _)| {
                let is_read = paths(decoder).any(|(_, path)| path_text(path) == *name);
                !is_read && samples.iter().any(|it| it.get(name).is_some())
            })?;
            let summary = format!("`{name}` is ambiguous: the records have a field of that name");
            let advice = format!(
                "write \"{name}\" in quotes for the field, or declare the columns with \
                 CREATE TABLE for the record's {what}"
            );
            Some(Warning::new(WarningKind::MissingField, summary, &advice))
        })
}

/// True if the field is read only to verify that no record has it.
fn is_absent(plan: &Plan, input: usize, path: &[PathStep]) -> bool {
    let scan = plan.tree.as_ref().and_then(|tree| tree.scans.get(input));
    matches!((scan, path), (Some(scan), [PathStep::Field(name)])
        if scan.absent_fields.contains(name) || scan.deleted_slot.is_some() && name == "__deleted")
}

/// True if the job reads this field, and no record has it.
pub(crate) fn is_missing(plan: &Plan, observed: &Observed, name: &str) -> bool {
    let inputs = 0..plan.inputs().len();
    let mut missing = inputs.flat_map(|input| missing_in(plan, observed, input));
    missing.any(|field| field.text == name)
}

/// The hint for a missing field that is an unqualified name in a subquery, if none of the
/// subquery's topics has it.
fn on_outer_name(
    plan: &Plan,
    observed: &Observed,
    input: usize,
    missing: &Missing,
    fields: &[SampleField],
) -> Option<String> {
    let (scans, name) = (&plan.tree.as_ref()?.scans, missing.names.first()?);
    let own = scans.get(input)?.outer_names.as_ref()?;
    let outer = own.tables.get(name)?;
    let decoders = plan.decoders();
    let mut inputs = scans.iter().zip(decoders).zip(&observed.seen);
    let is_seen = inputs.any(|((scan, decoder), seen)| {
        let has_it = |(slot, path): (usize, &[PathStep])| {
            seen.get(slot) == Some(&true) && matches!(path, [PathStep::Field(it), ..] if it == name)
        };
        scan.outer_names.as_ref().map(|it| it.subquery) == Some(own.subquery)
            && paths(decoder).any(has_it)
    });
    let is_sampled = fields.iter().any(|it| it.names().first() == Some(name));
    let (table, text) = (
        if outer.is_empty() { "alias" } else { outer },
        &missing.text,
    );
    (!is_seen && !is_sampled).then(|| {
        format!(
            "{OUTER_NAME}: write `{table}.{text}` for the outer column, or qualify it with the \
                 subquery's table"
        )
    })
}

pub(crate) fn missing_in(plan: &Plan, observed: &Observed, input: usize) -> Vec<Missing> {
    let decoders = plan.decoders();
    let (Some(decoder), Some(seen)) = (decoders.get(input), observed.seen.get(input)) else {
        return Vec::new();
    };
    if observed.decoded.get(input).is_none_or(|rows| *rows == 0) {
        return Vec::new();
    }
    let optional = optional_slots(plan, input);
    // A column computed from the record's key has a slot in the value too, which may stay empty.
    let tables = decoder.projection().naming.inputs.iter();
    let computed = Vec::from_iter(tables.flat_map(|it| &it.schema.computed).map(|it| &it.0));
    let is_in_key = |slot| match decoder.projection().path(slot) {
        [PathStep::Field(name)] => computed.contains(&name),
        _ => false,
    };
    let is_missing = |slot: usize| {
        seen.get(slot) != Some(&true) && !optional.contains(&slot) && !is_in_key(slot)
    };
    let paths =
        paths(decoder).filter(|(slot, path)| is_missing(*slot) && !is_absent(plan, input, path));
    let paths = paths.filter(|(_, path)| !plan.is_optional_for_histograms(path));
    let missing = paths.map(|(_, path)| {
        let names = Vec::from_iter(names_in(path));
        Missing {
            text: path_text(path),
            has_elements: names.len() < path.len(),
            names,
        }
    });
    missing.take(WARNINGS_MAX).collect()
}

/// The slots that a decoder fills, with their paths.
pub(crate) fn paths(decoder: &Decoder) -> impl Iterator<Item = (usize, &[PathStep])> {
    let paths = (0..).map(|slot| (slot, decoder.projection().path(slot)));
    paths.take_while(|(_, path)| !path.is_empty())
}

/// The slots that records need not have. The job's time field is also looked up in a table, where
/// it is optional. `window_end` is optional in a record with a `window_time`.
fn optional_slots(plan: &Plan, input: usize) -> Vec<usize> {
    let table = plan.event_inputs().and_then(|inputs| inputs.get(input));
    let of_table = table.and_then(|it| match &it.event_time {
        EventTime::Field { expression, .. } if it.is_table => expression.field_slot(),
        _ => None,
    });
    let of_window = (plan.decoders().get(input)).and_then(|it| it.window_end_slot());
    of_table.into_iter().chain(of_window).collect()
}

/// The advice for each missing field of a topic.
fn explain<'m>(
    plan: &Plan,
    topic: &str,
    missing: &'m [Missing],
    fields: &[SampleField],
) -> Vec<(&'m Missing, String)> {
    let sql = &crate::sites::sql_of(plan);
    // If `a-b` was meant as one name but parsed as a subtraction, `b` gets no warning of its own.
    let mut operands = BTreeSet::new();
    let mut explained = Vec::new();
    for field in missing {
        let advice = match hyphenated(field, fields, sql) {
            Some((meant, rest)) => {
                operands.extend(rest.split('-'));
                on_hyphen(plan, meant)
            }
            None => advice(plan, topic, field, fields, sql),
        };
        explained.push((field, advice));
    }
    explained.retain(|(field, _)| {
        let first = field.names.first();
        first.is_none_or(|first| !operands.contains(first.as_str()))
    });
    explained
}

/// Finds a field such as `a-b` whose name was parsed as a subtraction from the missing field `a`.
/// Returns it with the part of its name after the hyphen.
fn hyphenated<'f>(
    missing: &Missing,
    fields: &'f [SampleField],
    sql: &str,
) -> Option<(&'f SampleField, &'f str)> {
    let (last, start) = (missing.names.last()?, missing.names.join(".") + "-");
    fields.iter().find_map(|field| {
        let length = field.names().join(".").strip_prefix(&start)?.len();
        let name = field.names().last()?;
        let rest = name.get(name.len().checked_sub(length)?..)?;
        let subtraction = format!("{last} - {}", rest.replace('-', " - "));
        sql.contains(&subtraction).then_some((field, rest))
    })
}

fn on_hyphen(plan: &Plan, meant: &SampleField) -> String {
    let spelling = meant.spelling();
    format!(
        "a hyphen in a name is a subtraction: write `{spelling}`{}",
        in_yaml(plan, &spelling)
    )
}

/// Returns a hint on how to quote an expression that YAML would misparse, or an empty string.
fn in_yaml(plan: &Plan, spelling: &str) -> String {
    if plan.wording.form != Form::Yaml {
        String::new()
    } else if spelling.starts_with('"') {
        let quoted = spelling.replace('\'', "''");
        format!(", and in YAML quote an expression that begins with it: '{quoted}'")
    } else if spelling.contains("['") {
        format!(", and inside YAML's [ ] or {{ }} quote the expression: \"{spelling}\"")
    } else {
        String::new()
    }
}

fn advice(
    plan: &Plan,
    topic: &str,
    missing: &Missing,
    fields: &[SampleField],
    sql: &str,
) -> String {
    let wanted = missing.names.join(".");
    if WINDOW_COLUMNS.contains(&&*wanted) && bounds::reads_in_aggregate(plan, &wanted) {
        return bounds::NO_BOUNDS.to_owned();
    }
    if missing.names.first().is_some_and(|it| it == "key") && plan.inputs().len() > 1 {
        return format!("for the key of the record, write `_{wanted}`");
    }
    if is_compared_in_double_quotes(&wanted, sql) {
        return format!(
            "double quotes name a field, and a string needs single quotes: write '{wanted}'"
        );
    }
    let texts = fields.iter().filter(|field| field.holds_json);
    for field in texts {
        if let Some(rest) = wanted.strip_prefix(&(field.names().join(".") + ".")) {
            let text = field.spelling();
            return format!("`{text}` is a text with JSON: write json_value({text}, '$.{rest}')");
        }
    }
    let named = fields.iter().map(|field| (field.names().join("."), field));
    let Some(nearest) = nearest(&wanted, named) else {
        return listing(fields);
    };
    let spelling = nearest.spelling();
    let table = match nearest.names() {
        [first, _, ..] if plan.wording.tables.contains(first) => Some(first),
        _ => None,
    };
    match nearest.within_list() {
        Some((list, name)) if !missing.has_elements && plan.wording.form != Form::Yaml => {
            let remedy = elements::on_field_in_list(plan, topic, nearest);
            format!("`{name}` is inside the list `{list}`: {remedy}")
        }
        Some((list, name)) if !missing.has_elements => format!(
            "`{name}` is inside the list `{list}`: declare from.unnest: {list} to get a row for \
             each element, and write `{name}`"
        ),
        _ if nearest.names().join(".") != wanted => {
            if let Some(table) = table {
                return format!(
                    "`{table}` names the table at the beginning of a path: did you mean \
                     `{table}.{spelling}`?"
                );
            }
            let quoting = in_yaml(plan, &spelling);
            match quoting.strip_prefix(", and i") {
                Some(rest) => format!("did you mean `{spelling}`? I{rest}"),
                None => format!("did you mean `{spelling}`?"),
            }
        }
        _ if !nearest.has_value => "it is null wherever it is present".to_owned(),
        _ if spelling != missing.text => format!("did you mean `{spelling}`?"),
        _ => String::new(),
    }
}

/// The field that was most likely meant, among fields with their paths.
pub(crate) fn nearest<'f>(
    wanted: &str,
    fields: impl Iterator<Item = (String, &'f SampleField)>,
) -> Option<&'f SampleField> {
    let ranked = fields
        .filter_map(|(path, field)| Some(((distance(wanted, &path)?, field.names().len()), field)));
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, field)| field)
}

/// True if the SQL has the name in double quotes where a string literal is usual.
fn is_compared_in_double_quotes(name: &str, sql: &str) -> bool {
    const BEFORE_TEXTS: [&str; 7] = ["=", "<>", "LIKE", "IN (", "THEN", "ELSE", "||"];
    // A line of the plan's text begins with `column = `, which is no comparison.
    let expressions = sql.lines().map(|line| match line.split_once(" = ") {
        Some((_, rest)) if !line.starts_with("where") && !line.starts_with("join") => rest,
        _ => line,
    });
    let quoted = format!("\"{name}\"");
    for expression in expressions {
        for (at, _) in expression.match_indices(&quoted) {
            let before = expression[..at].trim_end();
            let is_listed = before.ends_with(',') && before.contains(" IN (");
            if is_listed || BEFORE_TEXTS.iter().any(|sign| before.ends_with(sign)) {
                return true;
            }
        }
    }
    false
}

/// Ranks `present` as a correction of `wanted`: lower is likelier. `None` if it is too different.
fn distance(wanted: &str, present: &str) -> Option<usize> {
    if wanted == present {
        return Some(0);
    }
    if wanted.starts_with(&format!("{present}.")) {
        return None;
    }
    // Letter case and separators, as in `orderId` and `order_id`, make no difference.
    let parts = |path: &str| -> Vec<String> {
        let letters = |part: &str| part.replace(['_', '-', '@', ' '], "").to_lowercase();
        path.split('.').map(letters).collect()
    };
    let (wanted, present) = (parts(wanted), parts(present));
    let typos = |wanted: &[String], present: &[String]| {
        let (wanted, present) = (wanted.concat(), present.concat());
        let edits = strsim::damerau_levenshtein(&wanted, &present);
        let length = wanted.chars().count().max(present.chars().count());
        let allowed = if length < 3 { 0 } else { 1 + length / 6 };
        (edits <= allowed.min(3)).then_some(edits)
    };
    // Also compare the common tails, in case a prefix such as `payload.` is missing or superfluous.
    let shared = wanted.len().min(present.len());
    let tails = (
        &wanted[wanted.len() - shared..],
        &present[present.len() - shared..],
    );
    let lasts = (&wanted[wanted.len() - 1..], &present[present.len() - 1..]);
    let distances = [
        typos(&wanted, &present).map(|edits| 1 + 3 * edits),
        typos(tails.0, tails.1).map(|edits| 2 + 3 * edits),
        typos(lasts.0, lasts.1).map(|edits| 6 + 3 * edits),
    ];
    distances.into_iter().flatten().min()
}

/// Returns a hint that lists the top-level fields.
pub(crate) fn listing(fields: &[SampleField]) -> String {
    let top = fields.iter().filter(|field| field.names().len() == 1);
    let names: Vec<String> = top
        .take(LISTED_MAX + 1)
        .map(SampleField::spelling)
        .collect();
    if names.is_empty() {
        return String::new();
    }
    format!("recent records have {}", listed(names))
}

pub(crate) fn listed(mut names: Vec<String>) -> String {
    if names.len() > LISTED_MAX {
        names.truncate(LISTED_MAX);
        names.push("…".to_owned());
    }
    names.join(", ")
}
