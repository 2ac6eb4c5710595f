//! Sets a response's throttle time: how long a quota makes the client pause (KIP-124, KIP-219).

use crate::messages;
use crate::monitoring::MonitoringResponse;

pub trait Throttled {
    /// Sets the throttle time, if the response type has that field. Versions without it omit it.
    fn set_throttle_time_ms(&mut self, _time_ms: i32) {}
}

macro_rules! with_field {
    ($($response:ident)*) => {
        $(impl Throttled for messages::$response {
            fn set_throttle_time_ms(&mut self, time_ms: i32) {
                self.throttle_time_ms = time_ms;
            }
        })*
    };
}

with_field! {
    ListOffsetsResponse MetadataResponse OffsetCommitResponse OffsetFetchResponse
    FindCoordinatorResponse JoinGroupResponse HeartbeatResponse LeaveGroupResponse SyncGroupResponse
    DescribeGroupsResponse ListGroupsResponse ApiVersionsResponse CreateTopicsResponse
    DeleteTopicsResponse DeleteRecordsResponse InitProducerIdResponse OffsetForLeaderEpochResponse
    AddPartitionsToTxnResponse AddOffsetsToTxnResponse EndTxnResponse TxnOffsetCommitResponse
    DescribeAclsResponse CreateAclsResponse DeleteAclsResponse DescribeConfigsResponse
    AlterConfigsResponse DescribeLogDirsResponse CreatePartitionsResponse DeleteGroupsResponse
    ElectLeadersResponse IncrementalAlterConfigsResponse AlterPartitionReassignmentsResponse
    ListPartitionReassignmentsResponse OffsetDeleteResponse DescribeClientQuotasResponse
    AlterClientQuotasResponse DescribeUserScramCredentialsResponse AlterUserScramCredentialsResponse
    UpdateFeaturesResponse DescribeClusterResponse DescribeProducersResponse
    UnregisterBrokerResponse DescribeTransactionsResponse ListTransactionsResponse
    GetTelemetrySubscriptionsResponse PushTelemetryResponse ListConfigResourcesResponse
    DescribeTopicPartitionsResponse AddRaftVoterResponse RemoveRaftVoterResponse
    ConsumerGroupHeartbeatResponse ConsumerGroupDescribeResponse ShareGroupHeartbeatResponse
    ShareGroupDescribeResponse AlterShareGroupOffsetsResponse DeleteShareGroupOffsetsResponse
    ShareAcknowledgeResponse DescribeShareGroupOffsetsResponse
}

impl Throttled for messages::SaslHandshakeResponse {}
impl Throttled for messages::WriteTxnMarkersResponse {}
impl Throttled for messages::SaslAuthenticateResponse {}
impl Throttled for messages::DescribeQuorumResponse {}
impl Throttled for MonitoringResponse {}
