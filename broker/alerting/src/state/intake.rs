//! Applies alert state changes to the notifier's state, subject to its memory limits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_process::logging;
use uuid::Uuid;

use super::{DETAILED_BYTES_MAX, State, Step};
use crate::alert::{AlertId, Change, State as AlertState, Time};
use crate::built_in;
use crate::footprint;
use crate::incident;
use crate::incident::Past;
use crate::policy::{Manner, RESOLVED_KEPT_MS};
use crate::posted;
use crate::records::{Alert, GroupKey, Place, Record};

/// The time within which a rule repeats an active alert: it does so hourly, at a window end.
const REPEATED_WITHIN_MS: i64 = 2 * 3_600_000;

/// The label added to an alert whose labels would otherwise equal those of one in another topic.
const ALERT_TOPIC: &str = "alert_topic";

/// For each alert in one read: its last change, and the change that ends its longest new incident.
pub(super) type Latest = BTreeMap<AlertId, (Change, Option<Change>)>;

impl State {
    pub(super) fn take(
        &mut self,
        (topic, topic_id): (&str, Uuid),
        mut changes: Vec<Change>,
        times @ (_, now_ms): (Option<Past>, i64),
        step: &mut Step,
    ) {
        changes.retain(|change| !self.stays_dismissed(topic, change, now_ms, step));
        let latest = self.latest(topic, changes, times);
        let mut unsuppressed = self.unsuppressed_groups(&latest, now_ms);
        for (id, (mut change, mut ended)) in latest {
            if change.state.is_over() {
                self.admission.end(id);
            }
            let before = self.alerts.get(&id);
            if before.is_none() && change.state.is_over() && ended.is_none() {
                continue;
            }
            if before.is_none()
                && topic_id != built_in::TOPIC_ID
                && !self.admission.admits(topic_id, &change.alert)
            {
                let counted_ms = match change.state.is_over() {
                    true => RESOLVED_KEPT_MS,
                    false => REPEATED_WITHIN_MS,
                };
                (self.admission).leave_out(id, topic_id, &change, now_ms + counted_ms);
                continue;
            }
            let is_firing = change.state.is_firing();
            let changed_at = match before {
                _ if ended.is_some() && !is_firing => now_ms,
                Some(before) if before.change.state.is_firing() == is_firing => before.changed_at,
                // An alert that has never fired is treated as having stopped firing long ago.
                None if !is_firing => 0,
                _ => now_ms,
            };
            // Receivers identify alerts by labels alone, so a clash needs the `ALERT_TOPIC` label.
            let is_namesake = match before {
                _ if [built_in::TOPIC_ID, posted::TOPIC_ID].contains(&topic_id) => false,
                Some(before) => before.change.label(ALERT_TOPIC) == Some(topic),
                None => self.fingerprints.contains_key(&change.fingerprint()),
            };
            for it in ended
                .iter_mut()
                .chain([&mut change])
                .filter(|_| is_namesake)
            {
                it.labels.insert(ALERT_TOPIC.to_owned(), topic.to_owned());
            }
            self.report_missing(&change);
            self.shorten_if_crowded(&mut change);
            if let Some(ended) = ended {
                let groups = unsuppressed.remove(&id).unwrap_or_default();
                self.note_incident(id, ended, groups, now_ms, step);
            }
            if is_firing {
                self.held_incidents.remove(&id);
            }
            let alert = Alert {
                topic: topic.to_owned(),
                topic_id,
                changed_at,
                change: Arc::new(change),
            };
            if topic_id == posted::TOPIC_ID {
                self.own_changes.push(alert.for_history());
            }
            let is_kept = self.is_kept(id, &alert, now_ms);
            self.write(Record::Alert(id, is_kept.then_some(alert)), step);
        }
    }

    /// Reduces changes that were read together to each alert's last change, and the change that
    /// ends its longest new incident.
    fn latest(&self, topic: &str, changes: Vec<Change>, times: (Option<Past>, i64)) -> Latest {
        let mut latest = Latest::new();
        for change in changes {
            let (id, change) = self.identify(topic, change);
            let (before, mut ended) = match latest.remove(&id) {
                Some((before, ended)) => (Some(before.state), ended),
                None => (self.alerts.get(&id).map(|it| it.change.state), None),
            };
            if before.is_some_and(AlertState::is_firing)
                && incident::needs_notification(&change, self.silences.values(), times)
                && ended.as_ref().map(incident::duration_ms) <= Some(incident::duration_ms(&change))
            {
                ended = Some(change.clone());
            }
            latest.insert(id, (change, ended));
        }
        latest
    }

    /// Queues a finished incident for the receivers that would have been notified in real time.
    fn note_incident(
        &mut self,
        id: AlertId,
        mut ended: Change,
        groups: BTreeSet<GroupKey>,
        now_ms: i64,
        step: &mut Step,
    ) {
        self.shorten_if_crowded(&mut ended);
        for key in groups {
            let Some(policy) = self.policy_of(&key) else {
                continue;
            };
            let is_short = incident::duration_ms(&ended) < policy.group_wait_ms.max(1);
            if is_short && policy.drops_short_alerts {
                continue;
            }
            let notified = self.groups.get(&key).map(|group| &group.notified);
            if policy.manner == Manner::Refreshed {
                // An Alertmanager gets an alert at once, but drops it if it ends within
                // `group_wait`. That is correct only if the incident was equally short in event
                // time.
                let is_as_if_live = self.alerts.get(&id).is_some_and(|alert| {
                    let sent_end_ms = alert.change.window_end.milliseconds();
                    alert.change.state.is_firing()
                        && (now_ms - alert.changed_at >= policy.group_wait_ms
                            || ended.window_end.milliseconds() - sent_end_ms < policy.group_wait_ms)
                });
                if !is_as_if_live {
                    let notice = Arc::new(incident::unnotified(&ended));
                    self.held_incidents.insert(id, notice);
                }
            } else if !notified.is_some_and(|notified| notified.awaits_end(id)) {
                let mut notified = notified.cloned().unwrap_or_default();
                notified.maybe.insert(id);
                notified.unnotified.insert(id);
                self.set_notified(key, notified, step);
                self.incidents.insert(id, ended.clone());
            }
        }
    }

    pub(super) fn shorten_if_crowded(&mut self, change: &mut Change) {
        let is_crowded = self.admission.bytes() + footprint::bytes(change) > DETAILED_BYTES_MAX;
        if is_crowded {
            footprint::shorten(change);
        }
        if is_crowded && !std::mem::replace(&mut self.has_shortened, true) {
            logging::warn!(
                alert = change.alert,
                bytes_max = DETAILED_BYTES_MAX,
                "alerts take too much memory, so some lose their values and annotations; shorten \
                 the annotations, or alert on fewer groups"
            );
        }
    }

    /// Returns the id of a change's alert. For a legacy id, the change gets the stored labels.
    fn identify(&self, topic: &str, mut change: Change) -> (AlertId, Change) {
        let id = AlertId::new(topic, &change);
        let legacy = self.legacy_ids.find(topic, &change);
        let legacy = legacy.and_then(|legacy| self.alerts.get_key_value(&legacy));
        let Some((legacy_id, stored)) = legacy.filter(|_| !self.alerts.contains_key(&id)) else {
            return (id, change);
        };
        change.labels.clone_from(&stored.change.labels);
        change.group.clone_from(&stored.change.group);
        (*legacy_id, change)
    }

    /// Whether the alert must be kept: it is active, or its resolution has yet to be notified.
    pub(super) fn is_kept(&self, id: AlertId, alert: &Alert, now_ms: i64) -> bool {
        let has = |key: &GroupKey, manner| self.manner(key) == Some(manner);
        let is_refreshed = || {
            let groups = self.groups_of(&alert.change);
            groups.iter().any(|key| has(key, Manner::Refreshed))
        };
        !alert.change.state.is_over()
            || self.awaiting(id).any(|key| has(key, Manner::Messages))
            || now_ms < alert.changed_at + RESOLVED_KEPT_MS && is_refreshed()
    }

    pub(super) fn report_missing(&mut self, change: &Change) {
        for receiver in &change.notify {
            if !self.has_receiver(receiver) && self.reported.insert(receiver.clone()) {
                logging::warn!(
                    alert = change.alert,
                    receiver,
                    "the receiver of an alert is not in the file that alert.receivers.file names, \
                     so the alert follows `route`, or goes to all receivers"
                );
            }
        }
    }

    pub(super) fn keep_topics(&mut self, topics: &BTreeSet<Uuid>, now_ms: i64, step: &mut Step) {
        let is_there = |id: &Uuid| *id == posted::TOPIC_ID || topics.contains(id);
        self.admission.keep_left_out(now_ms, is_there);
        let places = self.positions.keys().copied();
        let gone: Vec<Place> = places
            .filter(|place| !topics.contains(&place.topic))
            .collect();
        for place in gone {
            self.write(Record::Position(place, None), step);
        }
        let backfilled = Vec::from_iter(self.backfilled.keys().copied());
        for topic in backfilled.into_iter().filter(|it| !topics.contains(it)) {
            self.write(Record::Backfilled(topic, None), step);
        }
        self.forget_dismissed(|it| !topics.contains(&it.topic_id), step);
        let alerts = self.alerts.iter();
        let gone: Vec<AlertId> = alerts
            .filter(|(_, alert)| ![built_in::TOPIC_ID, posted::TOPIC_ID].contains(&alert.topic_id))
            .filter(|(_, alert)| !topics.contains(&alert.topic_id) && !alert.change.state.is_over())
            .map(|(id, _)| *id)
            .collect();
        for id in gone {
            let Some(mut alert) = self.alerts.get(&id).cloned() else {
                continue;
            };
            if alert.change.state.is_firing() {
                alert.changed_at = now_ms;
            }
            let change = Arc::make_mut(&mut alert.change);
            change.state = AlertState::Resolved;
            if !change.is_event {
                change.reason = Some("its rule was deleted".to_owned());
                change.window_end = change.window_end.max(Time::new(now_ms));
                change.lacks_data = false;
                self.own_changes.push(alert.for_history());
            }
            let is_kept = self.is_kept(id, &alert, now_ms);
            self.write(Record::Alert(id, is_kept.then_some(alert)), step);
        }
    }
}
