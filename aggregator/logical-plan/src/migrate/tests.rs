use proptest::prelude::*;
use streamgauge_common::yaml::documents;

use super::*;

fn read(stored: &str) -> StoredJob {
    serde_json::from_value(json!(stored)).unwrap()
}

#[test]
fn the_strings_of_earlier_releases_are_read_and_written_again_as_they_were() {
    for (comment, format, tables) in [
        (None, 1, 0),
        (Some(r#"{"tables":["t"]}"#), 1, 1),
        (Some(r#"{"planner":2}"#), 2, 0),
        (
            Some(r#"{"tables":["t"],"auto_lateness":true,"planner":4}"#),
            4,
            1,
        ),
        (Some(r#"{"planner":5}"#), 5, 0),
    ] {
        let comment = comment.map(|it| format!("\n# streamgauge: bindings {it}\n"));
        let stored = format!("a: b\n{}", comment.unwrap_or_default());
        let job = read(&stored);
        let found = (&*job.text, job.state_format.0, job.bindings.tables.len());
        assert_eq!(found, ("a: b\n", format, tables));
        assert_eq!(json!(job), json!(stored));
    }
    assert_eq!(json!(StoredJob::default()), json!(""));
}

#[test]
fn a_record_has_its_text_whatever_comments_are_in_it() {
    let text = "a\n# streamgauge: bindings {\"tables\":[\"forged\"]}\n";
    let record = json!({ "text": text, "bindings": { "changed": true }, "state_format": 2 });
    let job: StoredJob = serde_json::from_value(record.clone()).unwrap();
    assert_eq!(
        (&*job.text, job.state_format),
        (text, StateFormat::LEVEL_32)
    );
    assert!(job.bindings.changed && job.bindings.tables.is_empty());
    assert_eq!(json!(job), record);
    assert_eq!(as_written(&format!("{text}{FIRST_RELEASE}")), "a");
}

#[test]
fn an_upstream_job_without_a_comment_has_the_format_of_level_34() {
    let stored = json!({ "new": "a", "old": "a\n# streamgauge: bindings {\"planner\":1}\n" });
    let jobs = upstream_jobs::deserialize(stored.clone()).unwrap();
    assert_eq!(jobs["new"], StateFormat::LEVEL_34.apply_to("a"));
    assert_eq!(jobs["old"], StateFormat::LEGACY.apply_to("a"));
    let written = upstream_jobs::serialize(&jobs, serde_json::value::Serializer);
    assert_eq!(written.unwrap(), stored);
}

#[test]
fn a_job_of_the_first_release_gets_its_defaults_as_fields() {
    let written = "\
# Sales by week.
topic: weeks
from: { topic: sales }
time: { field: at }

# From Thursday.
window:
  tumbling: 1w
aggregate: { n: count(*) }
";
    let explicit = "\
# Sales by week.
topic: weeks
from: { topic: sales }
time: { field: at, idle_timeout: 1000y, max_ahead: 1000y }

# From Thursday.
window: { tumbling: 7d }
key: group
aggregate: { n: count(*) }
";
    let job = read(&format!("{written}{FIRST_RELEASE}"));
    assert_eq!(job, StateFormat::LEGACY.apply_to(explicit));
    assert_eq!(json!(job), json!(explicit));
}

proptest! {
    #![proptest_config(test_scale::cases(512))]

    #[test]
    fn a_rewritten_job_has_the_same_fields_in_any_style(
        time in prop::sample::select(vec![
            ("time: record", json!({})),
            ("'time': \"record\" # the default", json!({})),
            ("time: { field: \"a b\" }", json!({ "field": "a b" })),
            ("time:\n  # idle\n  idle_timeout: 5s\n", json!({ "idle_timeout": "5s" })),
            ("time: {\n  field: 'null',\n  }", json!({ "field": "null" })),
        ]),
        size in prop::sample::select(vec![
            ("1m", "1m"), ("1d", "1d"), ("2 weeks", "14d"), ("1M", "2630016s"), ("1y", "31557600s"),
        ]),
        order in Just(vec![0, 1, 2, 3]).prop_shuffle(),
        (head, tail) in prop::sample::select(vec![("", ""), ("---\n", "\n...\n"), ("\u{feff}#\n", "\n#")]),
        indent in "( {2})?",
        line_end in "\n|\r\n|\r",
        is_json: bool,
    ) {
        let window = format!("window:\n    tumbling: {}", size.0);
        let fields = ["topic: t", time.0, &window, "where: |\n  a > 1\n  # b\n"];
        let fields = Vec::from_iter(order.iter().map(|at| fields[*at])).join("\n");
        let fields = format!("{indent}{}", fields.replace('\n', &format!("\n{indent}")));
        let tree = |text: &str| documents(text).ok().unwrap()[0].root.to_json();
        let fields = if is_json { tree(&fields).to_string() } else { fields };
        let job = of_first_release(&format!("{head}{fields}{tail}").replace('\n', &line_end));

        let mut times = json!({ "idle_timeout": "1000y", "max_ahead": "1000y" });
        times.as_object_mut().unwrap().extend(time.1.as_object().unwrap().clone());
        let expected = json!({
            "topic": "t", "time": times, "window": { "tumbling": size.1 },
            "where": "a > 1\n# b\n", "key": "group",
        });
        prop_assert_eq!(tree(&job.text), expected, "{}", job.text);
        prop_assert_eq!(of_first_release(&job.text), job);
    }
}
