//! Combine's part of the `Latest` step: determines which earlier records of an upsert topic a
//! record replaces. The state is in `stream/operators/revised`.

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
    /// True if the plan can read upserts: it aggregates one topic, or filters and keeps the keys.
    pub fn can_take_upserts(&self) -> bool {
        let is_whole = || self.rows(0).is_some_and(|rows| !rows.may_split());
        // Accept a nested query that compiles to the same operators as a flat one.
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

    /// Makes the plan read its source as `upserts`, if it [can](Plan::can_take_upserts).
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
            // Discard the stages: the layout depends on whether the source is read as upserts.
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
    /// If the record revises an earlier result, returns the start of its window.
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

    /// Returns a time such that the record replaces those of its key with timestamps between that
    /// time and its own.
    pub fn replaces_from(&self, record: &RecordRef<'_>) -> i64 {
        let of_session = match self.upserts.key {
            UpsertKey::Session => self.revised_from(record),
            UpsertKey::Key | UpsertKey::KeyAndTimestamp => None,
        };
        of_session.unwrap_or(record.timestamp)
    }
}
