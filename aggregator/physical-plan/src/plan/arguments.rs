//! The values that a job's aggregates take from a record.
//!
//! Aggregates often share an argument, such as `amount` in a sum, a mean and a maximum. It is read
//! once for all of them. A plain field is read in place, without a copy.
//!
//! A numeric string stays a string, because `min` and `max` preserve its spelling. Accumulators
//! that need numbers parse it themselves. A summary that only such accumulators use receives the
//! parsed number.

use std::borrow::Cow;

use smallvec::SmallVec;
use streamgauge_aggregates::accumulator::row::{Place, RowState};
use streamgauge_aggregates::accumulator::summary::Summary;
use streamgauge_aggregates::accumulator::{
    Accumulator, AggregateFunction, IN_NUMBER_ORDER, Position,
};
use streamgauge_common::bounds::check_row;
use streamgauge_common::value::{Value, long_number};
use streamgauge_formats::decode::cell::{Cell, Heaps};
use streamgauge_formats::decode::columns::Block;
use streamgauge_formats::decode::{Field, Row};
use streamgauge_logical_plan::expression::{Column, EvaluationError, Expression, Node, StaticType};

use super::Aggregate;

#[derive(Clone, Debug, Default)]
pub struct Arguments {
    /// Everything that is checked and computed, in the order in which errors are reported.
    steps: Vec<Step>,
    /// The argument of each aggregate.
    values: Vec<Source>,
    /// The second argument of each aggregate. Empty unless the plan needs positions, or some
    /// aggregate has a second argument.
    by: Vec<Source>,
    /// Where combine keeps the state of each aggregate.
    places: Vec<Place>,
    /// The arguments for which combine keeps a summary.
    summarised: Vec<Source>,
    /// The indexes of the summaries used by functions that do not parse strings, such as `max`.
    keeping_texts: Vec<usize>,
    /// The first and second argument of each aggregate that has its own accumulator in combine.
    own: Vec<(Source, Source)>,
    /// True if `min` and `max` compare timestamp strings as times.
    orders_times: bool,
    /// The indexes of the summaries in which `min` and `max` compare numeric strings as numbers.
    ordering_numbers: Vec<usize>,
    /// True if an argument that fails to evaluate becomes NULL, instead of failing the record.
    pub leaves_out_bad_values: bool,
}

/// The location of an argument's value after all steps have run.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Source {
    /// The argument of `count(*)`, which is present in every record.
    Always,
    /// The second argument [`IN_NUMBER_ORDER`].
    NumberOrder,
    /// There is no argument.
    Never,
    /// The field in this slot of the row.
    Field(usize),
    /// Whether the field in this slot is present. Objects and arrays count as present.
    Presence(usize),
    /// The computed value at this index.
    Computed(usize),
}

#[derive(Clone, Debug)]
struct Step {
    /// The aggregate to name if the step fails.
    name: String,
    action: Action,
}

#[derive(Clone, Debug)]
enum Action {
    /// Checks that a field has a value, which may be NULL.
    CheckValue(Expression),
    /// Checks that a field's presence can be determined.
    CheckPresence(Expression),
    /// Checks that the value from an earlier step is a number, a numeric string or NULL.
    CheckNumber(Source),
    ComputeValue(Expression),
    ComputePresence(Expression),
}

impl Arguments {
    pub fn new(aggregates: &[Aggregate], needs_positions: bool) -> Arguments {
        let mut arguments = Arguments::default();
        if needs_positions || aggregates.iter().any(|it| it.by.is_some()) {
            for aggregate in aggregates {
                let source = match &aggregate.by {
                    None => Source::Never,
                    Some(by) if !aggregate.function.needs_position() => {
                        arguments.orders_times = true;
                        match by.node == Node::Literal(IN_NUMBER_ORDER) {
                            true => Source::NumberOrder,
                            false => Source::Always,
                        }
                    }
                    Some(by) => arguments.value(&aggregate.name, by),
                };
                arguments.by.push(source);
            }
        }
        for aggregate in aggregates {
            let source = match (&aggregate.argument, aggregate.function) {
                (None, _) => Source::Always,
                (Some(argument), AggregateFunction::Count) => {
                    arguments.presence(&aggregate.name, argument)
                }
                (Some(argument), _) => arguments.value(&aggregate.name, argument),
            };
            if aggregate.function.needs_numbers() {
                arguments.add_step(&aggregate.name, Action::CheckNumber(source));
            }
            arguments.values.push(source);
        }
        for (at, aggregate) in aggregates.iter().enumerate() {
            let place = arguments.place(at, aggregate);
            if let Place::Summary(summary) = place
                && !aggregate.function.needs_numbers()
            {
                arguments.keeping_texts.push(summary);
                let orders_numbers = arguments.by.get(at) == Some(&Source::NumberOrder);
                (arguments.ordering_numbers).extend(orders_numbers.then_some(summary));
            }
            arguments.places.push(place);
        }
        arguments
    }

    fn place(&mut self, at: usize, aggregate: &Aggregate) -> Place {
        let source = self.values[at];
        if source == Source::Always && aggregate.function == AggregateFunction::Count {
            return Place::Records;
        }
        let argument = aggregate.argument.as_ref();
        let is_text = argument.is_some_and(|argument| argument.static_type() == StaticType::String);
        if !Summary::serves(aggregate.function) || is_text && !matches!(source, Source::Presence(_))
        {
            let by = self.by.get(at).copied();
            self.own.push((source, by.unwrap_or(Source::Never)));
            return Place::Accumulator;
        }
        let known = self.summarised.iter().position(|known| *known == source);
        Place::Summary(known.unwrap_or_else(|| {
            self.summarised.push(source);
            self.summarised.len() - 1
        }))
    }

    pub fn places(&self) -> &[Place] {
        &self.places
    }

    /// The second argument for a summary, which selects how `min` and `max` order strings.
    fn by_of_summary(&self, summary: usize) -> &'static Value<'static> {
        match self.orders_times {
            true if self.ordering_numbers.contains(&summary) => &IN_NUMBER_ORDER,
            true => &Value::Int(1),
            false => &Value::Null,
        }
    }

    fn value(&mut self, name: &str, argument: &Expression) -> Source {
        if let Some(slot) = argument.field_slot() {
            self.add_step(name, Action::CheckValue(argument.clone()));
            return Source::Field(slot);
        }
        self.compute(name, Action::ComputeValue(argument.clone()))
    }

    fn presence(&mut self, name: &str, argument: &Expression) -> Source {
        if let Some(slot) = argument.field_slot() {
            self.add_step(name, Action::CheckPresence(argument.clone()));
            return Source::Presence(slot);
        }
        self.compute(name, Action::ComputePresence(argument.clone()))
    }

    fn compute(&mut self, name: &str, action: Action) -> Source {
        self.add_step(name, action.clone());
        let computing = self.steps.iter().filter(|step| step.action.computes());
        let position = computing
            .enumerate()
            .find_map(|(at, step)| step.action.is_like(&action).then_some(at));
        position.map_or(Source::Never, Source::Computed)
    }

    /// Adds a step unless an equal one comes before it.
    fn add_step(&mut self, name: &str, action: Action) {
        if !self.steps.iter().any(|step| step.action.is_like(&action)) {
            let name = name.to_string();
            self.steps.push(Step { name, action });
        }
    }

    /// Checks all arguments of a record, and evaluates into `computed` those that are not plain
    /// fields. Returns the size in bytes of the strings that the aggregates receive, or the reason
    /// why the record is invalid.
    pub fn read(
        &self,
        row: &Row<'_>,
        computed: &mut Vec<Value<'static>>,
    ) -> Result<usize, Cow<'static, str>> {
        computed.clear();
        let (mut has_long_numbers, mut computed_bytes) = (false, 0);
        for step in &self.steps {
            if let Err(bad) = step.run(row, computed, &mut has_long_numbers) {
                step.fail(&bad, self.leaves_out_bad_values, row, computed)?;
            }
            if step.action.computes() {
                computed_bytes += computed.last().map_or(0, Value::payload_bytes);
                check_row(computed_bytes)?;
            }
        }
        // Count a shared argument once per aggregate, since each may keep a copy.
        let sources = self.values.iter().chain(&self.by);
        let bytes = sources
            .map(|source| source.find(row, computed).payload_bytes())
            .sum();
        check_row(bytes)?;
        if has_long_numbers {
            // Out-of-range numbers have no value in the row. Append them in reverse slot order, so
            // that they can be indexed from the end.
            computed.extend(row.fields.iter().rev().map(|field| match field {
                Field::NumberOutOfRange(text) => long_number(text).unwrap_or(Value::Null),
                _ => Value::Null,
            }));
        }
        Ok(bytes)
    }

    /// Like [`Arguments::read`], for a block. Marks invalid records as undecided.
    pub fn read_block<'c>(&self, block: &mut Block<'c>) -> ArgumentColumns<'c> {
        let mut computed = Vec::new();
        let has_texts = std::cell::Cell::new(false);
        for Step { action, .. } in &self.steps {
            let cells = match action {
                Action::CheckValue(argument) | Action::ComputeValue(argument) => {
                    argument.values(block)
                }
                Action::CheckPresence(argument) | Action::ComputePresence(argument) => {
                    argument.presences(block)
                }
                Action::CheckNumber(source) => {
                    block.require(&source.column(block, &computed), |cell, heaps| {
                        cell.number().is_some() || is_number_or_null(cell, heaps, &has_texts)
                    });
                    continue;
                }
            };
            block.require(&cells, |cell, _| cell.is_value());
            if action.computes() {
                computed.push(cells);
            }
        }
        let column = |source: &Source| source.column(block, &computed);
        let mut columns = ArgumentColumns {
            summarised: self.summarised.iter().map(column).collect(),
            by_of_summaries: (0..self.summarised.len())
                .map(|it| self.by_of_summary(it))
                .collect(),
            own: self
                .own
                .iter()
                .map(|(value, by)| (column(value), column(by)))
                .collect(),
        };
        for (summary, cells) in columns.summarised.iter_mut().enumerate() {
            if has_texts.get() && !self.keeping_texts.contains(&summary) {
                read_numbers(cells.to_mut(), &mut block.heaps);
            }
        }
        columns
    }

    /// Adds the record's arguments to a row of combine's partial aggregates.
    #[inline]
    pub fn add_to_row(
        &self,
        record: &Row<'_>,
        computed: &[Value<'static>],
        position: Position,
        row: &mut RowState<'_>,
    ) {
        for (summary, source) in self.summarised.iter().enumerate() {
            match source.find(record, computed) {
                text @ Value::String(_) if !self.keeping_texts.contains(&summary) => {
                    row.summarise(summary, &text.to_number().unwrap_or(Value::Null));
                }
                value => row.summarise_by(summary, value, self.by_of_summary(summary)),
            }
        }
        if !self.own.is_empty() {
            let find = |source: &Source| source.find(record, computed);
            let own = self.own.iter().map(|(value, by)| (find(value), find(by)));
            row.add_to_own(own, position);
        }
    }

    /// Adds the record to accumulators, one for each aggregate.
    #[inline]
    pub fn add(
        &self,
        record: &Row<'_>,
        computed: &[Value<'static>],
        position: Position,
        accumulators: &mut [Accumulator],
    ) {
        let operands = self.operands(record, computed);
        for (accumulator, (value, by)) in accumulators.iter_mut().zip(operands) {
            accumulator.add_at(value, by, position);
        }
    }

    /// The two arguments of each aggregate.
    pub fn operands<'r>(
        &'r self,
        record: &'r Row<'_>,
        computed: &'r [Value<'static>],
    ) -> impl Iterator<Item = (&'r Value<'r>, &'r Value<'r>)> {
        self.values.iter().enumerate().map(move |(at, value)| {
            let by = self.by.get(at).unwrap_or(&Source::Never);
            (value.find(record, computed), by.find(record, computed))
        })
    }
}

#[inline(never)]
fn is_number_or_null(cell: &Cell, heaps: &Heaps<'_>, has_texts: &std::cell::Cell<bool>) -> bool {
    heaps.value(cell).is_some_and(|value| match value {
        Value::String(_) => {
            has_texts.set(true);
            value.to_number().is_some()
        }
        _ => value.is_null() || value.is_number(),
    })
}

/// Replaces numeric strings with their numbers.
fn read_numbers(cells: &mut [Cell], heaps: &mut Heaps<'_>) {
    for cell in cells {
        if let Some(text @ Value::String(_)) = heaps.value(cell)
            && let Some(number) = text.to_number()
        {
            *cell = heaps.computed.put_value(&number);
        }
    }
}

/// The arguments of a block of records, in the order of those in [`Arguments`].
pub struct ArgumentColumns<'c> {
    pub summarised: Vec<Column<'c>>,
    pub by_of_summaries: SmallVec<&'static Value<'static>, 4>,
    pub own: Vec<(Column<'c>, Column<'c>)>,
}

impl ArgumentColumns<'_> {
    #[inline]
    pub fn count(&self) -> usize {
        self.summarised.len() + self.own.len()
    }
}

impl Source {
    fn column<'c>(self, block: &Block<'c>, computed: &[Column<'c>]) -> Column<'c> {
        const ONE: Cell = Cell::of_number(1, 0);
        match self {
            Source::Always => vec![ONE; block.heads.len()].into(),
            Source::NumberOrder => vec![Cell::of_number(2, 0); block.heads.len()].into(),
            Source::Never => vec![Cell::NULL; block.heads.len()].into(),
            Source::Field(slot) => block.fields[slot].clone(),
            Source::Presence(slot) => {
                let cells = block.fields[slot].iter();
                cells
                    .map(|cell| if *cell == Cell::NULL { Cell::NULL } else { ONE })
                    .collect()
            }
            Source::Computed(at) => computed[at].clone(),
        }
    }

    #[inline]
    fn find<'r>(self, row: &'r Row<'_>, computed: &'r [Value<'static>]) -> &'r Value<'r> {
        const ONE: &Value<'static> = &Value::Int(1);
        const NULL: &Value<'static> = &Value::Null;
        match self {
            Source::Always => ONE,
            Source::NumberOrder => &IN_NUMBER_ORDER,
            Source::Never => NULL,
            Source::Field(slot) => match row.field(slot) {
                Field::Value(value) => value,
                Field::NumberOutOfRange(text) if long_number(text).is_some() => {
                    computed.iter().nth_back(slot).unwrap_or(NULL)
                }
                _ => NULL,
            },
            Source::Presence(slot) => match row.field(slot) {
                Field::Value(Value::Null) | Field::NoContainer(_) => NULL,
                _ => ONE,
            },
            Source::Computed(at) => computed.get(at).unwrap_or(NULL),
        }
    }
}

enum Failure {
    Evaluation(EvaluationError),
    NoNumber(String),
}

impl Step {
    /// Handles a failed step: treats the argument as NULL, or returns why the record is invalid.
    #[cold]
    fn fail(
        &self,
        failure: &Failure,
        leaves_out: bool,
        row: &Row<'_>,
        computed: &mut Vec<Value<'static>>,
    ) -> Result<(), Cow<'static, str>> {
        let (reason, rejects) = match failure {
            Failure::Evaluation(error) => (
                format!("{}: {error}", self.name),
                error.is_thrown() || error.is_of_path(),
            ),
            Failure::NoNumber(reason) => (reason.clone(), false),
        };
        if !leaves_out || rejects {
            return Err(reason.into());
        }
        row.leave_out(&reason);
        computed.extend(self.action.computes().then_some(Value::Null));
        Ok(())
    }

    #[inline]
    fn run(
        &self,
        row: &Row<'_>,
        computed: &mut Vec<Value<'static>>,
        has_long_numbers: &mut bool,
    ) -> Result<(), Failure> {
        let bad = Failure::Evaluation;
        match &self.action {
            Action::CheckValue(field) => {
                if !matches!(
                    field.field_slot().map(|slot| row.field(slot)),
                    Some(Field::Value(_))
                ) {
                    let is_number = |it: &Value<'_>| it.is_number() || it.is_text_of_number();
                    *has_long_numbers |= field.look(row, is_number).map_err(bad)?;
                }
            }
            Action::CheckPresence(field) => _ = field.is_present(row).map_err(bad)?,
            Action::CheckNumber(source) => {
                let value = match source {
                    Source::Field(slot) => match row.field(*slot) {
                        Field::Value(value) => value,
                        _ => return Ok(()),
                    },
                    _ => source.find(row, computed),
                };
                if !value.is_null() && !value.is_number() && value.to_number().is_none() {
                    let found = value.name_as_no_number();
                    let reason = format!("{}: needs a number, got {found}", self.name);
                    if !row.tolerate(&reason) {
                        return Err(Failure::NoNumber(reason));
                    }
                }
            }
            Action::ComputeValue(expression) => {
                let value = expression.evaluate(row).map_err(bad)?;
                computed.push(value.into_owned());
            }
            Action::ComputePresence(expression) => {
                let present = expression.is_present(row).map_err(bad)?;
                computed.push(if present { Value::Int(1) } else { Value::Null });
            }
        }
        Ok(())
    }
}

impl Action {
    fn computes(&self) -> bool {
        matches!(self, Action::ComputeValue(_) | Action::ComputePresence(_))
    }

    /// True if both actions are equivalent. Ignores the expressions' text, because the text of a
    /// filtered argument includes its aggregate's name.
    fn is_like(&self, other: &Action) -> bool {
        use Action::*;
        match (self, other) {
            (CheckValue(left), CheckValue(right))
            | (CheckPresence(left), CheckPresence(right))
            | (ComputeValue(left), ComputeValue(right))
            | (ComputePresence(left), ComputePresence(right)) => left.is_same(right),
            (CheckNumber(left), CheckNumber(right)) => left == right,
            _ => false,
        }
    }
}

mod signature {
    use crate::canonical::canonical;

    canonical! { struct super::Arguments { keeping_texts, orders_times, ordering_numbers } }
}
