//! A member's share session with one broker. It sends ShareFetch and ShareAcknowledge, and reports
//! them and their answers to the model.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::share_acknowledge_request::{
    self, AcknowledgePartition, AcknowledgeTopic,
};
use streamgauge_protocol::messages::share_fetch_request::{
    self, FetchPartition, FetchTopic, ForgottenTopic,
};
use streamgauge_protocol::messages::{ShareAcknowledgeRequest, ShareFetchRequest};
use uuid::Uuid;

use super::fate::{Ack, Outcome};
use super::model::{GROUPS, Holder, Position, Shared};
use crate::client::{Client, text};
use crate::transfers::PARTITIONS;

pub const RENEWAL_VERSION: i16 = 2;
const BATCH_OPTIMIZED: i8 = 0;
const RECORD_LIMIT: i8 = 1;
const FINAL_EPOCH: i32 = -1;

pub type Acks = BTreeMap<Position, Ack>;

pub struct Session {
    pub holder: Holder,
    pub version: i16,
    pub topic_id: Uuid,
    /// Of the next request.
    pub epoch: i32,
    /// The records that the member has yet to acknowledge. Their locks may have expired.
    pub held: BTreeSet<Position>,
    pub shared: Shared,
}

/// What a member learns from an answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Fine,
    /// The leader may have changed.
    PartitionError,
    /// The connection is lost, or the broker has restarted.
    SessionLost,
}

impl Session {
    /// Fetches from the `wanted` partitions, and has the session forget the others.
    pub async fn fetch(
        &mut self,
        client: &mut Client,
        wanted: &[i32],
        acks: Acks,
    ) -> Result<Answer, String> {
        let request = self.fetch_request(client, wanted, &acks);
        let sent = self.shared.lock().send(self.holder, acks);
        let answer = client.call(self.holder.node, self.version, &request).await;
        let topics = answer.iter().flat_map(|it| &it.responses);
        let partitions = Vec::from_iter(topics.flat_map(|it| &it.partitions));
        let outcomes = (partitions.iter())
            .map(|it| (it.partition_index, outcome(it.acknowledge_error_code)))
            .collect();
        let mut model = self.shared.lock();
        model.acknowledged(&sent, &outcomes)?;
        if answer.is_none() {
            model.note_unanswered_fetch(&sent);
        }
        let mut acquired = Vec::new();
        for data in &partitions {
            acquired.extend(model.fetched(&sent, data)?);
        }
        drop(model);
        let (count, limit) = (acquired.len(), request.max_records);
        if request.share_acquire_mode == RECORD_LIMIT && count > limit as usize {
            return Err(format!("a fetch with the limit {limit} acquired {count}"));
        }
        self.held.extend(acquired);
        let has_errors = partitions.iter().any(|it| it.error_code != 0);
        self.conclude(answer.as_ref().map(|it| it.error_code), has_errors)
    }

    pub async fn acknowledge(&mut self, client: &mut Client, acks: Acks) -> Result<Answer, String> {
        let request = self.acknowledge_request(&acks);
        let sent = self.shared.lock().send(self.holder, acks);
        let answer = client.call(self.holder.node, self.version, &request).await;
        let topics = answer.iter().flat_map(|it| &it.responses);
        let partitions = topics.flat_map(|it| &it.partitions);
        let outcomes = partitions.map(|it| (it.partition_index, outcome(it.error_code)));
        let outcomes = BTreeMap::from_iter(outcomes);
        self.shared.lock().acknowledged(&sent, &outcomes)?;
        let has_errors = outcomes.values().any(|it| *it != Outcome::Confirmed);
        self.conclude(answer.map(|it| it.error_code), has_errors)
    }

    /// Sends the last acknowledgements. The broker releases the other records.
    pub async fn close(mut self, client: &mut Client, acks: Acks) -> Result<(), String> {
        self.shared.lock().give_up_all(self.holder);
        self.epoch = FINAL_EPOCH;
        self.acknowledge(client, acks).await.map(drop)
    }

    fn conclude(&mut self, code: Option<i16>, has_errors: bool) -> Result<Answer, String> {
        self.epoch += 1;
        match code.map(ErrorCode::try_from_code) {
            Some(None) if has_errors => Ok(Answer::PartitionError),
            Some(None) => Ok(Answer::Fine),
            None | Some(Some(ErrorCode::ShareSessionNotFound)) => Ok(Answer::SessionLost),
            Some(Some(error)) => Err(format!("a valid request of a member got {error:?}")),
        }
    }

    fn fetch_request(&self, client: &mut Client, wanted: &[i32], acks: &Acks) -> ShareFetchRequest {
        let partitions = (0..PARTITIONS).filter_map(|index| {
            let batches = batches(acks, index)
                .into_iter()
                .map(|(first, last, types)| {
                    share_fetch_request::AcknowledgementBatch::default()
                        .with_first_offset(first)
                        .with_last_offset(last)
                        .with_acknowledge_types(types)
                });
            let batches = Vec::from_iter(batches);
            (wanted.contains(&index) || !batches.is_empty()).then(|| {
                FetchPartition::default()
                    .with_partition_index(index)
                    .with_acknowledgement_batches(batches)
            })
        });
        let topic = FetchTopic::default()
            .with_topic_id(self.topic_id)
            .with_partitions(partitions.collect());
        let forgotten = ForgottenTopic::default()
            .with_topic_id(self.topic_id)
            .with_partitions((0..PARTITIONS).filter(|it| !wanted.contains(it)).collect());
        let mut request = ShareFetchRequest::default()
            .with_group_id(Some(text(GROUPS[self.holder.group].name)))
            .with_member_id(Some(text(&self.holder.member.to_string())))
            .with_share_session_epoch(self.epoch)
            .with_max_bytes(0)
            .with_topics(vec![topic]);
        if self.epoch > 0 && !forgotten.partitions.is_empty() {
            request.forgotten_topics_data.push(forgotten);
        }
        // A request that renews locks must not fetch (KIP-1222).
        let is_renew_ack = renews(acks);
        if !is_renew_ack {
            let records_max = *client.random.one_of(&[1, 4, 10, 50]);
            request = request
                .with_max_wait_ms(300)
                .with_min_bytes(*client.random.one_of(&[1, 1, 1, 200]))
                .with_max_bytes(*client.random.one_of(&[200, 1 << 20, 1 << 20]))
                .with_max_records(records_max)
                .with_batch_size(records_max);
        }
        let share_acquire_mode = match self.version >= RENEWAL_VERSION && client.random.one_in(2) {
            true => RECORD_LIMIT,
            false => BATCH_OPTIMIZED,
        };
        request
            .with_share_acquire_mode(share_acquire_mode)
            .with_is_renew_ack(is_renew_ack)
    }

    fn acknowledge_request(&self, acks: &Acks) -> ShareAcknowledgeRequest {
        let partitions = (0..PARTITIONS).map(|index| {
            let batches = batches(acks, index)
                .into_iter()
                .map(|(first, last, types)| {
                    share_acknowledge_request::AcknowledgementBatch::default()
                        .with_first_offset(first)
                        .with_last_offset(last)
                        .with_acknowledge_types(types)
                });
            AcknowledgePartition::default()
                .with_partition_index(index)
                .with_acknowledgement_batches(batches.collect())
        });
        let partitions = partitions.filter(|it| !it.acknowledgement_batches.is_empty());
        let topic = AcknowledgeTopic::default()
            .with_topic_id(self.topic_id)
            .with_partitions(partitions.collect());
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(text(GROUPS[self.holder.group].name)))
            .with_member_id(Some(text(&self.holder.member.to_string())))
            .with_share_session_epoch(self.epoch)
            .with_topics(vec![topic]);
        request.with_is_renew_ack(renews(acks))
    }
}

/// The runs of consecutive offsets in a partition: first, last, and a type for all or for each.
fn batches(acks: &Acks, index: i32) -> Vec<(i64, i64, Vec<i8>)> {
    let acks = acks.range((index, 0)..(index + 1, 0));
    let acks = Vec::from_iter(acks.map(|(position, ack)| (position.1, *ack as i8)));
    let runs = acks.chunk_by(|one, next| one.0 + 1 == next.0).map(|run| {
        let mut types = Vec::from_iter(run.iter().map(|it| it.1));
        if types.iter().all(|it| *it == types[0]) {
            types.truncate(1);
        }
        (run[0].0, run[run.len() - 1].0, types)
    });
    runs.collect()
}

fn renews(acks: &Acks) -> bool {
    acks.values().any(|ack| *ack == Ack::Renew)
}

fn outcome(code: i16) -> Outcome {
    match ErrorCode::try_from_code(code) {
        None => Outcome::Confirmed,
        Some(ErrorCode::InvalidRecordState | ErrorCode::InvalidRequest) => Outcome::Refused,
        Some(_) => Outcome::Unknown,
    }
}
