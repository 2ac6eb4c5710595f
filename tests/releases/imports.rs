//! A topic that `import` has written, from level 33 on. A header of its records has the types, the
//! spellings and the time zone for later files, and the checksums of the earlier ones.

use std::fs;

use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::run;

use crate::reader::Reader;
use crate::scenario::Scenario;
use crate::{SETTINGS, TIME_MAX, kept_level, levels_from};

const FIRST_LEVEL: i16 = 33;

const DECEMBER: &str = "\
Date;Time;Shop;Amount
30/12/2025;09:15;007;1.200,50 €
31/12/2025;11:05;042;unknown
";
const JANUARY: &str = "Date;Time;Shop;Amount\n30/01/2026;17:40;007;950,00 €\n";
/// By itself, this file has an ambiguous date and amount, a numeric shop, and a text among numbers.
const FEBRUARY: &str = "\
Shop;Amount;Date;Time
100;1.200;01/02/2026;10:00
101;unknown;02/02/2026;10:00
";
const REPEATED: &str = "imported before";

fn scenario(level: i16) -> Scenario {
    Scenario {
        name: format!("{level}-imports"),
        settings: &SETTINGS,
        outputs,
        first: |broker| {
            let flags = ["--time-zone", "Europe/Berlin", "--null", "unknown"];
            import(broker, DECEMBER, &flags);
        },
        second: |broker| drop(import(broker, JANUARY, &[])),
        rest: |broker| {
            // The second round reads the checksums from the header that this version has written.
            for is_february_known in [false, true] {
                for file in [DECEMBER, JANUARY] {
                    let printed = import(broker, file, &["--dry-run"]);
                    assert!(printed.contains(REPEATED), "{printed}");
                }
                let printed = import(broker, FEBRUARY, &[]);
                assert_eq!(printed.contains(REPEATED), is_february_known, "{printed}");
                // The release wrote a repeated file again, and this version does so when asked.
                if printed.contains("skipped") {
                    import(broker, FEBRUARY, &["--force"]);
                }
            }
        },
    }
}

/// Imports a file with this text, and returns all that the command prints.
fn import(broker: &Broker, text: &str, flags: &[&str]) -> String {
    fs::write(broker.scratch_dir().join("sales.csv"), text).expect("the file can be written");
    let mut command = streamgauge();
    command.current_dir(broker.scratch_dir());
    command.args(["import", "sales", "sales.csv", "-b", &broker.bootstrap()]);
    command.args(flags);
    let finished = run(command, TIME_MAX);
    finished.stderr.clone() + &finished.expect_success("import")
}

fn outputs(broker: &Broker) -> String {
    let records = Reader::connect(broker).records("sales");
    String::from_iter(records.iter().map(|record| {
        let value = String::from_utf8_lossy(record.value.as_ref().expect("a value"));
        format!("{} {value}\n", record.timestamp)
    }))
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    scenario(kept_level()).keep();
}

#[test]
fn an_imported_topic_remembers_its_types_and_files() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        scenario(level).upgrade(|_| ());
    }
}
