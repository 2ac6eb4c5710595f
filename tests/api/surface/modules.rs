//! The modules of the workspace's libraries, parsed from their sources, and name resolution.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use quote::ToTokens;
use syn::{Attribute, Item, UseTree, Visibility};

use super::macros;

/// What a name stands for. The numbers are indexes into the lists of [`Modules`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Module(usize),
    Item(usize),
    /// A path that is not followed further, such as one into another project's crate.
    Foreign(String),
}

#[derive(Default)]
pub struct Modules {
    /// The root module of each crate.
    pub crates: BTreeMap<String, usize>,
    /// All items except modules and imports, each with its module.
    pub items: Vec<(usize, Item)>,
    modules: Vec<Module>,
}

struct Module {
    parent: Option<usize>,
    root: usize,
    bindings: Vec<Binding>,
}

/// A name that a module defines or imports. A glob import has the name `*`.
struct Binding {
    name: String,
    is_public: bool,
    origin: Origin,
    /// Keeps an import such as `use start::start` from resolving through itself.
    is_resolving: Cell<bool>,
}

enum Origin {
    Definition(Target),
    Import(Vec<String>),
}

impl Modules {
    /// Adds a crate from the text of its `lib.rs`, which lies in `directory`.
    pub fn add_crate(&mut self, name: &str, source: &str, directory: &Path) {
        let root = self.add_module(None, parse(source, directory), directory);
        self.crates.insert(name.replace('-', "_"), root);
    }

    fn add_module(&mut self, parent: Option<usize>, items: Vec<Item>, directory: &Path) -> usize {
        let module = self.modules.len();
        self.modules.push(Module {
            parent,
            root: parent.map_or(module, |parent| self.modules[parent].root),
            bindings: Vec::new(),
        });
        for item in items.into_iter().flat_map(macros::expand) {
            self.add_item(module, item, directory);
        }
        module
    }

    fn add_item(&mut self, module: usize, item: Item, directory: &Path) {
        match item {
            Item::Use(import) if !is_for_tests(&import.attrs) => {
                self.add_import(module, is_public(&import.vis), &import.tree, Vec::new());
            }
            Item::Mod(child) if !is_for_tests(&child.attrs) => {
                let directory = directory.join(directory_of(&child));
                let items = child.content.map(|(_, items)| items);
                let items = items.unwrap_or_else(|| read_module(&directory));
                let target = Target::Module(self.add_module(Some(module), items, &directory));
                let (name, origin) = (child.ident.to_string(), Origin::Definition(target));
                self.bind(module, name, is_public(&child.vis), origin);
            }
            Item::Impl(ref block) if !is_for_tests(&block.attrs) => self.items.push((module, item)),
            _ => {
                let Some((name, is_public)) = definition(&item) else {
                    return;
                };
                // An exported macro belongs to the root of its crate.
                let is_macro = matches!(item, Item::Macro(_));
                let home = is_macro.then(|| self.modules[module].root);
                let origin = Origin::Definition(Target::Item(self.items.len()));
                self.bind(home.unwrap_or(module), name, is_public, origin);
                self.items.push((module, item));
            }
        }
    }

    fn add_import(&mut self, module: usize, is_public: bool, tree: &UseTree, path: Vec<String>) {
        let with = |last: &syn::Ident| {
            let last = (last != "self" || path.is_empty()).then(|| last.to_string());
            Vec::from_iter(path.iter().cloned().chain(last))
        };
        let (name, path) = match tree {
            UseTree::Path(it) => {
                return self.add_import(module, is_public, &it.tree, with(&it.ident));
            }
            UseTree::Group(group) => {
                let add = |tree| self.add_import(module, is_public, tree, path.clone());
                return group.items.iter().for_each(add);
            }
            UseTree::Name(it) => (with(&it.ident).pop().unwrap(), with(&it.ident)),
            UseTree::Rename(it) => (it.rename.to_string(), with(&it.ident)),
            UseTree::Glob(_) => ("*".to_owned(), path),
        };
        self.bind(module, name, is_public, Origin::Import(path));
    }

    fn bind(&mut self, module: usize, name: String, is_public: bool, origin: Origin) {
        self.modules[module].bindings.push(Binding {
            name,
            is_public,
            origin,
            is_resolving: Cell::new(false),
        });
    }

    pub fn root_of(&self, module: usize) -> usize {
        self.modules[module].root
    }

    /// The public names of a module. A name can have two targets, such as a module and a function.
    pub fn exports(&self, module: usize) -> Vec<(String, Target)> {
        let bindings = &self.modules[module].bindings;
        let mut exports = Vec::new();
        for binding in bindings.iter().filter(|binding| binding.is_public) {
            let targets = self.follow(module, binding, |target| match target {
                Target::Module(inner) if binding.name == "*" => {
                    let mut names = self.exports(inner);
                    names.retain(|(name, _)| bindings.iter().all(|own| own.name != *name));
                    names
                }
                target => vec![(binding.name.clone(), target)],
            });
            exports.extend(targets);
        }
        exports
    }

    /// The targets of a path that is written in `module`.
    pub fn resolve(&self, module: usize, path: &[String], is_export: bool) -> Vec<Target> {
        let (name, prefix) = path.split_last().unwrap();
        let mut targets = Vec::new();
        if prefix.is_empty() {
            targets = self.lookup(module, name, is_export);
            if targets.is_empty() {
                targets.extend(self.crates.get(name).copied().map(Target::Module));
            }
        } else {
            for outer in self.resolve(module, prefix, false) {
                match outer {
                    Target::Module(outer) => targets.extend(self.lookup(outer, name, is_export)),
                    Target::Foreign(it) => targets.push(Target::Foreign(format!("{it}::{name}"))),
                    Target::Item(_) => {}
                }
            }
        }
        if targets.is_empty() {
            targets.push(Target::Foreign(path.join("::")));
        }
        targets
    }

    fn lookup(&self, module: usize, name: &str, is_export: bool) -> Vec<Target> {
        let own = &self.modules[module];
        let named = |wanted| {
            let is_visible = move |it: &&Binding| it.is_public || !is_export;
            let bindings = own.bindings.iter().filter(move |it| it.name == wanted);
            bindings.filter(is_visible)
        };
        let targets = match name {
            "self" => vec![Target::Module(module)],
            "super" => Vec::from_iter(own.parent.map(Target::Module)),
            "crate" => vec![Target::Module(own.root)],
            _ => Vec::from_iter(named(name).flat_map(|it| self.follow(module, it, |it| vec![it]))),
        };
        if !targets.is_empty() {
            return targets;
        }
        let inside = |target| match target {
            Target::Module(inner) => self.lookup(inner, name, is_export),
            _ => Vec::new(),
        };
        Vec::from_iter(named("*").flat_map(|glob| self.follow(module, glob, inside)))
    }

    /// Applies `then` to each target of a binding, unless the binding is already being followed.
    fn follow<T>(&self, module: usize, it: &Binding, then: impl Fn(Target) -> Vec<T>) -> Vec<T> {
        if it.is_resolving.replace(true) {
            return Vec::new();
        }
        let targets = match &it.origin {
            Origin::Definition(target) => vec![target.clone()],
            Origin::Import(path) => self.resolve(module, path, it.is_public && it.name != "*"),
        };
        let found = targets.into_iter().flat_map(then).collect();
        it.is_resolving.set(false);
        found
    }
}

/// The name that an item defines outside of tests, and whether it is public.
pub fn definition(item: &Item) -> Option<(String, bool)> {
    let (name, attributes, is_public) = match item {
        Item::Const(it) => (&it.ident, &it.attrs, is_public(&it.vis)),
        Item::Enum(it) => (&it.ident, &it.attrs, is_public(&it.vis)),
        Item::Fn(it) => (&it.sig.ident, &it.attrs, is_public(&it.vis)),
        Item::Static(it) => (&it.ident, &it.attrs, is_public(&it.vis)),
        Item::Struct(it) => (&it.ident, &it.attrs, is_public(&it.vis)),
        Item::Trait(it) => (&it.ident, &it.attrs, is_public(&it.vis)),
        Item::Type(it) => (&it.ident, &it.attrs, is_public(&it.vis)),
        Item::Union(it) => (&it.ident, &it.attrs, is_public(&it.vis)),
        Item::Macro(it) if has(&it.attrs, "macro_export") => (it.ident.as_ref()?, &it.attrs, true),
        _ => return None,
    };
    (!is_for_tests(attributes)).then(|| (name.to_string(), is_public))
}

pub fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

pub fn has(attributes: &[Attribute], name: &str) -> bool {
    attributes.iter().any(|it| it.path().is_ident(name))
}

/// True under `cfg(test)`, and under the feature `test-util`.
pub fn is_for_tests(attributes: &[Attribute]) -> bool {
    let conditions = attributes.iter().filter(|it| it.path().is_ident("cfg"));
    let mut conditions = conditions.map(|it| it.to_token_stream().to_string());
    conditions.any(|condition| condition.contains("test") && !condition.contains("not"))
}

/// A module's place below its parent's directory. `#[path]` is used only in `mod.rs` files.
fn directory_of(module: &syn::ItemMod) -> String {
    let path = module.attrs.iter().find(|it| it.path().is_ident("path"));
    let Some(path) = path.and_then(|it| it.meta.require_name_value().ok()) else {
        return module.ident.to_string();
    };
    let file = path.value.to_token_stream().to_string();
    let stem = file.trim_matches('"').trim_end_matches(".rs");
    stem.trim_end_matches("/mod").to_owned()
}

fn read_module(directory: &Path) -> Vec<Item> {
    let source = fs::read_to_string(directory.with_extension("rs"))
        .or_else(|_| fs::read_to_string(directory.join("mod.rs")))
        .unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    parse(&source, directory)
}

fn parse(source: &str, module: &Path) -> Vec<Item> {
    let file = syn::parse_file(source);
    let file = file.unwrap_or_else(|error| panic!("{}: {error}", module.display()));
    file.items
}
