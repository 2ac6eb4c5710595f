//! Queries a job for the time up to which its results are complete.
//!
//! A quiet job emits a window without records only on request. Alert rules request that, and so do
//! charts. Otherwise a source that has stopped would keep showing its last count.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::log::LogError;
use tokio::time::{Instant, sleep, timeout};

use super::{Progress, Refreshed};
use crate::topic::ResultTopic;

/// The timeout for the job to report its progress.
const PATIENCE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the job's progress, or `None` if it is unavailable. Also requests that the job emit
/// windows up to `wanted_ms`, if that depends only on its clock.
pub(crate) async fn progress(
    topic: &ResultTopic,
    cluster: &dyn JobCluster,
    wanted_ms: i64,
) -> Option<Progress> {
    let internal = cluster.topic(&topic.derived.internal_topic())?;
    let job = cluster.reader(internal.topic_id, 0);
    let partitions = 0..topic.derived.partitions;
    let times = join_all(partitions.map(|partition| job.derived_time(partition, wanted_ms)));
    let times = timeout(PATIENCE, times).await.ok()?;
    let times: Result<Vec<_>, LogError> = times.into_iter().collect();
    let times = times.ok()?;
    let (watermark, reported) = topic.plan.finality().complete_to(
        times.iter().map(|time| time.watermark_ms).min()?,
        times.iter().map(|time| time.reported_ms).min()?,
    );
    let progress = Progress {
        watermark,
        reported,
        is_quiet: times.iter().all(|time| time.is_quiet),
    };
    // Before the first record, there is no watermark.
    (progress.watermark > i64::MIN).then_some(progress)
}

impl Refreshed {
    /// Requests that the job emit its next window, if that has ended by the clock and ends by
    /// `until_ms`. Returns true if the job has emitted it, so that the contents need another
    /// refresh.
    pub(crate) async fn request_report(
        &self,
        cluster: &dyn JobCluster,
        until_ms: i64,
        now_ms: i64,
    ) -> bool {
        let (watched, topic) = (&self.watched, &*self.watched.topic);
        let (known, plan) = (watched.lock().contents.progress, &topic.plan);
        let Some(known) = known.filter(|it| it.is_quiet || plan.event_time.follows_clock()) else {
            return false;
        };
        let last_ms = topic.next_end(known.reported.saturating_add(1)) - 1;
        let wanted_ms = plan.finality().needed_ms(last_ms);
        // Request only a window that is due. The job keeps just the latest request, so a premature
        // one would delay those of alert rules.
        let delay_ms = (plan.max_out_of_orderness_ms).saturating_add(plan.result_delay_ms());
        let is_due = wanted_ms.saturating_add(delay_ms) < now_ms;
        if !is_due || last_ms >= until_ms || topic.step_ms(last_ms).is_none() {
            return false;
        }
        // Poll only on the first request for this time, so that a stalled job delays no others.
        let is_new = watched.requested_ms.swap(wanted_ms, Ordering::Relaxed) != wanted_ms;
        let began_at = Instant::now();
        while let Some(progress) = progress(topic, cluster, wanted_ms).await {
            if progress.reported >= last_ms {
                watched.lock().refreshed_at = None;
                return true;
            }
            if !is_new || began_at.elapsed() >= PATIENCE {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }
}
