//! Compiles the joins, the filter and the columns of a flow.

use std::collections::BTreeSet;

use super::input::{Input, InputColumn};
use super::{Conditions, Flow, Grouping, JoinKey, JoinStage, Pattern, Selection, Sink};
use crate::formats::decode::naming::{FlowColumn, InputName, Metadata, Naming, Origin, Schema};
use crate::formats::decode::rows::Rows;
use crate::formats::decode::{Projection, Schemas};
use crate::formats::source::{BadValues, Source};
use crate::query::declaration::{
    Column, Declaration, Join, JoinKind, Text, Time, WindowKind, Within,
};
use crate::query::event_time::EventTime;
use crate::query::expression::{CompileError, Conjunct, Expression, Node, Scalar};
use crate::types::diagnostic::Diagnostic;
use crate::windowing::window::WindowAssigner;

/// How many windows of a join may hold the same record. The record is kept once for each.
const OVERLAP_MAX: i64 = 100;

/// Says what the names in the expressions of a declaration mean.
pub(crate) fn naming(declaration: &Declaration) -> Naming {
    let Declaration {
        from, join, select, ..
    } = declaration;
    if join.is_empty() {
        let columns = select.is_some().then(Vec::new);
        return Naming {
            columns,
            ..Naming::of_table(from.alias.as_deref(), &declaration.schema)
        }
        .with_time_fields(declaration);
    }
    let name = |source: &Source, is_table| InputName {
        name: source.alias.as_ref().unwrap_or(&source.topic).clone(),
        is_table,
        schema: Schema::default(),
    };
    let joined = join
        .iter()
        .map(|join| name(&join.source, join.within == Within::Table));
    Naming {
        inputs: std::iter::once(name(from, false)).chain(joined).collect(),
        needs_input: from.alias.is_some(),
        has_window: join.iter().any(|join| join.within == Within::SameWindow),
        columns: Some(Vec::new()),
        ..Naming::default()
    }
    .with_time_fields(declaration)
}

/// Collects the columns, the canonical text and the mistakes of a flow.
pub(super) struct FlowCompiler<'c> {
    pub declaration: &'c Declaration,
    pub projection: &'c mut Projection,
    pub lines: Vec<String>,
    mistakes: &'c mut Vec<Diagnostic>,
    /// The slots of the fields that are written as they are.
    written: BTreeSet<usize>,
}

impl Flow {
    /// The flow of a declaration with a pattern, whose events are the rows of another operator.
    pub(crate) fn of_pattern(
        declaration: &Declaration,
        projection: &mut Projection,
        mistakes: &mut Vec<Diagnostic>,
    ) -> Flow {
        let unused = Grouping {
            windows: WindowAssigner::endless(),
            group_by: Vec::new(),
            functions: Vec::new(),
            arguments: Default::default(),
        };
        let schemas = Schemas::default();
        let mut flow = Flow::compile(declaration, projection, unused, &schemas, mistakes);
        // The rows may be joined ones. All their columns are in one part.
        let columns = (0..flow.slots).map(|slot| (slot, InputColumn::EventTime));
        flow.inputs[0].columns = columns.collect();
        flow
    }

    /// `projection` has the declaration's [`naming`], and `grouping` was compiled with it. The flow
    /// must not be used if there are mistakes.
    pub(crate) fn compile(
        declaration: &Declaration,
        projection: &mut Projection,
        mut grouping: Grouping,
        schemas: &Schemas,
        mistakes: &mut Vec<Diagnostic>,
    ) -> Flow {
        let join_windows = projection
            .naming
            .has_window
            .then(|| grouping.windows.clone());
        let mut compiler = FlowCompiler {
            declaration,
            projection,
            lines: Vec::new(),
            mistakes,
            written: BTreeSet::new(),
        };
        let mut delay_ms = 0;
        let mut joins = Vec::new();
        for (input, join) in (1..).zip(&declaration.join) {
            joins.push(compiler.join(input, join, delay_ms));
            delay_ms = delay_after(join, delay_ms, &grouping.windows);
        }
        let (filters, filter) = compiler.filters();
        let sink = match (&declaration.pattern, &declaration.select) {
            (Some(pattern), _) => Sink::Pattern(Pattern::compile(pattern, &mut compiler)),
            (None, Some(select)) => Sink::Records(compiler.selection(select)),
            (None, None) => {
                if join_windows.is_some() && grouping.windows.has_overlaps() {
                    // A pair is made once for each of its windows, and counts in that one alone.
                    grouping.windows = grouping.windows.steps();
                }
                Sink::Windows(grouping)
            }
        };
        let columns = compiler
            .projection
            .naming
            .columns
            .clone()
            .unwrap_or_default();
        let inputs = (0..)
            .zip(filters)
            .map(|(number, filter)| compiler.input(number, &columns, filter, schemas));
        let slot = |wanted| columns.iter().position(|column| *column == wanted);
        Flow {
            inputs: inputs.collect(),
            joins,
            filter,
            sink,
            join_windows,
            delay_ms,
            nulls_bad_values: declaration
                .sources()
                .any(|source| source.bad_values == BadValues::Null),
            bad_values: Default::default(),
            slots: columns.len(),
            window_slots: [FlowColumn::WindowStart, FlowColumn::WindowEnd].map(slot),
            shuffle_key: None,
            state_lines: compiler.lines,
        }
        .with_shuffle_key()
    }
}

/// The delay behind a join, given that of its left side.
fn delay_after(join: &Join, delay_ms: i64, windows: &WindowAssigner) -> i64 {
    match join.within {
        _ if join.kind == JoinKind::Inner => delay_ms,
        Within::Table => delay_ms,
        Within::SameWindow => windows.reach_ms(),
        Within::Interval {
            before_ms,
            after_ms,
        } => {
            let left = join.kind.keeps_left().then_some(after_ms);
            let right = join.kind.keeps_right().then_some(before_ms + delay_ms);
            delay_ms.max(left.max(right).unwrap_or(0))
        }
    }
}

impl FlowCompiler<'_> {
    pub fn refuse(&mut self, place: &Text, field: &str, reason: impl Into<String>) {
        self.mistakes
            .push(self.declaration.diagnostic(place, field, reason));
    }

    /// Notes the mistake in an expression, if it has one.
    pub fn take<T>(
        &mut self,
        place: &Text,
        field: &str,
        compiled: Result<T, CompileError>,
    ) -> Option<T> {
        let noted = compiled.map_err(|error| {
            self.mistakes
                .push(self.declaration.mistake(place, field, error))
        });
        noted.ok()
    }

    fn conjuncts(&mut self, text: &Text, field: &str) -> Option<Vec<Conjunct>> {
        let compiled = Scalar::of(text).compile_conjuncts(self.projection);
        self.take(text, field, compiled)
    }

    fn join(&mut self, input: usize, join: &Join, delay_ms: i64) -> JoinStage {
        if let Some((field, reason)) = self.why_not(input, join) {
            self.refuse(&join.on, field, reason);
        }
        let Join {
            source,
            kind,
            within,
            ..
        } = join;
        self.lines
            .push(format!("join {source:?} {kind:?} {within:?}"));
        let mut stage = JoinStage {
            kind: *kind,
            within: *within,
            left_key: JoinKey::default(),
            right_key: JoinKey::default(),
            is_by_record_key: false,
            residual: Conditions::default(),
            delay_ms,
        };
        let Some(conjuncts) = self.conjuncts(&join.on, "join.on") else {
            return stage;
        };
        let is_left = |inputs: &BTreeSet<usize>| inputs.last().is_some_and(|last| *last < input);
        let is_right = |inputs: &BTreeSet<usize>| inputs.iter().eq([&input]);
        for Conjunct { whole, sides } in conjuncts {
            let text = whole.expression.text();
            self.lines.push(format!("join on {text}"));
            if whole.inputs.last().is_some_and(|last| *last > input) {
                self.refuse(
                    &join.on,
                    "join.on",
                    format!("'{text}' names a topic that is joined later"),
                );
                return stage;
            }
            let (left, right) = match sides {
                Some((left, right)) if is_left(&left.inputs) && is_right(&right.inputs) => {
                    (left.expression, right.expression)
                }
                Some((right, left)) if is_left(&left.inputs) && is_right(&right.inputs) => {
                    (left.expression, right.expression)
                }
                _ => {
                    stage.residual.0.push(whole.expression);
                    continue;
                }
            };
            let is_text =
                is_record_key(&left, self.projection) || is_record_key(&right, self.projection);
            stage.is_by_record_key =
                stage.right_key.0.is_empty() && is_record_key(&right, self.projection);
            stage.left_key.0.push((left, is_text));
            stage.right_key.0.push((right, is_text));
        }
        // A window is a key, too.
        if stage.left_key.0.is_empty() && *within != Within::SameWindow {
            let names = &self.projection.naming.inputs;
            let (left, right) = (&names[0].name, &names[input].name);
            let reason =
                format!("needs an equality between the two sides, such as {left}.id = {right}.id");
            self.refuse(&join.on, "join.on", reason);
        }
        stage
    }

    /// The field that makes a join impossible, and the reason.
    fn why_not(&self, input: usize, join: &Join) -> Option<(&'static str, String)> {
        let Naming {
            inputs, has_window, ..
        } = &self.projection.naming;
        let name = &inputs[input].name;
        if inputs[..input].iter().any(|other| other.name == *name) {
            return Some((
                "join.as",
                format!("two topics are called '{name}'; give each its own name with 'as'"),
            ));
        }
        let Declaration {
            window,
            pattern,
            time,
            ..
        } = self.declaration;
        let window = window.as_ref();
        let (field, reason) = match join.within {
            Within::Table if join.kind.keeps_right() => (
                "join.type",
                "a table is only looked up: its join is inner or left",
            ),
            Within::Table => return None,
            _ if join.time.is_some() && time.clock.is_some() => (
                "join.time",
                "has no effect: the job goes by a clock of the brokers",
            ),
            Within::Interval { .. } if *has_window => (
                "join.within",
                "cannot be an interval if another join has 'same window'",
            ),
            Within::Interval {
                before_ms,
                after_ms,
            } if before_ms + after_ms < 0 => ("join.within", "the interval is empty"),
            Within::Interval { .. } => return None,
            Within::SameWindow if pattern.is_some() => (
                "join.within",
                "must be an interval, since the job has a pattern",
            ),
            Within::SameWindow if matches!(window?.kind, WindowKind::Session { .. }) => (
                "join.within",
                "two topics have no sessions in common; use an interval or other windows",
            ),
            Within::SameWindow if window?.overlap() > OVERLAP_MAX => (
                "window.every",
                "a record would be joined in more than 100 windows",
            ),
            Within::SameWindow => return None,
        };
        Some((field, reason.to_owned()))
    }

    /// Divides `where` into the parts that each input judges as it is read, and the rest.
    fn filters(&mut self) -> (Vec<Conditions>, Conditions) {
        let Declaration {
            join: joins,
            predicate,
            ..
        } = self.declaration;
        // If an outer join can put NULL in a record's place, leaving it out would make new results.
        let is_always_there = |input: &usize| {
            let (own, later) = joins.split_at(*input);
            own.last()
                .is_none_or(|own| own.within != Within::Table && !own.kind.keeps_left())
                && later.iter().all(|later| !later.kind.keeps_right())
        };
        let mut early: Vec<_> = (0..=joins.len()).map(|_| Conditions::default()).collect();
        let mut rest = Conditions::default();
        let conjuncts = predicate
            .as_ref()
            .and_then(|text| self.conjuncts(text, "where"));
        for Conjunct { whole, .. } in conjuncts.into_iter().flatten() {
            self.lines
                .push(format!("where {}", whole.expression.text()));
            let input =
                (whole.inputs.len() <= 1).then(|| whole.inputs.first().copied().unwrap_or(0));
            match input.filter(is_always_there) {
                Some(input) => early[input].0.push(whole.expression),
                None => rest.0.push(whole.expression),
            }
        }
        (early, rest)
    }

    fn selection(&mut self, select: &[Column]) -> Selection {
        let mut selection = Selection::default();
        let naming = &mut self.projection.naming;
        if naming.has_window {
            for (name, column) in [
                ("window_start", FlowColumn::WindowStart),
                ("window_end", FlowColumn::WindowEnd),
            ] {
                if select.iter().all(|column| column.name != name) {
                    selection.value.push(member(name, naming.slot(column)));
                }
            }
        }
        let joined = naming.inputs.clone().into_iter().enumerate();
        for (number, input) in joined.filter(|_| !self.declaration.join.is_empty()) {
            if select.is_empty() {
                let slot = naming.slot(FlowColumn::Of(number, Origin::Path(Vec::new())));
                selection.value.push(member(&input.name, slot));
            }
            if self.declaration.key_columns.is_empty() && !input.is_table {
                let slot = naming.slot(FlowColumn::Of(number, Origin::Own(Metadata::Key)));
                selection.record_keys.push(slot);
            }
        }
        selection
            .value
            .extend(self.record_columns(select, "select"));
        selection.key = self.record_columns(&self.key_columns(), "key");
        let members = selection.value.iter().chain(&selection.key);
        self.written = members
            .filter_map(|(_, member)| member.field_slot())
            .collect();
        selection
    }

    /// The columns of `key`. A name alone stands for the selected column, if there is one.
    pub fn key_columns(&self) -> Vec<Column> {
        let resolve = |key: &Column| {
            let mut selected = self.declaration.select.iter().flatten();
            let same =
                selected.find(|column| column.name == key.name && key.name == key.expression.text);
            same.unwrap_or(key).clone()
        };
        self.declaration.key_columns.iter().map(resolve).collect()
    }

    /// Compiles columns over a record, or over joined ones.
    pub fn record_columns(&mut self, columns: &[Column], field: &str) -> Vec<(String, Expression)> {
        self.columns(columns, field, Scalar::compile, Expression::text)
    }

    pub fn columns<E>(
        &mut self,
        columns: &[Column],
        field: &str,
        mut compile: impl FnMut(&Scalar, &mut Projection) -> Result<E, CompileError>,
        text_of: fn(&E) -> &str,
    ) -> Vec<(String, E)> {
        let mut compiled: Vec<(String, E)> = Vec::new();
        for column in columns {
            let (name, text) = (&column.name, &column.expression);
            let path = format!("{field}.{name}");
            if compiled.iter().any(|(known, _)| known == name) {
                let reason = format!("the column '{name}' is named twice");
                self.mistakes.push(Diagnostic {
                    suggestion: Some(column.advice_on_clash()),
                    ..self.declaration.diagnostic(text, &path, reason)
                });
            }
            let expression = compile(&Scalar::of(text), self.projection);
            if let Some(expression) = self.take(text, &path, expression) {
                self.lines
                    .push(format!("{field} {name} = {}", text_of(&expression)));
                compiled.push((name.clone(), expression));
            }
        }
        compiled
    }

    fn input(
        &mut self,
        number: usize,
        all: &[FlowColumn],
        filter: Conditions,
        schemas: &Schemas,
    ) -> Input {
        let declaration = self.declaration;
        let join = number.checked_sub(1).map(|at| &declaration.join[at]);
        let source = join.map_or(&declaration.from, |join| &join.source);
        let is_table = join.is_some_and(|join| join.within == Within::Table);
        let own_time = join.and_then(|join| join.time.as_ref());
        let alias = &own_time.map_or(&declaration.from, |_| source).alias;
        let types = Schema {
            types: declaration.schema.types.clone(),
            ..Schema::default()
        };
        let mut projection = Projection::with_naming(Naming::of_table(alias.as_deref(), &types));
        let event_time = match own_time {
            None if is_table && !may_have_time(&declaration.time, source, &projection) => None,
            // The plan reports the mistakes in the job's own time.
            None => EventTime::compile(&declaration.time, &mut projection).ok(),
            Some(time) => time.field.as_ref().and_then(|field| {
                self.take(
                    field,
                    "join.time.field",
                    EventTime::of_join(time, &mut projection),
                )
            }),
        };
        let lacks_time =
            event_time.is_none() && own_time.is_none() && declaration.time.field.is_some();
        let event_time = event_time.unwrap_or(EventTime::Record);
        if own_time.is_some() {
            self.lines
                .push(format!("join {number} time {}", event_time.text()));
        }
        let mut columns = Vec::new();
        for (slot, column) in all.iter().enumerate() {
            let origin = match column {
                FlowColumn::Of(input, origin) if *input == number => origin,
                _ => continue,
            };
            let mut column = InputColumn::new(origin, source, is_table, &mut projection);
            if let InputColumn::Field {
                slot: in_record,
                is_written,
                ..
            } = &mut column
            {
                *is_written = self.written.contains(&slot);
                if self.projection.naming.nested.contains(&slot) {
                    projection.keep_json(*in_record);
                }
            }
            columns.push((slot, column));
        }
        let (rows, decoder) = Rows::new(source, projection, schemas);
        if let Err(reason) = decoder.check_fields() {
            let top = Text {
                line: 1,
                column: 1,
                ..Text::default()
            };
            let (place, field) =
                join.map_or((&top, "from.format"), |join| (&join.on, "join.format"));
            self.refuse(place, field, reason);
        }
        Input {
            source: source.clone(),
            is_table,
            event_time,
            has_own_time: own_time.is_some(),
            lacks_time,
            decoder,
            rows,
            columns,
            filter,
        }
    }
}

pub(crate) fn is_record_key(expression: &Expression, projection: &Projection) -> bool {
    let columns = projection.naming.columns.as_deref().unwrap_or_default();
    let column = expression.field_slot().and_then(|slot| columns.get(slot));
    matches!(column, Some(FlowColumn::Of(_, Origin::Own(Metadata::Key))))
}

/// A member of the results that the declaration does not name.
fn member(name: &str, slot: usize) -> (String, Expression) {
    (
        name.to_owned(),
        Expression::of_node(Node::Field {
            slot,
            name: name.into(),
            declared: Default::default(),
        }),
    )
}

/// True if the records of a table can have the field by which the job goes.
pub(crate) fn may_have_time(time: &Time, table: &Source, projection: &Projection) -> bool {
    let mut projection = projection.clone();
    let time = EventTime::compile(time, &mut projection);
    let (_, decoder) = Rows::new(table, projection, &Schemas::default());
    matches!(time, Ok(EventTime::Field { .. })) && decoder.check_fields().is_ok()
}
