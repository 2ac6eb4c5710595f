//! A healthy pipeline looks healthy. A problem is stated once, with its size and one remedy.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::Value;
use streamgauge_tests::broker::{free_port, streamgauge};
use streamgauge_tests::http::{self, get_json};
use streamgauge_tests::process::{run_with_input, spawn};

use crate::health::{APPLY, TIME_MAX, User, job, record};

const COUNT: &str = "aggregate: { n: count(*) }";

fn error_of(user: &User, arguments: &[&str], input: &str) -> String {
    let mut command = streamgauge();
    command
        .args(arguments)
        .args(["-b", &user.broker.bootstrap()]);
    let finished = run_with_input(command, input.as_bytes(), TIME_MAX);
    assert_eq!(finished.status.code(), Some(1), "{arguments:?}");
    finished.stderr
}

#[test]
fn a_small_loss_is_a_note_and_a_large_one_a_problem() {
    let Some(user) = User::of_new_broker("signals-sizes") else {
        return;
    };
    let minute = |at, good, bad| record(at, "\"k\":1").repeat(good) + &"broken\n".repeat(bad);
    user.create("sums-in", &minute(0, 999, 1));
    user.run(&APPLY, &job("sums", COUNT));
    let (query, describe) = (["sql", "SELECT n FROM sums"], ["job", "describe", "sums"]);
    let expect_verdict = |verdict: &str| {
        user.until(&describe, "", |said| said.starts_with(verdict));
        user.until_said(&["job", "list"], verdict);
    };
    expect_verdict("healthy: up to date, 0.1 % unreadable\n");
    user.until_said(
        &query,
        "nearly complete: some from 2026-01-01T12:00:00.000Z to 2026-01-01T12:01:00.000Z lack \
         unreadable records (up to 0.1 % of a window)\n",
    );

    user.run(&["produce", "sums-in"], &minute(1, 300, 100));
    expect_verdict("degraded: 7 % unreadable, up to date\n");
    let said = user.until_said(
        &query,
        "incomplete: some from 2026-01-01T12:01:00.000Z to 2026-01-01T12:02:00.000Z lack \
         unreadable records (up to 25 % of a window)\n",
    );
    let help = format!(
        "help: run `streamgauge job describe sums -b {}`",
        user.broker.bootstrap()
    );
    assert!(said.contains(&help), "{said}");
    let promql = "/api/v1/query?query=sums_n&time=2026-01-01T12:02:00Z";
    let answer = get_json(user.broker.http_address(), promql);
    assert!(
        answer["warnings"].to_string().contains("up to 25 %"),
        "{answer}"
    );
}

#[test]
fn a_corrected_job_without_results_counts_the_stored_records() {
    let Some(user) = User::of_new_broker("signals-typo") else {
        return;
    };
    user.create("paid-in", &record(0, "\"status\":\"paid\"").repeat(3));
    let with = |status: &str| job("paid", &format!("where: status = '{status}'\n{COUNT}"));
    user.run(&APPLY, &with("payed"));
    user.until_said(&["job", "list"], "3 records");
    user.run(&APPLY, &with("paid"));
    user.until_said(&["sql", "SELECT n FROM paid"], "{\"n\":3}");
    user.until(&["job", "describe", "paid"], "", |said| {
        said.starts_with("healthy") && !said.contains("payed")
    });

    user.run(&["job", "delete", "paid"], "");
    user.run(&["apply", "-f", "-", "--from", "latest"], &with("payed"));
    user.until_said(&["job", "describe", "paid"], "before the job's start: 3");
    user.run(&APPLY, &with("paid"));
    user.until_said(&["sql", "SELECT n FROM paid"], "{\"n\":3}");
}

#[test]
fn a_verdict_has_one_remedy_that_runs_as_printed() {
    let Some(user) = User::of_new_broker("signals-remedy") else {
        return;
    };
    let follow = |verdict: &str, released: &str| {
        let describe = ["job", "describe", "sums"];
        let said = user.until(&describe, "", |said| {
            said.starts_with(verdict) && said.contains(released) && said.contains("\nhelp: ")
        });
        let help = said.lines().find_map(|it| it.strip_prefix("help: "));
        let help = help.expect(&said);
        user.until_said(&["job", "list"], &format!("help: sums: {help}\n"));
        let mut command = streamgauge();
        command.args(help.split('`').nth(1).expect(help).split(' ').skip(1));
        // Without its options, the command would go to the default address.
        assert!(help.contains(&user.broker.bootstrap()), "{help}");
        run_with_input(command, b"", TIME_MAX).expect_success(help);
    };
    let bounded = job("sums", COUNT).replace("field: t", "field: t, max_out_of_orderness: 1s");
    user.run(&APPLY, &format!("{bounded}\nallowed_lateness: 0s\n"));
    follow(
        "waiting: source topic 'sums-in' does not exist\n",
        "; if the name is right, create it: streamgauge topic create sums-in\n",
    );
    user.run(&["job", "pause", "sums"], "");
    follow(
        "paused\n",
        "\nreason: it is paused; to resume it: streamgauge job resume sums\n",
    );
    let records = [6, 1].map(|minute| record(minute, "\"k\":1")).concat();
    user.run(&["produce", "sums-in", "--partition", "0"], &records);
    user.until_said(&["job", "describe", "sums"], "processed: ");
    user.run(&["produce", "sums-in", "--partition", "0"], &records);
    follow(
        "degraded: ",
        "remove allowed_lateness and apply the change.\n",
    );
}

#[test]
fn a_rule_whose_receiver_does_not_exist_degrades_its_job() {
    let Some(user) = User::of_new_broker("signals-receiver") else {
        return;
    };
    user.create("sums-in", "");
    user.run(&APPLY, &job("sums", COUNT));
    let rules = "rules: [{ alert: A, expr: n > 1, notify: [ops] }]";
    user.run(
        &APPLY,
        &format!("topic: a\nfrom: {{ topic: sums }}\n{rules}"),
    );
    let verdict = "degraded: receiver 'ops' does not exist";
    let said = user.until_said(&["job", "list"], verdict);
    assert!(said.contains("help: a: save `receivers: { ops: "), "{said}");
    user.until(&["job", "describe", "a"], "", |it| it.starts_with(verdict));
}

#[test]
fn the_counts_of_filtered_records_and_results_outlast_a_restart() {
    let Some(mut user) = User::of_new_broker("signals-filtered") else {
        return;
    };
    let kept = [1, 2, 3].map(|minute| record(minute, "\"k\":1")).concat();
    user.create("sums-in", &format!("{kept}{{\"k\":2}}\n"));
    let conditions = format!("{COUNT}\nwhere: k = 1\nhaving: n > 1");
    user.run(&APPLY, &job("sums", &conditions));
    let has_counts = |said: &str| {
        said.contains("blank lines and empty lists: 1\n")
            && said.contains("results left out by having: 3\n")
    };
    user.until(&["job", "describe", "sums"], "", has_counts);
    user.broker.stop();
    user.broker.restart();
    user.until(&["job", "describe", "sums"], "", has_counts);
}

#[test]
fn an_unknown_name_gets_the_similar_one() {
    let Some(user) = User::of_new_broker("signals-names") else {
        return;
    };
    user.create("revenue-in", "");
    user.run(&APPLY, &job("revenue", COUNT));
    user.run(&APPLY, "dashboard: revenue\ncharts: [{ topic: revenue }]");
    let said = user.run(&["user", "set", "revenue"], "secret\n").stderr;
    assert!(
        said.starts_with("warning: no listener asks for a login"),
        "{said}"
    );
    for command in [
        "topic describe",
        "topic delete",
        "job describe",
        "job pause",
        "dashboard show",
        "user delete",
    ] {
        let (kind, verb) = command.split_once(' ').unwrap();
        assert_eq!(
            error_of(&user, &[kind, verb, "revenu"], ""),
            format!("error: {kind} 'revenu' does not exist\nhelp: did you mean 'revenue'?\n")
        );
    }
    let said = error_of(&user, &["group", "describe", "revenue"], "");
    assert!(
        said.starts_with("error: group 'revenue' does not exist\nhelp: "),
        "{said}"
    );
    let rules = "rules: [{ alert: A, expr: m > 1 }]";
    let said = error_of(
        &user,
        &APPLY,
        &format!("topic: a\nfrom: {{ topic: revenue }}\n{rules}"),
    );
    assert!(
        said.starts_with("error: a: rules.A.expr: ") && said.contains(rules),
        "{said}"
    );
    let said = error_of(
        &user,
        &APPLY,
        &job("x", "aggregate: { n: count(*) }\ngroupby: [k]"),
    );
    assert!(said.starts_with("error: <stdin>:6:1: "), "{said}");
    assert!(
        said.ends_with("\n  groupby: [k]\n  ^\nhelp: did you mean 'group_by'?\n"),
        "{said}"
    );
}

#[test]
fn a_truncated_time_becomes_a_window_if_that_gives_the_same_rows() {
    let Some(user) = User::of_new_broker("signals-tumble") else {
        return;
    };
    user.create(
        "events",
        &[0, 0, 1].map(|at| record(at, "\"k\":1")).concat(),
    );
    let sql = "SELECT date_trunc('minute', t) AS m, count(*) AS n FROM events GROUP BY 1";
    let window = "TUMBLE(t, INTERVAL '1' MINUTE)";
    let said = user
        .run(&["apply", "--dry-run", "--topic", "x", "-e", sql], "")
        .stderr;
    assert!(said.contains(&format!("help: group by {window}")), "{said}");
    let declaration = user.run(&["sql", sql, "--job", "x"], "").stdout;
    assert!(declaration.contains(window), "{declaration}");
    let rows = |arguments: &[&str], input| {
        let said = user.run(arguments, input).stdout;
        let rows = said
            .lines()
            .map(|it| serde_json::from_str::<Value>(it).unwrap());
        let mut rows = Vec::from_iter(rows.map(|it| format!("{} {}", it["m"], it["n"])));
        rows.sort();
        rows
    };
    assert_eq!(
        rows(&["job", "test", "-f", "-"], &declaration),
        rows(&["sql", sql], "")
    );

    // The query has a group for NULL, and a window has none.
    user.run(&["produce", "events"], "{\"k\":1}\n");
    let kept = user.run(&["sql", sql, "--job", "x"], "");
    assert!(
        !kept.stdout.contains(window) && kept.stderr.contains(window),
        "{}",
        kept.stderr
    );
}

#[test]
fn a_proposed_rollup_declares_no_bound() {
    let Some(user) = User::of_new_broker("signals-rollup") else {
        return;
    };
    user.create("sums-in", "");
    user.run(&APPLY, &job("sums", COUNT));
    let sql = "SELECT sum(n) AS n FROM sums GROUP BY TUMBLE(window_time, INTERVAL '1' HOUR)";
    let declaration = user.run(&["sql", sql, "--job", "hours"], "").stdout;
    assert!(
        declaration.starts_with("topic: hours\nsql: "),
        "{declaration}"
    );
}

#[test]
fn a_broker_that_is_down_is_reported_while_the_command_waits() {
    let address = format!("127.0.0.1:{}", free_port());
    let mut command = streamgauge();
    command
        .args(["topic", "list", "-b", &address])
        .stderr(Stdio::piped());
    let mut child = spawn(command);
    let first = BufReader::new(child.stderr.take().unwrap()).lines().next();
    child.kill().unwrap();
    child.wait().unwrap();
    let expected = format!("warning: cannot connect to {address}: connection refused; retrying");
    assert_eq!(first.unwrap().unwrap(), expected);
}

#[test]
fn a_common_slip_gets_one_message_with_its_remedy() {
    let Some(user) = User::of_new_broker("signals-slips") else {
        return;
    };
    for (text, help) in [
        (
            job("x", "aggregate: { n: round(sum(a), 2) }"),
            "put the whole expression in double quotes",
        ),
        (
            job("x", COUNT).replace(": 1m", ":1m"),
            "put a space after the colon",
        ),
        (job("x", &format!("  {COUNT}")), "indent this line"),
        (
            job("x", "aggregate: { n: average(a) }"),
            "did you mean 'avg'?",
        ),
        (
            job(
                "x",
                &format!("{COUNT}\nrules: [{{ alert: A, expr: n > 1 }}]"),
            ),
            "before `rules`, begin a second",
        ),
        (job("x", COUNT).repeat(2), "to begin another declaration"),
        (
            job("x", &format!("where: t > u - 5m\n{COUNT}")),
            "write a duration",
        ),
        (
            job("x", "aggregate: { n: count(*) / 1,000 }"),
            "write numbers without commas",
        ),
        (job("x", &format!("{COUNT}\nidle_timeout: 1s")), "move it"),
        (
            "topic: x\nsql: SELECT TOP 5 * FROM s".to_owned(),
            "instead of TOP",
        ),
        (
            job("x", &format!("group_by: [k\n{COUNT}")),
            "close the '[' in line 5",
        ),
        (
            job("x", &format!("filter: k > 1\n{COUNT}")),
            "did you mean 'where'?",
        ),
        (
            job("x", &format!("where: ip = 10.0.0.5\n{COUNT}")),
            "write an address",
        ),
        (
            job("x", "aggregate: { n: p95(a) }"),
            "write approx_percentile(field, 0.95)",
        ),
        (
            "topic: x\nsql: SELECT * FORM s".to_owned(),
            "did you mean 'FROM'?",
        ),
        ("receivers: {}".to_owned(), "start the broker with"),
        (
            "topic: x\nsql: SELECT a, FROM s".to_owned(),
            "remove the extra comma",
        ),
        (
            "topic: x\nsql: SELECT Order Date FROM s".to_owned(),
            "if it is a column",
        ),
        (
            "topic: x\nsql: SELECT a AS order FROM s".to_owned(),
            "as a name, write \"order\"",
        ),
        (job("x", &format!("where: a =< 1\n{COUNT}")), "write <="),
        (
            job("x", &format!("description: Orders: all\n{COUNT}")),
            "put a value that contains",
        ),
        (
            job("x", &format!("severity: critical\n{COUNT}")),
            "move it into a rule",
        ),
        (
            job("x", &format!("where: a == 1 && b > 2\n{COUNT}")),
            "write AND instead of &&",
        ),
        (
            "topic: x\nsql: SELECT a FROM web-shop-2".to_owned(),
            "write \"web-shop-2\"",
        ),
        (
            format!("topic: x\nfrom: {{ topic: s }}\nwindow: {{ tumbling: 1m }}\n{COUNT}"),
            "add `time: ",
        ),
    ] {
        let said = error_of(&user, &APPLY, &text);
        assert!(
            said.lines().count() == 4 && said.contains(&format!("^\nhelp: {help}")),
            "{said}"
        );
    }
    let said = user.run(&["produce", "quoted"], "{'a':1}\n").stderr;
    assert!(said.contains("help: JSON needs double quotes"), "{said}");
    let said = error_of(&user, &["topic", "create", "x", "-c", "retention=1h"], "");
    assert!(
        said.ends_with("help: write retention.ms=3600000\n"),
        "{said}"
    );
    user.run(&["topic", "create", "wide", "-p", "4"], "");
    let said = error_of(&user, &["topic", "alter", "wide", "--partitions", "2"], "");
    assert!(said.contains("help: create a new topic"), "{said}");
    user.create("s", "{\"shop\":\"amber\"}\n");
    let said = user
        .run(&["sql", "SELECT shop FROM s WHERE shop = amber"], "")
        .stderr;
    assert!(
        said.matches("warning: ").count() == 1 && said.contains("write 'amber'"),
        "{said}"
    );
}

#[test]
fn a_closed_stderr_ends_no_command() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = streamgauge();
    command
        .args(["validate", "-f", "missing.yaml"])
        .stderr(writer);
    assert_eq!(command.status().unwrap().code(), Some(1));
}

#[test]
fn the_text_of_an_error_does_not_choose_its_status() {
    let Some(user) = User::of_new_broker("signals-status") else {
        return;
    };
    let body = r#"{"sql":"SELECT * FROM `streamgauge.working.memory.max.bytes`"}"#;
    let json = ["Content-Type: application/json"];
    let (status, answer) = http::send(
        user.broker.http_address(),
        "POST",
        "/api/queries",
        &json,
        body.as_bytes(),
    );
    assert!(
        status == 400 && answer.body.contains("does not exist"),
        "{}",
        answer.body
    );
    user.create("points", "");
    let (status, answer) = http::send(
        user.broker.http_address(),
        "POST",
        "/topics/points?key=streamgauge.working.memory.max.bytes",
        &json,
        b"{}",
    );
    assert_eq!(status, 400, "{}", answer.body);
}
