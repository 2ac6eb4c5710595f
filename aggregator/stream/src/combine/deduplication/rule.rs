//! Finds the scans whose rows go into a deduplication, and computes the keys and the order that
//! merge will give those rows.

use std::ops::Range;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::Event;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::logical::Firing;
use streamgauge_physical_plan::tree::{Kind, Loaded, Node, Output, Scan, SortKey, Stages, Tree};

/// Rows and keys larger than this are left to merge, which may reject them as too large.
const ROW_BYTES_MAX: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct Rule {
    /// The nodes from the scan up to the deduplication.
    path: Vec<usize>,
    /// True if `path` includes a sort by event time.
    is_sorted: bool,
    /// True if merge needs each key's latest time, for a current or future TTL. Each flush then
    /// also sends the latest row, and does not rely on earlier flushes, whose rows may have
    /// expired.
    pub keeps_latest: bool,
    /// True if `path` assigns windows, which replaces each row's time by that of its window.
    pub has_windows: bool,
}

/// The keys and scores of the rows that compete in a deduplication, in arrival order.
#[derive(Default)]
pub(super) struct Contenders {
    keys: Vec<u8>,
    rows: Vec<(Range<usize>, Contender)>,
}

pub(super) struct Contender {
    pub arrival: u64,
    pub time: i64,
    /// A lower score beats a higher one. Rounding may make the scores of different rows equal.
    pub score: f64,
}

/// The arrival number, the position and the columns of a row.
type Row<'a> = (u64, Position, &'a [u8]);

impl Rule {
    /// Builds the rule for a scan. `None` unless merge is certain to ignore its losing rows.
    pub fn of(tree: &Tree, stages: Option<&Stages>, scan: &Scan) -> Option<Rule> {
        if tree.has_legacy_planner || scan.is_changelog() || tree.is_in_table(Some(scan.parent)) {
            return None;
        }
        let (mut path, mut is_sorted) = (Vec::new(), false);
        for at in tree.edges_from(Some(scan.parent)).map(|edge| edge.node) {
            // All rows of a key must share an internal partition, and keep their order.
            if stages.is_some_and(|it| it.places[at].stage > 0 || it.orders.reorder(at).is_some()) {
                return None;
            }
            path.push(at);
            let keeps_latest = match &tree.nodes[at].kind {
                Kind::Calc(calc) if calc.time.is_empty() => continue,
                Kind::Windows(it) if !is_sorted && !it.assigner.has_overlaps() => continue,
                Kind::Sort(_) => {
                    is_sorted = true;
                    continue;
                }
                // Exclude `within`, since only merge knows when a key's period began.
                Kind::FirstSeen(it) if it.within_ms.is_none() => false,
                Kind::Rank(it) if it.limit == 1 && !it.takes_retractions && !is_sorted => {
                    it.firing == Firing::Continuous && !it.keeps_first_for_ever()
                }
                _ => return None,
            };
            let mut kinds = path.iter().map(|at| &tree.nodes[*at].kind);
            return Some(Rule {
                has_windows: kinds.any(|it| matches!(it, Kind::Windows(_))),
                path,
                is_sorted,
                keeps_latest,
            });
        }
        None
    }

    /// Computes the keys and scores of `events` into `out`. Their arrival numbers start at `first`.
    pub fn read(&self, tree: &Tree, events: &[Event<'_>], first: u64, out: &mut Contenders) {
        out.keys.clear();
        out.rows.clear();
        let rows = (events.iter().zip(first..)).map(|(it, at)| (at, it.position, it.payload));
        self.read_from(tree, &self.path, &Vec::from_iter(rows), out);
    }

    fn read_from(&self, tree: &Tree, path: &[usize], rows: &[Row<'_>], out: &mut Contenders) {
        let Some((node, above)) = path.split_first().map(|it| (&tree.nodes[*it.0], it.1)) else {
            return;
        };
        // Treat bad values as errors, so that their rows are not dropped and merge counts them.
        let mut row = Loaded::new(node.names.len(), false);
        row.has_current_planner = true;
        let (mut bytes, mut passed, mut text) = (Vec::new(), Vec::new(), String::new());
        for &(arrival, position, columns) in rows.iter().filter(|it| it.2.len() <= ROW_BYTES_MAX) {
            row.load(&node.slots[0], columns);
            if above.is_empty() {
                let score = self.score(node, &row, position, arrival, &mut bytes);
                if let (false, Some(score)) = (take_warnings(&row), score) {
                    out.push(&bytes, arrival, position.event_time, score);
                }
                continue;
            }
            let start = bytes.len();
            let position = pass(node, &row, position, &mut text, &mut bytes);
            match (take_warnings(&row), position, bytes.len() - start) {
                (false, Some(position), ..=ROW_BYTES_MAX) => {
                    passed.push((arrival, position, start..bytes.len()));
                }
                _ => bytes.truncate(start),
            }
        }
        let rows = (passed.into_iter()).map(|(at, position, range)| (at, position, &bytes[range]));
        self.read_from(tree, above, &Vec::from_iter(rows), out);
    }

    /// Writes a row's deduplication key to `key`, and returns its score. `None` leaves it to merge.
    #[inline]
    fn score(
        &self,
        node: &Node,
        row: &Loaded<'_>,
        position: Position,
        arrival: u64,
        key: &mut Vec<u8>,
    ) -> Option<f64> {
        let rank = match &node.kind {
            Kind::Rank(rank) => rank,
            Kind::FirstSeen(distinct) => {
                Output::encode_key(&distinct.by, row, position, key).ok()?;
                return (!distinct.lacks_key(key)).then_some(match self.is_sorted {
                    true => position.event_time as f64,
                    false => arrival as f64,
                });
            }
            _ => return None,
        };
        Output::encode_key(&rank.partition_by, row, position, key).ok()?;
        if rank.firing != Firing::Continuous {
            key.extend_from_slice(&position.event_time.to_le_bytes());
        }
        let (first, others) = rank.order_by.split_first()?;
        let (score, is_time) = match &first.value.value(row, position).ok()? {
            _ if rank.is_by_arrival => (arrival as f64, false),
            Value::Int(number) => (*number as f64, false),
            value if value.is_number() => (value.to_f64().filter(|it| !it.is_nan())?, false),
            value => (value.instant()?.0 as f64, true),
        };
        // Numbers and times are not comparable, so give them separate keys.
        key.push(is_time.into());
        can_sort(others, row, position).then_some(if first.is_descending { -score } else { score })
    }
}

/// Evaluates a node below the deduplication on one row. Appends the output row to `out`, and
/// returns its position.
fn pass(
    node: &Node,
    row: &Loaded<'_>,
    mut position: Position,
    text: &mut String,
    out: &mut Vec<u8>,
) -> Option<Position> {
    match &node.kind {
        Kind::Calc(calc) if calc.filter.hold(&row.row, "where") == Ok(true) => {
            let end_max = out.len() + ROW_BYTES_MAX;
            for output in &calc.outputs {
                let written = output.write(row, position, text, out);
                written.ok().filter(|()| out.len() <= end_max)?;
            }
        }
        Kind::Sort(keys) if can_sort(keys, row, position) => out.extend_from_slice(row.bytes),
        Kind::Windows(windows) => {
            let pane = windows.assigner.pane_at(position.event_time)?;
            let window = Some(pane.first).filter(|it| *it == pane.last)?;
            position.event_time = window.max_timestamp();
            out.extend_from_slice(row.bytes);
            for time in [window.start(), window.end(), window.max_timestamp()] {
                Value::Timestamp(time).encode(out);
            }
        }
        _ => return None,
    }
    Some(position)
}

fn can_sort(keys: &[SortKey], row: &Loaded<'_>, position: Position) -> bool {
    keys.iter().all(|it| it.value.value(row, position).is_ok())
}

/// Clears the row's warning counters, and returns true if any of them was set.
#[inline]
fn take_warnings(row: &Loaded<'_>) -> bool {
    row.row.take_counts() | (row.row.estimates.take() > 0) | row.row.take_failures().is_some()
}

impl Contenders {
    /// Iterates over the rows, each with its key.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Contender)> {
        (self.rows.iter()).map(|(key, row)| (&self.keys[key.clone()], row))
    }

    #[inline]
    fn push(&mut self, key: &[u8], arrival: u64, time: i64, score: f64) {
        if key.len() <= ROW_BYTES_MAX {
            let (start, row) = (
                self.keys.len(),
                Contender {
                    arrival,
                    time,
                    score,
                },
            );
            self.keys.extend_from_slice(key);
            self.rows.push((start..self.keys.len(), row));
        }
    }
}
