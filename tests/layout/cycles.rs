//! The files that import each other, directly or through others, stay few.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::layers::members;
use crate::{files, read, root};

const FILES_MAX: usize = 25;
/// The crates with another limit. Those with a higher one have recursive types.
const OWN_LIMITS: [(&str, usize); 4] = [
    ("aggregator/formats", 35),
    ("aggregator/logical-plan", 55),
    ("aggregator/physical-plan", 50),
    ("aggregator/stream", 15),
];

/// The segments of a path from the crate's root.
type ItemPath = Vec<String>;

/// The paths in `a::{b, c::{d, e as f}}`, as seen from a module.
fn paths(tree: &str, module: &ItemPath) -> Vec<ItemPath> {
    let (mut all, mut groups, mut path) = (Vec::new(), Vec::new(), module.clone());
    for piece in tree.split_inclusive(['{', '}', ',']) {
        let names = piece
            .trim_end_matches(['{', '}', ','])
            .split_whitespace()
            .next();
        for name in names.unwrap_or_default().split("::") {
            match name {
                "crate" => path.clear(),
                "super" => _ = path.pop(),
                "self" | "" => {}
                _ => path.push(name.to_owned()),
            }
        }
        if piece.ends_with('{') {
            groups.push(path.clone());
            continue;
        }
        all.extend(names.map(|_| path));
        groups.pop_if(|_| piece.ends_with('}'));
        path = groups.last().unwrap_or(module).clone();
    }
    all
}

/// The imports of each module. The flag is false for a name that it only re-exports.
struct Imports(BTreeMap<ItemPath, Vec<(ItemPath, bool)>>);

impl Imports {
    fn of(directory: &Path) -> Imports {
        let mut modules = BTreeMap::new();
        for file in files(directory, "rs") {
            let path = file.strip_prefix(directory).unwrap().to_string_lossy();
            let path = path.trim_end_matches(".rs").trim_end_matches("/mod");
            let (module, source) = (
                Vec::from_iter(path.split('/').map(str::to_owned)),
                read(&file),
            );
            let mut imports = Vec::new();
            for start in [
                "\nuse ",
                "\npub use ",
                "\npub(crate) use ",
                "\npub(super) use ",
            ] {
                let trees = source
                    .split(start)
                    .skip(1)
                    .filter_map(|it| it.split(';').next());
                for path in trees.flat_map(|tree| paths(tree, &module)) {
                    let words = source.split(|it: char| !it.is_alphanumeric() && it != '_');
                    let mut mentions =
                        words.filter(|word| path.last().is_some_and(|it| it == word));
                    let is_used = !start.contains("pub") || mentions.nth(1).is_some();
                    imports.push((path, is_used));
                }
            }
            modules.insert(module, imports);
        }
        Imports(modules)
    }

    /// The module that defines an item, unless that is in another crate of the workspace.
    fn origin<'p>(&'p self, path: &'p [String]) -> Option<&'p ItemPath> {
        let (module, imports) = (1..=path.len())
            .rev()
            .find_map(|length| self.0.get_key_value(&path[..length]))?;
        if path
            .get(module.len())
            .is_some_and(|it| it.starts_with("streamgauge_"))
        {
            return None;
        }
        match imports
            .iter()
            .find(|(it, _)| it.last() == path.get(module.len()) && it != path)
        {
            Some((imported, _)) => self.origin(imported),
            None => Some(module),
        }
    }

    fn cycles(&self) -> BTreeSet<Vec<&ItemPath>> {
        let modules = Vec::from_iter(self.0.keys());
        let edges = Vec::from_iter(self.0.values().map(|imports| {
            let used = imports.iter().filter(|(_, is_used)| *is_used);
            Vec::from_iter(used.filter_map(|(it, _)| modules.binary_search(&self.origin(it)?).ok()))
        }));
        let reaches = Vec::from_iter((0..modules.len()).map(|first| {
            let (mut seen, mut open) = (vec![false; modules.len()], edges[first].clone());
            while let Some(next) = open.pop() {
                if !std::mem::replace(&mut seen[next], true) {
                    open.extend(&edges[next]);
                }
            }
            seen
        }));
        let cycle_of = |own: usize| {
            let others = (0..modules.len()).filter(|it| reaches[own][*it] && reaches[*it][own]);
            Vec::from_iter(others.map(|it| modules[it]))
        };
        (0..modules.len())
            .map(cycle_of)
            .filter(|it| it.len() > 1)
            .collect()
    }
}

#[test]
fn no_import_cycle_has_many_files() {
    for member in members() {
        for cycle in Imports::of(&root().join(&member).join("src")).cycles() {
            let limit = OWN_LIMITS.iter().find(|it| it.0 == member);
            let names = Vec::from_iter(cycle.iter().map(|it| it.join("/")));
            assert!(
                names.len() <= limit.map_or(FILES_MAX, |it| it.1),
                "{} files of {member} import each other: {names:?}",
                names.len()
            );
        }
    }
}

#[test]
fn a_cycle_is_found_through_groups_and_reexports() {
    let directory = tempfile::tempdir().unwrap();
    for (file, text) in [
        (
            "a.rs",
            "\nuse crate::{d::{self, D}, b::C as Other};\npub use streamgauge_e::Foreign;",
        ),
        ("b.rs", "\npub use crate::c::C;"),
        ("c.rs", "\nuse super::a::A;"),
        ("d.rs", "\nuse crate::a::Foreign;"),
    ] {
        std::fs::write(directory.path().join(file), text).unwrap();
    }
    let imports = Imports::of(directory.path());
    assert_eq!(Vec::from_iter(imports.cycles()), [[&["a"], &["c"]]]);
}
