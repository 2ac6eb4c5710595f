//! What a user declares: the structs of a declaration, and SQL expressions.

pub mod declaration;
pub mod event_time;
pub mod expression;
pub(crate) mod logical;
