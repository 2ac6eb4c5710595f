//! The share groups of one offsets partition: routes requests to them, and turns what they decide
//! into records, replies and jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::GroupId;
use streamgauge_protocol::messages::list_groups_response::ListedGroup;
use streamgauge_protocol::messages::share_group_describe_response::DescribedGroup;
use uuid::Uuid;

use super::members::{Accepted, Heartbeat, JOIN_EPOCH, ShareGroup};
use super::partitions::{Changes, Failures, Outcomes, Waiter};
use super::records::{Part, ShareRecord, Topics};
use crate::coordinator::machine::{self, Token};
use crate::group::consumer::{Partition, Refusal};
use crate::group::coordinator::text;
use crate::group::topics::Catalog;

pub use super::members::Limits;

/// The maximum number of share groups in one offsets partition.
pub const GROUPS_MAX: usize = 10_000;

/// A request about one share group.
#[derive(Debug)]
pub enum ShareRequest {
    Heartbeat(Heartbeat),
    Describe,
    Topics,
    Reset(BTreeMap<Partition, i64>),
    DeleteTopics(BTreeSet<Uuid>),
    Delete,
    JobEnded { started_ms: i64, outcomes: Outcomes },
}

#[derive(Debug)]
pub enum ShareReply {
    Heartbeat(Accepted),
    Described(Box<DescribedGroup>),
    Topics(Topics),
    Changed(Failures),
    Done,
}

/// A job of changes to the share state store. [`ShareRequest::JobEnded`] reports its outcome.
#[derive(Debug)]
pub struct StoreJob {
    pub group_id: String,
    pub started_ms: i64,
    pub changes: Changes,
}

pub type Decision = machine::Decision<ShareRecord, Result<ShareReply, Refusal>, StoreJob>;

#[derive(Debug)]
pub struct ShareGroups {
    limits: Limits,
    groups: BTreeMap<String, ShareGroup>,
    /// The newest topic catalog that a request has supplied.
    catalog: Arc<Catalog>,
    timers: BTreeSet<(i64, String)>,
}

impl ShareGroups {
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            groups: BTreeMap::new(),
            catalog: Arc::default(),
            timers: BTreeSet::new(),
        }
    }

    pub fn contains(&self, group_id: &str) -> bool {
        self.groups.contains_key(group_id)
    }

    pub fn update_catalog(&mut self, catalog: Arc<Catalog>) {
        if catalog.version() > self.catalog.version() {
            self.catalog = catalog;
        }
    }

    pub fn replay(&mut self, ShareRecord(group_id, part): ShareRecord, now_ms: i64) {
        if part == Part::Epoch(None) {
            self.groups.remove(&group_id);
        } else if !part.is_tombstone() || self.contains(&group_id) {
            let limits = self.limits;
            let group = self.groups.entry(group_id);
            group
                .or_insert_with(|| ShareGroup::new(limits, now_ms))
                .replay(part, now_ms);
        }
    }

    pub fn loaded(&mut self, now_ms: i64) {
        for (group_id, group) in &mut self.groups {
            group.loaded(now_ms);
            self.timers
                .insert((group.next_deadline(), group_id.clone()));
        }
    }

    pub fn next_deadline(&self) -> i64 {
        self.timers.first().map_or(i64::MAX, |(at_ms, _)| *at_ms)
    }

    pub fn tick(&mut self, now_ms: i64) -> Decision {
        let due = self.timers.iter().take_while(|(at, _)| *at <= now_ms);
        let mut decision = Decision::default();
        for group_id in Vec::from_iter(due.map(|(_, id)| id.clone())) {
            self.step(&group_id, &mut decision, now_ms, |group, catalog| {
                group.tick(catalog, now_ms)
            });
        }
        decision
    }

    pub fn forget_topics(&mut self, ids: &BTreeSet<Uuid>, now_ms: i64) -> Decision {
        let mut decision = Decision::default();
        for group_id in Vec::from_iter(self.groups.keys().cloned()) {
            self.step(&group_id, &mut decision, now_ms, |group, _| {
                group.forget_topics(ids, now_ms)
            });
        }
        decision
    }

    pub fn list(&self) -> impl Iterator<Item = ListedGroup> {
        self.groups.iter().map(|(id, group)| {
            ListedGroup::default()
                .with_group_id(GroupId(text(id)))
                .with_protocol_type(text("share"))
                .with_group_state(text(group.state()))
                .with_group_type(text("share"))
        })
    }

    /// Handles a request for one share group. The caller must ensure that no classic or consumer
    /// group has this id.
    pub fn handle(
        &mut self,
        group_id: &str,
        request: ShareRequest,
        token: Token,
        now_ms: i64,
    ) -> Decision {
        let is_new = !self.contains(group_id);
        if is_new && let Err(refusal) = self.create(group_id, &request, now_ms) {
            return Decision::reply(token, Err(refusal));
        }
        let mut decision = Decision::default();
        let reply = self.step(group_id, &mut decision, now_ms, |group, catalog| {
            decide(group, request, token, catalog, now_ms)
        });
        if is_new && decision.records.is_empty() {
            // The request that created the group was refused, so remove the group again.
            self.remove(group_id);
        }
        let reply = reply.and_then(Result::transpose);
        decision.replies.extend(reply.map(|it| (token, it)));
        decision
    }

    fn create(
        &mut self,
        group_id: &str,
        request: &ShareRequest,
        now_ms: i64,
    ) -> Result<(), Refusal> {
        let may_create = match request {
            ShareRequest::Heartbeat(heartbeat) => heartbeat.member_epoch == JOIN_EPOCH,
            ShareRequest::Reset(_) => true,
            _ => false,
        };
        if !may_create {
            let message = format!("Group {group_id} not found.");
            return Err(Refusal(ErrorCode::GroupIdNotFound, message));
        }
        if self.groups.len() >= GROUPS_MAX {
            let message = format!(
                "this partition of __consumer_offsets has {GROUPS_MAX} share groups; delete unused \
                 ones"
            );
            return Err(Refusal(ErrorCode::GroupMaxSizeReached, message));
        }
        let group = ShareGroup::new(self.limits, now_ms);
        self.timers
            .insert((group.next_deadline(), group_id.to_owned()));
        self.groups.insert(group_id.to_owned(), group);
        Ok(())
    }

    fn remove(&mut self, group_id: &str) {
        if let Some(group) = self.groups.remove(group_id) {
            self.timers
                .remove(&(group.next_deadline(), group_id.to_owned()));
        }
    }

    /// Runs `step` on a group, if it exists, and adds its records, replies and jobs to `decision`.
    fn step<T>(
        &mut self,
        group_id: &str,
        decision: &mut Decision,
        now_ms: i64,
        step: impl FnOnce(&mut ShareGroup, &Catalog) -> T,
    ) -> Option<T> {
        let group = self.groups.get_mut(group_id)?;
        let before = group.next_deadline();
        let result = step(group, &self.catalog);
        let after = group.next_deadline();
        if before != after {
            self.timers.remove(&(before, group_id.to_owned()));
            self.timers.insert((after, group_id.to_owned()));
        }
        decision.replies.extend(group.known.ended.take().map(reply));
        if let Some(changes) = group.known.started.take() {
            decision.effects.push(StoreJob {
                group_id: group_id.to_owned(),
                started_ms: now_ms,
                changes,
            });
        }
        let written = std::mem::take(&mut group.written);
        if written.last() == Some(&Part::Epoch(None)) {
            self.remove(group_id);
        }
        let record = |part| ShareRecord(group_id.to_owned(), part);
        decision.records.extend(written.into_iter().map(record));
        Some(result)
    }
}

/// Applies a request to a group. `Ok(None)` means that the reply is deferred until a store job
/// ends.
fn decide(
    group: &mut ShareGroup,
    request: ShareRequest,
    token: Token,
    catalog: &Catalog,
    now_ms: i64,
) -> Result<Option<ShareReply>, Refusal> {
    match request {
        ShareRequest::Heartbeat(heartbeat) => {
            let accepted = group.heartbeat(heartbeat, catalog, now_ms)?;
            Ok(Some(ShareReply::Heartbeat(accepted)))
        }
        ShareRequest::Describe => Ok(Some(ShareReply::Described(group.describe(catalog).into()))),
        ShareRequest::Topics => Ok(Some(ShareReply::Topics(group.known.topics.clone()))),
        ShareRequest::Reset(offsets) => group.reset(offsets, token, catalog, now_ms).map(|()| None),
        ShareRequest::DeleteTopics(ids) => group
            .delete(Some(&ids), Waiter::Offsets(token), catalog, now_ms)
            .map(|()| None),
        ShareRequest::Delete => group
            .delete(None, Waiter::Deletion(token), catalog, now_ms)
            .map(|()| None),
        ShareRequest::JobEnded {
            started_ms,
            outcomes,
        } => {
            group.finish(started_ms, &outcomes, now_ms);
            Ok(Some(ShareReply::Done))
        }
    }
}

fn reply((waiter, failures): (Waiter, Failures)) -> (Token, Result<ShareReply, Refusal>) {
    match (waiter, failures.values().next().copied()) {
        (Waiter::Offsets(token), _) => (token, Ok(ShareReply::Changed(failures))),
        (Waiter::Deletion(token), None) => (token, Ok(ShareReply::Done)),
        (Waiter::Deletion(token), Some(error)) => (token, Err(Refusal(error, String::new()))),
    }
}
