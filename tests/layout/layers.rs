//! Imports run one way.
//!
//! Between crates, the order is that of the workspace's `members`. Inside a crate it is that of the
//! `mod` lines in `lib.rs`, from the top down, with blank lines between the layers. The modules of
//! a layer do not import each other, unless the comment [`MUTUAL`] precedes them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::{files, read, root};

const MUTUAL: &str = "// These import each other.";

/// The folders of the workspace's crates, from the bottom up.
pub fn members() -> Vec<String> {
    let manifest = read(&root().join("Cargo.toml"));
    let (_, list) = manifest.split_once("\nmembers = [").unwrap();
    let (list, _) = list.split_once(']').unwrap();
    list.split('"')
        .skip(1)
        .step_by(2)
        .map(str::to_owned)
        .collect()
}

fn first_word(text: &str) -> &str {
    let text = text.trim_start();
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    &text[..end.unwrap_or(text.len())]
}

/// The first segment of a path, or those of all paths in a group such as `{a::{b, c}, d}`.
fn first_segments(path: &str) -> Vec<&str> {
    if !path.starts_with('{') {
        return vec![first_word(path)];
    }
    let (mut segments, mut depth) = (Vec::new(), 0);
    for (at, character) in path.char_indices() {
        depth += i32::from(character == '{') - i32::from(character == '}');
        match (character, depth) {
            (_, 0) => break,
            ('{' | ',', 1) => segments.push(first_word(&path[at + 1..])),
            _ => {}
        }
    }
    segments
}

/// The names at the crate's root that a module uses, outside comments and unit tests. `depth` is
/// the number of `super::` that lead from the module to the root.
fn imports(source: &str, depth: usize) -> BTreeSet<String> {
    let lines = source
        .lines()
        .take_while(|line| !line.ends_with("mod tests {"));
    let lines: Vec<_> = lines
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect();
    let code = lines
        .join("\n")
        .replace(&"super::".repeat(depth), "crate::");
    let names = code.split("crate::").skip(1).flat_map(first_segments);
    names
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

struct Layers<'a> {
    /// The layer of each module, counted from the top, and whether it may import its neighbours.
    modules: BTreeMap<&'a str, (usize, bool)>,
    /// The modules that the re-exported names come from.
    origins: BTreeMap<&'a str, &'a str>,
}

impl<'a> Layers<'a> {
    fn of(lib: &'a str) -> Self {
        let mut modules = BTreeMap::new();
        for (number, layer) in (1..).zip(lib.split("\n\n")) {
            for line in layer.lines() {
                if let Some(name) = line.trim_start_matches("pub ").strip_prefix("mod ") {
                    // An inline module gathers re-exports for other crates: it is above all layers.
                    let number = if name.ends_with('{') { 0 } else { number };
                    modules.insert(first_word(name), (number, layer.contains(MUTUAL)));
                }
            }
        }
        let mut origins = BTreeMap::new();
        for statement in lib.split("\npub use ").skip(1) {
            let (paths, _) = statement.split_once(';').unwrap();
            let words = paths.split(|c: char| !c.is_alphanumeric() && c != '_');
            origins.extend(words.map(|word| (word, first_word(paths))));
        }
        Self { modules, origins }
    }

    fn allows(&self, importer: &str, name: &str) -> bool {
        let imported = match self.origins.get(name) {
            Some(origin) if !self.modules.contains_key(name) => origin,
            _ => name,
        };
        // What lib.rs defines itself belongs to no layer.
        let Some((target, _)) = self.modules.get(imported) else {
            return true;
        };
        let (own, is_mutual) = self.modules[importer];
        imported == importer || *target > own || (*target == own && is_mutual)
    }
}

fn upward_imports(source_directory: &Path) -> Vec<String> {
    let lib = read(&source_directory.join("lib.rs"));
    let layers = Layers::of(&lib);
    let mut wrong = Vec::new();
    for file in files(source_directory, "rs") {
        let path = file
            .strip_prefix(source_directory)
            .unwrap()
            .to_string_lossy();
        let path = path.trim_end_matches(".rs").trim_end_matches("/mod");
        let module: Vec<&str> = path.split('/').collect();
        let is_test = module.iter().any(|name| name.ends_with("tests"));
        if is_test || ["lib", "main"].contains(&path) {
            continue;
        }
        for name in imports(&read(&file), module.len()) {
            if !layers.allows(module[0], &name) {
                wrong.push(format!("{} imports {name}", file.display()));
            }
        }
    }
    wrong
}

#[test]
fn no_import_runs_upwards_in_any_crate() {
    // Like the modules of tests, the crate of tests has no layers.
    let crates = members().into_iter().filter(|it| it != "aggregator/tests");
    let wrong: Vec<String> = crates
        .flat_map(|member| upward_imports(&root().join(member).join("src")))
        .collect();
    assert!(
        wrong.is_empty(),
        "imports run upwards:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn a_crate_depends_only_on_the_members_before_it() {
    let mut before = BTreeSet::new();
    for member in members() {
        let manifest = read(&root().join(&member).join("Cargo.toml"));
        for line in manifest
            .lines()
            .filter(|line| line.starts_with("streamgauge"))
        {
            let dependency = line.split(['.', ' ']).next().unwrap();
            assert!(
                before.contains(dependency),
                "{member} depends on {dependency}"
            );
        }
        before.insert(manifest.split('"').nth(1).unwrap().to_owned());
    }
    for manifest in files(&root().join("broker"), "toml") {
        let text = read(&manifest);
        let is_member = before.contains(text.split('"').nth(1).unwrap());
        assert!(
            is_member || text.contains("[workspace]"),
            "{} is not among the members",
            manifest.display()
        );
    }
}

#[test]
fn an_upward_import_is_found_however_it_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let write = |file: &str, text: &str| std::fs::write(directory.path().join(file), text).unwrap();
    std::fs::create_dir(directory.path().join("low")).unwrap();
    write(
        "lib.rs",
        "pub mod high;\n\nmod low;\nmod peer;\n\nmod lowest;\n\npub use high::{Item, inner};\n\n\
         pub mod facade {\n}\n",
    );
    for (code, is_upward) in [
        ("use crate::high::Item;", true),
        ("use crate::{\n    lowest::{a, b},\n    high,\n};", true),
        ("use super::super::high;", true),
        ("fn f() { crate::inner::f() }", true),
        ("use crate::Item;", true),
        ("use crate::facade::Item;", true),
        ("use crate::peer;", true),
        ("use super::high;", false),
        ("use crate::{low, lowest::{high}};", false),
        (
            "// crate::high\n#[cfg(test)]\nmod tests {\n    use crate::high;\n}",
            false,
        ),
    ] {
        write("low/file.rs", code);
        assert_eq!(
            !upward_imports(directory.path()).is_empty(),
            is_upward,
            "{code}"
        );
    }
}

#[test]
fn only_the_syntax_uses_sqlparser_and_only_for_its_tokens() {
    let source = root().join("aggregator");
    let syntax = [
        "logical-plan/src/syntax",
        "tests/src/logical_plan/syntax_comments.rs",
    ];
    let mut others = files(&source, "rs");
    others.retain(|file| {
        let text = read(file);
        let is_syntax = syntax.iter().any(|it| file.starts_with(source.join(it)));
        text.contains("sqlparser::parser") || !is_syntax && text.contains("sqlparser::")
    });
    assert!(others.is_empty(), "{others:?}");
}

#[test]
fn execution_does_not_depend_on_the_sql_front_end() {
    for name in ["physical-plan", "stream"] {
        let manifest = read(&root().join(format!("aggregator/{name}/Cargo.toml")));
        let (normal, _) = manifest.split_once("[dev-dependencies]").unwrap();
        for front_end in ["streamgauge-sql", "streamgauge-catalog"] {
            assert!(!normal.contains(front_end), "{name} depends on {front_end}");
        }
    }
}
