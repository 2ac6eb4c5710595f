//! Lists the firing alerts, including posted ones, either flat or by notification group.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use streamgauge_alerting::alert::Time;
use streamgauge_alerting::alertmanager::{Firing, Group};
use streamgauge_alerting::matcher::Matcher;
use streamgauge_alerting::policy::REFRESHED_FOR_MS;
use streamgauge_alerting::view;
use streamgauge_node::services::Broker;
use streamgauge_node::services::alerts::NotifierPlace;
use streamgauge_process::clock;

use super::silences::uuid;
use super::{filter, flag, matchers, quoted, refuse_on_standby};
use crate::monitoring::alerts::{REFRESH_TIME_MAX, ask};
use crate::monitoring::reply::{Items, WithArray};
use crate::monitoring::{Answer, ApiRequest, Problem, json};

/// `GET /api/v2/alerts`
pub(super) async fn list(broker: &Broker, request: &ApiRequest) -> Result<Answer, Problem> {
    let found = Selection::of(broker, request).await?;
    let alerts = found.alerts.iter().filter(|alert| {
        found.receiver.is_empty() || alert.groups.iter().any(|it| is_wanted(it, &found.receiver))
    });
    json(&Items(&alerts.map(|alert| found.json(alert, &[]))))
}

/// `GET /api/v2/alerts/groups`
pub(super) async fn groups(broker: &Broker, request: &ApiRequest) -> Result<Answer, Problem> {
    let wants_muted = flag(request, "muted")?;
    let mut found = Selection::of(broker, request).await?;
    // Unlike in the flat list, each alert lists only the receivers that match the request.
    for alert in &mut found.alerts {
        alert.groups.retain(|it| is_wanted(it, &found.receiver));
    }
    let mut groups: BTreeMap<&Group, Vec<&Firing>> = BTreeMap::new();
    for alert in &found.alerts {
        for group in &alert.groups {
            groups.entry(group).or_default().push(alert);
        }
    }
    groups.retain(|group, _| wants_muted || group.muted_by.is_empty());
    json(&Items(&groups.iter().map(|(group, alerts)| {
        WithArray {
            name: "alerts",
            items: alerts
                .iter()
                .map(|alert| found.json(alert, &group.muted_by)),
            others: json!({ "labels": group.labels, "receiver": { "name": group.receiver } }),
        }
    })))
}

struct Selection {
    /// The alerts, sorted by fingerprint and not yet filtered by receiver.
    alerts: Vec<Firing>,
    /// The pattern for the receiver's name, if there is one.
    receiver: Vec<Matcher>,
    external_url: String,
    now_ms: i64,
}

impl Selection {
    async fn of(broker: &Broker, request: &ApiRequest) -> Result<Selection, Problem> {
        let [active, silenced, inhibited] =
            ["active", "silenced", "inhibited"].map(|name| flag(request, name));
        let (active, silenced, inhibited, filter) =
            (active?, silenced?, inhibited?, filter(request)?);
        let receiver = request.parameter("receiver").filter(|it| !it.is_empty());
        let receiver = receiver.map(|pattern| format!("receiver=~{}", quoted(pattern)));
        let receiver = matchers(receiver.as_slice()).map_err(Problem::bad_request)?;
        refuse_on_standby(broker)?;
        let mut alerts = match broker.notifier_place() {
            NotifierPlace::Nowhere => Vec::new(),
            _ => ask(|| broker.notifier.firing(filter.clone())).await?,
        };
        alerts.retain(|alert| {
            (active || is_suppressed(alert))
                && (silenced || alert.silenced_by.is_empty())
                && (inhibited || alert.inhibited_by.is_none())
        });
        alerts.sort_by_cached_key(|alert| alert.change.fingerprint());
        let changes = Vec::from_iter(alerts.iter_mut().map(|it| (it.id, &mut it.change)));
        broker
            .notifier
            .refresher()
            .refresh(changes, REFRESH_TIME_MAX)
            .await;
        Ok(Selection {
            alerts,
            receiver,
            external_url: broker.notifier.receivers().external_url.clone(),
            now_ms: clock::now_ms(),
        })
    }

    fn json(&self, alert: &Firing, muted_by: &[String]) -> Value {
        let (change, now_ms) = (&alert.change, self.now_ms);
        let (updated_at, ends_at, url) = match &alert.posting {
            Some((posting, ends_at)) => {
                (posting.updated_at, *ends_at, posting.generator_url.clone())
            }
            // For an alert that was not posted, use the times it would have if posted just now.
            None => {
                let url = format!("{}/{}", self.external_url, view::fragment(change, now_ms));
                (now_ms, now_ms + REFRESHED_FOR_MS, url)
            }
        };
        let mut labels = change.all_labels();
        labels.retain(|_, value| !value.is_empty());
        let receivers = alert.groups.iter().map(|it| json!({ "name": it.receiver }));
        let is_active = !is_suppressed(alert) && muted_by.is_empty();
        let mut json = json!({
            "labels": labels,
            "annotations": change.annotations,
            "fingerprint": change.fingerprint(),
            "startsAt": change.began_at(),
            "updatedAt": Time::new(updated_at),
            "endsAt": Time::new(ends_at),
            "receivers": Vec::from_iter(receivers),
            "status": {
                "state": if is_active { "active" } else { "suppressed" },
                "silencedBy": Vec::from_iter(alert.silenced_by.iter().copied().map(uuid)),
                "inhibitedBy": alert.inhibited_by.as_slice(),
                "mutedBy": muted_by,
            },
        });
        if !url.is_empty() {
            json["generatorURL"] = url.into();
        }
        json
    }
}

fn is_wanted(group: &Group, receiver: &[Matcher]) -> bool {
    receiver.iter().all(|it| it.matches_value(&group.receiver))
}

fn is_suppressed(alert: &Firing) -> bool {
    !alert.silenced_by.is_empty() || alert.inhibited_by.is_some()
}
