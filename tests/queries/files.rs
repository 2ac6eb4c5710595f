//! `import`, files in `sql`, and `test`.

use streamgauge_tests::broker::{Broker, Peer, streamgauge};
use streamgauge_tests::guide::follow;
use streamgauge_tests::http::send;

use crate::{on, try_on};

#[test]
fn every_step_of_the_guide_on_files_works() {
    follow("files.md");
}

#[test]
fn every_step_of_the_guide_on_testing_works() {
    follow("jobs/testing.md");
}

#[test]
fn a_query_reads_no_more_of_a_file_than_its_rows_depend_on() {
    let directory = tempfile::tempdir().unwrap();
    let sql = |arguments: &[&str]| {
        let mut command = streamgauge();
        let output = command.current_dir(&directory).arg("sql").args(arguments);
        let output = output.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        (output.stdout, String::from_utf8(output.stderr).unwrap())
    };
    // Only other columns tell how `due` and `price` are spelled, and which row is the last.
    let csv = "at,paid,due,price,tax,Shop\n\
               2026-01-02T00:00:00Z,01/13/2026,02/03/2026,1.200,\"0,5\",elm\n\
               2026-01-01T00:00:00Z,01/14/2026,02/04/2026,950,\"1,5\",oak\n";
    std::fs::write(directory.path().join("f.csv"), csv).unwrap();
    for format in ["json", "parquet"] {
        let (bytes, _) = sql(&["SELECT * FROM 'f.csv'", "-o", format]);
        std::fs::write(directory.path().join(format!("f.{format}")), bytes).unwrap();
    }
    for file in ["'f.csv'", "'f.json'", "'f.parquet'"] {
        for (columns, expected) in [
            ("max(shop)", r#""oak""#),
            ("max(due)", r#""2026-02-04""#),
            ("sum(price)", "2150"),
            ("last_value(shop)", r#""elm""#),
            ("count(*)", "2"),
        ] {
            let (rows, said) = sql(&[&format!("SELECT {columns} AS x FROM {file}")]);
            let expected = format!("{{\"x\":{expected}}}\n");
            assert_eq!(String::from_utf8_lossy(&rows), expected, "{file}: {said}");
        }
        let (_, said) = sql(&[&format!("SELECT count(tax) FROM {file}")]);
        assert!(said.contains("Read 2 records (9"), "{said}");
        let (_, said) = sql(&[&format!("SELECT sum(prize) FROM {file}")]);
        assert!(said.contains("`price`"), "{said}");
        let (_, said) = sql(&[&format!("SELECT * FROM {file} LIMIT 1")]);
        assert_eq!(
            said.contains("the first 1 row"),
            file != "'f.csv'",
            "{said}"
        );
    }
}

#[test]
fn a_test_that_cannot_show_an_alert_does_not_pass() {
    let directory = tempfile::tempdir().unwrap();
    let jobs = "{ topic: o, from: { topic: h }, group_by: [k], aggregate: { n: sum(v) } }\n---\n\
                { topic: a, from: { topic: o }, rules: [{ alert: High, expr: n > 5 }] }";
    std::fs::write(directory.path().join("jobs.yaml"), jobs).unwrap();
    for (records, cause) in [
        (
            r#"h: [{ value: '{"k":1,"v":9}', timestamp: 2026-01-01 }]"#,
            r#"+ {"alert":"High""#,
        ),
        (r#"h: [{ value: '{"k":1,"v":9}' }]"#, "need a timestamp"),
        (
            "h: [{ value: x, timestamp: 2026-01-01 }]",
            "cannot read most",
        ),
        (
            "h: [{ value: '{}', timestamp: 2026-01-03 }]",
            "before until",
        ),
        ("hh: []", "lacks the source 'h'"),
    ] {
        let test =
            format!("name: t, records: {{ {records} }}, until: 2026-01-02, expect: {{ a: [] }}");
        let path = directory.path().join("test.yaml");
        std::fs::write(&path, format!("files: [jobs.yaml]\ntests: [{{ {test} }}]")).unwrap();
        let output = streamgauge().arg("test").arg(path).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(
            String::from_utf8_lossy(&output.stdout).contains(cause),
            "{output:?}"
        );
    }
}

#[test]
fn a_test_sees_each_window_of_a_job_that_is_keyed_by_group() {
    let directory = tempfile::tempdir().unwrap();
    let jobs = "{ topic: o, from: { topic: h }, time: record, window: { tumbling: 1m }, key: group, \
                group_by: [k], aggregate: { n: sum(v) } }\n---\n\
                { topic: a, from: { topic: o }, rules: [{ alert: High, expr: n > 25 }] }";
    let test = r#"{ name: t, until: 2026-01-01T00:05:00Z, expect: { a: [{ alert: High }] }, records: { h: [
        { value: '{"k":1,"v":30}', timestamp: 2026-01-01T00:00:10Z },
        { value: '{"k":1,"v":5}', timestamp: 2026-01-01T00:01:10Z }] } }"#;
    let path = directory.path().join("test.yaml");
    std::fs::write(&path, format!("files: [jobs.yaml]\ntests: [{test}]")).unwrap();
    let misspelled = jobs.replace("n: sum(v)", "n: sum(v), m: sum(w)");
    for (jobs, status) in [(jobs, 0), (&misspelled, 1)] {
        std::fs::write(directory.path().join("jobs.yaml"), jobs).unwrap();
        for (flags, status) in [(&[][..], 0), (&["--strict"], status)] {
            let output = streamgauge()
                .arg("test")
                .arg(&path)
                .args(flags)
                .output()
                .unwrap();
            assert_eq!(output.status.code(), Some(status), "{output:?}");
        }
    }
}

#[test]
fn an_import_writes_all_rows_or_none_and_keeps_old_ones() {
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-files", &[]);
    let bootstrap = broker.bootstrap();
    let run = |arguments: &[&str], input: &str| on(&bootstrap, arguments, input);
    run(&["topic", "create", "meters", "-p", "3"], "");
    let rows = (0..12_000).map(|n| format!("2020-01-01 10:00,m{},{n}\n", n % 7));
    let file = format!("time,meter,n\n{}", String::from_iter(rows));
    let import = ["import", "meters", "-", "--key", "meter"];
    for (last, error) in [
        ("2020-01-01 10:00,m1", "line 12002"),
        ("2199-01-01,m1,1", "after.max.ms"),
    ] {
        let stderr = try_on(&bootstrap, &import, &format!("{file}{last}")).stderr;
        assert!(stderr.contains(error), "{stderr}");
    }
    run(&import, &file);
    let described = run(&["topic", "describe", "meters"], "");
    assert!(
        described
            .lines()
            .any(|it| it.contains("retention.ms") && it.contains("-1")),
        "{described}"
    );
    let join = "SELECT count(*) AS n FROM meters m JOIN '-' f ON m.n = f.n \
                WHERE m._key = f.meter AND m._timestamp = f._timestamp";
    assert_eq!(run(&["sql", join], &file), "{\"n\":12000}\n");

    let listed = run(&["topic", "list", "--format", "json"], "");
    assert_eq!(listed, "[{\"name\":\"meters\",\"partitions\":3}]\n");
    let stderr = try_on(&bootstrap, &["consume", "metres"], "").stderr;
    assert!(stderr.contains("'meters'"), "{stderr}");
}

#[test]
fn an_upload_inherits_the_conventions_of_an_import_that_other_records_have_followed() {
    let broker = Broker::start_peer(Peer::Streamgauge, "queries-uploads", &[]);
    let run = |arguments: &[&str], input: &str| on(&broker.bootstrap(), arguments, input);
    let upload = |parameters: &str, file: &str| {
        let path = format!("/api/topics/t/import?{parameters}");
        // This is curl's default.
        let form = ["Content-Type: application/x-www-form-urlencoded"];
        let (status, answer) = send(broker.http_address(), "POST", &path, &form, file.as_bytes());
        format!("{status} {}", answer.body)
    };
    run(
        &["import", "t", "-", "--time-zone", "Asia/Tokyo"],
        "at;n\n2026-01-01 09:00;2,5",
    );
    run(&["produce", "t", "--partition", "0"], &"{}\n".repeat(300));
    let file = "at;n\n2026-01-02 09:00;1.200";
    for (parameters, file, status, part) in [
        ("dry_run=true", file, "200", "Asia/Tokyo"),
        ("decimal=comma", file, "400", "arg=--decimal=comma"),
        ("arg=--decimals", file, "400", "'--decimal'"),
        ("arg=--key=k", file, "400", "no column 'k'"),
        ("", "PAR1\x15\0", "400", "streamgauge import"),
        ("", &"x".repeat(2 << 20), "400", "128 KiB"),
        (
            "name=a.csv",
            &format!("at,n\n1,1\n1,\"{}\"", "a b\n".repeat(40_000)),
            "400",
            "128 KiB",
        ),
        (
            &format!("arg=--pattern={}", "(a)".repeat(25)),
            file,
            "400",
            "too large a --pattern",
        ),
        ("", file, "200", "\"rows\":1"),
    ] {
        let answer = upload(parameters, file);
        assert!(
            answer.starts_with(status) && answer.contains(part),
            "{answer}"
        );
    }
    let rows = run(&["sql", "SELECT * FROM t WHERE _offset > 300"], "");
    assert_eq!(rows, "{\"at\":\"2026-01-02T00:00:00.000Z\",\"n\":1200}\n");
    let stderr = try_on(&broker.bootstrap(), &["produce", "t"], file).stderr;
    assert!(stderr.contains("use streamgauge import"), "{stderr}");
}
