//! `apply` and `diff` on a folder: nothing changes unless all is valid, and only jobs are deleted.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use streamgauge_protocol::messages::AlterClientQuotasRequest;
use streamgauge_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::http::{get, send};
use streamgauge_tests::process::{Finished, poll, run_with_input};
use streamgauge_tests::wire::Wire;

const TIME_MAX: Duration = Duration::from_secs(60);
const SHOPS: &str = "SELECT shop, count(*) AS n FROM pay GROUP BY shop";

pub fn minutes(topic: &str) -> String {
    format!(
        "topic: {topic}\nfrom: {{ topic: pay }}\ntime: record\nwindow: {{ tumbling: 1m }}\naggregate: {{ n: count(*) }}\n"
    )
}

fn rules(rules: &str) -> String {
    format!("topic: alerts\nfrom: {{ topic: m }}\nrules: [{rules}]\n")
}

/// A broker, and the directory in which commands run.
pub struct Desk(Broker);

impl Desk {
    pub fn open(name: &str, settings: &[&str]) -> Option<Desk> {
        let settings = [
            &["num.partitions=1", "http.listeners=127.0.0.1:0"],
            settings,
        ]
        .concat();
        (!only_streamgauge("apply")).then(|| Desk(Broker::start_with(name, &settings)))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.scratch_dir().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    pub fn run_with(&self, arguments: &[&str], input: &str) -> Finished {
        let mut command = streamgauge();
        command.args(arguments).current_dir(self.path(""));
        command.env("STREAMGAUGE_BOOTSTRAP_SERVER", self.0.bootstrap());
        run_with_input(command, input.as_bytes(), TIME_MAX)
    }

    /// Checks the exit code, and that the output has all `parts`. Returns stdout.
    #[track_caller]
    pub fn expect(&self, line: &str, code: i32, parts: &[&str]) -> String {
        let Finished {
            status,
            stdout,
            stderr,
        } = self.run_with(&Vec::from_iter(line.split(' ')), "");
        let said = format!("{stdout}{stderr}");
        assert_eq!(status.code(), Some(code), "{line}: {said}");
        for part in parts {
            assert!(said.contains(part), "{line} lacks {part:?}: {said}");
        }
        stdout
    }

    fn produce(&self, topic: &str, line: &str) {
        self.run_with(&["produce", topic], line)
            .expect_success("produce");
    }

    fn topics(&self) -> String {
        self.expect("topic list", 0, &[]).trim().replace('\n', " ")
    }
}

#[test]
fn the_topic_of_an_application_is_taken_only_by_force_and_never_deleted() {
    let Some(desk) = Desk::open("apply-adoption", &[]) else {
        return;
    };
    desk.produce("shops", "of the application");
    desk.produce("pay", r#"{"shop":"elm"}"#);
    desk.write("shops.sql", SHOPS);
    for (command, code) in [("apply", 1), ("apply --dry-run", 1), ("diff", 2)] {
        desk.expect(
            &format!("{command} -f shops.sql"),
            code,
            &["other producers", "--force"],
        );
    }
    let config = format!("aggregation={}", minutes("shops"));
    let altered = desk.run_with(&["topic", "alter", "shops", "-c", &config], "");
    assert!(
        altered.stderr.contains("other producers"),
        "{}",
        altered.stderr
    );

    desk.expect(
        "apply -f shops.sql --force",
        0,
        &["shops: changed", "job detach"],
    );
    desk.expect(
        "consume shops --from-beginning -n 2",
        0,
        &["of the application", "elm"],
    );
    desk.produce("shops", "still without a key");
    desk.expect("apply -f shops.sql", 0, &["shops: unchanged"]);
    desk.expect("job reset shops --from earliest", 1, &["other producers"]);
    desk.expect(
        "apply -f shops.sql --force --from earliest",
        1,
        &["other producers"],
    );
    desk.expect(
        "topic alter shops --delete-config aggregation.adopted",
        0,
        &[],
    );
    desk.expect("job delete shops", 1, &["job detach"]);

    desk.expect("topic create m", 0, &[]);
    desk.write("m.yaml", &minutes("m"));
    desk.expect(
        "apply -f m.yaml --prune",
        0,
        &["m: changed", "shops: detached"],
    );
    assert!(
        !desk
            .expect("topic describe shops", 0, &[])
            .contains("cleanup.policy")
    );
    desk.expect(
        "consume shops --from-beginning -n 3",
        0,
        &["of the application", "without a key"],
    );
}

#[test]
fn pruning_deletes_a_topic_only_if_its_job_wrote_all_records() {
    let Some(mut desk) = Desk::open("apply-foreign", &[]) else {
        return;
    };
    desk.produce("pay", r#"{"shop":"elm"}"#);
    let await_row = |desk: &Desk, topic: &str, n: i32| {
        let query = format!("SELECT * FROM {topic}");
        let has_row = || {
            desk.run_with(&["sql", &query], "")
                .stdout
                .contains(&n.to_string())
        };
        assert!(poll(TIME_MAX, || has_row().then_some(())).is_some());
    };
    let compute = |desk: &Desk, topic: &str, n: i32, flags: &str| {
        desk.write(
            &format!("{topic}.sql"),
            &SHOPS.replace("count(*)", &format!("max({n})")),
        );
        desk.expect(&format!("apply -f {topic}.sql{flags}"), 0, &[]);
        await_row(desk, topic, n);
    };
    desk.expect("topic create pure --partitions 3", 0, &[]);
    desk.write("mixed.yaml", &minutes("mixed"));
    desk.expect("apply -f mixed.yaml", 0, &[]);
    compute(&desk, "pure", 701, "");
    compute(&desk, "pure", 702, " --from earliest");
    // The restart puts a block of clients' producer ids between those of the versions.
    desk.0.kill_and_restart();
    desk.produce("mixed", "of the application");
    desk.expect("job reset mixed --from earliest", 0, &[]);
    compute(&desk, "pure", 703, " --from earliest");

    desk.write("m.yaml", &minutes("m"));
    desk.expect(
        "apply -f m.yaml --prune",
        0,
        &["mixed: detached", "pure: deleted"],
    );
    desk.expect("consume mixed --from-beginning -n 1", 0, &[]);
    assert_eq!(desk.topics(), "m mixed pay");
}

#[test]
fn a_detached_job_leaves_its_results_and_no_state() {
    let Some(mut desk) = Desk::open("apply-detach", &[]) else {
        return;
    };
    desk.produce("pay", r#"{"shop":"elm"}"#);
    desk.write("shops.sql", SHOPS);
    desk.expect("apply -f shops.sql", 0, &[]);
    desk.expect("consume shops --from-beginning -n 1", 0, &[r#""n":1"#]);
    desk.expect("job detach shops", 0, &["stays compacted"]);
    desk.expect("job detach shops", 1, &["no job writes"]);
    desk.write("shops.sql", &SHOPS.replace("count(*)", "sum(7)"));
    desk.expect("apply -f shops.sql --force", 0, &[]);
    desk.expect(
        "consume shops --from-beginning -n 2",
        0,
        &[r#""n":1"#, r#""n":7"#],
    );
    desk.expect("job detach shops", 0, &[]);
    desk.0.kill_and_restart();
    desk.expect(
        "topic describe shops",
        0,
        &["cleanup.policy: compact", "retention.clock: write"],
    );
    let has_state = || {
        desk.expect("topic list --internal", 0, &[])
            .contains("__aggregation")
    };
    assert!(poll(TIME_MAX, || (!has_state()).then_some(())).is_some());
}

#[test]
fn subdirectories_are_read_on_request_and_never_pruned_unread() {
    let Some(desk) = Desk::open("apply-folders", &[]) else {
        return;
    };
    for (file, topic) in [
        ("g/a.yaml", "a"),
        ("g/team/deep/b.yml", "b"),
        ("g/team/c.yaml", "c"),
        ("g/d.yaml", "d"),
    ] {
        desk.write(file, &minutes(topic));
    }
    desk.write(
        "g/team/board.yaml",
        "dashboard: board\ncharts: [{ topic: b }]\n",
    );
    desk.write("g/team/shops.sql", SHOPS);
    desk.write("g/.github/ci.yaml", "on: push\n");
    std::os::unix::fs::symlink(desk.path("g"), desk.path("g/team/cycle")).unwrap();
    desk.expect("apply -R -f g -f g/team/shops.sql -f g/a.yaml", 0, &[]);
    assert_eq!(desk.topics(), "a b c d shops");

    desk.write("g/team/c.yaml", "topic: c\nfrom: [unfinished\n");
    fs::remove_file(desk.path("g/d.yaml")).unwrap();
    let said = [
        "g/team/deep is not read",
        "b: not pruned",
        "d: this deletes",
    ];
    assert_eq!(
        desk.expect("apply -f g --prune", 0, &said),
        "a: unchanged\nd: deleted\n"
    );
    assert_eq!(desk.topics(), "a b c shops");
}

#[test]
fn a_broken_folder_fails_with_strict() {
    let Some(desk) = Desk::open("apply-strict", &[]) else {
        return;
    };
    let rollup = "topic: r\nfrom: { topic: m }\ntime: record\nwindow: { tumbling: 1h }\naggregate: { all: sum(n) }\n";
    desk.write("g/pay.yaml", "topic: pay\npartitions: 1\n");
    desk.write("g/m.yaml", &minutes("m"));
    desk.write("g/r.yaml", rollup);
    desk.expect("apply -f g", 0, &[]);
    desk.run_with(
        &["import", "pay", "-"],
        "time,shop\n2026-01-05 10:00,a\n2026-01-05 10:30,a\n",
    )
    .expect_success("import");
    let has_result = || {
        desk.run_with(&["sql", "SELECT n FROM m"], "")
            .stdout
            .contains('1')
            .then_some(())
    };
    poll(TIME_MAX, has_result).expect("the job has a result");
    let check = |flags: &str, codes: [i32; 3], part: &str| {
        for (command, code) in ["validate", "apply --dry-run", "diff"].iter().zip(codes) {
            desk.expect(&format!("{command} -f g{flags}"), code, &[part]);
        }
    };
    check(" --strict", [0, 0, 0], "");
    desk.expect("apply -f g --strict", 2, &["--dry-run"]);

    desk.write(
        "g/m.yaml",
        &minutes("m").replace("n: count", "orders: count"),
    );
    check(" --strict", [1, 1, 2], "job 'm' has no column `n`");
    desk.expect("diff -f g/m.yaml --strict", 2, &["removed column 'n'"]);
    desk.write("g/r.yaml", &rollup.replace("all: sum(n)", "n: sum(orders)"));
    check(" --strict", [0, 0, 1], "");

    desk.write("g/shops.sql", "SELEC nonsense");
    check("", [0, 0, 1], "warning: g/shops.sql is not read");
    check(" --strict", [1, 1, 2], "--include-sql");
    desk.expect("job test -f g", 0, &["g/shops.sql is not read"]);
    check(" --include-sql", [1, 1, 2], "g/shops.sql:1");
    desk.write("g/shops.sql", SHOPS);
    check(" --include-sql --strict", [0, 0, 1], "shops: ");

    desk.write("g/x.yaml", &minutes("x").replace("pay", "pya"));
    desk.expect(
        "diff -f g --include-sql --strict",
        2,
        &["did you mean 'pay'"],
    );
}

#[test]
fn one_refusal_keeps_everything_as_it_was() {
    let Some(desk) = Desk::open("apply-atomic", &[]) else {
        return;
    };
    desk.expect("topic create pay -p 2", 0, &[]);
    desk.write("g/a.yaml", &minutes("a"));
    for (last, reason) in [
        (
            minutes("z") + "configs: { remote.storage.enable: true }",
            "remote",
        ),
        ("topic: z\nreplication_factor: 3".to_owned(), "eplication"),
        ("topic: pay\npartitions: 1".to_owned(), "not be an increase"),
        ("topic: a\npartitions: 1".to_owned(), "is declared in"),
        (
            "topic: z.z\npartitions: 1\n---\ntopic: z_z\npartitions: 1".to_owned(),
            "z.z",
        ),
        (
            "dashboard: d\ncharts: [{ topic: a, type: figure, column: x }]".to_owned(),
            "dashboard d",
        ),
        (
            minutes("z") + "configs: { retension.ms: 1 }",
            "retension.ms",
        ),
    ] {
        desk.write("g/z.yaml", &last);
        desk.expect("apply -f g", 1, &[reason]);
        assert_eq!(desk.topics(), "pay", "{last}");
    }
    desk.expect("validate -f g", 1, &["did you mean 'retention.ms'"]);

    let status = |target: &str, declaration: String| {
        let body = json!({ "declaration": declaration }).to_string();
        send(desk.0.http_address(), "POST", target, &[], body.as_bytes()).0
    };
    let both = format!(
        "{}---\n{}configs: {{ retension.ms: 1 }}",
        minutes("a"),
        minutes("z")
    );
    assert_eq!(status("/api/jobs", both), 400);
    assert_eq!(status("/api/jobs?dry_run=true", minutes("a")), 400);
    assert_eq!(desk.topics(), "pay");
}

#[test]
fn rights_are_checked_before_the_first_change() {
    let settings = [
        "authorizer.class.name=StandardAuthorizer",
        "allow.everyone.if.no.acl.found=true",
    ];
    let Some(desk) = Desk::open("apply-rights", &settings) else {
        return;
    };
    desk.write("old.yaml", &minutes("old"));
    desk.expect("apply -f old.yaml", 0, &[]);
    desk.expect("acl add ANONYMOUS all --topic old", 0, &[]);
    desk.expect("acl add ANONYMOUS delete --deny --topic old", 0, &[]);
    desk.expect("acl add ann read --topic secret", 0, &[]);
    desk.write("g/a.yaml", &minutes("a"));
    desk.expect("apply -f g --prune", 1, &["needs Delete"]);
    desk.write("g/z.yaml", &minutes("z").replace("pay", "secret"));
    desk.expect("apply -f g", 1, &["Read", "nothing was changed"]);
    assert_eq!(desk.topics(), "old");
}

#[test]
fn a_failure_midway_names_what_is_done_and_what_is_left() {
    let Some(desk) = Desk::open("apply-midway", &["delete.topic.enable=false"]) else {
        return;
    };
    desk.write("old.yaml", &minutes("old"));
    desk.expect("apply -f old.yaml", 0, &[]);
    desk.write("a.yaml", &minutes("a"));
    desk.expect(
        "apply -f a.yaml --prune",
        1,
        &["\napplied: a\nnot applied: old;"],
    );
    desk.expect("job detach old", 0, &[]);
    assert_eq!(
        desk.expect("apply -f a.yaml --prune", 0, &[]),
        "a: unchanged\n"
    );
}

#[test]
fn a_diff_has_the_fields_and_their_effects() {
    let Some(desk) = Desk::open("apply-diff", &[]) else {
        return;
    };
    desk.write("g/alerts.yaml", &rules("{ alert: Few, expr: n < 1 }"));
    desk.write(
        "g/m.yaml",
        &(minutes("m") + "configs: { segment.ms: 60000 }"),
    );
    desk.write("g/pay.yaml", "topic: pay\npartitions: 1\n");
    desk.expect(
        "diff -f g",
        1,
        &["pay: would be created\n+ partitions: 1\n"],
    );
    desk.expect("apply -f g", 0, &[]);
    assert_eq!(desk.expect("diff -f g", 0, &[]), "");

    // The rule is valid only after the job's change, and the job only after the topic's.
    desk.write("g/alerts.yaml", &rules("{ alert: Large, expr: top > 9 }"));
    desk.write(
        "g/m.yaml",
        &minutes("m")
            .replace("count(*)", "count(*), top: max(v)")
            .replace("record", "append"),
    );
    let configs = "retention.ms: 60000, message.timestamp.type: LogAppendTime";
    desk.write(
        "g/pay.yaml",
        &format!("topic: pay\npartitions: 2\nconfigs: {{ {configs} }}"),
    );
    let said = [
        "- partitions: 1\n+ partitions: 2\n",
        "- configs.retention.ms: 604800000\n+ configs.retention.ms: 60000\n",
        "deletes the records that are older than 1m",
        "+ aggregate.top: max(v)\n",
        "recomputing from earliest",
        "segment.ms=60000 is not in the file",
        "+ rules[Large].expr: top > 9\n",
        "rule Few is deleted",
    ];
    desk.expect("apply -f g --dry-run", 0, &said);
    desk.expect("diff -f g", 1, &said);
    desk.expect(
        "apply -f g",
        0,
        &["pay: changed\nm: changed\nalerts: changed\n"],
    );
    assert_eq!(
        desk.expect("diff -f g", 0, &["segment.ms=60000 is not in the file"]),
        ""
    );
    desk.expect(
        "diff -f g/m.yaml --prune",
        1,
        &["alerts: would be deleted", "stops rule Large"],
    );
    desk.expect("diff -f missing", 2, &[]);

    desk.expect(
        "topic alter pay -c cleanup.policy=compact",
        0,
        &["compaction deletes"],
    );
    desk.expect("topic delete m", 0, &["its job", "stops rule Large"]);
}

#[test]
fn every_step_of_the_guide_works() {
    let start = "```sh\nexport STREAMGAUGE_BOOTSTRAP_SERVER=127.0.0.1:9091\n\
                 streamgauge serve --data-dir data --listen 127.0.0.1:9091 --set http.listeners= >broker.log 2>&1 &\n\
                 echo $! >broker-1.pid\n\
                 until grep -qs listening broker.log; do sleep 0.1; done\n```";
    streamgauge_tests::guide::follow_with(
        "jobs/folders.md",
        &[("# Declarations in a folder", start)],
    );
}

impl Desk {
    /// The Kafka requests of one type, or of all for an empty name, that the broker has answered.
    fn requests(&self, name: &str) -> f64 {
        let metrics = get(self.0.http_address(), "/metrics", &[]).body;
        let series = format!("kafka_network_requestmetrics_requests_total{{request=\"{name}");
        let lines = metrics.lines().filter(|it| it.starts_with(&series));
        let counts = lines.map(|it| it.rsplit(' ').next().unwrap().parse::<f64>().unwrap());
        counts.sum()
    }
}

/// Jobs with a rule each, and the lines that `apply` prints for them.
fn many(count: usize, outcome: &str) -> (String, String) {
    let texts = (0..count).flat_map(|at| {
        let rule = rules("{ alert: Low, expr: n < 0 }").replace("alerts", &format!("a{at}"));
        let job = format!("m{at}");
        [minutes(&job), rule.replace(": m ", &format!(": {job} "))]
    });
    let lines = (0..count).map(|at| format!("m{at}: {outcome}\na{at}: {outcome}\n"));
    (Vec::from_iter(texts).join("---\n"), lines.collect())
}

#[test]
fn many_jobs_take_few_requests_and_one_sample_of_their_source() {
    const JOBS: usize = 60;
    let Some(desk) = Desk::open("apply-many", &[]) else {
        return;
    };
    desk.expect("topic create pay", 0, &[]);
    desk.produce("pay", "{}");
    for (outcome, each_max) in [("created", 8.0), ("unchanged", 4.0)] {
        let (text, lines) = many(JOBS, outcome);
        desk.write("many.yaml", &text);
        let (all, fetches) = (desk.requests(""), desk.requests("Fetch"));
        assert_eq!(desk.expect("apply -f many.yaml", 0, &[]), lines);
        let each = (desk.requests("") - all) / JOBS as f64;
        assert!(each > 0.0 && each <= each_max, "{outcome}: {each}");
        assert_eq!(desk.requests("Fetch") - fetches, 1.0, "{outcome}");
    }
}

#[test]
fn topics_that_a_quota_refuses_in_a_batch_are_created_afterwards() {
    let settings = ["controller.quota.window.num=1"];
    let Some(desk) = Desk::open("apply-quota", &settings) else {
        return;
    };
    let everyone = EntityData::default().with_entity_type("client-id".into());
    let rate = OpData::default().with_key("controller_mutation_rate".into());
    let quota = EntryData::default().with_entity(vec![everyone.with_entity_name(None)]);
    let quota = quota.with_ops(vec![rate.with_value(4.0)]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![quota]);
    let answer = Wire::connect(desk.0.address()).ask(1, &request);
    assert_eq!(answer.unwrap().entries[0].error_code, 0);
    let (text, lines) = many(5, "created");
    desk.write("many.yaml", &text);
    assert_eq!(desk.expect("apply -f many.yaml", 0, &[]), lines);
}
