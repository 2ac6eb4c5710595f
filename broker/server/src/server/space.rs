//! Measures the file system of the data directory for the broker's [`Space`].

use std::path::Path;
use std::sync::Arc;

use rustix::fs::statvfs;
use streamgauge_config::{BrokerConfig, DISK_FREE_BYTES_MIN};
use streamgauge_process::logging;
use streamgauge_replica::space::Space;
use streamgauge_replica::topics::is_essential;
use streamgauge_storage::disk::Disk;

/// Sets up the tracking of free disk space. `None` if the broker writes until the disk is full.
pub(super) fn open(
    config: &BrokerConfig,
    disk: Arc<dyn Disk>,
    directory: &Path,
) -> Option<Arc<Space>> {
    let floor_bytes = config.disk_free_bytes_min();
    let disk_bytes = statvfs(directory).map_or(0, |it| it.f_blocks.saturating_mul(it.f_frsize));
    if disk_bytes == 0 {
        logging::warn!("the file system reports no size, so {DISK_FREE_BYTES_MIN} has no effect");
    }
    let path = directory.to_owned();
    let measure = Box::new(move || {
        let space = statvfs(&path)?;
        Ok(space.f_bavail.saturating_mul(space.f_frsize))
    });
    Space::open(
        disk,
        directory,
        disk_bytes,
        floor_bytes,
        measure,
        is_essential,
    )
}
