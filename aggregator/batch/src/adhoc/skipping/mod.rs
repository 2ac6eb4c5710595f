//! Data skipping: chooses the zones (offset ranges) of its topics that a query must read.
//!
//! A broker scans a partition on a query's first request, and keeps an `index` of zones with the
//! minimum and maximum of a field. From these bounds, the query's `demand` decides whether a zone
//! can match WHERE, and scores it: by the best rank that its rows could have in a top-N, or else by
//! its greatest timestamp. A pass reads the best-scoring matching zones, up to a byte budget.
//!
//! Most queries run one pass, up to their scan limit. A top-N begins with a small pass, and
//! restarts with a larger one until no unread zone can rank as high as its last row. Each pass is
//! an ordinary [`Run`] that reads forwards, so it returns the same rows as a scan. Only ties
//! between partitions may be broken differently.
//!
//! A query over upserts skips no zones. If WHERE selects `keys`, it reads only their records.

mod demand;
mod index;
mod keys;
mod zone_builder;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use streamgauge_formats::format::Format;
use streamgauge_logical_plan::expression::ranges::{Extent, Kind};
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;

use super::{AdHoc, Run, Settings};
use demand::{Demand, Score, format_text};
use index::ZONE_BYTES;
pub use index::{BoundsIndex, Zone};
pub use keys::KeyFilter;
pub use zone_builder::{IndexedField, ZoneBuilder};

/// An input up to this size is read in full, so that its warnings cover all of its records.
const SKIPPED_INPUT_BYTES_MIN: u64 = 4 * ZONE_BYTES;
const FIRST_PASS_BYTES: u64 = 2 * ZONE_BYTES;
const PASS_GROWTH: u64 = 4;
/// If a pass would read more than one in this many candidate bytes, it reads them all. The earlier
/// passes then add at most a sixth to the bytes read.
const LAST_PASS_DIVISOR: u64 = 8;

#[derive(Debug)]
pub struct Skipping {
    inputs: Vec<Input>,
    bytes_max: u64,
    pass_bytes: u64,
    /// The score of the last top-N row of the previous pass. Zones that score lower are not needed.
    cutoff: Score,
    /// The row count at which the query stops, if it emits rows before the end of its input.
    early_limit: Option<usize>,
    /// True if a row does not depend on which other records are read.
    is_stateless: bool,
    /// True if the pass omitted zones because of its byte budget, or because their bounds are
    /// unknown.
    is_cut: bool,
}

#[derive(Debug)]
struct Input {
    topic: String,
    demand: Demand,
    /// The greatest record timestamp that the query reads.
    last_ms: i64,
    partitions: BTreeMap<i32, Partition>,
    zones: Vec<Rated>,
    /// True once any zone has contained a time or a number in the indexed field.
    has_ordered_values: bool,
}

#[derive(Debug)]
struct Partition {
    /// The offsets that precede the indexed zones, as one zone with the bounds known so far.
    unindexed: Zone,
    indexed_bytes: u64,
    end_offset: i64,
    /// True if a search by timestamp has found a candidate among the unindexed offsets.
    has_candidate: bool,
}

#[derive(Debug)]
struct Rated {
    source: i32,
    offsets: Range<i64>,
    bytes: u64,
    max_timestamp: i64,
    /// The zone's score. `None` if none of its records can pass the filter.
    score: Option<Score>,
    has_bad_values: bool,
    is_chosen: bool,
}

/// A request to the leader of a source partition.
#[derive(Clone, Debug)]
pub enum Need {
    /// Fetch a [`BoundsIndex::page`], and pass it to [`Skipping::add_page`].
    Page {
        offsets: Range<i64>,
        bytes: u64,
        field: Option<IndexedField>,
    },
    /// Look up the first offset at or after this timestamp, and pass it to
    /// [`Skipping::add_offset`].
    Offset { time_ms: i64 },
}

/// Which records a pass reads and which it skips.
#[derive(Clone, Debug, Default)]
pub struct Choice {
    /// The offset ranges to skip, keyed by source id. They are sorted and never adjacent.
    pub skipped: BTreeMap<i32, Vec<Range<i64>>>,
    /// The size of the chosen zones.
    pub bytes: u64,
    /// True if the filter has ruled out records that a scan would report as unreadable.
    pub skips_bad_values: bool,
}

/// The first sort key of a finished top-N's last row, or `None` if it has fewer than N rows.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastKey(Option<Extent>);

impl LastKey {
    pub fn of(run: &Run) -> LastKey {
        LastKey(run.last_key().map(|key| Extent::of(&key)))
    }
}

/// Whether the rows of a pass are the query's complete result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Complete,
    /// Discard the rows, and run another pass.
    Again,
    /// The scan limit left records unread, but none with a timestamp in this (possibly empty)
    /// range.
    Limited(Range<i64>),
}

impl Skipping {
    /// Plans skipping for a bounded query. `None` if it must read all records anyway. `has_schemas`
    /// is true if the brokers resolve schema ids in the same way as the query.
    pub fn new(
        query: &AdHoc,
        plan: &Plan,
        settings: &Settings,
        limits: (usize, u64),
        has_schemas: bool,
    ) -> Option<Skipping> {
        Skipping::until(None, query, plan, settings, limits, has_schemas)
    }

    /// Like [`Skipping::new`], for a query that leaves out the timestamps from `end_ms` on.
    pub fn until(
        end_ms: Option<i64>,
        query: &AdHoc,
        plan: &Plan,
        settings: &Settings,
        (rows_max, bytes_max): (usize, u64),
        has_schemas: bool,
    ) -> Option<Skipping> {
        let limit = query.0.limit.unwrap_or(usize::MAX).min(rows_max);
        let order = query.0.order.first().filter(|_| limit < usize::MAX);
        let inputs = (0..).zip(plan.inputs()).map(|(number, (source, _))| {
            let written = settings.formats.iter().find(|it| it.0 == source.topic);
            let format = format_text(&source.format, written.map(|it| &*it.1)).filter(|_| {
                has_schemas || !matches!(source.format, Format::Avro | Format::Protobuf)
            });
            let demand = Demand::of(plan, number, order, format).unwrap_or_default();
            Input {
                topic: source.topic.clone(),
                demand: end_ms.into_iter().fold(demand, Demand::until),
                last_ms: end_ms.map_or(i64::MAX, |it| it.saturating_sub(1)),
                partitions: BTreeMap::new(),
                zones: Vec::new(),
                has_ordered_values: false,
            }
        });
        let inputs = Vec::from_iter(inputs);
        let appends = plan.writes_records() && !plan.writes_upserts() && plan.latest.is_none();
        let may_end_early = appends && order.is_none() && limit < usize::MAX;
        let is_stateless = plan.tree.as_ref().is_some_and(|it| it.is_stateless());
        let can_skip = bytes_max < u64::MAX || inputs.iter().any(|it| it.demand.can_skip());
        // OFFSET in an unsorted query counts from the oldest record, so such a query skips nothing.
        let is_page = may_end_early && query.0.offset > 0 && bytes_max < u64::MAX;
        (can_skip && limit > 0 && !is_page).then_some(Skipping {
            inputs,
            bytes_max,
            pass_bytes: FIRST_PASS_BYTES,
            cutoff: Score::MIN,
            early_limit: may_end_early.then_some(limit),
            is_stateless,
            is_cut: false,
        })
    }

    /// The row count at which the query stops, if the first records may answer it without an index.
    pub fn early_limit(&self) -> Option<usize> {
        self.early_limit
    }

    /// True if WHERE or ORDER BY can rule out zones. Otherwise only the scan limit skips records.
    pub fn has_demand(&self) -> bool {
        self.inputs.iter().any(|it| it.demand.can_skip())
    }

    /// True if the pass skips records that could produce rows.
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Registers a source partition, with the range of its offsets that may be skipped.
    pub fn add_source(&mut self, source: i32, offsets: Range<i64>) {
        if let Some(input) = self.inputs.get_mut(split_source(source).0) {
            input.partitions.insert(source, Partition::new(offsets));
        }
    }

    /// The requests that must precede the next pass, each with its source id. Call this again after
    /// adding the responses, until it returns none.
    pub fn needs(&mut self) -> Vec<(i32, Need)> {
        for input in &mut self.inputs {
            input.drop_useless_field();
            if self.bytes_max == u64::MAX && !input.demand.can_skip() {
                input.partitions.clear();
            }
        }
        let (bytes, cutoff) = (self.budget(), self.cutoff);
        let inputs = self.inputs.iter_mut();
        inputs.flat_map(|it| it.needs(bytes, cutoff)).collect()
    }

    /// Adds a page of the zone index. Returns false if it is not contiguous with the known zones.
    pub fn add_page(&mut self, source: i32, page: Vec<Zone>) -> bool {
        let input = self.inputs.get_mut(split_source(source).0);
        input.is_some_and(|input| page.into_iter().all(|it| input.add(source, it).is_some()))
    }

    pub fn add_offset(&mut self, source: i32, time_ms: i64, offset: i64) {
        let input = self.inputs.get_mut(split_source(source).0);
        match input.and_then(|it| it.partitions.get_mut(&source)) {
            Some(it) if offset < it.unindexed.offsets.end => it.has_candidate = true,
            Some(it) => it.unindexed.max_timestamp = time_ms.saturating_sub(1),
            None => {}
        }
    }

    /// The bytes that the next pass may read.
    fn budget(&self) -> u64 {
        match self.inputs.iter().any(|it| it.demand.has_order()) {
            true => self.pass_bytes.min(self.bytes_max),
            false => self.bytes_max,
        }
    }

    /// The byte budget of each topic. Topics get equal shares, and an unused share is
    /// redistributed, so a large topic does not crowd out the small one that it is joined with.
    fn share(&self) -> u64 {
        let mut sizes = BTreeMap::<&str, u64>::new();
        for input in &self.inputs {
            let size = sizes.entry(&input.topic).or_default();
            *size = input.candidate_bytes(self.cutoff).max(*size);
        }
        let (mut sizes, mut left) = (Vec::from_iter(sizes.into_values()), self.budget());
        sizes.sort_by_key(|it| Reverse(*it));
        while let [_, .., smallest] = sizes[..]
            && smallest <= left / sizes.len() as u64
        {
            left -= smallest;
            sizes.pop();
        }
        left / sizes.len().max(1) as u64
    }

    /// Chooses the zones of the next pass. The offsets of unanswered [needs](Self::needs) are
    /// skipped.
    pub fn choose(&mut self) -> Choice {
        self.is_cut = !self.needs().is_empty();
        let (share, mut choice) = (self.share(), Choice::default());
        for input in &mut self.inputs {
            self.is_cut |= input.choose(share, self.cutoff).is_some();
            let unread = input.zones.iter().filter(|it| !it.is_chosen);
            let is_bad = |it: &Rated| it.score.is_none() && it.has_bad_values;
            choice.skips_bad_values |= unread.clone().any(is_bad);
            let unread = unread.map(|it| (it.source, &it.offsets));
            let unindexed = input.unindexed().map(|it| (it.0, &it.1.unindexed.offsets));
            for (source, offsets) in unread.chain(unindexed) {
                let skipped = choice.skipped.entry(source).or_default();
                skipped.push(offsets.clone());
            }
        }
        for skipped in choice.skipped.values_mut() {
            skipped.sort_by_key(|it| it.start);
            skipped.dedup_by(|next, kept| {
                let touches = kept.end == next.start;
                kept.end = if touches { next.end } else { kept.end };
                touches
            });
        }
        choice.bytes = total(self.zones().filter(|it| it.is_chosen));
        choice
    }

    /// Ends a pass that found `rows` rows, and decides whether another pass is needed.
    pub fn conclude(&mut self, rows: usize, last: LastKey) -> Verdict {
        let mut inputs = self.inputs.iter();
        let cutoff = inputs.find_map(|it| it.demand.least_score(last.0?));
        self.cutoff = cutoff.unwrap_or(Score::MIN);
        let has_ended_early = self.early_limit.is_some_and(|it| rows >= it);
        let covered = self.covered();
        let Some(period) = covered.filter(|_| !(has_ended_early && self.is_stateless)) else {
            return Verdict::Complete;
        };
        if self.is_cut && self.budget() == self.bytes_max {
            return Verdict::Limited(match has_ended_early {
                true => period.start..period.start,
                false => period,
            });
        }
        let read = total(self.zones().filter(|it| it.is_chosen));
        self.pass_bytes = self.pass_bytes.max(read).saturating_mul(PASS_GROWTH);
        let all = self.inputs.iter().map(|it| it.estimated_bytes(self.cutoff));
        if self.pass_bytes > all.max().unwrap_or(0).min(self.bytes_max) / LAST_PASS_DIVISOR {
            self.pass_bytes = u64::MAX;
        }
        Verdict::Again
    }

    /// The (possibly empty) timestamp range in which no unread record could change the rows of the
    /// pass. `None` if no unread record could change them at all. Call after
    /// [`Skipping::conclude`].
    pub fn covered(&self) -> Option<Range<i64>> {
        let missed = self.inputs.iter().flat_map(|it| it.missed(self.cutoff));
        let newest_ms = self.zones().map(|it| it.max_timestamp).max();
        Some(missed.max()?.saturating_add(1)..newest_ms.unwrap_or(i64::MIN).saturating_add(1))
    }

    fn zones(&self) -> impl Iterator<Item = &Rated> {
        self.inputs.iter().flat_map(|it| &it.zones)
    }
}

fn total<'r>(zones: impl Iterator<Item = &'r Rated>) -> u64 {
    zones.map(|it| it.bytes).fold(0, u64::saturating_add)
}

impl Partition {
    fn new(offsets: Range<i64>) -> Partition {
        Partition {
            end_offset: offsets.end,
            unindexed: Zone {
                max_timestamp: i64::MAX,
                values: vec![Kind::Unknown.into()],
                ..Zone::empty(offsets)
            },
            indexed_bytes: 0,
            has_candidate: false,
        }
    }
}

impl Input {
    fn add(&mut self, source: i32, mut zone: Zone) -> Option<()> {
        let partition = self.partitions.get_mut(&source)?;
        let rest = &mut partition.unindexed.offsets;
        if rest.is_empty() || !zone.offsets.contains(&(rest.end - 1)) {
            return None;
        }
        zone.offsets = zone.offsets.start.max(rest.start)..rest.end;
        rest.end = zone.offsets.start;
        partition.indexed_bytes = partition.indexed_bytes.saturating_add(zone.bytes);
        partition.has_candidate = false;
        zone.max_timestamp = zone.max_timestamp.min(self.last_ms);
        let mut values = zone.values.iter();
        self.has_ordered_values |= values.clone().any(|it| it.ends().is_some());
        let may_match = zone.bytes > 0 && self.demand.may_match(&zone);
        self.zones.push(Rated {
            source,
            score: may_match.then(|| self.demand.score(&zone)),
            has_bad_values: values.any(|it| matches!(it.kind, Kind::Invalid | Kind::Unreadable)),
            bytes: zone.bytes,
            max_timestamp: zone.max_timestamp,
            offsets: zone.offsets,
            is_chosen: false,
        });
        Some(())
    }

    /// Stops using the indexed field if its newest zones hold no times or numbers, and may match.
    fn drop_useless_field(&mut self) {
        let has_candidates = self.zones.iter().any(|it| it.score.is_some());
        if self.demand.field.is_none() || self.has_ordered_values || !has_candidates {
            return;
        }
        (self.demand, self.zones) = Default::default();
        for it in self.partitions.values_mut() {
            *it = Partition::new(it.unindexed.offsets.start..it.end_offset);
        }
    }

    fn unindexed(&self) -> impl Iterator<Item = (i32, &Partition)> {
        let all = self.partitions.iter().map(|(source, it)| (*source, it));
        all.filter(|(_, it)| !it.unindexed.offsets.is_empty())
    }

    /// Marks the best zones as chosen, up to `bytes`. Returns the best score that did not fit.
    fn choose(&mut self, bytes: u64, cutoff: Score) -> Option<Score> {
        let is_small = total(self.zones.iter()) <= SKIPPED_INPUT_BYTES_MIN;
        let rank = |it: &Rated| Reverse((it.score, it.max_timestamp, it.offsets.start));
        self.zones.sort_by_key(rank);
        let mut taken: u64 = 0;
        for it in &mut self.zones {
            // Read one zone even if there is no candidate, so that warnings can show its values.
            it.is_chosen = is_small || taken == 0 || it.score >= Some(cutoff) && taken < bytes;
            taken = taken.saturating_add(it.bytes);
        }
        let unread = self.zones.iter().find(|it| !it.is_chosen)?;
        unread.score.filter(|it| *it >= cutoff)
    }

    fn needs(&mut self, bytes: u64, cutoff: Score) -> Vec<(i32, Need)> {
        let unreached = self.choose(bytes, cutoff);
        let least = unreached.map_or(cutoff, |it| it.saturating_add(1));
        let is_newest_first = self.demand.is_newest_first();
        let time_ms = i64::try_from(least).ok();
        let time_ms = time_ms.filter(|it| is_newest_first && *it > 0);
        let field = self.demand.field.as_ref().map(|it| &it.1);
        let share = bytes / 4 / self.partitions.len().max(1) as u64;
        let need = |partition: &Partition| match time_ms {
            Some(time_ms) if !partition.has_candidate => Need::Offset { time_ms },
            _ => Need::Page {
                offsets: partition.unindexed.offsets.clone(),
                bytes: ZONE_BYTES.max(match field {
                    Some(_) if partition.indexed_bytes == 0 => 0,
                    Some(_) if !is_newest_first => u64::MAX,
                    _ if cutoff > Score::MIN => partition.indexed_bytes,
                    _ => share.max(partition.indexed_bytes / 2),
                }),
                field: field.cloned(),
            },
        };
        let open = (self.unindexed()).filter(|(_, it)| self.demand.score(&it.unindexed) >= least);
        open.map(|(source, it)| (source, need(it))).collect()
    }

    fn candidate_bytes(&self, cutoff: Score) -> u64 {
        total(self.zones.iter().filter(|it| it.score >= Some(cutoff)))
    }

    /// `candidate_bytes` plus an estimate for the unindexed offsets, from the average record size.
    fn estimated_bytes(&self, cutoff: Score) -> u64 {
        let unindexed = self.unindexed().map(|(_, it)| {
            let Range { start, end } = it.unindexed.offsets;
            let indexed = it.end_offset.abs_diff(end).max(1);
            end.abs_diff(start).saturating_mul(it.indexed_bytes) / indexed
        });
        unindexed.fold(self.candidate_bytes(cutoff), u64::saturating_add)
    }

    /// The greatest timestamp of each unread zone that could change the rows.
    fn missed(&self, cutoff: Score) -> impl Iterator<Item = i64> {
        let unread = self.zones.iter().filter(|it| !it.is_chosen);
        let unread = unread.map(|it| (it.score, it.max_timestamp));
        let unindexed = self.unindexed().map(|(_, it)| &it.unindexed);
        let unindexed = unindexed.map(|it| (Some(self.demand.score(it)), it.max_timestamp));
        let all = unread.chain(unindexed);
        all.filter_map(move |(score, time)| (score >= Some(cutoff)).then_some(time))
    }
}

#[cfg(test)]
mod tests;
