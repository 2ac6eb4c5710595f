//! Infers the unit of a number that is used as a time, as `time.field` does.
//!
//! The record's timestamp is in milliseconds, and so is a declared number in `to_timestamp_ltz`.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::Expr;
use streamgauge_common::timestamp::Epoch;

use super::operands::time_literal;
use super::{Compiler, NULL};
use crate::expression::{CastTarget, Node, Returns, TimeForm};

impl Compiler<'_, '_> {
    /// Makes an operand a timestamp in the rows where it is an epoch time.
    pub(super) fn infer_unit(&mut self, node: &mut Node) {
        if !self.may_be_epoch(node) {
            return;
        }
        let number = Box::new(std::mem::replace(node, NULL));
        *node = Node::Cast(number, CastTarget::Time(TimeForm::Epoch), false);
    }

    /// Like [`Compiler::infer_unit`]. A field with any other number is a bad value.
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

    /// Infers the unit of the one operand of a comparison that is not known to be a time. Several
    /// may be compared with each other as numbers, so `Value::compare_with_epoch` decides there.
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
            // A field that is read like the time field may have another unit than that declares.
            Node::EventTime(inner, field) => {
                *field.reading != Default::default()
                    && self.time_field(inner).is_none()
                    && self.may_be_epoch(inner)
            }
            Node::Call(call) if call.function.returns == Returns::TimeText => false,
            _ => match node.declared_type() {
                DeclaredType::Unknown => !node.returns().is_some_and(Returns::is_time),
                // The decoder converts only those that have no further digits.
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
