//! The Kafka API handlers, one file for each API. The table of versions is
//! `streamgauge_protocol::versions`. Each handler authorizes its client, as listed in
//! `docs/reference/acls.md`.

pub mod acls;
pub mod add_offsets_to_txn;
pub mod add_partitions_to_txn;
pub mod add_raft_voter;
mod adoption;
pub mod alter_configs;
pub mod alter_partition_reassignments;
pub mod api_versions;
mod broker_loggers;
pub mod client_quotas;
pub mod configs;
pub mod consumer_groups;
mod context;
pub mod create_partitions;
pub mod create_topics;
pub mod delete_records;
pub mod delete_topics;
pub mod describe_cluster;
pub mod describe_configs;
pub mod describe_log_dirs;
pub mod describe_producers;
pub mod describe_quorum;
pub mod describe_topic_partitions;
pub mod describe_transactions;
pub mod elect_leaders;
pub mod end_txn;
pub mod fetch;
pub mod find_coordinator;
pub mod for_brokers;
pub mod groups;
pub(crate) mod in_process;
pub mod init_producer_id;
pub mod list_config_resources;
pub mod list_offsets;
pub mod list_partition_reassignments;
pub mod list_transactions;
pub mod metadata;
pub mod monitoring;
pub mod offset_for_leader_epoch;
pub mod offsets;
mod peer;
pub mod produce;
pub mod sasl_authenticate;
pub mod sasl_handshake;
pub mod scram_credentials;
mod share_delivery;
mod share_groups;
mod share_offsets;
pub mod telemetry;
pub mod txn_offset_commit;
pub mod unregister_broker;
pub mod update_features;
pub mod write_txn_markers;

#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use context::Context;
pub use peer::Peer;
use streamgauge_cluster::cluster::ClusterRequest;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_node::services::Broker;
use streamgauge_node::services::account::Account;
use streamgauge_process::logging;
use streamgauge_protocol::codec::{Decodable, Encodable, HeaderVersion, StrBytes};
use streamgauge_protocol::frame::{self, FrameError};
use streamgauge_protocol::messages as kafka;
use streamgauge_protocol::messages::ApiKey;
use streamgauge_protocol::throttled::Throttled;
use streamgauge_protocol::versions::{Api, MONITORING};
use streamgauge_replica::shard::event::Held;
use streamgauge_security::Caller;

/// A request error that closes the connection, as in Kafka, because there is no response that the
/// client would understand.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("unreadable request: {0}")]
    Frame(#[from] FrameError),
    #[error("API {name} in version {version} is not served")]
    Unsupported { name: &'static str, version: i16 },
    #[error("{name} request, version {version}: {source}")]
    Body {
        name: &'static str,
        version: i16,
        source: FrameError,
    },
    #[error("the answer to a {name} request could not be encoded: {reason}")]
    Encode { name: &'static str, reason: String },
    #[error("{0}")]
    FetchTooLong(#[from] streamgauge_protocol::fetch_response::TooLong),
}

/// An encoded response, ready for the socket. `pieces` is empty if the request gets no response.
#[derive(Debug, Default)]
pub struct Answer {
    pub pieces: Vec<Bytes>,
    /// The part of the request's time that was spent only waiting for records.
    pub waited: Duration,
    /// The throttle time: if the client is over a quota, its next request is not read for this
    /// long.
    pub pause: Duration,
    /// Close the connection afterwards. This signals an error to a client that expects no response.
    pub close_after: bool,
}

pub type RequestFuture = Pin<Box<dyn Future<Output = Result<Answer, RequestError>> + Send>>;

/// A request in progress, with the future of its response.
pub struct Handling {
    pub answer: RequestFuture,
}

/// Whether a frame holds a produce request. These may be pipelined, without waiting for earlier
/// responses. The first bytes of the frame are enough.
pub fn is_produce(frame: &[u8]) -> bool {
    frame::peek_api(frame).is_ok_and(|(api_key, _)| api_key == ApiKey::Produce as i16)
}

/// The backoff before retrying a forwarded request that did not reach the controller.
const ASK_CONTROLLER_RETRY: Duration = Duration::from_millis(50);

/// The maximum total size of the large requests that are being forwarded to the controller. They
/// share a queue of 32 MiB with Raft's messages ([`streamgauge_replica::peers::Limits`]). Small
/// requests are limited only in number, and take at most another 8 MiB.
pub const FORWARDED_BYTES_MAX: usize = 8 << 20;
const SMALL_FORWARDED_BYTES: usize = 32 << 10;

/// Starts handling a request. A produce request has reached its partitions when this returns,
/// unless it is transactional or has deferred batches. A request that only the controller handles
/// is forwarded if that is another broker (as with KIP-590).
///
/// `memory` is the request's memory reservation. It is released when the request has been handled,
/// and for a produce request when the batches are in the log. Requests that wait for other clients
/// release it at once, since those clients may need memory themselves.
pub fn handle(
    broker: &Arc<Broker>,
    peer: &Peer,
    frame: Bytes,
    memory: Held,
) -> Result<Handling, RequestError> {
    let (key, version) = frame::peek_api(&frame)?;
    let served = ApiKey::try_from(key)
        .ok()
        .filter(|_| streamgauge_protocol::versions::is_served(key, version));
    let alters_loggers = || {
        served == Some(ApiKey::IncrementalAlterConfigs)
            && broker_loggers::are_altered_by(frame.clone())
    };
    if served.is_some_and(is_controllers)
        && !broker.node.controller.is_active()
        && !alters_loggers()
    {
        // Decode the request first, so that a malformed one closes the connection here; the
        // controller would just not respond. The handler's future is dropped without running.
        drop(handle_here(broker, peer, frame.clone())?);
        if frame.len() <= FORWARDED_BYTES_MAX {
            return Ok(hand_on(broker, peer, frame, memory));
        }
        // Handle it locally, which fails with NOT_CONTROLLER. Most clients then send it to the
        // controller themselves.
        logging::debug!(
            bytes = frame.len(),
            "a request is too large to be forwarded"
        );
    }
    let memory = (!served.is_some_and(waits_for_clients)).then_some(memory);
    handle_holding(broker, peer, frame, memory)
}

/// Whether requests of this API may have to wait for requests from other clients.
fn waits_for_clients(key: ApiKey) -> bool {
    matches!(
        key,
        ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::JoinGroup | ApiKey::SyncGroup
    )
}

/// Whether a frame holds a request that only the controller handles.
fn is_for_controller(frame: &[u8]) -> bool {
    frame::peek_api(frame).is_ok_and(|(key, _)| ApiKey::try_from(key).is_ok_and(is_controllers))
}

/// Whether only the controller handles this API.
fn is_controllers(key: ApiKey) -> bool {
    matches!(
        key,
        ApiKey::CreateTopics
            | ApiKey::DeleteTopics
            | ApiKey::CreatePartitions
            | ApiKey::AlterConfigs
            | ApiKey::IncrementalAlterConfigs
            | ApiKey::DescribeQuorum
            | ApiKey::AddRaftVoter
            | ApiKey::RemoveRaftVoter
            | ApiKey::AlterPartitionReassignments
            | ApiKey::ListPartitionReassignments
            | ApiKey::UnregisterBroker
            | ApiKey::UpdateFeatures
            | ApiKey::CreateAcls
            | ApiKey::DeleteAcls
            | ApiKey::AlterClientQuotas
            | ApiKey::AlterUserScramCredentials
    )
}

/// Forwards a request to the controller, with retries, as Kafka's `NodeToControllerRequestThread`
/// does. So clients wait while a controller is elected. A controller that failed during the request
/// may already have applied it; the client then gets the outcome of the retry.
fn hand_on(broker: &Arc<Broker>, peer: &Peer, frame: Bytes, memory: Held) -> Handling {
    let (broker, peer) = (Arc::clone(broker), peer.clone());
    // Retry for half the request timeout, so that clients with that timeout still get a response.
    let patience_ms = broker.node.config.request_timeout_ms.unsigned_abs() / 2;
    let patience = Duration::from_millis(patience_ms);
    let answer = async move {
        let caller = Caller::clone(&peer.caller);
        let request = ClusterRequest::Kafka(caller, frame.clone());
        let asking = async {
            let bytes = match frame.len() {
                ..=SMALL_FORWARDED_BYTES => 0,
                bytes => u32::try_from(bytes).unwrap_or(u32::MAX),
            };
            // The semaphore is never closed.
            let _room = broker.forwarding.acquire_many(bytes).await.ok()?;
            while !broker.node.controller.is_active() {
                match broker.node.ask_controller(&request).await {
                    Ok(answer) => return Some(answer),
                    Err(refusal) => {
                        logging::debug!(%refusal, "a request did not reach the controller");
                    }
                }
                tokio::select! {
                    biased;
                    () = broker.node.stopping() => return None,
                    () = tokio::time::sleep(ASK_CONTROLLER_RETRY) => {}
                }
            }
            None
        };
        if let Ok(Some(answer)) = tokio::time::timeout(patience, asking).await {
            return Ok(Answer {
                pieces: vec![answer],
                ..Answer::default()
            });
        }
        // Handle the request locally. Either this broker has become the controller, or the handler
        // rejects it with a response that the client expects.
        handle_holding(&broker, &peer, frame, Some(memory))?
            .answer
            .await
    };
    Handling {
        answer: Box::pin(answer),
    }
}

/// Like [`handle`], but always handles the request on this broker, without forwarding it.
pub fn handle_here(
    broker: &Arc<Broker>,
    peer: &Peer,
    frame: Bytes,
) -> Result<Handling, RequestError> {
    handle_holding(broker, peer, frame, None)
}

fn handle_holding(
    broker: &Arc<Broker>,
    peer: &Peer,
    frame: Bytes,
    memory: Option<Held>,
) -> Result<Handling, RequestError> {
    let mut body = frame;
    let (header, api) = frame::take_request_header(&mut body)?;
    let version = header.api_version;
    if !api.serves(version) {
        // List the supported versions, so that a newer client can retry with one (KIP-511).
        if api.key == ApiKey::ApiVersions as i16 {
            return api_versions::unsupported_version(header.correlation_id).map(Handling::done);
        }
        return Err(RequestError::Unsupported {
            name: api.name,
            version,
        });
    }
    let request = Request {
        api,
        body,
        context: Context::new(broker, peer, api, header, memory),
    };
    meter(request.context.account.clone(), || dispatch(request))
}

/// Starts a request, charges its processing time to the client's quota, and sets the throttle time
/// of its response.
fn meter(
    account: Account,
    start: impl FnOnce() -> Result<Handling, RequestError>,
) -> Result<Handling, RequestError> {
    if !account.is_limited() {
        return start();
    }
    let mut answering = account.timed(start)?.answer;
    let answer = std::future::poll_fn(move |task| {
        account.timed(|| {
            answering.as_mut().poll(task).map_ok(|mut answer| {
                answer.pause = account.pause();
                answer
            })
        })
    });
    Ok(Handling {
        answer: Box::pin(answer),
    })
}

/// A request whose body has not been decoded yet.
pub struct Request {
    pub api: &'static Api,
    pub body: Bytes,
    pub context: Context,
}

impl Request {
    /// Validates the lengths in the body, and decodes it.
    pub fn decode<R: Decodable>(&self) -> Result<R, RequestError> {
        let version = self.context.version;
        frame::decode_request(self.api, version, self.body.clone()).map_err(|source| {
            RequestError::Body {
                name: self.api.name,
                version,
                source,
            }
        })
    }

    /// Decodes the request, runs the handler and encodes its response.
    fn answer<R, S, H, F>(self, handler: H) -> Result<Handling, RequestError>
    where
        R: Decodable,
        S: Encodable + HeaderVersion + Throttled,
        H: FnOnce(Context, R) -> F,
        F: Future<Output = S> + Send + 'static,
    {
        let request = self.decode::<R>()?;
        let (name, correlation_id) = (self.api.name, self.context.correlation_id);
        let version = self.context.version;
        let account = self.context.account.clone();
        let response = handler(self.context, request);
        Ok(Handling {
            answer: Box::pin(async move {
                let mut response = response.await;
                response.set_throttle_time_ms(account.throttle_time_ms());
                encode(name, correlation_id, version, &response)
            }),
        })
    }
}

/// Converts an outcome to the error code and message of a response.
fn told<T>(outcome: &Result<T, Refusal>) -> (i16, Option<StrBytes>) {
    match outcome {
        Ok(_) => (0, None),
        Err(refusal) => (
            refusal.code.code(),
            Some(StrBytes::from_string(refusal.message.clone())),
        ),
    }
}

/// Encodes a response as a frame.
pub fn encode<S: Encodable + HeaderVersion>(
    name: &'static str,
    correlation_id: i32,
    version: i16,
    response: &S,
) -> Result<Answer, RequestError> {
    let bytes = frame::encode_response(correlation_id, version, response).map_err(|error| {
        RequestError::Encode {
            name,
            reason: error.to_string(),
        }
    })?;
    Ok(Answer {
        pieces: vec![bytes],
        ..Answer::default()
    })
}

impl Handling {
    /// Closes the connection after the response if `is_so()` is then true. Otherwise a client would
    /// keep retrying on this broker, even if it has lost all other brokers and knows no
    /// coordinator.
    fn ending_connection_if(self, is_so: impl FnOnce() -> bool + Send + 'static) -> Self {
        Self {
            answer: Box::pin(async move {
                let mut answer = self.answer.await?;
                answer.close_after = is_so();
                Ok(answer)
            }),
        }
    }

    fn done(answer: Answer) -> Self {
        Self {
            answer: Box::pin(std::future::ready(Ok(answer))),
        }
    }
}

/// Routes a request to its API's handler. A test compares these keys with the version table.
fn dispatch(request: Request) -> Result<Handling, RequestError> {
    let unsupported = RequestError::Unsupported {
        name: request.api.name,
        version: request.context.version,
    };
    if request.api.key == MONITORING {
        return request.answer(monitoring::handle);
    }
    let Ok(key) = ApiKey::try_from(request.api.key) else {
        return Err(unsupported);
    };
    match key {
        ApiKey::Produce => produce::handle(request),
        ApiKey::Fetch => fetch::handle(request),
        ApiKey::ShareFetch => share_delivery::fetch(request),
        ApiKey::ShareAcknowledge => request.answer(share_delivery::acknowledge),
        ApiKey::ListOffsets => request.answer(list_offsets::handle),
        ApiKey::Metadata => request.answer(metadata::handle),
        ApiKey::OffsetCommit => request.answer(offsets::commit),
        ApiKey::OffsetFetch => request.answer(offsets::fetch),
        ApiKey::FindCoordinator => {
            let broker = Arc::clone(&request.context.broker);
            let handling = request.answer(find_coordinator::handle)?;
            Ok(handling.ending_connection_if(move || !broker.node.reaches_majority()))
        }
        ApiKey::JoinGroup => request.answer(groups::join),
        ApiKey::Heartbeat => request.answer(groups::heartbeat),
        ApiKey::LeaveGroup => request.answer(groups::leave),
        ApiKey::SyncGroup => request.answer(groups::sync),
        ApiKey::DescribeGroups => request.answer(groups::describe),
        ApiKey::ListGroups => request.answer(groups::list),
        ApiKey::DeleteGroups => request.answer(groups::delete),
        ApiKey::ConsumerGroupHeartbeat => request.answer(consumer_groups::heartbeat),
        ApiKey::ConsumerGroupDescribe => request.answer(consumer_groups::describe),
        ApiKey::ShareGroupHeartbeat => request.answer(share_groups::heartbeat),
        ApiKey::ShareGroupDescribe => request.answer(share_groups::describe),
        ApiKey::DescribeShareGroupOffsets => request.answer(share_offsets::describe),
        ApiKey::AlterShareGroupOffsets => request.answer(share_offsets::alter),
        ApiKey::DeleteShareGroupOffsets => request.answer(share_offsets::delete),
        ApiKey::OffsetDelete => request.answer(offsets::delete),
        ApiKey::SaslHandshake => request.answer(sasl_handshake::handle),
        ApiKey::SaslAuthenticate => request.answer(sasl_authenticate::handle),
        ApiKey::ApiVersions => request.answer(api_versions::handle_addressed),
        ApiKey::CreateTopics => request.answer(create_topics::handle),
        ApiKey::DeleteTopics => request.answer(delete_topics::handle),
        ApiKey::DeleteRecords => request.answer(delete_records::handle),
        ApiKey::CreatePartitions => request.answer(create_partitions::handle),
        ApiKey::InitProducerId => request.answer(init_producer_id::handle),
        ApiKey::OffsetForLeaderEpoch => request.answer(offset_for_leader_epoch::handle),
        ApiKey::AddPartitionsToTxn => request.answer(add_partitions_to_txn::handle),
        ApiKey::AddOffsetsToTxn => request.answer(add_offsets_to_txn::handle),
        ApiKey::EndTxn => request.answer(end_txn::handle),
        ApiKey::TxnOffsetCommit => request.answer(txn_offset_commit::handle),
        ApiKey::DescribeTransactions => request.answer(describe_transactions::handle),
        ApiKey::ListTransactions => request.answer(list_transactions::handle),
        ApiKey::WriteTxnMarkers => request.answer(write_txn_markers::handle),
        ApiKey::DescribeAcls => request.answer(acls::describe),
        ApiKey::CreateAcls => request.answer(acls::create),
        ApiKey::DeleteAcls => request.answer(acls::delete),
        ApiKey::DescribeClientQuotas => request.answer(client_quotas::describe),
        ApiKey::AlterClientQuotas => request.answer(client_quotas::alter),
        ApiKey::DescribeUserScramCredentials => request.answer(scram_credentials::describe),
        ApiKey::AlterUserScramCredentials => request.answer(scram_credentials::alter),
        ApiKey::DescribeConfigs => request.answer(configs::describe),
        ApiKey::AlterConfigs => request.answer(configs::alter),
        ApiKey::IncrementalAlterConfigs => request.answer(configs::incremental_alter),
        ApiKey::ListConfigResources => request.answer(list_config_resources::handle),
        ApiKey::GetTelemetrySubscriptions => request.answer(telemetry::subscriptions),
        ApiKey::PushTelemetry => request.answer(telemetry::push),
        ApiKey::DescribeCluster => request.answer(describe_cluster::handle),
        ApiKey::DescribeTopicPartitions => request.answer(describe_topic_partitions::handle),
        ApiKey::DescribeLogDirs => request.answer(describe_log_dirs::handle),
        ApiKey::DescribeProducers => request.answer(describe_producers::handle),
        ApiKey::AlterPartitionReassignments => {
            request.answer(alter_partition_reassignments::handle)
        }
        ApiKey::ListPartitionReassignments => request.answer(list_partition_reassignments::handle),
        ApiKey::ElectLeaders => request.answer(elect_leaders::handle),
        ApiKey::DescribeQuorum => request.answer(describe_quorum::handle),
        ApiKey::UnregisterBroker => request.answer(unregister_broker::handle),
        ApiKey::UpdateFeatures => request.answer(update_features::handle),
        ApiKey::AddRaftVoter => request.answer(add_raft_voter::add),
        ApiKey::RemoveRaftVoter => request.answer(add_raft_voter::remove),
        _ => Err(unsupported),
    }
}
