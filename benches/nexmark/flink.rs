//! Apache Flink in a process of its own, and the CPU that it takes; see `Statements.java`.

use std::fs;
use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Stdio};

use streamgauge_benches::nexmark::jobs::{declarations, file};
use streamgauge_benches::server::{Server, cpu_seconds_in, cpu_seconds_of};
use streamgauge_tests::fetch;
use streamgauge_tests::process::spawn;

/// These replace the options with which tests make Java start fast. Compiler threads must stay, so
/// that their CPU can be left out.
const JVM_OPTIONS: [&str; 4] = [
    "-XX:TieredStopAtLevel=4",
    "-XX:-UseDynamicNumberOfCompilerThreads",
    "-Xms3g",
    "-Xmx3g",
];

const TABLES: [(&str, &str); 3] = [
    (
        "person",
        "id BIGINT, name STRING, email_address STRING, credit_card STRING, city STRING, \
         state STRING",
    ),
    (
        "auction",
        "id BIGINT, item_name STRING, description STRING, initial_bid BIGINT, reserve BIGINT, \
         expires BIGINT, seller BIGINT, category BIGINT",
    ),
    (
        "bid",
        "auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING",
    ),
];

/// The queries whose declared statement Flink gets as it is.
const SAME_TEXT: [&str; 9] = ["q0", "q1", "q2", "q8", "q10", "q11", "q21", "q22", "rising"];

/// The query for Flink; `None` if it runs in the broker alone.
pub fn select(query: &str) -> Option<String> {
    match SAME_TEXT.contains(&query) {
        true => Some(declarations(query).pop()?.sql?.text),
        false => fs::read_to_string(file(&format!("flink/{query}.sql"))).ok(),
    }
}

pub struct Flink {
    process: Child,
    said: Lines<BufReader<ChildStdout>>,
}

impl Flink {
    /// `None` if there is no Java.
    pub fn start() -> Option<Flink> {
        let mut java = fetch::flink()?;
        java.args(JVM_OPTIONS).arg(file("flink/Statements.java"));
        java.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = spawn(java);
        let said = BufReader::new(process.stdout.take().expect("piped")).lines();
        Some(Flink { process, said })
    }

    /// Runs a query over the events before a time, into a topic. Returns its CPU seconds.
    pub fn run(&mut self, server: &Server, select: &str, topic: &str, until_ms: i64) -> f64 {
        let kafka = format!(
            "'connector' = 'kafka', 'format' = 'json', 'properties.bootstrap.servers' = '{}'",
            server.address()
        );
        for (table, columns) in TABLES {
            self.execute(&format!("DROP TABLE IF EXISTS {table}"));
            self.execute(&format!(
                "CREATE TABLE {table} ({columns}, date_time BIGINT, extra STRING, \
                 `$rowtime` TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL, \
                 WATERMARK FOR `$rowtime` AS `$rowtime` - INTERVAL '0.001' SECOND) \
                 WITH ({kafka}, 'topic' = '{table}', 'scan.startup.mode' = 'earliest-offset', \
                 'scan.bounded.mode' = 'timestamp', 'scan.bounded.timestamp-millis' = '{until_ms}')"
            ));
        }
        let before = self.cpu_seconds();
        self.execute(&format!(
            "CREATE TABLE {topic} WITH ({kafka}, 'topic' = '{topic}', \
             'properties.batch.size' = '262144', 'properties.linger.ms' = '100') AS {select}"
        ));
        self.cpu_seconds() - before
    }

    fn execute(&mut self, statement: &str) {
        let input = self.process.stdin.as_mut().expect("piped");
        writeln!(input, "{}", statement.replace('\n', " ")).expect("Flink runs");
        let mut said = self.said.by_ref().map_while(Result::ok);
        assert!(
            said.any(|line| line == "done"),
            "Flink has not run {statement}"
        );
    }

    /// The time of all threads but Java's compilers, which a job that runs for long hardly needs.
    fn cpu_seconds(&self) -> f64 {
        let threads =
            fs::read_dir(format!("/proc/{}/task", self.process.id())).expect("Flink runs");
        let stats =
            threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok());
        let compilers = stats.filter(|stat| stat.contains(" CompilerThre"));
        cpu_seconds_of(self.process.id()) - compilers.map(|stat| cpu_seconds_in(&stat)).sum::<f64>()
    }
}

impl Drop for Flink {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
