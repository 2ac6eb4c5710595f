//! `increase` and `rate`, which Flink lacks.
//!
//! Before the aggregation, OVER gives each reading its step from the previous reading of its group.
//! The increase is the sum of the steps. In a window, the step to the first reading comes from
//! outside, and is subtracted.

use super::AggregateCall;
use crate::tools::export::expression::{Translator, Type, Typed, Viewed};
use crate::tools::export::position::{TIME_CHARS, sortable_ms, time_prefix};
use crate::tools::export::quoted;

const NOTE: &str = "increase, rate: Flink takes records of equal times in the order of arrival. It \
                    holds records until the watermark, and may drop those behind it. A record \
                    exactly one gap after the last may start a new session.";

impl Translator<'_> {
    pub(super) fn counter(&mut self, call: &AggregateCall, _: Type) -> Result<Typed, String> {
        let has_windows = (self.site).map_or(Ok(true), |at| self.counters_have_windows(at));
        let has_windows = has_windows.map_err(|place| call.refusal(place))?;
        let (mut reading, found) = self.scalar_argument(call, 0, Type::Decimal)?;
        if found == Type::Double {
            // NaN and the infinities are skipped.
            reading = format!("CASE WHEN {reading} * 0 = 0 THEN {reading} END");
        }
        let reading = self.filtered(call, reading)?;
        let (number, _) = self.viewed.columns.insert_full(reading);
        self.viewed.counters.insert(number);
        self.notes.insert(NOTE);

        let [step, entry, ms] = ["step", "entry", "ms"].map(|name| column(name, number));
        let increase = match has_windows {
            true => format!(
                "(SUM({step}) - CAST(SUBSTRING(MIN({entry}), {}) AS {}))",
                TIME_CHARS + 1,
                found.of_results()
            ),
            false => format!("SUM({step})"),
        };
        if call.name == "INCREASE" {
            return Ok((increase, found));
        }
        let elapsed_ms = format!("NULLIF(MAX({ms}) - MIN({ms}), 0)");
        let rate = format!("(CAST({increase} AS DOUBLE) * 1000 / {elapsed_ms})");
        Ok((rate, Type::Double))
    }
}

impl Viewed {
    /// Adds the columns of each counter to a query that has the viewed columns and `$time`.
    pub fn with_steps(&self, mut query: String, groups: &[String]) -> String {
        if !self.counters.is_empty() {
            let ms = sortable_ms("`$time`");
            query = format!("SELECT *, {ms} AS `$ms`\nFROM ({query})");
        }
        let counters = self.counters.iter();
        counters.fold(query, |query, number| steps(*number, &query, groups))
    }
}

/// Rows without a reading have their own partition, so the frame holds the previous reading. LAG
/// would not do: in Flink, rows of equal times share it.
///
/// The entry is the step of the first reading of each millisecond, behind that time. So the least
/// entry of a window is that of its first reading.
fn steps(number: usize, query: &str, groups: &[String]) -> String {
    let [reading, step, is_first, entry, ms] =
        ["", "step", "first", "entry", "ms"].map(|name| column(name, number));
    let groups = String::from_iter(groups.iter().map(|group| format!("{group}, ")));
    format!(
        "SELECT *,\n  \
         CASE WHEN {is_first} THEN {time} || CAST({step} AS STRING) END AS {entry},\n  \
         CASE WHEN {reading} IS NOT NULL THEN `$ms` END AS {ms}\n\
         FROM (SELECT *,\n  \
         CASE WHEN MAX({reading}) OVER w > {reading} THEN {reading} \
         ELSE {reading} - MIN({reading}) OVER w END AS {step},\n  \
         COUNT({reading}) OVER w = 1 OR MIN(`$ms`) OVER w < `$ms` AS {is_first}\n\
         FROM ({query})\n\
         WINDOW w AS (PARTITION BY {groups}{reading} IS NULL ORDER BY `$time` \
         ROWS BETWEEN 1 PRECEDING AND CURRENT ROW))",
        time = time_prefix("`$ms`")
    )
}

fn column(name: &str, number: usize) -> String {
    quoted(&format!("${name}{number}"))
}
