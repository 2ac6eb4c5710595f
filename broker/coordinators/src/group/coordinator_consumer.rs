//! The part of [`PartitionCoordinator`] that manages groups of the consumer protocol, and converts
//! groups between the classic and consumer protocols.
//!
//! During a conversion, the log has records of both kinds for a group. The classic group takes
//! precedence as long as it has members. So a single record switches the kind: the classic group's
//! tombstone in an upgrade, or its metadata in a downgrade.

use streamgauge_protocol::error::ErrorCode;

use super::classic::{GroupState, JoinReply, Token};
use super::consumer::records::ConsumerRecord;
use super::consumer::{ConsumerGroup, Heartbeat, HeartbeatReply, Refusal};
use super::coordinator::{Decision, PartitionCoordinator, Reply};
use super::records::CoordinatorRecord;
use super::topics::Catalog;
use crate::coordinator::machine::LogRecord;

impl PartitionCoordinator {
    pub(super) fn replay_consumer(&mut self, group_id: &str, record: &ConsumerRecord, now_ms: i64) {
        if !record.is_tombstone() {
            if self
                .groups
                .get(group_id)
                .is_some_and(|it| it.state() == GroupState::Empty)
            {
                self.drop_group(group_id);
            }
            if !self.consumer_groups.contains_key(group_id) {
                self.insert_consumer_group(
                    group_id,
                    ConsumerGroup::new(self.config.consumer.clone()),
                );
            }
        }
        self.step(group_id, |group, _| group.replay(record, now_ms));
        if *record == ConsumerRecord::Epoch(None) {
            self.take_consumer_group(group_id, now_ms);
        }
    }

    fn insert_consumer_group(&mut self, group_id: &str, group: ConsumerGroup) {
        self.timers
            .insert((group.next_deadline(), group_id.to_owned()));
        self.consumer_groups.insert(group_id.to_owned(), group);
    }

    /// Removes a consumer group from memory. If it has offsets, a simple group takes them over.
    fn take_consumer_group(&mut self, group_id: &str, now_ms: i64) -> Option<ConsumerGroup> {
        let group = self.consumer_groups.remove(group_id)?;
        self.timers
            .remove(&(group.next_deadline(), group_id.to_owned()));
        if !self.offsets.is_empty(group_id) || self.pending.has_any(group_id) {
            self.create_simple_group(group_id, now_ms);
        }
        Some(group)
    }

    /// Runs one step of a group, if it exists, and keeps its entry in `timers` up to date.
    fn step<T>(
        &mut self,
        group_id: &str,
        step: impl FnOnce(&mut ConsumerGroup, &Catalog) -> T,
    ) -> Option<T> {
        let group = self.consumer_groups.get_mut(group_id)?;
        let before = group.next_deadline();
        let result = step(group, &self.catalog);
        let after = group.next_deadline();
        if before != after {
            self.timers.remove(&(before, group_id.to_owned()));
            self.timers.insert((after, group_id.to_owned()));
        }
        Some(result)
    }

    /// Runs `decide` on a consumer group, if it exists, and adds the records to `decision`. Then
    /// downgrades the group to a classic one if that has become possible.
    pub(super) fn with_consumer_group<T>(
        &mut self,
        group_id: &str,
        decision: &mut Decision,
        now_ms: i64,
        decide: impl FnOnce(&mut ConsumerGroup, &Catalog) -> T,
    ) -> Option<T> {
        let (result, records, classic) = self.step(group_id, |group, catalog| {
            (
                decide(group, catalog),
                group.take_records(),
                group.as_classic(catalog, now_ms),
            )
        })?;
        decision.records.extend(records_of(group_id, records));
        let Some(value) = classic else {
            return Some(result);
        };
        let record = CoordinatorRecord::GroupMetadata {
            group_id: group_id.to_owned(),
            value: Some(value),
        };
        if record
            .encode_value()
            .is_some_and(|it| it.len() <= self.config.group_record_bytes_max)
        {
            let tombstones = self.delete_consumer_group(group_id, now_ms);
            self.replay_record(&record, now_ms);
            decision
                .records
                .extend([record].into_iter().chain(tombstones));
            // Rebalance, so that the clients' assignor reassigns the departed member's partitions.
            self.with_group(group_id, decision, |group, effects| {
                group.prepare_rebalance(now_ms, effects)
            });
        }
        Some(result)
    }

    /// Removes a consumer group, if it exists, and returns its tombstones. Offsets stay.
    pub(super) fn delete_consumer_group(
        &mut self,
        group_id: &str,
        now_ms: i64,
    ) -> Vec<CoordinatorRecord> {
        let Some(mut group) = self.take_consumer_group(group_id, now_ms) else {
            return Vec::new();
        };
        group.delete(now_ms);
        records_of(group_id, group.take_records()).collect()
    }

    /// Deletes consumer groups left over from an interrupted conversion, and restarts the rebalance
    /// that follows a downgrade.
    pub(super) fn finish_conversions(&mut self, now_ms: i64) -> Decision {
        let both = self
            .consumer_groups
            .keys()
            .filter(|id| self.groups.contains_key(*id));
        let mut decision = Decision::default();
        for group_id in Vec::from_iter(both.cloned()) {
            decision
                .records
                .extend(self.delete_consumer_group(&group_id, now_ms));
        }
        // Recreate groups that have offsets: compaction may have left only their tombstones.
        for group_id in Vec::from_iter(self.offsets.group_ids().cloned()) {
            self.create_simple_group(&group_id, now_ms);
        }
        // Rebuild the timers: a classic and a consumer group with one id may have shared an entry.
        let classic = self
            .groups
            .iter()
            .map(|(id, it)| (it.next_deadline(), id.clone()));
        let consumer = self
            .consumer_groups
            .iter()
            .map(|(id, it)| (it.next_deadline(), id.clone()));
        self.timers = classic.chain(consumer).collect();
        let downgraded = self
            .groups
            .iter()
            .filter(|(_, it)| it.state() == GroupState::Stable && it.leader().is_none());
        for group_id in Vec::from_iter(downgraded.map(|(id, _)| id.clone())) {
            self.with_group(&group_id, &mut decision, |group, effects| {
                group.prepare_rebalance(now_ms, effects)
            });
        }
        decision
    }

    pub(super) fn consumer_heartbeat(
        &mut self,
        group_id: &str,
        request: Heartbeat,
        token: Token,
        now_ms: i64,
    ) -> Decision {
        let mut decision = Decision::default();
        let reply = match self.consumer_groups.contains_key(group_id) {
            true => self.with_consumer_group(group_id, &mut decision, now_ms, |group, catalog| {
                group.heartbeat(request, catalog, now_ms)
            }),
            false => Some(self.first_heartbeat(group_id, request, &mut decision, now_ms)),
        };
        decision
            .replies
            .extend(reply.map(|it| (token, Reply::ConsumerHeartbeat(it))));
        decision
    }

    /// Creates a consumer group if the heartbeat is accepted, replacing any classic group.
    fn first_heartbeat(
        &mut self,
        group_id: &str,
        request: Heartbeat,
        decision: &mut Decision,
        now_ms: i64,
    ) -> Result<HeartbeatReply, Refusal> {
        let mut group = ConsumerGroup::new(self.config.consumer.clone());
        let classic = self
            .groups
            .get(group_id)
            .filter(|_| request.member_epoch == 0);
        if let Some(classic) = classic {
            group.adopt(classic, &self.catalog, now_ms)?;
        }
        let reply = group.heartbeat(request, &self.catalog, now_ms)?;
        if matches!(reply, HeartbeatReply::Resolve(_)) {
            return Ok(reply);
        }
        decision
            .records
            .extend(records_of(group_id, group.take_records()));
        if let Some(classic) = classic {
            let error = ErrorCode::RebalanceInProgress;
            for member in classic.members() {
                let member_id = member.member_id.clone();
                let join = member
                    .awaiting_join
                    .map(|it| (it, Reply::Join(JoinReply::Failed { error, member_id })));
                let sync = member.awaiting_sync.map(|it| (it, Reply::Sync(Err(error))));
                decision.replies.extend(join.into_iter().chain(sync));
            }
            decision.records.push(CoordinatorRecord::GroupMetadata {
                group_id: group_id.to_owned(),
                value: None,
            });
            self.drop_group(group_id);
        }
        self.insert_consumer_group(group_id, group);
        Ok(reply)
    }

    /// Removes expired offsets of unsubscribed topics, then groups without members or offsets.
    pub(super) fn expire_consumer_offsets(&mut self, now_ms: i64) -> Vec<CoordinatorRecord> {
        let mut records = Vec::new();
        for group_id in Vec::from_iter(self.consumer_groups.keys().cloned()) {
            let Some(group) = self.consumer_groups.get(&group_id) else {
                continue;
            };
            let (subscribed, is_empty) = (group.subscribed_topics(), group.is_empty());
            let expired = self
                .offsets
                .tombstones(&group_id, |topic, partition, value| {
                    let since_ms = value
                        .commit_timestamp_ms
                        .max(group.empty_since_ms().unwrap_or(i64::MIN));
                    let at_ms = since_ms.saturating_add(self.config.offsets_retention_ms);
                    now_ms >= value.expire_timestamp_ms.unwrap_or(at_ms)
                        && !subscribed.contains(topic)
                        && !self.pending.has(&group_id, topic, partition)
                });
            self.apply(&expired, now_ms);
            records.extend(expired);
            if is_empty && self.offsets.is_empty(&group_id) && !self.pending.has_any(&group_id) {
                records.extend(self.delete_consumer_group(&group_id, now_ms));
            }
        }
        records
    }
}

fn records_of(
    group_id: &str,
    records: Vec<ConsumerRecord>,
) -> impl Iterator<Item = CoordinatorRecord> {
    records
        .into_iter()
        .map(|record| CoordinatorRecord::Consumer {
            group_id: group_id.to_owned(),
            record,
        })
}
