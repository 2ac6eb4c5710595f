//! Compiles the joins, the filter and the columns of a flow.

use std::collections::BTreeSet;

use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_formats::decode::naming::{FlowColumn, Naming, Schema};
use streamgauge_formats::decode::rows::Rows;
use streamgauge_formats::decode::{Projection, Schemas};
use streamgauge_formats::source::BadValues;
use streamgauge_logical_plan::declaration::{Declaration, Join, JoinKind, Text, Within};
use streamgauge_logical_plan::event_time::EventTime;
use streamgauge_logical_plan::expression::Conjunct;
use streamgauge_logical_plan::logical::Match;

use super::{Conditions, Flow, Grouping, Input, JoinKey, JoinStage, Pattern, Selection, Sink};
use crate::events::input::InputColumn;
use crate::events::{FlowCompiler, is_record_key, may_have_time};

impl Flow {
    /// Compiles the flow, which must not be used if there are errors. `projection` has the
    /// declaration's `naming`, and `grouping` was compiled with it.
    pub fn compile(
        declaration: &Declaration,
        projection: &mut Projection,
        mut grouping: Grouping,
        schemas: &Schemas,
        diagnostics: &mut Vec<Diagnostic>,
    ) -> Flow {
        let join_windows = projection
            .naming
            .has_window
            .then(|| grouping.windows.clone());
        let mut compiler = FlowCompiler::new(declaration, projection, diagnostics);
        let mut delay_ms = 0;
        let mut joins = Vec::new();
        for (input, join) in (1..).zip(&declaration.join) {
            joins.push(compiler.join(input, join, delay_ms));
            delay_ms = delay_after(join, delay_ms, &grouping.windows);
        }
        let (filters, filter) = compiler.filters();
        let sink = match (&declaration.pattern, &declaration.select) {
            (Some(pattern), _) => Sink::Pattern(
                Pattern::compile(&Match::of_fields(declaration, pattern), &mut compiler).into(),
            ),
            (None, Some(select)) => {
                let key = compiler.key_columns();
                Sink::Records(Selection::compile(
                    &declaration.all_named(select),
                    &key,
                    &mut compiler,
                ))
            }
            (None, None) => {
                if join_windows.is_some() && grouping.windows.has_overlaps() {
                    // Aggregate by steps: a pair is joined once per window, and counts only in that
                    // one.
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
            .map(|(number, filter)| compiler.input(number, &columns, &sink, filter, schemas));
        let slot = |wanted| columns.iter().position(|column| *column == wanted);
        let inputs = inputs.collect();
        Flow {
            inputs,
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

/// The watermark delay after `join`, given `delay_ms`, the delay of its left side.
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
    fn join(&mut self, input: usize, join: &Join, delay_ms: i64) -> JoinStage {
        let Join { kind, within, .. } = join;
        let mut stage = JoinStage {
            kind: *kind,
            within: *within,
            left_key: JoinKey::default(),
            right_key: JoinKey::default(),
            is_by_record_key: false,
            residual: Conditions::default(),
            delay_ms,
        };
        // `check_joins` reports the errors.
        let Ok(conjuncts) = self
            .declaration
            .scalar(&join.on)
            .compile_conjuncts(self.projection)
        else {
            return stage;
        };
        let is_left = |inputs: &BTreeSet<usize>| inputs.last().is_some_and(|last| *last < input);
        let is_right = |inputs: &BTreeSet<usize>| inputs.iter().eq([&input]);
        for Conjunct { whole, sides } in conjuncts {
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
        stage
    }

    /// Divides `where` into the parts that each input evaluates as it is read, and the rest.
    fn filters(&mut self) -> (Vec<Conditions>, Conditions) {
        let Declaration {
            join: joins,
            predicate,
            ..
        } = self.declaration;
        // Filter an input early only if no outer join pads it with NULL. Otherwise, dropping a
        // record would create new results.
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
            let input =
                (whole.inputs.len() <= 1).then(|| whole.inputs.first().copied().unwrap_or(0));
            match input.filter(is_always_there) {
                Some(input) => early[input].0.push(whole.expression),
                None => rest.0.push(whole.expression),
            }
        }
        (early, rest)
    }

    fn input(
        &mut self,
        number: usize,
        all: &[FlowColumn],
        sink: &Sink,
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
        let mut projection = Projection::with_naming(Naming {
            compilation: self.projection.naming.compilation.clone(),
            has_legacy_planner: declaration.has_legacy_planner(),
            ..Naming::of_table(alias.as_deref(), &types)
        });
        let event_time = match own_time {
            None if is_table && !may_have_time(&declaration.time_source(), source, &projection) => {
                None
            }
            // Ignore errors in the job's own time field: the plan reports them.
            None => EventTime::compile(&declaration.time_source(), &mut projection).ok(),
            Some(time) => time.field.as_ref().and_then(|field| {
                self.take(
                    field,
                    "join.time.field",
                    EventTime::compile(&declaration.time_of_join(time), &mut projection),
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
                *is_written = matches!(sink, Sink::Records(it) if it.writes(slot));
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
