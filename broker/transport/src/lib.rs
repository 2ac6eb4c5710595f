//! TLS and connection limits, for all listeners.

pub mod accept;
pub mod admission;
pub mod tls;
