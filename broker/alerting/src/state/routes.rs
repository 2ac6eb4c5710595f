//! Applies the [routing](crate::routing) to the state: the groups of an alert, their policies and
//! mutes, and which alerts are inhibited. All of this is derived from the records and the receivers
//! file, so none of it is persisted.

use std::collections::{BTreeMap, BTreeSet};

use super::State;
use super::intake::Latest;
use crate::alert::{AlertId, Change, EVENT_ID, State as AlertState};
use crate::policy::{Manner, Policy};
use crate::records::{Alert, EVENTS, GroupKey};
use crate::routing::inhibition::{InhibitRule, Source, Sources};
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

/// An alert's inhibition state. `began_ms` is the event time at which the first source fired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Inhibited {
    Since {
        since_ms: i64,
        began_ms: i64,
    },
    /// The inhibition ended at `at_ms`. A target often resolves just after its source, so it waits
    /// for `group_wait` from then.
    Ended {
        at_ms: i64,
        began_ms: i64,
    },
}

impl Inhibitions {
    /// Clamps an alert's inhibition times to `now_ms`. Call this before clamping its `changed_at`.
    pub fn clamp_times(&mut self, rules: &[InhibitRule], id: AlertId, alert: &Alert, now_ms: i64) {
        if alert.changed_at > now_ms && alert.change.state.is_firing() {
            for (since_ms, is_firing) in [(alert.changed_at, false), (now_ms, true)] {
                (self.sources).set(rules, Source { since_ms, id }, &alert.change, is_firing);
            }
        }
        if let Some(
            Inhibited::Since {
                since_ms: at_ms, ..
            }
            | Inhibited::Ended { at_ms, .. },
        ) = self.targets.get_mut(&id)
        {
            *at_ms = now_ms.min(*at_ms);
        }
    }
}

impl State {
    pub(crate) fn destinations<'s>(&'s self, change: &'s Change) -> Vec<Destination<'s>> {
        (self.routing).destinations(change, |name| self.has_receiver(name))
    }

    pub(crate) fn has_receiver(&self, name: &str) -> bool {
        self.policies.contains_key(name) || self.routing.integrations.contains_key(name)
    }

    /// The groups that the alert belongs to.
    pub(crate) fn groups_of(&self, change: &Change) -> BTreeSet<GroupKey> {
        let destinations = self.destinations(change).into_iter();
        let groups = destinations.filter_map(|to| self.group_at(to, change));
        groups.collect()
    }

    /// Returns the alert's group for one destination. `None` if the receiver is undefined, or
    /// discards its alerts.
    pub(crate) fn group_at(&self, to: Destination<'_>, change: &Change) -> Option<GroupKey> {
        let own = self.policies.get(to.receiver)?;
        let (route, mut labels) = match (own.manner, to.route) {
            (Manner::Discarded, _) => return None,
            (Manner::Messages, Some(route)) => (&*route.id, route.group_of(own, change)),
            _ => ("", own.group_of(change)),
        };
        if change.is_event && own.manner == Manner::Messages {
            // With `group_by: ['...']`, drop the per-event labels, or each event of a flood would
            // get its own message.
            if labels.remove(EVENT_ID).is_some() {
                labels.retain(|name, _| {
                    change.group.contains_key(name) || !change.values.contains_key(name)
                });
            }
            labels.insert(EVENTS.to_owned(), change.alert.clone());
        }
        Some(GroupKey::new(to.receiver, route, labels))
    }

    /// Returns a group's route. `None` if the rule names the receiver, or the route was removed.
    pub(super) fn route_of(&self, key: &GroupKey) -> Option<&Route> {
        self.routing.route(key.route()?)
    }

    pub(crate) fn policy_of(&self, key: &GroupKey) -> Option<Policy> {
        let own = self.policies.get(&key.receiver)?;
        let route = self.route_of(key);
        Some(route.map_or_else(|| own.clone(), |route| route.timing.over(own)))
    }

    /// Returns the oldest firing alert that inhibits `target`, if any.
    pub(crate) fn inhibitor(&self, target: &Change) -> Option<Source> {
        let change_of = |id| self.alerts.get(&id).map(|alert| &*alert.change);
        (self.inhibitions.sources).inhibitor(&self.routing.inhibit_rules, target, change_of)
    }

    /// Updates the inhibition index. Call this before `next` replaces the stored alert.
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

    /// Rebuilds the index of source alerts. Call this when the inhibit rules may have changed.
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
                (Some(&Inhibited::Since { began_ms, .. }), None) => Inhibited::Ended {
                    at_ms: now_ms,
                    began_ms,
                },
                (Some(Inhibited::Since { .. }), Some(_)) | (_, None) => continue,
                (_, Some(Source { since_ms, id })) => {
                    let began = self.alerts.get(&id).map(|it| it.change.began_at());
                    let began_ms = began.map_or(since_ms, |it| it.milliseconds());
                    Inhibited::Since { since_ms, began_ms }
                }
            };
            let groups = self.groups_of(change);
            self.changed.extend(groups);
            self.inhibitions.targets.insert(id, inhibited);
        }
    }

    /// For each incident that ends in `read`, returns the groups in which it would have been
    /// neither inhibited nor muted. Call this before applying `read`, so that the order of ids does
    /// not matter.
    pub(super) fn unsuppressed_groups(
        &self,
        read: &Latest,
        now_ms: i64,
    ) -> BTreeMap<AlertId, BTreeSet<GroupKey>> {
        let mut sources = Sources::default();
        for (&id, (change, _)) in read {
            let source = Source { since_ms: 0, id };
            sources.set(&self.routing.inhibit_rules, source, change, true);
        }
        let incidents = read.iter().filter_map(|(&id, (_, ended))| {
            let ended = ended.as_ref()?;
            let mut groups = self.groups_of(ended);
            groups.retain(|key| {
                let group_wait_ms = self.policy_of(key).map_or(0, |it| it.group_wait_ms);
                let ended_ms = ended.window_end.milliseconds();
                let incident = Incident {
                    due_ms: ended_ms.min(ended.began_at().milliseconds() + group_wait_ms),
                    ended_ms,
                    group_wait_ms,
                };
                let is_muted = self.route_of(key).is_some_and(|route| {
                    (route.schedule).is_muted_throughout(incident.due_ms, incident.ended_ms)
                });
                !(is_muted
                    || self.was_inhibited(id, incident, read, now_ms)
                    || self.has_source(ended, incident, read, &sources))
            });
            Some((id, groups))
        });
        incidents.collect()
    }

    /// Whether the stored alert was inhibited from its due time on, even by sources that have
    /// ended.
    fn was_inhibited(&self, id: AlertId, incident: Incident, read: &Latest, now_ms: i64) -> bool {
        match self.inhibitions.targets.get(&id) {
            Some(Inhibited::Since { began_ms, .. }) => {
                let target = self.alerts.get(&id).map(|alert| &*alert.change);
                let lasting = |id: AlertId| match read.get(&id) {
                    Some((last, _)) => incident.ends_with(last).then_some(last),
                    None => self.alerts.get(&id).map(|alert| &*alert.change),
                };
                let (sources, rules) = (&self.inhibitions.sources, &self.routing.inhibit_rules);
                *began_ms <= incident.due_ms
                    && target.is_some_and(|it| sources.inhibitor(rules, it, lasting).is_some())
            }
            Some(Inhibited::Ended { at_ms, began_ms }) => {
                *began_ms <= incident.due_ms && now_ms <= at_ms + incident.group_wait_ms
            }
            None => false,
        }
    }

    /// Whether a stored alert, or one in `read`, inhibits the whole incident.
    fn has_source(
        &self,
        ended: &Change,
        incident: Incident,
        read: &Latest,
        sources_in_read: &Sources,
    ) -> bool {
        let rules = &self.routing.inhibit_rules;
        let stored = |id: AlertId| {
            let source = &*self.alerts.get(&id)?.change;
            (!read.contains_key(&id) && incident.is_within(source)).then_some(source)
        };
        let in_read = |id: AlertId| {
            let (last, ended) = read.get(&id)?;
            ended.iter().chain([last]).find(|it| incident.is_within(it))
        };
        let source = self.inhibitions.sources.inhibitor(rules, ended, stored);
        source.is_some() || sources_in_read.inhibitor(rules, ended, in_read).is_some()
    }
}

/// The timing of a finished incident, in event time.
#[derive(Clone, Copy)]
struct Incident {
    /// When its first notification would have been due.
    due_ms: i64,
    ended_ms: i64,
    group_wait_ms: i64,
}

impl Incident {
    fn is_within(self, source: &Change) -> bool {
        source.began_at().milliseconds() <= self.due_ms && self.ends_with(source)
    }

    /// Whether the source still fires, or resolved at most `group_wait` before the incident ended.
    fn ends_with(self, source: &Change) -> bool {
        source.state.is_firing()
            || source.state == AlertState::Resolved
                && self.ended_ms <= source.window_end.milliseconds() + self.group_wait_ms
    }
}
