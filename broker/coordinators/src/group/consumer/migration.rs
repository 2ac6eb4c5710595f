//! Converts a classic group to a consumer group when the first member of the new protocol joins,
//! and back when the last one has left. Members keep their partitions through both.

use streamgauge_protocol::error::ErrorCode;

use super::classic::{ClassicSubscription, PROTOCOL_TYPE, encode_assignment, read_assignment};
use super::records::{Assignment, ClassicMember, ConsumerRecord, Subscription};
use super::{ConsumerGroup, Member, Partitions, Refusal};
use crate::group::classic::ClassicGroup;
use crate::group::records::{GroupMetadataValue, MemberMetadata};
use crate::group::topics::Catalog;

/// Kafka's built-in assignors. Their members do not need an assignment's user data, although a
/// librdkafka leader sends some.
const STOCK_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

impl ConsumerGroup {
    /// Copies the members of a classic group, with their partitions, into this new group.
    pub fn adopt(
        &mut self,
        classic: &ClassicGroup,
        catalog: &Catalog,
        now_ms: i64,
    ) -> Result<(), Refusal> {
        let refuse = |reason: &str| {
            let message = format!(
                "the group has classic members, and {reason}; stop them first, or set \
                 group.protocol=classic"
            );
            Refusal(ErrorCode::GroupIdNotFound, message)
        };
        let epoch = classic.generation();
        let assignments = classic
            .members()
            .filter_map(|it| read_assignment(&it.assignment, catalog).ok());
        let assigned = Partitions::from_iter(assignments.flat_map(|(partitions, _)| partitions));
        for member in classic.members() {
            if !self.config.migration.allows_upgrade() {
                return Err(refuse("group.consumer.migration.policy forbids an upgrade"));
            }
            let first = member
                .protocols
                .first()
                .filter(|_| classic.protocol_type() == Some(PROTOCOL_TYPE));
            let read = first.and_then(|it| ClassicSubscription::read(&it.metadata, catalog).ok());
            let (read, (mut held, has_user_data)) = read
                .zip(read_assignment(&member.assignment, catalog).ok())
                .ok_or_else(|| refuse("they are no consumers"))?;
            if has_user_data
                && !classic
                    .protocol()
                    .is_some_and(|it| STOCK_ASSIGNORS.contains(&it))
            {
                return Err(refuse("their assignor passes data of its own to them"));
            }
            // A cooperative member may not have revoked yet what its assignment lacks.
            held.extend(read.owned.difference(&assigned));
            let id = &member.member_id;
            held.retain(|partition| self.is_free_for(id, partition));
            let subscription = Subscription {
                instance_id: member.group_instance_id.clone(),
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                topics: read.topics,
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                classic: Some(ClassicMember {
                    session_timeout_ms: member.session_timeout_ms,
                    protocols: member.protocols.clone(),
                }),
                ..Subscription::default()
            };
            let assignment = Assignment {
                epoch,
                previous_epoch: epoch,
                assigned: held.iter().map(|partition| (*partition, epoch)).collect(),
                ..Assignment::default()
            };
            self.write(
                ConsumerRecord::Subscription(id.clone(), Some(subscription.into())),
                now_ms,
            );
            self.write(ConsumerRecord::Target(id.clone(), Some(held)), now_ms);
            self.write(
                ConsumerRecord::Assignment(id.clone(), Some(assignment)),
                now_ms,
            );
        }
        self.write(ConsumerRecord::Epoch(Some(epoch)), now_ms);
        self.write(ConsumerRecord::TargetEpoch(Some((epoch, now_ms))), now_ms);
        Ok(())
    }

    /// Converts the group to the metadata of a classic group. `None` until all members are classic
    /// and in the same generation. The result has no leader, which makes the coordinator rebalance
    /// it.
    pub fn as_classic(&self, catalog: &Catalog, now_ms: i64) -> Option<GroupMetadataValue> {
        // After a failover, topic names are unknown until a request supplies the catalog.
        let (_, first) = self
            .members
            .first_key_value()
            .filter(|_| catalog.version() > 0)?;
        let generation = first.assignment.epoch;
        let is_ready = |it: &Member| {
            it.is_classic() && it.is_reconciled_to(generation) && it.rebalance_deadline_ms.is_none()
        };
        if !self.config.migration.allows_downgrade() || !self.members.values().all(is_ready) {
            return None;
        }
        let protocol = &self
            .common_protocol(&first.subscription.classic.as_ref()?.protocols)?
            .name;
        let members = self.members.iter().map(|(id, member)| {
            let own = &member.subscription;
            let classic = own.classic.as_ref()?;
            let offered = classic.protocols.iter().find(|it| it.name == *protocol)?;
            Some(MemberMetadata {
                member_id: id.clone(),
                group_instance_id: own.instance_id.clone(),
                client_id: own.client_id.clone(),
                client_host: own.client_host.clone(),
                rebalance_timeout_ms: own.rebalance_timeout_ms,
                session_timeout_ms: classic.session_timeout_ms,
                subscription: offered.metadata.clone(),
                assignment: encode_assignment(member, catalog),
            })
        });
        Some(GroupMetadataValue {
            protocol_type: PROTOCOL_TYPE.to_owned(),
            generation,
            protocol: Some(protocol.clone()),
            leader: None,
            current_state_timestamp_ms: now_ms,
            members: members.collect::<Option<_>>()?,
        })
    }
}
