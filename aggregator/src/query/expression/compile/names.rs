//! Resolves names: fields of the record's value, paths into them, the record's own columns, and
//! the columns and aggregates of a result.

use sqlparser::ast::{self, AccessExpr, Expr, FunctionArguments, Subscript};

use super::aggregate::{compile_call, result_type};
use super::{CompileError, Compiler, Scope, Typed, refuse, string_literal};
use crate::formats::decode::naming::{FlowColumn, Metadata, Origin, UNREADABLE_METADATA};
use crate::formats::decode::{PathStep, Projection, path_text};
use crate::query::expression::function::pointers::{NEEDS_END, RECENT};
use crate::query::expression::{
    CastTarget, Node, StaticType, begins_with_field, is_integer_average,
};
use crate::types::declared::DeclaredType;
use crate::types::diagnostic::did_you_mean;

/// The name of a function that is called without parentheses.
pub(crate) fn bare_name(call: &ast::Function) -> Option<Vec<ast::Ident>> {
    let names = call.name.0.iter().map(|part| part.as_ident().cloned());
    match call.args {
        FunctionArguments::None => names.collect(),
        _ => None,
    }
}

/// SQL's names of the current time.
pub(crate) const CLOCKS: [&str; 5] = [
    "CURRENT_TIMESTAMP",
    "CURRENT_DATE",
    "CURRENT_TIME",
    "LOCALTIME",
    "LOCALTIMESTAMP",
];

/// Returns an error for SQL's names of the current time. As fields they would be NULL in almost
/// every record, and nobody would notice.
fn refuse_clock(expr: &Expr, names: &[ast::Ident]) -> Result<(), CompileError> {
    let is_clock = |name: &ast::Ident| {
        let mut clocks = CLOCKS.iter();
        clocks.any(|clock| name.value.eq_ignore_ascii_case(clock))
    };
    let Some(name) = names.iter().find(|name| is_clock(name)) else {
        return Ok(());
    };
    let name = &name.value;
    let mut error = refuse(expr, format!("{name} is not supported: {NEEDS_END}"));
    error.suggestion = Some(format!(
        "{RECENT}; a field of that name is written in double quotes: \"{name}\""
    ));
    Err(error)
}

/// A computed column is compiled wherever it is named, so a few of them could double one another.
const EXPANDED_NODES_MAX: usize = 500;

impl Compiler<'_, '_> {
    pub(super) fn column(
        &mut self,
        expr: &Expr,
        names: &[ast::Ident],
    ) -> Result<Typed, CompileError> {
        match self.scope {
            Scope::Record(_) | Scope::Match(_) => {}
            Scope::Result { .. } => return self.result_column(expr, names),
            Scope::AnyResult => {
                let name = expr.to_string().into();
                let declared = DeclaredType::Unknown;
                return Ok((
                    Node::Field {
                        slot: 0,
                        name,
                        declared,
                    },
                    StaticType::Unknown,
                ));
            }
        }
        let path: Vec<PathStep> = names
            .iter()
            .map(|name| PathStep::Field(name.value.clone()))
            .collect();
        let is_bare = names.last().is_some_and(|name| name.quote_style.is_none());
        self.field(expr, &path, is_bare, begins_with_field(names))
    }

    fn result_column(&mut self, expr: &Expr, names: &[ast::Ident]) -> Result<Typed, CompileError> {
        let Scope::Result {
            columns,
            used,
            inner,
        } = &mut self.scope
        else {
            return Err(refuse(expr, "is no result column"));
        };
        let known = match names {
            [name] => columns.iter().position(|column| column.name == name.value),
            _ => None,
        };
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

    /// Compiles an aggregate that stands inside an expression over results.
    fn aggregate(&mut self, expr: &Expr, name: &str) -> Result<Typed, CompileError> {
        let (columns, used, inner) = match &mut self.scope {
            Scope::Record(_) | Scope::Match(_) => {
                let reason =
                    format!("the aggregate function '{name}' cannot be used on a single record");
                let mut error = refuse(expr, reason);
                let place = "a condition over results belongs into 'having'";
                error.suggestion = Some(place.to_string());
                return Err(error);
            }
            Scope::Result {
                columns,
                used,
                inner: Some(inner),
            } => (columns, used, inner),
            Scope::Result { inner: None, .. } | Scope::AnyResult => {
                let reason = format!("'{expr}' is not computed here; name a column of the results");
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
        (inner.projection).note_result(&call.text, Some(function), argument);
        let declared = DeclaredType::of_aggregate(
            function,
            argument,
            inner.projection.naming.has_legacy_planner,
        );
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

    pub(super) fn path(
        &mut self,
        expr: &Expr,
        root: &Expr,
        chain: &[AccessExpr],
    ) -> Result<Typed, CompileError> {
        let names = match root {
            Expr::Identifier(name) => Some(vec![name.clone()]),
            Expr::CompoundIdentifier(names) => Some(names.clone()),
            Expr::Function(call) => bare_name(call),
            _ => None,
        };
        let names = names.ok_or_else(|| refuse(root, "only fields have members and elements"))?;
        if let Expr::Function(_) = root {
            refuse_clock(root, &names)?;
        }
        let is_field = begins_with_field(&names);
        let mut path: Vec<PathStep> = names
            .into_iter()
            .map(|name| PathStep::Field(name.value))
            .collect();
        for access in chain {
            path.push(match access {
                AccessExpr::Dot(Expr::Identifier(name)) => PathStep::Field(name.value.clone()),
                // A field may be called `user`, which the parser takes for a function.
                AccessExpr::Dot(Expr::Function(call)) if bare_name(call).is_some() => PathStep::Field(call.name.to_string()),
                AccessExpr::Subscript(Subscript::Index { index }) => {
                    if let Some(name) = string_literal(index) {
                        PathStep::Field(name.to_string())
                    } else {
                        match index.to_string().parse() {
                            Ok(0) => return Err(refuse(expr, "arrays count from 1 in SQL: the first element is [1]")),
                            Ok(index) => PathStep::Element(index),
                            Err(_) => return Err(refuse(expr, "an index must be a whole number, or a member name in single quotes")),
                        }
                    }
                }
                _ => return Err(refuse(expr, "this kind of access is not supported")),
            });
        }
        let is_bare = matches!(chain.last(), Some(AccessExpr::Dot(Expr::Identifier(name))) if name.quote_style.is_none());
        self.field(expr, &path, is_bare, is_field)
    }

    /// See [`crate::formats::decode::naming::Naming::resolve`].
    fn field(
        &mut self,
        expr: &Expr,
        path: &[PathStep],
        is_bare: bool,
        is_field: bool,
    ) -> Result<Typed, CompileError> {
        let Scope::Record(projection) = &mut self.scope else {
            return Err(refuse(expr, "result columns have no members or elements"));
        };
        let resolved = projection.naming.resolve(path, is_bare, is_field);
        let (column, static_type) = resolved.map_err(|reason| refuse(expr, reason))?;
        let Some((input, name, computed)) = projection.naming.computed(&column) else {
            return Ok((node_of(column, &path_text(path), projection), static_type));
        };
        if let Some(key) = computed.text.strip_prefix(UNREADABLE_METADATA) {
            let reason =
                format!("the column '{name}' is the metadata '{key}', which is not supported");
            let mut error = refuse(expr, reason);
            let known = "known are timestamp, partition, offset and topic; a header is read by \
                         header('name')";
            error.suggestion = Some(known.to_owned());
            return Err(error);
        }
        if !matches!(&column, FlowColumn::Of(_, Origin::Path(path)) if path.len() == 1) {
            let reason = format!("the computed column '{name}' has no members or elements");
            return Err(refuse(expr, reason));
        }
        // A column that is read from the key or from a raw value has a type, too.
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
                 compute them in a view"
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

    /// Compiles an aggregate, or a word that SQL calls without parentheses, such as USER. No such
    /// function exists here, so the word is a name like any other, unless it asks for the time.
    pub(super) fn aggregate_or_name(
        &mut self,
        expr: &Expr,
        call: &ast::Function,
    ) -> Result<Typed, CompileError> {
        let Some(names) = bare_name(call) else {
            return self.aggregate(expr, &call.name.to_string());
        };
        refuse_clock(expr, &names)?;
        self.column(expr, &names)
    }

    pub(super) fn header(&mut self, expr: &Expr, name: &Expr) -> Result<Typed, CompileError> {
        let header = string_literal(name)
            .ok_or_else(|| refuse(name, "the header's name must be a string literal"))?;
        let Scope::Record(projection) = &mut self.scope else {
            return Err(refuse(
                expr,
                "a result has no headers; read them in 'group_by' or in an aggregate",
            ));
        };
        projection.read_headers();
        let column = FlowColumn::Of(0, Origin::Own(Metadata::Header(header.into())));
        Ok((node_of(column, header, projection), StaticType::Unknown))
    }
}

/// See [`is_integer_average`].
pub(super) fn truncated_if(truncates: bool, node: Node) -> Node {
    match truncates {
        true => Node::Cast(Box::new(node), CastTarget::BigInt, false),
        false => node,
    }
}

/// The node that reads a column: from the record itself, unless the job is a flow.
fn node_of(column: FlowColumn, name: &str, projection: &mut Projection) -> Node {
    let declared = projection.naming.declared_type(&column);
    let slot = match (column, projection.naming.columns.is_some()) {
        (FlowColumn::Of(_, Origin::Own(own)), false) => return own.into(),
        (FlowColumn::Of(_, Origin::Path(path)), false) => projection.slot(&path),
        (column, _) => projection.naming.slot(column),
    };
    // The reason of a dead letter is in the log, where the legacy planner's must stay the same.
    let name = match name.starts_with("$subquery") && !projection.naming.has_legacy_planner {
        true => "(SELECT …)".into(),
        false => name.into(),
    };
    Node::Field {
        slot,
        name,
        declared,
    }
}
