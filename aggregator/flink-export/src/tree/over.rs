//! Translates OVER. On a stream, Flink has no LEAD, and its frames must end at the current row.

use streamgauge_logical_plan::logical::{Over, OverCall};

use super::frames::{Framing, step_name};
use super::views::partition_by;
use crate::expression::{Scope, Translator, Type, Typed};

const NOTE_OF_LAG: &str = "LEAD, and ROWS frames that end before the row: they become LAG, whose \
                           result Flink shares among the rows of a partition with equal times.";

/// The largest offset of LAG with IGNORE NULLS. Each step back takes two operators in Flink.
const PRESENT_BACK_MAX: i64 = 10;

impl Translator<'_> {
    /// The FROM clause, with one nested SELECT per call, since Flink allows one frame per SELECT.
    pub(super) fn frames(&mut self, at: usize, over: &Over) -> Result<String, String> {
        let partition = partition_by(self.keys(at, &over.partition_by)?);
        let (mut from, order) = self.in_order(at)?;
        let window = format!("{partition}ORDER BY {order}");
        if over.waits_for_successors() {
            return self.leads(at, over, &from, &order, &window);
        }
        for (number, (_, call)) in over.calls.iter().enumerate() {
            let frame = call.frame().and_then(|frame| frame.trailing());
            self.nodes[at].viewed.framing = frame.map(|frame| Framing::new(&window, frame, number));
            let translated = self.over_call(at, call, Type::Unknown);
            let (framing, (mut sql, _)) = (self.nodes[at].viewed.framing.take(), translated?);
            for columns in framing.into_iter().flat_map(Framing::steps) {
                from = extended(&from, &columns);
            }
            match frame {
                None if matches!(
                    call,
                    OverCall::Lag {
                        skips_nulls: true,
                        offset: 1..,
                        ..
                    }
                ) =>
                {
                    (from, sql) = self.last_present(at, call, &from, &window, number)?;
                }
                None => sql += &format!(" OVER ({window})"),
                // A ROWS frame that ends before this row is the frame of an earlier row, so use
                // LAG.
                Some(frame) if !frame.is_range && frame.to > 0 => {
                    self.notes.insert(NOTE_OF_LAG);
                    let (own, is_count) = (step_name(number, 0), sql.starts_with("COUNT("));
                    from = extended(&from, &[(sql, own.clone())]);
                    sql = format!("LAG({own}, {}) OVER ({window})", frame.to);
                    if is_count {
                        sql = format!("COALESCE({sql}, 0)");
                    }
                }
                Some(_) => {}
            }
            from = extended(&from, &[(sql, format!("`$over{number}`"))]);
        }
        Ok(from)
    }

    /// Emulates LAG with IGNORE NULLS, which Flink accepts but ignores. Offset 1 is the last
    /// non-NULL value up to the preceding row. Each further offset repeats that on the previous
    /// result, taken from the rows that have a value. Returns the FROM clause with the helper
    /// columns, and the call's SQL.
    fn last_present(
        &mut self,
        at: usize,
        call: &OverCall,
        from: &str,
        window: &str,
        number: usize,
    ) -> Result<(String, String), String> {
        let OverCall::Lag {
            value,
            offset: offset @ 1..=PRESENT_BACK_MAX,
            default,
            ..
        } = call
        else {
            return Err(format!(
                "LAG with IGNORE NULLS is exported only up to {PRESENT_BACK_MAX} values back"
            ));
        };
        self.notes.insert(NOTE_OF_LAG);
        let (_, found) = self.over_call(at, call, Type::Unknown)?;
        let (value, _) = self.over_input(at, value, found)?;
        let frame = "ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW";
        let (mut from, mut sql) = (from.to_owned(), String::new());
        for step in 0..usize::try_from(*offset).unwrap_or_default() {
            let [previous, last] = [2 * step + 1, 2 * step].map(|it| step_name(number, it));
            let mut kept = value.clone();
            if step > 0 {
                kept = format!("CASE WHEN {value} IS NOT NULL THEN {previous} END");
                from = extended(&from, &[(sql, previous)]);
            }
            sql = format!("LAG({last}, 1) OVER ({window})");
            let call = format!("LAST_VALUE({kept}) OVER ({window} {frame})");
            from = extended(&from, &[(call, last)]);
        }
        if let Some(default) = default {
            let (default, _) = self.over_input(at, default, found)?;
            sql = format!("COALESCE({sql}, CAST({default} AS {}))", found.of_results());
        }
        Ok((from, sql))
    }

    /// Emulates LEAD. The last successor that a row needs is emitted in its place, with the row's
    /// columns fetched by LAG. So the result has that successor's time, as in the job.
    fn leads(
        &mut self,
        at: usize,
        over: &Over,
        from: &str,
        order: &str,
        window: &str,
    ) -> Result<String, String> {
        self.notes.insert(NOTE_OF_LAG);
        let leads = Vec::from_iter(over.calls.iter().filter_map(|(_, call)| match call {
            OverCall::Lag { value, offset, .. } => Some((value, -offset)),
            _ => None,
        }));
        let reach = leads.iter().map(|(_, later)| *later).max().unwrap_or(0);
        let lag = |sql: &str, rows: i64| match rows {
            0 => sql.to_owned(),
            _ => format!("LAG({sql}, {rows}) OVER ({window})"),
        };
        let mut columns = vec![format!("{} AS `$found`", lag("1", reach))];
        for (number, (value, later)) in leads.into_iter().enumerate() {
            let (_, found) = self.over_call(at, &over.calls[number].1, Type::Unknown)?;
            let (value, _) = self.over_input(at, value, found)?;
            let value = format!("CAST({value} AS {})", found.of_results());
            columns.push(format!("{} AS `$over{number}`", lag(&value, reach - later)));
        }
        let input = &self.nodes[self.nodes[at].inputs[0]];
        columns.extend(input.selected.values().map(|name| match name == order {
            true => name.clone(),
            false => format!("{} AS {name}", lag(name, reach)),
        }));
        let columns = columns.join(",\n  ");
        Ok(format!(
            "(SELECT {columns}\n  FROM {from})\nWHERE `$found` = 1"
        ))
    }

    /// Translates a call without its OVER clause, unless a [`Framing`] adds one. `wanted` only
    /// serves to infer the types of fields, and is not applied to the result.
    pub(super) fn over_call(
        &mut self,
        at: usize,
        call: &OverCall,
        wanted: Type,
    ) -> Result<Typed, String> {
        if wanted != Type::Unknown {
            self.call_as(at, call, wanted)?;
        }
        self.call_as(at, call, Type::Unknown)
    }

    fn call_as(&mut self, at: usize, call: &OverCall, wanted: Type) -> Result<Typed, String> {
        match call {
            OverCall::Aggregate { call, .. } => {
                self.within(at, |this| this.text(call, Scope::Result, wanted))
            }
            OverCall::Number(function) => Ok((format!("{}()", function.name()), Type::Whole)),
            OverCall::Lag {
                value,
                offset,
                default,
                ..
            } => {
                let default = default.as_ref().map(|it| self.over_input(at, it, wanted));
                let default = default.transpose()?.filter(|(sql, _)| sql != "NULL");
                let wanted = default
                    .as_ref()
                    .map_or(wanted, |(_, found)| wanted.max(*found));
                let (value, found) = self.over_input(at, value, wanted)?;
                // Cast both, since Flink requires the default to have exactly the type of the
                // value.
                let cast = |sql: &str| format!("CAST({sql} AS {})", found.of_results());
                let arguments = match default {
                    Some((default, _)) => format!("{}, {offset}, {}", cast(&value), cast(&default)),
                    None => format!("{value}, {offset}"),
                };
                Ok((format!("LAG({arguments})"), found))
            }
            _ => Err("this window function needs a query that ends".to_owned()),
        }
    }
}

/// Wraps `from` in a SELECT that adds `columns`, given as (SQL, name). Flink drops a SELECT that
/// only renames an OVER result, and the next OVER then fails, since both have the internal name
/// `w0$o0`. IFNULL prevents that.
fn extended(from: &str, columns: &[(String, String)]) -> String {
    let columns = columns
        .iter()
        .map(|(sql, name)| match sql.contains(") OVER (") {
            true => format!(", IFNULL({sql}, {sql}) AS {name}"),
            false => format!(", {sql} AS {name}"),
        });
    format!("(SELECT *{}\n  FROM {from})", String::from_iter(columns))
}
