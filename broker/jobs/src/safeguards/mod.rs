//! What keeps jobs from taking their broker down.

pub mod budget;
pub mod crashes;
pub mod uptime;
