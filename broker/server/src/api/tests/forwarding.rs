//! Requests for the controller that reach another broker.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::frame::{FRAME_SIZE_BYTES, decode_response, encode_request};
use streamgauge_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use streamgauge_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};

use crate::api::metadata::topic_name;
use crate::api::{FORWARDED_BYTES_MAX, Peer, RequestError, handle};
use crate::tests::transactions::Host;

const VERSION: i16 = 3;

#[tokio::test]
async fn a_request_that_is_unreadable_or_too_large_is_not_forwarded() {
    let directory = tempfile::tempdir().unwrap();
    let hosts = Host::start_three(directory.path()).await;
    let mut brokers = hosts.iter().map(|host| &host.broker.broker);
    let other = brokers.find(|broker| !broker.node.controller.is_active());
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let peer = Peer::new(address, Arc::from("PLAINTEXT"));
    let ask = |frame: Vec<u8>| handle(other.unwrap(), &peer, Bytes::from(frame), Arc::new(()));

    let topic = CreatePartitionsTopic::default().with_name(topic_name("none"));
    let request = CreatePartitionsRequest::default().with_topics(vec![topic]);
    let good = encode_request(7, "me", VERSION, &request).unwrap()[FRAME_SIZE_BYTES..].to_vec();
    let cut = good[..good.len() - 1].to_vec();
    assert!(matches!(ask(cut), Err(RequestError::Body { .. })));

    for (frame_bytes, expected) in [
        (good.len(), ErrorCode::UnknownTopicOrPartition),
        (FORWARDED_BYTES_MAX, ErrorCode::UnknownTopicOrPartition),
        (FORWARDED_BYTES_MAX + 1, ErrorCode::NotController),
    ] {
        // Bytes after the request count for nothing else.
        let mut frame = good.clone();
        frame.resize(frame_bytes, 0);
        let answer = ask(frame).unwrap().answer.await.unwrap().pieces.concat();
        let answer = Bytes::from(answer).slice(FRAME_SIZE_BYTES..);
        let (_, answer) = decode_response::<CreatePartitionsResponse>(answer, VERSION).unwrap();
        assert_eq!(
            answer.results[0].error_code,
            expected.code(),
            "{frame_bytes}"
        );
    }
    let [one, two, three] = hosts;
    tokio::join!(one.broker.stop(), two.broker.stop(), three.broker.stop());
}
