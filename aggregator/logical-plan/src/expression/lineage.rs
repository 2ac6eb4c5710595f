//! The fields that an expression reads.

use super::{Arithmetic, Expression, Node};

/// Calls whose presence in the SQL text shows that a NULL value is intended for some rows.
const CONDITIONAL_CALLS: [&str; 2] = ["IF(", "HISTOGRAM_"];

impl Expression {
    /// The slots of the fields that the expression reads.
    pub fn slots(&self) -> Vec<usize> {
        slots_of(&self.node)
    }

    /// True if the expression is meant to be NULL for some rows, as with FILTER or CASE.
    pub fn is_conditional(&self) -> bool {
        let text = self.text().to_uppercase();
        let mut found = CONDITIONAL_CALLS.iter().any(|call| text.contains(call));
        self.node
            .visit(&mut |node| found |= matches!(node, Node::Case { .. }));
        found
    }

    /// The slots of the fields used in divisors. Over aggregation results, dividing by 0 gives
    /// NULL.
    pub fn divisor_slots(&self) -> Vec<usize> {
        let mut slots = Vec::new();
        self.node.visit(&mut |node| {
            if let Node::Arithmetic(Arithmetic::Divide, _, by) = node {
                slots.extend(slots_of(by));
            }
        });
        slots
    }
}

pub fn slots_of(root: &Node) -> Vec<usize> {
    let mut slots = Vec::new();
    root.visit(&mut |node| {
        if let Node::Field { slot, .. } = node {
            slots.push(*slot);
        }
    });
    slots
}
