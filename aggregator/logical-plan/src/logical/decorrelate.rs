//! Turns a correlated subquery into a relation that can be joined, by the method of Neumann and
//! Kemper's "Unnesting Arbitrary Queries".
//!
//! The subquery reads the outer row through *parameters*: names such as `$outer0`. Their *domain*
//! is the distinct values that they have in the outer rows. The domain is joined below the lowest
//! operator that reads a parameter, and each operator above keeps the values apart: an aggregation
//! groups by them, a rank is partitioned by them. The result has the rows of the subquery for every
//! value in the domain, with a column for each parameter.
//!
//! If the subquery only equates each parameter with one of its own values, those values replace the
//! domain, and the outer rows are not read a second time.

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_common::expr::BinaryOperator;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::naming::Naming;

use super::{
    Aggregate, Distinct, Firing, Join, JoinBound, NamedScalar, Operator, PlanError, Project,
    RankFunction, Relation, Scalar, quoted,
};
use crate::declaration::{JoinKind, Text};
use crate::expression::OUTER_VALUE;

/// The name prefix of a join's right input that has at most one match for each left row.
pub const APPLIED: &str = "$applied";

/// How a subquery depends on its outer query.
pub struct Correlation {
    /// The parameters that the subquery reads, each with its value in the outer rows.
    parameters: Vec<NamedScalar>,
    domain: Relation,
    /// True if the subquery reads each parameter only once.
    are_read_once: bool,
    /// True once the domain (the distinct parameter values) has been joined into the subquery.
    pub has_domain: bool,
    /// The number of join inputs whose parameter columns have been renamed, for unique names.
    renamed: usize,
    place: Text,
}

/// The rows of a relation for all values of the parameters.
struct Keyed {
    rows: Relation,
    /// The value of each parameter in a row.
    keys: Vec<Scalar>,
}

impl Correlation {
    pub fn new(
        subquery: &Relation,
        parameters: &[NamedScalar],
        outer: &Relation,
        place: &Text,
    ) -> Correlation {
        let text = subquery.lines().concat();
        let reads = |parameter: &NamedScalar| text.matches(&quoted(&parameter.name)).count();
        let parameters = Vec::from_iter(parameters.iter().filter(|it| reads(it) > 0).cloned());
        // Derive the domain from an input of `outer` only if no value is a parameter of a query
        // further out, since no input has such a column.
        let is_own = |it: &NamedScalar| !it.expression.text.contains(OUTER_VALUE);
        let provider = outer.provider(&parameters);
        let provider = provider.filter(|_| parameters.iter().all(is_own));
        let (provider, values) = provider.unwrap_or((outer, parameters.clone()));
        let mut domain = provider.clone().distinct_rows(values, place);
        domain.name = "$domain".to_owned();
        Correlation {
            are_read_once: parameters.iter().all(|it| reads(it) == 1),
            parameters,
            domain,
            has_domain: false,
            renamed: 0,
            place: place.clone(),
        }
    }

    /// Decorrelates a subquery whose root is a projection, adding the [`Correlation::keys`]
    /// columns.
    pub fn remove(&mut self, subquery: Relation) -> Result<Relation, PlanError> {
        match self.parameters.is_empty() {
            true => Ok(subquery),
            false => Ok(self.push(subquery)?.rows),
        }
    }

    /// Like [`Correlation::remove`] for an aggregation without GROUP BY, but parameter values
    /// without input get no row. The caller must use [`Scalar::over_no_rows`] after joining it.
    pub fn group(&mut self, total: Relation) -> Result<Relation, PlanError> {
        match self.parameters.is_empty() {
            true => Ok(total),
            false => Ok(self.partition(total)?.rows),
        }
    }

    /// The columns with the values of the parameters.
    pub fn keys(&self) -> Vec<NamedScalar> {
        NamedScalar::passed_on(&self.parameters, &self.place)
    }

    /// The conditions that join an outer row to the subquery, whose parameters are in `keys`.
    pub fn conditions(&self, keys: &[NamedScalar]) -> Vec<Scalar> {
        let values = self.parameters.iter().map(|it| &it.expression);
        // Plain equality suffices without the domain: the subquery then has no rows for NULL.
        let conditions = values.zip(keys).map(|(value, key)| match self.has_domain {
            true => value.null_safe_equality(&key.expression),
            false => value.binary(BinaryOperator::Eq, &key.expression),
        });
        conditions.collect()
    }

    fn is_read_by(&self, text: &str) -> bool {
        let mut parameters = self.parameters.iter();
        parameters.any(|parameter| text.contains(&quoted(&parameter.name)))
    }

    fn is_read_in(&self, relation: &Relation) -> bool {
        relation.all().iter().any(|it| self.is_read_by(&it.line()))
    }

    fn with_columns(&self, rows: Relation) -> Keyed {
        let keys = self.keys().into_iter().map(|key| key.expression).collect();
        Keyed { rows, keys }
    }

    fn push(&mut self, mut relation: Relation) -> Result<Keyed, PlanError> {
        if !self.is_read_in(&relation) {
            return Ok(self.with_domain(relation, Vec::new()));
        }
        match &relation.operator {
            Operator::Filter(condition) => self.filter(relation.inputs.remove(0), condition),
            Operator::Join(_) => self.join(relation),
            Operator::Union => {
                // Keep each input of the union a projection, even if it reads no parameter.
                for input in std::mem::take(&mut relation.inputs) {
                    relation.inputs.push(self.partition(input)?.rows);
                }
                Ok(self.with_columns(relation))
            }
            Operator::Aggregate(it) if it.is_total() => {
                let columns = it.columns.clone();
                self.total(relation, &columns)
            }
            _ => self.partition(relation),
        }
    }

    /// Joins the domain to rows that read no parameter.
    fn with_domain(&mut self, mut rows: Relation, conditions: Vec<Scalar>) -> Keyed {
        let mut parameter = |column: &Scalar| self.is_read_by(&column.text).then(|| column.clone());
        let (of_domain, on): (Vec<_>, Vec<_>) = conditions
            .into_iter()
            .partition(|condition| condition.with_columns(&mut parameter).is_some());
        let domain = self.domain.clone().filtered(Scalar::all(&of_domain));
        rows.add_join(domain, JoinKind::Inner, &on, &self.place);
        self.has_domain = true;
        self.with_columns(rows)
    }

    fn filter(&mut self, input: Relation, condition: &Scalar) -> Result<Keyed, PlanError> {
        if self.is_read_in(&input) {
            let Keyed { rows, keys } = self.push(input)?;
            let rows = rows.filtered(Some(condition.clone()));
            return Ok(Keyed { rows, keys });
        }
        let (correlated, mut own) = self.divide(condition);
        let Some(keys) = self.substitutes(&correlated) else {
            return Ok(self.with_domain(input.filtered(Scalar::all(&own)), correlated));
        };
        own.extend(keys.iter().map(Scalar::has_value));
        let rows = input.filtered(Scalar::all(&own));
        Ok(Keyed { rows, keys })
    }

    /// Splits a condition into the conjuncts that read a parameter and those that do not.
    fn divide(&self, condition: &Scalar) -> (Vec<Scalar>, Vec<Scalar>) {
        let conjuncts = condition.conjuncts().into_iter();
        conjuncts.partition(|part| self.is_read_by(&part.text))
    }

    /// The expression that `conditions` equate with each parameter. `None` if a parameter has no
    /// such equality, or is also read elsewhere.
    fn substitutes(&self, conditions: &[Scalar]) -> Option<Vec<Scalar>> {
        let equated = |condition: &Scalar, name: &str| {
            let (left, operator, right) = condition.comparison()?;
            let other = match (left.column_name(), right.column_name()) {
                (Some(own), _) if own == name => &right,
                (_, Some(own)) if own == name => &left,
                _ => return None,
            };
            (operator == BinaryOperator::Eq && !self.is_read_by(&other.text)).then(|| other.clone())
        };
        let values = self.parameters.iter().map(|parameter| {
            let mut conditions = conditions.iter();
            conditions.find_map(|condition| equated(condition, &parameter.name))
        });
        values.collect::<Option<_>>().filter(|_| self.are_read_once)
    }

    /// Rewrites an operator with one input, so that it combines only rows with equal keys.
    fn partition(&mut self, mut relation: Relation) -> Result<Keyed, PlanError> {
        let Some(input) = relation.inputs.pop() else {
            return Err(unsupported(&relation.place));
        };
        let before = input.scope();
        let Keyed { rows, keys } = self.push(input)?;
        let named = (self.parameters.iter().zip(&keys))
            .map(|(parameter, key)| NamedScalar::new(&parameter.name, key.clone()));
        // Name partition keys by their SQL text, since the name can appear in a result's key.
        let spelled = keys.iter().map(|it| NamedScalar::new(&it.text, it.clone()));
        match &mut relation.operator {
            Operator::Project(project) => {
                project.columns.extend(named);
                let after = rows.scope();
                for number in &mut project.rest {
                    let name = before.get(*number).map(|input| &input.name);
                    let moved = after
                        .iter()
                        .skip(*number)
                        .position(|it| Some(&it.name) == name);
                    *number += moved.unwrap_or(0);
                }
            }
            // Prepend the parameters, since the grouping set number must stay the last group key.
            Operator::Aggregate(it) if it.totals.is_empty() => {
                it.group_by = named.chain(std::mem::take(&mut it.group_by)).collect();
            }
            Operator::FirstSeen(distinct) => distinct.by.extend(named),
            Operator::Rank(rank) => rank.partition_by.extend(spelled),
            Operator::Over(over) => over.partition_by.extend(spelled),
            Operator::Unnest(_) | Operator::Timed(_) | Operator::Windows(_) | Operator::Sort(_) => {
            }
            _ => return Err(unsupported(&relation.place)),
        }
        relation.inputs.push(rows);
        if self.has_domain {
            relation.follow_join(false)?;
        }
        let makes_columns = matches!(
            relation.operator,
            Operator::Project(_) | Operator::Aggregate(_)
        );
        Ok(match makes_columns {
            true => self.with_columns(relation),
            false => Keyed {
                rows: relation,
                keys,
            },
        })
    }

    /// Decorrelates an aggregation without GROUP BY. It left-joins the groups to the domain, so
    /// that parameter values without input still get a row.
    fn total(&mut self, total: Relation, columns: &[NamedScalar]) -> Result<Keyed, PlanError> {
        let (name, place) = (total.name.clone(), total.place.clone());
        let mut groups = self.partition(total)?.rows;
        self.has_domain = true;
        let mut rows = self.with_columns(self.domain.clone());
        let on = self.same_keys(&rows.keys, &mut groups)?;
        rows.rows.add_join(groups, JoinKind::Left, &on, &place);
        let values = columns.iter().map(|it| {
            let column = Scalar::column(&place, &[&it.name]);
            NamedScalar::new(&it.name, it.expression.over_no_rows(&column))
        });
        let columns = values.chain(self.keys()).collect();
        rows.rows = rows.rows.with_only(columns, &place);
        rows.rows.name = name;
        Ok(rows)
    }

    fn join(&mut self, mut relation: Relation) -> Result<Keyed, PlanError> {
        let (Operator::Join(join), Some(mut right), Some(left)) = (
            &mut relation.operator,
            relation.inputs.pop(),
            relation.inputs.pop(),
        ) else {
            return Err(unsupported(&relation.place));
        };
        let (correlated, own) = self.divide(&join.on);
        let [in_left, in_right] = [&left, &right].map(|side| self.is_read_in(side));
        let is_only_in_left = !in_right && correlated.is_empty();
        if join.kind.keeps_right() || join.bound != JoinBound::None && !is_only_in_left {
            return Err(unsupported(&relation.place));
        }
        let is_inner = join.kind == JoinKind::Inner;
        if let Some(condition) =
            Scalar::all(&correlated).filter(|_| is_inner && !in_left && !in_right)
        {
            join.on = Scalar::all(&own).unwrap_or_else(|| Scalar::truth(&condition));
            relation.inputs = vec![left, right];
            return self.filter(relation, &condition);
        }
        let keys = if is_inner && !in_left {
            let Keyed { rows, keys } = self.push(right)?;
            relation.inputs = vec![left, rows];
            keys
        } else {
            let Keyed { rows, keys } = self.push(left)?;
            if in_right {
                right = self.push(right)?.rows;
                let mut on = self.same_keys(&keys, &mut right)?;
                on.push(join.on.clone());
                join.on = Scalar::all(&on).unwrap_or_else(|| join.on.clone());
            }
            relation.inputs = vec![rows, right];
            keys
        };
        if self.has_domain {
            relation.follow_join(false)?;
        }
        Ok(Keyed {
            rows: relation,
            keys,
        })
    }

    /// Renames the parameter columns of a join's right input to keep them unambiguous. Returns the
    /// conditions that they equal the keys of the left input.
    fn same_keys(
        &mut self,
        left: &[Scalar],
        right: &mut Relation,
    ) -> Result<Vec<Scalar>, PlanError> {
        self.renamed += 1;
        let conditions = self.parameters.iter().zip(left).map(|(parameter, key)| {
            let name = format!("{}_{}", parameter.name, self.renamed);
            right.rename_column(&parameter.name, &name)?;
            Ok(key.null_safe_equality(&Scalar::column(&self.place, &[&name])))
        });
        conditions.collect()
    }
}

fn unsupported(place: &Text) -> PlanError {
    PlanError::new(
        place,
        "this part of a subquery cannot read the outer query",
        "move it into a subquery in FROM without outer columns, and filter the rows of that",
    )
}

impl Relation {
    /// Makes this relation the left input of a join without a bound on time.
    pub fn add_join(&mut self, right: Relation, kind: JoinKind, on: &[Scalar], place: &Text) {
        let join = Join {
            kind,
            on: Scalar::all(on).unwrap_or_else(|| Scalar::truth(place)),
            bound: JoinBound::None,
            time_of: None,
            is_open: [false; 2],
        };
        let mut joined = right.then(Operator::Join(join), place);
        joined.name.clone_from(&self.name);
        let left = std::mem::replace(self, joined);
        self.inputs.insert(0, left);
    }

    /// True for a join that only adds the value of a subquery to its left rows, or filters them.
    pub fn applies_subquery(&self) -> bool {
        matches!(self.operator, Operator::Join(_))
            && (self.inputs.last()).is_some_and(|right| right.name.starts_with(APPLIED))
    }

    /// Adds a projection that keeps only these columns.
    pub fn with_only(self, columns: Vec<NamedScalar>, place: &Text) -> Relation {
        let project = Project {
            columns,
            ..Project::default()
        };
        self.then(Operator::Project(project), place)
    }

    /// Projects to these columns and removes duplicate rows, like SELECT DISTINCT.
    pub fn distinct_rows(self, columns: Vec<NamedScalar>, place: &Text) -> Relation {
        let by = NamedScalar::passed_on(&columns, place);
        let distinct = Distinct {
            by: by.clone(),
            within_ms: None,
            column: None,
            passes_nulls: false,
        };
        let rows = self.with_only(columns, place);
        let mut distinct = rows.then(Operator::FirstSeen(distinct), place);
        distinct.count_duplicates();
        distinct.with_only(by, place)
    }

    /// Turns a deduplication of whole rows into a counting aggregation, if its input can retract
    /// rows.
    pub(super) fn count_duplicates(&mut self) {
        if let (Operator::FirstSeen(distinct), [input]) = (&self.operator, &self.inputs[..])
            && matches!(input.operator, Operator::Project(_) | Operator::Union)
            && let (None, None, [rows]) = (&distinct.column, distinct.within_ms, &input.scope()[..])
            && rows.schema.is_closed
            && (rows.schema.columns.iter()).eq(distinct.by.iter().map(|it| &it.name))
            && input.updates()
        {
            self.operator = Operator::Aggregate(Aggregate {
                group_by: distinct.by.clone(),
                columns: vec![NamedScalar::new("$rows", Scalar::row_count(&self.place))],
                ..Aggregate::default()
            });
        }
    }

    /// Adapts an operator after a regular join has been inserted below it, which makes its input
    /// unordered and retractable. `keeps_time` is true if the rows still have their event times.
    pub fn follow_join(&mut self, keeps_time: bool) -> Result<(), PlanError> {
        self.count_duplicates();
        let needs_order = match &mut self.operator {
            Operator::Aggregate(it) if it.window.is_some() => !keeps_time,
            Operator::Aggregate(Aggregate { firing, .. })
            | Operator::Rank(super::Rank { firing, .. }) => std::mem::take(firing) == Firing::Final,
            Operator::Join(join) => !matches!(join.bound, JoinBound::None | JoinBound::Nearest),
            Operator::Over(over) if over.firing.is_some() || over.numbers_copies() => {
                let was_final = over.firing == Some(Firing::Final);
                over.revise(Firing::Continuous);
                was_final
            }
            Operator::Over(over) => over.order_by.is_none(),
            Operator::Sort(_) | Operator::Match(_) | Operator::Windows(_) => true,
            _ => false,
        };
        match needs_order {
            false => Ok(()),
            true => Err(PlanError::new(
                &self.place,
                "this needs rows in the order of their times, which a subquery does not keep",
                "apply the subquery to the result, or form windows in FROM with TABLE(TUMBLE(…))",
            )),
        }
    }

    /// True if the plan guarantees at most one row.
    pub fn has_single_row(&self) -> bool {
        match &self.operator {
            Operator::Project(_) | Operator::Filter(_) => {
                self.inputs.iter().all(Relation::has_single_row)
            }
            Operator::Aggregate(aggregate) => aggregate.is_total(),
            Operator::Rank(rank) => {
                rank.partition_by.is_empty()
                    && (rank.function, rank.limit) == (RankFunction::RowNumber, Some(1))
            }
            _ => false,
        }
    }

    /// Finds a subplan below this relation's joins and ranks that yields all combinations of
    /// `values`, and rewrites `values` over its columns. A domain may have extra values, but must
    /// not miss any, as a second top-N could if it broke ties differently.
    fn provider(&self, values: &[NamedScalar]) -> Option<(&Relation, Vec<NamedScalar>)> {
        let (mut side, mut below) = (None, Vec::new());
        for NamedScalar { name, expression } in values {
            let (input, value) = self.below(expression)?;
            (*side.get_or_insert(input) == input).then_some(())?;
            below.push(NamedScalar::new(name, value.unbound()));
        }
        let (side, input) = (side?, self.inputs.get(side?)?);
        let is_left_out = match &self.operator {
            Operator::Filter(_) | Operator::Project(_) | Operator::Sort(_) => false,
            Operator::Rank(_) | Operator::Over(_) => true,
            Operator::Join(join) if join.bound == JoinBound::None => {
                let is_padded = [join.kind.keeps_right(), join.kind.keeps_left()][side];
                (!is_padded).then_some(true)?
            }
            _ => return None,
        };
        let deeper = input.provider(&below);
        deeper.or(is_left_out.then_some((input, below)))
    }

    fn rename_column(&mut self, old: &str, new: &str) -> Result<(), PlanError> {
        let columns = match &mut self.operator {
            Operator::Project(project) => &mut project.columns,
            Operator::Aggregate(aggregate) => &mut aggregate.group_by,
            Operator::Filter(_) | Operator::Union => {
                return (self.inputs.iter_mut()).try_for_each(|it| it.rename_column(old, new));
            }
            _ => return Err(unsupported(&self.place)),
        };
        for column in columns.iter_mut().filter(|column| column.name == old) {
            new.clone_into(&mut column.name);
        }
        Ok(())
    }
}

impl Aggregate {
    /// True for a global aggregation, which has exactly one row.
    pub fn is_total(&self) -> bool {
        self.group_by.is_empty() && self.window.is_none() && self.having.is_none()
    }
}

impl NamedScalar {
    /// Column references that pass `columns` through the next operator under the same names.
    pub fn passed_on(columns: &[NamedScalar], place: &Text) -> Vec<NamedScalar> {
        let passed =
            |it: &NamedScalar| NamedScalar::new(&it.name, Scalar::column(place, &[&it.name]));
        columns.iter().map(passed).collect()
    }
}

impl Scalar {
    /// Reads this aggregate from `column`, which is NULL if it had no input. A count then gives 0.
    pub fn over_no_rows(&self, column: &Scalar) -> Scalar {
        let call = self.compile_aggregate(&mut Naming::default().for_types());
        let is_count =
            call.is_ok_and(|it| matches!(Accumulator::new(it.function).result(), Value::Int(0)));
        match is_count {
            true => Scalar::call(
                column,
                "COALESCE",
                &[column.clone(), Scalar::number(column, 0)],
            ),
            false => column.clone(),
        }
    }
}
