//! The task that answers requests on the broker that leads `_schemas`.
//!
//! The task handles one request at a time. Each is evaluated against the whole committed log, and
//! its records are appended only in the leader epoch in which the log was read. So no id is
//! assigned twice.
//!
//! This does not use the coordinators' runtime, for two reasons. Clients may write this topic too,
//! as a mirror of another registry does, and comparing schemas takes too long for a tokio worker.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use streamgauge_cluster::cluster::node::Node;
use streamgauge_coordinators::coordinator::batch;
use streamgauge_coordinators::coordinator::log::CoordinatorLog;
use streamgauge_coordinators::coordinator::machine::Entry;
use streamgauge_coordinators::coordinator::partition_log::PartitionLog;
use streamgauge_process::{blocking, clock};
use streamgauge_replica::topics::{SCHEMAS_TOPIC, TopicHandle};
use streamgauge_security::audit::Event;
use streamgauge_storage::producer_state::AppendOrigin;
use tokio::sync::{mpsc, oneshot};
use uuid::Uuid;

use super::api::{self, Decision};
use super::records::Record;
use super::store::Store;
use super::{BATCH_BYTES_MAX, Code, Error, Reply, Request};

const WAITING_REQUESTS_MAX: usize = 64;

/// The outcome of one attempt at a request.
#[derive(Serialize, Deserialize)]
pub enum Outcome {
    Answered(Reply),
    /// The request was not executed, for the given reason. Nothing has changed.
    NotDone(String),
    /// The attempt failed, but the change may have been made.
    Unknown(String),
}

/// The channel to the leader task. The task ends when this is dropped.
pub struct Leader(mpsc::Sender<(Request, i32, oneshot::Sender<Outcome>)>);

/// The registry's state, loaded from the log up to `next_offset`.
#[derive(Default)]
struct Loaded {
    /// The topic id and leader epoch of this state. It is reloaded when they change, since
    /// compaction may meanwhile have removed tombstones that were not read here.
    leadership: (Uuid, i32),
    next_offset: i64,
    /// The store. It is shared only while a blocking thread evaluates a request.
    store: Arc<Store>,
}

impl Leader {
    pub fn start(node: Arc<Node>) -> Leader {
        let (sender, mut mailbox) = mpsc::channel(WAITING_REQUESTS_MAX);
        let leader = Leader(sender);
        tokio::spawn(async move {
            let mut loaded = Loaded::default();
            while let Some((request, epoch, answer)) = mailbox.recv().await {
                if !answer.is_closed() {
                    drop(answer.send(loaded.handle(&node, request, epoch).await));
                }
            }
        });
        leader
    }

    pub async fn ask(&self, request: Request, epoch: i32) -> Outcome {
        let (answer, outcome) = oneshot::channel();
        drop(self.0.send((request, epoch, answer)).await);
        outcome
            .await
            .unwrap_or_else(|_| Outcome::Unknown("its leader stops".to_owned()))
    }
}

impl Loaded {
    async fn handle(&mut self, node: &Node, request: Request, epoch: i32) -> Outcome {
        let topic = node.topics.by_name(SCHEMAS_TOPIC);
        let Some((partition, topic)) = topic.and_then(|topic| Some((topic.partition(0)?, topic)))
        else {
            return Outcome::NotDone("it has moved".to_owned());
        };
        if topic.partition_count() != 1 {
            let reason = format!("{SCHEMAS_TOPIC} must have exactly one partition");
            return Outcome::Answered(Err(Error::store(reason)));
        }
        if self.leadership != (topic.topic_id, epoch) {
            *self = Loaded {
                leadership: (topic.topic_id, epoch),
                ..Loaded::default()
            };
        }
        let log = PartitionLog::new(partition.clone(), epoch);
        if let Err(reason) = self.catch_up(&log).await {
            return Outcome::NotDone(reason);
        }
        let caller = Arc::new(request.caller.clone());
        let Decision { records, reply } = decide(node, Arc::clone(&self.store), request).await;
        if records.is_empty() {
            return Outcome::Answered(reply);
        }
        let batch = match batch_for(&topic, &records) {
            Ok(batch) => batch,
            Err(error) => return Outcome::Answered(Err(error)),
        };
        let pending = partition.append_as_coordinator(batch, AppendOrigin::Client, None, epoch);
        if let Err(error) = pending.answer().await {
            return Outcome::Unknown(error.to_string());
        }
        let change = serde_json::json!({
            "type": "schema-registry",
            "records": records.iter().map(Record::summary).collect::<Vec<_>>(),
        });
        node.audit.note(&caller, Event::Changed { change });
        // Apply the new records at once: compaction may remove a tombstone before the next request.
        if self.catch_up(&log).await.is_err() {
            *self = Loaded::default();
        }
        Outcome::Answered(reply)
    }

    async fn catch_up(&mut self, log: &PartitionLog) -> Result<(), String> {
        loop {
            let piece = log.read_from(self.next_offset).await;
            let piece = piece.map_err(|code| format!("it cannot be read ({code:?})"))?;
            if !piece.batches.is_empty() {
                let decoding = blocking::run(|| batch::decode(piece.batches));
                let entries = decoding.await.map_err(|error| error.to_string())?;
                for entry in entries.map_err(|error| error.to_string())? {
                    // Confluent's registry reads uncommitted transactions, too.
                    if let Entry::Record(record) | Entry::Pending { record, .. } = entry {
                        Arc::make_mut(&mut self.store).apply(record);
                    }
                }
            }
            let from = std::mem::replace(&mut self.next_offset, piece.next_offset);
            if piece.next_offset >= piece.high_watermark {
                return Ok(());
            }
            if piece.next_offset <= from {
                return Err(format!("it cannot be read beyond offset {from}"));
            }
        }
    }
}

/// Evaluates a request on a blocking thread. A panic there fails only this request.
pub async fn decide(node: &Node, store: Arc<Store>, request: Request) -> Decision {
    let caller = Arc::new(request.caller.clone());
    let rights = node.rights(&node.policy(), &caller, "SchemaRegistry");
    let deciding = blocking::run(move || api::decide(&store, &rights, &request));
    deciding.await.unwrap_or_else(|error| Decision {
        records: Vec::new(),
        reply: Err(Error::store(error)),
    })
}

/// Encodes a request's records as one batch, so that they commit together or not at all.
fn batch_for(topic: &TopicHandle, records: &[Record]) -> Result<bytes::Bytes, Error> {
    if topic.config().cleanup_policy.delete {
        return Err(Error::store(format!(
            "retention would delete schemas; set cleanup.policy=compact on {SCHEMAS_TOPIC}"
        )));
    }
    let mut batches = batch::encode(records, clock::now_ms(), usize::MAX).map_err(Error::store)?;
    batches
        .pop()
        .filter(|batch| batch.len() <= BATCH_BYTES_MAX)
        .ok_or_else(|| {
            Error::new(
                Code::TooLarge,
                format!("The change takes more than {BATCH_BYTES_MAX} bytes"),
            )
        })
}
