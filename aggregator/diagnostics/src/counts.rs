//! The warnings that follow from a job's counters alone.

use streamgauge_common::fault::Fault;
use streamgauge_common::share::Share;
use streamgauge_formats::decode::NOT_FINITE;
use streamgauge_logical_plan::expression::{GAVE_NULL, TIME_AS_NUMBER};
use streamgauge_physical_plan::failures::Inaccuracy;
use streamgauge_physical_plan::observed::{Observed, Place};
use streamgauge_physical_plan::plan::{Form, Plan};
use streamgauge_physical_plan::tree::Kind;
use streamgauge_stream::merge::{ChangeFaults, Failures, MergeObserved};

use crate::sites::{Site, sites};
use crate::{Warning, WarningKind, filter};

const EXPECTED_NULL: &str = "if that is expected, write coalesce(…, NULL) around the conversion";

/// The counters of combine and merge, summed over all partitions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub results: u64,
    pub left_out_by_having: u64,
    pub lookups: u64,
    pub lookup_misses: u64,
    pub bad_values: u64,
    pub rule_errors: u64,
}

impl Counts {
    /// Returns these counts plus the merge counters of one partition.
    pub fn with(self, merge: &MergeObserved) -> Counts {
        Counts {
            results: self.results,
            left_out_by_having: self.left_out_by_having + merge.left_out_by_having,
            lookups: self.lookups + merge.lookups,
            lookup_misses: self.lookup_misses + merge.lookup_misses,
            bad_values: self.bad_values + merge.bad_values,
            rule_errors: self.rule_errors + merge.rule_errors,
        }
    }
}

/// The warnings that follow from the counters. This is cheap.
pub fn of_counts(plan: &Plan, counts: &Counts) -> Vec<Warning> {
    let warnings = [
        on_having(plan, counts),
        on_lookups(plan, counts),
        on_bad_values(plan, counts),
        on_rules(plan, counts),
    ];
    warnings.into_iter().flatten().collect()
}

fn remedy(example: &str) -> &'static str {
    match example {
        _ if example.ends_with(NOT_FINITE) => "",
        _ if example.contains(Fault::DigitsWithComma.text()) => {
            "if it is a decimal comma, write replace(x, ',', '.'); if it separates thousands, \
             replace(x, ',', '')"
        }
        _ if example.contains(Fault::DigitsWithUnit.text()) => {
            "if all have one unit, write regexp_extract(x, '[-0-9.]+', 0)"
        }
        _ if example.starts_with(Fault::CsvCell.text())
            || example.starts_with(Fault::RegexGroup.text()) =>
        {
            "if that is expected, set from.bad_values: null"
        }
        _ if example.ends_with(GAVE_NULL) => EXPECTED_NULL,
        _ if example.contains(Fault::DivisionByZero.text()) => {
            "if NULL is meant, divide by NULLIF(x, 0)"
        }
        // These error messages already contain a hint.
        _ if example.contains("the histogram") || example.contains("many histograms") => "",
        _ if example.contains("too many values") => "give ARRAY_AGG a limit, or use smaller groups",
        _ if example.contains("-: needs a number") => TIME_AS_NUMBER,
        _ if example.contains(Fault::NotANumber.text()) => {
            "if that is expected, write coalesce(try_cast(… as double), NULL)"
        }
        _ => "correct the expression; coalesce(TRY_CAST(…), NULL) gives NULL without a warning",
    }
}

/// The warning for values in the results that could not be computed.
pub fn of_failures(failures: &Failures) -> Option<Warning> {
    let example = failures.example();
    let remedy = remedy(example);
    (failures.count() > 0).then(|| {
        let values = count_text(failures.count(), "value");
        let summary = format!("{values} in the results could not be computed, and became NULL");
        Warning::new(
            WarningKind::FailedResults,
            summary,
            format!("for example {example}; {remedy}").trim_end_matches("; "),
        )
    })
}

/// The warnings for results that were written, but may differ from their query.
pub fn of_inaccuracies(failures: &Failures) -> Vec<Warning> {
    let kinds = [
        (
            Inaccuracy::TruncatedArray,
            "result",
            "had an array that was truncated at 256 KiB",
            "lower the aggregate's limit, or collect shorter values",
        ),
        (
            Inaccuracy::RepeatedInsert,
            "insert",
            "without a key had the values and the log position of an earlier one",
            "both count, which is wrong unless the table has equal rows: give it a primary key",
        ),
        (
            Inaccuracy::MissedFirstReading,
            "result",
            "left out the first reading of a counter that appeared after older ones",
            "if it began at zero or has a changed label, the increase is too low: let the sender \
             report that zero, or give increase a start, or histogram_increase its sparse_labels",
        ),
        (
            Inaccuracy::Estimate,
            "result",
            "had an estimated quantile or fraction",
            "it depends on observations above a histogram's last bound, so a quantile may be far \
             too low: give the sender higher buckets",
        ),
    ];
    let warnings = kinds
        .into_iter()
        .filter_map(|(kind, noun, summary, advice)| {
            let count = Some(failures.inaccuracies(kind)).filter(|it| *it > 0)?;
            let summary = format!("{} {summary}", count_text(count, noun));
            Some(Warning::new(
                WarningKind::InaccurateResults,
                summary,
                advice,
            ))
        });
    warnings.collect()
}

/// The warnings for source values that failed to convert, and for ambiguous local times.
pub(crate) fn of_odd_values(observed: &Observed) -> impl Iterator<Item = Warning> {
    let (failed, times) = (&observed.unconverted, observed.repeated_times);
    let unconverted = (failed.count() > 0).then(|| {
        let values = count_text(failed.count(), "value");
        let summary = format!("{values} could not be converted, and became NULL");
        let advice = format!(
            "for example {}; {}",
            failed.example(),
            remedy(failed.example())
        );
        let rows: u64 = observed.decoded.iter().sum();
        let share = Share::new(failed.count().min(rows), rows);
        Warning {
            is_frequent: share.is_some_and(|it| !it.is_minor()),
            ..Warning::new(
                WarningKind::BadValues,
                summary,
                advice.trim_end_matches("; "),
            )
        }
    });
    let repeated = (times > 0).then(|| {
        let times = count_text(times, "local time");
        Warning::new(
            WarningKind::BadValues,
            format!("{times} fell into the hour that the clocks repeat"),
            "both hours count as the first: send times with an offset, or load the file with \
             streamgauge import, which goes by the order of the rows",
        )
    });
    unconverted.into_iter().chain(repeated)
}

/// The warnings for change events that refer to rows which the job has not read.
pub fn of_change_faults(faults: ChangeFaults) -> Vec<Warning> {
    let warning = |count, noun, summary, advice| {
        let summary = format!("{} {summary}", count_text(count, noun));
        (count > 0).then(|| Warning::new(WarningKind::UnknownRows, summary, advice))
    };
    let unmatched = warning(
        faults.unmatched,
        "delete",
        "matched no row",
        "the same goes for a MongoDB update without its document. If the topic lacks the start of \
         the table, let the connector take a snapshot. If its records have no key, give them one, \
         declare a PRIMARY KEY, or send the whole old row (REPLICA IDENTITY FULL)",
    );
    let incomplete = warning(
        faults.incomplete,
        "row",
        "had Debezium's placeholder for a value that no earlier event has, which became NULL",
        "let the connector take a snapshot, or set REPLICA IDENTITY FULL",
    );
    unmatched.into_iter().chain(incomplete).collect()
}

/// The warning for a job with joins that has read all its records without a result, if no counter
/// explains that. Not for a running job, whose matching records may still arrive.
pub fn on_no_results(plan: &Plan) -> Option<Warning> {
    let mut nodes = plan.tree.iter().flat_map(|tree| &tree.nodes);
    let has_joins = nodes.any(|node| matches!(node.kind, Kind::Join(_)))
        || plan.flow.as_ref().is_some_and(|it| !it.joins.is_empty());
    if !has_joins {
        return None;
    }
    let filters = |site: &Site<'_>| {
        matches!(site.place, Place::Node(_)) && site.expressions.iter().any(|it| it.0 == "where")
    };
    let filter = match sites(plan).iter().any(filters) {
        true => ", or where left out all joined records",
        false => "",
    };
    Some(Warning::new(
        WarningKind::NothingJoined,
        format!("no record found a partner{filter}"),
        match plan.wording.form {
            Form::Yaml => "compare the join's `on` and `within` with the records",
            _ => "compare the join's `ON` with the records",
        },
    ))
}

/// Formats a count with its noun, such as `1 result` or `2 results`.
pub fn count_text(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn on_having(plan: &Plan, counts: &Counts) -> Option<Warning> {
    if counts.left_out_by_having == 0 || counts.results > 0 {
        return None;
    }
    let nodes = plan.tree.as_ref().map(|tree| tree.last_aggregation());
    let mut conditions = Vec::new();
    for site in sites(plan) {
        match (&nodes, site.place) {
            (None, _) => conditions.extend(site.having),
            (Some(nodes), Place::Node(at)) if nodes.contains(&at) => {
                conditions.extend(site.having.into_iter().chain(site.conditions));
            }
            _ => {}
        }
    }
    filter::on_results(counts.left_out_by_having, plan.result_filter(), &conditions)
}

fn on_lookups(plan: &Plan, counts: &Counts) -> Option<Warning> {
    let (misses, lookups) = (counts.lookup_misses, counts.lookups);
    if misses == 0 {
        return None;
    }
    let summary = format!("{misses} of {} missed", count_text(lookups, "table lookup"));
    if misses < lookups {
        return Some(Warning::new(WarningKind::LookupsMissed, summary, ""));
    }
    let inputs = plan.event_inputs().into_iter().flatten();
    let tables = inputs.filter(|input| input.is_table);
    let tables: Vec<&str> = tables.map(|input| &*input.source.topic).collect();
    let setting = match plan.is_declared_in_yaml() {
        true => "the join's key_format",
        false => "'key.format' in CREATE TABLE",
    };
    let advice = format!(
        "compare the join's `on` with the keys in '{}'. If these are not plain text, declare \
         their encoding as {setting}. A row is found only from its own time on",
        tables.join("', '")
    );
    Some(Warning::new(
        WarningKind::AllLookupsMissed,
        summary,
        &advice,
    ))
}

fn on_bad_values(plan: &Plan, counts: &Counts) -> Option<Warning> {
    let setting = match plan.is_declared_in_yaml() {
        true => "bad_values",
        false => "ignore-parse-errors",
    };
    (counts.bad_values > 0).then(|| {
        let values = count_text(counts.bad_values, "value");
        let summary = format!("{values} of the wrong type made NULL by {setting}");
        Warning::new(WarningKind::BadValues, summary, "")
    })
}

fn on_rules(plan: &Plan, counts: &Counts) -> Option<Warning> {
    let mut rules = plan.rules.iter();
    let advice = match rules.any(|rules| rules.source().has_simultaneous_rows()) {
        true => {
            "streamgauge alert test names the rule and the cause; if it names none, a key had \
             more than 10,000 rows or 256 KiB at one time, so filter or aggregate them in the job"
        }
        false => "streamgauge alert test names the rule and the cause",
    };
    (counts.rule_errors > 0).then(|| {
        let results = count_text(counts.rule_errors, "result");
        Warning::new(
            WarningKind::EarlierRuleErrors,
            format!("a rule could not be evaluated on {results}"),
            advice,
        )
    })
}
