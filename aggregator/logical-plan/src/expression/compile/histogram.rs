//! Compiles the calls of `histogram_increase` and `histogram_merge`.

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_common::expr::{Argument, ColumnName, Expr, FunctionCall, Name};
use streamgauge_common::message::not_in_legacy_state;
use streamgauge_common::value::Value;

use super::aggregate::{AggregateCall, expressions};
use super::call::plain_arguments;
use super::counter::split_named;
use super::{CompileError, Compiler, NULL, refuse};
use crate::expression::function::{Call, POINT_FIELDS, Parameter};
use crate::expression::{Node, StaticType};

impl Compiler<'_, '_> {
    /// Compiles a histogram aggregate. `usage` is shown in the error for wrong arguments.
    pub(super) fn histogram(
        &mut self,
        parsed: &Expr,
        call: &FunctionCall,
        (name, usage): (&str, &str),
        function: AggregateFunction,
    ) -> Result<AggregateCall, CompileError> {
        if self.has_legacy_state() {
            return Err(refuse(parsed, not_in_legacy_state(name)));
        }
        let misuse = || refuse(parsed, format!("{name} is written {usage}"));
        let (arguments, labels) = match function.is_counter() {
            true => split_named(call, parsed, ["replica_labels", "sparse_labels"])?,
            false => (plain_arguments(call, parsed)?, [None; 2]),
        };
        let (first, rest) = arguments.split_first().ok_or_else(misuse)?;
        let names = Vec::from_iter(expressions(rest));
        if call.is_distinct() || names.len() < rest.len() {
            return Err(misuse());
        }
        let fields = match first {
            Argument::Value(object) if function.is_counter() || rest.is_empty() => {
                vec![self.operand(object, Parameter::Json, name, 1)?]
            }
            Argument::Star(table) if function.is_counter() => self.point_fields(parsed, table)?,
            _ => return Err(misuse()),
        };
        let filter = call.filter.as_ref();
        let filter = filter.map(|it| self.typed(it, StaticType::Boolean, "FILTER", 1));
        let mut filter = filter.transpose()?;
        let point = match labels {
            _ if !function.is_counter() => Call::delta_histogram(fields),
            [None, None] => Call::histogram_point(fields),
            [replica, sparse] => {
                // With `sparse_labels`, pass FILTER as a flag instead of dropping points, since
                // excluded points still show which series a scrape lacked.
                let filter = filter.take_if(|_| sparse.is_some());
                let one = Node::Literal(Value::Int(1));
                let passes = self.filtered(&filter, one, StaticType::Number, parsed).node;
                let options = vec![label_list(replica)?, label_list(sparse)?, passes];
                Call::histogram_point_with_labels([options, fields].concat())
            }
        };
        Ok(AggregateCall {
            function,
            argument: Some(self.filtered(&filter, point, StaticType::Unknown, parsed)),
            by: match first {
                // Do not use the record key as the series: a point identifies its own series, and
                // each of its `le` samples has a different key.
                Argument::Star(_) if names.is_empty() => self.unnamed_series(),
                _ if function.is_counter() => self.series(parsed, &names, [None; 2])?,
                _ => None,
            },
            text: parsed.to_string().replacen(&call.name, name, 1),
        })
    }

    /// Compiles the fields of a histogram point for `*`. Fields that a table with fixed columns
    /// lacks are NULL, except `attributes`, which is required to distinguish the series.
    fn point_fields(&mut self, call: &Expr, table: &[Name]) -> Result<Vec<Node>, CompileError> {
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
        fields.collect()
    }
}

/// Validates a label list argument, and returns it as a literal, which is empty if it is omitted.
fn label_list(argument: Option<&Expr>) -> Result<Node, CompileError> {
    let is_label = |label: &str| {
        let name = label.strip_suffix('*').unwrap_or(label);
        !name.is_empty() && !name.contains(['*', '%', '|', ' '])
    };
    let list = argument.map_or(Ok(""), |argument| {
        let list = argument.as_text();
        let list = list.filter(|it| it.split(',').map(str::trim).all(is_label));
        list.ok_or_else(|| refuse(argument, "labels are listed in one string: 'name, prefix*'"))
    });
    Ok(Node::Literal(Value::String(list?.to_owned().into())))
}
