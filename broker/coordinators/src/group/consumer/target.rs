//! Raises the group epoch when subscriptions or topics change, and computes the target assignment.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::assignor::{Assignor, Inputs};
use super::heartbeat::{AWAY_EPOCH, Resolved};
use super::records::{ConsumerRecord, Subscription};
use super::{ConsumerGroup, Member};
use crate::group::topics::Catalog;

/// The limit on the partition count, summed over a group's distinct subscriptions. The assignors'
/// work grows with this sum, and delays the other groups of the offsets partition.
pub(super) const SUBSCRIBED_PARTITIONS_MAX: usize = 1_000_000;

impl ConsumerGroup {
    /// Whether the group stays within [`SUBSCRIBED_PARTITIONS_MAX`] if `new` replaces `old`. A
    /// subscription that the group has already always fits.
    pub(super) fn can_assign(
        &self,
        old: Option<&Member>,
        new: &Subscription,
        resolved: Option<&Resolved>,
        catalog: &Catalog,
    ) -> bool {
        let is_same = |it: &Subscription| it.topics == new.topics && it.pattern == new.pattern;
        if self.members.values().any(|it| is_same(&it.subscription)) {
            return true;
        }
        let count = |topics: &BTreeSet<String>| -> usize {
            let known = topics.iter().filter_map(|name| catalog.topic(name));
            known.map(|(_, count)| count as usize).sum()
        };
        let patterns = self.patterns.iter().map(|(text, it)| (text, &it.topics));
        let patterns = patterns.chain(resolved.map(|it| (&it.pattern, &it.topics)));
        let matched: HashMap<_, _> = patterns.map(|(text, it)| (text, count(it))).collect();
        let others = self
            .members
            .values()
            .filter(|it| old.is_none_or(|old| !std::ptr::eq(old, *it)));
        let all = others.map(|it| &it.subscription).chain([new]);
        let distinct: HashSet<_> = all.map(|it| (&it.topics, &it.pattern)).collect();
        let counts = distinct
            .into_iter()
            .map(|(topics, pattern)| count(topics) + matched.get(pattern).unwrap_or(&0));
        counts.sum::<usize>() <= SUBSCRIBED_PARTITIONS_MAX
    }

    /// Updates the target assignment. Returns at once unless members or topics have changed.
    pub(super) fn update_target(&mut self, catalog: &Catalog, now_ms: i64) {
        if self.checked_version == Some(catalog.version()) {
            return;
        }
        let used = self.used_patterns();
        let unused = self.patterns.keys().filter(|it| !used.contains(it));
        for pattern in Vec::from_iter(unused.cloned()) {
            self.write(ConsumerRecord::Pattern(pattern, None), now_ms);
        }
        // Sort static members by instance id, so that they keep their position after a restart.
        let mut members = Vec::from_iter(&self.members);
        members.sort_by_key(|(id, member)| stable_id(id, member));
        let assignor = self.assignor();
        if assignor == Assignor::Uniform {
            // Among equally loaded members, the assignor changes the first ones, so put those first
            // whose next heartbeat is due soonest.
            members.sort_by_key(|(_, member)| {
                self.next_heartbeat_ms(member, now_ms).unwrap_or(i64::MAX)
            });
        }
        let targets = assignor.assign(&self.inputs(&members, catalog));
        let changed = members
            .iter()
            .zip(targets)
            .filter(|((_, member), it)| member.target != *it);
        let records = changed.map(|((id, _), it)| ConsumerRecord::Target((*id).clone(), Some(it)));
        let records = Vec::from_iter(records);
        if !records.is_empty() || self.target_epoch < self.epoch {
            self.raise_epoch(now_ms);
            for record in records {
                self.write(record, now_ms);
            }
            self.write(
                ConsumerRecord::TargetEpoch(Some((self.epoch, now_ms))),
                now_ms,
            );
        }
        self.checked_version = Some(catalog.version());
    }

    /// The expected time of the member's next heartbeat. `None` if it cannot be predicted.
    fn next_heartbeat_ms(&self, member: &Member, now_ms: i64) -> Option<i64> {
        let due_ms = member.heard_ms + i64::from(self.config.timeouts.heartbeat_interval_ms);
        let is_regular =
            member.subscription.classic.is_none() && member.assignment.epoch != AWAY_EPOCH;
        (is_regular && due_ms >= now_ms).then_some(due_ms)
    }

    pub(super) fn used_patterns(&self) -> BTreeSet<&String> {
        let patterns = self.members.values().map(|it| &it.subscription.pattern);
        patterns.filter(|it| !it.is_empty()).collect()
    }

    /// Raises the group epoch, at most once between two computations of the target assignment.
    pub(super) fn raise_epoch(&mut self, now_ms: i64) {
        if self.epoch <= self.target_epoch {
            let epoch = self.target_epoch.saturating_add(1);
            self.write(ConsumerRecord::Epoch(Some(epoch)), now_ms);
        }
    }

    /// The assignor that most members request, or else the first that the broker configures.
    pub(super) fn assignor(&self) -> Assignor {
        let votes = |assignor: &Assignor| {
            let asked = self
                .members
                .values()
                .filter_map(|it| it.subscription.assignor.as_deref());
            asked.filter(|name| *name == assignor.name()).count()
        };
        let offered = self.config.assignors.iter().copied();
        offered.rev().max_by_key(votes).unwrap_or(Assignor::Uniform)
    }

    fn inputs<'g>(&self, members: &[(&String, &'g Member)], catalog: &Catalog) -> Inputs<'g> {
        let (mut inputs, mut known) = (Inputs::default(), HashMap::new());
        for (_, member) in members {
            let own = &member.subscription;
            let named = Vec::from_iter(own.topics.iter().filter_map(|name| catalog.topic(name)));
            let at = *known
                .entry((named, &own.pattern))
                .or_insert_with_key(|(named, pattern)| {
                    let matched = self
                        .patterns
                        .get(*pattern)
                        .into_iter()
                        .flat_map(|it| &it.topics);
                    let matched = matched.filter_map(|name| catalog.topic(name));
                    inputs
                        .subscriptions
                        .push(matched.chain(named.iter().copied()).collect());
                    inputs.subscriptions.len() - 1
                });
            inputs.members.push((at, &member.target));
        }
        inputs
    }
}

fn stable_id<'m>(id: &'m str, member: &'m Member) -> (bool, &'m str) {
    let instance = member.subscription.instance_id.as_deref();
    (instance.is_none(), instance.unwrap_or(id))
}
