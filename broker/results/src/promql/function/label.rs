//! Functions that change labels.

use super::Parameter::{self, Label, Labels, Pattern, Vector};
use super::{Arguments, Function};
use crate::promql::PromqlError;
use crate::promql::value::{Operand, label, merged, set_label};

const TEXT: Parameter = Parameter::String;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::whole(
        "label_replace",
        &[Vector, Label, TEXT, TEXT, Pattern],
        replace,
    ),
    Function::whole("label_join", &[Vector, Label, TEXT, Labels], join),
];

fn replace(mut arguments: Arguments<'_>) -> Result<Operand, PromqlError> {
    let mut vector = std::mem::take(&mut arguments.vector);
    let [target, replacement, source] = [0, 1, 2].map(|position| arguments.string(position));
    let references = replacement.matches('$').count();
    let budget = arguments.budget;
    for series in &mut vector {
        budget.check_cancelled()?;
        let text = label(&series.labels, source);
        let found = arguments
            .pattern
            .and_then(|it| Some((it, it.captures_at(text, 0)?)));
        let Some((regex, groups)) = found else {
            continue;
        };
        budget.check_label_bytes(references.saturating_mul(text.len()))?;
        let mut value = String::new();
        regex.expand(&groups, replacement, &mut value);
        budget.add_label(target, &value)?;
        set_label(&mut series.labels, target, value);
    }
    Ok(Operand::Vector(merged(vector)?))
}

fn join(mut arguments: Arguments<'_>) -> Result<Operand, PromqlError> {
    let mut vector = std::mem::take(&mut arguments.vector);
    let (target, separator) = (arguments.string(0), arguments.string(1));
    let budget = arguments.budget;
    for series in &mut vector {
        budget.check_cancelled()?;
        let sources = arguments.strings.iter().skip(2);
        let parts = Vec::from_iter(sources.map(|source| label(&series.labels, source)));
        budget.check_label_bytes(parts.iter().map(|part| part.len() + separator.len()).sum())?;
        let value = parts.join(separator);
        budget.add_label(target, &value)?;
        set_label(&mut series.labels, target, value);
    }
    Ok(Operand::Vector(merged(vector)?))
}
