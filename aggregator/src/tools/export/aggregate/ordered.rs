//! The aggregates that take values in the order of event time.
//!
//! Flink's own go by arrival, and some fail in hopping windows or on a repeated key. So each value
//! becomes a text behind its [position](crate::tools::export::position). MIN and MAX then find the
//! first and the last value, and ARRAY_SORT orders all of them. These work in every window and with
//! retractions. In OVER, Flink has sorted the rows, so its own functions are used.

use super::{AggregateCall, as_text};
use crate::tools::export::expression::{Translator, Type, Typed, text_of};
use crate::tools::export::literal;
use crate::tools::export::position::POSITION_CHARS;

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
        if self.is_in_over() {
            return Ok((format!("{}({value})", call.name), found));
        }
        let position = self.position()?.ok_or_else(|| call.refusal(NO_POSITION))?;
        let value = self.view(format!("{position} || CAST({value} AS STRING)"));
        let extreme = if call.name == "FIRST_VALUE" {
            "MIN"
        } else {
            "MAX"
        };
        let text = format!("SUBSTRING({extreme}({value}), {})", POSITION_CHARS + 1);
        Ok((format!("CAST({text} AS {})", found.of_results()), found))
    }

    pub(super) fn listagg(&mut self, call: &AggregateCall, _: Type) -> Result<Typed, String> {
        let separator = call.arguments.get(1).map_or(Ok(","), |it| text_of(it))?;
        let value = as_text(self.scalar_argument(call, 0, Type::Unknown)?);
        if self.is_in_over() {
            let value = self.filtered(call, value)?;
            let sql = format!("LISTAGG({value}, {})", literal(separator));
            return Ok((sql, Type::Text));
        }
        let sorted = self.sorted(call, None, &value)?;
        Ok((unmarked(&joined(&sorted, separator)), Type::Text))
    }

    /// As an operand, the array has strings, like all others in an export.
    pub(super) fn array_agg(
        &mut self,
        call: &AggregateCall,
        wanted: Type,
    ) -> Result<Typed, String> {
        let value = self.scalar_argument(call, 0, Type::Unknown)?;
        let found = match (wanted, value.1) {
            (Type::List, _) => Type::List,
            (_, Type::Boolean) => Type::Collection("ARRAY<BOOLEAN>"),
            (_, Type::Whole) => Type::Collection("ARRAY<BIGINT>"),
            (_, Type::Decimal) => Type::Collection("ARRAY<DECIMAL(38, 12)>"),
            (_, Type::Double) => Type::Collection("ARRAY<DOUBLE>"),
            _ => Type::List,
        };
        let mut sorted = self.sorted(call, None, &format!("JSON_STRING({})", as_text(value)))?;
        if let Some(limit) = call.arguments.get(1) {
            sorted = format!("ARRAY_SLICE({sorted}, 1, {limit})");
        }
        let json = json_array(&sorted);
        let texts = format!("JSON_QUERY({json}, '$' RETURNING ARRAY<STRING>)");
        Ok((format!("CAST({texts} AS {})", found.of_results()), found))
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

    /// An array of the texts that are not NULL, in the order of `key` and then of position. Each is
    /// behind a mark: U+0001, the key in hexadecimal, a space and the position.
    fn sorted(
        &mut self,
        call: &AggregateCall,
        key: Option<&str>,
        text: &str,
    ) -> Result<String, String> {
        let position = self.position()?.unwrap_or_else(|| {
            self.notes.insert(NOTE_OF_ORDER);
            literal(&"0".repeat(POSITION_CHARS))
        });
        let key = key.map_or(String::new(), |key| format!("HEX({key}) || "));
        let marked = format!("CHR(1) || {key}' ' || {position} || {text}");
        let marked = self.filtered(call, marked)?;
        let marked = self.view(marked);
        Ok(format!("ARRAY_SORT(ARRAY_AGG({marked} IGNORE NULLS))"))
    }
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
    format!(r"REGEXP_REPLACE({text}, '\x01\w* \d{{{POSITION_CHARS}}}', '')")
}
