//! The syntax tree of a query. The binder resolves its names in place.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use super::Refusal;
use super::build::Word;
use super::expr::Expr;
use super::table_nodes::{Recognize, TableDefinition, TableFunction};
use crate::declaration::{JoinKind, Text, is_column_name};

#[derive(Clone, Debug)]
pub struct Query {
    /// The first word, for error positions.
    pub word: Word,
    pub body: Body,
    /// True if the script declares a table before this query. Constants are then typed too.
    pub has_types: bool,
}

#[derive(Clone, Debug)]
pub enum Body {
    Select(Box<Select>),
    Values(Vec<Vec<Expr>>),
    /// A query in parentheses.
    Nested(Box<Query>),
    With(Vec<(String, View)>, Box<Query>),
    SetOperations(Vec<SetOperand>),
    /// A query with ORDER BY, LIMIT or OFFSET, other than a SELECT, which has its own `Tail`.
    Ordered(Box<Query>, Box<Tail>),
    /// A query that failed to parse. The error is reported only if the query is used, since stored
    /// scripts may have unused views.
    Invalid(Refusal),
}

/// A view, or a query defined by WITH.
#[derive(Clone, Debug)]
pub struct View {
    pub columns: Vec<String>,
    pub query: Query,
}

/// A query, and the UNION, EXCEPT or INTERSECT before it.
#[derive(Clone, Debug)]
pub struct SetOperand {
    pub operator: Option<Word>,
    pub keeps_duplicates: bool,
    pub query: Query,
}

/// A query in an expression or in FROM.
#[derive(Clone, Debug)]
pub struct Subquery {
    pub query: Query,
    /// The values of the enclosing SELECT that the subquery reads, in source order, each with its
    /// number in [`super::Binding::Outer`].
    pub outer: Vec<(usize, Expr)>,
    /// See [`Expr::spelling`].
    pub spelling: Rc<str>,
    /// The first name of each path in the subquery, including single words.
    pub names: Rc<BTreeSet<String>>,
}

#[derive(Clone, Debug)]
pub struct Select {
    pub word: Word,
    pub is_distinct: bool,
    /// The word DISTINCT and the keys after ON.
    pub distinct_on: Option<(Word, Vec<Expr>)>,
    pub selected: Vec<Selected>,
    pub from: FromClause,
    pub predicate: Option<Expr>,
    pub grouping: Option<Grouping>,
    pub windows: Vec<(String, Expr)>,
    pub qualify: Option<Expr>,
    pub tail: Tail,
}

#[derive(Clone, Debug)]
pub enum Selected {
    All(Star),
    One(Item),
}

#[derive(Clone, Debug)]
pub struct Star {
    pub word: Word,
    pub table: Option<Word>,
    /// The columns after EXCEPT or EXCLUDE.
    pub excluded: Vec<Expr>,
    /// Sampled fields that become explicit columns, because several tables have a field of that
    /// name.
    pub shared: Vec<Expr>,
}

/// A column of SELECT.
#[derive(Clone, Debug)]
pub struct Item {
    pub expr: Expr,
    pub alias: Option<Word>,
    /// The position in SELECT, from 0.
    pub position: usize,
}

#[derive(Clone, Debug)]
pub struct Grouping {
    /// The keyword GROUP, or HAVING if there is no GROUP BY.
    pub word: Word,
    /// The grouping keys. ROLLUP, CUBE and GROUPING SETS are represented as calls.
    pub by: Vec<Expr>,
    pub having: Option<Expr>,
}

/// ORDER BY, LIMIT and OFFSET.
#[derive(Clone, Debug, Default)]
pub struct Tail {
    /// The keyword that begins the first of these clauses.
    pub word: Option<Word>,
    /// Nodes of [`super::Kind::SortKey`].
    pub order_by: Vec<Expr>,
    pub limit: Option<Expr>,
    /// True if the limit is written with LIMIT, false for FETCH FIRST.
    pub has_word_limit: bool,
    pub offset: Option<Expr>,
    pub span: Range<usize>,
    /// The position in `span` at which ORDER BY ends.
    pub order_end: usize,
}

#[derive(Clone, Debug, Default)]
pub struct FromClause {
    pub table: Table,
    pub joins: Vec<JoinClause>,
    pub recognize: Option<Box<Recognize>>,
    /// The first alias that is probably a join modifier of another dialect, as in `a ANY JOIN b`.
    pub other_join: Option<Word>,
    /// The parenthesis before the first table, as in `(a JOIN b ON …) JOIN c ON …`.
    pub open: Option<Word>,
}

#[derive(Clone, Debug, Default)]
pub struct Table {
    pub source: TableSource,
    /// The last part of the topic's name.
    pub name: Option<String>,
    /// The name that qualifies the table's columns.
    pub alias: String,
    /// The column aliases that follow the table alias, as in `t(a, b)`.
    pub columns: Vec<String>,
    pub function: Option<Box<TableFunction>>,
    /// The time after FOR SYSTEM_TIME AS OF.
    pub as_of: Option<Expr>,
    pub is_lateral: bool,
    /// See [`Table::whole_topic`].
    pub is_whole_topic: bool,
    pub hint: Option<Word>,
}

#[derive(Clone, Debug, Default)]
pub enum TableSource {
    /// The table of a SELECT without FROM.
    #[default]
    OneRow,
    /// A topic, with its declaration if the binder has found one.
    Named(Text, Option<Rc<TableDefinition>>),
    /// The index of the view to which the binder has resolved the name.
    View(usize),
    Query(Box<Subquery>),
    Unnest(UnnestClause),
    /// A call of `generate_series` or `range`.
    Series(Expr),
}

#[derive(Clone, Debug)]
pub struct UnnestClause {
    pub list: Expr,
    pub has_ordinality: bool,
    /// True if `list` is not a list, but the time column passed to `CURRENT_WATERMARK`.
    pub is_watermark: bool,
}

#[derive(Clone, Debug)]
pub struct JoinClause {
    /// The first word, for error positions.
    pub word: Word,
    pub kind: JoinKind,
    pub table: Table,
    pub on: Option<Expr>,
    pub using: Vec<String>,
    pub is_natural: bool,
    pub is_asof: bool,
    pub match_condition: Option<Expr>,
}

impl Query {
    /// The outermost ORDER BY, LIMIT and OFFSET.
    pub fn tail_mut(&mut self) -> Option<&mut Tail> {
        match &mut self.body {
            Body::Select(select) => Some(&mut select.tail),
            Body::Ordered(_, tail) => Some(tail),
            Body::With(_, query) => query.tail_mut(),
            _ => None,
        }
    }

    /// The operands of the outermost set operations. Without any, the query's own body, excluding
    /// WITH and any outer ORDER BY or LIMIT.
    pub fn operands_mut(&mut self) -> Vec<&mut Body> {
        match &mut self.body {
            Body::With(_, query) | Body::Ordered(query, _) => query.operands_mut(),
            Body::SetOperations(all) => all.iter_mut().map(|it| &mut it.query.body).collect(),
            other => vec![other],
        }
    }
}

impl Select {
    pub fn items(&self) -> impl Iterator<Item = &Item> + Clone {
        self.selected.iter().filter_map(|it| match it {
            Selected::All(_) => None,
            Selected::One(item) => Some(item),
        })
    }

    pub fn items_mut(&mut self) -> impl Iterator<Item = &mut Item> {
        self.selected.iter_mut().filter_map(Selected::item_mut)
    }

    /// The first `*` in the select list, with its position.
    pub fn star(&self) -> Option<(usize, &Star)> {
        (0..)
            .zip(&self.selected)
            .find_map(|(position, it)| match it {
                Selected::All(star) => Some((position, star)),
                Selected::One(_) => None,
            })
    }

    pub fn add_item(&mut self, expr: Expr, alias: Option<&str>) {
        let (alias, position) = (alias.map(|it| expr.word().named(it)), self.selected.len());
        self.selected.push(Selected::One(Item {
            expr,
            alias,
            position,
        }));
    }

    pub fn keys(&self) -> &[Expr] {
        self.grouping.as_ref().map_or(&[], |it| &it.by)
    }

    pub fn having(&self) -> Option<&Expr> {
        self.grouping.as_ref()?.having.as_ref()
    }

    /// The expressions of SELECT and HAVING.
    pub fn results(&self) -> impl Iterator<Item = &Expr> {
        self.items().map(|it| &it.expr).chain(self.having())
    }

    /// True if `keys` is the keyword ALL, as in `GROUP BY ALL`, and SELECT reads no field of that
    /// name.
    pub fn means_all(&self, keys: &[Expr]) -> bool {
        matches!(keys, [all]
            if all.is("ALL") && !self.items().any(|it| it.expr.mentions(all.word().name())))
    }

    pub fn is_aggregated(&self) -> bool {
        self.grouping.is_some() || self.items().any(|it| it.expr.has_aggregate())
    }

    /// The expressions that may contain subqueries, in the order in which the subqueries are
    /// numbered. The flag is true for a condition.
    pub fn expressions_mut(&mut self) -> Vec<(&mut Expr, bool)> {
        let (condition, value) = (|it| (it, true), |it| (it, false));
        let mut all = Vec::from_iter(
            self.from
                .joins
                .iter_mut()
                .flat_map(|it| &mut it.on)
                .map(condition),
        );
        all.extend(
            self.selected
                .iter_mut()
                .filter_map(Selected::item_mut)
                .map(|it| &mut it.expr)
                .map(value),
        );
        if let Some(Grouping { by, having, .. }) = &mut self.grouping {
            all.extend(
                by.iter_mut()
                    .map(value)
                    .chain(having.as_mut().map(condition)),
            );
        }
        all.extend(
            self.predicate
                .iter_mut()
                .chain(&mut self.qualify)
                .map(condition),
        );
        let windows = self.windows.iter_mut().map(|it| &mut it.1);
        all.extend(windows.chain(&mut self.tail.order_by).map(value));
        all
    }

    /// The expressions that are evaluated after HAVING.
    pub fn outputs_mut(&mut self) -> impl Iterator<Item = &mut Expr> {
        let items = self
            .selected
            .iter_mut()
            .filter_map(Selected::item_mut)
            .map(|it| &mut it.expr);
        let windows = self.windows.iter_mut().map(|it| &mut it.1);
        items
            .chain(windows)
            .chain(&mut self.qualify)
            .chain(&mut self.tail.order_by)
    }

    /// The first expression outside WHERE that has a subquery.
    pub fn subquery_beside_where(&self) -> Option<&Expr> {
        let conditions = self
            .from
            .joins
            .iter()
            .flat_map(|it| &it.on)
            .chain(&self.qualify);
        let lists = self
            .windows
            .iter()
            .map(|it| &it.1)
            .chain(&self.tail.order_by);
        conditions
            .chain(self.results())
            .chain(self.keys())
            .chain(lists)
            .find(|it| it.has_subquery())
    }

    pub fn has_subquery(&self) -> bool {
        self.predicate.iter().any(Expr::has_subquery) || self.subquery_beside_where().is_some()
    }

    pub fn has_steps_after_grouping(&self) -> bool {
        let has_clause =
            !self.windows.is_empty() || self.qualify.is_some() || self.tail.first().is_some();
        has_clause || self.is_distinct || self.has_over()
    }

    pub fn has_over(&self) -> bool {
        self.items().any(|it| it.expr.has_over())
    }
}

impl Selected {
    fn item_mut(&mut self) -> Option<&mut Item> {
        match self {
            Selected::All(_) => None,
            Selected::One(item) => Some(item),
        }
    }
}

impl Item {
    pub fn alias(&self) -> Option<&str> {
        self.alias.as_ref().map(Word::name)
    }

    /// The column's name: its alias, or else its field name, or else `EXPR$n` as in Flink.
    pub fn name(&self) -> String {
        let name = self
            .alias()
            .map(str::to_owned)
            .or_else(|| self.expr.path_name());
        name.unwrap_or_else(|| format!("EXPR${}", self.position))
    }

    /// The field's name, if the column name drops some of its characters, as `os` does for `"$os"`.
    pub fn simplified_field(&self) -> Option<String> {
        let is_unnamed = self.alias.is_none() && self.expr.is_column() && self.expr.is_path();
        let field = is_unnamed.then(|| self.expr.names().pop())??;
        (field != self.name() && field != "$rowtime").then(|| field.to_owned())
    }

    /// Replaces the expression. The column keeps its name.
    pub fn replace(&mut self, expr: Expr) {
        let name = self.name();
        self.expr = expr;
        if self.name() != name {
            self.alias = Some(self.expr.word().named(&name));
        }
    }

    /// True unless the alias has characters that the YAML fields do not allow in a name.
    pub fn has_plain_name(&self) -> bool {
        self.alias().is_none_or(is_column_name)
    }

    /// True if the column has no alias and is not a plain field reference.
    pub fn has_generated_name(&self) -> bool {
        self.alias.is_none() && self.expr.field_name().is_none()
    }
}

impl Tail {
    /// The first expression of ORDER BY, LIMIT or OFFSET. `None` if there is no such clause.
    pub fn first(&self) -> Option<&Expr> {
        self.order_by.first().or(self.count())
    }

    /// The count of LIMIT, or else that of OFFSET.
    pub fn count(&self) -> Option<&Expr> {
        self.limit.as_ref().or(self.offset.as_ref())
    }
}

impl FromClause {
    /// The first table, and then the joined ones.
    pub fn tables(&self) -> impl Iterator<Item = &Table> {
        std::iter::once(&self.table).chain(self.joins.iter().map(|join| &join.table))
    }

    pub fn tables_mut(&mut self) -> impl Iterator<Item = &mut Table> {
        std::iter::once(&mut self.table).chain(self.joins.iter_mut().map(|join| &mut join.table))
    }
}

impl Table {
    /// The table's alias and its own name. A table without a name returns the alias twice.
    pub fn names(&self) -> [&str; 2] {
        [&self.alias, self.name.as_ref().unwrap_or(&self.alias)]
    }

    /// The table's subquery, unless it is the argument of a table function.
    pub fn subquery(&self) -> Option<&Subquery> {
        match (&self.source, &self.function) {
            (TableSource::Query(subquery), None) => Some(subquery),
            _ => None,
        }
    }

    /// The subquery, if it is `SELECT * FROM topic` with at most a WHERE. Flink's manual uses this
    /// form for the sides of window joins.
    pub fn whole_topic(&self) -> Option<&Select> {
        match &self.subquery()?.query.body {
            Body::Select(select) if self.is_whole_topic => Some(select),
            _ => None,
        }
    }

    /// The window table function of this table, or of its [whole topic](Table::whole_topic)
    /// subquery.
    pub fn windows(&self) -> Option<&TableFunction> {
        self.whole_topic()
            .map_or(self, |it| &it.from.table)
            .function
            .as_deref()
    }

    pub fn unnest(&self) -> Option<&UnnestClause> {
        match &self.source {
            TableSource::Unnest(unnest) => Some(unnest),
            _ => None,
        }
    }
}

impl JoinClause {
    pub fn cross(word: Word, table: Table) -> JoinClause {
        JoinClause {
            word,
            kind: JoinKind::Inner,
            table,
            on: None,
            using: Vec::new(),
            is_natural: false,
            is_asof: false,
            match_condition: None,
        }
    }

    /// True for USING and NATURAL.
    pub fn merges_columns(&self) -> bool {
        self.is_natural || !self.using.is_empty()
    }
}
