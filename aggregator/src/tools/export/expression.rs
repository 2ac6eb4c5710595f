//! Translates expressions, and learns the types of their fields.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexSet;
use sqlparser::ast::{
    self, BinaryOperator, CastKind, DataType, ExactNumberInfo, Expr, FunctionArg, FunctionArgExpr,
    FunctionArguments, UnaryOperator,
};

use super::{ExportOptions, literal, quoted, regex};
use crate::formats::decode::PathStep;
use crate::formats::decode::naming::{FlowColumn, Metadata, Naming, Origin};
use crate::query::declaration::{Declaration, Text};
use crate::query::expression::{is_aggregate, parse, returning, time_literal};
use crate::types::timestamp::timestamp_text;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Type {
    Unknown,
    /// Not known either, but compared by size, so probably a number.
    Ordered,
    Boolean,
    Text,
    List,
    Whole,
    Decimal,
    Double,
}

pub(super) type Typed = (String, Type);

/// The meaning of names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Record,
    /// The columns of a window's result.
    Result,
    /// The events of a match, in the condition of a step or in a column.
    Match(Option<usize>),
}

/// A field: the number of its input, and its path. The record's own columns begin with `$`.
pub(super) type FieldName = (usize, Vec<String>);

pub(super) struct Translator<'d> {
    pub job: &'d Declaration,
    pub options: &'d ExportOptions,
    pub naming: Naming,
    pub scope: Scope,
    pub fields: BTreeMap<FieldName, Type>,
    /// The fields whose use says nothing certain about their types.
    pub guessed: BTreeSet<FieldName>,
    /// The expressions over records that windows or a pattern take from the view of the records.
    pub viewed: IndexSet<String>,
}

impl Translator<'_> {
    pub fn text(&mut self, text: &Text, scope: Scope, wanted: Type) -> Result<Typed, String> {
        self.in_scope(
            &parse(&text.text).map_err(|error| error.reason)?,
            scope,
            wanted,
        )
    }

    fn in_scope(&mut self, expr: &Expr, scope: Scope, wanted: Type) -> Result<Typed, String> {
        let outer = std::mem::replace(&mut self.scope, scope);
        let translated = self.typed(expr, wanted);
        self.scope = outer;
        translated
    }

    /// Makes an expression over records a column of the view, and returns the column.
    pub fn view(&mut self, sql: String) -> String {
        format!("`${}`", self.viewed.insert_full(sql).0)
    }

    fn sql(&mut self, expr: &Expr, wanted: Type) -> Result<String, String> {
        Ok(self.typed(expr, wanted)?.0)
    }

    /// Translates expressions that have the same type.
    fn alike(&mut self, all: &[&Expr], wanted: Type) -> Result<(Vec<String>, Type), String> {
        let (translated, common) = self.with_common_type(all, wanted)?;
        Ok((translated.into_iter().map(|(sql, _)| sql).collect(), common))
    }

    fn with_common_type(
        &mut self,
        all: &[&Expr],
        wanted: Type,
    ) -> Result<(Vec<Typed>, Type), String> {
        let translated: Vec<Typed> = all
            .iter()
            .map(|expr| self.typed(expr, wanted))
            .collect::<Result<_, _>>()?;
        let common = translated
            .iter()
            .map(|(_, found)| *found)
            .max()
            .unwrap_or(wanted);
        for (expr, (_, found)) in all.iter().zip(&translated) {
            if *found <= Type::Ordered && common > *found {
                self.typed(expr, common)?;
            }
        }
        Ok((translated, common))
    }

    /// Translates the operands of a comparison. Flink compares times as texts here, so each time
    /// literal gets the spelling of event times and window bounds.
    fn compared(&mut self, all: &[&Expr], wanted: Type) -> Result<Vec<String>, String> {
        let (translated, common) = self.with_common_type(all, wanted)?;
        let translated = translated.into_iter().map(|one| converted(one, common).0);
        let mut translated: Vec<String> = translated.collect();
        for (sql, expr) in translated.iter_mut().zip(all) {
            match time_literal(expr) {
                Some(_) if common >= Type::Whole => {
                    return Err(format!(
                        "the comparison of a number with {expr} is not exported"
                    ));
                }
                Some((_, time)) => *sql = literal(&timestamp_text(time)),
                None => {}
            }
        }
        Ok(translated)
    }

    fn typed(&mut self, expr: &Expr, wanted: Type) -> Result<Typed, String> {
        Ok(converted(self.as_written(expr, wanted)?, wanted))
    }

    fn as_written(&mut self, expr: &Expr, wanted: Type) -> Result<Typed, String> {
        let condition = |sql: String| (format!("({sql})"), Type::Boolean);
        let not = |negated: &bool| if *negated { "NOT " } else { "" };
        Ok(match expr {
            Expr::Nested(inner) => self.typed(inner, wanted)?,
            Expr::Value(value) => match &value.value {
                ast::Value::Number(text, _) if text.parse::<i64>().is_ok() => {
                    (text.clone(), Type::Whole)
                }
                ast::Value::Number(text, _) => (text.clone(), Type::Decimal),
                ast::Value::SingleQuotedString(text) => (literal(text), Type::Text),
                ast::Value::Boolean(truth) => (truth.to_string().to_uppercase(), Type::Boolean),
                _ => ("NULL".to_owned(), Type::Unknown),
            },
            Expr::TypedString(_) => match time_literal(expr) {
                Some((_, time)) => (literal(&timestamp_text(time)), Type::Text),
                None => return Err(format!("'{expr}' is not exported")),
            },
            Expr::Identifier(name) => self.name(std::slice::from_ref(name), wanted)?,
            Expr::CompoundIdentifier(names) => self.name(names, wanted)?,
            Expr::BinaryOp { left, op, right } => self.binary(left, op, right)?,
            Expr::UnaryOp {
                op: UnaryOperator::Not,
                expr,
            } => condition(format!("NOT {}", self.sql(expr, Type::Boolean)?)),
            Expr::UnaryOp { op, expr } => {
                let (sql, found) = self.typed(expr, Type::Decimal)?;
                (format!("({op}{sql})"), found)
            }
            Expr::IsNull(inner) => condition(self.sql(inner, Type::Unknown)? + " IS NULL"),
            Expr::IsNotNull(inner) => condition(self.sql(inner, Type::Unknown)? + " IS NOT NULL"),
            Expr::IsTrue(inner) => condition(self.sql(inner, Type::Boolean)? + " IS TRUE"),
            Expr::IsNotTrue(inner) => condition(self.sql(inner, Type::Boolean)? + " IS NOT TRUE"),
            Expr::IsFalse(inner) => condition(self.sql(inner, Type::Boolean)? + " IS FALSE"),
            Expr::IsNotFalse(inner) => condition(self.sql(inner, Type::Boolean)? + " IS NOT FALSE"),
            Expr::IsDistinctFrom(left, right) => condition(
                self.compared(&[left, right], Type::Unknown)?
                    .join(" IS DISTINCT FROM "),
            ),
            Expr::IsNotDistinctFrom(left, right) => condition(
                self.compared(&[left, right], Type::Unknown)?
                    .join(" IS NOT DISTINCT FROM "),
            ),
            Expr::InList {
                expr,
                list,
                negated,
            } => {
                let all: Vec<&Expr> = std::iter::once(&**expr).chain(list).collect();
                let all = self.compared(&all, Type::Unknown)?;
                condition(format!(
                    "{} {}IN ({})",
                    all[0],
                    not(negated),
                    all[1..].join(", ")
                ))
            }
            Expr::Between {
                expr,
                negated,
                low,
                high,
            } => {
                let all = self.compared(&[expr, low, high], Type::Ordered)?;
                condition(format!(
                    "{} {}BETWEEN {} AND {}",
                    all[0],
                    not(negated),
                    all[1],
                    all[2]
                ))
            }
            Expr::Like {
                negated,
                expr,
                pattern,
                escape_char,
                ..
            } => {
                let pattern = like_pattern(pattern, escape_char.as_deref(), str::to_owned)?;
                condition(format!(
                    "{} {}LIKE {pattern}",
                    self.sql(expr, Type::Text)?,
                    not(negated)
                ))
            }
            Expr::ILike {
                negated,
                expr,
                pattern,
                escape_char,
                ..
            } => {
                let pattern = like_pattern(pattern, escape_char.as_deref(), str::to_lowercase)?;
                condition(format!(
                    "LOWER({}) {}LIKE {pattern}",
                    self.sql(expr, Type::Text)?,
                    not(negated)
                ))
            }
            Expr::Case {
                operand,
                conditions,
                else_result,
                ..
            } => {
                let results: Vec<&Expr> = conditions
                    .iter()
                    .map(|when| &when.result)
                    .chain(else_result.as_deref())
                    .collect();
                let (results, common) = self.alike(&results, wanted)?;
                let mut sql = "CASE".to_owned();
                for (at, result) in results.iter().enumerate() {
                    sql += &match (conditions.get(at), operand) {
                        (Some(when), None) => {
                            format!(" WHEN {} THEN", self.sql(&when.condition, Type::Boolean)?)
                        }
                        (Some(when), Some(operand)) => format!(
                            " WHEN {} THEN",
                            self.binary(operand, &BinaryOperator::Eq, &when.condition)?
                                .0
                        ),
                        (None, _) => " ELSE".to_owned(),
                    };
                    sql += &format!(" {result}");
                }
                (sql + " END", common)
            }
            Expr::Cast {
                kind,
                expr,
                data_type,
                ..
            } => {
                let (name, target) = cast_target(data_type);
                let cast = if matches!(kind, CastKind::TryCast | CastKind::SafeCast) {
                    "TRY_CAST"
                } else {
                    "CAST"
                };
                (
                    format!("{cast}({} AS {name})", self.sql(expr, Type::Unknown)?),
                    target,
                )
            }
            Expr::Ceil { expr, .. } => self.scalar("CEIL", &[expr], wanted)?,
            Expr::Floor { expr, .. } => self.scalar("FLOOR", &[expr], wanted)?,
            Expr::Trim { expr, .. } => self.scalar("TRIM", &[expr], wanted)?,
            Expr::Substring {
                expr,
                substring_from,
                substring_for,
                ..
            } => {
                let all = [
                    Some(&**expr),
                    substring_from.as_deref(),
                    substring_for.as_deref(),
                ];
                self.scalar(
                    "SUBSTRING",
                    &Vec::from_iter(all.into_iter().flatten()),
                    wanted,
                )?
            }
            Expr::Function(call) => self.call(call, wanted)?,
            _ => return Err(format!("'{expr}' is not exported")),
        })
    }

    fn binary(
        &mut self,
        left: &Expr,
        operator: &BinaryOperator,
        right: &Expr,
    ) -> Result<Typed, String> {
        use BinaryOperator::*;
        let wanted = match operator {
            StringConcat => return self.scalar("CONCAT", &[left, right], Type::Text),
            Modulo => return self.scalar("MOD", &[left, right], Type::Decimal),
            And | Or => Type::Boolean,
            Eq | NotEq => Type::Unknown,
            Plus | Minus | Multiply | Divide => Type::Decimal,
            _ => Type::Ordered,
        };
        let (both, common) = match wanted {
            Type::Unknown | Type::Ordered => (self.compared(&[left, right], wanted)?, wanted),
            _ => self.alike(&[left, right], wanted)?,
        };
        let (left, right) = (&both[0], &both[1]);
        Ok(match operator {
            // Flink would cut the quotient of whole numbers, and round that of wide decimals.
            Divide => (
                format!("(CAST({left} AS DOUBLE) / NULLIF({right}, 0))"),
                Type::Double,
            ),
            _ => (
                format!("({left} {operator} {right})"),
                if wanted == Type::Decimal {
                    common
                } else {
                    Type::Boolean
                },
            ),
        })
    }

    fn call(&mut self, call: &ast::Function, wanted: Type) -> Result<Typed, String> {
        let FunctionArguments::List(list) = &call.args else {
            return self.name(&[ast::Ident::new(call.name.to_string())], wanted);
        };
        let arguments = list.args.iter().filter_map(|argument| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
            _ => None,
        });
        let arguments: Vec<&Expr> = arguments.collect();
        let name = call.name.to_string().to_uppercase();
        match (&*name, &arguments[..]) {
            ("IF", [condition, then, otherwise]) => {
                let condition = self.sql(condition, Type::Boolean)?;
                let (results, common) = self.alike(&[then, otherwise], wanted)?;
                let results = results.join(" ELSE ");
                return Ok((format!("CASE WHEN {condition} THEN {results} END"), common));
            }
            ("JSON_VALUE" | "JSON_QUERY", [document, path]) => {
                return self.json(&name, document, path, returning(call));
            }
            ("CARDINALITY", [list]) => return self.cardinality(list),
            _ if !is_aggregate(&name) => return self.scalar(&name, &arguments, wanted),
            _ => {}
        }
        let mut steps = self.naming.steps.iter();
        if let Some(step) =
            steps.find(|step| name == "COUNT" && list.to_string().trim_end_matches(".*") == *step)
        {
            return Ok((format!("COUNT({}.`$time`)", quoted(step)), Type::Whole));
        }
        let is_distinct = list.duplicate_treatment == Some(ast::DuplicateTreatment::Distinct);
        self.aggregate(
            &name,
            is_distinct,
            &arguments,
            call.filter.as_deref(),
            wanted,
        )
    }

    /// Flink's JSON format reads an object or an array into a STRING column as its JSON text.
    fn json(
        &mut self,
        name: &str,
        document: &Expr,
        path: &Expr,
        returning: Option<&DataType>,
    ) -> Result<Typed, String> {
        let (document, found) = self.typed(document, Type::Text)?;
        if found == Type::List {
            return Err(format!(
                "Flink SQL cannot apply both cardinality and {} to one field",
                name.to_lowercase()
            ));
        }
        let path = literal(text_of(path)?);
        Ok(match returning.map(cast_target) {
            None | Some((_, Type::Text)) => (format!("{name}({document}, {path})"), Type::Text),
            Some((list, Type::List)) => (
                format!("{name}({document}, {path} RETURNING {list})"),
                Type::List,
            ),
            Some((target, found)) => (
                format!("CAST({name}({document}, {path}) AS {target})"),
                found,
            ),
        })
    }

    fn cardinality(&mut self, list: &Expr) -> Result<Typed, String> {
        let list = match self.typed(list, Type::List)? {
            (list, Type::List) => list,
            (text, _) => format!("JSON_QUERY({text}, '$' RETURNING ARRAY<STRING>)"),
        };
        Ok((format!("CAST(CARDINALITY({list}) AS BIGINT)"), Type::Whole))
    }

    fn aggregate(
        &mut self,
        name: &str,
        is_distinct: bool,
        arguments: &[&Expr],
        filter: Option<&Expr>,
        wanted: Type,
    ) -> Result<Typed, String> {
        let wanted = match name {
            "COUNT" | "APPROX_COUNT_DISTINCT" => Type::Unknown,
            "COUNT_IF" => Type::Boolean,
            "MIN" | "MAX" => wanted.max(Type::Ordered),
            _ => Type::Decimal,
        };
        let scope = if self.scope == Scope::Result {
            Scope::Record
        } else {
            Scope::Match(None)
        };
        let argument = arguments
            .first()
            .map(|first| self.in_scope(first, scope, wanted));
        let (mut value, found) = argument.unwrap_or(Ok(("1".to_owned(), Type::Whole)))?;
        if name == "COUNT_IF" {
            value = format!("CASE WHEN {value} THEN 1 END");
        }
        if let Some(filter) = filter {
            value = format!(
                "CASE WHEN {} THEN {value} END",
                self.in_scope(filter, scope, Type::Boolean)?.0
            );
        }
        if scope == Scope::Record && value != "1" {
            value = self.view(value);
        }
        Ok(match name {
            "COUNT" | "COUNT_IF" if !is_distinct => (format!("COUNT({value})"), Type::Whole),
            "COUNT" | "APPROX_COUNT_DISTINCT" if scope == Scope::Record => {
                (format!("COUNT(DISTINCT {value})"), Type::Whole)
            }
            "SUM" | "MIN" | "MAX" => (format!("{name}({value})"), found),
            "AVG" | "VAR_POP" | "VAR_SAMP" | "STDDEV_POP" | "STDDEV_SAMP" => {
                (format!("{name}(CAST({value} AS DOUBLE))"), Type::Double)
            }
            "MEDIAN" | "PERCENTILE" | "APPROX_PERCENTILE" if scope == Scope::Record => {
                let share = arguments
                    .get(1)
                    .map_or("0.5".to_owned(), ToString::to_string);
                (format!("PERCENTILE({value}, {share})"), Type::Double)
            }
            _ => {
                return Err(format!(
                    "Flink SQL has no aggregate that means the same as {} here",
                    name.to_lowercase()
                ));
            }
        })
    }

    fn scalar(&mut self, name: &str, arguments: &[&Expr], wanted: Type) -> Result<Typed, String> {
        // The type of the leading arguments, their number, and the type of the result if it
        // differs.
        let (wanted, leading, result) = match name {
            "COALESCE" | "NULLIF" => (wanted, usize::MAX, None),
            "GREATEST" | "LEAST" => (wanted.max(Type::Ordered), usize::MAX, None),
            "FIRST" | "LAST" => (wanted, 1, None),
            "LOWER" | "UPPER" | "TRIM" | "SUBSTRING" | "SUBSTR" => (Type::Text, 1, None),
            "HASH" | "SHA256" => (Type::Text, 1, Some(Type::Text)),
            "REPLACE" => (Type::Text, 3, None),
            "SPLIT_INDEX" | "REGEXP_EXTRACT" => (Type::Text, 2, None),
            "REGEXP_LIKE" => (Type::Text, 2, Some(Type::Boolean)),
            "CONCAT" => (Type::Unknown, 0, Some(Type::Text)),
            "LENGTH" | "CHAR_LENGTH" | "CHARACTER_LENGTH" => (Type::Text, 1, Some(Type::Whole)),
            "ABS" | "ROUND" | "TRUNCATE" | "FLOOR" | "CEIL" | "CEILING" => (Type::Decimal, 1, None),
            "MOD" => (Type::Decimal, 2, None),
            "SQRT" | "POWER" | "EXP" | "LN" | "SIN" | "COS" | "ASIN" | "ACOS" | "ATAN2"
            | "RADIANS" => (Type::Decimal, 2, Some(Type::Double)),
            _ => {
                return Err(format!(
                    "the function {} is not exported",
                    name.to_lowercase()
                ));
            }
        };
        let (leading, rest) = arguments.split_at(leading.min(arguments.len()));
        let outer = self.scope;
        if matches!(name, "FIRST" | "LAST") {
            self.scope = Scope::Match(None);
        }
        let (mut all, common) = self.alike(leading, wanted)?;
        self.scope = outer;
        match (name, &mut all[..], leading) {
            ("HASH" | "SHA256", [value], _) if common != Type::Text => {
                *value = format!("CAST({value} AS STRING)");
            }
            ("REGEXP_EXTRACT" | "REGEXP_LIKE", [_, sql], [_, pattern]) => {
                *sql = literal(&regex::for_java(text_of(pattern)?)?);
            }
            _ => {}
        }
        for argument in rest {
            all.push(match (name, argument) {
                ("CONCAT", _) => format!("CAST({} AS STRING)", self.sql(argument, Type::Unknown)?),
                (_, Expr::Value(value)) if text_of(argument).is_err() => value.to_string(),
                _ => format!("CAST({} AS INT)", self.sql(argument, Type::Decimal)?),
            });
        }
        let name = match name {
            "HASH" => "SHA256",
            "LENGTH" => "CHAR_LENGTH",
            "REGEXP_LIKE" => "REGEXP",
            same => same,
        };
        Ok((
            format!("{name}({})", all.join(", ")),
            result.unwrap_or(common),
        ))
    }

    fn name(&mut self, names: &[ast::Ident], wanted: Type) -> Result<Typed, String> {
        let written: Vec<&str> = names.iter().map(|name| &*name.value).collect();
        match (self.scope, &written[..]) {
            (Scope::Result, [name]) => return self.result_column(name, wanted),
            (Scope::Match(_), ["match_start"]) => return Ok(self.time_text("FIRST(`$time`)")),
            (Scope::Match(_), ["match_end"]) => return Ok(self.time_text("LAST(`$time`)")),
            _ => {}
        }
        let path: Vec<PathStep> = names
            .iter()
            .map(|name| PathStep::Field(name.value.clone()))
            .collect();
        self.naming.used_steps.clear();
        let is_bare = names.last().is_some_and(|name| name.quote_style.is_none());
        let (sql, found) = match self.naming.resolve(&path, is_bare)?.0 {
            FlowColumn::Of(input, Origin::Path(path)) => {
                self.field(input, &written[written.len() - path.len()..], wanted)
            }
            FlowColumn::Of(input, Origin::Own(Metadata::Key)) => {
                self.field(input, &["$key"], Type::Text)
            }
            FlowColumn::WindowStart => self.time_text(&self.joined_bound("window_start")),
            FlowColumn::WindowEnd => self.time_text(&self.joined_bound("window_end")),
            FlowColumn::Of(..) => return Err(format!("'{}' is not exported", written.join("."))),
        };
        let Scope::Match(defining) = self.scope else {
            return Ok((sql, found));
        };
        let step = self
            .naming
            .used_steps
            .first()
            .copied()
            .flatten()
            .or(defining);
        let step = step.map_or(String::new(), |step| quoted(&self.naming.steps[step]) + ".");
        Ok((step + &self.view(sql), found))
    }

    fn result_column(&mut self, name: &str, wanted: Type) -> Result<Typed, String> {
        let job = self.job;
        if let Some(column) = job.aggregate.iter().find(|column| column.name == name) {
            return self.text(&column.expression, Scope::Result, wanted);
        }
        let Some(column) = job.group_by.iter().find(|column| column.name == name) else {
            return Ok(self.time_text(match name {
                "window_time" => "window_end - INTERVAL '0.001' SECOND",
                bound => bound,
            }));
        };
        let (sql, found) = self.text(&column.expression, Scope::Record, wanted)?;
        Ok((self.view(sql), found))
    }
}

/// The text of a string literal. Never print one with sqlparser: it leaves some quotes single.
fn text_of(expr: &Expr) -> Result<&str, String> {
    match expr {
        Expr::Nested(inner) => text_of(inner),
        Expr::Value(ast::ValueWithSpan {
            value: ast::Value::SingleQuotedString(text),
            ..
        }) => Ok(text),
        _ => Err(format!("'{expr}' is exported only as a string literal")),
    }
}

/// The pattern and escape of a `LIKE`, with both texts passed through `spell`.
fn like_pattern(
    pattern: &Expr,
    escape: Option<&Expr>,
    spell: fn(&str) -> String,
) -> Result<String, String> {
    let texts = std::iter::once(pattern).chain(escape);
    let texts = texts.map(|expr| Ok(literal(&spell(text_of(expr)?))));
    Ok(texts.collect::<Result<Vec<_>, String>>()?.join(" ESCAPE "))
}

/// Casts a text that is used as a number.
fn converted((sql, found): Typed, wanted: Type) -> Typed {
    if found != Type::Text || wanted < Type::Whole {
        return (sql, found);
    }
    let number = Type::Decimal;
    (
        format!("TRY_CAST({sql} AS {})", number.of_results()),
        number,
    )
}

fn cast_target(data_type: &DataType) -> (String, Type) {
    let target = match data_type {
        DataType::Decimal(info) | DataType::Numeric(info) | DataType::Dec(info) => match info {
            ExactNumberInfo::None => Type::Decimal,
            _ => return (format!("DECIMAL{info}"), Type::Decimal),
        },
        other => Type::named(&other.to_string()),
    };
    (target.of_results().to_owned(), target)
}
