//! The public items of the released crates are those in `public.txt`, with the same shapes.
//!
//! The sources are parsed, not compiled. So the list lacks auto traits such as `Send`, and does not
//! distinguish two types of the workspace that have the same name.

mod list;
mod macros;
mod modules;
mod shape;
mod tests;

use std::path::{Path, PathBuf};
use std::{env, fs};

use list::Shapes;
use modules::Modules;

const RELEASED: [&str; 4] = [
    "streamgauge",
    "streamgauge_aggregator",
    "streamgauge_protocol",
    "streamgauge_storage",
];

const ON_BROKEN: &str = "\
These public items were removed or changed, which breaks programs written against a release.
Re-export a moved item at its old path. Instead of changing a type or a function, add a new one.
If a released type must grow, name it in backticks under \"Unreleased\" in CHANGELOG.md, and run
`UPDATE_API=1 cargo test --workspace --test api`. If the item is in no release yet, first delete
its lines from tests/api/public.txt.";

const ON_ADDED: &str = "\
These items became public, and the next release would have to keep them.
Prefer `pub(crate)`, or a module that broker/src/lib.rs does not re-export. If other programs are
meant to use them, give new types `#[non_exhaustive]` and a constructor, and run
`UPDATE_API=1 cargo test --workspace --test api`.";

#[test]
fn the_public_items_are_those_of_the_list() {
    // The variable is read at run time, so that the test can be pointed at another checkout.
    let package = env::var("CARGO_MANIFEST_DIR").unwrap_or(env!("CARGO_MANIFEST_DIR").into());
    let root = PathBuf::from(package).join("..");
    let file = root.join("tests/api/public.txt");
    let current = list::write(&libraries(&root), &RELEASED);
    let changelog = read(&root.join("CHANGELOG.md"));
    let is_update = env::var_os("UPDATE_API").is_some();
    if let Err(complaint) = check(&read(&file), &current, is_update.then_some(&changelog)) {
        panic!("\n{complaint}");
    }
    if is_update {
        fs::write(file, current).unwrap();
    }
}

/// Compares two lists. An update passes the changelog: it accepts additions, and changes to the
/// items that the section "Unreleased" names.
fn check(listed: &str, current: &str, changelog: Option<&str>) -> Result<(), String> {
    let (listed, current) = (list::read(listed), list::read(current));
    let (mut broken, mut added) = (missing(&listed, &current), missing(&current, &listed));
    if let Some(changelog) = changelog {
        let mut sections = changelog.split("\n## ");
        let unreleased = sections.find(|section| section.starts_with("Unreleased"));
        let quoted = unreleased.unwrap_or_default().split('`').skip(1).step_by(2);
        let names = Vec::from_iter(quoted.flat_map(|path| path.split("::")));
        broken.retain(|path, _| !names.contains(&name_of(path)));
        added.retain(|path, _| broken.contains_key(path));
    }
    let (mut changes, mut additions) = (String::new(), String::new());
    for (path, lines) in &broken {
        changes += &format!("\n{path}");
        changes.extend(lines.iter().map(|line| format!("\n  - {line}")));
        let new_lines = added.remove(path).unwrap_or_default();
        changes.extend(new_lines.iter().map(|line| format!("\n  + {line}")));
    }
    for (path, lines) in &added {
        additions += &format!("\n{path}");
        additions.extend(lines.iter().map(|line| format!("\n  + {line}")));
    }
    let parts = [(ON_BROKEN, changes), (ON_ADDED, additions)].into_iter();
    let parts = parts.filter(|(_, items)| !items.is_empty());
    let complaint =
        String::from_iter(parts.map(|(advice, items)| format!("{advice}\n{items}\n\n")));
    complaint.is_empty().then_some(()).ok_or(complaint)
}

/// The lines of `wanted` that `found` lacks. A type without a public path may have gained one.
fn missing(wanted: &Shapes, found: &Shapes) -> Shapes {
    let mut missing = wanted.clone();
    missing.retain(|path, lines| {
        let heirs = path.strip_prefix("_::").into_iter().flat_map(|name| {
            let namesakes = found.iter().filter(move |(path, _)| name_of(path) == name);
            namesakes.map(|(_, lines)| lines)
        });
        for present in heirs.chain(found.get(path)) {
            lines.retain(|line| !present.contains(line));
        }
        !lines.is_empty()
    });
    missing
}

fn name_of(path: &str) -> &str {
    path.rsplit("::").next().unwrap()
}

/// The libraries of the product: the workspace's members without those for tests and benchmarks.
fn libraries(root: &Path) -> Modules {
    let manifest = read(&root.join("Cargo.toml"));
    let (_, members) = manifest.split_once("\nmembers = [").unwrap();
    let (members, _) = members.split_once(']').unwrap();
    let members = members.split('"').skip(1).step_by(2);
    let mut modules = Modules::default();
    for member in members.filter(|member| !["tests", "benches"].contains(member)) {
        let manifest = read(&root.join(member).join("Cargo.toml"));
        let name = manifest.split('"').nth(1).unwrap();
        let directory = root.join(member).join("src");
        modules.add_crate(name, &read(&directory.join("lib.rs")), &directory);
    }
    modules
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}
