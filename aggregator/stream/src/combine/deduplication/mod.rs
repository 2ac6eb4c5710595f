//! Drops the events that cannot win a deduplication, before they reach the internal topic.
//!
//! This is one pass over the events of a large flush, whichever thread or broker encoded them. An
//! event is dropped only if merge gets a strictly better one with the same key, in this batch or an
//! earlier one. Merge handles the rest: ties, out-of-order events, and rows whose expressions fail.
//!
//! The table of best rows is a cache, and may be cleared between any two flushes. While it has rows
//! of earlier flushes, batches carry a
//! [mark](streamgauge_aggregates::partial::Marks::duplicates_to).

mod rule;
#[cfg(test)]
mod tests;

use std::hash::BuildHasher;
use std::hint::black_box;

use foldhash::fast::RandomState;
use indexmap::IndexMap;
use indexmap::map::RawEntryApiV1;
use smallvec::SmallVec;
use streamgauge_aggregates::partial::{Event, Partial, PartialBatchBuilder, decode_partial};
use streamgauge_common::testing::Knob;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::tree::Tree;

use super::Combiner;
use rule::{Contenders, Rule};

/// Flushes smaller than this are sent without deduplication.
const FLUSH_BYTES_MIN: Knob<usize> = Knob {
    production: 16 << 10,
    test: 64,
};
/// The cache is freed if no flush has been deduplicated for this long.
const UNUSED_MS_MAX: u64 = 10_000;
const TABLE_BYTES_MAX: usize = 128 << 20;
/// The estimated memory per key, including spare capacity, but not a long key's heap bytes.
const KEY_BYTES: usize = 160;
/// The number of events examined at a time, limited as their rows and keys can be far larger.
const EXAMINED_EVENTS_MAX: Knob<usize> = Knob {
    production: 256,
    test: 7,
};
/// The number of events in a trial, over which the share of dropped events is measured.
const TRIAL_EVENTS: Knob<u64> = Knob {
    production: 256 << 10,
    test: 200,
};
/// If a trial drops too few events, deduplication pauses for the length of this many trials.
const REST_TRIALS: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct Deduplication {
    /// The cache of best rows for each input, or `None` if the input has no deduplication rule.
    tables: Vec<Option<Table>>,
    bytes_max: usize,
    bytes: usize,
    /// The number of events examined so far, which also gives their order of arrival.
    examined: u64,
    /// The numbers of events examined and dropped in the current trial.
    trial: (u64, u64),
    /// Deduplication is paused until the combiner's `rows_out` reaches this value.
    rests_to: u64,
    used_at_ms: i64,
    /// An upper bound on the event times dropped under rules that do not send a key's latest row.
    dropped_to: Option<i64>,
    /// The `duplicates_to` mark for the batches of this flush.
    pub mark: Option<i64>,
}

type Key = SmallVec<u8, 24>;

#[derive(Debug)]
struct Table {
    rule: Rule,
    keys: IndexMap<Key, Best, RandomState>,
    bytes: usize,
    /// The value of `bytes` after the keys of closed windows were last removed.
    swept_bytes: usize,
}

#[derive(Debug)]
struct Best {
    /// The lowest (best) [`rule::Contender::score`] of this key's rows.
    score: f64,
    /// The event time and the arrival number of the latest row.
    latest: (i64, u64),
}

/// An event that no earlier event has beaten. A later event in the same flush may still beat it.
struct Candidate<'a> {
    event: Event<'a>,
    /// The event's key index, score and arrival number; `None` if the event is always sent.
    contest: Option<(usize, f64, u64)>,
}

impl Combiner {
    /// Enables dropping events that cannot win a deduplication. The cache is limited to
    /// `bytes_max`, and to 128 MiB.
    pub fn deduplicate(&mut self, bytes_max: usize) {
        let state = &mut self.deduplication;
        state.bytes_max = bytes_max.min(TABLE_BYTES_MAX);
        if let Some(tree) = self.job.tree.as_ref().filter(|_| state.tables.is_empty()) {
            let stages = self.job.stages.as_deref();
            state.tables.extend(tree.scans.iter().map(|scan| {
                Some(Table {
                    rule: Rule::of(tree, stages, scan)?,
                    keys: IndexMap::default(),
                    bytes: 0,
                    swept_bytes: 0,
                })
            }));
        }
    }

    pub(super) fn drop_duplicates(&mut self, now_ms: i64) {
        let (is_sole, state) = (self.is_sole(), &mut self.deduplication);
        let has_rules = state.tables.iter().any(Option::is_some);
        let Some(tree) = self.job.tree.as_ref().filter(|_| has_rules) else {
            return;
        };
        // Deduplicate only if all offset ranges are this combiner's: merge rejects a marked batch
        // that follows another combiner's ranges.
        let mut offset_ranges = self.internals.iter().flat_map(|it| it.sent.values());
        let may_mark = is_sole && offset_ranges.all(|it| it.combiner_id == self.config.combiner_id);
        let is_resting = self.counters.rows_out < state.rests_to;
        if may_mark && !is_resting && self.encoded_bytes >= FLUSH_BYTES_MIN.get() {
            state.used_at_ms = now_ms;
            for internal in &mut self.internals {
                let dropped = state.filter(tree, &mut internal.builder);
                self.counters.rows_out = self.counters.rows_out.saturating_sub(dropped);
            }
        } else if !may_mark || now_ms.abs_diff(state.used_at_ms) > UNUSED_MS_MAX {
            state.clear();
        }
        state.end_flush(self.counters.rows_out, self.watermark);
    }
}

impl Deduplication {
    /// Removes the losing events from a batch, and returns their number.
    fn filter(&mut self, tree: &Tree, builder: &mut PartialBatchBuilder) -> u64 {
        let (records, before) = (builder.take_records(), self.examined);
        let (mut events, mut candidates) = (Vec::new(), Vec::new());
        let mut contenders = Contenders::default();
        for record in &records {
            events.clear();
            let has_events = matches!(decode_partial(record), Ok(Partial::Events(all))
                if all.iter().all(|event| event.map(|it| events.push(it)).is_ok()));
            if !has_events {
                builder.add_encoded(record.clone());
                continue;
            }
            let runs = events.chunk_by(|one, next| input_of(one) == input_of(next));
            for run in runs.flat_map(|it| it.chunks(EXAMINED_EVENTS_MAX.get())) {
                self.examine(tree, run, &mut contenders, &mut candidates);
            }
        }
        let mut dropped = self.examined - before;
        self.trial.0 += dropped;
        for Candidate { event, contest } in candidates {
            let table = input_of(&event).and_then(|at| self.tables.get(at)?.as_ref());
            if let Some((table, (key, score, arrival))) = table.zip(contest)
                && !table.needs(key, score, arrival)
            {
                table.note_dropped(key, &mut self.dropped_to);
                continue;
            }
            builder.add_delta_event(&event);
            dropped -= 1;
        }
        self.trial.1 += dropped;
        dropped
    }

    /// Updates the cache with events of one input, and appends those not yet beaten to
    /// `candidates`.
    fn examine<'a>(
        &mut self,
        tree: &Tree,
        events: &[Event<'a>],
        contenders: &mut Contenders,
        candidates: &mut Vec<Candidate<'a>>,
    ) {
        let first = self.examined;
        self.examined += events.len() as u64;
        let input = events.first().and_then(input_of);
        let Some(table) = input.and_then(|at| self.tables.get_mut(at)?.as_mut()) else {
            return candidates.extend(events.iter().map(unexamined));
        };
        table.rule.read(tree, events, first, contenders);
        let mut next = 0;
        for ((key, row), guess) in contenders.iter().zip(table.prefetch(contenders)) {
            let is_right = |at: &usize| table.keys.get_index(*at).is_some_and(|it| **it.0 == *key);
            let found = match guess.filter(is_right) {
                None if self.bytes < self.bytes_max => Some(table.insert(key, &mut self.bytes)),
                None => table.keys.get_index_of(key),
                found => found,
            };
            let (Some(key), at) = (found, (row.arrival - first) as usize) else {
                continue;
            };
            if next < at {
                candidates.extend(events[next..at].iter().map(unexamined));
            }
            next = at + 1;
            let best = &mut table.keys[key];
            best.score = best.score.min(row.score);
            best.latest = best.latest.max((row.time, row.arrival));
            match table.needs(key, row.score, row.arrival) {
                true => candidates.push(Candidate {
                    event: events[at],
                    contest: Some((key, row.score, row.arrival)),
                }),
                false => table.note_dropped(key, &mut self.dropped_to),
            }
        }
        candidates.extend(events[next..].iter().map(unexamined));
    }

    /// Sets this flush's mark, evicts cache entries, and pauses deduplication if it drops too
    /// little.
    fn end_flush(&mut self, rows_out: u64, watermark: i64) {
        let mut remembers = false;
        for table in self.tables.iter_mut().flatten() {
            remembers |= !table.rule.keeps_latest && table.bytes > 0;
            self.bytes -= table.bytes;
            table.sweep(watermark);
            self.bytes += table.bytes;
        }
        self.mark = remembers.then(|| self.dropped_to.unwrap_or(i64::MIN));
        let (examined, dropped) = self.trial;
        if examined >= TRIAL_EVENTS.get() {
            self.trial = (0, 0);
            // Use a lower threshold for a cache that outlives the flush, as it drops more once
            // warm.
            if dropped < examined / if remembers { 8 } else { 3 } {
                self.rests_to = rows_out + REST_TRIALS * TRIAL_EVENTS.get();
            }
        }
        if self.bytes >= self.bytes_max || rows_out < self.rests_to {
            self.clear();
        }
    }

    fn clear(&mut self) {
        self.bytes = 0;
        for table in self.tables.iter_mut().flatten() {
            (table.keys, table.bytes, table.swept_bytes) = Default::default();
        }
    }
}

impl Table {
    /// Removes the keys that later flushes cannot use.
    fn sweep(&mut self, watermark: i64) {
        if self.rule.keeps_latest {
            self.keys.clear();
        } else if self.rule.has_windows && self.bytes > 2 * self.swept_bytes {
            self.keys.retain(|_, best| best.latest.0 > watermark);
        } else {
            return;
        }
        self.bytes = self.keys.keys().map(bytes_of).sum();
        self.swept_bytes = self.bytes;
    }

    /// Returns the likely index of each key, and reads those entries into the processor's cache.
    /// Each loop follows one pointer, so that its cache misses overlap.
    fn prefetch(&self, contenders: &Contenders) -> Vec<Option<usize>> {
        let keys = &self.keys;
        let hashes = Vec::from_iter(contenders.iter().map(|it| keys.hasher().hash_one(it.0)));
        let guess = |hash: &u64| keys.raw_entry_v1().index_from_hash(*hash, |_| true);
        let guesses = Vec::from_iter(hashes.iter().map(guess));
        for (key, best) in guesses.iter().filter_map(|at| keys.get_index((*at)?)) {
            black_box((key.spilled(), best.score, best.latest.1));
        }
        guesses
    }

    /// Finds or adds a key, and returns its index. A new key's memory is added to `total_bytes`.
    fn insert(&mut self, key: &[u8], total_bytes: &mut usize) -> usize {
        let entry = self.keys.entry(SmallVec::from(key));
        let bytes = bytes_of(entry.key());
        let index = entry.index();
        entry.or_insert_with(|| {
            self.bytes += bytes;
            *total_bytes += bytes;
            Best {
                score: f64::INFINITY,
                latest: (i64::MIN, 0),
            }
        });
        index
    }

    #[inline]
    fn needs(&self, key: usize, score: f64, arrival: u64) -> bool {
        let best = &self.keys[key];
        score <= best.score || self.rule.keeps_latest && best.latest.1 == arrival
    }

    #[inline]
    fn note_dropped(&self, key: usize, dropped_to: &mut Option<i64>) {
        if !self.rule.keeps_latest {
            *dropped_to = Some(self.keys[key].latest.0).max(*dropped_to);
        }
    }
}

fn unexamined<'a>(event: &Event<'a>) -> Candidate<'a> {
    Candidate {
        event: *event,
        contest: None,
    }
}

fn bytes_of(key: &Key) -> usize {
    KEY_BYTES + usize::from(key.spilled()) * key.len()
}

/// The input that an event comes from. `None` for the event with a broadcast join's counts.
#[inline]
fn input_of(event: &Event<'_>) -> Option<usize> {
    let source = event.position.partition;
    (source >= 0).then(|| split_source(source).0)
}
