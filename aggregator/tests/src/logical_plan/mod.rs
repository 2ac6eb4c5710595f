//! Tests of `streamgauge_logical_plan` that need the crates above it.

mod declaration_secrets;
mod dialect_synonyms;
mod expression;
mod expression_function;
mod expression_scalar;
mod syntax_comments;
