//! Tests the messages of share groups against bytes that Kafka 4.4's classes wrote, and against the
//! message crate in the versions that it has.

use std::fmt::Debug;

use bytes::Bytes;
use kafka_protocol::messages as m;
use kafka_protocol::protocol::{Decodable, Encodable};

use super::{DescribedShareOffsets, ShareAcknowledge, ShareAcknowledged, ShareFetch};
use crate::guard::{ELEMENTS_MAX, check_request, check_response};
use crate::versions::lookup;

const FETCH: &str = "0267026d000000010000000200000003000000040000000500000006010102000000000000\
                     00000000000000000009020000000302000000000000000700000000000000080301040000\
                     00020000000000000000000000000000000902000000020000";
const ACKNOWLEDGE: &str = "0267026d000000010102000000000000000000000000000000090200000003020000\
                           0000000000070000000000000008020400000000";
const ACKNOWLEDGED: &str = "0000000100000000007530020000000000000000000000000000000902000000030\
                            0790000000000000000000000000100";
const OFFSETS: &str = "000000000202670202740000000000000000000000000000000902000000030000000000\
                       00000700000002000000000000000500000000000000000000";

fn unhex(hex: &str) -> Bytes {
    let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn encoded(message: &impl Encodable, version: i16) -> Bytes {
    let mut bytes = Vec::new();
    message.encode(&mut bytes, version).unwrap();
    assert_eq!(message.compute_size(version).unwrap(), bytes.len());
    bytes.into()
}

/// Decodes `bytes`, and checks that they are written back the same and that no cut is accepted.
fn read<M: Decodable + Encodable + Debug>(bytes: &Bytes, version: i16) -> M {
    let message = M::decode(&mut bytes.clone(), version).unwrap();
    assert_eq!(encoded(&message, version), *bytes);
    for length in 0..bytes.len() {
        M::decode(&mut bytes.slice(..length), version).unwrap_err();
    }
    message
}

#[test]
fn share_fetch_2_has_the_acquire_mode_and_the_renewal() {
    let bytes = unhex(FETCH);
    assert_eq!(check_request(lookup(78).unwrap(), 2, &bytes), Ok(()));
    let fetch: ShareFetch = read(&bytes, 2);
    assert_eq!(fetch.share_acquire_mode, ShareFetch::RECORD_LIMIT);
    assert!(fetch.is_renew_ack);
    assert!(fetch.encode(&mut Vec::new(), 1).is_err());

    let request = fetch.request;
    assert_eq!((request.max_records, request.batch_size), (5, 6));
    let batch = &request.topics[0].partitions[0].acknowledgement_batches[0];
    assert_eq!(batch.acknowledge_types, [1, 4]);
    let first: ShareFetch = read(&encoded(&request, 1), 1);
    let expected = ShareFetch {
        request,
        ..ShareFetch::default()
    };
    assert_eq!(first, expected);
}

#[test]
fn share_acknowledge_2_has_the_renewal_and_answers_with_the_lock_timeout() {
    let api = lookup(79).unwrap();
    assert_eq!(check_request(api, 2, &unhex(ACKNOWLEDGE)), Ok(()));
    let second: ShareAcknowledge = read(&unhex(ACKNOWLEDGE), 2);
    assert!(second.is_renew_ack);
    let first: ShareAcknowledge = read(&encoded(&second.request, 1), 1);
    assert_eq!((first.request, first.is_renew_ack), (second.request, false));

    check_response(api, 2, &unhex(ACKNOWLEDGED)).unwrap();
    let answer: ShareAcknowledged = read(&unhex(ACKNOWLEDGED), 2);
    assert_eq!(answer.acquisition_lock_timeout_ms, 30_000);
    assert_eq!(answer.response.responses[0].partitions[0].error_code, 121);
    assert_eq!(encoded(&answer, 1), encoded(&answer.response, 1));
}

#[test]
fn a_type_for_each_held_record_passes_the_guard() {
    let mut acknowledge: ShareAcknowledge = read(&unhex(ACKNOWLEDGE), 2);
    let partition = &mut acknowledge.request.topics[0].partitions[0];
    partition.acknowledgement_batches[0].acknowledge_types = vec![1; ELEMENTS_MAX + 1];
    let body = encoded(&acknowledge, 2);
    assert_eq!(check_request(lookup(79).unwrap(), 2, &body), Ok(()));
}

#[test]
fn described_offsets_have_the_lag_from_version_1_on() {
    check_response(lookup(90).unwrap(), 1, &unhex(OFFSETS)).unwrap();
    let described: DescribedShareOffsets = read(&unhex(OFFSETS), 1);
    let partition = &described.groups[0].topics[0].partitions[0];
    assert_eq!((partition.start_offset, partition.lag), (7, 5));

    let zero = encoded(&described, 0);
    let theirs: m::DescribeShareGroupOffsetsResponse = read(&zero, 0);
    let partition = &theirs.groups[0].topics[0].partitions[0];
    assert_eq!((partition.start_offset, partition.leader_epoch), (7, 2));
    let ours: DescribedShareOffsets = read(&zero, 0);
    assert_eq!(ours.groups[0].topics[0].partitions[0].lag, -1);
}
