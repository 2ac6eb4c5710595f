//! Checks whether the jobs that read a topic have dropped imported records as late.

use std::time::Duration;

use streamgauge_catalog::check::parse;
use streamgauge_client::Client;
use streamgauge_diagnostics::count_text;
use streamgauge_jobs::status::{Account, JobState, JobStatus, JobSummary};
use tokio::time::{Instant, sleep};

use crate::ask;
use crate::jobs::declaration_of;
use crate::sources::Sources;

/// The longest wait for the jobs to read the records.
const WAIT_MAX: Duration = Duration::from_secs(5);
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// The jobs' offset statistics before an import. Omits jobs that the user may not describe.
pub struct LateRecords(Vec<(String, Account)>);

#[derive(serde::Deserialize)]
struct Listed {
    items: Vec<JobSummary>,
}

impl LateRecords {
    pub async fn before(client: &mut Client, topic: &str) -> LateRecords {
        let (listed, mut jobs) = (
            ask::try_get::<Listed>(client, "/api/jobs").await,
            Vec::new(),
        );
        for job in listed.into_iter().flat_map(|it| it.items) {
            if (job.source_topic == topic || job.joined_topics.iter().any(|it| it == topic))
                && let Some(status) = status(client, &job.topic).await
            {
                jobs.push((job.topic, status.account.unwrap_or_default()));
            }
        }
        LateRecords(jobs)
    }

    /// Returns a warning for each job that has dropped late records. `written` is the import's
    /// size.
    pub async fn warnings(self, client: &mut Client, written: u64) -> Vec<String> {
        let (end, mut warnings) = (Instant::now() + WAIT_MAX, Vec::new());
        for (job, before) in self.0 {
            while let Some(status) = status(client, &job).await {
                let now = status.account.unwrap_or_default();
                let has_read =
                    now.end_offset.saturating_sub(now.waiting) >= before.end_offset + written;
                let is_reading = !matches!(status.state, JobState::Paused | JobState::Failed);
                if !has_read && is_reading && Instant::now() < end {
                    sleep(LOOK_INTERVAL).await;
                    continue;
                }
                if let late @ 1.. = now.late.saturating_sub(before.late) {
                    let so_far = if has_read { "" } else { " so far" };
                    let advice = advice(client, &status).await;
                    let help = advice.as_deref().and_then(|it| it.split_once("; help: "));
                    warnings.push(format!(
                        "job {job} has dropped {} as late{so_far}, of {written} imported{}",
                        count_text(late, "record"),
                        help.map_or(String::new(), |(_, help)| format!("; help: {help}"))
                    ));
                }
                break;
            }
        }
        warnings
    }
}

async fn advice(client: &mut Client, status: &JobStatus) -> Option<String> {
    let job = parse(&declaration_of(client, &status.name).await.ok()?).ok()?;
    let sources = Sources::look_up(client, std::slice::from_ref(&job)).await;
    status.on_late_records(&sources.plan(&job).ok()?)
}

async fn status(client: &mut Client, job: &str) -> Option<JobStatus> {
    ask::try_get(client, &format!("/api/jobs/{}", ask::encoded(job))).await
}
