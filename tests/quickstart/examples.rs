//! The examples at the present time: `examples/recent.sh`, and the commands that use it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use streamgauge_tests::broker::{Broker, only_streamgauge, program, streamgauge};
use streamgauge_tests::process::run;

use crate::web_ui::{DEFAULT_RANGE, expect_chart};

const TIME_MAX: Duration = Duration::from_secs(120);

/// An example, a column of its first job, and the sum of that column's chart.
const CHARTS: [(&str, &str, f64); 12] = [
    ("orders-per-minute", "orders", 24.0),
    ("page-views", "views", 10.0),
    ("visitor-sessions", "pages", 9.0),
    ("sensors", "measurements", 13.0),
    ("recipes/debezium", "created", 4.0),
    ("recipes/ecs", "lines", 6.0),
    ("recipes/envoy", "requests", 6.0),
    ("recipes/haproxy", "requests", 6.0),
    ("recipes/nginx", "requests", 7.0),
    ("recipes/opentelemetry", "logs", 6.0),
    ("recipes/syslog", "failures", 4.0),
    ("recipes/telegraf", "samples", 7.0),
];
/// The same for jobs with hourly windows or a long wait. These need more than the default range.
const OLDER_CHARTS: [(&str, &str, f64); 5] = [
    ("energy-per-hour", "readings", 5.0),
    ("purchases-by-campaign", "revenue", 115.0),
    ("recipes/alb", "requests", 4.0),
    ("recipes/cloudtrail", "calls", 6.0),
    ("recipes/csv", "trips", 5.0),
];
/// Examples whose result is one record, which has no chart.
const MATCHES: [&str; 6] = [
    "abandoned-baskets",
    "card-tested",
    "card-velocity",
    "impossible-travel",
    "port-scan",
    "stuck-sensor",
];
const LONG_RANGE: Duration = Duration::from_secs(6 * 3600);

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(root().join(path)).expect("a file of the repository")
}

#[test]
fn the_commands_of_the_examples_give_charts_of_the_present() {
    if only_streamgauge("derived topics") {
        return;
    }
    let broker = Broker::start_with("recent-examples", &["http.listeners=127.0.0.1:0"]);
    let mut script = "set -euo pipefail\nstreamgauge() { \"$PROGRAM\" \"$@\"; }\n".to_owned();
    // Some examples share their source topic.
    let mut known = BTreeSet::new();
    let charts = CHARTS.iter().chain(&OLDER_CHARTS);
    for example in charts.map(|(example, ..)| *example).chain(MATCHES) {
        let text = read(format!("examples/{example}.yaml"));
        let lines = text.lines().filter_map(|line| line.strip_prefix("#   "));
        for line in lines.filter(|line| is_run(line) && known.insert(line.to_string())) {
            script.push_str(&format!("{line}\n"));
        }
    }
    for topic in MATCHES {
        script.push_str(&format!(
            "streamgauge consume {topic} --from-beginning -n 1\n"
        ));
    }
    let mut shell = program(Path::new("bash"));
    shell
        .args(["-c", &script])
        .current_dir(root())
        .env("PROGRAM", streamgauge().get_program())
        .env("STREAMGAUGE_BOOTSTRAP_SERVER", broker.bootstrap());
    let output = run(shell, TIME_MAX).expect_success(&script);
    let matches = output.lines().filter(|line| line.starts_with('{'));
    assert_eq!(matches.count(), MATCHES.len(), "{output}");
    assert!(!output.contains("2026-01-01T"), "a fixed time in {output}");
    for (charts, range) in [(&CHARTS[..], DEFAULT_RANGE), (&OLDER_CHARTS, LONG_RANGE)] {
        for (example, column, sum) in charts {
            let text = read(format!("examples/{example}.yaml"));
            let topic = text.lines().find_map(|line| line.strip_prefix("topic: "));
            let topic = topic.expect("a declaration");
            expect_chart(broker.http_address(), topic, column, range, *sum);
        }
    }
}

/// False for sample records, and for `consume`, which does not end.
fn is_run(line: &str) -> bool {
    let commands = ["streamgauge ", "examples/recent.sh ", "now=", "t="];
    !line.contains(" consume ") && commands.iter().any(|command| line.starts_with(command))
}

#[test]
fn samples_move_by_whole_windows_across_days_months_and_years() {
    /// 2028-03-01T00:00:30Z, just after a leap day.
    const MARCH: &str = "1835481630";
    /// 2027-01-01T00:01:00Z.
    const NEW_YEAR: &str = "1798761660";
    for (sample, window, now, expected) in [
        ("orders.jsonl", "60", MARCH, "2028-02-29T23:59:56.180Z"),
        ("orders.jsonl", "60", NEW_YEAR, "2026-12-31T23:58:07.102Z"),
        ("orders.jsonl", "60", NEW_YEAR, "2027-01-01T00:00:56.180Z"),
        ("readings.csv", "3600", MARCH, "2028-02-29T23:15:00Z;"),
        (
            "nginx-access.log",
            "60",
            MARCH,
            "[01/Mar/2028:00:59:50 +0100]",
        ),
        ("haproxy.log", "60", MARCH, "[29/Feb/2028:23:59:50.640]"),
        ("trips.csv", "3600", MARCH, "01/03/2028 05:05,Harbour"),
        ("views.jsonl", "60", MARCH, ":1835481579000}"),
        ("telegraf.txt", "60", MARCH, " 1835481570000000000\n"),
    ] {
        let sample = format!("examples/data/{sample}");
        let mut recent = Command::new(root().join("examples/recent.sh"));
        recent
            .args(["-w", window, "-n", now, &sample])
            .current_dir(root());
        let moved = run(recent, TIME_MAX).expect_success(&sample);
        assert!(moved.contains(expected), "no {expected} in\n{moved}");
        assert_eq!(moved.len(), read(&sample).len(), "{moved}");
    }
}

/// `date +%s` is the only form that GNU and BSD both have for arithmetic on times.
#[test]
fn first_steps_use_date_in_a_portable_way() {
    let mut files = vec![root().join("README.md"), root().join("docs/tutorial.md")];
    for folder in ["examples", "examples/recipes"] {
        let entries = fs::read_dir(root().join(folder)).expect("a folder");
        files.extend(entries.map(|entry| entry.expect("an entry").path()));
    }
    for file in files.iter().filter(|file| file.is_file()) {
        for call in read(file).split("$(date ").skip(1) {
            assert!(call.starts_with("+%s)"), "{}", file.display());
        }
    }
}

/// Several clients read other codecs only with an add-on.
#[test]
fn no_example_chooses_a_codec_but_gzip() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples");
    let mut pending = vec![examples];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|it| it.unwrap().path()));
        } else if path.extension().is_some_and(|it| it == "yaml") {
            let text = fs::read_to_string(&path).unwrap();
            let mut codecs = text.split("compression.type: ").skip(1);
            assert!(
                codecs.all(|it| it.starts_with("gzip")),
                "{}",
                path.display()
            );
        }
    }
}
