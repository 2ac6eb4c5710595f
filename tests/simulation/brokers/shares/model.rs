//! What the partitions have committed, who leads them, and the fate of each record in each group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use streamgauge_node::services::Broker;
use streamgauge_protocol::batch::{BatchIter, BatchRecords, RecordView};
use streamgauge_protocol::messages::share_fetch_response::PartitionData;

use super::fate::{Ack, Call, Fate, LOCK_MS, Leadership, Outcome};
use crate::host::world_ms;
use crate::network::broker_index;
use crate::tally::Tally;
use crate::tiers::history::{History, Kind};
use crate::transfers::{PARTITIONS, TOPIC};

pub const DEAD_LETTER_TOPIC: &str = "dlq.transfers";

pub struct Group {
    pub name: &'static str,
    pub reads_committed: bool,
    pub has_dead_letters: bool,
}

pub const GROUPS: [Group; 2] = [
    Group {
        name: "committed",
        reads_committed: true,
        has_dead_letters: false,
    },
    Group {
        name: "uncommitted",
        reads_committed: false,
        has_dead_letters: true,
    },
];

/// A record's partition and offset.
pub type Position = (i32, i64);

/// What the scenario shares with its clients.
#[derive(Clone)]
pub struct Shared(Arc<Mutex<Model>>);

#[derive(Default)]
pub struct Model {
    /// By partition.
    pub histories: [History; PARTITIONS as usize],
    dead_letters: History,
    /// By broker and partition.
    leaderships: Vec<[Leadership; PARTITIONS as usize]>,
    /// By group.
    fates: [BTreeMap<Position, Fate>; GROUPS.len()],
    /// The members are to end, so that the final check can follow.
    pub is_over: bool,
    pub tally: Tally,
}

/// A member at one broker.
#[derive(Clone, Copy)]
pub struct Holder {
    pub group: usize,
    pub member: u32,
    pub node: usize,
}

/// A request that has been sent.
pub struct Sent {
    holder: Holder,
    at_ms: i64,
    leaderships: [Leadership; PARTITIONS as usize],
    acks: BTreeMap<Position, Ack>,
}

impl Shared {
    pub fn new(nodes: usize) -> Self {
        Self(Arc::new(Mutex::new(Model {
            leaderships: vec![Default::default(); nodes],
            ..Model::default()
        })))
    }

    pub fn lock(&self) -> MutexGuard<'_, Model> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Model {
    /// Must be called after every step. Then it knows all that an answer can depend on.
    pub fn observe(&mut self, brokers: impl Iterator<Item = Arc<Broker>>) {
        let mut served = vec![[None; PARTITIONS as usize]; self.leaderships.len()];
        for broker in brokers {
            let replica = |topic: &str, index| broker.node.topics.by_name(topic)?.partition(index);
            if let Some(replica) = replica(DEAD_LETTER_TOPIC, 0) {
                self.dead_letters.copy_committed(replica.view());
            }
            for (index, history) in self.histories.iter_mut().enumerate() {
                if let Some(replica) = replica(TOPIC, index as i32) {
                    let view = replica.view();
                    history.copy_committed(view);
                    served[broker_index(broker.node.id())][index] =
                        view.is_serving().then(|| view.leader_epoch());
                }
            }
        }
        let known = self.leaderships.iter_mut().flatten();
        for (known, epoch) in known.zip(served.into_iter().flatten()) {
            if epoch != known.is_serving.then_some(known.epoch) {
                *known = Leadership {
                    epoch: epoch.unwrap_or(known.epoch),
                    is_serving: epoch.is_some(),
                    changes: known.changes + 1,
                };
            }
        }
    }

    pub fn send(&mut self, holder: Holder, acks: BTreeMap<Position, Ack>) -> Sent {
        let at_ms = world_ms();
        for (position, _) in acks.iter().filter(|(_, ack)| **ack != Ack::Renew) {
            let fate = self.fates[holder.group].entry(*position).or_default();
            fate.give_up(holder.member, holder.node, at_ms);
        }
        Sent {
            holder,
            at_ms,
            leaderships: self.leaderships[holder.node],
            acks,
        }
    }

    /// The member's session or connection ends, and with it its locks at that broker.
    pub fn give_up_all(&mut self, holder: Holder) {
        let now_ms = world_ms();
        for fate in self.fates[holder.group].values_mut() {
            fate.give_up(holder.member, holder.node, now_ms);
        }
    }

    pub fn note_unanswered_fetch(&mut self, sent: &Sent) {
        if world_ms() - sent.at_ms >= LOCK_MS {
            let fates = self.fates[sent.holder.group].values_mut();
            fates.for_each(Fate::allow_unseen_delivery);
        }
    }

    /// `outcomes` has the partitions for which there was an answer.
    pub fn acknowledged(
        &mut self,
        sent: &Sent,
        outcomes: &BTreeMap<i32, Outcome>,
    ) -> Result<(), String> {
        let group = sent.holder.group;
        for (&position, &ack) in &sent.acks {
            let call = self.call(sent, position.0);
            let outcome = *outcomes.get(&position.0).unwrap_or(&Outcome::Unknown);
            let fate = self.fates[group].entry(position).or_default();
            let checked = fate.acknowledge(call, ack, outcome, &mut self.tally);
            checked.map_err(|problem| describe(group, position, &problem))?;
        }
        Ok(())
    }

    /// Returns the acquired records.
    pub fn fetched(&mut self, sent: &Sent, data: &PartitionData) -> Result<Vec<Position>, String> {
        let (group, index) = (sent.holder.group, data.partition_index);
        let received = records(data.records.clone().unwrap_or_default());
        let mut acquired = Vec::new();
        for range in &data.acquired_records {
            for offset in range.first_offset..=range.last_offset {
                let (position, call) = ((index, offset), self.call(sent, index));
                let problem = |problem: String| describe(group, position, &problem);
                let record = received.iter().find(|it| it.offset == offset);
                self.check_delivery(group, position, record)
                    .map_err(problem)?;
                let fate = self.fates[group].entry(position).or_default();
                fate.acquire(call, range.delivery_count, &mut self.tally)
                    .map_err(problem)?;
                acquired.push(position);
            }
        }
        Ok(acquired)
    }

    fn call(&self, sent: &Sent, index: i32) -> Call {
        let Holder { member, node, .. } = sent.holder;
        Call {
            member,
            node,
            sent_ms: sent.at_ms,
            answered_ms: world_ms(),
            before: sent.leaderships[index as usize],
            after: self.leaderships[node][index as usize],
        }
    }

    fn check_delivery(
        &self,
        group: usize,
        position: Position,
        received: Option<&RecordView>,
    ) -> Result<(), String> {
        let (kind, stored) = self.stored(position).ok_or("is not committed")?;
        if !GROUPS[group].gets(kind) {
            return Err(format!("was delivered, and is {kind:?}"));
        }
        match received.is_some_and(|it| it.value == stored.value) {
            true => Ok(()),
            false => Err(format!("was delivered as {received:?}")),
        }
    }

    fn stored(&self, (index, offset): Position) -> Option<(Kind, RecordView)> {
        let history = &self.histories[index as usize];
        let batch = history.within(offset..offset + 1).first()?;
        let mut records = records(batch.bytes.clone()).into_iter();
        Some((batch.kind, records.find(|it| it.offset == offset)?))
    }

    /// Call this when all start offsets are at the ends of the partitions, and no request is open.
    pub fn check_end(&mut self) -> Result<(), String> {
        let (letters, unseen) = (self.check_dead_letters()?, Fate::default());
        let mut all = Vec::new();
        for (index, history) in (0..).zip(&self.histories) {
            for batch in history.within(0..i64::MAX) {
                for offset in batch.header.base_offset..batch.header.next_offset() {
                    all.push(((index, offset), batch.kind, offset < history.first_kept()));
                }
            }
        }
        for (position, kind, is_deleted) in all {
            let is_aborted = matches!(kind, Kind::Aborted { .. });
            self.tally.share_aborted += u64::from(is_aborted && !is_deleted);
            for (place, group) in GROUPS.iter().enumerate().filter(|it| it.1.gets(kind)) {
                let fate = self.fates[place].get(&position).unwrap_or(&unseen);
                let has_letter = group.has_dead_letters.then(|| letters.contains(&position));
                let checked = fate.check_end(is_deleted, has_letter, &mut self.tally);
                checked.map_err(|problem| describe(place, position, &problem))?;
            }
        }
        Ok(())
    }

    /// Returns the records that have a dead letter. After a failure, one may have several.
    fn check_dead_letters(&self) -> Result<BTreeSet<Position>, String> {
        let batches = self.dead_letters.within(0..i64::MAX).iter();
        let letters = batches.flat_map(|batch| records(batch.bytes.clone()));
        letters
            .map(|it| (self.origin(&it)).ok_or_else(|| format!("a dead letter is wrong: {it:?}")))
            .collect()
    }

    /// `None` unless the letter names a record, and has its value unless that is deleted.
    fn origin(&self, letter: &RecordView) -> Option<Position> {
        let header = |name: &str| {
            let key = format!("__dlq.errors.{name}");
            let header = letter.headers.iter().find(|it| it.key == key)?;
            String::from_utf8(header.value.as_ref()?.to_vec()).ok()
        };
        let index: i32 = header("partition")?.parse().ok()?;
        let offset: i64 = header("offset")?.parse().ok()?;
        let name = header("group")?;
        let group = GROUPS.iter().find(|it| it.name == name)?;
        let is_deleted = offset < self.histories.get(index as usize)?.first_kept();
        let (kind, stored) = self.stored((index, offset))?;
        let is_copy = letter.value == stored.value || (is_deleted && letter.value.is_none());
        let is_due = group.has_dead_letters && group.gets(kind) && header("topic")? == TOPIC;
        (is_copy && is_due).then_some((index, offset))
    }
}

impl Group {
    fn gets(&self, kind: Kind) -> bool {
        match kind {
            Kind::Committed => true,
            Kind::Open | Kind::Aborted { .. } => !self.reads_committed,
            Kind::Marker(_) => false,
        }
    }
}

fn records(batches: Bytes) -> Vec<RecordView> {
    let mut all = Vec::new();
    for batch in BatchIter::new(batches) {
        let (_, batch) = batch.expect("a batch");
        let records = BatchRecords::open(&batch, 1 << 20).expect("records");
        all.extend(records.views().map(|record| record.expect("a record")));
    }
    all
}

fn describe(group: usize, (index, offset): Position, problem: &str) -> String {
    let group = GROUPS[group].name;
    format!("offset {offset} of {TOPIC}-{index} in the group {group} {problem}")
}
