//! Apache Flink in a process of its own, and the CPU that it takes; see `Statements.java`.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Stdio};

use streamgauge_tests::fetch;
use streamgauge_tests::process::spawn;

use crate::server::{KEEP_JIT_THREADS, Server, cpu_seconds_without_jit};

/// The cost of starting a job in Flink varies by almost this much.
pub const MEASURABLE_SECONDS_MIN: f64 = 0.3;

/// These replace the options with which tests make Java start fast.
const JVM_OPTIONS: [&str; 2] = ["-XX:TieredStopAtLevel=4", KEEP_JIT_THREADS];
const LARGE_HEAP: [&str; 2] = ["-Xms3g", "-Xmx3g"];

pub struct Flink {
    process: Child,
    said: Lines<BufReader<ChildStdout>>,
}

impl Flink {
    /// `None` if there is no Java.
    pub fn start() -> Option<Flink> {
        Flink::start_with(&LARGE_HEAP, &[])
    }

    /// The same with state in RocksDB, which gets this much memory.
    pub fn with_rocksdb(memory_bytes: u64) -> Option<Flink> {
        let [memory, memtable] = [memory_bytes, memory_bytes / 4].map(|it| format!("{it}b"));
        Flink::start_with(
            &LARGE_HEAP,
            &[
                ["state.backend.type", "rocksdb"],
                ["taskmanager.memory.managed.size", &memory],
                // A memtable of the default size exceeds a small budget at its first write, so
                // RocksDB would flush after every record.
                ["state.backend.rocksdb.writebuffer.size", &memtable],
                // These two spare it most reads for keys that a file lacks.
                ["state.backend.rocksdb.use-bloom-filter", "true"],
                [
                    "state.backend.rocksdb.memory.partitioned-index-filters",
                    "true",
                ],
            ],
        )
    }

    pub fn start_with(heap: &[&str], settings: &[[&str; 2]]) -> Option<Flink> {
        let mut java = fetch::flink()?;
        java.args(JVM_OPTIONS)
            .args(heap)
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/src/Statements.java"));
        java.args(settings.as_flattened());
        java.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = spawn(java);
        let said = BufReader::new(process.stdout.take().expect("piped")).lines();
        Some(Flink { process, said })
    }

    /// The options of a table that is a topic with JSON.
    pub fn options(server: &Server, topic: &str) -> String {
        format!(
            "'connector' = 'kafka', 'format' = 'json', 'properties.bootstrap.servers' = '{}', \
             'topic' = '{topic}'",
            server.address()
        )
    }

    /// Declares a table with the records of a topic whose timestamps are before a time.
    pub fn source(&mut self, table: &str, columns: &str, options: &str, until_ms: i64) {
        self.execute(&format!("DROP TABLE IF EXISTS {table}"));
        self.execute(&format!(
            "CREATE TABLE {table} ({columns}) \
             WITH ({options}, 'scan.startup.mode' = 'earliest-offset', \
             'scan.bounded.mode' = 'timestamp', 'scan.bounded.timestamp-millis' = '{until_ms}')"
        ));
    }

    /// Runs a query into a topic. Returns its CPU seconds.
    pub fn run(&mut self, server: &Server, select: &str, topic: &str) -> f64 {
        self.execute(&format!("DROP TABLE IF EXISTS {topic}"));
        let before = self.cpu_seconds();
        self.execute(&format!(
            "CREATE TABLE {topic} WITH ({}, \
             'properties.batch.size' = '262144', 'properties.linger.ms' = '100') AS {select}",
            Flink::options(server, topic)
        ));
        self.cpu_seconds() - before
    }

    /// The same for a query that updates its rows, which have these columns and this key.
    pub fn run_upserts(
        &mut self,
        server: &Server,
        select: &str,
        topic: &str,
        (columns, key): (&str, &str),
    ) -> f64 {
        self.execute(&format!(
            "CREATE TABLE {topic} ({columns}, PRIMARY KEY ({key}) NOT ENFORCED) WITH (\
             'connector' = 'upsert-kafka', 'key.format' = 'raw', 'value.format' = 'json', \
             'properties.bootstrap.servers' = '{}', 'topic' = '{topic}', \
             'properties.batch.size' = '262144', 'properties.linger.ms' = '100')",
            server.address()
        ));
        let before = self.cpu_seconds();
        self.execute(&format!("INSERT INTO {topic} {select}"));
        self.cpu_seconds() - before
    }

    pub fn execute(&mut self, statement: &str) {
        let input = self.process.stdin.as_mut().expect("piped");
        writeln!(input, "{}", statement.replace('\n', " ")).expect("Flink runs");
        let mut said = self.said.by_ref().map_while(Result::ok);
        assert!(
            said.any(|line| line == "done"),
            "Flink has not run {statement}"
        );
    }

    pub fn process_id(&self) -> u32 {
        self.process.id()
    }

    /// The time of all threads but Java's compilers, which a job that runs for long hardly needs.
    fn cpu_seconds(&self) -> f64 {
        cpu_seconds_without_jit(self.process.id())
    }
}

impl Drop for Flink {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
