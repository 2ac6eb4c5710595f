//! Maintains each alert group: its members, the resolutions to send, and when it is next due.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::routes::Inhibited;
use super::{Group, State, Step};
use crate::alert::AlertId;
use crate::due::{Member, NEVER, NotifiedAlerts};
use crate::incident::HELD_MS;
use crate::policy::Manner;
use crate::posted::is_posted;
use crate::records::{GroupKey, Record};
use crate::silence::{self, Hush};

impl State {
    /// Returns the groups whose receivers must be notified when the alert resolves.
    pub(crate) fn awaiting(&self, id: AlertId) -> impl Iterator<Item = &GroupKey> {
        self.awaited_by
            .get(&id)
            .into_iter()
            .flatten()
            .map(Arc::as_ref)
    }

    /// Updates the `awaited_by` index. Call this before `next` replaces the group's `notified`.
    pub(super) fn index_awaited(&mut self, key: &GroupKey, next: &NotifiedAlerts) {
        let nothing = NotifiedAlerts::default();
        let before = self
            .groups
            .get(key)
            .map_or(&nothing, |group| &group.notified);
        for id in before.firing.union(&before.maybe) {
            if !next.awaits_end(*id)
                && let Some(keys) = self.awaited_by.get_mut(id)
            {
                keys.retain(|other| **other != *key);
                if keys.is_empty() {
                    self.awaited_by.remove(id);
                    self.strays
                        .extend(self.alerts.contains_key(id).then_some(*id));
                }
            }
        }
        let shared = Arc::new(key.clone());
        for id in next.firing.union(&next.maybe) {
            if !before.awaits_end(*id) {
                let keys = self.awaited_by.entry(*id).or_default();
                keys.push(Arc::clone(&shared));
            }
        }
    }

    /// Returns the group's members, sorted by id. An alert that has left the group is included
    /// again once it stops firing, so that the receiver is notified of its resolution.
    pub(super) fn members(&self, group: &Group, manner: Manner, now_ms: i64) -> Vec<Member> {
        let awaited = group.notified.firing.union(&group.notified.maybe);
        let former: BTreeSet<AlertId> = awaited
            .filter(|id| !group.members.contains(id))
            .filter(|id| {
                self.alerts
                    .get(id)
                    .is_some_and(|it| !it.change.state.is_firing())
            })
            .copied()
            .collect();
        let members = group.members.union(&former).filter_map(|id| {
            let alert = self.alerts.get(id)?;
            let mut member = Member {
                id: *id,
                is_firing: alert.change.state.is_firing(),
                changed_at: alert.changed_at,
                hush: silence::hush(self.silences.values(), &alert.change, now_ms),
            };
            if alert.change.is_event && manner == Manner::Refreshed {
                member.is_firing = now_ms < alert.changed_at + HELD_MS;
            }
            // As in Alertmanager, `group_wait` counts from the start time that the sender posted.
            if member.is_firing && manner == Manner::Messages && is_posted(&alert.change) {
                member.changed_at = alert.change.began_at().milliseconds();
            }
            match (self.inhibitions.targets.get(id).copied(), member.hush) {
                // Ignore inhibition for an alert that an Alertmanager already has, because it would
                // resolve the alert without refreshes.
                _ if manner == Manner::Refreshed && group.notified.awaits_end(*id) => {}
                (Some(Inhibited::Since { since_ms, .. }), hush) => {
                    let since = match hush {
                        Hush::Lasts { since, .. } => since.min(since_ms),
                        Hush::Over(_) => since_ms,
                    };
                    member.hush = Hush::Lasts {
                        since,
                        until: NEVER,
                    };
                }
                (Some(Inhibited::Ended { at_ms, .. }), _) if manner == Manner::Messages => {
                    member.changed_at = at_ms;
                }
                _ => {}
            }
            Some(member)
        });
        members.collect()
    }

    /// Recomputes the due times of changed groups, and removes alerts that are no longer needed.
    pub(super) fn look_at_changed(&mut self, now_ms: i64, step: &mut Step) {
        loop {
            if let Some(key) = self.changed.pop_first() {
                self.look_at(key, now_ms, step);
                continue;
            }
            let Some(id) = self.strays.pop_first() else {
                return;
            };
            let is_done = |alert| !self.is_kept(id, alert, now_ms);
            // Keep an awaited alert even if its receiver is not configured, as it may be added
            // back.
            if !self.awaited_by.contains_key(&id) && self.alerts.get(&id).is_some_and(is_done) {
                self.write(Record::Alert(id, None), step);
            }
        }
    }

    /// Clamps a group's future timestamps to `now_ms`. They come from a fast clock on this broker
    /// or an earlier leader, and would delay the start of the group's intervals.
    fn clamp_times(&mut self, key: &GroupKey, now_ms: i64) {
        let Some(Group {
            members, notified, ..
        }) = self.groups.get_mut(key)
        else {
            return;
        };
        (notified.at, notified.tried_at) = (notified.at.min(now_ms), notified.tried_at.min(now_ms));
        for id in members.iter() {
            if let Some(alert) = self.alerts.get_mut(id) {
                (self.inhibitions).clamp_times(&self.routing.inhibit_rules, *id, alert, now_ms);
                alert.changed_at = alert.changed_at.min(now_ms);
            }
        }
    }

    fn look_at(&mut self, key: GroupKey, now_ms: i64, step: &mut Step) {
        self.clamp_times(&key, now_ms);
        let (Some(group), Some(mut policy)) = (self.groups.get(&key), self.policy_of(&key)) else {
            // The receiver is not configured. Keep the group unscheduled, in case it is added back.
            if let Some(group) = self.groups.get_mut(&key) {
                group.due_at = NEVER;
            }
            return;
        };
        let members = self.members(group, policy.manner, now_ms);
        let mut notified = group.notified.clone();
        notified.retain(|id| match policy.manner {
            Manner::Messages => self.alerts.contains_key(id),
            Manner::Refreshed | Manner::Discarded => group.members.contains(id),
        });
        notified.is_flooded &= notified.flooded_until(&policy) > Some(now_ms);
        if members.is_empty() && !self.sending.contains_key(&key) {
            (notified.tries, notified.error) = (0, None);
            if notified.is_empty() {
                notified = NotifiedAlerts::default();
            }
        }
        if notified != group.notified {
            return self.set_notified(key, notified, step);
        }
        let done = group.members.iter().copied().filter(|id| {
            let alert = self.alerts.get(id);
            alert.is_none_or(|alert| !self.is_kept(*id, alert, now_ms))
        });
        let done: Vec<AlertId> = done.collect();
        if !done.is_empty() {
            // These removals mark the group as changed, so it is evaluated again.
            for id in done {
                self.write(Record::Alert(id, None), step);
            }
            return;
        }
        // Suspend repeats until the sender confirms a posted alert, because after an outage it may
        // have resolved long ago.
        let mut firing = members.iter().filter(|it| it.is_firing);
        if firing.all(|it| self.is_unconfirmed(it.id, now_ms)) {
            policy.repeat_interval_ms = NEVER.saturating_sub(group.notified.at);
        }
        let due_at = group.notified.due_at(&policy, members.into_iter(), now_ms);
        let muted_until = (self.route_of(&key)).and_then(|it| it.schedule.muted_until(now_ms));
        if group.members.is_empty() && group.notified == NotifiedAlerts::default() {
            self.groups.remove(&key);
        } else if let Some(group) = self.groups.get_mut(&key) {
            group.due_at = due_at.max(muted_until.unwrap_or(i64::MIN));
        }
    }
}
