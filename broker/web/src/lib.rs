//! The HTTP listener: the web UI, the HTTP API and Prometheus metrics.

pub mod http;

pub mod monitoring;

pub mod metrics;

mod availability;
mod freshness;
