//! Raises the alert `LinkDown`. Its changes go to `__link_alerts`, which the notifier reads like
//! any other alert topic.
//!
//! Gaps in a link's mirrors raise a separate instance of the alert, with the label `cause=gap`,
//! because it can fire for days and must not hide an outage.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use streamgauge_cluster::built_in_alert::{self, LINK_DOWN as NAME};
use streamgauge_cluster::cluster::node::Node;
use streamgauge_physical_plan::alert::change::{ALERT, Change, State as AlertState};
use streamgauge_process::{clock, logging};
use streamgauge_protocol::batch::{BatchBuilder, BatchIter, BatchRecords};
use streamgauge_replica::shard::event::Acks;
use streamgauge_replica::shard::read;
use streamgauge_replica::shard::view::PartitionView;
use streamgauge_replica::topics::LINK_ALERTS_TOPIC;
use tokio::time::sleep;

use crate::config::LinkConfig;
use crate::gaps;
use crate::link::{Error, Links};
use crate::status::{self, LinkStatus, State};

const LINK: &str = "link";
const CAUSE: &str = "cause";
const GAP: &str = "gap";
const INTERVAL: Duration = Duration::from_secs(1);
const ALERT_AFTER: Duration = Duration::from_secs(30);
/// A firing alert is written again after this time, like the alerts of rules.
const REPEAT_AFTER_MS: i64 = 3_600_000;
const READ_BYTES_MAX: usize = 1 << 20;

/// The alerts, keyed by link name and by whether the alert is about gaps.
type Alerts = BTreeMap<(String, bool), Alert>;

/// An alert of one link.
#[derive(Default)]
struct Alert {
    is_gap: bool,
    failing_since_ms: Option<i64>,
    firing: Option<Change>,
    /// The last configured receivers. They are kept because a link that is removed from the
    /// configuration file leaves its mirrors failing.
    notify: Option<Vec<String>>,
}

impl Alert {
    /// Returns the alert state change to write, if any. `status` is `None` for a removed link.
    fn evaluate(
        &mut self,
        status: Option<&LinkStatus>,
        config: Option<&LinkConfig>,
        now_ms: i64,
    ) -> Option<Change> {
        self.notify = config.map(|it| it.notify.clone()).or(self.notify.take());
        let Some(status) = status.filter(|it| it.state > State::Running) else {
            self.failing_since_ms = None;
            let reason = status.is_none().then(|| "the link was removed".to_owned());
            let firing = self.firing.take()?;
            return Some(built_in_alert::resolved(firing, reason, now_ms));
        };
        // Keep the alert's state while the link is starting, since its health is not known yet.
        if status.state == State::Starting {
            return None;
        }
        // Clamp the start time to now, in case the clock was set back.
        let since_ms = self.failing_since_ms.map_or(now_ms, |it| it.min(now_ms));
        self.failing_since_ms = Some(since_ms);
        let delay = config.and_then(|it| it.alert_after).unwrap_or(ALERT_AFTER);
        let before = self.firing.as_ref();
        let notify = self.notify.as_ref().or(before.map(|it| &it.notify));
        let is_due = match before {
            Some(it) => {
                (now_ms - it.window_end.milliseconds()).abs() >= REPEAT_AFTER_MS
                    || notify != Some(&it.notify)
            }
            None => u128::try_from(now_ms - since_ms).is_ok_and(|ms| ms >= delay.as_millis()),
        };
        if !is_due {
            return None;
        }
        let (name, error) = (&status.name, status.errors.first().map_or("", |it| it));
        let summary = match self.is_gap {
            true => format!("Link {name} has a gap: {error}"),
            false => format!("Link {name} is down: {error}. See: streamgauge link describe {name}"),
        };
        let labels = [(LINK, name.as_str()), ("severity", "critical")].into_iter();
        let labels = labels.chain(self.is_gap.then_some((CAUSE, GAP)));
        let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned()));
        self.firing = Some(Change {
            notify: notify.cloned().unwrap_or_default(),
            ..built_in_alert::firing(NAME, labels.collect(), summary, before, since_ms, now_ms)
        });
        self.firing.clone()
    }
}

pub async fn run(node: Arc<Node>, links: Arc<Links>) {
    let Err(error) = write_changes(&node, &links).await;
    logging::warn!(%error, "the alerts of links cannot be written");
    // Back off before returning, since the supervisor restarts this task.
    sleep(5 * INTERVAL).await;
}

async fn write_changes(node: &Node, links: &Links) -> Result<Infallible, Error> {
    let log = node
        .topics
        .by_name(LINK_ALERTS_TOPIC)
        .and_then(|it| it.partition(0));
    let log = log.ok_or("their topic was deleted")?;
    let mut alerts = restore(log.view()).await?;
    loop {
        sleep(INTERVAL).await;
        let statuses = status::gather(node, links).await;
        alerts.retain(|(name, _), alert| {
            alert.firing.is_some() || statuses.iter().any(|it| it.name == *name)
        });
        for status in &statuses {
            for is_gap in [false, true] {
                entry(&mut alerts, &status.name, is_gap);
            }
        }
        for ((name, is_gap), alert) in &mut alerts {
            let status = statuses.iter().find(|it| it.name == *name);
            let of_gaps = status
                .filter(|_| *is_gap)
                .map(|_| gap_status(node, links, name));
            let status = of_gaps.as_ref().or(status);
            let before = alert
                .firing
                .as_ref()
                .map_or(AlertState::Inactive, |it| it.state);
            let (link, now_ms) = (links.get(name), clock::now_ms());
            if let Some(change) = alert.evaluate(status, link.as_ref().map(|it| &it.config), now_ms)
            {
                let key = match is_gap {
                    true => json!({ ALERT: NAME, LINK: name, CAUSE: GAP }),
                    false => json!({ ALERT: NAME, LINK: name }),
                };
                let (key, value) = (key.to_string(), change.write(before));
                let batch = BatchBuilder::new().record(
                    now_ms,
                    Some(key.as_bytes()),
                    Some(value.as_bytes()),
                );
                log.append(batch.build()?, Acks::All).answer().await?;
            }
        }
    }
}

fn entry<'a>(alerts: &'a mut Alerts, link: &str, is_gap: bool) -> &'a mut Alert {
    let alert = alerts.entry((link.to_owned(), is_gap)).or_default();
    alert.is_gap = is_gap;
    alert
}

/// The status of a link as if its gaps were its only errors.
fn gap_status(node: &Node, links: &Links, name: &str) -> LinkStatus {
    let errors = gaps::warnings(node, links, name);
    LinkStatus {
        name: name.to_owned(),
        state: match errors.is_empty() {
            true => State::Running,
            false => State::Failing,
        },
        errors,
        ..LinkStatus::default()
    }
}

/// Reads the alert topic to restore the alerts that the previous leader wrote.
async fn restore(view: &PartitionView) -> Result<Alerts, Error> {
    let mut alerts = Alerts::new();
    let (mut offset, end) = (view.log_start_offset(), view.high_watermark());
    while offset < end {
        let read = read::read(view.reader(), offset, READ_BYTES_MAX, end, true).await?;
        offset = read.next_offset.max(offset + 1);
        for batch in read.slices.into_iter().flat_map(BatchIter::new) {
            for record in BatchRecords::open(&batch?.1, READ_BYTES_MAX)?.iter() {
                if let Ok(Some(change)) = Change::read(None, record?.value) {
                    let link = change.label(LINK).unwrap_or_default().to_owned();
                    let is_gap = change.label(CAUSE).is_some();
                    entry(&mut alerts, &link, is_gap).firing =
                        change.state.is_firing().then_some(change);
                }
            }
        }
    }
    Ok(alerts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_receivers_of_a_removed_link_are_notified_about_its_mirrors() {
        let config = LinkConfig {
            notify: vec!["ops".to_owned()],
            ..LinkConfig::default()
        };
        let status = |state| LinkStatus {
            state,
            ..LinkStatus::default()
        };
        let mut alert = Alert::default();
        alert.evaluate(Some(&status(State::Running)), Some(&config), 0);
        alert.evaluate(Some(&status(State::Failing)), None, 1);
        let change = alert.evaluate(Some(&status(State::Failing)), None, 60_000);
        assert_eq!(change.unwrap().notify, ["ops"]);
    }

    #[test]
    fn the_alert_fires_after_a_lasting_failure_and_resolves_only_when_the_link_runs() {
        let mut alert = Alert::default();
        for (seconds, state, expected) in [
            (0, Some(State::Failing), None),
            (20, Some(State::Running), None),
            (30, Some(State::Failing), None),
            (60, Some(State::Failing), Some(AlertState::Firing)),
            (61, Some(State::Starting), None),
            (62, Some(State::Stopped), None),
            (3660, Some(State::Stopped), Some(AlertState::Firing)),
            (3661, Some(State::Running), Some(AlertState::Resolved)),
            (3662, Some(State::Failing), None),
            (3692, Some(State::Failing), Some(AlertState::Firing)),
            (3693, None, Some(AlertState::Resolved)),
        ] {
            let status = state.map(|state| LinkStatus {
                state,
                ..LinkStatus::default()
            });
            let change = alert.evaluate(status.as_ref(), None, seconds * 1000);
            assert_eq!(change.map(|it| it.state), expected, "at {seconds} s");
        }
    }
}
