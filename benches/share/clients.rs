//! Runs `Load.java`, whose head describes the lines that are exchanged with it.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Stdio};

use streamgauge_benches::server::settle;
use streamgauge_tests::fetch::java_4_4;
use streamgauge_tests::process::spawn;

use crate::brokers::Brokers;

pub struct Clients {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Clients {
    /// `None` if Java is missing.
    pub fn start() -> Option<Clients> {
        let mut java = java_4_4()?;
        java.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("share/Load.java"));
        java.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = spawn(java);
        let output = BufReader::new(child.stdout.take().expect("stdout was piped"));
        Some(Clients { child, output })
    }

    /// Runs a load, and returns its figures with their names.
    pub fn run(&mut self, brokers: &mut Brokers, load: &str) -> Vec<(String, f64)> {
        settle();
        self.send(&format!("{} {load}", brokers.bootstrap()));
        let (mut figures, mut cpu_before, mut killed) = (Vec::new(), 0.0, None);
        loop {
            let mut line = String::new();
            self.output.read_line(&mut line).expect("a line of text");
            let words = Vec::from_iter(line.trim_end().splitn(3, ' '));
            match words[..] {
                ["figure", value, name] => {
                    figures.push((name.to_owned(), value.parse().expect("a number")));
                    continue;
                }
                ["begin"] => cpu_before = brokers.cpu_seconds(),
                ["end", records] => {
                    let millions = records.parse::<f64>().expect("a number") / 1e6;
                    let cpu = (brokers.cpu_seconds() - cpu_before) / millions;
                    figures.push(("CPU s per million records".to_owned(), cpu));
                }
                ["kill", id] => {
                    let id: usize = id.parse().expect("a broker id");
                    brokers.kill(id);
                    killed = Some(id);
                }
                ["done"] => break,
                _ => panic!("the load `{load}` has failed on {}", brokers.peer().name()),
            }
            self.send("continue");
        }
        if let Some(id) = killed {
            brokers.restore(id);
        }
        figures
    }

    fn send(&mut self, line: &str) {
        let input = self.child.stdin.as_mut().expect("stdin was piped");
        writeln!(input, "{line}").expect("Load.java is running");
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
