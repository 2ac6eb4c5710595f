//! Applies the group coordinator's changes to the state of share groups.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_config::group::OffsetReset;
use streamgauge_coordinators::group::share::{Change, Changes, Outcomes, ShareStore};
use streamgauge_process::logging;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::view::PartitionKey;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Broker, lag};

/// Maximum number of one group's partitions that are changed concurrently.
const CHANGES_AT_ONCE: usize = 32;
/// Timeout for catching up with the controller, after which the local settings are used.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(2);

/// The group coordinator's access to the share-partitions. It does not keep the broker alive.
pub struct BrokerShareStore(pub Weak<Broker>);

impl ShareStore for BrokerShareStore {
    fn apply(
        &self,
        group_id: String,
        changes: Changes,
        time_max: Duration,
    ) -> BoxFuture<'static, Outcomes> {
        let (broker, deadline) = (self.0.upgrade(), Instant::now() + time_max);
        Box::pin(async move {
            let Some(broker) = broker else {
                return Outcomes::new();
            };
            let (count, mut results) = (changes.len(), Vec::new());
            let applying = apply_all(&broker, &group_id, changes, &mut results);
            tokio::select! {
                biased;
                () = broker.node.stopping() => return Outcomes::new(),
                () = run_before(deadline, applying) => {}
            }
            outcomes(&group_id, count, results)
        })
    }
}

/// Runs `work` until `deadline`. Unlike `timeout_at` alone, this never polls it after the deadline,
/// as could happen after a pause of the process.
async fn run_before(deadline: Instant, work: impl Future<Output = ()>) {
    let mut work = pin!(work);
    let checked = poll_fn(|context| match Instant::now() < deadline {
        true => work.as_mut().poll(context),
        false => Poll::Ready(()),
    });
    let _ = timeout_at(deadline, checked).await;
}

type Results = Vec<(PartitionKey, Result<(), Refusal>)>;

/// Applies the changes concurrently. `results` keeps the finished ones if the future is dropped.
async fn apply_all(broker: &Arc<Broker>, group_id: &str, changes: Changes, results: &mut Results) {
    let is_new = changes.values().any(|it| *it == Change::Initialize);
    let starts_at_end = is_new && starts_at_end(broker, group_id).await;
    let (broker, group_id) = (Arc::clone(broker), Arc::<str>::from(group_id));
    let changing = changes.into_iter().map(move |((topic_id, index), change)| {
        let (broker, group_id) = (Arc::clone(&broker), Arc::clone(&group_id));
        let key = PartitionKey { topic_id, index };
        async move {
            let result = apply_one(&broker, &group_id, key, change, starts_at_end).await;
            (key, result)
        }
    });
    let mut changing = stream::iter(changing)
        .buffer_unordered(CHANGES_AT_ONCE)
        .boxed();
    while let Some(result) = changing.next().await {
        results.push(result);
    }
}

/// Whether the group's `share.auto.offset.reset` is `latest`. Catches up with the metadata first,
/// since the config is often set just before a group first starts.
async fn starts_at_end(broker: &Broker, group_id: &str) -> bool {
    let node = &broker.node;
    drop(timeout(CATCH_UP_TIME_MAX, node.catch_up()).await);
    let config = node
        .controller
        .read(|image| broker.groups.share_group_config(image, group_id));
    config.is_some_and(|config| config.auto_offset_reset == OffsetReset::Latest)
}

async fn apply_one(
    broker: &Arc<Broker>,
    group_id: &str,
    key: PartitionKey,
    change: Change,
    starts_at_end: bool,
) -> Result<(), Refusal> {
    let (partitions, controller) = (&broker.share_partitions, &broker.node.controller);
    let exists = || controller.read(|image| image.topic_by_id(key.topic_id).is_some());
    match change {
        // Fix the start at the current end offset before any member is assigned the partition, so
        // that no member misses a record written after its assignment.
        Change::Initialize if starts_at_end && exists() => {
            let end = lag::end_offset(broker, key).await.ok_or_else(|| {
                let message = "the partition's leader does not answer";
                Refusal::new(ErrorCode::LeaderNotAvailable, message)
            })?;
            partitions.initialize_at(group_id, key, end).await
        }
        Change::Initialize => partitions.initialize(group_id, key).await,
        Change::InitializeAdded => partitions.initialize_at(group_id, key, 0).await,
        Change::Reset(start_offset) => partitions.reset(group_id, key, start_offset).await,
        Change::Delete => partitions.delete(group_id, key).await,
    }
}

/// Converts `results` to outcomes. Logs failures, since a member is only left without partitions.
fn outcomes(group_id: &str, count: usize, results: Results) -> Outcomes {
    let failed = count - results.iter().filter(|(_, it)| it.is_ok()).count();
    if failed > 0 {
        let refusal = results.iter().find_map(|(_, it)| it.as_ref().err());
        let reason = refusal.map_or("out of time", |it| it.message.as_str());
        logging::warn!(
            group = ?group_id,
            partitions = failed,
            reason,
            "the state of a share group could not be changed"
        );
    }
    let results = results.into_iter();
    results
        .map(|(key, it)| ((key.topic_id, key.index), it.map_err(|it| it.code)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_takes_no_step_after_its_deadline() {
        for (seconds, expected) in [(0, false), (3_600, true)] {
            let (deadline, mut has_run) = (Instant::now() + Duration::from_secs(seconds), false);
            run_before(deadline, async { has_run = true }).await;
            assert_eq!(has_run, expected);
        }
    }
}
