//! Finds the topics that a share group of another cluster reads (KIP-932).
//!
//! This broker serves no share groups, so the guard has no layout for the response, and the message
//! crate would trust its counts. Version 0 of DescribeShareGroupOffsets is therefore read here:
//!
//! ```text
//! response:   correlation id i32 │ tags │ throttle time i32 │ groups │ tags
//! group:      id string │ topics │ error i16 │ message string │ tags
//! topic:      name string │ id uuid │ partitions │ tags
//! partition:  index i32 │ start offset i64 │ epoch i32 │ error i16 │ message string │ tags
//! ```

use streamgauge_protocol::messages::{GroupId, describe_share_group_offsets_request as offsets};

use super::cluster::{Client, text};
use super::connection::Connection;
use super::error::{ClientError, check};

const API: &str = "DescribeShareGroupOffsets";

impl Client {
    /// The topics for which a share group has state, with or without members.
    pub async fn share_group_topics(&mut self, group: &str) -> Result<Vec<String>, ClientError> {
        let what = || format!("share group {group}");
        let invalid = |reason: &str| ClientError::Invalid {
            what: what(),
            reason: reason.to_owned(),
        };
        let coordinator = self.find_group_coordinator(group).await?;
        let mut brokers = self.metadata(Some(&[])).await?.brokers.into_iter();
        let broker = brokers.find(|it| it.node_id.0 == coordinator);
        let broker = broker.ok_or_else(|| invalid("its coordinator is not available"))?;
        let address = format!("{}:{}", broker.host, broker.port);
        let asked = offsets::DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(None);
        let request = offsets::DescribeShareGroupOffsetsRequest::default().with_groups(vec![asked]);
        let mut connection = Connection::open(&address, &self.options).await?;
        let time_max = self.options.request_timeout;
        let frame = connection.call_undecoded(API, &request, time_max).await?;
        let (topics, code) = decode(&frame).ok_or_else(|| invalid("the response is malformed"))?;
        check(code, what, None).map(|()| topics)
    }
}

/// The topics and the error code of the first group.
fn decode(frame: &[u8]) -> Option<(Vec<String>, i16)> {
    let mut input = Input(frame);
    input.take(4)?;
    input.tags()?;
    input.take(4)?;
    input.count().filter(|groups| *groups > 0)?;
    input.string()?;
    let mut topics = Vec::new();
    for _ in 0..input.count()? {
        topics.push(String::from_utf8_lossy(input.string()?).into_owned());
        input.take(16)?;
        for _ in 0..input.count()? {
            input.take(4 + 8 + 4 + 2)?;
            input.string()?;
            input.tags()?;
        }
        input.tags()?;
    }
    Some((topics, i16::from_be_bytes(input.take(2)?.try_into().ok()?)))
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn varint(&mut self) -> Option<usize> {
        let mut value = 0;
        for shift in [0, 7, 14, 21] {
            let byte = *self.0.split_off_first()?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    /// The length of a compact array or string. Null counts as empty.
    fn count(&mut self) -> Option<usize> {
        Some(self.varint()?.saturating_sub(1))
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let length = self.count()?;
        self.take(length)
    }

    fn tags(&mut self) -> Option<()> {
        for _ in 0..self.varint()? {
            let (_tag, length) = (self.varint()?, self.varint()?);
            self.take(length)?;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::codec::Encodable;
    use streamgauge_protocol::messages::describe_share_group_offsets_response::*;

    use super::*;
    use crate::cluster::name_of;

    #[test]
    fn a_response_is_read_unless_it_is_cut() {
        let names = ["orders".to_owned(), "x".repeat(200)];
        let topics = names.iter().map(|name| {
            DescribeShareGroupOffsetsResponseTopic::default()
                .with_topic_name(name_of(name))
                .with_partitions(vec![Default::default(); 2])
                .with_unknown_tagged_field(7, "new".into())
        });
        let group = DescribeShareGroupOffsetsResponseGroup::default()
            .with_topics(topics.collect())
            .with_error_code(30);
        let mut frame = vec![0; 5];
        let response = DescribeShareGroupOffsetsResponse::default().with_groups(vec![group]);
        response.encode(&mut frame, 0).unwrap();
        assert_eq!(decode(&frame), Some((names.to_vec(), 30)));
        // The group's message and the last tags are not read.
        for length in 0..frame.len() - 3 {
            assert_eq!(decode(&frame[..length]), None, "{length}");
        }
    }
}
