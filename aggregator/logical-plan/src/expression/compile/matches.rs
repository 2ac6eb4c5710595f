//! Compiles expressions over the events of a pattern's match, such as `sum(b.amount) > a.limit`.
//!
//! A match does not store its events. Each reference to them becomes a [`Register`], which is
//! updated with every event of its step. Expressions are evaluated over a row of all registers.

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::{Argument, Expr, FunctionCall};
use streamgauge_formats::decode::Projection;

use super::aggregate::{compile_call, is_aggregate, result_type};
use super::call::plain_arguments;
use super::names::truncated_if;
use super::{CompileError, Compiler, Scope, Typed, refuse};
use crate::expression::declared::aggregate_type;
use crate::expression::{Expression, Node, Scalar, StaticType, is_integer_average};

/// The greatest `n` of `first(x, n)` and `last(x, n)`.
const OFFSET_MAX: usize = 100;

/// A value that a match keeps about its events, such as a step's last value or an aggregate.
#[derive(Clone, Debug)]
pub struct Register {
    /// The step whose events update the register; `None` for all steps.
    pub step: Option<usize>,
    pub kind: RegisterKind,
    /// The expression to evaluate for each event. `None` if only the events' count or time matters.
    pub argument: Option<Expression>,
    /// The second argument of `min_by` and `max_by`.
    pub by: Option<Expression>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RegisterKind {
    /// The value of the event that a condition is testing. It needs no state.
    Current,
    /// `first(x, n)`: the value of the event at offset `n` from the first.
    First(usize),
    /// `last(x, n)`: the value of the event at offset `n` back from the last.
    Last(usize),
    Aggregate(AggregateFunction),
    /// The time of the match's first event.
    Start,
    /// The time of the match's last event.
    End,
}

/// An expression over registers.
#[derive(Clone, Debug)]
pub struct MatchExpression {
    pub expression: Expression,
    /// The positions of the registers that it uses.
    pub registers: Vec<usize>,
}

/// The scope that resolves names to the registers of a match.
pub(super) struct MatchScope<'p> {
    pub projection: &'p mut Projection,
    registers: &'p mut Vec<Register>,
    used: &'p mut Vec<usize>,
    /// The step whose condition is compiled.
    defining: Option<usize>,
}

impl Scalar {
    /// Compiles the condition of the step `defining`, or a result column if that is `None`. The
    /// step names must be in the projection's naming.
    pub fn compile_over_match(
        &self,
        defining: Option<usize>,
        projection: &mut Projection,
        registers: &mut Vec<Register>,
    ) -> Result<MatchExpression, CompileError> {
        let mut used = Vec::new();
        let scope = Scope::Match(MatchScope {
            projection,
            registers,
            used: &mut used,
            defining,
        });
        let expression = Compiler::new(scope).expression(self.tree()?)?;
        Ok(MatchExpression {
            expression,
            registers: used,
        })
    }
}

impl MatchScope<'_> {
    /// Compiles a reference to events into a register read. `None` if `expr` is not such a
    /// reference. A list value is allowed only as the whole expression, at depth 0.
    pub(super) fn reference(
        &mut self,
        expr: &Expr,
        depth: usize,
    ) -> Result<Option<Typed>, CompileError> {
        self.projection.naming.used_steps.clear();
        let bound = |kind| {
            (
                Register {
                    step: None,
                    kind,
                    argument: None,
                    by: None,
                },
                Some(StaticType::String),
            )
        };
        let (register, static_type) = match expr {
            Expr::Column(name) if name.spelling == "match_start" => bound(RegisterKind::Start),
            Expr::Column(name) if name.spelling == "match_end" => bound(RegisterKind::End),
            Expr::Call(call) => {
                match call.name.to_ascii_lowercase().as_str() {
                    "match_rowtime" => bound(RegisterKind::End),
                    "first" => self.navigation(expr, call, RegisterKind::First)?,
                    "last" => self.navigation(expr, call, RegisterKind::Last)?,
                    "header" => self.value(expr, RegisterKind::Last(0))?,
                    // As in Flink, PREV and NEXT are accepted only with the offset 0.
                    "prev" | "next"
                        if call.values().get(1).and_then(|it| it.as_number()) == Some("0") =>
                    {
                        self.navigation(expr, call, RegisterKind::Last)?
                    }
                    "prev" | "next" => {
                        let reason = "PREV and NEXT are not supported; last(x, 1) is the value of \
                                      the event before, within the match";
                        return Err(refuse(expr, reason));
                    }
                    name if is_aggregate(name) => self.aggregate(expr, call)?,
                    _ => return Ok(None),
                }
            }
            Expr::Column(_) | Expr::Access(..) => self.value(expr, RegisterKind::Last(0))?,
            _ => return Ok(None),
        };
        if static_type.is_none() && (depth > 0 || self.defining.is_some()) {
            return Err(refuse(
                expr,
                format!("'{expr}' is a list; expressions take single values"),
            ));
        }
        let argument = register.argument.as_ref();
        let (declared, truncates) = match register.kind {
            RegisterKind::Aggregate(function) => (
                aggregate_type(function, argument, self.projection.naming.is_untyped()),
                self.projection.naming.has_types() && is_integer_average(function, argument),
            ),
            RegisterKind::Start | RegisterKind::End => (DeclaredType::INSTANT, false),
            _ => (
                argument.map(Expression::declared_type).unwrap_or_default(),
                false,
            ),
        };
        let known = self
            .registers
            .iter()
            .position(|known| known.is_same(&register));
        let slot = known.unwrap_or_else(|| {
            self.registers.push(register);
            self.registers.len() - 1
        });
        self.used.push(slot);
        let name = expr.to_string().into();
        Ok(Some((
            truncated_if(
                truncates,
                Node::Field {
                    slot,
                    name,
                    declared,
                },
            ),
            static_type.unwrap_or(StaticType::Unknown),
        )))
    }

    fn over_event(&mut self) -> Compiler<'_, '_> {
        Compiler::new(Scope::Record(self.projection))
    }

    /// The slot of the event field, if the register holds a plain field's value unchanged.
    pub(super) fn field_slot(&self, register: usize) -> Option<usize> {
        let register = self.registers.get(register)?;
        match register.kind {
            RegisterKind::Aggregate(_) => None,
            _ => register.argument.as_ref()?.field_slot(),
        }
    }

    fn value(
        &mut self,
        expr: &Expr,
        kind: RegisterKind,
    ) -> Result<(Register, Option<StaticType>), CompileError> {
        let argument = self.over_event().expression(expr)?;
        let step = self.used_step(expr)?;
        let is_current = kind == RegisterKind::Last(0)
            && self.defining.is_some()
            && (step.is_none() || step == self.defining);
        let static_type = argument.static_type;
        let register = Register {
            step: step.filter(|_| !is_current),
            kind: if is_current {
                RegisterKind::Current
            } else {
                kind
            },
            argument: Some(argument),
            by: None,
        };
        Ok((register, Some(static_type)))
    }

    fn navigation(
        &mut self,
        expr: &Expr,
        call: &FunctionCall,
        kind: fn(usize) -> RegisterKind,
    ) -> Result<(Register, Option<StaticType>), CompileError> {
        let arguments = plain_arguments(call, expr)?;
        let read = match arguments {
            [Argument::Value(value)] => Some((value, 0)),
            [Argument::Value(value), offset] => offset
                .to_string()
                .parse()
                .ok()
                .map(|offset| (value, offset)),
            _ => None,
        };
        let Some((value, offset)) = read.filter(|(_, offset)| *offset <= OFFSET_MAX) else {
            let name = &call.name;
            return Err(refuse(
                expr,
                format!("write {name}(x), or {name}(x, n) with n from 0 to {OFFSET_MAX}"),
            ));
        };
        self.value(value, kind(offset))
    }

    fn aggregate(
        &mut self,
        expr: &Expr,
        call: &FunctionCall,
    ) -> Result<(Register, Option<StaticType>), CompileError> {
        if let Some(counted) = call.counted_name() {
            let is_named = |step: &String| *step == counted;
            if let step @ Some(_) = self.projection.naming.steps.iter().position(is_named) {
                if call.filter.is_some() {
                    return Err(refuse(
                        expr,
                        "write count(*) FILTER (WHERE …), and name the step in the condition",
                    ));
                }
                let kind = RegisterKind::Aggregate(AggregateFunction::Count);
                return Ok((
                    Register {
                        step,
                        kind,
                        argument: None,
                        by: None,
                    },
                    Some(StaticType::Number),
                ));
            }
        }
        let call = compile_call(expr, self.projection)?;
        if call.function.is_histogram() {
            let mut error = refuse(expr, "histograms cannot be aggregated in a pattern");
            error.suggestion = Some("aggregate them in windows, and match those".to_owned());
            return Err(error);
        }
        let static_type = result_type(call.function, call.argument.as_ref());
        let register = Register {
            step: self.used_step(expr)?,
            kind: RegisterKind::Aggregate(call.function),
            argument: call.argument,
            by: call.by,
        };
        Ok((register, static_type))
    }

    fn used_step(&self, expr: &Expr) -> Result<Option<usize>, CompileError> {
        let used = &self.projection.naming.used_steps;
        match used.len() {
            0 | 1 => Ok(used.first().copied().flatten()),
            _ => Err(refuse(
                expr,
                format!("all fields in '{expr}' must be of the same step"),
            )),
        }
    }
}

impl Register {
    fn is_same(&self, other: &Register) -> bool {
        let are_same = |own: &Option<Expression>, other: &Option<Expression>| {
            own.as_ref().map(|own| &own.node) == other.as_ref().map(|other| &other.node)
        };
        (self.step, self.kind) == (other.step, other.kind)
            && are_same(&self.argument, &other.argument)
            && are_same(&self.by, &other.by)
    }
}
