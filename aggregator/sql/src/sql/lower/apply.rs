//! Rewrites subqueries, which appear as placeholder calls, into joins in which each outer row has
//! at most one match, its *partner*.
//!
//! | Subquery | Right input, for each outer row | Value |
//! |---|---|---|
//! | EXISTS | one row, if it has any | whether there is a partner |
//! | IN | its distinct values; whether one is NULL | TRUE with a partner, else FALSE or NULL |
//! | other ANY | its extremes, and whether one is NULL | the comparison with an extreme |
//! | an aggregate | the aggregates | computed after the join |
//! | other scalars | a value, and the number of rows | the value, or an error |
//!
//! The joins are left joins, except for a filter conjunct that cannot be true without a match. The
//! names of the joined columns begin with `$`, so `*` omits them.

use streamgauge_common::expr::BinaryOperator::{self, And, Eq, Gt, GtEq, Lt, LtEq, Or};
use streamgauge_logical_plan::declaration::{JoinKind, Text};
use streamgauge_logical_plan::expression::SINGLE_VALUE;
use streamgauge_logical_plan::logical::{
    APPLIED, Aggregate, Correlation, JoinBound, NamedScalar, Operator, Relation, Scalar,
};
use streamgauge_logical_plan::syntax::Refusal;

use super::query::rename;
use super::subquery::{LoweredSubquery, Test};
use super::{Lowering, outer_names};

/// One use of a subquery in an expression, with the subquery's relation.
struct Call {
    test: Test,
    /// A projection to [`Call::columns`], or a union of such projections.
    rows: Relation,
    columns: Vec<Scalar>,
    /// The left side of IN or ANY.
    operand: Vec<Scalar>,
    parameters: Vec<NamedScalar>,
    place: Text,
}

/// The right input of the join that replaces a subquery, with the join conditions.
struct Partner {
    rows: Relation,
    on: Vec<Scalar>,
    /// References to the values that the input computes for the outer query.
    columns: Vec<Scalar>,
}

/// How the subquery's rows for one outer row are reduced to a single match.
enum Reduction {
    /// No reduction is needed, because there is at most one row.
    None,
    Distinct,
    Aggregation,
}

impl Lowering<'_> {
    /// Replaces all subqueries in a relation's operators with joins.
    pub(super) fn apply_subqueries(&mut self, mut relation: Relation) -> Result<Relation, Refusal> {
        if !self.subqueries.all.is_empty() {
            self.apply_in(&mut relation)?;
        }
        Ok(relation)
    }

    /// Replaces the subqueries in `relation` and its inputs. Returns true if a join was added.
    fn apply_in(&mut self, relation: &mut Relation) -> Result<bool, Refusal> {
        let mut is_joined = false;
        for input in &mut relation.inputs {
            is_joined |= self.apply_in(input)?;
        }
        if is_joined {
            relation.follow_join(self.is_bounded)?;
        }
        let mut expressions = relation.operator.expressions_mut();
        expressions.retain(|expression| expression.has_subqueries());
        if expressions.is_empty() {
            return Ok(is_joined);
        }
        match &mut relation.operator {
            Operator::Filter(condition) => {
                let (nested, plain) = divided(condition);
                *relation = relation.inputs.remove(0).filtered(Scalar::all(&plain));
                for condition in &nested {
                    self.restrict(relation, condition)?;
                }
            }
            Operator::Join(_) => self.apply_in_join(relation)?,
            operator => {
                for expression in operator.expressions_mut() {
                    *expression = self.evaluated(&mut relation.inputs[0], expression)?;
                }
                relation.follow_join(self.is_bounded)?;
            }
        }
        Ok(true)
    }

    fn apply_in_join(&mut self, relation: &mut Relation) -> Result<(), Refusal> {
        let Operator::Join(join) = &relation.operator else {
            return Ok(());
        };
        let (kind, bound, (nested, mut on)) = (join.kind, join.bound, divided(&join.on));
        let mut above = Vec::new();
        for condition in nested {
            let lateral = condition.subquery().and_then(|(number, arguments)| {
                let subquery = self.subqueries.all.get(number)?;
                subquery.rows.is_none().then_some((subquery, arguments))
            });
            if let Some((subquery, arguments)) = lateral {
                on.extend(join_laterally(relation, kind, subquery, arguments)?);
            } else if kind == JoinKind::Inner {
                above.push(condition);
            } else {
                on.push(condition.with_subqueries(&mut |call| {
                    let side = side_of(relation, call).filter(|_| bound == JoinBound::None);
                    let side = side.ok_or_else(|| {
                        let reason = "a subquery in the ON of an outer join can read only one side";
                        Refusal::at(call, reason).suggest("move it into a subquery in FROM")
                    })?;
                    self.evaluated(&mut relation.inputs[side], call)
                })?);
            }
        }
        if let Operator::Join(join) = &mut relation.operator {
            join.on = Scalar::all(&on).unwrap_or_else(|| Scalar::truth(&relation.place));
        }
        above.iter().try_for_each(|it| self.restrict(relation, it))
    }

    /// Filters `outer` by a conjunct with subqueries, using an inner join where possible.
    fn restrict(&mut self, outer: &mut Relation, condition: &Scalar) -> Result<(), Refusal> {
        let test = |expression: &Scalar| {
            let subquery = self.subqueries.all.get(expression.subquery()?.0)?;
            Some(subquery.test.clone())
        };
        if let Some(Test::Exists | Test::Any { operator: Eq, .. }) = test(condition) {
            let call = self.call(outer, condition)?;
            let members = self.members(outer, &call)?;
            return self.join_partner(outer, members, JoinKind::Inner, &call.place);
        }
        let compared = condition.comparison().and_then(|(left, _, right)| {
            match (left.has_subqueries(), right.has_subqueries()) {
                (true, false) => Some(left),
                (false, true) => Some(right),
                _ => None,
            }
        });
        let condition = match compared.filter(|side| test(side) == Some(Test::Value)) {
            None => self.evaluated(outer, condition)?,
            Some(side) => {
                let call = self.call(outer, &side)?;
                let (mut partner, value) = self.single_value(outer, &call)?;
                let condition =
                    condition.with_subqueries(&mut |_| Ok::<_, Refusal>(value.clone()))?;
                if partner.columns.iter().any(|it| it.text == value.text) {
                    partner.on.push(condition);
                    return self.join_partner(outer, partner, JoinKind::Inner, &call.place);
                }
                self.join_partner(outer, partner, JoinKind::Left, &call.place)?;
                condition
            }
        };
        *outer = outer.clone().filtered(Some(condition));
        Ok(())
    }

    /// Joins an expression's subqueries to `outer`, and rewrites it to read the joined columns.
    fn evaluated(&mut self, outer: &mut Relation, expression: &Scalar) -> Result<Scalar, Refusal> {
        expression.with_subqueries(&mut |written| {
            let number = written.subquery().map_or(usize::MAX, |(number, _)| number);
            let scope = outer.scope();
            let mut joined = self
                .subqueries
                .all
                .get(number)
                .into_iter()
                .flat_map(|it| &it.joined);
            if let Some((_, _, value)) = joined.find(|(text, input, _)| {
                *text == written.text && scope.iter().any(|it| it.name == *input)
            }) {
                return Ok(value.clone());
            }
            let call = self.call(outer, written)?;
            let (partners, value) = self.value(outer, &call)?;
            let input = partners.last().map(|it| it.rows.name.clone());
            for partner in partners {
                self.join_partner(outer, partner, JoinKind::Left, &call.place)?;
            }
            if let Some((subquery, input)) = self.subqueries.all.get_mut(number).zip(input) {
                (subquery.joined).push((written.text.clone(), input, value.clone()));
            }
            Ok(value)
        })
    }

    /// Builds a `Call`: joins any subqueries in its arguments, and names the subquery's columns.
    fn call(&mut self, outer: &mut Relation, written: &Scalar) -> Result<Call, Refusal> {
        let found = written.subquery().and_then(|(number, arguments)| {
            let subquery = self.subqueries.all.get(number)?.clone();
            Some((subquery.rows.clone()?, subquery, arguments))
        });
        let (mut rows, subquery, arguments) =
            found.ok_or_else(|| Refusal::at(written, "a subquery is not allowed here"))?;
        let mut operand = Vec::new();
        for argument in &arguments {
            operand.push(self.evaluated(outer, argument)?);
        }
        let values = operand.split_off(operand.len().saturating_sub(subquery.parameters.len()));
        let (place, width) = (subquery.open.place(), operand.len().max(1));
        if subquery.test == Test::Exists {
            if let (Operator::Project(_), [input]) = (&rows.operator, &rows.inputs[..]) {
                rows = input.clone();
            }
            rows = rows.with_only(vec![NamedScalar::new("", Scalar::truth(&place))], &place);
        }
        let schema = rows.scope().pop().map(|it| it.schema).unwrap_or_default();
        let count = schema.columns.len();
        if count != width && schema.is_closed {
            return Err(subquery.open.refuse(match subquery.test {
                Test::Any { .. } => {
                    format!("IN compares {width} values, but its subquery names {count} columns")
                }
                _ => format!("a scalar subquery has one column, but this one names {count}"),
            }));
        }
        let names = match subquery.test {
            Test::Value => vec![SINGLE_VALUE.to_owned()],
            _ => Vec::from_iter((0..width).map(|at| format!("$value{at}"))),
        };
        rename(&mut rows, &names, "the expression around the subquery")?;
        outer_names::note(&mut rows, &subquery.written, outer);
        Ok(Call {
            columns: Vec::from_iter(names.iter().map(|name| Scalar::column(&place, &[name]))),
            parameters: parameters(&subquery, values),
            test: subquery.test,
            rows,
            operand,
            place,
        })
    }

    /// Returns the inputs to left-join for a call, and the expression for its value after the
    /// joins.
    fn value(&mut self, outer: &Relation, call: &Call) -> Result<(Vec<Partner>, Scalar), Refusal> {
        let (operator, is_filter) = match &call.test {
            Test::Value => return self.single_value(outer, call).map(|it| (vec![it.0], it.1)),
            Test::Exists => (&Eq, true),
            Test::Any {
                operator,
                is_filter,
                ..
            } => (operator, *is_filter),
        };
        let (partners, is_true, is_false) = if *operator != Eq {
            let (summary, is_true) = self.extremes(outer, call, operator)?;
            let is_false = is_never_unknown(&summary, &call.operand[0]);
            (vec![summary], is_true, is_false)
        } else {
            let members = self.members(outer, call)?;
            let is_true = members.columns[0].has_value();
            if is_filter {
                return Ok((vec![members], is_true));
            }
            let (nulls, is_false) = self.nulls(outer, call)?;
            // Join `nulls` first: it may have a single key, and so gets the rows while in order.
            (vec![nulls, members], is_true, is_false)
        };
        let truth = Scalar::truth(&call.place);
        let branches = [(is_true, truth.clone()), (is_false, truth.inverted())];
        Ok((partners, Scalar::first_where(&call.place, &branches)))
    }

    /// Builds the join input for IN or EXISTS: the subquery's distinct rows, matched on the
    /// operand.
    fn members(&mut self, outer: &Relation, call: &Call) -> Result<Partner, Refusal> {
        let (correlation, rows) = call.decorrelated(outer)?;
        let values = call.columns.clone();
        let mut members = self.partner(&correlation, rows, values, Reduction::Distinct);
        let pairs = call.operand.iter().zip(&members.columns);
        (members.on).extend(pairs.map(|(value, column)| value.binary(Eq, column)));
        Ok(members)
    }

    /// Builds the join input that determines whether an unmatched IN is FALSE or NULL. Also returns
    /// the condition for FALSE.
    fn nulls(&mut self, outer: &Relation, call: &Call) -> Result<(Partner, Scalar), Refusal> {
        let place = &call.place;
        if let ([value], [column]) = (&call.operand[..], &call.columns[..]) {
            // Aggregate distinct flags, so that the aggregate and the join change at most twice.
            let (correlation, rows) = call.decorrelated(outer)?;
            let flag = NamedScalar::new("$null", null_flag(column));
            let flags = rows.distinct_rows([vec![flag], correlation.keys()].concat(), place);
            let has_null = Scalar::call(place, "MAX", &[Scalar::column(place, &["$null"])]);
            let summary = self.partner(&correlation, flags, vec![has_null], Reduction::Aggregation);
            let is_false = is_never_unknown(&summary, value);
            return Ok((summary, is_false));
        }
        // A row makes IN unknown if no pair of values differs, and it or the operand has a NULL.
        let mut parameters = call.parameters.clone();
        let (mut may_match, mut values) = (Vec::new(), Vec::new());
        for (value, column) in call.operand.iter().zip(&call.columns) {
            let name = self.parameter_name();
            let parameter = Scalar::column(place, &[&name]);
            let arguments = [parameter.binary(Eq, column), Scalar::truth(place)];
            may_match.push(Scalar::call(place, "COALESCE", &arguments));
            parameters.push(NamedScalar::new(name, value.clone()));
            values.push(parameter);
        }
        let parts = [&call.columns, &values].map(|row| {
            let has_null = row
                .iter()
                .map(Scalar::is_null)
                .reduce(|a, b| a.binary(Or, &b));
            let conditions = Vec::from_iter(has_null.into_iter().chain(may_match.clone()));
            let rows = call.rows.clone().filtered(Scalar::all(&conditions));
            rows.with_only(
                vec![NamedScalar::new("$value0", Scalar::truth(place))],
                place,
            )
        });
        let candidates = Call {
            test: Test::Exists,
            rows: super::query::unite(parts.into(), place)?,
            columns: call.columns[..1].to_vec(),
            operand: Vec::new(),
            parameters,
            place: place.clone(),
        };
        let candidates = self.members(outer, &candidates)?;
        let is_false = candidates.columns[0].is_null();
        Ok((candidates, is_false))
    }

    /// For ANY with a comparison other than `=`: returns the join input with the subquery's extreme
    /// values, and the condition that the comparison holds for some row.
    fn extremes(
        &mut self,
        outer: &Relation,
        call: &Call,
        operator: &BinaryOperator,
    ) -> Result<(Partner, Scalar), Refusal> {
        let (correlation, rows) = call.decorrelated(outer)?;
        let functions: &[&str] = match operator {
            Gt | GtEq => &["MIN"],
            Lt | LtEq => &["MAX"],
            _ => &["MIN", "MAX"],
        };
        let mut values = vec![Scalar::call(
            &call.place,
            "MAX",
            &[null_flag(&call.columns[0])],
        )];
        values.extend((functions.iter()).map(|it| Scalar::call(&call.place, it, &call.columns)));
        let summary = self.partner(&correlation, rows, values, Reduction::Aggregation);
        let compare = |extreme: &Scalar| call.operand[0].binary(*operator, extreme);
        let others = summary.columns[2..].iter().map(compare);
        let is_true = others.fold(compare(&summary.columns[1]), |a, b| a.binary(Or, &b));
        Ok((summary, is_true))
    }

    /// Returns the join input and the value expression for a scalar subquery.
    fn single_value(
        &mut self,
        outer: &Relation,
        call: &Call,
    ) -> Result<(Partner, Scalar), Refusal> {
        if let Some(found) = self.aggregates(outer, call)? {
            return Ok(found);
        }
        let (correlation, rows) = call.decorrelated(outer)?;
        if call.rows.has_single_row() {
            let partner = self.partner(&correlation, rows, call.columns.clone(), Reduction::None);
            let value = partner.columns[0].clone();
            return Ok((partner, value));
        }
        let values = vec![
            Scalar::call(&call.place, "MAX", &call.columns),
            Scalar::row_count(&call.place),
        ];
        let partner = self.partner(&correlation, rows, values, Reduction::Aggregation);
        let value = partner.columns[0].of_single_row(&partner.columns[1]);
        Ok((partner, value))
    }

    /// Like `single_value`, for an expression over aggregates without GROUP BY; otherwise `None`.
    /// The expression is computed after the join, so that it is also correct for an outer row
    /// without matching rows, where a count is 0.
    fn aggregates(
        &mut self,
        outer: &Relation,
        call: &Call,
    ) -> Result<Option<(Partner, Scalar)>, Refusal> {
        let (Operator::Project(project), [total]) = (&call.rows.operator, &call.rows.inputs[..])
        else {
            return Ok(None);
        };
        let (Operator::Aggregate(aggregate), [result]) = (&total.operator, &project.columns[..])
        else {
            return Ok(None);
        };
        if !aggregate.is_total() {
            return Ok(None);
        }
        let mut correlation = Correlation::new(total, &call.parameters, outer, &call.place);
        let groups = correlation.group(total.clone())?;
        let values = NamedScalar::passed_on(&aggregate.columns, &call.place);
        let values = values.into_iter().map(|it| it.expression).collect();
        let partner = self.partner(&correlation, groups, values, Reduction::None);
        let value = result.expression.with_columns(&mut |column| {
            let name = column.column_name()?;
            let mut aggregates = aggregate.columns.iter().zip(&partner.columns);
            if let Some((own, joined)) = aggregates.find(|(own, _)| own.name == name) {
                return Some(own.expression.over_no_rows(joined));
            }
            let parameter = call.parameters.iter().find(|it| it.name == name)?;
            Some(parameter.expression.clone())
        });
        Ok(value.map(|value| (partner, value)))
    }

    /// Builds a join input that computes `values` for each correlation key, under column names that
    /// the outer query does not use.
    fn partner(
        &mut self,
        correlation: &Correlation,
        rows: Relation,
        values: Vec<Scalar>,
        reduction: Reduction,
    ) -> Partner {
        self.subqueries.partners += 1;
        let (number, count, place) = (self.subqueries.partners, values.len(), rows.place.clone());
        let keys = correlation.keys().into_iter().map(|key| key.expression);
        let named = (values.into_iter().chain(keys).enumerate()).map(|(at, value)| {
            NamedScalar::new(
                self.internal.free(&format!("$subquery{number}_{at}")),
                value,
            )
        });
        let mut columns = Vec::from_iter(named);
        let passed = NamedScalar::passed_on(&columns, &place);
        let mut rows = match reduction {
            Reduction::None => rows.with_only(columns, &place),
            Reduction::Distinct => rows.distinct_rows(columns, &place),
            Reduction::Aggregation => {
                let group_by = columns.split_off(count);
                let aggregate = Operator::Aggregate(Aggregate {
                    group_by,
                    columns,
                    ..Aggregate::default()
                });
                rows.then(aggregate, &place)
                    .with_only(passed.clone(), &place)
            }
        };
        rows.name = format!("{APPLIED}{number}");
        Partner {
            rows,
            on: correlation.conditions(&passed[count..]),
            columns: Vec::from_iter(passed[..count].iter().map(|it| it.expression.clone())),
        }
    }

    fn join_partner(
        &self,
        outer: &mut Relation,
        partner: Partner,
        kind: JoinKind,
        place: &Text,
    ) -> Result<(), Refusal> {
        outer.add_join(partner.rows, kind, &partner.on, place);
        // No row is late in a bounded query, so windows can use the outer row's time.
        if let Operator::Join(join) = &mut outer.operator {
            join.time_of = self.is_bounded.then_some(0);
        }
        self.check_size(outer, place)
    }
}

impl Call {
    fn decorrelated(&self, outer: &Relation) -> Result<(Correlation, Relation), Refusal> {
        let mut correlation = Correlation::new(&self.rows, &self.parameters, outer, &self.place);
        let rows = correlation.remove(self.rows.clone())?;
        Ok((correlation, rows))
    }
}

/// Decorrelates the right input of a join, and returns the conditions that this adds.
fn join_laterally(
    join: &mut Relation,
    kind: JoinKind,
    subquery: &LoweredSubquery,
    arguments: Vec<Scalar>,
) -> Result<Vec<Scalar>, Refusal> {
    if kind.keeps_right() && !arguments.is_empty() {
        let reason = "a LATERAL subquery that reads the tables before it has no RIGHT or FULL JOIN";
        return Err(subquery.open.refuse(reason).suggest("write LEFT JOIN"));
    }
    let (mut right, place) = (join.inputs.remove(1), subquery.open.place());
    outer_names::note(&mut right, &subquery.written, &join.inputs[0]);
    let parameters = parameters(subquery, arguments);
    let mut correlation = Correlation::new(&right, &parameters, &join.inputs[0], &place);
    join.inputs.push(correlation.remove(right)?);
    if correlation.has_domain {
        join.follow_join(false)?;
    }
    Ok(correlation.conditions(&correlation.keys()))
}

fn parameters(subquery: &LoweredSubquery, values: Vec<Scalar>) -> Vec<NamedScalar> {
    let pairs = subquery.parameters.iter().zip(values);
    Vec::from_iter(pairs.map(|(name, value)| NamedScalar::new(name, value)))
}

/// Splits a condition into the conjuncts with subqueries and those without.
fn divided(condition: &Scalar) -> (Vec<Scalar>, Vec<Scalar>) {
    let conjuncts = condition.conjuncts().into_iter();
    conjuncts.partition(Scalar::has_subqueries)
}

/// The join side that has all columns in a call's arguments; `None` if they span both sides.
fn side_of(join: &Relation, call: &Scalar) -> Option<usize> {
    let (width, mut inputs) = (join.inputs.first()?.scope().len(), Vec::new());
    for argument in call.subquery()?.1 {
        inputs.extend(join.inputs_of(&argument).ok()?);
    }
    let of_right = inputs.iter().filter(|input| **input >= width).count();
    (of_right == 0 || of_right == inputs.len()).then_some(of_right.min(1))
}

/// An expression that is 1 if `value` is NULL, and otherwise 0.
fn null_flag(value: &Scalar) -> Scalar {
    let branches = [
        (value.is_null(), Scalar::number(value, 1)),
        (Scalar::truth(value), Scalar::number(value, 0)),
    ];
    Scalar::first_where(value, &branches)
}

/// The condition that no comparison of a value with the rows of a subquery is NULL. The first
/// column of the summary is the greatest [`null_flag`] of these rows.
fn is_never_unknown(summary: &Partner, value: &Scalar) -> Scalar {
    let flag = &summary.columns[0];
    let has_no_null = flag.binary(Eq, &Scalar::number(flag, 0));
    (flag.is_null()).binary(Or, &has_no_null.binary(And, &value.has_value()))
}
