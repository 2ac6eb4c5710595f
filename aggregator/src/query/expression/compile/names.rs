//! Resolves names and calls: fields of the record's value, paths into them, the record's own
//! columns, and functions.

use sqlparser::ast::{
    self, AccessExpr, DataType, Expr, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArguments, Subscript,
};

use super::aggregate::{compile_call, is_aggregate, result_type};
use super::{CompileError, Compiler, Scope, Typed, cast_target, refuse, string_literal};
use crate::formats::decode::naming::{FlowColumn, Metadata, Origin};
use crate::formats::decode::{PathStep, Projection, path_text};
use crate::query::expression::function::{Function, Prepared, scalar_functions};
use crate::query::expression::{CastTarget, Node, StaticType};
use crate::types::diagnostic::did_you_mean;
use crate::types::value::Value;

/// The name of a function that is called without parentheses.
pub(super) fn bare_name(call: &ast::Function) -> Option<Vec<ast::Ident>> {
    let names = call.name.0.iter().map(|part| part.as_ident().cloned());
    match call.args {
        FunctionArguments::None => names.collect(),
        _ => None,
    }
}

/// Returns an error for SQL's names of the current time. As fields they would be NULL in almost
/// every record, and nobody would notice.
fn refuse_clock(expr: &Expr, names: &[ast::Ident]) -> Result<(), CompileError> {
    const CLOCKS: [&str; 5] = [
        "CURRENT_TIMESTAMP",
        "CURRENT_DATE",
        "CURRENT_TIME",
        "LOCALTIME",
        "LOCALTIMESTAMP",
    ];
    let is_clock = |name: &ast::Ident| {
        let mut clocks = CLOCKS.iter();
        clocks.any(|clock| name.value.eq_ignore_ascii_case(clock))
    };
    let Some(name) = names.iter().find(|name| is_clock(name)) else {
        return Ok(());
    };
    let name = &name.value;
    let mut error = refuse(
        expr,
        format!("{name} is not supported: results must not depend on when they are computed"),
    );
    error.suggestion = Some(format!(
        "a field of that name is written in double quotes: \"{name}\""
    ));
    Err(error)
}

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
                return Ok((Node::Field { slot: 0, name }, StaticType::Unknown));
            }
        }
        let path: Vec<PathStep> = names
            .iter()
            .map(|name| PathStep::Field(name.value.clone()))
            .collect();
        let is_bare = names.last().is_some_and(|name| name.quote_style.is_none());
        self.field(expr, &path, is_bare)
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
        let name = columns[slot].name.into();
        Ok((Node::Field { slot, name }, static_type))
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
        let known = columns
            .iter()
            .position(|column| column.aggregate == Some(&call.text));
        let slot = known.unwrap_or_else(|| columns.len() + inner.add(call));
        used.insert(slot);
        Ok((Node::Field { slot, name }, static_type))
    }

    /// Over results, a divisor of zero becomes NULL, and so does the quotient.
    pub(super) fn divisor(&self, node: Node) -> Node {
        match self.scope {
            Scope::Record(_) | Scope::Match(_) => node,
            Scope::Result { .. } | Scope::AnyResult => {
                Node::Call(Function::NullIf, vec![node, Node::Literal(Value::Int(0))])
            }
        }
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
        self.field(expr, &path, is_bare)
    }

    /// `is_bare` says that the path's last part has no quotes.
    fn field(
        &mut self,
        expr: &Expr,
        path: &[PathStep],
        is_bare: bool,
    ) -> Result<Typed, CompileError> {
        let Scope::Record(projection) = &mut self.scope else {
            return Err(refuse(expr, "result columns have no members or elements"));
        };
        let resolved = projection.naming.resolve(path, is_bare);
        let (column, static_type) = resolved.map_err(|reason| refuse(expr, reason))?;
        Ok((node_of(column, &path_text(path), projection), static_type))
    }

    pub(super) fn call(
        &mut self,
        expr: &Expr,
        function: Function,
        arguments: &[&Expr],
        depth: usize,
    ) -> Result<Typed, CompileError> {
        if function.needs_level_31() {
            self.require_level_31();
        }
        if let (Function::If, [condition, then, otherwise]) = (function, arguments) {
            return self.case(None, &[(condition, then)], Some(otherwise), depth);
        }
        let (result, _) = function.types();
        let mut prepared = None;
        let mut nodes = Vec::with_capacity(arguments.len());
        let user = expr.to_string();
        for (at, argument) in arguments.iter().enumerate() {
            if let Some(read) = prepare(function, at, argument) {
                prepared = Some(read.map_err(|reason| refuse(argument, reason))?);
                continue;
            }
            let node = self.typed(argument, function.argument_type(at), &user, depth)?;
            nodes.push(match (at, function) {
                (1, Function::Mod) => self.divisor(node),
                (0, _) if function.looks_into_json() => self.as_nested(node),
                _ if function.takes_times() => self.as_time(node),
                _ => node,
            });
        }
        // A sender writes all its times alike, so other fields are read like the time field.
        let of_time_field = nodes.iter().find_map(|node| match node {
            Node::EventTime(_, field) => Some(field.clone()),
            _ => None,
        });
        for node in nodes
            .iter_mut()
            .filter(|node| matches!(node, Node::Field { .. }))
        {
            if let Some(field) = &of_time_field {
                *node = Node::EventTime(Box::new(node.clone()), field.clone());
            }
        }
        let Some(prepared) = prepared else {
            return Ok((Node::Call(function, nodes), result));
        };
        let mut nodes = nodes.into_iter();
        let mut next = || nodes.next().unwrap_or(Node::Literal(Value::Int(0)));
        Ok((Node::Prepared(Box::new((prepared, next(), next()))), result))
    }

    pub(super) fn function(
        &mut self,
        expr: &Expr,
        call: &ast::Function,
        depth: usize,
    ) -> Result<Typed, CompileError> {
        // SQL calls a few functions, such as USER, without parentheses. None of them exists here,
        // so the word is a name like any other, unless it asks for the time.
        if let Some(names) = bare_name(call) {
            refuse_clock(expr, &names)?;
            return self.column(expr, &names);
        }
        let name = call.name.to_string();
        if is_aggregate(&name) {
            return self.aggregate(expr, &name);
        }
        let mut arguments = Vec::new();
        for argument in self.arguments(call, expr)? {
            let FunctionArgExpr::Expr(argument) = argument else {
                return Err(refuse(expr, format!("'*' is no argument for '{name}'")));
            };
            arguments.push(argument);
        }
        if name.eq_ignore_ascii_case("header") {
            let [argument] = arguments.as_slice() else {
                return Err(refuse(expr, "header takes one argument: header('name')"));
            };
            let header = string_literal(argument)
                .ok_or_else(|| refuse(argument, "the header's name must be a string literal"))?;
            let Scope::Record(projection) = &mut self.scope else {
                return Err(refuse(
                    expr,
                    "a result has no headers; read them in 'group_by' or in an aggregate",
                ));
            };
            projection.read_headers();
            let column = FlowColumn::Of(0, Origin::Own(Metadata::Header(header.into())));
            return Ok((node_of(column, header, projection), StaticType::Unknown));
        }
        let Some((function, least, most)) = Function::find(&name) else {
            let mut error = refuse(expr, format!("unknown function '{name}'"));
            error.suggestion = did_you_mean(&name, scalar_functions().map(|known| known.name));
            return Err(error);
        };
        if arguments.len() < least || arguments.len() > most {
            let count = if least == most {
                least.to_string()
            } else {
                format!("{least} to {most}")
            };
            return Err(refuse(
                expr,
                format!(
                    "'{name}' takes {count} argument(s), got {}",
                    arguments.len()
                ),
            ));
        }
        let typed = self.call(expr, function, &arguments.iter().collect::<Vec<_>>(), depth)?;
        match function {
            Function::JsonValue | Function::JsonQuery => returned(expr, typed, returning(call)),
            _ => Ok(typed),
        }
    }

    pub(super) fn arguments(
        &mut self,
        call: &ast::Function,
        at: &Expr,
    ) -> Result<Vec<FunctionArgExpr>, CompileError> {
        let FunctionArguments::List(list) = &call.args else {
            return Err(refuse(
                at,
                format!("'{}' needs its arguments in parentheses", call.name),
            ));
        };
        let is_aggregate = is_aggregate(&call.name.to_string());
        if list.duplicate_treatment == Some(ast::DuplicateTreatment::Distinct) && !is_aggregate {
            return Err(refuse(at, "DISTINCT belongs to count(DISTINCT x)"));
        }
        if call.over.is_some()
            || !call.within_group.is_empty()
            || list.clauses.len() > usize::from(returning(call).is_some())
            || call.null_treatment.is_some()
        {
            return Err(refuse(
                at,
                "OVER, WITHIN GROUP, ORDER BY and NULLS are not supported here",
            ));
        }
        if call.filter.is_some() && !is_aggregate {
            return Err(refuse(at, "FILTER belongs to aggregate functions"));
        }
        list.args
            .iter()
            .map(|argument| match argument {
                FunctionArg::Unnamed(argument) => Ok(argument.clone()),
                _ => Err(refuse(at, "named arguments are not supported")),
            })
            .collect()
    }
}

/// The type after RETURNING, in a call of a function that takes one.
pub(crate) fn returning(call: &ast::Function) -> Option<&DataType> {
    let (function, ..) = Function::find(&call.name.to_string())?;
    let (Function::JsonValue | Function::JsonQuery, FunctionArguments::List(list)) =
        (function, &call.args)
    else {
        return None;
    };
    list.clauses.iter().find_map(|clause| match clause {
        FunctionArgumentClause::JsonReturningClause(clause) => Some(&clause.data_type),
        _ => None,
    })
}

/// Gives the result of `json_value` or `json_query` its type. Both give text by default.
fn returned(expr: &Expr, call: Typed, wanted: Option<&DataType>) -> Result<Typed, CompileError> {
    let (mut node, static_type) = call;
    let text = (CastTarget::String, StaticType::String);
    let mut target = None;
    if let Node::Prepared(call) = &mut node {
        target = match (&call.0, wanted) {
            (Prepared::JsonQuery(path), Some(DataType::Array(_))) => {
                call.0 = Prepared::JsonList(path.clone());
                None
            }
            (Prepared::JsonQuery(_), Some(other)) if cast_target(expr, other) != Ok(text) => {
                return Err(refuse(expr, "json_query returns STRING or ARRAY<STRING>"));
            }
            (Prepared::JsonQuery(_), _) => Some(text),
            (_, wanted) => wanted.map(|wanted| cast_target(expr, wanted)).transpose()?,
        };
    }
    Ok(match target {
        Some((target, static_type)) => (Node::Cast(Box::new(node), target, false), static_type),
        None => (node, static_type),
    })
}

/// Reads the argument at this position, if the function needs a constant there.
fn prepare(function: Function, at: usize, argument: &Expr) -> Option<Result<Prepared, String>> {
    let literal =
        || string_literal(argument).ok_or_else(|| format!("'{argument}' must be a string literal"));
    match (function, at) {
        (Function::RegexpExtract, 1) => Some(literal().and_then(Prepared::regexp_extract)),
        (Function::RegexpLike, 1) => Some(literal().and_then(Prepared::regexp_like)),
        (Function::JsonValue, 1) => Some(literal().and_then(Prepared::json_value)),
        (Function::JsonQuery, 1) => Some(literal().and_then(Prepared::json_query)),
        (Function::DateFormat, 1) => Some(literal().and_then(Prepared::date_format)),
        (Function::TimestampDiff, 0) => Some(Prepared::timestamp_diff(&argument.to_string())),
        _ => None,
    }
}

/// The node that reads a column: from the record itself, unless the job is a flow.
fn node_of(column: FlowColumn, name: &str, projection: &mut Projection) -> Node {
    let slot = match (column, projection.naming.columns.is_some()) {
        (FlowColumn::Of(_, Origin::Own(own)), false) => return own.into(),
        (FlowColumn::Of(_, Origin::Path(path)), false) => projection.slot(&path),
        (column, _) => projection.naming.slot(column),
    };
    Node::Field {
        slot,
        name: name.into(),
    }
}
