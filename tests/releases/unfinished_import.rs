//! An import that was killed, from level 34 on. The headers of its records say how far each
//! partition has got, so this version writes exactly the missing rows.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use serde_json::Value;
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::{poll, run, spawn_logged};

use crate::reader::Reader;
use crate::scenario::Scenario;
use crate::{SETTINGS, TIME_MAX, kept_level, levels_from, say};

const FIRST_LEVEL: i16 = 34;

/// The rows of the file that the release has imported, and the end of those of the unfinished one.
const KNOWN: usize = 5;
const ALL: usize = 8_000;

fn scenario(level: i16) -> Scenario {
    Scenario {
        name: format!("{level}-unfinished-import"),
        settings: &SETTINGS,
        outputs,
        first: |broker| {
            // Small batches make many rounds.
            let create = "topic create sales -p 3 -c max.message.bytes=4000";
            say(broker, create, "");
            import(broker, 0, KNOWN);
        },
        second: |broker| {
            let log = broker.scratch_dir().join("import.log");
            let mut reader = Reader::connect(broker);
            let mut child = spawn_logged(command(broker, KNOWN, ALL), &log);
            let has_begun = || (reader.records("sales").len() > 100).then_some(());
            let begun = poll(TIME_MAX, has_begun);
            child.kill().expect("the import can be killed");
            child.wait().expect("the import can be reaped");
            assert!(begun.is_some(), "{:?}", fs::read_to_string(log));
            assert!(reader.records("sales").len() < ALL - 100, "it has finished");
        },
        rest: |broker| {
            say(broker, "topic alter sales -c max.message.bytes=1000000", "");
            for (from, to, part) in [
                (0, KNOWN, "skipped"),
                (KNOWN, ALL, "imported before"),
                (KNOWN, ALL, "skipped"),
            ] {
                let printed = import(broker, from, to);
                assert!(printed.contains(part), "{part}: {printed}");
            }
        },
    }
}

/// The command that imports a file with these rows.
fn command(broker: &Broker, from: usize, to: usize) -> Command {
    let rows = (from..to).map(|n| format!("{},k{},{n}\n", 1_767_225_600 + n, n % 7));
    let file = broker.scratch_dir().join("sales.csv");
    let text = format!("time,shop,n\n{}", String::from_iter(rows));
    fs::write(&file, text).expect("the file can be written");
    let mut command = streamgauge();
    command.args(["import", "sales", "--key=shop", "-b", &broker.bootstrap()]);
    command.arg(file);
    command
}

fn import(broker: &Broker, from: usize, to: usize) -> String {
    let finished = run(command(broker, from, to), TIME_MAX);
    finished.stderr.clone() + &finished.expect_success("import")
}

/// The number and the sum of each partition's rows, which must ascend.
fn outputs(broker: &Broker) -> String {
    let mut partitions: BTreeMap<i32, Vec<u64>> = BTreeMap::new();
    for record in Reader::connect(broker).records("sales") {
        let row = serde_json::from_slice::<Value>(record.value.as_ref().expect("a value"));
        let n = row.expect("JSON")["n"].as_u64().expect("a number");
        partitions.entry(record.partition).or_default().push(n);
    }
    String::from_iter(partitions.iter().map(|(partition, rows)| {
        assert!(rows.is_sorted_by(|one, next| one < next), "{rows:?}");
        let (count, sum) = (rows.len(), rows.iter().sum::<u64>());
        format!("partition {partition} has {count} rows with the sum {sum}\n")
    }))
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    scenario(kept_level()).keep();
}

#[test]
fn an_import_continues_where_a_release_was_killed() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        scenario(level).upgrade(|_| ());
    }
}
