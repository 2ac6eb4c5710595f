//! Advice for the reasons why records cannot be read.

/// What an operator can do about records that cannot be read for this reason. The reasons come from
/// [`crate::plan`], [`crate::decode`] and [`crate::combine`].
pub fn remedy(reason: &str) -> &'static str {
    // All other reasons name an expression that cannot compute with the record.
    of_record(reason).unwrap_or(
        "compare the expression with an example: change the sender, or leave such records out with \
         where",
    )
}

fn of_record(reason: &str) -> Option<&'static str> {
    Some(match reason {
        "time: a number needs the declaration's time.unit" => {
            "time is a number: set time.unit to s, ms, us or ns; the job then has to begin anew, \
             so delete the topic before you apply the declaration"
        }
        "time: outside the years 1980 to 2199; is time.unit right?" => {
            "compare an example with time.unit; to change the unit, delete the topic and apply the \
             declaration again"
        }
        "time: the text is not an ISO-8601 date and time" => {
            "send times like 2026-11-22T10:00:00Z, or numbers, with time.unit in the declaration"
        }
        "time: the field is missing or null" => {
            "compare time.field with an example; records without a time of their own need time: \
             record"
        }
        "time: the field is neither text nor a number" => "compare time.field with an example",
        "time: the record has no timestamp" => {
            "let the producer set timestamps, or name a field of the value in time.field"
        }
        "time: further ahead of the broker's clock than time.max_ahead" => {
            "check the clock of the sender; if its times are right, raise time.max_ahead"
        }
        "event time out of range" => "check the clock of the sender",
        "the record has no value" => {
            "nothing, if these are deletions of a compacted topic; an aggregation reads only values"
        }
        "the value is not UTF-8"
        | "the value is not JSON"
        | "the value is JSON, but not an object"
        | "the value is nested too deep" => {
            "check what the sender writes: each value must be a JSON object"
        }
        "the value is not JSON, and seems to begin with a schema id" => {
            "set from.format to avro, protobuf or json_schema; the job then has to begin anew, so \
             delete the topic before you apply the declaration"
        }
        "the value does not begin with a schema id" => {
            "let the sender use a serializer of the schema registry, or change from.format"
        }
        "the registry has no schema with the value's id" | "the value does not fit its schema" => {
            "check that the sender and the broker use the same registry: the built-in one, or that \
             of streamgauge.schema.registry.url"
        }
        "the value's schema cannot be parsed" => "the broker's log names the schema and the reason",
        _ if reason.starts_with("CSV: ") || reason.starts_with("the value ") => {
            "compare an example with from.format"
        }
        "the record of a table has no key" => "give each record the key of the row that it changes",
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
    use crate::combine::{Combiner, CombinerConfig};
    use crate::declaration::Declaration;
    use crate::plan::Plan;

    /// The reason why a job with this `time` cannot read the record.
    fn reason(time: &str, timestamp: i64, value: Option<&[u8]>) -> String {
        let text = format!(
            "topic: t\nfrom: {{ topic: s }}\ntime: {time}\nwindow: {{ tumbling: 1m }}\n\
             aggregate: {{ n: sum(n) }}\n"
        );
        let declaration = Declaration::parse_all(&text, "t.yaml").unwrap().remove(0);
        let plan = Plan::compile(&declaration).unwrap();
        let mut combiner = Combiner::new(Arc::new(plan), CombinerConfig::new(1, 1));
        combiner.assign_source(0, 0, 0, 0);
        let batch = BatchBuilder::new().record(timestamp, None, value);
        combiner.add_batch(0, &batch.build().unwrap(), 0).unwrap();
        let bad = combiner.counters().bad.keys().next();
        bad.unwrap_or_else(|| panic!("{time} {value:?} is read"))
            .to_string()
    }

    #[test]
    fn every_reason_has_advice_of_its_own() {
        let field = "{ field: t }";
        for (time, value) in [
            (field, &br#"{"t":1763805600123}"#[..]),
            (field, br#"{"t":1763805600.123}"#),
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
        let reason = reason("record", 0, Some(br#"{"n":"x"}"#));
        assert_eq!(of_record(&reason), None, "{reason}");
    }
}
