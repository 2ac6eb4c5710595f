//! Finds the rows of a window that cannot rank, because enough rows of their partition beat them.

use foldhash::fast::RandomState;
use indexmap::IndexMap;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::bounds::check_row;
use streamgauge_common::testing::Knob;
use streamgauge_logical_plan::logical::RankFunction;
use streamgauge_physical_plan::tree::{Loaded, Output};

use super::COMPUTED_BYTES_MAX;
use super::probe::{Fate, Probe, take_faults};
use crate::operators::rows::order::Ordered;

/// A partition is pruned if it has more rows than this multiple of the limit.
const PRUNED_RATIO_MIN: Knob<usize> = Knob {
    production: 2,
    test: 1,
};

/// The candidate rows of one partition, each identified by its index among the window's rows.
#[derive(Default)]
struct Contest {
    /// The index of the first row. It always passes, because the rank emits partitions in the order
    /// of their first rows.
    first: usize,
    entered: usize,
    /// The `kept` rows that were within the limit at the last cut, sorted, followed by newer rows.
    rows: Vec<(Ordered, usize)>,
    kept: usize,
    /// True if the kept rows fill all ranks up to the limit.
    is_full: bool,
}

/// Ranks the rows of a window within their partitions, and returns the `Fate` of each row.
pub(super) fn hold(probe: &Probe, rows: &[&[u8]], position: Position) -> Vec<Fate> {
    let mut contests = IndexMap::<Vec<u8>, Contest, RandomState>::default();
    let (mut key, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
    let small = PRUNED_RATIO_MIN.get() * probe.rank.limit;
    let mut enter = |at: usize, row: &Loaded<'_>| {
        partition_key(probe, row, position, [&mut key, &mut part])?;
        let known = match key.is_empty() {
            true => contests.first_mut().map(|it| it.1),
            false => contests.get_mut(&key),
        };
        let last = known.as_deref().and_then(Contest::last);
        if let Some(last) = last {
            // Compare the first sort key alone first: it needs no allocation, and usually decides.
            let first = Ordered::of_keys(&probe.rank.order_by[..1], false, position, row).ok()?;
            if last.keys.first() < first.keys.first() {
                return Some(());
            }
        }
        let ordered = ordered(probe, row, position).filter(|_| bytes <= COMPUTED_BYTES_MAX)?;
        if last.is_some_and(|last| probe.beats(last, &ordered)) {
            return Some(());
        }
        bytes += key.len() + ordered.bytes();
        let contest = match known {
            Some(contest) => contest,
            None => contests.entry(key.clone()).or_insert(Contest {
                first: at,
                ..Contest::default()
            }),
        };
        contest.entered += 1;
        contest.rows.push((ordered, at));
        if contest.rows.len() > small.max(2 * contest.kept) {
            contest.cut(probe);
        }
        Some(())
    };
    let mut fates = probe.run(rows, position, |at, row| {
        match (enter(at, row), take_faults(row)) {
            (Some(()), false) => Fate::Beaten,
            _ => Fate::Faulty,
        }
    });
    for contest in contests.values_mut() {
        let mut fate = Fate::Unopposed;
        if contest.entered > small {
            contest.cut(probe);
            fate = Fate::Contends;
        }
        let passing = contest.rows.iter().map(|it| it.1).chain([contest.first]);
        passing.for_each(|at| fates[at] = fate);
    }
    fates
}

/// True if a group's update may make room in the rank: unless its new row beats all that the old
/// one did.
pub(super) fn may_fall(probe: &Probe, old_and_new: [&[u8]; 2], position: Position) -> bool {
    let mut places = [None, None];
    let fates = probe.run(&old_and_new, position, |at, row| {
        let mut key = Vec::new();
        let has_key = partition_key(probe, row, position, [&mut key, &mut Vec::new()]);
        places[at] = has_key.and(ordered(probe, row, position)).zip(Some(key));
        Fate::Contends
    });
    match (places, probe.rank.function) {
        ([Some(old), Some(new)], _) if old.1 != new.1 => true,
        // Any change counts, because even a row that rises to a tie frees a dense rank.
        ([Some(old), Some(new)], RankFunction::DenseRank) => old.0.keys != new.0.keys,
        ([Some(old), Some(new)], _) => probe.beats(&old.0, &new.0),
        _ => fates.first() != Some(&Fate::Filtered),
    }
}

/// Overwrites `key` with the row's partition key. `part` is a scratch buffer.
#[inline]
fn partition_key(
    probe: &Probe,
    row: &Loaded<'_>,
    position: Position,
    [key, part]: [&mut Vec<u8>; 2],
) -> Option<()> {
    key.clear();
    for &at in &probe.parts {
        Output::encode_key(&probe.rank.partition_by[at..=at], row, position, part).ok()?;
        key.extend_from_slice(part);
        check_row(key.len()).ok()?;
    }
    Some(())
}

/// The row's sort key; `None` if evaluating the row fails.
fn ordered(probe: &Probe, row: &Loaded<'_>, position: Position) -> Option<Ordered> {
    let mut ordered = Ordered::of_keys(&probe.rank.order_by, false, position, row).ok()?;
    if probe.breaks_ties() {
        ordered.row = row.bytes.into();
    }
    (!take_faults(row)).then_some(ordered)
}

impl Probe {
    /// True for `ROW_NUMBER` over whole rows, which breaks ties by the rows' bytes because all rows
    /// of a window have the same position.
    fn breaks_ties(&self) -> bool {
        self.is_whole && self.rank.function == RankFunction::RowNumber
    }

    fn beats(&self, one: &Ordered, other: &Ordered) -> bool {
        one < other && (self.breaks_ties() || one.keys != other.keys)
    }
}

impl Contest {
    /// The last kept row, if all ranks are filled. Any row that it beats cannot rank.
    #[inline]
    fn last(&self) -> Option<&Ordered> {
        self.is_full.then(|| &self.rows[self.kept - 1].0)
    }

    /// Drops the rows past the limit.
    fn cut(&mut self, probe: &Probe) {
        self.rows.sort_by(|one, other| one.0.cmp(&other.0));
        let mut ties = self
            .rows
            .chunk_by(|one, next| !probe.beats(&one.0, &next.0));
        let (mut kept, mut places) = (0, 0);
        while places < probe.rank.limit
            && let Some(tie) = ties.next()
        {
            kept += tie.len();
            places = match probe.rank.function {
                RankFunction::DenseRank => places + 1,
                _ => kept,
            };
        }
        self.rows.truncate(kept);
        (self.kept, self.is_full) = (kept, places >= probe.rank.limit);
    }
}
