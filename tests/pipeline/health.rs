//! A job that sees nothing never looks healthy: in `apply`, `job test`, `job describe`, `job list`,
//! `alert test` and the metrics.

use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::http;
use streamgauge_tests::process::{Finished, poll, run_with_input};

pub(super) const TIME_MAX: Duration = Duration::from_secs(60);
pub(super) const APPLY: [&str; 3] = ["apply", "-f", "-"];
const TEST: [&str; 4] = ["job", "test", "-f", "-"];
const LIST: [&str; 2] = ["job", "list"];

pub(super) struct User {
    pub broker: Broker,
}

impl User {
    pub fn of_new_broker(name: &str) -> Option<User> {
        (!only_streamgauge("aggregations")).then(|| User {
            broker: Broker::start(name),
        })
    }

    pub fn run(&self, arguments: &[&str], input: &str) -> Finished {
        let mut command = streamgauge();
        command
            .args(arguments)
            .args(["--bootstrap-server", &self.broker.bootstrap()]);
        let finished = run_with_input(command, input.as_bytes(), TIME_MAX);
        let stderr = &finished.stderr;
        assert!(finished.status.success(), "{arguments:?}: {stderr}");
        finished
    }

    pub fn create(&self, topic: &str, records: &str) {
        self.run(&["topic", "create", topic, "--partitions", "1"], "");
        self.run(&["produce", topic], records);
    }

    /// Runs a command until what it says on stdout and stderr is as wanted.
    pub fn until(
        &self,
        arguments: &[&str],
        input: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> String {
        let mut said = String::new();
        let found = poll(TIME_MAX, || {
            let finished = self.run(arguments, input);
            said = finished.stdout + &finished.stderr;
            is_wanted(&said).then_some(())
        });
        assert!(found.is_some(), "{arguments:?} ends with:\n{said}");
        said
    }

    pub fn until_said(&self, arguments: &[&str], part: &str) -> String {
        self.until(arguments, "", |said| said.contains(part))
    }

    fn assert_metric(&self, line: &str) {
        let metrics = http::get(self.broker.http_address(), "/metrics", &[]).body;
        let of_jobs = metrics
            .lines()
            .filter(|it| it.starts_with("streamgauge_job"));
        let of_jobs: Vec<&str> = of_jobs.collect();
        assert!(of_jobs.contains(&line), "{line} in {of_jobs:#?}");
    }
}

/// A job over the topic `NAME-in`.
pub(super) fn job(name: &str, body: &str) -> String {
    format!(
        "topic: {name}\nfrom: {{ topic: {name}-in }}\ntime: {{ field: t, idle_timeout: 100ms }}\n\
         window: {{ tumbling: 1m }}\n{body}\n"
    )
}

/// A record with these members at a minute of one day.
pub(super) fn record(minute: u32, members: &str) -> String {
    format!("{{\"t\":\"2026-01-01T12:{minute:02}:01Z\",{members}}}\n")
}

#[test]
fn every_command_names_what_the_job_does_not_see() {
    let Some(user) = User::of_new_broker("health-warnings") else {
        return;
    };
    let count = "aggregate: { n: count(*) }";
    let cases = [
        (
            "missing_field",
            "aggregate: { n: sum(amout) }".to_owned(),
            "no record has `amout`; did you mean `amount`?",
        ),
        (
            "numbers_as_texts",
            "aggregate: { n: max(seconds) }".to_owned(),
            "`n` compared numbers as texts",
        ),
        (
            "all_left_out_by_where",
            format!("where: status = \"paid\"\n{count}"),
            "a string needs single quotes",
        ),
        (
            "all_left_out_by_having",
            format!("{count}\nhaving: n >= 10"),
            "1 result filtered by having",
        ),
    ];
    for (kind, body, expected) in cases {
        let members = r#""amount":3,"seconds":"9.5s","status":"paid""#;
        user.create(&format!("{kind}-in"), &record(0, members));
        let declaration = job(kind, &body);
        for (arguments, stdout) in [
            (&TEST[..], None),
            (
                &["apply", "--dry-run", "-f", "-"],
                Some("created (dry run)"),
            ),
            (&APPLY, Some("created")),
        ] {
            let finished = user.run(arguments, &declaration);
            let said = finished.stderr.replace("\nhelp: ", "; ");
            assert!(said.contains(expected), "{arguments:?}: {said}");
            if let Some(stdout) = stdout {
                assert_eq!(finished.stdout, format!("{kind}: {stdout}\n"));
            }
        }
        user.until_said(&["job", "describe", kind], expected);
        let json = user.run(&["job", "describe", kind, "--format", "json"], "");
        let json: Value = serde_json::from_str(&json.stdout).expect("JSON");
        let mut warnings = json["warnings"].as_array().expect("warnings").iter();
        assert!(warnings.any(|warning| warning["kind"] == kind), "{json}");
        user.assert_metric(&format!(
            "streamgauge_job_warnings{{topic=\"{kind}\",kind=\"{kind}\"}} 1"
        ));
    }
    let listed = user.until_said(&LIST, "no record has `amout`");
    assert!(
        !listed.contains("amount"),
        "a list quotes no record: {listed}"
    );
}

#[test]
fn a_bad_value_leaves_its_record_counted_and_degrades_the_job_if_it_is_frequent() {
    let Some(user) = User::of_new_broker("health-bad-values") else {
        return;
    };
    for (name, good, verdict) in [
        ("rare", 199, "healthy: "),
        ("frequent", 2, "degraded: 1 value"),
    ] {
        let records = record(0, r#""ms":10"#).repeat(good) + &record(0, r#""ms":"-""#);
        user.create(&format!("{name}-in"), &records);
        user.run(
            &APPLY,
            &job(name, "aggregate: { n: count(*), mean: avg(ms) }"),
        );
        let is_done =
            |said: &str| said.contains("results: 1") && said.contains("1 value could not");
        let described = user.until(&["job", "describe", name], "", is_done);
        assert!(described.starts_with(verdict), "{described}");
        let result = user.run(&["consume", name, "--from-beginning", "-n", "1"], "");
        let expected = format!(r#""n":{},"mean":10"#, good + 1);
        assert!(result.stdout.contains(&expected), "{}", result.stdout);
    }
}

#[test]
fn a_job_that_is_well_gets_no_warning_and_a_capital_m_is_refused() {
    let Some(user) = User::of_new_broker("health-well") else {
        return;
    };
    user.create("well-in", &record(0, r#""amount":3"#));
    let well = job("well", "aggregate: { n: sum(amount) }");
    assert_eq!(user.run(&APPLY, &well).stderr, "");
    let described = user.until_said(&["job", "describe", "well"], "results: 1");
    assert!(!described.contains("warning"), "{described}");
    assert!(user.run(&LIST, "").stdout.contains("  healthy: "));

    let months = well.replace("topic: well\n", "topic: months\n");
    let months = months.replace("1m }", "5M }");
    for arguments in [&TEST[..], &APPLY] {
        let mut command = streamgauge();
        command
            .args(arguments)
            .args(["-b", &user.broker.bootstrap()]);
        let refused = run_with_input(command, months.as_bytes(), TIME_MAX);
        assert!(!refused.status.success(), "{arguments:?}");
        assert!(refused.stderr.contains("5mo"), "{}", refused.stderr);
    }
}

#[test]
fn a_rule_over_a_text_that_is_no_number_cannot_be_evaluated() {
    let Some(user) = User::of_new_broker("health-rule") else {
        return;
    };
    let expected = "rule Slow cannot be evaluated";
    user.create("times-in", &record(0, r#""seconds":"-""#));
    let rules =
        "topic: slow\nfrom: { topic: times }\nrules: [{ alert: Slow, expr: slowest > 2 }]\n";
    let both = job("times", "aggregate: { slowest: max(seconds) }") + "---\n" + rules;
    for arguments in [&TEST[..], &APPLY] {
        let said = user.run(arguments, &both).stderr;
        assert!(said.contains(expected), "{arguments:?}: {said}");
    }
    user.until_said(&LIST, expected);
    user.until_said(&["job", "describe", "slow"], "fails on the value \"-\"");
    let test = ["alert", "test", "-f", "-", "--from", "2026-01-01"];
    user.until(&test, rules, |said| said.contains(expected));
}

#[test]
fn a_job_is_marked_while_most_of_its_recent_records_are_unreadable_or_late() {
    let Some(user) = User::of_new_broker("health-blind") else {
        return;
    };
    user.create("hits-in", &"no JSON\n".repeat(900));
    let declaration = job("hits", "aggregate: { n: count(*) }\nallowed_lateness: 0s");
    let said = user.run(&APPLY, &declaration).stderr;
    assert!(
        said.contains(
            "not plain JSON objects\nhelp: declare from: { topic: hits-in, format: text }"
        ),
        "{said}"
    );
    let listed = user.until_said(&LIST, "records are unreadable");
    assert!(
        listed.contains("running") && listed.contains("failing: all of"),
        "{listed}"
    );
    user.assert_metric("streamgauge_job_blind{topic=\"hits\"} 1");

    user.run(&["produce", "hits-in"], &record(30, "\"a\":1").repeat(5));
    user.until(&LIST, "", |said| !said.contains("failing"));
    user.assert_metric("streamgauge_job_blind{topic=\"hits\"} 0");

    user.run(&["produce", "hits-in"], &record(0, "\"a\":1").repeat(50));
    user.until_said(&LIST, "records are late");
}

#[test]
fn a_restart_does_not_make_a_job_over_a_silent_source_look_healthy() {
    let Some(mut user) = User::of_new_broker("health-restart") else {
        return;
    };
    user.create("hits-in", &"no JSON\n".repeat(5));
    user.create("sums-in", &record(0, r#""amount":3"#));
    user.run(&APPLY, &job("hits", "aggregate: { n: count(*) }"));
    user.run(&APPLY, &job("sums", "aggregate: { n: sum(amout) }"));
    let is_marked =
        |said: &str| said.contains("failing: ") && said.contains("no record has `amout`");
    user.until(&LIST, "", is_marked);
    user.broker.stop();
    user.broker.restart();
    user.until(&LIST, "", is_marked);
}

#[test]
fn a_sum_over_a_compacted_topic_gets_a_warning() {
    let Some(user) = User::of_new_broker("health-compacted") else {
        return;
    };
    let compact = "cleanup.policy=compact";
    user.run(&["topic", "create", "stock-in", "--config", compact], "");
    let declaration = job("stock", "aggregate: { n: sum(amount) }");
    for arguments in [&TEST[..], &APPLY] {
        let said = user.run(arguments, &declaration).stderr;
        assert!(said.contains("compacted"), "{arguments:?}: {said}");
    }
    user.until_said(&["job", "describe", "stock"], "compacted");
}

#[test]
fn dropped_records_come_with_the_change_that_counts_them() {
    let Some(mut user) = User::of_new_broker("health-late") else {
        return;
    };
    // The newest 200 records are in order.
    let records =
        [(6, 1), (1, 2), (7, 300)].map(|(minute, count)| record(minute, "\"a\":1").repeat(count));
    user.create("hits-in", &records.concat());
    let bounded = |fields: &str| {
        let job = job("hits", &format!("aggregate: {{ n: count(*) }}\n{fields}"));
        job.replace("field: t", "field: t, max_out_of_orderness: 1s")
    };
    let parts = ["2 records came too late", "remove allowed_lateness"];
    let describe = ["job", "describe", "hits"];
    let has_parts = |said: &str| parts.iter().all(|part| said.contains(part));
    for arguments in [&TEST[..], &APPLY] {
        let said = user.run(arguments, &bounded("allowed_lateness: 0s")).stderr;
        assert!(has_parts(&said), "{arguments:?}: {said}");
    }
    user.broker.stop();
    user.broker.restart();
    user.until(&describe, "", has_parts);

    user.run(&APPLY, &bounded(""));
    // Until the recomputation takes over, this describes the old version, which has processed all.
    let is_recomputed = |said: &str| said.contains("late records: 0\n");
    let said = user.until(&describe, "", |said| {
        is_recomputed(said) && said.contains("processed: 303")
    });
    assert!(!said.contains("too late"), "{said}");
}

#[test]
fn a_record_whose_clock_runs_ahead_is_named_and_makes_no_other_late() {
    let Some(user) = User::of_new_broker("health-ahead") else {
        return;
    };
    let now = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_secs();
    let records = [now - 600, now + 1_800, now - 300].map(|at| format!("{{\"t\":{at}}}\n"));
    user.create("hits-in", "");
    let declaration = job("hits", "aggregate: { n: count(*) }");
    let declaration = declaration.replace("field: t", "field: t, max_out_of_orderness: 0s");
    user.run(&APPLY, &declaration);
    user.run(&["produce", "hits-in"], &records.concat());
    let describe = ["job", "describe", "hits"];
    let parts = [
        "offset 1 of partition 0 in topic 'hits-in' waits",
        "processed: 3",
    ];
    let said = user.until(&describe, "", |said| {
        parts.iter().all(|part| said.contains(part))
    });
    assert!(!said.contains("too late"), "{said}");
}

#[test]
fn a_running_job_names_the_conditions_of_merge_that_are_never_true() {
    let Some(user) = User::of_new_broker("health-conditions") else {
        return;
    };
    user.create("orders", &record(0, r#""items":[{"price":4}]"#));
    for (topic, sql, expected) in [
        (
            "items",
            "SELECT i.price FROM orders CROSS JOIN UNNEST(items) AS i WHERE i.price > 9",
            "`i.price > 9` was never true",
        ),
        (
            "outer",
            "SELECT * FROM (SELECT t, count(*) AS n FROM orders GROUP BY t) WHERE n > 9",
            "results left out by where: 1",
        ),
    ] {
        user.run(&["apply", "--topic", topic, "-e", sql], "");
        let said = user.until_said(&["job", "describe", topic], expected);
        assert!(!said.contains("having"), "{said}");
    }
}

#[test]
fn apply_refuses_a_window_bound_in_an_aggregate_unless_records_have_that_field() {
    let Some(user) = User::of_new_broker("health-bounds") else {
        return;
    };
    let body = "aggregate: { n: count_if(t >= window_end - interval '5' second) }";
    user.create(
        "own-in",
        &record(0, r#""window_end":"2026-01-01T12:00:02Z""#),
    );
    user.run(&APPLY, &job("own", body));
    user.create("plain-in", &record(0, "\"a\":1"));
    let mut command = streamgauge();
    command.args(APPLY).args(["-b", &user.broker.bootstrap()]);
    let refused = run_with_input(command, job("plain", body).as_bytes(), TIME_MAX);
    assert!(
        refused.stderr.contains("cannot use window bounds"),
        "{}",
        refused.stderr
    );
    assert!(!refused.status.success() && !user.run(&LIST, "").stdout.contains("plain"));
}
