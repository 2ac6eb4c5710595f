//! Applies the [routing](crate::routing) to the state: the groups of an alert, their policies and
//! mutes, and which alerts are inhibited. All of it follows from the records and the receivers
//! file, so none of it is logged.

use std::collections::{BTreeMap, BTreeSet};

use super::State;
use crate::alert::{AlertId, Change};
use crate::policy::{Manner, Policy};
use crate::records::{Alert, GroupKey};
use crate::routing::inhibition::{Source, Sources};
use crate::routing::{Destination, Route};

#[derive(Debug, Default)]
pub(super) struct Inhibitions {
    sources: Sources,
    /// The firing alerts that are or were inhibited.
    pub targets: BTreeMap<AlertId, Inhibited>,
    /// Alerts that have changed since `targets` was updated.
    changed: BTreeSet<AlertId>,
    have_sources_changed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Inhibited {
    Since(i64),
    /// A target often resolves just after its source, so it waits for `group_wait` from then.
    EndedAt(i64),
}

impl State {
    pub(crate) fn destinations<'s>(&'s self, change: &'s Change) -> Vec<Destination<'s>> {
        (self.routing).destinations(change, |name| self.policies.contains_key(name))
    }

    /// The groups that the alert belongs to.
    pub(crate) fn groups_of(&self, change: &Change) -> BTreeSet<GroupKey> {
        let destinations = self.destinations(change).into_iter();
        let groups = destinations.filter_map(|to| self.group_at(to, change));
        groups.collect()
    }

    /// `None` if the receiver is not defined, or discards its alerts.
    pub(crate) fn group_at(&self, to: Destination<'_>, change: &Change) -> Option<GroupKey> {
        let own = self.policies.get(to.receiver)?;
        let (route, labels) = match (own.manner, to.route) {
            (Manner::Discarded, _) => return None,
            (Manner::Messages, Some(route)) => {
                (&*route.id, route.timing.over(own).group_of(change))
            }
            _ => ("", own.group_of(change)),
        };
        Some(GroupKey::new(to.receiver, route, labels))
    }

    /// `None` for a group of `notify`, and after its route was removed.
    pub(super) fn route_of(&self, key: &GroupKey) -> Option<&Route> {
        self.routing.route(key.route()?)
    }

    pub(crate) fn policy_of(&self, key: &GroupKey) -> Option<Policy> {
        let own = self.policies.get(&key.receiver)?;
        let route = self.route_of(key);
        Some(route.map_or_else(|| own.clone(), |route| route.timing.over(own)))
    }

    /// The alert that inhibits one with these labels.
    pub(crate) fn inhibitor(&self, target: &Change) -> Option<Source> {
        let change_of = |id| self.alerts.get(&id).map(|alert| &*alert.change);
        (self.inhibitions.sources).inhibitor(&self.routing.inhibit_rules, target, change_of)
    }

    /// Called before an alert's record replaces the stored one.
    pub(super) fn note_for_inhibition(&mut self, id: AlertId, next: Option<&Alert>) {
        let (rules, inhibitions) = (&self.routing.inhibit_rules, &mut self.inhibitions);
        let is_firing = |alert: &&Alert| alert.change.state.is_firing();
        let (before, next) = (
            self.alerts.get(&id).filter(is_firing),
            next.filter(is_firing),
        );
        if before.map(|it| it.changed_at) == next.map(|it| it.changed_at) {
            return;
        }
        for (alert, is_firing) in [(before, false), (next, true)] {
            if let Some(alert) = alert {
                let since_ms = alert.changed_at;
                let (sources, source) = (&mut inhibitions.sources, Source { since_ms, id });
                inhibitions.have_sources_changed |=
                    sources.set(rules, source, &alert.change, is_firing);
            }
        }
        inhibitions.targets.remove(&id);
        match next {
            Some(_) => inhibitions.changed.insert(id),
            None => inhibitions.changed.remove(&id),
        };
    }

    /// Called when the inhibit rules may have changed.
    pub(super) fn index_sources(&mut self) {
        let (rules, inhibitions) = (&self.routing.inhibit_rules, &mut self.inhibitions);
        let is_firing = |id: &AlertId| {
            let alert = self.alerts.get(id);
            alert.is_some_and(|alert| alert.change.state.is_firing())
        };
        inhibitions.targets.retain(|id, _| is_firing(id));
        inhibitions.sources = Sources::default();
        inhibitions.have_sources_changed = true;
        for (&id, alert) in self.alerts.iter().filter(|(id, _)| is_firing(id)) {
            let since_ms = alert.changed_at;
            (inhibitions.sources).set(rules, Source { since_ms, id }, &alert.change, true);
        }
    }

    /// Finds the alerts whose inhibition has begun or ended, and marks their groups as changed.
    pub(super) fn update_inhibitions(&mut self, now_ms: i64) {
        let mut ids = std::mem::take(&mut self.inhibitions.changed);
        if std::mem::take(&mut self.inhibitions.have_sources_changed) {
            ids.extend(self.alerts.keys());
        }
        for id in ids {
            let change = self.alerts.get(&id).map(|alert| &alert.change);
            let Some(change) = change.filter(|change| change.state.is_firing()) else {
                continue;
            };
            let inhibited = match (self.inhibitions.targets.get(&id), self.inhibitor(change)) {
                (Some(Inhibited::Since(_)), None) => Inhibited::EndedAt(now_ms),
                (Some(Inhibited::Since(_)), Some(_)) | (_, None) => continue,
                (_, Some(source)) => Inhibited::Since(source.since_ms),
            };
            let groups = self.groups_of(change);
            self.changed.extend(groups);
            self.inhibitions.targets.insert(id, inhibited);
        }
    }

    /// Whether an inhibition or a mute would have kept an incident that is over from a group.
    pub(super) fn was_suppressed(
        &self,
        id: AlertId,
        ended: &Change,
        key: &GroupKey,
        group_wait_ms: i64,
        now_ms: i64,
    ) -> bool {
        let was_inhibited = match self.inhibitions.targets.get(&id) {
            Some(Inhibited::Since(_)) => true,
            Some(Inhibited::EndedAt(at_ms)) => now_ms <= at_ms + group_wait_ms,
            None => false,
        };
        let due_ms = ended.began_at().milliseconds() + group_wait_ms;
        let ended_ms = ended.window_end.milliseconds();
        let schedule = self.route_of(key).map(|route| &route.schedule);
        was_inhibited
            || schedule.is_some_and(|it| it.is_muted_throughout(due_ms, ended_ms))
            || self.inhibitor(ended).is_some()
    }
}
