//! Compiles a join: its keys, its time requirements on its inputs, and the delay that it adds.

use std::collections::BTreeSet;
use std::ptr::from_ref;
use std::sync::Arc;

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::BinaryOperator;
use streamgauge_formats::decode::naming::{JOIN_WINDOW_COLUMNS, Origin};
use streamgauge_logical_plan::expression::{Conjunct, Expression};
use streamgauge_logical_plan::logical::{self, JoinBound, Relation};

use super::compile::{Compiler, Need, Slots, Stream, Wanted, position_among};
use super::lookup::{Access, Shape};
use super::{Calc, Join, Kind, Lateness, Output};
use crate::events::{Conditions, JoinKey, containment, is_record_key};
use crate::tree::Node;

impl Compiler<'_> {
    pub fn join(
        &mut self,
        relation: &Relation,
        join: &logical::Join,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let [left, right] = [&relation.inputs[0], &relation.inputs[1]];
        self.check_versions(relation, join);
        let (mut slots, width) = (self.slots_over(relation), left.scope().len());
        // Compile the keys first, so that they lead in dead letters, which list columns by slot.
        let condition =
            (!self.tree.has_legacy_planner).then(|| self.join_condition(join, width, &mut slots));
        let outputs = wanted.iter().map(|column| match column.1 {
            // Take the window columns from either side, since the left row may be missing.
            _ if join.bound == JoinBound::Window
                && position_among(column, JOIN_WINDOW_COLUMNS).is_some() =>
            {
                Output::Latest(
                    [0, width]
                        .map(|input| slots.slot((input, column.1.clone())))
                        .into(),
                )
            }
            Origin::RowKey
                if join.bound.is_temporal() && !relation.updates()
                    || relation.applies_subquery() =>
            {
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
        let nearest = self.sort_keys(&mut slots, &nearest_last(join).unwrap_or_default());
        let is_new = !self.tree.has_legacy_planner;
        let shape = (is_new && join.bound.is_temporal()).then(|| Shape::of(right, join.bound));
        let is_interleaved = is_new
            && matches!(join.bound, JoinBound::Interval { .. })
            && (need.is_ordered && !need.waits && !left.updates() && !right.updates());
        let compares_times =
            matches!(join.bound, JoinBound::Interval { .. }) || shape == Some(Shape::Latest);
        let times =
            match compares_times.then(|| self.time_column(left).zip(self.time_column(right))) {
                Some(Some((left, (input, origin)))) => {
                    [left, (width + input, origin)].map(|it| Some(slots.slot(it)))
                }
                _ => [None; 2],
            };
        let is_open = (times != [None; 2] && shape.is_none()).then_some(join.is_open);
        let join = &logical::Join {
            bound: join.bound.closed(is_open.unwrap_or_default()),
            ..join.clone()
        };
        let ([mut of_left, mut of_right], kept_ms, delay_ms) = self.join_timing(join, need.clone());
        // Allow a NULL time only in SQL, and only if no operator above uses event time. YAML's
        // `time` requires the field.
        let pads = self.declaration.sql.is_some() && need.lateness.is_none() && !need.waits;
        of_left.has_nullable_time =
            pads && times[0].is_some() && join.kind.keeps_left() && left.has_plain_records();
        of_right.has_nullable_time =
            pads && times[1].is_some() && join.kind.keeps_right() && right.has_plain_records();
        let has_key = join.bound.is_temporal() && shape.is_none_or(|it| it == Shape::Changes);
        let right_key_slot = has_key.then(|| slots.slot((width, Origin::RowKey)));
        let (mut of_sides, mut columns) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
        for (slot, (input, origin)) in slots.wanted().into_iter().enumerate() {
            let side = usize::from(input >= width);
            of_sides[side].push(slot);
            columns[side].push((input - side * width, origin));
        }
        let first_input = self.tree.inputs.len();
        self.note_compared_keys(relation, join);
        let left_rows = self.relation(left, &columns[0], of_left);
        // Check again, because a join in the left input may have marked a key for decoding.
        self.note_compared_keys(relation, join);
        let (lookup, right_rows) = match shape {
            Some(shape) => {
                if join.bound == JoinBound::AsOfEventTime {
                    self.release_undelayed(&left_rows);
                }
                let access = self.access((&keys, &residual), (first_input, width), &slots);
                let (lookup, rows) =
                    self.table(relation, join.bound, shape, &columns[1], access, &need);
                (Some(lookup), rows)
            }
            None => (None, self.relation(right, &columns[1], of_right)),
        };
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
            nearest,
            time_of: join.time_of,
            is_open,
            updates: relation.updates(),
            is_interleaved,
            lookup,
            right_key_slot,
            has_substitute_times: right
                .scans()
                .all(|it| it.time.is_none() || it.has_optional_time),
            kept_ms,
        }));
        let mut rows = self.add_node(kind, slots.names(), of_sides.clone(), inputs);
        self.set_time_slots(&rows, times);
        rows.delay_ms = rows.delay_ms.saturating_add(delay_ms);
        // The projection puts the columns of the two sides back into their slots.
        let joined = [of_sides.concat(), Vec::new()];
        let calc = Arc::new(Calc {
            outputs,
            ..Calc::default()
        });
        self.add_node(Kind::Calc(calc), slots.names(), joined, vec![rows])
    }

    /// Marks a scan's record key for decoding if an equality compares it with anything but an
    /// encoded key. For the table of a lookup, [`Compiler::access`] decides.
    fn note_compared_keys(&mut self, relation: &Relation, join: &logical::Join) {
        let is_current = self.state_format.has_level_35_defaults() && !self.tree.has_legacy_planner;
        for part in join.on.conjuncts().iter().filter(|_| is_current) {
            let Some((BinaryOperator::Eq, sides)) = part.compared() else {
                continue;
            };
            let is_constant = sides.iter().any(|it| it.columns().is_empty());
            let columns = sides.map(|it| relation.column(&it));
            let scans = columns.each_ref().map(|it| relation.scans_of_key(it));
            let is_decoded = |it: &&logical::Scan| self.decoded_keys.contains(&from_ref(*it));
            let has_value = columns.iter().any(|it| !relation.depends_on_key(it))
                || scans.iter().flatten().any(is_decoded);
            let table = relation.inputs[1]
                .scans()
                .filter(|_| join.bound.is_temporal());
            let table = Vec::from_iter(table.map(from_ref));
            let compared = scans.into_iter().flatten().map(from_ref);
            if has_value && !is_constant {
                (self.decoded_keys).extend(compared.filter(|it| !table.contains(it)));
            }
        }
    }

    /// Determines how a lookup finds rows in its table. `first_input` is the first input of the
    /// join's left side, which has `width` tables.
    fn access(
        &self,
        ([left, right], residual): (&[JoinKey; 2], &Conditions),
        (first_input, width): (usize, usize),
        slots: &Slots,
    ) -> Access {
        let is_key = |part: &(Expression, bool)| is_record_key(&part.0, &slots.0);
        let has_decoded_keys =
            (self.tree.inputs.iter().skip(first_input)).any(|it| it.rows.key.is_some());
        // Two encoded record keys can be compared without decoding them.
        let needs_value = |(left, right)| is_key(right) && (has_decoded_keys || !is_key(left));
        let is_current = self.state_format.has_level_35_defaults();
        let parts = Vec::from_iter(&residual.0);
        let range = containment(&parts, width, &slots.0);
        let range = range.filter(|_| is_current && right.0.is_empty());
        let is_bound =
            (range.iter().flat_map(|it| it.bounds())).any(|it| is_record_key(it, &slots.0));
        Access {
            is_on_key: matches!(&right.0[..], [key] if is_key(key)),
            decodes_key: is_bound || is_current && left.0.iter().zip(&right.0).any(needs_value),
            range,
        }
    }

    /// Removes the delay of the sort or interleave in front of a join, so that it emits each row
    /// once the watermark reaches it. A row that an outer join below emits later is emitted at
    /// once.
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

    /// Splits the join condition into the equi-join keys of each side and the residual conditions.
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
            // `=` treats 1 and "1" as equal, so keys whose types may differ are compared as text.
            let types = sides.each_ref().map(|side| side.declared_type());
            let may_differ = types
                .iter()
                .any(|it| matches!(it, DeclaredType::Unknown | DeclaredType::String))
                && types != [DeclaredType::String, DeclaredType::String]
                && !types.iter().any(|it| it.is_time() || it.is_nested());
            let is_text = may_differ && self.state_format.has_level_35_defaults()
                || sides.iter().any(|side| is_record_key(side, &slots.0));
            for (key, side) in keys.iter_mut().zip(sides) {
                key.0.push((side, is_text));
            }
        }
        (keys, Conditions(residual))
    }

    /// Returns the requirements on both inputs, [`Join::kept_ms`], and the delay that the join
    /// adds.
    fn join_timing(&self, join: &logical::Join, need: Need) -> ([Need; 2], Option<i64>, i64) {
        let both = |need: Need| [need.clone(), need];
        let table = Need {
            is_table: true,
            ..Need::default()
        };
        match join.bound {
            JoinBound::None => (both(Need::default()), self.time_to_live_ms(), 0),
            JoinBound::Nearest => (both(Need::default()), None, 0),
            JoinBound::Window => (both(Need::of(Lateness::After(0))), Some(0), 0),
            JoinBound::Interval {
                before_ms,
                after_ms,
            } => {
                let grace_ms = join.bound.grace_ms().unwrap_or(0);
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
}

/// The sort keys for [`Join::nearest`], from the last comparison in the join condition.
fn nearest_last(join: &logical::Join) -> Option<Vec<logical::SortKey>> {
    let parts = (join.bound == JoinBound::Nearest).then(|| join.on.conjuncts())?;
    let (operator, sides) = parts.last()?.compared()?;
    let looks_ahead = matches!(operator, BinaryOperator::Lt | BinaryOperator::LtEq);
    Some(
        sides
            .map(|it| logical::SortKey::new(it, looks_ahead))
            .into(),
    )
}

impl Join {
    #[inline]
    pub fn is_outer(&self, side: usize) -> bool {
        [self.kind.keeps_left(), self.kind.keeps_right()][side]
    }

    /// The inclusive time range of the rows that can match a row on `side` at `time`.
    #[inline]
    pub fn partner_times(&self, side: usize, time: i64) -> (i64, i64) {
        match (self.bound, side) {
            (
                JoinBound::Interval {
                    before_ms,
                    after_ms,
                },
                0,
            ) => (time - before_ms, time + after_ms),
            (
                JoinBound::Interval {
                    before_ms,
                    after_ms,
                },
                _,
            ) => (time - after_ms, time + before_ms),
            (JoinBound::Window, _) => (time, time),
            _ => (i64::MIN, i64::MAX),
        }
    }

    /// Checks a left and a right row against the interval at full timestamp precision. False if
    /// their times lie just outside it.
    #[cold]
    pub fn has_within(&self, node: &Node, [left, right]: [(i64, &[u8]); 2]) -> bool {
        let Some([lower, upper]) = self.is_open else {
            return true;
        };
        let (earliest, latest) = self.partner_times(0, left.0);
        let (nanos, right) = (
            node.nanos(0, left.0, left.1),
            (right.0, node.nanos(1, right.0, right.1)),
        );
        (earliest, nanos + u32::from(lower)) <= right && right < (latest, nanos + u32::from(!upper))
    }

    /// The times at which an unmatched row is emitted with NULLs, and at which a row expires.
    #[inline]
    pub fn timers(&self, side: usize, time: i64) -> (i64, Option<i64>) {
        let (deadline, needed_to) = match self.bound {
            JoinBound::None => (i64::MIN, time),
            _ => (
                self.partner_times(side, time).1,
                self.partner_times(side, time).1,
            ),
        };
        (
            deadline,
            self.kept_ms
                .map(|kept_ms| needed_to.saturating_add(kept_ms)),
        )
    }
}
