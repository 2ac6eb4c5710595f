//! Translates the calls of aggregate functions.

mod counter;
mod ordered;

use sqlparser::ast::Expr;

use super::expression::{Scope, Translator, Type, Typed};
use crate::query::logical::Operator;

pub(super) struct AggregateCall<'e> {
    /// In upper case.
    pub name: &'e str,
    pub is_distinct: bool,
    pub arguments: &'e [&'e Expr],
    pub filter: Option<&'e Expr>,
}

impl AggregateCall<'_> {
    fn refusal(&self, place: &str) -> String {
        let name = self.name.to_lowercase();
        format!("the aggregate {name} is not exported {place}")
    }
}

impl Translator<'_> {
    pub fn aggregate(&mut self, call: &AggregateCall, wanted: Type) -> Result<Typed, String> {
        let translate = match call.name {
            "INCREASE" | "RATE" => Self::counter,
            "FIRST_VALUE" | "LAST_VALUE" => Self::first_or_last,
            "LISTAGG" => Self::listagg,
            "ARRAY_AGG" => Self::array_agg,
            "JSON_ARRAYAGG" => Self::json_arrayagg,
            "JSON_OBJECTAGG" => Self::json_objectagg,
            "COLLECT" => Self::collect,
            _ => return self.builtin(call, wanted),
        };
        let has_frames = matches!(call.name, "FIRST_VALUE" | "LAST_VALUE" | "LISTAGG");
        match self.scope {
            Scope::Result if self.is_in_over() && !has_frames => Err(call.refusal("in OVER")),
            Scope::Result => translate(self, call, wanted),
            _ => Err(call.refusal("in a pattern")),
        }
    }

    /// An aggregate whose result does not depend on the order of the rows.
    fn builtin(&mut self, call: &AggregateCall, wanted: Type) -> Result<Typed, String> {
        let (name, is_distinct) = (call.name, call.is_distinct);
        let wanted = match name {
            "COUNT" | "APPROX_COUNT_DISTINCT" => Type::Unknown,
            "COUNT_IF" => Type::Boolean,
            "MIN" | "MAX" => wanted.max(Type::Ordered),
            _ => Type::Decimal,
        };
        let (mut value, found) = self.call_argument(call, 0, wanted)?;
        if name == "COUNT" && call.arguments.len() > 1 {
            // Quoting keeps the parts apart, and a NULL part makes the whole NULL.
            let parts = (0..call.arguments.len()).map(|at| {
                let (part, _) = self.call_argument(call, at, wanted)?;
                Ok(format!("JSON_QUOTE(CAST({part} AS STRING))"))
            });
            let parts = parts.collect::<Result<Vec<_>, String>>()?;
            value = format!("CONCAT({})", parts.join(", "));
        }
        if name == "COUNT_IF" {
            value = format!("CASE WHEN {value} THEN 1 END");
        }
        value = self.filtered(call, value)?;
        let is_of_records = self.scope == Scope::Result;
        if is_of_records && value != "1" {
            value = self.view(value);
        }
        let distinct = if is_distinct { "DISTINCT " } else { "" };
        Ok(match name {
            "COUNT" | "COUNT_IF" if !is_distinct => (format!("COUNT({value})"), Type::Whole),
            "COUNT" | "APPROX_COUNT_DISTINCT" if is_of_records => {
                (format!("COUNT(DISTINCT {value})"), Type::Whole)
            }
            "SUM" => (format!("SUM({distinct}{value})"), found),
            "MIN" | "MAX" => (format!("{name}({value})"), found),
            "AVG" if found == Type::Whole && self.has_types() => {
                (format!("AVG({distinct}{value})"), found)
            }
            "AVG" | "VAR_POP" | "VAR_SAMP" | "VARIANCE" | "STDDEV_POP" | "STDDEV_SAMP"
            | "STDDEV" => (
                format!("{name}({distinct}CAST({value} AS DOUBLE))"),
                Type::Double,
            ),
            "MEDIAN" | "PERCENTILE" | "APPROX_PERCENTILE" if is_of_records => {
                let share = call.arguments.get(1);
                let share = share.map_or("0.5".to_owned(), ToString::to_string);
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

    /// Flink writes a MULTISET as the same JSON object, but its functions do not take one as a map.
    fn collect(&mut self, call: &AggregateCall, wanted: Type) -> Result<Typed, String> {
        if !matches!(wanted, Type::Unknown | Type::Collection(_)) {
            return Err(call.refusal("as an operand"));
        }
        let value = as_text(self.scalar_argument(call, 0, Type::Unknown)?);
        let value = self.filtered(call, value)?;
        let value = self.view(value);
        let sql = format!("CASE WHEN COUNT({value}) > 0 THEN COLLECT({value}) END");
        Ok((sql, Type::Collection("MULTISET<STRING>")))
    }

    /// The `*` of `count(*)` becomes 1.
    fn call_argument(
        &mut self,
        call: &AggregateCall,
        at: usize,
        wanted: Type,
    ) -> Result<Typed, String> {
        match call.arguments.get(at) {
            Some(argument) => self.in_scope(argument, self.scope_of_arguments(), wanted),
            None => Ok(("1".to_owned(), Type::Whole)),
        }
    }

    /// An argument that can be cast to text and back.
    fn scalar_argument(
        &mut self,
        call: &AggregateCall,
        at: usize,
        wanted: Type,
    ) -> Result<Typed, String> {
        match self.call_argument(call, at, wanted)? {
            (_, Type::Bytes | Type::List | Type::Map | Type::Collection(_)) => {
                Err(call.refusal("for arrays, maps and bytes"))
            }
            scalar => Ok(scalar),
        }
    }

    /// Makes a value NULL where the call's filter is not true.
    fn filtered(&mut self, call: &AggregateCall, value: String) -> Result<String, String> {
        let Some(filter) = call.filter else {
            return Ok(value);
        };
        let (condition, _) = self.in_scope(filter, self.scope_of_arguments(), Type::Boolean)?;
        Ok(format!("CASE WHEN {condition} THEN {value} END"))
    }

    fn scope_of_arguments(&self) -> Scope {
        match self.scope {
            Scope::Result => Scope::Record,
            _ => Scope::Match(None),
        }
    }

    fn is_in_over(&self) -> bool {
        matches!(self.operator(), Some(Operator::Over(_)))
    }
}

/// Flink prints a boolean in upper case, and a number with trailing zeros.
fn as_text((sql, found): Typed) -> String {
    match found {
        Type::Boolean => format!("LOWER(CAST({sql} AS STRING))"),
        Type::Decimal | Type::Double => without_trailing_zeros(&format!("CAST({sql} AS STRING)")),
        _ => format!("CAST({sql} AS STRING)"),
    }
}

fn without_trailing_zeros(number: &str) -> String {
    format!(r"REGEXP_REPLACE({number}, '\.0*$|(?<=\.\d{{0,37}}[1-9])0+$', '')")
}
