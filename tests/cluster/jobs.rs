//! Any broker answers for the aggregations of the whole cluster.

use std::time::Duration;

use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::process::{poll, run};
use streamgauge_tests::seed_case::apply;

const TIME_MAX: Duration = Duration::from_secs(30);
const COMMAND_TIME_MAX: Duration = Duration::from_secs(15);

const INTERNAL: &str = "__aggregation-orders-per-minute";

/// Asks one broker, until its answer has all these parts.
fn ask_until(cluster: &Cluster, id: i32, arguments: &[&str], parts: &[&str]) {
    let mut said = String::new();
    let found = poll(TIME_MAX, || {
        let mut command = streamgauge();
        command.arg("job").args(arguments);
        command.args(["--bootstrap-server", &cluster.address(id).to_string()]);
        let finished = run(command, COMMAND_TIME_MAX);
        said = finished.stdout + &finished.stderr;
        parts.iter().all(|part| said.contains(part)).then_some(())
    });
    assert!(found.is_some(), "broker {id}: not {parts:?} in:\n{said}");
}

#[test]
fn every_broker_tells_of_a_job_that_runs_on_another_one() {
    let mut cluster = Cluster::start("cluster-jobs");
    let describe = ["describe", "orders-per-minute"];
    apply(&cluster.address(1).to_string());
    for id in NODES {
        let missing = "source topic 'orders' does not exist";
        ask_until(&cluster, id, &["list"], &["waiting", missing]);
    }
    cluster.create_topic("orders", 2);
    let runner = cluster.leader(INTERNAL, 0);
    let runs_there = format!("state: running\nbroker: {runner}\n");
    for id in NODES {
        ask_until(&cluster, id, &describe, &[&runs_there, "lag: 0 records"]);
        ask_until(&cluster, id, &["list"], &["orders-per-minute  running"]);
    }

    cluster.kill(runner);
    let next = cluster.leader(INTERNAL, 0);
    let runs_there = format!("state: running\nbroker: {next}\n");
    for id in NODES.into_iter().filter(|id| *id != runner) {
        ask_until(&cluster, id, &describe, &[&runs_there]);
    }
}

/// Counts the first order of each user by shop.
const FIRST_ORDERS: &str = "\
topic: firsts
sql: |
  SELECT shop, COUNT(*) AS n FROM (
    SELECT *, ROW_NUMBER() OVER (PARTITION BY usr ORDER BY PROCTIME()) AS place FROM orders
  ) WHERE place = 1 GROUP BY shop
";

#[test]
fn a_default_job_runs_each_stage_on_all_brokers_and_is_exact_through_a_kill() {
    let mut cluster = Cluster::start("cluster-stages");
    let directory = tempfile::tempdir().expect("a temporary directory");
    let call = |cluster: &Cluster, arguments: &[&str], file: Option<&str>| {
        let mut command = streamgauge();
        command.args(arguments).args(["-b", &cluster.bootstrap()]);
        if let Some(text) = file {
            let path = directory.path().join("input");
            std::fs::write(&path, text).expect("a file can be written");
            command.args((arguments[0] == "apply").then_some("-f"));
            command.arg(path);
        }
        let finished = run(command, TIME_MAX);
        assert!(
            file.is_none() || finished.status.success(),
            "{}",
            finished.stderr
        );
        finished.stdout
    };
    let order = |cluster: &Cluster, users: i32| {
        let orders = (0..users).map(|usr| format!("{{\"usr\":{usr},\"shop\":{}}}\n", usr % 2));
        call(
            cluster,
            &["produce", "orders"],
            Some(&String::from_iter(orders)),
        );
        let expected = format!("shop n 0 {0} 1 {0}", users / 2);
        let rows = || {
            let rows = call(cluster, &["topic", "rows", "firsts"], None).to_lowercase();
            Vec::from_iter(rows.split_whitespace()).join(" ")
        };
        let found = poll(TIME_MAX, || (rows() == expected).then_some(()));
        assert!(found.is_some(), "{}", rows());
    };
    // The job comes before its source.
    call(&cluster, &["apply"], Some(FIRST_ORDERS));
    cluster.create_topic("orders", 6);
    order(&cluster, 200);
    assert_eq!(cluster.partitions("firsts").len(), 1);

    let internal = cluster.partitions("__aggregation-firsts");
    for stage in internal.chunks(6) {
        let mut leaders = Vec::from_iter(stage.iter().map(|it| it.replica_nodes[0].0));
        leaders.sort_unstable();
        assert_eq!(leaders, [1, 1, 2, 2, 3, 3]);
    }
    let runner = cluster.leader("__aggregation-firsts", 0);
    let others = Vec::from_iter(NODES.into_iter().filter(|id| *id != runner));
    let shares = [0, 1].map(|at| format!("{} merges partition", others[at]));
    let parts = [
        "tasks: 6 + 6 in 2 stages",
        "lag: 0 records",
        &shares[0],
        &shares[1],
    ];
    ask_until(&cluster, runner, &["describe", "firsts"], &parts);

    cluster.kill(others[0]);
    order(&cluster, 600);
}
