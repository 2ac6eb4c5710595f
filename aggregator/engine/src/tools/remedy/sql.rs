//! Respells the advice on unreadable records for queries in SQL.
//!
//! The rule: advice names only what the form at hand can express. A hint that has no counterpart
//! here loses the clauses that name fields of YAML.

use super::remedy;
use crate::compiled::plan::Form;

/// The fields for which SQL has expressions.
const OF_EXPRESSIONS: [&str; 2] = ["from.unnest", "from.bad_values"];
/// The beginnings of the other fields.
const OF_SETTINGS: [&str; 6] = [
    "from.",
    "time.",
    "time: record",
    "key_format",
    "pattern.",
    "max_partial_matches",
];

/// The phrases of hints, and what SQL has in their place.
const EXPRESSIONS: [(&str, &str); 7] = [
    ("with from.unnest", "with CROSS JOIN UNNEST(list) AS e"),
    (
        "as decimal), or set from.bad_values: null",
        "as decimal), or nullif(field, '-') for a placeholder",
    ),
    (", or set from.bad_values: null", ""),
    (", or raise pattern.max_partial_matches", ""),
    (
        "need time: record",
        "need _timestamp, which is the time of the Kafka record",
    ),
    ("compare time.field", "compare the time column"),
    ("name a field of the value in time.field", "go by a field"),
];
const OPTIONS: [(&str, &str); 4] = [
    ("from.format.csv", "--format"),
    ("from.format: ", "--format "),
    ("from.format", "--format"),
    ("set delimiter beside csv", "set the delimiter beside csv"),
];
const TABLES: [(&str, &str); 11] = [
    (
        "; skip: 3 stands for three of them, and skip: rest for all further ones",
        "",
    ),
    ("; Debezium's decimals need from.format: connect_json", ""),
    (
        "avro, protobuf or json_schema",
        "'avro-confluent', 'protobuf-confluent' or 'json-registry'",
    ),
    (
        "delimiter beside csv in from.format",
        "'csv.field-delimiter'",
    ),
    ("from.format.csv", "CREATE TABLE"),
    ("from.format: text", "'format' = 'raw'"),
    ("from.format", "the 'format' of CREATE TABLE"),
    ("from.changelog", "the table's options"),
    ("need upsert", "need 'connector' = 'upsert-kafka'"),
    (
        "key_format, which has the choices of ",
        "'key.format', as for ",
    ),
    ("\";\" or \"\\t\"", "';' or '\\t'"),
];

pub(super) fn remedy_in(form: Form, reason: &str) -> String {
    // Only the field itself causes the errors of `from.unnest`.
    if form == Form::Yaml || reason.starts_with("unnest: ") {
        return remedy(reason).to_owned();
    }
    respelled(form, own_remedy(form, reason).unwrap_or(remedy(reason)))
}

pub(super) fn cause<'r>(reason: &'r str, remedy: &str) -> &'r str {
    match reason.rsplit_once("; ") {
        Some((cause, advice)) if advice.contains(" time.") && !remedy.contains("time.") => cause,
        _ => reason,
    }
}

/// The hints for which SQL has another method.
fn own_remedy(form: Form, reason: &str) -> Option<&'static str> {
    let has_tables = !form.has_fields() && form != Form::Query;
    Some(match reason {
        "time: the number is no epoch time of the years 1980 to 2199" => {
            "compare the time column with an example; for digits that spell a date, go by \
             to_timestamp(cast(field as string), 'yyyyMMdd')"
        }
        "time: the text is not an ISO-8601 date and time" => {
            "go by to_timestamp(field, 'dd/MM/yyyy HH:mm:ss'), with the pattern of the text"
        }
        "time: the order of day, month and year is ambiguous; set time.format" => {
            "go by to_timestamp(field, 'dd/MM/yyyy HH:mm:ss'), with the pattern of the text; \
             topic fields proposes one"
        }
        "time: the text has no year; set time.format" if !form.has_fields() => {
            "for syslog, add the year: go by to_timestamp('2026 ' || field, 'yyyy MMM d HH:mm:ss')"
        }
        "time: the zone's abbreviation is ambiguous or unknown; set time.time_zone" => {
            "name the sender's zone: go by convert_tz(left(field, 19), 'Asia/Kolkata', 'UTC')"
        }
        _ if form.has_fields() && reason != NO_OBJECT => return None,
        "time: outside the years 1980 to 2199; is time.unit right?" => {
            "compare an example with the unit of the time column; if 0 stands for no time, write \
             coalesce(nullif(field, 0), other_field); apply --from earliest then reads the \
             records again"
        }
        "time: further ahead of the broker's clock than time.max_ahead" => {
            "local times without a zone need convert_tz(field, 'Europe/Berlin', 'UTC'); otherwise \
             check the clock of the sender"
        }
        NO_OBJECT => {
            "read the value with from.format: text; if it is a list, add CROSS JOIN \
             UNNEST(json_query(value, '$' RETURNING ARRAY<STRING>)) AS e, and write \
             json_value(e, '$.member')"
        }
        "the value is not JSON" if has_tables => {
            "compare an example with the 'format' of CREATE TABLE: lines of text need 'csv' or \
             'raw'; apply --from earliest then reads the records again"
        }
        _ if reason.contains("needs a time") => {
            "compare the field with an example; to_timestamp(field, 'dd/MM/yyyy HH:mm:ss') reads \
             other patterns, and try_cast(field as timestamp) makes the value NULL"
        }
        _ => return None,
    })
}

const NO_OBJECT: &str = "the value is JSON, but not an object";

fn respelled(form: Form, hint: &str) -> String {
    let of_formats = match form {
        Form::Yaml | Form::SqlInYaml => &[][..],
        Form::Query => &OPTIONS,
        Form::Script | Form::Statement | Form::ScriptQuery => &TABLES,
    };
    let phrases = EXPRESSIONS.iter().chain(of_formats);
    let hint = phrases.fold(hint.to_owned(), |hint, (old, new)| hint.replace(old, new));
    let clauses = Vec::from_iter(hint.split("; ").filter(|it| is_expressible(form, it)));
    match clauses[..] {
        [] => "compare the query with an example".to_owned(),
        _ => clauses.join("; "),
    }
}

/// False if the advice names something that a query in this form lacks.
fn is_expressible(form: Form, advice: &str) -> bool {
    let names = |fields: &[&str]| fields.iter().any(|field| advice.contains(field));
    match form {
        Form::Yaml => true,
        _ if names(&OF_EXPRESSIONS) => false,
        Form::SqlInYaml => true,
        _ if names(&OF_SETTINGS) || names(&["YAML"]) => false,
        _ => form.is_job() || !names(&["apply --from", "dead-letter"]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMS: [Form; 5] = [
        Form::SqlInYaml,
        Form::Script,
        Form::Statement,
        Form::Query,
        Form::ScriptQuery,
    ];

    /// The string literals of the hints and of their reasons.
    fn literals() -> Vec<String> {
        let source = include_str!("mod.rs");
        let source = source.split("#[cfg(test)]").next().unwrap();
        let source = source.replace("\\\"", "'");
        let literals = source.split('"').skip(1).step_by(2);
        let joined = |text: &str| String::from_iter(text.split("\\\n").map(str::trim_start));
        literals.map(joined).collect()
    }

    #[test]
    fn no_hint_names_a_field_that_its_form_lacks() {
        let field = regex::Regex::new(r"\b(from|time|join|limits|pattern)\.[a-z]|_format|bad_val");
        let (field, literals) = (field.unwrap(), literals());
        assert!(literals.iter().filter(|it| field.is_match(it)).count() > 30);
        for (form, text) in FORMS
            .iter()
            .flat_map(|it| literals.iter().map(move |text| (*it, text)))
        {
            let of_reason = remedy_in(form, text);
            let of_reason = Some(of_reason).filter(|_| !text.starts_with("unnest: "));
            for hint in of_reason.into_iter().chain([respelled(form, text)]) {
                assert!(
                    form.has_fields() || !field.is_match(&hint),
                    "{form:?}: {hint}"
                );
                assert!(!hint.contains("from.unnest"), "{form:?}: {hint}");
                assert!(!hint.contains("bad_values"), "{form:?}: {hint}");
                assert!(form.is_job() || !hint.contains("apply --"), "{hint}");
                assert!(form == Form::Query || !hint.contains("--format"), "{hint}");
            }
        }
    }

    #[test]
    fn sql_has_its_own_remedy_for_the_usual_reasons() {
        for (reason, wanted) in [
            (
                "n: a.b: the path leads through an array",
                "CROSS JOIN UNNEST(list) AS e",
            ),
            ("n: needs a number, got a string", "nullif(field, '-')"),
            ("n: a: is an object, not a single value", "field.member"),
            (
                "n: FROM_UNIXTIME: the time is outside the years -9999 to 9999",
                "to_timestamp(field)",
            ),
            (
                "time: the text is not an ISO-8601 date and time",
                "to_timestamp(",
            ),
            (
                "time: the order of day, month and year is ambiguous; set time.format",
                "topic fields proposes",
            ),
            ("time: the field is missing or null", "_timestamp"),
            (NO_OBJECT, "UNNEST(json_query(value"),
        ] {
            for form in FORMS {
                let hint = remedy_in(form, reason);
                assert!(hint.contains(wanted), "{form:?}: {hint}");
            }
        }
        for (form, wanted) in [
            (Form::Query, "--format text"),
            (Form::Script, "'format' = 'raw'"),
            (Form::SqlInYaml, "from.format: text"),
        ] {
            assert!(remedy_in(form, NO_OBJECT).contains(wanted), "{form:?}");
        }
    }
}
