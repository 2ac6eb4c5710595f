use super::*;
use crate::formats::decode::{Projection, RecordInput, Row};
use crate::windowing::accumulator::AggregateFunction;

const JSON: &[u8] = br#"{"user":"u1","session_user":{"id":7,"tags":["a"]},"status":"paid","amount":12.50,"n":5,"none":null,"ok":true,"customer":{"country":"DE"},"items":[{"p":1.5},{"p":2}],"_key":"inner"}"#;

fn evaluated(text: &str) -> Result<String, String> {
    let mut projection = Projection::default();
    let expression = compile(text, &mut projection)
        .map_err(|error| format!("{}:{}: {error}", error.line, error.column))?;
    let mut row = Row::new();
    row.topic = "orders".to_string();
    row.headers = vec![("trace", Some(b"a")), ("trace", Some(b"b"))];
    let record = RecordInput {
        partition: 3,
        offset: 9,
        timestamp: 1000,
        key: Some(b"k1"),
        value: Some(JSON),
    };
    projection.decode(record, &mut row).unwrap();
    expression
        .evaluate(&row)
        .map(|value| value.to_json())
        .map_err(|error| error.to_string())
}

fn all(cases: &[(&str, &str)]) {
    for (text, wanted) in cases {
        assert_eq!(evaluated(text).as_deref(), Ok(*wanted), "{text}");
    }
}

#[test]
fn names_reach_fields_and_the_records_own_columns() {
    all(&[
        ("status", "\"paid\""),
        ("customer.country", "\"DE\""),
        ("items[2].p", "2"),
        ("customer['country']", "\"DE\""),
        ("_key", "\"k1\""),
        ("\"_key\"", "\"inner\""),
        ("_timestamp + _partition + _offset", "1012"),
        ("_topic", "\"orders\""),
        ("user", "\"u1\""),
        ("session_user.id", "7"),
        ("session_user.tags[1]", "\"a\""),
        ("session_user['id']", "7"),
        ("upper(User) IS NULL AND \"current_date\" IS NULL", "true"),
        ("header('trace')", "\"b\""),
        ("header('nothing')", "null"),
    ]);
}

#[test]
fn logic_has_three_values() {
    all(&[
        ("status = 'paid' AND amount > 10", "true"),
        ("none = 1", "null"),
        ("none = 1 AND false", "false"),
        ("none = 1 OR ok", "true"),
        ("NOT (none = 1)", "null"),
        ("n IN (1, NULL)", "null"),
        ("n IN (5, NULL)", "true"),
        ("n NOT IN (1, 2)", "true"),
        (
            "none IS NULL AND missing IS NULL AND customer IS NOT NULL",
            "true",
        ),
        ("none IS DISTINCT FROM n", "true"),
        ("(none = 1) IS NOT TRUE", "true"),
        ("n BETWEEN 5 AND 6", "true"),
        ("n NOT BETWEEN 5 AND 6", "false"),
    ]);
}

#[test]
fn arithmetic_is_exact_and_checked() {
    all(&[
        ("0.1 + 0.2", "0.3"),
        ("5 / 2", "2.5"),
        ("7 % 3", "1"),
        ("-amount * 2", "-25"),
        ("9223372036854775807 + 1", "9223372036854775808"),
        ("none + 1", "null"),
        ("CAST(19.99 AS DOUBLE) = 19.99", "true"),
        ("CAST(amount AS DOUBLE) / 3", "4.166666666666667"),
    ]);
    assert_eq!(evaluated("n / 0").unwrap_err(), "/: division by zero");
    assert!(
        evaluated("99999999999999999999999999999999999999 * 10")
            .unwrap_err()
            .contains("38 digits")
    );
}

#[test]
fn functions_and_case_do_what_sql_says() {
    all(&[
        ("upper(status) || '-' || n", "\"PAID-5\""),
        ("substring(status, 2, 2)", "\"ai\""),
        ("SUBSTRING(status FROM 0 FOR 2)", "\"p\""),
        ("coalesce(none, missing, n)", "5"),
        ("nullif(n, 5)", "null"),
        ("round(12.345, 2)", "12.35"),
        ("floor(-1.5) + ceil(1.2) + abs(-1)", "1"),
        ("length('héé')", "3"),
        ("CASE WHEN n > 3 THEN 'big' ELSE 'small' END", "\"big\""),
        ("CASE n WHEN 4 THEN 1 END", "null"),
        (
            "CAST('12' AS BIGINT) + CAST(amount AS DECIMAL(10, 0))",
            "25",
        ),
        ("TRY_CAST('x' AS BIGINT)", "null"),
        ("greatest(1, n, 2)", "5"),
        ("status LIKE 'p%d'", "true"),
        ("status NOT LIKE '_a__'", "false"),
        ("'50%' LIKE '50!%' ESCAPE '!'", "true"),
        ("'aaab' LIKE '%a%ab'", "true"),
        ("'abc' LIKE '%abcd%'", "false"),
    ]);
}

#[test]
fn wrong_types_at_run_time_name_the_field_and_the_reason() {
    for (text, reason) in [
        (
            "status > 5",
            "comparison: cannot compare a string with a number",
        ),
        (
            "customer = 'x'",
            "customer: is an object, not a single value",
        ),
        ("items.p", "items.p: the path leads through an array"),
        (
            "cardinality(n)",
            "CARDINALITY: needs an array, got a number",
        ),
        (
            "'1,5' || '' > 1",
            "comparison: cannot compare a string of digits with a comma with a number",
        ),
        ("n AND true", "n: needs a boolean, got a number"),
        ("lower(n)", "LOWER: needs a string, got a number"),
    ] {
        assert_eq!(evaluated(text).unwrap_err(), reason, "{text}");
    }
}

#[test]
fn mistakes_are_found_before_any_record_and_have_a_place() {
    for (text, part) in [
        ("status =", "not an SQL expression"),
        ("status = 'a' extra", "unexpected 'extra'"),
        ("'a' = 1", "cannot compare"),
        (
            "n = 1 AND lowr(status) = 'a'",
            "1:11: unknown function 'lowr'",
        ),
        ("items[0]", "count from 1"),
        ("sum(n)", "aggregate function 'sum'"),
        ("(SELECT 1)", "not supported"),
        ("1 + 'a'", "needs a number"),
        ("CAST(n AS DATE)", "cannot cast"),
        (
            "n = 1 AND current_date > 'a'",
            "current_date is not supported",
        ),
        ("CURRENT_TIMESTAMP", "CURRENT_TIMESTAMP is not supported"),
        ("CURRENT_TIME", "not supported"),
        ("current_time.x", "current_time is not supported"),
        ("LocalTime", "not supported"),
        ("LOCALTIMESTAMP", "not supported"),
    ] {
        let error = evaluated(text).unwrap_err();
        assert!(error.contains(part), "{text}: {error}");
    }
    assert!(compile(&"(".repeat(3000), &mut Projection::default()).is_err());
    assert!(
        compile(
            &format!("a{}", " OR a".repeat(700)),
            &mut Projection::default()
        )
        .is_err()
    );
}

#[test]
fn nested_comparisons_take_no_longer_than_others() {
    // If a level compiled or evaluated its operand twice, this would take years.
    for (levels, start, end) in [
        (45, "", " BETWEEN ok AND true"),
        (35, "CASE ", " WHEN true THEN true WHEN false THEN ok END"),
    ] {
        let text = format!("{}ok{}", start.repeat(levels), end.repeat(levels));
        assert_eq!(evaluated(&text).as_deref(), Ok("true"), "{text}");
    }
    all(&[
        ("none BETWEEN 1 AND 2", "null"),
        ("n BETWEEN none AND 4", "false"),
        ("n NOT BETWEEN none AND 4", "true"),
        ("n BETWEEN 6 AND none", "false"),
        ("n BETWEEN 5 AND none", "null"),
        ("CASE none WHEN none THEN 1 ELSE 2 END", "2"),
    ]);
}

#[test]
fn aggregates_take_one_argument_and_may_filter() {
    let mut projection = Projection::default();
    let call = compile_aggregate("COUNT(*)", &mut projection).unwrap();
    assert!(call.function == AggregateFunction::Count && call.argument.is_none());
    let call =
        compile_aggregate("sum(amount) FILTER (WHERE status = 'x')", &mut projection).unwrap();
    let mut row = Row::new();
    projection
        .decode(
            RecordInput {
                value: Some(JSON),
                ..RecordInput::default()
            },
            &mut row,
        )
        .unwrap();
    assert!(call.argument.unwrap().evaluate(&row).unwrap().is_null());
    for (text, is_counted) in [
        ("count(customer)", true),
        ("count(customer) FILTER (WHERE ok)", true),
        ("count(customer) FILTER (WHERE NOT ok)", false),
        ("count(items) FILTER (WHERE ok)", true),
        ("count(none) FILTER (WHERE ok)", false),
        ("count(CASE WHEN none = 1 THEN n ELSE items END)", true),
    ] {
        let mut projection = Projection::default();
        let call = compile_aggregate(text, &mut projection).unwrap();
        let record = RecordInput {
            value: Some(JSON),
            ..RecordInput::default()
        };
        let mut row = Row::new();
        projection.decode(record, &mut row).unwrap();
        let counted = call.argument.unwrap().is_present(&row);
        assert_eq!(counted, Ok(is_counted), "{text}");
    }
    let call = compile_aggregate("count(distinct n)", &mut projection).unwrap();
    assert_eq!(call.function, AggregateFunction::CountDistinct);
    let call = compile_aggregate("min_by(n, amount) filter (where ok)", &mut projection).unwrap();
    assert!(call.function == AggregateFunction::MinBy && call.by.is_some());
    for text in [
        "sum(*)",
        "sum()",
        "sum(a, b)",
        "sum('x')",
        "sum(DISTINCT a)",
        "count(DISTINCT a, b)",
        "count(DISTINCT *)",
        "stddev_pop('x')",
        "amount",
        "sum(a) OVER ()",
        "sum(a) + 1",
    ] {
        assert!(compile_aggregate(text, &mut projection).is_err(), "{text}");
    }
}

#[test]
fn mistakes_in_aggregates_name_the_parameter() {
    for (text, wanted) in [
        (
            "top_k(a, 0)",
            "1:10: k must be a whole number from 1 to 1000, but is '0'",
        ),
        ("top_k(a, n)", "k must be a whole number"),
        ("top_k(a)", "top_k is written top_k(x, k)"),
        (
            "array_agg(a, 10001)",
            "limit must be a whole number from 1 to 10000",
        ),
        ("array_agg(a)", "array_agg is written array_agg(x, limit)"),
        ("percentile(a, 99)", "p must be a number from 0 to 1"),
        ("approx_percentile(a, -1)", "p must be a number from 0 to 1"),
        ("median('x')", "median needs a number"),
        ("min_by(a)", "min_by is written min_by(x, y)"),
        (
            "approx_top(a, 3)",
            "unknown aggregate function 'approx_top'",
        ),
    ] {
        let error = compile_aggregate(text, &mut Projection::default()).unwrap_err();
        let found = format!("{}:{}: {error}", error.line, error.column);
        assert!(found.contains(wanted), "{text}: {found}");
    }
}

#[test]
fn functions_over_doubles() {
    all(&[
        ("sqrt(6.25) + power(2, n)", "34.5"),
        ("ln(2)", "0.6931471805599453"),
        ("round(exp(2), 6)", "7.389056"),
        ("sin(radians(30))", "0.49999999999999994"),
        ("cos(radians(180))", "-1"),
        ("acos(-1) - asin(1) - atan2(1, 0)", "0"),
        ("sqrt(-1)", "\"NaN\""),
        ("power(none, 2)", "null"),
        (
            "round(geo_distance(37.4439, -122.1663, 51.5257, -0.1122))",
            "8635",
        ),
        ("round(geo_distance(0, 179.5, 0, -179.5))", "111"),
    ]);
}

#[test]
fn texts_are_searched_and_split() {
    all(&[
        ("replace('ababab', 'abab', 'z')", "\"zab\""),
        ("split_index('http://a/b', '/', 2)", "\"a\""),
        ("split_index('http://a/b', '/', 1)", "\"\""),
        ("split_index('a/b', '/', 2)", "null"),
        ("split_index('a/b', '/', -1)", "null"),
        ("split_index('', '/', 0)", "null"),
        ("regexp_extract('a=1&b=22', '(&|^)b=([^&]*)', 2)", "\"22\""),
        (r"regexp_extract('a=1', '=(\d)')", "\"=1\""),
        ("regexp_extract('a', 'a', 1)", "null"),
        ("regexp_extract(none, 'a')", "null"),
    ]);
}

#[test]
fn times_are_text_or_milliseconds() {
    let parts = "year quarter month week dayofyear dayofmonth dayofweek hour minute second";
    for time in ["'2027-01-03T05:06:07.089+01:00'", "1798949167089"] {
        let parts = parts
            .split(' ')
            .map(|part| evaluated(&format!("{part}({time})")).unwrap());
        assert_eq!(
            parts.collect::<Vec<_>>().join(" "),
            "2027 1 1 53 3 3 1 4 6 7"
        );
        let formatted = format!("date_format({time}, 'yyyy-MM-dd''T''HH:mm:ss.SSS d/M/yy')");
        all(&[(&formatted, "\"2027-01-03T04:06:07.089 3/1/27\"")]);
    }
    all(&[
        ("timestampdiff(SECOND, _timestamp, 3999)", "2"),
        ("timestampdiff(second, 3999, _timestamp)", "-2"),
        ("timestampdiff(DAY, 0, '1970-01-03 12:00:00')", "2"),
        ("timestampdiff(MONTH, '2027-01-31', '2027-02-28')", "1"),
        ("timestampdiff(YEAR, '2027-01-30', '2025-01-31')", "-1"),
    ]);
}

#[test]
fn functions_say_what_is_wrong_with_their_arguments() {
    let grown = (0..7).fold("'a'".to_owned(), |inner, _| {
        format!("replace({inner}, 'a', 'aaaaaaaaaa')")
    });
    for (text, wanted) in [
        (
            "geo_distance(120, 0, 0, 0)",
            "GEO_DISTANCE: needs latitudes",
        ),
        ("power(2, 'x')", "needs a number"),
        ("hour(status)", "HOUR: needs a time"),
        ("timestampdiff(AGE, 0, 1)", "1:15: the unit must be"),
        ("date_format(0, 'MMM')", "'MMM' is not supported"),
        ("date_format(0, status)", "must be a string literal"),
        ("regexp_extract(status, '(')", "unclosed group"),
        (&grown, "longer than 1 MiB"),
    ] {
        let found = evaluated(text).unwrap_err();
        assert!(found.contains(wanted), "{text}: {found}");
    }
}

#[test]
fn texts_are_numbers_where_only_a_number_makes_sense() {
    all(&[
        ("'5' + 1", "6"),
        ("-' .5 '", "-0.5"),
        ("+'5.'", "5"),
        ("abs('-1E3') + sqrt('4')", "1002"),
        (
            "n = '5.0' AND n IN ('4', '5') AND '7' BETWEEN n AND 10",
            "true",
        ),
        ("'10' < '9'", "true"),
        ("greatest('10', n)", "10"),
        ("regexp_extract('took 12 ms', '[0-9]+') * 2", "24"),
        ("CAST('+.5' AS DECIMAL) + CAST('1e-45' AS BIGINT)", "0.5"),
        ("1e308 > 6.02e40", "true"),
        ("TRY_CAST(items AS BIGINT)", "null"),
    ]);
}

#[test]
fn times_are_compared_as_instants() {
    all(&[
        (
            "'2026-03-02T11:00:00+01:00' = '2026-03-02 10:00:00'",
            "true",
        ),
        ("'02/Mar/2026:10:00:01 +0000' > '2026-03-02'", "true"),
        ("'Mon, 02 Mar 2026 10:00:00 GMT' < '2026/03/03'", "true"),
        (
            "'2026-03-02 10:00:00.0002' > '2026-03-02T10:00:00.0001Z'",
            "true",
        ),
        ("'2026-03-02 is no time' > '2026-03-02T10:00:00Z'", "false"),
        (
            "DATE '2026-03-02' = TIMESTAMP '2026-03-02 00:00:00'",
            "true",
        ),
        ("'20260302T100000Z' = 'March 2, 2026 10:00:00 AM'", "true"),
        ("'[02/Mar/2026:10:00:01 +0000]' < '2026-03-03'", "true"),
        ("hour('1772445600000')", "10"),
        ("hour(TIMESTAMP '2026-03-02 10:00:00')", "10"),
        (
            "TIMESTAMP '2026-03-02 10:00:00'",
            "\"2026-03-02T10:00:00.000Z\"",
        ),
    ]);
    let seconds = evaluated("1772445600 > TIMESTAMP '2026-03-02 10:00:00'");
    assert!(seconds.unwrap_err().contains("a number with a timestamp"));
    assert!(
        evaluated("TIMESTAMP 'noon'")
            .unwrap_err()
            .contains("no time")
    );
}

#[test]
fn functions_for_logs_and_json() {
    all(&[
        ("'ÄRGER 5%' ILIKE 'är_er%!%' ESCAPE '!'", "true"),
        ("status NOT ILIKE 'PAID'", "false"),
        ("regexp_like(status, '(?i)AI')", "true"),
        ("if(none, 1, 2) + if(ok, 10, 1 / 0)", "12"),
        ("cardinality(items) + cardinality(customer)", "3"),
        ("cardinality(none)", "null"),
        ("json_value(items, 'lax $[0].p')", "\"1.5\""),
        ("json_value(items, '$[1].p' RETURNING INTEGER)", "2"),
        (r#"json_value('{"a.b":"x\n"}', '$[''a.b'']')"#, r#""x\n""#),
        (r#"json_value('{"a":[]}', '$.a')"#, "null"),
        ("json_value(status, 'strict $.a')", "null"),
        ("json_query(session_user, '$.tags')", r#""[\"a\"]""#),
        (
            "json_query(session_user, '$.tags' RETURNING ARRAY<STRING>)",
            r#"["a"]"#,
        ),
        ("json_query(session_user, '$.id')", "null"),
        ("cardinality(json_query(session_user, '$.tags'))", "1"),
    ]);
    for (text, wanted) in [
        ("json_value(status, 'a')", "begins with $"),
        ("json_value(status, '$.a[*]')", "cannot be read at '[*]'"),
        ("json_query(status, '$' RETURNING INT)", "returns STRING"),
        ("cardinality(items) > 0 AND items = 'x'", "is an array"),
    ] {
        let found = evaluated(text).unwrap_err();
        assert!(found.contains(wanted), "{text}: {found}");
    }
}

#[test]
fn bad_values_become_null_at_the_smallest_part_and_are_counted() {
    for (text, wanted, count) in [
        ("coalesce(status + 1, n)", "5", 1),
        ("status > 1 OR ok", "true", 1),
        (
            "CAST(status AS DOUBLE) IS NULL AND items.p IS NULL",
            "true",
            2,
        ),
        ("upper(customer)", "null", 1),
        ("TRY_CAST(status AS DOUBLE)", "null", 0),
    ] {
        let mut projection = Projection::default();
        let expression = compile(text, &mut projection).unwrap();
        let mut row = Row::new();
        row.bad_values_are_null = true;
        let record = RecordInput {
            value: Some(JSON),
            ..RecordInput::default()
        };
        projection.decode(record, &mut row).unwrap();
        let found = expression.evaluate(&row).unwrap().to_json();
        assert_eq!((&*found, row.bad_values.get()), (wanted, count), "{text}");
    }
}

#[test]
fn what_older_brokers_refuse_needs_level_31() {
    for (text, is_new) in [
        ("a + 1 > hour(b) AND c LIKE 'x' AND d > '2026-03-02'", false),
        ("a ILIKE 'x'", true),
        ("if(a, 1, 2)", true),
        ("regexp_like(a, 'x')", true),
        ("json_value(a, '$')", true),
        ("json_query(a, '$')", true),
        ("cardinality(a)", true),
        ("a > TIMESTAMP '2026-03-02 10:00:00'", true),
        ("a > 1e308", true),
        ("trim(a) > 1", true),
        ("trim(a) * 2", true),
    ] {
        let mut projection = Projection::default();
        let expression = compile(text, &mut projection).unwrap();
        assert_eq!(expression.needs_level_31(), is_new, "{text}");
        assert_eq!(projection.needs_level_31(), is_new, "{text}");
    }
    let mut projection = Projection::default();
    compile_aggregate("count_if(a)", &mut projection).unwrap();
    assert!(projection.needs_level_31());
}

#[test]
fn the_page_for_users_has_every_function() {
    let page = include_str!("../../../../docs/reference/functions.md");
    for name in Function::names() {
        assert!(page.contains(&format!("`{name}(")), "{name}");
    }
}
