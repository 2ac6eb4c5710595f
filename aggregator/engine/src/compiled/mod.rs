//! A compiled job: its plan, its joins and patterns, and its alert rules with their evaluation.

pub mod alert;
pub(crate) mod exemplars;
pub(crate) mod failures;
pub mod flow;
pub mod layout;
pub mod observed;
pub mod plan;
pub mod row_id;
pub mod template;
pub mod tree;
pub mod upserts;
