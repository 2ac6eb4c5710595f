//! The state of a running broker that Kafka and HTTP request handlers share.

pub mod login;
pub mod services;

pub mod telemetry;
