//! The links between the pages of the manual, and the paths that they name.

use std::path::Path;

use crate::{files, read, root};

/// The lines of a page outside fenced code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("\n```").step_by(2).flat_map(str::lines)
}

fn has_anchor(page: &Path, anchor: &str) -> bool {
    let text = read(page);
    let mut headings = prose(&text).filter(|line| line.starts_with('#'));
    headings.any(|heading| {
        let words = heading.trim_start_matches('#').trim().to_lowercase();
        let is_kept = |c: &char| c.is_alphanumeric() || "-_".contains(*c);
        words
            .replace(' ', "-")
            .chars()
            .filter(is_kept)
            .eq(anchor.chars())
    })
}

fn links(line: &str) -> Vec<&str> {
    if let Some((_, target)) = line.split_once("]: ").filter(|_| line.starts_with('[')) {
        return vec![target];
    }
    let targets = line.split("](").skip(1);
    targets
        .filter_map(|rest| Some(rest.split_once(')')?.0))
        .collect()
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let mut broken = Vec::new();
    for page in files(root(), "md") {
        let text = read(&page);
        for link in prose(&text)
            .flat_map(links)
            .filter(|link| !link.contains("://"))
        {
            let target = match link.split('#').next() {
                Some("") | None => page.clone(),
                Some(file) => page.with_file_name(file),
            };
            let anchor = link.split_once('#').map(|(_, anchor)| anchor);
            if !target.exists() || anchor.is_some_and(|anchor| !has_anchor(&target, anchor)) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn every_path_in_backticks_exists() {
    let folders = [
        "aggregator/",
        "benches/",
        "broker/",
        "docs/",
        "examples/",
        "protocol/",
        "storage/",
        "tests/",
    ];
    let mut missing = Vec::new();
    for page in files(root(), "md") {
        let text = read(&page);
        for code in prose(&text).flat_map(|line| line.split('`').skip(1).step_by(2)) {
            let is_path = folders.iter().any(|folder| code.starts_with(folder));
            if is_path && !code.contains([' ', '*', '{', '<']) && !root().join(code).exists() {
                missing.push(format!("{}: {code}", page.display()));
            }
        }
    }
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

#[test]
fn the_index_lists_every_page() {
    let docs = root().join("docs");
    let index = read(&docs.join("README.md"));
    for page in files(&docs, "md") {
        let page = page.strip_prefix(&docs).unwrap().to_string_lossy();
        assert!(
            page == "README.md" || index.contains(&format!("]({page})")),
            "docs/README.md has no link to {page}"
        );
    }
}
