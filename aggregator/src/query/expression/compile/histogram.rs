//! Compiles the calls of `histogram_increase` and `histogram_merge`.

use super::aggregate::{AggregateCall, expressions};
use super::call::plain_arguments;
use super::{CompileError, Compiler, NULL, refuse};
use crate::query::expression::function::{Call, POINT_FIELDS, Parameter};
use crate::query::expression::{Node, StaticType};
use crate::types::expr::{Argument, ColumnName, Expr, FunctionCall, Name};
use crate::types::required::Required;
use crate::windowing::accumulator::AggregateFunction;

impl Compiler<'_, '_> {
    /// `usage` is for the error about other arguments.
    pub(super) fn histogram(
        &mut self,
        parsed: &Expr,
        call: &FunctionCall,
        (name, usage): (&str, &str),
        function: AggregateFunction,
    ) -> Result<AggregateCall, CompileError> {
        if self.has_legacy_planner() {
            return Err(refuse(parsed, format!("{name} needs metadata.version 32")));
        }
        self.require(Required::Level32);
        let misuse = || refuse(parsed, format!("{name} is written {usage}"));
        let arguments = plain_arguments(call, parsed)?;
        let (first, rest) = arguments.split_first().ok_or_else(misuse)?;
        let names = Vec::from_iter(expressions(rest));
        if call.is_distinct() || names.len() < rest.len() {
            return Err(misuse());
        }
        let point = match (first, function.is_counter()) {
            (Argument::Value(object), true) => {
                Call::histogram_point(vec![self.operand(object, Parameter::Json, name, 1)?])
            }
            (Argument::Star(table), true) => self.point_of_fields(parsed, table)?,
            (Argument::Value(object), false) if rest.is_empty() => {
                Call::delta_histogram(self.operand(object, Parameter::Json, name, 1)?)
            }
            _ => return Err(misuse()),
        };
        let filter = call.filter.as_ref();
        let filter = filter.map(|it| self.typed(it, StaticType::Boolean, "FILTER", 1));
        let filter = filter.transpose()?;
        Ok(AggregateCall {
            function,
            argument: Some(self.filtered(&filter, point, StaticType::Unknown, parsed)),
            by: match function.is_counter() {
                true => self.series(parsed, &names, None)?,
                false => None,
            },
            text: parsed.to_string().replacen(&call.name, name, 1),
        })
    }

    /// A table with a fixed list of columns needs only those of its kind of histogram. Without the
    /// `attributes`, its series would be mixed up.
    fn point_of_fields(&mut self, call: &Expr, table: &[Name]) -> Result<Node, CompileError> {
        let fields = POINT_FIELDS.into_iter().map(|field| {
            let names = [table, &[Name::quoted(field)]].concat();
            let column = ColumnName::of(&names, call.position()).into();
            let inputs = self.naming().map_or(&[][..], |naming| &naming.inputs);
            let mut inputs = inputs
                .iter()
                .filter(|input| (table.last()).is_none_or(|table| table.value == input.name));
            let is_absent = inputs.clone().count() > 0
                && inputs.all(|it| {
                    it.schema.is_closed && !it.schema.columns.iter().any(|it| it == field)
                });
            match is_absent && field != "attributes" {
                true => Ok(NULL),
                false => self.operand(&column, Parameter::Element, "histogram_increase", 1),
            }
        });
        Ok(Call::histogram_point(fields.collect::<Result<_, _>>()?))
    }
}
