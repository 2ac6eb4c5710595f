//! Pattern matching. Rows wait for the watermark, and are then matched in event-time order.
//!
//! The operator always handles the earliest time next, and a row before a partial match that times
//! out at the same time. So it decides that a row is absent only after processing all rows up to
//! then.
//!
//! Each snapshot item begins with a byte that identifies its owner: [`ROWS`], [`SEARCHES`] or
//! [`HEAD`].

pub(crate) mod search;
pub(crate) mod tuples;

use std::sync::Arc;

use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_common::testing::Knob;
use streamgauge_logical_plan::logical::Firing;
use streamgauge_physical_plan::events::pattern::Pattern;
use streamgauge_physical_plan::events::{split_source, write_object};
use streamgauge_physical_plan::tree::{Loaded, Match, Node};

use super::context::Context;
use super::executor::{Executor, STEP_PAIRS, State, StateMut};
use super::replay::{KeyedSequence, Sequence};
use super::rows::changes::{Changes, Head};
use super::rows::order::by_exact_time;
use super::rows::packed_rows::Row;
use crate::operators::pattern::search::{Matches, Search, Setting};
use crate::operators::pattern::tuples::Waiting;
use crate::state::queue::Queue;
use crate::state::size::{Extent, StateSize};
use crate::state::store::{AnyStore, Backing, Cache, Cached, Cell, Functions, Store, put_items};

const ROWS: u8 = 0;
const SEARCHES: u8 = 1;
/// A snapshot item that earlier releases wrote, and that is not needed.
const HEAD: u8 = 255;

/// Rows leave the queue in batches of about this many bytes.
const RUN_BYTES: Knob<usize> = Knob {
    production: 16 << 10,
    test: 200,
};
/// A step ends once the partial matches have grown by this much.
const STEP_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct MatchExecutor {
    pattern: Arc<Pattern>,
    setting: Setting,
    rows: Queue<Waiting>,
    searches: Store<Search>,
    /// The next rows that are due, and the matches to emit. Empty between two reports.
    released: Changes,
    matches: Matches,
    /// True while expiry is paused.
    is_expiring: bool,
    /// The latest deadline that has ended a match of any key. It is used only for a warning, and is
    /// not in snapshots.
    ended_to: Option<i64>,
    /// A reusable buffer for a key.
    key: String,
}

impl MatchExecutor {
    pub fn new(found: &Match) -> MatchExecutor {
        MatchExecutor {
            pattern: Arc::clone(&found.pattern),
            setting: Setting {
                pattern: Some(Arc::clone(&found.pattern)),
                ..Setting::default()
            },
            rows: Queue::default(),
            searches: Store::default(),
            released: Changes::default(),
            matches: Matches::default(),
            is_expiring: false,
            ended_to: None,
            key: String::new(),
        }
    }

    /// Feeds the released rows to the pattern, until there is a match to emit or a partial match
    /// times out. Returns false if one times out before the first row.
    fn offer_run(&mut self, context: &mut Context<'_>) -> bool {
        let (mut row, mut offered, mut taken) = (context.loaded(), 0, 0);
        for (head, bytes) in self.released.iter() {
            if self.searches.deadline().is_some_and(|it| it < head.time()) {
                break;
            }
            let state_bytes = self.searches.size().bytes;
            row.load(&context.node.slots[0], bytes);
            self.key.clear();
            let key = write_object(&self.pattern.by, &row.row, |at| row.text(at), &mut self.key);
            let (key_bytes, event) = (self.key.as_bytes(), (&row.row, head.position));
            let outcome = key.and_then(|()| {
                (self.searches).add(&self.setting, key_bytes, event, &mut self.matches)
            });
            // With many partial matches, the pattern may need several calls for one row.
            let is_taken = outcome.unwrap_or_else(|reason| {
                let record = context.record(head, &row);
                context.reporter.unreadable(reason, record);
                true
            });
            if is_taken && Some(head.time()) <= self.ended_to {
                context.reporter.dropped(head.time(), 1);
            }
            (offered, taken) = (offered + 1, taken + usize::from(is_taken));
            let grown_bytes = self.searches.size().bytes.saturating_sub(state_bytes);
            context.pairs_tried += 1 + grown_bytes / (STEP_BYTES / STEP_PAIRS);
            if !is_taken || !self.matches.is_empty() || context.is_full() {
                break;
            }
        }
        context.count_bad_values(&row);
        drop(row);
        self.released.discard(taken);
        offered > 0
    }

    /// Drops the partial matches that have timed out; none yields a match. True if some remain to
    /// drop.
    fn expire(&mut self, context: &mut Context<'_>) -> bool {
        let end = |key: &[u8], it: &mut Search| it.end_first(&self.setting, key, &mut self.matches);
        self.is_expiring = !self.searches.expire_some(context.clock.late_at, end);
        if let Some(observed) = context.reporter.observed() {
            observed.bad_values += self.pattern.bad_values.take();
        }
        context.is_paused = self.is_expiring;
        self.is_expiring
    }

    fn stores(&self) -> [&dyn AnyStore<Setting>; 2] {
        [&self.rows, &self.searches]
    }
}

impl Executor for MatchExecutor {
    /// Queues the row without a lateness check, because the scan has found it on time.
    fn enqueue(&mut self, head: Head, row: &[u8]) -> bool {
        self.rows.push_plain(head.position, row);
        true
    }

    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let mut position = head.position;
        if head.time() <= context.clock.closed_at {
            let mut whole = context.loaded();
            whole.load(&context.node.slots[0], row.bytes);
            if context.is_late(head, &whole) {
                return Ok(());
            }
        }
        if context.has_legacy_planner {
            (_, position.partition) = split_source(position.partition);
        }
        self.rows.push_plain(position, row.bytes);
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        if self.is_expiring {
            return self.expire(context);
        }
        if self.matches.write_next(&self.setting, context) {
            return true;
        }
        let is_due = |time: Option<i64>| time.is_some_and(|it| it <= context.clock.over_at);
        if self.released.is_empty() {
            while is_due(self.rows.deadline()) && self.released.bytes() < RUN_BYTES.get() {
                let take =
                    |position, row: &[u8]| self.released.push(Head::insert(position), &[row]);
                by_exact_time(context.node, |it| self.rows.pop_rows(it), take);
            }
        }
        let is_due = is_due(self.searches.deadline());
        if !self.released.is_empty() && self.offer_run(context) {
            return true;
        }
        if !is_due {
            return self.expire(context);
        }
        self.ended_to = self.ended_to.max(self.searches.deadline());
        (self.searches).fire(|key, it| it.end_first(&self.setting, key, &mut self.matches));
        true
    }

    fn reads_values(&self) -> bool {
        false
    }

    fn state(&self) -> State<'_> {
        State::Store(self)
    }

    fn state_mut(&mut self) -> StateMut<'_> {
        StateMut::Store(self)
    }
}

/// Pattern matching as an operator for [`super::replay`].
#[derive(Debug)]
pub(super) struct Sequences {
    pattern: Arc<Pattern>,
    setting: Setting,
}

impl Sequences {
    pub fn new(found: &Match) -> Sequences {
        let MatchExecutor {
            pattern, setting, ..
        } = MatchExecutor::new(found);
        Sequences { pattern, setting }
    }

    fn emit(&self, key: &[u8], mut matches: Matches, context: &mut Context<'_>) {
        for found in matches.drain() {
            if let Some(written) = search::write(&self.pattern, key, &found, context.reporter) {
                context.put_match(found.last_event(), Some(&found.first_event()), &written);
            }
        }
        let bad_values = self.pattern.bad_values.take();
        if let Some(observed) = context.reporter.observed() {
            observed.bad_values += bad_values;
        }
    }
}

impl Sequence for Sequences {
    type State = Search;

    fn decoding<'s>(&'s self, _: &'s Node) -> &'s Setting {
        &self.setting
    }

    fn kept_ms(&self) -> Option<i64> {
        self.pattern.within_ms
    }

    fn add(&self, search: &mut Search, key: &[u8], rows: &[Row<'_>], context: &mut Context<'_>) {
        let mut matches = Matches::default();
        context.each_row(rows, |position, row, _| {
            search.number_from(position.event_time);
            while !search.add(&self.setting, key, (&row.row, position), &mut matches)? {}
            Ok(())
        });
        self.emit(key, matches, context);
    }

    fn deadline(&self, search: &Search) -> Option<i64> {
        search.timers()?.deadline
    }

    fn fire(&self, search: &mut Search, key: &[u8], context: &mut Context<'_>) {
        let mut matches = Matches::default();
        search.end_first(&self.setting, key, &mut matches);
        self.emit(key, matches, context);
    }
}

impl KeyedSequence for Sequences {
    fn key(&self, _: Head, row: &Loaded<'_>, key: &mut Vec<u8>) -> Result<(), String> {
        key.clear();
        let mut json = String::from_utf8(std::mem::take(key)).unwrap_or_default();
        write_object(&self.pattern.by, &row.row, |slot| row.text(slot), &mut json)?;
        *key = json.into_bytes();
        Ok(())
    }

    fn firing(&self) -> Firing {
        Firing::PerWindow
    }
}

impl AnyStore<Functions> for MatchExecutor {
    fn deadline(&self) -> Option<i64> {
        self.stores().iter().filter_map(|it| it.deadline()).min()
    }

    fn expiry(&self) -> Option<i64> {
        self.searches.expiry()
    }

    fn size(&self) -> StateSize {
        let [rows, searches] = self.stores().map(|it| it.size());
        StateSize {
            windows: 0,
            groups: rows.groups + searches.groups,
            bytes: rows.bytes + searches.bytes + self.released.bytes(),
        }
    }

    fn reserved_bytes(&self) -> usize {
        self.stores().iter().map(|it| it.reserved_bytes()).sum()
    }

    fn knows_changes(&self) -> bool {
        self.stores().iter().all(|it| it.knows_changes())
    }

    fn early_bytes(&self) -> usize {
        self.stores().iter().map(|it| it.early_bytes()).sum()
    }

    fn begin_save(&mut self, extent: Extent) {
        self.rows.begin_save(extent);
        self.searches.begin_save(extent);
    }

    fn save(&mut self) -> Option<Vec<u8>> {
        let (owner, items) = match self.rows.save() {
            Some(items) => (ROWS, items),
            None => (SEARCHES, self.searches.save()?),
        };
        let mut owned = Vec::new();
        put_items(&mut owned, owner, &items);
        Some(owned)
    }

    fn restore(&mut self, _: &Functions, item: &[u8]) -> Result<(), CodecError> {
        let mut reader = Reader::new("snapshot of a pattern", item);
        let (owner, item) = (reader.byte()?, reader.exact(reader.remaining())?);
        match owner {
            ROWS => self.rows.restore(&self.setting, item),
            SEARCHES => self.searches.restore(&self.setting, item),
            HEAD => Ok(()),
            other => Err(reader.unknown(other.into())),
        }
    }

    fn finish_restore(&mut self) {
        self.rows.finish_restore();
        self.searches.finish_restore();
    }

    fn attach(&mut self, _: &Functions, backing: &Backing) {
        self.rows.attach(&self.setting, &backing.child(ROWS));
        (self.searches).attach(&self.setting, &backing.child(SEARCHES));
    }

    fn cached(&self) -> Cached {
        self.rows.cached() + self.searches.cached()
    }

    fn caches(&mut self, visit: &mut dyn FnMut(&mut dyn Cache)) {
        self.rows.caches(visit);
        self.searches.caches(visit);
    }
}
