//! Converts the calls in the tree of `sqlparser`.

use sqlparser::ast::{
    self, CeilFloorKind, DateTimeField, Expr as Parsed, FunctionArg, FunctionArgExpr,
    FunctionArgumentClause, FunctionArguments, Spanned, TrimWhereField,
};

use super::convert::{expression, literal, name, names, position, text_after};
use super::types::sql_type;
use crate::types::expr::{Argument, Clause, Expr, Form, FormKind, FunctionCall, OnNull, OrderKey};

pub(super) fn call(parsed: &ast::Function) -> Result<FunctionCall, String> {
    let name = parsed.name.to_string();
    let FunctionArguments::List(list) = &parsed.args else {
        return Err(format!("'{name}' needs its arguments in parentheses"));
    };
    let arguments = |all: &[FunctionArg]| all.iter().map(argument).collect::<Result<_, _>>();
    Ok(FunctionCall {
        name,
        position: position(parsed.name.span()),
        parameters: match &parsed.parameters {
            FunctionArguments::List(list) => Some(arguments(&list.args)?),
            _ => None,
        },
        distinct: list
            .duplicate_treatment
            .map(|it| it == ast::DuplicateTreatment::Distinct),
        arguments: arguments(&list.args)?,
        clauses: list.clauses.iter().map(clause).collect(),
        within_group: parsed.within_group.iter().map(order_key).collect(),
        filter: parsed.filter.as_deref().map(expression),
        nulls: parsed.null_treatment.map(|it| it.to_string()),
        over: parsed.over.as_ref().map(ToString::to_string),
        is_odbc: parsed.uses_odbc_syntax,
    })
}

fn argument(parsed: &FunctionArg) -> Result<Argument, String> {
    Ok(match parsed {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Argument::Value(expression(value)),
        FunctionArg::Unnamed(FunctionArgExpr::Wildcard) => Argument::Star(Vec::new()),
        FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(table)) => {
            Argument::Star(names(table))
        }
        FunctionArg::Named {
            name: key,
            arg: FunctionArgExpr::Expr(value),
            operator,
        } => Argument::Named {
            name: name(key),
            sign: operator.to_string(),
            value: expression(value),
        },
        other => return Err(format!("the argument '{other}' is not supported")),
    })
}

fn clause(parsed: &FunctionArgumentClause) -> Clause {
    use FunctionArgumentClause::{JsonNullClause, JsonReturningClause, OrderBy, Separator};
    match parsed {
        OrderBy(keys) => Clause::OrderBy(keys.iter().map(order_key).collect()),
        Separator(separator) => Clause::Separator(literal(separator)),
        JsonReturningClause(clause) => Clause::Returning(sql_type(&clause.data_type)),
        JsonNullClause(ast::JsonNullClause::NullOnNull) => Clause::OnNull(OnNull::Null),
        JsonNullClause(ast::JsonNullClause::AbsentOnNull) => Clause::OnNull(OnNull::Absent),
        other => Clause::Unsupported(other.to_string()),
    }
}

fn order_key(parsed: &ast::OrderByExpr) -> OrderKey {
    OrderKey {
        expr: expression(&parsed.expr),
        is_descending: matches!(parsed.options.sort, Some(ast::OrderBySort::Desc)),
        nulls_first: parsed.options.nulls_first,
        suffix: text_after(parsed, &parsed.expr.to_string()),
    }
}

/// `None` unless the node is a supported function with a syntax of its own.
pub(super) fn form(parsed: &Parsed) -> Option<Expr> {
    use FormKind::{CeilTo, Extract, FloorTo, Function};
    let rounding = |function: &'static str, to: fn(String) -> FormKind, value, field: &_| {
        let parts = [(&*format!("{}(", function.to_uppercase()), Some(value))];
        match field {
            CeilFloorKind::Scale(_) => None,
            CeilFloorKind::DateTimeField(DateTimeField::NoDateTime) => {
                Some(of_parts(Function(function), &parts))
            }
            CeilFloorKind::DateTimeField(unit) => Some(Form {
                suffix: format!(" TO {unit}"),
                ..of_parts(to(unit.to_string()), &parts)
            }),
        }
    };
    let form = match parsed {
        Parsed::Floor { expr, field } => rounding("floor", FloorTo, &**expr, field)?,
        Parsed::Ceil { expr, field } => rounding("ceil", CeilTo, &**expr, field)?,
        Parsed::Extract {
            field,
            syntax,
            expr,
        } => {
            let separator = if *syntax == ast::ExtractSyntax::From {
                " FROM"
            } else {
                ","
            };
            of_parts(
                Extract(field.to_string()),
                &[(&format!("EXTRACT({field}{separator} "), Some(expr))],
            )
        }
        Parsed::Position { expr, r#in } => of_parts(
            Function("position"),
            &[("POSITION(", Some(expr)), (" IN ", Some(r#in))],
        ),
        Parsed::Substring {
            expr,
            substring_from: Some(start),
            substring_for: length,
            special,
            shorthand,
        } => {
            let name = if *shorthand { "SUBSTR(" } else { "SUBSTRING(" };
            let [from, up_to] = if *special {
                [", "; 2]
            } else {
                [" FROM ", " FOR "]
            };
            of_parts(
                Function("substring"),
                &[
                    (name, Some(expr)),
                    (from, Some(start)),
                    (up_to, length.as_deref()),
                ],
            )
        }
        Parsed::Overlay {
            expr,
            overlay_what: new,
            overlay_from: start,
            overlay_for: length,
        } => of_parts(
            Function("overlay"),
            &[
                ("OVERLAY(", Some(expr)),
                (" PLACING ", Some(new)),
                (" FROM ", Some(start)),
                (" FOR ", length.as_deref()),
            ],
        ),
        Parsed::Trim {
            expr,
            trim_where,
            trim_what,
            trim_characters,
        } => trim(
            expr,
            *trim_where,
            trim_what.as_deref(),
            trim_characters.as_deref(),
        )?,
        _ => return None,
    };
    Some(Expr::Form(Box::new(form)))
}

/// The characters to remove stand `before` FROM, or `after` a comma.
fn trim(
    text: &Parsed,
    side: Option<TrimWhereField>,
    before: Option<&Parsed>,
    after: Option<&[Parsed]>,
) -> Option<Form> {
    let kind = FormKind::Reversed(match (side, before) {
        (None, None) => "trim",
        (Some(TrimWhereField::Leading), _) => "ltrim",
        (Some(TrimWhereField::Trailing), _) => "rtrim",
        _ => "btrim",
    });
    let start = side.map_or("TRIM(".to_owned(), |side| format!("TRIM({side} "));
    Some(match (before, after) {
        (None, None) => of_parts(kind, &[(&start, Some(text))]),
        (Some(_), None) => of_parts(kind, &[(&start, before), (" FROM ", Some(text))]),
        (None, Some([characters])) => of_parts(
            FormKind::TrimCharacters,
            &[(&start, Some(text)), (", ", Some(characters))],
        ),
        _ => return None,
    })
}

/// Each part is an optional operand, after its keywords.
fn of_parts(kind: FormKind, parts: &[(&str, Option<&Parsed>)]) -> Form {
    let present = parts
        .iter()
        .filter_map(|&(prefix, operand)| Some((prefix.to_owned(), expression(operand?))));
    let (prefixes, operands) = present.unzip();
    Form {
        kind,
        operands,
        prefixes,
        suffix: String::new(),
    }
}
