//! The opening example of each guide, and the tests of the example declarations.

use std::fs;
use std::path::{Path, PathBuf};

use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::guide::follow_example;
use streamgauge_tests::process::run;

use crate::TIME_MAX;

/// The guides that other tests follow as a whole. The packaging suite covers the containers.
const FOLLOWED: [&str; 12] = [
    "backup",
    "cluster",
    "containers",
    "folders",
    "links",
    "lost-disk",
    "maintenance",
    "recovery",
    "restore",
    "security",
    "testing",
    "upgrading",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The paths of the files in some folders of `parent`, relative to that.
fn files(parent: &str, folders: [&str; 2], extension: &str) -> Vec<String> {
    let mut paths = Vec::from_iter(folders.iter().flat_map(|folder| {
        let entries = fs::read_dir(root().join(parent).join(folder)).unwrap();
        entries.map(move |it| format!("{folder}/{}", it.unwrap().file_name().display()))
    }));
    paths.retain(|it| it.ends_with(extension));
    paths.sort();
    paths
}

#[test]
fn each_guide_opens_with_an_example_that_works() {
    let mut pages = files("docs", ["jobs", "operations"], ".md");
    pages.retain(|page| {
        !FOLLOWED
            .iter()
            .any(|it| page.ends_with(&format!("/{it}.md")))
    });
    for page in test_scale::sample(3, pages) {
        follow_example(&page);
    }
}

#[test]
fn each_example_passes_its_test() {
    let mut command = streamgauge();
    command
        .current_dir(root().join("examples/tests"))
        .arg("test");
    command.args(test_scale::sample(
        10,
        files("examples", [".", "recipes"], ".yaml"),
    ));
    run(command, TIME_MAX).expect_success("test");
}
