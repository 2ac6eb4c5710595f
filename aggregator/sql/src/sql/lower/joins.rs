//! Joins the tables of FROM, and derives each join's time bound from its condition.

use streamgauge_formats::decode::naming::PROCTIME;
use streamgauge_formats::source::Start;
use streamgauge_logical_plan::declaration::JoinKind;
use streamgauge_logical_plan::logical::{
    Join, JoinBound, Operator, Relation, Role, Scalar, TimeUse, Unnest,
};
use streamgauge_logical_plan::syntax::{Expr, FromClause, JoinClause, Refusal, Table};

use super::Lowering;
use super::condition::{conjunction, conjuncts};
use super::plain::Missing;
use super::sources::Spelling;
use crate::sql::lower::generated::unnest_of;

/// The right table of a JOIN, and the conjuncts that USING or LATERAL adds to its condition.
pub type Joined = (Relation, Vec<Expr>);

impl Lowering<'_> {
    /// Joins the tables, pushing each conjunct of WHERE as far down as is safe, and returns the
    /// remaining conjuncts. In a flat query, they go no further down than a join condition.
    pub fn joined(
        &self,
        first: Relation,
        from: &FromClause,
        tables: Vec<Option<Joined>>,
        predicate: Option<&Expr>,
        spelling: &Spelling<'_>,
    ) -> Result<(Relation, Option<Expr>), Refusal> {
        let mut all = first.clone();
        for (clause, table) in from.joins.iter().zip(&tables) {
            let name = &clause.table.alias;
            if !name.is_empty() && all.scope().iter().any(|input| input.name == *name) {
                let refusal = clause
                    .word
                    .refuse(format!("two tables are called '{name}'"));
                return Err(refusal.suggest("give each its own name with AS"));
            }
            all = match table.clone() {
                Some((right, _)) => self.pair([all, right], clause, JoinBound::None, None),
                None => self.unnested(all, clause, spelling)?,
            };
        }
        let inputs_of = |part: &Expr| match spelling.topics.map(|topics| topics.read_by(part)) {
            Some(inputs) if inputs.len() > 1 => inputs,
            // A correlated conjunct reads outer columns, so it belongs to none of these tables.
            None if !part.is_correlated() => all.inputs_of(&self.scalar(part)).unwrap_or_default(),
            _ => Vec::new(),
        };
        let mut filters = Vec::from_iter(
            conjuncts(predicate)
                .into_iter()
                .map(|it| (inputs_of(&it), it)),
        );
        // Do not push a filter below a RIGHT or FULL join, which would pad with NULL in place of
        // the filtered rows.
        let mut take = |from_join: usize, is_wanted: &dyn Fn(&[usize]) -> bool| {
            let is_safe = from.joins[from_join..]
                .iter()
                .all(|later| !later.kind.keeps_right());
            let taken = filters.extract_if(.., |(inputs, _)| is_safe && is_wanted(inputs));
            Vec::from_iter(taken.map(|(_, part)| part))
        };
        let mut relation = self.filtered(
            first,
            conjunction(&take(0, &|inputs| inputs == [0])).as_ref(),
        );
        for (number, (clause, table)) in (1..).zip(from.joins.iter().zip(tables)) {
            let Some((mut right, added)) = table else {
                relation = self.unnested(relation, clause, spelling)?;
                continue;
            };
            let [nearest, on] = [&clause.match_condition, &clause.on]
                .map(|it| it.as_ref().map(|it| spelling.normal(it)));
            let mut parts = [
                conjuncts(nearest.as_ref()),
                conjuncts(self.factored(on).as_ref()),
                added,
            ]
            .concat();
            if clause.is_asof {
                relation = self.asof_join(relation, right, clause, &parts)?;
                continue;
            }
            if !clause.kind.keeps_right() {
                let is_of_right =
                    |part: &&Expr| all.inputs_of(&self.scalar(part)) == Ok(vec![number]);
                self.limit_ranks(
                    &mut right,
                    &Vec::from_iter(parts.iter().filter(is_of_right).cloned()),
                );
            }
            if clause.kind == JoinKind::Inner {
                if clause.table.as_of.is_none() {
                    right = self.filtered(
                        right,
                        conjunction(&take(number, &|inputs| inputs == [number])).as_ref(),
                    );
                }
                parts.extend(take(number, &|inputs| inputs.last() == Some(&number)));
            }
            relation = self.join([relation, right], (number, clause), &parts, spelling)?;
            check_windows(&relation, &from.table, clause)?;
        }
        let rest = Vec::from_iter(filters.into_iter().map(|(_, part)| part));
        Ok((relation, conjunction(&rest)))
    }

    /// Builds the join for one JOIN clause. `number` is the right table's position in FROM.
    fn join(
        &self,
        sides: [Relation; 2],
        (number, clause): (usize, &JoinClause),
        parts: &[Expr],
        spelling: &Spelling<'_>,
    ) -> Result<Relation, Refusal> {
        let on = |parts: &[Expr]| match (conjunction(parts), spelling.topics) {
            (Some(on), Some(topics)) => topics
                .with_window(&on, number - 1, Missing::IsNull)
                .map(Some),
            (on, _) => Ok(on),
        };
        match (
            &clause.table.as_of,
            spelling.topics.and_then(|it| it.same_window(number, parts)),
        ) {
            (Some(time), _) => {
                self.temporal(sides, clause, &spelling.normal(time), on(parts)?, spelling)
            }
            (None, Some(rest)) => Ok(self.pair(sides, clause, JoinBound::Window, on(&rest)?)),
            // A flat query supports a window join only if the condition equates the windows.
            _ if spelling.topics.is_some() && clause.table.windows().is_some() => {
                Err(Refusal::default())
            }
            _ => {
                let join = self.pair(sides, clause, JoinBound::None, on(parts)?);
                match parts
                    .iter()
                    .any(|part| part.is_correlated() || part.has_subquery())
                {
                    true => Ok(join),
                    false => self.with_constants(self.bounded(join, parts, spelling)),
                }
            }
        }
    }

    pub fn pair(
        &self,
        [left, right]: [Relation; 2],
        clause: &JoinClause,
        bound: JoinBound,
        on: Option<Expr>,
    ) -> Relation {
        let place = clause.word.place();
        let on = on.map_or_else(|| Scalar::truth(&place), |it| self.scalar(&it));
        let mut relation = left.then(
            Operator::Join(Join {
                kind: clause.kind,
                on,
                bound,
                time_of: None,
                is_open: [false; 2],
            }),
            &place,
        );
        relation.inputs.push(right);
        relation
    }

    /// Makes a join a window or interval join if its condition relates the rows' times.
    fn bounded(&self, mut relation: Relation, parts: &[Expr], spelling: &Spelling<'_>) -> Relation {
        let right = relation.inputs[0].scope().len();
        let is_right = |column: &Expr| relation.inputs_of(&self.scalar(column)) == Ok(vec![right]);
        let is_window = |side: usize, column: &Expr| {
            relation.inputs[side].is_per_window([self.scalar(column)].iter())
        };
        let is_same_window =
            parts
                .iter()
                .filter_map(|part| part.sides(&["="]))
                .any(|[one, other]| {
                    let (left, right) = if is_right(one) {
                        (other, one)
                    } else {
                        (one, other)
                    };
                    !is_right(left) && is_right(right) && is_window(0, left) && is_window(1, right)
                });
        let range = self.time_range(parts, is_right);
        let Operator::Join(join) = &mut relation.operator else {
            return relation;
        };
        if is_same_window {
            join.bound = JoinBound::Window;
            return relation;
        }
        let mut timed = relation.inputs.clone();
        if let Some(range) = range
            && let Ok(left_ms) = self.go_by(spelling, &mut timed[0], range.left, TimeUse::Bound)
            && let Ok(right_ms) = self.go_by(spelling, &mut timed[1], range.right, TimeUse::Bound)
        {
            join.bound = JoinBound::Interval {
                before_ms: range.before_ms - left_ms + right_ms,
                after_ms: range.after_ms + left_ms - right_ms,
            };
            join.on = range
                .rest
                .map_or_else(|| Scalar::truth(&join.on), |it| self.scalar(&it));
            join.is_open = range.is_open;
            relation.inputs = timed;
        }
        relation
    }

    fn temporal(
        &self,
        mut sides: [Relation; 2],
        clause: &JoinClause,
        time: &Expr,
        on: Option<Expr>,
        spelling: &Spelling<'_>,
    ) -> Result<Relation, Refusal> {
        if clause.kind.keeps_right() {
            return Err(clause
                .word
                .refuse("a table is only looked up: its join is inner or left"));
        }
        let is_processing =
            |side: &Relation| side.role_of(&self.scalar(time)) == Some(Role::ProcessingTime);
        let bound = match time.name() == Some(PROCTIME) || sides.iter().any(is_processing) {
            true => JoinBound::AsOfProcessingTime,
            false => self
                .go_by(spelling, &mut sides[0], time, TimeUse::Exact)
                .map(|_| JoinBound::AsOfEventTime)?,
        };
        read_as_table(&mut sides[1]);
        let mut join = self.pair(sides, clause, bound, on);
        if !self.is_legacy() {
            join.time_versions();
        }
        Ok(join)
    }

    fn unnested(
        &self,
        mut input: Relation,
        clause: &JoinClause,
        spelling: &Spelling<'_>,
    ) -> Result<Relation, Refusal> {
        let table = &clause.table;
        let Some(written) = table.unnest() else {
            return Ok(input);
        };
        if clause.kind.keeps_right()
            || clause.is_asof
            || clause.merges_columns()
            || clause.on.iter().any(|on| !on.is("TRUE"))
        {
            let refusal = clause
                .word
                .refuse("UNNEST takes no condition but TRUE, and no right join");
            return Err(refusal.suggest(
                "write CROSS JOIN UNNEST(…), or LEFT JOIN UNNEST(…) ON TRUE, and then WHERE",
            ));
        }
        let list = self.scalar(&spelling.normal(&written.list));
        if written.is_watermark {
            input.settle()?;
            input.require_append(&list, "CURRENT_WATERMARK")?;
            input.go_by(&list, TimeUse::Exact)?;
        }
        let unnest = Unnest {
            is_outer: clause.kind.keeps_left(),
            ..unnest_of(written, list, table)
        };
        let mut relation = input.then(Operator::Unnest(unnest), &clause.word.place());
        relation.name.clone_from(&table.alias);
        Ok(relation)
    }
}

/// Refuses a window join of table functions whose windows differ.
fn check_windows(join: &Relation, first: &Table, clause: &JoinClause) -> Result<(), Refusal> {
    let is_window_join =
        matches!(&join.operator, Operator::Join(it) if it.bound == JoinBound::Window);
    match (first.windows(), clause.table.windows()) {
        (Some(first), Some(own)) if is_window_join && !first.has_windows_of(own) => Err(clause
            .word
            .refuse("both sides of a window join need the same windows")
            .suggest("use one table function with the same intervals for both")),
        _ => Ok(()),
    }
}

/// Makes the scans of a relation read their topics from the start as keyed tables. It descends only
/// through filters, projections and unions.
fn read_as_table(relation: &mut Relation) {
    match &mut relation.operator {
        Operator::Scan(scan) => {
            scan.changelog = scan.changelog.as_table();
            scan.sources
                .iter_mut()
                .for_each(|source| source.start = Start::Earliest);
        }
        Operator::Filter(_) | Operator::Project(_) | Operator::Union => {
            relation.inputs.iter_mut().for_each(read_as_table);
        }
        _ => {}
    }
}
