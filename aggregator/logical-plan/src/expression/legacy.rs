//! Detects expressions that releases up to 0.1.6 evaluated differently under the legacy planner.

use streamgauge_common::value::Value;

use super::function::{Constant, LENGTH};
use super::{Arithmetic, CastTarget, Expression, Node, TimeForm};

impl Expression {
    /// True if releases up to 0.1.6 may have computed a different value for some row. Rows on which
    /// they failed do not count, since these left nothing in the state.
    pub fn is_corrected(&self) -> bool {
        has_part(&self.node, is_corrected)
    }
}

fn is_corrected(node: &Node) -> bool {
    let is_call = |node: &Node| matches!(node, Node::Call(_));
    match node {
        Node::Cast(_, CastTarget::Time(form), _) => *form != TimeForm::Sortable,
        // TRY_CAST gave NULL for most spellings of a boolean.
        Node::Cast(_, CastTarget::Truth, is_lenient) => *is_lenient,
        // Those releases did not type most call results as integers, so division did not truncate.
        Node::Arithmetic(Arithmetic::DivideIntegers, ..) => has_part(node, is_call),
        Node::Call(call) => {
            let converts = |it: &Constant| matches!(it, Constant::TimeForm(_) | Constant::Type(_));
            call.constants.iter().any(converts)
                || call.is_key()
                || call.is_concatenation()
                || match call.function.name() {
                    // The form with flags has a second constant.
                    "regexp_replace" => {
                        call.constants.len() > 1 && call.arguments.iter().any(names_group)
                    }
                    // Those releases compared and sorted times in arrays as strings.
                    "array_sort" | "array_min" | "array_max" => true,
                    _ => {
                        *call.function == LENGTH && matches!(call.arguments[..], [Node::Nested(_)])
                    }
                }
        }
        _ => false,
    }
}

/// True for a replacement with `\1` or the like.
fn names_group(node: &Node) -> bool {
    matches!(node, Node::Literal(Value::String(text)) if text.contains('\\'))
}

fn has_part(node: &Node, test: impl Fn(&Node) -> bool) -> bool {
    let mut is_found = false;
    node.visit(&mut |part| is_found |= test(part));
    is_found
}
