//! Every test is run by `.ci/run` or by `tests/long.sh --all`, and every long suite has a core.
//!
//! The tests are read from the sources, and compared with the commands of the scripts' dry runs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::process::run;

use crate::{files, read, root};

const TIME_MAX: Duration = Duration::from_secs(120);

struct Test {
    file: PathBuf,
    /// The path that the harness prints and filters by.
    name: String,
    is_ignored: bool,
}

struct Target {
    name: String,
    /// Whether `cargo test` runs it without being asked.
    is_default: bool,
    tests: Vec<Test>,
}

static TARGETS: LazyLock<Vec<Target>> = LazyLock::new(targets);

fn targets() -> Vec<Target> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--no-deps", "--offline", "--format-version=1"]);
    cargo.current_dir(root());
    let metadata = run(cargo, TIME_MAX).expect_success("cargo metadata");
    let metadata: Value = serde_json::from_str(&metadata).unwrap();
    let packages = metadata["packages"].as_array().unwrap().iter();
    let targets = packages.flat_map(|package| package["targets"].as_array().unwrap());
    let target = |target: &Value| Target {
        name: target["name"].as_str().unwrap().to_owned(),
        is_default: target["test"] == true,
        tests: tests_of(Path::new(target["src_path"].as_str().unwrap()), ""),
    };
    targets.map(target).collect()
}

fn is_test_attribute(line: &str) -> bool {
    line == "#[test]" || line.starts_with("#[tokio::test")
}

/// The tests of a module and of the modules that it declares.
fn tests_of(file: &Path, prefix: &str) -> Vec<Test> {
    let file = file.canonicalize().unwrap();
    let source = read(&file);
    let (mut tests, mut attributes) = (Vec::new(), Vec::new());
    // The inline module that the line is in, as in `tests::`.
    let mut inline = String::new();
    for whole in source.lines() {
        let line = whole.trim();
        if line.starts_with("#[") {
            attributes.push(line);
            continue;
        }
        let mut words = line.split([' ', '(']);
        let module = words.clone().skip_while(|word| *word != "mod").nth(1);
        match module.filter(|_| line.starts_with("mod ") || line.starts_with("pub")) {
            Some(module) if line.ends_with(';') => {
                let module = module.trim_end_matches(';');
                let path = attributes.iter().find(|it| it.starts_with("#[path"));
                let path = path.and_then(|it| it.split('"').nth(1)).map(str::to_owned);
                let places = [format!("{module}.rs"), format!("{module}/mod.rs")];
                let places = path.into_iter().chain(places);
                let found = places
                    .map(|it| file.with_file_name(it))
                    .find(|it| it.exists());
                if let Some(found) = found {
                    tests.extend(tests_of(&found, &format!("{prefix}{module}::")));
                }
            }
            Some(module) => inline = format!("{module}::"),
            None if whole == "}" => inline.clear(),
            None => {}
        }
        let function = words.find(|word| *word == "fn").and_then(|_| words.next());
        if let Some(function) =
            function.filter(|_| attributes.iter().any(|it| is_test_attribute(it)))
        {
            tests.push(Test {
                file: file.clone(),
                name: format!("{prefix}{inline}{function}"),
                is_ignored: attributes.iter().any(|it| it.starts_with("#[ignore")),
            });
        }
        if !line.starts_with("//") {
            attributes.clear();
        }
    }
    tests
}

/// The commands that a script would run.
fn commands(script: &str, arguments: &[&str]) -> Vec<String> {
    let scratch = tempfile::tempdir().unwrap();
    let mut bash = Command::new("bash");
    bash.arg(root().join(script)).args(arguments);
    bash.env("STEPS_DRY_RUN", "1");
    bash.env("CARGO_TARGET_DIR", scratch.path());
    let output = run(bash, TIME_MAX).expect_success(script);
    output.lines().map(str::to_owned).collect()
}

fn runs(command: &str, target: &Target, test: &Test) -> bool {
    let Some((_, arguments)) = command.split_once("cargo test --workspace") else {
        return false;
    };
    let (cargo, harness) = arguments.split_once(" -- ").unwrap_or((arguments, ""));
    let cargo = cargo.trim_end_matches(" --");
    let is_selected = match cargo.split_whitespace().collect::<Vec<_>>()[..] {
        [] | ["--no-fail-fast"] => target.is_default,
        ["--test", name] => name == target.name,
        _ => false,
    };
    let (mut wants_ignored, mut is_filtered_out) = (false, false);
    let mut options = harness.split_whitespace();
    while let Some(option) = options.next() {
        match option {
            "--ignored" => wants_ignored = true,
            "--skip" => is_filtered_out |= test.name.contains(options.next().unwrap()),
            filter => is_filtered_out |= !test.name.contains(filter),
        }
    }
    is_selected && !is_filtered_out && wants_ignored == test.is_ignored
}

/// Whether `earlier.sh` runs the test with the program of a release: the rolling upgrade, and the
/// functions that write a release's data directories.
fn needs_a_release(test: &Test) -> bool {
    test.is_ignored
        && (test.name.contains("::an_upgrade_under_load") || test.name.ends_with("keep"))
}

#[test]
fn the_full_run_has_every_test() {
    let all = commands("tests/long.sh", &["--all"]);
    let (mut left_out, mut seen) = (Vec::new(), BTreeSet::new());
    for target in &*TARGETS {
        for test in &target.tests {
            if needs_a_release(test) || all.iter().any(|it| runs(it, target, test)) {
                seen.insert((test.file.clone(), test.name.clone()));
            } else {
                left_out.push(format!("{}: {}", target.name, test.name));
            }
        }
    }
    // A file may be part of no target, if a `mod` line or a `[[test]]` entry is missing.
    let seen_files: BTreeSet<_> = seen.iter().map(|(file, _)| file).collect();
    for file in files(root(), "rs") {
        let has_tests = read(&file).lines().any(|it| is_test_attribute(it.trim()));
        if has_tests && !seen_files.contains(&file.canonicalize().unwrap()) {
            left_out.push(file.display().to_string());
        }
    }
    for file in files(root(), "py") {
        let packaging = root().join("tests/packaging/test_");
        let is_found = file
            .to_string_lossy()
            .starts_with(&*packaging.to_string_lossy());
        if read(&file).contains("def test_") && !is_found {
            left_out.push(file.display().to_string());
        }
    }
    assert!(left_out.is_empty(), "no script runs {left_out:#?}");
    for script in ["packaging/run.sh", "earlier.sh upgrade", "planted-bugs.sh"] {
        let is_run = all.iter().any(|command| command.contains(script));
        assert!(is_run, "tests/long.sh --all does not run {script}");
    }
}

#[test]
fn the_gate_has_the_default_tests_the_releases_and_a_core_of_each_suite() {
    let gate = commands(".ci/run", &[]);
    for target in &*TARGETS {
        let mut tests = target.tests.iter().filter(|test| !test.is_ignored);
        let is_run = |test: &Test| gate.iter().any(|command| runs(command, target, test));
        let name = &target.name;
        if target.is_default || name == "releases" {
            assert!(tests.all(is_run), ".ci/run leaves out tests of {name}");
        } else if !target.tests.is_empty() {
            assert!(tests.any(is_run), ".ci/run runs no test of {name}");
        }
    }
}

#[test]
fn every_filter_of_the_core_names_a_test() {
    let list = read(&root().join("tests/outside-core"));
    for line in list
        .lines()
        .filter(|it| !it.is_empty() && !it.starts_with('#'))
    {
        let (suite, filter) = line.split_once(' ').expect("a suite and a filter");
        let suites = TARGETS.iter().filter(|target| target.name == suite);
        let mut tests = suites.flat_map(|target| &target.tests);
        assert!(
            tests.any(|test| test.name.contains(filter)),
            "tests/outside-core: no test matches {line:?}"
        );
    }
}
