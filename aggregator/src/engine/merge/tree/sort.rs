//! Holds rows back until the watermark has reached them, or the clock on a quiet stream, and emits
//! them in the order of their times.

use std::sync::Arc;

use super::changes::Head;
use super::order::Ordered;
use super::{Context, Functions, Stage, state_in};
use crate::compiled::tree::{Loaded, SortKey};
use crate::engine::merge::store::{AnyStore, Cell, Store, Timers, put_time, read_time};
use crate::types::codec::{CodecError, Reader, put_unsigned};

#[derive(Debug)]
pub(super) struct SortStage {
    keys: Arc<Vec<SortKey>>,
    moments: Store<Moment>,
}

/// The rows of one millisecond. Each has the time of its retraction, if it is one.
#[derive(Debug, Default)]
struct Moment {
    rows: Vec<(Ordered, Option<i64>)>,
    bytes: usize,
}

impl SortStage {
    pub fn new(keys: &Arc<Vec<SortKey>>) -> SortStage {
        SortStage {
            keys: Arc::clone(keys),
            moments: Store::default(),
        }
    }
}

impl Stage for SortStage {
    fn take(&mut self, head: Head, row: &Loaded<'_>, _: &mut Context<'_>) -> Result<(), String> {
        let ordered = Ordered::new(&self.keys, false, head.position, row)?;
        self.moments.update(&head.time().to_le_bytes(), |it| {
            it.add(ordered, head.retracted_at)
        });
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        if self
            .moments
            .deadline()
            .is_none_or(|time| time > context.clock.over_at)
        {
            return false;
        }
        let mut rows = self
            .moments
            .fire(|_, moment| std::mem::take(moment).rows)
            .unwrap_or_default();
        // The sort is stable, so the rows of one record, and the revisions of one row, keep their
        // order.
        rows.sort_by(|(one, _), (other, _)| {
            (&one.keys, one.position).cmp(&(&other.keys, other.position))
        });
        for (row, retracted_at) in rows {
            context.out.push(
                Head {
                    retracted_at,
                    ..Head::insert(row.position)
                },
                &[&row.row],
            );
        }
        true
    }

    state_in!(Store, moments);
}

impl Moment {
    fn add(&mut self, row: Ordered, retracted_at: Option<i64>) {
        self.bytes += row.bytes();
        if self.rows.is_empty() {
            self.rows.reserve_exact(1);
        }
        self.rows.push((row, retracted_at));
    }
}

impl Cell for Moment {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        let (first, _) = self.rows.first()?;
        Some(Timers {
            deadline: Some(first.position.event_time),
            expiry: None,
        })
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.rows.len() as u64);
        for (row, retracted_at) in &self.rows {
            row.encode(out);
            put_time(out, *retracted_at);
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Moment, CodecError> {
        let mut moment = Moment::default();
        for _ in 0..reader.count()? {
            moment.add(Ordered::decode(reader)?, read_time(reader)?);
        }
        Ok(moment)
    }
}
