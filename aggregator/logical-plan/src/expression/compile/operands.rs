//! Compiles operands whose interpretation depends on their use: texts as numbers, times in
//! comparisons and functions, and fields that hold objects or arrays.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::{Expr, TypeKind};
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_common::value::{Value, read_instant, read_number};
use streamgauge_formats::decode::Projection;
use streamgauge_formats::decode::naming::{FlowColumn, Origin, TimeField};

use super::{CompileError, Compiler, NULL, Scope, Typed, refuse, want};
use crate::expression::function::{HASH, Returns};
use crate::expression::{CastTarget, Node, StaticType, TimeForm};

impl Compiler<'_, '_> {
    /// Compiles an operand, and checks that it has the type `wanted`. `user` names the operator or
    /// function in errors.
    pub(super) fn typed(
        &mut self,
        expr: &Expr,
        wanted: StaticType,
        user: &str,
        depth: usize,
    ) -> Result<Node, CompileError> {
        let (node, found) = self.node_as(expr, wanted, depth)?;
        self.check(expr, &node, found, wanted, user)?;
        Ok(node)
    }

    /// Compiles the operands of arithmetic. A subtraction also accepts two times.
    pub(super) fn numbers_or_times(
        &mut self,
        sides: [&Expr; 2],
        operator: &str,
        depth: usize,
    ) -> Result<[Node; 2], CompileError> {
        let compiled = [self.node(sides[0], depth)?, self.node(sides[1], depth)?];
        let is_time = |(node, _): &Typed| node.declared_type().is_time();
        let may_be_time = |it: &Typed| {
            is_time(it)
                || it.1 == StaticType::Unknown
                || matches!(it.0, Node::Timestamp | Node::Field { .. })
        };
        if operator == "-"
            && !self.is_untyped()
            && compiled.iter().any(is_time)
            && compiled.iter().all(may_be_time)
        {
            // Do not convert dates to timestamps, which would give a difference in milliseconds,
            // not days.
            let has_date = compiled
                .iter()
                .any(|it| it.0.declared_type() == DeclaredType::Date);
            return Ok(compiled.map(
                |(node, _)| match has_date && !self.has_own_spelling(&node) {
                    true => node,
                    false => self.as_time(node),
                },
            ));
        }
        for (side, (node, found)) in sides.into_iter().zip(&compiled) {
            self.check(side, node, *found, StaticType::Number, operator)?;
        }
        Ok(compiled.map(|(node, _)| node))
    }

    /// Compiles an operand that should have the type `wanted`, without checking its type.
    pub(super) fn node_as(
        &mut self,
        expr: &Expr,
        wanted: StaticType,
        depth: usize,
    ) -> Result<Typed, CompileError> {
        let (node, found) = self.node(expr, depth)?;
        Ok(match wanted {
            StaticType::String => (self.as_string(node), found),
            _ => (node, found),
        })
    }

    pub(super) fn check(
        &mut self,
        expr: &Expr,
        node: &Node,
        found: StaticType,
        wanted: StaticType,
        user: &str,
    ) -> Result<(), CompileError> {
        if wanted == StaticType::Number {
            self.refuse_time(expr, node, user)?;
        }
        // `json_query` is exempt: declarations that misuse its array have always been accepted.
        if let Node::Call(call) = node
            && matches!(call.function.returns, Returns::Array | Returns::Map)
            && call.function.name() != "json_query"
            && wanted != StaticType::Unknown
        {
            let wanted = wanted.name();
            let reason = format!("{user} needs {wanted}, but '{expr}' is not a single value");
            return Err(refuse(expr, reason));
        }
        if (found, wanted) != (StaticType::String, StaticType::Number) {
            return want(expr, found, wanted, user);
        }
        if !may_spell_number(node) {
            return want(expr, found, wanted, user)
                .map_err(|error| suggest_cast(error, expr, node));
        }
        Ok(())
    }

    /// Compiles `first`, and the values with which it is compared. `first` is compiled only once,
    /// since compiling it for each bound of nested BETWEENs would take exponential time.
    pub(super) fn compared(
        &mut self,
        first: &Expr,
        others: &[&Expr],
        depth: usize,
    ) -> Result<(Node, Vec<Node>), CompileError> {
        let (left, left_type) = self.node(first, depth)?;
        let (mut nodes, mut types) = (vec![self.folded(date_as_timestamp(left))], vec![left_type]);
        for other in others {
            let (right, right_type) = self.node(other, depth)?;
            let right = self.folded(date_as_timestamp(right));
            let mismatch = || {
                let is_chained =
                    left_type == StaticType::Boolean && first.to_string().contains(['<', '>', '=']);
                let (left_type, right_type) = (left_type.name(), right_type.name());
                let reason =
                    format!("cannot compare '{first}' ({left_type}) with '{other}' ({right_type})");
                let mut error = refuse(first, reason);
                let advice = match first.to_string().contains(" && ") {
                    true => "write AND instead of &&",
                    false => "join two comparisons with AND, as in 1 < x AND x < 9",
                };
                error.suggestion = is_chained.then(|| advice.to_owned());
                error
            };
            let text = match (left_type, right_type) {
                (StaticType::String, StaticType::Number) => Some((first, &nodes[0])),
                (StaticType::Number, StaticType::String) => Some((*other, &right)),
                (StaticType::Unknown, _) | (_, StaticType::Unknown) => None,
                _ if left_type == right_type => None,
                _ => return Err(mismatch()),
            };
            if let Some((expr, node)) = text
                && !may_spell_number(node)
                && !node.is_timestamp()
            {
                return Err(suggest_cast(mismatch(), expr, node));
            }
            nodes.push(right);
            types.push(right_type);
        }
        let all: Vec<&Expr> = [first].into_iter().chain(others.iter().copied()).collect();
        self.compare_as_arrays(&mut nodes);
        self.compare_in_event_time(&all, &types, &mut nodes);
        self.infer_compared_unit(&all, &mut nodes);
        let left = nodes.remove(0);
        Ok((left, nodes))
    }

    /// If the job's time field is compared only with times, parses it as the event time. A literal
    /// without a zone is then in the field's zone.
    fn compare_in_event_time(
        &mut self,
        operands: &[&Expr],
        types: &[StaticType],
        nodes: &mut [Node],
    ) {
        const BOUNDS: [&str; 4] = ["window_start", "window_end", "match_start", "match_end"];
        let is_time = |at: usize| match &nodes[at] {
            Node::Field { name, .. } => {
                types[at] == StaticType::String && BOUNDS.contains(&&**name)
            }
            Node::Call(call) => call.function.returns.is_time(),
            Node::Literal(Value::Timestamp(_)) => true,
            _ => time_literal(operands[at]).is_some(),
        };
        let others: Vec<usize> = (0..nodes.len()).filter(|at| !is_time(*at)).collect();
        let [only] = others[..] else { return };
        let Some(field) = self.time_field(&nodes[only]) else {
            return;
        };
        for (expr, node) in operands.iter().zip(nodes) {
            let Some((text, in_utc)) = time_literal(expr) else {
                *node = self.as_time(node.clone());
                continue;
            };
            let time = field.read_literal(text);
            *node = Node::Literal(Value::Timestamp(time.unwrap_or(in_utc)));
        }
    }

    /// Wraps a time field so that it is parsed like the event time. Other nodes are unchanged.
    pub(super) fn as_time(&mut self, node: Node) -> Node {
        match self.time_field(&node) {
            Some(field) => Node::EventTime(Box::new(node), field),
            None => node,
        }
    }

    /// Allows an operand to be an object or an array, by making the fields in it keep their JSON.
    pub(super) fn as_nested(&mut self, mut node: Node) -> Node {
        for result in node.alternatives_mut() {
            *result = self.as_nested(std::mem::replace(result, NULL));
        }
        let Some((projection, slot)) = self.record_field(&node) else {
            return node;
        };
        match projection.naming.columns {
            Some(_) => _ = projection.naming.nested.insert(slot),
            None => projection.keep_json(slot),
        }
        Node::Nested(Box::new(node))
    }

    /// Applies `as_nested` to an operand only if it is declared as an array, a map or a row.
    pub(super) fn as_declared(&mut self, node: Node) -> Node {
        match node.declared_type().is_nested() {
            true => self.as_nested(node),
            false => node,
        }
    }

    pub(super) fn time_field(&mut self, node: &Node) -> Option<TimeField> {
        if let (Scope::Result { .. }, Node::Field { name, .. }) = (&self.scope, node) {
            let mut results = self.naming()?.time_results.iter();
            return results.find(|it| *it.0 == **name).map(|it| it.1.clone());
        }
        let (projection, slot) = self.record_field(node)?;
        let (input, path) = match &projection.naming.columns {
            None => (0, projection.path(slot)),
            Some(columns) => match columns.get(slot)? {
                FlowColumn::Of(input, Origin::Path(path)) => (*input, &path[..]),
                _ => return None,
            },
        };
        let mut fields = projection.naming.time_fields.iter();
        fields
            .find(|field| field.input == input && field.path == path)
            .cloned()
    }

    /// The projection and the slot, if the node is a field of a record.
    fn record_field(&mut self, node: &Node) -> Option<(&mut Projection, usize)> {
        let Node::Field { slot, .. } = node else {
            return None;
        };
        match &mut self.scope {
            Scope::Record(projection) => Some((projection, *slot)),
            Scope::Match(scope) => {
                let slot = scope.field_slot(*slot)?;
                Some((scope.projection, slot))
            }
            Scope::Result { .. } | Scope::AnyResult => None,
        }
    }

    /// Compiles `TIMESTAMP '…'` or `DATE '…'`. Its static type is string, as results write it as
    /// text.
    pub(super) fn timestamp(&mut self, expr: &Expr) -> Result<Typed, CompileError> {
        let Some((_, time)) = time_literal(expr) else {
            let reason =
                format!("{expr} is not a time; help: write TIMESTAMP '2026-03-02 10:01:00'");
            return Err(refuse(expr, reason));
        };
        let mut node = Node::Literal(Value::Timestamp(time));
        if expr.written_type() == Some(&TypeKind::Date) && !self.is_untyped() {
            self.convert_time(&mut node, TimeForm::Date);
        }
        Ok((node, StaticType::String))
    }
}

/// Unwraps a date that was computed as a timestamp, so that it can be compared with a number too.
fn date_as_timestamp(node: Node) -> Node {
    match node {
        Node::Cast(time, CastTarget::Time(TimeForm::Date), _) if time.is_timestamp() => *time,
        other => other,
    }
}

/// The text and the epoch milliseconds of a time literal, which is in UTC if it has no zone.
pub fn time_literal(expr: &Expr) -> Option<(&str, i64)> {
    let Expr::TypedLiteral {
        sql_type, value, ..
    } = expr
    else {
        let text = expr.as_text()?;
        return Some((text, read_instant(text)?));
    };
    let text = value
        .as_text()
        .filter(|_| sql_type.is_date_or_timestamp())?;
    Some((text, read_timestamp(text)?))
}

/// True if a string expression may hold a number. False if using it as one is probably an error.
fn may_spell_number(node: &Node) -> bool {
    match node {
        Node::Literal(Value::String(text)) => read_number(text).is_some(),
        Node::Literal(_) | Node::Field { .. } | Node::Topic => false,
        Node::Call(call) => *call.function != HASH && !call.function.returns.is_time(),
        _ => true,
    }
}

fn suggest_cast(mut error: CompileError, expr: &Expr, node: &Node) -> CompileError {
    error.suggestion = match node {
        Node::Field { .. } => Some(format!("if it spells a number: cast({expr} as decimal)")),
        _ => time_literal(expr).map(|(text, _)| format!("a time is written TIMESTAMP '{text}'")),
    };
    error
}
