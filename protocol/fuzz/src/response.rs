//! Decodes responses as the client does, for every API and version that it can negotiate.

use bytes::Bytes;
use streamgauge_protocol::codec::{Decodable, Encodable, HeaderVersion, Request};
use streamgauge_protocol::frame::{self, FrameError};
use streamgauge_protocol::messages as m;
use streamgauge_protocol::monitoring::MonitoringRequest;
use streamgauge_protocol::versions::{APIS, Api};

/// Every API and version that the client can negotiate, with its codec.
pub fn negotiable() -> impl Iterator<Item = (&'static Api, i16, &'static Codec)> {
    APIS.iter().flat_map(|api| {
        let codec = CODECS.iter().find(|codec| codec.key == api.key);
        let codec = codec.expect("every served API is in CODECS");
        (api.min..=api.max.min(codec.version_max)).map(move |version| (api, version, codec))
    })
}

/// The operations on one API's response type. Each takes the version.
#[derive(Debug)]
pub struct Codec {
    key: i16,
    version_max: i16,
    header_version: fn(i16) -> i16,
    /// Checks and decodes a frame, and drops the message.
    pub decode: fn(Bytes, i16) -> Result<(), FrameError>,
    /// Decodes a body without the guard, and encodes it again.
    pub reencode: fn(Bytes, i16) -> Option<Vec<u8>>,
}

impl Codec {
    /// Prepends a response header to `body`, giving a frame without the size field.
    pub fn frame(&self, body: &[u8], version: i16) -> Bytes {
        let has_tags = (self.header_version)(version) >= 1;
        let mut frame = vec![0; 4 + usize::from(has_tags)];
        frame.extend(body);
        frame.into()
    }
}

const fn codec<R: Request>() -> Codec {
    Codec {
        key: R::KEY,
        version_max: R::VERSIONS.max,
        header_version: R::Response::header_version,
        decode: |frame, version| frame::decode_checked_response::<R>(frame, version).map(drop),
        reencode: |mut body, version| {
            let response = R::Response::decode(&mut body, version).ok()?;
            let mut out = Vec::new();
            response.encode(&mut out, version).ok()?;
            Some(out)
        },
    }
}

const CODECS: &[Codec] = &[
    codec::<m::ProduceRequest>(),
    codec::<m::FetchRequest>(),
    codec::<m::ListOffsetsRequest>(),
    codec::<m::MetadataRequest>(),
    codec::<m::OffsetCommitRequest>(),
    codec::<m::OffsetFetchRequest>(),
    codec::<m::FindCoordinatorRequest>(),
    codec::<m::JoinGroupRequest>(),
    codec::<m::HeartbeatRequest>(),
    codec::<m::LeaveGroupRequest>(),
    codec::<m::SyncGroupRequest>(),
    codec::<m::DescribeGroupsRequest>(),
    codec::<m::ListGroupsRequest>(),
    codec::<m::SaslHandshakeRequest>(),
    codec::<m::ApiVersionsRequest>(),
    codec::<m::CreateTopicsRequest>(),
    codec::<m::DeleteTopicsRequest>(),
    codec::<m::DeleteRecordsRequest>(),
    codec::<m::InitProducerIdRequest>(),
    codec::<m::OffsetForLeaderEpochRequest>(),
    codec::<m::AddPartitionsToTxnRequest>(),
    codec::<m::AddOffsetsToTxnRequest>(),
    codec::<m::EndTxnRequest>(),
    codec::<m::WriteTxnMarkersRequest>(),
    codec::<m::TxnOffsetCommitRequest>(),
    codec::<m::DescribeAclsRequest>(),
    codec::<m::CreateAclsRequest>(),
    codec::<m::DeleteAclsRequest>(),
    codec::<m::DescribeConfigsRequest>(),
    codec::<m::AlterConfigsRequest>(),
    codec::<m::DescribeLogDirsRequest>(),
    codec::<m::SaslAuthenticateRequest>(),
    codec::<m::CreatePartitionsRequest>(),
    codec::<m::DeleteGroupsRequest>(),
    codec::<m::ElectLeadersRequest>(),
    codec::<m::IncrementalAlterConfigsRequest>(),
    codec::<m::AlterPartitionReassignmentsRequest>(),
    codec::<m::ListPartitionReassignmentsRequest>(),
    codec::<m::OffsetDeleteRequest>(),
    codec::<m::DescribeClientQuotasRequest>(),
    codec::<m::AlterClientQuotasRequest>(),
    codec::<m::DescribeUserScramCredentialsRequest>(),
    codec::<m::AlterUserScramCredentialsRequest>(),
    codec::<m::DescribeQuorumRequest>(),
    codec::<m::UpdateFeaturesRequest>(),
    codec::<m::DescribeClusterRequest>(),
    codec::<m::DescribeProducersRequest>(),
    codec::<m::UnregisterBrokerRequest>(),
    codec::<m::DescribeTransactionsRequest>(),
    codec::<m::ListTransactionsRequest>(),
    codec::<m::ConsumerGroupHeartbeatRequest>(),
    codec::<m::ConsumerGroupDescribeRequest>(),
    codec::<m::GetTelemetrySubscriptionsRequest>(),
    codec::<m::PushTelemetryRequest>(),
    codec::<m::ListConfigResourcesRequest>(),
    codec::<m::DescribeTopicPartitionsRequest>(),
    codec::<m::ShareGroupHeartbeatRequest>(),
    codec::<m::ShareGroupDescribeRequest>(),
    codec::<m::ShareFetchRequest>(),
    codec::<m::ShareAcknowledgeRequest>(),
    codec::<m::AddRaftVoterRequest>(),
    codec::<m::RemoveRaftVoterRequest>(),
    codec::<m::DescribeShareGroupOffsetsRequest>(),
    codec::<m::AlterShareGroupOffsetsRequest>(),
    codec::<m::DeleteShareGroupOffsetsRequest>(),
    codec::<MonitoringRequest>(),
];
