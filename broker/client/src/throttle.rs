//! Extracts the quota throttle time from a response of any API.
//!
//! Since KIP-219, a broker responds at once and then mutes the connection for `throttle_time_ms`. A
//! request sent during that time would use up its timeout in the socket's buffer.

use std::time::Duration;

use bytes::{Buf, Bytes};
use streamgauge_protocol::codec::{Decodable, HeaderVersion, Request};
use streamgauge_protocol::frame::decode_response;
use streamgauge_protocol::messages::{ApiVersionsResponse, ProduceResponse, ResponseHeader};

/// The upper limit for the throttle time of one response.
const PAUSE_MAX: Duration = Duration::from_mins(10);

/// Returns a response's throttle time. `frame` must have passed `decode_checked_response`.
pub(super) fn pause_in<R: Request>(api: &str, version: i16, frame: Bytes) -> Duration {
    let time_ms = time_ms::<R>(api, version, frame).and_then(|ms| u64::try_from(ms).ok());
    Duration::from_millis(time_ms.unwrap_or(0)).min(PAUSE_MAX)
}

/// Reads `throttle_time_ms`, mostly by position, as the message crate has no trait for it.
fn time_ms<R: Request>(api: &str, version: i16, mut frame: Bytes) -> Option<i32> {
    let (version_min, position) = match api {
        "Produce" => {
            let (_, response) = decode_response::<ProduceResponse>(frame, version).ok()?;
            return Some(response.throttle_time_ms);
        }
        "ApiVersions" => {
            let (_, response) = decode_response::<ApiVersionsResponse>(frame, version).ok()?;
            return Some(response.throttle_time_ms);
        }
        "DescribeQuorum" | "Monitoring" | "SaslAuthenticate" | "SaslHandshake"
        | "WriteTxnMarkers" => return None,
        "DescribeGroups" | "FindCoordinator" | "Heartbeat" | "LeaveGroup" | "ListGroups"
        | "SyncGroup" => (1, 0),
        "JoinGroup" | "ListOffsets" => (2, 0),
        "Metadata" | "OffsetCommit" | "OffsetFetch" => (3, 0),
        "OffsetDelete" => (0, 2),
        _ => (0, 0),
    };
    ResponseHeader::decode(&mut frame, R::Response::header_version(version)).ok()?;
    let time_ms = frame.get(position..)?.try_get_i32().ok()?;
    (version >= version_min).then_some(time_ms)
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::frame::{FRAME_SIZE_BYTES, encode_response};
    use streamgauge_protocol::{messages, versions};

    use super::*;

    /// The expected pause is what the message crate decodes.
    macro_rules! check {
        ($($request:ident)*) => {$({
            type R = messages::$request;
            type Response = <R as Request>::Response;
            let api = versions::lookup(R::KEY).unwrap();
            let response = Response::default().with_throttle_time_ms(1234);
            for version in api.min..=api.max {
                let frame = encode_response(7, version, &response).unwrap();
                let frame = frame.slice(FRAME_SIZE_BYTES..);
                let (_, decoded) = decode_response::<Response>(frame.clone(), version).unwrap();
                let pause_ms = pause_in::<R>(api.name, version, frame).as_millis();
                assert_eq!(pause_ms, decoded.throttle_time_ms as u128, "{} {version}", api.name);
            }
        })*};
    }

    #[test]
    fn the_pause_is_found_in_every_version() {
        check! {
            ProduceRequest FetchRequest ListOffsetsRequest MetadataRequest OffsetCommitRequest
            OffsetFetchRequest FindCoordinatorRequest JoinGroupRequest HeartbeatRequest
            LeaveGroupRequest SyncGroupRequest DescribeGroupsRequest ListGroupsRequest
            ApiVersionsRequest CreateTopicsRequest InitProducerIdRequest EndTxnRequest
            AddPartitionsToTxnRequest TxnOffsetCommitRequest DescribeConfigsRequest
            OffsetDeleteRequest
        }
    }
}
