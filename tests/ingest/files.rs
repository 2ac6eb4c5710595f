//! `produce TOPIC FILE…`.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use streamgauge_protocol::compression::{Compression, compress};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::process::{run_with_input, spawn};

use crate::*;

#[test]
fn files_are_read_in_order_and_decompressed() {
    let broker = Broker::start("produce-files");
    let (bootstrap, directory) = (broker.bootstrap(), tempfile::tempdir().unwrap());
    let gzip = |text: &str| compress(Compression::Gzip, text.as_bytes()).unwrap();
    let whole = gzip("k=1\nk=2\n");
    for (name, bytes) in [
        ("a.txt", "\u{feff}a\r\nb".into()),
        ("b.gz", [gzip("\u{feff}c\n"), gzip("d\n")].concat()),
        ("empty", Vec::new()),
        ("d.xz", b"\xfd7zXZ\0\0".into()),
        ("long", format!("1\n2\n{}\n4", "x".repeat(2 << 20)).into()),
        ("c.zst", compress(Compression::Zstd, b"f\n").unwrap()),
        ("cut.gz", whole[..whole.len() - 4].to_vec()),
    ] {
        fs::write(directory.path().join(name), bytes).unwrap();
    }
    let produce = |arguments: &str| {
        let mut produce = command(&bootstrap, &format!("produce {arguments}"));
        produce.current_dir(directory.path());
        run_with_input(produce, &gzip("e\n"), TIME_MAX)
    };
    cli(&bootstrap, "topic create t --partitions 1");
    for (arguments, error) in [
        ("t a.txt missing", "missing: No such file"),
        ("t d.xz", "d.xz: is in the xz format"),
        ("long long --partition 0", "long: line 3: long-0: batch of"),
        ("t a.txt .", ".: is a directory"),
        (
            "t a.txt --key-separator =",
            "a.txt: line 1 has no key separator",
        ),
        (
            "other cut.gz",
            "cut.gz: its gzip data is damaged or cut off after line 2",
        ),
    ] {
        let failed = produce(arguments);
        assert!(
            !failed.status.success() && failed.stderr.contains(error),
            "{}",
            failed.stderr
        );
    }
    let produced = produce("t a.txt b.gz empty - c.zst");
    assert_eq!(produced.stderr, "", "progress is for terminals");
    produced.expect_success("produce");
    assert_eq!(values(&bootstrap, "t", 6), ["a", "b", "c", "d", "e", "f"]);
    assert_eq!(values(&bootstrap, "long", 2), ["1", "2"]);
    assert_eq!(values(&bootstrap, "other", 2), ["k=1", "k=2"]);
}

#[test]
fn an_interrupted_load_fails_and_says_how_far_it_came() {
    let broker = Broker::start("produce-interrupted");
    let bootstrap = broker.bootstrap();
    cli(&bootstrap, "topic create t --partitions 1");
    let mut produce = command(&bootstrap, "produce t /dev/stdin");
    produce.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut produce = spawn(produce);
    let mut input = produce.stdin.take().unwrap();
    input.write_all(b"a\nb\n").unwrap();
    assert_eq!(values(&bootstrap, "t", 2), ["a", "b"]);
    terminate(produce.id());
    let ended = produce.wait_with_output().unwrap();
    let said = String::from_utf8(ended.stderr).unwrap();
    assert_eq!(said, "error: /dev/stdin: stopped after line 2\n");
    assert_eq!(ended.status.code(), Some(1));
}

#[test]
fn records_of_several_lines_are_those_of_the_http_route() {
    if only_streamgauge("HTTP") {
        return;
    }
    let broker = Broker::start("produce-several-lines");
    let bootstrap = broker.bootstrap();
    let produce = |arguments: &str, input: &[u8]| {
        let produce = command(&bootstrap, &format!("produce {arguments} --partition 0"));
        run_with_input(produce, input, TIME_MAX)
    };
    let objects = ["{\"a\":1.50}", "{\"b\":[]}"];
    for (topic, text, expected) in [
        (
            "indented",
            "[\n {\n  \"a\": 1.50\n },\n {\"b\":[]}\n]\n",
            objects,
        ),
        ("array", "[{\"a\":1.50},{\"b\":[]}]\n", objects),
        ("csv", "a,b\n1,\"x\n\ny\"\n", ["a,b", "1,\"x\n\ny\""]),
        ("stray", "a,\"b\nc\n", ["a,\"b", "c"]),
    ] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        let saved = compress(Compression::Gzip, &utf16).unwrap();
        produce(topic, text.as_bytes()).expect_success(topic);
        produce(topic, &saved).expect_success(topic);
        let (path, headers) = (
            format!("/topics/{topic}/partitions/0"),
            ["Content-Type: text/csv"],
        );
        assert_eq!(post(broker.http_address(), &path, &headers, saved).0, 200);
        assert_eq!(values(&bootstrap, topic, 6), expected.repeat(3));
    }
    let failed = produce("kept", b"{\n\"a\": 1,\n}\n");
    let reason = "line 3 is not valid JSON: key must be a string; none of this input is written";
    assert!(
        !failed.status.success() && failed.stderr.contains(reason),
        "{}",
        failed.stderr
    );
    produce("kept --lines", b"[{},{}]").expect_success("--lines");
    assert_eq!(values(&bootstrap, "kept", 1), ["[{},{}]"]);
}

#[test]
fn a_stray_quote_does_not_hold_up_a_stream() {
    let broker = Broker::start("produce-stream");
    let bootstrap = broker.bootstrap();
    cli(&bootstrap, "topic create t --partitions 1");
    let mut produce = command(&bootstrap, "produce t");
    produce.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut produce = spawn(produce);
    let mut input = produce.stdin.take().unwrap();
    input.write_all(b"a,\"b\nc\n").unwrap();
    assert_eq!(values(&bootstrap, "t", 2), ["a,\"b", "c"]);
    drop(input);
    let said = String::from_utf8(produce.wait_with_output().unwrap().stderr).unwrap();
    assert!(said.contains("line 1 is a record by itself"), "{said}");
}
