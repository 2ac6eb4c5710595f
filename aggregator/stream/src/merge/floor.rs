//! The floor (state cleanup time) of a job in which late records revise results.
//!
//! The watermark determines when a window is emitted, and the floor when it is dropped. Only
//! records below the floor are late. The floor never falls, and never passes the watermark.
//!
//! Each merge task [proposes](Merger::wanted_floor) a floor: the watermark that it had a week ago,
//! or a later time if its closed windows take too much space. Combine puts the greatest into its
//! batches, and each stage passes it on to the next. So merge still depends on its log alone.
//!
//! ```text
//! in a snapshot    floor signed | samples: count, each: clock signed, watermark signed
//!                  | senders: count, each: partition signed32, floor signed
//! in an exchange   u8 = 255 | sender signed32 | floor signed
//! ```

use std::collections::{BTreeMap, VecDeque};

use streamgauge_aggregates::partial::FloorMark;
use streamgauge_aggregates::watermark::{END_OF_TIME, WATERMARK_MIN};
use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned};

use super::{Merger, Refusal, RefusalReason};

const SAMPLE_INTERVAL_MS: u64 = 3_600_000;
/// Hourly samples for a week, plus the hour by which a record may have put the watermark ahead.
/// Hours without a batch have no sample, so neither an outage nor a clock jump shortens the week.
const SAMPLES_MAX: usize = 7 * 24 + 2;
/// When closed windows take too much space, the floor rises by one nth of their time span.
const DROPPED_PARTS: i64 = 8;
/// The type byte of an exchanged floor. It differs from those of all partial records.
pub(super) const FLOOR_RECORD: u8 = 255;

#[derive(Debug)]
pub struct Floor {
    time: i64,
    /// Pairs of a broker clock time and the watermark before that time, oldest first.
    samples: VecDeque<(i64, i64)>,
    /// The last floor that each task has sent: those of earlier stages, and this one.
    senders: BTreeMap<i32, i64>,
}

impl Floor {
    pub fn new() -> Floor {
        Floor {
            time: WATERMARK_MIN,
            samples: VecDeque::new(),
            senders: BTreeMap::new(),
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.time);
        put_unsigned(out, self.samples.len() as u64);
        for (clock_ms, watermark) in &self.samples {
            put_signed(out, *clock_ms);
            put_signed(out, *watermark);
        }
        put_unsigned(out, self.senders.len() as u64);
        for (sender, floor) in &self.senders {
            put_signed(out, (*sender).into());
            put_signed(out, *floor);
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Floor, CodecError> {
        let mut floor = Floor {
            time: reader.signed()?,
            ..Floor::new()
        };
        for _ in 0..reader.count()? {
            floor
                .samples
                .push_back((reader.signed()?, reader.signed()?));
        }
        for _ in 0..reader.count()? {
            floor.senders.insert(reader.signed32()?, reader.signed()?);
        }
        Ok(floor)
    }
}

impl Merger {
    /// The current floor; `None` unless the job [has
    /// one](streamgauge_physical_plan::plan::Plan::has_floor).
    pub fn floor(&self) -> Option<i64> {
        self.floor.as_ref().map(|floor| floor.time)
    }

    /// Records [`crate::combine::offset_counts::OffsetCounts::first_time_ms`] before a batch, and
    /// returns the minimum so far. It is not in snapshots, so pass it again after a restart.
    pub fn note_first_time(&mut self, time_ms: Option<i64>) -> Option<i64> {
        self.first_ms = self.first_ms.into_iter().chain(time_ms).min();
        self.first_ms
    }

    /// The size of the closed state, which is kept until the floor passes it.
    pub fn closed_bytes(&self) -> usize {
        self.operator.closed_state().bytes
    }

    /// True if the floor can free most of the state on disk, so that the job need not wait for
    /// space.
    pub fn has_only_closed_state_on_disk(&self) -> bool {
        let is_mostly_closed = |counted: usize| {
            let closed = self.operator.closed_state();
            counted == 0 || !closed.has_table && closed.bytes >= counted
        };
        self.floor.is_some() && is_mostly_closed(self.operator.cached().logical_bytes)
    }

    /// Returns the time for [`crate::combine::Combiner::raise_floor`], if the floor should rise.
    /// `bytes_max` is the limit on [`Merger::closed_bytes`].
    pub fn wanted_floor(&self, bytes_max: usize) -> Option<i64> {
        // Propose nothing in the middle of a batch: state below the floor may not be dropped yet.
        let floor = self.floor.as_ref().filter(|_| self.is_done())?;
        let oldest = floor.samples.front().map(|(_, watermark)| *watermark);
        let by_age = oldest.filter(|_| floor.samples.len() >= SAMPLES_MAX);
        let closed = self.operator.closed_state();
        let is_full = closed.bytes > bytes_max.min(closed.bytes_max.unwrap_or(usize::MAX));
        let expiry = closed.expiry.filter(|it| is_full && *it <= self.watermark);
        let by_size = expiry.map(|it| it + self.watermark.saturating_sub(it) / DROPPED_PARTS);
        by_age.max(by_size).filter(|wanted| *wanted > floor.time)
    }

    /// The lateness cutoff: windows that are closed at this time accept no more records.
    pub(crate) fn late_at(&self) -> i64 {
        let floor = self.floor().filter(|_| self.watermark <= END_OF_TIME / 2);
        floor.unwrap_or_else(|| self.job.late_at(self.watermark))
    }

    /// Refuses a batch whose floor is below the current one, which another combiner has raised.
    pub(super) fn floor_refusal(
        &self,
        combiner_id: i32,
        mark: Option<FloorMark>,
    ) -> Option<Refusal> {
        let (limit, reached) = (mark?.floor, self.floor()?);
        let reason = RefusalReason::Watermark { limit, reached };
        (limit < reached).then_some(Refusal {
            combiner_id,
            reason,
        })
    }

    pub(super) fn sample_watermark(&mut self, clock_ms: i64) {
        let is_due = |(last_ms, _): &(i64, i64)| last_ms.abs_diff(clock_ms) >= SAMPLE_INTERVAL_MS;
        if let Some(Floor { samples, .. }) = &mut self.floor
            && samples.back().is_none_or(is_due)
        {
            samples.push_back((clock_ms, self.watermark));
            samples.drain(..samples.len().saturating_sub(SAMPLES_MAX));
        }
    }

    /// Raises the floor, at most to the watermark. The next report drops the windows below it.
    pub(super) fn raise_floor(&mut self, time: i64) {
        if let Some(floor) = &mut self.floor {
            floor.time = floor.time.max(time.min(self.watermark));
        }
    }

    /// Sends the floor to later stages if it has risen. Call this before a barrier, so that a new
    /// floor follows the rows that were produced under the previous one.
    pub(super) fn send_floor(&mut self) {
        let own = self.internal_partition;
        if let Some((floor, exchange)) = self.floor.as_mut().zip(self.exchange.as_mut())
            && floor
                .senders
                .insert(own, floor.time)
                .unwrap_or(WATERMARK_MIN)
                < floor.time
        {
            let mut record = vec![FLOOR_RECORD];
            put_signed(&mut record, own.into());
            put_signed(&mut record, floor.time);
            exchange.outbox.broadcast(&record);
        }
    }

    /// Stores a sender's floor. `record` is what follows the [`FLOOR_RECORD`] byte.
    pub(super) fn receive_floor(&mut self, record: &[u8]) -> Result<(), CodecError> {
        let mut reader = Reader::new("exchanged floor", record);
        let (sender, time) = (reader.signed32()?, reader.signed()?);
        if let Some(floor) = &mut self.floor {
            floor.senders.insert(sender, time);
        }
        reader.finish()
    }

    /// The least floor among the tasks that send to this one.
    pub(super) fn floor_of_senders(&self) -> i64 {
        let of = |sender| self.floor.as_ref()?.senders.get(&sender).copied();
        let senders = self.exchange.iter().flat_map(|it| it.senders());
        senders.map(of).min().flatten().unwrap_or(WATERMARK_MIN)
    }
}
