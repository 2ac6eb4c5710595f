//! Checks that the generated tables in `docs/reference/` match the code, or rewrites them:
//!
//! ```text
//! UPDATE_DOCS=1 cargo test --workspace --test reference
//! ```
//!
//! Each module renders the sections of one page. They read only static definitions, so the output
//! does not depend on the machine or the environment.

mod api_versions;
mod commands;
mod declaration;
mod functions;
mod metrics;
mod settings;

mod markdown;
mod page;
