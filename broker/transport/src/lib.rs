//! TLS and connection limits, for all listeners.

pub mod admission;
pub mod tls;
