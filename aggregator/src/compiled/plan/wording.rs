//! The form in which a job was written, so that advice can use the same syntax.

use sqlparser::keywords::RESERVED_FOR_TABLE_ALIAS;

use super::Plan;
use crate::compiled::tree::Tree;
use crate::query::declaration::Declaration;
use crate::query::logical::{Operator, Relation, WINDOW_COLUMNS};

/// The form in which a query was given. Advice names only what that form can express.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Form {
    #[default]
    Yaml,
    /// A YAML declaration with the field `sql`.
    SqlInYaml,
    /// A file of SQL.
    Script,
    /// `apply -e`.
    Statement,
    /// An ad hoc query, whose format is an option.
    Query,
    /// An ad hoc query that declares its tables.
    ScriptQuery,
}

impl Form {
    fn of(declaration: &Declaration) -> Form {
        if let Some(query) = &declaration.ad_hoc {
            return match query.is_script() {
                true => Form::ScriptQuery,
                false => Form::Query,
            };
        }
        // A broker knows scripts and statements only by the YAML that was put around them.
        let lines = Vec::from_iter(declaration.text.lines().skip(1).take(2));
        match lines[..] {
            _ if declaration.sql.is_none() => Form::Yaml,
            ["sql: |2", ..] => Form::Script,
            [time, "sql: |2"] if time.starts_with("time: {") => Form::Statement,
            _ => Form::SqlInYaml,
        }
    }

    /// True if the fields of a declaration can be set.
    pub fn has_fields(self) -> bool {
        matches!(self, Form::Yaml | Form::SqlInYaml)
    }

    pub fn is_job(self) -> bool {
        !matches!(self, Form::Query | Form::ScriptQuery)
    }
}

/// See the top of this file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wording {
    pub form: Form,
    /// True if a field or an option gives the bound on out-of-orderness.
    pub has_bound_field: bool,
    /// The columns of the WATERMARK clauses, unless a field or an option overrides their bound.
    pub watermark_columns: Vec<String>,
    /// The names that stand for a table at the beginning of a path.
    pub tables: Vec<String>,
    /// The names of window bounds that stand in quotes, and so are meant as fields.
    pub quoted_bounds: Vec<&'static str>,
    /// The line and the column of each aggregation that has HAVING.
    having: Vec<(usize, usize)>,
}

impl Wording {
    pub(super) fn of(declaration: &Declaration) -> Wording {
        let form = Form::of(declaration);
        let relations = Vec::from_iter(declaration.tree.iter().flat_map(|plan| plan.root.all()));
        let scans = relations.iter().filter(|it| it.inputs.is_empty());
        let mut tables = Vec::from_iter(scans.map(|scan| scan.name.clone()));
        tables.extend(declaration.sources().filter_map(|it| it.alias.clone()));
        let having = relations.iter().filter_map(|it| with_having(it));
        let lines = declaration.text.lines().map(str::trim_start);
        let lines = lines.filter(|line| !["#", "--", "//"].iter().any(|it| line.starts_with(it)));
        let words = Vec::from_iter(lines.flat_map(str::split_whitespace));
        for source in declaration.sources().filter(|_| form != Form::Yaml) {
            tables.push(source.topic.clone());
            tables.extend(aliases(&words, &source.topic));
        }
        let has_field = words.iter().any(|it| it.contains("max_out_of_orderness"));
        let clauses = words.windows(3).filter(|words| {
            let first = words[0].rsplit(['(', ',']).next().unwrap_or_default();
            !has_field
                && first.eq_ignore_ascii_case("WATERMARK")
                && words[1].eq_ignore_ascii_case("FOR")
        });
        let is_quoted = |name: &&str| {
            let quoted = [format!("\"{name}"), format!("`{name}`")];
            quoted.iter().any(|it| declaration.text.contains(it))
        };
        Wording {
            form,
            quoted_bounds: WINDOW_COLUMNS.into_iter().filter(is_quoted).collect(),
            has_bound_field: has_field,
            watermark_columns: clauses.map(|words| words[2].to_owned()).collect(),
            tables,
            having: having.map(|it| (it.place.line, it.place.column)).collect(),
        }
    }

    /// The clause of the conditions in these nodes, the last of which is an aggregation.
    pub fn clause_above(&self, tree: &Tree, nodes: &[usize]) -> &'static str {
        let place = nodes.last().and_then(|at| tree.nodes[*at].place.as_ref());
        let has_having = match place {
            Some(place) if !tree.is_flat => self.having.contains(&(place.line, place.column)),
            _ => true,
        };
        if has_having { "having" } else { "where" }
    }
}

/// The aliases of a topic in the words of a statement. The plan of a flat query has lost them.
fn aliases(words: &[&str], topic: &str) -> Vec<String> {
    let bare = words
        .iter()
        .map(|it| it.trim_matches(['`', '"', ';', ')', ',']));
    let words = Vec::from_iter(bare.filter(|it| !it.eq_ignore_ascii_case("AS")));
    let is_keyword = |word: &str| {
        let mut keywords = RESERVED_FOR_TABLE_ALIAS.iter();
        keywords.any(|keyword| format!("{keyword:?}").eq_ignore_ascii_case(word))
    };
    let aliases = words
        .windows(3)
        .filter(|it| it[0].eq_ignore_ascii_case("FROM") && it[1] == topic && !is_keyword(it[2]));
    aliases.map(|it| it[2].to_owned()).collect()
}

/// The aggregation whose HAVING this relation applies. The WHERE of an outer query has the
/// projection of its subquery below it.
fn with_having(relation: &Relation) -> Option<&Relation> {
    match (&relation.operator, &relation.inputs[..]) {
        (Operator::Aggregate(aggregate), _) => aggregate.having.as_ref().map(|_| relation),
        (Operator::Filter(_), [input]) => {
            matches!(input.operator, Operator::Aggregate(_)).then_some(input)
        }
        _ => None,
    }
}

impl Plan {
    /// The clause that leaves out results of the job's last aggregation: `having`, or the `where`
    /// of an outer query.
    pub fn result_filter(&self) -> &'static str {
        self.tree.as_ref().map_or("having", |tree| {
            self.wording.clause_above(tree, &tree.last_aggregation())
        })
    }

    /// True if the job is declared in YAML, and so can have fields that SQL has no clause for.
    pub fn is_declared_in_yaml(&self) -> bool {
        self.wording.form.has_fields()
    }

    /// True if each result is made of the source records of its group and window.
    pub fn groups_source_records(&self) -> bool {
        let is_nested = self.tree.iter().any(|it| it.tagged_partials(0).is_some());
        self.folding(0).is_some() && !is_nested
    }
}
