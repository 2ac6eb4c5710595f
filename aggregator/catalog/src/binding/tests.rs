use streamgauge_logical_plan::declaration::StateFormat;

use super::*;
use crate::check::{compile, parse};

const MINUTES: &str = "topic: minutes\nfrom: { topic: sales }\ntime: record\ngroup_by: [shop]\n\
                       window: { tumbling: 1m }\naggregate: { n: count(*) }\n";
const TOTALS: &str =
    "topic: totals\nfrom: { topic: sales }\ngroup_by: [shop]\naggregate: { n: count(*) }\n";
const TOPICS: [&str; 8] = [
    "sales-top",
    "sales-us",
    "sales-eu",
    "sales",
    "minutes",
    "totals",
    "__audit",
    "out",
];

fn find(topic: &str) -> SourceTopic {
    match topic {
        "minutes" => SourceTopic::of(Some(MINUTES)),
        "totals" => SourceTopic::of(Some(TOTALS)),
        "sales-top" => {
            SourceTopic::of(Some("topic: sales-top\nfrom: { topic: out }\nwhere: a = 1"))
        }
        _ => SourceTopic::Plain,
    }
}

fn bound(fields: &str) -> Result<StoredJob, String> {
    bind(
        &format!("topic: out\n{fields}").into(),
        TOPICS.into_iter(),
        &find,
    )
}

#[test]
fn a_source_is_bound_if_its_records_replace_each_other_and_the_job_can_take_that() {
    let join = "join: [{ topic: minutes, on: sales.shop = minutes.shop, within: 1m }]";
    let hours = "time: record\nwindow: { tumbling: 1h }\naggregate: { n: sum(n) }";
    let (none, table, results) = (
        "{}",
        r#"{"tables":["totals"]}"#,
        r#"{"results":["minutes"],"windows":["minutes"]}"#,
    );
    for (fields, expected) in [
        ("from: { topic: totals }\naggregate: { n: sum(n) }", table),
        ("from: { topic: totals }\nwhere: n > 1", table),
        (
            "sql: SELECT n, COUNT(*) AS shops FROM totals GROUP BY n",
            table,
        ),
        (
            "from: { topic: totals, changelog: append }\nwhere: n > 1",
            none,
        ),
        (
            "from: { topic: totals, changelog: upsert }\nwhere: n > 1",
            none,
        ),
        (
            "from: { topic: sales }\njoin: [{ table: totals, on: sales.shop = totals.shop }]",
            none,
        ),
        (
            "from: { topic: minutes }\naggregate: { n: sum(n) }",
            results,
        ),
        (
            &format!("from: {{ topic: sales }}\ntime: record\n{join}"),
            results,
        ),
        (&format!("from: {{ topic: minutes }}\n{hours}"), none),
        (
            "sql: SELECT n FROM (SELECT * FROM minutes) WHERE n > 1",
            none,
        ),
        ("from: { topic: minutes }\ndistinct: { by: [shop] }", none),
        (
            &format!(
                "from: {{ topic: sales }}\ntime: record\n{join}\nselect: [n: minutes.n]\nkey: [n]"
            ),
            none,
        ),
    ] {
        let text = bound(fields).unwrap();
        assert!(parse(&text).is_ok(), "{text:?}");
        let bindings = serde_json::json!(text.bindings).to_string();
        assert_eq!(bindings, expected, "{fields}");
        assert_eq!(*text.text, format!("topic: out\n{fields}"));
    }
}

#[test]
fn a_query_that_cannot_take_the_rows_of_a_table_back_is_refused() {
    for fields in [
        "from: { topic: totals }\ndistinct: { by: [shop] }",
        "from: { topic: [totals, sales] }\nwhere: n > 1",
        "sql: SELECT LEAD(n) OVER (PARTITION BY shop ORDER BY t) AS m FROM totals",
    ] {
        let error = bound(fields).unwrap_err();
        assert!(error.contains("write changelog: append"), "{error}");
    }
}

#[test]
fn a_pattern_matches_whole_names_but_no_internal_topic_and_no_output() {
    let topics = |fields: &str| {
        let job = parse(&bound(fields)?).unwrap();
        Ok::<_, String>(Vec::from_iter(job.sources().map(|it| it.topic.clone())).join(" "))
    };
    let of = |pattern: &str| {
        topics(&format!(
            "from: {{ topic_pattern: '{pattern}' }}\nwhere: a = 1"
        ))
    };
    assert_eq!(of("sales-.*").unwrap(), "sales-eu sales-us");
    assert_eq!(of("sales|.*audit|out").unwrap(), "sales");
    let waiting = bound("from: { topic_pattern: ales }\nwhere: a = 1").unwrap();
    assert!(unmatched_pattern(&waiting).unwrap().contains("'ales'"));
    let script = "sql: |\n  CREATE TABLE s (a INT) WITH ('connector' = 'kafka', \
                  'topic-pattern' = 'sales-.*');\n  SELECT a FROM s";
    assert_eq!(topics(script).unwrap(), "sales-eu sales-us");
    let invalid = parse("topic: out\nfrom: { topic_pattern: 'a)|(b' }\nwhere: a = 1");
    assert!(invalid.unwrap_err().to_string().contains("2:"));
}

fn discovered(text: &StoredJob, topics: &[&str]) -> StoredJob {
    let topics = Vec::from_iter(topics.iter().map(|topic| topic.to_string()));
    discover(&parse(text).unwrap(), &topics, &find).unwrap()
}

#[test]
fn discovered_topics_are_the_last_inputs_and_keep_the_state() {
    let script = "sql: |\n  \
        CREATE TABLE s (a INT) WITH ('connector' = 'kafka', 'topic-pattern' = 'sales-.*');\n  \
        CREATE TABLE t (a INT) WITH ('connector' = 'kafka', 'topic-pattern' = 'sales|t.');\n  \
        SELECT s.a FROM s JOIN t ON s.a = t.a";
    let first = bound(script).unwrap();
    let second = discovered(&first, &["t1", "other", "sales-eu"]);
    let third = discovered(&second, &["sales-at", "t1"]);
    assert!(parts_for_new_version("out", &first, &third, 1).is_empty());
    let inputs = ["sales-eu", "sales-us", "sales", "t1", "sales-at"];
    assert_eq!(compile("out", &third).unwrap().source_topics(), inputs);
    let job = parse(&third).unwrap();
    assert!(job.sources().map(|source| &source.topic).eq(inputs));
    let described = format!("topic: out\ndescription: d\n{script}");
    let kept = with_bindings_of("out", &third, &described, 1).unwrap();
    assert_eq!(kept.bindings, third.bindings);
}

#[test]
fn the_first_match_of_a_pattern_may_be_a_table() {
    let text = "topic: out\nfrom: { topic_pattern: 'tot.*' }\naggregate: { n: sum(n) }";
    let waiting = bind(&text.into(), [].into_iter(), &find).unwrap();
    let text = discovered(&waiting, &["totals"]);
    assert_eq!(unmatched_pattern(&text), None);
    assert!(compile("out", &text).unwrap().reads_as_table("totals"));
}

#[test]
fn a_topic_that_a_running_job_cannot_add_gives_a_warning() {
    let names = Vec::from_iter((0..INPUTS_MAX).map(|number| format!("sales{number}")));
    let many = Vec::from_iter(names.iter().map(String::as_str));
    for (from, topics, inputs, reason) in [
        ("'sales|totals'", &["totals"][..], 1, "job reset"),
        ("'sales.?', changelog: upsert", &["sales1"], 1, "job reset"),
        ("'sales[0-9]*'", &many, INPUTS_MAX, "at most 64"),
    ] {
        let text = format!("topic: out\nfrom: {{ topic_pattern: {from} }}\nwhere: a = 1");
        let text = bind(&text.as_str().into(), ["sales"].into_iter(), &find).unwrap();
        let job = parse(discovered(&text, topics)).unwrap();
        assert_eq!(job.sources().count(), inputs, "{from}");
        let warning = pattern_warnings(&job, topics.iter().copied(), &find).concat();
        assert!(
            warning.contains("(1)") && warning.contains(reason),
            "{warning}"
        );
    }
}

#[test]
fn a_job_keeps_its_bindings_as_long_as_its_state() {
    let fields = "from: { topic_pattern: 'sales-.*' }\nwhere: a = 1\n";
    let old = bound(fields).unwrap();
    let kept = |new: &str| with_bindings_of("out", &old, &format!("topic: out\n{new}"), 1);
    let described = kept(&format!("{fields}description: d")).unwrap();
    assert_eq!(described.bindings, old.bindings);
    assert_eq!(kept(&fields.replace("= 1", "= 2")), None);
    assert_eq!(kept(&fields.replace(".*", ".+")), None);
}

#[test]
fn a_job_that_keeps_its_state_keeps_its_state_format() {
    let old = StateFormat::LEGACY.apply_to(format!("{MINUTES}key: window\n"));
    let new = StateFormat::LEGACY.apply_to(MINUTES);
    assert_eq!(with_bindings_of("minutes", &old, MINUTES, 1), Some(new));
}

#[test]
fn a_job_that_adds_up_the_records_of_a_table_is_found() {
    let appended = |job: &StoredJob| appended_table(&compile("out", job).unwrap(), job, &find);
    let fields = "from: { topic: totals }\nwhere: n > 1";
    assert_eq!(
        appended(&format!("topic: out\n{fields}").into()).unwrap(),
        "totals"
    );
    assert_eq!(appended(&bound(fields).unwrap()), None);
    let declared = "topic: out\nfrom: { topic: totals, changelog: append }\nwhere: n > 1";
    assert_eq!(appended(&declared.into()), None);
    let pattern = "topic: out\nfrom: { topic_pattern: 'sales|totals' }\nwhere: n > 1";
    let job = parse(bind(&pattern.into(), ["sales"].into_iter(), &find).unwrap()).unwrap();
    let was_plain = discover(&job, &["totals".to_owned()], &|_| SourceTopic::Plain).unwrap();
    assert_eq!(appended(&was_plain).unwrap(), "totals");
}

#[test]
fn bindings_count_after_the_end_of_the_document() {
    let text = bound("from: { topic: totals }\naggregate: { n: count(*) }\n---\n").unwrap();
    assert!(compile("out", &text).unwrap().reads_as_table("totals"));
}

#[test]
fn changes_that_the_state_or_a_replay_would_not_survive_need_a_new_version() {
    let join = "topic: out\nsql: SELECT a.* FROM l a JOIN r b ON a.k = b.k\n";
    let table = "topic: out\nfrom: { topic: l }\naggregate: { n: count(*) }\n";
    let of_two = table.replace(": l", ": [l, r]");
    for (old, new) in [
        (join, join.replace("a.*", "b.*")),
        (table, format!("{table}emit: {{ every: 1s }}")),
        (&of_two, format!("{of_two}emit: {{ every: 1s }}")),
    ] {
        assert!(
            !parts_for_new_version("out", &old.into(), &new.as_str().into(), 1).is_empty(),
            "{new}"
        );
    }
    let looks_up = |table: &str| {
        let sql = format!(
            "SELECT e.id FROM e JOIN {table} FOR SYSTEM_TIME AS OF PROCTIME() AS v ON e.k = v.k"
        );
        let text = format!(
            "topic: out\nsql: WITH sums AS (SELECT k, SUM(x) AS s FROM p GROUP BY k), \
            last AS (SELECT k FROM p) {sql}"
        );
        compile("out", &text).unwrap().has_unbounded_state()
    };
    assert_eq!([looks_up("sums"), looks_up("last")], [true, false]);
}
