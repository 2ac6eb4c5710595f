//! The form in which a job was written, so that advice can use the same syntax.

use crate::logical::{Operator, Relation, quoted};

/// The form in which a query was written. Hints suggest only what that form can express.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    #[default]
    Yaml,
    /// A YAML declaration with the field `sql`.
    SqlInYaml,
    /// A file of SQL.
    Script,
    /// A statement passed to `apply -e`.
    Statement,
    /// An ad hoc query, whose record format is given as an option.
    Query,
    /// An ad hoc query that declares its tables.
    ScriptQuery,
}

impl Form {
    /// True if the fields of a declaration can be set.
    pub fn has_fields(self) -> bool {
        matches!(self, Form::Yaml | Form::SqlInYaml)
    }
}

/// Details of how a job was written that its plan does not retain.
#[derive(Clone, Debug, Default)]
pub struct Wording {
    pub form: Form,
    /// True if the declaration has the field `time`.
    pub has_time_field: bool,
    /// The indexes of the inputs of a flat query that explicitly declare the changelog mode
    /// `append`.
    pub appended: Vec<usize>,
    /// True if a field or an option gives the bound on out-of-orderness.
    pub has_bound_field: bool,
    /// The columns of the WATERMARK clauses, unless a field or an option overrides their bound.
    pub watermark_columns: Vec<String>,
    /// The table names and aliases, which act as qualifiers at the start of a path.
    pub tables: Vec<String>,
    /// The window bound names that are written in quotes, and so refer to record fields.
    pub quoted_bounds: Vec<&'static str>,
    /// The unquoted words that begin with `_`, like the names of metadata columns.
    pub underscored: Vec<String>,
    /// The line and the column of each aggregation that has HAVING.
    pub having: Vec<(usize, usize)>,
}

impl Wording {
    pub fn add_plan(&mut self, root: &Relation) {
        let all = root.all();
        self.tables.extend(
            all.iter()
                .filter(|it| it.inputs.is_empty())
                .map(|it| it.name.clone()),
        );
        self.having.extend(
            all.into_iter()
                .filter_map(with_having)
                .map(|it| (it.place.line, it.place.column)),
        );
        let columns = root.scans().filter_map(|it| it.watermark_column.as_deref());
        self.watermark_columns = columns
            .filter(|_| !self.has_bound_field)
            .map(quoted)
            .collect();
    }
}

/// The aggregation whose HAVING this relation applies, if any. An outer query's WHERE does not
/// match, because the subquery's projection lies between it and the aggregation.
fn with_having(relation: &Relation) -> Option<&Relation> {
    match (&relation.operator, &relation.inputs[..]) {
        (Operator::Aggregate(aggregate), _) => aggregate.having.as_ref().map(|_| relation),
        (Operator::Filter(_), [input]) => {
            matches!(input.operator, Operator::Aggregate(_)).then_some(input)
        }
        _ => None,
    }
}
