//! Declared windowed aggregations as pure state machines: records in, records out.

pub mod accumulator;
pub mod alert;
pub mod change;
pub mod changelog;
pub mod check;
pub mod codec;
pub mod combine;
pub mod decimal;
pub mod declaration;
pub mod decode;
pub mod diagnostic;
pub mod encode;
pub mod explain;
pub mod export;
pub mod expression;
pub mod flow;
pub mod health;
pub mod job;
pub mod levels;
pub mod merge;
pub mod partial;
pub mod plan;
pub mod remedy;
pub mod schema;
pub mod snapshot;
pub mod trial;
pub mod value;
pub mod version;
pub mod watermark;
pub mod window;

#[cfg(test)]
mod tests;
