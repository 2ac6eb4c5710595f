//! Runs an operator that needs each key's rows in time order on input that is out of order or has
//! retractions.
//!
//! A row that is later than all others of its key goes straight to the operator. Each key also
//! keeps a [`log`] of its rows and their results, down to the floor. For any other row, the
//! operator runs again from the last checkpoint before it, and the differences in its results are
//! emitted. The replay stops at the first checkpoint whose state is unchanged.
//!
//! A result must not be more than a millisecond later than the row or the timer that causes it.

mod log;
mod muted;

use std::fmt::Debug;
use std::sync::Arc;

use foldhash::HashMap;
use foldhash::fast::RandomState;
use indexmap::IndexMap;
use smallvec::SmallVec;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader, put_bytes};
use streamgauge_logical_plan::logical::Firing;
use streamgauge_physical_plan::tree::{Loaded, Node};

use super::context::Context;
use super::executor::{Executor, INBOX_BYTES, State, StateMut};
use super::rows::changes::{Changes, Head};
pub(super) use super::rows::packed_rows::Row;
use super::rows::packed_rows::{put_row, rows_in};
use super::rows::prefetch;
use crate::state::store::{AnyStore, Cell, Functions, Store, Timers};
use log::{Expiry, Log, Slice, sealed_key};
use muted::Muted;

/// An operator over the rows of one key. It writes its results to the context.
pub(super) trait Sequence {
    /// The state of one key. Its timers are used only to check whether it is empty.
    type State: Cell;

    fn decoding<'s>(&'s self, node: &'s Node) -> &'s <Self::State as Cell>::Context;

    /// How long after a key's last row its state is needed; `None` means for ever.
    fn kept_ms(&self) -> Option<i64>;

    /// Processes the sorted rows of one millisecond, and reports those that are unreadable.
    fn add(&self, state: &mut Self::State, key: &[u8], rows: &[Row<'_>], context: &mut Context<'_>);

    /// The last time at which a row can still change what [`Sequence::fire`] emits.
    fn deadline(&self, _state: &Self::State) -> Option<i64> {
        None
    }

    /// Handles the state's deadline. It must advance or clear that deadline.
    fn fire(&self, _state: &mut Self::State, _key: &[u8], _context: &mut Context<'_>) {}
}

/// A [`Sequence`] that needs no other state.
pub(super) trait KeyedSequence: Sequence + Debug + Send {
    fn key(&self, head: Head, row: &Loaded<'_>, key: &mut Vec<u8>) -> Result<(), String>;

    /// Returns [`Firing::PerWindow`] if the clock must fire the deadlines while the stream is
    /// quiet.
    fn firing(&self) -> Firing {
        Firing::Continuous
    }
}

/// The state of a [`Sequence`] whose rows do not depend on each other.
#[derive(Debug, Default)]
pub(super) struct Stateless;

impl Cell for Stateless {
    type Context = ();

    fn timers(&self) -> Option<Timers> {
        None
    }

    fn bytes(&self) -> usize {
        0
    }

    fn encode(&self, _: &mut Vec<u8>) {}

    fn decode(_: &(), _: &mut Reader<'_>) -> Result<Stateless, CodecError> {
        Ok(Stateless)
    }
}

/// Feeds rows to a `Sequence`, and replays a key after an out-of-order change. Its input is sorted,
/// and only `logs` outlasts a report.
#[derive(Debug)]
pub(super) struct Replay<S: Cell> {
    pub logs: Store<Log<S>>,
    /// The rows of the latest millisecond, each preceded by its length-prefixed key.
    moment: Changes,
    /// The keys to evaluate again, and the size of their changes.
    outdated: IndexMap<Vec<u8>, Outdated, RandomState>,
    outdated_bytes: usize,
    revision: Option<Revision<S>>,
    /// Reusable buffers for results and for a key.
    results: Changes,
    key: Vec<u8>,
}

#[derive(Debug, Default)]
struct Outdated {
    changes: Vec<(Head, Box<[u8]>)>,
    /// Set if all results from this time on may have changed.
    from: Option<i64>,
}

/// A key that is being evaluated again, one slice per step.
#[derive(Debug)]
struct Revision<S> {
    key: Vec<u8>,
    /// The changes still to apply, latest first.
    changes: Vec<(Head, Box<[u8]>)>,
    reaches_end: bool,
    /// A time within the next slice to evaluate.
    time: i64,
    /// The state at the start of that slice; `None` to restore it from the slice's checkpoint.
    state: Option<S>,
}

#[derive(Debug)]
pub(super) struct ReplayExecutor<O: Sequence> {
    operator: O,
    replay: Replay<O::State>,
    /// Reusable buffers for keys.
    key: Vec<u8>,
    keys: Vec<u8>,
}

impl<S: Cell> Replay<S> {
    pub fn new() -> Replay<S> {
        Replay {
            logs: Store::with_lifetime(Arc::new(Expiry)),
            moment: Changes::default(),
            outdated: IndexMap::default(),
            outdated_bytes: 0,
            revision: None,
            results: Changes::default(),
            key: Vec::new(),
        }
    }

    /// Evaluates the buffered rows if `head` has another time. Call this before each row. If it
    /// returns false, the step is full and the row must be passed again.
    pub fn admit(
        &mut self,
        operator: &impl Sequence<State = S>,
        head: Head,
        context: &mut Context<'_>,
    ) -> bool {
        let is_same = |(first, _): (Head, _)| first.time() == head.time();
        let is_admitted =
            self.moment.iter().next().is_some_and(is_same) || self.end_moment(operator, context);
        context.is_row_unfinished |= !is_admitted;
        is_admitted
    }

    /// Prefetches the open slices of these keys into the CPU cache, overlapping the cache misses.
    pub fn prefetch(&self, keys: &[&[u8]]) {
        let mut bytes = Vec::with_capacity(keys.iter().map(|it| it.len() + 1).sum());
        keys.iter()
            .for_each(|key| log::put_open_key(key, &mut bytes));
        let mut rest = &bytes[..];
        let open = keys.iter().filter_map(|key| rest.split_off(..=key.len()));
        let logs = self.logs.prefetch(&Vec::from_iter(open));
        logs.iter().for_each(|log| log.fetch_open());
        logs.iter().for_each(|log| log.fetch_state());
    }

    pub fn push(&mut self, key: &[u8], head: Head, row: &[u8]) {
        self.moment.write(head, |out| {
            put_bytes(out, key);
            out.extend_from_slice(row);
        });
    }

    /// Schedules the rows of a key to be evaluated again from the time `from` on.
    pub fn invalidate(&mut self, key: &[u8], from: i64) {
        log::open_key(key, &mut self.key);
        if self.logs.peek(&self.key, Log::done_to).flatten() >= Some(from) {
            let known = &mut self.outdated.entry(key.to_vec()).or_default().from;
            *known = Some(known.map_or(from, |known| known.min(from)));
        }
    }

    /// Replays one slice if a revision is in progress or too many changes are pending. Call this
    /// before a step takes rows. Returns true if it has used up the step.
    pub fn catch_up(&mut self, operator: &impl Sequence<State = S>, to: &mut Context<'_>) -> bool {
        (self.revision.is_some() || self.outdated_bytes >= INBOX_BYTES) && self.revise(operator, to)
    }

    /// See [`Executor::fire`].
    pub fn fire(&mut self, operator: &impl Sequence<State = S>, context: &mut Context<'_>) -> bool {
        if self.revision.is_none() && !self.end_moment(operator, context)
            || self.revise(operator, context)
            || self.fire_first(operator, context.clock.over_at, context)
        {
            return true;
        }
        context.is_paused = !self.logs.drop_expired(context.clock.late_at);
        context.is_paused
    }

    pub fn held_bytes(&self) -> usize {
        self.moment.bytes() + self.outdated_bytes
    }

    /// Evaluates the rows of the latest millisecond, after the timers before it. Returns false if
    /// the step is full.
    fn end_moment(&mut self, operator: &impl Sequence<State = S>, to: &mut Context<'_>) -> bool {
        let Some(time) = self.moment.iter().next().map(|(head, _)| head.time()) else {
            return true;
        };
        while self.fire_first(operator, time.saturating_sub(1), to) {
            to.pairs_tried += 1;
            if to.is_full() {
                return false;
            }
        }
        let mut moment = std::mem::take(&mut self.moment);
        let rows = moment.iter().map(|(head, bytes)| {
            let (key, row) = super::latest::Latest::split(bytes).unwrap_or_default();
            (key, (head, row))
        });
        let rows = SmallVec::<_, 1>::from_iter(rows);
        if let [(key, row)] = rows[..] {
            self.add(operator, key, &[row], to);
        } else {
            let mut by_key = IndexMap::<_, SmallVec<_, 1>, RandomState>::default();
            for (key, row) in &rows {
                by_key.entry(*key).or_default().push(*row);
            }
            for (key, rows) in by_key {
                self.add(operator, key, &rows, to);
            }
        }
        let count = rows.len();
        drop(rows);
        moment.discard(count);
        self.moment = moment;
        true
    }

    /// Evaluates the rows of one key and millisecond, or queues them for a replay if out of order.
    fn add(
        &mut self,
        operator: &impl Sequence<State = S>,
        key: &[u8],
        changes: &[(Head, &[u8])],
        context: &mut Context<'_>,
    ) {
        let (time, node) = (changes[0].0.time(), context.node);
        let mut rows = SmallVec::<Row<'_>, 1>::from_iter(changes.iter().map(as_row));
        rows.sort_by(|one, other| order(node, one, other));
        let has_retraction = changes.iter().any(|(head, _)| head.is_retraction());
        let is_next = |log: Option<&Log<S>>| {
            !has_retraction && log.and_then(Log::done_to).is_none_or(|it| it < time)
        };
        let mut sealed = None;
        log::open_key(key, &mut self.key);
        let is_next = self.logs.update_if(&self.key, is_next, |log| {
            sealed = log.seal_before(operator, time, context);
            let (state, slice) = log.open(operator, context);
            capture(&mut self.results, context, true, |context| {
                operator.add(state, key, &rows, context);
            });
            rows.iter().for_each(|row| put_row(&mut slice.rows, *row));
            slice.last_time = time;
            slice.add_results(&mut self.results, Some(context.out));
            log.settle(operator, time, context.clock.late_at);
        });
        if let Some((start, sealed)) = sealed {
            (self.logs).update(&sealed_key(key, start), |log| *log = sealed);
        }
        if !is_next {
            let outdated = self.outdated.entry(key.to_vec()).or_default();
            for (head, row) in changes {
                self.outdated_bytes += change_bytes(row);
                outdated.changes.push((*head, Box::from(*row)));
            }
        }
    }

    /// Fires the earliest timer if it is due at `time`. Returns whether it did.
    fn fire_first(
        &mut self,
        operator: &impl Sequence<State = S>,
        time: i64,
        context: &mut Context<'_>,
    ) -> bool {
        let Some(deadline) = self.logs.deadline().filter(|it| *it <= time) else {
            return false;
        };
        self.logs.fire(|key, log| {
            let (state, slice) = log.open(operator, context);
            capture(&mut self.results, context, true, |context| {
                operator.fire(state, log::key_in(key), context);
            });
            slice.add_results(&mut self.results, Some(context.out));
            log.settle(operator, deadline, context.clock.late_at);
        });
        true
    }

    /// Evaluates one slice again. Returns false if none is outdated.
    fn revise(&mut self, operator: &impl Sequence<State = S>, context: &mut Context<'_>) -> bool {
        let Some(mut revision) = self
            .revision
            .take()
            .or_else(|| self.begin_revision(context))
        else {
            return false;
        };
        context.pairs_tried += 64;
        let key = &revision.key;
        log::open_key(key, &mut self.key);
        let (start, end) = (self.logs.get(&self.key))
            .map_or((i64::MIN, None), |it| it.slice_around(revision.time));
        let own_key = end.map_or_else(|| self.key.clone(), |_| sealed_key(key, start));
        let old = self.logs.get(&own_key).map(|it| it.slice.clone());
        let old = old.unwrap_or_default();

        let carried = revision.state.take();
        let checkpoint = carried.as_ref().map(log::checkpoint_of);
        let is_within = |(head, _): &mut (Head, _)| end.is_none_or(|end| head.time() < end);
        let changes = Vec::from_iter(std::iter::from_fn(|| revision.changes.pop_if(is_within)));
        self.outdated_bytes -= changes.iter().map(|it| change_bytes(&it.1)).sum::<usize>();
        let is_same = checkpoint.as_ref().is_some_and(|it| *it == old.checkpoint);
        if is_same && changes.is_empty() && !revision.reaches_end {
            if let Some((next, _)) = revision.changes.last() {
                revision.time = next.time();
                self.revision = Some(revision);
            }
            return true;
        }

        let mut state = carried.unwrap_or_else(|| log::restore(operator, &old.checkpoint, context));
        let first = Slice::new(checkpoint.unwrap_or_else(|| old.checkpoint.clone()));
        let rows = with_changes(context.node, &old.rows, &changes);
        let done_to = self.logs.get(&self.key).and_then(Log::done_to);
        let done_to = done_to.max(changes.last().map(|it| it.0.time()));
        // Exclude the timers of the slice's last millisecond, which may emit a result with the time
        // of the next slice.
        let to = end.map_or(done_to.unwrap_or(i64::MIN), |end| end.saturating_sub(2));
        let mut slices = self.evaluate(
            operator,
            (key, &mut state),
            (start, first),
            &rows,
            to,
            context,
        );
        emit_differences(&old, &slices, context);

        let open = slices.pop_if(|_| end.is_none());
        let starts = Vec::from_iter(slices.iter().map(|it| it.0));
        let ends = (starts.iter().skip(1).copied()).chain(open.as_ref().map(|it| it.0).or(end));
        for ((start, slice), end) in slices.into_iter().zip(ends) {
            (self.logs).update(&sealed_key(key, start), |it| *it = Log::sealed(slice, end));
        }
        match (open, end) {
            (Some(open), _) => self.logs.update(&self.key, |log| {
                log.reopen(open, state, &starts);
                log.settle(operator, to, context.clock.late_at);
            }),
            (None, end) => {
                if starts.len() > 1 {
                    self.logs.update(&self.key, |log| log.add_starts(&starts));
                }
                (revision.time, revision.state) = (end.unwrap_or(i64::MAX), Some(state));
                self.revision = Some(revision);
            }
        }
        true
    }

    fn begin_revision(&mut self, context: &Context<'_>) -> Option<Revision<S>> {
        let (key, Outdated { mut changes, from }) = self.outdated.pop()?;
        // The sort is stable, so a retraction stays behind its insert.
        changes.sort_by_key(|(head, _)| head.time());
        let first = changes.first().map(|(head, _)| head.time());
        changes.reverse();
        let time = first.into_iter().chain(from).min().unwrap_or(i64::MAX);
        Some(Revision {
            key,
            changes,
            reaches_end: from.is_some(),
            time: time.max(context.clock.closed_at.saturating_add(1)),
            state: None,
        })
    }

    /// Evaluates `rows` and the timers up to `to`, storing rows and results in a slice. Returns
    /// that slice and any that were split off, each with its start.
    fn evaluate(
        &mut self,
        operator: &impl Sequence<State = S>,
        (key, state): (&[u8], &mut S),
        (mut start, mut slice): (i64, Slice),
        rows: &[(Row<'_>, bool)],
        to: i64,
        context: &mut Context<'_>,
    ) -> Vec<(i64, Slice)> {
        let (mut slices, results) = (Vec::new(), &mut self.results);
        let fire_to = |time, state: &mut S, results: &mut Changes, context: &mut Context<'_>| {
            while operator.deadline(state).is_some_and(|it| it <= time) {
                capture(results, context, false, |it| operator.fire(state, key, it));
            }
        };
        for moment in rows.chunk_by(|one, next| one.0.0.event_time == next.0.0.event_time) {
            let time = moment[0].0.0.event_time;
            fire_to(time.saturating_sub(1), state, results, context);
            slice.add_results(results, None);
            // Only a slice that has doubled is split, so that a late row seldom adds one.
            if start < time && slice.is_full(2, state, slices.len(), time) {
                let next = Slice::new(log::checkpoint_of(state));
                slices.push((start, std::mem::replace(&mut slice, next)));
                start = time;
            }
            let has_new_row = moment.iter().any(|(_, is_new)| *is_new);
            let rows = SmallVec::<Row<'_>, 1>::from_iter(moment.iter().map(|it| it.0));
            capture(results, context, has_new_row, |context| {
                operator.add(state, key, &rows, context);
            });
            rows.iter().for_each(|row| put_row(&mut slice.rows, *row));
            slice.last_time = slice.last_time.max(time);
        }
        fire_to(to, state, results, context);
        slice.add_results(results, None);
        slices.push((start, slice));
        slices
    }
}

fn as_row<'r>((head, row): &(Head, &'r [u8])) -> Row<'r> {
    (head.position, row)
}

fn change_bytes(row: &[u8]) -> usize {
    size_of::<(Head, Box<[u8]>)>() + row.len()
}

/// Orders rows by event time and position. The results of one window have no offsets, so their
/// columns break ties.
fn order(node: &Node, one: &Row<'_>, other: &Row<'_>) -> std::cmp::Ordering {
    let key = |(position, row): &Row<'_>| {
        let time = position.event_time;
        (time, node.nanos(0, time, row), *position)
    };
    let by_columns = || match one.0.offset < 0 {
        true => one.1.cmp(other.1),
        false => std::cmp::Ordering::Equal,
    };
    key(one).cmp(&key(other)).then_with(by_columns)
}

/// Applies `changes` to a slice's rows. Returns them sorted, each with a flag that is true if new.
fn with_changes<'r>(
    node: &Node,
    stored: &'r [u8],
    changes: &'r [(Head, Box<[u8]>)],
) -> Vec<(Row<'r>, bool)> {
    let mut retracted = HashMap::<Row<'_>, usize>::default();
    let mut rows = Vec::from_iter(rows_in(stored).map(|row| (row, false)));
    for (head, row) in changes {
        match head.is_retraction() {
            true => *retracted.entry((head.position, row)).or_default() += 1,
            false => rows.push(((head.position, row), true)),
        }
    }
    rows.retain(|(row, _)| !take_one(&mut retracted, row));
    rows.sort_by(|one, other| order(node, &one.0, &other.0));
    rows
}

/// Removes one copy of `row` from the multiset. Returns false if there is none.
fn take_one<'r>(rows: &mut HashMap<Row<'r>, usize>, row: &Row<'r>) -> bool {
    let count = rows.get_mut(row).filter(|count| **count > 0);
    count.map(|count| *count -= 1).is_some()
}

/// Retracts the results that only the old slice has, and inserts the new ones. Results below the
/// floor are final, and stay unchanged.
fn emit_differences(old: &Slice, new: &[(i64, Slice)], context: &mut Context<'_>) {
    let floor = context.clock.closed_at;
    let is_open = |row: &Row<'_>| row.0.event_time > floor;
    let mut gone = HashMap::<Row<'_>, usize>::default();
    for row in rows_in(&old.results).filter(is_open) {
        *gone.entry(row).or_default() += 1;
    }
    let results = new.iter().flat_map(|(_, slice)| rows_in(&slice.results));
    let added = Vec::from_iter(results.filter(|row| is_open(row) && !take_one(&mut gone, row)));
    for (position, row) in rows_in(&old.results).filter(|row| take_one(&mut gone, row)) {
        (context.out).push(Head::retraction(position, position.event_time), &[row]);
    }
    for (position, row) in added {
        context.out.push(Head::insert(position), &[row]);
    }
}

/// Runs `evaluate` with its output in `results`. Errors and counts are reported only if
/// `is_first_time`.
fn capture(
    results: &mut Changes,
    context: &mut Context<'_>,
    is_first_time: bool,
    evaluate: impl FnOnce(&mut Context<'_>),
) {
    let mut muted = Muted;
    evaluate(&mut Context {
        out: results,
        reporter: match is_first_time {
            true => &mut *context.reporter,
            false => &mut muted,
        },
        passage: context.passage.as_deref_mut().filter(|_| is_first_time),
        keys: Default::default(),
        is_unlimited: true,
        ..*context
    });
}

impl Context<'_> {
    /// Decodes each row and passes it to `take`. Reports the rows for which that fails as
    /// unreadable.
    pub(super) fn each_row(
        &mut self,
        rows: &[Row<'_>],
        mut take: impl FnMut(Position, &Loaded<'_>, &mut Self) -> Result<(), String>,
    ) {
        let mut loaded = self.loaded();
        for (position, row) in rows {
            loaded.load(&self.node.slots[0], row);
            if let Err(reason) = take(*position, &loaded, self) {
                let record = self.record(Head::insert(*position), &loaded);
                self.reporter.unreadable(reason, record);
            }
            self.count_bad_values(&loaded);
        }
    }
}

impl<O: KeyedSequence + 'static> ReplayExecutor<O> {
    pub fn boxed(operator: O) -> Box<dyn Executor> {
        Box::new(ReplayExecutor {
            operator,
            replay: Replay::new(),
            key: Vec::new(),
            keys: Vec::new(),
        })
    }
}

impl<O: KeyedSequence> Executor for ReplayExecutor<O> {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        if self.replay.admit(&self.operator, head, context) && !context.is_late(head, row) {
            self.operator.key(head, row, &mut self.key)?;
            self.replay.push(&self.key, head, row.bytes);
        }
        Ok(())
    }

    fn take_run(&mut self, inbox: &mut Changes, context: &mut Context<'_>) -> bool {
        if self.replay.catch_up(&self.operator, context) {
            return true;
        }
        let mut bytes = std::mem::take(&mut self.keys);
        let write_key = |head, row: &Loaded<'_>, key: &mut _| self.operator.key(head, row, key);
        let keys = prefetch::computed_keys(inbox, context, &mut bytes, write_key);
        if keys.first().is_none_or(|key| key.is_empty()) {
            return false;
        }
        self.replay.prefetch(&keys);
        prefetch::feed_keyed(inbox, &keys, context, |key, head, row, context| {
            if key.is_empty() || head.time() <= context.clock.closed_at {
                return prefetch::take_encoded(self, head, row, context);
            }
            if self.replay.admit(&self.operator, head, context) {
                self.replay.push(key, head, row);
            }
            Ok(())
        });
        self.keys = bytes;
        true
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        self.replay.fire(&self.operator, context)
    }

    fn held_bytes(&self) -> usize {
        self.replay.held_bytes()
    }

    fn firing(&self) -> Firing {
        self.operator.firing()
    }

    fn state(&self) -> State<'_> {
        State::Store(&self.replay.logs as &dyn AnyStore<Functions>)
    }

    fn state_mut(&mut self) -> StateMut<'_> {
        StateMut::Store(&mut self.replay.logs)
    }
}
