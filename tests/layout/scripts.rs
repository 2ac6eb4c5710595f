//! `tests/long.sh --all` runs every test, and `.ci/run` a small core of every long suite.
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
/// More tests than this do not fit in the time that `.ci/budgets` gives the gate.
const CORE_TESTS_MAX: usize = 250;
/// The option of `tests/long.sh --all` that runs test executables through `tests/resume.sh`.
const RUNNER: &str = " --config target.'cfg(all())'.runner='tests/resume.sh'";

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
    bash.env("STEPS_DRY_RUN", "1").env_remove("STREAMGAUGE_BIN");
    bash.env("CARGO_TARGET_DIR", scratch.path());
    let output = run(bash, TIME_MAX).expect_success(script);
    output.lines().map(str::to_owned).collect()
}

fn runs(command: &str, target: &Target, test: &Test) -> bool {
    let Some((_, arguments)) = command.split_once("cargo test --workspace") else {
        return false;
    };
    // The runner adds `--exact`.
    let is_exact = arguments.starts_with(RUNNER) || arguments.contains(" --exact");
    let arguments = arguments.trim_start_matches(RUNNER);
    let (cargo, harness) = arguments.split_once(" -- ").unwrap_or((arguments, ""));
    let is_selected = match cargo.split_whitespace().collect::<Vec<_>>()[..] {
        [] | ["--no-fail-fast"] => target.is_default,
        ["--test", name] => name == target.name,
        _ => false,
    };
    let matches = |filter: &str| test.name == filter || !is_exact && test.name.contains(filter);
    let (mut wants_ignored, mut is_skipped, mut filters) = (false, false, Vec::new());
    let mut options = harness.split_whitespace();
    while let Some(option) = options.next() {
        match option {
            "--exact" => {}
            "--ignored" => wants_ignored = true,
            "--skip" => is_skipped |= matches(options.next().unwrap()),
            filter => filters.push(filter),
        }
    }
    let is_named = filters.is_empty() || filters.into_iter().any(matches);
    is_selected && is_named && !is_skipped && wants_ignored == test.is_ignored
}

/// Whether `earlier.sh` runs the test with the program of a release: the rolling upgrade, and the
/// functions that write a release's data directories.
fn needs_a_release(test: &Test) -> bool {
    test.is_ignored && (test.name.starts_with("upgrade::") || test.name.ends_with("keep"))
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
        let is_found = ["tests/machine/test_", "tests/packaging/test_"]
            .map(|prefix| root().join(prefix))
            .iter()
            .any(|it| file.to_string_lossy().starts_with(&*it.to_string_lossy()));
        if read(&file).contains("def test_") && !is_found {
            left_out.push(file.display().to_string());
        }
    }
    assert!(left_out.is_empty(), "no script runs {left_out:#?}");
    for script in [
        "machine/run.sh",
        "packaging/run.sh",
        "earlier.sh upgrade",
        "planted-bugs.sh",
    ] {
        let is_run = all.iter().any(|command| command.contains(script));
        assert!(is_run, "tests/long.sh --all does not run {script}");
    }
}

/// The entries of `tests/core`, as pairs of a suite and a test.
fn core() -> Vec<(String, String)> {
    let list = read(&root().join("tests/core"));
    let (mut suite, mut entries) = ("", Vec::new());
    for line in list.lines() {
        if line.starts_with('[') {
            suite = line.trim_matches(['[', ']']);
        } else if !line.is_empty() && !line.contains(['#', '=']) {
            entries.push((suite.to_owned(), line.to_owned()));
        }
    }
    entries
}

/// The tests of the packages, as unittest names them: `module.Class.method`.
fn packaging_tests() -> Vec<String> {
    let mut tests = Vec::new();
    for file in files(&root().join("tests/packaging"), "py") {
        let module = file.file_stem().unwrap().to_string_lossy();
        let (source, mut class) = (read(&file), "");
        for line in source.lines() {
            let head = line.split(['(', ':']).next().unwrap();
            if let Some(name) = head.strip_prefix("class ") {
                class = name;
            } else if let Some(name) = head.strip_prefix("    def test_") {
                tests.push(format!("{module}.{class}.test_{name}"));
            }
        }
    }
    tests
}

#[test]
fn the_gate_has_the_default_tests_the_releases_and_a_core_of_each_suite() {
    let (gate, core) = (commands(".ci/run", &[]), core());
    for target in &*TARGETS {
        let (name, mut has_core) = (&target.name, false);
        for test in target.tests.iter().filter(|test| !test.is_ignored) {
            let is_run = gate.iter().any(|command| runs(command, target, test));
            let is_listed = core.contains(&(name.clone(), test.name.clone()));
            let is_wanted = target.is_default || name == "releases" || is_listed;
            let test = &test.name;
            assert_eq!(is_run, is_wanted, "whether .ci/run runs {name} {test}");
            has_core |= is_run;
        }
        let is_long = !target.is_default && !target.tests.is_empty();
        assert!(has_core || !is_long, "tests/core lists no test of {name}");
    }
    let mut packaging = gate.iter().filter(|it| it.contains("packaging/run.sh"));
    assert!(packaging.any(|it| it.contains(" -k ")), "{gate:#?}");
}

#[test]
fn the_core_is_small_and_each_entry_names_a_test() {
    let mut known = BTreeSet::new();
    for target in TARGETS.iter().filter(|target| !target.is_default) {
        let tests = target.tests.iter().filter(|test| !test.is_ignored);
        known.extend(tests.map(|test| (target.name.clone(), test.name.clone())));
    }
    let packaging = packaging_tests().into_iter();
    known.extend(packaging.map(|test| ("packaging".to_owned(), test)));
    let core = core();
    let unknown = Vec::from_iter(core.iter().filter(|entry| !known.contains(entry)));
    assert!(unknown.is_empty(), "tests/core: no such test: {unknown:#?}");
    assert!(core.len() <= CORE_TESTS_MAX, "{} core tests", core.len());
}

#[test]
fn the_gate_selects_only_scenarios_of_links_that_exist() {
    let gate = commands(".ci/run", &[]).join(" ");
    let (_, selection) = gate.split_once("LINKS_SCENARIO=").expect("a selection");
    let scenarios = read(&root().join("tests/links/main.rs"));
    for part in selection.split(' ').next().unwrap().split(',') {
        let is_named = |line: &str| line.ends_with(',') && line.contains(part);
        assert!(scenarios.lines().any(is_named), "no scenario has {part}");
    }
}
