//! An expression means the same in a query, a job and an alert rule, under every planner.

use serde_json::{Map, json};
use streamgauge_catalog::check::{SourceTopic, compile_over};

use crate::cases::{Evaluation, Session, evaluations};
use crate::stored;

#[test]
fn the_cases_have_one_value_in_a_query_a_job_and_a_rule() {
    // Each place has its own keys, offsets and headers. A query finds a field in any letter case.
    let own = [
        "_key",
        "_timestamp",
        "_partition",
        "_offset",
        "_topic",
        "header(",
        "User",
    ];
    let cases = evaluations().into_iter();
    let cases = test_scale::sample(
        30,
        cases.filter(|it| !own.iter().any(|name| it.text.contains(name))),
    );
    let (mut failures, mut rules) = (Vec::new(), 0);
    for Evaluation {
        text,
        record,
        value,
    } in &cases
    {
        let sql = format!("SELECT {text} AS v FROM s");
        let expected = format!("{{\"v\":{value}}}");
        let of_rule = |is_legacy| Some(format!("{{\"v\":{}}}", in_rule(text, record, is_legacy)?));
        let found = [
            ("query", Some(in_query(&sql, record))),
            ("job", Some(in_job(text, record, false))),
            ("legacy job", Some(in_job(text, record, true))),
            ("rule", of_rule(false)),
            ("legacy rule", of_rule(true)),
        ];
        rules += usize::from(found[3].1.is_some());
        for (place, found) in found {
            if let Some(found) = found.filter(|it| *it != expected) {
                failures.push(format!("{text} is {value}, but in a {place}: {found}"));
            }
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
    assert!(rules * 2 > cases.len(), "only {rules} cases ran as rules");
}

#[test]
fn conditions_over_results_hold_in_a_query_a_job_and_a_rule() {
    let sql = "SELECT shop, count(*) AS n, sum(amount) AS total FROM s \
               GROUP BY shop, TUMBLE(_timestamp, INTERVAL '1' MINUTE)";
    let record = r#"{"shop":"ab-12","amount":120}"#;
    let result = r#"{"window_start":"1970-01-01T00:00:00.000Z","window_end":"1970-01-01T00:01:00.000Z","shop":"ab-12","n":1,"total":120}"#;
    for condition in [
        r"regexp_replace(shop, '([a-z]+)-.*', '\1') = 'ab'",
        "cardinality(ARRAY[n] || ARRAY[n]) = 2",
        "round(total, -2) = 100",
        "extract(EPOCH FROM window_end - window_start) = 60",
    ] {
        let filtered = format!("{sql} HAVING {condition}");
        assert!(in_query(&filtered, record).contains("ab-12"), "{condition}");
        let mut session = Session::default();
        assert_eq!(session.execute("sql", &filtered), "");
        assert!(
            session.execute("run", record).contains("ab-12"),
            "{condition}"
        );

        session.execute("sql", sql);
        let rules = format!("rules: [{{ alert: A, expr: {} }}]", json!(condition));
        assert_eq!(session.execute("rules", &rules), "", "{condition}");
        session.execute("send", &format!("t 59999 {result}"));
        let changes = session.execute("advance", "60000");
        assert!(
            changes.contains(r#""state":"firing""#),
            "{condition}: {changes}"
        );
    }
}

fn first_line(output: &str) -> String {
    output.lines().next().unwrap_or_default().to_owned()
}

fn in_query(sql: &str, record: &str) -> String {
    let mut session = Session::default();
    session.execute("topic", &format!("s {record}"));
    first_line(&session.execute_expanded("query", sql.to_owned()))
}

fn in_job(text: &str, record: &str, is_legacy: bool) -> String {
    let mut session = Session::default();
    session.has_legacy_planner = is_legacy;
    let job = format!("from: {{ topic: s }}\nselect: {{ v: {} }}", json!(text));
    let errors = session.execute_expanded("job", job);
    match errors.is_empty() {
        true => first_line(&session.execute("run", record)),
        false => errors,
    }
}

/// The value over a result with the record's single values. `None` if it reads any other field.
fn in_rule(text: &str, record: &str, is_legacy: bool) -> Option<String> {
    let fields: Map<String, _> = serde_json::from_str(record).unwrap_or_default();
    let is_column = |name: &str| {
        name.starts_with(char::is_lowercase) && name.chars().all(char::is_alphanumeric)
    };
    let columns = fields
        .iter()
        .filter(|(name, it)| is_column(name) && !it.is_array() && !it.is_object());
    let columns =
        String::from_iter(columns.map(|(name, _)| format!("  \"{name}\": max(`{name}`)\n")));
    let source = format!(
        "topic: s\nfrom: {{ topic: r }}\ntime: record\nwindow: {{ tumbling: 1m }}\n\
         aggregate:\n  records: count(*)\n{columns}"
    );
    let mut rules =
        "topic: t\nfrom: { topic: s }\nrules: [{ alert: A, expr: records > 0 }]".to_owned();
    if is_legacy {
        rules = stored::marked(&rules);
    }
    let plan = compile_over("t", stored::job(&rules), |_| SourceTopic::of(Some(&source))).unwrap();
    let columns = &plan.rules.as_ref().unwrap().columns;
    let is_about_fields = |reason: &str| {
        ["has no column", "have no members", "is not a result column"]
            .iter()
            .any(|it| reason.contains(it))
    };
    let expression = match columns.compile(text) {
        Ok((expression, _)) => expression,
        Err(error) if is_about_fields(&error.reason) => return None,
        Err(error) => return Some(error.reason),
    };
    let row = columns.decode(record)?;
    let value = expression.evaluate(&row);
    Some(value.map_or_else(|error| error.to_string(), |it| it.to_json()))
}
