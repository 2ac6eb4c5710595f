//! Finds the table rows that match a left row, by key or by the ranges that contain its value.

use streamgauge_common::codec::Reader;
use streamgauge_logical_plan::expression::{Containment, Interval, Point};
use streamgauge_physical_plan::tree::{Join, Loaded, Node};

use super::exact;
use crate::operators::context::Context;
use crate::operators::join::{Progress, pad};
use crate::operators::replay::{Sequence, Stateless};
use crate::operators::rows::changes::Head;
use crate::operators::rows::packed_rows::Row;
use crate::state::store::Functions;
use crate::state::table::Table;

/// Looks up left rows in a table. It is also the operator for [`crate::operators::replay`].
pub(super) struct Finder<'f> {
    pub join: &'f Join,
    pub table: &'f Table<Functions>,
    /// See [`super::LookupExecutor::has_ties`].
    pub has_ties: bool,
}

impl Finder<'_> {
    /// Appends the key under which a row's lookup is recorded. Returns false if the row cannot
    /// match anything, whatever the table holds.
    pub fn key(&self, row: &Loaded<'_>, key: &mut Vec<u8>) -> Result<bool, String> {
        let Some(range) = range_of(self.join) else {
            return self.join.keys[0].encode(&row.row, key);
        };
        let point = range.point(&row.row)?;
        key.extend(point.map(Point::bucket));
        Ok(point.is_some())
    }

    /// Emits the pairs of a left row that has a [key](Finder::key), until the step is full.
    pub fn look_up(
        &self,
        key: &[u8],
        (head, left): (Head, &[u8]),
        progress: &mut Progress,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (join, node) = (self.join, context.node);
        let time = exact(node, head.time(), || node.nanos(0, head.time(), left));
        let Some(range) = range_of(join) else {
            let rights = self.table.rows_at(key, time);
            let rights = rights.map(|stored| columns_of(stored, self.has_ties));
            return pair(join, head, left, Some(rights), progress, context);
        };
        let mut row = context.loaded();
        row.load(&node.slots[0], left);
        let mut point = range.point(&row.row)?;
        if let Some(domain) = point.and_then(|it| self.table.other_domain(it.domain)) {
            point = range.converted(&row.row, domain)?;
            context.count_bad_values(&row);
        }
        let rights = point.map(|point| self.table.rows_around(point, time));
        let rights = rights.map(|all| all.map(|stored| columns_of(stored, self.has_ties)));
        pair(join, head, left, rights, progress, context)
    }
}

impl Sequence for Finder<'_> {
    type State = Stateless;

    fn decoding<'s>(&'s self, _: &'s Node) -> &'s () {
        &()
    }

    fn kept_ms(&self) -> Option<i64> {
        Some(0)
    }

    fn add(&self, _: &mut Stateless, key: &[u8], rows: &[Row<'_>], context: &mut Context<'_>) {
        for (position, left) in rows {
            let (row, progress) = ((Head::insert(*position), *left), &mut Progress::default());
            if let Err(reason) = self.look_up(key, row, progress, context) {
                context.each_row(&[(*position, left)], |_, _, _| Err(reason.clone()));
            }
        }
    }
}

pub(super) fn range_of(join: &Join) -> Option<&Containment> {
    join.lookup.as_ref()?.range.as_ref()
}

/// Calls `visit` with the [keys](Finder::key) of the lookups that can find a version. `found_by` is
/// the version's value or range.
pub(super) fn keys_for(join: &Join, found_by: &[u8], mut visit: impl FnMut(&[u8])) {
    match range_of(join).and_then(|_| Interval::decode(found_by)) {
        Some(range) => range.buckets().for_each(|bucket| visit(&[bucket])),
        None => visit(found_by),
    }
}

/// Emits the pairs of a left row until the step is full. `rights` is `None` if its key is NULL.
#[inline]
pub(super) fn pair<'r>(
    join: &Join,
    head: Head,
    left: &[u8],
    rights: Option<impl Iterator<Item = &'r [u8]>>,
    unfinished: &mut Progress,
    context: &mut Context<'_>,
) -> Result<(), String> {
    let (node, mut progress) = (context.node, std::mem::take(unfinished));
    let (has_key, begun_at) = (rights.is_some(), progress.tried);
    for right in rights.into_iter().flatten().skip(begun_at) {
        if progress.tried > begun_at && context.is_full() {
            (*unfinished, context.is_row_unfinished) = (progress, true);
            return Ok(());
        }
        progress.tried += 1;
        context.pairs_tried += 1;
        if !join.residual.is_empty() {
            let mut pair = context.loaded();
            pair.load(&node.slots[0], left);
            pair.load(&node.slots[1], right);
            let holds = join.residual.hold(&pair.row, "on")?;
            context.count(holds);
            context.count_bad_values(&pair);
            if !holds {
                continue;
            }
        }
        progress.pairs += 1;
        context.out.push(head, &[left, right]);
    }
    if progress.pairs == 0 && join.kind.keeps_left() {
        pad(node, 0, head, left, context.out);
    }
    // Count only key lookups: for range lookups, a miss is the normal case.
    let is_counted = has_key && range_of(join).is_none();
    if let Some(observed) = context.reporter.observed().filter(|_| is_counted) {
        observed.lookups += 1;
        observed.lookup_misses += u64::from(progress.tried == 0);
    }
    Ok(())
}

#[inline]
pub(super) fn columns_of(stored: &[u8], has_ties: bool) -> &[u8] {
    let mut reader = Reader::new("version", stored);
    if has_ties {
        drop(reader.bytes());
    }
    &stored[stored.len() - reader.remaining()..]
}
