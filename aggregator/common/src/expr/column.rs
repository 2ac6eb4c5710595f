//! The name of a column in an expression, and the column that it is bound to.

use super::source::CLOCKS;
use super::{Expr, Position};
use crate::column::{ColumnId, PathStep};

/// A name with its qualifiers, members and constant subscripts.
#[derive(Clone, Debug)]
pub struct ColumnName {
    pub path: Vec<PathStep>,
    pub spelling: String,
    pub position: Position,
    pub binding: Binding,
    /// True if the last part is an unquoted name, which may then refer to a record's metadata
    /// column.
    pub is_bare: bool,
    /// True if the first part is a keyword that SQL calls without parentheses, such as USER.
    pub is_keyword: bool,
    pub has_subscripts: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Binding {
    /// True if the first name refers to a field, even if a table has the same name.
    pub is_field: bool,
    /// The input column of the expression's operator that the name resolves to, once the plan is
    /// complete.
    pub column: Option<ColumnId>,
}

/// An identifier, with its quote character if it is quoted.
#[derive(Clone, Debug, PartialEq)]
pub struct Name {
    pub value: String,
    pub quote: Option<char>,
}

impl Name {
    pub fn bare(word: &str) -> Name {
        Name {
            value: word.to_owned(),
            quote: None,
        }
    }

    pub fn quoted(name: &str) -> Name {
        Name {
            value: name.to_owned(),
            quote: Some('"'),
        }
    }
}

impl ColumnName {
    pub fn of(names: &[Name], position: Position) -> ColumnName {
        let mut column = ColumnName {
            path: Vec::new(),
            spelling: String::new(),
            position,
            binding: Binding::default(),
            is_bare: false,
            is_keyword: false,
            has_subscripts: false,
        };
        names.iter().for_each(|name| column.push_member(name));
        column
    }

    pub fn push_member(&mut self, name: &Name) {
        self.spelling.extend((!self.path.is_empty()).then_some('.'));
        self.spelling += &name.to_string();
        self.path.push(PathStep::Field(name.value.clone()));
        self.is_bare = name.quote.is_none();
    }

    pub fn push_subscript(&mut self, step: PathStep, spelling: &str) {
        self.spelling += &format!("[{spelling}]");
        self.path.push(step);
        (self.is_bare, self.has_subscripts) = (false, true);
    }

    pub fn first_name(&self) -> &str {
        match self.path.first() {
            Some(PathStep::Field(name)) => name,
            _ => "",
        }
    }

    /// The name, unless it has a qualifier or a member.
    pub fn name(&self) -> Option<&str> {
        (self.path.len() == 1).then(|| self.first_name())
    }
}

impl PartialEq for ColumnName {
    fn eq(&self, other: &ColumnName) -> bool {
        self.path == other.path && self.spelling == other.spelling
    }
}

impl From<ColumnName> for Expr {
    fn from(column: ColumnName) -> Expr {
        Expr::Column(Box::new(column))
    }
}

impl ColumnName {
    pub fn is_clock(&self) -> bool {
        self.is_keyword
            && CLOCKS
                .iter()
                .any(|it| it.eq_ignore_ascii_case(self.first_name()))
    }
}
