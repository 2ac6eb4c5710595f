//! Finds keys whose groups are split or merged by the types of their values.

use std::collections::BTreeSet;

use streamgauge_common::diagnostic::shortened;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::classes::PADDED;
use streamgauge_formats::decode::path_text;
use streamgauge_formats::format::Format;
use streamgauge_physical_plan::observed::Observed;
use streamgauge_physical_plan::plan::Plan;

use crate::sites::{sites, values_in};
use crate::texts::name_of;
use crate::{Warning, WarningKind};

pub(crate) fn misread(plan: &Plan, observed: &Observed) -> Vec<Warning> {
    let (mut warnings, padded) = (Vec::new(), padded_columns(plan, observed));
    let is_untyped = matches!(
        plan.source.format,
        Format::Csv(_) | Format::Regex(_) | Format::Lines(_)
    ) && plan.source.format != streamgauge_formats::format::OTLP;
    for site in sites(plan) {
        let keys = site.keys.iter();
        for (key, sides) in keys.flat_map(|(_, sides)| sides.iter().map(move |it| (it, sides))) {
            let name = name_of(&key.node).unwrap_or(key.text());
            let exemplars = observed.exemplars.iter();
            // Join keys, which have two sides, are checked in `numbers_as_join_keys`.
            if sides.len() == 1 {
                let values = values_in(plan, exemplars, site.place, &key.node);
                warnings.extend(split(name, &values));
            }
            if padded.iter().any(|it| it == name) {
                warnings.push(merged(
                    name,
                    "cells with leading zeros, such as 007, count as 7",
                ));
            } else if is_untyped && key.field_slot().is_some() {
                let of_sample = |it| values_in(plan, [it].into_iter(), site.place, &key.node).pop();
                let samples = observed.samples.iter();
                warnings.extend(versions(
                    name,
                    samples.filter_map(|it| Some((of_sample(it)?, it.value.as_deref()?))),
                ));
            }
        }
    }
    warnings
}

fn split(name: &str, values: &[Value<'_>]) -> Option<Warning> {
    let is_spelled = |typed: &Value<'_>, text: &Value<'_>| match (typed, text) {
        (Value::Bool(_), Value::String(text)) => text.parse::<bool>().is_ok(),
        _ => typed.is_number() && text.is_text_of_number(),
    };
    let number = values.iter().find(|it| it.is_number());
    let boolean = values.iter().find(|it| matches!(it, Value::Bool(_)));
    let (typed, text) = (number.into_iter().chain(boolean))
        .find_map(|typed| Some((typed, values.iter().find(|it| is_spelled(typed, it))?)))?;
    let advice = format!(
        "it has {} and the text {}, and values of different types are different keys: write \
         cast({name} as string)",
        typed.to_json(),
        shortened(&text.to_json())
    );
    let summary = format!("the key `{name}` changes its type");
    Some(Warning::new(WarningKind::NumbersAsTexts, summary, &advice))
}

/// The warning for keys such as 2.1 and 2.10, which are equal as numbers. `keys` pairs each key
/// with the line that it was read from.
fn versions<'s>(
    name: &str,
    keys: impl Iterator<Item = (Value<'static>, &'s [u8])>,
) -> Option<Warning> {
    let mut spellings = BTreeSet::new();
    let mut decimals = keys.filter(|(key, _)| matches!(key, Value::Decimal(_)));
    decimals.find_map(|(key, line)| {
        let short = key.to_json();
        let numbers = line.split(|it| !matches!(it, b'0'..=b'9' | b'.'));
        let [is_short, is_long] = [short.clone(), format!("{short}0")]
            .map(|text| numbers.clone().any(|it| it == text.as_bytes()));
        // Skip a line with both spellings, since one of them belongs to another column.
        (is_short != is_long).then_some(())?;
        spellings.insert((short.clone(), is_short));
        let has_both = spellings.contains(&(short.clone(), !is_short));
        has_both.then(|| merged(name, &format!("{short} and {short}0 are one key")))
    })
}

fn merged(name: &str, example: &str) -> Warning {
    let summary = format!("the key `{name}` is read as a number");
    let advice =
        format!("{example}: if they differ, read the column as text, or use streamgauge import");
    Warning::new(WarningKind::MisreadValues, summary, &advice)
}

fn padded_columns(plan: &Plan, observed: &Observed) -> Vec<String> {
    let (mut names, decoders) = (Vec::new(), plan.decoders());
    for sample in observed.exemplars.iter() {
        plan.visit_rows(sample, |input, row| {
            let slots = (0..row.fields.len()).filter(|slot| row.class(*slot) == PADDED);
            names.extend(
                slots.filter_map(|slot| {
                    Some(path_text(decoders.get(input)?.projection().path(slot)))
                }),
            );
        });
    }
    names
}
