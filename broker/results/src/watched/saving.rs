//! Saves a packed table that follows its topic, and restores it.
//!
//! A saved table is the topic up to an offset in each partition. So reading on from there brings
//! all revisions, provided that the logs are still the same, and that compaction has removed no
//! tombstone since.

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

/// A table is saved again once it has read this part of its size, and at least so many records.
const UNSAVED_PARTS: usize = 32;
const UNSAVED_RECORDS_MIN: usize = if cfg!(test) { 20 } else { 20_000 };
/// A table of this time range replaces a saved one of any range. It is the web UI's longest.
const RANGE_MS_ENOUGH: i64 = 30 * 86_400_000;

/// The first payload of a file. Each further one is a group.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Header {
    /// All that decides how a record is read.
    meaning: String,
    saved: Saved,
    /// By partition: the first and the next offset, and the checksum of the batch before that.
    places: Vec<(i64, i64, Option<u32>)>,
}

impl Header {
    /// Blocks. The frames are at the first group.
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

/// The extent of a saved table.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Saved {
    at_ms: i64,
    complete_after: i64,
    /// The sum of the next offsets.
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

    /// Call this when the table has been read to the end of its topic.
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

    /// Returns false if the table must be read from its topic.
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
            // The results of a partition that has lost them all are dropped anyway.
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
    /// The table's extent and places, if it is worth saving.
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
        // Without places, the table counts as unread if this fails.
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

/// The checksum of the batch that ends at an offset. A restore or a recovery may have replaced it.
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
