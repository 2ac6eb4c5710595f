//! The list of public items: how it is collected from the modules, written and read.
//!
//! ```text
//! streamgauge_storage::Term           each public path of an item,
//!     struct { 0 }                    and then the lines of its shape
//!     field 0: u64
//! ```
//!
//! A type that has no public path, but occurs in a public signature, is listed as `_::Name`.

use std::collections::{BTreeMap, BTreeSet};

use syn::{Item, ItemImpl, Type};

use super::modules::{Modules, Target, definition};
use super::shape::Printer;

/// The lines of the shape at each public path.
pub type Shapes = BTreeMap<String, BTreeSet<String>>;

type Paths = BTreeMap<Target, BTreeSet<String>>;

/// The list of all that a program can reach from these crates.
pub fn write(modules: &Modules, crates: &[&str]) -> String {
    let mut paths = Paths::new();
    for name in crates {
        add_paths(modules, modules.crates[*name], name, &mut paths);
    }
    let blocks = impl_blocks(modules, &paths);
    let mut entries = BTreeSet::new();
    let mut pending = Vec::from_iter(paths.keys().cloned());
    while let Some(target) = pending.pop() {
        let (lines, mentioned) = match &target {
            Target::Module(_) => (vec!["mod".to_owned()], Vec::new()),
            Target::Foreign(path) => (vec![format!("use {path}")], Vec::new()),
            Target::Item(item) => shape(modules, *item, blocks.get(item).map_or(&[], |it| it)),
        };
        entries.insert((paths[&target].clone(), lines));
        for item in mentioned {
            paths.entry(Target::Item(item)).or_insert_with(|| {
                pending.push(Target::Item(item));
                let (name, _) = definition(&modules.items[item].1).unwrap();
                BTreeSet::from([format!("_::{name}")])
            });
        }
    }
    let lines = entries.into_iter().flat_map(|(paths, lines)| {
        let lines = lines.into_iter().map(|line| format!("    {line}"));
        paths.into_iter().chain(lines)
    });
    lines.map(|line| line + "\n").collect()
}

pub fn read(list: &str) -> Shapes {
    let mut shapes = Shapes::new();
    let (mut paths, mut is_in_shape) = (Vec::new(), false);
    for line in list.lines() {
        if let Some(line) = line.strip_prefix("    ") {
            for path in paths.iter().cloned() {
                shapes.entry(path).or_default().insert(line.to_owned());
            }
            is_in_shape = true;
        } else {
            if std::mem::take(&mut is_in_shape) {
                paths.clear();
            }
            paths.push(line.to_owned());
        }
    }
    shapes
}

fn add_paths(modules: &Modules, module: usize, prefix: &str, paths: &mut Paths) {
    for (name, target) in modules.exports(module) {
        let path = format!("{prefix}::{name}");
        if let Target::Module(inner) = target {
            add_paths(modules, inner, &path, paths);
        }
        paths.entry(target).or_default().insert(path);
    }
}

/// An `impl`, its module, and whether it is listed under its type. Otherwise the type is foreign,
/// and the `impl` is listed under its trait.
type Block<'a> = (usize, &'a ItemImpl, bool);

/// The `impl` blocks of each item, except those of traits that a program cannot name.
fn impl_blocks<'a>(modules: &'a Modules, paths: &Paths) -> BTreeMap<usize, Vec<Block<'a>>> {
    let mut blocks = BTreeMap::<_, Vec<_>>::new();
    for (module, item) in &modules.items {
        let Item::Impl(block) = item else { continue };
        let (mut of_trait, mut of_type) = (printer(modules, *module), printer(modules, *module));
        of_trait.trait_of(block);
        of_type.of_type(&block.self_ty);
        let is_named = |item: &usize| paths.contains_key(&Target::Item(*item));
        let own = match &*block.self_ty {
            Type::Path(it) => {
                let names = Vec::from_iter(it.path.segments.iter().map(|it| it.ident.to_string()));
                let targets = modules.resolve(*module, &names, false);
                (of_type.mentioned.first()).filter(|it| targets.contains(&Target::Item(**it)))
            }
            _ => None,
        };
        let arguments = of_type.mentioned.iter().skip(usize::from(own.is_some()));
        if let Some(owner) = own.or(of_trait.mentioned.first())
            && arguments.chain(&of_trait.mentioned).all(is_named)
        {
            let block = (*module, block, own.is_some());
            blocks.entry(*owner).or_default().push(block);
        }
    }
    blocks
}

/// The lines of an item and of its `impl` blocks, and the items that they mention.
fn shape(modules: &Modules, item: usize, blocks: &[Block]) -> (Vec<String>, Vec<usize>) {
    let (module, item) = &modules.items[item];
    let mut printer = printer(modules, *module);
    let mut lines = printer.item(item);
    for (module, block, is_under_type) in blocks {
        printer.module = *module;
        printer.own_type = is_under_type.then_some(&*block.self_ty);
        lines.extend(printer.members(block));
    }
    lines[1..].sort();
    lines.dedup();
    (lines, printer.mentioned)
}

fn printer(modules: &Modules, module: usize) -> Printer<'_> {
    Printer {
        modules,
        module,
        own_type: None,
        mentioned: Vec::new(),
    }
}
