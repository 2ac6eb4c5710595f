//! The Kafka listener and its request handlers; starts and stops a broker.

pub mod server;

pub mod api;

#[cfg(test)]
mod tests;
