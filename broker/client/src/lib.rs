//! A small Kafka client for the command line, links, the demonstration and checks. It speaks
//! Kafka's protocol and nothing else.
//!
//! `connection` handles one socket. `cluster` routes requests to brokers, and retries them.
//! `producer`, `consumer`, `group` and `admin` provide the operations. All methods take `&mut
//! self`, so concurrent operations need separate clients.

pub mod bulk;
mod group_admin;
mod share_groups;
pub mod transaction;

pub mod admin;
pub mod group;

mod access;
pub mod consumer;
mod monitoring;
pub mod producer;
mod range_assignor;

pub mod list_offsets;

// These import each other.
pub mod cluster;
pub mod connection;
mod security;

mod oauth;
pub mod retry;
mod throttle;
mod transport;

pub mod error;

pub use cluster::{Client, ClientOptions, TopicMetadata};
pub use consumer::{ConsumedRecord, Consumer, ConsumerOptions, Fetched, StartOffset};
pub use error::{ClientError, shortage_of, without_code};
pub use group::{GroupConsumer, GroupOptions};
pub use producer::{Acks, Producer, ProducerOptions, ProducerRecord};
pub use range_assignor::decode_assignment;
pub use security::ClientSecurity;
pub use share_groups::ShareOffset;
pub use transport::Transport;

/// An offset that a group has committed, with the consumer's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    pub offset: i64,
    pub metadata: String,
}

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    pub topic: String,
    pub partition: i32,
}

impl TopicPartition {
    pub fn new(topic: &str, partition: i32) -> TopicPartition {
        TopicPartition {
            topic: topic.to_owned(),
            partition,
        }
    }
}

impl std::fmt::Display for TopicPartition {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}-{}", self.topic, self.partition)
    }
}
