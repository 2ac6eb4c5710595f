use std::sync::Arc;

use streamgauge_protocol::messages::GroupId;
use streamgauge_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};

use super::*;
use crate::coordinator::batch;
use crate::coordinator::machine::{Machine, Token};
use crate::group::config::GroupConfig;
use crate::group::coordinator::{PartitionCoordinator, Reply, Request, text};
use crate::group::records::CoordinatorRecord;
use crate::group::topics::Catalog;

pub(super) const GROUP: &str = "g";
pub(super) const TOPIC: Uuid = Uuid::from_u128(1);
pub(super) const SESSION_MS: i32 = 45_000;
const REBALANCE_MS: i32 = 20_000;

/// A coordinator with its log.
pub(super) struct Rig {
    pub live: PartitionCoordinator,
    pub log: Vec<CoordinatorRecord>,
    pub catalog: Arc<Catalog>,
    pub now_ms: i64,
    pub token: Token,
}

impl Rig {
    pub fn new(partitions: i32) -> Rig {
        let mut rig = Rig {
            live: PartitionCoordinator::new(GroupConfig::default(), 0),
            log: Vec::new(),
            catalog: Arc::default(),
            now_ms: 0,
            token: 0,
        };
        rig.set_partitions(partitions);
        rig
    }

    pub fn set_partitions(&mut self, count: i32) {
        self.catalog = Arc::new(
            self.catalog
                .updated(vec![("t".to_owned(), TOPIC, count)])
                .unwrap(),
        );
    }

    pub fn send(&mut self, request: Request) -> Vec<(Token, Reply)> {
        self.token += 1;
        let request = Request::WithCatalog(self.catalog.clone(), request.into());
        let decision = self.live.handle(request, self.token, self.now_ms);
        self.log.extend(decision.records);
        decision.replies
    }

    pub fn ask(&mut self, request: Request) -> Reply {
        self.send(request).pop().unwrap().1
    }

    pub fn pass(&mut self, ms: i32) -> Vec<(Token, Reply)> {
        self.now_ms += i64::from(ms);
        let decision = self.live.tick(self.now_ms);
        self.log.extend(decision.records);
        decision.replies
    }

    pub fn fail_over(&mut self) {
        self.live = PartitionCoordinator::new(GroupConfig::default(), self.now_ms);
        let batches = batch::encode(&self.log, 0, 1 << 20).unwrap().concat();
        for entry in batch::decode(batches.into()).unwrap() {
            self.live.replay(entry, self.now_ms);
        }
        self.log.extend(self.live.loaded(self.now_ms).records);
    }

    pub fn commit(&mut self, member: &str, epoch: i32, partition: i32, offset: i64) -> i16 {
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(partition)
            .with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(text("t").into())
            .with_topic_id(TOPIC)
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(text(member))
            .with_generation_id_or_member_epoch(epoch)
            .with_topics(vec![topic]);
        match self.ask(Request::CommitOffsets {
            request,
            api_version: 9,
        }) {
            Reply::CommitOffsets(response) => response.topics[0].partitions[0].error_code,
            other => panic!("{other:?}"),
        }
    }

    pub fn offset(&self, partition: i32) -> Option<i64> {
        Some(self.live.offsets.get(GROUP, "t", partition)?.offset)
    }

    fn reply(&mut self, heartbeat: Heartbeat) -> Result<HeartbeatReply, ErrorCode> {
        match self.ask(Request::ConsumerHeartbeat(
            GROUP.to_owned(),
            heartbeat.into(),
        )) {
            Reply::ConsumerHeartbeat(reply) => reply.map_err(|refusal| refusal.0),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the epoch and the assignment.
    fn beat(&mut self, heartbeat: Heartbeat) -> (i32, Vec<i32>) {
        match self.reply(heartbeat).unwrap() {
            HeartbeatReply::Accepted { epoch, assignment } => {
                (epoch, assignment.iter().flatten().map(|it| it.1).collect())
            }
            other => panic!("{other:?}"),
        }
    }

    fn state(&self) -> &str {
        self.live.consumer_groups[GROUP].state().0
    }
}

/// A heartbeat with all fields.
pub(super) fn full(id: &str, epoch: i32, owned: &[i32]) -> Heartbeat {
    Heartbeat {
        rebalance_timeout_ms: Some(REBALANCE_MS),
        topics: Some(["t".to_owned()].into()),
        owned: Some(owned.iter().map(|index| (TOPIC, *index)).collect()),
        ..unchanged(id, epoch)
    }
}

pub(super) fn unchanged(id: &str, epoch: i32) -> Heartbeat {
    Heartbeat {
        member_id: id.to_owned(),
        member_epoch: epoch,
        session_timeout_ms: SESSION_MS,
        ..Heartbeat::default()
    }
}

fn of_instance(heartbeat: Heartbeat) -> Heartbeat {
    Heartbeat {
        instance_id: Some("i".to_owned()),
        ..heartbeat
    }
}

/// Member `a` has been told to give partition 1 to `b`.
fn revoking() -> Rig {
    let mut rig = Rig::new(2);
    assert_eq!(rig.beat(full("a", 0, &[])), (1, vec![0, 1]));
    assert_eq!(rig.beat(full("b", 0, &[])), (2, vec![]));
    assert_eq!(rig.beat(unchanged("a", 1)), (1, vec![0]));
    rig
}

#[test]
fn a_partition_moves_only_after_it_is_revoked() {
    let mut rig = revoking();
    assert_eq!(rig.beat(full("b", 2, &[])), (2, vec![]));
    assert_eq!(rig.state(), "Reconciling");
    assert_eq!(rig.beat(full("a", 1, &[0])), (2, vec![0]));
    assert_eq!(rig.beat(unchanged("b", 2)), (2, vec![1]));
    assert_eq!(rig.state(), "Stable");
    let written = rig.log.len();
    rig.fail_over();
    assert_eq!(rig.beat(unchanged("a", 2)), (2, vec![]));
    assert_eq!(rig.beat(full("b", 2, &[1])), (2, vec![1]));
    assert_eq!(rig.log.len(), written, "unchanged heartbeats write nothing");
}

#[test]
fn a_free_partition_goes_to_the_member_whose_heartbeat_is_next() {
    // A member that has missed its heartbeat may be gone.
    for (pause_ms, owner, other) in [(1_000, "c", "b"), (6_000, "b", "c")] {
        let mut rig = Rig::new(1);
        let epochs = ["a", "c", "b"].map(|id| {
            rig.pass(pause_ms);
            (id, rig.beat(full(id, 0, &[])).0)
        });
        let epoch = |id| epochs.iter().find(|it| it.0 == id).unwrap().1;
        rig.beat(unchanged("a", -1));
        assert_eq!(rig.beat(unchanged(owner, epoch(owner))).1, [0]);
        assert_eq!(rig.beat(full(other, epoch(other), &[])).1, [0; 0]);
    }
}

#[test]
fn a_member_that_does_not_revoke_in_time_is_fenced() {
    let mut rig = revoking();
    rig.pass(REBALANCE_MS - 1);
    assert_eq!(rig.beat(unchanged("a", 1)).0, 1);
    rig.pass(1);
    assert_eq!(rig.state(), "Assigning");
    assert_eq!(
        rig.reply(unchanged("a", 1)),
        Err(ErrorCode::UnknownMemberId)
    );
    assert_eq!(rig.beat(unchanged("b", 2)), (3, vec![0, 1]));
}

#[test]
fn the_previous_epoch_counts_only_without_foreign_partitions() {
    let mut rig = revoking();
    rig.beat(full("a", 1, &[0]));
    assert_eq!(rig.beat(full("a", 1, &[0])), (2, vec![0]));
    for stale in [full("a", 1, &[0, 1]), unchanged("a", 1), full("a", 3, &[0])] {
        assert_eq!(rig.reply(stale), Err(ErrorCode::FencedMemberEpoch));
    }
}

#[test]
fn an_earlier_epoch_commits_only_what_the_member_has_held_since() {
    let mut rig = revoking();
    assert_eq!(rig.commit("a", 1, 1, 5), 0, "while it revokes");
    rig.beat(full("a", 1, &[0]));
    rig.fail_over();
    let stale = ErrorCode::StaleMemberEpoch.code();
    assert_eq!(
        [
            rig.commit("a", 1, 0, 6),
            rig.commit("a", 1, 1, 6),
            rig.commit("a", 3, 0, 7)
        ],
        [0, stale, stale]
    );
    assert_eq!(rig.commit("", -1, 0, 8), ErrorCode::UnknownMemberId.code());
    assert_eq!([rig.offset(0), rig.offset(1)], [Some(6), Some(5)]);
    let group = &rig.live.consumer_groups[GROUP];
    let in_transaction = |member_id, epoch| {
        let sender = Committer {
            member_id,
            instance_id: None,
            epoch,
        };
        group.check_transactional_commit(&sender, [(TOPIC, 1)].into_iter())
    };
    assert_eq!(
        [in_transaction("a", 1), in_transaction("", -1)],
        [Err(ErrorCode::StaleMemberEpoch), Ok(())]
    );
    assert_eq!(group.check_fetch("a", 1), Err(ErrorCode::StaleMemberEpoch));
}

#[test]
fn a_static_member_restarts_without_a_rebalance() {
    let mut rig = Rig::new(2);
    rig.beat(of_instance(full("a", 0, &[])));
    assert_eq!(
        rig.reply(of_instance(full("b", 0, &[]))),
        Err(ErrorCode::UnreleasedInstanceId)
    );
    assert_eq!(rig.beat(of_instance(unchanged("a", -2))).0, -2);
    assert_eq!(rig.beat(of_instance(full("b", 0, &[]))), (1, vec![0, 1]));
    assert_eq!(
        rig.reply(of_instance(unchanged("a", 1))),
        Err(ErrorCode::FencedInstanceId)
    );
    rig.beat(of_instance(unchanged("b", -2)));
    rig.pass(SESSION_MS);
    assert_eq!(rig.state(), "Empty");
}

#[test]
fn a_pattern_is_resolved_again_when_topics_change() {
    let mut rig = Rig::new(1);
    let join = Heartbeat {
        topics: None,
        pattern: Some("t.*".to_owned()),
        ..full("a", 0, &[])
    };
    let resolve = Ok(HeartbeatReply::Resolve("t.*".to_owned()));
    let resolved = |version, heartbeat| Heartbeat {
        resolved: Some(Resolved {
            pattern: "t.*".to_owned(),
            topics: ["t".to_owned()].into(),
            version,
        }),
        ..heartbeat
    };
    assert_eq!(rig.reply(join.clone()), resolve);
    assert!(rig.log.is_empty() && rig.live.consumer_groups.is_empty());
    assert_eq!(rig.beat(resolved(1, join)), (1, vec![0]));
    assert_eq!(rig.beat(unchanged("a", 1)).0, 1);
    rig.set_partitions(2);
    assert_eq!(rig.reply(unchanged("a", 1)), resolve);
    assert_eq!(rig.beat(resolved(2, unchanged("a", 1))), (2, vec![0, 1]));
}

#[test]
fn named_topics_come_before_those_of_a_new_pattern() {
    let mut rig = Rig::new(1);
    let resolved = Some(Resolved {
        pattern: "t".to_owned(),
        topics: ["t".to_owned()].into(),
        version: 1,
    });
    let join = Heartbeat {
        topics: Some(["other".to_owned()].into()),
        pattern: Some("t".to_owned()),
        resolved: resolved.clone(),
        ..full("a", 0, &[])
    };
    assert_eq!(rig.beat(join), (1, vec![]));
    assert_eq!(
        rig.beat(Heartbeat {
            resolved,
            ..unchanged("a", 1)
        }),
        (2, vec![0])
    );
}

#[test]
fn offsets_expire_after_the_last_member_and_the_group_with_them() {
    let (mut rig, retention_ms) = (
        Rig::new(1),
        GroupConfig::default().offsets_retention_ms as i32,
    );
    rig.beat(Heartbeat {
        session_timeout_ms: i32::MAX,
        ..full("a", 0, &[])
    });
    rig.commit("a", 1, 0, 5);
    rig.pass(SESSION_MS);
    rig.pass(retention_ms);
    assert!(matches!(
        rig.ask(Request::Delete(GroupId(text(GROUP)))),
        Reply::Delete(Err(ErrorCode::NonEmptyGroup))
    ));
    rig.beat(unchanged("a", -1));
    rig.fail_over();
    rig.pass(retention_ms / 2);
    assert_eq!(rig.offset(0), Some(5));
    rig.pass(retention_ms / 2);
    for _ in 0..2 {
        assert!(matches!(rig.ask(Request::List), Reply::List(groups) if groups.is_empty()));
        rig.fail_over();
    }
    assert_eq!(rig.offset(0), None);
}

#[test]
fn a_full_group_refuses_a_member_and_stays_as_it_is() {
    let mut rig = Rig::new(1);
    let large = |id: &str| Heartbeat {
        topics: Some(["x".repeat(20 << 20)].into()),
        ..full(id, 0, &[])
    };
    rig.beat(large("a"));
    let written = rig.log.len();
    assert_eq!(rig.reply(large("b")), Err(ErrorCode::GroupMaxSizeReached));
    assert_eq!(rig.log.len(), written);
    rig.beat(unchanged("a", -1));
    rig.beat(large("b"));
}

#[test]
fn the_patterns_of_former_members_do_not_count() {
    let mut rig = Rig::new(1);
    let join = |number: i32| {
        let pattern = number.to_string();
        Heartbeat {
            topics: None,
            pattern: Some(pattern.clone()),
            resolved: Some(Resolved {
                pattern,
                topics: BTreeSet::new(),
                version: 1,
            }),
            ..full(&number.to_string(), 0, &[])
        }
    };
    (0..100).for_each(|number| _ = rig.beat(join(number)));
    assert_eq!(rig.reply(join(100)), Err(ErrorCode::GroupMaxSizeReached));
    rig.pass(SESSION_MS);
    rig.beat(join(100));
}

#[test]
fn offsets_whose_group_records_are_all_tombstones_have_a_group() {
    let mut rig = Rig::new(1);
    rig.commit("", -1, 0, 5);
    rig.log.push(CoordinatorRecord::GroupMetadata {
        group_id: GROUP.to_owned(),
        value: None,
    });
    rig.fail_over();
    assert!(matches!(rig.ask(Request::List), Reply::List(groups) if groups.len() == 1));
}

#[test]
fn different_subscriptions_have_a_bounded_number_of_partitions() {
    let mut rig = Rig::new(1);
    let names = Vec::from_iter((0..101).map(|number| format!("t{number}")));
    let ids = names.iter().zip(2..);
    let topics = ids.map(|(name, id)| (name.clone(), Uuid::from_u128(id), 1));
    let topics = topics.chain([("t".to_owned(), TOPIC, 9_999)]);
    rig.catalog = Arc::new(rig.catalog.updated(topics.collect()).unwrap());
    let subscription = |at: usize| BTreeSet::from(["t".to_owned(), names[at].clone()]);
    let mut group = ConsumerGroup::new(GroupConfig::default().consumer);
    for (at, id) in names.iter().enumerate().take(100) {
        let topics = subscription(at);
        group.subscribe(
            id,
            Subscription {
                topics,
                ..Subscription::default()
            },
            0,
        );
    }
    let mut join = |id: &str, at| {
        let topics = Some(subscription(at));
        let joined = group.heartbeat(
            Heartbeat {
                topics,
                ..full(id, 0, &[])
            },
            &rig.catalog,
            0,
        );
        joined.err().map(|refusal| refusal.0)
    };
    assert_eq!(join("new", 100), Some(ErrorCode::GroupMaxSizeReached));
    assert_eq!([join("t5", 100), join("new", 0)], [None, None]);
}
