//! Finds the fields that a job's records nearly always had and now all lack, as after a rename.
//!
//! Only the sample records are checked, so aggregation is not slowed down. If a field returns, its
//! absence stays in its history, so that it then counts as optional.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::OnceLock;

use streamgauge_common::blindness::{Cause, Streak};
use streamgauge_formats::decode::{Field, path_text};
use streamgauge_logical_plan::logical::names_in;
use streamgauge_physical_plan::observed::Sample;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_stream::combine::CombinerCounters;

use crate::fields::{listing, paths};
use crate::{InputHealth, SampleField, Warning, WarningKind, fields_of, sample_as_json};

/// A field that is used with one of these is expected to be absent at times, and is not watched.
const NULL_TESTS: [&str; 4] = ["COALESCE(", "IFNULL(", "IS NULL", "IS NOT NULL"];

/// Which of a job's fields its sample records have.
#[derive(Debug, Default)]
pub struct SampledFields {
    inputs: Vec<Input>,
    records: u64,
    filtered: u64,
}

#[derive(Debug, Default)]
struct Input {
    decoded: u64,
    /// Each watched field as written in the declaration, and whether `where` reads it.
    fields: Vec<(String, bool)>,
    /// For each sample, oldest first: a hash of the record, and whether it has each of `fields`.
    samples: Vec<(u64, Vec<bool>)>,
    /// The fields of the newest sample, if it lacks a watched one.
    newest: Vec<SampleField>,
    /// The hint that lists the fields in `newest`, built when a warning first needs it.
    listing: OnceLock<String>,
}

impl SampledFields {
    /// Decodes the samples again to check their fields, so call it at most about once a second.
    pub fn new(plan: &Plan, counters: &CombinerCounters) -> SampledFields {
        // Watch nothing in a job that reads results, where a NULL column is an ordinary value.
        if plan.rules.is_some() || plan.latest.is_some() {
            return SampledFields::default();
        }
        let (observed, sql) = (&counters.observed, crate::sites::sql_of(plan));
        let mut inputs = Vec::new();
        let sources = plan.inputs().into_iter().zip(plan.decoders());
        for (at, ((source, time), decoder)) in sources.enumerate() {
            let mut input = Input {
                decoded: observed.decoded.get(at).copied().unwrap_or(0),
                ..Input::default()
            };
            let mut slots = Vec::new();
            // Skip tables, which have no `time`: their latest changes do not represent all rows.
            let is_needed = |path| time.is_some() && !plan.is_optional_for_histograms(path);
            for (slot, path) in paths(decoder).filter(|(_, path)| is_needed(path)) {
                let name = &names_in(path).last().unwrap_or_default();
                let uses: Vec<&str> = sql.lines().filter(|line| line.contains(name)).collect();
                let text = uses.concat().to_uppercase();
                if !NULL_TESTS.iter().any(|test| text.contains(*test)) {
                    let is_in_where = uses.iter().any(|line| line.starts_with("where"));
                    input.fields.push((path_text(path), is_in_where));
                    slots.push(slot);
                }
            }
            let mut lacking = None;
            for sample in observed.samples.iter().filter(|it| it.input() == at) {
                // A readable record without the list to unnest has no row, so all fields are
                // absent.
                let lacks_list =
                    || !source.unnest.is_empty() && sample_as_json(plan, sample).is_some();
                let has = presence(plan, sample, &slots);
                let Some(has) = has.or_else(|| lacks_list().then(|| vec![false; slots.len()]))
                else {
                    continue;
                };
                // Skip a record that `where` filters out, since it need not have the other fields.
                let has_where = input
                    .fields
                    .iter()
                    .zip(&has)
                    .all(|((_, is_in_where), has)| *has || !is_in_where);
                if has_where && has.contains(&false) && is_left_out(plan, sample) {
                    continue;
                }
                lacking = has.contains(&false).then_some(sample);
                let mut hasher = DefaultHasher::new();
                sample.value.hash(&mut hasher);
                input.samples.push((hasher.finish(), has));
            }
            let json = lacking.and_then(|sample| sample_as_json(plan, sample));
            input.newest = fields_of(json.as_slice(), &source.unnest.join("."));
            inputs.push(input);
        }
        SampledFields {
            inputs,
            records: counters.records_in,
            filtered: counters.filtered,
        }
    }
}

/// For each slot: whether a row of the sample has a value there. `None` if it has no row.
fn presence(plan: &Plan, sample: &Sample, slots: &[usize]) -> Option<Vec<bool>> {
    let mut found = None;
    plan.visit_rows(sample, |_, row| {
        let found = found.get_or_insert_with(|| vec![false; slots.len()]);
        for (has, slot) in found.iter_mut().zip(slots) {
            *has |= row.fields.get(*slot).is_some_and(Field::has_value);
        }
    });
    found
}

fn is_left_out(plan: &Plan, sample: &Sample) -> bool {
    let scan = plan
        .tree
        .as_ref()
        .and_then(|it| it.scans.get(sample.input()));
    let Some(filter) = scan.and_then(|it| it.filter.as_ref()) else {
        return false;
    };
    let mut passes = false;
    plan.visit_rows(sample, |_, row| {
        passes |= filter.evaluate_predicate(row).unwrap_or(true)
    });
    !passes
}

/// The history of the fields that one declaration names.
#[derive(Debug, Default)]
pub struct VanishedFields {
    before: SampledFields,
    /// The presence history of each field, keyed by input index and field name.
    histories: BTreeMap<(usize, String), Streak>,
}

impl VanishedFields {
    pub fn note(&mut self, sampled: SampledFields, now_ms: i64) {
        let records = sampled.records.saturating_sub(self.before.records);
        let filtered = sampled.filtered.saturating_sub(self.before.filtered);
        // If `where` filtered out all new records, only the fields that it reads can be missing.
        let are_left_out = records > 0 && filtered >= records;
        for (at, input) in sampled.inputs.iter().enumerate() {
            let before = self.before.inputs.get(at);
            if before.is_some_and(|before| before.decoded == input.decoded) {
                continue;
            }
            let known = before.into_iter().flat_map(|before| &before.samples);
            let known: BTreeSet<u64> = known.map(|(hash, _)| *hash).collect();
            for (index, (hash, has)) in input.samples.iter().enumerate() {
                // Skip samples already counted, except the newest: a producer may repeat a record.
                if known.contains(hash) && index + 1 < input.samples.len() {
                    continue;
                }
                for ((field, is_in_where), is_present) in input.fields.iter().zip(has) {
                    if *is_present || *is_in_where || !are_left_out {
                        let history = self.histories.entry((at, field.clone())).or_default();
                        match is_present {
                            true => history.succeed(1),
                            false => history.fail(1, now_ms),
                        }
                    }
                }
            }
        }
        self.before = sampled;
    }

    /// The health of each watched field: `Blind` if it vanished, `Sees` if its last sample has it.
    pub fn input_healths(&self) -> impl Iterator<Item = (&str, InputHealth)> {
        let inputs = self.before.inputs.iter().enumerate();
        inputs.flat_map(move |(at, input)| {
            input.fields.iter().map(move |(field, _)| {
                let history = self.histories.get(&(at, field.clone())).copied();
                (
                    &**field,
                    history
                        .unwrap_or_default()
                        .input_health(Cause::MissingField),
                )
            })
        })
    }

    /// A warning for each field that has vanished, with the number of samples that lack it.
    pub fn warnings(&self) -> impl Iterator<Item = (Warning, u64)> {
        let vanished = self
            .histories
            .iter()
            .filter(|(_, it)| it.is_blind(Cause::MissingField));
        vanished.map(move |((at, field), history)| {
            let summary = format!("recent records lack `{field}`, which earlier ones had");
            let input = self.before.inputs.get(*at);
            let advice = input.map_or("", |it| it.listing.get_or_init(|| listing(&it.newest)));
            let warning = Warning::new(WarningKind::MissingField, summary, advice);
            (warning, history.failures)
        })
    }
}
