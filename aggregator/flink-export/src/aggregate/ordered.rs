//! The aggregates that take values in the order of event time.
//!
//! Flink's versions use arrival order, and some fail in hopping windows or on a repeated key. So
//! each value becomes a string prefixed with its [position](crate::position). MIN and MAX then find
//! the first and the last value, and ARRAY_SORT orders all of them. These work in every window and
//! with retractions. In OVER, Flink has sorted the rows, so its own functions are used.

use super::{AggregateCall, as_text};
use crate::expression::{Translator, Type, Typed, text_of};
use crate::literal;
use crate::position::POSITION_CHARS;
use crate::sort_key::sort_key;
use crate::tree::ORDER;

const NO_POSITION: &str = "for Debezium's events, or after a join of streams, a pattern or GROUP \
                           BY without a window";
const NOTE_OF_ORDER: &str = "array_agg, listagg, json_arrayagg, json_objectagg: Flink has no event \
                             time for these rows, and orders their values as texts.";

impl Translator<'_> {
    pub(super) fn first_or_last(
        &mut self,
        call: &AggregateCall,
        wanted: Type,
    ) -> Result<Typed, String> {
        let (value, found) = self.scalar_argument(call, 0, wanted)?;
        let value = self.filtered(call, value)?;
        if self.has_sorted_rows() {
            return Ok((self.aggregated(call.name, &[&value])?, found));
        }
        let position = match self.is_in_over() {
            true => format!("{ORDER} || ' '"),
            false => self.position()?.ok_or_else(|| call.refusal(NO_POSITION))?,
        };
        let value = self.view(format!("{position} || CAST({value} AS STRING)"));
        let extreme = if call.name == "FIRST_VALUE" {
            "MIN"
        } else {
            "MAX"
        };
        let text = match self.is_in_over() {
            true => format!("REGEXP_EXTRACT({extreme}({value}), '(?s) (.*)', 1)"),
            false => format!("SUBSTRING({extreme}({value}), {})", POSITION_CHARS + 1),
        };
        Ok((format!("CAST({text} AS {})", found.of_results()), found))
    }

    /// Translates `min_by` and `max_by` as the minimum of strings of sort key, position and value.
    pub(super) fn by_extreme(
        &mut self,
        call: &AggregateCall,
        wanted: Type,
    ) -> Result<Typed, String> {
        let limit = call.arguments.get(2);
        let of_value = limit.map_or(wanted, |_| Type::Unknown);
        let (value, found) = self.scalar_argument(call, 0, of_value)?;
        let by = self.scalar_argument(call, 1, Type::Ordered)?;
        let position = match self.viewed.joined_frame {
            Some(_) => ORDER.to_owned(),
            None => self.position()?.ok_or_else(|| call.refusal(NO_POSITION))?,
        };
        let text = match limit {
            Some(_) => format!("' ', COALESCE({}, 'null')", element_of((value, found))),
            None => format!("COALESCE(' ' || CAST({value} AS STRING), '')"),
        };
        let key = sort_key(&by, call.name == "MAX_BY", true);
        let marked = format!(
            "CASE WHEN {} IS NOT NULL THEN CONCAT(CHR(1), {key}, {position}, {text}) END",
            by.0
        );
        let marked = self.filtered(call, marked)?;
        let marked = self.view(marked);
        let Some(limit) = limit else {
            let least = self.aggregated("MIN", &[&marked])?;
            let text = format!("REGEXP_EXTRACT({least}, '(?s) (.*)', 1)");
            return Ok((format!("CAST({text} AS {})", found.of_results()), found));
        };
        let all = self.aggregated("ARRAY_AGG", &[&marked])?;
        let first = joined(&format!("ARRAY_SLICE(ARRAY_SORT({all}), 1, {limit})"), ",");
        let json = format!(r"('[' || REGEXP_REPLACE({first}, '\x01[.0-9A-Z]* ', '') || ']')");
        Ok(array_of(&json, found, wanted))
    }

    pub(super) fn listagg(&mut self, call: &AggregateCall, _: Type) -> Result<Typed, String> {
        let separator = call.arguments.get(1).map_or(Ok(","), |it| text_of(it))?;
        let value = as_text(self.scalar_argument(call, 0, Type::Unknown)?);
        if self.has_sorted_rows() {
            let value = self.filtered(call, value)?;
            let sql = self.aggregated("LISTAGG", &[&value, &literal(separator)])?;
            return Ok((sql, Type::Text));
        }
        let sorted = self.sorted(call, None, &value)?;
        Ok((unmarked(&joined(&sorted, separator)), Type::Text))
    }

    pub(super) fn array_agg(
        &mut self,
        call: &AggregateCall,
        wanted: Type,
    ) -> Result<Typed, String> {
        let value = self.scalar_argument(call, 0, Type::Unknown)?;
        let mut sorted = self.sorted(call, None, &element_of(value.clone()))?;
        if let Some(limit) = call.arguments.get(1) {
            sorted = format!("ARRAY_SLICE({sorted}, 1, {limit})");
        }
        Ok(array_of(&json_array(&sorted), value.1, wanted))
    }

    pub(super) fn json_arrayagg(&mut self, call: &AggregateCall, _: Type) -> Result<Typed, String> {
        let value = as_json(self.call_argument(call, 0, Type::Unknown)?);
        Ok((json_array(&self.sorted(call, None, &value)?), Type::Text))
    }

    pub(super) fn json_objectagg(
        &mut self,
        call: &AggregateCall,
        _: Type,
    ) -> Result<Typed, String> {
        let key = as_text(self.scalar_argument(call, 0, Type::Unknown)?);
        let value = as_json(self.call_argument(call, 1, Type::Unknown)?);
        let member = format!("JSON_STRING({key}) || ':' || COALESCE({value}, 'null')");
        let members = joined(&self.sorted(call, Some(&key), &member)?, ",");
        // Removes each member that is followed by one with the same key.
        let last = format!(r"REGEXP_REPLACE({members}, '(\x01\w* )[^\x01]*(?=\1)', '')");
        Ok((format!("('{{' || {} || '}}')", unmarked(&last)), Type::Text))
    }

    /// Builds an array of the non-NULL values of `text`, ordered by `key` and then by position.
    /// Each is prefixed with a mark: U+0001, the key in hexadecimal, a space and the position. Rows
    /// that Flink's OVER has already sorted need no mark.
    fn sorted(
        &mut self,
        call: &AggregateCall,
        key: Option<&str>,
        text: &str,
    ) -> Result<String, String> {
        if self.has_sorted_rows() {
            let text = self.filtered(call, text.to_owned())?;
            return self.aggregated("ARRAY_AGG", &[&text]);
        }
        let none = literal(&"0".repeat(POSITION_CHARS));
        let (key, position) = match self.is_in_over() {
            true => (format!("{ORDER} || "), none),
            false => {
                let position = self.position()?.unwrap_or_else(|| {
                    self.notes.insert(NOTE_OF_ORDER);
                    none
                });
                (
                    key.map_or(String::new(), |key| format!("HEX({key}) || ")),
                    position,
                )
            }
        };
        let marked = format!("CHR(1) || {key}' ' || {position} || {text}");
        let marked = self.filtered(call, marked)?;
        let marked = self.view(marked);
        Ok(format!("ARRAY_SORT(ARRAY_AGG({marked} IGNORE NULLS))"))
    }
}

/// Encodes a value as a JSON string, for [`array_of`].
pub(super) fn element_of(value: Typed) -> String {
    format!("JSON_STRING({})", as_text(value))
}

/// Parses a JSON array of `element_of` strings into a typed array. As an operand it stays an array
/// of strings, like every array operand in an export.
pub(super) fn array_of(json: &str, element: Type, wanted: Type) -> Typed {
    let found = match wanted {
        Type::List => Type::List,
        _ => element.in_array(),
    };
    let texts = format!("JSON_QUERY({json}, '$' RETURNING ARRAY<STRING>)");
    (format!("CAST({texts} AS {})", found.of_results()), found)
}

fn as_json(value: Typed) -> String {
    match value {
        (_, Type::Decimal) => as_text(value),
        (sql, _) => format!("JSON_STRING({sql})"),
    }
}

fn json_array(sorted: &str) -> String {
    format!("('[' || {} || ']')", unmarked(&joined(sorted, ",")))
}

fn joined(sorted: &str, separator: &str) -> String {
    format!("ARRAY_JOIN({sorted}, {})", literal(separator))
}

fn unmarked(text: &str) -> String {
    format!(r"REGEXP_REPLACE({text}, '\x01[\w.]* \d{{{POSITION_CHARS}}}', '')")
}
