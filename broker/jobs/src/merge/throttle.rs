//! Pauses the merge tasks upstream of a stage that lags far behind. Combine pauses much earlier,
//! but a join can produce unbounded exchanges from one batch, which would fill the disk.
//!
//! The stages cannot deadlock: a task applies its log regardless of its senders, and the last stage
//! is never paused.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use streamgauge_physical_plan::layout::Layout;
use tokio::sync::watch;

use super::merge_links::{MergeHandle, MergeLinks};
use crate::error::JobError;
use crate::partitions::log::JobLog;
use crate::status::JobStatus;

/// Earlier stages pause while a task lags by this many records, each of up to about 32 KiB.
const LAG_MAX: i64 = if cfg!(test) { 256 } else { 16_384 };
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// Updates [`MergeLinks::held_below`] until stopped. `tasks` is indexed by internal partition.
pub async fn throttle(
    layout: Layout,
    tasks: Vec<(Arc<dyn JobLog>, MergeHandle)>,
    links: MergeLinks,
    mut stop: watch::Receiver<bool>,
) -> Result<(), JobError> {
    let is_behind = |partition: &i32| {
        let Some((log, merge)) = tasks.get(partition.unsigned_abs() as usize) else {
            return false;
        };
        // Batches that a full task has searched are not lag: it needs more to find one that frees
        // state.
        let examined = |job: &mut JobStatus| job.merges.get(partition)?.progress.examined_to;
        let examined = links.status.update(examined).unwrap_or(0);
        let position = merge.applied.load(Ordering::Acquire).max(examined);
        log.high_watermark().saturating_sub(position) > LAG_MAX
    };
    loop {
        let last = (layout.sources()..layout.partitions()).rfind(is_behind);
        links.hold_below(last.map_or(0, |it| layout.range(layout.stage_of(it)).start));
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return Ok(()),
            () = tokio::time::sleep(LOOK_INTERVAL) => {}
        }
    }
}
