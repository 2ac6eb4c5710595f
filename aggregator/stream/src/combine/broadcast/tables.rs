//! The copies of a job's tables, which the combiner shares with the pre-aggregators on its broker.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use streamgauge_aggregates::partial::Event;
use streamgauge_common::codec::Reader;
use streamgauge_common::testing::Knob;
use streamgauge_logical_plan::logical::JoinBound;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::tree::{Kind, Loaded, Tree, Upsert};

use super::rows::{Change, Content, Rows};
use super::summary::{TableSummary, checksum};

/// The limit on one table's memory, and on the bytes read from its topic to reload it.
pub const TABLE_BYTES_MAX: Knob<usize> = Knob {
    production: 128 << 20,
    test: 16 << 10,
};

/// A shared handle to the table copies, keyed by input. Only clones of one handle compare equal.
#[derive(Clone, Default)]
pub struct Tables(Arc<RwLock<BTreeMap<usize, Table>>>);

pub struct Table {
    /// The table's summary. `summary_at` fills in its `position` when it is sent.
    pub summary: TableSummary,
    pub rows: Result<Rows, Fallback>,
}

/// The reason why a table's copy was dropped, leaving all its lookups to merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Fallback {
    #[error("the table takes more than 128 MiB")]
    TooLarge,
    #[error("the broker's memory for jobs has no room for a copy of the table")]
    NoMemory,
    #[error("the topic lacks rows that the job has, or has them in another order")]
    Incomplete,
    #[error("the table cannot be read again")]
    Unreadable,
}

impl Tables {
    pub fn read(&self) -> RwLockReadGuard<'_, BTreeMap<usize, Table>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<usize, Table>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The approximate memory usage of all tables, in bytes.
    pub fn bytes(&self) -> usize {
        let tables = self.read();
        let rows = tables.values().flat_map(|table| &table.rows);
        rows.map(Rows::bytes).sum()
    }

    /// Drops the rows of all tables.
    pub fn give_up(&self, cause: Fallback) {
        let mut tables = self.write();
        tables.values_mut().for_each(|table| table.give_up(cause));
    }

    /// The inputs whose table copies were dropped, each with the reason.
    pub fn fallbacks(&self) -> Vec<(usize, Fallback)> {
        let cause = |(input, table): (&usize, &Table)| Some((*input, *table.rows.as_ref().err()?));
        self.read().iter().filter_map(cause).collect()
    }
}

impl fmt::Debug for Tables {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Tables").finish_non_exhaustive()
    }
}

impl PartialEq for Tables {
    fn eq(&self, other: &Tables) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Tables {}

impl Table {
    /// Creates an empty copy for `input`. Returns `None` unless that input is the table of a
    /// lookup.
    pub fn new(tree: &Tree, input: usize) -> Option<Table> {
        let node = tree.nodes.get(tree.scans.get(input)?.parent.node)?;
        let Kind::Join(join) = &node.kind else {
            return None;
        };
        let is_used = |by_partials: bool| {
            let mut ways = tree.broadcasts.iter();
            ways.any(|it| it.tables.contains(&input) && it.partials.is_some() == by_partials)
        };
        let width = if is_used(true) {
            node.slots[1].len()
        } else {
            0
        };
        let rows = Rows::new(width, is_used(false), join.lookup.as_ref()?.is_by_key);
        Some(Table {
            summary: TableSummary::default(),
            rows: Ok(rows),
        })
    }

    pub fn give_up(&mut self, cause: Fallback) {
        if self.rows.is_ok() {
            self.summary.is_too_large |= cause == Fallback::TooLarge;
            self.rows = Err(cause);
        }
    }

    pub fn summary_at(&self, position: i64) -> TableSummary {
        TableSummary {
            position,
            rows: self.rows.as_ref().ok().and_then(Rows::checksum),
            ..self.summary
        }
    }

    /// Applies a record's event as merge's lookup does. No later lookup may be before `watermark`.
    pub fn put(&mut self, tree: &Tree, event: &Event<'_>, watermark: i64) {
        let position = event.position;
        let scan = &tree.scans[split_source(position.partition).0];
        let node = &tree.nodes[scan.parent.node];
        let (Kind::Join(join), Some(view)) = (&node.kind, &scan.view) else {
            return;
        };
        let (time, watermark) = match join.bound {
            JoinBound::AsOfEventTime => (position.event_time, watermark),
            _ => (i64::MIN, i64::MIN),
        };
        let (checksum, summary) = (
            checksum(position.event_time, event.payload),
            &mut self.summary,
        );
        summary.history = summary.history.wrapping_add(checksum);
        summary.newest_ms = summary.newest_ms.max(time);
        summary.has_gaps |= event.follows_gap;
        let Ok(rows) = &mut self.rows else {
            return;
        };
        let Some((upsert, key, row)) = parts_of(event.payload) else {
            return self.give_up(Fallback::Unreadable);
        };
        let (mut columns, mut value) = (None, Vec::new());
        if upsert.has_row() {
            columns = view.columns(row, position, tree.nulls_bad_values);
        }
        if join.lookup.as_ref().is_some_and(|it| !it.is_by_key) {
            columns = columns.filter(|columns| {
                let mut right = Loaded::new(node.names.len(), tree.nulls_bad_values);
                right.load(&node.slots[1], columns);
                join.keys[1].encode(&right.row, &mut value) == Ok(true)
            });
        }
        let change = Change {
            source: position.partition,
            key,
            time,
            content: match &columns {
                Some(columns) => Content::Row(columns, &value),
                None if upsert.is_deletion() => Content::Deleted,
                None => Content::Hidden,
            },
            has_substitute_time: upsert.has_substitute_time(),
            checksum,
        };
        if key.len().max(value.len()) > TABLE_BYTES_MAX.get() / 16 {
            return self.give_up(Fallback::TooLarge);
        }
        if !rows.put(&change, &mut summary.deleted_ms) {
            return self.give_up(Fallback::Incomplete);
        }
        rows.prune(watermark);
        if rows.bytes() > TABLE_BYTES_MAX.get() {
            self.give_up(Fallback::TooLarge);
        }
    }
}

/// Decodes an event's single upsert, and returns it with its key and its row.
fn parts_of(payload: &[u8]) -> Option<(Upsert<'_>, &[u8], &[u8])> {
    let upsert = Upsert::decode(&mut Reader::new("event", payload)).ok()?;
    let mut reader = Reader::new("version", upsert.bytes);
    let key = reader.bytes().ok()?;
    Some((upsert, key, reader.exact(reader.remaining()).ok()?))
}
