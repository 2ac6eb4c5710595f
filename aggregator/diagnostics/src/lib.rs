//! Diagnoses a job that runs without an error and yet computes nothing, or the wrong thing.
//!
//! Combine and merge only count and keep a few sample records. This module turns those facts into
//! [`Warning`]s, for the broker and for `job test` alike. [`Recent`] decides whether a job is
//! *blind*: most of its recent records are unreadable or late.

pub mod counters;
pub mod late;

pub mod columns;
mod keys;
pub mod units;
pub mod vanished;

// These import each other.
pub mod counts;
pub mod filter;

mod event_times;
pub mod texts;

// These import each other.
mod bounds;
mod elements;
pub mod fields;

mod conditions;
pub mod dates;
pub mod recent;
mod shape;
mod sites;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_common::blindness::Cause;
use streamgauge_common::message::{Message, with_help};
use streamgauge_formats::decode::{CSV_HEADER_IN_ANOTHER_ORDER, Decoder, repaired};
use streamgauge_logical_plan::expression::{Expression, Node};
use streamgauge_physical_plan::observed::{Observed, SAMPLES_MAX, Sample};
use streamgauge_physical_plan::plan::{EventTime, Form, Plan};
use streamgauge_stream::combine::CombinerCounters;
use streamgauge_stream::merge::MergeObserved;

pub use bounds::{aggregates_window_bounds, misused as misused_bound};
pub use columns::unknown_columns;
pub use conditions::Conditions;
pub use counters::{ambiguous_time, of_mixed_series};
pub use counts::{
    Counts, count_text, of_change_faults, of_counts, of_failures, of_inaccuracies, on_no_results,
};
pub use fields::{hidden_field, missing_outer_name, unexpected_field};
pub use late::{on_future_record, on_late_records};
pub use recent::{Fates, Progress, Recent};
pub use shape::{SampleField, fields_of};
pub use sites::has_conditional_values;
use sites::{Sampler, sample_values, sites};
pub use texts::SortedValues;
pub use vanished::{SampledFields, VanishedFields};

pub use streamgauge_common::blindness::InputHealth;

/// Something that probably makes the results of a job differ from what its author wants.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Warning {
    pub kind: WarningKind,
    /// The problem in a few words. It quotes nothing but the declaration, so it may be shown to
    /// users who may not read the source topic.
    pub summary: String,
    /// The summary with its cause and remedy. It may quote source records.
    pub text: String,
    /// True if the warning affects so many records that the job is degraded, whatever its kind.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_frequent: bool,
}

/// The kinds of warnings, the most serious first. In JSON, all kinds of unusable or doubtful values
/// have the documented name `bad_values`, which is read as [`WarningKind::BadValues`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WarningKind {
    /// Source records were gone before the job read them.
    MissedInput,
    RuleError,
    MissingField,
    AllLookupsMissed,
    NumbersAsTexts,
    AllLeftOutByWhere,
    AllLeftOutByHaving,
    /// A job with joins produced no result. Only a dry run reports this.
    NothingJoined,
    /// Some table lookups found no row.
    LookupsMissed,
    /// Numbers were read as times of another unit, or as keys that lose a digit.
    #[serde(rename(serialize = "bad_values"))]
    MisreadValues,
    /// Source values became NULL, or are ambiguous.
    BadValues,
    /// Values in the results could not be computed.
    #[serde(rename(serialize = "bad_values"))]
    FailedResults,
    /// Counter readings drop too often, or by too little, to be explained by restarts.
    #[serde(rename(serialize = "bad_values"))]
    DoubtfulResets,
    /// Results were written, but may differ from their query.
    #[serde(rename(serialize = "bad_values"))]
    InaccurateResults,
    /// Change events refer to rows that the job has not read.
    #[serde(rename(serialize = "bad_values"))]
    UnknownRows,
    /// Rules failed on results that are no longer recent.
    EarlierRuleErrors,
    /// A warning derived from the declarations alone, without any records.
    Declaration,
    /// Any other warning, including a kind that only a newer broker defines.
    #[default]
    #[serde(other)]
    Other,
}

impl WarningKind {
    /// The kinds that make all results doubtful, with their names in JSON and metrics.
    /// [`WarningKind::MissedInput`] is serious too, but has a metric of its own.
    pub const SERIOUS: [(WarningKind, &str); 6] = [
        (WarningKind::RuleError, "rule_error"),
        (WarningKind::MissingField, "missing_field"),
        (WarningKind::AllLookupsMissed, "all_lookups_missed"),
        (WarningKind::NumbersAsTexts, "numbers_as_texts"),
        (WarningKind::AllLeftOutByWhere, "all_left_out_by_where"),
        (WarningKind::AllLeftOutByHaving, "all_left_out_by_having"),
    ];

    pub fn is_serious(self) -> bool {
        self == WarningKind::MissedInput
            || WarningKind::SERIOUS.iter().any(|(kind, _)| *kind == self)
    }
}

impl Warning {
    fn new(kind: WarningKind, summary: String, advice: &str) -> Warning {
        let text = match advice {
            "" => summary.clone(),
            advice => format!("{summary}; {advice}"),
        };
        Warning {
            kind,
            summary,
            text,
            is_frequent: false,
        }
    }

    pub fn of_declaration(text: String) -> Warning {
        Warning::new(WarningKind::Declaration, text, "")
    }
}

/// Converts a warning to a message, whose hint is the part of the text after the summary.
pub fn message_of(warning: &Warning) -> Message {
    let message = Message::warning(&warning.text);
    let advice = warning
        .text
        .strip_prefix(&warning.summary)
        .and_then(|it| it.strip_prefix("; "));
    match advice.filter(|_| message.help.is_none()) {
        Some(advice) => Message::warning(with_help(&warning.summary, advice)),
        None => message,
    }
}

/// The warnings that follow from the source records. This decodes the samples again, so call it
/// about once a second at most.
pub fn of_records(plan: &Plan, counters: &CombinerCounters) -> Vec<Warning> {
    let observed = &counters.observed;
    if plan.rules.is_some() {
        let samples = observed.samples.iter();
        let results = samples.filter_map(|it| plan.decoder.to_json(it.value.as_deref()?).ok());
        return of_results(plan, results);
    }
    let mut warnings = fields::missing(plan, observed);
    warnings.extend(hidden_field(plan, observed));
    warnings.extend(units::in_timestamps(plan, observed));
    warnings.extend(elements::missing(plan, observed));
    warnings.extend(shape_of_source(plan, counters));
    warnings.extend(misread(plan, observed));
    warnings.extend(counts::of_odd_values(observed));
    warnings.extend(filter::all_left_out(plan, counters));
    warnings.extend(dates::in_short_windows(plan, observed));
    warnings.extend(texts::numbers_as_join_keys(plan, observed));
    warnings.extend(
        event_times::misordered(plan, observed).or_else(|| event_times::truncated(plan, observed)),
    );
    warnings.extend(counters::missing_steps(plan));
    warnings.extend(counters::ends_without_time(plan));
    warnings
}

/// The warnings of a job that ran in a single process and produced `results` results.
pub fn of_run(
    plan: &Plan,
    counters: &CombinerCounters,
    merge: &MergeObserved,
    results: u64,
) -> Vec<Warning> {
    let counts = Counts {
        results,
        bad_values: counters.observed.bad_values,
        ..Counts::default()
    };
    let mut warnings = of_records(plan, counters);
    // Drop a filter warning without a hint: a missing field caused it. Only metrics need both.
    warnings.retain(|it| it.kind != WarningKind::AllLeftOutByWhere || it.text != it.summary);
    warnings.extend(of_counts(plan, &counts.with(merge)));
    warnings.extend(of_failures(&counters.observed.failures));
    warnings.extend(of_mixed_series(&counters.observed.failures));
    warnings.extend(of_inaccuracies(&counters.observed.failures));
    warnings.extend(of_change_faults(counters.observed.change_faults));
    warnings
}

/// The warning for a source whose CSV columns or unnested list do not match its declaration.
fn shape_of_source(plan: &Plan, counters: &CombinerCounters) -> Option<Warning> {
    let observed = &counters.observed;
    if counters.bad.contains_key(CSV_HEADER_IN_ANOTHER_ORDER) {
        let summary = "a header line has the columns in another order".to_owned();
        let place = match plan.wording.form {
            Form::Yaml | Form::SqlInYaml => "from.format.csv",
            Form::Query => "--format",
            Form::Script | Form::Statement | Form::ScriptQuery => "CREATE TABLE",
        };
        let advice =
            format!("cells are read by position: list the columns in {place} as the file has them");
        return Some(Warning::new(WarningKind::MissingField, summary, &advice));
    }
    let mut sources = plan.inputs().into_iter().enumerate();
    let (_, (source, _)) = sources.find(|(input, (source, _))| {
        !source.unnest.is_empty() && observed.decoded.get(*input).is_none_or(|rows| *rows == 0)
    })?;
    (observed.skipped > 0).then(|| {
        let summary = format!("no record has an element in `{}`", source.unnest.join("."));
        Warning::new(
            WarningKind::MissingField,
            summary,
            "compare unnest with an example",
        )
    })
}

/// A warning for each rule of an alert topic's plan that fails on one of these JSON results.
pub fn of_results(plan: &Plan, results: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Warning> {
    let Some(rules) = &plan.rules else {
        return Vec::new();
    };
    let mut failures = BTreeMap::new();
    let mut samples = Vec::new();
    for result in results {
        failures.extend(rules.failures(result.as_ref()));
        samples.extend((samples.len() < SAMPLES_MAX).then_some(result));
    }
    let warnings = failures.into_iter().map(|(alert, cause)| {
        let advice = format!(
            "{cause}. The rule treats such a result as no data: correct the rule, or convert the \
             column with try_cast in the declaration of '{}'",
            plan.source.topic
        );
        Warning::new(WarningKind::RuleError, rule_error_summary(alert), &advice)
    });
    let mut warnings = Vec::from_iter(warnings);
    let sample = |node: &Node| {
        let expression = Expression::of_node(node.clone());
        let values = samples
            .iter()
            .filter_map(|it| rules.evaluate(&expression, it.as_ref()));
        Vec::from_iter(values.filter(|value| !value.is_null()))
    };
    for rule in rules.iter() {
        for expression in rule.expressions() {
            let found = in_expression(&rule.alert, expression, &sample);
            add_new(&mut warnings, found);
        }
    }
    warnings
}

/// A warning for each expression that orders or interprets sample values in a way that its author
/// probably does not expect.
fn misread(plan: &Plan, observed: &Observed) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for site in sites(plan) {
        let of_rows = |node: &Node| sample_values(plan, observed, site.place, node);
        let of_derived = |node: &Node| site.source_of(node).map(of_rows).unwrap_or_default();
        for (name, ordered) in &site.ordered {
            let operands = [ordered.node.as_written()];
            let old = || texts::in_old_order(plan, name, operands[0], &of_rows);
            let skips_missing = site.extremes.contains(name) && !plan.has_level_34_state;
            let competing = |node: &Node| {
                let values = of_rows(node).into_iter();
                Vec::from_iter(values.filter(|it| !skips_missing || !it.is_missing()))
            };
            add_new(
                &mut warnings,
                texts::ordered(name, &operands, &competing).or_else(old),
            );
        }
        for (name, it) in &site.expressions {
            add_new(&mut warnings, in_expression(name, it, &of_rows));
        }
        for (name, it) in &site.derived {
            add_new(&mut warnings, in_expression(name, it, &of_derived));
        }
    }
    add_new(&mut warnings, keys::misread(plan, observed));
    add_new(&mut warnings, texts::times_as_keys(plan, observed));
    warnings
}

fn in_expression(name: &str, whole: &Expression, sample: Sampler<'_>) -> Vec<Warning> {
    let mut warnings = Vec::new();
    whole.node.visit(&mut |node| {
        warnings.extend(texts::in_node(name, node, sample));
        warnings.extend(units::in_date(name, node, sample));
        warnings.extend(units::in_node(name, node, sample));
    });
    warnings
}

fn add_new(warnings: &mut Vec<Warning>, found: impl IntoIterator<Item = Warning>) {
    for warning in found {
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
}

/// A warning for each rule of an alert topic's plan that does not fit its source.
pub fn of_skipped_rules(plan: &Plan) -> Vec<Warning> {
    let skipped = plan.rules.iter().flat_map(|rules| rules.skipped());
    let warnings = skipped.map(|(alert, cause)| {
        let advice = format!(
            "{cause}. Adapt the rule to the results of '{}'",
            plan.source.topic
        );
        Warning::new(WarningKind::RuleError, rule_error_summary(alert), &advice)
    });
    warnings.collect()
}

/// The rules that fail on each of the last three sampled results; `None` if there are fewer.
pub fn failing_rules(plan: &Plan, counters: &CombinerCounters) -> Option<Vec<String>> {
    const SAMPLES: usize = Cause::FailingRule.threshold().failures as usize;
    let rules = plan.rules.as_ref()?;
    let samples = counters.observed.samples.iter().rev();
    let results = samples.filter_map(|it| plan.decoder.to_json(it.value.as_deref()?).ok());
    let failures = Vec::from_iter(results.take(SAMPLES).map(|it| rules.failures(it.as_ref())));
    let fails = |alert: &str| {
        failures
            .iter()
            .all(|of_one| of_one.iter().any(|it| it.0 == alert))
    };
    let failing = rules.iter().filter(|rule| fails(&rule.title));
    (failures.len() == SAMPLES).then(|| failing.map(|rule| rule.title.clone()).collect())
}

/// The field that the named column or clause of a query reads, if it reads exactly one.
pub fn sole_field_of(plan: &Plan, part: &str) -> Option<String> {
    let (sites, mut names) = (sites(plan), Vec::new());
    let named = sites.iter().flat_map(|site| &site.expressions);
    let named = named.filter(|(name, _)| *name == part).map(|(_, it)| *it);
    let time = match &plan.event_time {
        EventTime::Field { expression, .. } if part == "time" => Some(expression),
        _ => None,
    };
    for expression in named.chain(time) {
        expression.node.visit(&mut |node| {
            if let Node::Field { name, .. } = node {
                names.push(name.to_string());
            }
        });
    }
    names.dedup();
    names.pop().filter(|_| names.is_empty())
}

/// The [`Warning::summary`] for a rule that cannot be evaluated.
pub fn rule_error_summary(alert: &str) -> String {
    format!("rule {alert} cannot be evaluated")
}

/// The sample records of one input, as JSON. Those that cannot be decoded are left out.
fn samples_as_json(plan: &Plan, observed: &Observed, input: usize) -> Vec<serde_json::Value> {
    let samples = observed.samples.iter();
    let samples = samples.filter(|sample| sample.input() == input);
    samples.filter_map(|it| sample_as_json(plan, it)).collect()
}

fn sample_as_json(plan: &Plan, sample: &Sample) -> Option<serde_json::Value> {
    value_as_json(
        plan.decoders().get(sample.input())?,
        &plan.value_of(sample)?,
    )
}

fn value_as_json(decoder: &Decoder, value: &[u8]) -> Option<serde_json::Value> {
    let json = decoder.to_json(value).ok();
    let json = repaired(json.as_deref().map_or(value, str::as_bytes))?;
    serde_json::from_str(&json).ok()
}

#[cfg(test)]
test_scale::before_tests!(streamgauge_common::testing::enable);
