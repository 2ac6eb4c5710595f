//! What a user declares: the structs of a declaration, the syntax of SQL, and expressions.

pub mod declaration;
pub mod event_time;
pub mod expression;
pub(crate) mod logical;
pub(crate) mod syntax;
