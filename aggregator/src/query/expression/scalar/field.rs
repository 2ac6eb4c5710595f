//! Marks a path whose first name is a field, even if a table has the same name.
//!
//! The name of a table comes off a path only once. Where the reader of SQL has seen to that, as in
//! making `t.x` of `t.t.x`, it marks the rest, and no relation takes that `t` for its own name.
//! The mark is in the span of the name, whose end has no other use. So it stays with the name
//! through every rewrite, and changes no spelling.

use std::sync::Arc;

use sqlparser::ast::{Expr, Ident};
use sqlparser::tokenizer::{Location, Span};

use super::parts::is_column;
use super::{Scalar, Syntax};

/// The span with the mark.
pub(crate) fn span_of_field(span: Span) -> Span {
    Span::new(span.start, Location::new(0, 0))
}

/// True if the first name of a path has the mark.
pub(crate) fn begins_with_field(names: &[Ident]) -> bool {
    names.first().is_some_and(|it| it.span.end < it.span.start)
}

impl Scalar {
    /// The same expression, with the mark if it is a path that begins with this name.
    pub fn with_field(&self, name: &str) -> Scalar {
        let Some(mut tree) = self.tree().ok().filter(|it| is_column(it)).cloned() else {
            return self.clone();
        };
        match first_name(&mut tree) {
            Some(first) if first.value == name => first.span = span_of_field(first.span),
            _ => return self.clone(),
        }
        let syntax = Syntax {
            text: self.syntax.text.clone(),
            words: self.syntax.words,
            tree: Ok(Arc::new(tree)),
        };
        Scalar::new(self.spelling.clone(), Arc::new(syntax))
    }
}

fn first_name(path: &mut Expr) -> Option<&mut Ident> {
    match path {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(names) => names.first_mut(),
        Expr::CompoundFieldAccess { root, .. } => first_name(root),
        _ => None,
    }
}
