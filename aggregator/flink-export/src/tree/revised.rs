//! OVER that revises its results, as it is ordered by a non-time key or reads revised rows.
//!
//! Flink accepts such an OVER, but computes wrong ranks and LAG for it. So each distinct sort
//! position in a partition is joined to the rows up to it, and those are aggregated. The results
//! are then joined back to the rows at that position.

use streamgauge_logical_plan::logical::{FrameUnit, Over, OverCall, RankFunction};

use crate::expression::{Translator, Type};
use crate::sort_key::sort_key;

/// The column with a row's sort position: its sort key followed by a tie-breaker.
pub(crate) const ORDER: &str = "`$order`";
const UP_TO_ROW: &str = "`$order` <= `$own_order`";
const UP_TO_PEERS: &str = "`$peers` <= `$own_peers`";
const NOTE: &str = "OVER over revised rows, or by a key that is no time: Flink keeps all rows, and \
                    its work grows with the square of a partition's size.";

impl Translator<'_> {
    /// The FROM clause: the rows of the input, with a column for each call.
    pub(super) fn revised_frames(&mut self, at: usize, over: &Over) -> Result<String, String> {
        self.notes.insert(NOTE);
        let keys = self.keys(at, &over.partition_by)?;
        let (mut aggregates, mut results) = (String::new(), String::new());
        for (number, (_, call)) in over.calls.iter().enumerate() {
            let name = format!("`$result{number}`");
            let (aggregate, result) = self.joined_call(at, call, &name)?;
            aggregates += &format!(",\n  {aggregate} AS {name}");
            results += &format!(", {result} AS `$over{number}`");
        }
        let rows = self.placed_rows(at, over, &keys, aggregates.contains(ORDER))?;
        let of_keys = |text: fn(usize) -> String| String::from_iter((0..keys.len()).map(text));
        let renamed = of_keys(|number| format!("`$key{number}` AS `$own{number}`, "));
        let same =
            of_keys(|number| format!("`$key{number}` IS NOT DISTINCT FROM `$own{number}` AND "));
        let own = of_keys(|number| format!("`$own{number}`, ")) + "`$own_peers`, `$own_order`";
        let places = format!(
            "(SELECT DISTINCT {renamed}`$peers` AS `$own_peers`, {ORDER} AS `$own_order` FROM {rows})"
        );
        let grouped = format!(
            "(SELECT {own}{aggregates}\n  FROM {places}\n  JOIN {rows} ON {same}{UP_TO_PEERS}\n  \
             GROUP BY {own})"
        );
        Ok(format!(
            "(SELECT *{results}\n  FROM {rows}\n  JOIN {grouped} ON {same}{ORDER} = `$own_order`)"
        ))
    }

    /// The input plus its partition keys, its sort key as `$peers`, and its position as `$order`.
    fn placed_rows(
        &mut self,
        at: usize,
        over: &Over,
        keys: &[String],
        breaks_ties: bool,
    ) -> Result<String, String> {
        let mut peers = "'0'".to_owned();
        for key in over.order_by.iter().flatten() {
            let value = self.over_input(at, &key.expression, Type::Ordered)?;
            if !value.1.is_scalar() {
                return Err("OVER is not exported in the order of an array".to_owned());
            }
            peers += &format!(
                " || {}",
                sort_key(&value, key.is_descending, key.nulls_first)
            );
        }
        let order = match breaks_ties {
            true => format!("{peers} || {}", self.order_of_ties(at)?),
            false => peers.clone(),
        };
        let keys = keys.iter().enumerate();
        let keys =
            String::from_iter(keys.map(|(number, key)| format!("{key} AS `$key{number}`, ")));
        let input = self.view_name(self.nodes[at].inputs[0]);
        Ok(format!(
            "(SELECT *, {keys}{peers} AS `$peers`, {order} AS {ORDER} FROM {input})"
        ))
    }

    /// Returns the SQL that aggregates the joined rows for `call`, and the SQL that computes the
    /// call's result from that aggregate's column `name`.
    fn joined_call(
        &mut self,
        at: usize,
        call: &OverCall,
        name: &str,
    ) -> Result<(String, String), String> {
        let count = |condition: &str| format!("COUNT(CASE WHEN {condition} THEN 1 END)");
        let aggregate = match call {
            OverCall::Number(RankFunction::RowNumber) => count(UP_TO_ROW),
            OverCall::Number(RankFunction::Rank) => count("`$peers` < `$own_peers`") + " + 1",
            OverCall::Number(RankFunction::DenseRank) => "COUNT(DISTINCT `$peers`)".to_owned(),
            OverCall::Lag { .. } => return self.joined_lag(at, call, name),
            _ => {
                let is_range = call.frame().is_some_and(|it| it.unit == FrameUnit::Range);
                let frame = if is_range { UP_TO_PEERS } else { UP_TO_ROW };
                self.nodes[at].viewed.joined_frame = Some(frame);
                let translated = self.over_call(at, call, Type::Unknown);
                self.nodes[at].viewed.joined_frame = None;
                translated?.0
            }
        };
        Ok((aggregate, name.to_owned()))
    }

    /// `joined_call` for LAG. The aggregate is a string: the earlier row's sort position, a space,
    /// and then 0 for NULL, or 1 and the value.
    fn joined_lag(
        &mut self,
        at: usize,
        call: &OverCall,
        name: &str,
    ) -> Result<(String, String), String> {
        let (_, found) = self.over_call(at, call, Type::Unknown)?;
        let (
            OverCall::Lag {
                value,
                offset,
                default,
                skips_nulls,
            },
            true,
        ) = (call, found.is_scalar())
        else {
            return Err("this LAG is not exported for arrays, maps and bytes".to_owned());
        };
        let text = format!(
            "'1' || CAST({} AS STRING)",
            self.over_input(at, value, found)?.0
        );
        let text = match *skips_nulls && *offset > 0 {
            true => text,
            false => format!("COALESCE({text}, '0')"),
        };
        let comparison = if *offset > 0 { "<" } else { "=" };
        let entry = format!(
            "CASE WHEN {ORDER} {comparison} `$own_order` THEN {ORDER} || ' ' || {text} END"
        );
        let aggregate = match offset {
            ..=1 => format!("MAX({entry})"),
            _ => format!("ARRAY_SORT(ARRAY_AGG({entry} IGNORE NULLS), FALSE)[{offset}]"),
        };
        let cast = |sql: &str| format!("CAST({sql} AS {})", found.of_results());
        let mut result = cast(&format!(r"REGEXP_EXTRACT({name}, '(?s)^\S* 1(.*)', 1)"));
        if let Some(default) = default {
            let default = cast(&self.over_input(at, default, found)?.0);
            result = format!("CASE WHEN {name} IS NULL THEN {default} ELSE {result} END");
        }
        Ok((aggregate, result))
    }
}
