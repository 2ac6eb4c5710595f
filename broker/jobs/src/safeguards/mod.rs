//! Safeguards that keep jobs from crashing their broker.

pub mod budget;
pub mod crashes;
pub mod uptime;
