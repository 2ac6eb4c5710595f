//! A page of `docs/reference/`. Its generated sections lie between two marker lines; the rest is
//! written by hand.
//!
//! ```text
//! <!-- generated: NAME -->
//! <!-- end generated -->
//! ```

use std::path::PathBuf;
use std::{env, fs};

const UPDATE: &str = "UPDATE_DOCS=1 cargo test --workspace --test reference";
const START: &str = "<!-- generated: ";
const END: &str = "<!-- end generated -->\n";

/// Fails unless the page has exactly these sections, given by name and content. With
/// `UPDATE_DOCS=1`, writes them instead.
pub fn check(page: &str, sections: &[(&str, String)]) {
    let actual = read(page);
    let expected =
        fill(&actual, sections).unwrap_or_else(|reason| panic!("docs/reference/{page} {reason}"));
    if actual == expected {
        return;
    }
    if env::var_os("UPDATE_DOCS").is_some_and(|value| value == "1") {
        fs::write(path(page), expected).unwrap();
        return;
    }
    let lines = actual.lines().zip(expected.lines());
    let same = lines.take_while(|(page, code)| page == code).count();
    panic!(
        "docs/reference/{page}:{} does not match the code.\n  page: {}\n  code: {}\n\
         To update the page, run:\n  {UPDATE}",
        same + 1,
        actual.lines().nth(same).unwrap_or_default(),
        expected.lines().nth(same).unwrap_or_default(),
    );
}

pub fn read(page: &str) -> String {
    fs::read_to_string(path(page)).unwrap_or_else(|error| panic!("docs/reference/{page}: {error}"))
}

fn path(page: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../docs/reference", page]
        .iter()
        .collect()
}

/// Replaces the content of every section. The markers must name `sections`, in their order.
fn fill(page: &str, sections: &[(&str, String)]) -> Result<String, String> {
    let mut filled = String::new();
    let mut rest = page;
    for (name, content) in sections {
        let start = format!("{START}{name} -->\n");
        let missing = |line: &str| format!("lacks the line {} of {name}", line.trim_end());
        let (before, after) = rest.split_once(&start).ok_or_else(|| missing(&start))?;
        let section = after.split_once(END);
        let section = section.filter(|(old, _)| !old.contains(START));
        (_, rest) = section.ok_or_else(|| missing(END))?;
        filled += &format!("{before}{start}\n{}\n\n{END}", content.trim());
    }
    filled += rest;
    if filled.matches(START).count() != sections.len() {
        return Err("has a section that nothing generates".to_owned());
    }
    Ok(filled)
}

#[test]
fn only_the_text_between_markers_is_replaced() {
    let page = |content| format!("Before.\n{START}a -->\n{content}{END}After.\n");
    let sections = [("a", "new".to_owned())];
    assert_eq!(fill(&page("old\n"), &sections), Ok(page("\nnew\n\n")));
    assert_eq!(fill(&page("\nnew\n\n"), &sections), Ok(page("\nnew\n\n")));
}

#[test]
fn missing_and_unknown_markers_are_errors() {
    let sections = [("a", String::new())];
    for page in [
        "No markers.\n".to_owned(),
        format!("{START}a -->\nNo end.\n"),
        format!("{START}a -->\nNo end.\n{START}b -->\n{END}"),
        format!("{START}a -->\n{END}{START}b -->\n{END}"),
    ] {
        assert!(fill(&page, &sections).is_err(), "{page}");
    }
}
