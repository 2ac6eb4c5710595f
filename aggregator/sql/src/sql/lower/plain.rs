//! Plain statements: one SELECT over undeclared topics, without subqueries or window functions.
//!
//! Such a statement is the SQL equivalent of the YAML fields, if it is a [flat
//! query](streamgauge_logical_plan::logical::flat). The fields have no scopes: each name in a join
//! is qualified by its topic, and a joined record has one time and one window. [`Topics`] rewrites
//! expressions accordingly. If it fails, the statement is lowered as a nested query.

use std::collections::BTreeSet;

use streamgauge_logical_plan::logical::{Relation, WINDOW_COLUMNS};
use streamgauge_logical_plan::syntax::{
    Body, Expr, FromClause, Item, Kind, Refusal, Script, Star, Table, TableSource, Word,
};

use super::Lowering;
use super::select::has_duplicate;
use super::sources::Spelling;

/// True if the script is one plain statement.
pub(super) fn is_plain(script: &Script, lowering: &Lowering<'_>) -> bool {
    // A flat query cannot hold settings, so a script that sets a time zone is not plain.
    let is_alone = script.statements == 1 && lowering.zone.is_none();
    let query = script
        .queries
        .first()
        .filter(|it| is_alone && it.target.is_none());
    let Some(Body::Select(select)) = query.map(|it| &it.query.body) else {
        return false;
    };
    let from = &select.from;
    let is_whole = |(_, star): (usize, &Star)| {
        let names = from
            .recognize
            .as_ref()
            .map_or(from.table.names().to_vec(), |it| {
                Vec::from_iter(it.alias.as_deref())
            });
        let is_table = |it: &Word| from.joins.is_empty() && names.contains(&it.name());
        select.selected.len() == 1 && star.excluded.is_empty() && star.table.iter().all(is_table)
    };
    let spelling = Spelling::of(from, true);
    let items = Vec::from_iter(select.items().map(|it| Item {
        expr: spelling.normal(&it.expr),
        ..it.clone()
    }));
    !select.has_steps_after_grouping()
        && !select.has_subquery()
        && has_only_topics(from)
        && select.star().is_none_or(is_whole)
        && items.iter().all(Item::has_plain_name)
        && (select.grouping.is_some() || !has_duplicate(items.iter().map(Item::name)))
}

fn has_only_topics(from: &FromClause) -> bool {
    let is_topic = |table: &Table| {
        let whole = table
            .whole_topic()
            .filter(|it| it.predicate.is_none() || from.recognize.is_some());
        matches!(
            whole.map_or(table, |it| &it.from.table).source,
            TableSource::Named(..)
        ) && table.columns.is_empty()
            && table.hint.is_none()
            && !table.is_lateral
    };
    from.tables().all(is_topic)
        && from
            .joins
            .iter()
            .all(|join| !join.merges_columns() && !join.is_asof)
        && (from.recognize.is_none() || from.joins.is_empty())
}

/// The topics in the FROM clause of a flat query, numbered from 0.
#[derive(Clone, Copy)]
pub struct Topics<'t>(pub(super) &'t FromClause);

/// The treatment of window columns on the nullable side of an outer join.
#[derive(Clone, Copy)]
pub enum Missing {
    IsNull,
    /// They are rejected, since every result of an aggregation must have a window.
    IsRefused,
}

impl Topics<'_> {
    /// The number of the topic that qualifies `column`, if any.
    fn owner(self, column: &Expr) -> Option<usize> {
        let name = column.is_qualified().then(|| column.word())?;
        self.0.tables().position(|table| table.alias == name.name())
    }

    /// The sorted numbers of the topics that a condition reads.
    pub fn read_by(self, condition: &Expr) -> Vec<usize> {
        let is_joined =
            |column: &Expr| column.is("_time") || WINDOW_COLUMNS.iter().any(|it| column.is(it));
        let named = condition.columns().filter_map(|it| {
            if is_joined(it) {
                Some(0)
            } else {
                self.owner(it)
            }
        });
        Vec::from_iter(BTreeSet::from_iter(named))
    }

    /// Makes `column` the event time in a flat query. See [`Lowering::go_by`].
    pub fn go_by(self, relation: &mut Relation, column: &Expr) -> Result<i64, Refusal> {
        if self.0.joins.is_empty() {
            return go_by_field(relation, 0, column);
        }
        if column.is("_time") {
            return Ok(0);
        }
        let owner = self.owner(column).filter(|_| column.is_path());
        let number = owner.ok_or_else(Refusal::default)?;
        let table = self.0.tables().nth(number).ok_or_else(Refusal::default)?;
        let mut scope = relation.scope().into_iter();
        let input = scope.position(|input| input.name == table.alias);
        go_by_field(
            relation,
            input.ok_or_else(Refusal::default)?,
            &column.as_field(),
        )
    }

    /// True if one of the first `joins` joins is an outer join that can pad topic `number` with
    /// NULL.
    fn is_optional(self, number: usize, joins: usize) -> bool {
        let mut joins = (1..).zip(self.0.joins.iter().take(joins));
        joins.any(|(right, join)| {
            right == number && join.kind.keeps_left() || right > number && join.kind.keeps_right()
        })
    }

    /// If the join of topic `number` equates the windows of both sides, returns its other
    /// conjuncts.
    pub(super) fn same_window(self, number: usize, parts: &[Expr]) -> Option<Vec<Expr>> {
        self.0.tables().nth(number)?.windows()?;
        let mut parts = parts.to_vec();
        for name in ["window_start", "window_end"] {
            // `Some(None)` means an unqualified bound, which belongs to the joined record.
            let side = |column: &Expr| match column.names()[..] {
                [_, field] if field == name => self.owner(column).map(Some),
                _ => column.is(name).then_some(None),
            };
            let (at, left) = parts.iter().enumerate().find_map(|(at, part)| {
                let [one, other] = part.sides(&["="])?;
                let (one, other) = (side(one)?, side(other)?);
                (one != other && one.max(other) == Some(number)).then_some((at, one.min(other)))
            })?;
            // Keep the equality if an outer join can pad its left topic, whose window is then NULL.
            if left.is_none_or(|left| !self.is_optional(left, number - 1)) {
                parts.remove(at);
            }
        }
        Some(parts)
    }

    /// Replaces qualified window columns, such as `l.window_start`, by those of the joined record.
    /// `expr` is evaluated after the first `joins` joins.
    pub(super) fn with_window(
        self,
        expr: &Expr,
        joins: usize,
        missing: Missing,
    ) -> Result<Expr, Refusal> {
        let has_windows = |number: &usize| {
            self.0
                .tables()
                .nth(*number)
                .is_some_and(|it| it.windows().is_some())
        };
        expr.rewritten(&mut |node, _| {
            let (table, name, number) =
                match (&node.names()[..], self.owner(node).filter(has_windows)) {
                    (&[table, name], Some(number)) if WINDOW_COLUMNS.contains(&name) => {
                        (table, name, number)
                    }
                    _ => return Ok(None),
                };
            let (word, bound) = (node.word(), node.word().system_column(name));
            match (missing, self.is_optional(number, joins)) {
                (Missing::IsNull, _) if name == "window_time" => Err(Refusal::default()),
                (_, false) => Ok(Some(bound)),
                (Missing::IsNull, true) => {
                    let time = word.system_column("_time").qualified_by(table);
                    Ok(Some(word.node(
                        Kind::Other,
                        "CASE WHEN ? IS NOT NULL THEN ? END",
                        &[time, bound],
                    )))
                }
                (Missing::IsRefused, true) => Err(Refusal::default()),
            }
        })
    }
}

/// Makes an expression over one topic the event time of its records.
pub(super) fn go_by_field(
    relation: &mut Relation,
    input: usize,
    field: &Expr,
) -> Result<i64, Refusal> {
    match field.word().is("PROCTIME") {
        true => Err(Refusal::default()),
        false => Ok(relation.go_by_field(input, &field.to_scalar(None))?),
    }
}
