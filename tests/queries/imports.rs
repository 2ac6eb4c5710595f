//! The same `import` can always be run again.

use std::cell::RefCell;
use std::fs;
use std::process::Command;

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use streamgauge_tests::broker::{Broker, Peer, streamgauge};
use streamgauge_tests::http::send;
use streamgauge_tests::process::{poll, run, spawn_logged, wait};

use crate::{TIME_MAX, on, try_on};

fn rows(range: std::ops::Range<usize>) -> String {
    String::from_iter(range.map(|n| format!("{},k{},{n}\n", 1_767_225_600 + n, n % 7)))
}

fn export(range: std::ops::Range<usize>) -> String {
    format!("time,k,n\n{}", rows(range))
}

fn file(count: usize) -> String {
    export(0..count)
}

/// The number of records, and of different rows.
fn counts(broker: &Broker, topic: &str) -> String {
    let sql = format!("SELECT count(*) AS a, count(DISTINCT n) AS b FROM {topic}");
    on(&broker.bootstrap(), &["sql", "-o", "csv", &sql], "")
        .replace("a,b", "")
        .trim()
        .to_owned()
}

#[test]
fn a_known_file_is_skipped_and_a_grown_one_continues() {
    let broker = Broker::start_peer(Peer::Streamgauge, "imports-again", &[]);
    let import = |flags: &[&str], text: &str| {
        let finished = try_on(
            &broker.bootstrap(),
            &[&["import", "t", "-"], flags].concat(),
            text,
        );
        let is_refused = finished.stderr.contains("nothing is written");
        assert_eq!(
            finished.status.success(),
            !is_refused,
            "{}",
            finished.stderr
        );
        finished.stderr + &finished.stdout
    };
    for (flags, text, said, expected) in [
        (&[][..], file(2), "imported 2 records", "2,2"),
        (&[], file(2), "skipped stdin", "2,2"),
        (&["--dry-run"], file(5), "2 rows imported before", "2,2"),
        (&[], file(5), "3 records from stdin into t, after 2", "5,5"),
        (&[], file(2), "skipped stdin", "5,5"),
        (&["--dry-run"], file(4), "would be skipped", "5,5"),
        (&[], file(6).trim_end().to_owned(), "1 record", "6,6"),
        (
            &[],
            file(6).trim_end().to_owned() + "0\n",
            "line 7 has changed",
            "6,6",
        ),
        (&[], export(4..8), "imported 2 records", "8,8"),
        (&[], export(4..8), "skipped stdin", "8,8"),
        (
            &[],
            export(5..9).replace(",6\n", ",66\n"),
            "only 2 of its 3 rows",
            "8,8",
        ),
        (&["--force"], file(2), "imported 2 records", "10,8"),
        (&[], "time,k,n\n".to_owned(), "has no rows", "10,8"),
    ] {
        let printed = import(flags, &text);
        assert!(printed.contains(said), "{said}: {printed}");
        assert_eq!(counts(&broker, "t"), expected, "{printed}");
    }

    // Other records bury the headers, and the file is compressed as by logrotate.
    on(
        &broker.bootstrap(),
        &["produce", "t", "--partition", "0"],
        &"{}\n".repeat(3000),
    );
    let path = broker.scratch_dir().join("t.csv");
    fs::write(&path, file(5)).unwrap();
    let mut gzip = Command::new("gzip");
    gzip.arg(&path);
    run(gzip, TIME_MAX).expect_success("gzip");
    let printed = on(
        &broker.bootstrap(),
        &["import", "t", &format!("{}.gz", path.display())],
        "",
    );
    assert!(printed.starts_with("skipped"), "{printed}");
    for imported in [1, 0] {
        let (_, answer) = send(
            broker.http_address(),
            "POST",
            "/api/topics/t/import",
            &[],
            file(9).as_bytes(),
        );
        assert!(
            answer.body.contains(&format!("\"imported\":{imported}")),
            "{}",
            answer.body
        );
    }
}

#[test]
fn the_logs_of_two_hosts_grow_side_by_side() {
    let broker = Broker::start_peer(Peer::Streamgauge, "imports-hosts", &[]);
    let paths = ["a.csv", "b.csv"].map(|it| broker.scratch_dir().join(it).display().to_string());
    for (count, expected) in [(4, "4,4"), (8, "8,8")] {
        for (host, path) in paths.iter().enumerate() {
            let own = String::from_iter((host..count).step_by(2).map(|n| rows(n..n + 1)));
            fs::write(path, format!("time,k,n\n{own}")).unwrap();
        }
        let said = try_on(
            &broker.bootstrap(),
            &["import", "t", &paths[0], &paths[1]],
            "",
        )
        .stderr;
        assert!(said.contains("but no rows are equal"), "{said}");
        assert_eq!(counts(&broker, "t"), expected, "{said}");
    }
}

#[test]
fn a_compacted_topic_gets_no_row_of_a_file_that_lacks_a_key() {
    let broker = Broker::start_peer(Peer::Streamgauge, "imports-keys", &[]);
    on(
        &broker.bootstrap(),
        &["topic", "create", "t", "--config", "cleanup.policy=compact"],
        "",
    );
    let said = try_on(
        &broker.bootstrap(),
        &["import", "t", "-", "--key=k"],
        "k,n\na,1\n,2\nb,3\n",
    )
    .stderr;
    assert!(said.contains("line 3 has no 'k'"), "{said}");
    assert_eq!(
        on(
            &broker.bootstrap(),
            &["sql", "-o", "json", "SELECT n FROM t"],
            ""
        )
        .trim(),
        ""
    );
}

#[test]
fn an_import_says_when_a_job_drops_its_records() {
    let broker = Broker::start_peer(Peer::Streamgauge, "imports-late", &[]);
    let run = |arguments: &[&str], input: &str| try_on(&broker.bootstrap(), arguments, input);
    run(
        &["import", "t", "-"],
        &format!("time,k,n\n{}", rows(9000..9600)),
    )
    .expect_success("import");
    let job = "topic: m\nfrom: { topic: t }\ntime: { field: time, unit: s, max_out_of_orderness: 5s }\n\
               allowed_lateness: 0s\nwindow: { tumbling: 1m }\naggregate: { n: count(*) }";
    run(&["apply", "-f", "-"], job).expect_success("apply");
    let has_results = || {
        run(&["sql", "SELECT n FROM m"], "")
            .stdout
            .contains("60")
            .then_some(())
    };
    poll(TIME_MAX, has_results).expect("the job has results");
    let said = run(&["import", "t", "-"], &file(50)).stderr;
    assert!(
        said.contains("job m has dropped 50 records as late"),
        "{said}"
    );
}

#[derive(Clone, Copy, Debug)]
enum Interruption {
    CtrlC,
    KillCommand,
    KillBroker,
}

#[test]
fn each_row_is_written_once_through_interruptions_at_random_points() {
    let broker = RefCell::new((
        Broker::start_peer(Peer::Streamgauge, "imports-interrupted", &[]),
        0,
    ));
    let kinds = [
        Interruption::CtrlC,
        Interruption::KillCommand,
        Interruption::KillBroker,
    ];
    let steps = prop::collection::vec(
        (
            prop::sample::select(kinds.to_vec()),
            1..60_000_u64,
            0..2_usize,
        ),
        2..5,
    );
    let config = Config {
        max_shrink_iters: 0,
        ..test_scale::cases(24)
    };
    let outcome = TestRunner::new(config).run(&(any::<bool>(), steps), |(has_key, steps)| {
        let (broker, case) = &mut *broker.borrow_mut();
        *case += 1;
        let (topic, mut count) = (format!("t{case}"), 6000);
        // Small batches make many rounds.
        let create = [
            "topic",
            "create",
            &topic,
            "-p",
            "3",
            "--config",
            "max.message.bytes=8000",
        ];
        on(&broker.bootstrap(), &create, "");
        let (path, log) = (
            broker.scratch_dir().join("t.csv"),
            broker.scratch_dir().join("import.log"),
        );
        let command = |broker: &Broker| {
            let mut command = streamgauge();
            command
                .args(["import", &topic])
                .arg(&path)
                .args(["-b", &broker.bootstrap()]);
            command.args(has_key.then_some("--key=k"));
            command
        };
        for (interruption, bytes, growth) in steps {
            count += growth * 1000;
            fs::write(&path, file(count)).unwrap();
            let start = written_bytes(broker);
            let mut child = spawn_logged(command(broker), &log);
            while child.try_wait().unwrap().is_none() && written_bytes(broker) < start + bytes {
                std::thread::yield_now();
            }
            match interruption {
                Interruption::CtrlC if child.try_wait().unwrap().is_none() => {
                    let mut kill = Command::new("kill");
                    kill.args(["-INT", &child.id().to_string()]);
                    run(kill, TIME_MAX);
                }
                Interruption::CtrlC => {}
                Interruption::KillCommand => child.kill().unwrap(),
                Interruption::KillBroker => {
                    broker.kill();
                    child.kill().unwrap();
                    broker.restart();
                }
            }
            wait(&mut child, TIME_MAX).expect("the command ends");
        }
        run(command(broker), TIME_MAX).expect_success("import");
        prop_assert_eq!(counts(broker, &topic), format!("{count},{count}"));
        Ok(())
    });
    outcome.unwrap();
}

fn written_bytes(broker: &Broker) -> u64 {
    let io = fs::read_to_string(format!("/proc/{}/io", broker.pid())).unwrap();
    let count = io.lines().find_map(|it| it.strip_prefix("wchar: "));
    count.unwrap().parse().unwrap()
}
