//! Converts the snapshot items of one tree for a tree that [continues](Tree::continue_from) it. It
//! works on the items' fixed byte format, so it applies to every implementation of an operator.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::retractable::Retractable;
use streamgauge_aggregates::accumulator::{Accumulator, Position};
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_signed, put_unsigned};
use streamgauge_common::value::Value;
use streamgauge_logical_plan::event_time::EventTime;
use streamgauge_physical_plan::events::Input;
use streamgauge_physical_plan::tree::{Aggregate, Kind, Tree};

use super::TreeOperator;
use super::column_change::ColumnChange;
use super::operator::{DUPLICATES_TO, EXPIRED_TO, HEAD};
use crate::operators::aggregate::CHANGED;
use crate::operators::executor::State;
use crate::operators::rank::REWRITTEN;
use crate::state::store::{Timers, put_time, read_time};

/// The job's event time progress at the moment when its tree is replaced.
#[derive(Debug, Clone, Copy)]
pub struct Times {
    pub late_at: i64,
    /// The time assumed for a key whose state stores no time.
    pub latest: i64,
    /// Combine may have dropped duplicates of a first-row deduplication's key up to this time.
    pub duplicates_to: i64,
}

#[derive(Debug)]
pub struct Converter {
    old: Arc<Tree>,
    new: Arc<Tree>,
    /// The new owner, indexed by an old item's owner byte. `None` if its state is discarded.
    owners: Vec<Option<Owner>>,
    /// The column conversions, keyed by the node's index in the old tree.
    column_changes: BTreeMap<usize, ColumnChange>,
    /// See [`Tree::predecessors`].
    predecessors: Vec<Option<usize>>,
    has_new_columns: bool,
    /// The upper bound on a group's time. A lone aggregate has stored record timestamps, which may
    /// be far ahead of the event time on which its TTL is based.
    latest_max: i64,
    times: Times,
}

#[derive(Debug, Clone, Copy)]
struct Owner {
    number: u8,
    /// The old and the new node. `None` for a table of changes or a queue that reorders rows.
    nodes: Option<(usize, usize)>,
}

impl TreeOperator {
    /// The node index for each owner number of snapshot items; see [`Owner::nodes`].
    fn owners(&self) -> Vec<Option<usize>> {
        let stages = self.executors.iter().enumerate();
        let nodes = stages.filter(|(_, executor)| !matches!(executor.state(), State::None));
        let tables = self.tables.iter().flatten().map(|_| None);
        let queues = self.reorders.iter().flatten().map(|_| None);
        (nodes.map(|(at, _)| Some(at)).chain(tables).chain(queues)).collect()
    }
}

impl Converter {
    pub fn new(before: &TreeOperator, after: &TreeOperator, times: Times) -> Converter {
        let (old, new) = (Arc::clone(&before.tree), Arc::clone(&after.tree));
        let (successors, new_owners) = (old.successors(&new), after.owners());
        let mut tables = (0..).zip(&new_owners).filter(|(_, node)| node.is_none());
        let owners = before.owners().into_iter().map(|node| {
            let Some(node) = node else {
                let (number, nodes) = (tables.next()?.0, None);
                return Some(Owner { number, nodes });
            };
            let nodes = *successors.iter().find(|(old, _)| *old == node)?;
            let (number, _) = (0..).zip(&new_owners).find(|it| *it.1 == Some(nodes.1))?;
            let nodes = Some(nodes);
            Some(Owner { number, nodes })
        });
        let lines = |tree: &Tree| tree.running_total().map(|it| it.aggregation.result_lines());
        let has_time_field = |it: &Input| matches!(it.event_time, EventTime::Field { .. });
        let changes_clock = old.is_lone_aggregate()
            && !new.is_lone_aggregate()
            && new.inputs.iter().any(has_time_field);
        let column_changes = (successors.iter())
            .filter_map(|nodes| Some((nodes.0, ColumnChange::of(&old, &new, *nodes)?)));
        Converter {
            column_changes: column_changes.collect(),
            owners: owners.collect(),
            latest_max: if changes_clock {
                times.latest
            } else {
                i64::MAX
            },
            predecessors: new.predecessors(&old),
            has_new_columns: lines(&old) != lines(&new),
            old,
            new,
            times,
        }
    }

    /// True if the result columns change, so all rows of the running total are emitted again.
    pub fn has_new_columns(&self) -> bool {
        self.has_new_columns
    }

    /// Appends the converted form of an old item to `out`, unless its state is discarded.
    pub fn convert(&self, item: &[u8], out: &mut Vec<u8>) -> Result<(), CodecError> {
        let changed: Vec<u8>;
        let mut reader = Reader::new("item of a tree", item);
        match reader.byte()? {
            HEAD => {
                out.push(HEAD);
                put_signed(out, reader.signed()?.min(self.times.late_at));
            }
            owner @ (EXPIRED_TO | DUPLICATES_TO) => out.push(owner),
            number => {
                let owner = self.owners.get(usize::from(number));
                let Some(owner) = owner.ok_or_else(|| reader.unknown(number.into()))? else {
                    return Ok(());
                };
                out.push(owner.number);
                if let Some(nodes) = owner.nodes {
                    if let Some(change) = self.column_changes.get(&nodes.0) {
                        changed = change.apply(reader.exact(reader.remaining())?)?;
                        reader = Reader::new("item of a tree", &changed);
                    }
                    self.convert_cell(nodes, &mut reader, out)?;
                }
            }
        }
        out.extend_from_slice(reader.exact(reader.remaining())?);
        Ok(())
    }

    /// The item for [`TreeOperator::expired_to`], if an aggregation could get the retraction of a
    /// row that its old TTL has dropped.
    pub fn last_item(&self) -> Option<Vec<u8>> {
        let ttls = self.old.nodes.iter().filter_map(|node| match &node.kind {
            Kind::Aggregate(it) if it.takes_retractions => node.kind.time_to_live_ms(),
            _ => None,
        });
        let time = self.times.late_at.saturating_sub(ttls.min()?);
        Some([&[EXPIRED_TO][..], &time.to_le_bytes()].concat())
    }

    /// Converts the leading fields of a cell's item. The caller copies the rest unchanged.
    fn convert_cell(
        &self,
        (old, new): (usize, usize),
        reader: &mut Reader<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), CodecError> {
        let (before, after) = (&self.old.nodes[old], &self.new.nodes[new]);
        let ttl_of = |tree: &Tree, kind: &Kind| match kind {
            Kind::Sink { .. } => tree.retracted_within_ms(),
            _ => kind.time_to_live_ms(),
        };
        let old_ttl_ms = ttl_of(&self.old, &before.kind);
        let ttl_ms = ttl_of(&self.new, &after.kind);
        let is_total = after.parent.is_none() && self.new.running_total().is_some();
        if old_ttl_ms == ttl_ms && !is_total {
            return Ok(());
        }
        put_bytes(out, reader.bytes()?);
        put_unsigned(out, reader.unsigned()?);
        let expiry = |time: i64| ttl_ms.map(|ttl_ms| time.saturating_add(ttl_ms));
        match (&before.kind, &after.kind) {
            (Kind::Aggregate(before), Kind::Aggregate(after)) => {
                let total = is_total.then_some((&**before, &**after));
                self.convert_group(total, expiry, reader, out)?;
            }
            (Kind::FirstSeen(_), _) => {
                let until = reader.signed()?;
                let seen = old_ttl_ms.map_or(self.times.latest, |ms| until.saturating_sub(ms - 1));
                put_signed(out, expiry(seen).map_or(i64::MAX, |time| time - 1));
            }
            (Kind::Rank(rank), _) => {
                let (mut latest, mut timers) = (reader.signed()?, Timers::decode(reader)?);
                if rank.keeps_first_for_ever() {
                    latest = latest.max(self.times.duplicates_to);
                }
                let rewrites =
                    self.new.rewrite_ms.is_some() && self.new.reaches_results(after.parent);
                timers.expiry = expiry(latest);
                timers.deadline = rewrites.then_some(REWRITTEN).or(timers.deadline);
                put_signed(out, latest);
                timers.encode(out);
            }
            (Kind::Over(_), _) => {
                let (latest, _expiry) = (reader.signed()?, read_time(reader)?);
                put_signed(out, latest);
                put_time(out, expiry(latest));
            }
            (Kind::Join(_), _) => {
                let mut timers = Timers::decode(reader)?;
                timers.expiry = earliest_row(reader.clone())?.and_then(expiry);
                timers.encode(out);
            }
            (Kind::Sink { .. }, _) => {
                let mut timers = Timers::decode(reader)?;
                timers.expiry = expiry(self.times.latest);
                timers.encode(out);
            }
            _ => return Err(reader.invalid("the operator has no TTL")),
        }
        Ok(())
    }

    /// Converts the state of an aggregation's group. `total` is the old and the new aggregation if
    /// the node is the running total.
    fn convert_group(
        &self,
        total: Option<(&Aggregate, &Aggregate)>,
        expiry: impl Fn(i64) -> Option<i64>,
        reader: &mut Reader<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), CodecError> {
        let (rows, latest, since) = (reader.unsigned()?, reader.signed()?, reader.signed()?);
        let latest = latest.min(self.latest_max);
        let (results, is_shown) = (reader.unsigned()?, reader.byte()?);
        let mut timers = Timers::decode(reader)?;
        timers.expiry = expiry(latest);
        if total.is_some() && self.has_new_columns {
            timers.deadline = timers.deadline.or(Some(CHANGED));
        }
        put_unsigned(out, rows);
        put_signed(out, latest);
        put_signed(out, since);
        put_unsigned(out, results);
        out.push(is_shown);
        timers.encode(out);
        let Some((before, after)) = total else {
            return Ok(());
        };
        let (functions, count) = (&after.aggregation.functions, reader.count()?);
        let known = before.aggregation.functions.iter().take(count);
        let known: Vec<_> = Result::from_iter(known.map(|it| Accumulator::decode(*it, reader)))?;
        let count = if known.is_empty() { 0 } else { functions.len() };
        put_unsigned(out, count as u64);
        for (at, function) in functions.iter().enumerate().take(count) {
            let mut empty = Accumulator::new(*function);
            let predecessor = self.predecessors.get(at);
            if predecessor.is_none() {
                // A lone aggregate has the time of its result in its last accumulator.
                empty.add(&Value::Int(latest));
            }
            let kept = predecessor.and_then(|it| known.get((*it)?));
            kept.unwrap_or(&empty).encode(out);
        }
        let count = reader.count()?;
        let known: Vec<_> = Result::from_iter((0..count).map(|_| Retractable::decode(reader)))?;
        let kept = Vec::from_iter(self.predecessors.iter().filter_map(|it| known.get((*it)?)));
        put_unsigned(out, kept.len() as u64);
        kept.iter().for_each(|state| state.encode(out));
        Ok(())
    }
}

/// The earliest time of the rows of a join's key.
fn earliest_row(mut reader: Reader<'_>) -> Result<Option<i64>, CodecError> {
    let mut earliest = None;
    for _side in 0..2 {
        for _ in 0..reader.count()? {
            let time = Position::decode(&mut reader)?.event_time;
            let (_row, _partners) = (reader.bytes()?, reader.unsigned()?);
            let _is_padded = reader.bool()?;
            earliest = Some(time.min(earliest.unwrap_or(time)));
        }
    }
    Ok(earliest)
}
