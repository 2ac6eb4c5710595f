//! Applies `retention.ms` and `retention.bytes` to the objects of a partition.

use streamgauge_config::TopicConfig;
use streamgauge_storage::log::remote::{Extent, Phase, RemoteLog};

use crate::names::Folder;
use crate::reader::Reader;

/// The inputs for applying retention to one partition at one moment.
pub struct Retention<'a> {
    pub config: &'a TopicConfig,
    pub remote: &'a RemoteLog,
    /// The size of the local segments that are not in the store.
    pub local_bytes: u64,
    /// The largest timestamp of the local log. Only `retention.clock=newest` needs it.
    pub local_max_timestamp: Option<i64>,
    pub now_ms: i64,
}

impl Retention<'_> {
    /// Returns the remote log without its leading expired objects, or `None` if none has expired.
    pub async fn apply(
        &self,
        folder: Folder,
        reader: &Reader,
    ) -> Result<Option<RemoteLog>, String> {
        let mut stack: Vec<Extent> = self.remote.extents.iter().rev().copied().collect();
        let mut last_expired = None;
        while let Some(extent) = stack.pop() {
            if extent.end_position() <= self.remote.start_position {
                continue;
            }
            if self.has_expired(&extent) {
                last_expired = Some(extent);
            } else if extent.level == 0 || !self.may_expire_within(&extent) {
                break;
            } else {
                stack.extend(reader.load_page(folder, &extent).await?.iter().rev());
            }
        }
        Ok(last_expired.map(|last| {
            let mut remote = self.remote.clone();
            remote.start_offset = remote.start_offset.max(last.end_offset);
            remote.start_position = last.end_position();
            remote.extents.retain(|it| it.end_offset > last.end_offset);
            remote
        }))
    }

    /// Whether any object in `page` could have expired. Without this check, an idle partition would
    /// needlessly load its first pages in every interval.
    fn may_expire_within(&self, page: &Extent) -> bool {
        let config = self.config;
        page.base_offset < self.remote.start_offset
            || self.remote.phase == Phase::Active
                && config.cleanup_policy.delete
                && (config.retention_bytes >= 0 || config.retention_ms >= 0)
    }

    fn has_expired(&self, extent: &Extent) -> bool {
        let bytes_after = self
            .remote
            .end_position
            .saturating_sub(extent.end_position());
        let is_in_excess = u64::try_from(self.config.retention_bytes)
            .is_ok_and(|bytes_max| bytes_after + self.local_bytes >= bytes_max);
        // Retention limits apply only to a tiered log. A backup just follows the local log's start.
        extent.end_offset <= self.remote.start_offset
            || self.remote.phase == Phase::Active
                && self.config.cleanup_policy.delete
                && (is_in_excess || extent.level == 0 && self.is_too_old(extent))
    }

    /// Whether an object is older than `retention.ms`. Where the write time is needed, the upload
    /// time is used, which is later, so no record expires too early.
    fn is_too_old(&self, object: &Extent) -> bool {
        let (config, own_ms) = (self.config, object.max_timestamp);
        let time_ms = match config.ages_by_write_time || own_ms < 0 {
            true => object.uploaded_ms,
            false => own_ms,
        };
        let is_far_later = |other_ms: i64| other_ms.saturating_sub(own_ms) > config.retention_ms;
        let remote_timestamps = self.remote.extents.iter().map(|it| it.max_timestamp);
        let mut timestamps = remote_timestamps.chain(self.local_max_timestamp);
        config.retention_ms >= 0
            && self.now_ms.saturating_sub(time_ms) > config.retention_ms
            && (!config.ages_by_newest_record || timestamps.any(is_far_later))
    }
}
