//! Reloads a job's broadcast tables from their topics, after a restart or on a remote worker.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::pieces::WHOLE_BYTES_MAX;

use super::summary::TableSummary;
use super::tables::{Fallback, TABLE_BYTES_MAX, Table, Tables};
use super::{Broadcasting, table_inputs};
use crate::combine::{Combiner, CombinerConfig};

/// The offset ranges of a table that merge has received, and their summary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableExtent {
    pub input: usize,
    /// The offset range of each of the table's source partitions.
    pub offsets: Vec<(i32, Range<i64>)>,
    pub summary: TableSummary,
}

/// Rebuilds table copies from their topics. It can be reused for later extents of the same tables.
#[derive(Debug)]
pub struct TableLoader {
    /// A private combiner that turns the records into the same events as the job's combiner did.
    combiner: Combiner,
    pub tables: Tables,
    pub extents: Vec<TableExtent>,
    /// The number of bytes read for the current extents, indexed by input.
    read_bytes: Vec<usize>,
}

impl TableLoader {
    pub fn new(plan: Arc<Plan>) -> TableLoader {
        let config = CombinerConfig {
            decompressed_bytes_max: WHOLE_BYTES_MAX,
            ..CombinerConfig::new(1, i32::MAX)
        };
        let (mut combiner, tables) = (Combiner::new(plan, config), Tables::default());
        combiner.broadcasting = Some(Box::new(Broadcasting {
            is_loading: true,
            ..Broadcasting::new(tables.clone())
        }));
        TableLoader {
            combiner,
            tables,
            extents: Vec::new(),
            read_bytes: Vec::new(),
        }
    }

    /// Sets the extents to read. No later lookup may be for a time before `watermark`.
    pub fn seek(&mut self, extents: Vec<TableExtent>, watermark: i64) {
        let plan = Arc::clone(&self.combiner.job);
        let mut offsets = extents.iter().flat_map(|extent| &extent.offsets);
        if offsets.any(|(source, it)| self.combiner.next_offset(*source) > Some(it.end)) {
            *self = TableLoader::new(Arc::clone(&plan));
        }
        let (known, mut tables) = (table_inputs(&plan), self.tables.write());
        tables.retain(|input, _| extents.iter().any(|it| it.input == *input));
        for extent in extents.iter().filter(|it| known.contains(&it.input)) {
            let new = plan
                .tree
                .as_ref()
                .and_then(|it| Table::new(it, extent.input));
            let Some(table) = new.map(|new| tables.entry(extent.input).or_insert(new)) else {
                continue;
            };
            if extent.summary.is_too_large {
                table.give_up(Fallback::TooLarge);
            }
            for (source, offsets) in &extent.offsets {
                if self.combiner.next_offset(*source).is_none() {
                    self.combiner.assign_source(*source, 0, offsets.start, 0);
                }
                self.combiner.set_readable_to(*source, offsets.end);
            }
        }
        drop(tables);
        self.combiner.watermark = watermark;
        (self.extents, self.read_bytes) = (extents, vec![0; plan.inputs().len()]);
    }

    /// The source partition to read next, with the offset. `None` when all are read.
    pub fn unread(&self) -> Option<(i32, i64)> {
        let tables = self.tables.read();
        let has_rows = |it: &&TableExtent| tables.get(&it.input).is_some_and(|it| it.rows.is_ok());
        let extents = self.extents.iter().filter(has_rows);
        let mut all = extents.flat_map(|extent| &extent.offsets);
        all.find_map(|(source, offsets)| {
            let next = self.combiner.next_offset(*source)?;
            (next < offsets.end).then_some((*source, next))
        })
    }

    /// Loads a committed batch. `Err` has the id of a schema to fetch before retrying the batch.
    pub fn add_batch(&mut self, source: i32, batch: &Bytes) -> Result<(), i32> {
        if let Some(bytes) = self.read_bytes.get_mut(split_source(source).0) {
            *bytes += batch.len();
            if *bytes > TABLE_BYTES_MAX.get() {
                self.give_up(source, Fallback::TooLarge);
                return Ok(());
            }
        }
        match self.combiner.add_batch(source, batch, 0) {
            Ok(added) if added.complete => {}
            Ok(_) => match self.combiner.missing_schema() {
                Some(id) => return Err(id),
                None => self.give_up(source, Fallback::Unreadable),
            },
            Err(_) => self.give_up(source, Fallback::Unreadable),
        }
        // Discard the combiner's output, since merge already has these dead letters.
        self.combiner.encoded_bytes = 0;
        for internal in &mut self.combiner.internals {
            internal.builder.take_records();
        }
        Ok(())
    }

    /// Skips offsets that hold no records.
    pub fn skip_to(&mut self, source: i32, offset: i64) {
        if self.combiner.skip_to(source, offset).is_err() {
            self.give_up(source, Fallback::Unreadable);
        }
    }

    /// Drops the rows of the table that `source` belongs to, so that merge does its lookups.
    pub fn give_up(&mut self, source: i32, cause: Fallback) {
        if let Some(table) = self.tables.write().get_mut(&split_source(source).0) {
            table.give_up(cause);
        }
    }

    /// The tables as loaded so far. They serve lookups only after [`TableLoader::verify`].
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Drops the tables that differ from merge's. Call this once all extents have been read.
    pub fn verify(&mut self) {
        let mut tables = self.tables.write();
        for extent in &self.extents {
            let Some(table) = tables.get_mut(&extent.input) else {
                continue;
            };
            let own = std::mem::replace(&mut table.summary, extent.summary);
            table.summary.has_gaps |= own.has_gaps;
            table.summary.is_too_large |= own.is_too_large;
            table.summary.deleted_ms = table.summary.deleted_ms.max(own.deleted_ms);
            let rows = table.rows.as_mut();
            if !rows.is_ok_and(|rows| rows.verify(own.history, &extent.summary)) {
                table.give_up(Fallback::Incomplete);
            }
        }
    }
}
