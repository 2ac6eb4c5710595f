//! Compiles the operators that keep rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::compile::{Compiler, Need, Slots, Stream, Wanted, position_among};
use super::lookup::Shape;
use super::{
    Aggregate, FirstSeen, Join, Kind, Lateness, Lookup, Match, Output, Over, OverCall, Rank,
    SortKey, Tree,
};
use crate::compiled::flow::pattern::Pattern;
use crate::compiled::flow::{Conditions, FlowCompiler, JoinKey, is_record_key};
use crate::compiled::plan::Aggregation;
use crate::formats::decode::naming::{JOIN_WINDOW_COLUMNS, Metadata, Origin};
use crate::formats::decode::{PathStep, Schemas};
use crate::formats::source::{BadValues, Source};
use crate::query::declaration::{Declaration, Time};
use crate::query::expression::{Conjunct, Expression, NamedScalar};
use crate::query::logical::{
    self, ColumnRef, Distinct, Firing, JoinBound, RankFunction, Relation, Role, WINDOW_COLUMNS,
};
use crate::types::value::Value;
use crate::windowing::accumulator::AggregateFunction;

impl Tree {
    /// The tree of a table whose rows combine pre-aggregates.
    pub(crate) fn of_table(declaration: &Declaration, aggregation: Aggregation) -> Tree {
        let schemas = Schemas::default();
        let mut compiler = Compiler::new(declaration, &schemas, true);
        let aggregate = Aggregate {
            aggregation,
            windows: None,
            firing: Firing::Continuous,
            takes_retractions: false,
            takes_partials: true,
            is_root: true,
            time_to_live_ms: None,
        };
        compiler.add(
            Kind::Aggregate(Arc::new(aggregate)),
            Vec::new(),
            Stream::default(),
        );
        compiler.tree
    }
}

impl Kind {
    pub(super) fn functions(&self) -> Vec<AggregateFunction> {
        match self {
            Kind::Aggregate(aggregate) => aggregate.aggregation.functions.clone(),
            Kind::Over(over) => Vec::from_iter(over.calls.iter().map(|call| match call {
                OverCall::Aggregate { function, .. } => *function,
                _ => AggregateFunction::Count,
            })),
            _ => Vec::new(),
        }
    }
}

impl Need {
    fn of(lateness: Lateness) -> Need {
        Need {
            lateness: Some(lateness),
            waits: true,
            ..Need::default()
        }
    }

    /// For an operator that fires in this way, and otherwise keeps the times of its rows.
    fn unless_per_window(self, firing: Firing) -> Need {
        match firing {
            Firing::Continuous => self,
            Firing::PerWindow | Firing::Final => Need::of(Lateness::After(0)),
        }
    }
}

impl Compiler<'_> {
    fn time_to_live_ms(&self) -> Option<i64> {
        self.declaration.forget_after_ms
    }

    pub fn root_aggregate(
        &mut self,
        relation: &Relation,
        root: &logical::Aggregate,
    ) -> Aggregation {
        self.aggregate_node(relation, root, true).1
    }

    fn aggregate_node(
        &mut self,
        relation: &Relation,
        declared: &logical::Aggregate,
        is_root: bool,
    ) -> (Stream, Aggregation) {
        let input = &relation.inputs[0];
        let takes_retractions = input.updates();
        let windows = declared.window.as_ref();
        let windows =
            windows.map(|window| self.assigner(window, &relation.place, takes_retractions));
        let has_sessions = windows.as_ref().is_some_and(|it| it.is_session());
        if has_sessions && takes_retractions && self.tree.has_legacy_planner {
            let reason = "a session window over rows that are revised needs metadata.version 32";
            self.refuse(&relation.place, "window", reason);
        }
        // A pair is made once for each of its windows, and counts in that one alone.
        let windows =
            windows.map(
                |it| match self.tree.join_windows.is_some() && it.has_overlaps() {
                    true => it.steps(),
                    false => it,
                },
            );
        let mut need = match &windows {
            Some(windows) => Need::of(Lateness::Windows(windows.clone())),
            None => Need::default().unless_per_window(declared.firing),
        };
        need.partials = self.request_partials(input, declared, &windows, is_root);
        let (takes_partials, mut slots) = (need.partials.is_some(), self.slots_over(input));
        let mut aggregation = match takes_partials {
            true => Aggregation::default(),
            false => {
                Aggregation::compile(self.declaration, declared, &mut slots.0, &mut self.mistakes)
            }
        };
        self.tree.required.raise(slots.0.required);
        let rows = self.relation(input, &slots.wanted(), need);
        let partials = self.tree.scans.last().and_then(|it| it.partials.as_ref());
        if let Some(partials) = partials.filter(|_| takes_partials) {
            aggregation.clone_from(&partials.aggregation);
            let node = partials.tag.map(|_| self.tree.nodes.len());
            self.tree.tagged.extend(node);
        }
        let aggregate = Aggregate {
            aggregation: aggregation.clone(),
            windows,
            firing: declared.firing,
            takes_retractions,
            takes_partials,
            is_root,
            time_to_live_ms: self.time_to_live_ms(),
        };
        (
            self.add_over_join(Kind::Aggregate(Arc::new(aggregate)), slots.names(), rows),
            aggregation,
        )
    }

    pub fn aggregate(
        &mut self,
        relation: &Relation,
        declared: &logical::Aggregate,
        wanted: &[Wanted],
    ) -> Stream {
        let (mut rows, _) = self.aggregate_node(relation, declared, false);
        if declared.firing != Firing::Final {
            let ends_with_window = declared.firing == Firing::PerWindow;
            rows = self.add(Kind::Latest { ends_with_window }, Vec::new(), rows);
        }
        let own = declared.group_by.iter().chain(&declared.columns);
        let mut names = Vec::from(WINDOW_COLUMNS.map(str::to_owned));
        names.extend(own.map(|column| column.name.clone()));
        let outputs = wanted.iter().map(|(_, origin)| match origin {
            Origin::Path(path) => {
                let is_named = |name: &String| path.first() == Some(&PathStep::Field(name.clone()));
                let slot = names.iter().rposition(is_named);
                slot.map_or(Output::Constant(Value::Null), |slot| {
                    Output::Column(slot).part(&path[1..])
                })
            }
            Origin::RowKey | Origin::RawKey => Output::Column(names.len()),
            Origin::EventTime | Origin::Own(Metadata::Timestamp) => Output::Time,
            Origin::Own(_) => Output::Constant(Value::Null),
        });
        let outputs = outputs.collect();
        names.push(String::new());
        self.calc_over(rows, names, outputs)
    }

    pub fn rank(
        &mut self,
        input: &Relation,
        rank: &logical::Rank,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let mut slots = self.slots_over(input);
        let (limit, mut shows_rank) = (rank.limit.unwrap_or(0), false);
        let mut outputs = Vec::new();
        for column in wanted {
            outputs.push(match (&column.1, position_among(column, [&*rank.column])) {
                (Origin::RowKey, _) => {
                    let mut members = self.members(&mut slots, &rank.partition_by);
                    if rank.function != RankFunction::RowNumber {
                        members.push(("row".to_owned(), slots.column((0, Origin::RowKey))));
                    } else if limit > 1 || members.is_empty() {
                        shows_rank = true;
                        let is_taken = members.iter().any(|(name, _)| name == "rank");
                        members.push((
                            if is_taken { "row_number" } else { "rank" }.to_owned(),
                            Output::Added(0),
                        ));
                    }
                    Output::object(members)
                }
                (_, Some(_)) => {
                    shows_rank = true;
                    Output::Added(0)
                }
                _ => slots.column(column.clone()),
            });
        }
        let prefers_later = rank.order_by.first().is_some_and(|key| {
            let is_arrival = input.role_of(&key.expression) == Some(Role::ProcessingTime)
                || matches!(
                    input.resolve(&key.expression),
                    ColumnRef::Of(_, Origin::EventTime | Origin::Own(Metadata::Timestamp))
                );
            key.is_descending && is_arrival
        });
        let compiled = Rank {
            partition_by: self.key(&mut slots, &rank.partition_by),
            order_by: self.sort_keys(&mut slots, &rank.order_by),
            function: rank.function,
            limit,
            firing: rank.firing,
            takes_retractions: input.updates(),
            shows_rank,
            prefers_later,
            is_by_arrival: !input.updates()
                && rank.order_by.first().is_some_and(|key| {
                    input.role_of(&key.expression) == Some(Role::ProcessingTime)
                }),
            emits_each_change: need.is_table,
            time_to_live_ms: self.time_to_live_ms(),
        };
        let rows = self.relation(input, &slots.wanted(), need.unless_per_window(rank.firing));
        let rows = self.add(Kind::Rank(Arc::new(compiled)), slots.names(), rows);
        self.calc(rows, &slots, 1, outputs)
    }

    /// Keeps all rows of each declared key, and lets the latest one through. So the retraction of
    /// one row does not delete another that has its key. A row is its value and its key.
    pub fn materialize_upserts(&mut self, rows: Stream) -> Stream {
        let rank = Rank {
            partition_by: vec![Output::Column(1)],
            order_by: Vec::new(),
            function: RankFunction::RowNumber,
            limit: 1,
            firing: Firing::Continuous,
            takes_retractions: true,
            shows_rank: false,
            prefers_later: true,
            is_by_arrival: false,
            emits_each_change: false,
            time_to_live_ms: None,
        };
        let rows = self.add(Kind::Rank(Arc::new(rank)), vec![String::new(); 2], rows);
        let outputs = vec![Output::Column(0), Output::Column(1)];
        self.calc_over(rows, vec![String::new(); 3], outputs)
    }

    pub fn first_seen(
        &mut self,
        input: &Relation,
        distinct: &Distinct,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let mut slots = self.slots_over(input);
        let outputs =
            wanted.iter().map(
                |column| match position_among(column, distinct.column.as_deref()) {
                    Some(_) => Output::Constant(Value::Int(1)),
                    None => slots.column(column.clone()),
                },
            );
        let outputs = outputs.collect();
        let compiled = FirstSeen {
            by: self.key(&mut slots, &distinct.by),
            within_ms: distinct.within_ms.or(self.time_to_live_ms()),
        };
        let rows = self.relation(input, &slots.wanted(), need);
        let rows = self.add(Kind::FirstSeen(Arc::new(compiled)), slots.names(), rows);
        self.calc(rows, &slots, 0, outputs)
    }

    pub fn sort(
        &mut self,
        input: &Relation,
        keys: &[logical::SortKey],
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let mut slots = self.slots_over(input);
        let outputs = wanted
            .iter()
            .map(|column| slots.column(column.clone()))
            .collect();
        let keys = self.sort_keys(&mut slots, keys);
        // Below a temporal join, the operator above that says what is late.
        let need = if need.waits {
            need
        } else {
            Need::of(Lateness::After(0))
        };
        let rows = self.at_record_time(input, &slots.wanted(), need);
        let rows = self.add(Kind::Sort(Arc::new(keys)), slots.names(), rows);
        self.calc(rows, &slots, 0, outputs)
    }

    pub fn over(
        &mut self,
        input: &Relation,
        over: &logical::Over,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let mut slots = self.slots_over(input);
        let outputs = wanted.iter().map(|column| {
            match position_among(column, over.calls.iter().map(|(name, _)| name.as_str())) {
                Some(at) => Output::Added(at),
                None => slots.column(column.clone()),
            }
        });
        let outputs = outputs.collect();
        let calls = over
            .calls
            .iter()
            .map(|(_, call)| self.over_call(&mut slots, call));
        let compiled = Over {
            calls: calls.collect(),
            partition_by: self.key(&mut slots, &over.partition_by),
            time_to_live_ms: self.time_to_live_ms(),
        };
        let need = match input.operator {
            logical::Operator::Sort(_) => Need::default(),
            _ => need,
        };
        let rows = self.relation(input, &slots.wanted(), need);
        let rows = self.add(Kind::Over(Arc::new(compiled)), slots.names(), rows);
        self.calc(rows, &slots, over.calls.len(), outputs)
    }

    fn over_call(&mut self, slots: &mut Slots, call: &logical::OverCall) -> OverCall {
        match call {
            logical::OverCall::Aggregate { call, frame } => {
                let compiled = call.compile_aggregate(&mut slots.0);
                let Some(compiled) = self.take(call, "select", compiled) else {
                    return OverCall::Number(RankFunction::RowNumber);
                };
                OverCall::Aggregate {
                    function: compiled.function,
                    argument: compiled.argument,
                    by: compiled.by,
                    frame: *frame,
                }
            }
            logical::OverCall::Lag {
                value,
                offset,
                default,
            } => {
                let (value, default) = self.lagged(slots, value, default.as_ref());
                OverCall::Lag {
                    value,
                    offset: *offset,
                    default,
                }
            }
            logical::OverCall::Number(function) => OverCall::Number(*function),
        }
    }

    pub fn join(
        &mut self,
        relation: &Relation,
        join: &logical::Join,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let [left, right] = [&relation.inputs[0], &relation.inputs[1]];
        let (mut slots, width) = (self.slots_over(relation), left.scope().len());
        // Dead letters show the columns in the order of their slots, and so the keys first.
        let condition =
            (!self.tree.has_legacy_planner).then(|| self.join_condition(join, width, &mut slots));
        let outputs = wanted.iter().map(|column| match column.1 {
            // The left row may be missing.
            _ if join.bound == JoinBound::Window
                && position_among(column, JOIN_WINDOW_COLUMNS).is_some() =>
            {
                Output::Latest(
                    [0, width]
                        .map(|input| slots.slot((input, column.1.clone())))
                        .into(),
                )
            }
            Origin::RowKey if join.bound.is_temporal() && !left.updates() => {
                slots.column((0, Origin::RowKey))
            }
            Origin::RowKey => Output::object([
                ("left", slots.column((0, Origin::RowKey))),
                ("right", slots.column((width, Origin::RowKey))),
            ]),
            _ => slots.column(column.clone()),
        });
        let outputs: Vec<Output> = outputs.collect();
        let (keys, residual) =
            condition.unwrap_or_else(|| self.join_condition(join, width, &mut slots));
        self.tree.required.raise(slots.0.required);
        let is_new = !self.tree.has_legacy_planner;
        let shape = (is_new && join.bound.is_temporal()).then(|| Shape::of(right, join.bound));
        let is_interleaved = is_new
            && matches!(join.bound, JoinBound::Interval { .. })
            && (need.is_ordered && !need.waits && !relation.updates());
        let lookup_ms = lookup_grace_ms(relation, join, &need);
        let ([of_left, of_right], kept_ms, delay_ms) = self.join_timing(join, need);
        let of_right = shape.map_or(of_right, |it| self.table_need(relation, join.bound, it));
        let has_key = join.bound.is_temporal() && shape.is_none_or(|it| it == Shape::Changes);
        let right_key_slot = has_key.then(|| slots.slot((width, Origin::RowKey)));
        let (mut of_sides, mut columns) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
        for (slot, (input, origin)) in slots.wanted().into_iter().enumerate() {
            let side = usize::from(input >= width);
            of_sides[side].push(slot);
            columns[side].push((input - side * width, origin));
        }
        let left_rows = self.relation(left, &columns[0], of_left);
        let first = (self.tree.scans.len(), self.tree.nodes.len());
        if shape.is_some() && join.bound == JoinBound::AsOfEventTime {
            self.release_undelayed(&left_rows);
        }
        let mut right_rows = self.relation(right, &columns[1], of_right);
        let mut lookup = None;
        if let Some(shape) = shape {
            let origin;
            (origin, right_rows) = self.take_table(shape, first, right_rows);
            let is_by_key = matches!(&keys[1].0[..], [(key, _)] if is_record_key(key, &slots.0))
                && right.scans().all(|scan| !scan.has_several_topics())
                && matches!(&self.tree.scans[first.0..], [only] if only.may_have_join_key());
            self.tree.scans[first.0].has_join_key = is_by_key;
            lookup = Some(Lookup {
                origin,
                is_by_key,
                kept_ms: lookup_ms,
            });
        }
        let mut inputs = vec![left_rows, right_rows];
        if is_interleaved {
            let rows = self.add_node(Kind::Interleave, slots.names(), of_sides.clone(), inputs);
            self.release_undelayed(&rows);
            inputs = vec![rows];
        }
        let kind = Kind::Join(Arc::new(Join {
            kind: join.kind,
            bound: join.bound,
            keys,
            residual,
            time_of: join.time_of,
            updates: relation.updates(),
            lookup,
            right_key_slot,
            has_substitute_times: right.scans().all(|scan| scan.time.is_none()),
            kept_ms,
        }));
        let mut rows = self.add_node(kind, slots.names(), of_sides.clone(), inputs);
        rows.delay_ms = rows.delay_ms.saturating_add(delay_ms);
        // The projection puts the columns of the two sides back into their slots.
        let joined = [of_sides.concat(), Vec::new()];
        let calc = Arc::new(super::Calc {
            outputs,
            ..super::Calc::default()
        });
        self.add_node(Kind::Calc(calc), slots.names(), joined, vec![rows])
    }

    /// Lets the queue in front of a join pass each row on as soon as the watermark has reached it.
    /// A row that an outer join below emits later passes at once.
    pub fn release_undelayed(&mut self, rows: &Stream) {
        let below = self.tree.nodes.iter_mut().rev();
        let mut queues = below.skip_while(|node| matches!(node.kind, Kind::Calc(_)));
        if let Some(queue) = queues.next().filter(|_| rows.nodes.len() == 1)
            && match &queue.kind {
                Kind::Sort(keys) => keys.is_empty(),
                other => matches!(other, Kind::Interleave),
            }
        {
            queue.delay_ms = 0;
        }
    }

    /// Divides the condition into the equalities between the two sides, and the rest.
    fn join_condition(
        &mut self,
        join: &logical::Join,
        width: usize,
        slots: &mut Slots,
    ) -> ([JoinKey; 2], Conditions) {
        let (mut keys, mut residual) = ([JoinKey::default(), JoinKey::default()], Vec::new());
        let compiled = join.on.compile_conjuncts(&mut slots.0);
        let Some(conjuncts) = self.take(&join.on, "join.on", compiled) else {
            return (keys, Conditions(residual));
        };
        let side_of = |inputs: &BTreeSet<usize>| match (inputs.first()?, inputs.last()?) {
            (_, last) if *last < width => Some(0),
            (first, _) => (*first >= width).then_some(1),
        };
        for Conjunct { whole, sides } in conjuncts {
            let sides = sides.and_then(|(one, other)| {
                match (side_of(&one.inputs)?, side_of(&other.inputs)?) {
                    (0, 1) => Some([one.expression, other.expression]),
                    (1, 0) => Some([other.expression, one.expression]),
                    _ => None,
                }
            });
            let Some(sides) = sides else {
                residual.push(whole.expression);
                continue;
            };
            let is_text = sides.iter().any(|side| is_record_key(side, &slots.0));
            for (key, side) in keys.iter_mut().zip(sides) {
                key.0.push((side, is_text));
            }
        }
        (keys, Conditions(residual))
    }

    /// What a join needs of its two inputs, its [`Join::kept_ms`], and the delay that it adds.
    fn join_timing(&self, join: &logical::Join, need: Need) -> ([Need; 2], Option<i64>, i64) {
        let both = |need: Need| [need.clone(), need];
        let table = Need {
            is_table: true,
            ..Need::default()
        };
        match join.bound {
            JoinBound::None => (both(Need::default()), self.time_to_live_ms(), 0),
            JoinBound::Window => (both(Need::of(Lateness::After(0))), Some(0), 0),
            JoinBound::Interval {
                before_ms,
                after_ms,
            } => {
                let grace_ms = (before_ms + after_ms).max(0) / 2;
                let of_left =
                    (join.kind.keeps_left() || join.time_of == Some(0)).then_some(after_ms);
                let of_right =
                    (join.kind.keeps_right() || join.time_of == Some(1)).then_some(before_ms);
                let delay_ms = of_left.max(of_right).unwrap_or(0).max(0);
                (
                    both(Need::of(Lateness::After(grace_ms))),
                    Some(grace_ms),
                    delay_ms,
                )
            }
            JoinBound::AsOfEventTime => (
                [
                    Need {
                        waits: true,
                        ..need
                    },
                    table,
                ],
                Some(0),
                0,
            ),
            JoinBound::AsOfProcessingTime => ([need, table], Some(0), 0),
        }
    }

    pub fn pattern(
        &mut self,
        input: &Relation,
        found: &logical::Match,
        wanted: &[Wanted],
    ) -> Stream {
        let declaration = Declaration {
            from: Source {
                bad_values: match self.tree.is_flat && self.tree.nulls_bad_values {
                    true => BadValues::Null,
                    false => self.declaration.from.bad_values,
                },
                ..Source::default()
            },
            time: Time::default(),
            join: Vec::new(),
            predicate: None,
            pattern: Some(found.pattern.clone()),
            select: Some(NamedScalar::to_columns(&found.columns)),
            key_columns: match self.tree.is_flat {
                true => self.declaration.key_columns.clone(),
                false => Vec::new(),
            },
            tree: None,
            ..self.declaration.clone()
        };
        let mut slots = self.slots_over(input);
        let mut compiler = FlowCompiler::new(&declaration, &mut slots.0, &mut self.mistakes);
        let pattern = Arc::new(Pattern::compile(&found.pattern, &mut compiler));
        let lines = compiler.lines;
        self.tree.required.raise(slots.0.required);
        if self.tree.is_flat {
            self.tree.columns = pattern.columns();
        }
        let rows = self.relation(input, &slots.wanted(), Need::of(Lateness::After(0)));
        let mut paths = Vec::new();
        let outputs = wanted.iter().map(|(_, origin)| match origin {
            Origin::Path(path) => {
                paths.push(path.clone());
                Output::Column(paths.len())
            }
            Origin::RawKey => Output::Column(0),
            Origin::RowKey => Output::object([
                ("key", Output::Column(0)),
                ("partition", Output::Partition),
                ("offset", Output::Offset),
            ]),
            Origin::EventTime | Origin::Own(Metadata::Timestamp) => Output::Time,
            Origin::Own(_) => Output::Constant(Value::Null),
        });
        let outputs = outputs.collect();
        let names = vec![String::new(); paths.len() + 1];
        let compiled = Match {
            pattern,
            lines,
            paths,
        };
        let rows = self.add(Kind::Match(Arc::new(compiled)), slots.names(), rows);
        self.calc_over(rows, names, outputs)
    }

    fn members(&mut self, slots: &mut Slots, columns: &[NamedScalar]) -> Vec<(String, Output)> {
        let names = columns.iter().map(|column| column.name.clone());
        names.zip(self.key(slots, columns)).collect()
    }

    fn key(&mut self, slots: &mut Slots, columns: &[NamedScalar]) -> Vec<Output> {
        let parts = columns.iter().map(|NamedScalar { name, expression }| {
            let field = format!("select.{name}");
            self.converted(slots, &field, name, expression, Expression::into_key)
        });
        parts.collect()
    }

    fn sort_keys(&mut self, slots: &mut Slots, keys: &[logical::SortKey]) -> Vec<SortKey> {
        let compiled = keys.iter().map(|key| SortKey {
            value: self.converted(
                slots,
                "top.by",
                "ORDER BY",
                &key.expression,
                Expression::into_sort_key,
            ),
            is_descending: key.is_descending,
            nulls_first: key.nulls_first,
        });
        compiled.collect()
    }
}

/// See [`Lookup::kept_ms`]: the grace period of the interval joins around a lookup.
fn lookup_grace_ms(relation: &Relation, join: &logical::Join, need: &Need) -> i64 {
    let left = relation.inputs[0].all().into_iter();
    let below = left.filter_map(|relation| match &relation.operator {
        logical::Operator::Join(join) => match join.bound {
            JoinBound::Interval {
                before_ms,
                after_ms,
            } => Some((before_ms + after_ms).max(0) / 2),
            _ => None,
        },
        _ => None,
    });
    let above = match need.lateness {
        Some(Lateness::After(grace_ms @ 1..)) => Some(grace_ms),
        _ => None,
    };
    let least = below.chain(above).min();
    least
        .filter(|_| join.bound == JoinBound::AsOfEventTime)
        .unwrap_or(0)
}
