//! The step `Latest`, as far as combine needs it: which earlier records of an upsert topic a record
//! replaces. `stream/operators/revised` has the state.

use std::sync::Arc;

use streamgauge_common::timestamp::read_timestamp;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::{Decoder, Field, PathStep, Projection, RecordInput, Row};
use streamgauge_protocol::batch::RecordRef;

use super::Plan;
use crate::tree::Tree;
use crate::upserts::{UpsertKey, Upserts};

/// Turns the upserts of a job's source into inserts and retractions.
#[derive(Debug)]
pub struct Latest {
    pub upserts: Upserts,
    decoder: Decoder,
    window_start: usize,
    revision: usize,
}

impl Plan {
    /// True for aggregations of one topic, and for filters that keep the keys of their records.
    pub fn can_take_upserts(&self) -> bool {
        let is_whole = || self.rows(0).is_some_and(|rows| !rows.may_split());
        // A query that only looks nested has the same operators as a flat one.
        let is_plain = |tree: &Arc<Tree>| {
            tree.has_one_topic && (tree.selection.is_some() || tree.is_plain_window())
        };
        let is_nested = self.is_nested()
            && (self.has_legacy_planner || !self.tree.as_ref().is_some_and(is_plain));
        match self.selection() {
            _ if is_nested || self.rules.is_some() => false,
            Some(selection) => selection.key.is_empty() && is_whole(),
            None => {
                let is_folded = self.inputs().len() == 1 && self.folding(0).is_some();
                is_folded && !self.writes_records() && !self.writes_table()
            }
        }
    }

    /// The plan that reads its source in this way, if it [can](Plan::can_take_upserts).
    pub fn with_upserts(mut self, upserts: Option<Upserts>) -> Plan {
        self.latest = upserts.filter(|_| self.can_take_upserts()).map(|upserts| {
            let mut projection = Projection::default();
            let mut slot = |name: &str| projection.slot(&[PathStep::Field(name.to_owned())]);
            Arc::new(Latest {
                upserts,
                window_start: slot("window_start"),
                revision: slot("revision"),
                decoder: Decoder::new(&self.source.format, projection, &self.schemas),
            })
        });
        if self.latest.is_some() {
            // Only now can the plan be laid out.
            self.stages = None;
        }
        self
    }

    /// True for windows over upserts.
    pub fn is_rollup(&self) -> bool {
        self.latest.is_some() && !self.is_stateless()
    }
}

impl Latest {
    /// If the record says that it revises a result: the start of its window.
    pub fn revised_from(&self, record: &RecordRef<'_>) -> Option<i64> {
        let mut row = Row::new();
        self.decoder
            .decode(RecordInput::of(0, record), &mut row)
            .ok()?;
        let Field::Value(Value::Int(1..)) = row.field(self.revision) else {
            return None;
        };
        let start = match row.field(self.window_start) {
            Field::Value(Value::String(text)) => read_timestamp(text),
            _ => None,
        };
        Some(start.unwrap_or(record.timestamp))
    }

    /// The record replaces those of its key whose timestamps lie between this time and its own.
    pub fn replaces_from(&self, record: &RecordRef<'_>) -> i64 {
        let of_session = match self.upserts.key {
            UpsertKey::Session => self.revised_from(record),
            UpsertKey::Key | UpsertKey::KeyAndTimestamp => None,
        };
        of_session.unwrap_or(record.timestamp)
    }
}
