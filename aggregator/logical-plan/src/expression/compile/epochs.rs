//! Infers the unit of a number that is used as a time, as `time.field` does.
//!
//! No unit is inferred for the record's timestamp, or for a declared number in `to_timestamp_ltz`:
//! both are in milliseconds.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::Expr;
use streamgauge_common::timestamp::Epoch;

use super::operands::time_literal;
use super::{Compiler, NULL};
use crate::expression::{CastTarget, Node, Returns, TimeForm};

impl Compiler<'_, '_> {
    /// Adds a cast that converts the operand to a timestamp in rows where it is an epoch number.
    pub(super) fn infer_unit(&mut self, node: &mut Node) {
        if !self.may_be_epoch(node) {
            return;
        }
        let number = Box::new(std::mem::replace(node, NULL));
        *node = Node::Cast(number, CastTarget::Time(TimeForm::Epoch), false);
    }

    /// Like [`Compiler::infer_unit`], but a field's number whose unit cannot be inferred is a bad
    /// value.
    pub(super) fn infer_unit_of_argument(&mut self, node: &mut Node, function: &str) {
        let is_checked = matches!(node, Node::Field { name, .. } if !names_clock(name))
            && !function.starts_with("to_timestamp")
            && !self.compilation.has_level_34_state
            && !self.is_untyped()
            && (node.declared_type().is_integer() || self.may_be_epoch(node));
        if !is_checked {
            return self.infer_unit(node);
        }
        let number = Box::new(std::mem::replace(node, NULL));
        *node = Node::Cast(number, CastTarget::Time(TimeForm::OnlyEpoch), false);
    }

    /// Infers the unit of a comparison's operand if it is the only one not known to be a time. If
    /// there are several, they may be plain numbers, so `Value::compare_with_epoch` decides for
    /// each row.
    pub(super) fn infer_compared_unit(&mut self, operands: &[&Expr], nodes: &mut [Node]) {
        let is_time = |expr: &Expr, node: &Node| {
            time_literal(expr).is_some()
                || matches!(node, Node::EventTime(..))
                || node.returns().is_some_and(Returns::is_time)
                || TimeForm::of(&node.declared_type()).is_some()
        };
        let all = operands.iter().zip(nodes);
        let mut others = all.filter(|(expr, node)| !is_time(expr, node));
        if let (Some((_, only)), None) = (others.next(), others.next()) {
            self.infer_unit(only);
        }
    }

    fn may_be_epoch(&mut self, node: &Node) -> bool {
        match node {
            Node::Literal(value) => Epoch::of(value).is_some(),
            Node::Timestamp => false,
            Node::Field { name, declared, .. } if declared.is_integer() && names_clock(name) => {
                false
            }
            // Another field that is parsed with the time field's settings may have a different
            // unit.
            Node::EventTime(inner, field) => {
                *field.reading != Default::default()
                    && self.time_field(inner).is_none()
                    && self.may_be_epoch(inner)
            }
            Node::Call(call) if call.function.returns == Returns::TimeText => false,
            _ => match node.declared_type() {
                DeclaredType::Unknown => !node.returns().is_some_and(Returns::is_time),
                // The decoder has already converted epoch numbers, unless the type is finer than 1
                // ms.
                wide @ DeclaredType::Timestamp { .. } => !wide.is_in_milliseconds(),
                declared => !declared.is_time() && !self.has_types(),
            },
        }
    }
}

/// True for names such as `x._time` and `max(_timestamp)`.
pub fn names_clock(name: &str) -> bool {
    let mut words = name.split(['.', '(', ')']);
    words.any(|word| matches!(word, "_timestamp" | "_time"))
}
