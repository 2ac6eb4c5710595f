//! Translates the conversions that follow from the types of the job's expressions.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::{BinaryOperator, Expr, TypeKind};
use streamgauge_formats::decode::naming::Naming;
use streamgauge_logical_plan::expression::compile::coerce::type_in_scope;
use streamgauge_logical_plan::expression::{
    Invocation, Returns, TimeForm, names_clock, time_literal,
};

use crate::clock::utc_text;
use crate::expression::{Scope, Translator, Type, Typed};

impl Translator<'_> {
    /// Translates an expression whose meaning depends on its declared types; `None` for any other.
    pub fn by_types(&mut self, expr: &Expr) -> Result<Option<Typed>, String> {
        let call = Invocation::of(expr).ok().flatten();
        let gives_time = call.is_some_and(|it| it.function.returns == Returns::Timestamp)
            || matches!(expr, Expr::TypedLiteral { .. });
        let text = |sql: String| Some((format!("CAST({sql} AS STRING)"), Type::Text));
        Ok(match expr {
            _ if gives_time && self.type_of(expr) == DeclaredType::Date => {
                text(format!("CAST({} AS DATE)", self.timestamp(expr)?))
            }
            Expr::Cast(_, time, target) if target.kind == TypeKind::String => {
                match self.type_of(time).digits() {
                    Some(digits) => text(format!(
                        "CAST({} AS TIMESTAMP({digits}))",
                        self.shown_timestamp(time)?
                    )),
                    None => None,
                }
            }
            // Cast the operands of an integer division, since exported array elements are strings.
            Expr::Binary(left, BinaryOperator::Divide, right)
                if self.type_of(expr).is_integer() =>
            {
                let (both, common) = self.alike(&[left, right], Type::Decimal)?;
                let both = Vec::from_iter(both.into_iter().map(|sql| match common {
                    Type::Whole => sql,
                    _ => format!("CAST({sql} AS BIGINT)"),
                }));
                Some((
                    format!("({} / NULLIF({}, 0))", both[0], both[1]),
                    Type::Whole,
                ))
            }
            _ => None,
        })
    }

    /// Translates alternative results, such as the branches of CASE, into one time format if one of
    /// them is a computed timestamp. `None` if they need no conversion.
    pub fn mixed_times(&mut self, all: &[&Expr]) -> Result<Option<Vec<String>>, String> {
        let types = Vec::from_iter(all.iter().map(|expr| self.type_of(expr)));
        let is_computed = |it: &DeclaredType| matches!(it, DeclaredType::Instant { .. });
        if TimeForm::of_mix(&types) != Some(TimeForm::Utc) || types.iter().all(is_computed) {
            return Ok(None);
        }
        let mut translated = Vec::new();
        for (expr, declared) in all.iter().zip(&types) {
            let is_literal = matches!(expr, Expr::Literal(..));
            let is_no_time = is_literal && time_literal(expr).is_none();
            translated.push(match is_computed(declared) || is_no_time {
                true => self.sql(expr, Type::Text)?,
                false => utc_text(&self.timestamp(expr)?),
            });
        }
        Ok(Some(translated))
    }

    /// True if the job infers the unit of this number where it is used as a time.
    pub fn infers_unit(&self, number: &Expr) -> bool {
        let declared = self.type_of(number);
        let is_declared = self.has_types() && declared != DeclaredType::Unknown;
        let is_clock = declared.is_integer() && names_clock(&number.to_string());
        !is_declared && !is_clock
    }

    pub fn type_of(&self, expr: &Expr) -> DeclaredType {
        let naming = self.site.map(|at| {
            let relation = self.nodes[at].relation;
            Naming::of_scope(match relation.inputs.as_slice() {
                [only] => only.typed_scope(self.job.has_legacy_planner()),
                _ => relation.typed_scope(self.job.has_legacy_planner()),
            })
        });
        let naming = naming.unwrap_or_else(|| self.naming.clone());
        type_in_scope(naming, expr, self.scope == Scope::Result)
    }
}
