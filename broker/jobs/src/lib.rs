//! The runtime of aggregations: it feeds jobs from partitions and appends their results.
//!
//! A topic with the config `aggregation` is a derived topic, and a job produces its records. The
//! supervisor reconciles the running jobs with the metadata. A job consists of one combine task
//! over all source partitions, and one merge task for each partition of its internal topic
//! `__aggregation-<derived topic>`. A job whose key changes has several *stages*, each with a range
//! of these partitions:
//!
//! ```text
//! source partitions -> combine task -> internal partitions -> merge tasks
//!     [-> exchange -> internal partitions -> merge tasks]
//!     -> derived, late and dead-letter partitions
//! ```
//!
//! The *job leader* is the leader of a job's first internal partition. The combine task runs there,
//! but lets the leaders of the source partitions pre-aggregate their records (`delegation`). Each
//! merge task runs on its partition's leader (`merge_place`). `worker` is the remote side of both.
//! While a changed declaration takes over, each *version* runs as a separate job (`handover`).
//!
//! Jobs access logs and metadata through two narrow traits ([`log::JobLog`],
//! [`cluster::JobCluster`]). They run on dedicated threads, because aggregating, decompressing and
//! reading cold logs would stall connections.

#[cfg(any(test, feature = "test-util"))]
pub mod test_util;

mod lifecycle;

mod combine_task;

mod remote;

mod merge;

mod spec;

mod config;

mod source;

mod state;
pub mod status;

mod offset_stats;

mod error;

mod partitions;

mod safeguards;

mod clock;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use streamgauge_process::fatal::Failures;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use cluster::JobCluster;
pub use config::{Clock, JobsConfig};
pub use lifecycle::supervisor::supervise;
pub use lifecycle::{declaration_files, declared, source_ends};
pub use merge::output::without_generation;
pub use partitions::broker_cluster::BrokerCluster;
pub use partitions::{cluster, log, partition_request, reader};
pub use safeguards::{budget, crashes};
pub use source::new_records::NewRecords;
pub use source::schemas;
pub use source::shared_reads::SharedReads;
pub use state::checkpoint::CheckpointPolicy;
pub use status::{StatusRegistry, limits, overview};

/// A handle to the runtime while it runs.
pub struct JobsHandle {
    stop: watch::Sender<bool>,
    supervisor: JoinHandle<()>,
    /// `None` only while the handle is being dropped.
    runtime: Option<Runtime>,
}

/// Starts the runtime on its own threads. It reports what each job is doing in `statuses`. Fails if
/// the system cannot create the threads.
pub fn start(
    cluster: Arc<dyn JobCluster>,
    config: JobsConfig,
    statuses: Arc<StatusRegistry>,
    failures: &Failures,
) -> std::io::Result<JobsHandle> {
    let threads = std::thread::available_parallelism().map_or(1, |threads| threads.get());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("jobs")
        .on_thread_park(streamgauge_process::heap::trim)
        .enable_all()
        .build()?;
    let (stop, stopped) = watch::channel(false);
    let supervising = supervise(cluster, config, statuses, stopped);
    let supervisor = runtime.spawn(failures.guarded("the supervisor of aggregations", supervising));
    Ok(JobsHandle {
        stop,
        supervisor,
        runtime: Some(runtime),
    })
}

impl JobsHandle {
    /// Stops all jobs cleanly: waits for in-flight appends, and writes a checkpoint. Call this
    /// while the partitions still accept appends.
    pub async fn stop(mut self) {
        self.stop.send_replace(true);
        // Ignore a failure of the supervisor: `Failures::guarded` has reported it.
        drop((&mut self.supervisor).await);
    }
}

impl Drop for JobsHandle {
    /// Shuts the runtime down in the background. Dropping a tokio runtime would block until its
    /// tasks end, which async code must not do.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
