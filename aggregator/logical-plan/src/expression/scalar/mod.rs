//! An expression as a tree: parsed once, or built by the planner, and never parsed again.
//!
//! Positions in a tree refer to the declaration's file, so errors still point at their cause after
//! a tree is split (`parts.rs`) or combined with others (`build.rs`).

mod binding;
mod build;

pub mod parts;
mod subquery;
mod zone;

use std::ops::Deref;
use std::sync::Arc;

use streamgauge_common::expr::Expr;
use streamgauge_formats::decode::naming::Computed;

use super::CompileError;
use crate::declaration::{Column, Text};
use crate::syntax::{check_words, parse_field};
pub use build::quoted;
pub(super) use parts::conjuncts;
pub(crate) use subquery::is_value_of_subquery;
pub use subquery::{OUTER_VALUE, SEVERAL_ROWS, SINGLE_VALUE, SUBQUERY_CALL};

/// A scalar expression. It dereferences to its source text, which is used for names and messages.
#[derive(Clone, Debug)]
pub struct Scalar {
    spelling: Text,
    /// The number of tokens, which bounds the depth of the tree.
    words: usize,
    /// The parsed tree, or a syntax error. The error is deferred until compilation, so that all
    /// errors of a declaration are reported together.
    tree: Result<Arc<Expr>, Arc<CompileError>>,
}

/// An expression with the name of its column.
#[derive(Clone, Debug)]
pub struct NamedScalar {
    pub name: String,
    pub expression: Scalar,
}

impl Scalar {
    /// The expression of a computed column, positioned at `place`, where the query references it.
    pub fn of_computed(place: &Text, computed: &Computed) -> Scalar {
        Scalar {
            spelling: place.with_text(computed.text.clone()),
            words: computed.text.split_whitespace().count(),
            tree: computed
                .tree
                .clone()
                .map_err(|reason| Arc::new(CompileError::new(reason))),
        }
    }

    fn of_tree(place: &Text, words: usize, tree: Result<Expr, CompileError>) -> Scalar {
        let tree = tree.and_then(|tree| check_words(words).map(|()| tree));
        let text = tree
            .as_ref()
            .map_or(place.text.clone(), ToString::to_string);
        Scalar::new(place.with_text(text), words, tree)
    }

    /// Parses a field of a declaration.
    pub fn of(text: &Text) -> Scalar {
        let (words, tree) = parse_field(text);
        Scalar::new(text.clone(), words, tree)
    }

    pub fn new(spelling: Text, words: usize, tree: Result<Expr, CompileError>) -> Scalar {
        Scalar {
            spelling,
            words,
            tree: tree.map(Arc::new).map_err(Arc::new),
        }
    }

    /// Returns this tree with the source text of `other`, which must differ only in its bindings.
    pub fn spelled_as(self, other: &Scalar) -> Scalar {
        Scalar {
            tree: self.tree,
            ..other.clone()
        }
    }

    /// Returns a copy with `edit` applied to the tree. The source text is unchanged.
    fn edited(&self, edit: impl FnOnce(&mut Expr)) -> Scalar {
        let mut new = self.clone();
        if let Ok(tree) = &mut new.tree {
            edit(Arc::make_mut(tree));
        }
        new
    }

    pub fn tree(&self) -> Result<&Expr, CompileError> {
        self.tree
            .as_deref()
            .map_err(|error| CompileError::clone(error))
    }

    /// The source text, to store in a declaration. It lacks the query's time zone and bindings.
    pub fn to_text(&self) -> Text {
        self.spelling.clone()
    }

    pub fn to_computed(&self) -> Computed {
        Computed {
            text: self.text.clone(),
            tree: self.tree.clone().map_err(|error| error.reason.clone()),
        }
    }
}

impl Deref for Scalar {
    type Target = Text;

    fn deref(&self) -> &Text {
        &self.spelling
    }
}

impl NamedScalar {
    pub fn new(name: impl Into<String>, expression: Scalar) -> NamedScalar {
        let name = name.into();
        NamedScalar { name, expression }
    }

    pub fn all_of(columns: &[Column]) -> Vec<NamedScalar> {
        let named =
            |column: &Column| NamedScalar::new(&column.name, Scalar::of(&column.expression));
        columns.iter().map(named).collect()
    }

    pub fn to_column(&self) -> Column {
        Column {
            name: self.name.clone(),
            expression: self.expression.to_text(),
        }
    }

    pub fn to_columns(all: &[NamedScalar]) -> Vec<Column> {
        all.iter().map(NamedScalar::to_column).collect()
    }
}
