//! Share consumers. Each heartbeats, fetches and acknowledges at random, until it closes or
//! vanishes and a new member takes its place. Once the clients are to stop, they accept everything.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::ShareGroupHeartbeatRequest;
use uuid::Uuid;

use super::fate::{Ack, LOCK_MS};
use super::model::{GROUPS, Holder, Shared};
use super::session::{Acks, Answer, RENEWAL_VERSION, Session};
use crate::client::{Client, text};
use crate::host::{sleep_ms, world_ms};
use crate::transfers::{self, GROUP_KEY, TOPIC};

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// Records at multiples of this offset are always released, and reach the delivery limit.
const POISON_INTERVAL: i64 = 23;

struct Member<'a> {
    client: &'a mut Client,
    shared: &'a Shared,
    group: usize,
    number: u32,
    /// Of ShareFetch and ShareAcknowledge.
    version: i16,
    epoch: i32,
    coordinator: Option<usize>,
    heartbeat_at_ms: i64,
    topic_id: Uuid,
    /// The assigned partitions, each with its leader if that is known.
    assigned: BTreeMap<i32, Option<usize>>,
    /// By broker. All are open.
    sessions: BTreeMap<usize, Session>,
}

pub async fn consume(mut client: Client, shared: Shared, group: usize) {
    let mut number = client.number() * 1_000;
    while !shared.lock().is_over {
        number += 1;
        let version = RENEWAL_VERSION - i16::from(client.random.one_in(4));
        let member = Member {
            client: &mut client,
            shared: &shared,
            group,
            number,
            version,
            epoch: JOIN_EPOCH,
            coordinator: None,
            heartbeat_at_ms: 0,
            topic_id: Uuid::nil(),
            assigned: BTreeMap::new(),
            sessions: BTreeMap::new(),
        };
        if let Err(violation) = member.run().await {
            return client.violation(violation);
        }
    }
}

impl Member<'_> {
    async fn run(mut self) -> Result<(), String> {
        while !self.shared.lock().is_over {
            self.client.pause(120).await;
            if world_ms() >= self.heartbeat_at_ms {
                self.heartbeat().await;
            }
            self.find_leaders().await;
            self.poll().await?;
            if self.client.is_to_stop() {
                continue;
            }
            match self.client.random.below(100) {
                0 => return self.close().await,
                1 => break,
                // The next acknowledgements come too late.
                2 | 3 => sleep_ms(LOCK_MS.unsigned_abs() + 200).await,
                _ => {}
            }
        }
        self.vanish();
        Ok(())
    }

    async fn heartbeat(&mut self) {
        let name = GROUPS[self.group].name;
        let mut request = ShareGroupHeartbeatRequest::default()
            .with_group_id(text(name))
            .with_member_id(text(&self.number.to_string()))
            .with_member_epoch(self.epoch)
            .with_subscribed_topic_names(None);
        // Every error clears the coordinator, and all fields are sent after one.
        if self.coordinator.is_none() {
            request.subscribed_topic_names = Some(vec![text(TOPIC)]);
            self.coordinator = transfers::find(self.client, GROUP_KEY, name).await;
        }
        let Some(coordinator) = self.coordinator.take() else {
            return;
        };
        let Some(answer) = self.client.call(coordinator, 1, &request).await else {
            return;
        };
        match ErrorCode::try_from_code(answer.error_code) {
            None => {}
            Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch) => {
                self.epoch = JOIN_EPOCH;
                return self.assigned.clear();
            }
            Some(_) => return,
        }
        (self.coordinator, self.epoch) = (Some(coordinator), answer.member_epoch);
        self.heartbeat_at_ms = world_ms() + i64::from(answer.heartbeat_interval_ms);
        if let Some(assignment) = answer.assignment {
            self.assigned.clear();
            for topic in assignment.topic_partitions {
                self.topic_id = topic.topic_id;
                let partitions = topic.partitions.into_iter();
                self.assigned.extend(partitions.map(|index| (index, None)));
            }
        }
    }

    /// Members ask at different times, so some use a deposed leader while others use the new one.
    async fn find_leaders(&mut self) {
        for (index, leader) in &mut self.assigned {
            if leader.is_none() || self.client.random.one_in(12) {
                *leader = transfers::leader(self.client, *index).await;
            }
        }
    }

    /// Sends one request to a broker that leads an assigned partition, or that records came from.
    async fn poll(&mut self) -> Result<(), String> {
        let holding = self.sessions.iter().filter(|(_, it)| !it.held.is_empty());
        let leaders = self.assigned.values().flatten();
        let nodes = Vec::from_iter(holding.map(|(node, _)| node).chain(leaders).copied());
        if nodes.is_empty() {
            return Ok(());
        }
        let node = *self.client.random.one_of(&nodes);
        let led = self.assigned.iter().filter(|(_, it)| **it == Some(node));
        let wanted = Vec::from_iter(led.map(|(index, _)| *index));
        let session = self.sessions.remove(&node);
        let mut session = session.unwrap_or_else(|| self.new_session(node));
        let acks = self.process(&mut session);
        let is_alone = !acks.is_empty() && (wanted.is_empty() || self.client.random.one_in(3));
        let answer = match is_alone {
            true => session.acknowledge(self.client, acks).await?,
            false => session.fetch(self.client, &wanted, acks).await?,
        };
        if answer != Answer::Fine {
            self.assigned.values_mut().for_each(|it| *it = None);
        }
        // The model has seen this answer, and holds the broker to it. The member has not.
        let is_lost = !self.client.is_to_stop() && self.client.random.one_in(30);
        if is_lost || answer == Answer::SessionLost {
            let mut model = self.shared.lock();
            model.tally.share_lost_answers += u64::from(is_lost);
            model.give_up_all(session.holder);
            self.client.hang_up(node);
        } else {
            self.sessions.insert(node, session);
        }
        Ok(())
    }

    fn new_session(&self, node: usize) -> Session {
        let (group, member) = (self.group, self.number);
        Session {
            holder: Holder {
                group,
                member,
                node,
            },
            version: self.version,
            topic_id: self.topic_id,
            epoch: 0,
            held: BTreeSet::new(),
            shared: self.shared.clone(),
        }
    }

    /// Decides about the records that the member holds.
    fn process(&mut self, session: &mut Session) -> Acks {
        let mut acks = Acks::new();
        for position in std::mem::take(&mut session.held) {
            let ack = match self.client.random.below(60) {
                _ if self.client.is_to_stop() => Some(Ack::Accept),
                _ if position.1 % POISON_INTERVAL == 0 => Some(Ack::Release),
                // The lock expires.
                0 => continue,
                1..4 => None,
                4..7 if self.version >= RENEWAL_VERSION => Some(Ack::Renew),
                7..11 => Some(Ack::Reject),
                11..17 => Some(Ack::Release),
                _ => Some(Ack::Accept),
            };
            if matches!(ack, None | Some(Ack::Renew)) {
                session.held.insert(position);
            }
            acks.extend(ack.map(|ack| (position, ack)));
        }
        acks
    }

    async fn close(mut self) -> Result<(), String> {
        for mut session in std::mem::take(&mut self.sessions).into_values() {
            let mut acks = self.process(&mut session);
            acks.retain(|_, ack| *ack != Ack::Renew);
            session.close(self.client, acks).await?;
        }
        self.epoch = LEAVE_EPOCH;
        self.heartbeat().await;
        Ok(())
    }

    /// The brokers notice nothing. The next member inherits the connections, and may close them.
    fn vanish(self) {
        for session in self.sessions.values() {
            self.shared.lock().give_up_all(session.holder);
        }
    }
}
