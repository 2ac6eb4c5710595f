//! Resolves names: fields of the record's value, paths into them, the record's metadata columns,
//! and the columns and aggregates of a result.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::diagnostic::did_you_mean;
use streamgauge_common::expr::{ColumnName, Expr};
use streamgauge_formats::decode::naming::{FlowColumn, Metadata, Origin, UNREADABLE_METADATA};
use streamgauge_formats::decode::{Projection, path_text};

use super::aggregate::{compile_call, result_type};
use super::{CompileError, Compiler, Scope, Typed, refuse};
use crate::expression::compile::coerce::note_result;
use crate::expression::declared::aggregate_type;
use crate::expression::function::pointers::{NEEDS_END, RECENT};
use crate::expression::naming::{computed_column, read_column};
use crate::expression::{CastTarget, Node, StaticType, is_integer_average};

/// Rejects SQL's names for the current time. Read as fields, they would silently be NULL in almost
/// every record.
fn refuse_clock(expr: &Expr, column: &ColumnName) -> Result<(), CompileError> {
    let name = column.first_name();
    if !column.is_clock() {
        return Ok(());
    }
    let mut error = refuse(expr, format!("{name} is not supported: {NEEDS_END}"));
    error.suggestion = Some(format!(
        "{RECENT}; a field of that name is written in double quotes: \"{name}\""
    ));
    Err(error)
}

/// Limits the inlining of computed columns, which can grow exponentially if they use each other.
const EXPANDED_NODES_MAX: usize = 500;

impl Compiler<'_, '_> {
    pub(super) fn column(&mut self, expr: &Expr, name: &ColumnName) -> Result<Typed, CompileError> {
        refuse_clock(expr, name)?;
        match self.scope {
            Scope::Result { .. } if !name.has_subscripts => self.result_column(expr, name),
            Scope::AnyResult if !name.has_subscripts => {
                let field = Node::Field {
                    slot: 0,
                    name: expr.to_string().into(),
                    declared: DeclaredType::Unknown,
                };
                Ok((field, StaticType::Unknown))
            }
            _ => self.field(expr, name),
        }
    }

    fn result_column(&mut self, expr: &Expr, name: &ColumnName) -> Result<Typed, CompileError> {
        let Scope::Result {
            columns,
            used,
            inner,
        } = &mut self.scope
        else {
            return Err(refuse(expr, "is not a result column"));
        };
        let known = columns
            .iter()
            .position(|column| Some(column.name) == name.name());
        let Some(slot) = known else {
            let mut error = refuse(expr, format!("the result has no column '{expr}'"));
            let names = || columns.iter().map(|column| column.name);
            let all: Vec<_> = names().filter(|name| !name.is_empty()).collect();
            let all = format!("it has {}", all.join(", "));
            let meant = did_you_mean(&expr.to_string(), names());
            error.suggestion = Some(match (meant, inner) {
                (Some(meant), None) => format!("{meant} {all}"),
                (None, None) => all,
                (Some(meant), Some(_)) => meant,
                (None, Some(_)) => {
                    format!("{all}; fields of records are read by aggregates, e.g. max({expr})")
                }
            });
            return Err(error);
        };
        let Some(static_type) = columns[slot].static_type else {
            let reason = format!("'{expr}' is a list; expressions take single values");
            return Err(refuse(expr, reason));
        };
        used.insert(slot);
        let (name, declared) = (columns[slot].name.into(), columns[slot].declared.clone());
        Ok((
            Node::Field {
                slot,
                name,
                declared,
            },
            static_type,
        ))
    }

    /// Compiles an aggregate call that is nested in an expression over results.
    pub(super) fn aggregate(&mut self, expr: &Expr, name: &str) -> Result<Typed, CompileError> {
        let (columns, used, inner) = match &mut self.scope {
            Scope::Record(_) | Scope::Match(_) => {
                let reason =
                    format!("the aggregate function '{name}' cannot be used on a single record");
                let mut error = refuse(expr, reason);
                let place = "a condition over results belongs in 'having'";
                error.suggestion = Some(place.to_string());
                return Err(error);
            }
            Scope::Result {
                columns,
                used,
                inner: Some(inner),
            } => (columns, used, inner),
            scope @ (Scope::Result { inner: None, .. } | Scope::AnyResult) => {
                let mut reason =
                    format!("'{expr}' is not computed here; help: name a column of the results");
                if let Scope::Result { columns, .. } = scope {
                    let names = Vec::from_iter(columns.iter().map(|it| it.name));
                    reason += &format!(": {}", names.join(", "));
                }
                return Err(refuse(expr, reason));
            }
        };
        let call = compile_call(expr, inner.projection)?;
        let Some(static_type) = result_type(call.function, call.argument.as_ref()) else {
            let reason = format!("'{expr}' is a list; expressions take single values");
            return Err(refuse(expr, reason));
        };
        let name = call.text.as_str().into();
        let (function, argument) = (call.function, call.argument.as_ref());
        note_result(inner.projection, &call.text, Some(function), argument);
        let declared = aggregate_type(function, argument, inner.projection.naming.is_untyped());
        let truncates =
            inner.projection.naming.has_types() && is_integer_average(function, argument);
        let known = columns
            .iter()
            .position(|column| column.aggregate == Some(&call.text));
        let slot = known.unwrap_or_else(|| columns.len() + inner.add(call));
        used.insert(slot);
        let node = Node::Field {
            slot,
            name,
            declared,
        };
        Ok((truncated_if(truncates, node), static_type))
    }

    fn field(&mut self, expr: &Expr, written: &ColumnName) -> Result<Typed, CompileError> {
        let Scope::Record(projection) = &mut self.scope else {
            return Err(refuse(expr, "result columns have no members or elements"));
        };
        let resolved = read_column(&mut projection.naming, written);
        let (column, static_type) = resolved.map_err(|reason| refuse(expr, reason))?;
        let Some((input, name, computed)) = computed_column(&projection.naming, &column) else {
            return Ok((
                node_of(column, &path_text(&written.path), projection),
                static_type,
            ));
        };
        if let Some(key) = computed.text.strip_prefix(UNREADABLE_METADATA) {
            let reason =
                format!("the column '{name}' is the metadata '{key}', which is not supported");
            let mut error = refuse(expr, reason);
            let known = "use one of timestamp, partition, offset and topic; a header is read by \
                         header('name')";
            error.suggestion = Some(known.to_owned());
            return Err(error);
        }
        if !matches!(&column, FlowColumn::Of(_, Origin::Path(path)) if path.len() == 1) {
            let reason = format!("the computed column '{name}' has no members or elements");
            return Err(refuse(expr, reason));
        }
        // Cast to the declared type, which also applies to a column read from the key or a raw
        // value.
        let target = match projection.naming.declared_type(&column) {
            DeclaredType::Integer { .. } => Some(CastTarget::BigInt),
            DeclaredType::Decimal { scale, .. } => Some(CastTarget::Decimal(Some(scale))),
            DeclaredType::String => Some(CastTarget::String),
            _ => None,
        };
        projection.naming.expanding.push((input, name.clone()));
        let (nodes, expanded_nodes) = (self.nodes, self.expanded_nodes);
        let expanded = match expanded_nodes > EXPANDED_NODES_MAX {
            true => Err(CompileError::new(format!(
                "the computed columns of one expression have more than {EXPANDED_NODES_MAX} parts; \
                 help: compute them in a view"
            ))),
            false => (computed.tree.map_err(CompileError::new))
                .and_then(|tree| self.node(&tree, self.depth)),
        };
        self.expanded_nodes = expanded_nodes + (self.nodes - nodes);
        if let Scope::Record(projection) = &mut self.scope {
            projection.naming.expanding.pop();
        }
        let (node, static_type) = expanded
            .map_err(|error| refuse(expr, format!("in the computed column '{name}': {error}")))?;
        Ok(match target {
            Some(target) => (Node::Cast(Box::new(node), target, false), static_type),
            None => (node, static_type),
        })
    }

    pub(super) fn header(&mut self, expr: &Expr, name: &Expr) -> Result<Typed, CompileError> {
        let header = name
            .as_text()
            .ok_or_else(|| refuse(name, "the header's name must be a string literal"))?;
        let Scope::Record(projection) = &mut self.scope else {
            return Err(refuse(
                expr,
                "a result has no headers; help: read them in 'group_by' or in an aggregate",
            ));
        };
        projection.read_headers();
        let column = FlowColumn::Of(0, Origin::Own(Metadata::Header(header.into())));
        Ok((node_of(column, header, projection), StaticType::Unknown))
    }
}

/// Casts `node` to BIGINT if `truncates` is set; see [`is_integer_average`].
pub(super) fn truncated_if(truncates: bool, node: Node) -> Node {
    match truncates {
        true => Node::Cast(Box::new(node), CastTarget::BigInt, false),
        false => node,
    }
}

/// The node that reads a column: from a flow's column slot, or otherwise from the record itself.
fn node_of(column: FlowColumn, name: &str, projection: &mut Projection) -> Node {
    let declared = projection.naming.declared_type(&column);
    let slot = match (column, projection.naming.columns.is_some()) {
        (FlowColumn::Of(_, Origin::Own(own)), false) => return own.into(),
        (FlowColumn::Of(_, Origin::Path(path)), false) => projection.slot(&path),
        (column, _) => projection.naming.slot(column),
    };
    let name = match name.starts_with("$subquery") {
        true => "(SELECT …)".into(),
        false => name.into(),
    };
    Node::Field {
        slot,
        name,
        declared,
    }
}
