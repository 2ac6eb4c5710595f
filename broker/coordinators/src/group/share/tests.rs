use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use proptest::prelude::*;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::{
    GroupId, JoinGroupRequest, OffsetCommitRequest, TxnOffsetCommitRequest,
};
use uuid::Uuid;

use super::groups::{ShareReply, ShareRequest, StoreJob};
use super::members::{Accepted, Heartbeat, Limits};
use super::partitions::{Change, JOB_TIMEOUT_MS, Outcomes, PARTITIONS_MAX, RETRY_MS, time_left};
use crate::coordinator::batch;
use crate::coordinator::machine::{LogRecord, Machine, Token};
use crate::group::config::GroupConfig;
use crate::group::consumer::{self, Partition, Partitions};
use crate::group::coordinator::{DeletedTopic, Reply, Request, RequestInfo, text};
use crate::group::kinds::{AllGroups, AnyRecord, AnyReply, AnyRequest, Decision};
use crate::group::topics::Catalog;

const GROUP: &str = "g";
const TOPIC: Uuid = Uuid::from_u128(1);
const SESSION_MS: i32 = 45_000;
const LIMITS: Limits = Limits {
    group_size_max: 3,
    session_timeout_ms: SESSION_MS,
    retention_ms: 1_000_000,
};

/// A coordinator with its log, and a store that has the start offset of each state.
struct Rig {
    live: AllGroups,
    log: Vec<AnyRecord>,
    catalog: Arc<Catalog>,
    now_ms: i64,
    token: Token,
    replies: BTreeMap<Token, AnyReply>,
    job: Option<StoreJob>,
    store: BTreeMap<Partition, i64>,
    interval_ms: i32,
}

impl Rig {
    fn new(partitions: i32) -> Rig {
        let mut rig = Rig {
            live: AllGroups::new((GroupConfig::default(), LIMITS), 0),
            log: Vec::new(),
            catalog: Arc::default(),
            now_ms: 0,
            token: 0,
            replies: BTreeMap::new(),
            job: None,
            store: BTreeMap::new(),
            interval_ms: 0,
        };
        rig.set_topic(TOPIC, partitions);
        rig
    }

    fn set_topic(&mut self, id: Uuid, count: i32) {
        let updated = self.catalog.updated(vec![("t".to_owned(), id, count)]);
        self.catalog = Arc::new(updated.unwrap());
    }

    fn take(&mut self, decision: Decision) {
        self.log.extend(decision.records);
        self.replies.extend(decision.replies);
        for job in decision.effects {
            assert!(self.job.replace(job).is_none(), "two jobs at a time");
        }
    }

    fn send(&mut self, request: AnyRequest) -> Token {
        self.token += 1;
        let decision = self.live.handle(request, self.token, self.now_ms);
        self.take(decision);
        self.token
    }

    fn send_share(&mut self, request: ShareRequest) -> Token {
        let catalog = Some(Arc::clone(&self.catalog));
        self.send(AnyRequest::Share(GROUP.to_owned(), catalog, request))
    }

    fn reply(&mut self, token: Token) -> Result<ShareReply, ErrorCode> {
        match self.replies.remove(&token) {
            Some(AnyReply::Share(reply)) => reply.map_err(|refusal| refusal.0),
            other => panic!("{other:?}"),
        }
    }

    fn ask(&mut self, request: ShareRequest) -> Result<ShareReply, ErrorCode> {
        let token = self.send_share(request);
        self.reply(token)
    }

    fn ask_consumer(&mut self, request: Request) -> Result<Reply, ErrorCode> {
        let token = self.send(AnyRequest::Consumer(request));
        self.replies.remove(&token).unwrap().for_consumer()
    }

    fn delete(&mut self) -> Token {
        self.send(AnyRequest::Consumer(Request::Delete(group_id())))
    }

    /// A job that has timed out changes nothing more.
    fn pass(&mut self, ms: i64) {
        self.now_ms += ms;
        let now_ms = self.now_ms;
        self.job
            .take_if(|job| job.started_ms + JOB_TIMEOUT_MS <= now_ms);
        let decision = self.live.tick(now_ms);
        self.take(decision);
    }

    /// Makes the changes of the running job, and confirms the first `confirmed` of them.
    fn run_job(&mut self, confirmed: usize) {
        let Some(job) = self.job.take() else { return };
        for (partition, change) in &job.changes {
            let old = self.store.remove(partition);
            let new = match change {
                Change::Initialize => old.or(Some(-1)),
                Change::InitializeAdded => old.or(Some(0)),
                Change::Reset(offset) => Some(*offset),
                Change::Delete => None,
            };
            self.store.extend(new.map(|offset| (*partition, offset)));
        }
        let outcomes = job.changes.keys().take(confirmed).map(|it| (*it, Ok(())));
        self.send_share(ShareRequest::JobEnded {
            started_ms: job.started_ms,
            outcomes: Outcomes::from_iter(outcomes),
        });
    }

    /// The new coordinator loads a compacted log. A job of the old one keeps running.
    fn fail_over(&mut self) {
        let mut seen = BTreeSet::new();
        self.log.reverse();
        self.log.retain(|record| seen.insert(record.encode_key()));
        self.log.reverse();
        self.live = AllGroups::new((GroupConfig::default(), LIMITS), self.now_ms);
        let batches = batch::encode(&self.log, 0, 1 << 20).unwrap().concat();
        let entries = batch::decode(batches.into()).unwrap();
        for entry in entries {
            self.live.replay(entry, self.now_ms);
        }
        let decision = self.live.loaded(self.now_ms);
        self.take(decision);
    }

    /// A member sends its topics when it joins.
    fn beat(&mut self, member: &str, epoch: i32) -> Result<Accepted, ErrorCode> {
        let heartbeat = Heartbeat {
            member_id: member.to_owned(),
            member_epoch: epoch,
            rack_id: (epoch == 0).then(|| "r".to_owned()),
            topics: (epoch == 0).then(|| BTreeSet::from(["t".to_owned()])),
            session_timeout_ms: SESSION_MS,
            assignment_interval_ms: self.interval_ms,
            ..Heartbeat::default()
        };
        match self.ask(ShareRequest::Heartbeat(heartbeat))? {
            ShareReply::Heartbeat(accepted) => Ok(accepted),
            other => panic!("{other:?}"),
        }
    }

    /// The epoch and the partition indexes.
    fn told(&mut self, member: &str, epoch: i32) -> (i32, Vec<i32>) {
        let accepted = self.beat(member, epoch).unwrap();
        let assignment = accepted.assignment.expect("an assignment");
        (accepted.epoch, assignment.iter().map(|it| it.1).collect())
    }

    /// Lets the member `a` found the group and get all partitions. Returns its epoch.
    fn found(&mut self) -> i32 {
        let (epoch, _) = self.told("a", 0);
        self.run_job(usize::MAX);
        self.told("a", epoch).0
    }

    /// The ready partitions, and all that the group knows.
    fn known(&mut self) -> (Partitions, Partitions) {
        let (mut ready, mut all) = (Partitions::new(), Partitions::new());
        if let Ok(ShareReply::Topics(topics)) = self.ask(ShareRequest::Topics) {
            for (id, topic) in topics {
                ready.extend(topic.ready.iter().map(|index| (id, *index)));
                all.extend(topic.ready.union(&topic.pending).map(|index| (id, *index)));
            }
        }
        (ready, all)
    }

    /// The type and the state of each group.
    fn listed(&mut self) -> Vec<String> {
        let Ok(Reply::List(groups)) = self.ask_consumer(Request::List) else {
            panic!("no list");
        };
        let groups = groups.iter();
        Vec::from_iter(groups.map(|it| format!("{} {}", it.group_type, it.group_state)))
    }
}

fn group_id() -> GroupId {
    GroupId(text(GROUP))
}

fn consumer_heartbeat() -> Request {
    let heartbeat = consumer::Heartbeat {
        member_id: "c".to_owned(),
        topics: Some(BTreeSet::from(["t".to_owned()])),
        session_timeout_ms: SESSION_MS,
        ..consumer::Heartbeat::default()
    };
    Request::ConsumerHeartbeat(GROUP.to_owned(), heartbeat.into())
}

#[test]
fn a_partition_is_assigned_once_it_has_state() {
    let mut rig = Rig::new(2);
    rig.interval_ms = 1_000;
    let first = rig.beat("a", 0).unwrap();
    assert_eq!((first.epoch, first.is_provisional), (1, true));
    assert_eq!(first.assignment, Some(Partitions::new()));
    rig.run_job(1);
    assert_eq!(rig.told("a", 1), (2, vec![0]));
    rig.run_job(1);
    assert_eq!(rig.told("a", 2), (3, vec![0, 1]));

    let written = rig.log.len();
    let unchanged = rig.beat("a", 3).unwrap();
    assert_eq!(
        (unchanged.assignment, unchanged.is_provisional),
        (None, false)
    );
    assert_eq!(rig.log.len(), written);
}

#[test]
fn a_new_member_waits_for_the_assignment_interval_but_for_no_revocation() {
    let mut rig = Rig::new(2);
    rig.interval_ms = 1_000;
    let epoch = rig.found();
    assert_eq!(rig.told("b", 0), (epoch, vec![]));
    assert!(rig.beat("b", epoch).unwrap().is_provisional);
    rig.pass(1_000);
    assert_eq!(rig.told("b", epoch), (epoch + 1, vec![1]));
    assert_eq!(rig.told("a", epoch), (epoch + 1, vec![0]));
}

#[test]
fn lost_responses_are_repeated_and_other_epochs_are_refused() {
    let mut rig = Rig::new(3);
    assert_eq!(rig.beat("a", 1), Err(ErrorCode::GroupIdNotFound));
    let epoch = rig.found();
    for (member, count) in [("b", 2), ("c", 1)] {
        rig.told(member, 0);
        assert_eq!(rig.told("a", epoch).1.len(), count);
    }
    assert_eq!(rig.beat("a", epoch + 1), Err(ErrorCode::FencedMemberEpoch));
    assert_eq!(rig.beat("a", epoch + 3), Err(ErrorCode::FencedMemberEpoch));
    assert_eq!(rig.beat("d", epoch), Err(ErrorCode::UnknownMemberId));
    assert_eq!(rig.beat("d", -1), Err(ErrorCode::UnknownMemberId));
    assert_eq!(rig.beat("d", 0), Err(ErrorCode::GroupMaxSizeReached));
    assert_eq!(rig.told("c", 0).0, epoch + 2);
}

#[test]
fn members_survive_a_failover_until_their_sessions_end() {
    let mut rig = Rig::new(2);
    let first = rig.found();
    let (epoch, _) = rig.told("b", 0);
    rig.told("a", first);
    let described = |rig: &mut Rig| format!("{:?}", rig.ask(ShareRequest::Describe).unwrap());
    let before = described(&mut rig);
    rig.pass(40_000);
    rig.fail_over();
    assert_eq!(described(&mut rig), before);
    rig.pass(40_000);
    assert_eq!(rig.beat("a", epoch).unwrap().assignment, None);
    assert_eq!(rig.live.next_deadline(), 85_000);
    rig.pass(5_000);
    assert_eq!(rig.told("a", epoch), (epoch + 1, vec![0, 1]));
    assert_eq!(rig.beat("b", epoch), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn added_partitions_are_read_from_their_start_and_deleted_topics_are_forgotten() {
    let mut rig = Rig::new(1);
    let epoch = rig.found();
    rig.fail_over();
    rig.set_topic(TOPIC, 2);
    rig.beat("a", epoch).unwrap();
    rig.run_job(usize::MAX);
    assert_eq!(rig.told("a", epoch), (epoch + 1, vec![0, 1]));
    assert_eq!(Vec::from_iter(rig.store.values().copied()), [-1, 0]);

    let successor = Uuid::from_u128(2);
    rig.set_topic(successor, 1);
    let deleted = DeletedTopic {
        name: "t".to_owned(),
        id: TOPIC,
    };
    rig.ask_consumer(Request::TopicsDeleted(vec![deleted]))
        .unwrap();
    assert_eq!(rig.told("a", epoch + 1), (epoch + 2, vec![]));
    assert_eq!(rig.known().1, Partitions::from([(successor, 0)]));
}

#[test]
fn only_a_group_without_state_expires() {
    for (partitions, left) in [(1, vec!["share Empty"]), (0, vec![])] {
        let mut rig = Rig::new(partitions);
        rig.told("a", 0);
        rig.run_job(usize::MAX);
        assert_eq!(rig.listed(), ["share Stable"]);
        rig.beat("a", -1).unwrap();
        rig.pass(LIMITS.retention_ms);
        rig.fail_over();
        assert_eq!(rig.listed(), left);
    }
}

#[test]
fn a_group_is_deleted_after_its_state() {
    let mut rig = Rig::new(2);
    rig.found();
    let token = rig.delete();
    assert_eq!(rig.reply(token).unwrap_err(), ErrorCode::NonEmptyGroup);
    rig.beat("a", -1).unwrap();

    let token = rig.delete();
    assert!(!rig.replies.contains_key(&token));
    rig.run_job(1);
    let error = rig.reply(token).unwrap_err();
    assert_eq!(error, ErrorCode::CoordinatorNotAvailable);
    assert_eq!(rig.known().1, Partitions::from([(TOPIC, 1)]));
    rig.pass(RETRY_MS);
    rig.run_job(1);
    assert_eq!(rig.known().1, Partitions::new());

    let token = rig.delete();
    rig.run_job(0);
    rig.reply(token).unwrap();
    rig.fail_over();
    assert!(rig.listed().is_empty());
    assert!(rig.log.iter().all(|record| record.encode_value().is_none()));
}

#[test]
fn offsets_can_be_set_before_the_first_member_and_deleted_by_topic() {
    let mut rig = Rig::new(2);
    let reset = |index| ShareRequest::Reset(BTreeMap::from([((TOPIC, index), 7)]));
    let error = rig.ask(reset(2)).unwrap_err();
    assert_eq!(error, ErrorCode::UnknownTopicOrPartition);
    assert!(rig.listed().is_empty());

    let token = rig.send_share(reset(1));
    let error = rig.ask(reset(0)).unwrap_err();
    assert_eq!(error, ErrorCode::CoordinatorLoadInProgress);
    rig.run_job(1);
    assert!(matches!(rig.reply(token), Ok(ShareReply::Changed(it)) if it.is_empty()));
    rig.found();
    assert_eq!(Vec::from_iter(rig.store.values().copied()), [-1, 7]);
    assert_eq!(rig.ask(reset(0)).unwrap_err(), ErrorCode::NonEmptyGroup);

    rig.beat("a", -1).unwrap();
    rig.send_share(ShareRequest::DeleteTopics(BTreeSet::from([TOPIC])));
    rig.run_job(2);
    assert!(rig.store.is_empty());
    assert_eq!(rig.listed(), ["share Empty"]);
}

#[test]
fn a_job_that_begins_late_still_ends_before_it_times_out() {
    let left_ms = |late_ms: i64| time_left(7, 7 + late_ms).as_millis();
    assert_eq!([0, 8_000, JOB_TIMEOUT_MS].map(left_ms), [10_000, 2_000, 0]);
}

#[test]
fn a_topic_that_was_deleted_before_its_job_is_forgotten() {
    let mut rig = Rig::new(2);
    rig.told("a", 0);
    let started_ms = rig.job.take().unwrap().started_ms;
    rig.send_share(ShareRequest::JobEnded {
        started_ms,
        outcomes: Outcomes::from([((TOPIC, 0), Err(ErrorCode::UnknownTopicOrPartition))]),
    });
    assert_eq!(rig.known().1, Partitions::new());
}

#[test]
fn a_deletion_that_keeps_failing_does_not_hold_up_other_topics() {
    let mut rig = Rig::new(1);
    rig.found();
    rig.beat("a", -1).unwrap();
    rig.send_share(ShareRequest::DeleteTopics(BTreeSet::from([TOPIC])));
    rig.run_job(0);
    // Its changes come first in a job, so it alone is confirmed.
    let other = Uuid::from_u128(0);
    rig.set_topic(other, 1);
    let (epoch, _) = rig.told("a", 0);
    rig.pass(RETRY_MS);
    rig.run_job(1);
    assert_eq!(rig.told("a", epoch).1, [0]);
    assert_eq!(rig.known().1, Partitions::from([(other, 0), (TOPIC, 0)]));
}

#[test]
fn too_many_partitions_are_refused_and_leave_no_group() {
    let mut rig = Rig::new(PARTITIONS_MAX as i32 + 1);
    assert_eq!(rig.beat("a", 0), Err(ErrorCode::GroupMaxSizeReached));
    assert!(rig.log.is_empty() && rig.listed().is_empty());
}

#[test]
fn an_id_belongs_to_one_kind_of_group() {
    let mut rig = Rig::new(1);
    rig.ask_consumer(consumer_heartbeat()).unwrap();
    assert_eq!(rig.beat("a", 0), Err(ErrorCode::GroupIdNotFound));

    let mut rig = Rig::new(1);
    rig.found();
    let join = Request::Join {
        info: RequestInfo::default(),
        request: JoinGroupRequest::default().with_group_id(group_id()),
        new_member_suffix: String::new(),
    };
    let join = Request::WithCatalog(Arc::default(), join.into());
    let error = rig.ask_consumer(join).unwrap_err();
    assert_eq!(error, ErrorCode::InconsistentGroupProtocol);
    let commit = Request::CommitOffsets {
        request: OffsetCommitRequest::default().with_group_id(group_id()),
        api_version: 9,
    };
    let transactional = Request::CommitInTransaction {
        request: TxnOffsetCommitRequest::default().with_group_id(group_id()),
        topic_ids: HashMap::new(),
        guard: None,
    };
    for request in [commit, transactional] {
        let error = rig.ask_consumer(request).unwrap_err();
        assert_eq!(error, ErrorCode::GroupIdNotFound);
    }
    let reply = rig.ask_consumer(consumer_heartbeat());
    assert!(matches!(reply, Ok(Reply::ConsumerHeartbeat(Err(_)))));
    let reply = rig.ask_consumer(Request::Report(vec![GROUP.to_owned()]));
    assert!(matches!(reply, Ok(Reply::Report(it)) if it.is_empty()));
    assert_eq!(rig.listed(), ["share Stable"]);
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn the_group_knows_all_its_state_and_assigns_only_what_has_state(
        steps in proptest::collection::vec((0..9_u8, 0..3_usize), 0..60),
    ) {
        let (mut rig, mut count) = (Rig::new(1), 1);
        let members = ["a", "b", "c"];
        for (step, at) in steps {
            match step {
                0 | 1 => {
                    let told = rig.beat(members[at], 0).unwrap().assignment.unwrap();
                    prop_assert!(told.iter().all(|it| rig.store.contains_key(it)));
                }
                2 => {
                    for member in members {
                        let _ = rig.beat(member, -1);
                    }
                }
                3 => rig.run_job([0, 1, usize::MAX][at]),
                4 => rig.pass([1, RETRY_MS, JOB_TIMEOUT_MS][at]),
                5 => rig.fail_over(),
                6 => {
                    rig.delete();
                }
                7 => {
                    rig.send_share(ShareRequest::Reset(BTreeMap::from([((TOPIC, 0), 7)])));
                }
                _ => {
                    count += 1;
                    rig.set_topic(TOPIC, count);
                }
            }
            // An empty job of a former coordinator has nothing to wait for.
            if step == 5 {
                rig.job.take_if(|job| job.changes.is_empty());
            }
            let (ready, all) = rig.known();
            let stored = Partitions::from_iter(rig.store.keys().copied());
            prop_assert!(ready.is_subset(&stored) && stored.is_subset(&all));
        }
        // Once the faults end, a member gets everything.
        for _ in 0..4 {
            rig.pass(JOB_TIMEOUT_MS);
            rig.beat("a", 0).unwrap();
            rig.run_job(usize::MAX);
        }
        prop_assert_eq!(rig.told("a", 0).1, Vec::from_iter(0..count));
    }
}
