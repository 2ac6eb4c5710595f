//! Sends the alert `Watchdog` to the receivers that have a `heartbeat`, so that a service outside
//! the cluster notices when the notifier no longer works.
//!
//! Each heartbeat waits for a commit to the notifier's log, as a notification does. So a leader
//! that is deposed, has lost its majority or has a full disk sends none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_cluster::built_in_alert;
use streamgauge_coordinators::coordinator::coordinators::ask;
use streamgauge_process::{clock, logging};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::alert::ALERT_NAME;
use super::machine::{Mailbox, Request};
use super::message::Message;
use super::receivers::Receivers;
use super::records::GroupKey;
use super::send::{self, Attempt, Progress};
use super::state::{Content, Event, Outcome, Reported};

/// The name that kube-prometheus gives to the alert that always fires.
const NAME: &str = "Watchdog";
/// A heartbeat that has failed is sent again after this time, if its interval is longer.
const RETRY_DELAY: Duration = Duration::from_secs(15);

/// Sends the heartbeats until the notifier stops, restarting them when the receivers change.
pub(super) async fn run(mailbox: Mailbox, mut receivers: watch::Receiver<Arc<Receivers>>) {
    loop {
        let current = Arc::clone(&receivers.borrow_and_update());
        let mut beating = JoinSet::new();
        for (name, interval) in &current.heartbeats {
            let receivers = Arc::clone(&current);
            beating.spawn(beat(mailbox.clone(), receivers, name.clone(), *interval));
        }
        if receivers.changed().await.is_err() {
            return;
        }
    }
}

async fn beat(mailbox: Mailbox, receivers: Arc<Receivers>, name: String, interval: Duration) {
    let Some(receiver) = receivers.by_name.get(&name) else {
        return;
    };
    let message = message(&name, &receivers, clock::now_ms()).into();
    // The outcomes count for the receiver's health, under a group that no alert belongs to.
    let group = GroupKey {
        receiver: name.clone(),
        labels: [("__heartbeat__".to_owned(), String::new())].into(),
    };
    loop {
        let probe = Request::built_in_changes(Vec::new());
        if ask(mailbox.upgrade(), probe).await.is_err() {
            sleep(interval.min(RETRY_DELAY)).await;
            continue;
        }
        let (began, tried_at) = (Instant::now(), clock::now_ms());
        let Attempt { result, feedback } = send::send(
            &receiver.target,
            &message,
            tried_at,
            &mut Progress::default(),
        )
        .await;
        let pause = match &result {
            Ok(()) => interval,
            Err(failure) => {
                let reason = &failure.reason;
                logging::warn!(receiver = name, reason, "a heartbeat did not arrive");
                match feedback.retry_after_ms {
                    Some(_) => interval,
                    None => interval.min(RETRY_DELAY),
                }
            }
        };
        let outcome = Outcome {
            group: group.clone(),
            tried_at,
            content: Content::default(),
            result,
        };
        // Ignore a failure to report the outcome: the next heartbeat reports one again.
        let report = Request::Event(Event::Attempted(outcome, feedback));
        drop(ask(mailbox.upgrade(), report).await);
        sleep_until(began + pause).await;
    }
}

fn message(receiver: &str, receivers: &Receivers, now_ms: i64) -> Message {
    let labels = BTreeMap::from([("severity".to_owned(), "info".to_owned())]);
    let summary = "This heartbeat shows that the cluster can send alerts. Nothing is wrong.";
    let change = built_in_alert::firing(NAME, labels, summary.to_owned(), None, now_ms, now_ms);
    Message {
        receiver: receiver.to_owned(),
        group: BTreeMap::from([(ALERT_NAME.to_owned(), NAME.to_owned())]),
        alerts: vec![Reported {
            change: Arc::new(change),
            is_firing: true,
        }],
        left_out: 0,
        external_url: receivers.external_url.clone(),
    }
}
