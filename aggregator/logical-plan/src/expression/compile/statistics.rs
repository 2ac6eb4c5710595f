//! Compiles the aggregates of two numbers and of bits, and lists with ORDER BY or DISTINCT.

use streamgauge_aggregates::accumulator::multiset::{DESCENDING, NULLS_FIRST};
use streamgauge_aggregates::accumulator::{AggregateFunction, MultisetFunction};
use streamgauge_common::expr::{Argument, Expr, FunctionCall};
use streamgauge_common::value::Value;

use super::aggregate::AggregateCall;
use super::call::plain_arguments;
use super::{CompileError, Compiler, refuse};
use crate::expression::function::{Call, Parameter};
use crate::expression::{Node, StaticType, dialect};

/// The most keys of ORDER BY in an aggregate.
const KEYS_MAX: usize = 16;

/// An aggregate function, its first argument, and its optional second argument.
type Parts = (AggregateFunction, Node, Option<Node>);

impl Compiler<'_, '_> {
    /// Compiles a bivariate or bitwise aggregate, or `listagg` or `array_agg` if `function` is
    /// `None`.
    pub(super) fn statistic(
        &mut self,
        parsed: &Expr,
        call: &FunctionCall,
        name: &str,
        function: Option<AggregateFunction>,
    ) -> Result<AggregateCall, CompileError> {
        let (function, argument, by) = match function {
            Some(function) => self.numbers(parsed, call, name, function)?,
            None => self.sorted_list(parsed, call, name)?,
        };
        let filter = call.filter.as_ref();
        let filter = filter.map(|it| self.typed(it, StaticType::Boolean, "FILTER", 1));
        let filter = filter.transpose()?;
        let filtered = |node| self.filtered(&filter, node, StaticType::Unknown, parsed);
        Ok(AggregateCall {
            function,
            argument: Some(filtered(argument)),
            by: by.map(filtered),
            text: parsed.to_string().replacen(&call.name, name, 1),
        })
    }

    fn numbers(
        &mut self,
        parsed: &Expr,
        call: &FunctionCall,
        name: &str,
        function: AggregateFunction,
    ) -> Result<Parts, CompileError> {
        use Argument::Value as Given;
        let is_pair = function.multiset().is_none();
        match plain_arguments(call, parsed)? {
            _ if call.is_distinct() => Err(refuse(parsed, format!("{name} takes no DISTINCT"))),
            [Given(y), Given(x)] if is_pair => {
                let y = self.typed(y, StaticType::Number, name, 1)?;
                // Negate `x` twice, which converts a text to a number, and fails for other
                // non-numbers.
                let x = Node::Negate(Box::new(self.typed(x, StaticType::Number, name, 1)?));
                Ok((function, y, Some(Node::Negate(Box::new(x)))))
            }
            [Given(bits)] if !is_pair => {
                let zero = dialect::number(0);
                let whole = dialect::call("bitor", parsed, [bits, &zero]);
                Ok((function, self.node(&whole, 1)?.0, None))
            }
            _ => {
                let parameters = if is_pair { "y, x" } else { "x" };
                Err(refuse(
                    parsed,
                    format!("{name} is written {name}({parameters})"),
                ))
            }
        }
    }

    fn sorted_list(
        &mut self,
        parsed: &Expr,
        call: &FunctionCall,
        name: &str,
    ) -> Result<Parts, CompileError> {
        use Argument::Value as Given;
        let (keys, is_distinct, mut unordered) =
            (call.order_keys(), call.is_distinct(), call.clone());
        unordered.clauses.retain(|_| keys.is_empty());
        let arguments = plain_arguments(&unordered, parsed)?;
        let (value, separator) = match (arguments, name == "listagg") {
            ([Given(value)], is_text) => (value, is_text.then_some(",")),
            ([Given(value), Given(separator)], true) => {
                let wrong = || refuse(separator, "the separator must be a string literal");
                (value, Some(separator.as_text().ok_or_else(wrong)?))
            }
            _ => {
                let reason = format!("{name} takes one value with DISTINCT or ORDER BY");
                return Err(refuse(parsed, reason));
            }
        };
        if keys.len() > KEYS_MAX {
            return Err(refuse(
                parsed,
                format!("ORDER BY has more than {KEYS_MAX} keys"),
            ));
        }
        if let Some(key) = keys.iter().find(|key| is_distinct && key.expr != *value) {
            let reason = format!("with DISTINCT, {name} can be ordered only by '{value}'");
            return Err(refuse(&key.expr, reason));
        }
        let (function, element) = match separator {
            Some(separator) => {
                let separator_bytes = u16::try_from(separator.len())
                    .map_err(|_| refuse(parsed, "the separator is too long"))?;
                let prefix = Node::Literal(Value::String(separator.to_owned().into()));
                let function = MultisetFunction::Text {
                    separator_bytes,
                    is_distinct,
                };
                (function, Node::Concat(vec![prefix, self.listed(value)?]))
            }
            None => {
                let element = self.operand(value, Parameter::Element, name, 1)?;
                (MultisetFunction::Array { is_distinct }, element)
            }
        };
        let mut parts = vec![element];
        let keys = keys.iter().map(|key| {
            let is_descending = key.is_descending;
            (&key.expr, is_descending, key.nulls_first)
        });
        let mut keys = Vec::from_iter(keys);
        keys.extend(keys.is_empty().then_some((value, false, None)));
        for (key, is_descending, nulls_first) in keys {
            let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
            let flags = flag(is_descending, DESCENDING)
                | flag(nulls_first.unwrap_or(!is_descending), NULLS_FIRST);
            let mut key = self.operand(key, Parameter::Element, name, 1)?;
            if self.has_own_spelling(&key) {
                key = self.as_time(key);
            }
            parts.extend([Node::Literal(Value::Int(flags.into())), key]);
        }
        Ok((function.function(), Call::sort_entry(parts), None))
    }
}
