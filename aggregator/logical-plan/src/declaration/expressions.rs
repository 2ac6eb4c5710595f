//! The parsed expressions of a declaration's fields.
//!
//! The fields are public and hold text. The declaration caches their parsed expressions, so a field
//! is parsed again only if code has changed it.

use super::{Column, Declaration, Text};
use crate::expression::{NamedScalar, Scalar};

impl Declaration {
    /// Returns the parsed expression of a field, from the cache if the field is unchanged.
    pub fn scalar(&self, field: &Text) -> Scalar {
        let is_spelled = |it: &&Scalar| {
            (it.line, it.column, &it.text) == (field.line, field.column, &field.text)
        };
        self.expressions
            .iter()
            .find(is_spelled)
            .cloned()
            .unwrap_or_else(|| Scalar::of(field))
    }

    pub fn named(&self, column: &Column) -> NamedScalar {
        NamedScalar::new(&column.name, self.scalar(&column.expression))
    }

    pub fn all_named(&self, columns: &[Column]) -> Vec<NamedScalar> {
        columns.iter().map(|it| self.named(it)).collect()
    }

    /// Updates the cache of expressions: parses new or changed fields, and drops stale entries.
    pub fn parse_fields(&mut self) {
        let pattern = self.pattern.iter();
        let lists = [&self.group_by, &self.aggregate, &self.key_columns]
            .into_iter()
            .chain(&self.select);
        let columns = lists.chain(pattern.clone().map(|it| &it.by)).flatten();
        let fields = [&self.time.field, &self.predicate, &self.having]
            .into_iter()
            .flatten()
            .chain(columns.map(|it| &it.expression))
            .chain(pattern.flat_map(|it| &it.sequence).map(|it| &it.condition))
            .chain(self.join.iter().map(|it| &it.on))
            .chain(
                self.join
                    .iter()
                    .filter_map(|it| it.time.as_ref()?.field.as_ref()),
            );
        self.expressions = fields.map(|it| self.scalar(it)).collect();
    }
}
