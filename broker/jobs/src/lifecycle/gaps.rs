//! Stores what a version of a job has missed in the metadata, where it outlives the version.

use std::time::Duration;

use streamgauge_process::logging;

use crate::partitions::cluster::JobCluster;
use crate::spec::JobSpec;
use crate::status::StatusCell;

/// A job that stays behind retention misses records all the time.
const STORE_INTERVAL: Duration = Duration::from_secs(1);

/// Stores each new gap. Never returns.
pub(super) async fn keep_stored(cluster: &dyn JobCluster, spec: &JobSpec, status: &StatusCell) {
    loop {
        status.missed_more().await;
        loop {
            // The level may be raised while the job runs.
            let may_store = cluster.may_store_gaps();
            let stored = store(cluster, spec, status).await;
            if let Err(reason) = &stored {
                logging::debug!(topic = spec.name, reason, "a gap is not stored yet");
            }
            tokio::time::sleep(STORE_INTERVAL).await;
            if may_store && stored.is_ok() {
                break;
            }
        }
    }
}

/// Does nothing if the metadata has the version's gaps, or cannot hold any.
pub(super) async fn store(
    cluster: &dyn JobCluster,
    spec: &JobSpec,
    status: &StatusCell,
) -> Result<(), String> {
    let report = status.books(|books| books.report(spec.version.number));
    let Some(report) = report.filter(|_| cluster.may_store_gaps()) else {
        return Ok(());
    };
    let stored = cluster.job_gaps(spec.derived.topic_id);
    match stored.changed(&report) == *stored {
        true => Ok(()),
        false => cluster.change_gaps(spec.derived.topic_id, report).await,
    }
}
