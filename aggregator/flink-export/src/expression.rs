//! Translates expressions, and infers the types of their fields.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexSet;
use streamgauge_common::expr::{
    BinaryOperator, ColumnName, Expr, FunctionCall, Literal, Matching, SqlType, Test, TypeKind,
    UnaryOperator,
};
use streamgauge_common::timestamp::{Unit, timestamp_text};
use streamgauge_formats::decode::naming::{FlowColumn, Naming};
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_logical_plan::expression::dialect::{reinterpreted, standard, standard_aggregate};
use streamgauge_logical_plan::expression::naming::read_column;
use streamgauge_logical_plan::expression::{
    Invocation, MOD, NamedScalar, Scalar, is_aggregate, time_literal,
};
use streamgauge_logical_plan::logical::{LogicalPlan, Operator};

use crate::aggregate::AggregateCall;
use crate::clock::UTC;
use crate::input::Input;
use crate::record::Expansion;
use crate::time::are_computed_times;
use crate::tree::{Framing, Node};
use crate::{ExportOptions, literal, quoted};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Type {
    Unknown,
    /// Unknown, but used in an ordering comparison, so probably a number.
    Ordered,
    Boolean,
    Text,
    Bytes,
    List,
    Map,
    /// An aggregate's collection result other than `List` or `Map`, with its type name in Flink.
    Collection(&'static str),
    Whole,
    Decimal,
    Double,
}

pub(crate) type Typed = (String, Type);

/// What the names in an expression refer to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Record,
    /// The columns of a window's result.
    Result,
    /// The events of a match, in the condition of a step or in a column.
    Match(Option<usize>),
}

/// A field's input index and path. The names of metadata columns begin with `$`.
pub(crate) type FieldName = (usize, Vec<String>);

pub(crate) struct Translator<'d> {
    pub job: &'d Declaration,
    pub options: &'d ExportOptions,
    /// The time zone of Flink's session, which all windows use.
    pub time_zone: &'d str,
    pub inputs: Vec<Input<'d>>,
    /// The operators, each before its inputs.
    pub nodes: Vec<Node<'d>>,
    /// The index in `nodes` of the operator whose expressions are being translated.
    pub site: Option<usize>,
    pub expansions: Vec<Expansion>,
    pub naming: Naming,
    pub scope: Scope,
    pub fields: BTreeMap<FieldName, Type>,
    /// The fields whose types were guessed, because their uses do not determine them.
    pub guessed: BTreeSet<FieldName>,
    /// The guessed fields that may be numbers or times, each as its path and guessed type.
    pub ordered: BTreeSet<String>,
    pub viewed: Viewed,
    /// The view columns that hold numeric time fields, with their units.
    pub time_numbers: BTreeMap<String, Unit>,
    /// The view columns that hold string time fields, with the zone in which they are parsed.
    pub local_times: BTreeMap<String, String>,
    /// Notes for the user on how the translated expressions behave differently in Flink.
    pub notes: BTreeSet<&'static str>,
}

/// The operands that an aggregation or a pattern takes from the view of the records.
#[derive(Default)]
pub(crate) struct Viewed {
    /// Expressions over records. The one at index n becomes the view's column `$n`.
    pub columns: IndexSet<String>,
    /// The indices in `columns` of the counter readings.
    pub counters: BTreeSet<usize>,
    /// In OVER, the frame of the call that is being translated.
    pub framing: Option<Framing>,
    /// If OVER is translated to a join, the condition that selects the rows of the call's frame.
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
        let zone = crate::windows(plan).find_map(|window| window.time_zone.as_deref());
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
            ordered: BTreeSet::new(),
            viewed: Viewed::default(),
            time_numbers: BTreeMap::new(),
            local_times: BTreeMap::new(),
            notes: BTreeSet::new(),
        })
    }

    pub fn text(&mut self, value: &Scalar, scope: Scope, wanted: Type) -> Result<Typed, String> {
        self.in_scope(value.tree().map_err(|error| error.reason)?, scope, wanted)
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

    /// Translates expressions that must have the same type, and returns that type with them.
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

    /// Translates the operands of a comparison. Flink compares times as strings here, so each time
    /// literal is rewritten in the format of event times and window bounds.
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
        let other = || reinterpreted(expr, false);
        if let Some(usual) = standard(expr).map_err(|error| error.reason)?.or_else(other) {
            return self.as_written(&usual, wanted);
        }
        if let Expr::Call(call) = expr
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
            Expr::Literal(value, _) => match value {
                Literal::Number { digits, .. } if digits.parse::<i64>().is_ok() => {
                    (digits.clone(), Type::Whole)
                }
                Literal::Number { digits, .. } => (digits.clone(), Type::Decimal),
                Literal::Text(text) => (literal(text), Type::Text),
                Literal::Boolean(truth) => (truth.to_string().to_uppercase(), Type::Boolean),
                Literal::Null => ("NULL".to_owned(), Type::Unknown),
            },
            Expr::TypedLiteral { .. } => match time_literal(expr) {
                Some((_, time)) => (literal(&timestamp_text(time)), Type::Text),
                None => return Err(format!("'{expr}' is not exported")),
            },
            Expr::Column(name) if !name.has_subscripts && !name.path.is_empty() => {
                self.name(name, wanted)?
            }
            Expr::Binary(left, BinaryOperator::Concat, right) => {
                self.concatenation(left, right, wanted)?
            }
            Expr::Binary(left, op, right) => self.binary(left, op, right)?,
            Expr::Unary(UnaryOperator::Not, expr) => {
                condition(format!("NOT {}", self.sql(expr, Type::Boolean)?))
            }
            Expr::Unary(op, expr) => {
                let (sql, found) = self.typed(expr, Type::Decimal)?;
                (format!("({op}{sql})"), found)
            }
            Expr::Is {
                value,
                test,
                negated,
            } => {
                let wanted = if *test == Test::Null {
                    Type::Unknown
                } else {
                    Type::Boolean
                };
                condition(format!(
                    "{} IS {}{test}",
                    self.sql(value, wanted)?,
                    not(negated)
                ))
            }
            Expr::InList {
                value: expr,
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
                value: expr,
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
            Expr::Matches {
                how: Matching::Like,
                value: expr,
                pattern,
                escape,
                negated,
            } => {
                let pattern = like_pattern(pattern, escape.as_deref(), str::to_owned)?;
                condition(format!(
                    "{} {}LIKE {pattern}",
                    self.sql(expr, Type::Text)?,
                    not(negated)
                ))
            }
            Expr::Matches {
                how: Matching::ILike,
                value: expr,
                pattern,
                escape,
                negated,
            } => {
                let pattern = like_pattern(pattern, escape.as_deref(), str::to_lowercase)?;
                condition(format!(
                    "LOWER({}) {}LIKE {pattern}",
                    self.sql(expr, Type::Text)?,
                    not(negated)
                ))
            }
            Expr::Case {
                operand,
                branches,
                otherwise,
                ..
            } => {
                let results: Vec<&Expr> = branches
                    .iter()
                    .map(|(_, then)| then)
                    .chain(otherwise.as_deref())
                    .collect();
                let (results, common) = self.alike(&results, wanted)?;
                let mut sql = "CASE".to_owned();
                for (at, result) in results.iter().enumerate() {
                    sql += &match (branches.get(at), operand) {
                        (Some((when, _)), None) => {
                            format!(" WHEN {} THEN", self.sql(when, Type::Boolean)?)
                        }
                        (Some((when, _)), Some(operand)) => format!(
                            " WHEN {} THEN",
                            self.binary(operand, &BinaryOperator::Eq, when)?.0
                        ),
                        (None, _) => " ELSE".to_owned(),
                    };
                    sql += &format!(" {result}");
                }
                (sql + " END", common)
            }
            Expr::Cast(kind, expr, data_type) => {
                let cast = if kind.is_lenient() {
                    "TRY_CAST"
                } else {
                    "CAST"
                };
                if let TypeKind::Array(Some(element)) = &data_type.kind {
                    return self.cast_of_array(cast, expr, element);
                }
                if let TypeKind::OfTarget(_) = data_type.kind {
                    return Err(format!(
                        "the ROW of a target is not exported, as for '{expr}'"
                    ));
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
            Eq | NotEq | DistinctFrom | NotDistinctFrom => Type::Unknown,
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
            // Divide as DOUBLE: Flink would truncate for integers, and round for wide decimals.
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

    /// Translates a call of an aggregate, or of FIRST or LAST in a pattern.
    fn other_call(&mut self, call: &FunctionCall, wanted: Type) -> Result<Option<Typed>, String> {
        let arguments = call.values();
        let name = call.name.to_uppercase();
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
            ("INCREASE" | "RATE", _) if call.arguments.len() > 1 => {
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
        if let Some(step) = steps.find(|step| call.counted_name().as_ref() == Some(step)) {
            return Ok(Some((
                format!("COUNT({}.`$time`)", quoted(step)),
                Type::Whole,
            )));
        }
        let aggregate = AggregateCall {
            name: &name,
            is_distinct: call.is_distinct(),
            arguments: &arguments,
            filter: call.filter.as_ref(),
            order_by: call.order_keys(),
        };
        self.aggregate(&aggregate, wanted).map(Some)
    }

    fn name(&mut self, written: &ColumnName, wanted: Type) -> Result<Typed, String> {
        match (self.scope, written.name()) {
            (Scope::Result, Some(name)) => return self.result_column(name, wanted),
            (Scope::Match(_), Some("match_start")) => return Ok(self.time_text("FIRST(`$time`)")),
            (Scope::Match(_), Some("match_end")) => return Ok(self.time_text("LAST(`$time`)")),
            _ => {}
        }
        self.naming.used_steps.clear();
        let column = read_column(&mut self.naming, written)?.0;
        let (sql, found) = match (column, self.expansions.last(), self.site) {
            (FlowColumn::Of(_, origin), Some(it), _) => {
                self.of_record(it.input, &origin, wanted)?
            }
            (FlowColumn::Of(input, origin), _, Some(at)) => {
                self.operand(at, input, origin, wanted)?
            }
            _ => return Err(format!("'{}' is not exported here", written.spelling)),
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
        // Translate once to infer the type from this use, then again to match GROUP BY exactly.
        self.text(&column.expression, Scope::Record, wanted)?;
        let (sql, found) = self.text(&column.expression, Scope::Record, Type::Unknown)?;
        Ok((self.view(sql), found))
    }
}

/// The value of a string literal. Never export its canonical text, which does not escape all
/// quotes.
pub(crate) fn text_of(expr: &Expr) -> Result<&str, String> {
    expr.unnested()
        .as_text()
        .ok_or_else(|| format!("'{expr}' is exported only as a string literal"))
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

/// Casts a string to a decimal if a number is wanted. Other values are returned unchanged.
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

pub(crate) fn cast_target(written: &SqlType) -> (String, Type) {
    let target = match written.kind {
        TypeKind::Decimal { scale: None } => Type::Decimal,
        TypeKind::Decimal { .. } => {
            let digits = written.spelling.trim_start_matches(char::is_alphabetic);
            return (format!("DECIMAL{digits}"), Type::Decimal);
        }
        TypeKind::Varchar(_) | TypeKind::Char(_) => return (written.to_string(), Type::Text),
        _ => Type::named(&written.spelling),
    };
    (target.of_results().to_owned(), target)
}
