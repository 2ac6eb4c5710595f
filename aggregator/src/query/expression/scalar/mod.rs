//! An expression as a tree: parsed once, or built by the planner, and never parsed again.
//!
//! The spans in a tree are places in the declaration's file. So a tree can be taken apart
//! (`parts.rs`) and combined with others (`build.rs`), and an error still points at its cause.

mod build;
mod field;
mod parts;
mod subquery;
mod zone;

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use sqlparser::ast::Expr;
use sqlparser::tokenizer::{Location, Span, TokenWithSpan};

use super::CompileError;
use super::compile::parse::{check_words, parse_tokens, tokens, word_count};
use crate::formats::decode::naming::Computed;
use crate::query::declaration::{Column, Text};
pub(crate) use build::quoted;
pub(crate) use field::{begins_with_field, span_of_field};
pub(super) use parts::conjuncts;
pub(crate) use subquery::{
    OUTER_VALUE, SEVERAL_ROWS, SINGLE_VALUE, SUBQUERY_CALL, is_value_of_subquery,
};

/// A scalar expression. It dereferences to its spelling, which is for names and messages.
#[derive(Clone, Debug)]
pub(crate) struct Scalar {
    spelling: Text,
    syntax: Arc<Syntax>,
}

/// An expression with the name of its column.
#[derive(Clone, Debug)]
pub(crate) struct NamedScalar {
    pub name: String,
    pub expression: Scalar,
}

/// The tree of a text. A syntax error waits here until the expression is compiled, so that all
/// errors of a declaration are reported together.
pub(crate) struct Syntax {
    text: String,
    /// The number of words and signs, which bounds the depth of the tree.
    words: usize,
    tree: Result<Arc<Expr>, CompileError>,
}

impl Scalar {
    /// The expression in a field of a declaration. The text keeps its tree for later calls.
    pub fn of(text: &Text) -> Scalar {
        let parse = || Arc::new(Syntax::of_text(text));
        // The field `text` is public, so a program may have changed it since.
        let syntax = match text.syntax.get_or_init(parse) {
            known if known.text == text.text => known.clone(),
            _ => parse(),
        };
        Scalar::new(text.clone(), syntax)
    }

    /// The expression of some tokens of a statement, whose spans are places in the file.
    pub fn of_tokens(spelling: Text, tokens: Vec<TokenWithSpan>) -> Scalar {
        let syntax = Syntax::of_tokens(&spelling.text, tokens);
        Scalar::new(spelling, Arc::new(syntax))
    }

    /// The expression of a computed column, where the query names that column.
    pub fn of_computed(place: &Text, computed: &Computed) -> Scalar {
        let syntax = Syntax {
            text: computed.text.clone(),
            words: computed.text.split_whitespace().count(),
            tree: computed.tree.clone().map_err(CompileError::new),
        };
        Scalar::new(place.with_text(computed.text.clone()), Arc::new(syntax))
    }

    fn of_tree(place: &Text, words: usize, tree: Result<Expr, CompileError>) -> Scalar {
        let tree = tree.and_then(|tree| check_words(words).map(|()| Arc::new(tree)));
        let text = tree
            .as_ref()
            .map_or(place.text.clone(), ToString::to_string);
        let spelling = place.with_text(text.clone());
        Scalar::new(spelling, Arc::new(Syntax { text, words, tree }))
    }

    fn new(mut spelling: Text, syntax: Arc<Syntax>) -> Scalar {
        spelling.syntax = Arc::new(OnceLock::from(syntax.clone()));
        Scalar { spelling, syntax }
    }

    pub fn tree(&self) -> Result<&Expr, CompileError> {
        self.syntax.tree.as_deref().map_err(Clone::clone)
    }

    /// The expression for a field of a declaration, from which [`Scalar::of`] gets it back.
    pub fn to_text(&self) -> Text {
        self.spelling.clone()
    }

    pub fn to_computed(&self) -> Computed {
        Computed {
            text: self.text.clone(),
            tree: self.syntax.tree.clone().map_err(|error| error.reason),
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

impl Syntax {
    fn of_text(text: &Text) -> Syntax {
        match tokens(&text.text) {
            Ok(mut tokens) => {
                for TokenWithSpan { span, .. } in &mut tokens {
                    let (line, column) = (span.start.line as usize, span.start.column as usize);
                    *span = span_at(text.place(line, column));
                }
                Syntax::of_tokens(&text.text, tokens)
            }
            Err(mut error) => {
                (error.line, error.column) = text.place(error.line, error.column);
                Syntax {
                    text: text.text.clone(),
                    words: 0,
                    tree: Err(error),
                }
            }
        }
    }

    fn of_tokens(text: &str, tokens: Vec<TokenWithSpan>) -> Syntax {
        Syntax {
            text: text.to_owned(),
            words: word_count(&tokens),
            tree: parse_tokens(text, tokens).map(Arc::new),
        }
    }
}

impl fmt::Debug for Syntax {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, out)
    }
}

/// The span of a token that begins at this line and column. Errors use only its start.
pub(crate) fn span_at((line, column): (usize, usize)) -> Span {
    let start = Location::new(line as u64, column as u64);
    Span::new(start, start)
}

#[cfg(test)]
mod tests;
