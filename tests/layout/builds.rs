//! README's two commands and the tests of one crate share their build, and every property test
//! follows `TEST_SCALE`.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use streamgauge_tests::process::run;

use crate::layers::members;
use crate::{files, read, root};

/// The crates that a selection compiles for the target, each with its features.
fn crates(selection: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--offline", "--prefix=none", "--format={p} [{f}]"]);
    cargo.args(selection.split(' ')).current_dir(root());
    let tree = run(cargo, Duration::from_secs(120)).expect_success("cargo tree");
    let lines = tree.lines().map(|line| line.trim_end_matches(" (*)"));
    lines.map(str::to_owned).collect()
}

#[test]
fn the_demo_compiles_every_crate_as_the_tests_do() {
    let of_demo = crates("--features=test-util --edges=normal,no-proc-macro");
    let of_tests = crates("--workspace --edges=normal,dev,no-proc-macro");
    let twice = Vec::from_iter(of_demo.difference(&of_tests));
    assert!(
        twice.is_empty(),
        "the tests give these crates more features; add those to `test-util` in \
         broker/Cargo.toml: {twice:#?}"
    );
}

#[test]
fn the_tests_of_one_crate_compile_all_others_as_the_workspace_does() {
    let of_all = crates("--workspace --edges=normal,dev,build");
    let mut libraries = members();
    libraries.retain(|it| {
        it.starts_with("aggregator/") || it.starts_with("broker/") && it != "broker/commit"
    });
    for member in test_scale::sample(4, libraries) {
        let manifest = format!("--manifest-path={member}/Cargo.toml");
        let of_one = crates(&format!("{manifest} --edges=normal,dev,build"));
        let others = of_one.difference(&of_all);
        let twice = Vec::from_iter(others.filter(|it| !it.contains(&format!("/{member})"))));
        assert!(
            twice.is_empty(),
            "the tests of {member} give these crates other features; add those of the workspace to \
             tests/workspace-hack: {twice:#?}"
        );
    }
}

#[test]
fn every_property_takes_its_cases_and_its_seed_from_the_scale() {
    let mut unscaled = files(root(), "rs");
    unscaled.retain(|file| {
        let source = read(file);
        source.matches("proptest!").count() > source.matches("test_scale::cases(").count()
    });
    assert!(
        unscaled.is_empty(),
        "add #![proptest_config(test_scale::cases(256))] to the properties in {unscaled:#?}"
    );
}
