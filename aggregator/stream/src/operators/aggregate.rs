//! An aggregation that keeps one row for each group, or for each group and window. It is used when
//! there is no window, or when input rows can be retracted. A changed group is due to be emitted.
//! `totals` is a leaner variant for partials without a TTL.

use std::sync::Arc;

use streamgauge_aggregates::accumulator::retractable::{Operands, Retractable};
use streamgauge_aggregates::accumulator::{Accumulator, decode_all, encode_all};
use streamgauge_aggregates::partial::RowBytes;
use streamgauge_aggregates::window::Window;
use streamgauge_common::bounds::check_row;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_signed, put_unsigned};
use streamgauge_common::value::Value;
use streamgauge_logical_plan::logical::Firing;
use streamgauge_physical_plan::events::failed_in;
use streamgauge_physical_plan::tree::{Aggregate, Loaded, Node};

use super::context::Context;
use super::executor::{Executor, instant, state_in};
use super::rows::changes::{Changes, Head};
use super::rows::prefetch;
use crate::operators::operator::{Added, Report, Reported};
use crate::state::store::{AnyStore, Cell, Functions, Store, Timers};

/// The deadline of a group that has expired. It is due whatever the job's `emit` is.
const EXPIRED: i64 = i64::MIN;
/// The deadline of a changed group that has no window.
pub(super) const CHANGED: i64 = i64::MIN + 1;
/// The size of the key suffix that holds the start and the end of the window, if there is one.
const WINDOW_BYTES: usize = 16;

#[derive(Debug)]
pub(super) struct AggregateExecutor {
    aggregate: Arc<Aggregate>,
    groups: Store<Group>,
    /// The minimum [`Group::since`] for a new group.
    expired_to: i64,
    /// True while expiry is paused midway. It must finish before any group is emitted.
    is_expiring: bool,
    /// Memory that is reused from row to row.
    key: Vec<u8>,
    group_key: String,
    computed: Vec<Value<'static>>,
    accumulators: Vec<Accumulator>,
}

#[derive(Debug, Default)]
struct Group {
    /// The number of inserts minus the number of retractions.
    rows: u64,
    /// The aggregate states. Only one of `accumulators` and `retractables` is used.
    accumulators: Vec<Accumulator>,
    retractables: Vec<Retractable>,
    /// The latest event time of a change.
    latest: i64,
    /// Rows up to this time may have expired, so they and their retractions are ignored.
    since: i64,
    reported: Reported,
    timers: Timers,
}

impl AggregateExecutor {
    pub fn new(aggregate: &Arc<Aggregate>) -> AggregateExecutor {
        AggregateExecutor {
            aggregate: Arc::clone(aggregate),
            groups: Store::default(),
            expired_to: i64::MIN,
            is_expiring: false,
            key: Vec::new(),
            group_key: String::new(),
            computed: Vec::new(),
            accumulators: Vec::new(),
        }
    }

    /// Applies a row to the group in `self.key`. Returns false if it is older than the TTL allows.
    fn change(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        window: Option<Window>,
        closed_at: i64,
    ) -> bool {
        let (aggregate, computed) = (&*self.aggregate, &self.computed);
        let (functions, arguments) = (
            &aggregate.aggregation.functions,
            &aggregate.aggregation.arguments,
        );
        let time_to_live_ms = aggregate.time_to_live_ms.filter(|_| window.is_none());
        let time = head.retracted_at.unwrap_or(i64::MIN).max(head.time());
        let length = self.key.len();
        for bound in window
            .iter()
            .flat_map(|window| [window.start(), window.end()])
        {
            self.key.extend_from_slice(&bound.to_le_bytes());
        }
        let is_taken = self.groups.update(&self.key, |group| {
            if group.timers().is_none() {
                group.latest = i64::MIN;
                group.since = match window {
                    None => since(time_to_live_ms, closed_at, self.expired_to),
                    Some(_) => i64::MIN,
                };
            }
            if aggregate.takes_retractions && head.time() <= group.since {
                return false;
            }
            if head.is_retraction() && group.rows == 0 {
                return true;
            }
            if aggregate.takes_retractions {
                group
                    .retractables
                    .resize_with(functions.len(), Retractable::default);
                let all = arguments.operands(&row.row, computed).zip(functions);
                for (((value, by), function), state) in all.zip(&mut group.retractables) {
                    let operands = Operands {
                        value,
                        by,
                        position: head.position,
                    };
                    state.change(*function, operands, head.is_retraction());
                }
            } else {
                if group.accumulators.is_empty() {
                    group.accumulators = functions.iter().copied().map(Accumulator::new).collect();
                }
                arguments.add(&row.row, computed, head.position, &mut group.accumulators);
            }
            group.rows = if head.is_retraction() {
                group.rows - 1
            } else {
                group.rows + 1
            };
            group.latest = group.latest.max(time);
            let end = window.map(|window| window.max_timestamp());
            group.timers = Timers {
                deadline: end.or(Some(CHANGED)),
                expiry: end.or(time_to_live_ms.map(|ttl| group.latest.saturating_add(ttl))),
            };
            true
        });
        self.key.truncate(length);
        is_taken
    }

    /// Emits the group with the earliest deadline.
    fn report_first(&mut self, context: &mut Context<'_>) {
        let (aggregate, results) = (&*self.aggregate, context.results());
        self.groups.fire(|key, group| {
            group.timers.deadline = None;
            let (key, window) = match aggregate.firing {
                Firing::Continuous => (key, instant(group.latest)),
                Firing::PerWindow | Firing::Final => split_window(key),
            };
            let Some(window) = window else { return };
            self.group_key.clear();
            results.write_group_key(key, &mut self.group_key);
            if group.rows == 0 {
                if std::mem::take(&mut group.reported.is_shown) {
                    results.retract(&self.group_key, window);
                    group.reported.results = group.reported.results.saturating_add(1);
                }
                group.retractables.clear();
                group
                    .timers
                    .expiry
                    .take_if(|_| aggregate.firing == Firing::Continuous);
                return;
            }
            let states = group
                .retractables
                .iter()
                .zip(&aggregate.aggregation.functions);
            self.accumulators.clear();
            self.accumulators
                .extend(states.map(|(state, function)| state.accumulator(*function)));
            group.reported = results.report(Report {
                group: key,
                group_key: &self.group_key,
                window,
                accumulators: match aggregate.takes_retractions {
                    true => &self.accumulators,
                    false => &group.accumulators,
                },
                before: group.reported,
            });
        });
    }
}

/// Computes [`Group::since`] for a new group.
fn since(ttl_ms: Option<i64>, closed_at: i64, expired_to: i64) -> i64 {
    ttl_ms.map_or(expired_to, |ttl| {
        closed_at.saturating_sub(ttl).max(expired_to)
    })
}

fn split_window(key: &[u8]) -> (&[u8], Option<Window>) {
    let Some((group, bounds)) = key.split_last_chunk::<WINDOW_BYTES>() else {
        return (key, None);
    };
    let both = u128::from_le_bytes(*bounds);
    (group, Window::new(both as i64, (both >> 64) as i64))
}

impl Executor for AggregateExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (aggregate, closed_at) = (&*self.aggregate, context.clock.closed_at);
        self.key.clear();
        for column in &aggregate.aggregation.group_by {
            let encoded = column
                .expression
                .look(&row.row, |value| value.encode(&mut self.key));
            encoded.map_err(failed_in("group_by"))?;
            check_row(self.key.len())?;
        }
        aggregate
            .aggregation
            .arguments
            .read(&row.row, &mut self.computed)?;
        match (&aggregate.windows, aggregate.firing) {
            (None, Firing::Continuous) => {
                if let (false, Some(span)) = (
                    self.change(head, row, None, closed_at),
                    instant(head.time()),
                ) {
                    context.late(head, row, span);
                }
            }
            // The group key already includes the window, whose time the row carries.
            (None, _) if context.is_late(head, row) => {}
            (None, _) => _ = self.change(head, row, instant(head.time()), closed_at),
            (Some(windows), _) => {
                let Some(pane) = windows.pane_at(head.time()) else {
                    return Ok(());
                };
                if pane.last.is_closed_at(closed_at) {
                    context.late(head, row, pane.last);
                } else if pane.first.is_closed_at(closed_at) {
                    context.reporter.dropped(head.time(), 1);
                }
                let mut after = closed_at.saturating_add(1);
                while let Some(windows) = &self.aggregate.windows
                    && let Some(window) = windows.first_ending_after(&pane, after)
                {
                    after = window.end();
                    self.change(head, row, Some(window), closed_at);
                }
            }
        }
        Ok(())
    }

    /// Merges a partial into its group. The partial's pane is the instant of its latest record.
    fn add_partial(&mut self, row: &RowBytes<'_>, _late_at: i64) -> Result<Added, CodecError> {
        decode_all(
            &self.aggregate.aggregation.functions,
            row.accumulators,
            &mut self.accumulators,
        )?;
        self.groups.update(row.group, |group| {
            if group.accumulators.is_empty() {
                (group.accumulators, group.latest) = (self.accumulators.clone(), i64::MIN);
            } else {
                for (sum, part) in group
                    .accumulators
                    .iter_mut()
                    .zip(self.accumulators.drain(..))
                {
                    let merged = sum.merge(part);
                    debug_assert!(merged, "all rows of a job have the same functions");
                }
            }
            (group.rows, group.latest) = (1, group.latest.max(row.pane.start()));
            let time_to_live_ms = self.aggregate.time_to_live_ms;
            group.timers = Timers {
                deadline: Some(CHANGED),
                expiry: time_to_live_ms.map(|ttl| group.latest.saturating_add(ttl)),
            };
        });
        Ok(Added::Counted)
    }

    fn add_partials(&mut self, rows: &[RowBytes<'_>], late_at: i64) -> Result<u64, CodecError> {
        (self.groups).prefetch(&Vec::from_iter(rows.iter().map(|row| row.group)));
        for row in rows {
            self.add_partial(row, late_at)?;
        }
        Ok(0)
    }

    fn open_total(&mut self, time: i64, closed_at: i64) {
        let (aggregate, aggregation) = (&*self.aggregate, &self.aggregate.aggregation);
        if aggregate.firing != Firing::Continuous {
            return;
        }
        let (functions, ttl) = (&aggregation.functions, aggregate.time_to_live_ms);
        let open = |group: &mut Group| {
            // Count a phantom row that is never retracted, so the group outlives its real rows.
            (group.rows, group.latest) = (1, time);
            group.since = since(ttl, closed_at, self.expired_to);
            match aggregate.takes_retractions {
                true => group
                    .retractables
                    .resize_with(functions.len(), Retractable::default),
                false => group
                    .accumulators
                    .extend(functions.iter().copied().map(Accumulator::new)),
            }
            group.timers = Timers {
                deadline: Some(CHANGED),
                expiry: ttl.map(|ttl| time.saturating_add(ttl)),
            };
        };
        for key in &aggregate.totals {
            if self.groups.get(key).is_none() {
                self.groups.update(key, open);
            }
        }
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        let (clock, firing) = (context.clock, self.aggregate.firing);
        let waits = firing == Firing::Continuous && clock.holds_back;
        let due_at = if waits { EXPIRED } else { clock.due_at(firing) };
        let has_due = |groups: &Store<Group>| groups.deadline().is_some_and(|time| time <= due_at);
        // Emit due groups before expiring any, or one that expires at once would never be emitted.
        let expires = firing == Firing::Continuous && !has_due(&self.groups) && !clock.has_ended();
        if expires || self.is_expiring {
            self.is_expiring = !self.groups.expire_some(clock.late_at, |_, it| it.expire());
        }
        if self.is_expiring {
            context.is_paused = true;
            return true;
        }
        if has_due(&self.groups) {
            self.report_first(context);
            return true;
        }
        let remove = |_: &[u8], group: &mut Group| *group = Group::default();
        context.is_paused = !self.groups.expire_some(clock.late_at, remove);
        context.is_paused
    }

    /// Prefetches only groups without windows. Those with windows have changed recently, so most
    /// are in memory.
    fn prefetch(&self, node: &Node, inbox: &Changes) {
        if self.aggregate.firing == Firing::Continuous {
            prefetch::read_ahead(&self.groups, node, inbox, |_, row, key| {
                let mut columns = self.aggregate.aggregation.group_by.iter();
                columns.try_for_each(|it| it.expression.look(&row.row, |it| it.encode(key)).ok())
            });
        }
    }

    fn set_expired_to(&mut self, time: i64) {
        self.expired_to = time;
    }

    fn report_once(&mut self) {
        self.groups.copies_values = true;
    }

    fn firing(&self) -> Firing {
        self.aggregate.firing
    }

    state_in!(Store, groups);
}

impl Group {
    fn expire(&mut self) {
        *self = Group {
            latest: self.latest,
            since: self.latest,
            reported: self.reported,
            timers: Timers {
                deadline: Some(EXPIRED),
                expiry: None,
            },
            ..Group::default()
        };
    }
}

impl Cell for Group {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        let has_timer = self.timers.deadline.or(self.timers.expiry).is_some();
        (self.rows > 0 || has_timer).then_some(self.timers)
    }

    fn bytes(&self) -> usize {
        let plain = self.accumulators.iter().map(Accumulator::heap_bytes);
        let retractable = self.retractables.iter().map(Retractable::bytes);
        size_of_val(&*self.accumulators) + plain.chain(retractable).sum::<usize>()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.rows);
        put_signed(out, self.latest);
        put_signed(out, self.since);
        put_unsigned(out, self.reported.results.into());
        put_bool(out, self.reported.is_shown);
        self.timers.encode(out);
        put_unsigned(out, self.accumulators.len() as u64);
        encode_all(&self.accumulators, out);
        put_unsigned(out, self.retractables.len() as u64);
        self.retractables.iter().for_each(|state| state.encode(out));
    }

    fn decode(functions: &Functions, reader: &mut Reader<'_>) -> Result<Group, CodecError> {
        let mut group = Group {
            rows: reader.unsigned()?,
            latest: reader.signed()?,
            since: reader.signed()?,
            reported: Reported {
                results: reader.unsigned32()?,
                is_shown: reader.bool()?,
            },
            timers: Timers::decode(reader)?,
            ..Group::default()
        };
        for function in functions.iter().take(reader.count()?) {
            group
                .accumulators
                .push(Accumulator::decode(*function, reader)?);
        }
        for _ in 0..reader.count()? {
            group.retractables.push(Retractable::decode(reader)?);
        }
        Ok(group)
    }
}
