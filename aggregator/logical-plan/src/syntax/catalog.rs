//! Resolves the names of tables and views. Catalogs and databases are only namespaces.
//!
//! The key of a definition is `catalog.database.name`, or for a query of WITH its bare name.

use std::rc::Rc;

use super::table_nodes::TableDefinition;

/// The key prefix of an abbreviated name, which applies only if nothing else has that name.
const ABBREVIATION: &str = "*.";

/// What a name in FROM refers to, if it is not a topic.
#[derive(Clone)]
pub enum Named {
    Table(Rc<TableDefinition>),
    /// An index into [`super::Script::views`].
    View(usize),
    /// A dropped name, which hides its earlier definitions.
    Dropped,
    /// A USE statement, which applies to the names after it.
    Use(Namespace),
}

/// A name and its definition. Later ones shadow earlier ones, and a view can use only earlier ones.
pub type Definition = (String, Named);

/// The current catalog and database.
#[derive(Clone)]
pub struct Namespace {
    catalog: String,
    database: String,
}

impl Namespace {
    /// The namespace set by the last USE in `known`, or the default one.
    pub fn after(known: &[Definition]) -> Namespace {
        let used = known.iter().rev().find_map(|(_, named)| match named {
            Named::Use(namespace) => Some(namespace.clone()),
            _ => None,
        });
        used.unwrap_or_else(|| Namespace::of_catalog("default_catalog"))
    }

    pub(super) fn of_catalog(catalog: &str) -> Namespace {
        Namespace {
            catalog: catalog.to_owned(),
            database: "default_database".to_owned(),
        }
    }

    /// The namespace after `USE name`, where `name` is `database` or `catalog.database`.
    pub(super) fn with_database(&self, name: &str) -> Namespace {
        let (catalog, database) = name.split_once('.').unwrap_or((&self.catalog, name));
        Namespace {
            catalog: catalog.to_owned(),
            database: database.to_owned(),
        }
    }

    pub fn key(&self, name: &str) -> String {
        match name.matches('.').count() {
            0 => format!("{}.{}.{name}", self.catalog, self.database),
            1 => format!("{}.{name}", self.catalog),
            _ => name.to_owned(),
        }
    }
}

/// Finds the definition of a table or a view. Returns `None` if the name refers to a topic.
pub fn find_definition<'k>(known: &'k [Definition], name: &str) -> Option<&'k Definition> {
    let (key, short) = (Namespace::after(known).key(name), abbreviation(name));
    let all = || known.iter();
    all()
        .rfind(|(known, _)| *known == key || known == name)
        .or_else(|| all().rfind(|(known, _)| *known == short))
        .filter(|(_, named)| matches!(named, Named::Table(_) | Named::View(_)))
}

/// Registers `b.c` and `c` as abbreviations of `a.b.c`, unless they also abbreviate another name.
pub(super) fn abbreviate(known: &mut Vec<Definition>, name: &str, named: &Named) {
    let dots = name.rmatch_indices('.').take(2);
    for key in dots.filter_map(|(at, _)| name.get(at + 1..).map(abbreviation)) {
        let named = match known.iter().any(|(known, _)| *known == key) {
            true => Named::Dropped,
            false => named.clone(),
        };
        known.push((key, named));
    }
}

fn abbreviation(name: &str) -> String {
    format!("{ABBREVIATION}{name}")
}
