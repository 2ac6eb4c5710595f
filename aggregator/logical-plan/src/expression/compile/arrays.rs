//! Compiles the operators that take whole arrays: comparisons, `||`, keys and casts.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::{Expr, SqlType, TypeKind};

use super::{CompileError, Compiler, NULL, Typed, cast_target, refuse};
use crate::expression::function::{Call, Parameter, Returns};
use crate::expression::{Node, OUTER_VALUE, StaticType};

impl Compiler<'_, '_> {
    /// Replaces a comparison's operands by their array keys, if one is an array or all may be
    /// arrays.
    pub(super) fn compare_as_arrays(&mut self, nodes: &mut [Node]) {
        let key = match () {
            () if nodes.iter().any(is_array) => Call::array_key,
            () if nodes.iter().all(may_compute_array) => Call::key_if_nested,
            () => return,
        };
        for node in nodes {
            *node = key(self.as_nested(std::mem::replace(node, NULL)));
        }
    }

    /// True if the value may be an array, a map or a row. Always false for legacy state, which does
    /// not compare these by content.
    pub(super) fn may_give_nested(&self, node: &Node) -> bool {
        !self.has_legacy_state() && (node.declared_type().is_nested() || may_compute_array(node))
    }

    /// Normalises a key that may be an array, a map or a row, so that equal values have equal
    /// bytes.
    pub(super) fn as_canonical(&mut self, node: Node) -> Node {
        if !self.may_give_nested(&node) {
            return node;
        }
        Call::canonical(self.as_nested(node))
    }

    /// Replaces the operands of `<` or the like by their sort keys, if one of them is a row or a
    /// map.
    pub(super) fn order_by_members(&self, first: &mut Node, others: &mut [Node]) {
        let nodes = Vec::from_iter(std::iter::once(first).chain(others));
        let has_object = nodes.iter().any(|node| {
            matches!(
                node.declared_type(),
                DeclaredType::Row(_) | DeclaredType::Map(_)
            )
        });
        if has_object {
            for node in nodes {
                *node = Call::member_key(std::mem::replace(node, NULL));
            }
        }
    }

    /// Compiles `left || right`, which is an array if one value is an array and neither is a text.
    pub(super) fn concatenated(&mut self, left: Typed, right: Typed) -> Typed {
        let is_text = |(node, found): &Typed| {
            let declared = node.declared_type();
            matches!(declared, DeclaredType::String | DeclaredType::Binary)
                || declared.is_time()
                || *found == StaticType::String && !may_be_array(node)
        };
        let has_type = |(node, found): &Typed| {
            matches!(found, StaticType::Number | StaticType::Boolean)
                || node.declared_type() != DeclaredType::Unknown
        };
        let both = [left, right];
        let gives_text = both.iter().any(is_text) || !both.iter().any(|it| may_be_array(&it.0));
        let gives_array = both.iter().all(has_type) && both.iter().any(|it| is_array(&it.0));
        let operands = both.map(|(node, _)| node);
        if gives_text || self.is_untyped() {
            return (Node::Concat(operands.into()), StaticType::String);
        }
        let operands = operands.map(|node| self.as_nested(node));
        if gives_array {
            return (Call::concatenation_of_arrays(operands), StaticType::Unknown);
        }
        let types = operands.each_ref().map(|node| self.type_of_part(node));
        (Call::concatenation(operands, types), StaticType::String)
    }

    /// Converts an operand that must be a string. Within it, `||` concatenates arrays as text.
    pub(super) fn as_string(&mut self, mut node: Node) -> Node {
        if let Node::Call(call) = &mut node
            && call.is_concatenation()
        {
            let parts = call.arguments.drain(..).map(|part| match part {
                Node::Nested(field) => *field,
                other => self.as_string(other),
            });
            let text = Node::Concat(parts.collect());
            return self.coerced(text);
        }
        for result in node.alternatives_mut() {
            *result = self.as_string(std::mem::replace(result, NULL));
        }
        node
    }

    /// Compiles the argument of `length`.
    pub(super) fn text_or_array(
        &mut self,
        argument: &Expr,
        user: &str,
        depth: usize,
    ) -> Result<Node, CompileError> {
        let (node, found) = self.node(argument, depth)?;
        if is_array(&node) && !self.is_untyped() {
            return Ok(self.as_nested(node));
        }
        self.check(argument, &node, found, StaticType::String, user)?;
        Ok(node)
    }

    /// Prepares a GROUP BY column, which may hold a nested value if it is declared as one, or if it
    /// is an untyped outer value of a subquery.
    pub(super) fn as_group(&mut self, node: Node) -> Node {
        let is_outer_value = matches!(&node, Node::Field { name, declared, .. }
            if name.starts_with(OUTER_VALUE) && *declared == DeclaredType::Unknown);
        match is_outer_value && self.time_field(&node).is_none() {
            true => self.as_nested(node),
            false => self.as_declared(node),
        }
    }

    /// Compiles a cast to `INT[]`, `ARRAY<INT>` and the like.
    pub(super) fn cast_of_array(
        &mut self,
        cast: &Expr,
        array: &Expr,
        mut target: &SqlType,
        is_lenient: bool,
        depth: usize,
    ) -> Result<Typed, CompileError> {
        let mut levels = 0;
        while let TypeKind::Array(Some(element)) = &target.kind {
            (target, levels) = (&**element, levels + 1);
        }
        if target.is_date_or_timestamp() {
            return Err(CompileError {
                suggestion: Some("cast each element, after UNNEST".to_owned()),
                ..refuse(cast, "cannot cast to an array of times")
            });
        }
        let (target, _) = cast_target(cast, target.standard())?;
        refuse_braces(array)?;
        let (node, _) = self.node(array, depth)?;
        let node = Call::cast_of_array(self.as_nested(node), target, levels, is_lenient);
        Ok((node, StaticType::Unknown))
    }

    /// Compiles the cast to a target's column that is or holds a row.
    pub(super) fn cast_of_row(
        &mut self,
        cast: &Expr,
        row: &Expr,
        target: &DeclaredType,
        depth: usize,
    ) -> Result<Typed, CompileError> {
        let (node, _) = self.node(row, depth)?;
        if let Some((found, wanted)) = unequal_rows(&node.declared_type(), target) {
            let reason = format!(
                "the number of fields in '{row}' is {found}, but the target declares {wanted}"
            );
            return Err(CompileError {
                suggestion: Some("list the target's fields in ROW(…)".to_owned()),
                ..refuse(cast, reason)
            });
        }
        let node = Call::reshaped(self.as_nested(node), target.clone());
        Ok((node, StaticType::Unknown))
    }
}

/// Finds the first corresponding row types with different numbers of fields, and returns both.
fn unequal_rows(found: &DeclaredType, wanted: &DeclaredType) -> Option<(usize, usize)> {
    let (found, wanted) = found.fields().zip(wanted.fields())?;
    let mut pairs = found.iter().zip(wanted);
    match found.len() == wanted.len() {
        true => pairs.find_map(|(found, wanted)| unequal_rows(&found.1, &wanted.1)),
        false => Some((found.len(), wanted.len())),
    }
}

impl Node {
    /// The operands that may become the result of a CASE, of `coalesce` or the like.
    fn alternatives(&self) -> Vec<&Node> {
        match self {
            Node::Case {
                branches,
                otherwise,
                ..
            } => Vec::from_iter(branches.iter().map(|it| &it.1).chain([&**otherwise])),
            Node::Call(call) if call.function.returns == Returns::Alike => {
                call.arguments.iter().collect()
            }
            _ => Vec::new(),
        }
    }

    /// See [`Node::alternatives`].
    pub(super) fn alternatives_mut(&mut self) -> Vec<&mut Node> {
        match self {
            Node::Case {
                branches,
                otherwise,
                ..
            } => {
                let results = branches.iter_mut().map(|it| &mut it.1);
                results.chain([&mut **otherwise]).collect()
            }
            Node::Call(call) if call.function.returns == Returns::Alike => {
                call.arguments.iter_mut().collect()
            }
            _ => Vec::new(),
        }
    }
}

fn is_array(node: &Node) -> bool {
    matches!(node.declared_type(), DeclaredType::Array(_))
}

/// True if the node is an array, or is untyped and `test` holds for it or one of its alternatives.
fn is_array_or(node: &Node, test: fn(&Node) -> bool) -> bool {
    match node.declared_type() {
        DeclaredType::Array(_) => true,
        DeclaredType::Unknown => {
            test(node) || (node.alternatives().iter()).any(|it| is_array_or(it, test))
        }
        _ => false,
    }
}

/// True if the value may be an array, counting the fields that [`Compiler::as_nested`] would wrap.
fn may_be_array(node: &Node) -> bool {
    is_array_or(node, |it| matches!(it, Node::Field { .. })) || may_compute_array(node)
}

/// True if the value may be an array without `as_nested`. In a plain untyped field, one is an
/// error.
fn may_compute_array(node: &Node) -> bool {
    is_array_or(node, |it| {
        is_any_member(it) || matches!(it, Node::Call(call) if call.is_concatenation())
    })
}

/// True for a field or an element access that accepts any value, including arrays and objects.
fn is_any_member(node: &Node) -> bool {
    let has_only_scalars = |array: &Node| {
        matches!(array, Node::Call(call) if call.function.returns == Returns::Array
            && !call.function.parameters().take(2).any(Parameter::may_be_nested))
    };
    match node {
        Node::Call(call) if call.function.returns == Returns::Element => {
            !call.arguments.first().is_some_and(has_only_scalars)
        }
        other => matches!(other, Node::Nested(_)),
    }
}

/// Rejects PostgreSQL's array literal `'{1,2}'`, which is not a JSON array.
pub(super) fn refuse_braces(array: &Expr) -> Result<(), CompileError> {
    match array.as_text().filter(|text| text.starts_with('{')) {
        Some(_) => Err(CompileError {
            suggestion: Some("write an array as ARRAY[1, 2]".to_owned()),
            ..refuse(array, format!("{array} is not an array"))
        }),
        None => Ok(()),
    }
}
