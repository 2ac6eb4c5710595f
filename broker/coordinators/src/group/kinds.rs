//! The state machine of one offsets partition. It combines classic and consumer groups, which can
//! be converted into each other, with share groups. As in Kafka, an id cannot switch between a
//! share group and the other kinds until its group is deleted or expires.

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_protocol::error::ErrorCode;

use super::config::GroupConfig;
use super::consumer::Refusal;
use super::coordinator::{self, PartitionCoordinator, Reply, Request};
use super::records::CoordinatorRecord;
use super::share::groups::{self, Limits, ShareGroups, ShareReply, ShareRequest, StoreJob};
use super::share::records::ShareRecord;
use super::topics::Catalog;
use crate::coordinator::machine::{self, Entry, LogRecord, Machine, RecordError, Token};

// These three enums are not boxed, to save an allocation per offset commit.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
pub enum AnyRequest {
    Consumer(Request),
    /// A share group request, with the group id and the current topic catalog.
    Share(String, Option<Arc<Catalog>>, ShareRequest),
}

#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
pub enum AnyReply {
    Consumer(Reply),
    /// Also the reply to an `AnyRequest::Consumer` that names a share group.
    Share(Result<ShareReply, Refusal>),
}

#[allow(clippy::large_enum_variant)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AnyRecord {
    Consumer(CoordinatorRecord),
    Share(ShareRecord),
}

pub type Decision = machine::Decision<AnyRecord, AnyReply, StoreJob>;

#[derive(Debug)]
pub struct AllGroups {
    consumer: PartitionCoordinator,
    share: ShareGroups,
}

impl Machine for AllGroups {
    const NAME: &'static str = PartitionCoordinator::NAME;
    type Settings = (GroupConfig, Limits);
    type Request = AnyRequest;
    type Reply = AnyReply;
    type Record = AnyRecord;
    type Effect = StoreJob;

    fn new((config, limits): Self::Settings, now_ms: i64) -> Self {
        Self {
            consumer: PartitionCoordinator::new(config, now_ms),
            share: ShareGroups::new(limits),
        }
    }

    fn replay(&mut self, entry: Entry<AnyRecord>, now_ms: i64) {
        let entry = match entry {
            Entry::Record(AnyRecord::Consumer(record)) => Entry::Record(record),
            Entry::Record(AnyRecord::Share(record)) => return self.share.replay(record, now_ms),
            Entry::Pending {
                producer_id,
                record: AnyRecord::Consumer(record),
            } => Entry::Pending {
                producer_id,
                record,
            },
            // Only offsets are committed within transactions.
            Entry::Pending { .. } => return,
            Entry::Marker {
                producer_id,
                result,
            } => Entry::Marker {
                producer_id,
                result,
            },
        };
        self.consumer.replay(entry, now_ms);
    }

    fn loaded(&mut self, now_ms: i64) -> Decision {
        self.share.loaded(now_ms);
        of_consumer(self.consumer.loaded(now_ms))
    }

    fn handle(&mut self, request: AnyRequest, token: Token, now_ms: i64) -> Decision {
        match request {
            AnyRequest::Consumer(request) => self.handle_consumer(request, token, now_ms),
            AnyRequest::Share(id, _, _) if self.is_consumer(&id) => {
                let message = format!("Group {id} is not a share group.");
                let refusal = Refusal(ErrorCode::GroupIdNotFound, message);
                Decision::reply(token, AnyReply::Share(Err(refusal)))
            }
            AnyRequest::Share(id, catalog, request) => {
                if let Some(catalog) = catalog {
                    self.share.update_catalog(catalog);
                }
                of_share(self.share.handle(&id, request, token, now_ms))
            }
        }
    }

    fn tick(&mut self, now_ms: i64) -> Decision {
        let mut decision = of_consumer(self.consumer.tick(now_ms));
        decision.extend(of_share(self.share.tick(now_ms)));
        decision
    }

    fn next_deadline(&self) -> i64 {
        let share_ms = self.share.next_deadline();
        self.consumer.next_deadline().min(share_ms)
    }

    fn waits_for_loading(request: &AnyRequest) -> bool {
        matches!(request, AnyRequest::Consumer(it) if PartitionCoordinator::waits_for_loading(it))
    }
}

impl AllGroups {
    /// Whether `id` is a classic or consumer group. A share group takes precedence over what
    /// compaction may have left of an earlier group with the same id.
    fn is_consumer(&self, id: &str) -> bool {
        let consumer = &self.consumer;
        !self.share.contains(id)
            && (consumer.groups.contains_key(id) || consumer.consumer_groups.contains_key(id))
    }

    fn handle_consumer(&mut self, request: Request, token: Token, now_ms: i64) -> Decision {
        if let Some(refusal) = self.refusal(&request) {
            return Decision::reply(token, refusal);
        }
        match &request {
            Request::Delete(id) if self.share.contains(id) => {
                of_share(self.share.handle(id, ShareRequest::Delete, token, now_ms))
            }
            Request::TopicsDeleted(topics) => {
                let ids = topics.iter().map(|topic| topic.id).collect();
                let mut decision = of_share(self.share.forget_topics(&ids, now_ms));
                decision.extend(of_consumer(self.consumer.handle(request, token, now_ms)));
                decision
            }
            _ => {
                let mut decision = self.consumer.handle(request, token, now_ms);
                if let [(_, Reply::List(groups))] = decision.replies.as_mut_slice() {
                    groups.extend(self.share.list());
                }
                of_consumer(decision)
            }
        }
    }

    /// Returns an error reply if the request would create a group under the id of a share group. As
    /// in Kafka, other requests are handled as if the group did not exist.
    fn refusal(&self, request: &Request) -> Option<AnyReply> {
        let (id, error) = match request {
            Request::WithCatalog(_, request) => return self.refusal(request),
            Request::Join { request, .. } => (
                request.group_id.as_str(),
                ErrorCode::InconsistentGroupProtocol,
            ),
            Request::CommitOffsets { request, .. } => {
                (request.group_id.as_str(), ErrorCode::GroupIdNotFound)
            }
            Request::CommitInTransaction { request, .. } => {
                (request.group_id.as_str(), ErrorCode::GroupIdNotFound)
            }
            Request::ConsumerHeartbeat(id, _) => (id.as_str(), ErrorCode::GroupIdNotFound),
            _ => return None,
        };
        if !self.share.contains(id) {
            return None;
        }
        let refusal = Refusal(error, format!("Group {id} is not a consumer group."));
        Some(match request {
            // Only ConsumerGroupHeartbeat has an error message in its response.
            Request::ConsumerHeartbeat(..) => {
                AnyReply::Consumer(Reply::ConsumerHeartbeat(Err(refusal)))
            }
            _ => AnyReply::Share(Err(refusal)),
        })
    }
}

impl AnyReply {
    /// Converts this into the reply to an [`AnyRequest::Consumer`].
    pub fn for_consumer(self) -> Result<Reply, ErrorCode> {
        match self {
            Self::Consumer(reply) => Ok(reply),
            Self::Share(Err(Refusal(error, _))) => Err(error),
            // `Delete` is the only consumer request that a share group accepts.
            Self::Share(Ok(_)) => Ok(Reply::Delete(Ok(()))),
        }
    }
}

fn of_consumer(decision: coordinator::Decision) -> Decision {
    let (records, replies) = (decision.records.into_iter(), decision.replies.into_iter());
    let replies = replies.map(|(token, reply)| (token, AnyReply::Consumer(reply)));
    Decision {
        records: records.map(AnyRecord::Consumer).collect(),
        replies: replies.collect(),
        effects: Vec::new(),
        append: decision.append,
    }
}

fn of_share(decision: groups::Decision) -> Decision {
    let (records, replies) = (decision.records.into_iter(), decision.replies.into_iter());
    let replies = replies.map(|(token, reply)| (token, AnyReply::Share(reply)));
    Decision {
        records: records.map(AnyRecord::Share).collect(),
        replies: replies.collect(),
        effects: decision.effects,
        append: decision.append,
    }
}

impl LogRecord for AnyRecord {
    fn encode_key(&self) -> Bytes {
        match self {
            Self::Consumer(record) => record.encode_key(),
            Self::Share(record) => record.encode_key(),
        }
    }

    fn encode_value(&self) -> Option<Bytes> {
        match self {
            Self::Consumer(record) => record.encode_value(),
            Self::Share(record) => record.encode_value(),
        }
    }

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, RecordError> {
        match CoordinatorRecord::decode(key, value)? {
            Some(record) => Ok(Some(Self::Consumer(record))),
            None => Ok(ShareRecord::decode(key, value)?.map(Self::Share)),
        }
    }

    fn shift_times(&mut self, by_ms: i64) {
        if let Self::Consumer(record) = self {
            record.shift_times(by_ms);
        }
    }
}
