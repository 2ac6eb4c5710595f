//! Evaluates the filters and projections between windows and a top-N ahead of time, without
//! counting or reporting anything.

use std::collections::BTreeSet;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::bounds::check_row;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;
use streamgauge_physical_plan::tree::{Calc, Kind, Loaded, Output, Rank, Tree};

use super::COMPUTED_BYTES_MAX;

/// The predicted outcome for a window's row on its way to the rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Filtered,
    Beaten,
    Contends,
    /// The row is too large to be pruned, or its partition too small.
    Unopposed,
    /// A value could not be computed. The row passes, so that its node reports the failure.
    Faulty,
}

impl Fate {
    pub fn passes(self) -> bool {
        !matches!(self, Fate::Filtered | Fate::Beaten)
    }
}

#[derive(Debug)]
pub(super) struct Probe {
    pub rank: Arc<Rank>,
    /// The indexes of the parts of the rank's partition key that are computed.
    pub parts: Vec<usize>,
    /// True if the rows reach the rank with all their columns, and not only its keys.
    pub is_whole: bool,
    /// The filters and projections from the windows up, each with the indexes of the outputs to
    /// compute.
    steps: Vec<(Input, Arc<Calc>, Vec<usize>)>,
    of_rank: Input,
}

/// The columns that a node reads.
#[derive(Debug)]
struct Input {
    /// Sorted pairs of a column's index in the incoming rows and its slot.
    columns: Vec<(usize, usize)>,
    slots: usize,
}

impl Probe {
    /// A probe that computes whole rows. `calcs` are the nodes below `top`, from the windows up.
    /// `None` unless `top` is a top-N that emits once for each report.
    pub fn of_rows(tree: &Tree, calcs: &[usize], top: usize) -> Option<Probe> {
        let Kind::Rank(rank) = &tree.nodes[top].kind else {
            return None;
        };
        let whole = |at: usize| Input {
            columns: Vec::from_iter(tree.nodes[at].slots[0].iter().copied().enumerate()),
            slots: tree.nodes[at].names.len(),
        };
        let steps = calcs.iter().map(|at| match &tree.nodes[*at].kind {
            Kind::Calc(it) if it.time.is_empty() => {
                Some((whole(*at), Arc::clone(it), (0..it.outputs.len()).collect()))
            }
            _ => None,
        });
        let is_top_n = rank.limit > 0 && !rank.order_by.is_empty() && !rank.emits_each_change;
        is_top_n.then_some(Probe {
            rank: Arc::clone(rank),
            parts: (0..rank.partition_by.len()).collect(),
            is_whole: true,
            steps: steps.collect::<Option<_>>()?,
            of_rank: whole(top),
        })
    }

    /// Like [`Probe::of_rows`], for only the keys that differ among the rows of a window.
    /// Projections that merely move these columns are skipped.
    pub fn of_keys(tree: &Tree, calcs: &[usize], top: usize) -> Option<Probe> {
        let mut probe = Probe::of_rows(tree, calcs, top)?;
        let (rank, below) = (Arc::clone(&probe.rank), std::mem::take(&mut probe.steps));
        probe.is_whole = false;
        probe.parts.retain(|part| {
            let own = probe.of_rank.columns_of([&rank.partition_by[*part]]);
            let read = below.iter().rfold(own, |read, (input, calc, _)| {
                input.columns_of(read.iter().map(|at| &calc.outputs[*at]))
            });
            read.iter().any(|column| *column >= WINDOW_COLUMNS.len())
        });
        let parts = probe.parts.iter().map(|part| &rank.partition_by[*part]);
        let read = slots_of(parts.chain(rank.order_by.iter().map(|key| &key.value)));
        probe.of_rank.columns.retain(|it| read.contains(&it.1));
        for (mut input, calc, _) in below.into_iter().rev() {
            let above = (probe.steps.first_mut()).map_or(&mut probe.of_rank, |it| &mut it.0);
            let moved = above
                .columns
                .iter()
                .map(|&(at, slot)| match calc.outputs[at] {
                    Output::Column(from) => {
                        Some((input.columns.iter().find(|it| it.1 == from)?.0, slot))
                    }
                    _ => None,
                });
            if let (Some(moved), true) = (moved.collect(), calc.filter.is_empty()) {
                above.columns = moved;
                above.columns.sort_unstable();
                continue;
            }
            let renumbered = above.columns.iter_mut().enumerate();
            let outputs =
                Vec::from_iter(renumbered.map(|(at, it)| std::mem::replace(&mut it.0, at)));
            let mut read = slots_of(outputs.iter().map(|at| &calc.outputs[*at]));
            read.extend(calc.filter.0.iter().flat_map(|it| it.slots()));
            input.columns.retain(|it| read.contains(&it.1));
            probe.steps.insert(0, (input, calc, outputs));
        }
        Some(probe)
    }

    /// True if the probe reads this column of the windows' rows.
    pub fn reads(&self, column: usize) -> bool {
        let first = self.steps.first().map_or(&self.of_rank, |it| &it.0);
        first.columns.iter().any(|it| it.0 == column)
    }

    /// Returns the fate of each row. For a row that reaches the rank, `arrive` decides it, given
    /// the row's index in `rows`.
    pub fn run(
        &self,
        rows: &[&[u8]],
        position: Position,
        mut arrive: impl FnMut(usize, &Loaded<'_>) -> Fate,
    ) -> Vec<Fate> {
        let (mut fates, mut text) = (vec![Fate::Filtered; rows.len()], String::new());
        let mut computed = None;
        for (input, calc, outputs) in &self.steps {
            let mut next = Computed::default();
            input.for_each(rows, computed.as_ref(), |at, row| {
                let start = next.bytes.len();
                let is_kept = calc.filter.hold(&row.row, "where").and_then(|is_kept| {
                    for output in outputs.iter().filter(|_| is_kept) {
                        calc.outputs[*output].write(row, position, &mut text, &mut next.bytes)?;
                        check_row(next.bytes.len() - start)?;
                    }
                    Ok(is_kept)
                });
                if take_faults(row) || is_kept.is_err() || start > COMPUTED_BYTES_MAX {
                    fates[at] = Fate::Faulty;
                    next.bytes.truncate(start);
                } else if is_kept == Ok(true) {
                    next.rows.push((at, start..next.bytes.len()));
                }
            });
            computed = Some(next);
        }
        (self.of_rank).for_each(rows, computed.as_ref(), |at, row| {
            fates[at] = arrive(at, row)
        });
        fates
    }
}

/// The output rows of a step, each with the index of the window's row that it came from.
#[derive(Default)]
struct Computed {
    rows: Vec<(usize, std::ops::Range<usize>)>,
    bytes: Vec<u8>,
}

impl Input {
    /// The indexes of the input columns that `outputs` read.
    fn columns_of<'o>(&self, outputs: impl IntoIterator<Item = &'o Output>) -> Vec<usize> {
        let read = slots_of(outputs);
        let columns = self.columns.iter().filter(|it| read.contains(&it.1));
        columns.map(|it| it.0).collect()
    }

    /// Visits the previous step's rows in `computed`, or the windows' `rows` if that is `None`.
    fn for_each(
        &self,
        rows: &[&[u8]],
        computed: Option<&Computed>,
        mut visit: impl FnMut(usize, &Loaded<'_>),
    ) {
        let mut row = Loaded::new(self.slots, false);
        (row.row.errors_are_null, row.has_current_planner) = (true, true);
        let nth = |at: usize| match computed {
            Some(it) => (it.rows.get(at)).map(|(at, range)| (*at, &it.bytes[range.clone()])),
            None => Some((at, *rows.get(at)?)),
        };
        for (at, bytes) in (0..).map_while(nth) {
            let (mut rest, mut skipped) = (bytes, 0);
            for &(column, slot) in &self.columns {
                for _ in std::mem::replace(&mut skipped, column)..column {
                    let after = Value::encoded_length(rest).and_then(|length| rest.get(length..));
                    rest = after.unwrap_or_default();
                }
                row.load(&[slot], rest);
            }
            row.bytes = bytes;
            visit(at, &row);
        }
    }
}

/// True if a value has become NULL since the last call, because it could not be computed.
#[inline]
pub(super) fn take_faults(row: &Loaded<'_>) -> bool {
    row.row.take_failures().is_some() | row.row.take_counts()
}

/// The slots that these values read.
fn slots_of<'o>(outputs: impl IntoIterator<Item = &'o Output>) -> BTreeSet<usize> {
    let (mut slots, mut left) = (BTreeSet::new(), Vec::from_iter(outputs));
    while let Some(output) = left.pop() {
        match output {
            Output::Column(slot) => _ = slots.insert(*slot),
            Output::FirstKey(all) | Output::Latest(all) => slots.extend(all),
            Output::Expression(_, it) => slots.extend(it.slots()),
            Output::Record(members) => slots.extend(members.iter().flat_map(|it| it.1.slots())),
            Output::Part(inner, _) | Output::Instant(inner) => left.push(inner),
            Output::Object { rest, members } => {
                left.extend(rest.iter().chain(members.iter().map(|it| &it.1)))
            }
            Output::Added(_) | Output::Constant(_) | Output::Omitted => {}
            Output::Time | Output::Partition | Output::Offset => {}
        }
    }
    slots
}
