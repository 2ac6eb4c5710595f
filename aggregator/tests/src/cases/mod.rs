//! Runs the test cases in every file below `aggregator/testdata/`.
//!
//! ```text
//! # A comment. Commands before the first case run again at the start of each case.
//! let orders SELECT k, SUM(v) AS total FROM orders
//!     GROUP BY k, TUMBLE(_timestamp, INTERVAL '1' MINUTE)
//!
//! case each key has a sum
//! sql ${orders}
//! send orders 1000 {"k":"a","v":2}
//! advance 60000
//! ==> 59999 {"k":"a","total":2}
//!
//! case an unknown function is refused
//! sql ${orders/SUM/SUMM} ==> error: ...unknown aggregate function...
//! ```
//!
//! - `case NAME` starts a case with a fresh [`Session`], which lists the commands.
//! - A command is a word and its argument. Lines indented by four spaces continue the argument.
//! - `==> TEXT`, at the end of a command or on a line after it, is one line of expected output. A
//!   command without `==>` must print nothing. `...` matches any text within the line.
//! - `let NAME TEXT` defines `${NAME}`. `${NAME/OLD/NEW}` also replaces the first `OLD`.
//!
//! The files in `flows/` and `sql/` run a second time, with the legacy planner.
//!
//! `CASES=sql/` runs only the files whose path contains `sql/`. `UPDATE_EXPECTED=1` replaces each
//! expectation that does not match with the actual output; review the result with `git diff`.

pub mod adhoc;
pub(crate) mod queries;
mod session;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::{env, fs};

pub use queries::{Evaluation, Query, declarations, evaluations, queries};
pub use session::{Session, evaluate};

/// The folder `aggregator`, which has the cases and the signatures.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

#[test]
fn every_file_in_testdata_passes() {
    let update = env::var("UPDATE_EXPECTED").is_ok_and(|value| value == "1");
    let filter = env::var("CASES").unwrap_or_default();
    let root = root();
    let mut paths = files_below(&root.join("testdata"));
    paths.retain(|path| (path.strip_prefix(root).unwrap().to_string_lossy()).contains(&filter));
    assert!(!paths.is_empty(), "no file matches CASES={filter}");
    let mut report = String::new();
    for path in paths {
        let name = path.display();
        let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{name}: {error}"));
        let mut failures = run_file(&text, false);
        if update && !failures.is_empty() {
            let text = updated(&text, &failures);
            fs::write(&path, &text).unwrap();
            failures = run_file(&text, false);
        }
        let is_flat = |folder| path.starts_with(root.join("testdata").join(folder));
        if failures.is_empty() && ["flows", "sql"].into_iter().any(is_flat) {
            failures = run_file(&text, true);
            for failure in failures.values_mut() {
                failure.message.insert_str(0, "with the legacy planner: ");
            }
        }
        for (index, failure) in failures {
            report += &format!("{name}:{}: {}\n\n", index + 1, failure.message);
        }
    }
    assert!(report.is_empty(), "\n{report}");
}

pub fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        match entry.unwrap().path() {
            path if path.is_dir() => files.extend(files_below(&path)),
            path => files.push(path),
        }
    }
    files.sort();
    files
}

struct Case<'a> {
    index: usize,
    name: &'a str,
    commands: Vec<Command<'a>>,
}

#[derive(Clone)]
struct Command<'a> {
    word: &'a str,
    argument: String,
    expected: Vec<&'a str>,
    /// The indexes of its lines in the file, including the expected ones.
    lines: Range<usize>,
}

struct Failure {
    message: String,
    /// A command's lines and its actual output. `None` if no expectation could make it pass.
    fix: Option<(Range<usize>, Vec<String>)>,
}

/// Returns the failures by line index.
fn run_file(text: &str, has_legacy_planner: bool) -> BTreeMap<usize, Failure> {
    let cases = match parse(text) {
        Ok(cases) => cases,
        Err((index, reason)) => {
            let message = format!("malformed file: {reason}");
            return BTreeMap::from([(index, Failure { message, fix: None })]);
        }
    };
    let mut failures = BTreeMap::new();
    for case in cases {
        let mut session = Session::default();
        session.has_legacy_planner = has_legacy_planner;
        for command in case.commands {
            let (problem, fix) = match check(&mut session, &command) {
                Ok(None) => continue,
                Ok(Some(actual)) => {
                    let (expected, found) = (listed(&command.expected), listed(&actual));
                    let problem = format!("expected:{expected}\nactual:{found}");
                    (problem, Some((command.lines.clone(), actual)))
                }
                Err(problem) => (problem, None),
            };
            let (name, word, argument) = (case.name, command.word, command.argument);
            let message = format!("case {name}\n{word} {argument}\n{problem}");
            let is_broken = fix.is_none();
            failures.insert(command.lines.start, Failure { message, fix });
            if is_broken {
                break;
            }
        }
    }
    failures
}

/// Returns the output if it is not the expected one, and an error if the command panics.
fn check(session: &mut Session, command: &Command) -> Result<Option<Vec<String>>, String> {
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let output = session.execute(command.word, &command.argument);
        let actual: Vec<String> = output.lines().map(str::to_owned).collect();
        let mut pairs = command.expected.iter().zip(&actual);
        let passes = actual.len() == command.expected.len()
            && pairs.all(|(pattern, line)| matches(&session.expand(pattern), line));
        (!passes).then_some(actual)
    }));
    outcome.map_err(|panic| match panic.downcast_ref::<&str>() {
        Some(message) => (*message).to_owned(),
        None => panic.downcast_ref::<String>().cloned().unwrap_or_default(),
    })
}

fn matches(pattern: &str, line: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once("...") else {
        return pattern == line;
    };
    line.strip_prefix(start).is_some_and(|rest| {
        (0..=rest.len()).any(|at| rest.get(at..).is_some_and(|end| matches(pattern, end)))
    })
}

fn listed(lines: &[impl AsRef<str>]) -> String {
    let lines = lines.iter().map(|line| format!("\n==> {}", line.as_ref()));
    lines
        .reduce(|all, line| all + &line)
        .unwrap_or(" nothing".to_owned())
}

/// An error has the index of its line.
fn parse(text: &str) -> Result<Vec<Case<'_>>, (usize, &'static str)> {
    let (mut preamble, mut cases) = (Vec::new(), Vec::<Case>::new());
    for (index, line) in text.lines().enumerate() {
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(name) = line.strip_prefix("case ") {
            if name.trim().is_empty() || cases.iter().any(|case| case.name == name) {
                return Err((index, "a case needs a name of its own"));
            }
            let commands = preamble.clone();
            cases.push(Case {
                index,
                name,
                commands,
            });
            continue;
        }
        let commands = cases
            .last_mut()
            .map_or(&mut preamble, |case| &mut case.commands);
        let (input, expected) = split_expected(line);
        if input.starts_with(|first: char| first.is_ascii_lowercase()) {
            let (word, argument) = input.split_once(' ').unwrap_or((input, ""));
            commands.push(Command {
                word,
                argument: argument.to_owned(),
                expected: Vec::from_iter(expected),
                lines: index..index + 1,
            });
            continue;
        }
        let Some(command) = commands.last_mut().filter(|last| last.lines.end == index) else {
            return Err((index, "this line is no command and does not follow one"));
        };
        match input.strip_prefix("    ") {
            Some(more) if command.expected.is_empty() => command.argument += &format!("\n{more}"),
            None if input.is_empty() => {}
            _ => {
                return Err((
                    index,
                    "only indented lines and then '==> ' may follow a command",
                ));
            }
        }
        command.expected.extend(expected);
        command.lines.end += 1;
    }
    match cases
        .iter()
        .find(|case| case.commands.len() == preamble.len())
    {
        Some(case) => Err((case.index, "the case has no commands")),
        None if cases.is_empty() => Err((0, "it has no cases")),
        None => Ok(cases),
    }
}

fn split_expected(line: &str) -> (&str, Option<&str>) {
    match line.split_once("==> ") {
        Some((input, expected)) => (input.trim_end(), Some(expected)),
        None => (line, None),
    }
}

/// The file with the actual output in place of the expectations that failed.
fn updated(text: &str, failures: &BTreeMap<usize, Failure>) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    for (range, actual) in failures.values().rev().flat_map(|failure| &failure.fix) {
        let inputs = lines[range.clone()]
            .iter()
            .map(|line| split_expected(line).0);
        let mut new: Vec<_> = inputs
            .filter(|input| !input.is_empty())
            .map(str::to_owned)
            .collect();
        match (&mut new[..], &actual[..]) {
            ([input], [output]) if input.len() + output.len() <= 95 => {
                *input += &format!(" ==> {output}");
            }
            _ => new.extend(actual.iter().map(|output| format!("==> {output}"))),
        }
        lines.splice(range.clone(), new);
    }
    lines.join("\n") + "\n"
}

#[test]
fn every_wrong_expectation_is_reported_and_can_be_updated() {
    let text = "case a\neval 1 + 1 ==> 3\neval 'abc' ==> \"a...\neval 'abc' ==> ...b\n\n\
                case b\neval 1 +\n    2\neval 4\n==> 4\n==> 5\n";
    let failures = run_file(text, false);
    assert_eq!(Vec::from_iter(failures.keys().copied()), [1, 3, 6, 8]);
    let message = "case a\neval 1 + 1\nexpected:\n==> 3\nactual:\n==> 2";
    assert_eq!(failures[&1].message, message);
    assert_eq!(
        updated(text, &failures),
        "case a\neval 1 + 1 ==> 2\neval 'abc' ==> \"a...\neval 'abc' ==> \"abc\"\n\n\
         case b\neval 1 +\n    2\n==> 3\neval 4 ==> 4\n"
    );
}

#[test]
fn a_malformed_file_fails_and_cannot_be_updated() {
    for (text, index, reason) in [
        ("", 0, "no cases"),
        ("let a b\ncase a\ncase b\nlet a b", 1, "no commands"),
        ("case a\nlet a b\ncase a\nlet a b", 2, "name of its own"),
        ("case a\n==> 1", 1, "does not follow"),
        ("case a\neval 1\n=> 1", 2, "may follow"),
        ("case a\neval 1 ==> 1\n    + 1", 2, "may follow"),
        ("case a\nevil 1", 1, "unknown command"),
        ("case a\neval ${b}", 1, "not defined"),
        ("case a\nlet b 1\neval ${b/2/3}", 2, "does not contain"),
        (
            "case a\njob from: { topic: a }\nsame SELECT * FROM b",
            2,
            "another job",
        ),
    ] {
        let failure = &run_file(text, false)[&index];
        assert!(failure.message.contains(reason), "{}", failure.message);
        assert!(failure.fix.is_none(), "{text}");
    }
}
