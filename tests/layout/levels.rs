//! Brokers check the cluster's level through the table in `controller/features.rs`.

use crate::{files, read, root};

/// The most checks of a level. Those of the last release's levels are deleted, not kept.
const CHECKS_MAX: usize = 15;

/// The files that name levels: the table, and the rules by which old records are replayed.
const NUMBERED: [&str; 3] = [
    "controller/levels.rs",
    "controller/job_producers.rs",
    "controller/first_release_jobs.rs",
];

/// True if the line speaks of a level, and compares it with a number of metadata.version.
fn compares_with_a_number(line: &str) -> bool {
    let words = Vec::from_iter(line.split([' ', '(', ')', ';', ',']));
    let is_operator = |word: &str| ["<", "<=", ">", ">=", "=", "=="].contains(&word);
    let is_level = |word: &str| word.parse().is_ok_and(|it: i16| (29..50).contains(&it));
    let lower = line.to_lowercase();
    (lower.contains("level") || lower.contains("metadata_version") || lower.contains(": i16"))
        && words
            .windows(2)
            .any(|it| is_operator(it[0]) && is_level(it[1]))
}

#[test]
fn every_check_of_a_level_names_a_feature() {
    let broker = root().join("broker");
    let (mut wrong, mut checks) = (Vec::new(), Vec::new());
    for file in files(&broker, "rs") {
        let name = file.strip_prefix(&broker).unwrap().to_string_lossy();
        let is_test = ["tests/", "tests.rs", "test_util"]
            .iter()
            .any(|it| name.contains(it));
        if is_test {
            continue;
        }
        let source = read(&file);
        let code = source.lines().take_while(|it| !it.ends_with("mod tests {"));
        for line in code.filter(|it| !it.trim_start().starts_with("//")) {
            if line.contains(".supports(") {
                checks.push(format!("{name}: {line}"));
            }
            if compares_with_a_number(line) && !NUMBERED.iter().any(|it| name.ends_with(it)) {
                wrong.push(format!("{name}: {line}"));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "add a Feature, and call `supports`:\n{}",
        wrong.join("\n")
    );
    assert!(
        checks.len() <= CHECKS_MAX,
        "check a feature in fewer places:\n{}",
        checks.join("\n")
    );
}

#[test]
fn a_number_is_found_in_a_comparison_and_in_a_constant() {
    assert!(compares_with_a_number("if image.level() >= 34 {"));
    assert!(compares_with_a_number("pub const SAVE_POINTS: i16 = 33;"));
    assert!(!compares_with_a_number("if extent.level > 0 {"));
}
