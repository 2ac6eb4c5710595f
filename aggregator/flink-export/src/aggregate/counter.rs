//! `increase` and `rate`, which Flink lacks.
//!
//! Before the aggregation, OVER gives each reading its step from the previous reading of its group,
//! and the milliseconds between the two. The increase is the sum of the steps.

use super::AggregateCall;
use crate::expression::{Translator, Type, Typed, Viewed};
use crate::position::sortable_ms;
use crate::quoted;

const NOTE: &str = "increase, rate: Flink takes records of equal times in the order of arrival. It \
                    holds records until the watermark, and may drop those behind it. A record \
                    exactly one gap after the last may start a new session.";

impl Translator<'_> {
    pub(super) fn counter(&mut self, call: &AggregateCall, _: Type) -> Result<Typed, String> {
        let horizon_ms = (self.site).map_or(Ok(None), |at| self.counters_horizon_ms(at));
        horizon_ms.map_err(|place| call.refusal(place))?;
        let (mut reading, found) = self.scalar_argument(call, 0, Type::Decimal)?;
        if found == Type::Double {
            // Skip NaN and the infinities, for which `x * 0` is not 0.
            reading = format!("CASE WHEN {reading} * 0 = 0 THEN {reading} END");
        }
        let reading = self.filtered(call, reading)?;
        let (number, _) = self.viewed.columns.insert_full(reading);
        self.viewed.counters.insert(number);
        self.notes.insert(NOTE);

        let [step, ms] = ["step", "ms"].map(|name| column(name, number));
        let increase = format!("SUM({step})");
        if call.name == "INCREASE" {
            return Ok((increase, found));
        }
        let elapsed_ms = format!("NULLIF(SUM({ms}), 0)");
        let rate = format!("(CAST({increase} AS DOUBLE) * 1000 / {elapsed_ms})");
        Ok((rate, Type::Double))
    }
}

impl Viewed {
    /// Adds the columns of each counter to a query that has the viewed columns and `$time`.
    pub fn with_steps(
        &self,
        mut query: String,
        groups: &[String],
        horizon_ms: Option<i64>,
    ) -> String {
        if !self.counters.is_empty() {
            let ms = sortable_ms("`$time`");
            query = format!("SELECT *, {ms} AS `$ms`\nFROM ({query})");
        }
        let counters = self.counters.iter();
        counters.fold(query, |query, number| {
            steps(*number, &query, groups, horizon_ms)
        })
    }
}

/// Adds a counter's step and elapsed time to `query`. Rows without a reading get their own
/// partition, so the frame holds the previous reading. LAG is unusable: in Flink, rows with equal
/// times get the same LAG.
fn steps(number: usize, query: &str, groups: &[String], horizon_ms: Option<i64>) -> String {
    let [reading, step, ms] = ["", "step", "ms"].map(|name| column(name, number));
    let groups = String::from_iter(groups.iter().map(|group| format!("{group}, ")));
    let step_ms = "`$ms` - MIN(`$ms`) OVER w";
    let is_near = horizon_ms.map_or(String::new(), |most| format!(" AND {step_ms} <= {most}"));
    let counts = format!("COUNT({reading}) OVER w = 2{is_near}");
    format!(
        "SELECT *,\n  \
         CASE WHEN {counts} THEN \
         CASE WHEN MAX({reading}) OVER w > {reading} THEN {reading} \
         ELSE {reading} - MIN({reading}) OVER w END END AS {step},\n  \
         CASE WHEN {counts} THEN {step_ms} END AS {ms}\n\
         FROM ({query})\n\
         WINDOW w AS (PARTITION BY {groups}{reading} IS NULL ORDER BY `$time` \
         ROWS BETWEEN 1 PRECEDING AND CURRENT ROW)"
    )
}

fn column(name: &str, number: usize) -> String {
    quoted(&format!("${name}{number}"))
}
