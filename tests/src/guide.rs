//! Tests a guide in docs/: runs its commands in one shell, in order, and looks for the output that
//! the guide shows.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::broker::{free_ports, only_streamgauge, program, streamgauge};
use crate::fetch::java;

const BLOCK_TIME_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The parts of commands that must not be repeated.
const WRITES: [&str; 6] = [
    "streamgauge produce",
    "streamgauge import",
    "streamgauge apply",
    "streamgauge serve",
    "--data",
    "--json",
];
const END: &str = "--- the end of a block ---";

/// Kafka's scripts, and the classes that they start.
const SCRIPTS: [(&str, &str); 8] = [
    ("kafka-acls.sh", "org.apache.kafka.tools.AclCommand"),
    ("kafka-topics.sh", "org.apache.kafka.tools.TopicCommand"),
    ("kafka-configs.sh", "kafka.admin.ConfigCommand"),
    (
        "kafka-metadata-quorum.sh",
        "org.apache.kafka.tools.MetadataQuorumCommand",
    ),
    (
        "kafka-leader-election.sh",
        "org.apache.kafka.tools.LeaderElectionCommand",
    ),
    (
        "kafka-reassign-partitions.sh",
        "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
    ),
    ("kafka-cluster.sh", "org.apache.kafka.tools.ClusterTool"),
    ("kafka-features.sh", "org.apache.kafka.tools.FeatureCommand"),
];

/// A block of commands, and the lines that its output must contain.
struct Step {
    commands: String,
    expected: Vec<String>,
}

fn steps(guide: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut lines = guide.lines();
    while let Some(line) = lines.next() {
        if !matches!(line, "```sh" | "```text") {
            continue;
        }
        let block: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
        if line == "```sh" {
            let commands = block.iter().map(|line| format!("{line}\n")).collect();
            let expected = Vec::new();
            steps.push(Step { commands, expected });
        } else {
            let step = steps.last_mut().expect("commands before their output");
            step.expected = block.into_iter().map(str::to_owned).collect();
        }
    }
    steps
}

/// Whether the output line begins with the first of the pieces between the `…` of the guide's line,
/// and contains the others in order.
fn shows(line: &str, wanted: &str) -> bool {
    let mut pieces = wanted.split('…').map(str::trim);
    let Some(mut rest) = pieces
        .next()
        .and_then(|first| line.trim().strip_prefix(first))
    else {
        return false;
    };
    pieces.all(|piece| match rest.split_once(piece) {
        Some((_, after)) => {
            rest = after;
            true
        }
        None => false,
    })
}

struct Shell {
    directory: PathBuf,
    child: Child,
    input: ChildStdin,
    said: Receiver<String>,
}

impl Shell {
    fn start(directory: &Path, scripts: &Path) -> Self {
        let path = std::env::var("PATH").unwrap_or_default();
        // The brokers would take the tests' variables for settings.
        let mut child = program(Path::new("bash"))
            .current_dir(directory)
            .env("PATH", format!("{}:{path}", scripts.display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("bash");
        let mut input = child.stdin.take().expect("piped");
        writeln!(input, "exec 2>&1").expect("bash listens");
        let output = BufReader::new(child.stdout.take().expect("piped"));
        let (tell, said) = channel();
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let _ = tell.send(line);
            }
        });
        Self {
            directory: directory.to_owned(),
            child,
            input,
            said,
        }
    }

    /// Repeats a step that only reads until a job has written its results. Fails on an error that
    /// the guide does not show.
    fn run_until_shown(&mut self, step: &Step) -> Vec<String> {
        let (began, writes) = (
            Instant::now(),
            WRITES.iter().any(|it| step.commands.contains(it)),
        );
        loop {
            let said = self.run_once(step);
            let is_shown = |wanted: &String| said.iter().any(|line| shows(line, wanted));
            if writes || step.expected.iter().all(is_shown) || began.elapsed() > BLOCK_TIME_MAX {
                for error in said.iter().filter(|it| it.starts_with("streamgauge: ")) {
                    assert!(step.expected.iter().any(|it| shows(error, it)), "{error}");
                }
                return said;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs the commands, and returns their output line by line.
    fn run_once(&mut self, Step { commands, .. }: &Step) -> Vec<String> {
        writeln!(self.input, "{commands}echo; echo '{END}'").expect("bash listens");
        let deadline = Instant::now() + BLOCK_TIME_MAX;
        let mut said = Vec::new();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.said.recv_timeout(left) {
                Ok(line) if line == END => return said,
                Ok(line) => said.push(line),
                Err(error) => panic!("{error} after {commands}\nsaid: {said:#?}"),
            }
        }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // End the brokers that the shell has started, too.
        let mut kill = Command::new("sh");
        let _ = kill
            .args(["-c", "kill -9 $(cat broker-*.pid)"])
            .current_dir(&self.directory)
            .output();
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn write_script(path: &Path, command: &Command) {
    let mut words = vec![command.get_program()];
    words.extend(command.get_args());
    let words = words
        .iter()
        .map(|word| format!("'{}'", word.to_string_lossy()));
    let text = format!(
        "#!/bin/sh\nexec {} \"$@\"\n",
        words.collect::<Vec<_>>().join(" ")
    );
    fs::write(path, text).expect("written");
    fs::set_permissions(path, Permissions::from_mode(0o755)).expect("executable");
}

/// Panics if a step of the page does not work.
pub fn follow(page: &str) {
    follow_with(page, &[]);
}

/// Like [`follow`], for pages that continue each other in one shell.
pub fn follow_all(pages: &[&str]) {
    run(
        pages.iter().copied().map(read).collect(),
        &[],
        Shell::run_once,
    );
}

/// Like [`follow`], after replacing texts of the page, such as the address of a server that the
/// test has started.
pub fn follow_with(page: &str, replacements: &[(&str, &str)]) {
    run(read(page), replacements, Shell::run_once);
}

/// Follows a page up to its first heading.
pub fn follow_example(page: &str) {
    println!("{page}");
    let text = read(page);
    follow_text(text.split("\n## ").next().unwrap_or_default());
}

/// Follows an example, and repeats each step that only reads until it shows its output. A broker is
/// running unless the example starts one.
pub fn follow_text(example: &str) {
    let has_output = steps(example).iter().any(|it| !it.expected.is_empty());
    assert!(has_output, "there is no example with output in: {example}");
    let start = match example.contains("streamgauge serve") {
        true => "",
        false => {
            "streamgauge serve --data-dir data --listen 127.0.0.1:9092 \
                  --set http.listeners=127.0.0.1:9644 >broker-1.log 2>&1 &
                  echo $! >broker-1.pid; streamgauge topic list"
        }
    };
    let setup = format!(
        "ln -s '{}/../examples' .; export STREAMGAUGE_BOOTSTRAP_SERVER=127.0.0.1:9092\n{start}",
        env!("CARGO_MANIFEST_DIR")
    );
    run(
        format!("```sh\n{setup}\n```\n{example}"),
        &[],
        Shell::run_until_shown,
    );
}

fn read(page: &str) -> String {
    let guide = fs::read_to_string(format!("{}/../docs/{page}", env!("CARGO_MANIFEST_DIR")));
    guide.expect("the guide is there")
}

fn run(
    mut guide: String,
    replacements: &[(&str, &str)],
    run_step: fn(&mut Shell, &Step) -> Vec<String>,
) {
    for (text, replacement) in replacements {
        guide = guide.replace(text, replacement);
    }
    let used = SCRIPTS.iter().filter(|(script, _)| guide.contains(script));
    let used: Vec<_> = used.collect();
    if only_streamgauge("clusters of its own") || (!used.is_empty() && java().is_none()) {
        return;
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    let scripts = directory.path().join("bin");
    fs::create_dir(&scripts).expect("made");
    write_script(&scripts.join("streamgauge"), &streamgauge());
    for (script, class) in used {
        let mut java = java().expect("ready");
        java.arg(class);
        write_script(&scripts.join(script), &java);
    }
    // The guide's ports are 909n, 919n and 964n.
    let first = free_ports(40).next_multiple_of(10);
    let [clients, peers, http] = [0, 1, 2].map(|tens| first / 10 + tens);
    let mut shell = Shell::start(directory.path(), &scripts);
    for mut step in steps(&guide) {
        step.commands = step
            .commands
            .replace(":909", &format!(":{clients}"))
            .replace(":919", &format!(":{peers}"))
            .replace(":964", &format!(":{http}"));
        let begun = Instant::now();
        let (said, commands) = (run_step(&mut shell, &step), &step.commands);
        let what = commands.lines().next().unwrap_or_default();
        println!("{:>6} ms: {what} …", begun.elapsed().as_millis());
        for wanted in &step.expected {
            assert!(
                said.iter().any(|line| shows(line, wanted)),
                "{wanted:?} is not in what was said:\n{}\nafter\n{commands}\n{}",
                said.join("\n"),
                logs(directory.path())
            );
        }
    }
}

/// The last lines of each broker's log.
fn logs(directory: &Path) -> String {
    let mut text = String::new();
    for n in 1..=4 {
        let log = fs::read_to_string(directory.join(format!("broker-{n}.log")));
        let log = log.unwrap_or_default();
        let lines: Vec<&str> = log.lines().rev().take(12).collect();
        text.push_str(&format!("--- broker {n}\n"));
        for line in lines.into_iter().rev() {
            text.push_str(line);
            text.push('\n');
        }
    }
    text
}

#[test]
fn what_the_guide_shows_is_found_piece_by_piece() {
    assert!(shows("4\t x Observer", "4 …Observer"));
    assert!(!shows("5\t 4x Observer", "4 …Observer"));
    assert!(shows("one two three", "one…three"));
    assert!(!shows("three one", "one…three"));
    let steps = steps("```sh\na\nb\n```\nthen\n```text\nc\n```\n```sh\nd\n```\n");
    assert_eq!(steps.len(), 2);
    assert_eq!(
        (steps[0].commands.as_str(), steps[0].expected.len()),
        ("a\nb\n", 1)
    );
}
