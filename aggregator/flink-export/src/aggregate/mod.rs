//! Translates the calls of aggregate functions.

mod counter;
mod lists;
mod ordered;
mod statistics;

use streamgauge_common::expr::{Expr, OrderKey};
use streamgauge_logical_plan::logical::Operator;

use crate::expression::{Scope, Translator, Type, Typed};

pub(crate) struct AggregateCall<'e> {
    /// The function's name in upper case.
    pub name: &'e str,
    pub is_distinct: bool,
    pub arguments: &'e [&'e Expr],
    pub filter: Option<&'e Expr>,
    pub order_by: &'e [OrderKey],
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
            "LISTAGG" | "ARRAY_AGG" if call.is_distinct || !call.order_by.is_empty() => {
                Self::sorted_list
            }
            "PERCENTILE_DISC" | "PERCENTILE_UPPER" => Self::discrete_percentile,
            "MODE" => Self::mode,
            "BIT_AND" | "BIT_OR" | "BIT_XOR" => Self::bits,
            name if statistics::is_bivariate(name) => Self::bivariate,
            "INCREASE" | "RATE" => Self::counter,
            "FIRST_VALUE" | "LAST_VALUE" => Self::first_or_last,
            "MIN_BY" | "MAX_BY" => Self::by_extreme,
            "LISTAGG" => Self::listagg,
            "ARRAY_AGG" => Self::array_agg,
            "JSON_ARRAYAGG" => Self::json_arrayagg,
            "JSON_OBJECTAGG" => Self::json_objectagg,
            "COLLECT" => Self::collect,
            _ => return self.builtin(call, wanted),
        };
        let has_frames = !matches!(call.name, "INCREASE" | "RATE" | "JSON_OBJECTAGG");
        match self.scope {
            Scope::Result if self.is_in_over() && !has_frames => Err(call.refusal("in OVER")),
            Scope::Result => translate(self, call, wanted),
            _ => Err(call.refusal("in a pattern")),
        }
    }

    /// Translates an aggregate whose result does not depend on the order of the rows.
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
            "COUNT" | "COUNT_IF" if !is_distinct => {
                (self.aggregated("COUNT", &[&value])?, Type::Whole)
            }
            "COUNT" | "APPROX_COUNT_DISTINCT" if is_of_records => {
                let distinct = format!("DISTINCT {value}");
                (self.aggregated("COUNT", &[&distinct])?, Type::Whole)
            }
            "SUM" if self.fills_windows() && !is_distinct => {
                let records = self.view(of_records("1"));
                let sql = format!("CASE WHEN COUNT({records}) > 0 THEN SUM({value}) ELSE 0 END");
                (sql, found)
            }
            "SUM" => (
                self.aggregated(name, &[&format!("{distinct}{value}")])?,
                found,
            ),
            // Cast to INT: a frame may become an array, and Flink cannot order boolean arrays.
            "MIN" | "MAX" if found == Type::Boolean && self.is_in_over() => {
                let extreme = self.aggregated(name, &[&format!("CAST({value} AS INT)")])?;
                (format!("({extreme} = 1)"), found)
            }
            "MIN" | "MAX" if found.is_array() => return Err(call.refusal("for arrays")),
            "MIN" | "MAX" => (self.aggregated(name, &[&value])?, found),
            "AVG" if found == Type::Whole && self.has_types() => (
                self.aggregated(name, &[&format!("{distinct}{value}")])?,
                found,
            ),
            "AVG" | "VAR_POP" | "VAR_SAMP" | "VARIANCE" | "STDDEV_POP" | "STDDEV_SAMP"
            | "STDDEV" => {
                let double = format!("{distinct}CAST({value} AS DOUBLE)");
                (self.aggregated(name, &[&double])?, Type::Double)
            }
            "MEDIAN" | "PERCENTILE" | "APPROX_PERCENTILE" if is_of_records => {
                let share = call.arguments.get(1);
                let share = share.map_or("0.5".to_owned(), ToString::to_string);
                (
                    self.aggregated("PERCENTILE", &[&value, &share])?,
                    Type::Double,
                )
            }
            _ => {
                return Err(format!(
                    "Flink SQL has no aggregate that means the same as {} here",
                    name.to_lowercase()
                ));
            }
        })
    }

    /// Translates COLLECT. Flink writes its MULTISET as the same JSON object as a job does, but
    /// Flink's functions do not accept it as a map, so it is rejected as an operand.
    fn collect(&mut self, call: &AggregateCall, wanted: Type) -> Result<Typed, String> {
        if !matches!(wanted, Type::Unknown | Type::Collection(_)) {
            return Err(call.refusal("as an operand"));
        }
        let value = as_text(self.scalar_argument(call, 0, Type::Unknown)?);
        let value = self.filtered(call, value)?;
        let value = self.view(value);
        let count = self.aggregated("COUNT", &[&value])?;
        let counted = self.aggregated("COLLECT", &[&value])?;
        let sql = format!("CASE WHEN {count} > 0 THEN {counted} END");
        Ok((sql, Type::Collection("MULTISET<STRING>")))
    }

    /// Translates the argument at index `at`. The `*` of `count(*)` becomes 1.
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

    /// Like `call_argument`, but fails unless the argument can be cast to a string and back.
    fn scalar_argument(
        &mut self,
        call: &AggregateCall,
        at: usize,
        wanted: Type,
    ) -> Result<Typed, String> {
        scalar(call, self.call_argument(call, at, wanted)?)
    }

    /// Like `scalar_argument`, for an expression in the call's ORDER BY.
    fn scalar_operand(
        &mut self,
        call: &AggregateCall,
        operand: &Expr,
        wanted: Type,
    ) -> Result<Typed, String> {
        scalar(
            call,
            self.in_scope(operand, self.scope_of_arguments(), wanted)?,
        )
    }

    /// Wraps `value` so that it is NULL in the rows that the call's FILTER or frame excludes.
    fn filtered(&mut self, call: &AggregateCall, mut value: String) -> Result<String, String> {
        if let Some(is_in_frame) = self.viewed.joined_frame {
            value = format!("CASE WHEN {is_in_frame} THEN {value} END");
        }
        let Some(filter) = call.filter else {
            return Ok(match self.fills_windows() {
                true => of_records(&value),
                false => value,
            });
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

    /// True if the aggregate runs in Flink's OVER, which passes it the rows in sorted order.
    fn has_sorted_rows(&self) -> bool {
        self.is_in_over() && self.viewed.joined_frame.is_none()
    }

    fn fills_windows(&self) -> bool {
        self.site.is_some_and(|at| self.reports_empty(at))
    }
}

/// Wraps a value so that its column is neither a constant nor a grouping key, and can therefore be
/// NULL in the row that represents an empty window.
fn of_records(value: &str) -> String {
    format!("CASE WHEN TRUE THEN {value} END")
}

fn scalar(call: &AggregateCall, value: Typed) -> Result<Typed, String> {
    match value.1.is_scalar() {
        true => Ok(value),
        false => Err(call.refusal("for arrays, maps and bytes")),
    }
}

/// Casts a value to a string. Undoes Flink's upper case in booleans and trailing zeros in numbers.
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
