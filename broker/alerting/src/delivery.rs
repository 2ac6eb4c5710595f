//! Sends the notifications that the notifier's state has scheduled, and reports their outcomes to
//! it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use streamgauge_process::logging;

use super::machine::{Mailbox, Request};
use super::message::Message;
use super::reader::{self, Resigned};
use super::receivers::Receivers;
use super::records::GroupKey;
use super::refresh::Refresher;
use super::send::{self, Attempt, Progress, doubtful, refused};
use super::state::{Delivery, Event, Outcome};

/// The progress of a notification is kept for `repeat_interval`, and at least for this long.
const PROGRESS_KEPT_MS_MIN: i64 = 2 * 3_600_000;
/// A notification waits this long for the newest values of its alerts.
const REFRESH_TIME_MAX: Duration = Duration::from_secs(2);

/// The progress of partly delivered notifications, each with the time at which it expires.
#[derive(Clone, Default)]
pub struct Unfinished(Arc<Mutex<BTreeMap<GroupKey, (Progress, i64)>>>);

impl Unfinished {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupKey, (Progress, i64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, group: &GroupKey, now_ms: i64) -> Option<(Progress, i64)> {
        let mut all = self.lock();
        all.retain(|_, (_, expires_at)| now_ms < *expires_at);
        all.remove(group)
    }
}

/// Refreshes a notification's alerts, makes one delivery attempt, and reports its outcome.
pub async fn deliver(
    delivery: Delivery,
    receivers: Arc<Receivers>,
    unfinished: Unfinished,
    mailbox: Mailbox,
    refresher: Arc<Refresher>,
) {
    // Refresh in a separate task, so that a panic in it cannot prevent the message from being sent.
    let stale = delivery.clone();
    let refreshing = tokio::spawn(async move { refreshed(stale, &refresher).await });
    let delivery = refreshing.await.unwrap_or(delivery);
    let report = send(delivery, receivers, unfinished).await;
    if let Err(Resigned) = reader::request(&mailbox, report).await {
        logging::debug!("another broker sends the notifications now");
    }
}

/// Makes one attempt. The returned function builds the request that reports its outcome.
pub async fn send(
    delivery: Delivery,
    receivers: Arc<Receivers>,
    unfinished: Unfinished,
) -> impl Fn() -> Request + Send + Sync {
    let (group, tried_at) = (delivery.group.clone(), delivery.tried_at);
    let content = delivery.content.clone();
    let attempted = tokio::spawn(attempt(delivery, receivers, unfinished)).await;
    let Attempt { result, feedback } = attempted.unwrap_or_else(|panic| {
        doubtful(format!("the message could not be written: {panic}")).into()
    });
    if let Err(failure) = &result {
        logging::warn!(
            receiver = group.receiver,
            reason = failure.reason,
            "a notification failed, and will be retried"
        );
    } else if let Some(reason) = &feedback.rejected {
        logging::warn!(
            receiver = group.receiver,
            reason,
            "some recipients were not notified"
        );
    }
    move || {
        let outcome = Outcome {
            group: group.clone(),
            tried_at,
            content: content.clone(),
            result: result.clone(),
        };
        Request::Event(Event::Attempted(outcome, feedback.clone()))
    }
}

async fn refreshed(mut delivery: Delivery, refresher: &Refresher) -> Delivery {
    let changes = delivery.alerts.iter_mut().map(|alert| &mut alert.change);
    let firing = Vec::from_iter(delivery.content.firing.iter().copied().zip(changes));
    refresher.refresh(firing, REFRESH_TIME_MAX).await;
    delivery
}

async fn attempt(delivery: Delivery, receivers: Arc<Receivers>, unfinished: Unfinished) -> Attempt {
    let (group, now_ms) = (delivery.group.clone(), delivery.tried_at);
    let Some(receiver) = receivers.by_name.get(&group.receiver) else {
        return refused("the receiver is not configured any more").into();
    };
    if let Some(sender) = &receivers.sender {
        let sent = sender(delivery).await;
        return sent.map_or_else(Attempt::from, |()| Attempt::delivered());
    }
    let kept_ms = receiver.policy.repeat_interval_ms.max(PROGRESS_KEPT_MS_MIN);
    let earlier = unfinished.take(&group, now_ms);
    let (mut progress, expires_at) = earlier.unwrap_or((Progress::default(), now_ms + kept_ms));
    let generator_urls = delivery.generator_urls.clone();
    let message = Message::new(delivery, receivers.external_url.clone());
    let mut message = receivers.notification(message, group.route());
    message.now_ms = now_ms;
    message.generator_urls = generator_urls;
    let attempt = send::send(&receiver.target, &message, now_ms, &mut progress).await;
    if attempt.result.is_err() && !progress.is_empty() {
        unfinished.lock().insert(group, (progress, expires_at));
    }
    attempt
}
