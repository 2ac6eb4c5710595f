//! Broker startup and shutdown, and the Kafka listener's sockets, connections and limits.

pub mod accept;
mod addresses;
pub mod connection;
pub mod core;
mod declared;
pub mod frames;
mod groups;
mod in_flight;
pub mod inbox;
mod machine;
pub mod memory;
pub mod pace;
mod rejoin;
mod space;
pub mod start;
mod upgrade_check;

pub use start::{RunningBroker, ServeError, serve, start};
