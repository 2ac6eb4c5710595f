//! Writes rows as records. Where rows are revised, all changes of a key within a report become one
//! record: its last value, or a tombstone.

pub(crate) mod ordered;

use foldhash::fast::RandomState;
use indexmap::IndexMap;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::value::Value;
use streamgauge_physical_plan::events::Written;
use streamgauge_physical_plan::row_id::REPLACES_HEADER;
use streamgauge_physical_plan::tree::{Loaded, Tree};

use super::context::Context;
use super::executor::{Executor, is_rewrite_due};
use super::rows::changes::Head;
use crate::operators::operator::{Headers, Reporter};

/// Pending changes are written early when they take this much memory.
const PENDING_BYTES_MAX: usize = 4 << 20;

#[derive(Debug)]
pub(super) struct Sink {
    updates: bool,
    /// See [`Tree::has_row_ids`].
    has_row_ids: bool,
    /// See [`Tree::rewrite_ms`].
    rewrite_ms: Option<i64>,
    /// The changes not yet written, by record key.
    pending: IndexMap<Vec<u8>, Pending, RandomState>,
    bytes: usize,
}

#[derive(Debug)]
struct Pending {
    /// The value in the topic before these changes, if it was retracted.
    before: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    position: Position,
    /// True if the value is written even if the topic already has it.
    is_rewritten: bool,
}

impl Sink {
    pub fn new(updates: bool, tree: &Tree) -> Sink {
        Sink {
            updates,
            has_row_ids: tree.has_row_ids,
            rewrite_ms: tree.rewrite_ms,
            pending: IndexMap::default(),
            bytes: 0,
        }
    }

    fn flush(&mut self, reporter: &mut dyn Reporter) {
        self.bytes = 0;
        for (
            key,
            Pending {
                before,
                value,
                position,
                is_rewritten,
            },
        ) in self.pending.drain(..)
        {
            if value == before && !(is_rewritten && value.is_some()) {
                continue;
            }
            let replaced = before.filter(|_| self.has_row_ids);
            let headers = replaced.map(|it| (REPLACES_HEADER.into(), Some(it.into())));
            let headers = Vec::from_iter(headers);
            match value {
                Some(value) => write(Some(key), value, headers, position, reporter),
                None => reporter.write_tombstone(&key, position.event_time, headers),
            }
        }
    }
}

impl Executor for Sink {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (value, key) = (
            bytes_of(row.encoded(0)).unwrap_or_default(),
            bytes_of(row.encoded(1)),
        );
        if !self.updates {
            write(key, value, Vec::new(), head.position, context.reporter);
            return Ok(());
        }
        let key = key.unwrap_or_default();
        // Delay the flush between a retraction and its insert, or the revision would look like a
        // new row.
        let is_replacing = self.has_row_ids
            && self.bytes < 4 * PENDING_BYTES_MAX
            && (head.is_retraction() || self.pending.contains_key(&key));
        self.bytes += key.len() + value.len() + size_of::<Pending>();
        let mut position = head.position;
        let changed_at = head.retracted_at.filter(|_| !self.has_row_ids);
        position.event_time = changed_at.unwrap_or(i64::MIN).max(head.time());
        let pending = self.pending.entry(key).or_insert_with(|| Pending {
            before: head.is_retraction().then(|| value.clone()),
            value: None,
            position,
            is_rewritten: false,
        });
        pending.is_rewritten |= is_rewrite_due(self.rewrite_ms, head.time(), position.event_time);
        if !head.is_retraction() {
            // Give a rewritten row the time of its retraction, because retention also uses
            // timestamps.
            if pending.is_rewritten && pending.before.as_ref() == Some(&value) {
                position.event_time = position.event_time.max(pending.position.event_time);
            }
            (pending.value, pending.position) = (Some(value), position);
        } else if pending.value.as_ref().is_none_or(|newer| *newer == value) {
            // Delete only if no different value is pending: with a declared key, the new row may
            // arrive before the old one's retraction.
            (pending.value, pending.position) = (None, position);
        } else if self.has_row_ids {
            pending.before.get_or_insert(value);
        }
        if self.bytes >= PENDING_BYTES_MAX && !is_replacing {
            self.flush(context.reporter);
        }
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        self.flush(context.reporter);
        false
    }

    fn reads_values(&self) -> bool {
        false
    }
}

fn write(
    key: Option<Vec<u8>>,
    value: Vec<u8>,
    headers: Headers,
    position: Position,
    reporter: &mut dyn Reporter,
) {
    let written = Written {
        key,
        value,
        headers,
        timestamp: position.event_time,
    };
    reporter.write_result_of(position, written);
}

/// The key or the value of a record, from its encoded column.
fn bytes_of(column: &[u8]) -> Option<Vec<u8>> {
    if let Some(payload) = Value::encoded_payload(column) {
        return Some(payload.to_vec());
    }
    if column == [0] {
        return None;
    }
    let mut row = Loaded::new(1, false);
    row.load(&[0], column);
    match row.value(0) {
        Value::Null => None,
        other => Some(other.to_text().into_owned().into_bytes()),
    }
}
