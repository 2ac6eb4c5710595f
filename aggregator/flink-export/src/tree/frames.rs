//! The calls of Flink's own aggregate functions, in a group or in a frame of OVER.
//!
//! Flink's frames must end at the current row. A range that ends earlier is computed as the range
//! up to the row, minus the gap between its end and the row: counts and sums are subtracted, and a
//! list of values is truncated.

use indexmap::IndexSet;
use streamgauge_logical_plan::logical::Trailing;

use crate::expression::Translator;
use crate::interval;

/// The frame of one call.
pub struct Framing {
    /// The SQL of the PARTITION BY and ORDER BY clauses.
    window: String,
    frame: Trailing,
    /// The index of the call within its operator.
    number: usize,
    /// For a range that ends before the current row: the aggregate calls over the range up to the
    /// row, and those over the gap between the range's end and the row.
    parts: [IndexSet<String>; 2],
}

impl Translator<'_> {
    /// The SQL for a call of a Flink aggregate. The first argument may begin with DISTINCT.
    pub fn aggregated(&mut self, function: &str, arguments: &[&str]) -> Result<String, String> {
        match &mut self.viewed.framing {
            None => Ok(called(function, arguments)),
            Some(framing) if framing.frame.is_range && framing.frame.to > 0 => {
                framing.before_row(function, arguments).ok_or_else(|| {
                    let reason = "of a RANGE that ends before the row, Flink SQL has no \
                                  percentile, mode, collect, or sum of distinct values";
                    format!("{reason}; write ROWS")
                })
            }
            Some(framing) => {
                let reach = framing.frame.from.map(|from| from - framing.frame.to);
                Ok(framing.framed(&called(function, arguments), reach))
            }
        }
    }
}

impl Framing {
    pub fn new(window: &str, frame: Trailing, number: usize) -> Framing {
        Framing {
            window: window.to_owned(),
            frame,
            number,
            parts: Default::default(),
        }
    }

    /// The helper columns of the call as (SQL, name), grouped by frame: each needs its own SELECT.
    pub fn steps(self) -> Vec<Vec<(String, String)>> {
        let steps = self.parts.iter().enumerate().map(|(part, calls)| {
            let named = calls.iter().enumerate();
            Vec::from_iter(named.map(|(at, sql)| (sql.clone(), self.name(part, at))))
        });
        steps.filter(|columns| !columns.is_empty()).collect()
    }

    fn name(&self, part: usize, at: usize) -> String {
        step_name(self.number, at * self.parts.len() + part)
    }

    fn framed(&self, call: &str, reach: Option<i64>) -> String {
        let (unit, reach) = match self.frame.is_range {
            true => ("RANGE", reach.map(interval)),
            false => ("ROWS", reach.map(|rows| rows.to_string())),
        };
        let (window, reach) = (&self.window, reach.unwrap_or("UNBOUNDED".to_owned()));
        format!("{call} OVER ({window} {unit} BETWEEN {reach} PRECEDING AND CURRENT ROW)")
    }

    /// Adds a helper column that aggregates up to the current row (part 0), or over the gap between
    /// the frame's end and that row (part 1). Returns its name.
    fn column(&mut self, part: usize, function: &str, value: &str) -> String {
        let reach = [self.frame.from, Some(self.frame.to - 1)][part];
        let call = self.framed(&called(function, &[value]), reach);
        let (at, _) = self.parts[part].insert_full(call);
        self.name(part, at)
    }

    fn difference(&mut self, function: &str, value: &str) -> String {
        let [all, between] = [0, 1].map(|part| self.column(part, function, value));
        format!("({all} - COALESCE({between}, 0))")
    }

    /// The SQL for an aggregate over a range that ends before the current row. `None` if it cannot
    /// be derived from counts, sums or the list of values.
    fn before_row(&mut self, function: &str, arguments: &[&str]) -> Option<String> {
        let (&written, rest) = arguments.split_first()?;
        let value = written.trim_start_matches("DISTINCT ");
        let count = self.difference("COUNT", value);
        let is_distinct = value != written;
        let sql = match function {
            "COUNT" if is_distinct => {
                let values = self.values(value, &count);
                return Some(format!(
                    "CASE WHEN {count} > 0 THEN CARDINALITY(ARRAY_DISTINCT({values})) ELSE 0 END"
                ));
            }
            _ if is_distinct => return None,
            "COUNT" => return Some(count),
            "SUM" => self.difference("SUM", value),
            "AVG" => format!("{} / {count}", self.difference("SUM", value)),
            "VAR_POP" => self.variance(value, &count, 0),
            "VAR_SAMP" | "VARIANCE" => self.variance(value, &count, 1),
            "STDDEV_POP" => format!("SQRT({})", self.variance(value, &count, 0)),
            "STDDEV_SAMP" | "STDDEV" => format!("SQRT({})", self.variance(value, &count, 1)),
            "ARRAY_AGG" => self.values(value, &count),
            "MIN" | "MAX" => format!("ARRAY_{function}({})", self.values(value, &count)),
            "FIRST_VALUE" => format!("{}[1]", self.values(value, &count)),
            "LAST_VALUE" => format!("{}[CAST({count} AS INT)]", self.values(value, &count)),
            "LISTAGG" => format!(
                "ARRAY_JOIN({}, {})",
                self.values(value, &count),
                rest.first()?
            ),
            _ => return None,
        };
        Some(format!("CASE WHEN {count} > 0 THEN {sql} END"))
    }

    /// An array of the first `count` values in the range up to the current row.
    fn values(&mut self, value: &str, count: &str) -> String {
        let all = self.column(0, "ARRAY_AGG", value);
        format!("ARRAY_SLICE({all}, 1, CAST({count} AS INT))")
    }

    /// The variance with the divisor `count - lost`: `lost` is 0 for a population, 1 for a sample.
    fn variance(&mut self, value: &str, count: &str, lost: u8) -> String {
        let sum = self.difference("SUM", value);
        let squares = self.difference("SUM", &format!("({value}) * ({value})"));
        format!("GREATEST({squares} - {sum} * {sum} / {count}, 0) / NULLIF({count} - {lost}, 0)")
    }
}

/// The name of a helper column that holds an intermediate result of call `number`.
pub(super) fn step_name(number: usize, step: usize) -> String {
    format!("`$over{number}_{step}`")
}

fn called(function: &str, arguments: &[&str]) -> String {
    let arguments = arguments.join(", ");
    match function {
        // Parenthesise the argument, or IGNORE NULLS would attach to a call at its end.
        "ARRAY_AGG" => format!("ARRAY_AGG(({arguments}) IGNORE NULLS)"),
        _ => format!("{function}({arguments})"),
    }
}
