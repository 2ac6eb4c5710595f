//! Small programs as an outsider would write them against a release.
//!
//! They use only the four released crates. If one stops compiling, restore what it uses instead of
//! editing it.

mod broker;
mod declaration;
mod log;
mod public_paths;
mod types;
