//! Executors of stateless nodes. They process a retraction in the same way as its insert.

use std::sync::Arc;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::bounds::{ELEMENTS_MAX, SPLIT_BYTES_MAX, check_row};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::{Outline, Part};
use streamgauge_logical_plan::expression::{unescaped, value_of};
use streamgauge_physical_plan::events::Conditions;
use streamgauge_physical_plan::tree::{
    Calc, Elements, Loaded, OVERLAP_MAX, Output, Unnest, Windows,
};

use super::context::Context;
use super::executor::Executor;
use super::rows::changes::Head;

#[derive(Debug)]
pub(super) struct CalcExecutor {
    calc: Arc<Calc>,
    /// A reusable buffer for the text of object values.
    text: String,
}

impl CalcExecutor {
    pub fn new(calc: &Arc<Calc>) -> CalcExecutor {
        CalcExecutor {
            calc: Arc::clone(calc),
            text: String::new(),
        }
    }
}

impl Executor for CalcExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        if !self.calc.filter.is_empty() {
            let is_kept = self.calc.filter.hold(&row.row, "where")?;
            if !head.is_retraction() {
                context.count(is_kept);
            }
            if !is_kept {
                return Ok(());
            }
        }
        let mut timed = head;
        timed.position.event_time = row.latest_time(&self.calc.time).unwrap_or(head.time());
        context.out.try_write(timed, |out| {
            let start = out.len();
            for output in &self.calc.outputs {
                output.write(row, head.position, &mut self.text, out)?;
                check_row(out.len() - start)?;
            }
            Ok(())
        })
    }

    fn reads_values(&self) -> bool {
        self.calc.reads_values()
    }
}

impl Executor for Arc<Unnest> {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        match &self.elements {
            Elements::List(list) => join_list(self, list, head, row, context),
            Elements::Rows(rows) => join_rows(self, rows, head, row, context),
            Elements::Watermark => {
                // Emit NULL for a watermark that is held back or not yet set. It is far
                // before 1970.
                let watermark = Some(context.clock.closed_at).filter(|it| *it >= 0);
                context.out.write(head, |out| {
                    out.extend_from_slice(row.first_columns(self.kept));
                    watermark.map_or(Value::Null, Value::Timestamp).encode(out);
                    Value::Int(1).encode(out);
                });
                Ok(())
            }
        }
    }
}

/// Joins `row` with each of `rows` whose conditions hold. Emits nothing if any of them fails.
fn join_rows(
    unnest: &Unnest,
    rows: &[(Conditions, Vec<Output>)],
    head: Head,
    row: &Loaded<'_>,
    context: &mut Context<'_>,
) -> Result<(), String> {
    let kept = row.first_columns(unnest.kept);
    let (mut added, mut ends, mut text) = (Vec::new(), Vec::new(), String::new());
    for (ordinal, (conditions, values)) in (1..).zip(rows) {
        if !conditions.hold(&row.row, "on")? {
            continue;
        }
        let start = added.len();
        for value in values {
            value.write(row, head.position, &mut text, &mut added)?;
            check_row(kept.len() + added.len() - start)?;
        }
        (values.len()..1).for_each(|_| Value::Null.encode(&mut added));
        Value::Int(ordinal).encode(&mut added);
        ends.push(added.len());
        if added.len() + ends.len() * kept.len() > SPLIT_BYTES_MAX {
            return Err("the copies of the row take more than 32 MiB".to_owned());
        }
    }
    if ends.is_empty() {
        pad(unnest, head, kept, context);
    }
    let mut start = 0;
    for end in ends {
        context.out.push(head, &[kept, &added[start..end]]);
        start = end;
    }
    Ok(())
}

/// For an outer join, emits a row that has no elements, padded with NULLs.
fn pad(unnest: &Unnest, head: Head, kept: &[u8], context: &mut Context<'_>) {
    if unnest.is_outer {
        context.out.write(head, |out| {
            out.extend_from_slice(kept);
            (0..=unnest.names.len().max(1)).for_each(|_| Value::Null.encode(out));
        });
    }
}

fn join_list(
    unnest: &Unnest,
    list: &Output,
    head: Head,
    row: &Loaded<'_>,
    context: &mut Context<'_>,
) -> Result<(), String> {
    let list = list.value(row, head.position)?;
    let mut copy = String::new();
    let outline = match &list {
        Value::Null => None,
        Value::List(json) | Value::Object(json) => Outline::of_compact(json, 2, &mut copy),
        other => {
            return Err(format!(
                "UNNEST needs an array or a map, got {}",
                other.type_name()
            ));
        }
    };
    let (kept, width) = (row.first_columns(unnest.kept), unnest.names.len().max(1));
    let elements = outline.iter().flat_map(|it| it.root().children());
    let count = elements.clone().count();
    if count > ELEMENTS_MAX || count * kept.len() > SPLIT_BYTES_MAX {
        return Err("UNNEST gives more than 100,000 rows, or more than 32 MiB".to_owned());
    }
    if count == 0 {
        pad(unnest, head, kept, context);
    }
    for (ordinal, element) in (1..).zip(elements) {
        context.out.write(head, |out| {
            out.extend_from_slice(kept);
            match list {
                Value::Object(_) => put_entry(element, width, out),
                _ => put_element(&unnest.names, element, out),
            }
            Value::Int(ordinal).encode(out);
        });
    }
    Ok(())
}

/// Encodes a map entry as a key and a value column, or as one object of both if `width` is 1.
fn put_entry(entry: Part<'_, '_>, width: usize, out: &mut Vec<u8>) {
    let (name, json) = (entry.name(), entry.text());
    if width == 1 {
        return Value::Object(format!("{{\"key\":\"{name}\",\"value\":{json}}}").into())
            .encode(out);
    }
    Value::String(unescaped(name)).encode(out);
    put_part(entry, out);
    (2..width).for_each(|_| Value::Null.encode(out));
}

/// Encodes an array element as the columns `names`. An object's members are matched by name or, if
/// no name matches, by position, like the fields of a row in Flink. A single name that matches no
/// member gets the whole element.
fn put_element(names: &[String], element: Part<'_, '_>, out: &mut Vec<u8>) {
    let is_object = element.text().starts_with('{');
    let members = || element.children().take_while(|_| is_object);
    let named = |name: &String| members().filter(|it| it.unescaped_name() == *name).last();
    let has_names = names.iter().any(|name| named(name).is_some());
    if !has_names && (names.len() <= 1 || members().next().is_none()) {
        put_part(element, out);
        return (1..names.len()).for_each(|_| Value::Null.encode(out));
    }
    for (at, name) in names.iter().enumerate() {
        match if has_names {
            named(name)
        } else {
            members().nth(at)
        } {
            Some(member) => put_part(member, out),
            None => Value::Null.encode(out),
        }
    }
}

/// Encodes a JSON value as one column. `part` must be from an outline of compact JSON.
fn put_part(part: Part<'_, '_>, out: &mut Vec<u8>) {
    match part.text() {
        json if json.starts_with(['[', '{']) => Value::of_nested(json.into()).encode_typed(out),
        json => value_of(json).encode_typed(out),
    }
}

impl Executor for Arc<Windows> {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let Some(pane) = self.assigner.pane_at(head.time()) else {
            return Ok(());
        };
        let ends = |after: &i64| Some(self.assigner.first_ending_after(&pane, *after)?.end());
        let copies = || std::iter::successors(Some(i64::MIN + 1), ends).count() - 1;
        let bytes = row.bytes.len();
        if bytes > SPLIT_BYTES_MAX / OVERLAP_MAX as usize && copies() * bytes > SPLIT_BYTES_MAX {
            return Err("the copies of the row in its windows take more than 32 MiB".to_owned());
        }
        let closed_at = if self.skips_closed {
            context.clock.closed_at
        } else {
            i64::MIN
        };
        if pane.last.is_closed_at(closed_at) {
            context.late(head, row, pane.last);
        }
        let mut after = closed_at.saturating_add(1);
        while let Some(window) = self.assigner.first_ending_after(&pane, after) {
            after = window.end();
            let position = Position {
                event_time: window.max_timestamp(),
                ..head.position
            };
            context.out.write(head.at(position), |out| {
                out.extend_from_slice(row.bytes);
                for time in [window.start(), window.end(), window.max_timestamp()] {
                    Value::Timestamp(time).encode(out);
                }
            });
        }
        Ok(())
    }
}
