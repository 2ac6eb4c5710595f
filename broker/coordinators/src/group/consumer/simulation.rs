//! Simulates consumers of both protocols that join, leave and crash, with lost responses and
//! coordinator failovers to a truncated and compacted log. No partition may have two owners, no
//! acknowledged offset may be lost, and in the end each partition must be consumed.

use std::collections::HashSet;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng};
use streamgauge_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use streamgauge_protocol::messages::leave_group_request::MemberIdentity;
use streamgauge_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use streamgauge_protocol::messages::{
    GroupId, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest,
};

use super::classic::{ClassicSubscription, read_assignment};
use super::tests::{GROUP, Rig, SESSION_MS, TOPIC, full, unchanged};
use super::*;
use crate::coordinator::machine::{LogRecord, Token};
use crate::coordinator::wire::Writer;
use crate::group::classic::JoinReply;
use crate::group::coordinator::{Reply, Request, RequestInfo, text};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Kind {
    #[default]
    Consumer,
    Eager,
    Cooperative,
}

/// The next request of a client.
#[derive(Debug, Default)]
enum Next {
    /// JoinGroup or, in the consumer protocol, a heartbeat with all fields.
    #[default]
    Join,
    /// SyncGroup. For the leader, this holds the members and their subscriptions.
    Sync(Vec<(String, Option<String>, Bytes)>),
    Heartbeat,
}

#[derive(Debug, Default)]
struct Client {
    kind: Kind,
    id: String,
    instance: Option<String>,
    epoch: i32,
    owned: BTreeSet<i32>,
    /// Partitions that the client must revoke but is still consuming.
    revoking: BTreeSet<i32>,
    /// Partitions that the client has revoked, each with the client's epoch at that time.
    former: Vec<(i32, i32)>,
    /// The topic's partition count when this client, as classic leader, computed the assignment.
    led: Option<i32>,
    next: Next,
    awaited: Option<Token>,
}

struct World {
    rig: Rig,
    random: TestRng,
    clients: Vec<Option<Client>>,
    partitions: i32,
    committed: HashMap<i32, i64>,
    has_faults: bool,
    started: usize,
}

#[test]
fn no_partition_has_two_owners_and_no_offset_is_lost() {
    let seeds = test_scale::seeds("GROUPS", 10, 100);
    let mut conversions = 0;
    // In this seed, a failover interrupts the rebalance after a downgrade.
    for seed in seeds.clone().chain([266]) {
        println!("GROUPS_SEED={seed}");
        let mut world = World {
            rig: Rig::new(4),
            random: TestRng::from_seed(RngAlgorithm::ChaCha, &[seed.to_le_bytes(); 4].concat()),
            clients: (0..4).map(|_| None).collect(),
            partitions: 4,
            committed: HashMap::new(),
            has_faults: true,
            started: 0,
        };
        for step in 0..2_500 {
            world.has_faults = step < 1_500;
            let was_classic = world
                .rig
                .live
                .groups
                .get(GROUP)
                .is_some_and(|it| !it.is_unused());
            world.step();
            conversions +=
                usize::from(was_classic && world.rig.live.consumer_groups.contains_key(GROUP));
        }
        let clients = Vec::from_iter(world.clients.iter().flatten());
        let owned: usize = clients.iter().map(|it| it.owned.len()).sum();
        assert!(
            clients.is_empty() || owned == world.partitions as usize,
            "{clients:#?}\n{:#?}",
            world.rig.live
        );
        let has_consumer = clients.iter().any(|it| it.kind == Kind::Consumer);
        assert!(
            clients.is_empty()
                || has_consumer == world.rig.live.consumer_groups.contains_key(GROUP)
        );
    }
    assert!(conversions > seeds.count() / 2, "{conversions} upgrades");
}

impl World {
    fn below(&mut self, bound: usize) -> usize {
        self.random.next_u32() as usize % bound
    }

    fn happens(&mut self, one_in: usize) -> bool {
        self.has_faults && self.below(one_in) == 0
    }

    fn step(&mut self) {
        let replies = self.rig.pass(200);
        self.deliver(replies);
        if self.happens(500) {
            self.partitions += 1;
            self.rig.set_partitions(self.partitions);
        }
        let at = self.below(self.clients.len());
        let Some(mut client) = self.clients[at].take() else {
            self.clients[at] = self.happens(20).then(|| self.start(at));
            return;
        };
        self.commit(&client);
        let written = self.rig.log.len();
        let mut replies = Vec::new();
        if self.happens(40) {
            if !self.happens(4) {
                replies = self.rig.send(client.leave());
            }
        } else {
            if client.awaited.is_none() {
                let request = self.request(&mut client);
                replies = self.rig.send(request);
                client.awaited = Some(self.rig.token);
            }
            self.clients[at] = Some(client);
        }
        let count = self.rig.log.len() - written;
        if self.happens(if count > 1 { 8 } else { 200 }) {
            let kept = written + self.below(count + 1);
            self.fail_over(kept);
        } else {
            self.deliver(replies);
        }
        let mut all = HashSet::new();
        let mut owned = self.clients.iter().flatten().flat_map(|it| &it.owned);
        assert!(
            owned.all(|it| all.insert(it)),
            "two owners: {:#?}",
            self.clients
        );
    }

    fn start(&mut self, at: usize) -> Client {
        self.started += 1;
        let kind = [
            Kind::Consumer,
            Kind::Consumer,
            Kind::Eager,
            Kind::Cooperative,
        ][self.below(4)];
        Client {
            kind,
            id: match kind {
                Kind::Consumer => format!("m{}", self.started),
                _ => String::new(),
            },
            instance: (at == 0).then(|| "static".to_owned()),
            ..Client::default()
        }
    }

    fn fail_over(&mut self, kept: usize) {
        self.rig.log.truncate(kept);
        let (mut later, mut log) = (HashSet::new(), Vec::new());
        for record in std::mem::take(&mut self.rig.log).into_iter().rev() {
            if later.insert(record.encode_key()) || self.happens(2) {
                log.push(record);
            }
        }
        self.rig.log.extend(log.into_iter().rev());
        self.rig.fail_over();
        self.clients
            .iter_mut()
            .flatten()
            .for_each(Client::lose_response);
        for (partition, offset) in &self.committed {
            assert_eq!(self.rig.offset(*partition), Some(*offset));
        }
    }

    /// Commits an owned partition, and checks that a delayed commit from an earlier epoch is
    /// rejected for a partition that another client has taken over.
    fn commit(&mut self, client: &Client) {
        let offset = self.rig.now_ms;
        if let Some(partition) = client.owned.iter().nth(self.below(40))
            && self
                .rig
                .commit(&client.id, client.epoch, *partition, offset)
                == 0
        {
            self.committed.insert(*partition, offset);
        }
        if let Some((partition, epoch)) = client.former.iter().rfind(|it| it.1 < client.epoch)
            && self
                .clients
                .iter()
                .flatten()
                .any(|it| it.owned.contains(partition))
        {
            assert_ne!(
                self.rig.commit(&client.id, *epoch, *partition, -1),
                0,
                "{client:?}"
            );
        }
    }

    fn request(&mut self, client: &mut Client) -> Request {
        let (group_id, instance) = (GroupId(text(GROUP)), client.instance.as_deref().map(text));
        if client.kind == Kind::Consumer {
            if !client.revoking.is_empty() && self.below(3) == 0 {
                client
                    .former
                    .extend(client.revoking.iter().map(|it| (*it, client.epoch)));
                client.owned = &client.owned - &std::mem::take(&mut client.revoking);
                client.next = Next::Join;
            }
            let mut heartbeat = match client.next {
                Next::Heartbeat => unchanged(&client.id, client.epoch),
                _ => full(
                    &client.id,
                    client.epoch,
                    &Vec::from_iter(client.owned.clone()),
                ),
            };
            heartbeat.rebalance_timeout_ms = heartbeat.rebalance_timeout_ms.and(Some(60_000));
            heartbeat.instance_id.clone_from(&client.instance);
            return Request::ConsumerHeartbeat(GROUP.to_owned(), heartbeat.into());
        }
        match &client.next {
            Next::Sync(members) => client.led = members.first().map(|_| self.partitions),
            _ if client.led.is_some_and(|it| it != self.partitions) => client.next = Next::Join,
            _ => {}
        }
        match &client.next {
            Next::Join => {
                if client.kind == Kind::Eager {
                    client.owned.clear();
                }
                let protocol = JoinGroupRequestProtocol::default()
                    .with_name(text("sticky"))
                    .with_metadata(encoded(&client.owned, true));
                self.started += 1;
                Request::Join {
                    info: RequestInfo {
                        api_version: 9,
                        ..RequestInfo::default()
                    },
                    request: JoinGroupRequest::default()
                        .with_group_id(group_id)
                        .with_member_id(text(&client.id))
                        .with_group_instance_id(instance)
                        .with_session_timeout_ms(SESSION_MS)
                        .with_rebalance_timeout_ms(60_000)
                        .with_protocol_type(text("consumer"))
                        .with_protocols(vec![protocol]),
                    new_member_suffix: self.started.to_string(),
                }
            }
            Next::Sync(members) => Request::Sync(
                SyncGroupRequest::default()
                    .with_group_id(group_id)
                    .with_member_id(text(&client.id))
                    .with_group_instance_id(instance)
                    .with_generation_id(client.epoch)
                    .with_assignments(self.lead(members)),
            ),
            Next::Heartbeat => Request::Heartbeat(
                HeartbeatRequest::default()
                    .with_group_id(group_id)
                    .with_member_id(text(&client.id))
                    .with_group_instance_id(instance)
                    .with_generation_id(client.epoch),
            ),
        }
    }

    /// A classic leader's assignment: round robin, without what another member still owns.
    fn lead(&self, members: &[(String, Option<String>, Bytes)]) -> Vec<SyncGroupRequestAssignment> {
        let owned = members.iter().map(|it| {
            ClassicSubscription::read(&it.2, &self.rig.catalog)
                .unwrap()
                .owned
        });
        let owned = Vec::from_iter(owned);
        let assignments = members.iter().enumerate().map(|(at, (id, ..))| {
            let is_free = |index: &i32| {
                (0..owned.len()).all(|it| it == at || !owned[it].contains(&(TOPIC, *index)))
            };
            let own = (at as i32..self.partitions)
                .step_by(members.len())
                .filter(is_free);
            SyncGroupRequestAssignment::default()
                .with_member_id(text(id))
                .with_assignment(encoded(&own.collect(), false))
        });
        assignments.collect()
    }

    fn deliver(&mut self, replies: Vec<(Token, Reply)>) {
        for (token, reply) in replies {
            let is_lost = self.happens(10);
            let mut clients = self.clients.iter_mut().flatten();
            match clients.find(|it| it.awaited == Some(token)) {
                Some(client) if is_lost => client.lose_response(),
                Some(client) => client.receive(reply, &self.rig),
                None => {}
            }
        }
    }
}

impl Client {
    fn leave(&self) -> Request {
        if self.kind == Kind::Consumer {
            let mut heartbeat = unchanged(&self.id, if self.instance.is_some() { -2 } else { -1 });
            heartbeat.instance_id.clone_from(&self.instance);
            return Request::ConsumerHeartbeat(GROUP.to_owned(), heartbeat.into());
        }
        let member = MemberIdentity::default().with_member_id(text(&self.id));
        Request::Leave(
            LeaveGroupRequest::default()
                .with_group_id(GroupId(text(GROUP)))
                .with_members(vec![member]),
        )
    }

    fn lose_response(&mut self) {
        if self.awaited.take().is_some()
            && (self.kind == Kind::Consumer || matches!(self.next, Next::Sync(_)))
        {
            self.next = Next::Join;
        }
    }

    fn receive(&mut self, reply: Reply, rig: &Rig) {
        self.awaited = None;
        let indexes =
            |partitions: Partitions| BTreeSet::from_iter(partitions.into_iter().map(|it| it.1));
        self.next = match reply {
            Reply::ConsumerHeartbeat(Ok(HeartbeatReply::Accepted { epoch, assignment })) => {
                self.epoch = epoch;
                if let Some(assigned) = assignment.map(indexes) {
                    self.revoking = &self.owned - &assigned;
                    self.owned.extend(assigned);
                }
                Next::Heartbeat
            }
            Reply::Join(JoinReply::Joined(joined)) => {
                (self.id, self.epoch) = (joined.member_id, joined.generation);
                Next::Sync(joined.members)
            }
            Reply::Sync(Ok(synced)) => {
                let assigned =
                    indexes(read_assignment(&synced.assignment, &rig.catalog).unwrap().0);
                let old = std::mem::replace(&mut self.owned, assigned);
                if old.is_subset(&self.owned) {
                    Next::Heartbeat
                } else {
                    Next::Join
                }
            }
            Reply::Heartbeat(Ok(())) => Next::Heartbeat,
            Reply::Join(JoinReply::Failed {
                error: ErrorCode::MemberIdRequired,
                member_id,
            }) => {
                self.id = member_id;
                Next::Join
            }
            Reply::ConsumerHeartbeat(Err(Refusal(error, _)))
            | Reply::Join(JoinReply::Failed { error, .. })
            | Reply::Sync(Err(error))
            | Reply::Heartbeat(Err(error)) => {
                if error != ErrorCode::RebalanceInProgress {
                    (self.epoch, self.owned, self.revoking, self.former) = Default::default();
                }
                if error == ErrorCode::UnknownMemberId && self.kind != Kind::Consumer {
                    self.id.clear();
                }
                Next::Join
            }
            other => panic!("{other:?}"),
        };
    }
}

/// Encodes a subscription that owns `partitions` if `is_subscription`, or else an assignment.
fn encoded(partitions: &BTreeSet<i32>, is_subscription: bool) -> Bytes {
    let mut writer = Writer::default();
    writer.int16(1);
    if is_subscription {
        writer.int32(1);
        writer.string("t");
        writer.int32(-1);
    }
    writer.int32(1);
    writer.string("t");
    writer.int32(partitions.len() as i32);
    partitions.iter().for_each(|index| writer.int32(*index));
    writer.int32(-1);
    writer.finish()
}
