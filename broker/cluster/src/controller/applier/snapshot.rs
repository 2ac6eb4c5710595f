//! Catches up from a snapshot when the log no longer holds the records that this broker missed.

use std::sync::Arc;

use streamgauge_process::logging;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::Slot;

use super::{Applier, Members, SideTopics, target_of};
use crate::controller::image::{Image, Topic};
use crate::controller::record::MetadataRecord;

impl Applier {
    /// Replaces the image with a later one. New partitions are opened before the swap, and deleted
    /// ones are removed after it, as when each record is applied by itself.
    ///
    /// A replica that was removed and added again meanwhile is kept: it has lost no state, and the
    /// group's leader accepts it from the new assignment on.
    pub(super) async fn go_on_from(&mut self, image: Image) {
        logging::info!("the metadata log begins later than what is known here; taking a snapshot");
        for gone in self.topics.all() {
            if image.topic_by_id(gone.topic_id).is_none() {
                let topic_id = gone.topic_id;
                self.take_effect(MetadataRecord::TopicRemoved { topic_id })
                    .await;
            }
        }
        // Apply the brokers' topic defaults before opening any topic, or retention could delete
        // records that must be kept.
        self.image.change(|known| known.take_broker_configs(&image));
        self.side_topics = SideTopics::of(&image);
        let topics = image.topics().cloned();
        let (known, new): (Vec<Arc<Topic>>, Vec<_>) =
            topics.partition(|topic| self.topics.by_id(topic.topic_id).is_some());
        for topic in &new {
            self.remove_leftovers(topic);
        }
        self.incoming = Some(image.clone());
        self.open_topics(&new).await;
        for topic in &known {
            self.take_up_all(topic).await;
        }
        self.incoming = None;
        self.image.change(|known| *known = image);
        for topic in &known {
            self.give_up_all(topic).await;
        }
        for topic in self.topics.all() {
            self.reconfigure(topic.topic_id);
        }
    }

    /// Opens the partitions of an existing topic that are newly assigned to this broker, and
    /// updates the target membership of those already open.
    async fn take_up_all(&self, topic: &Topic) {
        let Some(handle) = self.topics.by_id(topic.topic_id) else {
            return;
        };
        let known = handle.partition_count();
        for (index, replicas) in (0..).zip(&topic.partitions) {
            if let Some(partition) = handle.partition(index) {
                partition.assign(target_of(topic, index));
                continue;
            }
            let is_ours = replicas.contains(&self.placed.config.node_id);
            if !is_ours && index < known {
                // `give_up_all` later removes any remains of a local replica.
                continue;
            }
            let slot = match is_ours {
                true => {
                    let key = PartitionKey {
                        topic_id: topic.topic_id,
                        index,
                    };
                    let members = Members::of(topic, index);
                    let config = handle.config();
                    let opening = self.open(&handle.name, key, config, members);
                    opening.finish_or_offline().await
                }
                false => Slot::Elsewhere,
            };
            match index < known {
                true => self.topics.set_slot(&handle, index, slot),
                false => self.topics.add_partitions(&handle, vec![slot]),
            }
        }
    }

    /// Removes this broker's replicas of a topic that are no longer assigned to it.
    async fn give_up_all(&self, topic: &Topic) {
        let Some(handle) = self.topics.by_id(topic.topic_id) else {
            return;
        };
        for (index, replicas) in (0..).zip(&topic.partitions) {
            let is_here = handle.partition(index).is_some() || handle.is_closed(index);
            if is_here && !replicas.contains(&self.placed.config.node_id) {
                self.give_up(topic.topic_id, index).await;
            }
        }
    }
}
