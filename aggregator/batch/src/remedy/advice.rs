//! The hint for each cause of unreadable records, worded for the user's YAML, SQL or command.
//!
//! `FIELD` and `TOPIC` are placeholders for the actual field and topic names.

use streamgauge_common::fault::Fault;
use streamgauge_physical_plan::plan::Form;

/// The hint for an ORDER BY that requires a time but was given another value.
pub(crate) const ORDER_BY_TIME: &str = "order by a field that holds times, or by _timestamp";

const SEE_FORMAT: &str = "run `streamgauge topic fields TOPIC`, which names the format";

/// True if the fault's hint changes how all records are read, so it applies only if most fail.
pub(super) fn concerns_all_records(fault: Fault) -> bool {
    use Fault::*;
    matches!(
        fault,
        NotJson
            | NotUtf8
            | NotAnObject
            | HasSchemaId
            | NoSchemaId
            | NotOfSchema
            | IsJson
            | IsJsonSchema
            | IsAvro
            | IsProtobuf
            | CsvDelimiter
            | CsvTooFew
            | CsvTooMany
            | NoMatch
            | NoDebeziumEvent
            | NoMaxwellEvent
            | NoCanalEvent
            | TimeMissing
            | TimeType
            | TimeUnit
            | NoEpoch
            | NotIso
            | TimeFormat
            | DateOrder
            | NoYear
            | TimeAhead
    )
}

/// The hint for `fault`, worded for `form`. Empty if the user has nothing to fix.
pub(super) fn advice(fault: Fault, form: Form) -> &'static str {
    use Fault::*;
    let in_query = |yaml, sql| if form == Form::Yaml { yaml } else { sql };
    let in_settings = |yaml, sql| if form.has_fields() { yaml } else { sql };
    let in_format = |yaml, option, table| match form {
        Form::Yaml | Form::SqlInYaml => yaml,
        Form::Query => option,
        Form::Script | Form::Statement | Form::ScriptQuery => table,
    };
    match fault {
        NoValue => "",
        Oversized | TooManyRows => "send smaller records",
        NotJson | NotUtf8 | HasSchemaId | NoSchemaId | IsJson | IsJsonSchema | IsAvro
        | IsProtobuf => SEE_FORMAT,
        NotAnObject => in_query("for a list, set from.unnest: value", SEE_FORMAT),
        UnknownSchema | NotOfSchema => "give the producer and the broker the same schema registry",
        InvalidSchema => "the broker's log names the schema and the reason",
        NotOtlp => "let the exporter use the encoding otlp_proto or otlp_json",
        SeveralLines => "send one line in each record",
        CsvDelimiter => in_format(
            "set delimiter beside csv in from.format",
            "set the delimiter beside csv in --format",
            "set 'csv.field-delimiter'",
        ),
        CsvHeaderOrder | CsvTooFew | CsvTooMany => in_format(
            "list the file's columns in from.format.csv, in their order",
            "list the file's columns in --format, in their order",
            "list the file's columns in CREATE TABLE, in their order",
        ),
        CsvCell | RegexGroup => in_query(
            "set from.bad_values: null, so that the rest of the line counts",
            "declare the column as text, and convert it with try_cast",
        ),
        NoMatch => "shorten the pattern until it matches the example",
        NoDebeziumEvent | NoMaxwellEvent | NoCanalEvent => in_settings(
            "for plain rows, set from.changelog: upsert",
            "for plain rows, set 'connector' = 'upsert-kafka'",
        ),
        NoUpsertKey | NoTableKey => "give each record the key of the row that it changes",
        TooManyMatches => "narrow the first step of the pattern",
        ResultTooLarge => "raise max.message.bytes of the derived topic",
        TimeMissing | TimeType => {
            "run `streamgauge topic fields TOPIC`, which names the time field"
        }
        NoTimestamp => "let the producer set record timestamps",
        TimeUnit => in_settings(
            "remove time.unit, so that the unit is detected",
            "use to_timestamp(FIELD), which detects the unit",
        ),
        NoEpoch => in_query(
            "for digits that spell a date, set time.format, such as yyyyMMdd",
            "for digits that spell a date, use to_timestamp(cast(FIELD as string), 'yyyyMMdd')",
        ),
        NotIso | TimeFormat | DateOrder => in_query(
            "set time.format to the pattern of the text, such as 'dd/MM/yyyy HH:mm:ss'",
            "use to_timestamp(FIELD, 'dd/MM/yyyy HH:mm:ss'), with the pattern of the text",
        ),
        NoYear => in_settings(
            "set time.format, such as 'MMM d HH:mm:ss' for syslog",
            "add the year, as in to_timestamp('2026 ' || FIELD, 'yyyy MMM d HH:mm:ss')",
        ),
        TimeZone | TimeAhead => in_query(
            "for local times, name the sender's zone in time.time_zone",
            "for local times, use convert_tz(left(FIELD, 19), 'Asia/Kolkata', 'UTC') with \
             their zone",
        ),
        TimeRange => "check the clock of the sender",
        DivisionByZero => "write the divisor as nullif(divisor, 0)",
        JsonText => "read JSON inside a text with json_value(field, '$.member')",
        DigitsWithComma => {
            "for a decimal comma, write replace(cast(FIELD as string), ',', '.'); if it separates \
             thousands, replace it with ''"
        }
        DigitsWithUnit => {
            "take the number with regexp_extract(cast(FIELD as string), '[-0-9.]+', 0)"
        }
        YearRange => "write to_timestamp(FIELD), which takes an epoch time in any unit",
        NoHistogram => "histogram_increase(*) reads OTLP points and _bucket series",
        NotANumber => "write try_cast(FIELD as decimal), so that the rest of the record counts",
        TextWithNumber => "`FIELD` is text, so write the other value in single quotes",
        NotABoolean => "write a comparison, such as FIELD = …",
        NotAString => "write cast(FIELD as varchar)",
        NotATime => {
            "write to_timestamp(FIELD, 'dd/MM/yyyy HH:mm:ss'), with the pattern of the text"
        }
        ThroughArray | IsArray => in_query(
            "make a row of each element with from.unnest",
            "make a row of each element with CROSS JOIN UNNEST(list) AS e",
        ),
        ThroughObject => "name a member of the object; only a list has elements such as [1]",
        IsObject => "name a member, as in FIELD.member",
        OrderNotByTime => ORDER_BY_TIME,
    }
}
