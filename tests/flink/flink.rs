//! Apache Flink in a process of its own; see `Queries.java`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use streamgauge_tests::fetch;
use streamgauge_tests::process::{run, spawn};

const JOBS_TIME_MAX: Duration = Duration::from_secs(240);

pub struct Flink {
    process: Child,
    said: Receiver<String>,
    log: PathBuf,
}

impl Flink {
    /// Starts Flink, which logs to a file in `scratch`. `None` if there is no Java.
    pub fn start(scratch: &Path) -> Option<Flink> {
        let mut java = fetch::flink()?;
        let log = scratch.join("flink.log");
        // Flink finds the functions of patterns only on the class path.
        let jars = java.get_args().last().expect("a class path").to_owned();
        let mut javac = Command::new("javac");
        javac
            .args(["-proc:none", "-encoding", "UTF-8", "-cp"])
            .arg(&jars)
            .arg("-d")
            .arg(scratch);
        let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
        let format = tests.join("../examples/flink-protobuf");
        javac.arg(tests.join("flink/Queries.java"));
        javac.arg(format.join("ConfluentProtobuf.java"));
        run(javac, JOBS_TIME_MAX).expect_success("javac");
        let class_path = std::env::join_paths([&*jars, scratch.as_os_str(), format.as_os_str()]);
        java.arg("-cp").arg(class_path.expect("a class path"));
        // Flink compiles code for each job, which stays.
        java.arg("-XX:ReservedCodeCacheSize=512m")
            .arg("Queries")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(&log).expect("a log can be made"));
        let mut process = spawn(java);
        let (say, said) = channel();
        let output = process.stdout.take().expect("piped");
        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let _ = say.send(line);
            }
        });
        Some(Flink { process, said, log })
    }

    /// Starts the statements as one job.
    pub fn start_job(&mut self, statements: &[String]) {
        let input = self.process.stdin.as_mut().expect("piped");
        // If Flink has ended, `wait` says why.
        let _ = writeln!(input, "{}\n", statements.join("\n"));
        let _ = input.flush();
    }

    /// Waits for the end of the job.
    pub fn wait(&mut self) {
        // The virtual machine prints its warnings among the rest.
        while let Ok(said) = self.said.recv_timeout(JOBS_TIME_MAX) {
            if said == "done" {
                return;
            }
        }
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        panic!("Flink has not run the jobs:\n{log}");
    }
}

impl Drop for Flink {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
