//! The calls of Flink's own aggregate functions, in a group or in a frame of OVER.
//!
//! Flink's frames end at the current row. A range that ends before it is the range up to the row,
//! less the time between: counts and sums are subtracted, and a list of values is cut.

use indexmap::IndexSet;
use streamgauge_logical_plan::logical::Trailing;

use crate::expression::Translator;
use crate::interval;

/// The frame of one call.
pub struct Framing {
    /// PARTITION BY and ORDER BY.
    window: String,
    frame: Trailing,
    /// The number of the call in its operator.
    number: usize,
    /// For a range that ends before the row, the aggregates up to the row, and those between.
    parts: [IndexSet<String>; 2],
}

impl Translator<'_> {
    /// Calls an aggregate function of Flink. The first argument may begin with DISTINCT.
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

    /// The columns that the call reads, with their names. Each frame needs a SELECT of its own.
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

    /// The column with an aggregate up to the row (part 0), or of the time between (part 1).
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

    /// `None` if the aggregate does not follow from counts, sums or the list of values.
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

    /// The first `count` values up to the row.
    fn values(&mut self, value: &str, count: &str) -> String {
        let all = self.column(0, "ARRAY_AGG", value);
        format!("ARRAY_SLICE({all}, 1, CAST({count} AS INT))")
    }

    /// The divisor is the count less `lost`.
    fn variance(&mut self, value: &str, count: &str, lost: u8) -> String {
        let sum = self.difference("SUM", value);
        let squares = self.difference("SUM", &format!("({value}) * ({value})"));
        format!("GREATEST({squares} - {sum} * {sum} / {count}, 0) / NULLIF({count} - {lost}, 0)")
    }
}

/// A column on the way to the result of a call.
pub(super) fn step_name(number: usize, step: usize) -> String {
    format!("`$over{number}_{step}`")
}

fn called(function: &str, arguments: &[&str]) -> String {
    let arguments = arguments.join(", ");
    match function {
        // Directly after another call, IGNORE NULLS would belong to that one.
        "ARRAY_AGG" => format!("ARRAY_AGG(({arguments}) IGNORE NULLS)"),
        _ => format!("{function}({arguments})"),
    }
}
