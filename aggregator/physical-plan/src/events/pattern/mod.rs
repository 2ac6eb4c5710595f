//! A compiled pattern, and the output records of its matches. `matcher.rs` finds the matches.

mod matcher;
mod registers;

use streamgauge_common::bounds::check_row;
use streamgauge_formats::decode::{Counter, Row};
use streamgauge_formats::encode::ColumnType;
use streamgauge_formats::source::BadValues;
use streamgauge_logical_plan::declaration::{self, AfterMatch, Quantifier, STEPS_MAX};
use streamgauge_logical_plan::expression::{
    Expression, MatchExpression, Register, RegisterKind, Scalar,
};
use streamgauge_logical_plan::logical::Match;

use super::selection::write_object;
use super::tuple::JsonObject;
use super::{FlowCompiler, Written, failed_in};
use crate::plan::formats::column_type_of;
pub use matcher::{Found, Matcher};
use registers::Registers;

#[derive(Debug)]
pub struct Pattern {
    pub by: Vec<(String, Expression)>,
    steps: Vec<Step>,
    registers: Vec<Register>,
    pub within_ms: Option<i64>,
    is_strict: bool,
    after_match: AfterMatch<usize>,
    partial_matches_max: usize,
    value: Vec<(String, MatchExpression)>,
    /// The columns of the result key. Empty if the columns of `by` are the key.
    key: Vec<(String, MatchExpression)>,
    nulls_bad_values: bool,
    /// Counts the values in the columns of matches that `bad_values: null` has made NULL.
    pub bad_values: Counter,
}

#[derive(Debug)]
struct Step {
    name: String,
    condition: MatchExpression,
    /// True if the condition reads only the current event, so all partial matches share its result.
    is_about_event: bool,
    /// `None` for a `not` step, whose event must not occur.
    quantifier: Option<Quantifier>,
}

impl Pattern {
    pub fn registers(&self) -> &[Register] {
        &self.registers
    }

    /// The step conditions and output columns with their names. Their field slots index registers.
    pub fn expressions(&self) -> impl Iterator<Item = (&str, &Expression)> {
        let conditions = self.steps.iter().map(|it| (&it.name, &it.condition));
        let all = conditions.chain(self.value.iter().map(|(name, it)| (name, it)));
        all.map(|(name, it)| (name.as_str(), &it.expression))
    }

    pub fn compile(found: &Match, compiler: &mut FlowCompiler<'_>) -> Pattern {
        let declared = &found.pattern;
        let declaration::Pattern {
            place,
            sequence,
            within_ms,
            is_strict,
            partial_matches_max,
            ..
        } = declared;
        if let Some((field, reason)) = why_not(declared, compiler) {
            compiler.refuse(place, field, reason);
        }
        compiler.lines.push(format!(
            "pattern {within_ms:?} {is_strict} {:?} {partial_matches_max}",
            declared.after_match
        ));
        let by = compiler.record_columns(&found.by, "pattern.by");
        let names = sequence.iter().map(|step| step.name.clone());
        compiler.projection.naming.steps = names.collect();
        let mut registers = Vec::new();
        let steps = sequence
            .iter()
            .zip(&found.conditions)
            .take(STEPS_MAX)
            .enumerate();
        let steps = steps
            .filter_map(|(at, step)| Step::compile(at, step, &mut registers, compiler))
            .collect();
        // A nested query takes its key from its last projection, not from the pattern.
        let job = compiler.declaration;
        let key = if job.tree.is_none() {
            compiler.key_columns()
        } else {
            Vec::new()
        };
        let select = if found.columns.is_empty() {
            found.default_columns()
        } else {
            found.columns.clone()
        };
        let [value, key] = [(select, "select"), (key, "key")].map(|(columns, field)| {
            compiler.columns(
                &columns,
                field,
                |measure, projection| measure.compile_over_match(None, projection, &mut registers),
                |compiled| compiled.expression.text(),
            )
        });
        let mut step_named = |name: &String| {
            let found = sequence
                .iter()
                .position(|step| step.name == *name && step.quantifier.is_some());
            found.unwrap_or_else(|| {
                compiler.refuse(
                    place,
                    "pattern.after_match",
                    format!("no step '{name}' takes events"),
                );
                0
            })
        };
        let after_match = match &declared.after_match {
            AfterMatch::PastLast => AfterMatch::PastLast,
            AfterMatch::ToNext => AfterMatch::ToNext,
            AfterMatch::ToFirst(name) => AfterMatch::ToFirst(step_named(name)),
            AfterMatch::ToLast(name) => AfterMatch::ToLast(step_named(name)),
        };
        Pattern {
            by,
            steps,
            registers,
            within_ms: *within_ms,
            is_strict: *is_strict,
            after_match,
            partial_matches_max: *partial_matches_max,
            value,
            key,
            nulls_bad_values: job.from.bad_values == BadValues::Null
                || job
                    .join
                    .iter()
                    .any(|it| it.source.bad_values == BadValues::Null),
            bad_values: Counter::default(),
        }
    }

    pub fn has_own_key(&self) -> bool {
        !self.key.is_empty()
    }

    pub fn columns(&self) -> Vec<(String, ColumnType)> {
        let type_of = |expression: &Expression| match expression
            .field_slot()
            .map(|at| self.registers[at].kind)
        {
            Some(RegisterKind::Aggregate(function)) => ColumnType::of_aggregate(function),
            _ => column_type_of(expression),
        };
        let columns = self.value.iter();
        columns
            .map(|(name, column)| (name.clone(), type_of(&column.expression)))
            .collect()
    }

    /// The columns of `by` as a JSON object. For `text_of`, see [`write_object`].
    pub fn key_of<'t>(
        &self,
        row: &Row<'_>,
        text_of: impl Fn(usize) -> Option<&'t str>,
    ) -> Result<Vec<u8>, String> {
        let mut json = String::with_capacity(64);
        write_object(&self.by, row, text_of, &mut json)?;
        Ok(json.into_bytes())
    }

    /// Builds the output record of a match found among the events of `key`.
    pub fn write(&self, key: &[u8], found: &Found) -> Result<Written, String> {
        let key = match self.has_own_key() {
            true => self.object(&self.key, &found.registers)?,
            false => key.to_vec(),
        };
        Ok(Written {
            key: Some(key),
            value: self.object(&self.value, &found.registers)?,
            headers: Vec::new(),
            timestamp: found.time,
        })
    }

    fn object(
        &self,
        members: &[(String, MatchExpression)],
        registers: &Registers,
    ) -> Result<Vec<u8>, String> {
        let mut object = JsonObject::new();
        for (name, member) in members {
            let out = object.member(name);
            match member
                .expression
                .field_slot()
                .and_then(|slot| registers.accumulator(slot))
            {
                // Write a bare aggregate from its accumulator: only this path can write lists.
                Some(accumulator) => accumulator.write_json(out),
                None => {
                    let mut row = registers.row(&self.registers, &member.registers);
                    row.bad_values_are_null = self.nulls_bad_values;
                    member
                        .expression
                        .look(&row, |value| value.write_json(out))
                        .map_err(failed_in(name))?;
                    self.bad_values.add(row.bad_values.get());
                }
            }
            check_row(out.len())?;
        }
        Ok(object.finish())
    }
}

impl Step {
    fn compile(
        at: usize,
        (declared, condition): (&declaration::Step, &Scalar),
        registers: &mut Vec<Register>,
        compiler: &mut FlowCompiler<'_>,
    ) -> Option<Step> {
        let declaration::Step {
            name, quantifier, ..
        } = declared;
        let compiled = condition
            .compile_over_match(Some(at), compiler.projection, registers)
            .and_then(|compiled| compiled.expression.must_be_condition().map(|()| compiled));
        let condition = compiler.take(condition, &format!("pattern.sequence.{name}"), compiled)?;
        compiler.lines.push(format!(
            "pattern {name} {quantifier:?} {}",
            condition.expression.text()
        ));
        let mut used = condition.registers.iter();
        Some(Step {
            name: name.clone(),
            is_about_event: used.all(|at| registers[*at].kind == RegisterKind::Current),
            condition,
            quantifier: *quantifier,
        })
    }
}

/// Validates a pattern. Returns the offending field and the reason if it is invalid.
fn why_not(
    declared: &declaration::Pattern,
    compiler: &FlowCompiler<'_>,
) -> Option<(&'static str, String)> {
    let steps = &declared.sequence;
    let of_sequence = |reason: String| Some(("pattern.sequence", reason));
    if steps.len() > STEPS_MAX {
        return of_sequence(format!("has more than {STEPS_MAX} steps"));
    }
    for (at, step) in steps.iter().enumerate() {
        let inputs = compiler
            .projection
            .naming
            .inputs
            .iter()
            .map(|input| &input.name);
        let mut taken = steps[..at].iter().map(|step| &step.name).chain(inputs);
        if taken.any(|name| *name == step.name) {
            return of_sequence(format!("the name '{}' is used twice", step.name));
        }
    }
    let mut leading = steps.iter().map_while(|step| step.quantifier);
    if !leading.any(|quantifier| quantifier.min > 0) {
        return of_sequence("needs a step that must occur, and before any 'not'".to_owned());
    }
    let waits = steps.len() > 1
        || steps
            .iter()
            .any(|step| step.quantifier.is_some_and(|times| times.max > 1));
    let has_absence = steps.iter().any(|step| step.quantifier.is_none());
    if declared.within_ms.is_none() && (has_absence || waits && !declared.is_strict) {
        return Some((
            "pattern.within",
            "is missing; without it, a partial match would wait forever".to_owned(),
        ));
    }
    None
}

mod signature {
    use crate::canonical::canonical;

    canonical! { struct super::Pattern {
        by, steps, registers, within_ms, is_strict, after_match, value, key, nulls_bad_values,
    } }
    canonical! { struct super::Step { name, condition, is_about_event, quantifier } }
}
