//! Everything that runs: network, Raft host, controller, coordinators, aggregation runtime,
//! configuration and the command line.
//!
//! A folder imports only folders that stand below it in this list; the test `layers` checks that.
//! ARCHITECTURE.md says what each is for.

pub mod cli;

pub mod recover;

pub mod server;

pub mod http;

pub mod login;

pub mod api;

pub mod monitoring;

pub mod metrics;

pub mod services;

pub mod notifier;
pub mod results;

pub mod jobs;

pub mod registry;

pub mod group;
pub mod transaction;

pub mod coordinator;

pub mod cluster;

pub mod controller;

pub mod cleaner;

pub mod topics;

pub mod peers;

pub mod shard;

pub mod replication;

pub mod client;
pub mod telemetry;

pub mod admission;
pub mod tls;

pub mod config;

pub mod security;

pub mod heap;

pub mod clock;
pub mod fatal;
pub mod ids;
pub mod meters;

pub mod logging;

#[cfg(test)]
mod layers;
