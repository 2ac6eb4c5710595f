//! Advice for the reasons why records cannot be read.

mod sql;

use crate::compiled::plan::Plan;
use crate::formats::decode::JSON_TEXT;

/// The advice for an ORDER BY that takes only a time, and has found none.
pub(crate) const ORDER_BY_TIME: &str = "on a stream, OVER and ORDER BY take a field for a time: order \
    by a field that holds times, or by _timestamp for the order in which the records were sent; \
    other values can be sorted with LIMIT, or ranked with a limit such as ROW_NUMBER() … <= 10; \
    OVER also takes a number with a sign, as in ORDER BY +id";

/// Like [`remedy`], in the terms of the YAML, SQL or command that the plan was made of.
pub fn remedy_for(plan: &Plan, reason: &str) -> String {
    sql::remedy_in(plan.wording.form, reason)
}

/// The reason without its own advice, if that names a field and the remedy does not.
pub fn cause<'r>(reason: &'r str, remedy: &str) -> &'r str {
    sql::cause(reason, remedy)
}

/// What an operator can do about records that cannot be read for this reason. The reasons come from
/// [`crate::compiled::plan`], [`crate::formats::decode`] and [`crate::engine::combine`].
pub fn remedy(reason: &str) -> &'static str {
    of_record(reason).unwrap_or_else(|| of_expression(reason))
}

/// The reason names a part of the declaration, and then what failed in it.
fn of_expression(reason: &str) -> &'static str {
    let ends = |end: &str| reason.ends_with(end);
    match () {
        () if reason.contains("takes only a time here") => ORDER_BY_TIME,
        () if ends(JSON_TEXT) => "read JSON inside a text with json_value(field, '$.member')",
        () if ends("the path leads through an array") => {
            "make a row of each element with from.unnest, or name one element, as in items[1].price"
        }
        () if ends("the path leads through an object") => {
            "name a member of the object; only a list has elements such as [1]"
        }
        () if reason.contains("the path leads through") => {
            "read a list with from.unnest, and JSON inside a text with json_value(field, '$.member')"
        }
        () if ends("is an array, not a single value") => {
            "make a row of each element with from.unnest, or use field[1], cardinality(field) or \
             json_query(field, '$'); from.bad_values: null makes the value NULL"
        }
        () if ends("is an object, not a single value") => {
            "name a member, as in field.member, or use json_query(field, '$'); \
             from.bad_values: null makes the value NULL"
        }
        () if reason.contains("digits with a comma") => {
            "say what the comma means: replace(field, ',', '.') for a decimal comma, or \
             replace(field, ',', '') for thousands"
        }
        () if reason.contains("digits with a unit") => {
            "if all values have one unit, take the number with regexp_extract(field, '[-0-9.]+', 0)"
        }
        () if reason.contains("FROM_UNIXTIME: the time is outside") => {
            "from_unixtime takes seconds; for an epoch time in any unit, write to_timestamp(field)"
        }
        () if reason.contains("HISTOGRAM_") => {
            "select the records of histograms by their name; histogram_increase(*) reads OTLP \
             points and _bucket series, and increase(value, _key) a counter"
        }
        () if ends("division by zero") => "write the divisor as nullif(divisor, 0)",
        () if reason.contains("needs a time") => {
            "compare the field with an example; time.format and time.unit apply only to \
             time.field, and from.bad_values: null makes the value NULL"
        }
        () if reason.contains("with a timestamp") || reason.contains("a timestamp with") => {
            "only a text that spells a time, or an epoch number, compares with a \
             timestamp; from.bad_values: null makes other values NULL"
        }
        () if reason.starts_with("time: ") => "compare time.field with an example",
        () if ends("needs a number, got a string") => {
            "write try_cast(field as decimal), or set from.bad_values: null, so that the rest of \
             the record counts; Debezium's decimals need from.format: connect_json"
        }
        () if reason.contains("needs a string") => {
            "write cast(field as varchar), or set from.bad_values: null, so that the rest of the \
             record counts"
        }
        () => {
            "write try_cast(field as …), or set from.bad_values: null; the value is then NULL, and \
             the rest of the record counts"
        }
    }
}

/// The beginnings of the reasons for which the readers of formats refuse a value.
const FORMATS: [&str; 7] = [
    "CSV: ",
    "cri: ",
    "syslog: ",
    "access_log: ",
    "influx: ",
    "logfmt: ",
    "the value ",
];

fn of_record(reason: &str) -> Option<&'static str> {
    Some(match reason {
        "time: outside the years 1980 to 2199; is time.unit right?" => {
            "compare an example with time.unit, or leave time.unit out; if 0 stands for no time, \
             write coalesce(nullif(field, 0), other_field); apply --from earliest then reads the \
             records again"
        }
        "time: the number is no epoch time of the years 1980 to 2199" => {
            "compare time.field with an example; digits that spell a date need time.format, such \
             as yyyyMMdd"
        }
        "time: the text is not an ISO-8601 date and time" => {
            "describe the text with time.format, such as 'dd/MM/yyyy HH:mm:ss'"
        }
        "time: the text does not fit time.format" => {
            "compare time.format with an example; MM is the month and mm the minute"
        }
        "time: the order of day, month and year is ambiguous; set time.format" => {
            "set time.format to the pattern of the text, such as 'dd/MM/yyyy HH:mm:ss' or \
             'MM/dd/yy'; topic fields proposes one"
        }
        "time: the text has no year; set time.format" => {
            "for syslog, set time.format to 'MMM d HH:mm:ss'; the year is then that of the \
             record's timestamp"
        }
        "time: the zone's abbreviation is ambiguous or unknown; set time.time_zone" => {
            "name the sender's zone in time.time_zone, such as Asia/Kolkata"
        }
        "time: the field is missing or null" => {
            "compare time.field with an example; coalesce(field, other_field) takes the first of two \
             times, and records without a time of their own need time: record"
        }
        "time: the field is neither text nor a number" => "compare time.field with an example",
        "time: the record has no timestamp" => {
            "let the producer set timestamps, or name a field of the value in time.field"
        }
        "time: further ahead of the broker's clock than time.max_ahead" => {
            "local times without a zone need time.time_zone; otherwise check the clock of the \
             sender, and if its times are right, raise time.max_ahead"
        }
        "the record is too large for streamgauge.working.memory.max.bytes" => {
            "let the sender write smaller records, or raise that setting; apply --from earliest \
             then reads the records again"
        }
        "event time out of range" => "check the clock of the sender",
        "the record has no value" => {
            "nothing, if these are deletions of a compacted topic; an aggregation reads only values"
        }
        _ if ["Debezium", "Maxwell", "Canal"]
            .iter()
            .any(|sender| reason.starts_with(&format!("the value is no {sender} event"))) =>
        {
            "compare an example with from.changelog: records that are plain rows need upsert"
        }
        "the value is not JSON" => {
            "compare an example with from.format: lines of text need access_log, logfmt, influx, \
             syslog, cri, csv, regex or text; apply --from earliest then reads the records again"
        }
        "the value is not UTF-8" => {
            "the value is binary, or text in UTF-16: let the sender write UTF-8, or change \
             from.format"
        }
        "the value is JSON, but not an object" => {
            "if the value is a list, set from.unnest: value; read a single value with from.format: \
             text"
        }
        "the value is nested too deep" => "check what the sender writes",
        "the value is not JSON, and seems to begin with a schema id" => {
            "set from.format to avro, protobuf or json_schema; apply --from earliest then reads \
             the records again"
        }
        "the value does not begin with a schema id" => {
            "let the sender use a serializer of the schema registry, with the id in the value and \
             not in the header __value_schema_id; or change from.format"
        }
        "the registry has no schema with the value's id" | "the value does not fit its schema" => {
            "check that the sender and the broker use the same registry: the built-in one, or that \
             of streamgauge.schema.registry.url"
        }
        "the value's schema cannot be parsed" => "the broker's log names the schema and the reason",
        "the value has the format json" => "remove from.format",
        "the value has several lines" => "send one line in each record",
        "CSV: the line has another delimiter than the declared one" => {
            "set delimiter beside csv in from.format, such as \";\" or \"\\t\""
        }
        "CSV: the header line has the columns in another order"
        | "CSV: the line has too few columns"
        | "CSV: the line has too many columns" => {
            "list the columns of the file in from.format.csv, in their order; skip: 3 stands for \
             three of them, and skip: rest for all further ones"
        }
        "regex: the line does not match the pattern" => {
            "compare an example with the pattern, and shorten that until it matches; (?:…)? makes \
             a part optional, and a leading (?s) reads all lines of a record as one"
        }
        _ if reason.starts_with("regex: a value ") => {
            "leave that group out of the format's types, or let it match less; from.bad_values: \
             null keeps the line without that value"
        }
        _ if reason.starts_with("CSV: a cell ") && reason.ends_with("UTF-8") => {
            "save the file as UTF-8, or set from.bad_values: null"
        }
        _ if reason.starts_with("CSV: a cell ") => {
            "from.bad_values: null keeps the line without that cell; for decimal commas, leave the \
             column a text and use replace(column, ',', '.')"
        }
        _ if reason.starts_with("the result is larger than max.message.bytes") => {
            "raise max.message.bytes of the derived topic, or select fewer or shorter values"
        }
        _ if reason.starts_with("the row is larger") => "select fewer or shorter values",
        _ if reason.starts_with("the record gives more") => "let the sender write smaller batches",
        _ if reason.starts_with("unnest: ") => {
            "compare from.unnest with an example: it is the path of a list, or value for a record \
             that is one"
        }
        _ if reason.starts_with("key_format: ") => {
            "compare the key of an example with key_format, which has the choices of from.format"
        }
        _ if FORMATS.iter().any(|start| reason.starts_with(start)) => {
            "compare an example with from.format"
        }
        "the record of a table has no key"
        | "the record has no key, which a table of upserts needs" => {
            "give each record the key of the row that it changes"
        }
        _ if reason.starts_with("the Debezium event names no row") => {
            "in PostgreSQL, ALTER TABLE … REPLICA IDENTITY FULL makes events carry the old row"
        }
        "pattern: a key has more partial matches than max_partial_matches" => {
            "the youngest were given up: narrow the first step, shorten within, or raise \
             pattern.max_partial_matches"
        }
        "other reasons" => "see the dead-letter topic, if the declaration has one",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use streamgauge_protocol::batch::BatchBuilder;

    use super::*;
    use crate::compiled::plan::Plan;
    use crate::engine::combine::{Combiner, CombinerConfig};
    use crate::query::declaration::Declaration;

    /// The reason why a job with this `time` cannot read the record.
    fn reason(time: &str, timestamp: i64, value: Option<&[u8]>) -> String {
        let text = format!(
            "topic: t\nfrom: {{ topic: s }}\ntime: {time}\nwindow: {{ tumbling: 1m }}\n\
             aggregate: {{ n: sum(n), m: sum(o.m) }}\n"
        );
        reason_in(&text, timestamp, value)
    }

    /// The reason why this declaration cannot read the record, which has no key.
    fn reason_in(text: &str, timestamp: i64, value: Option<&[u8]>) -> String {
        let declaration = Declaration::parse_all(text, "t.yaml").unwrap().remove(0);
        let plan = Plan::compile(&declaration).unwrap();
        let mut combiner = Combiner::new(Arc::new(plan), CombinerConfig::new(1, 1));
        combiner.assign_source(0, 0, 0, 0);
        let batch = BatchBuilder::new().record(timestamp, None, value);
        combiner.add_batch(0, &batch.build().unwrap(), 0).unwrap();
        let bad = combiner.counters().bad.keys().next();
        bad.unwrap_or_else(|| panic!("{text} {value:?} is read"))
            .to_string()
    }

    #[test]
    fn every_reason_has_advice_of_its_own() {
        let field = "{ field: t }";
        for (time, value) in [
            (field, &br#"{"t":17638056001}"#[..]),
            (field, br#"{"t":"01/02/2026 10:00:00"}"#),
            (field, br#"{"t":"Jan  1 10:00:00"}"#),
            ("{ field: t, format: yyyyMMdd }", br#"{"t":"yesterday"}"#),
            (field, br#"{"t":"yesterday"}"#),
            (field, b"{}"),
            (field, br#"{"t":true}"#),
            ("{ field: t, unit: s }", br#"{"t":1763805600123}"#),
            (field, br#"{"t":"2025-11-22T10:00:00Z"}"#),
            (field, b"\xff"),
            (field, b"{"),
            (field, b"[]"),
            (field, "[".repeat(1_000).as_bytes()),
        ] {
            let reason = reason(time, 0, Some(value));
            assert!(of_record(&reason).is_some(), "{reason}");
        }
        for (timestamp, value) in [(0, None), (-1, Some(&b"{}"[..]))] {
            let reason = reason("record", timestamp, value);
            assert!(of_record(&reason).is_some(), "{reason}");
        }
    }

    #[test]
    fn advice_about_an_oversized_result_names_the_limit() {
        let reason =
            "the result is larger than max.message.bytes of the derived topic; raise that config";
        assert!(remedy(reason).starts_with("raise max.message.bytes"));
    }

    #[test]
    fn advice_about_an_upsert_without_a_key_asks_for_one() {
        let text = "topic: t\nfrom: { topic: s, changelog: upsert }\naggregate: { n: sum(n) }\n";
        let reason = reason_in(text, 0, Some(&b"{}"[..]));
        assert!(remedy(&reason).contains("the key of the row"), "{reason}");
    }

    #[test]
    fn advice_about_debezium_events_is_not_about_casts() {
        let text = "topic: t\nfrom: { topic: s, changelog: debezium }\naggregate: { n: sum(n) }\n";
        for (event, wanted) in [(r#"{"op":"d"}"#, "old row"), (r#"{"op":"x"}"#, "upsert")] {
            let reason = reason_in(text, 0, Some(event.as_bytes()));
            assert!(remedy(&reason).contains(wanted), "{reason}");
        }
    }

    #[test]
    fn advice_about_a_histogram_is_not_about_casts() {
        let text = "topic: t\nfrom: { topic: s }\naggregate: { h: histogram_increase(value) }\n";
        let reason = reason_in(text, 0, Some(&br#"{"value":1}"#[..]));
        assert!(
            remedy(&reason).contains("histogram_increase(*)"),
            "{reason}"
        );
    }

    #[test]
    fn advice_about_csv_names_its_settings() {
        for (reason, wanted) in [
            ("a cell of the column 'n' is no number", "from.bad_values"),
            ("a cell of the column 'n' is no text in UTF-8", "as UTF-8"),
            ("the line has too few columns", "from.format.csv"),
        ] {
            assert!(remedy(&format!("CSV: {reason}")).contains(wanted));
        }
    }

    #[test]
    fn advice_names_the_cast_or_setting_that_helps() {
        for (value, wanted) in [
            (r#"{"n":"-"}"#, "try_cast"),
            (r#"{"n":"B8Y="}"#, "connect_json"),
            (r#"{"n":NaN}"#, "from.bad_values: null"),
            (r#"{"n":"1,5"}"#, "replace(field, ',', '.')"),
            (r#"{"n":"19ms"}"#, "regexp_extract(field, '[-0-9.]+', 0)"),
            (r#"{"n":[1]}"#, "from.unnest"),
            (r#"{"o":[{"m":1}]}"#, "from.unnest"),
            (r#"{"o":"{\"m\":1}"}"#, "json_value"),
            ("[]", "from.unnest: value"),
            ("level=info", "logfmt"),
            ("\0\0\0\0\u{1}", "apply --from earliest"),
        ] {
            let advice = remedy(&reason("record", 0, Some(value.as_bytes())));
            assert!(advice.contains(wanted), "{value}: {advice}");
            assert!(!advice.contains("delete"), "{value}: {advice}");
        }
    }
}
