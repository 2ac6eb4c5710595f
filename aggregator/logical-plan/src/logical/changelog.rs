//! Changelog modes in a plan: which relations retract rows, and how the plan is adapted for
//! operators that do not accept retractions.

use super::columns::Source;
use super::{
    ChangelogMode, ColumnRef, Distinct, Firing, JoinBound, NamedScalar, Operator, Over, OverCall,
    PlanError, RANK_MAX, Rank, RankFunction, Relation, Role, Scalar, SortKey, TimeUse,
};
use crate::declaration::{JoinKind, Text, WindowKind};

impl Relation {
    /// True if rows can be retracted.
    pub fn updates(&self) -> bool {
        let below = || self.inputs.iter().any(Relation::updates);
        match &self.operator {
            _ if self.is_revised => true,
            Operator::Scan(scan) => scan.changelog != ChangelogMode::Append,
            Operator::Aggregate(aggregate) => aggregate.firing != Firing::Final,
            Operator::Rank(rank) => rank.firing != Firing::Final,
            Operator::Over(over) if over.order_by.is_some() => {
                over.firing.is_some_and(|it| it != Firing::Final)
            }
            Operator::FirstSeen(_) if self.is_opening_row() => false,
            Operator::TemporalFilter(_) => true,
            Operator::Fill(_) => false,
            Operator::Join(join) if join.bound.is_temporal() => self.inputs[0].updates(),
            Operator::Join(join) if join.bound == JoinBound::Nearest => false,
            Operator::Join(join) => {
                below() || join.bound == JoinBound::None && join.kind != JoinKind::Inner
            }
            _ => below(),
        }
    }

    /// Adds a rank operator. If `rank` has no limit, the outer query is expected to set one.
    pub fn ranked(self, mut rank: Rank, place: &Text) -> Relation {
        rank.firing = self.firing_per(&rank.partition_by);
        self.then(Operator::Rank(rank), place)
    }

    /// Adds a column with the rank of each row. Only for bounded queries.
    pub fn numbered(
        self,
        partition_by: Vec<NamedScalar>,
        order_by: Vec<SortKey>,
        function: RankFunction,
        column: &str,
        place: &Text,
    ) -> Relation {
        let calls = vec![(column.to_owned(), OverCall::Number(function))];
        let over = Over::new(partition_by, Some(order_by), calls);
        self.then(Operator::Over(over), place)
    }

    /// If `expression` is a rank column, limits the operator that computes it to `limit` ranks.
    pub fn limit_rank(&mut self, expression: &Scalar, limit: usize) {
        let column = self.column(expression);
        self.limit(&column, limit);
    }

    fn limit(&mut self, column: &ColumnRef, limit: usize) {
        let (source, applies_subquery) = (self.source_of(column), self.applies_subquery());
        match (&mut self.operator, source) {
            (Operator::Join(_), Source::Input(0, below)) if applies_subquery => {
                self.inputs[0].limit(&below, limit);
            }
            (Operator::Rank(rank), Source::Here) => {
                rank.limit = Some(rank.limit.map_or(limit, |known| known.min(limit)));
            }
            // Turn a limited OVER rank into a top-N, which stores only its first rows and can serve
            // as the table of a temporal join.
            (Operator::Over(over), Source::Here) if limit <= RANK_MAX => {
                if let Some(rank) = over.as_rank(limit) {
                    let (name, place) = (self.name.clone(), self.place.clone());
                    *self = self.inputs.remove(0).ranked(rank, &place);
                    self.name = name;
                }
            }
            (Operator::Filter(_) | Operator::Project(_), Source::Input(input, below)) => {
                self.inputs[input].limit(&below, limit);
            }
            _ => {}
        }
    }

    /// Puts the rows in the order of a time column, for an operator that takes no retractions.
    pub fn in_order_of(mut self, time: &Scalar, user: &str) -> Result<Relation, PlanError> {
        self.settle()?;
        self.require_append(time, user)?;
        if self.role_of(time) == Some(Role::ProcessingTime) {
            return Ok(self);
        }
        self.go_by(time, TimeUse::Order)?;
        Ok(self.then(Operator::Sort(Vec::new()), time))
    }

    /// Makes this relation append-only by emitting rows only once they are final, or fails if that
    /// is impossible. `user` names the operator that needs this, for the error.
    pub fn require_append(&mut self, place: &Text, user: &str) -> Result<(), PlanError> {
        if !self.updates() {
            return Ok(());
        }
        let cause = match &mut self.operator {
            Operator::Aggregate(aggregate) if aggregate.firing == Firing::PerWindow => {
                aggregate.firing = Firing::Final;
                return Ok(());
            }
            Operator::Rank(rank) if rank.firing == Firing::PerWindow => {
                rank.firing = Firing::Final;
                return Ok(());
            }
            Operator::Over(over) if over.firing == Some(Firing::PerWindow) => {
                over.firing = Some(Firing::Final);
                return Ok(());
            }
            Operator::Over(over) if over.firing.is_some() => "OVER in another order than time",
            Operator::Rank(rank) => match rank.first_by() {
                Some(time) => return self.keep_first_seen(&time, user),
                None => "a top-N query",
            },
            Operator::Aggregate(_) => "GROUP BY without a window",
            Operator::Scan(_) => "a source that changes",
            Operator::TemporalFilter(_) => "the condition on now()",
            Operator::Join(join) if join.bound.is_temporal() => {
                return self.inputs[0].require_append(place, user);
            }
            Operator::Join(join)
                if join.bound == JoinBound::None && join.kind != JoinKind::Inner =>
            {
                "an outer join without a bound on time"
            }
            _ => {
                let mut inputs = self.inputs.iter_mut();
                return inputs.try_for_each(|input| input.require_append(place, user));
            }
        };
        let reason = format!(
            "{user} does not support retractions, but {cause} in line {} revises its rows",
            self.place.line
        );
        let remedy = "apply it to the records themselves, or to the results of windows such as \
                      TUMBLE, whose time is window_time; time_bucket is not a window";
        Err(PlanError::new(place, reason, remedy))
    }

    /// Turns a rank that keeps the earliest row of each key into an append-only deduplication.
    fn keep_first_seen(&mut self, time: &Scalar, user: &str) -> Result<(), PlanError> {
        let Operator::Rank(rank) = &self.operator else {
            return Ok(());
        };
        self.operator = Operator::FirstSeen(Distinct {
            by: rank.partition_by.clone(),
            within_ms: None,
            column: Some(rank.column.clone()),
            passes_nulls: false,
        });
        let input = self.inputs.remove(0).in_order_of(time, user)?;
        self.inputs.push(input);
        Ok(())
    }

    /// Finalises the operator choices that depend on outer queries. Call it once those are planned.
    pub fn settle(&mut self) -> Result<(), PlanError> {
        self.inputs.iter_mut().try_for_each(Relation::settle)?;
        self.settle_temporal_filter()?;
        let place = self.place.clone();
        match &self.operator {
            Operator::Rank(rank) => match (rank.limit, rank.first_by()) {
                (None, _) => self.number_rows(rank.clone()),
                (Some(limit), _) if limit > RANK_MAX => Err(PlanError::new(
                    &place,
                    format!("at most {RANK_MAX} rows can be ranked"),
                    "lower the limit",
                )),
                (_, Some(time))
                    if rank.firing == Firing::Continuous
                        && !self.inputs[0].updates()
                        && self.inputs[0].role_of(&time) == Some(Role::ProcessingTime) =>
                {
                    self.keep_first_seen(&time, "deduplication")
                }
                _ => Ok(()),
            },
            Operator::Aggregate(aggregate)
                if aggregate
                    .window
                    .as_ref()
                    .is_some_and(|window| matches!(window.kind, WindowKind::Session { .. })) =>
            {
                // Make the input append-only if possible. Sessions accept retractions, but need
                // more state.
                let mut input = self.inputs[0].clone();
                if input.require_append(&place, "a session window").is_ok() {
                    self.inputs[0] = input;
                }
                Ok(())
            }
            Operator::Match(_) => self.inputs[0].require_append(&place, "MATCH_RECOGNIZE"),
            Operator::FirstSeen(_) if !self.is_opening_row() => {
                self.inputs[0].require_append(&place, "distinct")
            }
            Operator::Join(join) if join.bound == JoinBound::AsOfProcessingTime => {
                self.inputs[0].require_append(&place, "a join by processing time")
            }
            Operator::Join(join) if join.bound == JoinBound::AsOfEventTime => {
                if !matches!(self.inputs[0].operator, Operator::Sort(_)) {
                    self.insert_below(0, Operator::Sort(Vec::new()));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Replaces a rank without a limit by an ordinary OVER window function.
    fn number_rows(&mut self, rank: Rank) -> Result<(), PlanError> {
        let [
            key @ SortKey {
                is_descending: false,
                ..
            },
        ] = rank.order_by.as_slice()
        else {
            return Err(PlanError::new(
                &self.place,
                "a rank needs a limit, unless it is ordered by one ascending key or the query ends",
                "select it in a subquery AS place, and add WHERE place <= 10 to the outer query; \
                 to rank all rows by a number, negate it in place of DESC",
            ));
        };
        let calls = vec![(rank.column, OverCall::Number(rank.function))];
        let (over, input) = (
            Over::new(rank.partition_by, None, calls),
            self.inputs.remove(0),
        );
        let numbered = input.with_over(over, key.clone(), rank.firing, &self.place)?;
        (self.operator, self.inputs) = (numbered.operator, numbered.inputs);
        Ok(())
    }
}

impl Over {
    /// The equivalent top-N for the first `limit` rows, if this OVER only computes a rank.
    fn as_rank(&self, limit: usize) -> Option<Rank> {
        let [(column, OverCall::Number(function))] = self.calls.as_slice() else {
            return None;
        };
        Some(Rank {
            partition_by: self.partition_by.clone(),
            order_by: self.order_by.clone().filter(|keys| !keys.is_empty())?,
            function: *function,
            limit: Some(limit),
            column: column.clone(),
            firing: Firing::Continuous,
        })
    }
}

impl Rank {
    /// The sort key, if this rank keeps only the first row of each partition in ascending order.
    fn first_by(&self) -> Option<Scalar> {
        let is_single = self.limit == Some(1) && self.function == RankFunction::RowNumber;
        match self.order_by.as_slice() {
            [key] if is_single && !key.is_descending => Some(key.expression.clone()),
            _ => None,
        }
    }
}
