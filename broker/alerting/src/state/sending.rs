//! Builds the messages that are due, and records the outcome of each attempt.

use std::sync::Arc;

use super::routes::Inhibited;
use super::{Content, Delivery, Outcome, Reported, State, Step};
use crate::alert::AlertId;
use crate::due::{Member, NEVER, NotifiedAlerts, is_refreshed};
use crate::health::Feedback;
use crate::incident;
use crate::policy::{Manner, REFRESH_INTERVAL_MS};
use crate::records::{GroupKey, Record};
use crate::silence;

/// The maximum number of in-flight messages per receiver.
const MESSAGES_MAX: usize = 4;
/// The upper limit for a retry delay that a receiver requests.
const RETRY_AFTER_MS_MAX: i64 = 3_600_000;

impl State {
    pub(super) fn attempted(
        &mut self,
        outcome: Outcome,
        feedback: Feedback,
        now_ms: i64,
        step: &mut Step,
    ) {
        let name = outcome.group.receiver.clone();
        let pause_ms_max = match self.manner(&outcome.group) {
            Some(Manner::Refreshed) => REFRESH_INTERVAL_MS,
            _ => RETRY_AFTER_MS_MAX,
        };
        let reason = outcome.result.as_ref().err();
        let reason = reason.map(|failure| failure.reason.clone());
        self.note(outcome, step);
        let receiver = self.receiver_states.entry(name.clone()).or_default();
        if let Some(pause_ms) = feedback.retry_after_ms {
            receiver.pause(now_ms + pause_ms.min(pause_ms_max));
        }
        match reason.or(feedback.rejected) {
            Some(reason) => receiver.fail(reason, now_ms),
            None => self.recover(&name),
        }
    }

    /// Clears a receiver's failure status, unless one of its groups still fails.
    pub(super) fn recover(&mut self, name: &str) {
        let mut groups = self.groups.iter();
        if !groups.any(|(key, group)| key.receiver == name && group.notified.error.is_some())
            && let Some(receiver) = self.receiver_states.get_mut(name)
        {
            receiver.failing = None;
        }
    }

    /// Updates a group's delivery state with the outcome of an attempt.
    fn note(&mut self, outcome: Outcome, step: &mut Step) {
        let key = outcome.group;
        if self.sending.get(&key) == Some(&outcome.tried_at) {
            self.sending.remove(&key);
        }
        let group = self.groups.get(&key);
        let mut notified =
            group.map_or_else(NotifiedAlerts::default, |group| group.notified.clone());
        let is_latest = notified.tried_at <= outcome.tried_at;
        let Content {
            firing,
            over,
            new,
            known,
            left_out,
        } = outcome.content;
        match outcome.result {
            Ok(()) => {
                notified.retain(|id| !has(&over, id));
                notified.maybe.retain(|id| !has(&firing, id));
                notified.unnotified.retain(|id| !has(&firing, id));
                notified.firing.extend(firing);
                notified.at = notified.at.max(outcome.tried_at);
                notified.left_out = notified.left_out.saturating_sub(left_out);
                notified.is_flooded = left_out > 0;
                if is_latest {
                    (notified.tries, notified.error) = (0, None);
                }
                let sent = Record::Sent(key.receiver.clone(), Some(notified.at));
                self.write_for(&key, sent, step);
            }
            Err(failure) => {
                if !failure.is_doubtful {
                    notified
                        .maybe
                        .retain(|id| !has(&new, id) && !has(&known, id));
                    notified.firing.extend(known);
                }
                if is_latest {
                    notified.error = Some(failure.reason);
                }
            }
        }
        self.set_notified(key, notified, step);
    }

    /// Whether the group has no message in flight, and its receiver is below its in-flight limit.
    pub(super) fn has_room(&self, key: &GroupKey, now_ms: i64) -> bool {
        let receiver = self.receiver_states.get(&key.receiver);
        let messages_max = match receiver.is_some_and(|it| it.is_throttled(now_ms)) {
            true => 1,
            false => MESSAGES_MAX,
        };
        let sending = self.sending.keys();
        let to_receiver = sending.filter(|other| other.receiver == key.receiver);
        !self.sending.contains_key(key) && to_receiver.count() < messages_max
    }

    /// Returns the end of the retry delay that the group's receiver has requested.
    pub(super) fn paused_until(&self, key: &GroupKey) -> i64 {
        let receiver = self.receiver_states.get(&key.receiver);
        receiver.and_then(|it| it.paused_until).unwrap_or(i64::MIN)
    }

    /// Returns the earliest time at which the group's next message can be sent.
    pub(crate) fn next_attempt(&self, key: &GroupKey) -> i64 {
        let due_at = self.groups.get(key).map_or(NEVER, |group| group.due_at);
        due_at.max(self.paused_until(key)).max(self.held_until)
    }

    pub(super) fn send_due(&mut self, now_ms: i64, step: &mut Step) {
        let due = self
            .groups
            .iter()
            .filter(|(key, group)| group.due_at.max(self.paused_until(key)) <= now_ms);
        let mut due: Vec<(i64, GroupKey)> = due
            .map(|(key, group)| (group.due_at, key.clone()))
            .collect();
        due.sort();
        for (_, key) in due {
            if self.has_room(&key, now_ms) {
                self.send(key, now_ms, step);
            }
        }
    }

    fn send(&mut self, key: GroupKey, now_ms: i64, step: &mut Step) {
        let (Some(group), Some(policy)) = (self.groups.get(&key), &self.policy_of(&key)) else {
            return;
        };
        let notified = &group.notified;
        let members = self.members(group, policy.manner, now_ms);
        let is_muted = (self.route_of(&key)).is_some_and(|it| it.schedule.is_muted(now_ms));
        if is_muted || notified.due_at(policy, members.iter().copied(), now_ms) > now_ms {
            // A silence or mute began or ended since the due time was computed, so recompute it.
            self.changed.insert(key);
            return;
        }
        let is_notified = |member: &&Member| match policy.manner {
            Manner::Messages => {
                let is_hushed = matches!(member.hush, silence::Hush::Lasts { .. });
                !is_hushed && (member.is_firing || notified.awaits_end(member.id))
            }
            Manner::Refreshed => is_refreshed(member, now_ms),
            Manner::Discarded => false,
        };
        let chosen = members.iter().filter(is_notified);
        let (firing, over): (Vec<&Member>, Vec<&Member>) =
            chosen.partition(|member| member.is_firing);
        let ids = |members: &[&Member]| members.iter().map(|member| member.id).collect();
        let mut content = Content {
            firing: ids(&firing),
            over: ids(&over),
            left_out: notified.left_out,
            ..Content::default()
        };
        let is_unnotified =
            |id: &AlertId| key.is_of_events() || group.notified.unnotified.contains(id);
        let is_wanted = |member: &&Member| policy.send_resolved || is_unnotified(&member.id);
        let over: Vec<&Member> = over.into_iter().filter(is_wanted).collect();
        let mut notified = notified.clone();
        if !policy.send_resolved {
            let changes = firing.iter().chain(&over).map(|member| **member);
            if notified.due_at(policy, changes, now_ms) > now_ms {
                // Only resolutions are due, and `send_resolved` is off. Drop them without a
                // message.
                notified.retain(|id| !has(&content.over, id) || is_unnotified(id));
                return self.set_notified(key, notified, step);
            }
        }
        let ids = content.firing.iter().copied();
        content.new = ids.filter(|id| !notified.awaits_end(*id)).collect();
        let ids = content.over.iter().copied();
        content.known = ids.filter(|id| notified.firing.contains(id)).collect();
        let alerts = firing.into_iter().chain(over).filter_map(|member| {
            let mut change = Arc::clone(&self.alerts.get(&member.id)?.change);
            let is_firing = member.is_firing || key.is_of_events();
            if !is_firing && is_unnotified(&member.id) {
                let ended = self.incidents.get(&member.id).unwrap_or(&change);
                change = Arc::new(incident::unnotified(ended));
            } else if policy.manner == Manner::Refreshed
                && now_ms < member.changed_at + incident::HELD_MS
                && let Some(notice) = self.held_incidents.get(&member.id)
            {
                change = Arc::clone(notice);
            }
            Some(Reported { change, is_firing })
        });
        step.deliveries.push(Delivery {
            group: key.clone(),
            tried_at: now_ms,
            content: content.clone(),
            alerts: alerts.collect(),
            generator_urls: self.generator_urls(content.firing.iter().chain(&content.over)),
        });
        self.sending.insert(key.clone(), now_ms);
        if key.is_of_events() {
            notified.unnotified.clear();
        }
        // Until the receiver responds, mark these alerts as possibly delivered.
        notified.firing.retain(|id| !has(&content.over, id));
        notified
            .maybe
            .extend(content.new.into_iter().chain(content.known));
        // A receiver may treat an alert that a message omits as resolved, as PagerDuty does. So
        // such an alert is notified again when its inhibition ends, or when it returns to the
        // group.
        if policy.manner == Manner::Messages {
            let is_omitted = |id: &AlertId| {
                let inhibited = self.inhibitions.targets.get(id);
                matches!(inhibited, Some(Inhibited::Since { .. }))
                    || members.binary_search_by_key(id, |it| it.id).is_err()
            };
            let omitted: Vec<AlertId> =
                notified.firing.iter().copied().filter(is_omitted).collect();
            notified.firing.retain(|id| !has(&omitted, id));
            notified.maybe.extend(omitted);
        }
        notified.tries = notified.tries.saturating_add(1);
        notified.tried_at = now_ms;
        self.set_notified(key, notified, step);
    }
}

fn has(content: &[AlertId], id: &AlertId) -> bool {
    content.binary_search(id).is_ok()
}
