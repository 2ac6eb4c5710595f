//! The life of a job on the command line: tried, explained, paused, resumed, pruned and deleted.

use std::time::Duration;

use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::messages::{
    EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest, TransactionalId,
};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::http::get;
use streamgauge_tests::process::{Finished, poll, run_with_input};
use streamgauge_tests::requests;
use streamgauge_tests::wire::Wire;

const TIME_MAX: Duration = Duration::from_secs(60);

const COUNTS: &str = "\
topic: counts
from: { topic: orders }
time: { field: t }
where: n > 0
window: { tumbling: 1m }
aggregate: { total: sum(n) }
";

fn on(broker: &Broker, line: &str, input: &str) -> Finished {
    let mut command = streamgauge();
    command
        .args(line.split(' '))
        .args(["-b", &broker.bootstrap()]);
    run_with_input(command, input.as_bytes(), TIME_MAX)
}

/// Sends orders, each given as its minute and its `n`.
fn produce(broker: &Broker, orders: &[(u8, &str)]) {
    let lines = orders
        .iter()
        .map(|(minute, n)| format!("{{\"t\":\"2026-01-01T12:0{minute}:00Z\",\"n\":{n}}}\n"));
    on(broker, "produce orders", &lines.collect::<String>()).expect_success("produce");
}

fn start(name: &str) -> Option<Broker> {
    let broker = (!only_streamgauge("derived topics")).then(|| Broker::start(name))?;
    on(&broker, "topic create orders --partitions 1", "").expect_success("orders");
    Some(broker)
}

#[test]
fn a_dry_run_has_the_empty_windows_between_its_records() {
    let Some(broker) = start("job-test-zeros") else {
        return;
    };
    produce(&broker, &[(0, "1"), (3, "2")]);
    let tried = on(&broker, "job test -f -", &format!("{COUNTS}empty: zero\n"));
    let totals = tried.stdout.lines().filter_map(|it| it.rsplit(':').next());
    let expected = ["1}", "0}", "0}", "2}"];
    assert_eq!(Vec::from_iter(totals), expected, "{}", tried.stderr);
}

#[test]
fn a_declaration_is_tried_on_the_newest_records_and_nothing_changes() {
    let Some(broker) = start("job-test") else {
        return;
    };
    produce(
        &broker,
        &[
            (0, "100"),
            (0, "1"),
            (0, "2"),
            (0, "0"),
            (0, "true"),
            (1, "7"),
            (0, "9"),
        ],
    );
    let unbounded = on(&broker, "job test -f - --last 6", COUNTS);
    assert!(unbounded.stdout.contains(":12}\n"), "{}", unbounded.stdout);
    let bounded =
        COUNTS.replace("field: t", "field: t, max_out_of_orderness: 0s") + "allowed_lateness: 0s\n";
    let tried = on(&broker, "job test -f - --last 6", &bounded);
    let totals: Vec<&str> = tried
        .stdout
        .lines()
        .filter_map(|line| line.rsplit(':').next())
        .collect();
    assert_eq!(totals, ["3}", "7}"], "{}", tried.stderr);
    let parts = Vec::from_iter(tried.stderr.split("warning: counts: "));
    let [summary, unreadable, late] = parts[..] else {
        panic!("{}", tried.stderr);
    };
    assert_eq!(
        summary,
        "counts: 2 results of 6 records; 1 filtered by where, 1 late, 1 unreadable\n"
    );
    assert_eq!(
        unreadable,
        "skipped 1 of 6 records (17 %): where: comparison: cannot compare a boolean with a number, \
         such as `true` at offset 4 of orders-0\n"
    );
    assert!(late.contains("remove allowed_lateness"), "{late}");
    assert_eq!(on(&broker, "topic list", "").stdout, "orders\n");
    let plan = on(&broker, "job explain -f -", COUNTS).expect_success("explain");
    assert!(
        plan.contains("decode      n, t\n") && plan.contains("tumbling 1m"),
        "{plan}"
    );
}

/// Sends an order in a transaction. Returns the request that aborts it.
fn begin(wire: &mut Wire, name: &'static str, n: u32) -> EndTxnRequest {
    let id = TransactionalId(name.into());
    let find = FindCoordinatorRequest::default()
        .with_key(name.into())
        .with_key_type(1);
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone()))
        .with_transaction_timeout_ms(600_000);
    let producer = poll(TIME_MAX, || {
        wire.ask(2, &find)?;
        wire.ask(4, &init).filter(|answer| answer.error_code == 0)
    })
    .expect("a producer id");
    let order = format!("{{\"t\":\"2026-01-01T12:00:00Z\",\"n\":{n}}}");
    let batch = BatchBuilder::new()
        .producer(producer.producer_id.0, producer.producer_epoch, 0)
        .transactional()
        .record(1, None, Some(order.as_bytes()));
    let batch = batch.build().expect("a good batch");
    let request = requests::produce("orders", 0, batch).with_transactional_id(Some(id.clone()));
    poll(TIME_MAX, || {
        let answer = wire.ask(12, &request)?;
        (answer.responses[0].partition_responses[0].error_code == 0).then_some(())
    })
    .expect("the order is taken");
    EndTxnRequest::default()
        .with_transactional_id(id)
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
}

#[test]
fn a_dry_run_leaves_out_aborted_and_open_transactions() {
    let Some(broker) = start("job-test-transactions") else {
        return;
    };
    let mut wire = Wire::connect(broker.address());
    for (n, commits) in [(1, true), (10, false), (100, true), (1_000, false)] {
        let end = begin(&mut wire, "till", n).with_committed(commits);
        produce(&broker, &[(0, "2")]);
        assert_eq!(wire.ask(5, &end).unwrap().error_code, 0);
    }
    // This one can begin only once the others have their markers.
    begin(&mut wire, "till", 10_000);
    let tried = on(&broker, "job test -f -", COUNTS).expect_success("job test");
    assert!(tried.ends_with("\"total\":109}\n"), "{tried}");
}

#[test]
fn a_job_at_its_limit_says_so_and_goes_on_when_apply_raises_it() {
    let Some(broker) = start("job-limit") else {
        return;
    };
    let shows = |part: &str| {
        let described = || on(&broker, "job describe counts", "").stdout;
        let found = poll(TIME_MAX, || described().contains(part).then_some(()));
        assert!(found.is_some(), "{part} in:\n{}", described());
    };
    let apply = |groups: u32| {
        let counts = COUNTS.replace("field: t", "field: t, idle_timeout: 1h");
        let text = format!(
            "{counts}partitions: 1\ngroup_by: [n]\nlimits: {{ groups_per_partition: {groups} }}"
        );
        on(&broker, "apply -f -", &text).expect_success("apply");
    };
    apply(2);
    produce(&broker, &[(0, "1"), (0, "2")]);
    shows("is at 100 % of limits.groups_per_partition");
    produce(&broker, &[(0, "3")]);
    shows("limits.groups_per_partition: 2, of which partition 0 takes 3");
    produce(&broker, &[(0, "4"), (1, "1")]);
    shows("limit reached");
    let metrics = get(broker.http_address(), "/metrics", &[]).body;
    assert!(
        metrics.contains("limit=\"limits.groups_per_partition\"} 1.5"),
        "{metrics}"
    );
    apply(10);
    shows("results: 4\n");
    shows("state: running");
}

#[test]
fn a_paused_job_stays_paused_and_then_misses_nothing() {
    let Some(mut broker) = start("job-pause") else {
        return;
    };
    let shows = |broker: &Broker, state: &str| {
        poll(TIME_MAX, || {
            on(broker, "job describe counts", "")
                .stdout
                .contains(state)
                .then_some(())
        })
        .expect(state);
    };
    let counts = COUNTS.replace("field: t", "field: t, idle_timeout: 1h");
    on(&broker, "apply -f -", &counts).expect_success("apply");
    produce(&broker, &[(0, "1")]);
    shows(&broker, "groups: 1");
    on(&broker, "job pause counts", "").expect_success("pause");
    shows(&broker, "state: paused");
    broker.kill_and_restart();
    produce(&broker, &[(0, "2"), (1, "4")]);
    assert_eq!(
        on(&broker, "apply -f -", &counts).stdout,
        "counts: unchanged\n"
    );
    shows(&broker, "state: paused");
    assert_eq!(
        on(&broker, "consume counts --from-beginning --timeout 1s", "").stdout,
        ""
    );
    on(&broker, "job resume counts", "").expect_success("resume");
    let result = on(
        &broker,
        "consume counts --from-beginning --max-messages 1",
        "",
    )
    .stdout;
    assert!(result.ends_with("\"total\":3}\n"), "{result}");
}

#[test]
fn only_what_jobs_make_is_pruned_or_deleted() {
    let Some(broker) = start("job-prune") else {
        return;
    };
    let copy = "topic: copy\nfrom: { topic: counts }\n";
    let all = format!("{COUNTS}---\n{copy}---\ndashboard: d\ncharts: [{{ topic: counts }}]\n");
    on(&broker, "apply -f -", &all).expect_success("apply");
    assert!(
        on(&broker, "apply --prune -f -", copy)
            .stderr
            .contains("'copy' reads 'counts'")
    );
    let planned = on(&broker, "apply --prune --dry-run -f -", COUNTS).stdout;
    let done = on(&broker, "apply --prune -f -", COUNTS).stdout;
    assert_eq!(
        done,
        "counts: unchanged\ncopy: deleted\ndashboard d: deleted\n"
    );
    assert_eq!(planned.replace(" (dry run)", ""), done);
    assert!(
        on(&broker, "job delete orders", "")
            .stderr
            .contains("no job writes")
    );
    on(&broker, "job delete counts", "").expect_success("delete");
    assert_eq!(on(&broker, "topic list", "").stdout, "orders\n");
}

/// Waits for so many results, and returns the minute and the total of each.
fn totals(broker: &Broker, count: usize) -> Vec<String> {
    let line = format!("consume counts --from-beginning --max-messages {count}");
    let total = |line: &str| {
        let result: serde_json::Value = serde_json::from_str(line).unwrap();
        format!(
            "{}={}",
            &result["window_start"].as_str().unwrap()[15..16],
            result["total"]
        )
    };
    on(broker, &line, "").stdout.lines().map(total).collect()
}

/// Waits until this version runs alone and has an open window.
fn runs_alone(broker: &Broker, version: u32) {
    let described = || on(broker, "job describe counts --format json", "").stdout;
    let found = poll(TIME_MAX, || {
        let job: serde_json::Value = serde_json::from_str(&described()).ok()?;
        let has_window = job["merges"]
            .as_object()?
            .values()
            .any(|merge| merge["groups"] == 1);
        (job["version"] == version
            && job["handover"].is_null()
            && job["other_versions"][0].is_null()
            && has_window)
            .then_some(())
    });
    assert!(found.is_some(), "version {version}: {}", described());
}

#[test]
fn a_new_version_takes_over_with_the_next_window_and_a_reset_replaces_history() {
    let Some(mut broker) = start("job-versions") else {
        return;
    };
    let counts = COUNTS.replace("field: t", "field: t, idle_timeout: 1h") + "partitions: 1\n";
    let times = |factor: u32| counts.replace("sum(n)", &format!("sum(n * {factor})"));
    on(&broker, "apply -f -", &counts).expect_success("apply");
    produce(&broker, &[(0, "1"), (1, "2")]);
    runs_alone(&broker, 1);
    let said = on(&broker, "apply -f -", &counts.replace("1h", "2h")).stderr;
    assert!(said.contains("the job continues"), "{said}");
    let said = on(&broker, "apply --from latest --dry-run -f -", &times(7)).stderr;
    assert!(
        said.contains("first window that begins after the change (differs in aggregate)"),
        "{said}"
    );
    let said = on(&broker, "apply --from latest -f -", &times(10)).stderr;
    assert!(
        said.contains("version 2 takes over with the results that begin at 2026-01-01T12:02"),
        "{said}"
    );
    broker.kill_and_restart();
    produce(&broker, &[(1, "3"), (2, "4"), (2, "5"), (3, "6")]);
    assert_eq!(totals(&broker, 3), ["0=1", "1=5", "2=90"]);
    runs_alone(&broker, 2);

    on(&broker, "apply -f -", &times(100)).expect_success("apply");
    assert_eq!(totals(&broker, 6)[3..], ["0=100", "1=500", "2=900"]);
    runs_alone(&broker, 3);
    on(
        &broker,
        "job backfill counts --from 2026-01-01T12:01:30Z",
        "",
    )
    .expect_success("backfill");
    assert_eq!(totals(&broker, 8)[6..], ["1=500", "2=900"]);
    runs_alone(&broker, 4);
    assert!(
        on(&broker, "job reset counts --to 1:4", "")
            .stderr
            .contains("no partition 1")
    );
    on(&broker, "job reset counts --to 0:4 --force", "").expect_success("reset");
    assert_eq!(totals(&broker, 9)[8..], ["2=500"]);
    runs_alone(&broker, 5);

    on(
        &broker,
        "apply --from latest -f -",
        &counts.replace("partitions: 1", "partitions: 3"),
    )
    .expect_success("growth");
    produce(&broker, &[(4, "7"), (5, "8")]);
    runs_alone(&broker, 6);
    let mut all = totals(&broker, 11);
    all.sort();
    assert_eq!(all[9..], ["3=600", "4=7"]);
}

#[test]
fn a_reset_that_would_do_harm_is_refused() {
    let Some(broker) = start("job-reset-refused") else {
        return;
    };
    let later = COUNTS
        .replace("counts", "later")
        .replace("orders", "counts")
        .replace("{ field: t }", "processing");
    on(&broker, "apply -f -", &format!("{COUNTS}---\n{later}")).expect_success("apply");
    for (line, reason) in [
        ("counts --from earliest", "'later' reads these results"),
        ("counts --from 2199-01-01T00:00:00Z", "in the future"),
        ("later --from earliest", "time: processing"),
        ("orders --from earliest", "no job writes"),
    ] {
        let said = on(&broker, &format!("job reset {line}"), "").stderr;
        assert!(said.contains(reason), "{line}: {said}");
    }
    let said = on(
        &broker,
        "apply --dry-run -f -",
        &later.replace("sum", "max"),
    )
    .stderr;
    assert!(
        said.contains("twice or never") && !said.contains("--from"),
        "{said}"
    );

    // The pause keeps the reset from catching up.
    on(&broker, "job pause counts", "").expect_success("pause");
    on(&broker, "job reset counts --from earliest --force", "").expect_success("forced");
    let said = on(
        &broker,
        "apply --from latest -f -",
        &COUNTS.replace("sum", "max"),
    )
    .stderr;
    assert!(
        said.contains("a reset from earliest is under way"),
        "{said}"
    );
}

#[test]
fn a_job_changes_to_another_topic_in_another_format() {
    let Some(broker) = start("job-other-source") else {
        return;
    };
    let counts = COUNTS.replace("field: t", "field: t, idle_timeout: 1h") + "partitions: 1\n";
    on(&broker, "topic create sales --partitions 1", "").expect_success("sales");
    on(&broker, "apply -f -", &counts).expect_success("apply");
    produce(&broker, &[(0, "1"), (1, "2")]);
    runs_alone(&broker, 1);
    let changed = counts.replace(
        "topic: orders",
        "topic: sales, format: { csv: [t, n: number] }",
    );
    let said = on(&broker, "apply --from latest -f -", &changed).stderr;
    assert!(said.contains("begin at 2026-01-01T12:02"), "{said}");
    // For a while, senders write to both topics.
    produce(&broker, &[(1, "3"), (2, "4"), (3, "5")]);
    let sales = [1, 2, 3].map(|minute| format!("2026-01-01T12:0{minute}:00Z,{minute}0\n"));
    on(&broker, "produce sales", &sales.concat()).expect_success("produce");
    assert_eq!(totals(&broker, 3), ["0=1", "1=5", "2=20"]);
    runs_alone(&broker, 2);
}
