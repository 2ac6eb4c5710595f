//! The workspace's manifest has the number of the next release. All other places agree with it.

use std::path::PathBuf;

use crate::{files, read, root};

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
fn the_changelog_numbers_the_releases_in_their_order() {
    let commits = read(&root().join("tests/releases/commits"));
    let commits = commits.lines().filter(|line| !line.starts_with('#'));
    let commits = Vec::from_iter(commits.map(|line| &line.split(' ').nth(1).unwrap()[..7]));
    assert_eq!(VERSION, format!("0.1.{}", commits.len()));

    let changelog = read(&root().join("CHANGELOG.md"));
    let mut headings = changelog.lines().rev().filter(|it| it.starts_with("## "));
    for (number, commit) in commits.iter().enumerate() {
        let (found, wanted) = (
            headings.next().unwrap(),
            format!("## 0.1.{number} ({commit}"),
        );
        assert!(found.starts_with(&wanted), "{found} should be {wanted}…");
    }
    let rest = Vec::from_iter(headings);
    assert_eq!(rest, [format!("## {VERSION} (unreleased)")]);
}

#[test]
fn the_packages_the_chart_and_the_guides_name_this_version() {
    let mut paths: Vec<PathBuf> = vec![
        root().join("README.md"),
        root().join("packaging/Dockerfile"),
    ];
    paths.extend(files(&root().join("docs"), "md"));
    paths.extend(files(&root().join("packaging"), "yaml"));
    let mut found = 0;
    for path in paths {
        let text = read(&path);
        let mut prefixes = vec![
            "streamgauge:",
            "streamgauge-",
            "streamgauge_",
            "with_tag(\"",
        ];
        if path.ends_with("Chart.yaml") {
            prefixes.extend(["\nversion: ", "\nappVersion: "]);
        }
        for rest in prefixes.iter().flat_map(|it| text.split(it).skip(1)) {
            let mut words = rest.split(|c: char| !c.is_ascii_digit() && c != '.');
            let version = words.next().unwrap().trim_end_matches('.');
            if version.starts_with("0.") {
                assert_eq!(version, VERSION, "in {}", path.display());
                found += 1;
            }
        }
    }
    assert!(found >= 5, "only {found} versions were found");
}
