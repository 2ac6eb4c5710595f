//! A consumer group as ConsumerGroupDescribe and ListGroups show it.

use streamgauge_protocol::messages::TopicName;
use streamgauge_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};

use super::{ConsumerGroup, Partition};
use crate::group::classic::GroupState;
use crate::group::coordinator::text;
use crate::group::topics::Catalog;

impl ConsumerGroup {
    /// Kafka's name of the state, and the classic state that corresponds to it.
    pub fn state(&self) -> (&'static str, GroupState) {
        let mut members = self.members.values();
        if self.is_empty() {
            ("Empty", GroupState::Empty)
        } else if self.target_epoch < self.epoch {
            ("Assigning", GroupState::PreparingRebalance)
        } else if members.all(|member| member.is_reconciled_to(self.target_epoch)) {
            ("Stable", GroupState::Stable)
        } else {
            ("Reconciling", GroupState::CompletingRebalance)
        }
    }

    pub fn describe(&self, catalog: &Catalog) -> DescribedGroup {
        let members = self.members.iter().map(|(id, member)| {
            let own = &member.subscription;
            let topics = own.topics.iter().map(|name| TopicName(text(name)));
            Member::default()
                .with_member_id(text(id))
                .with_instance_id(own.instance_id.as_deref().map(text))
                .with_rack_id(own.rack_id.as_deref().map(text))
                .with_member_epoch(member.assignment.epoch)
                .with_client_id(text(&own.client_id))
                .with_client_host(text(&own.client_host))
                .with_subscribed_topic_names(topics.collect())
                .with_subscribed_topic_regex(Some(text(&own.pattern)))
                .with_assignment(shown(member.assignment.assigned.keys(), catalog))
                .with_target_assignment(shown(member.target.iter(), catalog))
                .with_member_type(i8::from(!member.is_classic()))
        });
        DescribedGroup::default()
            .with_group_state(text(self.state().0))
            .with_group_epoch(self.epoch)
            .with_assignment_epoch(self.target_epoch)
            .with_assignor_name(text(self.assignor().name()))
            .with_members(members.collect())
    }
}

fn shown<'p>(partitions: impl Iterator<Item = &'p Partition>, catalog: &Catalog) -> Assignment {
    let topics = catalog.named(partitions).map(|(id, name, partitions)| {
        TopicPartitions::default()
            .with_topic_id(id)
            .with_topic_name(TopicName(text(name)))
            .with_partitions(partitions)
    });
    Assignment::default().with_topic_partitions(topics.collect())
}
