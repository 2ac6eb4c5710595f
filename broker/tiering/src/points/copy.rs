//! Uploads a snapshot of a log for a save point, reusing the objects of the previous point.

use std::ops::Range;
use std::time::Duration;

use streamgauge_process::backoff::Backoff;
use streamgauge_process::blocking;
use streamgauge_protocol::batch::BatchHeader;
use streamgauge_storage::log::LogReader;
use tokio::time::sleep;

use super::point::{CopiedObject, LogCopy, SavedLog};
use crate::archiver::Shared;
use crate::epochs::Fence;
use crate::names::random_id;
use crate::object::Object;
use crate::throttle::Turn;

/// A copy is uploaded again from scratch if it has more objects than this plus one for each block.
const SMALL_OBJECTS_MAX: u64 = 64;
/// The maximum size of a merged object, in blocks.
const MERGED_BLOCKS_MAX: usize = 4;
/// Attempts to upload each object. A final failure loses all objects uploaded for the copy so far.
const UPLOAD_ATTEMPTS: usize = 6;

#[derive(Clone)]
pub struct Snapshot {
    pub log: LogReader,
    pub taken_ms: i64,
    /// The log has all tombstones that were appended since this time.
    pub tombstones_since_ms: i64,
    pub is_throttled: bool,
}

impl Snapshot {
    /// Uploads the log up to `end_offset` for save point `number`, extending `previous` if
    /// possible.
    pub async fn upload(
        &self,
        shared: &Shared,
        fence: Fence<'_>,
        number: u64,
        end_offset: i64,
        previous: Option<SavedLog>,
    ) -> Result<LogCopy, String> {
        let (snapshot, block_bytes) = (self.clone(), shared.sizes.block_bytes);
        let permit = shared.uploads.acquire().await;
        let reusing = blocking::run(move || {
            let previous =
                previous.filter(|it| snapshot.continues(it, end_offset, block_bytes as u64));
            (
                previous.and_then(|it| it.copy),
                snapshot.crc_before(end_offset),
            )
        });
        let (previous, last_crc) = reusing.await.map_err(|error| error.to_string())?;
        drop(permit);
        let LogCopy {
            mut objects,
            taken_ms: mut since_ms,
            ..
        } = previous.unwrap_or_default();
        let start_offset = self.log.log_start_offset().min(end_offset);
        objects.retain(|it| it.end_offset > start_offset);
        let rest = |objects: &[CopiedObject]| {
            objects.last().map_or(start_offset, |it| it.end_offset)..end_offset
        };
        let mut may_merge = true;
        while !rest(&objects).is_empty() {
            let turn = match self.is_throttled {
                true => {
                    shared
                        .throttle
                        .turn(&shared.access.status.throttled_ms)
                        .await
                }
                false => Turn::default(),
            };
            let _permit = shared.uploads.acquire().await;
            let mut object = self.read(shared, rest(&objects)).await?;
            if std::mem::take(&mut may_merge) {
                let kept = self.unmerged(
                    &objects,
                    object.batch_bytes,
                    MERGED_BLOCKS_MAX * block_bytes,
                );
                if let Some(first) = objects.split_off(kept).first() {
                    since_ms = first.since_ms;
                    object = self.read(shared, rest(&objects)).await?;
                }
            }
            turn.charge(object.batch_bytes + object.index_bytes);
            let copied = CopiedObject {
                number,
                id: random_id(),
                end_offset: object.end_offset,
                bytes: object.batch_bytes as u64,
                index_bytes: object.index_bytes as u32,
                since_ms,
            };
            put(fence, &copied.name(), &object).await?;
            shared
                .access
                .status
                .uploaded_bytes
                .add(copied.bytes + u64::from(copied.index_bytes));
            objects.push(copied);
        }
        Ok(LogCopy {
            start_offset,
            taken_ms: self.taken_ms,
            last_crc,
            objects,
        })
    }

    /// Whether appending the new records to the `previous` copy gives a valid copy of this log,
    /// without far too many bytes or objects.
    fn continues(&self, previous: &SavedLog, end_offset: i64, block_bytes: u64) -> bool {
        let Some(copy) = &previous.copy else {
            return false;
        };
        let start_offset = self.log.log_start_offset();
        let kept = copy
            .objects
            .iter()
            .filter(|it| it.end_offset > start_offset);
        let bytes: u64 = kept.clone().map(|it| it.bytes).sum();
        copy.start_offset <= start_offset
            && previous.end_offset <= end_offset
            && (previous.end_offset == end_offset || copy.taken_ms >= self.tombstones_since_ms)
            && bytes <= 2 * self.log.size_in_bytes() + block_bytes
            && kept.count() as u64 <= SMALL_OBJECTS_MAX + bytes / block_bytes
            && self.crc_before(previous.end_offset) == copy.last_crc
    }

    /// Returns how many leading objects are kept unchanged. The rest are similar in size to the new
    /// records, and are merged and uploaded with them. So with slow input, the numbers of objects
    /// and of rewrites grow logarithmically.
    fn unmerged(&self, objects: &[CopiedObject], new_bytes: usize, bytes_max: usize) -> usize {
        let mut bytes = new_bytes as u64;
        let is_kept = |(at, object): (usize, &CopiedObject)| {
            let is_large = 2 * object.bytes > 3 * bytes || object.bytes + bytes > bytes_max as u64;
            bytes += object.bytes;
            is_large || at > 0 && object.since_ms < self.tombstones_since_ms
        };
        objects
            .iter()
            .enumerate()
            .rposition(is_kept)
            .map_or(0, |at| at + 1)
    }

    /// The CRC of the batch that contains `offset - 1`. May block on disk I/O.
    fn crc_before(&self, offset: i64) -> Option<u32> {
        let read = self.log.read(offset - 1, 1, offset, true).ok()?;
        Some(BatchHeader::parse(read.slices.first()?).ok()?.crc)
    }

    async fn read(&self, shared: &Shared, offsets: Range<i64>) -> Result<Object, String> {
        let (log, sizes, from) = (self.log.clone(), shared.sizes, offsets.start);
        let read = blocking::run(move || Object::read(&log, offsets, sizes)).await;
        match read.map_err(|error| error.to_string())? {
            Ok(object) if object.end_offset > from => Ok(object),
            Ok(_) => Err(format!("the log cannot be read at offset {from}")),
            Err(error) => Err(error.to_string()),
        }
    }
}

async fn put(fence: Fence<'_>, name: &str, object: &Object) -> Result<(), String> {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::MAX).retrying_at_once();
    for _ in 1..UPLOAD_ATTEMPTS {
        if fence
            .store
            .put_parts(name, object.parts.clone())
            .await
            .is_ok()
        {
            return Ok(());
        }
        sleep(backoff.next_wait()).await;
    }
    fence.store.put_parts(name, object.parts.clone()).await
}
