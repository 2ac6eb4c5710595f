//! Temporal joins: each left row is joined with the versions of the right rows that were valid at
//! its time. `state/table` keeps the versions, and `physical-plan/tree/lookup.rs` defines their
//! origin.
//!
//! If a version arrives after lookups that it affects, they are [replayed](super::replay). If the
//! job does not revise its rows, `stale.rs` marks their results instead.

mod finder;
pub(crate) mod spool;
mod stale;

use std::borrow::Cow;
use std::ops::Range;
use std::slice;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::{Event, SourceRecord};
use streamgauge_common::bounds::{ROW_BYTES_MAX, check_row};
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_written};
use streamgauge_logical_plan::logical::{Firing, JoinBound};
use streamgauge_physical_plan::events::{KeyColumns, split_source};
use streamgauge_physical_plan::tree::{
    Join, Loaded, Lookup, Node, Output, Rank, Route, Stages, TableOrigin, Upsert, View,
};

use super::context::Context;
use super::executor::{Executor, STEP_ROWS, StateMut, state_in};
use super::join::{Progress, pad};
use super::lookup::spool::Spooled;
use super::lookup::stale::Lookups;
use super::replay::{Replay, Stateless};
use super::rows::changes::{Changes, Head};
use super::rows::order::Ordered;
use super::rows::prefetch;
use crate::state::store::{AnyStore, Functions};
use crate::state::table::{At, Change, Found, Superseded, Table};
use finder::{Finder, columns_of, keys_for, pair, range_of};

#[derive(Debug)]
pub(super) struct LookupExecutor {
    join: Arc<Join>,
    /// The table. If other nodes supply its rows, the left rows wait here for all their changes.
    state: Spooled<Table<Functions>>,
    /// Set if the left key can be read without evaluating it.
    left_key: Option<KeyColumns>,
    /// True if the right rows come from other nodes.
    takes_rows: bool,
    /// True if each stored row begins with the length-prefixed values by which it is ranked.
    has_ties: bool,
    /// The slot of the exact time in ranked rows. A sort key in a time zone has only milliseconds.
    time_slot: Option<usize>,
    share: Option<Share>,
    progress: Progress,
    /// An event-time join has either `lookups` or `replay`. The replay is keyed by the looked-up
    /// values.
    lookups: Option<Lookups>,
    replay: Option<Replay<Stateless>>,
    /// A reusable buffer for keys.
    keys: Vec<u8>,
}

/// Selects the versions that this task keeps, if each task of the lookup gets all rows of the view.
#[derive(Debug)]
pub(super) struct Share {
    stages: Arc<Stages>,
    route: Route,
    /// The task's number within its stage.
    own: i32,
}

/// An input row of a deduplicating rank, which would keep one row per key.
struct Ranked {
    key: Vec<u8>,
    ordered: Ordered,
    has_substitute_time: bool,
}

/// A version before the view is applied to it.
struct Version<'a> {
    key: &'a [u8],
    position: Position,
    content: Content<'a>,
    /// The ranking values that prefix the stored row; see [`LookupExecutor::has_ties`].
    tie: &'a [u8],
    follows_gap: bool,
    may_lack_earlier: bool,
    has_substitute_time: bool,
}

enum Content<'a> {
    Row(&'a [u8]),
    /// The row fails a filter. Unlike a deletion, it has a time field.
    Excluded,
    Deleted,
}

impl LookupExecutor {
    pub fn new(
        node: &Node,
        join: &Arc<Join>,
        lookup: &Lookup,
        share: Option<Share>,
    ) -> LookupExecutor {
        // With exact times, keep versions for at least 1 ms: a lookup may need the earlier of two
        // versions in the same millisecond.
        let kept_ms = lookup.kept_ms.max(node.has_exact_times().into());
        LookupExecutor {
            join: Arc::clone(join),
            state: Spooled::new(match lookup.range {
                Some(_) => Table::of_ranges(kept_ms),
                None => Table::new(lookup.is_by_key, kept_ms),
            }),
            left_key: KeyColumns::of(&join.keys[0], &node.slots[0])
                .filter(|_| lookup.range.is_none()),
            takes_rows: !matches!(lookup.origin, TableOrigin::Records),
            has_ties: matches!(lookup.origin, TableOrigin::Latest(..)),
            time_slot: match &lookup.origin {
                TableOrigin::Latest(rank, ..) if node.has_exact_times() => rank
                    .order_by
                    .first()
                    .and_then(|key| key.expression.as_ref()?.slots().into_iter().next()),
                _ => None,
            },
            share,
            progress: Progress::default(),
            lookups: (join.bound == JoinBound::AsOfEventTime && !node.is_revised)
                .then(Lookups::default),
            replay: node.is_revised.then(Replay::new),
            keys: Vec::new(),
        }
    }

    /// Stores a version. One that cannot be evaluated is reported, and no lookup finds it.
    fn put(&mut self, version: Version<'_>, view: &View, context: &mut Context<'_>) {
        let (join, position) = (&*self.join, version.position);
        let is_by_key = join.lookup.as_ref().is_some_and(|lookup| lookup.is_by_key);
        let (mut stored, mut is_found) = (version.tie.to_vec(), false);
        self.keys.clear();
        let mut columns = None;
        if let (Content::Row(row), true) = (&version.content, is_by_key && view.0.is_empty()) {
            (columns, is_found) = (Some(*row), true);
        } else if let Content::Row(row) = version.content {
            let mut right = context.loaded();
            let applied = apply(view, row, position, context, &mut stored);
            right.load(&context.node.slots[1], &stored[version.tie.len()..]);
            let outcome = applied.and_then(|passes| match range_of(join) {
                _ if !passes || is_by_key => Ok(passes),
                None => join.keys[1].encode(&right.row, &mut self.keys),
                Some(range) => {
                    let interval = range.interval(&right.row)?;
                    Ok(interval.inspect(|it| it.encode(&mut self.keys)).is_some())
                }
            });
            is_found = outcome.unwrap_or_else(|reason| {
                let json = right.to_json(&context.node.names, &context.node.slots[1]);
                if !context.is_copy {
                    (context.reporter).unreadable(reason, SourceRecord::at(position, json));
                }
                false
            });
            context.count_bad_values(&right);
            if let Some(Share { stages, route, own }) = self.share.as_ref().filter(|_| is_found) {
                let columns = &stored[version.tie.len()..];
                is_found = route.partition(&stages.tree, position, columns) == *own;
            }
        }
        stored.truncate(if is_found {
            usize::MAX
        } else {
            version.tie.len()
        });
        let is_timed = join.bound == JoinBound::AsOfEventTime;
        let is_kept = is_found || is_timed && !matches!(version.content, Content::Deleted);
        let time = if is_timed {
            position.event_time
        } else {
            i64::MIN
        };
        let at = exact(context.node, time, || nanos_of(version.tie));
        let change = Change {
            key: version.key,
            time,
            columns: columns.or(is_kept.then_some(&stored[..])),
            found_by: is_found.then_some(&self.keys[..]),
            follows_gap: version.follows_gap,
            may_lack_earlier: version.may_lack_earlier,
            has_substitute_time: version.has_substitute_time,
            partition: (!self.takes_rows).then_some(position.partition),
        };
        let value = is_by_key.then_some(change.key).or(change.found_by);
        if let Some(lookups) = self.lookups.as_ref().filter(|it| it.have_reached(time))
            && let Some(Superseded { times, found_by }) =
                self.state.table.superseded_by(at, &change)
        {
            let before = found_by.as_deref().filter(|it| Some(*it) != value);
            // Range lookups are marked inexactly, because neighbouring values share their key.
            let is_exact = range_of(join).is_none();
            for value in value.into_iter().chain(before) {
                keys_for(join, value, |key| {
                    lookups.mark(key, is_exact, &times, context.reporter)
                });
            }
        }
        if let Some(replay) = &mut self.replay {
            invalidate(replay, (join, &self.state.table), (change.key, time), value);
        }
        self.state.table.put_at(at, change);
    }

    /// Passes the first left rows of an inbox on to the replay.
    fn replay_run(&mut self, inbox: &mut Changes, context: &mut Context<'_>) {
        let Some(replay) = &mut self.replay else {
            return;
        };
        let (join, table, has_ties) = (&*self.join, &self.state.table, self.has_ties);
        let finder = Finder {
            join,
            table,
            has_ties,
        };
        if replay.catch_up(&finder, context) {
            return;
        }
        if let Some(columns) = &self.left_key {
            let keys = prefetch::plain_keys(slice::from_ref(columns), inbox, &mut self.keys);
            let times = (inbox.iter().take(keys.len())).map(|(head, _)| At {
                time: head.time(),
                exact: None,
            });
            table.find_all(&keys, &Vec::from_iter(times));
            replay.prefetch(&keys);
        }
        context.feed(inbox, true, |head, row, context| {
            let lacks_time = join.kind.keeps_left() && context.node.lacks_time(0, row.bytes);
            if !lacks_time && (!replay.admit(&finder, head, context) || context.is_late(head, row))
            {
                return Ok(());
            }
            self.keys.clear();
            if !lacks_time && finder.key(row, &mut self.keys)? {
                replay.push(&self.keys, head, row.bytes);
            } else if join.kind.keeps_left() {
                pad(context.node, 0, head, row.bytes, context.out);
            }
            Ok(())
        });
    }

    /// Stores a row as a version of its key, in place of `rank`, which would keep one row per key.
    /// The version valid at a time is the best-ranked row up to that time.
    fn put_ranked(
        &mut self,
        position: Position,
        bytes: &[u8],
        (rank, width, view): (&Rank, usize, &View),
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (row, mut tie) = (loaded(width, bytes, context), Vec::new());
        let Ranked {
            key,
            mut ordered,
            has_substitute_time,
        } = Ranked::of(&self.join, rank, position, &row)?;
        if let Some(time) = self.time_slot.and_then(|slot| row.value(slot).exact_time()) {
            ordered.set_first_nanos(time.1);
        }
        context.count_bad_values(&row);
        if has_substitute_time {
            self.state.table.note_substitute_time(position.event_time);
        }
        let beats = |stored: &[u8]| tie_of(stored).is_none_or(|rival| ordered <= rival);
        let at = exact(context.node, position.event_time, || ordered.first_nanos());
        if self.state.table.version_of(&key, at).is_none_or(beats) {
            if let Some(replay) = &mut self.replay {
                let table = (&*self.join, &self.state.table);
                invalidate(replay, table, (&key, position.event_time), None);
            }
            self.state.table.drop_after(&key, at, beats);
            put_written(&mut tie, |out| ordered.encode(out));
            let version = Version {
                key: &key,
                position,
                content: Content::Row(bytes),
                tie: &tie,
                follows_gap: false,
                may_lack_earlier: false,
                has_substitute_time,
            };
            self.put(version, view, context);
        }
        Ok(())
    }

    /// Looks up the first left rows of an inbox. Rows with plain keys are looked up as a batch.
    fn look_up_run(&mut self, inbox: &mut Changes, context: &mut Context<'_>) {
        if self.replay.is_some() {
            return self.replay_run(inbox, context);
        }
        let (mut ranges, mut times) =
            (Vec::with_capacity(STEP_ROWS), Vec::with_capacity(STEP_ROWS));
        let node = context.node;
        let time_of =
            |head: Head, row: &[u8]| exact(node, head.time(), || node.nanos(0, head.time(), row));
        self.keys.clear();
        let rows = self
            .left_key
            .iter()
            .flat_map(|key| inbox.iter().map(move |row| (key, row)));
        for (key, (head, row)) in rows.take(STEP_ROWS) {
            if context.bypass.takes(row) {
                break;
            }
            let start = self.keys.len();
            ranges.push(
                key.encode(row, &mut self.keys)
                    .map(|()| start..self.keys.len()),
            );
            times.push(time_of(head, row));
            if self.keys.len() > ROW_BYTES_MAX {
                break;
            }
        }
        let key_of =
            |range: &Option<Range<usize>>| range.clone().map_or(&[][..], |range| &self.keys[range]);
        let found = (self.state.table).find_all(&Vec::from_iter(ranges.iter().map(key_of)), &times);
        let mut found = found.into_iter().zip(&ranges);
        let (join, mut progress) = (&*self.join, std::mem::take(&mut self.progress));
        context.feed(inbox, false, |head, left, context| {
            let (left, has_ties) = (left.bytes, self.has_ties);
            let columns = |stored| columns_of(stored, has_ties);
            let found = found.next();
            if join.kind.keeps_left() && node.lacks_time(0, left) {
                pad(node, 0, head, left, context.out);
                return Ok(());
            }
            let mut note = |value: &[u8], context: &mut Context<'_>| {
                let Some(lookups) = &mut self.lookups else {
                    return;
                };
                lookups.note(value, head.time());
                let (time, closed_at) = (time_of(head, left), context.clock.closed_at);
                if progress.tried == 0 && self.state.table.may_have_dropped(value, time, closed_at)
                {
                    context.reporter.dropped(head.time(), 1);
                }
            };
            if let Some((Found::Row(right), Some(range))) = found {
                note(&self.keys[range.clone()], context);
                let rights = right.into_iter().map(columns);
                return pair(join, head, left, Some(rights), &mut progress, context);
            }
            let (mut row, mut key) = (context.loaded(), Vec::new());
            row.load(&context.node.slots[0], left);
            let finder = Finder {
                join,
                table: &self.state.table,
                has_ties,
            };
            let has_key = finder.key(&row, &mut key)?;
            context.count_bad_values(&row);
            if has_key {
                note(&key, context);
                return finder.look_up(&key, (head, left), &mut progress, context);
            }
            if join.kind.keeps_left() {
                pad(node, 0, head, left, context.out);
            }
            Ok(())
        });
        self.progress = progress;
    }
}

/// Schedules a replay of the lookups that a new version of `key` may change. `value` is the lookup
/// value that finds the new version.
fn invalidate(
    replay: &mut Replay<Stateless>,
    (join, table): (&Join, &Table<Functions>),
    (key, time): (&[u8], i64),
    value: Option<&[u8]>,
) {
    if replay.logs.size().groups == 0 {
        return;
    }
    let (from, others) = table.affected_by(key, time);
    for value in others.iter().map(|it| &**it).chain(value) {
        keys_for(join, value, |key| replay.invalidate(key, from));
    }
}

impl Share {
    /// `None` unless each task of this node gets all rows of its view.
    pub fn of(stages: &Arc<Stages>, node: usize, partition: i32) -> Option<Share> {
        Some(Share {
            route: stages.places[node].of_versions.clone()?,
            stages: Arc::clone(stages),
            own: partition - stages.range_of(node).start,
        })
    }
}

impl Ranked {
    fn of(
        join: &Join,
        rank: &Rank,
        position: Position,
        row: &Loaded<'_>,
    ) -> Result<Ranked, String> {
        let mut key = Vec::new();
        Output::encode_key(&rank.partition_by, row, position, &mut key)?;
        let mut ordered = Ordered::of_keys(&rank.order_by, false, position, row)?;
        let lookup = join.lookup.as_ref();
        let is_time = lookup
            .and_then(|it| it.optional_time.as_ref())
            .is_none_or(|reading| {
                let is_read = |value| reading.read(value, position.event_time).is_ok();
                ordered.first_value().is_some_and(is_read)
            });
        if is_time {
            ordered.go_by_time();
        }
        Ok(Ranked {
            // A missing value is not a substitute time, or one such record would make versions
            // apply before their own time.
            has_substitute_time: !is_time && ordered.first_value().is_some(),
            key,
            ordered,
        })
    }
}

#[inline]
fn exact(node: &Node, time: i64, nanos: impl FnOnce() -> u32) -> At {
    At {
        time,
        exact: node.has_exact_times().then(|| (nanos(), nanos_of as _)),
    }
}

/// Decodes the ranking values of a stored row; see [`LookupExecutor::has_ties`].
fn tie_of(stored: &[u8]) -> Option<Ordered> {
    let tie = Reader::new("version", stored).bytes().ok()?;
    Ordered::decode(&mut Reader::new("tie", tie)).ok()
}

fn nanos_of(stored: &[u8]) -> u32 {
    tie_of(stored).map_or(0, |it| it.first_nanos())
}

/// The time of the table version that a view's row creates.
pub(super) fn version_time(head: Head) -> i64 {
    head.retracted_at.unwrap_or(head.time())
}

/// True if a row of a lookup's view creates a version with a substitute time.
pub(super) fn has_substitute_time(
    join: &Join,
    head: Head,
    row: &[u8],
    context: &Context<'_>,
) -> bool {
    match join.lookup.as_ref().map(|it| &it.origin) {
        Some(TableOrigin::Latest(rank, width, _)) => {
            let row = loaded(*width, row, context);
            Ranked::of(join, rank, head.position, &row).is_ok_and(|it| it.has_substitute_time)
        }
        _ => join.has_substitute_times,
    }
}

/// Applies a view to a row, and appends the resulting columns. False if the row is filtered out.
fn apply(
    view: &View,
    row: &[u8],
    position: Position,
    context: &mut Context<'_>,
    out: &mut Vec<u8>,
) -> Result<bool, String> {
    let (mut bytes, mut text) = (Cow::Borrowed(row), String::new());
    for (calc, width) in &view.0 {
        let (row, mut next) = (loaded(*width, &bytes, context), Vec::new());
        let passes = calc.filter.hold(&row.row, "where")?;
        for output in calc.outputs.iter().filter(|_| passes) {
            output.write(&row, position, &mut text, &mut next)?;
            check_row(next.len())?;
        }
        context.count_bad_values(&row);
        drop(row);
        if !passes {
            return Ok(false);
        }
        bytes = next.into();
    }
    out.extend_from_slice(&bytes);
    Ok(true)
}

/// Loads a row's columns into the slots from 0 to `width`, exclusive.
fn loaded<'a>(width: usize, bytes: &'a [u8], context: &Context<'_>) -> Loaded<'a> {
    let mut row = Loaded::new(width, context.nulls_bad_values);
    row.load(&Vec::from_iter(0..width), bytes);
    row
}

impl Executor for LookupExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        if head.side == 0 {
            self.state.waiting.push(head, row.bytes);
            return Ok(());
        }
        let join = Arc::clone(&self.join);
        context.is_copy = self.share.as_ref().is_some_and(|it| it.own > 0);
        if let Some(TableOrigin::Latest(rank, width, view)) =
            join.lookup.as_ref().map(|it| &it.origin)
        {
            let put = self.put_ranked(head.position, row.bytes, (rank, *width, view), context);
            return match std::mem::take(&mut context.is_copy) {
                true => Ok(()),
                false => put,
            };
        }
        let key = (join.right_key_slot).map_or(&[][..], |slot| row.encoded(slot));
        let version = |event_time| Version {
            key,
            position: Position {
                event_time,
                ..head.position
            },
            content: match head.is_retraction() {
                true => Content::Deleted,
                false => Content::Row(row.bytes),
            },
            tie: &[],
            follows_gap: false,
            may_lack_earlier: false,
            has_substitute_time: join.has_substitute_times,
        };
        // A rank replaces a retracted row with the next one, which may be older. Store that row at
        // the deletion's time too, or the deleted row would hide it.
        let is_timed_insert = join.bound == JoinBound::AsOfEventTime && !head.is_retraction();
        let vacated = is_timed_insert.then(|| self.state.table.deletion_of_later(key, head.time()));
        if let Some(time) = vacated.flatten() {
            self.put(version(time), &View::default(), context);
            context.is_copy = true;
        }
        self.put(version(version_time(head)), &View::default(), context);
        context.is_copy = false;
        Ok(())
    }

    fn take_run(&mut self, inbox: &mut Changes, context: &mut Context<'_>) -> bool {
        if !self.takes_rows {
            self.look_up_run(inbox, context);
        }
        !self.takes_rows
    }

    fn add_versions(
        &mut self,
        event: &Event<'_>,
        view: &View,
        context: &mut Context<'_>,
    ) -> Result<(), CodecError> {
        let is_by_key = self.join.lookup.as_ref().is_some_and(|it| it.is_by_key);
        let mut parts = Reader::new("event", event.payload);
        while !parts.is_empty() {
            let upsert = Upsert::decode(&mut parts)?;
            context.is_copy = upsert.is_copy();
            let mut reader = Reader::new("version", upsert.bytes);
            let (mut key, mut of_input) = (reader.bytes()?, Vec::new());
            // Prefix the key with its input, because the topics of a union may have equal keys.
            if !is_by_key {
                of_input.push(split_source(event.position.partition).0 as u8);
                put_bytes(&mut of_input, key);
                key = &of_input;
            }
            let version = Version {
                key,
                position: event.position,
                content: match (upsert.has_row(), upsert.is_deletion()) {
                    (true, _) => Content::Row(reader.exact(reader.remaining())?),
                    (_, true) => Content::Deleted,
                    _ => Content::Excluded,
                },
                tie: &[],
                follows_gap: event.follows_gap,
                may_lack_earlier: upsert.follows_gap(),
                has_substitute_time: upsert.has_substitute_time(),
            };
            self.put(version, view, context);
        }
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        if !self.state.waiting.refill() {
            let (join, table, has_ties) = (&*self.join, &self.state.table, self.has_ties);
            let finder = Finder {
                join,
                table,
                has_ties,
            };
            if (self.replay.as_mut()).is_some_and(|it| it.fire(&finder, context)) {
                return true;
            }
            context.is_paused = !self.state.table.forget(context.clock.late_at);
            return context.is_paused;
        }
        let mut waiting = std::mem::take(&mut self.state.waiting.front);
        self.look_up_run(&mut waiting, context);
        self.state.waiting.front = waiting;
        true
    }

    fn note_unseen_rows(&mut self, time: i64) {
        self.lookups.iter_mut().for_each(|it| it.note_unseen(time));
    }

    fn held_bytes(&self) -> usize {
        self.state.waiting.held_bytes() + self.replay.as_ref().map_or(0, Replay::held_bytes)
    }

    fn log(&self) -> Option<&dyn AnyStore<Functions>> {
        Some(&self.replay.as_ref()?.logs)
    }

    fn states_mut(&mut self) -> [StateMut<'_>; 2] {
        let log = self.replay.as_mut().map(|it| StateMut::Store(&mut it.logs));
        [
            StateMut::Store(&mut self.state),
            log.unwrap_or(StateMut::None),
        ]
    }

    fn reads_values(&self) -> bool {
        false
    }

    fn firing(&self) -> Firing {
        Firing::Continuous
    }

    fn table(&mut self) -> Option<&mut Table<Functions>> {
        Some(&mut self.state.table)
    }

    state_in!(Store, state);
}
