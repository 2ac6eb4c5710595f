//! Occasional reads of a partition, whichever broker leads it. A [`ClusterLog`] adds background
//! tasks that track the leader's positions and send appends.
//!
//! [`ClusterLog`]: super::cluster_log::ClusterLog

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_replica::shard::derived_times::DerivedTime;
use streamgauge_replica::shard::mirror::SourceEnd;

use super::cluster_log::PartitionPlace;
use super::log::{Chunk, JobLog, LogError};
use super::partition_request::{self, Operation, Positions};

pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

/// Health checks for a partition's local replica and leader, in addition to [`PartitionPlace`].
pub(crate) trait Liveness: Send + Sync + 'static {
    /// True if the local replica is the leader, or an in-sync follower of a live leader.
    fn is_current(&self) -> bool;

    /// True while clients may still be waiting for a vanished broker: a former leader of this
    /// partition if `_of_this_partition` is set, otherwise any broker.
    fn has_stuck_clients(&self, _of_this_partition: bool) -> bool {
        false
    }
}

/// Reads a partition from the local replica or its leader, without background tasks.
pub struct PartitionReader {
    place: Arc<dyn PartitionPlace>,
    /// If this is `None`, the local replica always counts as up to date.
    liveness: Option<Arc<dyn Liveness>>,
}

impl PartitionReader {
    pub fn new(place: impl PartitionPlace) -> PartitionReader {
        PartitionReader {
            place: Arc::new(place),
            liveness: None,
        }
    }

    pub(crate) fn with_liveness(place: impl PartitionPlace + Liveness) -> PartitionReader {
        let place = Arc::new(place);
        PartitionReader {
            liveness: Some(Arc::clone(&place) as _),
            place,
        }
    }

    /// The local replica, even if it lags. Its records are valid, but its end offset may be stale.
    pub(crate) fn replica(&self) -> Option<Arc<dyn JobLog>> {
        self.place.replica()
    }

    /// The replica here, unless it is catching up or cut off from its leader.
    pub(crate) fn current_replica(&self) -> Option<Arc<dyn JobLog>> {
        let is_current = self.liveness.as_ref().is_none_or(|it| it.is_current());
        is_current.then(|| self.replica()).flatten()
    }

    /// See [`Liveness::has_stuck_clients`].
    pub(crate) fn has_stuck_clients(&self, of_this_partition: bool) -> bool {
        (self.liveness.as_ref()).is_some_and(|it| it.has_stuck_clients(of_this_partition))
    }

    /// The local replica, if it is the leader.
    pub(crate) fn led_here(&self) -> Option<Arc<dyn JobLog>> {
        self.replica().filter(|replica| replica.is_serving())
    }

    pub(crate) fn has_leader_elsewhere(&self) -> bool {
        self.place.leader().is_some()
    }

    /// Sends an operation to the leader. Fails unless that is another broker.
    pub(crate) async fn ask(
        &self,
        operation: &Operation,
        time_max: Duration,
    ) -> Result<Bytes, LogError> {
        let leader = self.place.leader().ok_or(LogError::NotLeader)?;
        self.place.ask(leader, operation, time_max).await
    }

    /// The current positions of the leader's log. A follower may lack acknowledged records.
    pub async fn positions(&self) -> Result<Positions, LogError> {
        if let Some(here) = self.current_replica().filter(|it| it.is_serving()) {
            return Ok(Positions::of(&*here));
        }
        let request = Operation::Positions {
            high_watermark: -1,
            leader_epoch: -1,
            wait_ms: 0,
        };
        partition_request::positions(self.ask(&request, PATIENCE).await?)
    }

    /// See [`JobLog::source_end`].
    pub(crate) async fn source_end(&self) -> Option<SourceEnd> {
        self.source_ends().await.map(|(end, _)| end)
    }

    /// See [`JobLog::source_ends`].
    pub(crate) async fn source_ends(&self) -> Option<(SourceEnd, i64)> {
        if let Some(here) = self.led_here() {
            return here.source_ends().await;
        }
        let asked_at = tokio::time::Instant::now();
        let answer = self.ask(&Operation::SourceEnd, PATIENCE).await.ok()?;
        partition_request::source_ends(answer, asked_at)
    }

    async fn read_there(&self, offset: i64, bytes_max: usize) -> Result<Chunk, LogError> {
        let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
        let operation = Operation::Read { offset, bytes_max };
        let answer = self.ask(&operation, PATIENCE).await?;
        partition_request::read(answer, offset)
    }

    /// See [`JobLog::read`].
    pub async fn read(&self, offset: i64, bytes_max: usize) -> Result<Chunk, LogError> {
        let replica = self.current_replica();
        self.read_with(replica, offset, bytes_max).await
    }

    /// Reads from `replica`, falling back to the leader for offsets that it lacks.
    pub(crate) async fn read_with(
        &self,
        replica: Option<Arc<dyn JobLog>>,
        offset: i64,
        bytes_max: usize,
    ) -> Result<Chunk, LogError> {
        let Some(here) = replica else {
            return self.read_there(offset, bytes_max).await;
        };
        let is_leading = here.is_serving();
        if !is_leading && offset >= here.stable_offset() {
            // The follower may lag behind an offset that the caller has already seen.
            return self.read_there(offset, bytes_max).await;
        }
        match here.read(offset, bytes_max).await {
            // A follower may also retain fewer records than its leader.
            Err(LogError::OutOfRange { .. }) if !is_leading => {
                self.read_there(offset, bytes_max).await
            }
            read => read,
        }
    }

    /// See [`JobLog::offset_at`].
    pub async fn offset_at(&self, time_ms: i64) -> Result<i64, LogError> {
        if let Some(here) = self.led_here() {
            return here.offset_at(time_ms).await;
        }
        let operation = Operation::OffsetAt { time_ms };
        partition_request::offset_at(self.ask(&operation, PATIENCE).await?)
    }

    /// See [`JobLog::derived_time`].
    pub async fn derived_time(
        &self,
        derived_partition: i32,
        wanted_ms: i64,
    ) -> Result<DerivedTime, LogError> {
        if let Some(here) = self.led_here() {
            return here.derived_time(derived_partition, wanted_ms).await;
        }
        let operation = Operation::DerivedTime {
            derived_partition,
            wanted_ms,
        };
        partition_request::derived_time(self.ask(&operation, PATIENCE).await?)
    }
}
