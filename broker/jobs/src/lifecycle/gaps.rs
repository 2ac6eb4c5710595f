//! Stores a job version's losses in the cluster metadata, where they outlive the version.

use std::time::Duration;

use streamgauge_aggregates::incomplete::{Incomplete, Loss};
use streamgauge_catalog::version::{Begin, HandoverPhase, Position};
use streamgauge_cluster::controller::job_gaps::JobGapChange;
use streamgauge_process::logging;
use tokio::time::{Instant, sleep};

use crate::spec::{JobContext, JobSpec};
use crate::state::internal::StartMark;
use crate::status::StatusCell;

/// The minimum time between writes, since a job that lags behind retention loses records
/// continuously.
const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// The write interval doubles up to this while windows keep being marked incomplete.
const MARK_INTERVAL_MAX: Duration = Duration::from_secs(32);

pub(super) struct Gaps<'v> {
    pub job: &'v JobContext,
    pub spec: &'v JobSpec,
    pub start: &'v StartMark,
    pub status: &'v StatusCell,
}

impl Gaps<'_> {
    /// Stores new missed offsets and incomplete-window marks, on independent timers. Never returns.
    pub async fn keep_stored(self) {
        tokio::join!(self.keep_missed_stored(), self.keep_marks_stored());
    }

    async fn keep_missed_stored(&self) {
        loop {
            self.status.missed_more().await;
            if self.retried(|| self.store_missed()).await {
                sleep(STORE_INTERVAL).await;
            }
        }
    }

    async fn keep_marks_stored(&self) {
        let mut interval = STORE_INTERVAL;
        loop {
            let quiet_since = Instant::now();
            self.status.marked_more().await;
            if quiet_since.elapsed() > MARK_INTERVAL_MAX {
                interval = STORE_INTERVAL;
            }
            let marks = || {
                self.status
                    .offset_tracker(|offset_tracker| offset_tracker.incomplete())
            };
            let stored = marks();
            if self.retried(|| self.store_marks()).await {
                // End the wait early if the stored marks overstate a loss: a loss among a window's
                // first records looks major until the other records arrive.
                let end = Instant::now() + interval;
                sleep(STORE_INTERVAL).await;
                while Instant::now() < end && !stored.overstates(&marks()) {
                    sleep(STORE_INTERVAL).await;
                }
                interval = MARK_INTERVAL_MAX.min(2 * interval);
            }
        }
    }

    async fn retried<F: Future<Output = Result<bool, String>>>(
        &self,
        store: impl Fn() -> F,
    ) -> bool {
        loop {
            match store().await {
                Ok(has_written) => return has_written,
                Err(reason) => {
                    logging::debug!(topic = self.spec.name, reason, "a gap is not stored yet");
                }
            }
            sleep(STORE_INTERVAL).await;
        }
    }

    /// Stores the version's gaps once, unless the metadata already has them or cannot hold any.
    pub async fn store(&self) -> Result<(), String> {
        self.store_missed().await?;
        self.store_marks().await.map(drop)
    }

    async fn store_missed(&self) -> Result<bool, String> {
        let missed = self
            .status
            .offset_tracker(|offset_tracker| offset_tracker.report(self.spec.version.number));
        self.change(missed).await
    }

    async fn store_marks(&self) -> Result<bool, String> {
        let has_marks = self.job.plan.rules.is_none();
        self.change(has_marks.then(|| self.incomplete())).await
    }

    /// Writes `change` to the metadata. Returns false if it would change nothing.
    async fn change(&self, change: Option<JobGapChange>) -> Result<bool, String> {
        let (cluster, topic_id) = (&self.job.cluster, self.spec.derived.topic_id);
        let stored = cluster.job_gaps(topic_id);
        match change.filter(|it| stored.changed(it) != *stored) {
            Some(change) => cluster.change_gaps(topic_id, change).await.map(|()| true),
            None => Ok(false),
        }
    }

    fn incomplete(&self) -> JobGapChange {
        let (plan, version) = (&self.job.plan, &self.spec.version);
        let (mut windows, session_ms) = self
            .status
            .offset_tracker(|it| (it.incomplete(), it.session_ms()));
        windows.add_all(&plan.affected_windows(&windows.around(0, session_ms)));
        if let Some(replaced) = self.start.replaced
            && version.replaces_by_parts()
            && !self.reads_all()
            && replaced.first_ms > i64::MIN
        {
            let mut missed = Incomplete::default();
            missed.add_instant(Loss::Missed, replaced.first_ms);
            windows.add_all(&plan.affected_windows(&missed));
        }
        JobGapChange::Incomplete {
            version: version.number,
            windows,
            recomputed_from_ms: self.recomputed_from_ms(),
        }
    }

    /// True if single rows replace those of earlier versions by their keys.
    fn has_keys(&self) -> bool {
        self.job.plan.writes_upserts() || self.job.plan.latest.is_some()
    }

    fn reads_all(&self) -> bool {
        self.start.start_offsets.iter().all(|offset| *offset == 0)
    }

    /// The time from which a reset has replaced the earlier results, or `None` if it has not.
    fn recomputed_from_ms(&self) -> Option<i64> {
        let version = &self.spec.version;
        let is_reset = matches!(&version.begin, Begin::Reset(from) if *from != Position::Latest);
        let replaces = version.clears_topic() || !self.job.plan.writes_records() || self.has_keys();
        if !is_reset || self.spec.phase != HandoverPhase::Run || version.is_staging() || !replaces {
            return None;
        }
        let from_ms = match version.clears_topic() || self.reads_all() {
            true => i64::MIN,
            false => self
                .start
                .replaced
                .map(|it| it.whole_from_ms.or(it.missing_to_ms).unwrap_or(it.first_ms))?,
        };
        Some(from_ms.max(version.times().start))
    }
}
