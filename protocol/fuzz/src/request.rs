//! Fuzzes the path from a request frame to its handler: header, length validation and decoding.

use bytes::Bytes;
use streamgauge_protocol::codec::Decodable;
use streamgauge_protocol::frame::{self, FrameError};
use streamgauge_protocol::messages as m;
use streamgauge_protocol::monitoring::MonitoringRequest;
use streamgauge_protocol::versions::{Api, MONITORING};

/// Calls a generic function with the request type that belongs to an API key.
macro_rules! with_request_type {
    ($key:expr, $function:ident($($argument:expr),*)) => {
        match $key {
            0 => $function::<m::ProduceRequest>($($argument),*),
            1 => $function::<m::FetchRequest>($($argument),*),
            2 => $function::<m::ListOffsetsRequest>($($argument),*),
            3 => $function::<m::MetadataRequest>($($argument),*),
            8 => $function::<m::OffsetCommitRequest>($($argument),*),
            9 => $function::<m::OffsetFetchRequest>($($argument),*),
            10 => $function::<m::FindCoordinatorRequest>($($argument),*),
            11 => $function::<m::JoinGroupRequest>($($argument),*),
            12 => $function::<m::HeartbeatRequest>($($argument),*),
            13 => $function::<m::LeaveGroupRequest>($($argument),*),
            14 => $function::<m::SyncGroupRequest>($($argument),*),
            15 => $function::<m::DescribeGroupsRequest>($($argument),*),
            16 => $function::<m::ListGroupsRequest>($($argument),*),
            17 => $function::<m::SaslHandshakeRequest>($($argument),*),
            18 => $function::<m::ApiVersionsRequest>($($argument),*),
            19 => $function::<m::CreateTopicsRequest>($($argument),*),
            20 => $function::<m::DeleteTopicsRequest>($($argument),*),
            21 => $function::<m::DeleteRecordsRequest>($($argument),*),
            22 => $function::<m::InitProducerIdRequest>($($argument),*),
            23 => $function::<m::OffsetForLeaderEpochRequest>($($argument),*),
            24 => $function::<m::AddPartitionsToTxnRequest>($($argument),*),
            25 => $function::<m::AddOffsetsToTxnRequest>($($argument),*),
            26 => $function::<m::EndTxnRequest>($($argument),*),
            27 => $function::<m::WriteTxnMarkersRequest>($($argument),*),
            28 => $function::<m::TxnOffsetCommitRequest>($($argument),*),
            29 => $function::<m::DescribeAclsRequest>($($argument),*),
            30 => $function::<m::CreateAclsRequest>($($argument),*),
            31 => $function::<m::DeleteAclsRequest>($($argument),*),
            32 => $function::<m::DescribeConfigsRequest>($($argument),*),
            33 => $function::<m::AlterConfigsRequest>($($argument),*),
            35 => $function::<m::DescribeLogDirsRequest>($($argument),*),
            36 => $function::<m::SaslAuthenticateRequest>($($argument),*),
            37 => $function::<m::CreatePartitionsRequest>($($argument),*),
            42 => $function::<m::DeleteGroupsRequest>($($argument),*),
            43 => $function::<m::ElectLeadersRequest>($($argument),*),
            45 => $function::<m::AlterPartitionReassignmentsRequest>($($argument),*),
            46 => $function::<m::ListPartitionReassignmentsRequest>($($argument),*),
            44 => $function::<m::IncrementalAlterConfigsRequest>($($argument),*),
            47 => $function::<m::OffsetDeleteRequest>($($argument),*),
            48 => $function::<m::DescribeClientQuotasRequest>($($argument),*),
            49 => $function::<m::AlterClientQuotasRequest>($($argument),*),
            50 => $function::<m::DescribeUserScramCredentialsRequest>($($argument),*),
            51 => $function::<m::AlterUserScramCredentialsRequest>($($argument),*),
            55 => $function::<m::DescribeQuorumRequest>($($argument),*),
            57 => $function::<m::UpdateFeaturesRequest>($($argument),*),
            60 => $function::<m::DescribeClusterRequest>($($argument),*),
            61 => $function::<m::DescribeProducersRequest>($($argument),*),
            64 => $function::<m::UnregisterBrokerRequest>($($argument),*),
            65 => $function::<m::DescribeTransactionsRequest>($($argument),*),
            66 => $function::<m::ListTransactionsRequest>($($argument),*),
            68 => $function::<m::ConsumerGroupHeartbeatRequest>($($argument),*),
            69 => $function::<m::ConsumerGroupDescribeRequest>($($argument),*),
            71 => $function::<m::GetTelemetrySubscriptionsRequest>($($argument),*),
            72 => $function::<m::PushTelemetryRequest>($($argument),*),
            74 => $function::<m::ListConfigResourcesRequest>($($argument),*),
            75 => $function::<m::DescribeTopicPartitionsRequest>($($argument),*),
            76 => $function::<m::ShareGroupHeartbeatRequest>($($argument),*),
            77 => $function::<m::ShareGroupDescribeRequest>($($argument),*),
            78 => $function::<m::ShareFetchRequest>($($argument),*),
            79 => $function::<m::ShareAcknowledgeRequest>($($argument),*),
            80 => $function::<m::AddRaftVoterRequest>($($argument),*),
            81 => $function::<m::RemoveRaftVoterRequest>($($argument),*),
            90 => $function::<m::DescribeShareGroupOffsetsRequest>($($argument),*),
            91 => $function::<m::AlterShareGroupOffsetsRequest>($($argument),*),
            92 => $function::<m::DeleteShareGroupOffsetsRequest>($($argument),*),
            MONITORING => $function::<MonitoringRequest>($($argument),*),
            key => panic!("api {key} is served and has no request type here"),
        }
    };
}

/// Decodes a whole frame (without its size field) and drops the message.
pub fn decode_frame(bytes: &[u8]) -> Result<Decoded, FrameError> {
    decode(Bytes::copy_from_slice(bytes))
}

/// Like [`decode_frame`], for bytes that are already owned, as the connection's are.
pub fn decode(mut frame: Bytes) -> Result<Decoded, FrameError> {
    if let Some(size) = frame.first_chunk() {
        let _ = frame::frame_bytes(*size, 100 << 20);
    }
    let (header, api) = frame::take_request_header(&mut frame)?;
    if !api.serves(header.api_version) {
        return Ok(Decoded::NotServed);
    }
    with_request_type!(api.key, guarded(api, header.api_version, frame))
}

/// The outcome of decoding a frame: an unsupported API version, or a decoded message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decoded {
    NotServed,
    Message,
}

fn guarded<R: Decodable>(api: &Api, version: i16, body: Bytes) -> Result<Decoded, FrameError> {
    frame::decode_request::<R>(api, version, body).map(|_| Decoded::Message)
}

/// Whether `body` decodes when the guard's length validation is skipped.
pub fn decodes_unguarded(api: &Api, version: i16, body: &[u8]) -> bool {
    fn reads<R: Decodable>(version: i16, body: &[u8]) -> bool {
        R::decode(&mut Bytes::copy_from_slice(body), version).is_ok()
    }
    with_request_type!(api.key, reads(version, body))
}
