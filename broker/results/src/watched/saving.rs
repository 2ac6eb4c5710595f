//! Saves a live packed table to the disk cache, and restores it.
//!
//! A saved table reflects the topic up to an offset in each partition. So reading from those
//! offsets yields all later revisions, provided that the logs are still the same, and that
//! compaction has removed no tombstone since.

use std::io;
use std::sync::Arc;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::reader::PartitionReader;
use streamgauge_logical_plan::migrate::cache_key;
use streamgauge_process::logging;
use streamgauge_protocol::batch::BatchIter;
use uuid::Uuid;

use super::state::{Place, State};
use super::{Contents, Turn, Wanted, Watched};
use crate::blocking::blocking;
use crate::cache::{Cache, Frames};

/// A table is saved again once the new records reach `1 / UNSAVED_PARTS` of its rows, and at least
/// `UNSAVED_RECORDS_MIN`.
const UNSAVED_PARTS: usize = 32;
const UNSAVED_RECORDS_MIN: usize = if cfg!(test) { 20 } else { 20_000 };
/// A table that covers this much time may replace a saved one of any range. It is the web UI's
/// longest range.
const RANGE_MS_ENOUGH: i64 = 30 * 86_400_000;

/// The first frame of a cache file. Each further frame holds one group.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Header {
    /// A fingerprint of everything that determines how a record is interpreted.
    meaning: String,
    saved: Saved,
    /// For each partition: the first offset, the next offset to read, and the checksum of the batch
    /// before the next offset.
    places: Vec<(i64, i64, Option<u32>)>,
}

impl Header {
    /// Opens a topic's cache file, with blocking I/O. Returns its header, and its frames positioned
    /// at the first group.
    pub fn open(cache: &Cache, topic_id: Uuid) -> io::Result<(Header, Frames)> {
        let mut frames = cache.open(topic_id)?;
        let header = postcard::from_bytes(&frames.read()?.unwrap_or_default());
        Ok((header.map_err(io::Error::other)?, frames))
    }

    pub fn age_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(self.saved.at_ms)
    }

    pub fn first_offsets(&self) -> Vec<i64> {
        self.places.iter().map(|it| it.0).collect()
    }
}

/// The time range and the log position that a saved table covers.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Saved {
    at_ms: i64,
    complete_after: i64,
    /// The sum of the next offsets of all partitions.
    position: i64,
}

impl Saved {
    fn range_ms(self) -> i64 {
        self.at_ms.saturating_sub(self.complete_after)
    }
}

impl Watched {
    fn cache(&self) -> Option<Arc<Cache>> {
        let packing = self.packing.as_ref().filter(|_| self.until.is_none())?;
        packing.cache.get().cloned()
    }

    fn meaning(&self) -> String {
        let versions = &self.topic.derived.versions;
        let skips_groups = versions.has_recomputed && versions.has_changed_keys;
        let groups = Vec::from_iter(self.topic.group_columns());
        let columns = Vec::from_iter(self.topic.columns.iter().map(|it| &it.name));
        let (partitions, text) = (self.logs.len(), cache_key(&versions.front().declaration));
        format!("{partitions} {skips_groups} {groups:?} {columns:?} {text}")
    }

    /// Saves the table to disk if that is due. Call this after reading to the end of the topic.
    pub(super) async fn save_if_due(
        self: &Arc<Self>,
        turn: &Turn,
        cluster: &dyn JobCluster,
        now_ms: i64,
    ) {
        let Some(cache) = self.cache().filter(|_| !cluster.is_low_on_space()) else {
            return;
        };
        let age_ms_max = cluster
            .tombstone_retention_ms(self.topic.name())
            .unwrap_or(i64::MAX);
        let Some((saved, places)) = self.lock().unsaved(now_ms, age_ms_max) else {
            return;
        };
        let places = self.logs.iter().zip(places).map(|(log, it)| async move {
            (
                it.start_offset,
                it.next_offset,
                checksum_before(log, it.next_offset).await,
            )
        });
        let header = Header {
            meaning: self.meaning(),
            saved,
            places: join_all(places).await,
        };
        let saving = self.change(turn, move |watched, state| {
            (state.saved, state.is_saved_stale) = (saved, false);
            let payloads = [postcard::to_vec(&header).map_err(io::Error::other)]
                .into_iter()
                .chain(state.contents.table.encoded_groups());
            cache.write(watched.topic.derived.topic_id, payloads)
        });
        if let Err(error) = saving.await {
            logging::warn!(topic = self.topic.name(), %error, "results cannot be cached on disk");
        }
    }

    /// Restores the table from the disk cache. Returns false if it must be read from its topic.
    pub(super) async fn restore(
        self: &Arc<Self>,
        turn: &Turn,
        cluster: &dyn JobCluster,
        wanted: Wanted,
    ) -> bool {
        let restored = self.try_restore(turn, cluster, wanted).await;
        if let Some(error) = restored
            .as_ref()
            .err()
            .filter(|it| it.kind() != io::ErrorKind::NotFound)
        {
            logging::info!(topic = self.topic.name(), %error, "the cache of results is ignored");
        }
        restored.unwrap_or(false)
    }

    async fn try_restore(
        self: &Arc<Self>,
        turn: &Turn,
        cluster: &dyn JobCluster,
        wanted: Wanted,
    ) -> io::Result<bool> {
        let (Some(cache), topic_id) = (self.cache(), self.topic.derived.topic_id) else {
            return Ok(false);
        };
        let (header, frames) = blocking(move || Header::open(&cache, topic_id)).await?;
        let age_ms = header.age_ms(wanted.now_ms);
        let retention_ms = cluster.tombstone_retention_ms(self.topic.name());
        let is_usable = header.meaning == self.meaning()
            && header.saved.complete_after <= wanted.after_ms
            && header.saved.at_ms > wanted.after_ms
            // With `key: group`, compaction also removes the revisions of earlier windows.
            && retention_ms.is_none_or(|it| age_ms < it && !self.topic.plan.keeps_latest_only())
            && self
                .packing
                .as_ref()
                .is_some_and(|it| it.budget.could_hold(frames.file_bytes));
        if !is_usable {
            return Ok(false);
        }
        for (log, (_, next_offset, checksum)) in self.logs.iter().zip(&header.places) {
            let is_same =
                checksum.is_some() && checksum_before(log, *next_offset).await == *checksum;
            // Reject the file if the log has changed, unless all saved results of the partition
            // have been deleted: those are dropped anyway.
            if !is_same && log.offset_at(i64::MIN).await.map_err(io::Error::other)? < *next_offset {
                return Ok(false);
            }
        }
        self.change(turn, move |watched, state| {
            state.restore(watched, &header, frames)
        })
        .await?;
        Ok(true)
    }
}

impl State {
    /// Returns the table's extent and read positions if it should be saved.
    fn unsaved(&self, now_ms: i64, age_ms_max: i64) -> Option<(Saved, Vec<Place>)> {
        const RENEWAL_MS_MIN: i64 = 600_000;
        let (before, contents) = (self.saved, &self.contents);
        let now = Saved {
            at_ms: now_ms,
            complete_after: contents.complete_after,
            position: self.places.iter().map(|it| it.next_offset).sum(),
        };
        let (rows, records) = (
            contents.table.rows(),
            now.position.abs_diff(before.position),
        );
        let renewal_ms = match self.is_saved_stale {
            true => RENEWAL_MS_MIN,
            false => RENEWAL_MS_MIN.max(age_ms_max / 2),
        };
        let is_due = records >= UNSAVED_RECORDS_MIN.max(rows / UNSAVED_PARTS) as u64
            || now_ms.saturating_sub(before.at_ms) > renewal_ms;
        let is_worth = rows >= UNSAVED_RECORDS_MIN
            && now.range_ms() >= (before.range_ms() / 4 * 3).min(RANGE_MS_ENOUGH);
        (is_due && is_worth && !contents.lacks_groups && !contents.is_cut)
            .then(|| (now, self.places.clone()))
    }

    fn restore(
        &mut self,
        watched: &Watched,
        header: &Header,
        mut frames: Frames,
    ) -> io::Result<()> {
        let block_rows = watched.packing.as_ref().map(|it| it.block_rows);
        // Leave `places` empty for now, so that the table counts as unread if restoring fails.
        self.begin(
            Vec::new(),
            Contents::new(&watched.topic, header.saved.complete_after, block_rows),
        );
        while let Some(group) = frames.read()? {
            self.contents
                .table
                .restore_group(&group)
                .map_err(io::Error::other)?;
            self.charge().map_err(io::Error::other)?;
        }
        let places = header
            .places
            .iter()
            .map(|(start_offset, next_offset, _)| Place {
                start_offset: *start_offset,
                next_offset: *next_offset,
                end_offset: i64::MAX,
                is_cut: false,
            });
        (self.places, self.saved, self.deletions_checked_at) =
            (places.collect(), header.saved, None);
        Ok(())
    }
}

/// The checksum of the batch just before `offset`. It detects whether a restore or a recovery has
/// replaced that batch.
async fn checksum_before(log: &PartitionReader, offset: i64) -> Option<u32> {
    let chunk = log
        .read(Some(offset - 1).filter(|it| *it >= 0)?, 1)
        .await
        .ok()?;
    let batches = chunk.slices.into_iter().flat_map(BatchIter::new).flatten();
    let mut headers = batches.map(|(header, _)| header);
    headers
        .find(|it| it.last_offset() + 1 == offset)
        .map(|it| it.crc)
}
