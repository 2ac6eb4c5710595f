//! Tests the response layouts against the message crate, and the limits on responses.

use bytes::Bytes;
use kafka_protocol::messages as m;
use kafka_protocol::protocol::{Encodable, Request};
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::tests::layout::{SMALL, Shape, response_body};
use super::*;
use crate::frame::{FRAME_SIZE_BYTES, FrameError, decode_checked_response, encode_response};
use crate::versions::lookup;

#[path = "../../fuzz/src/response.rs"]
mod response;

use response::negotiable;

#[test]
fn the_layout_of_every_negotiable_version_is_the_message_crates() {
    for (api, version, codec) in negotiable() {
        let name = format!("{} {version}", api.name);
        // The decoder of our own API drops unknown tags, so it cannot write them back.
        let unknown_tags = usize::from(api.is_advertised);
        let full = response_body(
            api,
            version,
            Shape {
                unknown_tags,
                ..SMALL
            },
        );
        (codec.decode)(codec.frame(&full, version), version).expect(&name);
        let reencoded = (codec.reencode)(full.clone().into(), version);
        assert_eq!(reencoded.as_ref(), Some(&full), "{name}");
        for length in 0..full.len() {
            let cut = check_response(api, version, &full[..length]);
            assert!(cut.is_err(), "{name} cut at {length}");
        }
    }
}

#[test]
fn a_huge_count_is_refused_before_decoding() {
    let frame = Bytes::from_static(&[0, 0, 0, 1, 0x7f, 0xff, 0xff, 0xff]);
    assert!(matches!(
        decode_checked_response::<m::MetadataRequest>(frame, 1),
        Err(FrameError::HeaderTags(GuardError::Length(0x7fff_ffff)))
    ));
}

#[test]
fn a_version_without_a_layout_is_refused() {
    let error = decode_checked_response::<m::InitProducerIdRequest>(Bytes::new(), 6).unwrap_err();
    assert!(error.to_string().contains("no response layout"), "{error}");
}

#[test]
fn elements_that_fit_the_frame_but_not_the_memory_limit_are_refused() {
    let list_groups = |count: usize| {
        let mut body = vec![0; 6 + 4 * count];
        body[2..6].copy_from_slice(&(count as u32).to_be_bytes());
        check_response(lookup(16).unwrap(), 0, &body)
    };
    let count_max = RESPONSE_MEMORY_BYTES_MAX / STRUCTURE_MEMORY_BYTES;
    assert_eq!(list_groups(count_max), Ok(RESPONSE_MEMORY_BYTES_MAX));
    assert_eq!(list_groups(count_max + 1), Err(GuardError::Memory));
}

#[test]
fn the_estimate_covers_the_largest_elements() {
    use m::consumer_group_describe_response::{DescribedGroup, Member};
    assert!(size_of::<m::fetch_response::PartitionData>() <= STRUCTURE_MEMORY_BYTES);
    // Only a member is larger, because it embeds two structures.
    let group = DescribedGroup::default().with_members(vec![Member::default(); 100]);
    let response = m::ConsumerGroupDescribeResponse::default().with_groups(vec![group]);
    let mut body = Vec::new();
    response.encode(&mut body, 0).unwrap();
    let estimate = check_response(lookup(69).unwrap(), 0, &body).unwrap();
    assert!(estimate >= 100 * size_of::<Member>());
}

#[test]
fn the_guard_and_the_message_crate_agree_on_which_structures_are_null() {
    for marker in [0, 2, 0xff] {
        // Header, throttle time, no topics, the marker of the cursor, and no tags.
        let frame = vec![0, 0, 0, 1, 0, 0, 0, 0, 0, 1, marker, 0].into();
        let decoded = decode_checked_response::<m::DescribeTopicPartitionsRequest>(frame, 0);
        assert_eq!(decoded.unwrap().1.next_cursor, None);
    }
}

#[test]
fn the_layouts_of_the_consumer_protocol_are_the_message_crates() {
    fn compare(message: &impl Encodable, check: fn(i16, &[u8]) -> Result<(), GuardError>) {
        for version in 0..=3 {
            let mut body = Vec::new();
            message.encode(&mut body, version).unwrap();
            assert_eq!(check(version, &body), Ok(()));
            assert!((0..body.len()).all(|length| check(version, &body[..length]).is_err()));
            let huge = check(version, &i32::MAX.to_be_bytes());
            assert_eq!(huge, Err(GuardError::Length(0x7fff_ffff)));
        }
    }
    let owned = m::consumer_protocol_subscription::TopicPartition::default();
    let subscription = m::ConsumerProtocolSubscription::default()
        .with_topics(vec![StrBytes::from_static_str("orders")])
        .with_owned_partitions(vec![owned.with_partitions(vec![1, 2])]);
    compare(&subscription, check_subscription);
    let assigned = m::consumer_protocol_assignment::TopicPartition::default();
    let assignment = m::ConsumerProtocolAssignment::default()
        .with_assigned_partitions(vec![assigned.with_partitions(vec![1, 2])]);
    compare(&assignment, check_assignment);
}

fn round_trip<R: Request>(response: &R::Response, version: i16) -> R::Response {
    let frame = encode_response(1, version, response).unwrap();
    let decoded = decode_checked_response::<R>(frame.slice(FRAME_SIZE_BYTES..), version);
    decoded.unwrap().1
}

#[test]
fn the_metadata_of_200_000_partitions_passes() {
    use m::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
    let replicas = vec![m::BrokerId(1); 3];
    let partition = MetadataResponsePartition::default()
        .with_replica_nodes(replicas.clone())
        .with_isr_nodes(replicas)
        .with_unknown_tagged_field(0, Bytes::new());
    // The worst case: a topic for each partition, from a newer broker that adds a field.
    let topic = MetadataResponseTopic::default().with_partitions(vec![partition]);
    let response = m::MetadataResponse::default().with_topics(vec![topic; 200_000]);
    assert!(round_trip::<m::MetadataRequest>(&response, 13) == response);
}

#[test]
fn a_long_config_value_passes() {
    use m::describe_configs_response::{DescribeConfigsResourceResult, DescribeConfigsResult};
    let value = StrBytes::from_string("v".repeat(1 << 20));
    let config = DescribeConfigsResourceResult::default().with_value(Some(value));
    let result = DescribeConfigsResult::default().with_configs(vec![config]);
    let response = m::DescribeConfigsResponse::default().with_results(vec![result]);
    assert!(round_trip::<m::DescribeConfigsRequest>(&response, 4) == response);
}

proptest! {
    #![proptest_config(test_scale::cases(4096))]
    #[test]
    fn a_damaged_response_never_aborts_or_panics(
        (api, version, codec) in select(negotiable().collect::<Vec<_>>()),
        flips in proptest::collection::vec(any::<(Index, Option<u8>)>(), 1..6),
    ) {
        let mut frame = codec.frame(&response_body(api, version, SMALL), version).to_vec();
        for (at, byte) in flips {
            *at.get_mut(&mut frame) = byte.unwrap_or(0xff);
        }
        let _ = (codec.decode)(frame.into(), version);
    }
}
