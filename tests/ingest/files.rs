//! `produce TOPIC FILE…`.

use std::fs;

use streamgauge_protocol::compression::{Compression, compress};
use streamgauge_tests::broker::Broker;
use streamgauge_tests::process::run_with_input;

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
    assert_eq!(values(&bootstrap, "other", 2), ["k=1", "k=2"]);
}
