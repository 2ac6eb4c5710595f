//! The number of values behind each average of a result. A chart weights the average by it.
//!
//! ```text
//! streamgauge.counts   {"avg(ms)":40}
//! ```

use streamgauge_aggregates::accumulator::{Accumulator, AggregateFunction};
use streamgauge_common::value::{Value, write_json_string};
use streamgauge_formats::decode::children;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_logical_plan::expression::Expression;
use streamgauge_logical_plan::logical::formula::{Aggregated, AggregatedRows, Formula};

use super::{Aggregate, Plan};

pub const COUNTS_HEADER: &str = "streamgauge.counts";

/// Describes where readers of results find the number of values behind one average.
#[derive(Debug)]
pub struct Count {
    /// The count's member name in the header, JSON-escaped but without quotes.
    name: String,
    pub formula: Formula,
    /// The index of the `count(x)` column, or else of `count(*)`, used if the header is missing.
    pub column: Option<usize>,
}

pub(super) fn counted_averages(declaration: &Declaration, aggregates: &[Aggregate]) -> Vec<usize> {
    let has_counts = declaration.state_format.has_level_35_defaults();
    let is_average = |at: &usize| has_counts && aggregates[*at].function == AggregateFunction::Avg;
    (0..aggregates.len()).filter(is_average).collect()
}

impl Plan {
    /// The length of [`super::StoredResult::numbers`].
    pub fn numbers_per_result(&self) -> usize {
        self.results.columns.len() + self.counted_averages.len()
    }

    /// The value of [`COUNTS_HEADER`], if the job has averages.
    pub fn write_counts(&self, accumulators: &[Accumulator]) -> Option<String> {
        let mut json = String::new();
        for at in &self.counted_averages {
            json.push(if json.is_empty() { '{' } else { ',' });
            write_json_string(self.aggregates[*at].argument.as_ref()?.text(), &mut json);
            json.push(':');
            Value::Int(accumulators.get(*at)?.averaged()? as i64).write_json(&mut json);
        }
        (!json.is_empty()).then(|| json + "}")
    }

    pub fn counts(&self) -> Vec<Count> {
        let columns = self.formulas();
        Vec::from_iter(self.counted_averages.iter().map(|at| {
            let argument = self.aggregates[*at].argument.as_ref();
            let count = |argument: Option<&Expression>| {
                Formula::of_aggregate(Aggregated {
                    function: AggregateFunction::Count,
                    argument: argument.map(|it| it.node.clone()),
                    by: None,
                    of_histogram: None,
                    rows: AggregatedRows {
                        group_columns: self.group_by.len(),
                        ..AggregatedRows::default()
                    },
                })
            };
            let column = |argument| columns.iter().position(|it| *it == count(argument));
            let mut name = String::new();
            write_json_string(argument.map_or("", |it| it.text()), &mut name);
            Count {
                name: name[1..name.len() - 1].to_owned(),
                column: column(argument).or_else(|| column(None)),
                formula: count(argument),
            }
        }))
    }
}

impl Count {
    pub fn read(&self, header: &[u8]) -> Option<f64> {
        let members = children(str::from_utf8(header).ok()?)?;
        let (_, count) = members.into_iter().find(|(name, _)| *name == self.name)?;
        count.parse().ok()
    }
}
