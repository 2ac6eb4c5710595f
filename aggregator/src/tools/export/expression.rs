//! Translates expressions, and learns the types of their fields.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexSet;
use sqlparser::ast::{
    self, BinaryOperator, CastKind, DataType, ExactNumberInfo, Expr, FunctionArg, FunctionArgExpr,
    FunctionArguments, UnaryOperator,
};

use super::aggregate::AggregateCall;
use super::clock::UTC;
use super::input::Input;
use super::record::Expansion;
use super::time::are_computed_times;
use super::tree::{Framing, Node};
use super::{ExportOptions, literal, quoted};
use crate::formats::decode::PathStep;
use crate::formats::decode::naming::{FlowColumn, Naming};
use crate::query::declaration::{Declaration, Text};
use crate::query::expression::dialect::{order_keys, reinterpreted, standard, standard_aggregate};
use crate::query::expression::{
    Invocation, MOD, NamedScalar, Scalar, begins_with_field, is_aggregate, time_literal,
};
use crate::query::logical::{LogicalPlan, Operator};
use crate::types::timestamp::{Unit, timestamp_text};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Type {
    Unknown,
    /// Not known either, but compared by size, so probably a number.
    Ordered,
    Boolean,
    Text,
    Bytes,
    List,
    Map,
    /// The result of an aggregate that is no array or map of strings, by its name in Flink.
    Collection(&'static str),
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
    /// The zone of Flink's session, which is that of the windows.
    pub time_zone: &'d str,
    pub inputs: Vec<Input<'d>>,
    /// The operators, each before its inputs.
    pub nodes: Vec<Node<'d>>,
    /// The one whose expressions are being translated.
    pub site: Option<usize>,
    pub expansions: Vec<Expansion>,
    pub naming: Naming,
    pub scope: Scope,
    pub fields: BTreeMap<FieldName, Type>,
    /// The fields whose use says nothing certain about their types.
    pub guessed: BTreeSet<FieldName>,
    pub viewed: Viewed,
    /// The columns of views that are time fields with a unit.
    pub time_numbers: BTreeMap<String, Unit>,
    /// Those that are time fields with texts, and the zone in which these are read.
    pub local_times: BTreeMap<String, String>,
    /// The differences from Flink that the translated expressions have.
    pub notes: BTreeSet<&'static str>,
}

/// The operands that an aggregation or a pattern takes from the view of the records.
#[derive(Default)]
pub(super) struct Viewed {
    /// Expressions over records.
    pub columns: IndexSet<String>,
    /// The numbers of the columns that are readings of counters.
    pub counters: BTreeSet<usize>,
    /// In OVER, the frame of the call that is being written.
    pub framing: Option<Framing>,
    /// In an OVER that is written as a join, the condition for the rows of that frame.
    pub joined_frame: Option<&'static str>,
}

impl<'d> Translator<'d> {
    pub fn new(
        job: &'d Declaration,
        plan: &'d LogicalPlan,
        options: &'d ExportOptions,
    ) -> Result<Self, String> {
        let mut inputs = Vec::new();
        Input::of_scans(job, &plan.root, false, options, &mut inputs)?;
        let zone = super::windows(plan).find_map(|window| window.time_zone.as_deref());
        Ok(Translator {
            job,
            options,
            time_zone: zone.unwrap_or("UTC"),
            inputs,
            nodes: Vec::new(),
            site: None,
            expansions: Vec::new(),
            naming: Naming::default(),
            scope: Scope::Record,
            fields: BTreeMap::new(),
            guessed: BTreeSet::new(),
            viewed: Viewed::default(),
            time_numbers: BTreeMap::new(),
            local_times: BTreeMap::new(),
            notes: BTreeSet::new(),
        })
    }

    pub fn text(&mut self, text: &Text, scope: Scope, wanted: Type) -> Result<Typed, String> {
        let parsed = Scalar::of(text);
        self.in_scope(parsed.tree().map_err(|error| error.reason)?, scope, wanted)
    }

    pub fn in_scope(&mut self, expr: &Expr, scope: Scope, wanted: Type) -> Result<Typed, String> {
        let outer = std::mem::replace(&mut self.scope, scope);
        let translated = self.typed(expr, wanted);
        self.scope = outer;
        translated
    }

    /// Makes an expression over records a column of the view, and returns the column.
    pub fn view(&mut self, sql: String) -> String {
        match self.operator() {
            Some(Operator::Over(_)) => sql,
            _ => format!("`${}`", self.viewed.columns.insert_full(sql).0),
        }
    }

    pub fn sql(&mut self, expr: &Expr, wanted: Type) -> Result<String, String> {
        Ok(self.typed(expr, wanted)?.0)
    }

    /// Translates expressions that have the same type.
    pub fn alike(&mut self, all: &[&Expr], wanted: Type) -> Result<(Vec<String>, Type), String> {
        if let Some(times) = self.mixed_times(all)? {
            return Ok((times, Type::Text));
        }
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
        if are_computed_times(all) {
            return all.iter().map(|expr| self.timestamp(expr)).collect();
        }
        let (translated, common) = self.with_common_type(all, wanted)?;
        if wanted == Type::Ordered && matches!(common, Type::List | Type::Collection(_)) {
            return Err("Flink SQL compares arrays only for equality".to_owned());
        }
        let zone = (translated.iter()).find_map(|(sql, _)| self.local_times.get(sql).cloned());
        let has_literal = all.iter().any(|it| time_literal(it).is_some());
        if let Some(zone) = zone.filter(|zone| has_literal && zone != UTC) {
            let times = all.iter().map(|expr| self.beside_local_time(expr, &zone));
            return times.collect();
        }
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

    pub fn typed(&mut self, expr: &Expr, wanted: Type) -> Result<Typed, String> {
        Ok(converted(self.as_written(expr, wanted)?, wanted))
    }

    fn as_written(&mut self, expr: &Expr, wanted: Type) -> Result<Typed, String> {
        let other = || reinterpreted(expr).filter(|_| !self.job.has_legacy_planner());
        if let Some(usual) = standard(expr).map_err(|error| error.reason)?.or_else(other) {
            return self.as_written(&usual, wanted);
        }
        if let Expr::Function(call) = expr
            && let Some(translated) = self.other_call(call, wanted)?
        {
            return Ok(translated);
        }
        if let Some(translated) = self.by_types(expr)? {
            return Ok(translated);
        }
        if let Some(call) = Invocation::of(expr).map_err(|error| error.reason)? {
            return self.call(expr, &call, wanted);
        }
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
            Expr::BinaryOp {
                left,
                op: BinaryOperator::StringConcat,
                right,
            } => self.concatenation(left, right, wanted)?,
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
                let cast = if matches!(kind, CastKind::TryCast | CastKind::SafeCast) {
                    "TRY_CAST"
                } else {
                    "CAST"
                };
                if let DataType::Array(element) = data_type {
                    return self.cast_of_array(cast, expr, element);
                }
                let (name, target) = cast_target(data_type);
                (
                    format!("{cast}({} AS {name})", self.sql(expr, Type::Unknown)?),
                    target,
                )
            }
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
        let call = |function| Invocation::new(function, vec![left.clone(), right.clone()]);
        let wanted = match operator {
            Modulo => return self.scalar(&call(&MOD), &[], Type::Decimal),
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
            Divide if common == Type::Whole && self.has_types() => {
                (format!("({left} / NULLIF({right}, 0))"), Type::Whole)
            }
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

    /// Translates what looks like a call and is no scalar function: a name such as USER, an
    /// aggregate, or FIRST or LAST in a pattern.
    fn other_call(&mut self, call: &ast::Function, wanted: Type) -> Result<Option<Typed>, String> {
        let FunctionArguments::List(list) = &call.args else {
            return self
                .name(&[ast::Ident::new(call.name.to_string())], wanted)
                .map(Some);
        };
        let arguments = list.args.iter().filter_map(|argument| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
            _ => None,
        });
        let arguments: Vec<&Expr> = arguments.collect();
        let name = call.name.to_string().to_uppercase();
        match (&*name, &arguments[..]) {
            ("FIRST" | "LAST", [value, offset @ ..]) => {
                let (value, found) = self.in_scope(value, Scope::Match(None), wanted)?;
                let offset = String::from_iter(offset.iter().map(|offset| format!(", {offset}")));
                return Ok(Some((format!("{name}({value}{offset})"), found)));
            }
            ("MATCH_ROWTIME", _) => return Ok(Some(self.time_text("LAST(`$time`)"))),
            ("PREV" | "NEXT", _) => {
                return Err(format!(
                    "the function {} is not exported",
                    name.to_lowercase()
                ));
            }
            ("HISTOGRAM_INCREASE" | "HISTOGRAM_MERGE", _) => {
                let name = name.to_lowercase();
                return Err(format!(
                    "the aggregate {name} is not exported; let Flink read this job's results"
                ));
            }
            ("INCREASE" | "RATE", _) if list.args.len() > 1 => {
                let name = name.to_lowercase();
                return Err(format!(
                    "the aggregate {name} is not exported with a series or a start; group by the \
                     series instead"
                ));
            }
            _ if !is_aggregate(&name) => return Ok(None),
            _ => {}
        }
        if let Some(usual) = standard_aggregate(call) {
            return self.other_call(&usual, wanted);
        }
        let mut steps = self.naming.steps.iter();
        if let Some(step) =
            steps.find(|step| name == "COUNT" && list.to_string().trim_end_matches(".*") == *step)
        {
            return Ok(Some((
                format!("COUNT({}.`$time`)", quoted(step)),
                Type::Whole,
            )));
        }
        let aggregate = AggregateCall {
            name: &name,
            is_distinct: list.duplicate_treatment == Some(ast::DuplicateTreatment::Distinct),
            arguments: &arguments,
            filter: call.filter.as_deref(),
            order_by: order_keys(call),
        };
        self.aggregate(&aggregate, wanted).map(Some)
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
        let is_field = begins_with_field(names);
        let column = self.naming.resolve(&path, is_bare, is_field)?.0;
        let (sql, found) = match (column, self.expansions.last(), self.site) {
            (FlowColumn::Of(_, origin), Some(it), _) => {
                self.of_record(it.input, &origin, wanted)?
            }
            (FlowColumn::Of(input, origin), _, Some(at)) => {
                self.operand(at, input, origin, wanted)?
            }
            _ => return Err(format!("'{}' is not exported here", written.join("."))),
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

    pub fn result_column(&mut self, name: &str, wanted: Type) -> Result<Typed, String> {
        let Some(Operator::Aggregate(aggregate)) = self.operator() else {
            return Ok(self.bound_text(name));
        };
        let is_named = |column: &&NamedScalar| column.name == name;
        if let Some(column) = aggregate.columns.iter().find(is_named) {
            return self.text(&column.expression, Scope::Result, wanted);
        }
        let Some(column) = aggregate.group_by.iter().find(is_named) else {
            return Ok(self.bound_text(name));
        };
        // The use teaches the type, but the operand must be the one of GROUP BY.
        self.text(&column.expression, Scope::Record, wanted)?;
        let (sql, found) = self.text(&column.expression, Scope::Record, Type::Unknown)?;
        Ok((self.view(sql), found))
    }
}

/// The text of a string literal. Never print one with sqlparser: it leaves some quotes single.
pub(super) fn text_of(expr: &Expr) -> Result<&str, String> {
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

pub(super) fn cast_target(data_type: &DataType) -> (String, Type) {
    let target = match data_type {
        DataType::Decimal(info) | DataType::Numeric(info) | DataType::Dec(info) => match info {
            ExactNumberInfo::None => Type::Decimal,
            _ => return (format!("DECIMAL{info}"), Type::Decimal),
        },
        DataType::Varchar(Some(_)) | DataType::Char(_) => {
            return (data_type.to_string(), Type::Text);
        }
        other => Type::named(&other.to_string()),
    };
    (target.of_results().to_owned(), target)
}
