//! The canonical text of an expression.

use std::fmt::{Display, Formatter, Result, Write};

use super::{
    Access, Argument, CastKind, Clause, Expr, FunctionCall, IntervalLiteral, Literal, Name, OnNull,
    OrderKey, SqlType,
};

impl Display for Expr {
    fn fmt(&self, out: &mut Formatter<'_>) -> Result {
        let not = |negated: &bool| if *negated { "NOT " } else { "" };
        match self {
            Expr::Column(column) => out.write_str(&column.spelling),
            Expr::Literal(literal, _) => literal.fmt(out),
            Expr::TypedLiteral {
                odbc: Some(letters),
                value,
                ..
            } => write!(out, "{{{letters} {value}}}"),
            Expr::TypedLiteral {
                sql_type, value, ..
            } => write!(out, "{sql_type} {value}"),
            Expr::Interval(interval) => interval.fmt(out),
            Expr::Nested(inner) => write!(out, "({inner})"),
            Expr::Unary(operator, value) => write!(out, "{operator}{value}"),
            Expr::Binary(left, operator, right) => write!(out, "{left} {operator} {right}"),
            Expr::Is {
                value,
                test,
                negated,
            } => write!(out, "{value} IS {}{test}", not(negated)),
            Expr::InList {
                value,
                list,
                negated,
            } => write!(out, "{value} {}IN ({})", not(negated), List(list)),
            Expr::Between {
                value,
                low,
                high,
                negated,
            } => write!(out, "{value} {}BETWEEN {low} AND {high}", not(negated)),
            Expr::Matches {
                value,
                how,
                pattern,
                escape,
                negated,
            } => {
                write!(
                    out,
                    "{value} {}{how} {pattern}{}",
                    not(negated),
                    After(" ESCAPE ", escape)
                )
            }
            Expr::Quantified {
                value,
                operator,
                quantifier,
                array,
            } => write!(out, "{value} {operator} {quantifier}({array})"),
            Expr::Case {
                operand,
                branches,
                otherwise,
                ..
            } => {
                write!(out, "CASE{}", After(" ", operand))?;
                for (when, then) in branches {
                    write!(out, " WHEN {when} THEN {then}")?;
                }
                write!(out, "{} END", After(" ELSE ", otherwise))
            }
            Expr::Cast(CastKind::DoubleColon, value, target) => write!(out, "{value}::{target}"),
            Expr::Cast(kind, value, target) => write!(out, "{kind}({value} AS {target})"),
            Expr::Call(call) if call.is_odbc => write!(out, "{{fn {call}}}"),
            Expr::Call(call) => call.fmt(out),
            Expr::Form(form) => {
                for (prefix, operand) in form.prefixes.iter().zip(&form.operands) {
                    write!(out, "{prefix}{operand}")?;
                }
                write!(out, "{})", form.suffix)
            }
            Expr::Array {
                elements,
                has_keyword: true,
            } => write!(out, "ARRAY[{}]", List(elements)),
            Expr::Array { elements, .. } => write!(out, "[{}]", List(elements)),
            Expr::Row(members) => write!(out, "({})", List(members)),
            Expr::Access(value, access) => match &**access {
                Access::Member(name) => write!(out, "{value}.{name}"),
                Access::Index(index) => write!(out, "{value}[{index}]"),
                Access::Slice(from, to) => {
                    write!(out, "{value}[{}:{}]", After("", from), After("", to))
                }
            },
            Expr::Unsupported { text, .. } => out.write_str(text),
        }
    }
}

impl Display for FunctionCall {
    fn fmt(&self, out: &mut Formatter<'_>) -> Result {
        out.write_str(&self.name)?;
        if let Some(parameters) = &self.parameters {
            write!(out, "({})", List(parameters))?;
        }
        let distinct = self
            .distinct
            .map_or("", |it| if it { "DISTINCT " } else { "ALL " });
        write!(out, "({distinct}{}", List(&self.arguments))?;
        for (before, clause) in (self.arguments.len()..).zip(&self.clauses) {
            write!(out, "{}{clause}", if before > 0 { " " } else { "" })?;
        }
        out.write_char(')')?;
        if !self.within_group.is_empty() {
            write!(out, " WITHIN GROUP (ORDER BY {})", List(&self.within_group))?;
        }
        if let Some(filter) = &self.filter {
            write!(out, " FILTER (WHERE {filter})")?;
        }
        write!(
            out,
            "{}{}",
            After(" ", &self.nulls),
            After(" OVER ", &self.over)
        )
    }
}

impl Display for Argument {
    fn fmt(&self, out: &mut Formatter<'_>) -> Result {
        match self {
            Argument::Value(value) => value.fmt(out),
            Argument::Named { name, sign, value } => write!(out, "{name} {sign} {value}"),
            Argument::Star(names) => {
                names.iter().try_for_each(|name| write!(out, "{name}."))?;
                out.write_char('*')
            }
        }
    }
}

impl Display for Clause {
    fn fmt(&self, out: &mut Formatter<'_>) -> Result {
        match self {
            Clause::OrderBy(keys) => write!(out, "ORDER BY {}", List(keys)),
            Clause::Separator(separator) => write!(out, "SEPARATOR {separator}"),
            Clause::Returning(target) => write!(out, "RETURNING {target}"),
            Clause::OnNull(on_null) => on_null.fmt(out),
            Clause::Unsupported(text) => out.write_str(text),
        }
    }
}

impl Display for OnNull {
    fn fmt(&self, out: &mut Formatter<'_>) -> Result {
        out.write_str(match self {
            OnNull::Null => "NULL ON NULL",
            OnNull::Absent => "ABSENT ON NULL",
        })
    }
}

impl Display for OrderKey {
    fn fmt(&self, out: &mut Formatter<'_>) -> Result {
        write!(out, "{}{}", self.expr, self.suffix)
    }
}

impl Display for IntervalLiteral {
    fn fmt(&self, out: &mut Formatter<'_>) -> Result {
        write!(out, "INTERVAL {}{}", self.value, self.suffix)
    }
}

impl Display for SqlType {
    fn fmt(&self, out: &mut Formatter<'_>) -> Result {
        out.write_str(&self.spelling)
    }
}

impl Display for Literal {
    fn fmt(&self, out: &mut Formatter<'_>) -> Result {
        match self {
            Literal::Null => out.write_str("NULL"),
            Literal::Boolean(truth) => truth.fmt(out),
            Literal::Number { digits, is_long } => {
                write!(out, "{digits}{}", if *is_long { "L" } else { "" })
            }
            Literal::Text(text) => write_quoted(text, '\'', out),
        }
    }
}

impl Display for Name {
    fn fmt(&self, out: &mut Formatter<'_>) -> Result {
        match self.quote {
            Some(quote) => write_quoted(&self.value, quote, out),
            None => out.write_str(&self.value),
        }
    }
}

/// Writes `text` in quotes. Each run of quotes inside it is padded to an even length, unless a
/// backslash precedes it. Names in released versions have this form, although it does not always
/// parse again.
fn write_quoted(text: &str, quote: char, out: &mut Formatter<'_>) -> Result {
    out.write_char(quote)?;
    let mut rest = text;
    while let Some(start) = rest.find(quote) {
        let end = rest.len() - rest[start..].trim_start_matches(quote).len();
        out.write_str(&rest[..end])?;
        if (end - start) % 2 == 1 && !rest[..start].ends_with('\\') {
            out.write_char(quote)?;
        }
        rest = &rest[end..];
    }
    write!(out, "{rest}{quote}")
}

/// Displays items separated by commas.
struct List<'l, T>(&'l [T]);

impl<T: Display> Display for List<'_, T> {
    fn fmt(&self, out: &mut Formatter<'_>) -> Result {
        let mut items = self.0.iter().enumerate();
        items.try_for_each(|(at, item)| write!(out, "{}{item}", if at > 0 { ", " } else { "" }))
    }
}

/// Displays a keyword followed by an optional part, or nothing if the part is absent.
struct After<'a, T>(&'a str, &'a Option<T>);

impl<T: Display> Display for After<'_, T> {
    fn fmt(&self, out: &mut Formatter<'_>) -> Result {
        self.1
            .iter()
            .try_for_each(|part| write!(out, "{}{part}", self.0))
    }
}
