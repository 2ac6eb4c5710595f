//! Connects the syntax tree to the functions and the logical plan, which the parser does not use.

use super::Refusal;
use super::expr::{Expr, Kind};
use super::scalar::{parse_tokens, word_count};
use crate::expression::is_aggregate;
use crate::logical::{PlanError, Scalar};

impl Expr {
    /// True for the call of an aggregate without OVER.
    pub fn is_aggregate(&self) -> bool {
        matches!(self.kind(), Kind::Call)
            && self.first().name().is_some_and(is_aggregate)
            && !self.fills_gaps()
    }

    /// True for `interpolate`, or `locf` of an aggregate, which fill gaps from other time buckets.
    pub fn fills_gaps(&self) -> bool {
        self.calls(&["interpolate"])
            || self.calls(&["locf"]) && self.operands().into_iter().any(Expr::has_aggregate)
    }

    pub fn has_aggregate(&self) -> bool {
        self.nodes().any(Expr::is_aggregate)
    }

    /// Converts the expression to a scalar of the logical plan, interpreted in the time zone
    /// `zone`.
    pub fn to_scalar(&self, zone: Option<&str>) -> Scalar {
        let tokens = self.tokens();
        let fields = tokens.iter().filter(|(_, is_field)| *is_field);
        let fields = Vec::from_iter(fields.map(|(it, _)| (Some(it.at()), it.name())));
        let compiled = Vec::from_iter(tokens.iter().map(|(it, _)| it.as_compiled()));
        let text = self.text();
        let tree = parse_tokens(&text.text, &compiled);
        let scalar = Scalar::new(text, word_count(&compiled), tree).with_names(&mut |it| {
            it.binding.is_field = fields.contains(&(it.position.0, Some(it.first_name())));
        });
        zone.map(|zone| scalar.in_time_zone(zone)).unwrap_or(scalar)
    }
}

impl From<PlanError> for Refusal {
    fn from(error: PlanError) -> Refusal {
        Refusal {
            suggestion: error.suggestion,
            ..Refusal::at(&error.place, error.reason)
        }
    }
}
