//! Reads GROUP BY, and turns the columns of SELECT into those of an aggregation.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::grouping_sets::GroupingSets;
use super::over::is_over;
use super::select::{self, Item, Names, aggregate_end, call_end, path_name, stands_at};
use super::term::{self, Term, scalar_of, split, text_of};
use super::window::{
    Kind, TableFunction, WINDOW_COLUMNS, WindowCall, auxiliary, declared, group_window,
};
use crate::query::declaration::COLUMNS_MAX;
use crate::query::logical::{Aggregate, Firing, NamedScalar, Operator, Relation, Scalar};

/// The groups and the window of a statement.
#[derive(Clone, Debug)]
pub(super) struct Grouped {
    groups: Vec<Group>,
    pub(super) window: Option<WindowCall>,
    offset_ms: i64,
    /// True if the window is that of a table function.
    has_window_columns: bool,
    /// The aggregates that [`Grouped::hoist`] has found.
    hoisted: Vec<NamedScalar>,
    /// `None` with the legacy planner.
    sets: Option<GroupingSets>,
}

impl Grouped {
    /// `function` is the table function in FROM, if it is to be the window of the aggregation.
    pub(super) fn read(
        by: &[Term],
        sets: Option<GroupingSets>,
        function: Option<&TableFunction>,
        clause: &Term,
    ) -> Result<Grouped, Refusal> {
        let (window, groups) = read_groups(by, function.is_some(), clause)?;
        if let Some(function) = function {
            check_partitions(&function.window, &function.partition_by, &groups)?;
        }
        Ok(Grouped {
            groups,
            window: window.or(function.map(|function| function.window.clone())),
            offset_ms: function.map_or(0, |function| function.offset_ms),
            has_window_columns: function.is_some(),
            hoisted: Vec::new(),
            sets,
        })
    }

    pub(super) fn has_several_sets(&self) -> bool {
        self.sets.as_ref().is_some_and(GroupingSets::has_several)
    }

    /// True if it has no window of its own, but groups each result by that of the input's rows.
    pub(super) fn is_per_window(&self, input: &Relation) -> bool {
        let keys = match &self.sets {
            Some(sets) => Vec::from_iter(sets.common_keys().map(scalar_of)),
            None => Vec::from_iter(self.groups.iter().map(|group| scalar_of(&group.terms))),
        };
        self.window.is_none() && input.is_per_window(keys.iter())
    }

    pub(super) fn names(&self) -> Names<'_> {
        Names {
            groups: &self.groups,
            window: self.window.as_ref(),
            has_window_columns: self.has_window_columns,
        }
    }

    /// The aggregation whose results are those of the job: the bounds of the window, all groups,
    /// and then the other columns.
    pub(super) fn into_results(
        mut self,
        items: &[Item<'_>],
        having: Option<&[Term]>,
        select: &Term,
    ) -> Result<Aggregate, Refusal> {
        select::name_groups(items, &mut self.groups)?;
        let names = self.names();
        let columns = select::columns(items, &names)?;
        if columns.is_empty() {
            return Err(select.refuse("SELECT has no aggregate").needs_projection());
        }
        let groups = self.groups.iter().filter_map(|group| group.name.as_ref());
        if select::has_duplicate(groups.clone()) {
            return Err(select
                .refuse("two groups have the same name")
                .needs_projection());
        }
        let mut all = groups.chain(columns.iter().map(|column| &column.name));
        if self.window.is_some() && all.any(|name| WINDOW_COLUMNS[..2].contains(&&**name)) {
            return Err(select
                .refuse("a column has the name of a window's bound")
                .needs_projection());
        }
        Ok(Aggregate {
            having: having.map(|terms| names.over_results(terms)).transpose()?,
            ..self.aggregate(columns)?
        })
    }

    fn aggregate(&self, columns: Vec<NamedScalar>) -> Result<Aggregate, Refusal> {
        let group_by = self.groups.iter().map(|group| {
            Ok(NamedScalar {
                name: group.name.clone().unwrap_or_default(),
                expression: self.names().over_records(&group.terms)?,
            })
        });
        let window = self
            .window
            .as_ref()
            .map(|window| declared(window, self.offset_ms));
        Ok(Aggregate {
            group_by: group_by.collect::<Result<_, Refusal>>()?,
            firing: window
                .as_ref()
                .map_or(Firing::Continuous, |_| Firing::PerWindow),
            window: window.transpose()?,
            columns,
            ..Aggregate::default()
        })
    }

    /// Gives each group a name of its own, for [`Grouped::hoist`] and for the keys of results.
    pub(super) fn name_groups(&mut self, items: &[Item<'_>]) {
        let mut taken = Vec::from_iter(
            self.window
                .iter()
                .flat_map(|_| WINDOW_COLUMNS.map(str::to_owned)),
        );
        for group in &mut self.groups {
            let item = items
                .iter()
                .find(|item| term::are_equal(item.terms, &group.terms));
            let text = text_of(&group.terms).text;
            let names = [
                path_name(&group.terms),
                item.map(Item::any_name),
                Some(text),
            ];
            let name = names
                .into_iter()
                .flatten()
                .find(|name| !taken.contains(name));
            let name = name.unwrap_or_else(|| format!("${}", taken.len()));
            taken.push(name.clone());
            group.name = Some(name);
        }
    }

    /// Rewrites an expression so that it reads the columns of [`Grouped::into_subquery`]. Each
    /// aggregate in it becomes such a column, named by its text.
    pub(super) fn hoist(&mut self, terms: &[Term]) -> Result<Vec<Term>, Refusal> {
        let (mut written, mut at) = (Vec::new(), 0);
        while let Some(term) = terms.get(at) {
            let grouping = self.sets.as_mut().map(|sets| sets.grouping(terms, at));
            if let Some((value, end)) = grouping.transpose()?.flatten() {
                written.extend(value);
                at = end;
                continue;
            }
            let bound =
                call_end(terms, at).map(|end| auxiliary(&terms[at..end], self.window.as_ref()));
            let groups = self
                .groups
                .iter()
                .filter(|group| stands_at(&group.terms, terms, at));
            let (name, end) = if let Some(column) = bound.transpose()?.flatten() {
                (column.to_owned(), call_end(terms, at).unwrap_or(at + 1))
            } else if let Some(end) = aggregate_end(terms, at).filter(|end| !is_over(terms, *end)) {
                let expression = self.names().over_records(&terms[at..end])?;
                let name = expression.text.clone();
                if self.hoisted.iter().all(|column| column.name != name) {
                    self.hoisted.push(NamedScalar {
                        name: name.clone(),
                        expression,
                    });
                }
                (name, end)
            } else if let Some(group) = groups.max_by_key(|group| group.terms.len()) {
                (
                    group.name.clone().unwrap_or_default(),
                    at + group.terms.len(),
                )
            } else {
                written.push(term.clone());
                at += 1;
                continue;
            };
            written.push(term.named(&name));
            at = end;
        }
        Ok(written)
    }

    /// The aggregation below the expressions that have been hoisted.
    pub(super) fn into_subquery(
        mut self,
        input: Relation,
        word: &Term,
    ) -> Result<Relation, Refusal> {
        let mut columns = std::mem::take(&mut self.hoisted);
        if columns.is_empty() {
            columns.push(row_count(word));
        }
        let mut aggregate = self.aggregate(columns)?;
        if self.is_per_window(&input) {
            aggregate.firing = Firing::PerWindow;
        }
        let groups = Vec::from_iter(self.groups.iter().map(|group| &group.terms[..]));
        match &self.sets {
            Some(sets) => sets.aggregated(input, aggregate, &groups, word),
            None => Ok(input.then(Operator::Aggregate(aggregate), &word.place())),
        }
    }
}

/// An aggregate for a query that asks only for its groups.
pub(super) fn row_count(place: &Term) -> NamedScalar {
    NamedScalar::new("$rows", Scalar::row_count(&place.place()))
}

/// True if an expression has an aggregate that is no window function.
pub(super) fn has_aggregate(terms: &[Term]) -> bool {
    let ends = (0..terms.len()).filter_map(|at| aggregate_end(terms, at));
    ends.into_iter().any(|end| !is_over(terms, end))
}

/// A column of GROUP BY.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) terms: Vec<Term>,
    /// The name in the result; `None` until SELECT is read.
    pub(super) name: Option<String>,
}

/// Reads GROUP BY: the group window, if there is one, and the other columns.
fn read_groups(
    terms: &[Term],
    has_table_function: bool,
    clause: &Term,
) -> Result<(Option<WindowCall>, Vec<Group>), Refusal> {
    let mut window = None;
    let mut window_columns = Vec::new();
    let mut groups: Vec<Group> = Vec::new();
    let items = if terms.is_empty() {
        Vec::new()
    } else {
        split(terms)
    };
    if items.len() > COLUMNS_MAX {
        return Err(clause.refuse(format!("GROUP BY has more than {COLUMNS_MAX} columns")));
    }
    for item in items {
        let Some(first) = item.first() else {
            return Err(clause.refuse("GROUP BY has an empty column"));
        };
        if first.is_any(&["GROUPING", "ROLLUP", "CUBE", "ALL", "DISTINCT"]) && item.len() > 1 {
            let name = first.text().to_ascii_uppercase();
            return Err(first.refuse(format!("{name} is not supported in GROUP BY")));
        }
        if let Some(found) = group_window(item)? {
            if window.is_some() || has_table_function {
                return Err(first.refuse("there can be only one window"));
            }
            window = Some(found);
            continue;
        }
        let window_column = match item {
            [name] if has_table_function => WINDOW_COLUMNS.iter().find(|known| name.is(known)),
            _ => None,
        };
        if let Some(column) = window_column {
            window_columns.push(*column);
            continue;
        }
        if let (Token::Number(..), 1) = (&first.token, item.len()) {
            let refusal = first.refuse("GROUP BY takes no positions");
            return Err(refusal.suggest("name the column"));
        }
        if !groups
            .iter()
            .any(|known| term::are_equal(&known.terms, item))
        {
            groups.push(Group {
                terms: item.to_vec(),
                name: None,
            });
        }
    }
    let has_bounds =
        window_columns.contains(&"window_start") && window_columns.contains(&"window_end");
    if has_table_function && !has_bounds {
        let refusal = clause.refuse("GROUP BY needs both window_start and window_end");
        return Err(refusal.suggest("without them, a group would never be complete"));
    }
    Ok((window, groups))
}

/// Sessions are formed for each group, so the partitions of the table function must be the groups.
fn check_partitions(
    window: &WindowCall,
    partitions: &[Vec<Term>],
    groups: &[Group],
) -> Result<(), Refusal> {
    let is_group = |terms: &Vec<Term>| {
        let mut groups = groups.iter();
        groups.any(|group| term::are_equal(&group.terms, terms))
    };
    let are_groups = partitions.len() == groups.len() && partitions.iter().all(is_group);
    if window.kind != Kind::Session || are_groups {
        return Ok(());
    }
    let columns: Vec<String> = groups
        .iter()
        .map(|group| text_of(&group.terms).text)
        .collect();
    let refusal = window.name.refuse(
        "the sessions are formed for each group, but PARTITION BY and GROUP BY have different \
         columns",
    );
    Err(refusal.suggest(match columns.as_slice() {
        [] => "leave out PARTITION BY".to_string(),
        [column] => format!("write PARTITION BY {column} after the table's name"),
        columns => format!(
            "write PARTITION BY ({}) after the table's name",
            columns.join(", ")
        ),
    }))
}
