//! Sends the records of an upsert source to merge as individual events.
//!
//! Every record is sent, even if filtered out or unreadable, since it still replaces the previous
//! record of its key. All records of a key go to the same internal partition, in order.
//!
//! A rollup with sessions is the exception. It must keep a key while the row's session is open,
//! which only the group's task can determine. So a row goes to its group's partition, and all other
//! partitions get the record without its row, because any of them may have the row that it
//! replaces.

use std::borrow::Cow;

use streamgauge_aggregates::accumulator::encode_all;
use streamgauge_aggregates::partial::Upsert;
use streamgauge_aggregates::watermark::UNORDERED;
use streamgauge_common::codec::put_bytes;
use streamgauge_common::fault::Fault;
use streamgauge_formats::decode::reading::Reading;
use streamgauge_physical_plan::plan::Scratch;
use streamgauge_protocol::batch::RecordRef;

use super::{EVENT_TIMES, FROM_THE_FUTURE, Fold, accumulators_of};
use crate::combine::Combiner;
use crate::state::sst::key_digest;

impl Combiner {
    #[inline(never)]
    pub(super) fn add_upsert(
        &mut self,
        fold: &mut Fold,
        record: &RecordRef<'_>,
        reading: Reading,
        scratch: &Scratch<'_>,
        group: &[u8],
    ) {
        let job = fold.job.clone();
        let Some(latest) = job.latest.as_ref() else {
            return;
        };
        let (source, watermark) = (fold.source_partition, self.watermark);
        // Accept future times from another job: it has checked them, and its early results have
        // them.
        let is_chained = latest.upserts.lag_ms.is_some();
        let row = self.upserted_row(fold, record, reading, is_chained, scratch, group);
        let has_sessions = fold.sessions.is_some();
        let partition = match (
            job.stages.as_ref().and_then(|it| it.route_of(source)),
            record.key,
        ) {
            _ if has_sessions && matches!(row, Ok(Some(_))) => self.partition_of_group(fold, group),
            (Some(route), Some(key)) => route.partition_of_key(key),
            _ => self.partition_of_source(fold),
        };
        let row = row.unwrap_or_else(|reason| {
            self.add_dead_letter(fold, record, partition, reason);
            None
        });
        // Only the source job's promises advance this watermark, so a record behind it is from a
        // reset.
        let may_be_recomputed = is_chained && fold.bound_ms == UNORDERED;
        let name = record.key.filter(|_| job.packs_upserts()).map(key_digest);
        let upsert = Upsert {
            may_be_recomputed,
            key: name.as_ref().map(|it| &it[..]).or(record.key),
            timestamp: record.timestamp,
            replaces_from: latest.replaces_from(record),
            is_revision: row.is_none()
                && job.is_filter()
                && (record.value.is_none() || latest.revised_from(record).is_some()),
            row: row.as_ref().map(|(_, row)| &row[..]),
        };
        let event_time = row.as_ref().map_or(record.timestamp, |(time, _)| *time);
        let may_be_late = row.is_some() && !job.is_filter() && !may_be_recomputed;
        let pane = fold.assigner.pane_at(event_time).filter(|_| may_be_late);
        let floor = self.floor.unwrap_or(i64::MAX);
        let is_behind =
            |at| pane.is_some_and(|it| it.last.is_closed_at(job.late_at(at).min(floor)));
        if has_sessions {
            let times = (watermark, event_time);
            return self.send_to_sessions(fold, record, partition, times, upsert, is_behind);
        }
        let payload = upsert.encode();
        self.send_event(
            fold, record, partition, watermark, event_time, &payload, is_behind,
        );
    }

    /// Sends an upsert to its `owner`, and without its row to the other partitions.
    ///
    /// Merge applies a batch's out-of-order events last, and one may still join an open session. So
    /// all later upserts are sent as out-of-order events too; otherwise, that event's row would
    /// survive a later removal.
    fn send_to_sessions(
        &mut self,
        fold: &Fold,
        record: &RecordRef<'_>,
        owner: i32,
        (watermark, time): (i64, i64),
        upsert: Upsert<'_>,
        is_behind: impl Fn(i64) -> bool,
    ) {
        let internal = self.internals.get(owner as usize);
        let may_be_late = internal.is_some_and(|it| is_behind(watermark.max(it.watermark)));
        self.has_out_of_order_upserts |= may_be_late;
        let count = self.config.internal_partition_count;
        let removal = (count > 1 && upsert.key.is_some()).then_some(Upsert {
            row: None,
            ..upsert
        });
        let (whole, removal) = (upsert.encode(), removal.map(|it| it.encode()));
        for at in 0..count {
            let (payload, may_be_late) = match &removal {
                _ if at == owner => (&whole, may_be_late),
                Some(removal) => (removal, false),
                None => continue,
            };
            match self.has_out_of_order_upserts && !may_be_late {
                true => self.send_in_turn(fold, record, at, watermark, time, payload),
                false => {
                    self.send_event(fold, record, at, watermark, time, payload, |_| may_be_late)
                }
            }
        }
    }

    /// Advances the watermark, and returns the record's event time and row if it has one. An error
    /// is the reason why the record is unreadable.
    fn upserted_row(
        &mut self,
        fold: &mut Fold,
        record: &RecordRef<'_>,
        reading: Reading,
        is_chained: bool,
        scratch: &Scratch<'_>,
        group: &[u8],
    ) -> Result<Option<(i64, Vec<u8>)>, Cow<'static, str>> {
        let (event_time, row) = match reading {
            _ if record.value.is_none() => return Ok(None),
            Reading::Bad { reason } => return Err(reason),
            Reading::Skipped | Reading::NeedsSchema { .. } => {
                self.counters.observed.skipped += 1;
                self.counters.filtered += 1;
                return Ok(None);
            }
            Reading::Filtered { event_time } => (event_time, None),
            Reading::Event {
                event_time,
                key_bytes,
            } => (event_time, group.get(key_bytes..).map(<[u8]>::to_vec)),
            Reading::Row { event_time } => {
                let mut row = Vec::new();
                put_bytes(&mut row, group);
                let alone = accumulators_of(&fold.job, self.pending.layout(), scratch);
                encode_all(&alone, &mut row);
                (event_time, fold.assigner.pane_at(event_time).and(Some(row)))
            }
        };
        if !EVENT_TIMES.contains(&event_time) {
            return Err(Cow::Borrowed(Fault::TimeRange.text()));
        }
        let latest_ms = fold.latest_ms.max(fold.state.watermark.saturating_add(1));
        if is_chained || event_time <= latest_ms {
            self.observe(fold, event_time);
            // A chained source's time is a window end, so do not measure it as ahead of the clock.
            match is_chained {
                true => fold.meter.newest_ms = fold.meter.newest_ms.max(event_time),
                false => fold.meter.advance(event_time, || record.offset),
            }
            fold.meter.count(event_time);
        } else if row.is_some() && !fold.job.is_filter() {
            return Err(Cow::Borrowed(FROM_THE_FUTURE));
        }
        self.counters.filtered += u64::from(row.is_none());
        Ok(row.map(|row| (event_time, row)))
    }
}
