//! While the state is too large for the next batch, looks for a later one that makes it smaller.

use std::collections::BTreeMap;

use streamgauge_aggregates::partial::OffsetRange;
use streamgauge_stream::merge::Lookahead;

use super::Running;
use super::applying::read_batches;
use crate::error::JobError;
use crate::state::internal::{Entry, classify};
use crate::status::limits::BrokerLimits;

/// While keys may yet expire, combine keeps sending until the waiting batches reach this size or
/// the state's, whichever is larger.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// A pause at a full state. It ends when the limits change, or a later batch would free state.
pub(super) struct Pause {
    pub limits: BrokerLimits,
    /// The waiting batches up to this offset were searched, and none frees state.
    pub searched_to: i64,
    /// The latest offset range in the searched batches, by source partition.
    offset_ranges: BTreeMap<i32, OffsetRange>,
    /// The total size of the searched batches.
    bytes: usize,
    /// Tracks when keys will expire. Set if the state has a TTL.
    pub expiry: Option<Lookahead>,
    /// See [`crate::status::progress::MergeProgress::examined_to`].
    pub examined_to: Option<i64>,
}

impl Running {
    pub(super) fn begin_pause(&mut self, limits: BrokerLimits) {
        self.pause = Some(Pause {
            limits,
            searched_to: self.position,
            offset_ranges: BTreeMap::new(),
            bytes: 0,
            expiry: self.merger.look_ahead(),
            examined_to: None,
        });
    }

    /// Searches one chunk of the log for a batch that closes a window or expires keys. All batches
    /// up to that one can then be applied, since the state exceeds its limit only briefly. The
    /// job's status reports a pause only if there is no such batch up to the log's end.
    pub(super) async fn look_for_relief(&mut self, from: i64, end: i64) -> Result<bool, JobError> {
        let (batches, next_offset) = read_batches(&*self.task.log, from).await?;
        for (header, batch) in &batches {
            let entry = classify(header, batch)
                .map_err(|error| JobError::corrupt(header.base_offset, error))?;
            let is_cured = matches!(&entry, Entry::Fence(it) if self.shortens_ttl_at(it)?);
            let Some(pause) = &mut self.pause else {
                return Ok(true);
            };
            let drains = match entry {
                Entry::Partials { .. } => {
                    pause.bytes += batch.len();
                    let expiry = pause.expiry.as_mut();
                    expiry.is_some_and(|it| self.merger.is_worth_draining(batch, it))
                }
                _ => is_cured,
            };
            if drains {
                self.drain_to = header.last_offset() + 1;
            } else if self.merger.is_relief(batch, &mut pause.offset_ranges) {
                self.relief_at = header.last_offset() + 1;
            } else {
                continue;
            }
            self.end_pause();
            return Ok(true);
        }
        let bytes_max = WAITING_BYTES_MAX.max(self.merger.state_size().bytes);
        let Some(pause) = &mut self.pause else {
            return Ok(true);
        };
        pause.searched_to = next_offset;
        if pause.expiry.is_some() && pause.bytes <= bytes_max && self.merger.may_drain() {
            pause.examined_to = Some(next_offset);
        }
        if next_offset >= end {
            let limits = pause.limits;
            self.show_full_state(limits);
        }
        Ok(true)
    }

    /// True while key expiry may still end the pause without intervention.
    pub(super) fn awaits_expiry(&self) -> bool {
        let pause = self.pause.as_ref();
        pause.is_some_and(|it| it.examined_to == Some(it.searched_to))
    }
}
