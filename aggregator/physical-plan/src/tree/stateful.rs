//! Compiles the stateful operators, except joins (`join.rs`) and OVER (`over.rs`).

use std::sync::Arc;

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::message::not_in_legacy_state;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::naming::{Metadata, Origin};
use streamgauge_formats::decode::{PathStep, Projection};
use streamgauge_logical_plan::declaration::{Window, WindowKind};
use streamgauge_logical_plan::expression::{Expression, NamedScalar, naming};
use streamgauge_logical_plan::logical::{
    self, ColumnRef, Distinct, Firing, RankFunction, Relation, Role, WINDOW_COLUMNS,
};

use super::compile::{Compiler, Need, Slots, Stream, Wanted, position_among};
use super::{Aggregate, FirstSeen, Kind, Lateness, Match, Output, OverCall, Rank, SortKey};
use crate::events::FlowCompiler;
use crate::events::pattern::Pattern;
use crate::plan::Aggregation;

impl Kind {
    pub fn functions(&self) -> Vec<AggregateFunction> {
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

/// Encodes the keys of the groups that have a row without input; see [`Aggregate::totals`].
fn total_keys(declared: &logical::Aggregate) -> Vec<Vec<u8>> {
    let Some((_, others)) = declared.group_by.split_last() else {
        return vec![Vec::new()];
    };
    Vec::from_iter(declared.totals.iter().map(|last| {
        let mut key = Vec::new();
        others.iter().for_each(|_| Value::Null.encode(&mut key));
        Value::Int(*last).encode(&mut key);
        key
    }))
}

impl Need {
    pub fn of(lateness: Lateness) -> Need {
        Need {
            lateness: Some(lateness),
            waits: true,
            ..Need::default()
        }
    }

    /// The requirement on an operator's input: `self` if it fires continuously and so keeps its
    /// rows' times. Otherwise it waits for the watermark, and any row behind that is late.
    pub fn unless_per_window(self, firing: Firing) -> Need {
        match firing {
            Firing::Continuous => self,
            Firing::PerWindow | Firing::Final => Need::of(Lateness::After(0)),
        }
    }
}

impl Compiler<'_> {
    pub fn time_to_live_ms(&self) -> Option<i64> {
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
        let takes_retractions = input.updates() || self.keeps_readings(input, declared);
        let windows = declared.window.as_ref();
        let windows =
            windows.map(|window| self.assigner(window, &relation.place, takes_retractions));
        let has_sessions = windows.as_ref().is_some_and(|it| it.is_session());
        if has_sessions && takes_retractions && self.tree.has_legacy_planner {
            let reason = not_in_legacy_state("a session window over revised rows");
            self.refuse(&relation.place, "window", reason);
        }
        // Use non-overlapping steps, because a window join emits a pair once for each of its
        // windows, and each copy must count only in its own.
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
        need.partials.take_if(|_| takes_retractions);
        let (takes_partials, mut slots) = (need.partials.is_some(), self.slots_over(input));
        let mut aggregation = match takes_partials {
            true => Aggregation::default(),
            false => Aggregation::compile(
                self.declaration,
                declared,
                &mut slots.0,
                &mut self.diagnostics,
            ),
        };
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
            reads_metadata: slots.names().iter().any(String::is_empty),
            is_root,
            totals: total_keys(declared),
            time_to_live_ms: self.time_to_live_ms(),
        };
        (
            self.add_over_join(Kind::Aggregate(Arc::new(aggregate)), slots.names(), rows),
            aggregation,
        )
    }

    /// True for sessions with counter aggregates that late records can revise. They keep their
    /// rows, which are the only source of the last reading before a session.
    fn keeps_readings(&self, input: &Relation, declared: &logical::Aggregate) -> bool {
        let is_session = |it: &Window| matches!(it.kind, WindowKind::Session { .. });
        self.declaration.revises_rows() && declared.window.as_ref().is_some_and(is_session) && {
            let mut slots = self.slots_over(input).0;
            let own = Aggregation::compile(self.declaration, declared, &mut slots, &mut Vec::new());
            own.functions.iter().any(|it| it.is_counter())
        }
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
                    ColumnRef::of(&key.expression),
                    ColumnRef::Of(_, Origin::EventTime | Origin::Own(Metadata::Timestamp))
                );
            key.is_descending && is_arrival
        });
        let mut compiled = Rank {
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
        // Only a deduplication treats epoch numbers as times. In any other ranking, a large number
        // is more likely an amount.
        if let (1, Firing::Continuous, [key, ..]) = (limit, rank.firing, &mut compiled.order_by[..])
        {
            let declared = key.expression.as_ref().map(Expression::declared_type);
            key.may_be_epoch = key.is_exact
                && declared.is_some_and(|it| it == DeclaredType::Unknown || it.is_time());
        }
        let rows = self.relation(input, &slots.wanted(), need.unless_per_window(rank.firing));
        let rows = self.add(Kind::Rank(Arc::new(compiled)), slots.names(), rows);
        self.calc(rows, &slots, 1, outputs)
    }

    /// Adds a rank that keeps all rows of each declared key and emits the latest, so that
    /// retracting one row does not delete another with the same key. Each row is a value and a key.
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
        relation: &Relation,
        distinct: &Distinct,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let input = &relation.inputs[0];
        // An opening row (`logical/constants.rs`) is emitted once, so it has no key and no TTL.
        let is_opening_row = input.updates() && !relation.is_revised;
        let mut slots = self.slots_over(input);
        let outputs =
            wanted.iter().map(
                |column| match position_among(column, distinct.column.as_deref()) {
                    Some(_) => Output::Constant(Value::Int(1)),
                    None if is_opening_row && column.1 == Origin::RawKey => {
                        Output::Constant(Value::Null)
                    }
                    None => slots.column(column.clone()),
                },
            );
        let outputs = outputs.collect();
        let time_to_live_ms = self.time_to_live_ms().filter(|_| !is_opening_row);
        let compiled = FirstSeen {
            by: self.key(&mut slots, &distinct.by),
            within_ms: distinct.within_ms.or(time_to_live_ms),
            passes_nulls: distinct.passes_nulls,
        };
        let need = Need {
            is_exact: matches!(input.operator, logical::Operator::Sort(_)),
            ..need
        };
        let times = match relation.is_revised {
            true => self.time_slot(input, &mut slots),
            false => [None; 2],
        };
        let rows = self.relation(input, &slots.wanted(), need);
        let rows = self.add(Kind::FirstSeen(Arc::new(compiled)), slots.names(), rows);
        self.set_time_slots(&rows, times);
        self.calc(rows, &slots, 0, outputs)
    }

    pub fn temporal_filter(
        &mut self,
        relation: &Relation,
        filter: &logical::TemporalFilter,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        if !self.state_format.has_level_35_defaults() {
            let reason = "now() in a job needs metadata.version 35";
            self.refuse(&relation.place, "where", reason);
        }
        let (input, length_ms) = (&relation.inputs[0], filter.length_ms);
        let mut slots = self.slots_over(input);
        let outputs = Vec::from_iter(wanted.iter().map(|column| slots.column(column.clone())));
        let rows = self.at_record_time(input, &slots.wanted(), need);
        let rows = self.add(Kind::TemporalFilter { length_ms }, slots.names(), rows);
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
        let times = if need.is_exact {
            self.time_slot(input, &mut slots)
        } else {
            [None; 2]
        };
        // Below a temporal join, keep the lateness set by the operator above that join.
        let need = if need.waits {
            Need {
                is_exact: false,
                ..need
            }
        } else {
            Need::of(Lateness::After(0))
        };
        let rows = self.at_record_time(input, &slots.wanted(), need);
        let rows = self.add(Kind::Sort(Arc::new(keys)), slots.names(), rows);
        self.set_time_slots(&rows, times);
        self.calc(rows, &slots, 0, outputs)
    }

    pub fn pattern(
        &mut self,
        relation: &Relation,
        found: &logical::Match,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        // A match may become final after its last event. A job then revises the results derived
        // from it, whereas an ad hoc query delays the watermark to wait for it.
        let wait_ms = match self.declaration.ad_hoc {
            Some(_) => found.pattern.within_ms,
            None => relation.is_revised.then_some(0),
        };
        let wait_ms = wait_ms.filter(|_| need.waits || !need.is_ordered);
        let (input, ids) = (&relation.inputs[0], usize::from(relation.is_revised));
        let mut slots = self.slots_over(input);
        let mut compiler = FlowCompiler::new(self.declaration, &mut slots.0, &mut self.diagnostics);
        let pattern = Arc::new(Pattern::compile(found, &mut compiler));
        let lines = compiler.lines;
        let times = self.time_slot(input, &mut slots);
        if self.tree.is_flat {
            self.tree.columns = pattern.columns();
        }
        let need = Need {
            is_exact: relation.is_revised,
            ..Need::of(Lateness::After(0))
        };
        let rows = self.relation(input, &slots.wanted(), need);
        let mut paths = Vec::new();
        let outputs = wanted.iter().map(|(_, origin)| match origin {
            Origin::Path(path) => {
                paths.push(path.clone());
                Output::Column(ids + paths.len())
            }
            Origin::RawKey => Output::Column(0),
            Origin::RowKey if relation.is_revised => {
                Output::object([("key", Output::Column(0)), ("first", Output::Column(1))])
            }
            Origin::RowKey => Output::object([
                ("key", Output::Column(0)),
                ("partition", Output::Partition),
                ("offset", Output::Offset),
            ]),
            Origin::EventTime | Origin::Own(Metadata::Timestamp) => Output::Time,
            Origin::Own(_) => Output::Constant(Value::Null),
        });
        let outputs = outputs.collect();
        let names = vec![String::new(); ids + paths.len() + 1];
        let compiled = Match {
            pattern,
            lines,
            paths,
            has_last_event_time: wait_ms.is_some(),
        };
        let mut rows = self.add(Kind::Match(Arc::new(compiled)), slots.names(), rows);
        self.set_time_slots(&rows, times);
        rows.delay_ms = rows.delay_ms.saturating_add(wait_ms.unwrap_or(0));
        self.calc_over(rows, names, outputs)
    }

    pub fn members(&mut self, slots: &mut Slots, columns: &[NamedScalar]) -> Vec<(String, Output)> {
        let names = columns.iter().map(|column| column.name.clone());
        names.zip(self.key(slots, columns)).collect()
    }

    pub fn key(&mut self, slots: &mut Slots, columns: &[NamedScalar]) -> Vec<Output> {
        let parts = columns.iter().map(|NamedScalar { name, expression }| {
            let field = format!("select.{name}");
            self.converted(slots, &field, name, expression, Expression::into_key)
        });
        parts.collect()
    }

    pub fn sort_keys(&mut self, slots: &mut Slots, keys: &[logical::SortKey]) -> Vec<SortKey> {
        let compiled = keys.iter().map(|key| {
            let (mut expression, mut orders_numbers) = (None, false);
            let convert = |it: Expression, projection: &mut Projection| {
                orders_numbers = naming::orders_numbers(&projection.naming, &it.node);
                expression.insert(it.into_sort_key(projection)).clone()
            };
            SortKey {
                value: self.converted(slots, "top.by", "ORDER BY", &key.expression, convert),
                expression,
                is_descending: key.is_descending,
                nulls_first: key.nulls_first,
                is_exact: !self.tree.has_legacy_planner,
                may_be_epoch: false,
                orders_numbers,
            }
        });
        compiled.collect()
    }
}
