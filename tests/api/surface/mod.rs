//! The released crates have the public items of `public.txt`, with the same shapes. That list is
//! the last release's, and never changes. `unreleased.txt` has what was added since.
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
use modules::{Modules, Target};
use streamgauge_aggregator::alert::change::digest;

const RELEASED: [&str; 4] = [
    "streamgauge",
    "streamgauge_aggregator",
    "streamgauge_protocol",
    "streamgauge_storage",
];

/// The digest of `public.txt` as of 0.1.5. A release appends `unreleased.txt` to that list.
const RELEASED_DIGEST: &str = "f6c489c76e6340db";

const ON_BROKEN: &str = "\
These public items were removed or changed, which breaks programs written against a release.
Re-export a moved item at its old path. Instead of changing a type or a function, add a new one.
Give the inside a type of its own, and convert at the border.";

const ON_ADDED: &str = "\
The additions since the last release differ from tests/api/unreleased.txt. The next release would
have to keep them. Keep an item out of broker/src/lib.rs and aggregator/src/lib.rs, and put a new
method of a released type into an extension trait that they do not list. If other programs are meant
to use them, give new types `#[non_exhaustive]` and a constructor, and run
`UPDATE_API=1 cargo test --workspace --test api`.";

#[test]
fn the_public_items_are_those_of_the_list() {
    // The variable is read at run time, so that the test can be pointed at another checkout.
    let package = env::var("CARGO_MANIFEST_DIR").unwrap_or(env!("CARGO_MANIFEST_DIR").into());
    let root = PathBuf::from(package).join("..");
    let released = read(&root.join("tests/api/public.txt"));
    assert_eq!(
        digest(&released),
        RELEASED_DIGEST,
        "restore tests/api/public.txt"
    );
    let modules = libraries(&root);
    assert_no_whole_module_is_exported(&modules);
    let current = list::write(&modules, &RELEASED);
    let file = root.join("tests/api/unreleased.txt");
    let listed = env::var_os("UPDATE_API").is_none().then(|| read(&file));
    match check(&released, listed.as_deref(), &current) {
        Err(complaint) => panic!("\n{complaint}"),
        Ok(additions) if listed.is_none() => fs::write(file, additions).unwrap(),
        Ok(_) => {}
    }
}

/// A re-exported module would make each new `pub` item in it public.
fn assert_no_whole_module_is_exported(modules: &Modules) {
    for (name, source) in [
        ("streamgauge", include_str!("../../../broker/src/lib.rs")),
        (
            "streamgauge_aggregator",
            include_str!("../../../aggregator/src/lib.rs"),
        ),
    ] {
        assert!(!source.contains("*;"), "{name} has a glob import");
        let library = modules.crates[name];
        let mut pending = vec![library];
        while let Some(module) = pending.pop() {
            for (name, target) in modules.exports(module) {
                if let Target::Module(inner) = target {
                    assert_eq!(
                        modules.root_of(inner),
                        library,
                        "list the items of `{name}`"
                    );
                    pending.push(inner);
                }
            }
        }
    }
}

/// Returns the list of the additions to a release. They must be `unreleased`, if that is given.
fn check(released: &str, unreleased: Option<&str>, current: &str) -> Result<String, String> {
    let (released, current) = (list::read(released), list::read(current));
    let (broken, mut added) = (missing(&released, &current), missing(&current, &released));
    if !broken.is_empty() {
        added.retain(|path, _| broken.contains_key(path));
        return Err(complaint(ON_BROKEN, &broken, &added));
    }
    match unreleased.map(list::read).filter(|listed| *listed != added) {
        Some(it) => Err(complaint(
            ON_ADDED,
            &missing(&it, &added),
            &missing(&added, &it),
        )),
        None => Ok(printed(&added, "    ")),
    }
}

fn complaint(advice: &str, removed: &Shapes, added: &Shapes) -> String {
    format!(
        "{advice}\n\n{}{}",
        printed(removed, "  - "),
        printed(added, "  + ")
    )
}

fn printed(shapes: &Shapes, indent: &str) -> String {
    let mut text = String::new();
    for (path, lines) in shapes {
        text += &format!("{path}\n");
        text.extend(lines.iter().map(|line| format!("{indent}{line}\n")));
    }
    text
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
